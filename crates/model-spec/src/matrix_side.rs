//! The two sides of a recommender's rating matrix.

use serde::{Deserialize, Serialize};

/// A side of the rating matrix. Its value is the position of its key column in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MatrixSide {
    /// The rows.
    Users = 0,
    /// The columns.
    Items = 1,
}

impl MatrixSide {
    /// Both sides.
    pub const ALL: [Self; 2] = [Self::Users, Self::Items];

    /// Returns the other side.
    #[must_use]
    pub fn opposite(self) -> Self {
        Self::ALL[1 - self as usize]
    }

    /// Returns the name that job files, flags and requests use.
    pub fn name(self) -> &'static str {
        ["users", "items"][self as usize]
    }

    /// Parses the name of a side.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|side| side.name() == name)
    }
}
