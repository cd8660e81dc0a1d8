//! Intermediate outputs requested by a job's `write` section: the prepared rows and the feature matrix.

use sheaf_cluster_requests::job_request::{output_owner, section_target};
use sheaf_data_features::pipeline::{FeaturePipeline, PipelineFitter};
use sheaf_data_features::plan::write_scope;
use sheaf_data_features::score::matrix::FeatureMatrixSpec;
use sheaf_data_features::score::output_rows::OutputRows;
use sheaf_data_features::split::SplitRule;
use sheaf_data_formats::lake::delta::local_times;
use sheaf_data_formats::types;
use sheaf_data_output::{OutputTarget, StagedCommit};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::{ErrorCode, ExecutionError, JobError, NO_ROWS};
use sheaf_job_spec::Job;
use sheaf_model_registry::job_result::{JobResult, ResultState};
use sheaf_sql_distributed::PreparedRows;
use sheaf_table_spec::WriteMode;

use super::write_output::{self, OutputDestination, OutputSource, WrittenOutput};
use super::{JobDriver, phases};
use crate::driver::job_report::JobReportBuilder;

/// Writes the prepared rows, if the job asks for them.
pub async fn write_prepared(
    driver: &mut JobDriver,
    job: &Job,
    plan: &DatasetPlan,
    dataset: &Dataset,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    let Some(mut destination) = describe_prepared_output(driver, job, Some(plan)) else { return Ok(()) };
    Box::pin(record_read_files(driver, job, plan, &mut destination.target)).await?;
    Box::pin(record_local_times(driver, plan, &mut destination.target)).await?;
    let source = OutputSource::Shards(dataset, OutputRows::Prepared);
    report.outputs.push(write_output::write(driver, source, &destination).await?.path);
    Ok(())
}

/// Prepares and writes the rows of a job that does nothing else with them, and so needs no shards. Returns `None` for
/// any other job.
pub async fn run_write_only(
    driver: &mut JobDriver,
    job: &Job,
    plan: &DatasetPlan,
) -> Result<Option<JobReportBuilder>, ExecutionError> {
    let Some(mut destination) = describe_prepared_output(driver, job, Some(plan)).filter(|_| job.only_writes()) else {
        return Ok(None);
    };
    Box::pin(record_read_files(driver, job, plan, &mut destination.target)).await?;
    Box::pin(record_local_times(driver, plan, &mut destination.target)).await?;
    let prepared = prepare_output(driver, job, plan, &destination).await?;
    match &prepared {
        _ if prepared.rows() == 0 && job.may_write_nothing() => {}
        PreparedRows::Shards(dataset) => dataset.check_rows()?,
        PreparedRows::Encoded(output) if output.rows() == 0 => {
            let hint = "check the filters and joins of the query, or set `write.mode` to accept an empty result";
            return Err(JobError::at("prepare", NO_ROWS).with_code(ErrorCode::NoRows).hint(hint).into());
        }
        PreparedRows::Encoded(_) => {}
    }
    let written = write_rows(driver, plan, prepared, &destination).await?;

    let report = JobReportBuilder::new(&plan.dataset);
    Ok(Some(JobReportBuilder { rows: written.rows, is_write_only: true, outputs: vec![written.path], ..report }))
}

/// Records the files of a directory that a job reads and overwrites, so that its commit detects other writers.
pub(super) async fn record_read_files(
    driver: &JobDriver,
    job: &Job,
    plan: &DatasetPlan,
    target: &mut OutputTarget,
) -> Result<(), ExecutionError> {
    if target.mode == WriteMode::Append {
        return Ok(());
    }
    if target.options.spark.is_some_and(|spark| spark.must_be_new)
        || write_output::find_catalog_write(driver, &target.location)?.is_some_and(|(entry, _)| entry.was_read_empty(job))
    {
        target.scope.read_files = Some(Default::default());
        return Ok(());
    }
    write_scope::record_read_files(&driver.context.execution, job, plan, target).await
}

/// Tells a write that may define the columns of a Delta table which of them have no time zone, and warns if they get one.
pub(super) async fn record_local_times(
    driver: &mut JobDriver,
    plan: &DatasetPlan,
    target: &mut OutputTarget,
) -> Result<(), ExecutionError> {
    if plan.local_times.types.is_empty() || !(target.options.keeps_local_times || target.options.schema_mode.is_some()) {
        return Ok(());
    }
    target.options.local_times.clone_from(&plan.local_times.types);
    target.options.keeps_local_times &= plan.local_times.are_certain;

    let layout = target.plan_layout(&driver.context.execution.stores, plan.dataset.schema()).await?;
    if let Some(warning) = layout.and_then(|layout| local_times::describe_loss(layout.as_delta()?, &target.options)) {
        driver.warn(warning);
    }
    Ok(())
}

/// Runs the phase `prepare` for rows that are only written.
pub(super) async fn prepare_output(
    driver: &mut JobDriver,
    job: &Job,
    plan: &DatasetPlan,
    destination: &OutputDestination<'_>,
) -> Result<PreparedRows, ExecutionError> {
    Ok(match driver.enter_phase::<PreparedRows>("prepare", "").await? {
        Some(PreparedRows::Shards(dataset)) => PreparedRows::Shards(Box::new(phases::relocate(driver, *dataset).await?)),
        Some(encoded) => encoded,
        None => {
            let target = destination.plan_fragments(driver, plan.dataset.schema()).await?;
            let prepared = Box::pin(phases::compute_rows(driver, job, plan, Some(&target))).await?;
            driver.finish_phase(&prepared).await?;
            prepared
        }
    })
}

