//! Iterative stages on a worker: the state that persists between steps, and the computation of one step's *partials*
//! (the partial results of shards).
//!
//! Floating-point partials are merged along the reduction tree, a fixed binary tree over the shards, so that the result
//! is reproducible. Integer partials can be added in any order, so they go into one accumulator per thread and range.
//! That avoids allocating a histogram for every shard.
//!
//! Encoded shards are cached in *parts*, such as one column or the target (see [`ShardPart`]).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use rayon::prelude::*;
use sheaf_cluster_runtime::hold;
use sheaf_cluster_runtime::memory::MemoryGrant;
use sheaf_data_features::encoding::{CompiledEncoding, EncodingSpec, ShardPart};
use sheaf_data_features::reader::ShardReader;
use sheaf_data_shards::paged_file_list::StageDataset;
use sheaf_errors::{ExecutionError, LearnError};
use sheaf_learn_core::algorithm::MergeStrategy;
use sheaf_learn_core::program::{BroadcastVariables, DistributedProgram, ErasedPartial, ErasedShardState, ProgramStep};
use sheaf_learn_core::shard::{EncodedColumn, EncodedShard, F32Column};
use sheaf_numeric::canonical_json;
use tokio::sync::{OnceCell, OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::cache::shard_parts::assemble_shard;
use crate::cache::{PartKey, PartUsageGuard, PinnedShards, ShardCache};
use crate::compute_result::split_partial::SplitPartial;
use crate::error::{ShardFault, retryable};
use crate::exchange::lock;
use crate::exchange::owner_cache::OwnerCaches;
use crate::resources::WorkerResources;
use crate::stage::accumulate::{AccumulatorMemory, ReservedPartial, accumulate_ranges};
use crate::stage::partial_merge::{MergedPartials, compute_and_merge};
use crate::stage::shard_state::{ShardStates, StateContext};
use crate::stage::timing::elapsed_nanos;
use crate::user_code::AlgorithmCalls;

/// The input of a step, with the broadcast variables that were fetched for it.
#[derive(Debug, Default)]
pub struct FetchedStepInput {
    /// The encoded step input.
    pub step_input: Bytes,
    /// The number of broadcast variables that the step uses.
    pub broadcast_count: u32,
    /// The index of the first variable in `fetched_broadcasts`.
    pub first_broadcast_index: u32,
    /// The encoded broadcast variables that this worker did not have yet.
    pub fetched_broadcasts: Vec<Bytes>,
    /// In a reduce-scatter step, tells the algorithm how to split its partials.
    pub routing: Option<Bytes>,
}

/// The state of an iterative stage.
pub(crate) struct IterativeStage {
    dataset: StageDataset,
    /// Describes how prepared rows are converted into the algorithm's input.
    encoding: EncodingSpec,
    parts: Vec<ShardPart>,
    /// The cache key of each of `parts`.
    pub(crate) keys: Vec<PartKey>,
    /// The parts other than the feature columns, and their cache keys.
    non_column_parts: (Vec<ShardPart>, Vec<PartKey>),
    /// The shards that have been assembled from those parts. They share their values with the cache, which keeps them in
    /// memory while the stage is open.
    shards_without_columns: Mutex<BTreeMap<u32, Arc<EncodedShard>>>,
    /// The cache keys of the feature columns.
    column_keys: Vec<PartKey>,
    pub(crate) usage_guard: PartUsageGuard,
    /// The shard indices at which load units (Parquet row groups) start. With Python code, every shard counts as one, so
    /// that a single row group keeps all threads busy.
    pub(crate) unit_boundaries: Vec<u32>,
    program: Box<dyn DistributedProgram>,
    /// The Python calls of the program.
    pub(crate) calls: Arc<AlgorithmCalls>,
    /// The broadcast variables, decoded once for all steps. An abandoned step may still be reading them, so appending
    /// waits for the write lock.
    broadcasts: Arc<RwLock<CachedBroadcasts>>,
    shard_states: ShardStates,
    /// The caches of the reduce-scatter partitions that this worker owns.
    pub(crate) owner_caches: OwnerCaches,
    /// The encoder for each combination of missing parts, keyed by their positions in `parts`.
    encoders: Mutex<BTreeMap<Vec<usize>, Arc<OnceCell<PartEncoder>>>>,
}

/// Decoded broadcast variables and their memory reservations. The reservations use the encoded sizes, and are skipped
/// if they do not fit.
struct CachedBroadcasts {
    variables: BroadcastVariables,
    grants: Vec<MemoryGrant>,
}

/// Reads shards and encodes a subset of their parts.
pub(crate) struct PartEncoder {
    pub(crate) reader: ShardReader,
    /// The compiled encoding specification, which converts prepared rows into the values of `parts`.
    pub(crate) view: CompiledEncoding,
    pub(crate) parts: Vec<ShardPart>,
    pub(crate) keys: Vec<PartKey>,
}

/// The encoded partials of one step, with its row count and timings.
pub(crate) struct ComputedStep {
    pub(crate) blocks: Vec<(Range<u32>, Option<Vec<u8>>)>,
    pub(crate) split_partials: Vec<SplitPartial>,
    pub(crate) rows: u64,
    pub(crate) compute_ns: u64,
    pub(crate) merge_ns: u64,
}

/// The partials of one step before they are encoded, with its row count and timings.
pub(crate) struct StepPartials {
    pub(crate) blocks: RangePartials,
    pub(crate) rows: u64,
    pub(crate) compute_ns: u64,
    pub(crate) merge_ns: u64,
}

/// Ranges of shards with their partials.
pub(crate) type RangePartials = Vec<(Range<u32>, Option<ReservedPartial<ErasedPartial>>)>;

/// A read lock on the broadcast variables.
pub(crate) struct BroadcastReadGuard(OwnedRwLockReadGuard<CachedBroadcasts>);

impl BroadcastReadGuard {
    pub(crate) fn variables(&self) -> &BroadcastVariables {
        &self.0.variables
    }
}

/// A write lock on the broadcast variables.
pub(crate) struct BroadcastWriteGuard(OwnedRwLockWriteGuard<CachedBroadcasts>);

impl BroadcastWriteGuard {
    pub(crate) fn variables(&self) -> &BroadcastVariables {
        &self.0.variables
    }

    /// Decodes and appends the variable with this index, unless an earlier command has done so.
    pub(crate) fn insert(
        &mut self,
        program: &dyn DistributedProgram,
        index: usize,
        encoded: &[u8],
        cache: &ShardCache,
    ) -> Result<(), ExecutionError> {
        if index == self.0.variables.len() {
            program.append_broadcast_variable(&mut self.0.variables, encoded)?;
            self.0.grants.extend(cache.reserve_with_eviction(encoded.len() as u64));
        }
        Ok(())
    }
}

impl IterativeStage {
    pub(crate) async fn open(
        dataset: StageDataset,
        encoding: EncodingSpec,
        program: Box<dyn DistributedProgram>,
        calls: Arc<AlgorithmCalls>,
        resources: &WorkerResources,
    ) -> Result<Self, ExecutionError> {
        let mut fingerprint = dataset.without_paged_files().cache_key();
        // A job with Python code shares no cached parts. Their values may depend on its namespace or on the installed
        // packages, and a call that hangs would keep other jobs waiting for their encoding locks.
        let python_job = resources.execution.user_code.scope.job.as_deref();
        fingerprint.push_str(python_job.unwrap_or_default());
        let unit_boundaries = match python_job {
            Some(_) => (0..dataset.without_paged_files().shard_count()).collect(),
            None => dataset.without_paged_files().boundaries(),
        };
        let (parts, names): (Vec<ShardPart>, Vec<String>) = encoding.parts().into_iter().unzip();
        let keys = names.iter().map(|name| PartKey::new(&fingerprint, name)).collect::<Result<Vec<_>, _>>()?;
        let keyed_parts = || parts.iter().zip(&keys);
        let non_columns = keyed_parts().filter(|(part, _)| !matches!(part, ShardPart::Column(_)));
        let columns = keyed_parts().filter(|(part, _)| matches!(part, ShardPart::Column(_)));
        let cached = CachedBroadcasts { variables: program.new_broadcast_variables(), grants: Vec::new() };
        Ok(Self {
            non_column_parts: non_columns.map(|(part, key)| (*part, *key)).unzip(),
            column_keys: columns.map(|(_, key)| *key).collect(),
            shards_without_columns: Mutex::default(),
            usage_guard: resources.cache.mark_in_use(&keys),
            unit_boundaries,
            dataset,
            encoding,
            parts,
            keys,
            program,
            calls,
            broadcasts: Arc::new(RwLock::new(cached)),
            shard_states: ShardStates::default(),
            owner_caches: OwnerCaches::default(),
            encoders: Mutex::default(),
        })
    }

    /// Returns the encoder for the parts at the positions `missing`, compiling it on first use.
    pub(crate) async fn encoder(
        &self,
        missing: &[usize],
        resources: &WorkerResources,
    ) -> Result<Arc<OnceCell<PartEncoder>>, ExecutionError> {
        let cell = {
            let mut encoders = self.encoders.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(encoders.entry(missing.to_vec()).or_default())
        };
        let compile = || async {
            let parts: Vec<ShardPart> = missing.iter().map(|position| self.parts[*position]).collect();
            let encoding = self.encoding.select_parts(&parts);
            let mut reader =
                ShardReader::open_for_encoding(self.dataset.clone(), resources.execution.stores.clone(), &encoding).await?;
            // The results of Python code may depend on its batches.
            if encoding.is_row_wise() && resources.execution.user_code.scope.job.is_none() {
                reader.stream_long_strings();
            }
            let create_session =
                || resources.execution.create_session(self.dataset.without_paged_files().now_ns.unwrap_or_default());
            let encoding = encoding.compile_with_lazy_session(reader.schema(), create_session)?;
            Ok::<_, ExecutionError>(PartEncoder {
                reader,
                view: encoding,
                parts,
                keys: missing.iter().map(|position| self.keys[*position]).collect(),
            })
        };
        cell.get_or_try_init(compile).await?;
        Ok(cell)
    }

    /// Drops the per-shard state and the caches of owned partitions.
    pub(crate) fn clear_state(&self) {
        self.shard_states.clear();
        self.owner_caches.clear();
    }

    pub(crate) fn program(&self) -> &dyn DistributedProgram {
        self.program.as_ref()
    }

    pub(crate) fn count_shards(&self) -> u32 {
        self.dataset.without_paged_files().shard_count()
    }

    /// Returns a read lock on the broadcast variables.
    pub(crate) async fn lock_broadcasts(&self) -> BroadcastReadGuard {
        BroadcastReadGuard(Arc::clone(&self.broadcasts).read_owned().await)
    }

    /// Returns a write lock on the broadcast variables.
    pub(crate) async fn lock_broadcasts_mut(&self) -> BroadcastWriteGuard {
        BroadcastWriteGuard(Arc::clone(&self.broadcasts).write_owned().await)
    }

    /// Returns the number of cached broadcast variables.
    pub(crate) async fn count_broadcasts(&self) -> u32 {
        self.broadcasts.read().await.variables.len() as u32
    }

    /// Decodes and appends the newly fetched broadcast variables, and returns a read lock on all of them.
    pub(crate) async fn update_broadcasts(
        &self,
        input: &mut FetchedStepInput,
        cache: &ShardCache,
    ) -> Result<BroadcastReadGuard, ExecutionError> {
        let fetched = std::mem::take(&mut input.fetched_broadcasts);
        if !fetched.is_empty() {
            let mut cached = self.lock_broadcasts_mut().await;
            for (index, encoded) in (input.first_broadcast_index as usize..).zip(fetched) {
                cached.insert(self.program(), index, &encoded, cache)?;
            }
        }
        Ok(self.lock_broadcasts().await)
    }

    /// Returns the shards that take part in a step; `None` means all of them.
    pub(crate) fn active_shards(&self, input: &FetchedStepInput) -> Result<Option<Vec<u32>>, ExecutionError> {
        Ok(self.program.active_shards(&input.step_input)?)
    }

    /// Pins shards in the cache for the duration of a step.
    pub(crate) fn pin_shards(&self, ranges: &[Range<u32>]) -> PinnedShards {
        self.usage_guard.pin_shards(ranges)
    }

    /// Assembles a shard from the cache, with its feature columns only if `with_columns` is true. The returned
    /// reservation covers the parts that were read from disk.
    fn load_cached_shard(
        &self,
        cache: &ShardCache,
        index: u32,
        with_columns: bool,
    ) -> Result<(Arc<EncodedShard>, Option<MemoryGrant>), ExecutionError> {
        if !with_columns && let Some(shard) = lock(&self.shards_without_columns).get(&index) {
            return Ok((Arc::clone(shard), None));
        }
        let (parts, keys) =
            if with_columns { (&self.parts, &self.keys) } else { (&self.non_column_parts.0, &self.non_column_parts.1) };
        let cached_shard =
            cache.get(keys, index)?.ok_or_else(|| retryable("the shard was evicted from the cache before it was used"))?;
        let shard = Arc::new(assemble_shard(index, parts.iter().copied().zip(cached_shard.values), self.encoding.held_out_fold)?);
        if !with_columns && cached_shard.grant.is_none() {
            lock(&self.shards_without_columns).insert(index, Arc::clone(&shard));
        }
        Ok((shard, cached_shard.grant))
    }

    /// Computes the partials of pinned shards for one step, which uses the first `broadcast_count` variables.
    pub(crate) fn compute_ranges(
        &self,
        resources: &WorkerResources,
        ranges: &[Range<u32>],
        step_input: &[u8],
        broadcasts: &BroadcastVariables,
        broadcast_count: usize,
    ) -> Result<StepPartials, ShardFault> {
        let shard = ranges.first().map_or(0, |r| r.start);
        hold::wait_while_held("compute", 0).map_err(|fault| ShardFault { shard, fault })?;
        let to_shard_fault = |error: LearnError| ShardFault { shard, fault: error.into() };
        let start_time = Instant::now();
        let step = self.program.open_step(broadcasts, broadcast_count, step_input).map_err(to_shard_fault)?;
        let execution = StepExecution { stage: self, resources, step: step.as_ref() };
        let (blocks, rows, merge_ns) = match self.program.merge_strategy() {
            MergeStrategy::Tree => {
                let active_shards = self.program.active_shards(step_input).map_err(to_shard_fault)?;
                let shard_count = self.count_shards();
                let merged = execution.merge_along_tree(ranges, active_shards.as_deref(), shard_count)?;
                let blocks = merged.blocks.into_iter().map(|(block, sum)| (block.range(shard_count), sum));
                (blocks.collect(), merged.rows, merged.merge_ns)
            }
            MergeStrategy::Sum => {
                let (blocks, rows) = execution.sum_ranges(ranges)?;
                (blocks, rows, 0)
            }
        };
        Ok(StepPartials { blocks, rows, compute_ns: elapsed_nanos(start_time).saturating_sub(merge_ns), merge_ns })
    }

    /// Computes and encodes the partials of the pinned shards for one step.
    pub(crate) fn compute_partials(
        &self,
        resources: &WorkerResources,
        pinned_shards: PinnedShards,
        input: &FetchedStepInput,
        broadcasts: &BroadcastReadGuard,
    ) -> Result<ComputedStep, ShardFault> {
        let ranges = pinned_shards.ranges();
        let first_shard = ranges.first().map_or(0, |r| r.start);
        let to_shard_fault = |fault: ExecutionError| ShardFault { shard: first_shard, fault };
        let StepPartials { blocks, rows, compute_ns, merge_ns } =
            self.compute_ranges(resources, ranges, &input.step_input, broadcasts.variables(), input.broadcast_count as usize)?;
        let start_time = Instant::now();
        // In a reduce-scatter step, the partials stay on this worker, and only their digests go to the coordinator.
        let (blocks, split_partials) = match &input.routing {
            None => {
                (blocks.into_par_iter().map(|(range, sum)| (range, sum.map(|sum| sum.value.into_bytes()))).collect(), Vec::new())
            }
            Some(routing) => {
                let split_partials = self.split_partials(blocks, routing).map_err(to_shard_fault)?;
                let digest = |partial: &SplitPartial| {
                    (partial.shards.clone(), partial.compute_digest().map(|hash| hash.to_le_bytes().to_vec()))
                };
                (split_partials.par_iter().map(digest).collect(), split_partials)
            }
        };
        drop(pinned_shards);
        if resources.paranoid {
            self.evict_random_shards(&input.step_input);
        }
        Ok(ComputedStep { blocks, split_partials, rows, compute_ns, merge_ns: merge_ns + elapsed_nanos(start_time) })
    }

    /// Splits a partial into one piece per partition of a reduce-scatter step.
    pub(crate) fn split_partial(
        &self,
        partial: ErasedPartial,
        routing: &[u8],
    ) -> Result<Vec<Option<ErasedPartial>>, ExecutionError> {
        let algorithm = self
            .program
            .as_reduce_scatter()
            .ok_or_else(|| ExecutionError::internal("the algorithm does not support reduce-scatter"))?;
        Ok(algorithm.split_partial(routing, partial)?)
    }

    /// Splits partials for the owners of a reduce-scatter step, and encodes the pieces.
    fn split_partials(&self, partials: RangePartials, routing: &[u8]) -> Result<Vec<SplitPartial>, ExecutionError> {
        let split = |(shards, sum): (Range<u32>, Option<ReservedPartial<ErasedPartial>>)| {
            let pieces = sum.map(|sum| self.split_partial(sum.value, routing)).transpose()?.unwrap_or_default();
            let pieces = pieces.into_par_iter().map(|piece| piece.map(|piece| Bytes::from(piece.into_bytes()))).collect();
            Ok(SplitPartial { shards, pieces })
        };
        partials.into_par_iter().map(split).collect()
    }

    /// Drops the state and cached parts of about a third of the shards, chosen by a hash of `seed`. Paranoid
    /// mode uses this to check that recomputing them gives identical results. Shards that another step has pinned stay
    /// cached.
    pub(crate) fn evict_random_shards(&self, seed: &[u8]) {
        let salt = canonical_json::hash_bytes(seed);
        let is_selected =
            |shard: u32| canonical_json::hash_bytes(format!("{salt}{shard}").as_bytes()).as_bytes()[0].is_multiple_of(3);
        for shard in self.shard_states.shards().into_iter().filter(|s| is_selected(*s)) {
            self.shard_states.remove(shard);
            self.usage_guard.evict_shard(shard);
        }
    }
}

fn is_widened(column: &EncodedColumn) -> bool {
    matches!(column, EncodedColumn::F32(F32Column::Narrow(column)) if column.widened().is_some())
}

/// The execution of one step over some shards.
struct StepExecution<'a> {
    stage: &'a IterativeStage,
    resources: &'a WorkerResources,
    step: &'a dyn ProgramStep,
}

