//! Generates the `FROM` clause: tables, subqueries and joins of every type, with equi-join conditions, other conditions
//! or both.

use super::expressions::RANGES;
use super::kinds::Kind;
use super::piece::{Piece, Sort};
use super::{Atom, Maker, Scope};

/// The maximum number of rows of a join. Larger joins are slow and find no additional bugs.
const MOST_ROWS: u64 = 40_000;

/// The type of a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Join {
    Inner,
    Left,
    Right,
    Full,
    Semi,
    Anti,
}

impl Join {
    fn words(self) -> Piece {
        match self {
            Join::Inner => Piece::text(Sort::Clause, "JOIN"),
            Join::Left => Piece::text(Sort::Clause, "LEFT JOIN"),
            Join::Right => Piece::text(Sort::Clause, "RIGHT JOIN"),
            Join::Full => Piece::text(Sort::Clause, "FULL JOIN"),
            Join::Semi => Piece::either("LEFT SEMI JOIN", "SEMI JOIN"),
            Join::Anti => Piece::either("LEFT ANTI JOIN", "ANTI JOIN"),
        }
    }
}

impl Maker {
    /// Generates the body of a `FROM` clause, with one to three relations.
    pub(super) fn from(&mut self) -> (Piece, Scope) {
        let count = self.choose(&[(5, 1), (5, 2), (1, 3)]);
        let mut joined = self.source(MOST_ROWS);
        for _ in 1..count {
            let other = self.source(MOST_ROWS / joined.1.rows.max(1));
            joined = self.join(joined, other);
        }
        joined
    }

    /// Generates a table, CTE reference or subquery with at most `max_rows` rows.
    fn source(&mut self, most: u64) -> (Piece, Scope) {
        let common: Vec<usize> = (0..self.common.len()).filter(|at| self.common[*at].rows <= most).collect();
        if let Some(at) = self.rng.pick(&common)
            && self.rng.chance(600)
        {
            let common = self.common[at].clone();
            let name = self.name();
            let scope = subquery(&name, &common.kinds, common.rows);
            return (Piece::text(Sort::Source, format!("{} AS {name}", common.name)), scope);
        }
        if most == MOST_ROWS && self.nests(180) {
            let kinds = self.kinds(3);
            let (query, rows) = self.query(&kinds);
            let name = self.name();
            let piece = Piece::form(Sort::Source, "({}) AS {}", [query, Piece::text(Sort::Clause, name.clone())]);
            return (piece, subquery(&name, &kinds, rows));
        }
        self.table(most)
    }

    /// Picks a table with at most `max_rows` rows, or at most 10 if that is more, and gives it an alias.
    pub(super) fn table(&mut self, most: u64) -> (Piece, Scope) {
        let fitting: Vec<usize> = (0..self.tables.len()).filter(|at| self.tables[*at].rows() <= most.max(10)).collect();
        let two = [0, 1].map(|_| self.rng.pick(&fitting).unwrap_or(0));
        // Prefer the larger candidate, because small and empty tables find fewer bugs.
        let larger = two.into_iter().max_by_key(|at| self.tables[*at].rows()).unwrap_or(0);
        let table = self.tables[if self.rng.chance(750) { larger } else { two[0] }].clone();
        let name = self.name();
        let columns = table.columns();
        let atom = |(column, kind): &(String, Kind)| Atom {
            piece: Piece::text(Sort::Value(*kind), format!("{name}.{column}")),
            kind: *kind,
            alone: false,
        };
        let scope = Scope {
            atoms: columns.iter().map(atom).collect(),
            order: vec![format!("{name}.{}", columns[0].0)],
            rows: table.rows(),
            alone: vec!["k", "g"],
            tables: true,
            ..Scope::default()
        };
        (Piece::text(Sort::Source, format!("{} AS {name}", table.name)), scope)
    }

    fn join(&mut self, left: (Piece, Scope), right: (Piece, Scope)) -> (Piece, Scope) {
        use Join::{Anti, Full, Inner, Left, Right, Semi};
        let join = self.choose(&[(5, Inner), (5, Left), (3, Right), (3, Full), (1, Semi), (1, Anti)]);
        let shared: Vec<&str> = left.1.alone.iter().copied().filter(|name| right.1.alone.contains(name)).collect();
        if !shared.is_empty() && !matches!(join, Semi | Anti) && self.rng.chance(220) {
            return self.join_using(join, left, right, &shared);
        }
        if join == Inner && self.rng.chance(150) {
            return (Piece::form(Sort::Source, "{} CROSS JOIN {}", [left.0, right.0]), both(left.1, right.1));
        }
        let on = match left.1.tables && right.1.tables {
            true => self.on(&left.1.clone().told_apart(), &right.1.clone().told_apart()),
            false => self.on(&left.1, &right.1),
        };
        let piece = Piece::form(Sort::Source, "{} {} {} ON {}", [left.0, join.words(), right.0, on]);
        let scope = if matches!(join, Semi | Anti) { left.1 } else { both(left.1, right.1) };
        (piece, scope)
    }

