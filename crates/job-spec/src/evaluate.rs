//! Model evaluation settings: metrics, calibration, the decision threshold, and the metric thresholds that a model must
//! meet.
//!
//! Some fields are serialized under other names, which stored jobs depend on. In those names, a `segment` is a data
//! split (train, validation or test) and a `limit` is a metric threshold.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_learn::decision::calibration::CalibrationMethod;
use sheaf_learn::decision::threshold::ThresholdCriterion;
use sheaf_learn::metrics::{self, fairness};
use sheaf_learn::model::Model;
use sheaf_model_spec::task::PredictionTask;

/// The pseudo-split name with which a metric threshold refers to the cross-validation mean.
pub const FOLDS: &str = "folds";

/// The `evaluate` section.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EvaluateSpec {
    /// Metric names. If empty, the task's default metrics are used.
    pub metrics: Vec<String>,
    /// Custom metrics by name, defined as SQL over the predictions. The serialized key `own` is kept for compatibility.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "own")]
    pub custom_metrics: BTreeMap<String, String>,
    /// Splits to evaluate: train, validation or test. If empty, all are evaluated.
    #[serde(rename = "segments")]
    pub splits: Vec<String>,
    /// Metric thresholds, in the order of the job file.
    #[serde(rename = "limits")]
    pub metric_thresholds: Vec<MetricThreshold>,
    /// Probability calibration method.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub calibrate: Option<CalibrationMethod>,
    /// Method for choosing the decision threshold. Defaults to 0.5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub threshold: Option<ThresholdCriterion>,
    /// The level of a regression model's prediction intervals: the fraction of targets that they should contain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prediction_intervals: Option<f64>,
    /// Prepared columns, or combinations of them, by whose values the metrics are broken down.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slices: Vec<Vec<String>>,
    /// Groups to compare with fairness metrics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fairness: Option<FairnessSpec>,
    /// Confidence intervals for the metrics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confidence: Option<ConfidenceSpec>,
    /// Permutation importance and partial dependence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explain: Option<ExplanationSpec>,
    /// Champion/challenger comparison, written as `publish.promote` in a job file. The serialized key `contest` is kept
    /// for compatibility.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "contest")]
    pub promotion: Option<PromotionRule>,
}

/// A promotion rule: the new model takes over an alias if it beats the alias's current model on the test split.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PromotionRule {
    /// The alias.
    pub alias: String,
    /// The metric to compare.
    pub metric: String,
    /// Whether higher values are better.
    pub maximize: bool,
    /// The entire confidence interval of the improvement must be above this margin.
    #[serde(rename = "by")]
    pub margin: f64,
}

impl EvaluateSpec {
    /// Returns whether a split is evaluated. Cross-validation folds always are.
    pub fn evaluates_split(&self, split: &str) -> bool {
        split == FOLDS || self.splits.is_empty() || self.splits.iter().any(|name| name == split)
    }

    /// Returns the built-in metrics to compute: the requested or default ones, plus those needed by metric thresholds,
    /// the decision threshold and promotion. Custom and fairness metrics are excluded.
    pub fn metric_names(&self, task: PredictionTask) -> Vec<String> {
        let listed = self.list_primary_metrics(task);
        let defaults = if listed.is_empty() { metrics::default_metric_names(task) } else { Vec::new() };
        let required_metrics = self
            .metric_thresholds
            .iter()
            .map(|metric_threshold| &metric_threshold.metric)
            .chain(self.threshold.iter().filter_map(ThresholdCriterion::metric));
        let required_metrics = required_metrics.chain(self.promotion.iter().map(|rule| &rule.metric));
        self.built_in_metrics(defaults.into_iter().chain(listed.into_iter().chain(required_metrics).map(String::as_str)))
    }

    /// Returns [`Self::metric_names`] for the model's task, followed by the metrics of its prediction intervals.
    pub fn list_model_metrics(&self, model: &Model) -> Vec<String> {
        let names = self.metric_names(model.task());
        let mut names: Vec<&str> = names.iter().map(String::as_str).collect();
        if model.interval_level().is_some() {
            names.extend(metrics::INTERVAL_METRICS.iter().map(|metric| metric.name));
        }
        self.built_in_metrics(names)
    }

    /// Returns the listed metrics, without those of a recommender's [other task](metrics::find_secondary_task).
    pub fn list_primary_metrics(&self, task: PredictionTask) -> Vec<&String> {
        self.metrics.iter().filter(|name| metrics::find_secondary_task(task, name).is_none()).collect()
    }

    /// Returns the distinct canonical names of the built-in metrics among `names`.
    pub fn built_in_metrics<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Vec<String> {
        let names = names.into_iter().filter(|name| self.is_built_in(name));
        unique_in_order(names.map(|name| metrics::canonical_name(name).to_owned()))
    }

