//! Random constants of each SQL type.

use super::fragment::{FragmentKind, SqlFragment};
use super::sql_types::GeneratedType;
use crate::simulation::rng::SeededRng;

impl GeneratedType {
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
