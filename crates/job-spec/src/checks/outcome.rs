//! The outcome of a data check, which is part of the job result.

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::examples::ExamplesOutput;

use crate::CheckSeverity;

/// The result of one data quality check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckOutcome {
    /// Name of the check.
    pub name: String,
    /// Whether a failure is an error or a warning.
    pub severity: CheckSeverity,
    /// Whether the check passed.
    pub passed: bool,
    /// Number of values that violate the check. A failed row count check reports 1.
    pub violations: u64,
    /// Number of rows checked.
    pub rows: u64,
    /// A one-line summary for users.
    pub message: String,
    /// The first rows that violate the check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub examples: Option<ExamplesOutput>,
}
