//! Writes the rows of a dataset, its feature matrix or its predictions to a local directory or an object store.
//!
//! One stage encodes ranges of shards as [fragments](sheaf_data_output::files), unless the job's query has done so, and another
//! assembles the files. The output is committed exactly once, even across failures.

use std::sync::Arc;

use arrow_schema::SchemaRef;
use serde::{Deserialize, Serialize};
use sheaf_cluster_scheduler::stage::StagePlan;
use sheaf_data_features::plan::write_scope::WritingJob;
use sheaf_data_features::reader::ShardReader;
use sheaf_data_features::score::output_rows::OutputRows;
use sheaf_data_features::stage_spec::{StageSpecification, decode_outputs};
use sheaf_data_formats::lake::table_layout::TableLayout;
use sheaf_data_output as output;
use sheaf_data_output::files::{
    EncodedOutput, FileAssembler, FileLayout, FragmentTarget, FragmentWriter, StagingLocation, copies_timestamps,
};
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::stores::is_remote;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::Job;
use sheaf_learn_statistics::drift::DriftCounts;
use sheaf_model_score::chunk::ChunkOutput;
use sheaf_sql_planner::constraints::SqlConstraintEvaluator;
use sheaf_table_spec::table_version::TableVersion;
use sheaf_table_spec::{TextOutput, WriteMode};

use super::repetition::find_newer_version;
use super::{JobDriver, phases};
use crate::catalog::columns::list_columns;
use crate::catalog::outputs::CatalogWrite;
use crate::catalog::warehouse::Warehouse;
use crate::crash;
use crate::event_loop::FinishedStage;
use crate::jobs::dead_jobs;
use crate::stages::aggregator_handle::StageOutput;

/// The number of shards that a task copies to an output, if that leaves [`MIN_CHUNKS`] tasks.
const CHUNK_SHARDS: u32 = 8;
const MIN_CHUNKS: u32 = 8;

/// The rows of an output.
pub enum OutputSource<'a> {
    /// The rows are computed from the shards of a dataset.
    Shards(&'a Dataset, OutputRows),
    /// The job's query has encoded rows of this schema.
    Encoded(SchemaRef, Box<EncodedOutput>),
}

impl OutputSource<'_> {
    fn rows(&self) -> u64 {
        match self {
            Self::Shards(dataset, _) => dataset.rows(),
            Self::Encoded(_, output) => output.rows(),
        }
    }
}

/// The destination of an output.
pub struct OutputDestination<'a> {
    /// The location, the mode and the owner.
    pub target: output::OutputTarget,
    /// The format of text files, if the files are not Parquet.
    pub text: Option<&'a TextOutput>,
    /// Whether the rows go to a table or a directory of PySpark, so that their floats must not be canonicalized.
    pub keeps_float_bits: bool,
    /// The name of the phase that writes the output.
    pub phase: &'a str,
    /// The detail shown next to the phase name.
    pub detail: &'a str,
}

impl<'a> OutputDestination<'a> {
    /// Returns the destination of the driver's run, for Parquet files with the rows that `plan` reads.
    pub fn new(driver: &JobDriver, job: &Job, plan: Option<&DatasetPlan>, target: output::OutputTarget, phase: &'a str) -> Self {
        let target = output::OutputTarget {
            token: driver.job.0.clone(),
            first_job: driver.first_job.clone(),
            temporary_directory: driver.temporary_directory(),
            workers: driver.context.execution.inference().workers.cloned(),
            ..target
        };
        let target = describe_writer(driver, job).add_scope(target, plan);
        Self { target, text: None, keeps_float_bits: false, phase, detail: "" }
    }

    fn to_fragment_target(&self, driver: &JobDriver, table: Option<TableLayout>, narrows_timestamps: bool) -> FragmentTarget {
        let layout = FileLayout {
            partition_by: self.target.partition_by.clone(),
            text: self.text.cloned(),
            table,
            repetition: driver.repetition.number,
            file_types: self.target.options.file_types.clone(),
            narrows_timestamps: narrows_timestamps && self.target.options.file_types.is_empty(),
            keeps_float_bits: self.keeps_float_bits,
            files: self.target.options.files.clone().unwrap_or_default(),
            is_single_file: self.target.options.spark.is_some_and(|spark| spark.is_single_file),
        };
        FragmentTarget { directory: driver.fragment_directory(), layout, is_on_own_disk: false }
    }

