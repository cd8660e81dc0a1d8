//! The automatic backtest of a forecast: calibrates a first model on rolling origins, and then refits it on those rows too.
//!
//! The `train` and `validation` metrics are those of the first model, and the `test` metrics those of the final one.

use serde_json::json;
use sheaf_data_features::custom_metrics::CustomMetricPlan;
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::forecast::{DEFAULT_METRIC, SCALED_TARGET_COLUMN};
use sheaf_job_spec::{FOLDS, Job, SplitSpec, TrainSpec};
use sheaf_learn::metrics::model_assessment::AssessmentResult;
use sheaf_learn::model::Model;
use sheaf_learn::model::forecast::ForecastModel;
use sheaf_learn::registry;
use sheaf_learn_core::shard::{DataSplit, FeatureKind};
use sheaf_model_spec::task::PredictionTask;

use super::evaluation::{compute_metrics, evaluate};
use super::evaluation_requests::{EvaluatedModel, EvaluationData, params_with_seed};
use super::fit_quality::{describe_low_coverage, predicts_quantile};
use super::fitting::{fit_features, train_model};
use super::job_report::JobReportBuilder;
use super::stage_runner::StageRunner;
use super::{JobDriver, model_analysis};
use crate::jobs::validate::{EARLY_STOPPING, stops_early};

/// The bound on the shrinkage. The final model has more rows than the first, so it deserves some trust in any case.
const MAX_SHRINKAGE: f64 = 0.6;
/// The factor by which the error must exceed that of the seasonal naive forecast for a warning.
const MAX_RELATIVE_ERROR: f64 = 1.05;

/// Fits [`ForecastModel::shrinkage`] to the automatic validation period by least squares, and returns it.
async fn shrink_corrections(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    artifact: &mut ModelArtifact,
) -> Result<Option<f64>, ExecutionError> {
    let predicts_deviation = job.forecast.as_ref().is_some_and(|forecast| !forecast.examples.predicts_ratio);
    if !predicts_deviation || job.train.as_ref().is_some_and(predicts_quantile) {
        return Ok(None);
    }
    let shrinkage: f64 = match driver.enter_phase("backtest", "").await? {
        Some(shrinkage) => shrinkage,
        None => {
            let shrinkage = estimate_shrinkage(driver, job, data, artifact).await?;
            driver.finish_phase(&shrinkage).await?;
            shrinkage
        }
    };
    if let Model::Forecast(model) = &mut artifact.model {
        model.shrinkage = Some(shrinkage);
    }
    Ok(Some(shrinkage))
}

async fn estimate_shrinkage(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    artifact: &ModelArtifact,
) -> Result<f64, ExecutionError> {
    let correction = "(prediction - forecast_level) / nullif(forecast_scale, 0)";
    let bounded = format!("least(greatest({correction}, -1), 1)");
    let mut sums = Job::named("");
    sums.columns.target.clone_from(&job.columns.target);
    sums.evaluate.custom_metrics = [
        ("products".to_owned(), format!("avg(({correction} - {SCALED_TARGET_COLUMN}) * {bounded})")),
        ("squares".to_owned(), format!("avg(CASE WHEN forecast_scale > 0 THEN {bounded} * {bounded} END)")),
    ]
    .into();
    let metrics = CustomMetricPlan::plan(&sums, &data.plan.schema, PredictionTask::Regression)?;

    let encoding = EncodingSpec::features(job, &artifact.pipeline);
    let model = EvaluatedModel { encoding: &encoding, pipeline: &artifact.pipeline, model: &artifact.model };
    let request = model.assessment_request(DataSplit::Validation, Vec::new(), &metrics);
    let mut runner = StageRunner::single(driver, data.dataset);
    let result: AssessmentResult = runner.compute(request.into_fit_request()).await?;
    let timings = runner.timings;
    driver.record_runner_timings(timings);

    let [products, squares] = ["products", "squares"].map(|name| result.models[0].value(name).unwrap_or_default());
    // The small term and the rounding remove the rounding errors that depend on the unit of a series.
    Ok(((products / (squares + 1e-9)).clamp(0.0, MAX_SHRINKAGE) * 100.0).round() / 100.0)
}

