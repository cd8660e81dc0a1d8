//! Seeded random SQL query generator.
//!
//! Every statement has exactly one correct result in any SQL engine, so a different result is a bug. A statement
//! depends only on the seed and its number, not on the statements before it.
//!
//! A [`Scope`] lists what an expression may refer to: the columns of `FROM`, or the keys and aggregates after a `GROUP
//! BY`, plus any window functions over those. One expression generator serves all scopes, and each submodule adds one
//! kind of clause.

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

/// The number of consecutive statements that share the same tables.
pub const GROUP: u64 = 50;

/// Statements from this number on follow the templates in `patterns.rs`. Earlier ones combine clauses freely.
pub const FIRST_PATTERN: u64 = 1_000_000;

/// Returns the seed of the tables that a statement reads.
pub fn group(seed: u64, number: u64) -> u64 {
    Rng::new(seed, &format!("group {}", number / GROUP)).next()
}

/// Writes the tables that a statement reads, each into its own subdirectory.
pub fn write_tables(folder: &Path, seed: u64, number: u64) {
    rows::write(folder, group(seed, number));
}

/// Generates statement `number` of a seed.
pub fn statement(seed: u64, number: u64) -> Piece {
    let tables = tables::of(group(seed, number));
    let rng = Rng::new(seed, &format!("statement {number}"));
    let mut maker = Maker { rng, tables, names: 0, lists: 0, queries: 3, common: Vec::new() };
    if number >= FIRST_PATTERN {
        return maker.pattern();
    }
    // Use a separate random stream, so that this choice does not change the other statements.
    if Rng::new(seed, &format!("star {number}")).chance(15) { maker.star() } else { maker.statement() }
}

/// The state for generating one statement.
struct Maker {
    rng: Rng,
    tables: Vec<Table>,
    /// The number of aliases generated so far.
    names: u32,
    /// The number of select lists generated so far.
    lists: u64,
    /// The number of nested queries that may still be added.
    queries: u32,
    /// The common table expressions (CTEs) of the `WITH` clause.
    common: Vec<Common>,
}

/// A common table expression, with its column types and an upper bound on its row count.
#[derive(Debug, Clone)]
struct Common {
    name: String,
    kinds: Vec<Kind>,
    rows: u64,
}

/// The columns, aggregates and window functions that an expression may refer to.
#[derive(Debug, Clone, Default)]
struct Scope {
    atoms: Vec<Atom>,
    /// The index of the first preferred term. Expressions mostly use the terms from here on, such as aggregates and
    /// window functions.
    fresh: usize,
    /// Expressions that together order all rows, except for rows that are equal in every column.
    order: Vec<String>,
    /// Whether the input may have duplicate rows. If so, only one window function is used, because the pairing of the
    /// values of two would be nondeterministic.
    twins: bool,
    /// An upper bound on the number of rows.
    rows: u64,
    /// The column names that are unambiguous without a table qualifier.
    alone: Vec<&'static str>,
    /// Whether the scope includes a base table rather than only subqueries. All base tables share the column names `k`
    /// and `g`.
    tables: bool,
}

/// A leaf of an expression: a column, an aggregate or a window function.
#[derive(Debug, Clone)]
struct Atom {
    piece: Piece,
    kind: Kind,
    /// Whether this is an unqualified column name, which would refer to a different column inside a subquery.
    alone: bool,
}

impl Scope {
    fn of(&self, kind: Kind) -> impl Iterator<Item = &Atom> {
        self.atoms.iter().filter(move |atom| atom.kind == kind)
    }
}

impl Maker {
    /// Returns a new unique alias. Its first letter is random, so that aliases sort in any order.
    fn name(&mut self) -> String {
        self.names += 1;
        let letter = char::from(b'a' + self.rng.below(26) as u8);
        format!("{letter}{}", self.names)
    }

    /// Decides whether to add a nested query, with probability `per_mille / 1000` while the budget lasts.
    fn nests(&mut self, per_mille: u64) -> bool {
        let nests = self.queries > 0 && self.rng.chance(per_mille);
        self.queries -= u32::from(nests);
        nests
    }

    /// Picks one of the choices, with a probability proportional to its weight.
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
