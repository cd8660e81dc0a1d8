//! Generates window functions. Functions that depend on a row's position get an ordering without ties. Functions that
//! treat peer rows alike may get an ordering with ties.

use super::aggregates::AGGREGATES;
use super::kinds::Kind::{self, Float, Int};
use super::piece::{Piece, Sort};
use super::{Atom, Maker, Scope};

/// Functions that depend on the exact position of a row.
const PLACES: &[(Kind, &str)] = &[(Int, "row_number()"), (Int, "ntile(3)")];

/// Ranking functions, which give tied rows the same value.
const RANKS: &[(Kind, &str)] = &[(Int, "rank()"), (Int, "dense_rank()"), (Float, "percent_rank()"), (Float, "cume_dist()")];

/// Functions that return a value from another row, as (template, whether the frame affects it). The second placeholder
/// is for `IGNORE NULLS`.
const NEIGHBOURS: &[(&str, bool)] = &[
    ("lag({}{})", false),
    ("lead({}{})", false),
    ("lag({}, 2{})", false),
    ("first_value({}{})", true),
    ("last_value({}{})", true),
    ("nth_value({}, 2{})", true),
];

const ROWS: &[&str] = &[
    "",
    " ROWS BETWEEN 2 PRECEDING AND CURRENT ROW",
    " ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    " ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING",
    " ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
    " ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING",
    " ROWS BETWEEN 3 PRECEDING AND 1 PRECEDING",
];

const PEERS: &[&str] = &[
    "",
    " RANGE BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
    " RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
    " GROUPS BETWEEN 1 PRECEDING AND CURRENT ROW",
    " GROUPS BETWEEN 1 PRECEDING AND 2 FOLLOWING",
];

/// The ordering of the rows in a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// No two rows tie.
    Total,
    /// Rows may tie.
    Ties,
    None,
}

/// A window that is defined in a `WINDOW` clause.
#[derive(Debug, Clone)]
pub(super) struct Named {
    name: String,
    ordered: bool,
}

impl Maker {
    /// Generates a window function for each type in `wanted`, and the `WINDOW` clause that they refer to, if any.
    pub(super) fn windows(&mut self, scope: &Scope, wanted: &[Kind]) -> (Vec<Atom>, Piece) {
        let mut clause = Piece::nothing();
        let mut named = None;
        if self.rng.chance(180) {
            let (name, ordered) = (self.name(), self.rng.chance(500));
            let order = if ordered { Order::Total } else { Order::None };
            let window = self.window(scope, order, None);
            clause = Piece::form(Sort::Clause, " WINDOW {} AS ({})", [Piece::text(Sort::Clause, name.clone()), window]).spare();
            named = Some(Named { name, ordered });
        }
        let most = if scope.twins { 1 } else { wanted.len() };
        (wanted.iter().take(most).map(|kind| self.window_function(scope, *kind, named.as_ref())).collect(), clause)
    }

