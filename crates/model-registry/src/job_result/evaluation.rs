//! The evaluation sections of a job result: limits, slices, confidence intervals, baselines and feature importance.
//!
//! A *limit* is a threshold that the job file sets on a metric. Field names are stable JSON keys, which is why a data
//! split (train, validation or test) is called `segment` here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_learn::decision::calibration::ProbabilityCalibration;
use sheaf_learn::explain::dependence::PartialDependence;
use sheaf_learn::metrics::intervals;
use sheaf_learn_core::shard::DataSplit;

use super::PerSplit;
use super::macros::result_structs;

/// Metric values by name. A metric that is undefined for the rows has no value.
pub type MetricValues = BTreeMap<String, Option<f64>>;

result_structs! {
    /// The outcome of one limit on a metric.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct LimitResult {
        /// The data split, metric and slice, such as `test.auc`.
        pub name: String,
        /// The metric's value. An undefined metric violates its limit.
        pub value: Option<f64>,
        /// The smallest allowed value.
        pub min: Option<f64>,
        /// The largest allowed value.
        pub max: Option<f64>,
        /// Whether the value is within the bounds.
        pub passed: bool,
        /// The baseline model that determined a bound.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub model: Option<String>,
    }

    /// The metrics of the rows that have the same values in the slicing columns.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct SliceMetrics {
        /// The value of each slicing column.
        pub values: Vec<Option<String>>,
        /// The number of rows in the slice.
        pub rows: u64,
        /// The metrics by name.
        pub metrics: MetricValues,
        /// The reason why a metric has no value, by metric.
        pub undefined: BTreeMap<String, String>,
    }

    /// Bootstrap confidence intervals of the metrics of one data split.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct ConfidenceIntervals {
        /// The data split.
        pub segment: String,
        /// The confidence level, between 0 and 1.
        pub level: f64,
        /// The number of bootstrap replicates.
        pub replicates: u32,
        /// The lower and upper bound of each metric.
        pub metrics: BTreeMap<String, Option<[Option<f64>; 2]>>,
    }

    /// Another model evaluated on the same rows as the job's model.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct BaselineComparison {
        /// The baseline, as `NAME@VERSION`.
        pub model: String,
        /// The baseline's model hash.
        pub sha256: String,
        /// The baseline's metrics, by data split.
        pub metrics: PerSplit<MetricValues>,
        /// The job's metrics minus the baseline's. It is empty unless confidence intervals were requested.
        pub differences: BTreeMap<String, MetricDifference>,
    }

    /// The difference between two models in one metric.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct MetricDifference {
        /// The observed difference.
        pub difference: Option<f64>,
        /// The lower and upper bound of its confidence interval.
        pub interval: [Option<f64>; 2],
        /// The p-value of the hypothesis that the models do not differ.
        pub p_value: Option<f64>,
        /// The name of the statistical test.
        pub test: String,
    }

    /// The decision threshold and probability calibration of a binary classifier.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct DecisionRule {
        /// The probability from which a row is classified as positive.
        pub threshold: Option<f64>,
        /// The rule that chose the threshold, in words.
        pub by: Option<String>,
        /// The held-out rows that were used: `validation` or `folds`.
        pub on: Option<String>,
        /// The precision at the threshold on those rows.
        pub precision: Option<f64>,
        /// The recall at the threshold on those rows.
        pub recall: Option<f64>,
        /// The fitted calibration.
        pub calibration: Option<ProbabilityCalibration>,
    }

    /// The calibration of a regression model's prediction intervals.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct PredictionIntervalSummary {
        /// The fraction of the targets that the intervals should contain.
        pub level: f64,
        /// The held-out rows that were used: `validation` or `folds`.
        pub split: String,
        /// The number of rows that calibrated the coverage.
        pub calibration_rows: u64,
        /// Whether the width depends on the row.
        pub adaptive: bool,
    }

    /// The held-out rows of one split, divided by whether a training row has the same values. The counts may be those of a sample.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct SeenRows {
        /// The feature that identifies an entity, or null for all features together.
        pub entity: Option<String>,
        /// The held-out split.
        pub split: String,
        /// The name of the loss: `rmse` or `log_loss`.
        pub metric: String,
        /// The number of rows whose values occur in training.
        pub seen_rows: u64,
        /// Their loss.
        pub seen: Option<f64>,
        /// The number of the other rows.
        pub unseen_rows: u64,
        /// Their loss.
        pub unseen: Option<f64>,
        /// The loss of the seen rows if their category is replaced by an unknown one.
        pub hidden: Option<f64>,
    }

    /// Permutation importance and partial dependence on one data split.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct ModelExplanation {
        /// The data split.
        pub segment: DataSplit,
        /// The metric by which importance is measured.
        pub metric: String,
        /// The importance of each feature, in descending order.
        pub importance: Vec<PermutationImportance>,
        /// The classes of a multiclass model, in the order of the partial dependence curves.
        pub classes: Option<Vec<String>>,
        /// The partial dependence of the requested or most important features.
        pub dependence: Vec<PartialDependence>,
    }

    /// How much worse the metric becomes when one feature is shuffled.
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    pub struct PermutationImportance {
        /// The feature's name.
        pub feature: String,
        /// The mean over the repeats.
        pub mean: Option<f64>,
        /// The standard deviation over the repeats.
        pub std: Option<f64>,
    }
}

impl From<&intervals::MetricDifference> for MetricDifference {
    fn from(intervals::MetricDifference { difference, interval, p_value, test }: &intervals::MetricDifference) -> Self {
        Self { difference: Some(*difference), interval: interval.map(Some), p_value: Some(*p_value), test: test.clone() }
    }
}
