//! Stage execution on a worker.
//!
//! A [`StageRunner`] compiles a stage specification. For an iterative stage, it loads the leased shards into the cache
//! once and computes their partials in each step (see [`crate::run_step`]). Other stages consist of one-off tasks, such as
//! counting rows or writing files. No computation runs on the control runtime.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use sheaf_dataflow::microseconds;
use sheaf_dataflow::output_rows::CompiledRows;
use sheaf_dataflow::pages::StageDataset;
use sheaf_dataflow::reader::ShardReader;
use sheaf_dataflow::sink::materialize;
use sheaf_learn::kernels::SimdLevel;
use sheaf_learn::reduction_tree::{ReductionBlock, ReductionTreeMerger};
use sheaf_proto::PIECE_BYTES;
use sheaf_records::error::ExecutionError;
use sheaf_records::stage_spec::{StageSpecification, TaskOutput, encode_outputs, merge_outputs};
use sheaf_runtime::memory::MemoryGrant;
use sheaf_score::chunk::{ChunkDestination, ChunkSummary, ROW_GROUP_BYTES, monitor_chunk, write_chunk};
use sheaf_sql::session::create_session;
use sheaf_storage::stores::StoreRegistry;
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use crate::cache::ShardCache;
pub use crate::error::ShardFault;
use crate::error::retryable;
use crate::exchange::{ExchangeEndpoint, SplitPartial};
use crate::file_pages::StagePages;
use crate::metrics::WorkerMetrics;
use crate::parts::split_into_parts;
use crate::steps::{FetchedStepInput, IterativeStage, PartEncoder};
use crate::timing::elapsed_nanos;

/// The resources that all stages of a worker share.
#[derive(Clone)]
pub struct WorkerResources {
    /// Object stores that may be read.
    pub stores: StoreRegistry,
    /// The cache of encoded shards.
    pub cache: ShardCache,
    /// Threads that compute partials.
    pub pool: Arc<rayon::ThreadPool>,
    /// Runs reading and encoding.
    pub reading: tokio::runtime::Handle,
    /// Runs the data connections to the coordinator and to other workers.
    pub network: tokio::runtime::Handle,
    /// The partials and broadcasts that other workers may fetch.
    pub exchange: ExchangeEndpoint,
    /// The number of threads for reading and computing.
    pub threads: usize,
    /// Checks determinism by computing every partial a second time from empty per-shard state, and failing if the
    /// results differ.
    pub paranoid: bool,
    /// The SIMD instruction set of the kernels.
    pub instruction_set: SimdLevel,
    /// The worker's metrics.
    pub metrics: WorkerMetrics,
}

impl WorkerResources {
    /// Returns the size of the pieces in which large values are transferred. Paranoid mode uses small pieces to
    /// exercise chunking.
    pub fn piece_bytes(&self) -> usize {
        if self.paranoid { 64 << 10 } else { PIECE_BYTES }
    }

    /// Returns the size of the pieces in which partials are sent. A receiver buffers one per sender before it can apply
    /// backpressure.
    pub(crate) fn upload_bytes(&self) -> usize {
        self.piece_bytes().min(4 << 20)
    }
}

