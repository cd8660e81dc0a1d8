//! Generates scalar expressions from typed templates. Add a line to a table to cover another expression.

use super::kinds::Kind::{self, Bool, Date, Decimal, Float, Int, Text, Time};
use super::piece::{Piece, Sort};
use super::{Atom, Maker, Scope};

/// Expressions as (result type, template, argument types). Integers stay small and floats are multiples of 0.25, so
/// that every engine computes them exactly.
const FORMS: &[(Kind, &str, &[Kind])] = &[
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
const SAME: &[(&str, usize)] = &[("coalesce({}, {})", 2), ("nullif({}, {})", 2), ("greatest({}, {})", 2), ("least({}, {})", 2)];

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
const TESTS: &[(u64, (&str, usize))] = &[
    (1, ("({} IS NULL)", 1)),
    (4, ("({} IS NOT NULL)", 1)),
    (1, ("({} BETWEEN {} AND {})", 3)),
    (1, ("({} IN ({}, {}))", 3)),
    (2, ("({} NOT IN ({}, {}))", 3)),
];

impl Maker {
    /// Generates an expression of the given type, nested at most `depth` levels deep.
    pub(super) fn value(&mut self, scope: &Scope, kind: Kind, depth: u32) -> Piece {
        if depth == 0 || self.rng.chance(500) {
            return self.leaf(scope, kind);
        }
        if kind == Bool && self.rng.chance(700) {
            return self.condition(scope, depth - 1);
        }
        if self.rng.chance(250) {
            return self.same(scope, kind, depth - 1);
        }
        let forms: Vec<_> = FORMS.iter().filter(|(gives, ..)| *gives == kind).collect();
        let (_, template, takes) = forms[self.rng.below(forms.len() as u64) as usize];
        let parts: Vec<Piece> = takes.iter().map(|kind| self.value(scope, *kind, depth - 1)).collect();
        Piece::form(Sort::Value(kind), template, parts)
    }

    /// Returns a term of the scope or, occasionally, a constant.
    pub(super) fn leaf(&mut self, scope: &Scope, kind: Kind) -> Piece {
        if self.rng.chance(80) { kind.constant(&mut self.rng) } else { self.read(scope, kind) }
    }

    /// Returns a term of the given type, usually a preferred one. Returns a constant if the scope has no such term.
    pub(super) fn read(&mut self, scope: &Scope, kind: Kind) -> Piece {
        let atoms: Vec<&Atom> = scope.of(kind).collect();
        let fresh: Vec<&Atom> = scope.atoms[scope.fresh..].iter().filter(|atom| atom.kind == kind).collect();
        let from = if fresh.is_empty() || self.rng.chance(200) { atoms } else { fresh };
        self.rng.pick(&from).map_or_else(|| kind.constant(&mut self.rng), |atom| atom.piece.clone())
    }

    fn same(&mut self, scope: &Scope, kind: Kind, depth: u32) -> Piece {
        if self.rng.chance(400) {
            let case = [Bool, kind, kind].map(|kind| self.value(scope, kind, depth));
            return Piece::form(Sort::Value(kind), "CASE WHEN {} THEN {} ELSE {} END", case);
        }
        let (template, count) = SAME[self.rng.below(SAME.len() as u64) as usize];
        let parts: Vec<Piece> = (0..count).map(|_| self.value(scope, kind, depth)).collect();
        Piece::form(Sort::Value(kind), template, parts)
    }

    /// Generates a predicate over a term of the scope.
    pub(super) fn condition(&mut self, scope: &Scope, depth: u32) -> Piece {
        let kind = self.kind_of(scope);
        if self.rng.chance(650) {
            let template = self.choose(COMPARISONS);
            let read = self.read(scope, kind);
            let mut other = if self.rng.chance(400) { kind.constant(&mut self.rng) } else { self.value(scope, kind, depth) };
            if other == read {
                other = kind.constant(&mut self.rng);
            }
            return Piece::form(Sort::Value(Bool), template, [read, other]);
        }
        let (template, count) = self.choose(TESTS);
        let first = self.read(scope, kind);
        let others: Vec<Piece> = (1..count).map(|_| kind.constant(&mut self.rng)).collect();
        Piece::form(Sort::Value(Bool), template, std::iter::once(first).chain(others))
    }

    /// Generates a comparison between a term of `left` and a term of `right`.
    pub(super) fn comparison(&mut self, here: &Scope, there: &Scope, templates: &'static [&'static str]) -> Piece {
        let shared: Vec<Kind> = there.atoms.iter().map(|atom| atom.kind).filter(|kind| here.of(*kind).next().is_some()).collect();
        let kind = self.rng.pick(&shared).unwrap_or(Int);
        let template = self.rng.pick(templates).unwrap_or(templates[0]);
        Piece::form(Sort::Value(Bool), template, [self.read(here, kind), self.read(there, kind)])
    }

    /// Returns the type of a random term of the scope.
    pub(super) fn kind_of(&mut self, scope: &Scope) -> Kind {
        let at = self.rng.below(scope.atoms.len() as u64) as usize;
        scope.atoms.get(at).map_or(Int, |atom| atom.kind)
    }
}

/// Comparisons that cannot serve as equi-join conditions.
pub(super) const RANGES: &[&str] =
    &["({} < {})", "({} <= {})", "({} > {})", "({} >= {})", "({} <> {})", "({} IS DISTINCT FROM {})"];
