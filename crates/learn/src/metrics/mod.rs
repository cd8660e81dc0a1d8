//! Evaluation metrics, computed exactly over distributed data.
//!
//! * `registry` lists the metrics.
//! * `sums` has the metrics that follow from sums over rows.
//! * `multiclass` has those that follow from a confusion matrix.
//! * `auc` and `lift` have those that need the rows sorted by score. Workers sort the scores together:
//!   `score_histogram` cuts the scores into ranges, `reduce_scatter` shuffles them, and `exact_ranking` computes the
//!   ranks.
//! * `recommendation` has the top-k metrics of recommenders.
//! * `model_assessment` repeats the evaluation for several models, slices, bootstrap replicates and permuted features.
//! * `scoring` produces the scores, and `program` is the distributed algorithm that runs the evaluation over the
//!   shards. `program_builder` chooses between it and the evaluators of other tasks.

mod assessment_spec;
mod auc;
mod binary_confusion;
mod class_counts;
mod clusters;
mod concordance;
mod constant_baseline;
mod curves;
mod definition;
mod exact_ranking;
pub mod fairness;
pub mod formula;
pub mod intervals;
mod learning_to_rank;
mod lift;
mod losses;
pub mod model_assessment;
mod multiclass;
mod outcome;
pub mod overlap;
mod own_metrics;
mod perplexity;
mod prediction_intervals;
mod prediction_profile;
mod program;
mod program_builder;
mod recommendation;
mod reduce_scatter;
mod registry;
mod score_histogram;
mod scored_rows;
mod scoring;
mod sums;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_learn_trees::loss::objective::TreeObjective;
use sheaf_model_spec::task::PredictionTask;

pub use binary_confusion::BinaryConfusion;
pub use curves::EvaluationCurve;
pub use definition::MetricDefinition;
pub use multiclass::{ClassMetrics, ConfusionMatrix, MAX_CONFUSION_CLASSES};
pub use prediction_intervals::{INTERVAL_COVERAGE, INTERVAL_METRICS};
pub use program::DEFAULT_PER_PASS;
pub use program_builder::build;
pub use registry::{
    LOG_LOSS, RMSE, UNIMPLEMENTED_METRICS, all_metrics, canonical_name, default_metric_names, find_negated_metric, metric_names,
    metrics_for_task, suggest_metrics,
};

/// Converts a metric value to the mean loss of an objective. Returns `None` if the metric does not determine that loss.
pub fn as_loss(metric: &str, value: f64, objective: TreeObjective) -> Option<f64> {
    match (objective, metric) {
        (TreeObjective::Binary(_) | TreeObjective::Multiclass(_), "log_loss") | (TreeObjective::Absolute(_), "mae") => {
            Some(value)
        }
        // The squared-error objective is (f − y)² / 2.
        (TreeObjective::SquaredError(_), "mse") => Some(0.5 * value),
        (TreeObjective::SquaredError(_), "rmse") => Some(0.5 * value * value),
        _ => None,
    }
}

/// Returns the metrics that approach 1 only if a model is nearly always right, even when a class is rare.
pub fn imbalance_robust_metrics(task: PredictionTask) -> &'static [&'static str] {
    match task {
        PredictionTask::Binary => &["auc", "pr_auc"],
        PredictionTask::Multiclass => &["f1_macro"],
        PredictionTask::Regression => &["r2"],
        _ => &[],
    }
}

/// Returns a recommender's other task if the metric belongs to it. The task does not affect the factors, so one model
/// can report both the error of its ratings and the quality of its top-k recommendations.
pub fn find_secondary_task(task: PredictionTask, metric: &str) -> Option<PredictionTask> {
    let other = match task {
        PredictionTask::Regression => PredictionTask::Recommendation,
        PredictionTask::Recommendation => PredictionTask::Regression,
        _ => return None,
    };
    MetricDefinition::parse(other, metric).is_ok().then_some(other)
}

/// The result of the `metrics` program. Maps are keyed by the name of the data split, and splits without rows are
/// absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricsOutput {
    /// The metric values by split and metric name. Undefined metrics are null.
    #[serde(rename = "segments")]
    pub splits: BTreeMap<String, BTreeMap<String, Option<f64>>>,
    /// The number of rows in each split.
    pub rows: BTreeMap<String, u64>,
    /// The reason why a metric is undefined, by split and metric name.
    pub undefined: BTreeMap<String, BTreeMap<String, String>>,
    /// Multiclass only: the per-class metrics of each split, in the order of the schema's classes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub classes: BTreeMap<String, Vec<ClassMetrics>>,
    /// The confusion matrix of each split, for models with 2 to [`MAX_CONFUSION_CLASSES`] classes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub confusion: BTreeMap<String, ConfusionMatrix>,
    /// The evaluation curves of the held-out rows, or of the training rows if there are no held-out rows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub curves: BTreeMap<String, EvaluationCurve>,
    /// The held-out splits on which a constant prediction is clearly better, with the model's loss and the constant's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub worse_than_constant: BTreeMap<String, [f64; 2]>,
    /// Profiles of the model's predictions on a sample of the training rows, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predictions: Option<Vec<ColumnProfile>>,
}

impl MetricsOutput {
    /// Adds the metric values of another evaluation of the same model.
    pub fn add_metrics(&mut self, other: Self) {
        other.splits.into_iter().for_each(|(split, values)| self.splits.entry(split).or_default().extend(values));
        other.undefined.into_iter().for_each(|(split, reasons)| self.undefined.entry(split).or_default().extend(reasons));
        for (split, rows) in other.rows {
            self.rows.entry(split).or_insert(rows);
        }
    }

    /// Creates the result for one metric, from the rows and the value of each split. `reason` explains a missing value.
    fn from_metric(metric: &str, rows: [u64; 3], values: [Option<f64>; 3], reason: &str) -> Self {
        let mut output = Self::default();
        for ((split, rows), value) in
            sheaf_learn_core::shard::DataSplit::ALL.into_iter().zip(rows).zip(values).filter(|((_, rows), _)| *rows > 0)
        {
            output.rows.insert(split.name().into(), rows);
            output.splits.insert(split.name().into(), [(metric.into(), value)].into());
            output.undefined.extend(value.is_none().then(|| (split.name().into(), [(metric.into(), reason.into())].into())));
        }
        output
    }
}
