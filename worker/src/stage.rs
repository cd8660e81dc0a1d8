//! Stage execution on a worker.
//!
//! A [`StageRunner`] compiles a stage specification. For an iterative stage, it loads the leased shards into the cache
//! once and computes their partials in each step (see [`crate::steps`]). Other stages consist of one-off tasks, such as
//! counting rows or writing files. No computation runs on the control runtime.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use sheaf_dataflow::microseconds;
use sheaf_dataflow::pages::StageDataset;
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::rows::CompiledRows;
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::sink::materialise;
use sheaf_dataflow::stores::Stores;
use sheaf_learn::kernels::Level;
use sheaf_learn::tree::{Block, Merger};
use sheaf_proto::PIECE_BYTES;
use sheaf_records::fault::Fault;
use sheaf_records::work::{TaskOutput, Work, encode_outputs, merge_outputs};
use sheaf_runtime::memory::Grant;
use sheaf_score::chunk::{Made, Place, ROW_GROUP_BYTES, watch_chunk, write_chunk};
use tokio::sync::OnceCell;
use tokio_util::task::AbortOnDropHandle;

use crate::cache::ShardCache;
pub use crate::error::ShardFault;
use crate::error::retryable;
use crate::exchange::{ExchangeEndpoint, SplitPartial};
use crate::file_pages::StagePages;
use crate::metrics::Metrics;
use crate::parts::take_apart;
use crate::steps::{Encoder, Steps, Told};
use crate::timing::nanos;

/// The resources that all stages of a worker share.
#[derive(Clone)]
pub struct Bench {
    /// Object stores that may be read.
    pub stores: Stores,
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
    pub level: Level,
    /// The worker's metrics.
    pub metrics: Metrics,
}

impl Bench {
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
pub struct Answer {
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
    pub grant: Option<Grant>,
}

/// Executes the commands of one stage.
pub struct StageRunner {
    bench: Bench,
    /// The number of shards or tasks, which are the leaves of the reduction tree.
    leaves: u32,
    kind: Kind,
    /// Serializes `Compute` commands, so that a second one (after a new lease) finds the per-shard state consistent.
    turn: tokio::sync::Mutex<()>,
}

enum Kind {
    /// An iterative algorithm over encoded shards.
    Steps(Arc<Steps>),
    /// Counts the rows of each load unit.
    Count(Reader),
    /// Checks whether microsecond precision suffices for some timestamp columns.
    Times { reader: Reader, chunks: Vec<u32> },
    /// Writes the prepared rows to the job's area, in a single task.
    Materialise { dataset: StageDataset, area: String },
    /// Transforms each chunk of shards, and writes the rows if there is a destination.
    Write { reader: Reader, rows: CompiledRows, chunks: Vec<u32>, to: Option<Place> },
}

/// The index of a shard or task, and its result.
pub(crate) type Leaf<T> = (u32, Option<T>);

impl StageRunner {
    /// Opens a stage specification: plans its SQL, compiles its expressions and builds its algorithm.
    pub(crate) async fn open(work: Work, pages: StagePages, bench: Bench) -> Result<Self, Fault> {
        let bench = Bench { stores: bench.stores.metered(), ..bench };
        bench.cache.settle();
        let (leaves, kind) = match work {
            Work::Count { dataset } => {
                let dataset = pages.attach(dataset)?;
                (dataset.outline().units(), Kind::Count(Reader::open(dataset, bench.stores.clone(), None).await?))
            }
            Work::Times { dataset, columns, chunks } => {
                let reader = Reader::open(pages.attach(dataset)?, bench.stores.clone(), Some(columns)).await?;
                (chunks.len().saturating_sub(1) as u32, Kind::Times { reader, chunks })
            }
            Work::Materialise { dataset, area } => (1, Kind::Materialise { dataset: pages.attach(dataset)?, area }),
            Work::Steps { dataset, view, program } => {
                let program = sheaf_learn::registry::build_at(&program, bench.level)?;
                let dataset = pages.attach(dataset)?;
                (dataset.outline().shards(), Kind::Steps(Arc::new(Steps::open(dataset, *view, program, &bench).await?)))
            }
            Work::Write { dataset, rows, chunks, to } => {
                let (leaves, now_ns) = (chunks.len().saturating_sub(1) as u32, dataset.now_ns.unwrap_or_default());
                // The worker applies its own store restrictions, whatever the coordinator requests.
                let to = to.map(|to| Place::open(&bench.stores, &to)).transpose()?;
                let reader = Reader::open(pages.attach(dataset)?, bench.stores.clone(), rows.inputs()).await?;
                let rows = rows.compile(reader.schema(), &create_session(&bench.stores, now_ns))?;
                (leaves, Kind::Write { reader, rows, chunks, to })
            }
            Work::Paged { .. } => return Err(Fault::internal("the stage specification is paged twice")),
        };
        Ok(Self { bench, leaves, kind, turn: tokio::sync::Mutex::new(()) })
    }

