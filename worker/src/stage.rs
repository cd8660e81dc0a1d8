//! Stage execution on a worker.
//!
//! A [`StageRunner`] compiles a stage specification. For an iterative stage, it loads the shards that are leased
//! (assigned) to this worker into the cache once, and computes their *partials* (partial results) in each step (see
//! [`IterativeStage`]). Other stages consist of one-off tasks, such as counting rows or writing files. No computation
//! runs on the control runtime.
//!
//! A *load unit* is a Parquet row group, which is decoded once and divided into shards. A *chunk* is the range of
//! shards of one task. A *block* is an aligned subtree of the reduction tree, along which partials are merged in a
//! fixed order.

mod accumulate;
pub(crate) mod file_pages;
pub(crate) mod iterative_stage;
mod partial_merge;
mod partition_owner;
pub(crate) mod push;
pub mod shard_state;
pub(crate) mod step_loop;
pub(crate) mod timing;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use sheaf_data_features::encoding::ShardBuilder;
use sheaf_data_features::fitted::blobs::BlobLocations;
use sheaf_data_features::reader::ShardReader;
use sheaf_data_features::score::output_rows::CompiledRows;
use sheaf_data_features::script::row_blocks::write_blocks;
use sheaf_data_features::stage_spec::{StageSpecification, TaskOutput, encode_outputs, merge_outputs};
use sheaf_data_output::files::{
    FileAssembler, FileDestination, FragmentTarget, LocalFragments, ROW_GROUP_BYTES, StagingLocation,
};
use sheaf_data_shards::content_ids::{ContentIds, PrefixCounts, WORKING_BYTES_PER_ROW};
use sheaf_data_shards::paged_file_list::StageDataset;
use sheaf_data_shards::sink::materialize;
use sheaf_errors::ExecutionError;
use sheaf_learn_core::blob::SharedBlobStore;
use sheaf_learn_core::program::DistributedProgram;
use sheaf_model_score::chunk::{ChunkSummary, buffer_bytes, write_chunk};
use sheaf_model_spec::user_code::{PythonEnvironment, UserCodeRequest, UserCodeRunner};
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger};
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use crate::cache::shard_parts::split_into_parts;
use crate::compute_result::ComputeResult;
pub use crate::error::ShardFault;
use crate::error::retryable;
use crate::resources::WorkerResources;
use crate::user_code::{AlgorithmCalls, RowKeyReader};
use file_pages::StagePages;
use iterative_stage::{FetchedStepInput, IterativeStage, PartEncoder};
use timing::elapsed_nanos;

/// Executes the commands of one stage.
pub struct StageRunner {
    resources: WorkerResources,
    /// The number of shards or tasks, which are the leaves of the reduction tree.
    leaf_count: u32,
    kind: StageKind,
    /// Serializes `Compute` commands, so that a second one (after a new lease) finds the per-shard state consistent.
    compute_lock: tokio::sync::Mutex<()>,
}

enum StageKind {
    /// An iterative algorithm over encoded shards.
    Iterative(Arc<IterativeStage>),
    /// Reports the packages of a Python environment, in a single task.
    DescribeEnvironment(PythonEnvironment),
    /// Counts the rows of each load unit.
    CountRows(ShardReader),
    /// Writes the content hashes of each block of rows.
    HashRows(ShardReader),
    /// Finds the equal content hashes in each range of hashes.
    FindDuplicates { ids: ContentIds, prefix_counts: Vec<PrefixCounts> },
    /// Writes the prepared rows to the directory `area`, which belongs to the job, in a single task.
    Materialize { dataset: StageDataset, area: String },
    /// Transforms each chunk of shards, and writes the rows if there is a destination `to`. With `staging`, the task
    /// also assembles the files.
    Write {
        reader: ShardReader,
        rows: CompiledRows,
        chunks: Vec<u32>,
        to: Option<Box<FragmentTarget>>,
        staging: Option<Box<FileDestination>>,
    },
    /// Writes the rows for a script. Each task has the shards from one of the `bounds` to the next.
    WriteBlocks { reader: ShardReader, bounds: Vec<u32>, directory: String },
    /// Concatenates fragments into the files of an output.
    AssembleFiles { assembler: Box<FileAssembler>, destination: Box<FileDestination> },
}

/// The index of a shard or task, and its result.
pub(crate) type LeafResult<T> = (u32, Option<T>);