/// Writes the result of [`prepare_output`].
pub(super) async fn write_rows(
    driver: &mut JobDriver,
    plan: &DatasetPlan,
    rows: PreparedRows,
    destination: &OutputDestination<'_>,
) -> Result<WrittenOutput, ExecutionError> {
    let source = match rows {
        PreparedRows::Shards(ref dataset) => OutputSource::Shards(dataset, OutputRows::Prepared),
        PreparedRows::Encoded(output) => OutputSource::Encoded(plan.dataset.schema(), output),
    };
    write_output::write(driver, source, destination).await
}

/// Ends a job that cannot be planned again, if a previous leader has decided its commit. The inputs may have changed since,
/// also through that commit. Returns `None` if the rows are not published.
pub(super) async fn complete_decided_write(driver: &JobDriver, job: &Job) -> Result<Option<JobResult>, ExecutionError> {
    // Once this leader has entered the decided phase, the error is that of the commit itself.
    let decision =
        driver.commit_decision.as_ref().filter(|decision| decision.phase > driver.phase_number || driver.open_phase.is_none());
    let Some(document) = decision.and_then(|decision| decision.document.as_ref()) else { return Ok(None) };
    let Some(OutputDestination { target, .. }) = describe_prepared_output(driver, job, None) else { return Ok(None) };
    let commit: StagedCommit = driver.context.documents.get_record(document).await?;
    let rows = commit.files.iter().map(|file| file.rows).sum();

    let target = write_output::describe_writer(driver, job).attach_scope(target, commit.scope.clone());
    let Some(path) = target.resume_commit(&driver.context.execution.stores, commit, driver.context.epoch).await? else {
        return Ok(None);
    };
    Box::pin(write_output::write_receipts(driver, &target)).await?;
    if let Some((entry, warehouse)) = write_output::find_catalog_write(driver, &target.location)? {
        let warnings = entry.finish_commit(&warehouse, &types::schema(&target.scope.columns)).await?;
        warnings.into_iter().for_each(|warning| driver.log(None, warning));
    }

    let data_fingerprint = driver.data_fingerprint.clone();
    let report = JobReportBuilder { data_fingerprint, rows, is_write_only: true, outputs: vec![path], ..Default::default() };
    let changes = target.scope.rewrite.map(|rewrite| rewrite.counts);
    Ok(Some(JobResult { changes, ..report.build_result(driver, job, ResultState::Succeeded) }))
}

pub(super) fn describe_prepared_output<'a>(
    driver: &JobDriver,
    job: &'a Job,
    plan: Option<&DatasetPlan>,
) -> Option<OutputDestination<'a>> {
    let mut destination = OutputDestination::new(driver, job, plan, section_target(job, "prepared")?, "write prepared");
    if job.changes_table() {
        // The copied rows may be those of other writers, so no job's `write` section owns the new files.
        destination.target.writer = output_owner(job, "statement");
    }
    let is_table = driver.table_outputs.iter().any(|table| table.location == destination.target.location);
    destination.keeps_float_bits = is_table || job.changes_table() || job.write.options.spark.is_some();
    Some(OutputDestination { text: job.write.text.as_ref(), ..destination })
}

/// Writes the feature matrix, if the job asks for it.
pub async fn write_features(
    driver: &mut JobDriver,
    job: &Job,
    pipeline: &FeaturePipeline,
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    let Some(target) = section_target(job, "features") else { return Ok(()) };
    let omitted_columns = if driver.warm_start_model.is_some() { Vec::new() } else { unencoded_columns(job, dataset_plan)? };
    for column in omitted_columns {
        driver.warn(format!(
            "write.features: column `{column}` is omitted because it is not numeric and no feature step encodes it"
        ));
    }
    let matrix = feature_matrix(job, pipeline, dataset);
    let mut destination = OutputDestination::new(driver, job, Some(dataset_plan), target, "write features");
    Box::pin(record_read_files(driver, job, dataset_plan, &mut destination.target)).await?;
    let source = OutputSource::Shards(dataset, OutputRows::Features(Box::new(matrix)));
    report.outputs.push(write_output::write(driver, source, &destination).await?.path);
    Ok(())
}

/// Returns the feature columns that are missing from the matrix because nothing encodes them. An existing model has
/// none.
fn unencoded_columns(job: &Job, dataset_plan: &DatasetPlan) -> Result<Vec<String>, ExecutionError> {
    match job.model {
        None => Ok(PipelineFitter::new(job, &dataset_plan.schema).map_err(ExecutionError::job)?.unencoded_columns()),
        Some(_) => Ok(Vec::new()),
    }
}

/// Describes the feature matrix. The key, target, weight and offset columns are included if the dataset has them.
fn feature_matrix(job: &Job, pipeline: &FeaturePipeline, dataset: &Dataset) -> FeatureMatrixSpec {
    let columns = &job.columns;
    let role_columns = [&columns.target, &columns.event, &columns.weight, &columns.offset].into_iter().flatten();
    let exists = |name: &&String| dataset.columns.iter().any(|column| column.name == **name);
    let passthrough_columns = columns.key.iter().chain(role_columns).filter(exists).cloned().collect();
    let split = job.split.as_ref().map(|_| SplitRule::for_job(job));
    FeatureMatrixSpec { pipeline: pipeline.clone(), passthrough_columns, split }
}
