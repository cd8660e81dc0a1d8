//! Intermediate outputs requested by a job's `write` section: the prepared rows and the feature matrix.

use sheaf_dataflow::matrix::FeatureMatrixSpec;
use sheaf_dataflow::output_rows::OutputRows;
use sheaf_dataflow::pipeline::{FeaturePipeline, PipelineFitter};
use sheaf_dataflow::split::SplitRule;
use sheaf_dataset::Dataset;
use sheaf_dataset::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job::Job;
use sheaf_requests::job_request::output_owner;

use super::JobDriver;
use super::write_output::{self, OutputDestination};
use crate::driver::job_report::JobReportBuilder;

/// Writes the prepared rows, if the job asks for them.
pub async fn write_prepared(
    driver: &mut JobDriver,
    job: &Job,
    dataset: &Dataset,
    report: &mut JobReportBuilder,
) -> Result<(), ExecutionError> {
    let Some(location) = &job.write.prepared else { return Ok(()) };
    let destination = OutputDestination {
        to: location,
        mode: job.write.mode,
        format: job.write.format,
        partition_by: &job.write.partition_by,
        writer: output_owner(job, "prepared"),
        phase: "write prepared",
        detail: "",
    };
    let rows = job.write.text.clone().map_or(OutputRows::Prepared, OutputRows::Text);
    report.outputs.push(write_output::write(driver, dataset, rows, &destination).await?.path);
    Ok(())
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
        writer: output_owner(job, "features"),
        phase: "write features",
        detail: "",
    };
    report.outputs.push(write_output::write(driver, dataset, OutputRows::Features(Box::new(matrix)), &destination).await?.path);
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