impl StageRunner {
    /// Opens a stage specification: plans its SQL, compiles its expressions and builds its algorithm.
    pub(crate) async fn open(
        spec: StageSpecification,
        pages: StagePages,
        mut resources: WorkerResources,
    ) -> Result<Self, ExecutionError> {
        resources.execution.stores = resources.execution.stores.with_new_counters();
        resources.cache.trim_allocator();
        let open_blobs = |blobs: BlobLocations| {
            blobs.open(&resources.execution.stores, resources.execution.user_code.clone(), resources.io_runtime.clone())
        };
        let (leaf_count, kind) = match spec {
            StageSpecification::Count { dataset } => {
                let dataset = pages.attach(dataset)?;
                (
                    dataset.without_paged_files().unit_count(),
                    StageKind::CountRows(ShardReader::open(dataset, resources.execution.stores.clone(), None).await?),
                )
            }
            StageSpecification::HashRows { dataset } => {
                let blocks = dataset.extras.content_ids.as_ref().map_or(0, ContentIds::count_blocks);
                let reader = ShardReader::open_for_hashing(pages.attach(dataset)?, resources.execution.stores.clone()).await?;
                (blocks, StageKind::HashRows(reader))
            }
            StageSpecification::FindDuplicates { ids, prefix_counts } => {
                (ids.count_duplicate_tasks(), StageKind::FindDuplicates { ids, prefix_counts })
            }
            StageSpecification::Materialize { dataset, output_dir: area } => {
                (1, StageKind::Materialize { dataset: pages.attach(dataset)?, area })
            }
            StageSpecification::Algorithm { dataset, encoding: view, algorithm: program, blobs } => {
                let mut program = sheaf_learn::registry::build_with_simd(&program, resources.instruction_set)?;
                let dataset = pages.attach(dataset)?;
                let has_python = resources.execution.user_code.scope.job.is_some();
                let keys = has_python.then(|| {
                    RowKeyReader::new(dataset.clone(), &view, resources.execution.clone(), resources.io_runtime.clone())
                });
                let calls = Arc::new(AlgorithmCalls::new(resources.execution.user_code.clone(), keys));
                if let Some(blobs) = blobs {
                    let store = open_blobs(blobs.clone());
                    view.models().for_each(|model| model.kind().attach_blob_store(&store));
                    let user_code = UserCodeRunner { host: Some(calls.clone()), ..resources.execution.user_code.clone() };
                    let store = blobs.open(&resources.execution.stores, user_code, resources.io_runtime.clone());
                    program = attach_blob_store(program, store, &resources).await?;
                }
                (
                    dataset.without_paged_files().shard_count(),
                    StageKind::Iterative(Arc::new(IterativeStage::open(dataset, *view, program, calls, &resources).await?)),
                )
            }
            StageSpecification::Write { dataset, rows, chunk_bounds: chunks, fragments: to, staging, blobs } => {
                if let Some((model, blobs)) = rows.model().zip(blobs) {
                    model.kind().attach_blob_store(&open_blobs(blobs));
                }
                let (leaf_count, now_ns) = (chunks.len().saturating_sub(1) as u32, dataset.now_ns.unwrap_or_default());
                let reader =
                    ShardReader::open_for_output(pages.attach(dataset)?, resources.execution.stores.clone(), &rows).await?;
                let rows = rows.compile(reader.schema(), &resources.execution.create_session(now_ns))?;
                let open = |StagingLocation { output_dir, upload_prefix }| {
                    FileDestination::open(&resources.execution.stores, &output_dir, upload_prefix).map(Box::new)
                };
                (leaf_count, StageKind::Write { reader, rows, chunks, to, staging: staging.map(open).transpose()? })
            }
            StageSpecification::AssembleFiles { output, fragment_dir, output_dir, upload_prefix } => {
                // The worker applies its own store restrictions, whatever the coordinator requests.
                let destination = Box::new(FileDestination::open(&resources.execution.stores, &output_dir, upload_prefix)?);
                let assembler = Box::new(FileAssembler::new(&resources.execution.stores, &fragment_dir, &output));
                (assembler.task_count(), StageKind::AssembleFiles { assembler, destination })
            }
            StageSpecification::WriteBlocks { dataset, output_dir: directory } => {
                let dataset = pages.attach(dataset)?;
                let mut bounds = dataset.without_paged_files().boundaries();
                bounds.push(dataset.without_paged_files().shard_count());
                let reader = ShardReader::open(dataset, resources.execution.stores.clone(), None).await?;
                (bounds.len() as u32 - 1, StageKind::WriteBlocks { reader, bounds, directory })
            }
            StageSpecification::DescribeEnvironment { environment } => (1, StageKind::DescribeEnvironment(environment)),
            StageSpecification::Paged { .. } => return Err(ExecutionError::internal("the stage specification is paged twice")),
        };
        Ok(Self { resources, leaf_count, kind, compute_lock: tokio::sync::Mutex::new(()) })
    }