impl StepExecution<'_> {
    /// Computes the partials of the ranges and merges them along the reduction tree.
    fn merge_along_tree(
        &self,
        ranges: &[Range<u32>],
        active_shards: Option<&[u32]>,
        shard_count: u32,
    ) -> Result<MergedPartials<ErasedPartial>, ShardFault> {
        let memory = AccumulatorMemory::new(self.resources.cache.budget(), self.step.estimate_total_bytes() as u64);
        let compute_shard =
            |shard: u32| self.resources.lane.run(|| self.with_shard(shard, |encoded, state| self.partial(encoded, state)));
        compute_and_merge(ranges, active_shards, shard_count, &memory, compute_shard, |a, b| {
            Ok(self.stage.program.merge(a, b)?)
        })
    }

    /// Returns the sum of the partials of each range, and the total number of rows.
    fn sum_ranges(&self, ranges: &[Range<u32>]) -> Result<(RangePartials, u64), ShardFault> {
        let memory = AccumulatorMemory::new(self.resources.cache.budget(), self.step.estimate_total_bytes() as u64);
        let add = |shard: u32, sum: &mut Option<ErasedPartial>| {
            Ok(self.resources.lane.run(|| self.with_shard(shard, |encoded, state| self.add(encoded, state, sum)))?.1)
        };
        accumulate_ranges(ranges, &memory, add, |a, b| Ok(self.stage.program.merge(a, b)?))
    }

    /// Computes a shard's partial. Paranoid mode, the determinism check, verifies that empty per-shard state gives the
    /// same result.
    fn partial(&self, encoded: &EncodedShard, state: &mut ErasedShardState) -> Result<Option<ErasedPartial>, ExecutionError> {
        let partial = self.step.partial(encoded, state);
        if self.resources.paranoid && self.step.partial(encoded, &mut self.stage.program.new_shard_state()) != partial {
            return Err(ExecutionError::internal(format!("two partials of shard {} differ", encoded.index)));
        }
        Ok(partial)
    }

    /// Adds a shard to an accumulator. Paranoid mode also checks that accumulating the shard alone equals its partial.
    fn add(
        &self,
        encoded: &EncodedShard,
        state: &mut ErasedShardState,
        sum: &mut Option<ErasedPartial>,
    ) -> Result<(), ExecutionError> {
        if self.resources.paranoid {
            let partial = self.partial(encoded, state)?;
            let mut single_shard_sum = None;
            self.step.accumulate(encoded, &mut self.stage.program.new_shard_state(), &mut single_shard_sum)?;
            if single_shard_sum != partial {
                return Err(ExecutionError::internal(format!(
                    "accumulating shard {} gives a different result than computing its partial",
                    encoded.index
                )));
            }
        }
        Ok(self.step.accumulate(encoded, state, sum)?)
    }

    /// Calls `compute` with a shard and its per-shard state, and also returns the shard's row count. The feature
    /// columns are only loaded if the step reads them.
    fn with_shard<T>(
        &self,
        shard: u32,
        compute: impl FnOnce(&EncodedShard, &mut ErasedShardState) -> Result<T, ExecutionError>,
    ) -> Result<(T, u64), ShardFault> {
        let Self { stage, resources, step } = *self;
        let (program, columns) = (stage.program.as_ref(), stage.column_keys.as_slice());
        let context = StateContext { program, step, column_keys: columns, cache: &resources.cache, metrics: &resources.metrics };
        let result = stage.shard_states.update(&context, shard, |state| {
            let (encoded, grant) =
                stage.load_cached_shard(&resources.cache, shard, resources.paranoid || step.reads_columns(state))?;
            let earlier_failures = stage.calls.count_failures();
            let value = compute(&encoded, state);
            let rows = encoded.rows as u64;
            let has_widened = encoded.columns.iter().any(is_widened);
            drop((encoded, grant));
            if has_widened {
                resources.cache.settle_widened(columns, shard);
            }
            let value = value?;
            // The error discards the state, which may hold placeholders for the results of the failed call.
            if stage.calls.count_failures() > earlier_failures {
                return Err(retryable("a call of Python code failed"));
            }
            Ok((value, rows))
        });
        result.map_err(|fault| ShardFault { shard, fault })
    }
}
