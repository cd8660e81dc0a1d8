//! Patterns with subqueries: over the outer query's own table, correlated aggregates, and lateral joins.

use super::fragment::{FragmentKind, SqlFragment};
use super::patterns::{fill, scope_of};
use super::sql_types::GeneratedType::{Bool, Date, Int};
use super::{QueryGenerator, Scope};

const MEMBERSHIPS: &[&str] =
    &["$ IN ($)", "$ IN ($)", "$ NOT IN ($)", "$ = ANY ($)", "$ <> ALL ($)", "$ > ANY ($)", "$ <= ALL ($)"];

/// Integer results of an aggregate query. Most of them are not null when it has no input.
const AGGREGATE_VALUES: &[&str] = &[
    "count($)",
    "count($) + 1",
    "sum($)",
    "coalesce(max($), -1)",
    "count(DISTINCT $)",
    "CASE WHEN count($) IS NULL THEN 1 ELSE 2 END",
    "CASE WHEN min($) IS NULL THEN 7 ELSE count(*) END",
    "count(*) - count($)",
];

const HAVING_CLAUSES: &[&str] = &[
    "",
    "",
    " HAVING count(*) > 1",
    " HAVING count(*) = 0",
    " HAVING count(*) < 3",
    " HAVING max(b.k) > 2",
    " HAVING min(b.k) IS NULL",
];

impl QueryGenerator {
    /// Tests membership in a subquery that has the same table name and column names as the outer query.
    pub(super) fn subquery_over_same_table(&mut self) -> SqlFragment {
        let ((t, scope), (u, _)) = (self.table_with_prefix(""), self.table_with_prefix(""));
        let id = format!("id_{t}");
        let (with, table) = match self.rng.chance(300) {
            true => (format!("WITH part AS (SELECT * FROM {t} WHERE {id} % 3 > 0) "), "part"),
            false => (String::new(), t),
        };
        let (from, correlation) = match self.rng.below(5) {
            // The subquery's correlated column has the same qualified name as one of the outer query.
            0 => (format!("{table} JOIN (SELECT id_{u} AS at, k AS j FROM {u}) AS o ON o.at = {id}"), " AND k = o.j"),
            1 => (format!("(SELECT * REPLACE (k + 1 AS k) FROM {table})"), ""),
            _ => (table.to_owned(), ""),
        };
        let kind = self.random_type_in(&scope);
        let member = self.pick_term(&scope, kind);
        let value = if self.rng.chance(750) { member.clone() } else { self.expression(&scope, kind, 1) };
        let subquery = fill(
            FragmentKind::Query,
            &format!("SELECT $ FROM {table} WHERE ${correlation}"),
            [member, self.predicate(&scope, 0)],
        );
        let test = fill(FragmentKind::Value(Bool), &format!("({})", self.one_of(MEMBERSHIPS)), [value, subquery]);
        self.query_with_condition(&with, &id, &from, test)
    }

    /// Returns a query that evaluates `condition` in a random clause.
    fn query_with_condition(&mut self, with: &str, id: &str, from: &str, condition: SqlFragment) -> SqlFragment {
        let query = match self.rng.below(6) {
            0 | 1 => format!("SELECT {id} AS c0, $ AS c1 FROM {from}"),
            2 => format!("SELECT {id} AS c0, CASE WHEN $ THEN 1 ELSE 0 END AS c1 FROM {from}"),
            3 => format!("SELECT {id} AS c0 FROM {from} WHERE {id} % 4 = 1 OR $"),
            4 => format!("SELECT {id} AS c0 FROM {from} WHERE $"),
            _ => format!("SELECT count(*) AS c0, sum(CASE WHEN $ THEN {id} END) AS c1 FROM {from}"),
        };
        fill(FragmentKind::Query, &format!("{with}{query}"), [condition])
    }