    /// Returns the target to which a query writes its rows for this destination.
    pub(super) async fn plan_fragments(&self, driver: &JobDriver, schema: SchemaRef) -> Result<FragmentTarget, ExecutionError> {
        Box::pin(self.target.create_table(&driver.context.execution.stores, &schema)).await?;
        let table = self.target.plan_layout(&driver.context.execution.stores, schema).await?;
        Ok(self.to_fragment_target(driver, table, /* narrows_timestamps */ true))
    }
}

pub(super) fn describe_writer<'a>(driver: &'a JobDriver, job: &'a Job) -> WritingJob<'a> {
    WritingJob { job, stores: &driver.context.execution.stores, now_ns: driver.now_ns }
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

impl WrittenOutput {
    fn describe(&self) -> String {
        format!("{} rows to {}", self.rows, self.path)
    }
}

/// The journaled result of a phase that writes an output.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum WriteOutcome {
    Written(WrittenOutput),
    /// Nothing was committed, and the job starts again.
    Conflict {
        error: ExecutionError,
        newer_version: TableVersion,
    },
}

/// Returns the part that the catalog has in an output, if the output is one of its tables.
pub(super) fn find_catalog_write(
    driver: &JobDriver,
    location: &str,
) -> Result<Option<(Box<CatalogWrite>, Warehouse)>, ExecutionError> {
    let output = driver.table_outputs.iter().find(|output| output.location == location);
    let Some(entry) = output.and_then(|output| output.entry.clone()) else { return Ok(None) };
    let warehouse = Warehouse::open(&driver.context.execution.stores, &driver.context.store_root, &entry.settings)?;
    Ok(Some((Box::new(entry), warehouse)))
}

/// Replaces the commit marker of an output that follows Spark's conventions, once the catalog no longer needs it.
pub(super) async fn write_receipts(driver: &JobDriver, target: &output::OutputTarget) -> Result<(), ExecutionError> {
    if target.options.spark.is_some()
        && let Some((_, warehouse)) = find_catalog_write(driver, &target.location)?
    {
        warehouse.record_replacements().await?;
    }
    target.write_receipts(&driver.context.execution.stores, driver.context.epoch).await
}

/// Writes an output as a separate phase.
pub async fn write(
    driver: &mut JobDriver,
    source: OutputSource<'_>,
    destination_spec: &OutputDestination<'_>,
) -> Result<WrittenOutput, ExecutionError> {
    let outcome = match driver.enter_phase(destination_spec.phase, destination_spec.detail).await? {
        Some(outcome) => {
            if let WriteOutcome::Written(written) = &outcome {
                driver.effects.record_published(written.describe());
            }
            outcome
        }
        None => {
            let outcome = match Box::pin(write_once(driver, source, destination_spec)).await {
                Ok(written) => WriteOutcome::Written(written),
                Err(error) => match Box::pin(find_newer_version(driver, &destination_spec.target, &error)).await? {
                    Some(newer_version) => WriteOutcome::Conflict { error, newer_version },
                    None => return Err(error),
                },
            };
            driver.finish_phase(&outcome).await?;
            outcome
        }
    };
    match outcome {
        WriteOutcome::Written(written) => Ok(written),
        WriteOutcome::Conflict { error, newer_version } => {
            driver.repetition.newer_version = Some(newer_version);
            Err(error)
        }
    }
}

/// Writes an output, unless this run has done so.
async fn write_once(
    driver: &mut JobDriver,
    source: OutputSource<'_>,
    destination_spec: &OutputDestination<'_>,
) -> Result<WrittenOutput, ExecutionError> {
    let stores = driver.context.execution.stores.clone();
    let (input_schema, schema) = Box::pin(find_schemas(driver, &source)).await?;
    let mut destination = destination_spec.target.clone();
    destination.scope.columns = list_columns(&schema, &[]);
    let catalog_write = find_catalog_write(driver, &destination.location)?;
    catalog_write.iter().try_for_each(|(entry, _)| entry.check_rows(&schema))?;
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
            WrittenOutput { path, rows: source.rows(), drift_counts: None }
        }
        None => {
            Box::pin(write_and_commit(driver, source, destination_spec, &destination, (input_schema, Arc::clone(&schema))))
                .await?
        }
    };
    driver.effects.record_published(written.describe());
    crash::crash_point("after-output");
    Box::pin(write_receipts(driver, &destination)).await?;
    if let Some((entry, warehouse)) = catalog_write {
        Box::pin(entry.finish_commit(&warehouse, &schema)).await?.iter().for_each(|warning| driver.warn(warning));
    }
    Ok(written)
}

