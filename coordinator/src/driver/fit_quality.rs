//! Warnings about a supervised model that diverged in training, that is worse than a constant on held-out rows, or whose
//! prediction intervals cover too few test rows.

use serde_json::Value;
use sheaf_job_spec::{Job, TrainSpec};
use sheaf_learn::metrics::INTERVAL_COVERAGE;
use sheaf_learn::model::Model;
use sheaf_model_spec::task::PredictionTask;

use super::job_report::JobReportBuilder;

/// The fraction by which the training loss must exceed its first value. Smaller rises are the noise of sampling.
const MIN_RISE: f64 = 0.05;
/// The shortfall of the coverage that causes a warning, if it is also more than two standard errors.
const MAX_COVERAGE_SHORTFALL: f64 = 0.1;

/// Returns the warnings about a trained model. If there are any, the fit no longer counts as converged.
pub(super) fn check_fit(train: &TrainSpec, model: &Model, report: &mut JobReportBuilder) -> Vec<String> {
    let warnings: Vec<String> =
        [describe_rise(model, report), describe_held_out_loss(train, model, report)].into_iter().flatten().collect();
    if let Some(training) = &mut report.training {
        training.converged &= warnings.is_empty();
    }
    warnings
}

fn describe_rise(model: &Model, report: &JobReportBuilder) -> Option<String> {
    let mut losses = report.training.as_ref().filter(|_| model.task().info().is_supervised)?.loss.iter().flatten().copied();
    let first = losses.next()?;
    // Every tree stays in the model, whereas an optimizer can recover from a bad step.
    let later = if matches!(model, Model::Trees(_)) { losses.reduce(f64::max) } else { losses.next_back() }?;
    (later > first + MIN_RISE * first.abs()).then(|| {
        format!(
            "training diverged: the training loss rose from {first:.4} to {later:.4}; decrease `learning_rate` or increase `l2`"
        )
    })
}

fn describe_held_out_loss(train: &TrainSpec, model: &Model, report: &JobReportBuilder) -> Option<String> {
    // Class weights and quantiles move the predictions away from the mean on purpose.
    let is_set = |name: &str| train.params.get(name).is_some_and(|value| !value.is_null() && value != "none");
    if is_set("class_weight") || predicts_quantile(train) {
        return None;
    }
    let (split, [loss, constant_loss]) = report.metrics.as_ref()?.worse_than_constant.first_key_value()?;
    let (name, calibration) = match model.task() {
        PredictionTask::Regression => ("mean squared error", ""),
        _ => ("log loss", "calibrate the probabilities, "),
    };
    Some(format!(
        "the model is worse than a constant prediction: its {name} on the {split} rows is {loss:.4}, and that of a constant is \
         {constant_loss:.4}; it may overfit, so regularize it more, {calibration}or check that the {split} rows resemble the \
         training rows"
    ))
}

/// Returns a warning if the prediction intervals contain clearly fewer test rows than their level promises.
pub(super) fn describe_low_coverage(job: &Job, model: &Model, report: &JobReportBuilder) -> Option<String> {
    let level = model.interval_level()?;
    let metrics = report.metrics.as_ref()?;
    let coverage = (*metrics.splits.get("test")?.get(INTERVAL_COVERAGE)?)?;
    let standard_error = (level * (1.0 - level) / *metrics.rows.get("test")? as f64).sqrt();
    // At a high level, twice the promised misses are too many.
    let allowed_shortfall = MAX_COVERAGE_SHORTFALL.min(1.0 - level).max(2.0 * standard_error);

    let (prefix, rows, advice) = match job.forecast {
        Some(_) => ("forecast: ", "period", "it differs from the periods that calibrated them, so add history"),
        None => ("", "split", "it differs from the rows that calibrated them, so validate on rows like it,"),
    };
    (level - coverage > allowed_shortfall).then(|| {
        format!(
            "{prefix}the prediction intervals are too narrow: they contain {:.0}% of the values in the test {rows} instead of \
             {:.0}%; {advice} or raise `evaluate.prediction_intervals`",
            100.0 * coverage,
            100.0 * level
        )
    })
}

pub(super) fn predicts_quantile(train: &TrainSpec) -> bool {
    ["objective", "loss"].iter().any(|name| train.params.get(*name).and_then(Value::as_str) == Some("quantile"))
        || train.algorithm == sheaf_learn::algorithms::quantile_regression::ENTRY.name
}