    /// Returns the indices of the first `count` broadcast variables that this worker does not have yet.
    pub async fn lacking(&self, count: u32) -> Range<u32> {
        match &self.kind {
            Kind::Steps(steps) => steps.known().await..count,
            _ => count..count,
        }
    }

    /// Computes the partials of `ranges` for a step.
    pub async fn compute(self: &Arc<Self>, ranges: &[Range<u32>], told: Told) -> Result<Answer, ShardFault> {
        let _turn = self.turn.lock().await;
        let mut answer = Answer { shards: self.leaves, ..Answer::default() };
        match &self.kind {
            Kind::Steps(steps) => self.steps(steps, ranges, told, &mut answer).await?,
            _ => self.tasks(ranges, &mut answer).await?,
        }
        let bytes: usize = answer.blocks.iter().filter_map(|(_, value)| value.as_ref()).map(Vec::len).sum();
        answer.bytes_read = self.bench.stores.take_bytes_read();
        answer.grant = Some(self.bench.cache.budget().take(bytes as u64));
        Ok(answer)
    }

    /// Returns the state of an iterative stage, or `None` for a stage of one-off tasks.
    pub(crate) fn find_steps(&self) -> Option<Arc<Steps>> {
        if let Kind::Steps(steps) = &self.kind { Some(Arc::clone(steps)) } else { None }
    }

    /// Drops the per-shard state. Encoded shards stay in the cache for later stages.
    pub fn close(&self) {
        if let Kind::Steps(steps) = &self.kind {
            steps.forget();
        }
    }

    /// Loads any missing shards, and computes one step of an iterative stage on the thread pool.
    async fn steps(
        self: &Arc<Self>,
        steps: &Arc<Steps>,
        ranges: &[Range<u32>],
        mut told: Told,
        answer: &mut Answer,
    ) -> Result<(), ShardFault> {
        let first = ranges.first().map_or(0, |r| r.start);
        let began = Instant::now();
        let needed = steps.needs(ranges);
        // A step over a few shards checks only those. If one is missing, all are loaded, since later steps will need them.
        let active = steps.active_shards(&told).map_err(|fault| ShardFault { shard: first, fault })?;
        let is_cached = active.is_some_and(|active| {
            let leased = active.into_iter().filter(|shard| ranges.iter().any(|range| range.contains(shard)));
            self.bench.cache.missing(&steps.keys, leased).is_empty()
        });
        if !is_cached {
            self.prepare(ranges).await?;
        }
        answer.read_ns = nanos(began);
        let reading = steps.read_chapters(&mut told, &self.bench.cache).await;
        let reading = reading.map_err(|fault| ShardFault { shard: first, fault })?;
        let (steps, bench, leaves) = (Arc::clone(steps), self.bench.clone(), self.leaves);
        let (send, done) = tokio::sync::oneshot::channel();
        self.bench.pool.spawn(move || {
            let work = std::panic::AssertUnwindSafe(|| steps.blocks(&bench, leaves, needed, &told, &reading));
            let result = std::panic::catch_unwind(work).unwrap_or_else(|_| {
                Err(ShardFault { shard: first, fault: retryable("computing a partial panicked; see the worker's log") })
            });
            // The receiver is gone if the stage was closed in the meantime.
            let _ = send.send(result);
        });
        let computed = done.await.map_err(|_| ShardFault { shard: first, fault: retryable("the compute thread pool has shut down") })??;
        (answer.blocks, answer.split, answer.rows) = (computed.blocks, computed.split, computed.rows);
        (answer.compute_ns, answer.merge_ns) = (computed.compute_ns, computed.merge_ns);
        Ok(())
    }

