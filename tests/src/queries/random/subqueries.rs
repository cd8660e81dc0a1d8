//! Generates subqueries in expressions: `IN`, `EXISTS`, `ANY`, `ALL` and scalar subqueries. Some are correlated.

use super::expressions::NON_EQUI_COMPARISONS;
use super::fragment::{FragmentKind, SqlFragment};
use super::sql_types::GeneratedType;
use super::{QueryGenerator, Scope};

const QUANTIFIED_COMPARISONS: &[&str] =
    &["({} = ANY ({}))", "({} > ANY ({}))", "({} < ANY ({}))", "({} >= ALL ({}))", "({} <> ALL ({}))"];

impl QueryGenerator {
    /// Generates a predicate that contains a subquery.
    pub(super) fn subquery_predicate(&mut self, scope: &Scope) -> SqlFragment {
        let bool = FragmentKind::Value(GeneratedType::Bool);
        let kind = self.random_type_in(scope);
        match self.rng.below(10) {
            0..=2 => {
                let template = ["({} IN ({}))", "({} NOT IN ({}))"][self.rng.below(2) as usize];
                let (query, _) = self.nested_query(&[kind]);
                SqlFragment::template(bool, template, [self.leaf(scope, kind), query])
            }
            3..=6 => {
                let template = ["EXISTS ({})", "(NOT EXISTS ({}))"][self.rng.below(2) as usize];
                SqlFragment::template(
                    bool,
                    template,
                    [self.correlated_subquery(scope, SqlFragment::text(FragmentKind::Clause, "1"), true)],
                )
            }
            7 => {
                let template = self.rng.pick(QUANTIFIED_COMPARISONS).unwrap_or(QUANTIFIED_COMPARISONS[0]);
                let (query, _) = self.nested_query(&[kind]);
                SqlFragment::template(bool, template, [self.leaf(scope, kind), query])
            }
            _ => SqlFragment::template(bool, "({} <= {})", [self.leaf(scope, kind), self.scalar_subquery(scope, kind)]),
        }
    }

    /// Generates a scalar subquery. It occasionally returns several rows, in which case the statement must fail.
    pub(super) fn scalar_subquery(&mut self, scope: &Scope, kind: GeneratedType) -> SqlFragment {
        let (from, inner) = self.aliased_table(u64::MAX);
        let value = FragmentKind::Value(kind);
        match self.rng.below(10) {
            0..=3 => {
                let aggregate = self.aggregate(&inner, kind).fragment;
                SqlFragment::template(value, "(SELECT {} FROM {})", [aggregate, from])
            }
            4 | 5 => {
                let aggregate = self.aggregate(&inner, kind).fragment;
                let keys = self.key_equality(&inner, &outer_scope(scope));
                SqlFragment::template(value, "(SELECT {} FROM {} WHERE {})", [aggregate, from, keys])
            }
            6 | 7 => {
                let (id, number) = (
                    SqlFragment::text(FragmentKind::Clause, inner.unique_key[0].clone()),
                    SqlFragment::text(FragmentKind::Clause, self.rng.below(9).to_string()),
                );
                SqlFragment::template(value, "(SELECT {} FROM {} WHERE {} = {})", [self.leaf(&inner, kind), from, id, number])
            }
            8 => {
                let empty = SqlFragment::template(value, "(SELECT {} WHERE FALSE)", [kind.simplest_constant()]);
                SqlFragment::template(value, "coalesce({}, {})", [empty, self.leaf(scope, kind)])
            }
            _ => SqlFragment::template(value, "(SELECT {} FROM {})", [self.leaf(&inner, kind), from]),
        }
    }

    /// Generates a correlated subquery over one table.
    fn correlated_subquery(&mut self, scope: &Scope, column: SqlFragment, allow_non_equi: bool) -> SqlFragment {
        let (from, inner) = self.aliased_table(u64::MAX);
        let outer = outer_scope(scope);
        let mut conditions = Vec::new();
        if !allow_non_equi || self.rng.chance(600) {
            conditions.push(self.key_equality(&inner, &outer));
        }
        if conditions.is_empty() || self.rng.chance(300) {
            conditions.push(self.comparison(&inner, &outer, NON_EQUI_COMPARISONS));
        }
        SqlFragment::template(
            FragmentKind::Query,
            "SELECT {} FROM {} WHERE {}",
            [column, from, SqlFragment::list(" AND ", conditions)],
        )
    }
}

/// Returns the terms of the outer query that a subquery can refer to.
fn outer_scope(scope: &Scope) -> Scope {
    let atoms = scope.terms.iter().filter(|atom| !atom.is_unqualified).cloned().collect();
    Scope { terms: atoms, ..Scope::default() }
}
