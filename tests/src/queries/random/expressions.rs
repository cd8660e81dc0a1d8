//! Generates scalar expressions from typed templates. Add a line to a table to cover another expression.

use super::fragment::{FragmentKind, SqlFragment};
use super::sql_types::GeneratedType::{self, Bool, Date, Decimal, Float, Int, Text, Time};
use super::{QueryGenerator, Scope, ScopeTerm};

/// Expressions as (result type, template, argument types). Integers stay small and floats are multiples of 0.25, so
/// that every engine computes them exactly.
const EXPRESSION_TEMPLATES: &[(GeneratedType, &str, &[GeneratedType])] = &[
    (Int, "({} + {})", &[Int, Int]),
    (Int, "({} - {})", &[Int, Int]),
    (Int, "({} * {})", &[Int, Int]),
    (Int, "({} % 5)", &[Int]),
    (Int, "({} / 3)", &[Int]),
    (Int, "abs({})", &[Int]),
    (Int, "length({})", &[Text]),
    (Int, "CAST({} AS BIGINT)", &[Bool]),
    (Int, "CAST(extract(month FROM {}) AS BIGINT)", &[Date]),
    (Int, "CAST(extract(day FROM {}) AS BIGINT)", &[Time]),
    (Decimal, "({} + {})", &[Decimal, Decimal]),
    (Decimal, "({} - {})", &[Decimal, Decimal]),
    (Decimal, "abs({})", &[Decimal]),
    (Float, "({} + {})", &[Float, Float]),
    (Float, "CAST({} AS DOUBLE)", &[Int]),
    (Float, "floor({})", &[Float]),
    (Text, "({} || {})", &[Text, Text]),
    (Text, "upper({})", &[Text]),
    (Text, "substr({}, 1, 1)", &[Text]),
    (Text, "CAST({} AS VARCHAR)", &[Int]),
    (Date, "CAST({} AS DATE)", &[Time]),
    (Time, "CAST({} AS TIMESTAMP)", &[Date]),
    (Time, "({} + INTERVAL '1' DAY)", &[Time]),
    (Time, "date_trunc('month', {})", &[Time]),
    (Bool, "({} AND {})", &[Bool, Bool]),
    (Bool, "({} OR {})", &[Bool, Bool]),
    (Bool, "(NOT {})", &[Bool]),
    (Bool, "({} IS TRUE)", &[Bool]),
    (Bool, "({} IS NOT FALSE)", &[Bool]),
    (Bool, "({} LIKE 'a%')", &[Text]),
    (Bool, "({} NOT LIKE '%b')", &[Text]),
    (Bool, "(({} - {}) > INTERVAL '1' DAY)", &[Time, Time]),
    (Bool, "(({} - {}) <= INTERVAL '36' HOUR)", &[Time, Time]),
];

/// Functions whose result has the type of their arguments, as (template, number of arguments).
const POLYMORPHIC_TEMPLATES: &[(&str, usize)] =
    &[("coalesce({}, {})", 2), ("nullif({}, {})", 2), ("greatest({}, {})", 2), ("least({}, {})", 2)];

/// Weighted comparisons of two values of the same type.
const COMPARISONS: &[(u64, &str)] = &[
    (1, "({} = {})"),
    (3, "({} <> {})"),
    (2, "({} < {})"),
    (3, "({} <= {})"),
    (2, "({} > {})"),
    (3, "({} >= {})"),
    (2, "({} IS DISTINCT FROM {})"),
    (1, "({} IS NOT DISTINCT FROM {})"),
];

/// Weighted predicates over values of the same type, as (template, number of operands).
const PREDICATE_TEMPLATES: &[(u64, (&str, usize))] = &[
    (1, ("({} IS NULL)", 1)),
    (4, ("({} IS NOT NULL)", 1)),
    (1, ("({} BETWEEN {} AND {})", 3)),
    (1, ("({} IN ({}, {}))", 3)),
    (2, ("({} NOT IN ({}, {}))", 3)),
];

