//! Generates complete queries: `SELECT` with its clauses, `ORDER BY`, `LIMIT` and `WITH`.

use super::fragment::{FragmentKind, SqlFragment};
use super::set_operations::aliased_select_list;
use super::sql_types::GeneratedType;
use super::{CommonTableExpression, QueryGenerator, Scope};

/// Weighted modifiers of `SELECT *`.
const WILDCARD_MODIFIERS: &[(u64, &str)] = &[
    (1, "ILIKE '_'"),
    (1, "ILIKE 'S%'"),
    (2, "REPLACE ({} AS k)"),
    (1, "EXCLUDE (g) REPLACE ({} AS k)"),
    (1, "REPLACE ({} AS nosuch)"),
];

impl QueryGenerator {
    /// Generates a complete statement.
    pub(super) fn statement(mut self) -> SqlFragment {
        let with = if self.should_nest(120) {
            let kinds = self.random_types(3);
            let (query, rows) = self.nested_query(&kinds);
            let name = self.new_alias();
            let clause = SqlFragment::template(
                FragmentKind::Clause,
                "WITH {} AS ({}) ",
                [SqlFragment::text(FragmentKind::Clause, name.clone()), query],
            )
            .optional();
            self.ctes.push(CommonTableExpression { name, kinds, rows });
            clause
        } else {
            SqlFragment::empty()
        };
        let kinds = self.random_types(4);
        let (body, _) = self.query_body(&kinds);
        let order = self.order_by_clause(kinds.len(), 500);
        SqlFragment::template(FragmentKind::Query, "{}{}{}", [with, body, order])
    }

    /// Generates `SELECT *` with a modifier. A modifier that names a missing column must be rejected.
    pub(super) fn wildcard_query(&mut self) -> SqlFragment {
        let (from, scope) = self.aliased_table(u64::MAX);
        let modifier = self.choose_weighted(WILDCARD_MODIFIERS);
        let value = modifier.contains("{}").then(|| self.expression(&scope, GeneratedType::Int, 1));
        SqlFragment::template(
            FragmentKind::Query,
            "SELECT * {} FROM {}",
            [SqlFragment::template(FragmentKind::Clause, modifier, value), from],
        )
    }

    /// Generates a nested query. Also returns an upper bound on its row count.
    pub(super) fn nested_query(&mut self, kinds: &[GeneratedType]) -> (SqlFragment, u64) {
        let (body, rows) = self.query_body(kinds);
        if !self.rng.chance(250) {
            return (body, rows);
        }
        (SqlFragment::template(FragmentKind::Query, "{}{}", [body, self.order_by_clause(kinds.len(), 1000)]), rows)
    }

    fn query_body(&mut self, kinds: &[GeneratedType]) -> (SqlFragment, u64) {
        self.select_list_count += 1;
        let list_id = self.select_list_count;
        if self.should_nest(150) { self.set_operation(kinds, list_id) } else { self.select(kinds, list_id) }
    }

    /// Generates an `ORDER BY` over all columns, so that only identical rows tie.
    ///
    /// `LIMIT` or `OFFSET` is added with probability `limit_per_mille / 1000`. Unless that is certain, the whole clause
    /// is sometimes omitted.
    fn order_by_clause(&mut self, columns: usize, limit_per_mille: u64) -> SqlFragment {
        if !self.rng.chance(700) && limit_per_mille < 1000 {
            return SqlFragment::empty();
        }
        let mut keys: Vec<String> = (0..columns).map(|at| format!("c{at}{}", self.sort_direction())).collect();
        let first = self.rng.below(columns as u64) as usize;
        keys.rotate_left(first);
        let order = SqlFragment::text(FragmentKind::Clause, format!(" ORDER BY {}", keys.join(", ")));
        let limit = match self.rng.below(3) {
            _ if !self.rng.chance(limit_per_mille) => SqlFragment::empty(),
            0 => SqlFragment::text(FragmentKind::Clause, format!(" LIMIT {}", 1 + self.rng.below(12))).optional(),
            1 => SqlFragment::text(FragmentKind::Clause, format!(" OFFSET {}", self.rng.below(6))).optional(),
            _ => {
                SqlFragment::text(FragmentKind::Clause, format!(" LIMIT {} OFFSET {}", 3 + self.rng.below(9), self.rng.below(4)))
                    .optional()
            }
        };
        SqlFragment::template(FragmentKind::Order, "{}{}", [order, limit]).optional()
    }

    /// Generates one `SELECT`. Also returns an upper bound on its row count.
    pub(super) fn select(&mut self, kinds: &[GeneratedType], list_id: u64) -> (SqlFragment, u64) {
        let (from, mut scope) = self.generate_from_clause();
        let filter = self.where_clause(&scope);
        let (mut group, mut windows, mut qualify) = (SqlFragment::empty(), SqlFragment::empty(), SqlFragment::empty());
        let grouped = self.rng.chance(300);
        if grouped {
            (group, scope) = self.group_by_clause(&scope, kinds);
        }
        let windowed = !(grouped && scope.unique_key.is_empty()) && self.rng.chance(if grouped { 120 } else { 400 });
        if windowed {
            let (functions, clause) = self.window_functions(&scope, kinds);
            (scope.preferred_from, windows) = (scope.terms.len(), clause);
            scope.terms.extend(functions);
            if self.rng.chance(120) {
                qualify = SqlFragment::template(FragmentKind::Clause, " QUALIFY {}", [self.qualify_predicate(&scope)]).optional();
            }
        }
        let distinct = if !grouped && self.rng.chance(100) { "DISTINCT " } else { "" };
        let values: Vec<SqlFragment> = kinds.iter().map(|kind| self.select_item(&scope, *kind, !grouped && !windowed)).collect();
        let distinct = SqlFragment::text(FragmentKind::Clause, distinct).optional();
        let parts = [distinct, aliased_select_list(list_id, values), from, filter, group, windows, qualify];
        (SqlFragment::template(FragmentKind::Query, "SELECT {}{} FROM {}{}{}{}{}", parts), scope.max_rows)
    }

    /// Generates an expression for the select list. It is occasionally a scalar subquery, if those are allowed.
    fn select_item(&mut self, scope: &Scope, kind: GeneratedType, allow_subquery: bool) -> SqlFragment {
        if allow_subquery && self.should_nest(60) { self.scalar_subquery(scope, kind) } else { self.expression(scope, kind, 2) }
    }

    /// Generates a `WHERE` clause in about half of the cases.
    fn where_clause(&mut self, scope: &Scope) -> SqlFragment {
        if self.rng.chance(550) {
            return SqlFragment::empty();
        }
        let count = 1 + self.rng.below(2);
        let conditions: Vec<SqlFragment> = (0..count)
            .map(|_| if self.should_nest(300) { self.subquery_predicate(scope) } else { self.predicate(scope, 1) })
            .collect();
        let connective = if self.rng.chance(250) { " OR " } else { " AND " };
        SqlFragment::template(FragmentKind::Clause, " WHERE {}", [SqlFragment::list(connective, conditions)]).optional()
    }

    /// Generates a `QUALIFY` predicate over a window function.
    fn qualify_predicate(&mut self, scope: &Scope) -> SqlFragment {
        let kind = scope.terms[scope.preferred_from].kind;
        let function = scope.terms[scope.preferred_from].fragment.clone();
        SqlFragment::template(FragmentKind::Value(GeneratedType::Bool), "({} >= {})", [function, kind.constant(&mut self.rng)])
    }
}