/// The result of one `Compute` command.
#[derive(Debug, Default)]
pub struct ComputeResult {
    /// Partials that cover exactly the requested shards: complete, aligned blocks, or one integer sum per range. In a
    /// reduce-scatter step, these are the digests of `split`.
    pub blocks: Vec<(Range<u32>, Option<Vec<u8>>)>,
    /// The partials of a reduce-scatter step, which stay on this worker.
    pub split: Vec<SplitPartial>,
    /// The number of shards of the stage.
    pub shards: u32,
    /// The time spent reading and encoding, in nanoseconds.
    pub read_ns: u64,
    /// The time spent computing partials, in nanoseconds.
    pub compute_ns: u64,
    /// The time spent merging partials, in nanoseconds.
    pub merge_ns: u64,
    /// The number of rows processed.
    pub rows: u64,
    /// The number of input bytes read since the previous result.
    pub bytes_read: u64,
    /// The time spent fetching broadcast variables and the step input, in nanoseconds.
    pub fetch_ns: u64,
    /// The memory reservation for `blocks`, held until they are sent.
    pub grant: Option<MemoryGrant>,
}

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
    Steps(Arc<IterativeStage>),
    /// Counts the rows of each load unit.
    Count(ShardReader),
    /// Checks whether microsecond precision suffices for some timestamp columns.
    Times { reader: ShardReader, chunks: Vec<u32> },
    /// Writes the prepared rows to the job's area, in a single task.
    Materialise { dataset: StageDataset, area: String },
    /// Transforms each chunk of shards, and writes the rows if there is a destination.
    Write { reader: ShardReader, rows: CompiledRows, chunks: Vec<u32>, to: Option<ChunkDestination> },
}

/// The index of a shard or task, and its result.
pub(crate) type LeafResult<T> = (u32, Option<T>);

impl StageRunner {
    /// Opens a stage specification: plans its SQL, compiles its expressions and builds its algorithm.
    pub(crate) async fn open(
        work: StageSpecification,
        pages: StagePages,
        resources: WorkerResources,
    ) -> Result<Self, ExecutionError> {
        let resources = WorkerResources { stores: resources.stores.with_new_meter(), ..resources };
        resources.cache.trim_allocator();
        let (leaves, kind) = match work {
            StageSpecification::Count { dataset } => {
                let dataset = pages.attach(dataset)?;
                (
                    dataset.without_paged_files().units(),
                    StageKind::Count(ShardReader::open(dataset, resources.stores.clone(), None).await?),
                )
            }
            StageSpecification::Times { dataset, columns, chunks } => {
                let reader = ShardReader::open(pages.attach(dataset)?, resources.stores.clone(), Some(columns)).await?;
                (chunks.len().saturating_sub(1) as u32, StageKind::Times { reader, chunks })
            }
            StageSpecification::Materialise { dataset, area } => {
                (1, StageKind::Materialise { dataset: pages.attach(dataset)?, area })
            }
            StageSpecification::Steps { dataset, view, program } => {
                let program = sheaf_learn::registry::build_with_simd(&program, resources.instruction_set)?;
                let dataset = pages.attach(dataset)?;
                (
                    dataset.without_paged_files().shards(),
                    StageKind::Steps(Arc::new(IterativeStage::open(dataset, *view, program, &resources).await?)),
                )
            }
            StageSpecification::Write { dataset, rows, chunks, to } => {
                let (leaves, now_ns) = (chunks.len().saturating_sub(1) as u32, dataset.now_ns.unwrap_or_default());
                // The worker applies its own store restrictions, whatever the coordinator requests.
                let to = to.map(|to| ChunkDestination::open(&resources.stores, &to)).transpose()?;
                let reader = ShardReader::open(pages.attach(dataset)?, resources.stores.clone(), rows.inputs()).await?;
                let rows = rows.compile(reader.schema(), &create_session(&resources.stores, now_ns))?;
                (leaves, StageKind::Write { reader, rows, chunks, to })
            }
            StageSpecification::Paged { .. } => return Err(ExecutionError::internal("the stage specification is paged twice")),
        };
        Ok(Self { resources, leaf_count: leaves, kind, compute_lock: tokio::sync::Mutex::new(()) })
    }

    /// Returns the indices of the first `count` broadcast variables that this worker does not have yet.
    pub async fn missing_broadcasts(&self, count: u32) -> Range<u32> {
        match &self.kind {
            StageKind::Steps(steps) => steps.count_broadcasts().await..count,
            _ => count..count,
        }
    }