    /// Returns the indices of the first `count` broadcast variables that this worker does not have yet.
    pub async fn missing_broadcasts(&self, count: u32) -> Range<u32> {
        match &self.kind {
            StageKind::Iterative(stage) => stage.count_broadcasts().await..count,
            _ => count..count,
        }
    }

    /// Computes the partials of `ranges` for a step.
    pub async fn compute(self: &Arc<Self>, ranges: &[Range<u32>], input: FetchedStepInput) -> Result<ComputeResult, ShardFault> {
        let _guard = self.compute_lock.lock().await;
        let mut result = ComputeResult { shard_count: self.leaf_count, ..ComputeResult::default() };
        match &self.kind {
            StageKind::Iterative(stage) => self.run_step(stage, ranges, input, &mut result).await?,
            _ => self.run_tasks(ranges, &mut result).await?,
        }
        let bytes: usize = result.blocks.iter().filter_map(|(_, value)| value.as_ref()).map(Vec::len).sum();
        result.bytes_read = self.resources.execution.stores.take_bytes_read();
        result.store_requests = self.resources.execution.stores.meter().take();
        result.grant = Some(self.resources.cache.budget().force_reserve(bytes as u64));
        Ok(result)
    }

    /// Returns the state of an iterative stage, or `None` for a stage of one-off tasks.
    pub(crate) fn iterative_stage(&self) -> Option<Arc<IterativeStage>> {
        if let StageKind::Iterative(stage) = &self.kind { Some(Arc::clone(stage)) } else { None }
    }

    pub(crate) fn resources(&self) -> &WorkerResources {
        &self.resources
    }

    /// Drops the per-shard state. Encoded shards stay in the cache for later stages.
    pub fn close(&self) {
        if let StageKind::Iterative(stage) = &self.kind {
            stage.clear_state();
        }
    }

    /// Loads any missing shards, and computes one step of an iterative stage on the thread pool.
    async fn run_step(
        self: &Arc<Self>,
        stage: &Arc<IterativeStage>,
        ranges: &[Range<u32>],
        mut input: FetchedStepInput,
        output: &mut ComputeResult,
    ) -> Result<(), ShardFault> {
        let first_shard = ranges.first().map_or(0, |r| r.start);
        let start_time = Instant::now();
        let pinned_shards = stage.pin_shards(ranges);
        // A step over a few shards checks only those. If one is missing, all are loaded, since later steps will need them.
        let active_shards = stage.active_shards(&input).map_err(|fault| ShardFault { shard: first_shard, fault })?;
        let is_cached = active_shards.is_some_and(|active_shards| {
            let leased_shards = active_shards.into_iter().filter(|shard| ranges.iter().any(|range| range.contains(shard)));
            self.resources.cache.missing(&stage.keys, leased_shards).is_empty()
        });
        if !is_cached && !stage.usage_guard.is_complete(ranges) {
            self.prepare(ranges).await?;
        }
        output.read_ns = elapsed_nanos(start_time);
        let broadcasts = stage.update_broadcasts(&mut input, &self.resources.cache).await;
        let broadcasts = broadcasts.map_err(|fault| ShardFault { shard: first_shard, fault })?;
        let (stage, resources) = (Arc::clone(stage), self.resources.clone());
        let calls = Arc::clone(&stage.calls);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.resources.pool.spawn(move || {
            let compute = std::panic::AssertUnwindSafe(|| stage.compute_partials(&resources, pinned_shards, &input, &broadcasts));
            let result = std::panic::catch_unwind(compute).unwrap_or_else(|_| {
                Err(ShardFault { shard: first_shard, fault: retryable("computing a partial panicked; see the worker's log") })
            });
            // The receiver is gone if the stage was closed in the meantime.
            let _ = sender.send(result);
        });
        let step_result = receiver.await;
        if let Some(failure) = calls.take_failure() {
            return Err(ShardFault { shard: first_shard, fault: failure.into() });
        }
        let step_result = step_result
            .map_err(|_| ShardFault { shard: first_shard, fault: retryable("the compute thread pool has shut down") })??;
        (output.blocks, output.split_partials, output.rows) = (step_result.blocks, step_result.split_partials, step_result.rows);
        (output.compute_ns, output.merge_ns) = (step_result.compute_ns, step_result.merge_ns);
        Ok(())
    }