    /// Returns whether a name refers to neither a custom metric nor a fairness metric.
    pub fn is_built_in(&self, name: &str) -> bool {
        !self.custom_metrics.contains_key(name) && fairness::find_fairness_metric(name).is_none()
    }

    /// Returns all column combinations to slice by: the requested ones, plus those needed by fairness metrics and
    /// metric thresholds.
    pub fn slice_columns(&self) -> Vec<Vec<String>> {
        let threshold_slices = self.metric_thresholds.iter().map(|threshold| &threshold.slice).filter(|slice| !slice.is_empty());
        unique_in_order(
            self.slices
                .iter()
                .chain(self.fairness.iter().flat_map(|fairness| &fairness.columns))
                .chain(threshold_slices)
                .cloned(),
        )
    }

    /// Returns whether a calibration, prediction intervals or a decision threshold must be fitted on held-out rows.
    pub fn needs_holdout(&self) -> bool {
        self.calibrate.is_some()
            || self.prediction_intervals.is_some()
            || !matches!(self.threshold, None | Some(ThresholdCriterion::Fixed(_)))
    }

    /// Returns whether the job needs more than the built-in metrics of entire splits.
    pub fn needs_detailed_analysis(&self) -> bool {
        !self.custom_metrics.is_empty()
            || self.confidence.is_some()
            || !self.slice_columns().is_empty()
            || !self.baselines().is_empty()
    }

    /// Returns the distinct baseline models that metric thresholds and the promotion rule refer to.
    pub fn baselines(&self) -> Vec<&String> {
        let threshold_baselines =
            self.metric_thresholds.iter().flat_map(MetricThreshold::baselines).map(|baseline| &baseline.model);
        unique_in_order(threshold_baselines.chain(self.promotion.iter().map(|rule| &rule.alias)))
    }
}

/// Removes duplicates, retaining the first occurrence of each item.
pub(crate) fn unique_in_order<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut unique = Vec::new();
    for item in items {
        if !unique.contains(&item) {
            unique.push(item);
        }
    }
    unique
}

/// The groups to compare with fairness metrics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FairnessSpec {
    /// Prepared columns, or combinations of them, that define the groups.
    pub columns: Vec<Vec<String>>,
    /// The class that is the favorable outcome. `true` and `false` mean the positive and the negative class.
    pub favorable: String,
}

/// Settings for bootstrap confidence intervals.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfidenceSpec {
    /// Confidence level: the fraction of the replicates that an interval covers.
    pub level: f64,
    /// Number of bootstrap replicates.
    pub replicates: u32,
}

impl Default for ConfidenceSpec {
    fn default() -> Self {
        Self { level: 0.95, replicates: 200 }
    }
}

/// Settings for permutation importance and partial dependence.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExplanationSpec {
    /// The metric whose degradation measures importance. Defaults to the job's first metric.
    pub metric: Option<String>,
    /// Number of times to permute each feature.
    pub repeats: u32,
    /// Features to compute partial dependence for. If empty, the most important features are used.
    pub dependence: Vec<String>,
}

/// Bounds on one metric of one split.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetricThreshold {
    /// The data split: `train`, `validation`, `test` or [`FOLDS`].
    #[serde(rename = "segment")]
    pub split: String,
    /// Name of a built-in, custom or fairness metric.
    pub metric: String,
    /// Slice columns. The threshold must hold for each of their values. For a fairness metric, these are the group
    /// columns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slice: Vec<String>,
    /// Slices with fewer rows are not checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_rows: Option<u64>,
    /// Smallest allowed value.
    #[serde(default)]
    pub min: Option<f64>,
    /// Largest allowed value.
    #[serde(default)]
    pub max: Option<f64>,
    /// A baseline model whose metric on the same rows is the lower bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_below: Option<BaselineModel>,
    /// A baseline model whose metric on the same rows is the upper bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_above: Option<BaselineModel>,
}

impl MetricThreshold {
    /// Returns the threshold's key in a job file, such as `test.auc[region]`.
    pub fn name(&self) -> String {
        let slice = if self.slice.is_empty() { String::new() } else { format!("[{}]", self.slice.join(",")) };
        format!("{}.{}{slice}", self.split, self.metric)
    }

    /// Returns the baseline models that the threshold refers to.
    pub fn baselines(&self) -> impl Iterator<Item = &BaselineModel> {
        self.not_below.iter().chain(&self.not_above)
    }
}

/// Another model whose metric serves as a bound.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BaselineModel {
    /// An alias of the job's own model, or `NAME@…`.
    pub model: String,
    /// Tolerance by which the new model may be worse than the baseline.
    #[serde(rename = "by")]
    pub tolerance: f64,
}