    /// Computes the partials of `ranges` for a step.
    pub async fn compute(self: &Arc<Self>, ranges: &[Range<u32>], input: FetchedStepInput) -> Result<ComputeResult, ShardFault> {
        let _guard = self.compute_lock.lock().await;
        let mut result = ComputeResult { shards: self.leaf_count, ..ComputeResult::default() };
        match &self.kind {
            StageKind::Steps(steps) => self.run_step(steps, ranges, input, &mut result).await?,
            _ => self.run_tasks(ranges, &mut result).await?,
        }
        let bytes: usize = result.blocks.iter().filter_map(|(_, value)| value.as_ref()).map(Vec::len).sum();
        result.bytes_read = self.resources.stores.take_bytes_read();
        result.grant = Some(self.resources.cache.budget().force_reserve(bytes as u64));
        Ok(result)
    }

    /// Returns the state of an iterative stage, or `None` for a stage of one-off tasks.
    pub(crate) fn find_steps(&self) -> Option<Arc<IterativeStage>> {
        if let StageKind::Steps(steps) = &self.kind { Some(Arc::clone(steps)) } else { None }
    }

    /// Drops the per-shard state. Encoded shards stay in the cache for later stages.
    pub fn close(&self) {
        if let StageKind::Steps(steps) = &self.kind {
            steps.clear_state();
        }
    }

    /// Loads any missing shards, and computes one step of an iterative stage on the thread pool.
    async fn run_step(
        self: &Arc<Self>,
        steps: &Arc<IterativeStage>,
        ranges: &[Range<u32>],
        mut input: FetchedStepInput,
        output: &mut ComputeResult,
    ) -> Result<(), ShardFault> {
        let first = ranges.first().map_or(0, |r| r.start);
        let began = Instant::now();
        let pinned = steps.pin_shards(ranges);
        // A step over a few shards checks only those. If one is missing, all are loaded, since later steps will need them.
        let active = steps.active_shards(&input).map_err(|fault| ShardFault { shard: first, fault })?;
        let is_cached = active.is_some_and(|active| {
            let leased = active.into_iter().filter(|shard| ranges.iter().any(|range| range.contains(shard)));
            self.resources.cache.missing(&steps.keys, leased).is_empty()
        });
        if !is_cached {
            self.prepare(ranges).await?;
        }
        output.read_ns = elapsed_nanos(began);
        let broadcasts = steps.update_broadcasts(&mut input, &self.resources.cache).await;
        let broadcasts = broadcasts.map_err(|fault| ShardFault { shard: first, fault })?;
        let (steps, resources, leaves) = (Arc::clone(steps), self.resources.clone(), self.leaf_count);
        let (send, done) = tokio::sync::oneshot::channel();
        self.resources.pool.spawn(move || {
            let work = std::panic::AssertUnwindSafe(|| steps.compute_partials(&resources, leaves, pinned, &input, &broadcasts));
            let result = std::panic::catch_unwind(work).unwrap_or_else(|_| {
                Err(ShardFault { shard: first, fault: retryable("computing a partial panicked; see the worker's log") })
            });
            // The receiver is gone if the stage was closed in the meantime.
            let _ = send.send(result);
        });
        let computed =
            done.await.map_err(|_| ShardFault { shard: first, fault: retryable("the compute thread pool has shut down") })??;
        (output.blocks, output.split, output.rows) = (computed.blocks, computed.split, computed.rows);
        (output.compute_ns, output.merge_ns) = (computed.compute_ns, computed.merge_ns);
        Ok(())
    }

