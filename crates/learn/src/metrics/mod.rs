//! Exact distributed metrics. Each is a row of `table`; `sums` holds what follows from sums over
//! rows, `multiclass` those that follow from a confusion matrix, `ranking` those that need rows in the order of their
//! scores, `scoring` gives scores, `program` runs all over shards. `ranker`, `cells` and `exchange` sort the scores on the
//! workers.

pub mod assess;
mod beside;
mod cells;
mod clusters;
mod counted;
mod curves;
mod decisions;
mod exchange;
pub mod fairness;
pub mod formula;
pub mod intervals;
mod losses;
mod multiclass;
mod program;
mod queries;
mod ranker;
mod ranking;
mod scoring;
mod sums;
mod table;
mod tops;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use curves::Curve;
pub use decisions::Decisions;
pub use multiclass::{ClassMetrics, Confusion, MOST_SHOWN};
pub use program::{DEFAULT_PER_PASS, build};
pub use table::{LATER, Metric, all, canonical_name, instead, known, negated, of, usual};

use crate::statistics::profile::ColumnProfile;
use crate::task::Task;
use crate::trees::objective::Objective;

/// The mean loss of an objective at which a metric has this value, where the one follows from the other.
pub fn as_loss(metric: &str, value: f64, objective: Objective) -> Option<f64> {
    match (objective, metric) {
        (Objective::Binary(_) | Objective::Multiclass(_), "log_loss") | (Objective::Absolute(_), "mae") => Some(value),
        (Objective::SquaredError(_), "mse") => Some(0.5 * value),
        (Objective::SquaredError(_), "rmse") => Some(0.5 * value * value),
        _ => None,
    }
}

/// Metrics that come near 1 only where a model is nearly always right, however rare a class is.
pub fn telling(task: Task) -> &'static [&'static str] {
    match task {
        Task::Binary => &["auc", "pr_auc"],
        Task::Multiclass => &["f1_macro"],
        Task::Regression => &["r2"],
        _ => &[],
    }
}

/// The result of `metrics`. Segments without rows are absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricsOutput {
    /// Segment name to metric name to value; null where it is not defined.
    pub segments: BTreeMap<String, BTreeMap<String, Option<f64>>>,
    /// Rows by segment name.
    pub rows: BTreeMap<String, u64>,
    /// Segment name to metric name to the reason why it is not defined.
    pub undefined: BTreeMap<String, BTreeMap<String, String>>,
    /// Many classes only: segment name to how each class fares, in the order of the schema's classes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub classes: BTreeMap<String, Vec<ClassMetrics>>,
    /// Of two to [`MOST_SHOWN`] classes: segment name to what is taken for what.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub confusion: BTreeMap<String, Confusion>,
    /// What is drawn of the rows that a model was not fitted on, else of the training rows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub curves: BTreeMap<String, Curve>,
    /// What the model predicts for drawn training rows, where that was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predictions: Option<Vec<ColumnProfile>>,
}