    /// Reads and encodes the parts of the shards in `ranges` that are not cached. The work is split at load unit (row
    /// group) boundaries and runs in parallel.
    pub async fn prepare(self: &Arc<Self>, ranges: &[Range<u32>]) -> Result<(), ShardFault> {
        let Kind::Steps(steps) = &self.kind else { return Ok(()) };
        let _turns = self.bench.cache.turns_to_make(&steps.keys, ranges).await;
        // Group the shards by their missing parts, because each combination needs its own encoder.
        let mut lacks: BTreeMap<Vec<usize>, Vec<u32>> = BTreeMap::new();
        for (shard, lacking) in self.bench.cache.missing(&steps.keys, ranges.iter().cloned().flatten()) {
            lacks.entry(lacking).or_default().push(shard);
        }
        let mut reads = Vec::new();
        for (lacking, shards) in lacks {
            let first = |fault| ShardFault { shard: shards[0], fault };
            let encoder = steps.encoder(&lacking, &self.bench).await.map_err(first)?;
            let pieces = pieces(&shards, &steps.boundaries, self.bench.threads);
            reads.extend(pieces.into_iter().map(|piece| (Arc::clone(&encoder), piece)));
        }
        if reads.is_empty() {
            return Ok(());
        }
        let start = |(encoder, piece): (Arc<OnceCell<Encoder>>, Range<u32>)| {
            let (runner, first) = (Arc::clone(self), piece.start);
            let task = self.bench.reading.spawn(async move { runner.read(&encoder, piece).await });
            let task = AbortOnDropHandle::new(task);
            async move {
                task.await
                    .unwrap_or_else(|e| Err(ShardFault { shard: first, fault: retryable(&format!("reading panicked: {e}")) }))
            }
        };
        let mut running = futures::stream::iter(reads.into_iter().map(start)).buffer_unordered(self.bench.threads);
        while let Some(result) = running.next().await {
            result?;
        }
        self.bench.cache.settle();
        Ok(())
    }

    async fn read(&self, encoder: &OnceCell<Encoder>, piece: Range<u32>) -> Result<(), ShardFault> {
        let Some(Encoder { reader, view, parts, keys }) = encoder.get() else { return Ok(()) };
        let mut next = piece.start;
        let first = |fault| ShardFault { shard: piece.start, fault };
        let bytes = reader.working_bytes(piece.clone()).await.map_err(|e| first(e.into()))?;
        let _grant = self.bench.cache.budget().work(bytes).await;
        let mut stream = std::pin::pin!(reader.shards(piece.clone()));
        while let Some(prepared) = stream.next().await {
            let at = |fault: Fault| ShardFault { shard: next, fault };
            let prepared = prepared.map_err(|e| at(e.into()))?;
            let encoded = view.encode_whole(&prepared).map_err(|e| at(e.into()))?;
            drop(prepared);
            let made = take_apart(encoded, parts).map_err(at)?;
            self.bench.cache.insert(next, keys.iter().cloned().zip(made).collect()).map_err(at)?;
            next += 1;
        }
        Ok(())
    }

    /// Runs one-off tasks concurrently, and merges their outputs in task order.
    async fn tasks(self: &Arc<Self>, ranges: &[Range<u32>], answer: &mut Answer) -> Result<(), ShardFault> {
        let began = Instant::now();
        let mut running: FuturesUnordered<_> = FuturesUnordered::new();
        let mut waiting = ranges.iter().cloned().flatten();
        let mut leaves: Vec<Leaf<Vec<u8>>> = Vec::new();
        let start = |task: u32| {
            let runner = Arc::clone(self);
            let handle = AbortOnDropHandle::new(self.bench.reading.spawn(async move { runner.task(task).await }));
            async move { (task, handle.await.unwrap_or_else(|e| Err(retryable(&format!("task {task} panicked: {e}"))))) }
        };
        running.extend(waiting.by_ref().take(self.bench.threads).map(start));
        while let Some((task, result)) = running.next().await {
            let (output, (rows, tally)) = result.map_err(|fault| ShardFault { shard: task, fault })?;
            answer.rows += rows;
            leaves.push((task, Some(encode_outputs(&[TaskOutput { task, output, tally }]))));
            running.extend(waiting.next().map(start));
        }
        answer.read_ns = nanos(began);
        let began = Instant::now();
        leaves.sort_unstable_by_key(|(task, _)| *task);
        let blocks = merged(self.leaves, ranges, leaves, |a, b| merge_outputs(&a, &b))?;
        answer.blocks = blocks.into_iter().map(|(block, outputs)| (block.range(self.leaves), outputs)).collect();
        answer.merge_ns = nanos(began);
        Ok(())
    }