impl QueryGenerator {
    /// Generates an expression of the given type, nested at most `depth` levels deep.
    pub(super) fn expression(&mut self, scope: &Scope, kind: GeneratedType, depth: u32) -> SqlFragment {
        if depth == 0 || self.rng.chance(500) {
            return self.leaf(scope, kind);
        }
        if kind == Bool && self.rng.chance(700) {
            return self.predicate(scope, depth - 1);
        }
        if self.rng.chance(250) {
            return self.polymorphic_expression(scope, kind, depth - 1);
        }
        let templates: Vec<_> = EXPRESSION_TEMPLATES.iter().filter(|(result_type, ..)| *result_type == kind).collect();
        let (_, template, argument_types) = templates[self.rng.below(templates.len() as u64) as usize];
        let parts: Vec<SqlFragment> = argument_types.iter().map(|kind| self.expression(scope, *kind, depth - 1)).collect();
        SqlFragment::template(FragmentKind::Value(kind), template, parts)
    }

    /// Returns a term of the scope or, occasionally, a constant.
    pub(super) fn leaf(&mut self, scope: &Scope, kind: GeneratedType) -> SqlFragment {
        if self.rng.chance(80) { kind.constant(&mut self.rng) } else { self.pick_term(scope, kind) }
    }

    /// Returns a term of the given type, usually a preferred one. Returns a constant if the scope has no such term.
    pub(super) fn pick_term(&mut self, scope: &Scope, kind: GeneratedType) -> SqlFragment {
        let terms: Vec<&ScopeTerm> = scope.terms_of_type(kind).collect();
        let preferred: Vec<&ScopeTerm> = scope.terms[scope.preferred_from..].iter().filter(|atom| atom.kind == kind).collect();
        let candidates = if preferred.is_empty() || self.rng.chance(200) { terms } else { preferred };
        self.rng.pick(&candidates).map_or_else(|| kind.constant(&mut self.rng), |atom| atom.fragment.clone())
    }

    fn polymorphic_expression(&mut self, scope: &Scope, kind: GeneratedType, depth: u32) -> SqlFragment {
        if self.rng.chance(400) {
            let case = [Bool, kind, kind].map(|kind| self.expression(scope, kind, depth));
            return SqlFragment::template(FragmentKind::Value(kind), "CASE WHEN {} THEN {} ELSE {} END", case);
        }
        let (template, count) = POLYMORPHIC_TEMPLATES[self.rng.below(POLYMORPHIC_TEMPLATES.len() as u64) as usize];
        let parts: Vec<SqlFragment> = (0..count).map(|_| self.expression(scope, kind, depth)).collect();
        SqlFragment::template(FragmentKind::Value(kind), template, parts)
    }

    /// Generates a predicate over a term of the scope.
    pub(super) fn predicate(&mut self, scope: &Scope, depth: u32) -> SqlFragment {
        let kind = self.random_type_in(scope);
        if self.rng.chance(650) {
            let template = self.choose_weighted(COMPARISONS);
            let term = self.pick_term(scope, kind);
            let mut other = if self.rng.chance(400) { kind.constant(&mut self.rng) } else { self.expression(scope, kind, depth) };
            if other == term {
                other = kind.constant(&mut self.rng);
            }
            return SqlFragment::template(FragmentKind::Value(Bool), template, [term, other]);
        }
        let (template, count) = self.choose_weighted(PREDICATE_TEMPLATES);
        let first = self.pick_term(scope, kind);
        let others: Vec<SqlFragment> = (1..count).map(|_| kind.constant(&mut self.rng)).collect();
        SqlFragment::template(FragmentKind::Value(Bool), template, std::iter::once(first).chain(others))
    }

    /// Generates a comparison between a term of `left` and a term of `right`.
    pub(super) fn comparison(&mut self, left: &Scope, right: &Scope, templates: &'static [&'static str]) -> SqlFragment {
        let shared: Vec<GeneratedType> =
            right.terms.iter().map(|atom| atom.kind).filter(|kind| left.terms_of_type(*kind).next().is_some()).collect();
        let kind = self.rng.pick(&shared).unwrap_or(Int);
        let template = self.rng.pick(templates).unwrap_or(templates[0]);
        SqlFragment::template(FragmentKind::Value(Bool), template, [self.pick_term(left, kind), self.pick_term(right, kind)])
    }

    /// Returns the type of a random term of the scope.
    pub(super) fn random_type_in(&mut self, scope: &Scope) -> GeneratedType {
        let at = self.rng.below(scope.terms.len() as u64) as usize;
        scope.terms.get(at).map_or(Int, |atom| atom.kind)
    }
}

/// Comparisons that cannot serve as equi-join conditions.
pub(super) const NON_EQUI_COMPARISONS: &[&str] =
    &["({} < {})", "({} <= {})", "({} > {})", "({} >= {})", "({} <> {})", "({} IS DISTINCT FROM {})"];
