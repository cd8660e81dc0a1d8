//! Writes the rows of a dataset, its feature matrix or its predictions to a local directory or an object store.
//!
//! Each task writes a contiguous range of shards to one Parquet file, in the order of the prepared rows. The output is
//! committed exactly once, even across failures.

use std::sync::Arc;

use arrow_schema::SchemaRef;
use serde::{Deserialize, Serialize};
use sheaf_cluster::stage::StagePlan;
use sheaf_dataflow::microseconds;
use sheaf_dataflow::output_rows::OutputRows;
use sheaf_dataflow::reader::ShardReader;
use sheaf_dataflow::stage_spec::{StageSpecification, decode_outputs};
use sheaf_dataset::Dataset;
use sheaf_errors::ExecutionError;
use sheaf_output as output;
use sheaf_statistics::drift::DriftCounts;
use sheaf_table_spec::{TableFormat, WriteMode};

use super::{JobDriver, phases};
use crate::aggregator_handle::StageOutput;
use crate::event_loop::FinishedStage;
use crate::{crash, dead_jobs};

/// The destination of an output.
pub struct OutputDestination<'a> {
    /// The location of the directory.
    pub to: &'a str,
    /// The write mode, which determines what happens to existing rows.
    pub mode: WriteMode,
    /// The format to use if the directory does not exist yet.
    pub format: Option<TableFormat>,
    /// The columns by which the files are partitioned.
    pub partition_by: &'a [String],
    /// The identity of the writer, which determines whether it may replace an existing output.
    pub writer: String,
    /// The name of the phase that writes the output.
    pub phase: &'a str,
    /// The detail shown next to the phase name.
    pub detail: &'a str,
}

/// A committed output.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WrittenOutput {
    /// The location of the output.
    pub path: String,
    /// The number of rows written.
    pub rows: u64,
    /// The monitoring counts, if the rows are monitored and this leader wrote them.
    #[serde(skip)]
    pub drift_counts: Option<DriftCounts>,
}

/// Writes an output as a separate phase.
pub async fn write(
    driver: &mut JobDriver,
    dataset: &Dataset,
    row_count: OutputRows,
    destination_spec: &OutputDestination<'_>,
) -> Result<WrittenOutput, ExecutionError> {
    let describe = |written: &WrittenOutput| format!("{} rows to {}", written.rows, written.path);
    if let Some(written) = driver.enter_phase(destination_spec.phase, destination_spec.detail).await? {
        driver.effects.record_published(describe(&written));
        return Ok(written);
    }
    let stores = driver.context.execution.stores.clone();
    let destination = output::OutputTarget {
        location: destination_spec.to.to_owned(),
        mode: destination_spec.mode,
        format: destination_spec.format,
        partition_by: destination_spec.partition_by.to_vec(),
        writer: destination_spec.writer.clone(),
        token: driver.job.0.clone(),
        first_job: driver.first_job.clone(),
    };
    let committed = match driver.decided_document() {
        Some(document) => {
            let commit: output::StagedCommit = driver.context.documents.get_record(document).await?;
            destination.resume_commit(&stores, commit, driver.context.epoch).await?
        }
        // The log has no decision if it was restored, or if the job that this one retries made the commit.
        None if driver.may_be_repeated => destination.find_committed(&stores).await?,
        None => None,
    };
    let written = match committed {
        Some(path) => {
            driver.log(None, format!("this run has committed its rows to {path}, so they are not written again"));
            WrittenOutput { path, rows: dataset.rows(), drift_counts: None }
        }
        None => write_and_commit(driver, dataset, row_count, &destination).await?,
    };
    driver.effects.record_published(describe(&written));
    crash::crash_point("after-output");
    driver.finish_phase(&written).await?;
    Ok(written)
}