    /// Reads and encodes the parts of the shards in `ranges` that are not cached. The work is split at load unit (row
    /// group) boundaries and runs in parallel.
    pub async fn prepare(self: &Arc<Self>, ranges: &[Range<u32>]) -> Result<(), ShardFault> {
        let StageKind::Iterative(stage) = &self.kind else { return Ok(()) };
        let _guards = self.resources.cache.lock_missing_parts(&stage.keys, ranges).await;
        // Group the shards by their missing parts, because each combination needs its own encoder.
        let mut by_missing_parts: BTreeMap<Vec<usize>, Vec<u32>> = BTreeMap::new();
        for (shard, missing_parts) in self.resources.cache.missing(&stage.keys, ranges.iter().cloned().flatten()) {
            by_missing_parts.entry(missing_parts).or_default().push(shard);
        }
        let mut reads = Vec::new();
        for (missing_parts, shards) in by_missing_parts {
            let to_shard_fault = |fault| ShardFault { shard: shards[0], fault };
            let encoder = stage.encoder(&missing_parts, &self.resources).await.map_err(to_shard_fault)?;
            let pieces = split_for_reading(&shards, &stage.unit_boundaries, self.resources.threads);
            reads.extend(pieces.into_iter().map(|piece| (Arc::clone(&encoder), piece)));
        }
        if reads.is_empty() {
            return Ok(());
        }
        let start = |(encoder, piece): (Arc<OnceCell<PartEncoder>>, Range<u32>)| {
            let (runner, first_shard) = (Arc::clone(self), piece.start);
            let task = self.resources.io_runtime.spawn(async move { runner.load_shards(&encoder, piece).await });
            let task = AbortOnDropHandle::new(task);
            async move {
                task.await.unwrap_or_else(|e| {
                    Err(ShardFault { shard: first_shard, fault: retryable(&format!("reading panicked: {e}")) })
                })
            }
        };
        let mut load_tasks = futures::stream::iter(reads.into_iter().map(start)).buffer_unordered(self.resources.threads);
        while let Some(result) = load_tasks.next().await {
            result?;
        }
        self.resources.cache.trim_allocator();
        Ok(())
    }

    /// Reads and encodes a contiguous range of shards, and inserts their parts into the cache.
    async fn load_shards(&self, encoder: &OnceCell<PartEncoder>, shard_range: Range<u32>) -> Result<(), ShardFault> {
        let Some(PartEncoder { reader, view, parts, keys }) = encoder.get() else { return Ok(()) };
        let mut shard = shard_range.start;
        let to_range_fault = |fault| ShardFault { shard: shard_range.start, fault };
        let bytes = reader.estimate_working_bytes(shard_range.clone()).await.map_err(|e| to_range_fault(e.into()))?;
        let _grant = self.resources.cache.budget().reserve_working(bytes).await;
        let mut stream = reader.shard_parts(shard_range.clone());
        let mut builder = ShardBuilder::default();
        while let Some(prepared) = stream.next().await {
            self.resources.lane.pause().await;
            let to_shard_fault = |fault: ExecutionError| ShardFault { shard, fault };
            let (prepared, is_last) = prepared.map_err(|e| to_shard_fault(e.into()))?;
            let encoded = builder.push(view, &prepared, is_last).map_err(|e| to_shard_fault(e.into()))?;
            drop(prepared);
            let Some(encoded) = encoded else { continue };
            let values = split_into_parts(encoded, parts).map_err(to_shard_fault)?;
            self.resources.cache.insert(shard, keys.iter().cloned().zip(values).collect()).map_err(to_shard_fault)?;
            shard += 1;
        }
        Ok(())
    }

