//! The SQL types on which DataFusion and DuckDB agree, and random constants of those types.

use super::fragment::{FragmentKind, SqlFragment};
use crate::simulation::rng::SeededRng;

/// The type of a generated expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum GeneratedType {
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

impl GeneratedType {
    /// All types.
    pub const ALL: [GeneratedType; 7] = [
        GeneratedType::Int,
        GeneratedType::Decimal,
        GeneratedType::Float,
        GeneratedType::Text,
        GeneratedType::Date,
        GeneratedType::Time,
        GeneratedType::Bool,
    ];

    /// Returns the name of the type in a `CAST`.
    pub fn sql_name(self) -> &'static str {
        match self {
            GeneratedType::Int => "BIGINT",
            GeneratedType::Decimal => "DECIMAL(12, 3)",
            GeneratedType::Float => "DOUBLE",
            GeneratedType::Text => "VARCHAR",
            GeneratedType::Date => "DATE",
            GeneratedType::Time => "TIMESTAMP",
            GeneratedType::Bool => "BOOLEAN",
        }
    }

    /// Returns the simplest constant of this type.
    pub fn simplest_constant(self) -> SqlFragment {
        let text = match self {
            GeneratedType::Int => "1",
            GeneratedType::Decimal => "CAST(1 AS DECIMAL(12, 3))",
            GeneratedType::Float => "CAST(1 AS DOUBLE)",
            GeneratedType::Text => "'a'",
            GeneratedType::Date => "DATE '2024-03-01'",
            GeneratedType::Time => "TIMESTAMP '2024-03-01 00:00:00'",
            GeneratedType::Bool => "TRUE",
        };
        SqlFragment::text(FragmentKind::Value(self), text)
    }

    /// Returns a random constant, which is occasionally null.
    pub(super) fn constant(self, rng: &mut SeededRng) -> SqlFragment {
        if rng.chance(60) {
            return SqlFragment::text(FragmentKind::Value(self), format!("CAST(NULL AS {})", self.sql_name()));
        }
        let text = match self {
            GeneratedType::Int => random_integer(rng).to_string(),
            GeneratedType::Decimal => format!("CAST('{}.{:03}' AS DECIMAL(12, 3))", random_integer(rng), 125 * rng.below(8)),
            GeneratedType::Float => {
                format!("CAST({}.{} AS DOUBLE)", random_integer(rng), ["00", "25", "5", "75"][rng.below(4) as usize])
            }
            GeneratedType::Text => format!("'{}'", WORDS[rng.below(WORDS.len() as u64) as usize]),
            GeneratedType::Date => format!("DATE '{}'", random_date(rng)),
            GeneratedType::Time => format!("TIMESTAMP '{} {:02}:00:00'", random_date(rng), rng.below(24)),
            GeneratedType::Bool => ["TRUE", "FALSE"][rng.below(2) as usize].to_owned(),
        };
        SqlFragment::text(FragmentKind::Value(self), text)
    }
}

/// The strings that occur in rows and constants.
pub(super) const WORDS: [&str; 8] = ["a", "b", "ab", "B", "", "a b", "zz", "%"];

fn random_integer(rng: &mut SeededRng) -> i64 {
    rng.below(14) as i64 - 3
}

fn random_date(rng: &mut SeededRng) -> String {
    format!("2024-{:02}-{:02}", 2 + rng.below(2), 1 + rng.below(29))
}
