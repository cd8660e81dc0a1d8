//! What a job wants to know of its model, what it chooses for it after training, and the limits that it must keep.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_learn::decision::calibration::Method;
use sheaf_learn::decision::threshold::Threshold;
use sheaf_learn::metrics::{self, fairness};
use sheaf_learn::task::Task;

/// What a limit calls the means over the folds, beside the segments.
pub const FOLDS: &str = "folds";

/// Metrics and limits.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Evaluate {
    /// Metric names; empty: the usual ones of the task.
    pub metrics: Vec<String>,
    /// Measures of one's own by name: SQL over the predictions.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub own: BTreeMap<String, String>,
    /// Segments whose rows are scored and measured: train, validation, test; empty: all.
    pub segments: Vec<String>,
    /// Limits by `segment.metric`, in the order of the file.
    pub limits: Vec<Limit>,
    /// How probabilities are calibrated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub calibrate: Option<Method>,
    /// How the threshold is chosen; absent: 0.5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub threshold: Option<Threshold>,
    /// Prepared columns, or crossings of them, for each value of which the model is measured.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slices: Vec<Vec<String>>,
    /// Groups that are to be treated alike.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fairness: Option<Fairness>,
    /// Intervals of the metrics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confidence: Option<Confidence>,
    /// Permutation importance and partial dependence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explain: Option<Explanation>,
    /// The model that it has to beat: `publish.promote` in a job file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contest: Option<Contest>,
}

/// An alias that the new model takes if it is better on the test rows than the one that has it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contest {
    /// The alias.
    pub alias: String,
    /// What decides.
    pub metric: String,
    /// Whether more of it is better.
    pub maximize: bool,
    /// The whole interval of the gain must lie above this.
    pub by: f64,
}

impl Evaluate {
    /// Whether the rows of a segment are measured; folds always are.
    pub fn measures(&self, segment: &str) -> bool {
        segment == FOLDS || self.segments.is_empty() || self.segments.iter().any(|name| name == segment)
    }

    /// The metrics to compute: those asked for or the usual ones, and those that limits and the threshold need. Measures of one's own and
    /// of fairness are none of them.
    pub fn metric_names(&self, task: Task) -> Vec<String> {
        let usual = if self.metrics.is_empty() { metrics::usual(task) } else { Vec::new() };
        let needed = self.limits.iter().map(|limit| &limit.metric).chain(self.threshold.iter().filter_map(Threshold::metric));
        let needed = needed.chain(self.contest.iter().map(|contest| &contest.metric));
        self.built_in(usual.into_iter().chain(self.metrics.iter().chain(needed).map(String::as_str)))
    }

    /// Of some names those of metrics, as they are called here, each once.
    pub fn built_in<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Vec<String> {
        let names = names.into_iter().filter(|name| self.is_built_in(name));
        once_each(names.map(|name| metrics::canonical_name(name).to_owned()))
    }

    /// Whether a name is neither that of a measure of one's own nor of fairness.
    pub fn is_built_in(&self, name: &str) -> bool {
        !self.own.contains_key(name) && fairness::called(name).is_none()
    }

    /// All that slices rows: what is asked for, and what fairness and limits need.
    pub fn slicings(&self) -> Vec<Vec<String>> {
        let limited = self.limits.iter().map(|limit| &limit.slice).filter(|slice| !slice.is_empty());
        once_each(self.slices.iter().chain(self.fairness.iter().flat_map(|fairness| &fairness.columns)).chain(limited).cloned())
    }

    /// Whether something is chosen by rows that the model has not seen.
    pub fn chooses(&self) -> bool {
        self.calibrate.is_some() || !matches!(self.threshold, None | Some(Threshold::At(_)))
    }

    /// Whether more is asked than the metrics of whole segments.
    pub fn looks_closer(&self) -> bool {
        !self.own.is_empty() || self.confidence.is_some() || !self.slicings().is_empty() || !self.baselines().is_empty()
    }

    /// The other models that limits and the contest name, each once.
    pub fn baselines(&self) -> Vec<&String> {
        let limiting = self.limits.iter().flat_map(Limit::baselines).map(|baseline| &baseline.model);
        once_each(limiting.chain(self.contest.iter().map(|contest| &contest.alias)))
    }
}

pub(crate) fn once_each<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut out = Vec::new();
    for item in items {
        if !out.contains(&item) {
            out.push(item);
        }
    }
    out
}

/// Groups that are to be treated alike.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fairness {
    /// Prepared columns, or crossings of them.
    pub columns: Vec<Vec<String>>,
    /// The class that it is good to be predicted as, or `true` and `false` for the positive and the negative one.
    pub favorable: String,
}

/// Intervals by a bootstrap.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Confidence {
    /// Share of the replicates that an interval holds.
    pub level: f64,
    /// How many are drawn.
    pub replicates: u32,
}

impl Default for Confidence {
    fn default() -> Self {
        Self { level: 0.95, replicates: 200 }
    }
}

/// What features mean to a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Explanation {
    /// What a shuffled feature makes worse; absent: the job's first metric.
    pub metric: Option<String>,
    /// How often each is shuffled.
    pub repeats: u32,
    /// Features whose partial dependence is wanted; empty: the most important ones.
    pub dependence: Vec<String>,
}

/// Bounds on one metric of one segment.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    /// train, validation, test or [`FOLDS`].
    pub segment: String,
    /// Name of a metric, a measure of one's own or one of fairness.
    pub metric: String,
    /// Columns for each value of which it must hold; of fairness those of the groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slice: Vec<String>,
    /// Slices of fewer rows are not judged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_rows: Option<u64>,
    /// Smallest allowed value.
    #[serde(default)]
    pub min: Option<f64>,
    /// Largest allowed value.
    #[serde(default)]
    pub max: Option<f64>,
    /// Another model whose value over the same rows is the smallest allowed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_below: Option<Baseline>,
    /// One whose value is the largest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_above: Option<Baseline>,
}

impl Limit {
    /// As a job file calls it: `test.auc[region]`.
    pub fn name(&self) -> String {
        let slice = if self.slice.is_empty() { String::new() } else { format!("[{}]", self.slice.join(",")) };
        format!("{}.{}{slice}", self.segment, self.metric)
    }

    /// The other models that it names.
    pub fn baselines(&self) -> impl Iterator<Item = &Baseline> {
        self.not_below.iter().chain(&self.not_above)
    }
}

/// Another model as a bound.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Baseline {
    /// An alias of the job's own model, or `NAME@…`.
    pub model: String,
    /// By how much its value may be missed.
    pub by: f64,
}
