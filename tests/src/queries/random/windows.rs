//! Generates window functions. Functions that depend on a row's position get an ordering without ties. Functions that
//! treat peer rows alike may get an ordering with ties.

use super::aggregates::AGGREGATES;
use super::fragment::{FragmentKind, SqlFragment};
use super::sql_types::GeneratedType::{self, Float, Int};
use super::{QueryGenerator, Scope, ScopeTerm};

/// Functions that depend on the exact position of a row.
const POSITION_FUNCTIONS: &[(GeneratedType, &str)] = &[(Int, "row_number()"), (Int, "ntile(3)")];

/// Ranking functions, which give tied rows the same value.
const RANKING_FUNCTIONS: &[(GeneratedType, &str)] =
    &[(Int, "rank()"), (Int, "dense_rank()"), (Float, "percent_rank()"), (Float, "cume_dist()")];

/// Functions that return a value from another row, as (template, whether the frame affects it). The second placeholder
/// is for `IGNORE NULLS`.
const VALUE_FUNCTIONS: &[(&str, bool)] = &[
    ("lag({}{})", false),
    ("lead({}{})", false),
    ("lag({}, 2{})", false),
    ("first_value({}{})", true),
    ("last_value({}{})", true),
    ("nth_value({}, 2{})", true),
];

const ROWS_FRAMES: &[&str] = &[
    "",
    " ROWS BETWEEN 2 PRECEDING AND CURRENT ROW",
    " ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    " ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING",
    " ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
    " ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING",
    " ROWS BETWEEN 3 PRECEDING AND 1 PRECEDING",
];

const PEER_FRAMES: &[&str] = &[
    "",
    " RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    " RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
    " GROUPS BETWEEN 1 PRECEDING AND CURRENT ROW",
    " GROUPS BETWEEN 1 PRECEDING AND 2 FOLLOWING",
];

/// The ordering of the rows in a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WindowOrdering {
    /// No two rows tie.
    Total,
    /// Rows may tie.
    Ties,
    None,
}

/// A window that is defined in a `WINDOW` clause.
#[derive(Debug, Clone)]
pub(super) struct NamedWindow {
    name: String,
    ordered: bool,
}

impl QueryGenerator {
    /// Generates a window function for each type in `wanted`, and the `WINDOW` clause that they refer to, if any.
    pub(super) fn window_functions(&mut self, scope: &Scope, wanted: &[GeneratedType]) -> (Vec<ScopeTerm>, SqlFragment) {
        let mut clause = SqlFragment::empty();
        let mut named = None;
        if self.rng.chance(180) {
            let (name, ordered) = (self.new_alias(), self.rng.chance(500));
            let order = if ordered { WindowOrdering::Total } else { WindowOrdering::None };
            let window = self.window_specification(scope, order, None);
            clause = SqlFragment::template(
                FragmentKind::Clause,
                " WINDOW {} AS ({})",
                [SqlFragment::text(FragmentKind::Clause, name.clone()), window],
            )
            .optional();
            named = Some(NamedWindow { name, ordered });
        }
        let max_functions = if scope.may_have_duplicates { 1 } else { wanted.len() };
        (wanted.iter().take(max_functions).map(|kind| self.window_function(scope, *kind, named.as_ref())).collect(), clause)
    }

