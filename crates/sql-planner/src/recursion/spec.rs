//! Settings of a recursive CTE, which are sent to the task that iterates.

use serde::{Deserialize, Serialize};

/// The serializable settings of a [`RecursionExec`](super::RecursionExec).
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecursionSpec {
    pub(super) name: String,
    /// Whether rows that were already returned are dropped, as for UNION without ALL.
    pub(super) is_distinct: bool,
    /// The name of each output column, and whether it is nullable.
    pub(super) columns: Vec<(String, bool)>,
    /// The rows that replace each `EmptyExec` of the step, from left to right. With `None`, it stays empty.
    pub(super) sources: Vec<Option<StepSource>>,
}

/// The rows of one leaf of the step.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StepSource {
    /// The index of a loop invariant among the operator's inputs, or 0 for the previous iteration.
    pub(super) input: usize,
    pub(super) columns: Vec<usize>,
}
