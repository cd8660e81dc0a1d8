//! The SQL types on which DataFusion and DuckDB agree, and random constants of those types.

use super::piece::{Piece, Sort};
use crate::simulation::rng::Rng;

/// The type of a generated expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// Integers.
    Int,
    /// Decimals with a scale of 3.
    Decimal,
    /// Floats that are multiples of 0.25, so that their sums are exact in any order.
    Float,
    /// Strings.
    Text,
    /// Dates.
    Date,
    /// Timestamps without a time zone.
    Time,
    /// Booleans.
    Bool,
}

impl Kind {
    /// All types.
    pub const ALL: [Kind; 7] = [Kind::Int, Kind::Decimal, Kind::Float, Kind::Text, Kind::Date, Kind::Time, Kind::Bool];

    /// Returns the name of the type in a `CAST`.
    pub fn sql(self) -> &'static str {
        match self {
            Kind::Int => "BIGINT",
            Kind::Decimal => "DECIMAL(12, 3)",
            Kind::Float => "DOUBLE",
            Kind::Text => "VARCHAR",
            Kind::Date => "DATE",
            Kind::Time => "TIMESTAMP",
            Kind::Bool => "BOOLEAN",
        }
    }

    /// Returns the simplest constant of this type.
    pub fn some(self) -> Piece {
        let text = match self {
            Kind::Int => "1",
            Kind::Decimal => "CAST(1 AS DECIMAL(12, 3))",
            Kind::Float => "CAST(1 AS DOUBLE)",
            Kind::Text => "'a'",
            Kind::Date => "DATE '2024-03-01'",
            Kind::Time => "TIMESTAMP '2024-03-01 00:00:00'",
            Kind::Bool => "TRUE",
        };
        Piece::text(Sort::Value(self), text)
    }

    /// Returns a random constant, which is occasionally null.
    pub(super) fn constant(self, rng: &mut Rng) -> Piece {
        if rng.chance(60) {
            return Piece::text(Sort::Value(self), format!("CAST(NULL AS {})", self.sql()));
        }
        let text = match self {
            Kind::Int => whole(rng).to_string(),
            Kind::Decimal => format!("CAST('{}.{:03}' AS DECIMAL(12, 3))", whole(rng), 125 * rng.below(8)),
            Kind::Float => format!("CAST({}.{} AS DOUBLE)", whole(rng), ["00", "25", "5", "75"][rng.below(4) as usize]),
            Kind::Text => format!("'{}'", WORDS[rng.below(WORDS.len() as u64) as usize]),
            Kind::Date => format!("DATE '{}'", day(rng)),
            Kind::Time => format!("TIMESTAMP '{} {:02}:00:00'", day(rng), rng.below(24)),
            Kind::Bool => ["TRUE", "FALSE"][rng.below(2) as usize].to_owned(),
        };
        Piece::text(Sort::Value(self), text)
    }
}

/// The strings that occur in rows and constants.
pub(super) const WORDS: [&str; 8] = ["a", "b", "ab", "B", "", "a b", "zz", "%"];

fn whole(rng: &mut Rng) -> i64 {
    rng.below(14) as i64 - 3
}

fn day(rng: &mut Rng) -> String {
    format!("2024-{:02}-{:02}", 2 + rng.below(2), 1 + rng.below(29))
}
