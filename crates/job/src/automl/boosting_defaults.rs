//! Adaptive defaults of gradient boosting: the parameters of a learner that sets neither `trees` nor `learning_rate`.
//!
//! They are a pure function of the job and its number of rows. The model's record stores them like written parameters.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sheaf_learn::algorithms::{gradient_boosting, warm_start};

use crate::{Job, TrainSpec};

/// The objectives on which the defaults were measured.
const OBJECTIVES: [&str; 4] = ["squared_error", "binary", "logistic", "multiclass"];
/// The numbers of rows at which the defaults change.
const SIZE_LIMITS: [u64; 3] = [10_000, 100_000, 1_000_000];
/// From this number of rows, the defaults keep the cost of the fixed ones.
const LARGE_ROWS: u64 = 5_000_000;
/// From this number of examples, a forecast has the defaults of a table.
const LARGE_FORECAST_ROWS: u64 = 1_000_000;
/// With early stopping, the limit on the trees of a smaller table is this many times higher.
const EARLY_STOPPING_FACTOR: u32 = 4;

/// Returns the parameters for a number of rows.
fn list_parameters(rows: u64, stops_early: bool) -> Vec<(&'static str, Value)> {
    if rows >= LARGE_ROWS {
        return vec![("trees", json!(100)), ("learning_rate", json!(0.2))];
    }
    let size = SIZE_LIMITS.partition_point(|limit| *limit <= rows);
    let integer = |by_size: [u32; 4]| Value::from(by_size[size]);
    let number = |by_size: [f64; 4]| Value::from(by_size[size]);
    let factor = if stops_early { EARLY_STOPPING_FACTOR } else { 1 };
    vec![
        ("trees", integer([400, 400, 300, 200].map(|trees: u32| trees * factor))),
        ("learning_rate", number([0.07, 0.07, 0.1, 0.15])),
        ("max_leaves", json!(63)),
        ("max_depth", integer([12, 16, 16, 16])),
        ("min_samples_leaf", integer([1, 2, 20, 20])),
        ("random_thresholds", number([0.9, 0.7, 0.0, 0.0])),
        ("colsample_bynode", number([0.5, 0.6, 1.0, 1.0])),
        ("noise_penalty", number([1.25, 3.0, 1.0, 1.0])),
        ("relative_l2", integer([10, 8, 30, 30])),
    ]
}

/// Returns the parameters of a forecast. Its examples overlap in time, so they are easier to overfit than as many rows.
fn list_forecast_parameters(rows: u64, stops_early: bool) -> Vec<(&'static str, Value)> {
    if rows >= LARGE_FORECAST_ROWS {
        return list_parameters(rows, stops_early);
    }
    let trees: u32 = if stops_early { 100 * EARLY_STOPPING_FACTOR } else { 100 };
    vec![
        ("trees", json!(trees)),
        ("learning_rate", json!(0.1)),
        ("max_leaves", json!(31)),
        ("max_bins", json!(63)),
        ("random_thresholds", json!(1.0)),
        ("colsample_bynode", json!(0.5)),
        ("noise_penalty", json!(8)),
        ("relative_l2", json!(300)),
    ]
}

/// Returns the other parameters with the same purpose as `name`. Setting one of them turns its default off.
fn list_alternatives(name: &str) -> &'static [&'static str] {
    match name {
        "max_leaves" | "max_depth" => &["max_leaves", "max_depth", "growth"],
        "colsample_bynode" => &["colsample_bytree", "interactions"],
        "noise_penalty" => &["min_split_gain"],
        "relative_l2" => &["l2"],
        "category_statistics" => &["cat_smooth", "cat_l2", "max_cat_threshold", "min_data_per_group"],
        _ => &[],
    }
}

/// Returns whether target statistics suit a job. Their folds would divide its groups, and their means ignore an offset.
pub(super) fn suits_category_statistics(job: &Job) -> bool {
    job.fold_group().is_none() && job.columns.offset.is_none()
}

fn is_plain_boosting(train: &TrainSpec) -> bool {
    let text = |name: &str| train.params.get(name).and_then(Value::as_str);
    train.algorithm == gradient_boosting::ENTRY.name
        && text("objective").is_none_or(|objective| OBJECTIVES.contains(&objective))
        && text("task") != Some("ranking")
        && text("boosting") != Some("dart")
        && text(warm_start::NAME).is_none()
}

impl Job {
    /// Returns the parameters that the learner with this index gets in addition to its own, for `rows` prepared rows.
    pub fn choose_adaptive_defaults(&self, learner: usize, rows: u64) -> BTreeMap<String, Value> {
        let Some(train) = self.learners().get(learner).filter(|train| is_plain_boosting(train)) else { return BTreeMap::new() };
        let is_searched = |name: &str| {
            let mut space = self.tune.iter().flat_map(|tune| &tune.space);
            space.any(|axis| axis.learners.contains(&learner) && axis.path.strip_prefix("train.") == Some(name))
        };
        let is_set = |name: &str| train.params.contains_key(name) || is_searched(name);
        if is_set("trees") || is_set("learning_rate") || is_searched("objective") || is_searched("boosting") {
            return BTreeMap::new();
        }
        let list = if self.forecast.is_some() { list_forecast_parameters } else { list_parameters };
        let mut defaults = list(rows, train.params.get("early_stopping").is_some_and(Value::is_object));
        let has_statistics = rows < LARGE_ROWS && suits_category_statistics(self);
        defaults.extend(has_statistics.then_some(("category_statistics", Value::Bool(true))));
        defaults.retain(|&(name, _)| !is_set(name) && !list_alternatives(name).iter().copied().any(is_set));
        defaults.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the job with the adaptive defaults of all its learners.
    #[must_use]
    pub fn with_adaptive_defaults(&self, rows: u64) -> Self {
        let mut job = self.clone();
        let searched = job.tune.iter_mut().flat_map(|tune| &mut tune.learners);
        for (learner, train) in job.train.iter_mut().enumerate().chain(searched.enumerate()) {
            train.params.extend(self.choose_adaptive_defaults(learner, rows));
        }
        job
    }
}