    /// Generates an `ON` condition from equalities, other predicates or both.
    fn on(&mut self, left: &Scope, right: &Scope) -> Piece {
        let keys = self.choose(&[(6, 1), (3, 0), (1, 2)]);
        let mut conditions: Vec<Piece> = (0..keys).map(|_| self.equal(left, right)).collect();
        if keys == 0 || self.rng.chance(400) {
            let more = match self.rng.below(4) {
                0 => self.condition(&both(left.clone(), right.clone()), 1),
                _ => self.comparison(left, right, RANGES),
            };
            conditions.push(more);
        }
        let or = keys > 0 && conditions.len() > 1 && self.rng.chance(120);
        Piece::list(if or { " OR " } else { " AND " }, conditions)
    }

    /// Generates an equality between the two scopes, usually on the key column `k`.
    pub(super) fn equal(&mut self, left: &Scope, right: &Scope) -> Piece {
        let key = |scope: &Scope| scope.of(Kind::Int).find(|atom| is_key(atom)).cloned();
        let kind = Sort::Value(Kind::Bool);
        match (key(left), key(right)) {
            (Some(a), Some(b)) if self.rng.chance(700) => Piece::form(kind, "({} = {})", [a.piece, b.piece]),
            _ => self.comparison(left, right, &["({} = {})"]),
        }
    }

    /// Generates a `USING` or `NATURAL` join, whose join columns appear only once in the output.
    fn join_using(&mut self, join: Join, left: (Piece, Scope), right: (Piece, Scope), shared: &[&'static str]) -> (Piece, Scope) {
        let natural = left.1.alone == right.1.alone && shared.len() == 2 && self.rng.chance(250);
        let names = if natural || self.rng.chance(200) { shared.to_vec() } else { vec![shared[0]] };
        let words = join.words();
        let piece = if natural {
            Piece::form(Sort::Source, "{} NATURAL {} {}", [left.0, words, right.0])
        } else {
            let names = Piece::text(Sort::Clause, names.join(", "));
            Piece::form(Sort::Source, "{} {} {} USING ({})", [left.0, words, right.0, names])
        };
        let mut scope = both(left.1, right.1);
        if self.rng.chance(700) {
            scope.atoms.retain(|atom| !is_key(atom));
        }
        let fresh = scope.atoms.len();
        scope.atoms.extend(names.iter().map(|name| {
            let kind = if *name == "k" { Kind::Int } else { Kind::Text };
            Atom { piece: Piece::text(Sort::Value(kind), *name), kind, alone: true }
        }));
        // In half of the cases, prefer the merged join columns, which are what this join type tests.
        scope.fresh = if self.rng.chance(500) { fresh } else { 0 };
        (piece, Scope { alone: names, ..scope })
    }
}

fn is_key(atom: &Atom) -> bool {
    let text = atom.piece.print(super::Dialect::DataFusion);
    text.ends_with(".k") || text.ends_with(".g")
}

/// Returns the scope of a subquery. Its rows are ordered by all of its columns together.
fn subquery(name: &str, kinds: &[Kind], rows: u64) -> Scope {
    let columns: Vec<String> = (0..kinds.len()).map(|at| format!("{name}.c{at}")).collect();
    let atom = |(column, kind): (&String, &Kind)| Atom {
        piece: Piece::text(Sort::Value(*kind), column.clone()),
        kind: *kind,
        alone: false,
    };
    Scope { atoms: columns.iter().zip(kinds).map(atom).collect(), order: columns, rows, twins: true, ..Scope::default() }
}

impl Scope {
    /// Removes the unqualified column names, which are ambiguous between two tables.
    fn told_apart(mut self) -> Self {
        self.atoms.retain(|atom| !atom.alone);
        self
    }
}

/// Returns the scope of a join of two relations.
pub(super) fn both(left: Scope, right: Scope) -> Scope {
    let clash = left.tables && right.tables;
    let (left, right) = if clash { (left.told_apart(), right.told_apart()) } else { (left, right) };
    Scope {
        atoms: [left.atoms, right.atoms].concat(),
        fresh: 0,
        order: [left.order, right.order].concat(),
        twins: left.twins || right.twins,
        rows: left.rows.max(1) * right.rows.max(1),
        alone: if clash { Vec::new() } else { [left.alone, right.alone].concat() },
        tables: left.tables || right.tables,
    }
}
