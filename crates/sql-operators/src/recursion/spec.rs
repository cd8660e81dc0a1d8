//! Settings of a recursive CTE, which are sent to the task that iterates.

use serde::{Deserialize, Serialize};

/// The serializable settings of a [`RecursionExec`](super::RecursionExec).
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecursionSpec {
    /// The name of the CTE.
    pub name: String,
    /// Whether rows that were already returned are dropped, as for UNION without ALL.
    pub is_distinct: bool,
    /// The name of each output column, and whether it is nullable.
    pub columns: Vec<(String, bool)>,
    /// The rows that replace each `EmptyExec` of the step, from left to right. With `None`, it stays empty.
    pub sources: Vec<Option<StepSource>>,
}

/// The rows of one leaf of the step.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepSource {
    /// The index of a loop invariant among the operator's inputs, or 0 for the previous iteration.
    pub input: usize,
    /// The indexes of the input's columns that the leaf reads.
    pub columns: Vec<usize>,
}