    fn window_function(&mut self, scope: &Scope, kind: Kind, named: Option<&Named>) -> Atom {
        let of = |functions: &[(Kind, &'static str)]| -> Vec<&'static str> {
            functions.iter().filter(|(gives, _)| *gives == kind).map(|(_, text)| *text).collect()
        };
        let (places, ranks) = (of(PLACES), of(RANKS));
        let choice = self.rng.below(10);
        let (call, order, frames): (Piece, Order, &[&'static str]) = match choice {
            0 | 1 if !places.is_empty() => (self.plain(&places), Order::Total, &[""]),
            2 | 3 if !ranks.is_empty() => (self.plain(&ranks), Order::Ties, &[""]),
            4..=6 => {
                let (call, framed) = self.neighbour(scope, kind);
                (call, Order::Total, if framed { ROWS } else { &[""] })
            }
            _ => {
                let call = self.aggregate_of_window(scope, kind);
                match self.rng.below(3) {
                    0 => (call, Order::None, &[""]),
                    1 => (call, Order::Ties, PEERS),
                    _ => (call, Order::Total, ROWS),
                }
            }
        };
        let over = self.window(scope, order, named);
        let frame = Piece::text(Sort::Clause, self.rng.pick(frames).unwrap_or_default()).spare();
        // DataFusion returns positions as unsigned integers, which would be coerced to decimals when combined with
        // signed ones.
        let counts = kind == Int && (choice < 2 && !places.is_empty() || (2..4).contains(&choice) && !ranks.is_empty());
        let template = if counts { "CAST({} OVER ({}{}) AS BIGINT)" } else { "{} OVER ({}{})" };
        let piece = Piece::form(Sort::Value(kind), template, [call, over, frame]);
        Atom { piece, kind, alone: false }
    }

    fn plain(&mut self, functions: &[&'static str]) -> Piece {
        Piece::text(Sort::Clause, self.rng.pick(functions).unwrap_or("row_number()"))
    }

    fn neighbour(&mut self, scope: &Scope, kind: Kind) -> (Piece, bool) {
        let (template, framed) = NEIGHBOURS[self.rng.below(NEIGHBOURS.len() as u64) as usize];
        let ignore = if self.rng.chance(300) { " IGNORE NULLS" } else { "" };
        let ignore = Piece::text(Sort::Clause, ignore).spare();
        (Piece::form(Sort::Clause, template, [self.value(scope, kind, 1), ignore]), framed)
    }

    fn aggregate_of_window(&mut self, scope: &Scope, kind: Kind) -> Piece {
        let all: Vec<_> = AGGREGATES.iter().filter(|(gives, ..)| *gives == kind).collect();
        let (_, template, takes) = all[self.rng.below(all.len() as u64) as usize];
        let takes: Vec<Piece> = takes.iter().map(|kind| self.value(scope, *kind, 1)).collect();
        Piece::form(Sort::Clause, "{}{}", [Piece::form(Sort::Clause, template, takes), self.filter(scope)])
    }

    /// Generates the window specification inside `OVER (...)`, without the frame.
    fn window(&mut self, scope: &Scope, order: Order, named: Option<&Named>) -> Piece {
        let named = named.filter(|named| !named.ordered || order == Order::Total).filter(|_| self.rng.chance(700));
        let start = match named {
            Some(named) => Piece::text(Sort::Clause, named.name.clone()),
            None if self.rng.chance(600) => {
                let kind = self.kind_of(scope);
                Piece::form(Sort::Clause, "PARTITION BY {}", [self.read(scope, kind)]).spare()
            }
            None => Piece::nothing(),
        };
        let order = match order {
            _ if named.is_some_and(|named| named.ordered) => Piece::nothing(),
            Order::None => Piece::nothing(),
            Order::Ties => {
                let kind = self.kind_of(scope);
                let key = self.read(scope, kind);
                Piece::form(Sort::Clause, " ORDER BY {}{}", [key, Piece::text(Sort::Clause, self.direction())])
            }
            Order::Total if scope.order.is_empty() => Piece::nothing(),
            Order::Total => Piece::text(Sort::Clause, format!(" ORDER BY {}", self.total(scope))),
        };
        Piece::form(Sort::Clause, "{}{}", [start, order])
    }

    /// Generates sort keys without ties, sometimes preceded by another key.
    fn total(&mut self, scope: &Scope) -> String {
        let mut keys: Vec<String> = scope.order.clone();
        if self.rng.chance(400) {
            let kind = self.kind_of(scope);
            if let Some(atom) = scope.of(kind).next() {
                keys.insert(0, atom.piece.print(super::Dialect::DataFusion));
            }
        }
        keys.into_iter().map(|key| format!("{key}{}", self.direction())).collect::<Vec<_>>().join(", ")
    }

    /// Picks the direction and null ordering of a sort key.
    pub(super) fn direction(&mut self) -> &'static str {
        self.choose(&[(6, ""), (3, " DESC"), (1, " NULLS FIRST"), (1, " DESC NULLS LAST")])
    }
}