/// Has the workers write the files to a staging directory, verifies the row count, logs the decision, and commits the
/// output.
async fn write_and_commit(
    driver: &mut JobDriver,
    source: OutputSource<'_>,
    destination_spec: &OutputDestination<'_>,
    destination: &output::OutputTarget,
    (input_schema, schema): (SchemaRef, SchemaRef),
) -> Result<WrittenOutput, ExecutionError> {
    let narrows_timestamps = copies_timestamps(&input_schema, &schema);
    let prepared_rows = source.rows();
    let (stores, attempt) = (&driver.context.execution.stores, driver.context.epoch);
    Box::pin(destination.create_table(stores, &schema)).await?;
    let record = dead_jobs::record_output(&driver.context, driver.phase_number, destination);
    // No other leader can resume a job that is not durable, so its files need not survive an interruption.
    let mut output = Box::pin(destination.open_after(stores, driver.context.is_durable.then_some(attempt), record)).await?;
    output.warnings.iter().for_each(|warning| driver.warn(warning));
    // A Delta or Iceberg table requires its own file layout.
    let layout = match output.plan_layout(Arc::clone(&schema)).await {
        Ok(layout) => layout,
        Err(error) => {
            output.discard().await;
            return Err(error);
        }
    };
    let output_dir = output.staging_directory();
    let upload_prefix = output.upload_prefix();
    driver.effects.replace_staged(Some(output));

    let target = destination_spec.to_fragment_target(driver, layout.clone(), narrows_timestamps);
    let mut files: Vec<output::StagedFile> = Vec::new();
    let (encoded, drift_counts) = match source {
        _ if prepared_rows == 0 => {
            // A Delta table has its schema in its log, and a partition has no directory without rows.
            let records_schema = destination.mode != WriteMode::Append || destination.options.spark.is_some();
            let needs_file = layout.is_none() && destination.partition_by.is_empty() && records_schema;
            let stores = &driver.context.execution.stores;
            let writer = FragmentWriter::new(stores, &target, schema, 0, Box::new(SqlConstraintEvaluator::new(stores)));
            let fragments = if needs_file { writer.finish_empty().await? } else { writer.finish().await? };
            (Box::new(EncodedOutput { layout: target.layout, fragments }), None)
        }
        OutputSource::Shards(dataset, rows) => {
            let staging = can_skip_upload(dataset, &rows, &target)
                .then(|| StagingLocation { output_dir: output_dir.clone(), upload_prefix: upload_prefix.clone() });
            let (written, drift_counts) = run_chunks(driver, dataset, rows, Some(Box::new(target.clone())), staging).await?;
            files = written.files;
            (Box::new(EncodedOutput { layout: target.layout, fragments: written.fragments }), drift_counts)
        }
        OutputSource::Encoded(_, encoded) if encoded.layout == target.layout => (encoded, None),
        OutputSource::Encoded(..) => {
            let message =
                format!("the table {} was redefined while its rows were computed; run the job again", destination.location);
            return Err(ExecutionError::new(ExecutionErrorKind::Data, message));
        }
    };

    let tasks = FileAssembler::new(&driver.context.execution.stores, &target.directory, &encoded).task_count();
    // Each attempt of a task reports its own uploads.
    let plan = StagePlan { is_deterministic: upload_prefix.is_none(), ..StagePlan::tasks(tasks) };
    let spec = StageSpecification::AssembleFiles { output: encoded, fragment_dir: target.directory, output_dir, upload_prefix };
    if tasks > 0 {
        let finished_stage = driver.run_next_stage(plan, spec, /* use_checkpoints */ false).await?;
        files.extend(phases::task_outputs::<Vec<output::StagedFile>>(&finished_stage)?.into_iter().flatten());
    }
    let rows: u64 = files.iter().map(|file| file.rows).sum();
    if rows != prepared_rows {
        return Err(ExecutionError::internal(format!("{rows} rows were written, but {prepared_rows} were prepared")));
    }
    if let Some((entry, warehouse)) = find_catalog_write(driver, &destination.location)?
        && let Some(warning) = Box::pin(entry.prepare_commit(&warehouse, destination.run())).await?
    {
        driver.warn(warning);
    }
    let commit = output::StagedCommit { attempt, files, layout, scope: destination.scope.clone() };
    let document = driver.context.documents.put_unless_small(&commit).await?;
    // If the term ends here, the decision may be logged nevertheless. The supervisor then leaves the files alone.
    driver.decide_commit(Some(document)).await?;
    let output = driver
        .effects
        .replace_staged(None)
        .ok_or_else(|| ExecutionError::internal("the output was discarded before its commit"))?;
    Ok(WrittenOutput { path: output.commit(commit.files).await?, rows, drift_counts })
}

