//! Generates subqueries in expressions: `IN`, `EXISTS`, `ANY`, `ALL` and scalar subqueries. Some are correlated.

use super::expressions::RANGES;
use super::kinds::Kind;
use super::piece::{Piece, Sort};
use super::{Maker, Scope};

const ANY: &[&str] = &["({} = ANY ({}))", "({} > ANY ({}))", "({} < ANY ({}))", "({} >= ALL ({}))", "({} <> ALL ({}))"];

impl Maker {
    /// Generates a predicate that contains a subquery.
    pub(super) fn asks(&mut self, scope: &Scope) -> Piece {
        let bool = Sort::Value(Kind::Bool);
        let kind = self.kind_of(scope);
        match self.rng.below(10) {
            0..=2 => {
                let template = ["({} IN ({}))", "({} NOT IN ({}))"][self.rng.below(2) as usize];
                let (query, _) = self.query(&[kind]);
                Piece::form(bool, template, [self.leaf(scope, kind), query])
            }
            3..=6 => {
                let template = ["EXISTS ({})", "(NOT EXISTS ({}))"][self.rng.below(2) as usize];
                Piece::form(bool, template, [self.correlated(scope, Piece::text(Sort::Clause, "1"), true)])
            }
            7 => {
                let template = self.rng.pick(ANY).unwrap_or(ANY[0]);
                let (query, _) = self.query(&[kind]);
                Piece::form(bool, template, [self.leaf(scope, kind), query])
            }
            _ => Piece::form(bool, "({} <= {})", [self.leaf(scope, kind), self.scalar(scope, kind)]),
        }
    }

    /// Generates a scalar subquery. It occasionally returns several rows, in which case the statement must fail.
    pub(super) fn scalar(&mut self, scope: &Scope, kind: Kind) -> Piece {
        let (from, inner) = self.table(u64::MAX);
        let value = Sort::Value(kind);
        match self.rng.below(10) {
            0..=3 => {
                let aggregate = self.aggregate(&inner, kind).piece;
                Piece::form(value, "(SELECT {} FROM {})", [aggregate, from])
            }
            4 | 5 => {
                let aggregate = self.aggregate(&inner, kind).piece;
                let keys = self.equal(&inner, &outer(scope));
                Piece::form(value, "(SELECT {} FROM {} WHERE {})", [aggregate, from, keys])
            }
            6 | 7 => {
                let (id, number) =
                    (Piece::text(Sort::Clause, inner.order[0].clone()), Piece::text(Sort::Clause, self.rng.below(9).to_string()));
                Piece::form(value, "(SELECT {} FROM {} WHERE {} = {})", [self.leaf(&inner, kind), from, id, number])
            }
            8 => {
                let empty = Piece::form(value, "(SELECT {} WHERE FALSE)", [kind.some()]);
                Piece::form(value, "coalesce({}, {})", [empty, self.leaf(scope, kind)])
            }
            _ => Piece::form(value, "(SELECT {} FROM {})", [self.leaf(&inner, kind), from]),
        }
    }

    /// Generates a correlated subquery over one table.
    fn correlated(&mut self, scope: &Scope, column: Piece, ranges: bool) -> Piece {
        let (from, inner) = self.table(u64::MAX);
        let outer = outer(scope);
        let mut conditions = Vec::new();
        if !ranges || self.rng.chance(600) {
            conditions.push(self.equal(&inner, &outer));
        }
        if conditions.is_empty() || self.rng.chance(300) {
            conditions.push(self.comparison(&inner, &outer, RANGES));
        }
        Piece::form(Sort::Query, "SELECT {} FROM {} WHERE {}", [column, from, Piece::list(" AND ", conditions)])
    }
}

/// Returns the terms of the outer query that a subquery can refer to.
fn outer(scope: &Scope) -> Scope {
    let atoms = scope.atoms.iter().filter(|atom| !atom.alone).cloned().collect();
    Scope { atoms, ..Scope::default() }
}