    /// Reads and encodes the parts of the shards in `ranges` that are not cached. The work is split at load unit (row
    /// group) boundaries and runs in parallel.
    pub async fn prepare(self: &Arc<Self>, ranges: &[Range<u32>]) -> Result<(), ShardFault> {
        let StageKind::Steps(steps) = &self.kind else { return Ok(()) };
        let _guards = self.resources.cache.lock_missing_parts(&steps.keys, ranges).await;
        // Group the shards by their missing parts, because each combination needs its own encoder.
        let mut by_missing_parts: BTreeMap<Vec<usize>, Vec<u32>> = BTreeMap::new();
        for (shard, missing_parts) in self.resources.cache.missing(&steps.keys, ranges.iter().cloned().flatten()) {
            by_missing_parts.entry(missing_parts).or_default().push(shard);
        }
        let mut reads = Vec::new();
        for (missing_parts, shards) in by_missing_parts {
            let first = |fault| ShardFault { shard: shards[0], fault };
            let encoder = steps.encoder(&missing_parts, &self.resources).await.map_err(first)?;
            let pieces = split_for_reading(&shards, &steps.boundaries, self.resources.threads);
            reads.extend(pieces.into_iter().map(|piece| (Arc::clone(&encoder), piece)));
        }
        if reads.is_empty() {
            return Ok(());
        }
        let start = |(encoder, piece): (Arc<OnceCell<PartEncoder>>, Range<u32>)| {
            let (runner, first) = (Arc::clone(self), piece.start);
            let task = self.resources.reading.spawn(async move { runner.load_shards(&encoder, piece).await });
            let task = AbortOnDropHandle::new(task);
            async move {
                task.await
                    .unwrap_or_else(|e| Err(ShardFault { shard: first, fault: retryable(&format!("reading panicked: {e}")) }))
            }
        };
        let mut running = futures::stream::iter(reads.into_iter().map(start)).buffer_unordered(self.resources.threads);
        while let Some(result) = running.next().await {
            result?;
        }
        self.resources.cache.trim_allocator();
        Ok(())
    }

    async fn load_shards(&self, encoder: &OnceCell<PartEncoder>, piece: Range<u32>) -> Result<(), ShardFault> {
        let Some(PartEncoder { reader, view, parts, keys }) = encoder.get() else { return Ok(()) };
        let mut next = piece.start;
        let first = |fault| ShardFault { shard: piece.start, fault };
        let bytes = reader.estimate_working_bytes(piece.clone()).await.map_err(|e| first(e.into()))?;
        let _grant = self.resources.cache.budget().reserve_working(bytes).await;
        let mut stream = std::pin::pin!(reader.shards(piece.clone()));
        while let Some(prepared) = stream.next().await {
            let at = |fault: ExecutionError| ShardFault { shard: next, fault };
            let prepared = prepared.map_err(|e| at(e.into()))?;
            let encoded = view.encode_all_folds(&prepared).map_err(|e| at(e.into()))?;
            drop(prepared);
            let values = split_into_parts(encoded, parts).map_err(at)?;
            self.resources.cache.insert(next, keys.iter().cloned().zip(values).collect()).map_err(at)?;
            next += 1;
        }
        Ok(())
    }

    /// Runs one-off tasks concurrently, and merges their outputs in task order.
    async fn run_tasks(self: &Arc<Self>, ranges: &[Range<u32>], stage_result: &mut ComputeResult) -> Result<(), ShardFault> {
        let began = Instant::now();
        let mut running: FuturesUnordered<_> = FuturesUnordered::new();
        let mut waiting = ranges.iter().cloned().flatten();
        let mut leaves: Vec<LeafResult<Vec<u8>>> = Vec::new();
        let start = |task: u32| {
            let runner = Arc::clone(self);
            let handle = AbortOnDropHandle::new(self.resources.reading.spawn(async move { runner.run_task(task).await }));
            async move { (task, handle.await.unwrap_or_else(|e| Err(retryable(&format!("task {task} panicked: {e}"))))) }
        };
        running.extend(waiting.by_ref().take(self.resources.threads).map(start));
        while let Some((task, result)) = running.next().await {
            let (output, (rows, tally)) = result.map_err(|fault| ShardFault { shard: task, fault })?;
            stage_result.rows += rows;
            leaves.push((task, Some(encode_outputs(&[TaskOutput { task, output, tally }]))));
            running.extend(waiting.next().map(start));
        }
        stage_result.read_ns = elapsed_nanos(began);
        let began = Instant::now();
        leaves.sort_unstable_by_key(|(task, _)| *task);
        let blocks = merge_leaves(self.leaf_count, ranges, leaves, |a, b| merge_outputs(&a, &b))?;
        stage_result.blocks = blocks.into_iter().map(|(block, outputs)| (block.range(self.leaf_count), outputs)).collect();
        stage_result.merge_ns = elapsed_nanos(began);
        Ok(())
    }