/// Replaces the model by one that is also trained on the validation period. Returns the first model.
pub(super) async fn refit(
    driver: &mut JobDriver,
    job: &Job,
    train: &TrainSpec,
    data: &EvaluationData<'_>,
    artifact: &mut ModelArtifact,
    report: &mut JobReportBuilder,
) -> Result<ModelArtifact, ExecutionError> {
    let shrinkage = shrink_corrections(driver, job, data, artifact).await?;
    let first = artifact.clone();

    let final_job = Job { split: job.split.clone().map(SplitSpec::merge_validation_into_train), ..job.clone() };
    let pipeline = fit_features(driver, "fit features again", &final_job, (data.plan, data.dataset), None).await?;
    let mut params = params_with_seed(job, train);
    let rounds = registry::learner(&train.algorithm).ok().and_then(registry::RegistryEntry::early_stopping_parameter);
    if let (Some(rounds), Some(training), true) = (rounds, &report.training, stops_early(train)) {
        params.remove(EARLY_STOPPING);
        params.insert(rounds.name.to_owned(), json!(training.iterations.max(1)));
    }
    let trained = train_model(driver, &final_job, (train, params), &pipeline, data.dataset, None).await?;
    report.regression_summary = trained.regression_summary;
    artifact.pipeline = pipeline.for_scoring();
    artifact.mean_contributions = trained.fitted.mean_contributions;
    artifact.model = Model::Forecast(ForecastModel { model: Box::new(trained.fitted.model), shrinkage });
    Ok(first)
}

/// Evaluates each split with the model that it belongs to.
pub(super) async fn evaluate_both(
    driver: &mut JobDriver,
    job: &Job,
    data: &EvaluationData<'_>,
    mut first: ModelArtifact,
    artifact: &ModelArtifact,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    if let Model::Conformal(conformal) = &artifact.model
        && (conformal.intervals.scale.is_none() || list_scale_inputs(&first) == list_scale_inputs(artifact))
    {
        first.model = first.model.clone().with_intervals(conformal.intervals.clone());
    }
    let encoding = EncodingSpec::features(job, &first.pipeline);
    let has_test = matches!(&job.split, Some(SplitSpec::Time(split)) if split.test.is_some());
    if !has_test || !job.evaluate.evaluates_split("test") {
        return Box::pin(evaluate(driver, job, data, &encoding, &first, report)).await;
    }

    let mut part = job.clone();
    part.evaluate.splits = vec!["test".to_owned()];
    Box::pin(evaluate(driver, &part, data, &EncodingSpec::features(job, &artifact.pipeline), artifact, report)).await?;

    let earlier_splits = ["train", "validation"].into_iter().filter(|split| job.evaluate.evaluates_split(split));
    part.evaluate.splits = earlier_splits.map(str::to_owned).collect();
    if part.evaluate.splits.is_empty() {
        return Ok(());
    }
    part.evaluate.slices.clear();
    part.evaluate.confidence = None;
    let model = EvaluatedModel { encoding: &encoding, pipeline: &first.pipeline, model: &first.model };
    let mut metrics = compute_metrics(driver, &part, data.dataset, model).await?;
    let analysis = Box::pin(model_analysis::run(driver, &part, data, model, &mut metrics)).await?;
    report.analysis.add_splits(analysis);
    report.metrics.get_or_insert_default().add_metrics(metrics);
    Ok(())
}

/// Returns what a scale model needs to be equal in two models: the names of the features, and their categories.
fn list_scale_inputs(artifact: &ModelArtifact) -> Vec<(&String, Option<&FeatureKind>)> {
    let features = artifact.pipeline.schema.features.iter();
    features
        .map(|feature| (&feature.name, Some(&feature.kind).filter(|kind| !matches!(kind, FeatureKind::Numeric { .. }))))
        .collect()
}

/// Returns warnings if a backtest of a forecast is worse than the seasonal naive forecast, or any model's intervals
/// cover too little.
pub(super) fn list_warnings(job: &Job, model: &Model, report: &JobReportBuilder) -> Vec<String> {
    let low_coverage = describe_low_coverage(job, model, report);
    let Some(metrics) = report.metrics.as_ref().filter(|_| job.forecast.is_some()) else { return Vec::from_iter(low_coverage) };
    let find = |split: &str, name: &str| match report.folds.as_ref().filter(|folds| folds.split_name() == split) {
        Some(folds) => folds.mean(name),
        None => *metrics.splits.get(split)?.get(name)?,
    };
    let mut warnings = Vec::new();

    let is_comparable = job.evaluate.is_forecast_metric(DEFAULT_METRIC) && !job.train.as_ref().is_some_and(predicts_quantile);
    for (split, rows) in [("test", "test period"), ("validation", "validation period"), (FOLDS, "folds")] {
        let Some((error, naive_error)) = find(split, DEFAULT_METRIC).zip(find(split, "naive_mase")) else { continue };
        if is_comparable && error > MAX_RELATIVE_ERROR * naive_error + 1e-3 {
            warnings.push(format!(
                "forecast: the model is worse than repeating the last season: in the {rows}, its MASE is {error:.3}, and that of \
                 the seasonal naive forecast is {naive_error:.3}; add history or related series, check `forecast.seasons`, or \
                 use the naive forecast"
            ));
            break;
        }
    }

    warnings.extend(low_coverage);
    warnings
}
