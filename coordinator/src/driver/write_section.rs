//! Intermediate outputs requested by a job's `write` section: the prepared rows and the feature matrix.

use sheaf_dataflow::matrix::FeatureMatrixSpec;
use sheaf_dataflow::output_rows::OutputRows;
use sheaf_dataflow::pipeline::{FeaturePipeline, PipelineFitter};
use sheaf_dataflow::split::SplitRule;
use sheaf_dataset::Dataset;
use sheaf_dataset::descriptor::NO_ROWS;
use sheaf_dataset::plan::DatasetPlan;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job::Job;
use sheaf_query::PreparedRows;
use sheaf_requests::job_request::output_owner;

use super::write_output::{self, OutputDestination, OutputSource};
use super::{JobDriver, phases};
use crate::driver::job_report::JobReportBuilder;

/// Writes the prepared rows, if the job asks for them.
pub async fn write_prepared(
    driver: &mut JobDriver,
    job: &Job,
    dataset: &Dataset,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    let Some(destination) = describe_prepared_output(job) else { return Ok(()) };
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
    let reads_rows = job.train.is_some()
        || job.write.features.is_some()
        || job.all_steps().next().is_some()
        || !job.checks.is_empty()
        || job.forecast.is_some()
        || job.columns.query.is_some();
    let Some(destination) = describe_prepared_output(job).filter(|_| !reads_rows) else { return Ok(None) };

    let schema = plan.dataset.schema();
    let prepared = match driver.enter_phase::<PreparedRows>("prepare", "").await? {
        Some(PreparedRows::Shards(dataset)) => PreparedRows::Shards(Box::new(phases::relocate(driver, *dataset).await?)),
        Some(encoded) => encoded,
        None => {
            let target = destination.plan_fragments(driver, schema.clone()).await?;
            let prepared = Box::pin(phases::compute_rows(driver, job, plan, Some(&target))).await?;
            driver.finish_phase(&prepared).await?;
            prepared
        }
    };
    let written = match prepared {
        PreparedRows::Shards(dataset) => {
            dataset.check_rows()?;
            write_output::write(driver, OutputSource::Shards(&dataset, OutputRows::Prepared), &destination).await?
        }
        PreparedRows::Encoded(output) if output.rows() == 0 => {
            return Err(JobError::at("prepare", NO_ROWS).hint("check the filters and joins of the query").into());
        }
        PreparedRows::Encoded(output) => write_output::write(driver, OutputSource::Encoded(schema, output), &destination).await?,
    };

    let report = JobReportBuilder::new(&plan.dataset);
    Ok(Some(JobReportBuilder { rows: written.rows, is_write_only: true, outputs: vec![written.path], ..report }))
}

fn describe_prepared_output(job: &Job) -> Option<OutputDestination<'_>> {
    let location = job.write.prepared.as_ref()?;
    Some(OutputDestination {
        to: location,
        mode: job.write.mode,
        format: job.write.format,
        partition_by: &job.write.partition_by,
        text: job.write.text.as_ref(),
        writer: output_owner(job, "prepared"),
        phase: "write prepared",
        detail: "",
    })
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
    let Some(location) = &job.write.features else { return Ok(()) };
    let omitted_columns = if driver.warm_start_model.is_some() { Vec::new() } else { unencoded_columns(job, dataset_plan)? };
    for column in omitted_columns {
        driver.warn(format!(
            "write.features: column `{column}` is omitted because it is not numeric and no feature step encodes it"
        ));
    }
    let matrix = feature_matrix(job, pipeline, dataset);
    let destination = OutputDestination {
        to: location,
        mode: job.write.mode,
        format: job.write.format,
        partition_by: &[],
        text: None,
        writer: output_owner(job, "features"),
        phase: "write features",
        detail: "",
    };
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
