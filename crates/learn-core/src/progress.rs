//! The progress of a distributed algorithm: whether it needs another step, and the metrics that it reports.

/// The outcome of updating an algorithm's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlgorithmProgress {
    /// Another step is needed.
    Continue,
    /// The state is final.
    Done,
}

/// A scalar that tracks the progress of a run.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct ProgressMetric {
    /// Name, such as `loss`.
    pub name: String,
    /// Value after this step.
    pub value: f64,
}
