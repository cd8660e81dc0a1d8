//! The evaluation phase: computes a model's metrics on each data split.

use serde_json::{Value, json};
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::FitRequest;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_shards::Dataset;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_learn::metrics::{MetricsOutput, find_secondary_task};
use sheaf_learn::model::packed::PackedModel;
use sheaf_learn_core::program::ProgramSpec;

use crate::driver::evaluation_requests::{EvaluatedModel, EvaluationData};
use crate::driver::job_report::JobReportBuilder;
use crate::driver::{JobDriver, explain, forecast_summary, model_analysis, phases, profile};

/// Evaluates a model on the rows, encoded as `encoding` specifies: metrics, detailed analysis and explanation.
pub async fn evaluate(
    driver: &mut JobDriver,
    job: &Job,
    evaluation_data: &EvaluationData<'_>,
    encoding: &EncodingSpec,
    artifact: &ModelArtifact,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    let evaluated_model = EvaluatedModel { encoding, pipeline: &artifact.pipeline, model: &artifact.model };
    let mut metrics = compute_metrics(driver, job, evaluation_data.dataset, evaluated_model).await?;
    report.analysis = Box::pin(model_analysis::run(driver, job, evaluation_data, evaluated_model, &mut metrics)).await?;
    report.explanation =
        Box::pin(explain::run(driver, job, evaluation_data, evaluated_model, model_analysis::last_evaluated_split(&metrics)))
            .await?;
    report.forecast = Box::pin(forecast_summary::run(driver, job, evaluation_data, evaluated_model)).await?;
    report.metrics = Some(metrics);
    Ok(())
}

/// Runs the `evaluate` phase, which computes the metrics of each data split.
pub(super) async fn compute_metrics(
    driver: &mut JobDriver,
    job: &Job,
    dataset: &Dataset,
    evaluated_model: EvaluatedModel<'_>,
) -> Result<MetricsOutput, ExecutionError> {
    let task = evaluated_model.model.task();
    let metric_names_to_compute = job.evaluate.list_model_metrics(evaluated_model.model);
    if let Some(output) = driver.enter_phase("evaluate", &metric_names_to_compute.join(", ")).await? {
        return Ok(output);
    }
    let model = PackedModel(evaluated_model.model);
    // The `segments` parameter lists the data splits to evaluate.
    let mut params = json!({"model": model, "task": task, "metrics": metric_names_to_compute, "segments": job.evaluate.splits});
    // A training job also profiles a sample of the predictions (the `draw` parameter) in this pass, for the training
    // profile.
    if job.train.is_some() {
        params["draw"] = json!(profile::prediction_sample(job, dataset));
    }
    let mut output = run_metrics(driver, dataset, evaluated_model, params).await?;
    // The metrics of a recommender's other task need a pass of their own.
    if let Some(other_task) = job.evaluate.metrics.iter().find_map(|name| find_secondary_task(task, name)) {
        let names = job.evaluate.list_primary_metrics(other_task);
        let params = json!({"model": model, "task": other_task, "metrics": names, "segments": job.evaluate.splits});
        output.add_metrics(run_metrics(driver, dataset, evaluated_model, params).await?);
    }
    driver.finish_phase(&output).await?;
    Ok(output)
}

async fn run_metrics(
    driver: &mut JobDriver,
    dataset: &Dataset,
    evaluated_model: EvaluatedModel<'_>,
    params: Value,
) -> Result<MetricsOutput, ExecutionError> {
    let program = ProgramSpec { name: "metrics".into(), params, schema: evaluated_model.pipeline.schema.clone() };
    let request = FitRequest { label: "evaluate".into(), encoding: evaluated_model.encoding.clone(), program };
    let (value, _) = phases::run_algorithm(driver, dataset, request, /* use_checkpoints */ false).await?;
    serde_json::from_value(value).map_err(|e| ExecutionError::internal(format!("read metrics: {e}")))
}