    /// Runs one-off tasks concurrently, and merges their outputs in task order.
    async fn run_tasks(self: &Arc<Self>, ranges: &[Range<u32>], stage_result: &mut ComputeResult) -> Result<(), ShardFault> {
        let start_time = Instant::now();
        let mut running_tasks: FuturesUnordered<_> = FuturesUnordered::new();
        let mut pending_tasks = ranges.iter().cloned().flatten();
        let mut leaves: Vec<LeafResult<Vec<u8>>> = Vec::new();
        let start_task = |task: u32| {
            let runner = Arc::clone(self);
            let handle = AbortOnDropHandle::new(self.resources.io_runtime.spawn(async move { runner.run_task(task).await }));
            async move { (task, handle.await.unwrap_or_else(|e| Err(retryable(&format!("task {task} panicked: {e}"))))) }
        };
        running_tasks.extend(pending_tasks.by_ref().take(self.resources.threads).map(start_task));
        while let Some((task, result)) = running_tasks.next().await {
            let (output, (rows, drift_counts)) = result.map_err(|fault| ShardFault { shard: task, fault })?;
            stage_result.rows += rows;
            leaves.push((task, Some(encode_outputs(&[TaskOutput { task, output, drift_counts }]))));
            running_tasks.extend(pending_tasks.next().map(start_task));
        }
        stage_result.read_ns = elapsed_nanos(start_time);
        let start_time = Instant::now();
        leaves.sort_unstable_by_key(|(task, _)| *task);
        let blocks = merge_leaves(self.leaf_count, ranges, leaves, |a, b| merge_outputs(&a, &b))?;
        stage_result.blocks = blocks.into_iter().map(|(block, outputs)| (block.range(self.leaf_count), outputs)).collect();
        stage_result.merge_ns = elapsed_nanos(start_time);
        Ok(())
    }

    /// Runs one task, and returns its output as JSON with statistics about the rows that it processed.
    async fn run_task(&self, task: u32) -> Result<(String, ChunkSummary), ExecutionError> {
        self.resources.lane.pause().await;
        match &self.kind {
            StageKind::Iterative(_) => Err(ExecutionError::internal("an iterative stage has no one-off tasks")),
            StageKind::DescribeEnvironment(environment) => {
                Ok((describe_environment(&self.resources.execution.user_code, environment)?, (0, None)))
            }
            StageKind::CountRows(reader) => {
                let rows = reader.count_unit_rows(task).await?;
                Ok((serde_json::to_string(&rows).map_err(ExecutionError::internal)?, (rows.unwrap_or(0), None)))
            }
            StageKind::HashRows(reader) => {
                let bytes = reader.estimate_working_bytes(reader.block_shards(task)?).await?;
                let _grant = self.resources.cache.budget().reserve_working(bytes).await;
                let counts = reader.write_content_hashes(task).await?;
                let rows = counts.iter().copied().map(u64::from).sum();
                Ok((serde_json::to_string(&counts).map_err(ExecutionError::internal)?, (rows, None)))
            }
            StageKind::FindDuplicates { ids, prefix_counts } => {
                let bytes = ids.rows() / u64::from(self.leaf_count) * WORKING_BYTES_PER_ROW;
                let _grant = self.resources.cache.budget().reserve_working(bytes).await;
                Ok((ids.write_duplicates(&self.resources.execution.stores, task, prefix_counts).await?.to_string(), (0, None)))
            }
            StageKind::Materialize { dataset, area } => {
                let materialized =
                    materialize(&dataset.load_with_all_files().await?, &self.resources.execution.stores, area).await?;
                let rows = materialized.rows();
                Ok((serde_json::to_string(&materialized).map_err(ExecutionError::internal)?, (rows, None)))
            }
            StageKind::Write { reader, rows, chunks, to, staging } => {
                let shards = chunks[task as usize]..chunks[task as usize + 1];
                // Reserve memory for the output as well: the buffer, a row group and its fragment, and one batch.
                let output_bytes =
                    (to.as_deref().map_or(0, buffer_bytes) + 2 * ROW_GROUP_BYTES).saturating_add(rows.batch_bytes());
                let bytes = reader.estimate_working_bytes(shards.clone()).await?.saturating_add(output_bytes as u64);
                let _grant = self.resources.cache.budget().reserve_working(bytes).await;
                let local = to.as_deref().filter(|_| staging.is_some()).map(|to| LocalFragments::new(&to.layout)).transpose()?;
                let (stores, target) = match &local {
                    Some(local) => (&local.stores, Some(&local.target)),
                    None => (&self.resources.execution.stores, to.as_deref()),
                };
                let (mut output, summary) = write_chunk(reader, rows, shards, stores, target).await?;
                if let Some((local, destination)) = local.zip(staging.as_deref()) {
                    output.files = Box::pin(local.assemble(std::mem::take(&mut output.fragments), destination)).await?;
                }
                Ok((serde_json::to_string(&output).map_err(ExecutionError::internal)?, summary))
            }
            StageKind::WriteBlocks { reader, bounds, directory } => {
                let shards = bounds[task as usize]..bounds[task as usize + 1];
                // A shard is held twice: as rows, and as its file.
                let bytes = reader.estimate_working_bytes(shards.clone()).await?.saturating_mul(2);
                let _grant = self.resources.cache.budget().reserve_working(bytes).await;
                let written = write_blocks(reader, shards, &self.resources.execution.stores, directory).await?;
                let rows = written.iter().flat_map(|shard| &shard.rows).copied().map(u64::from).sum();
                Ok((serde_json::to_string(&written).map_err(ExecutionError::internal)?, (rows, None)))
            }
            StageKind::AssembleFiles { assembler, destination } => {
                // The task holds the pieces that it reads ahead, and two copies of a row group.
                let _grant = self.resources.cache.budget().reserve_working(3 * ROW_GROUP_BYTES as u64).await;
                let files = assembler.assemble(task, destination).await?;
                Ok((serde_json::to_string(&files).map_err(ExecutionError::internal)?, (0, None)))
            }
        }
    }
}

