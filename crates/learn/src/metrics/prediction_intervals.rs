//! Metrics of prediction intervals: coverage, mean width and the Winkler interval score.

use sheaf_model_spec::task::PredictionTask;

use super::definition::{HIGHER_IS_BETTER, LOWER_IS_BETTER, MetricComputation, MetricDefinition};

/// The name of the metric that forecasts compare with the level of their intervals.
pub const INTERVAL_COVERAGE: &str = "interval_coverage";

/// The metrics that every model with prediction intervals reports.
pub const INTERVAL_METRICS: &[MetricDefinition] = &[
    MetricDefinition {
        name: INTERVAL_COVERAGE,
        tasks: &[PredictionTask::Regression],
        doc: "fraction of the targets that lie in their prediction interval",
        computation: MetricComputation::Interval(|[lower, upper], y, _| f64::from(lower <= y && y <= upper)),
        ..HIGHER_IS_BETTER
    },
    MetricDefinition {
        name: "interval_width",
        tasks: &[PredictionTask::Regression],
        doc: "mean width of the prediction intervals",
        computation: MetricComputation::Interval(|[lower, upper], _, _| upper - lower),
        ..LOWER_IS_BETTER
    },
    MetricDefinition {
        name: "interval_score",
        tasks: &[PredictionTask::Regression],
        doc: "mean Winkler score: the width, plus 2 / (1 − level) times the target's distance from the interval",
        computation: MetricComputation::Interval(compute_winkler_score),
        ..LOWER_IS_BETTER
    },
];

fn compute_winkler_score([lower, upper]: [f64; 2], y: f64, level: f64) -> f64 {
    upper - lower + 2.0 / (1.0 - level) * (lower - y).max(y - upper).max(0.0)
}
