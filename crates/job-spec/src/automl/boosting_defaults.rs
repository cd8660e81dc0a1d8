//! Adaptive defaults of gradient boosting: the values of the parameters that a learner does not set.
//!
//! They are a pure function of the job and its number of rows. The model's record stores them like written parameters.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_learn::algorithms::gradient_boosting::CATEGORY_STATISTICS;
use sheaf_learn::algorithms::{gradient_boosting, warm_start};
use sheaf_model_spec::task::PredictionTask;

use crate::{Job, TrainSpec};

/// The numbers of rows above which the defaults move to those of the next size.
const SIZE_LIMITS: [u64; 4] = [10_000, 100_000, 1_000_000, 5_000_000];
/// Above this number of examples, the defaults of a forecast move to those of a table.
const LARGE_FORECAST_ROWS: u64 = 1_000_000;
/// A move is complete when the rows exceed the limit by this fraction.
const TRANSITION_WIDTH: f64 = 0.4;
/// With early stopping, the limit on the trees of a smaller table is this many times higher.
const EARLY_STOPPING_FACTOR: f64 = 4.0;
/// Random splits need this many trees to average out. It is also the fewest trees that the defaults choose.
const MIN_TREES: f64 = 100.0;
const MAX_LEARNING_RATE: f64 = 0.3;

/// Each parameter's decimal places, its value for each size, and its value for a forecast. The examples of a forecast
/// overlap in time, so they are easier to overfit than as many rows.
const DEFAULTS: [(&str, u32, [f64; 5], f64); 11] = [
    ("trees", 0, [400.0, 400.0, 300.0, 200.0, 100.0], 100.0),
    ("learning_rate", 3, [0.07, 0.07, 0.1, 0.15, 0.2], 0.1),
    ("max_leaves", 0, [63.0, 63.0, 63.0, 63.0, 31.0], 31.0),
    ("max_depth", 0, [12.0, 16.0, 16.0, 16.0, 30.0], 30.0),
    ("max_bins", 0, [255.0; 5], 63.0),
    ("min_samples_leaf", 0, [1.0, 2.0, 20.0, 20.0, 20.0], 20.0),
    ("min_data_per_group", 0, [20.0, 100.0, 100.0, 100.0, 100.0], 100.0),
    ("random_thresholds", 2, [0.9, 0.7, 0.0, 0.0, 0.0], 1.0),
    ("colsample_bynode", 2, [0.5, 0.6, 1.0, 1.0, 1.0], 0.5),
    ("noise_penalty", 2, [1.25, 3.0, 1.0, 1.0, 0.0], 8.0),
    ("relative_l2", 0, [10.0, 8.0, 30.0, 30.0, 30.0], 300.0),
];

/// Interpolates linearly between the values below and above a limit, so that one more row never changes much.
fn interpolate(below: f64, above: f64, limit: u64, rows: u64) -> f64 {
    below + (above - below) * ((rows as f64 / limit as f64 - 1.0) / TRANSITION_WIDTH).clamp(0.0, 1.0)
}

