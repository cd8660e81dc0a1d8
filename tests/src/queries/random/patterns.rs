//! Query patterns from feature engineering that the general generator does not produce.
//!
//! Each pattern is a fixed template with random tables, expressions and clauses. The patterns with subqueries are in
//! `subquery_patterns`.

use super::fragment::{FragmentKind, SqlFragment};
use super::sql_types::GeneratedType::{self, Bool, Date, Decimal, Float, Int, Text, Time};
use super::{QueryGenerator, Scope, ScopeTerm};

/// Builds a fragment from a template in which each `$` is replaced by one of `pieces`.
pub(super) fn fill(sort: FragmentKind, template: &str, pieces: impl IntoIterator<Item = SqlFragment>) -> SqlFragment {
    SqlFragment::template(sort, &template.replace('$', "{}"), pieces)
}

/// Returns a scope with the given column references.
pub(super) fn scope_of(columns: impl IntoIterator<Item = (String, GeneratedType)>) -> Scope {
    let atom = |(column, kind): (String, GeneratedType)| ScopeTerm {
        fragment: SqlFragment::text(FragmentKind::Value(kind), column),
        kind,
        is_unqualified: false,
    };
    Scope { terms: columns.into_iter().map(atom).collect(), ..Scope::default() }
}

impl QueryGenerator {
    /// Returns a statement of a random pattern.
    pub(super) fn pattern(&mut self) -> SqlFragment {
        match self.rng.below(20) {
            0..=2 => self.subquery_over_same_table(),
            3..=5 => self.correlated_aggregate(),
            6..=8 => self.lateral_join(),
            9..=11 => self.repeated_keys(),
            12 | 13 => self.range_frame(),
            14 | 15 => self.null_safe_comparisons(),
            16..=18 => self.struct_fields(),
            _ => self.wide_or_deep(),
        }
    }

