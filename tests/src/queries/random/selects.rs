//! Generates complete queries: `SELECT` with its clauses, `ORDER BY`, `LIMIT` and `WITH`.

use super::kinds::Kind;
use super::piece::{Piece, Sort};
use super::sets::named;
use super::{Common, Maker, Scope};

/// Weighted modifiers of `SELECT *`.
const STARS: &[(u64, &str)] = &[
    (1, "ILIKE '_'"),
    (1, "ILIKE 'S%'"),
    (2, "REPLACE ({} AS k)"),
    (1, "EXCLUDE (g) REPLACE ({} AS k)"),
    (1, "REPLACE ({} AS nosuch)"),
];

impl Maker {
    /// Generates a complete statement.
    pub(super) fn statement(mut self) -> Piece {
        let with = if self.nests(120) {
            let kinds = self.kinds(3);
            let (query, rows) = self.query(&kinds);
            let name = self.name();
            let clause = Piece::form(Sort::Clause, "WITH {} AS ({}) ", [Piece::text(Sort::Clause, name.clone()), query]).spare();
            self.common.push(Common { name, kinds, rows });
            clause
        } else {
            Piece::nothing()
        };
        let kinds = self.kinds(4);
        let (body, _) = self.body(&kinds);
        let order = self.order(kinds.len(), 500);
        Piece::form(Sort::Query, "{}{}{}", [with, body, order])
    }

    /// Generates `SELECT *` with a modifier. A modifier that names a missing column must be rejected.
    pub(super) fn star(&mut self) -> Piece {
        let (from, scope) = self.table(u64::MAX);
        let beside = self.choose(STARS);
        let value = beside.contains("{}").then(|| self.value(&scope, Kind::Int, 1));
        Piece::form(Sort::Query, "SELECT * {} FROM {}", [Piece::form(Sort::Clause, beside, value), from])
    }

    /// Generates a nested query. Also returns an upper bound on its row count.
    pub(super) fn query(&mut self, kinds: &[Kind]) -> (Piece, u64) {
        let (body, rows) = self.body(kinds);
        if !self.rng.chance(250) {
            return (body, rows);
        }
        (Piece::form(Sort::Query, "{}{}", [body, self.order(kinds.len(), 1000)]), rows)
    }

    fn body(&mut self, kinds: &[Kind]) -> (Piece, u64) {
        self.lists += 1;
        let columns = self.lists;
        if self.nests(150) { self.set(kinds, columns) } else { self.select(kinds, columns) }
    }

    /// Generates an `ORDER BY` over all columns, so that only identical rows tie.
    ///
    /// `LIMIT` or `OFFSET` is added with probability `limit_per_mille / 1000`. Unless that is certain, the whole clause
    /// is sometimes omitted.
    fn order(&mut self, columns: usize, limited: u64) -> Piece {
        if !self.rng.chance(700) && limited < 1000 {
            return Piece::nothing();
        }
        let mut keys: Vec<String> = (0..columns).map(|at| format!("c{at}{}", self.direction())).collect();
        let first = self.rng.below(columns as u64) as usize;
        keys.rotate_left(first);
        let order = Piece::text(Sort::Clause, format!(" ORDER BY {}", keys.join(", ")));
        let limit = match self.rng.below(3) {
            _ if !self.rng.chance(limited) => Piece::nothing(),
            0 => Piece::text(Sort::Clause, format!(" LIMIT {}", 1 + self.rng.below(12))).spare(),
            1 => Piece::text(Sort::Clause, format!(" OFFSET {}", self.rng.below(6))).spare(),
            _ => Piece::text(Sort::Clause, format!(" LIMIT {} OFFSET {}", 3 + self.rng.below(9), self.rng.below(4))).spare(),
        };
        Piece::form(Sort::Order, "{}{}", [order, limit]).spare()
    }

    /// Generates one `SELECT`. Also returns an upper bound on its row count.
    pub(super) fn select(&mut self, kinds: &[Kind], columns: u64) -> (Piece, u64) {
        let (from, mut scope) = self.from();
        let filter = self.restriction(&scope);
        let (mut group, mut windows, mut qualify) = (Piece::nothing(), Piece::nothing(), Piece::nothing());
        let grouped = self.rng.chance(300);
        if grouped {
            (group, scope) = self.group(&scope, kinds);
        }
        let windowed = !(grouped && scope.order.is_empty()) && self.rng.chance(if grouped { 120 } else { 400 });
        if windowed {
            let (functions, clause) = self.windows(&scope, kinds);
            (scope.fresh, windows) = (scope.atoms.len(), clause);
            scope.atoms.extend(functions);
            if self.rng.chance(120) {
                qualify = Piece::form(Sort::Clause, " QUALIFY {}", [self.qualified(&scope)]).spare();
            }
        }
        let distinct = if !grouped && self.rng.chance(100) { "DISTINCT " } else { "" };
        let values: Vec<Piece> = kinds.iter().map(|kind| self.column(&scope, *kind, !grouped && !windowed)).collect();
        let distinct = Piece::text(Sort::Clause, distinct).spare();
        let parts = [distinct, named(columns, values), from, filter, group, windows, qualify];
        (Piece::form(Sort::Query, "SELECT {}{} FROM {}{}{}{}{}", parts), scope.rows)
    }

    /// Generates an expression for the select list. It is occasionally a scalar subquery, if those are allowed.
    fn column(&mut self, scope: &Scope, kind: Kind, asks: bool) -> Piece {
        if asks && self.nests(60) { self.scalar(scope, kind) } else { self.value(scope, kind, 2) }
    }

    /// Generates a `WHERE` clause in about half of the cases.
    fn restriction(&mut self, scope: &Scope) -> Piece {
        if self.rng.chance(550) {
            return Piece::nothing();
        }
        let count = 1 + self.rng.below(2);
        let conditions: Vec<Piece> =
            (0..count).map(|_| if self.nests(300) { self.asks(scope) } else { self.condition(scope, 1) }).collect();
        let between = if self.rng.chance(250) { " OR " } else { " AND " };
        Piece::form(Sort::Clause, " WHERE {}", [Piece::list(between, conditions)]).spare()
    }

    /// Generates a `QUALIFY` predicate over a window function.
    fn qualified(&mut self, scope: &Scope) -> Piece {
        let kind = scope.atoms[scope.fresh].kind;
        let function = scope.atoms[scope.fresh].piece.clone();
        Piece::form(Sort::Value(Kind::Bool), "({} >= {})", [function, kind.constant(&mut self.rng)])
    }
}
