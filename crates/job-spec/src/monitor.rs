//! Monitoring settings for a model in production: drift, prediction, fairness and quality thresholds.
//!
//! The settings are stored with the model. A job that uses the model may override them key by key.

use serde::{Deserialize, Serialize};
use sheaf_learn::metrics::fairness;

use crate::{EvaluateSpec, FairnessSpec, MetricThreshold};

/// Fairness metrics that do not require labels.
pub const LABEL_FREE_FAIRNESS_METRICS: [&str; 2] = ["disparate_impact", "statistical_parity"];

/// The `monitor` section.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MonitorSpec {
    /// Thresholds on the model's input columns.
    pub drift: Vec<MonitorThreshold>,
    /// Thresholds on the model's output columns.
    pub prediction: Vec<MonitorThreshold>,
    /// Thresholds on fairness metrics between groups.
    pub fairness: Vec<MonitorThreshold>,
    /// Thresholds on model metrics over labeled rows. If a threshold lists columns, it applies to each of their values.
    pub quality: Vec<MonitorThreshold>,
    /// Columns by whose values the metrics are broken down.
    pub slices: Vec<String>,
    /// The class that is the favorable outcome. Defaults to the positive class.
    pub favorable: Option<String>,
    /// The table of delayed labels, which has the key columns and the target.
    pub labels: Option<String>,
    /// Minimum number of rows, overall or in a slice, for thresholds to be checked.
    pub min_rows: Option<u64>,
    /// False alarm rate: the fraction of monitoring runs without drift that may violate a threshold on the distance
    /// from the training data.
    pub false_alarms: Option<f64>,
}

/// Bounds on one monitoring metric for a set of columns.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MonitorThreshold {
    /// Name of the metric.
    pub metric: String,
    /// Smallest allowed value.
    pub min: Option<f64>,
    /// Largest allowed value.
    pub max: Option<f64>,
    /// The columns to check. If empty, all columns that have the metric are checked.
    pub columns: Vec<String>,
    /// Columns to exclude.
    pub except: Vec<String>,
}

impl MonitorThreshold {
    /// Returns whether the threshold applies to a column.
    pub fn covers(&self, column: &String) -> bool {
        (self.columns.is_empty() || self.columns.contains(column)) && !self.except.contains(column)
    }

    /// Returns whether a value is within the bounds.
    pub fn allows(&self, value: f64) -> bool {
        self.min.is_none_or(|min| value >= min) && self.max.is_none_or(|max| value <= max)
    }
}

impl MonitorSpec {
    /// Returns these settings, with unset keys taken from `fallback`.
    #[must_use]
    pub fn with_fallback(self, fallback: MonitorSpec) -> MonitorSpec {
        fn non_empty_or<T>(primary: Vec<T>, fallback: Vec<T>) -> Vec<T> {
            if primary.is_empty() { fallback } else { primary }
        }
        MonitorSpec {
            drift: non_empty_or(self.drift, fallback.drift),
            prediction: non_empty_or(self.prediction, fallback.prediction),
            fairness: non_empty_or(self.fairness, fallback.fairness),
            quality: non_empty_or(self.quality, fallback.quality),
            slices: non_empty_or(self.slices, fallback.slices),
            favorable: self.favorable.or(fallback.favorable),
            labels: self.labels.or(fallback.labels),
            min_rows: self.min_rows.or(fallback.min_rows),
            false_alarms: self.false_alarms.or(fallback.false_alarms),
        }
    }

    /// Adds the default thresholds if there are none at all.
    #[must_use]
    pub fn with_default_thresholds(self) -> MonitorSpec {
        if [&self.drift, &self.prediction, &self.fairness, &self.quality].iter().any(|thresholds| !thresholds.is_empty()) {
            return self;
        }
        let at_most =
            |metric: &str, max| MonitorThreshold { metric: metric.to_owned(), max: Some(max), ..MonitorThreshold::default() };
        MonitorSpec {
            drift: vec![at_most("psi", 0.2), at_most("null_shift", 0.1)],
            prediction: vec![at_most("psi", 0.2)],
            ..self
        }
    }

    /// Returns `min_rows`, which defaults to 100.
    pub fn effective_min_rows(&self) -> u64 {
        self.min_rows.unwrap_or(100)
    }

    /// Returns `false_alarms`, which defaults to 1%.
    pub fn alarm_rate(&self) -> f64 {
        self.false_alarms.unwrap_or(0.01)
    }

    /// Returns the distinct slice and fairness columns.
    pub fn group_columns(&self) -> Vec<String> {
        crate::evaluate::unique_in_order(
            self.slices.iter().chain(self.fairness.iter().flat_map(|threshold| &threshold.columns)).cloned(),
        )
    }

    /// Extends evaluation settings with the slices and thresholds that require labels.
    pub fn extend_evaluation(&self, mut evaluate: EvaluateSpec) -> EvaluateSpec {
        evaluate.slices.extend(self.slices.iter().map(|column| vec![column.clone()]));
        // Convert each threshold that needs labels to evaluation thresholds on the test split.
        for threshold in self
            .quality
            .iter()
            .chain(self.fairness.iter().filter(|threshold| !LABEL_FREE_FAIRNESS_METRICS.contains(&threshold.metric.as_str())))
        {
            let overall = MetricThreshold {
                split: "test".into(),
                metric: threshold.metric.clone(),
                min: threshold.min,
                max: threshold.max,
                ..MetricThreshold::default()
            };
            let slices = threshold.columns.iter().map(|column| vec![column.clone()]);
            if fairness::find_fairness_metric(&threshold.metric).is_some() {
                let favorable = self.favorable.clone().unwrap_or_else(|| true.to_string());
                evaluate.fairness.get_or_insert(FairnessSpec { columns: Vec::new(), favorable }).columns.extend(slices.clone());
            }
            evaluate.metric_thresholds.extend(slices.map(|slice| MetricThreshold {
                slice,
                min_rows: Some(self.effective_min_rows()),
                ..overall.clone()
            }));
            // A threshold without columns applies to the overall metric.
            evaluate.metric_thresholds.extend(threshold.columns.is_empty().then_some(overall));
        }
        evaluate
    }
}