/// Returns the parameters for a number of rows, adjusted to the learner's own number of trees or learning rate.
fn list_parameters(train: &TrainSpec, rows: u64, is_forecast: bool) -> Vec<(&'static str, Value)> {
    let by_size = DEFAULTS.map(|(_, _, sizes, forecast)| {
        let table =
            SIZE_LIMITS.iter().zip(&sizes[1..]).fold(sizes[0], |below, (limit, above)| interpolate(below, *above, *limit, rows));
        if is_forecast { interpolate(forecast, table, LARGE_FORECAST_ROWS, rows) } else { table }
    });
    let [default_trees, default_rate, ..] = by_size;
    let trees = train.params.get("trees").and_then(Value::as_f64).unwrap_or(default_trees);
    let rate = train.params.get("learning_rate").and_then(Value::as_f64).unwrap_or(default_rate);
    let stops_early = train.params.get("early_stopping").is_some_and(Value::is_object);
    let is_warm_start = train.params.get(warm_start::NAME).is_some_and(Value::is_string);
    let randomness = (trees / MIN_TREES).min(1.0);

    let mut parameters = Vec::new();
    for ((name, decimals, ..), value) in DEFAULTS.into_iter().zip(by_size) {
        let value = match name {
            "trees" if stops_early => value * interpolate(EARLY_STOPPING_FACTOR, 1.0, SIZE_LIMITS[3], rows),
            // The earlier model has done most of the work.
            "trees" if is_warm_start => MIN_TREES,
            "trees" => (value * default_rate / rate).min(value).max(MIN_TREES),
            "learning_rate" if !is_warm_start => (value * (default_trees / trees).sqrt()).min(MAX_LEARNING_RATE).max(value),
            "random_thresholds" => value * randomness,
            "colsample_bynode" => 1.0 - (1.0 - value) * randomness,
            "min_data_per_group" => value.min(rows as f64 / 10.0).max(1.0),
            _ => value,
        };
        let unit = f64::from(10u32.pow(decimals));
        let rounded = (value * unit).round() / unit;
        parameters.push((name, if decimals == 0 { Value::from(rounded as u64) } else { Value::from(rounded) }));
    }
    parameters
}

/// Returns the other parameters with the same purpose as `name`. Setting one of them turns its default off.
fn list_alternatives(name: &str) -> &'static [&'static str] {
    match name {
        "max_leaves" | "max_depth" => &["max_leaves", "max_depth", "growth"],
        "colsample_bynode" => &["colsample_bytree", "interactions"],
        "noise_penalty" => &["min_split_gain"],
        "relative_l2" => &["l2"],
        _ => &[],
    }
}

/// Returns whether the table of defaults suits a learner. DART has its own regularization, and the gradients of ranking
/// are not those of single rows.
fn is_plain_boosting(train: &TrainSpec) -> bool {
    (gradient_boosting::ENTRY.task)(&train.params) != Some(PredictionTask::Ranking)
        && train.params.get("boosting").is_none_or(|kind| kind != "dart")
}

impl Job {
    /// Returns the parameters that the learner with this index gets in addition to its own, for `rows` prepared rows.
    pub fn choose_adaptive_defaults(&self, learner: usize, rows: u64) -> BTreeMap<String, Value> {
        let Some(train) = self.learners().get(learner).filter(|train| train.algorithm == gradient_boosting::ENTRY.name) else {
            return BTreeMap::new();
        };
        let is_searched = |name: &str| {
            let mut space = self.tune.iter().flat_map(|tune| &tune.space);
            space.any(|axis| axis.learners.contains(&learner) && axis.path.strip_prefix("train.") == Some(name))
        };
        let is_set = |name: &str| train.params.contains_key(name) || is_searched(name);
        // A learner with both was tuned for the fixed defaults, or comes from LightGBM, which has the same.
        let is_tuned = is_set("trees") && is_set("learning_rate");
        let mut defaults = vec![(CATEGORY_STATISTICS, Value::Bool(true))];
        if is_plain_boosting(train) && !is_tuned && !is_searched("boosting") {
            defaults.extend(list_parameters(train, rows, self.forecast.is_some()));
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameters_are_equal_just_below_and_above_each_limit() {
        let train = TrainSpec { algorithm: gradient_boosting::ENTRY.name.to_owned(), params: BTreeMap::new(), features: None };
        for (limit, is_forecast) in SIZE_LIMITS.map(|limit| (limit, false)).into_iter().chain([(LARGE_FORECAST_ROWS, true)]) {
            let [below, above, far] = [limit - 1, limit + 1, 2 * limit].map(|rows| list_parameters(&train, rows, is_forecast));
            assert_eq!(below, above, "{limit}");
            assert_ne!(below, far, "{limit}");
        }
    }
}