/// Starts a Python environment, and returns its description as JSON.
fn describe_environment(runner: &UserCodeRunner, environment: &PythonEnvironment) -> Result<String, ExecutionError> {
    let request = UserCodeRequest {
        environment,
        handler: "system.describe",
        label: "python",
        arguments: serde_json::value::RawValue::NULL,
        bundles: &[],
        payloads: &[],
        callback: None,
        is_memoized: false,
    };
    Ok(runner.call(request)?.result.get().to_owned())
}

/// Gives a program its blob store, and loads the blobs of the models that it scores with.
async fn attach_blob_store(
    program: Box<dyn DistributedProgram>,
    store: SharedBlobStore,
    resources: &WorkerResources,
) -> Result<Box<dyn DistributedProgram>, ExecutionError> {
    program.attach_blob_store(&store);
    if program.scorers().is_empty() {
        return Ok(program);
    }
    let load = move || {
        program.scorers().into_iter().try_for_each(|scorer| scorer.load_blobs(Some(&store)))?;
        Ok(program)
    };
    resources.io_runtime.spawn_blocking(load).await.map_err(ExecutionError::internal)?
}

/// Merges leaves, which must be in ascending order, into the complete reduction tree blocks of each range.
pub(crate) fn merge_leaves<T>(
    shard_count: u32,
    ranges: &[Range<u32>],
    leaves: Vec<LeafResult<T>>,
    mut merge: impl FnMut(T, T) -> Result<T, ExecutionError>,
) -> Result<Vec<(ReductionBlock, Option<T>)>, ShardFault> {
    let mut blocks = Vec::new();
    let mut leaves = leaves.into_iter().peekable();
    for range in ranges {
        let mut merger = ReductionTreeMerger::new(shard_count);
        while let Some((index, value)) = leaves.next_if(|(index, _)| range.contains(index)) {
            let block = ReductionBlock { level: 0, index };
            merger.insert(block, value, &mut merge).map_err(|fault| ShardFault { shard: index, fault })?;
        }
        blocks.extend(merger.into_blocks());
    }
    Ok(blocks)
}

/// Groups ascending shard indices into about `threads` contiguous ranges, splitting only at gaps and at load unit
/// boundaries.
fn split_for_reading(missing: &[u32], boundaries: &[u32], threads: usize) -> Vec<Range<u32>> {
    let target_length = missing.len().div_ceil(threads.max(1)).max(1);
    let mut ranges: Vec<Range<u32>> = Vec::new();
    for &shard in missing {
        let is_boundary = boundaries.binary_search(&shard).is_ok();
        match ranges.last_mut() {
            // Extend the current range if it is contiguous, unless it is long enough and a load unit starts here.
            Some(piece) if piece.end == shard && !(is_boundary && piece.len() >= target_length) => piece.end += 1,
            _ => ranges.push(shard..shard + 1),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::split_for_reading;

    #[test]
    fn read_ranges_are_contiguous_and_split_at_load_units() {
        assert_eq!(split_for_reading(&[0, 1, 2, 3, 4, 5], &[0, 2, 4], 2), vec![0..4, 4..6]);
        assert_eq!(split_for_reading(&[0, 1, 2, 3, 4, 5], &[0, 3], 2), vec![0..3, 3..6]);
        assert_eq!(split_for_reading(&[0, 1, 5, 6], &[0], 4), vec![0..2, 5..7]);
        assert_eq!(split_for_reading(&[], &[0], 4), Vec::<std::ops::Range<u32>>::new());
    }
}