    /// Runs one task, and returns its output as JSON with statistics about the rows that it processed.
    async fn run_task(&self, task: u32) -> Result<(String, ChunkSummary), ExecutionError> {
        match &self.kind {
            StageKind::Steps(_) => Err(ExecutionError::internal("an iterative stage has no one-off tasks")),
            StageKind::Count(reader) => {
                let rows = reader.count_unit_rows(task).await?;
                Ok((rows.to_string(), (rows, None)))
            }
            StageKind::Times { reader, chunks } => {
                let shards = chunks[task as usize]..chunks[task as usize + 1];
                let _grant =
                    self.resources.cache.budget().reserve_working(reader.estimate_working_bytes(shards.clone()).await?).await;
                Ok((microseconds::is_lossless(reader, shards).await?.to_string(), (0, None)))
            }
            StageKind::Materialise { dataset, area } => {
                let written = materialize(&dataset.load_with_all_files().await?, &self.resources.stores, area).await?;
                let rows = written.rows();
                Ok((serde_json::to_string(&written).map_err(ExecutionError::internal)?, (rows, None)))
            }
            StageKind::Write { reader, rows, chunks, to } => {
                let shards = chunks[task as usize]..chunks[task as usize + 1];
                let made = ROW_GROUP_BYTES.saturating_add(rows.batch_bytes());
                let bytes = reader.estimate_working_bytes(shards.clone()).await?.saturating_add(made as u64);
                let _grant = self.resources.cache.budget().reserve_working(bytes).await;
                let (files, made) = match to {
                    Some(to) => write_chunk(reader, rows, shards, to, task).await?,
                    None => (Vec::new(), monitor_chunk(reader, rows, shards).await?),
                };
                Ok((serde_json::to_string(&files).map_err(ExecutionError::internal)?, made))
            }
        }
    }
}

/// Merges leaves, which must be in ascending order, into the complete reduction tree blocks of each range.
pub(crate) fn merge_leaves<T>(
    shards: u32,
    ranges: &[Range<u32>],
    leaves: Vec<LeafResult<T>>,
    mut merge: impl FnMut(T, T) -> Result<T, ExecutionError>,
) -> Result<Vec<(ReductionBlock, Option<T>)>, ShardFault> {
    let mut out = Vec::new();
    let mut leaves = leaves.into_iter().peekable();
    for range in ranges {
        let mut merger = ReductionTreeMerger::new(shards);
        while let Some((index, value)) = leaves.next_if(|(index, _)| range.contains(index)) {
            let block = ReductionBlock { level: 0, index };
            merger.insert(block, value, &mut merge).map_err(|fault| ShardFault { shard: index, fault })?;
        }
        out.extend(merger.into_blocks());
    }
    Ok(out)
}

/// Groups ascending shard indices into about `threads` contiguous ranges, splitting only at gaps and at load unit
/// boundaries.
fn split_for_reading(missing: &[u32], boundaries: &[u32], threads: usize) -> Vec<Range<u32>> {
    let target = missing.len().div_ceil(threads.max(1)).max(1);
    let mut out: Vec<Range<u32>> = Vec::new();
    for &shard in missing {
        let cut = boundaries.binary_search(&shard).is_ok();
        match out.last_mut() {
            Some(piece) if piece.end == shard && !(cut && piece.len() >= target) => piece.end += 1,
            _ => out.push(shard..shard + 1),
        }
    }
    out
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
