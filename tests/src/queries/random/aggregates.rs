//! Generates `GROUP BY` in all its forms, and aggregates with `DISTINCT`, `FILTER` and `ORDER BY`.

use super::kinds::Kind::{self, Bool, Date, Decimal, Float, Int, Text, Time};
use super::piece::{Dialect, Piece, Sort};
use super::{Atom, Maker, Scope};

/// Aggregates as (result type, template, argument types). All are exact and independent of the row order.
pub(super) const AGGREGATES: &[(Kind, &str, &[Kind])] = &[
    (Int, "count(*)", &[]),
    (Int, "count({})", &[Int]),
    (Int, "count({})", &[Text]),
    (Int, "sum({})", &[Int]),
    (Int, "min({})", &[Int]),
    (Int, "max({})", &[Int]),
    (Decimal, "sum({})", &[Decimal]),
    (Decimal, "min({})", &[Decimal]),
    (Float, "avg({})", &[Int]),
    (Float, "avg({})", &[Float]),
    (Float, "sum({})", &[Float]),
    (Float, "max({})", &[Float]),
    (Text, "min({})", &[Text]),
    (Text, "max({})", &[Text]),
    (Date, "min({})", &[Date]),
    (Date, "max({})", &[Date]),
    (Time, "min({})", &[Time]),
    (Time, "max({})", &[Time]),
    (Bool, "bool_and({})", &[Bool]),
    (Bool, "bool_or({})", &[Bool]),
];

/// Aggregates that are not used as window functions.
const GROUPED: &[(Kind, &str, &[Kind])] = &[
    (Int, "count(DISTINCT {})", &[Int]),
    (Int, "count(DISTINCT {})", &[Text]),
    (Int, "sum(DISTINCT {})", &[Int]),
    (Float, "median({})", &[Float]),
];

/// Weighted `GROUP BY` forms as (template, whether it uses grouping sets, minimum number of keys).
const GROUPINGS: &[(u64, (&str, bool, usize))] = &[
    (12, (" GROUP BY {}", false, 1)),
    (1, (" GROUP BY ROLLUP ({})", true, 1)),
    (1, (" GROUP BY CUBE ({})", true, 1)),
    (1, (" GROUP BY GROUPING SETS (({}), ())", true, 1)),
    // Duplicate grouping sets are left out, because DuckDB merges them when the query has no aggregate.
    (1, (" GROUP BY GROUPING SETS (())", true, 0)),
];

impl Maker {
    /// Generates `GROUP BY` and `HAVING` clauses. Also returns the scope after grouping: the keys and one aggregate for
    /// each type in `wanted`.
    pub(super) fn group(&mut self, scope: &Scope, wanted: &[Kind]) -> (Piece, Scope) {
        let (template, several, least) = self.choose(GROUPINGS);
        let count = if least == 0 || self.rng.chance(250) { 0 } else { 1 + self.rng.below(2) };
        let mut keys: Vec<Atom> = (0..count).map(|_| self.key(scope)).collect();
        keys.dedup_by(|a, b| a.piece == b.piece);
        let clause = match (keys.len(), least) {
            (0, 0) => Piece::text(Sort::Clause, template),
            (0, _) => Piece::nothing(),
            _ => Piece::form(Sort::Clause, template, [Piece::list(", ", keys.iter().map(|key| key.piece.clone()).collect())]),
        };
        let mut order: Vec<String> = keys.iter().map(|key| key.piece.print(Dialect::DataFusion)).collect();
        if several {
            // `grouping()` distinguishes a null key from a key that is not part of the grouping set.
            order.extend(order.clone().iter().map(|key| format!("grouping({key})")));
        }
        let fresh = keys.len();
        let aggregates: Vec<Atom> = wanted.iter().map(|kind| self.aggregate(scope, *kind)).collect();
        let atoms = keys.into_iter().chain(aggregates).collect();
        let rows = if count == 0 { 2 } else { scope.rows.min(400) };
        let grouped = Scope { atoms, fresh, order, rows, ..Scope::default() };
        let having = if self.rng.chance(200) {
            Piece::form(Sort::Clause, " HAVING {}", [self.condition(&grouped, 1)]).spare()
        } else {
            Piece::nothing()
        };
        (Piece::form(Sort::Clause, "{}{}", [clause, having]), grouped)
    }

    /// Generates a grouping key. It is a single text fragment that the minimizer leaves intact, because the select list
    /// must repeat it exactly.
    fn key(&mut self, scope: &Scope) -> Atom {
        let kind = self.kind_of(scope);
        let atoms: Vec<&Atom> = scope.of(kind).collect();
        let column = self.rng.pick(&atoms).map_or_else(|| "1".to_owned(), |atom| atom.piece.print(Dialect::DataFusion));
        let text = match kind {
            Int if self.rng.chance(300) => format!("({column} % 3)"),
            Text if self.rng.chance(200) => format!("upper({column})"),
            _ => column,
        };
        Atom { piece: Piece::text(Sort::Value(kind), text), kind, alone: false }
    }

    /// Generates an aggregate with the given result type.
    pub(super) fn aggregate(&mut self, scope: &Scope, kind: Kind) -> Atom {
        let all: Vec<_> = AGGREGATES.iter().chain(GROUPED).filter(|(gives, ..)| *gives == kind).collect();
        let (_, template, takes) = all[self.rng.below(all.len() as u64) as usize];
        let texts: Vec<&Atom> = scope.of(Text).collect();
        let call = if let (Text, true, Some(text)) = (kind, self.rng.chance(300), self.rng.pick(&texts)) {
            let text = text.piece.print(Dialect::DataFusion);
            Piece::text(Sort::Clause, format!("string_agg({text}, ',' ORDER BY {text})"))
        } else {
            let takes: Vec<Piece> = takes.iter().map(|kind| self.value(scope, *kind, 1)).collect();
            Piece::form(Sort::Clause, template, takes)
        };
        let piece = Piece::form(Sort::Value(kind), "{}{}", [call, self.filter(scope)]);
        Atom { piece, kind, alone: false }
    }

    /// Sometimes generates a `FILTER` clause.
    pub(super) fn filter(&mut self, scope: &Scope) -> Piece {
        if !self.rng.chance(200) {
            return Piece::nothing();
        }
        Piece::form(Sort::Clause, " FILTER (WHERE {})", [self.condition(scope, 1)]).spare()
    }
}