/// Has the workers write the files to a staging directory, verifies the row count, logs the decision, and commits the
/// output.
async fn write_and_commit(
    driver: &mut JobDriver,
    dataset: &Dataset,
    rows: OutputRows,
    destination: &output::OutputTarget,
) -> Result<WrittenOutput, ExecutionError> {
    let (rows, schema) = choose_timestamp_unit(driver, dataset, rows).await?;
    let (stores, attempt) = (&driver.context.execution.stores, driver.context.epoch);
    dead_jobs::record_output(&driver.context, driver.phase_number, destination).await?;
    let mut output = match driver.context.is_durable {
        true => destination.open_attempt(stores, attempt).await?,
        // No other leader can resume this job, so its files need not survive an interruption.
        false => destination.open(stores).await?,
    };
    output.warnings.iter().for_each(|warning| driver.warn(warning));
    // A Delta Lake table requires its own file layout.
    let layout = match output.plan_layout(schema).await {
        Ok(layout) => layout,
        Err(error) => {
            output.discard().await;
            return Err(error);
        }
    };
    let rows = match layout.clone() {
        Some(layout) => OutputRows::Delta { rows: Box::new(rows), layout: Box::new(layout) },
        None if destination.partition_by.is_empty() => rows,
        None => OutputRows::Partitioned(Box::new(rows), destination.partition_by.clone()),
    };
    // There is one task per output file. `chunks` holds the boundaries of the files, so it has one more entry.
    let chunks = file_boundaries(dataset.boundaries(), dataset.shard_count());
    // Each attempt of a task reports its own uploads.
    let plan = StagePlan { is_deterministic: output.upload_prefix().is_none(), ..StagePlan::tasks(chunks.len() as u32 - 1) };
    let spec = StageSpecification::Write {
        dataset: dataset.clone(),
        rows,
        chunk_bounds: chunks,
        output_dir: Some(output.staging_directory()),
        upload_prefix: output.upload_prefix(),
        blobs: None,
    };
    driver.effects.replace_staged(Some(output));
    let finished_stage = driver.run_next_stage(plan, spec, /* use_checkpoints */ false).await?;
    let files: Vec<_> = phases::task_outputs::<Vec<output::StagedFile>>(&finished_stage)?.into_iter().flatten().collect();
    let rows: u64 = files.iter().map(|file| file.rows).sum();
    if rows != dataset.rows() {
        return Err(ExecutionError::internal(format!("{rows} rows were written, but {} were prepared", dataset.rows())));
    }
    let commit = output::StagedCommit { attempt, files, layout };
    let document = driver.context.documents.put_record(&commit).await?;
    // If the term ends here, the decision may be logged nevertheless. The supervisor then leaves the files alone.
    driver.decide_commit(Some(document)).await?;
    let output = driver
        .effects
        .replace_staged(None)
        .ok_or_else(|| ExecutionError::internal("the output was discarded before its commit"))?;
    Ok(WrittenOutput {
        path: output.commit(commit.files).await?,
        rows,
        drift_counts: extract_monitoring_counts(&finished_stage)?,
    })
}

/// Scores the rows to collect monitoring counts, without writing anything.
pub async fn collect_monitoring_counts(
    driver: &mut JobDriver,
    dataset: &Dataset,
    rows: OutputRows,
) -> Result<DriftCounts, ExecutionError> {
    let chunks = file_boundaries(dataset.boundaries(), dataset.shard_count());
    let plan = StagePlan::tasks(chunks.len() as u32 - 1);
    let finished_stage = driver
        .run_next_stage(
            plan,
            StageSpecification::Write {
                dataset: dataset.clone(),
                rows,
                chunk_bounds: chunks,
                output_dir: None,
                upload_prefix: None,
                blobs: None,
            },
            /* use_checkpoints */ false,
        )
        .await?;
    extract_monitoring_counts(&finished_stage)?
        .ok_or_else(|| ExecutionError::internal("no monitoring counts were collected for the monitored rows"))
}

fn extract_monitoring_counts(finished_stage: &FinishedStage) -> Result<Option<DriftCounts>, ExecutionError> {
    let StageOutput::Outputs(bytes) = &finished_stage.output else { return Ok(None) };
    Ok(decode_outputs(bytes)?.into_iter().find_map(|output| output.drift_counts))
}

/// Chooses the timestamp unit of the output, and returns the rows to write with their schema.
///
/// Timestamps are converted to microseconds if a pass over the data shows that this loses no precision.
async fn choose_timestamp_unit(
    driver: &mut JobDriver,
    dataset: &Dataset,
    rows: OutputRows,
) -> Result<(OutputRows, SchemaRef), ExecutionError> {
    let stores = &driver.context.execution.stores;
    let input_schema = ShardReader::open(Arc::new(dataset.clone()), stores.clone(), rows.inputs()).await?.schema();
    let output_schema = rows
        .compile(SchemaRef::clone(&input_schema), &driver.context.execution.create_session(dataset.now_ns.unwrap_or_default()))?
        .schema();
    let (columns, chunks) = (
        microseconds::columns_to_check(&input_schema, &output_schema),
        file_boundaries(dataset.boundaries(), dataset.shard_count()),
    );
    if columns.is_empty() {
        return Ok((rows, output_schema));
    }
    let plan = StagePlan::tasks(chunks.len() as u32 - 1);
    let finished_stage = driver
        .run_next_stage(
            plan,
            StageSpecification::CheckTimestamps { dataset: dataset.clone(), columns, chunk_bounds: chunks },
            /* use_checkpoints */ false,
        )
        .await?;
    // A task returns `false` if converting its timestamps to microseconds would lose precision.
    Ok(match phases::task_outputs::<bool>(&finished_stage)?.contains(&false) {
        true => (rows, output_schema),
        false => (OutputRows::InMicroseconds(Box::new(rows)), microseconds::convert_schema(&output_schema)),
    })
}

/// Returns the first shard of each output file, followed by the number of shards. There is one file per load unit (a
/// Parquet row group of the input) that starts a shard.
pub fn file_boundaries(mut boundaries: Vec<u32>, shards: u32) -> Vec<u32> {
    if boundaries.first() != Some(&0) {
        boundaries.insert(0, 0);
    }
    boundaries.retain(|b| *b < shards);
    boundaries.push(shards);
    boundaries
}
