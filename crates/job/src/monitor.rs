//! How a model is watched at work. It travels with the model; a job that uses the model may say other things, key by key.

use serde::{Deserialize, Serialize};
use sheaf_learn::metrics::fairness;

use crate::{Evaluate, Fairness, Limit};

/// Measures of fairness that need no labels.
pub const WITHOUT_LABELS: [&str; 2] = ["disparate_impact", "statistical_parity"];

/// The section `monitor`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Monitor {
    /// Limits on the columns that the model reads.
    pub drift: Vec<Bound>,
    /// Limits on the columns that it gives.
    pub prediction: Vec<Bound>,
    /// Limits on fairness between the groups of some columns.
    pub fairness: Vec<Bound>,
    /// Limits on metrics over rows that have labels; with columns for each of their values.
    pub quality: Vec<Bound>,
    /// Columns for each value of which figures are kept.
    pub slices: Vec<String>,
    /// The class that it is good to be predicted as; absent: the positive one.
    pub favorable: Option<String>,
    /// The table with labels that came later: the key's columns, and the target.
    pub labels: Option<String>,
    /// Fewer rows, in all or in a slice, are not judged.
    pub min_rows: Option<u64>,
    /// Share of the looks at rows without drift that may break a limit on a distance from training.
    pub false_alarms: Option<f64>,
}

/// Bounds on one figure of some columns.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bound {
    /// The figure or metric.
    pub metric: String,
    /// Smallest allowed value.
    pub min: Option<f64>,
    /// Largest allowed value.
    pub max: Option<f64>,
    /// Its columns; empty: all that have the figure.
    pub columns: Vec<String>,
    /// Columns that it does not hold for.
    pub except: Vec<String>,
}

impl Bound {
    /// Whether it is about a column.
    pub fn covers(&self, column: &String) -> bool {
        (self.columns.is_empty() || self.columns.contains(column)) && !self.except.contains(column)
    }

    /// Whether a value keeps it.
    pub fn allows(&self, value: f64) -> bool {
        self.min.is_none_or(|min| value >= min) && self.max.is_none_or(|max| value <= max)
    }
}

impl Monitor {
    /// This one, with what another says where it is silent.
    #[must_use]
    pub fn over(self, below: Monitor) -> Monitor {
        fn or<T>(own: Vec<T>, below: Vec<T>) -> Vec<T> {
            if own.is_empty() { below } else { own }
        }
        Monitor {
            drift: or(self.drift, below.drift),
            prediction: or(self.prediction, below.prediction),
            fairness: or(self.fairness, below.fairness),
            quality: or(self.quality, below.quality),
            slices: or(self.slices, below.slices),
            favorable: self.favorable.or(below.favorable),
            labels: self.labels.or(below.labels),
            min_rows: self.min_rows.or(below.min_rows),
            false_alarms: self.false_alarms.or(below.false_alarms),
        }
    }

    /// With the usual limits, if it has none at all.
    #[must_use]
    pub fn or_usual(self) -> Monitor {
        if [&self.drift, &self.prediction, &self.fairness, &self.quality].iter().any(|bounds| !bounds.is_empty()) {
            return self;
        }
        let at_most = |metric: &str, max| Bound { metric: metric.to_owned(), max: Some(max), ..Bound::default() };
        Monitor { drift: vec![at_most("psi", 0.2), at_most("null_shift", 0.1)], prediction: vec![at_most("psi", 0.2)], ..self }
    }

    /// `min_rows`, or 100.
    pub fn least_rows(&self) -> u64 {
        self.min_rows.unwrap_or(100)
    }

    /// `false_alarms`, or 1 %.
    pub fn alarm_rate(&self) -> f64 {
        self.false_alarms.unwrap_or(0.01)
    }

    /// The columns of slices and of fairness, each once.
    pub fn groups(&self) -> Vec<String> {
        crate::evaluate::once_each(self.slices.iter().chain(self.fairness.iter().flat_map(|bound| &bound.columns)).cloned())
    }

    /// An evaluation with what is asked here of rows that have labels.
    pub fn with_labels(&self, mut evaluate: Evaluate) -> Evaluate {
        evaluate.slices.extend(self.slices.iter().map(|column| vec![column.clone()]));
        for bound in
            self.quality.iter().chain(self.fairness.iter().filter(|bound| !WITHOUT_LABELS.contains(&bound.metric.as_str())))
        {
            let whole = Limit {
                segment: "test".into(),
                metric: bound.metric.clone(),
                min: bound.min,
                max: bound.max,
                ..Limit::default()
            };
            let slices = bound.columns.iter().map(|column| vec![column.clone()]);
            if fairness::called(&bound.metric).is_some() {
                let favorable = self.favorable.clone().unwrap_or_else(|| true.to_string());
                evaluate.fairness.get_or_insert(Fairness { columns: Vec::new(), favorable }).columns.extend(slices.clone());
            }
            evaluate.limits.extend(slices.map(|slice| Limit { slice, min_rows: Some(self.least_rows()), ..whole.clone() }));
            evaluate.limits.extend(bound.columns.is_empty().then_some(whole));
        }
        evaluate
    }
}
