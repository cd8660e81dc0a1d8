//! Random statements from a seed: each with exactly one right answer in any engine, so that whoever answers otherwise is
//! wrong. Statement N of a seed is the same for ever, whatever was asked before it.
//!
//! What an expression may read is a [`Scope`]: the columns of FROM; behind a GROUP BY its keys and aggregates; then windows
//! over these. One maker of expressions serves them all, and a file adds one kind of clause.

mod aggregates;
mod expressions;
mod joins;
mod kinds;
mod patterns;
mod piece;
mod rows;
mod selects;
mod sets;
mod subqueries;
mod subquery_patterns;
mod tables;
mod windows;

use std::path::Path;

pub use kinds::Kind;
pub use piece::{Dialect, Piece, Sort};
use tables::Table;

use crate::simulation::rng::Rng;

/// Statements over the same tables.
pub const GROUP: u64 = 50;

/// Statements from this number on follow the patterns of `patterns.rs`; earlier ones combine clauses freely.
pub const FIRST_PATTERN: u64 = 1_000_000;

/// The seed of the tables that a statement reads.
pub fn group(seed: u64, number: u64) -> u64 {
    Rng::new(seed, &format!("group {}", number / GROUP)).next()
}

/// Writes the tables that a statement reads, each into a folder of its name.
pub fn write_tables(folder: &Path, seed: u64, number: u64) {
    rows::write(folder, group(seed, number));
}

/// Statement `number` of a seed.
pub fn statement(seed: u64, number: u64) -> Piece {
    let tables = tables::of(group(seed, number));
    let rng = Rng::new(seed, &format!("statement {number}"));
    let mut maker = Maker { rng, tables, names: 0, lists: 0, queries: 3, common: Vec::new() };
    if number >= FIRST_PATTERN {
        return maker.pattern();
    }
    // Chance of its own: the others stay what they were.
    if Rng::new(seed, &format!("star {number}")).chance(15) { maker.star() } else { maker.statement() }
}

/// Makes one statement.
struct Maker {
    rng: Rng,
    tables: Vec<Table>,
    /// Names given so far.
    names: u32,
    /// Lists of columns so far.
    lists: u64,
    /// Queries that may still be put into others.
    queries: u32,
    /// Queries of WITH.
    common: Vec<Common>,
}

/// A query of WITH.
#[derive(Debug, Clone)]
struct Common {
    name: String,
    kinds: Vec<Kind>,
    rows: u64,
}

/// What an expression may read.
#[derive(Debug, Clone, Default)]
struct Scope {
    atoms: Vec<Atom>,
    /// From this one on they are what the statement is about: aggregates, windows.
    fresh: usize,
    /// Expressions that together settle the place of every row, but for rows that are the same in every column.
    order: Vec<String>,
    /// Whether several rows may be the same in every column: of two window functions it is open then which values stand
    /// beside each other.
    twins: bool,
    /// Rows at most.
    rows: u64,
    /// Names of columns that say which one is meant without a table before them.
    alone: Vec<&'static str>,
    /// Whether there is a table here, not only subqueries: tables have columns of the same names.
    tables: bool,
}

/// The smallest thing that can be read: a column, an aggregate, a window function.
#[derive(Debug, Clone)]
struct Atom {
    piece: Piece,
    kind: Kind,
    /// Whether the name would mean another column in a subquery.
    alone: bool,
}

impl Scope {
    fn of(&self, kind: Kind) -> impl Iterator<Item = &Atom> {
        self.atoms.iter().filter(move |atom| atom.kind == kind)
    }
}

impl Maker {
    /// A name that nothing else has, at any place in the alphabet.
    fn name(&mut self) -> String {
        self.names += 1;
        let letter = char::from(b'a' + self.rng.below(26) as u8);
        format!("{letter}{}", self.names)
    }

    /// Whether one more query may be put into the statement, in so many of a thousand cases.
    fn nests(&mut self, per_mille: u64) -> bool {
        let nests = self.queries > 0 && self.rng.chance(per_mille);
        self.queries -= u32::from(nests);
        nests
    }

    /// One of several, each as often as its weight says.
    fn choose<T: Copy>(&mut self, choices: &[(u64, T)]) -> T {
        let mut at = self.rng.below(choices.iter().map(|(weight, _)| weight).sum());
        for (weight, choice) in choices {
            if at < *weight {
                return *choice;
            }
            at -= weight;
        }
        choices[0].1
    }

    fn kind(&mut self) -> Kind {
        use Kind::{Bool, Date, Decimal, Float, Int, Text, Time};
        self.choose(&[(8, Int), (2, Decimal), (2, Float), (4, Text), (2, Date), (2, Time), (2, Bool)])
    }

    fn kinds(&mut self, most: u64) -> Vec<Kind> {
        (0..1 + self.rng.below(most)).map(|_| self.kind()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_statement_is_a_function_of_seed_and_number() {
        let texts = |seed| -> Vec<String> { (0..300).map(|n| statement(seed, n).print(Dialect::DataFusion)).collect() };
        assert_eq!(texts(1), texts(1));
        let different: BTreeSet<String> = texts(1).into_iter().chain(texts(2)).collect();
        assert!(different.len() > 590, "{}", different.len());
    }

    #[test]
    fn every_kind_of_clause_comes_soon() {
        let all: Vec<String> = (0..400).map(|number| statement(1, number).print(Dialect::DataFusion)).collect();
        let clauses = "IGNORE NULLS|FILTER (WHERE|USING (|NATURAL |FULL JOIN|LEFT SEMI JOIN|LEFT ANTI JOIN|NOT EXISTS|> ANY (|NOT IN (SELECT|\
                       UNION ALL|INTERSECT|EXCEPT|OFFSET|GROUPING SETS|ROLLUP|CUBE|QUALIFY|WINDOW|ROWS BETWEEN|DISTINCT|HAVING|WITH|INTERVAL";
        let missing: Vec<&str> = clauses.split('|').filter(|clause| !all.iter().any(|text| text.contains(clause))).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
