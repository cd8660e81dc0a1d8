//! Generates `GROUP BY` in all its forms, and aggregates with `DISTINCT`, `FILTER` and `ORDER BY`.

use super::fragment::{FragmentKind, SqlFragment, TargetDialect};
use super::sql_types::GeneratedType::{self, Bool, Date, Decimal, Float, Int, Text, Time};
use super::{QueryGenerator, Scope, ScopeTerm};

/// Aggregates as (result type, template, argument types). All are exact and independent of the row order.
pub(super) const AGGREGATES: &[(GeneratedType, &str, &[GeneratedType])] = &[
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
const GROUP_ONLY_AGGREGATES: &[(GeneratedType, &str, &[GeneratedType])] = &[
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

impl QueryGenerator {
    /// Generates `GROUP BY` and `HAVING` clauses. Also returns the scope after grouping: the keys and one aggregate for
    /// each type in `wanted`.
    pub(super) fn group_by_clause(&mut self, scope: &Scope, wanted: &[GeneratedType]) -> (SqlFragment, Scope) {
        let (template, uses_grouping_sets, min_keys) = self.choose_weighted(GROUPINGS);
        let count = if min_keys == 0 || self.rng.chance(250) { 0 } else { 1 + self.rng.below(2) };
        let mut keys: Vec<ScopeTerm> = (0..count).map(|_| self.grouping_key(scope)).collect();
        keys.dedup_by(|a, b| a.fragment == b.fragment);
        let clause = match (keys.len(), min_keys) {
            (0, 0) => SqlFragment::text(FragmentKind::Clause, template),
            (0, _) => SqlFragment::empty(),
            _ => SqlFragment::template(
                FragmentKind::Clause,
                template,
                [SqlFragment::list(", ", keys.iter().map(|key| key.fragment.clone()).collect())],
            ),
        };
        let mut order: Vec<String> = keys.iter().map(|key| key.fragment.to_sql(TargetDialect::DataFusion)).collect();
        if uses_grouping_sets {
            // `grouping()` distinguishes a null key from a key that is not part of the grouping set.
            order.extend(order.clone().iter().map(|key| format!("grouping({key})")));
        }
        let key_count = keys.len();
        let aggregates: Vec<ScopeTerm> = wanted.iter().map(|kind| self.aggregate(scope, *kind)).collect();
        let atoms = keys.into_iter().chain(aggregates).collect();
        let rows = if count == 0 { 2 } else { scope.max_rows.min(400) };
        let grouped = Scope { terms: atoms, preferred_from: key_count, unique_key: order, max_rows: rows, ..Scope::default() };
        let having = if self.rng.chance(200) {
            SqlFragment::template(FragmentKind::Clause, " HAVING {}", [self.predicate(&grouped, 1)]).optional()
        } else {
            SqlFragment::empty()
        };
        (SqlFragment::template(FragmentKind::Clause, "{}{}", [clause, having]), grouped)
    }

    /// Generates a grouping key. It is a single text fragment that the minimizer leaves intact, because the select list
    /// must repeat it exactly.
    fn grouping_key(&mut self, scope: &Scope) -> ScopeTerm {
        let kind = self.random_type_in(scope);
        let atoms: Vec<&ScopeTerm> = scope.terms_of_type(kind).collect();
        let column = self.rng.pick(&atoms).map_or_else(|| "1".to_owned(), |atom| atom.fragment.to_sql(TargetDialect::DataFusion));
        let text = match kind {
            Int if self.rng.chance(300) => format!("({column} % 3)"),
            Text if self.rng.chance(200) => format!("upper({column})"),
            _ => column,
        };
        ScopeTerm { fragment: SqlFragment::text(FragmentKind::Value(kind), text), kind, is_unqualified: false }
    }

    /// Generates an aggregate with the given result type.
    pub(super) fn aggregate(&mut self, scope: &Scope, kind: GeneratedType) -> ScopeTerm {
        let all: Vec<_> =
            AGGREGATES.iter().chain(GROUP_ONLY_AGGREGATES).filter(|(result_type, ..)| *result_type == kind).collect();
        let (_, template, arguments) = all[self.rng.below(all.len() as u64) as usize];
        let texts: Vec<&ScopeTerm> = scope.terms_of_type(Text).collect();
        let call = if let (Text, true, Some(text)) = (kind, self.rng.chance(300), self.rng.pick(&texts)) {
            let text = text.fragment.to_sql(TargetDialect::DataFusion);
            SqlFragment::text(FragmentKind::Clause, format!("string_agg({text}, ',' ORDER BY {text})"))
        } else {
            let arguments: Vec<SqlFragment> = arguments.iter().map(|kind| self.expression(scope, *kind, 1)).collect();
            SqlFragment::template(FragmentKind::Clause, template, arguments)
        };
        let piece = SqlFragment::template(FragmentKind::Value(kind), "{}{}", [call, self.filter_clause(scope)]);
        ScopeTerm { fragment: piece, kind, is_unqualified: false }
    }

    /// Sometimes generates a `FILTER` clause.
    pub(super) fn filter_clause(&mut self, scope: &Scope) -> SqlFragment {
        if !self.rng.chance(200) {
            return SqlFragment::empty();
        }
        SqlFragment::template(FragmentKind::Clause, " FILTER (WHERE {})", [self.predicate(scope, 1)]).optional()
    }
}