    /// Runs one task, and returns its output as JSON with statistics about the rows that it processed.
    async fn task(&self, task: u32) -> Result<(String, Made), Fault> {
        match &self.kind {
            Kind::Steps(_) => Err(Fault::internal("an iterative stage has no one-off tasks")),
            Kind::Count(reader) => {
                let rows = reader.count(task).await?;
                Ok((rows.to_string(), (rows, None)))
            }
            Kind::Times { reader, chunks } => {
                let shards = chunks[task as usize]..chunks[task as usize + 1];
                let _grant = self.bench.cache.budget().work(reader.working_bytes(shards.clone()).await?).await;
                Ok((microseconds::suffice(reader, shards).await?.to_string(), (0, None)))
            }
            Kind::Materialise { dataset, area } => {
                let written = materialise(&dataset.load_whole().await?, &self.bench.stores, area).await?;
                let rows = written.rows();
                Ok((serde_json::to_string(&written).map_err(Fault::internal)?, (rows, None)))
            }
            Kind::Write { reader, rows, chunks, to } => {
                let shards = chunks[task as usize]..chunks[task as usize + 1];
                let made = ROW_GROUP_BYTES.saturating_add(rows.bytes_at_once());
                let bytes = reader.working_bytes(shards.clone()).await?.saturating_add(made as u64);
                let _grant = self.bench.cache.budget().work(bytes).await;
                let (files, made) = match to {
                    Some(to) => write_chunk(reader, rows, shards, to, task).await?,
                    None => (Vec::new(), watch_chunk(reader, rows, shards).await?),
                };
                Ok((serde_json::to_string(&files).map_err(Fault::internal)?, made))
            }
        }
    }
}

/// Merges leaves, which must be in ascending order, into the complete reduction tree blocks of each range.
pub(crate) fn merged<T>(
    shards: u32,
    ranges: &[Range<u32>],
    leaves: Vec<Leaf<T>>,
    mut merge: impl FnMut(T, T) -> Result<T, Fault>,
) -> Result<Vec<(Block, Option<T>)>, ShardFault> {
    let mut out = Vec::new();
    let mut leaves = leaves.into_iter().peekable();
    for range in ranges {
        let mut merger = Merger::new(shards);
        while let Some((index, value)) = leaves.next_if(|(index, _)| range.contains(index)) {
            let block = Block { level: 0, index };
            merger.insert(block, value, &mut merge).map_err(|fault| ShardFault { shard: index, fault })?;
        }
        out.extend(merger.into_blocks());
    }
    Ok(out)
}

/// Groups ascending shard indices into about `threads` contiguous ranges, splitting only at gaps and at load unit
/// boundaries.
fn pieces(missing: &[u32], boundaries: &[u32], threads: usize) -> Vec<Range<u32>> {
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
    use super::pieces;

    #[test]
    fn pieces_are_contiguous_and_cut_at_units() {
        assert_eq!(pieces(&[0, 1, 2, 3, 4, 5], &[0, 2, 4], 2), vec![0..4, 4..6]);
        assert_eq!(pieces(&[0, 1, 2, 3, 4, 5], &[0, 3], 2), vec![0..3, 3..6]);
        assert_eq!(pieces(&[0, 1, 5, 6], &[0], 4), vec![0..2, 5..7]);
        assert_eq!(pieces(&[], &[0], 4), Vec::<std::ops::Range<u32>>::new());
    }
}