    /// Uses a correlated aggregate as a value, or in EXISTS, IN, ANY or ALL.
    pub(super) fn correlated_aggregate(&mut self) -> SqlFragment {
        let (t, outer) = self.table_with_prefix("a.");
        let (id, from) = (format!("a.id_{t}"), format!("{t} AS a"));
        let subquery = self.single_row_subquery(&outer);
        let test = match self.rng.below(5) {
            0 | 1 => return fill(FragmentKind::Query, &format!("SELECT {id} AS c0, ($) AS c1 FROM {from}"), [subquery]),
            2 => fill(
                FragmentKind::Value(Bool),
                self.one_of(&["EXISTS ($)", "(NOT EXISTS ($))", "(($) IS NULL)", "(($) < 2)"]),
                [subquery],
            ),
            _ => fill(
                FragmentKind::Value(Bool),
                &format!("({})", self.one_of(MEMBERSHIPS)),
                [self.pick_term(&outer, Int), subquery],
            ),
        };
        self.query_with_condition("", &id, &from, test)
    }

    /// Joins a lateral subquery that aggregates, groups, ranks or deduplicates the rows of each outer row.
    pub(super) fn lateral_join(&mut self) -> SqlFragment {
        let (t, outer) = self.table_with_prefix("a.");
        let subquery = if self.rng.chance(500) {
            self.single_row_subquery(&outer)
        } else {
            let (rows, inner) = self.matching_rows(&outer);
            let template = self.one_of(&[
                "SELECT $ AS k FROM $",
                "SELECT DISTINCT $ AS k FROM $",
                "SELECT sum($) AS k FROM $ GROUP BY b.g",
                "SELECT CAST(rank() OVER (ORDER BY $) AS BIGINT) AS k FROM $",
                "SELECT sum($) OVER (PARTITION BY b.g) AS k FROM $",
                "SELECT v + 1 AS k FROM (SELECT $ AS v FROM $) AS c WHERE v > 1",
            ]);
            fill(FragmentKind::Query, template, [self.pick_term(&inner, Int), rows])
        };
        let join = self.one_of(&[
            ", LATERAL ($) AS z",
            " CROSS JOIN LATERAL ($) AS z",
            " JOIN LATERAL ($) AS z ON z.k < a.k",
            " LEFT JOIN LATERAL ($) AS z ON true",
            " LEFT JOIN LATERAL ($) AS z ON z.k = a.k",
        ]);
        fill(FragmentKind::Query, &format!("SELECT a.id_{t} AS c0, z.k AS c1 FROM {t} AS a{join}"), [subquery])
    }

    /// Returns a correlated aggregate query with at most one row and the integer column `k`.
    fn single_row_subquery(&mut self, outer: &Scope) -> SqlFragment {
        let (rows, inner) = self.matching_rows(outer);
        let (value, having) = (self.one_of(AGGREGATE_VALUES), self.one_of(HAVING_CLAUSES));
        let query =
            fill(FragmentKind::Query, &format!("SELECT {value} AS k FROM ${having}"), [self.pick_term(&inner, Int), rows]);
        match self.rng.below(8) {
            0 => fill(
                FragmentKind::Query,
                &format!("SELECT {}(c.k) AS k FROM ($) AS c", self.one_of(&["sum", "count", "max"])),
                [query],
            ),
            1 => {
                let filter = self.predicate(&scope_of([("c.k".to_owned(), Int)]), 0);
                fill(FragmentKind::Query, "SELECT c.k + a.k AS k FROM ($) AS c WHERE $", [query, filter])
            }
            _ => query,
        }
    }

    /// Generates the `FROM` and `WHERE` that select the rows of a table `b` that match the outer row of `a`. Also
    /// returns the columns of `b`.
    fn matching_rows(&mut self, outer: &Scope) -> (SqlFragment, Scope) {
        let (u, inner) = self.table_with_prefix("b.");
        let equality = match self.rng.below(8) {
            0 => fill(FragmentKind::Value(Bool), "(b.k % 3 = $)", [self.pick_term(outer, Int)]),
            1 => fill(FragmentKind::Value(Bool), &format!("(CAST(b.t_{u} AS DATE) = $)"), [self.pick_term(outer, Date)]),
            2 => SqlFragment::text(FragmentKind::Value(Bool), "b.k = a.k AND b.g = a.g"),
            3 | 4 => self.comparison(&inner, outer, &["({} = {})"]),
            _ => SqlFragment::text(FragmentKind::Value(Bool), "(b.k = a.k)"),
        };
        let local = if self.rng.chance(300) {
            fill(FragmentKind::Clause, " AND $", [self.predicate(&inner, 0)]).optional()
        } else {
            SqlFragment::empty()
        };
        (fill(FragmentKind::Clause, &format!("{u} AS b WHERE $$"), [equality, local]), inner)
    }
}