    /// Picks one of several strings.
    pub(super) fn one_of(&mut self, texts: &[&'static str]) -> &'static str {
        texts[self.rng.below(texts.len() as u64) as usize]
    }

    /// Returns the name of a table, usually a large one, and its columns with `prefix` before their names.
    pub(super) fn table_with_prefix(&mut self, prefix: &str) -> (&'static str, Scope) {
        let candidates = [0, 1, 2].map(|_| self.rng.below(self.tables.len() as u64) as usize);
        let largest = candidates.into_iter().max_by_key(|at| self.tables[*at].rows()).unwrap_or(0);
        let table = &self.tables[if self.rng.chance(850) { largest } else { candidates[0] }];
        (table.name, scope_of(table.columns().into_iter().map(|(column, kind)| (format!("{prefix}{column}"), kind))))
    }

    /// Generates a query over rows in which a formerly unique key is repeated, by `unnest` or by a join and a finer
    /// `GROUP BY`.
    fn repeated_keys(&mut self) -> SqlFragment {
        let ((t, scope), (u, _)) = (self.table_with_prefix(""), self.table_with_prefix(""));
        let rows = match self.rng.below(7) {
            0 => format!(
                "SELECT k, unnest(generate_series(lo, hi)) AS v FROM (SELECT k, min($) AS lo, 9 AS hi FROM {t} GROUP BY k) AS a"
            ),
            1 => format!("SELECT k, unnest(array_agg(v ORDER BY v)) AS v FROM (SELECT k, $ AS v FROM {t}) AS a GROUP BY k"),
            2 => format!("SELECT k, unnest([k, 2, 5]) AS v FROM (SELECT DISTINCT $ AS k FROM {t}) AS a"),
            3 => format!("SELECT k, unnest([a, b]) AS v FROM (SELECT k, max($) AS a, count(*) AS b FROM {t} GROUP BY k) AS a"),
            4 => format!(
                "SELECT a.k, n_{u} AS v FROM (SELECT $ AS k FROM {t} GROUP BY 1) AS a JOIN {u} ON a.k = {u}.k GROUP BY a.k, n_{u}"
            ),
            5 => format!(
                "SELECT DISTINCT a.k, n_{u} AS v FROM (SELECT DISTINCT $ AS k FROM {t}) AS a LEFT JOIN {u} ON a.k = {u}.k"
            ),
            _ => format!(
                "SELECT DISTINCT ON (id) k, id AS v FROM (SELECT id_{t} AS id, max($) AS k FROM {t} GROUP BY id_{t}) AS a \
                 ORDER BY id"
            ),
        };
        // The bounds of generate_series must stay small.
        let value = fill(FragmentKind::Value(Int), "($ % 4)", [self.pick_term(&scope, Int)]);
        let reader = match self.rng.below(8) {
            0 => format!("SELECT id_{u} AS c0 FROM {u} JOIN grid ON grid.k = {u}.k"),
            1 => format!("SELECT count(*) AS c0 FROM {u} LEFT JOIN grid ON grid.k = {u}.k"),
            2 => "SELECT DISTINCT k AS c0 FROM grid".to_owned(),
            3 => "SELECT count(*) AS c0 FROM grid GROUP BY k, v".to_owned(),
            4 => "SELECT k AS c0, count(*) AS c1, sum(v) AS c2 FROM grid GROUP BY k".to_owned(),
            5 => format!(
                "SELECT k AS c0, v AS c1 FROM grid ORDER BY k, v{} LIMIT {}",
                self.sort_direction(),
                1 + self.rng.below(7)
            ),
            6 => "SELECT k AS c0, v AS c1, sum(v) OVER (ORDER BY k) AS c2 FROM grid".to_owned(),
            _ => "SELECT k AS c0, v AS c1, row_number() OVER (ORDER BY k, v DESC) AS c2 FROM grid".to_owned(),
        };
        fill(FragmentKind::Query, &format!("WITH grid AS ({rows}) {reader}"), [value])
    }

    /// Generates an aggregate over a `RANGE` frame of dates or timestamps.
    fn range_frame(&mut self) -> SqlFragment {
        let (t, scope) = self.table_with_prefix("");
        let kind = if self.rng.chance(650) { Date } else { Time };
        let offsets: &[&str] = match kind {
            Date => &["#", "#", "INTERVAL # DAYS", "INTERVAL '#' DAY", "INTERVAL '# days'"],
            _ => &["INTERVAL # HOURS", "INTERVAL '#' DAY", "INTERVAL '# hours'"],
        };
        // DuckDB needs the same type for both offsets.
        let offset = self.one_of(offsets);
        let [near, far] = [self.rng.below(4), 4 + self.rng.below(12)].map(|amount| offset.replace('#', &amount.to_string()));
        let frame = match self.rng.below(5) {
            0 => format!("{far} PRECEDING AND CURRENT ROW"),
            1 => format!("{far} PRECEDING AND {near} PRECEDING"),
            2 => format!("{near} PRECEDING AND {far} FOLLOWING"),
            3 => format!("CURRENT ROW AND {far} FOLLOWING"),
            _ => format!("UNBOUNDED PRECEDING AND {near} FOLLOWING"),
        };
        let function = self.one_of(&["sum($)", "count($)", "max($)", "avg($)", "sum(DISTINCT $)", "quantile_cont($, 0.37)"]);
        let window =
            format!("{} ORDER BY ${} RANGE BETWEEN {frame}", self.one_of(&["", "PARTITION BY g"]), self.one_of(&["", " DESC"]));
        let template = match self.rng.chance(300) {
            true => format!("SELECT id_{t} AS c0, {function} OVER w AS c1 FROM {t} WHERE $ IS NOT NULL WINDOW w AS ({window})"),
            false => format!("SELECT id_{t} AS c0, {function} OVER ({window}) AS c1 FROM {t} WHERE $ IS NOT NULL"),
        };
        // Engines disagree on the frame of a null key that has an offset on one side only.
        let key = self.pick_term(&scope, kind);
        fill(FragmentKind::Query, &template, [self.pick_term(&scope, Int), key.clone(), key])
    }

    /// Combines `IS [NOT] DISTINCT FROM` with AND, OR and NOT, without parentheses.
    fn null_safe_comparisons(&mut self) -> SqlFragment {
        let ((t, left), (u, right)) = (self.table_with_prefix("a."), self.table_with_prefix("b."));
        let is_join = self.rng.chance(400);
        let (mut condition, mut operands) = (String::new(), Vec::new());
        for term in 0..2 + self.rng.below(3) {
            let kind = self.choose_weighted(&[(4, Bool), (2, Int), (1, Text), (1, Date)]);
            let connective = if term == 0 { "" } else { self.one_of(&[" AND ", " AND ", " OR ", " AND NOT "]) };
            condition += connective;
            condition += self.one_of(&["$ IS DISTINCT FROM $", "$ IS NOT DISTINCT FROM $", "$ IS NOT DISTINCT FROM $", "$ <= $"]);
            operands.push(self.pick_term(&left, kind));
            operands.push(if is_join { self.pick_term(&right, kind) } else { self.expression(&left, kind, 1) });
        }
        let template = match (is_join, self.rng.chance(500)) {
            (true, _) => format!(
                "SELECT a.id_{t} AS c0, b.id_{u} AS c1 FROM {t} AS a {} {u} AS b ON {condition}",
                self.one_of(&["JOIN", "LEFT JOIN"])
            ),
            (false, true) => format!("SELECT a.id_{t} AS c0 FROM {t} AS a WHERE {condition}"),
            (false, false) => format!("SELECT a.id_{t} AS c0, {condition} AS c1 FROM {t} AS a"),
        };
        fill(FragmentKind::Query, &template, operands)
    }

    /// Reads fields of structs that another operator has materialized, and that may be null.
    fn struct_fields(&mut self) -> SqlFragment {
        let (t, scope) = self.table_with_prefix("");
        let kind = self.choose_weighted(&[(3, Int), (1, Text), (1, Decimal), (1, Date)]);
        let values = [self.predicate(&scope, 0), self.pick_term(&scope, Int), self.pick_term(&scope, kind)];
        let rows = format!("SELECT id_{t} AS id, $ AS keep, {{'x': $, 'part': {{'y': $ }} }} AS s FROM {t}");
        let source = self.one_of(&[
            "SELECT DISTINCT id, keep, s FROM made",
            "SELECT id, keep, (array_agg(s ORDER BY id))[1] AS s FROM made GROUP BY id, keep",
            "SELECT id, keep, lag(s) OVER (ORDER BY id) AS s FROM made",
            "SELECT a.id, a.keep, b.s FROM made AS a LEFT JOIN made AS b ON a.id = b.id + 2",
            "SELECT id, keep, s FROM made UNION ALL SELECT id + 100, NOT keep, s FROM made",
        ]);
        let value =
            self.one_of(&["(CASE WHEN keep THEN s END)", "(if(keep, s, NULL))", "(CASE WHEN keep THEN NULL ELSE s END)", "s"]);
        let reader = match self.rng.below(6) {
            0 | 1 => format!("SELECT id AS c0, {value}['x'] AS c1, {value}['part']['y'] AS c2 FROM source"),
            2 => format!("SELECT id AS c0 FROM source WHERE {value}['part']['y'] IS NULL"),
            3 => format!("SELECT {value}['x'] AS c0, count(*) AS c1 FROM source GROUP BY {value}['x']"),
            4 => "SELECT a.id AS c0, b.id AS c1 FROM source AS a JOIN source AS b ON a.s['x'] * 2 = b.s['x']".to_owned(),
            _ => "SELECT id AS c0, count(*) OVER (ORDER BY {'i': id % 5, 'j': id % 2}) AS c1 FROM source".to_owned(),
        };
        fill(FragmentKind::Query, &format!("WITH made AS ({rows}), source AS ({source}) {reader}"), values)
    }

    /// Returns a query whose plan or expression is more than a hundred protobuf levels deep.
    fn wide_or_deep(&mut self) -> SqlFragment {
        let (t, scope) = self.table_with_prefix("");
        let size = 16 + self.rng.below(14);
        let each = |part: &dyn Fn(u64) -> String| (1..=size).map(part).collect::<String>();
        let template = match self.rng.below(4) {
            0 => format!(
                "SELECT id AS c0{} FROM base",
                each(&|i| format!(", percent_rank() OVER (ORDER BY (id * {i}) % 31, v) AS c{i}"))
            ),
            1 => format!(
                "SELECT id AS c0{} FROM base",
                each(&|i| format!(", v - (SELECT avg(v) FROM base WHERE id > {i}) AS c{i}"))
            ),
            2 => {
                let step =
                    |i: u64| format!(", s{i} AS (SELECT id, max(v) OVER (PARTITION BY id % {}) - v AS v FROM s{})", i + 1, i - 1);
                format!(", s0 AS (SELECT * FROM base){} SELECT id AS c0, v AS c1 FROM s{size}", each(&step))
            }
            _ => {
                let (open, close) = (each(&|_| "abs(".to_owned()), each(&|i| format!(" - {i})")));
                format!("SELECT DISTINCT {open}v{close} AS c0 FROM base")
            }
        };
        let kind = self.choose_weighted(&[(1, Int), (1, Float)]);
        fill(
            FragmentKind::Query,
            &format!("WITH base AS (SELECT id_{t} AS id, $ AS v FROM {t}) {template}"),
            [self.pick_term(&scope, kind)],
        )
    }
}
