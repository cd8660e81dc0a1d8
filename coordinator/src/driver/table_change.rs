//! The phases of `MERGE`, `UPDATE`, `DELETE` and `OPTIMIZE`, whose queries [`sheaf_data_features::table_change`] derives.
//!
//! The result of each query is journaled. Everything else follows from those and from the pinned version of the table, so
//! a new leader derives the same commit.

use sheaf_data_features::table_change::{AffectedFiles, ChangePlanner};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_model_registry::job_result::{JobResult, ResultState};
use sheaf_sql_spec::table_change::ChangeOperation;

use super::job_report::JobReportBuilder;
use super::write_output::describe_writer;
use super::{DatasetRole, DriverOutput, JobDriver, phases, user_code, write_section};

/// Runs all phases of a job that changes a table.
pub async fn run(driver: &mut JobDriver, job: &Job) -> Result<DriverOutput, ExecutionError> {
    let mut planner = ChangePlanner::open(job, &driver.context.execution, driver.now_ns).await?;
    let validated = phases::plan_and_verify(driver, &planner.rewrite_job(&AffectedFiles::default())).await?;
    Box::pin(user_code::describe_environment(driver, job)).await?;

    if let Some(source_job) = planner.source_job.take() {
        let plan = planner.plan(&source_job).await?;
        // Without a query, the source only filters and projects Parquet files.
        if plan.with_all_tables().distributed_query.is_some() {
            let rows = Box::pin(prepare_as(driver, DatasetRole::MergeSource, &source_job, plan.with_all_tables())).await?;
            planner.use_source(&rows);
        }
    }
    if let Some(range_job) = planner.key_range_job(&validated) {
        let plan = planner.plan(&range_job).await?;
        let ranges = Box::pin(prepare_as(driver, DatasetRole::KeyRanges, &range_job, &plan)).await?;
        let skipped = Box::pin(planner.exclude_files(ranges)).await?;
        driver.log(None, format!("the keys of the source exclude {skipped} files"));
    }
    let files = if planner.operation() == ChangeOperation::Optimize {
        let mut files = planner.plan_compaction().await?;
        if let Some(sample_job) = planner.sample_job(&files).await? {
            let plan = planner.plan(&sample_job).await?;
            let sample = Box::pin(prepare_as(driver, DatasetRole::KeyRanges, &sample_job, &plan)).await?;
            Box::pin(planner.use_sample(&mut files, sample)).await?;
        }
        files
    } else {
        let search_job = planner.search_job();
        let search = planner.plan(&search_job).await?;
        let result = Box::pin(prepare_as(driver, DatasetRole::AffectedFiles, &search_job, &search)).await?;
        planner.read_affected_files(&search, result).await?
    };
    driver.log(None, format!("{} changes {} files", planner.operation().name(), files.changed.len()));

    let rewrite_job = planner.rewrite_job(&files);
    let plan = planner.plan(&rewrite_job).await?;
    if !planner.has_same_inputs(&validated, &plan) {
        return Err(phases::input_changed_error());
    }
    let mut destination = write_section::describe_prepared_output(driver, job, None)
        .ok_or_else(|| ExecutionError::internal("the job that changes a table has no output"))?;
    let property = planner.describe_property();
    destination.target.options.properties.extend(property.clone());
    Box::pin(write_section::record_local_times(driver, &plan, &mut destination.target)).await?;
    let rows = Box::pin(write_section::prepare_output(driver, &rewrite_job, &plan, &destination)).await?;

    let mut report = JobReportBuilder { rows: rows.rows(), is_write_only: true, ..JobReportBuilder::new(&validated.dataset) };
    let has_effect = rows.rows() > 0 || !files.changed.is_empty() || property.is_some();
    let scope = Box::pin(planner.describe_commit(files, rows.rows(), destination.target.run())).await?;
    destination.target = describe_writer(driver, job).attach_scope(destination.target, scope);
    if has_effect {
        report.outputs.push(Box::pin(write_section::write_rows(driver, &plan, rows, &destination)).await?.path);
    }
    let changes = destination.target.scope.rewrite.map(|rewrite| rewrite.counts);
    Ok(DriverOutput {
        result: JobResult { changes, ..report.build_result(driver, job, ResultState::Succeeded) },
        violation: None,
    })
}

async fn prepare_as(driver: &mut JobDriver, role: DatasetRole, job: &Job, plan: &DatasetPlan) -> Result<Dataset, ExecutionError> {
    driver.dataset_role = role;
    let rows = phases::prepare_allowing_empty(driver, job, plan).await?;
    driver.dataset_role = DatasetRole::Job;
    Ok(rows)
}