/// Scores the rows to collect monitoring counts, without writing anything.
pub async fn collect_monitoring_counts(
    driver: &mut JobDriver,
    dataset: &Dataset,
    rows: OutputRows,
) -> Result<DriftCounts, ExecutionError> {
    let (_, drift_counts) = run_chunks(driver, dataset, rows, /* fragments */ None, /* staging */ None).await?;
    drift_counts.ok_or_else(|| ExecutionError::internal("no monitoring counts were collected for the monitored rows"))
}

fn extract_monitoring_counts(finished_stage: &FinishedStage) -> Result<Option<DriftCounts>, ExecutionError> {
    let StageOutput::Outputs(bytes) = &finished_stage.output else { return Ok(None) };
    Ok(decode_outputs(bytes)?.into_iter().find_map(|output| output.drift_counts))
}

/// Returns whether one task has all rows of a small output, so that it can assemble them without uploading fragments.
/// The files of many partitions are uploaded faster by several tasks.
fn can_skip_upload(dataset: &Dataset, rows: &OutputRows, target: &FragmentTarget) -> bool {
    let is_one_small_task = plan_chunks(dataset, rows).len() == 2 && dataset.shard_count() <= CHUNK_SHARDS;
    is_remote(&target.directory) && is_one_small_task && target.layout.partition_columns().is_empty()
}

/// Has the workers compute the output rows. Returns their fragments or files if there is a target, and their monitoring
/// counts.
async fn run_chunks(
    driver: &mut JobDriver,
    dataset: &Dataset,
    rows: OutputRows,
    fragments: Option<Box<FragmentTarget>>,
    staging: Option<StagingLocation>,
) -> Result<(ChunkOutput, Option<DriftCounts>), ExecutionError> {
    let chunk_bounds = plan_chunks(dataset, &rows);
    // Two attempts may store the same rows in different fragments, because the bytes of Arrow's nulls are undefined.
    let plan = StagePlan { is_deterministic: fragments.is_none(), ..StagePlan::tasks(chunk_bounds.len() as u32 - 1) };
    let spec = StageSpecification::Write { dataset: dataset.clone(), rows, chunk_bounds, fragments, staging, blobs: None };
    let finished_stage = driver.run_next_stage(plan, spec, /* use_checkpoints */ false).await?;

    let mut written = ChunkOutput::default();
    for chunk in phases::task_outputs::<ChunkOutput>(&finished_stage)? {
        written.fragments.extend(chunk.fragments);
        written.files.extend(chunk.files);
        written.skew.merge(chunk.skew);
    }
    written.skew.list_warnings().into_iter().for_each(|warning| driver.warn(warning));
    Ok((written, extract_monitoring_counts(&finished_stage)?))
}

/// Returns the schema of the prepared columns that an output reads, and the schema of its rows.
async fn find_schemas(driver: &JobDriver, source: &OutputSource<'_>) -> Result<(SchemaRef, SchemaRef), ExecutionError> {
    let execution = &driver.context.execution;
    match source {
        OutputSource::Encoded(schema, _) => Ok((Arc::clone(schema), Arc::clone(schema))),
        OutputSource::Shards(dataset, rows) => {
            let reader = ShardReader::open_for_output(Arc::new(Dataset::clone(dataset)), execution.stores.clone(), rows).await?;
            let compiled = rows.compile(reader.schema(), &execution.create_session(dataset.now_ns.unwrap_or_default()))?;
            Ok((reader.schema(), compiled.schema()))
        }
    }
}

/// Returns the first shard of each task that computes an output, followed by the number of shards.
///
/// A task starts with a load unit. Features and predictions may be expensive, so they get a task for every unit. Rows
/// that are only copied get longer tasks, which have more rows of each partition and read fewer units twice.
pub fn plan_chunks(dataset: &Dataset, rows: &OutputRows) -> Vec<u32> {
    let shards = dataset.shard_count();
    let min_shards = if matches!(rows, OutputRows::Prepared) { (shards / MIN_CHUNKS).clamp(1, CHUNK_SHARDS) } else { 1 };
    let mut bounds = dataset.boundaries();
    bounds.dedup_by(|next, start| *next - *start < min_shards);
    bounds.push(shards);
    bounds
}
