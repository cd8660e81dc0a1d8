//! Distributed batch prediction, for a standalone prediction request or the `predict` section of a job.

use sheaf_cluster_requests::job_request::{PredictRequest, predict_request_for_section};
use sheaf_errors::ExecutionError;
use sheaf_job_spec::{Job, PredictSection};
use sheaf_model_registry::job_result::{JobResult, NullableField, SCORED_ROWS};
use sheaf_model_registry::models::ModelId;
use sheaf_model_registry::observation::MonitoringObservation;
use sheaf_model_score::drift_monitor::{self, DriftMonitor};

use super::checks::enforce_error_limits;
use super::forecast_series::check_series;
use super::write_output::{self, OutputDestination, OutputSource, WrittenOutput};
use super::write_section::record_read_files;
use super::{DatasetRole, DriverOutput, JobDriver, monitor, phases, timing_report};
use crate::jobs::validate::load_artifact;

/// Runs all phases of a prediction request.
pub async fn run(driver: &mut JobDriver, request: &PredictRequest) -> Result<DriverOutput, ExecutionError> {
    let (written, observation) = score(driver, request).await?;
    let mut result = JobResult {
        job: NullableField::Present(driver.job.0.clone()),
        phases: Some(timing_report::list_phases(&driver.phase_seconds)),
        work: Some(timing_report::summarize_timings(&driver.timings)),
        query_stages: driver.context.feeds.timelines.list_query_stages(&driver.job),
        extracts: driver.extracts.clone(),
        warnings: Some(driver.warnings.clone()),
        table_versions: request.job.list_table_versions(),
        ..request.to_result(written.rows, written.path)
    };
    let violation = drift_monitor::report_observation(&driver.context.registry, observation, &mut result).await?;
    Ok(DriverOutput { result, violation })
}

/// Scores the rows of a job's `predict` section and updates the job result.
///
/// Returns a message if the rows violate a threshold in `monitor`.
pub async fn run_section(
    driver: &mut JobDriver,
    job: &Job,
    section: &PredictSection,
    model: ModelId,
    result: &mut JobResult,
) -> Result<Option<String>, ExecutionError> {
    // `score` verifies its plan against `data_fingerprint`, so switch to the fingerprint of the rows to score.
    let scoring_fingerprint = driver.scoring_fingerprint.clone();
    driver.data_fingerprint = scoring_fingerprint
        .ok_or_else(|| ExecutionError::internal("the rows to be scored were not planned when the job was accepted"))?;
    driver.dataset_role = DatasetRole::Prediction;
    let (written, observation) = score(driver, &predict_request_for_section(job, section, model)?).await?;
    result.outputs.get_or_insert_default().push(written.path);
    result.rows.get_or_insert_default().insert(SCORED_ROWS.to_owned(), written.rows);
    result.phases = Some(timing_report::list_phases(&driver.phase_seconds));
    result.query_stages = driver.context.feeds.timelines.list_query_stages(&driver.job);
    result.work = Some(timing_report::summarize_timings(&driver.timings));
    result.warnings = Some(driver.warnings.clone());
    drift_monitor::report_observation(&driver.context.registry, observation, result).await
}

/// Scores the rows and writes the predictions. Also returns the drift observation if the rows are monitored.
async fn score(
    driver: &mut JobDriver,
    request: &PredictRequest,
) -> Result<(WrittenOutput, Option<MonitoringObservation>), ExecutionError> {
    let dataset_plan = phases::plan_and_verify(driver, &request.job).await?;
    Box::pin(check_series(driver, &request.job)).await?;
    let dataset = phases::prepare_allowing_empty(driver, &request.job, &dataset_plan).await?;
    Box::pin(enforce_error_limits(driver, &request.job, &dataset_plan)).await?;
    // A job that scores only new rows, or one partition, may find none.
    let may_be_empty = driver.dataset_role == DatasetRole::Prediction && !request.options.replaces_all(request.mode);
    if dataset.rows() > 0 || !may_be_empty {
        dataset.check_rows()?;
    }
    let artifact = load_artifact(&driver.context, request).await?;
    let drift_monitor = DriftMonitor::for_request(&driver.context.registry, request, &artifact).await?;
    let output_rows = sheaf_model_score::scored_output(artifact, request, drift_monitor.as_ref(), &dataset_plan.schema);
    let target = request.output_target(String::new());
    let mut destination = OutputDestination {
        detail: &request.reference,
        ..OutputDestination::new(driver, &request.job, Some(&dataset_plan), target, "score")
    };
    Box::pin(record_read_files(driver, &request.job, &dataset_plan, &mut destination.target)).await?;
    let mut written = write_output::write(driver, OutputSource::Shards(&dataset, output_rows.clone()), &destination).await?;
    let Some(drift_monitor) = drift_monitor.filter(|_| written.rows > 0) else { return Ok((written, None)) };
    let observation =
        monitor::observe(driver, &drift_monitor, (&dataset, output_rows), written.drift_counts.take(), "predict").await?;
    Ok((written, Some(observation)))
}
