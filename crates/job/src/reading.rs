//! The version of the rules by which files become columns.

use serde::{Deserialize, Serialize};

use crate::JobError;

/// Version of the rules by which files become columns: what an option that is not given means, which texts are null,
/// which type a column has. It rises when a file that could be read before is read otherwise. Documents without one are
/// of the first version; what is new is read by the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rules(u32);

impl Rules {
    /// The first version.
    pub const FIRST: Rules = Rules(1);
    /// The newest version that this program knows.
    pub const NEWEST: Rules = Rules(2);

    /// Whether options that are not given are found out, and values are read as people mean them: since the second version.
    /// Before, text was as RFC 4180 has it, and a column of numbers was text as soon as one value was none.
    pub fn finds_out(self) -> bool {
        self > Self::FIRST
    }

    /// The version of documents that say none.
    pub fn first() -> Self {
        Self::FIRST
    }

    /// Whether it need not be written.
    pub fn is_first(&self) -> bool {
        *self == Self::FIRST
    }

    /// An error if a newer program read the table: this one would read other values.
    pub fn known(self, at: &str) -> Result<Self, JobError> {
        if (Self::FIRST..=Self::NEWEST).contains(&self) {
            return Ok(self);
        }
        let message = format!("the table is read by rules of version {}, this program knows up to {}", self.0, Self::NEWEST.0);
        Err(JobError::at(at, message).hint("use the program that trained the model, or a newer one"))
    }
}

impl Default for Rules {
    fn default() -> Self {
        Self::NEWEST
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn rules_of_a_newer_program_are_refused() {
        assert_eq!(Rules::NEWEST.known("tables.t"), Ok(Rules::NEWEST));
        let error = Rules(Rules::NEWEST.0 + 1).known("tables.t").unwrap_err();
        assert!(error.to_string().starts_with("tables.t: the table is read by rules of version"), "{error}");
    }
}