    fn window_function(&mut self, scope: &Scope, kind: GeneratedType, named: Option<&NamedWindow>) -> ScopeTerm {
        let with_result_type = |functions: &[(GeneratedType, &'static str)]| -> Vec<&'static str> {
            functions.iter().filter(|(result_type, _)| *result_type == kind).map(|(_, text)| *text).collect()
        };
        let (position_functions, ranks) = (with_result_type(POSITION_FUNCTIONS), with_result_type(RANKING_FUNCTIONS));
        let choice = self.rng.below(10);
        let (call, order, frames): (SqlFragment, WindowOrdering, &[&'static str]) = match choice {
            0 | 1 if !position_functions.is_empty() => (self.pick_function(&position_functions), WindowOrdering::Total, &[""]),
            2 | 3 if !ranks.is_empty() => (self.pick_function(&ranks), WindowOrdering::Ties, &[""]),
            4..=6 => {
                let (call, framed) = self.value_function(scope, kind);
                (call, WindowOrdering::Total, if framed { ROWS_FRAMES } else { &[""] })
            }
            _ => {
                let call = self.window_aggregate(scope, kind);
                match self.rng.below(3) {
                    0 => (call, WindowOrdering::None, &[""]),
                    1 => (call, WindowOrdering::Ties, PEER_FRAMES),
                    _ => (call, WindowOrdering::Total, ROWS_FRAMES),
                }
            }
        };
        let over = self.window_specification(scope, order, named);
        let frame = SqlFragment::text(FragmentKind::Clause, self.rng.pick(frames).unwrap_or_default()).optional();
        // DataFusion returns positions as unsigned integers, which would be coerced to decimals when combined with
        // signed ones.
        let needs_cast =
            kind == Int && (choice < 2 && !position_functions.is_empty() || (2..4).contains(&choice) && !ranks.is_empty());
        let template = if needs_cast { "CAST({} OVER ({}{}) AS BIGINT)" } else { "{} OVER ({}{})" };
        let piece = SqlFragment::template(FragmentKind::Value(kind), template, [call, over, frame]);
        ScopeTerm { fragment: piece, kind, is_unqualified: false }
    }

    fn pick_function(&mut self, functions: &[&'static str]) -> SqlFragment {
        SqlFragment::text(FragmentKind::Clause, self.rng.pick(functions).unwrap_or("row_number()"))
    }

    fn value_function(&mut self, scope: &Scope, kind: GeneratedType) -> (SqlFragment, bool) {
        let (template, framed) = VALUE_FUNCTIONS[self.rng.below(VALUE_FUNCTIONS.len() as u64) as usize];
        let ignore = if self.rng.chance(300) { " IGNORE NULLS" } else { "" };
        let ignore = SqlFragment::text(FragmentKind::Clause, ignore).optional();
        (SqlFragment::template(FragmentKind::Clause, template, [self.expression(scope, kind, 1), ignore]), framed)
    }

    fn window_aggregate(&mut self, scope: &Scope, kind: GeneratedType) -> SqlFragment {
        let all: Vec<_> = AGGREGATES.iter().filter(|(result_type, ..)| *result_type == kind).collect();
        let (_, template, arguments) = all[self.rng.below(all.len() as u64) as usize];
        let arguments: Vec<SqlFragment> = arguments.iter().map(|kind| self.expression(scope, *kind, 1)).collect();
        SqlFragment::template(
            FragmentKind::Clause,
            "{}{}",
            [SqlFragment::template(FragmentKind::Clause, template, arguments), self.filter_clause(scope)],
        )
    }

    /// Generates the window specification inside `OVER (...)`, without the frame.
    fn window_specification(&mut self, scope: &Scope, order: WindowOrdering, named: Option<&NamedWindow>) -> SqlFragment {
        let named = named.filter(|named| !named.ordered || order == WindowOrdering::Total).filter(|_| self.rng.chance(700));
        let start = match named {
            Some(named) => SqlFragment::text(FragmentKind::Clause, named.name.clone()),
            None if self.rng.chance(600) => {
                let kind = self.random_type_in(scope);
                SqlFragment::template(FragmentKind::Clause, "PARTITION BY {}", [self.pick_term(scope, kind)]).optional()
            }
            None => SqlFragment::empty(),
        };
        let order = match order {
            _ if named.is_some_and(|named| named.ordered) => SqlFragment::empty(),
            WindowOrdering::None => SqlFragment::empty(),
            WindowOrdering::Ties => {
                let kind = self.random_type_in(scope);
                let key = self.pick_term(scope, kind);
                SqlFragment::template(
                    FragmentKind::Clause,
                    " ORDER BY {}{}",
                    [key, SqlFragment::text(FragmentKind::Clause, self.sort_direction())],
                )
            }
            WindowOrdering::Total if scope.unique_key.is_empty() => SqlFragment::empty(),
            WindowOrdering::Total => {
                SqlFragment::text(FragmentKind::Clause, format!(" ORDER BY {}", self.total_order_keys(scope)))
            }
        };
        SqlFragment::template(FragmentKind::Clause, "{}{}", [start, order])
    }

    /// Generates sort keys without ties, sometimes preceded by another key.
    fn total_order_keys(&mut self, scope: &Scope) -> String {
        let mut keys: Vec<String> = scope.unique_key.clone();
        if self.rng.chance(400) {
            let kind = self.random_type_in(scope);
            if let Some(atom) = scope.terms_of_type(kind).next() {
                keys.insert(0, atom.fragment.to_sql(super::TargetDialect::DataFusion));
            }
        }
        keys.into_iter().map(|key| format!("{key}{}", self.sort_direction())).collect::<Vec<_>>().join(", ")
    }

    /// Picks the direction and null ordering of a sort key.
    pub(super) fn sort_direction(&mut self) -> &'static str {
        self.choose_weighted(&[(6, ""), (3, " DESC"), (1, " NULLS FIRST"), (1, " DESC NULLS LAST")])
    }
}
