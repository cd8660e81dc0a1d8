//! Iterative stages on a worker: the state that persists between steps, and the computation of one step's partials.
//!
//! Floating-point partials are merged along the reduction tree, so that the result is reproducible. Integer partials
//! can be added in any order, so they go into one accumulator per thread and range. That avoids allocating a histogram
//! for every shard.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use rayon::prelude::*;
use sheaf_dataflow::pages::StageDataset;
use sheaf_dataflow::reader::Reader;
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::view::{CompiledView, Part, View};
use sheaf_learn::algorithm::Exchange;
use sheaf_learn::program::{Chapters, Local, Partial, Program, Step};
use sheaf_learn::shard::EncodedShard;
use sheaf_records::canonical;
use sheaf_records::fault::Fault;
use sheaf_runtime::memory::Grant;
use tokio::sync::{OnceCell, OwnedRwLockReadGuard, RwLock};

use crate::cache::{InUse, Needed, PartKey, ShardCache};
use crate::error::{ShardFault, retryable};
use crate::exchange::{OwnerCaches, SplitPartial};
use crate::leaves::{Merged, merged};
use crate::parts::put_together;
use crate::shard_state::{ShardStates, StateContext};
use crate::stage::Bench;
use crate::sums::{Room, Summed, sums};
use crate::timing::nanos;

/// The input of a step, with the broadcast variables that were fetched for it.
#[derive(Debug, Default)]
pub struct Told {
    /// The encoded step input.
    pub message: Bytes,
    /// The number of broadcast variables that the step uses.
    pub chapters: u32,
    /// The index of the first variable in `fetched`.
    pub first: u32,
    /// The encoded broadcast variables that this worker did not have yet.
    pub fetched: Vec<Bytes>,
    /// In a reduce-scatter step, tells the algorithm how to split its partials.
    pub routing: Option<Bytes>,
}

/// The state of an iterative stage.
pub(crate) struct Steps {
    dataset: StageDataset,
    view: View,
    parts: Vec<Part>,
    pub(crate) keys: Vec<PartKey>,
    /// The parts other than the feature columns, and their cache keys.
    frame: (Vec<Part>, Vec<PartKey>),
    /// The cache keys of the feature columns.
    columns: Vec<PartKey>,
    in_use: InUse,
    /// The shard indices at which load units start.
    pub(crate) boundaries: Vec<u32>,
    program: Box<dyn Program>,
    /// The broadcast variables, decoded once for all steps. An abandoned step may still be reading them, so appending
    /// waits for the write lock.
    chapters: Arc<RwLock<Kept>>,
    locals: ShardStates,
    pub(crate) owner_caches: OwnerCaches,
    /// The encoder for each combination of missing parts, keyed by their positions in `parts`.
    encoders: Mutex<BTreeMap<Vec<usize>, Arc<OnceCell<Encoder>>>>,
}

/// Decoded broadcast variables and their memory reservations. The reservations use the encoded sizes, and are skipped
/// if they do not fit.
struct Kept {
    chapters: Chapters,
    grants: Vec<Grant>,
}

/// Reads and encodes some parts of a view.
pub(crate) struct Encoder {
    pub(crate) reader: Reader,
    pub(crate) view: CompiledView,
    pub(crate) parts: Vec<Part>,
    pub(crate) keys: Vec<PartKey>,
}

/// The encoded partials of one step, with its row count and timings.
pub(crate) struct Computed {
    pub(crate) blocks: Vec<(Range<u32>, Option<Vec<u8>>)>,
    pub(crate) split: Vec<SplitPartial>,
    pub(crate) rows: u64,
    pub(crate) compute_ns: u64,
    pub(crate) merge_ns: u64,
}

/// Ranges of shards with their partials.
type Sums = Vec<(Range<u32>, Option<Summed<Partial>>)>;

/// A read lock on the broadcast variables.
pub(crate) struct Reading(OwnedRwLockReadGuard<Kept>);

impl Reading {
    pub(crate) fn chapters(&self) -> &Chapters {
        &self.0.chapters
    }
}

impl Steps {
    pub(crate) async fn open(dataset: StageDataset, view: View, program: Box<dyn Program>, bench: &Bench) -> Result<Self, Fault> {
        let fingerprint = dataset.outline().fingerprint();
        let (parts, names): (Vec<Part>, Vec<String>) = view.parts().into_iter().unzip();
        let key = |name: String| canonical::hash(&(&fingerprint, name)).map(PartKey::from).map_err(Fault::internal);
        let keys = names.into_iter().map(key).collect::<Result<Vec<_>, _>>()?;
        let named = || parts.iter().zip(&keys);
        let besides = named().filter(|(part, _)| !matches!(part, Part::Column(_)));
        let columns = named().filter(|(part, _)| matches!(part, Part::Column(_)));
        let kept = Kept { chapters: program.chapters(), grants: Vec::new() };
        Ok(Self {
            frame: besides.map(|(part, key)| (*part, Arc::clone(key))).unzip(),
            columns: columns.map(|(_, key)| Arc::clone(key)).collect(),
            in_use: bench.cache.in_use(&keys),
            boundaries: dataset.outline().boundaries(),
            dataset,
            view,
            parts,
            keys,
            program,
            chapters: Arc::new(RwLock::new(kept)),
            locals: ShardStates::default(),
            owner_caches: OwnerCaches::default(),
            encoders: Mutex::default(),
        })
    }

    /// Returns the encoder for the parts at the positions `missing`, compiling it on first use.
    pub(crate) async fn encoder(&self, lacking: &[usize], bench: &Bench) -> Result<Arc<OnceCell<Encoder>>, Fault> {
        let cell = {
            let mut encoders = self.encoders.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(encoders.entry(lacking.to_vec()).or_default())
        };
        let compile = || async {
            let parts: Vec<Part> = lacking.iter().map(|at| self.parts[*at]).collect();
            let view = self.view.only(&parts);
            let reader = Reader::open_view(self.dataset.clone(), bench.stores.clone(), &view).await?;
            let session = create_session(&bench.stores, self.dataset.outline().now_ns.unwrap_or_default());
            let view = view.compile(reader.schema(), &session)?;
            Ok::<_, Fault>(Encoder { reader, view, parts, keys: lacking.iter().map(|at| Arc::clone(&self.keys[*at])).collect() })
        };
        cell.get_or_try_init(compile).await?;
        Ok(cell)
    }

    /// Drops the per-shard state and the caches of owned partitions.
    pub(crate) fn forget(&self) {
        self.locals.clear();
        self.owner_caches.clear();
    }

    pub(crate) fn program(&self) -> &dyn Program {
        self.program.as_ref()
    }

    pub(crate) fn count_shards(&self) -> u32 {
        self.dataset.outline().shards()
    }

    /// Returns a read lock on the broadcast variables.
    pub(crate) async fn lock_chapters(&self) -> Reading {
        Reading(Arc::clone(&self.chapters).read_owned().await)
    }

    /// Returns the number of cached broadcast variables.
    pub(crate) async fn known(&self) -> u32 {
        self.chapters.read().await.chapters.len() as u32
    }

    /// Decodes and appends the newly fetched broadcast variables, and returns a read lock on all of them.
    pub(crate) async fn read_chapters(&self, told: &mut Told, cache: &ShardCache) -> Result<Reading, Fault> {
        let fetched = std::mem::take(&mut told.fetched);
        if !fetched.is_empty() {
            let mut kept = self.chapters.write().await;
            for (number, chapter) in (told.first as usize..).zip(fetched) {
                // Another command may have appended this variable in the meantime.
                if number == kept.chapters.len() {
                    self.program.append(&mut kept.chapters, &chapter)?;
                    kept.grants.extend(cache.make_room(chapter.len() as u64));
                }
            }
        }
        Ok(self.lock_chapters().await)
    }

    /// Returns the shards that take part in a step; `None` means all of them.
    pub(crate) fn active_shards(&self, told: &Told) -> Result<Option<Vec<u32>>, Fault> {
        Ok(self.program.active_shards(&told.message)?)
    }

    /// Pins shards in the cache for the duration of a step.
    pub(crate) fn needs(&self, ranges: &[Range<u32>]) -> Needed {
        self.in_use.needs(ranges)
    }

    /// Assembles a shard from the cache, with its feature columns only if `columns` is true. The returned reservation
    /// covers the parts that were read from disk.
    fn shard(&self, cache: &ShardCache, index: u32, columns: bool) -> Result<(EncodedShard, Option<Grant>), Fault> {
        let (parts, keys) = if columns { (&self.parts, &self.keys) } else { (&self.frame.0, &self.frame.1) };
        let found = cache.get(keys, index)?.ok_or_else(|| retryable("the shard was evicted from the cache before it was used"))?;
        Ok((put_together(index, parts.iter().copied().zip(found.values), self.view.held_out)?, found.grant))
    }

    /// Computes and encodes the partials of the pinned shards for one step.
    pub(crate) fn blocks(
        &self,
        bench: &Bench,
        leaves: u32,
        needed: Needed,
        told: &Told,
        reading: &Reading,
    ) -> Result<Computed, ShardFault> {
        let ranges = needed.ranges();
        let first = ranges.first().map_or(0, |r| r.start);
        let at = |fault: Fault| ShardFault { shard: first, fault };
        let began = Instant::now();
        let step = self.program.open(&reading.0.chapters, told.chapters as usize, &told.message).map_err(|e| at(e.into()))?;
        let round = Round { steps: self, bench, step: step.as_ref() };
        let (blocks, rows, merge_ns) = match self.program.exchange() {
            Exchange::Tree => {
                let active = self.active_shards(told).map_err(at)?;
                let merged = round.merged(ranges, active.as_deref(), leaves)?;
                (merged.blocks.into_iter().map(|(block, sum)| (block.range(leaves), sum)).collect(), merged.rows, merged.merge_ns)
            }
            Exchange::Sum => {
                let (blocks, rows) = round.sums(ranges)?;
                (blocks, rows, 0)
            }
        };
        let (compute_ns, began) = (nanos(began).saturating_sub(merge_ns), Instant::now());
        let (blocks, split) = match &told.routing {
            None => {
                (blocks.into_par_iter().map(|(range, sum)| (range, sum.map(|sum| sum.value.into_bytes()))).collect(), Vec::new())
            }
            Some(routing) => {
                let split = self.split_partials(blocks, routing).map_err(at)?;
                let digest =
                    |partial: &SplitPartial| (partial.shards.clone(), Some(partial.compute_digest().to_le_bytes().to_vec()));
                (split.par_iter().map(digest).collect(), split)
            }
        };
        drop(needed);
        if bench.paranoid {
            self.forget_some(&told.message);
        }
        Ok(Computed { blocks, split, rows, compute_ns, merge_ns: merge_ns + nanos(began) })
    }

    /// Splits partials for the owners of a reduce-scatter step, and encodes the pieces.
    fn split_partials(&self, partials: Sums, routing: &[u8]) -> Result<Vec<SplitPartial>, Fault> {
        let exchanger = self.program.exchanger().ok_or_else(|| Fault::internal("the algorithm does not support reduce-scatter"))?;
        let split = |(shards, sum): (Range<u32>, Option<Summed<Partial>>)| {
            let pieces = sum.map(|sum| exchanger.split_partial(routing, sum.value)).transpose()?.unwrap_or_default();
            let pieces = pieces.into_par_iter().map(|piece| piece.map(|piece| Bytes::from(piece.into_bytes()))).collect();
            Ok(SplitPartial { shards, pieces })
        };
        partials.into_par_iter().map(split).collect()
    }

    /// Drops the state and cached parts of about a third of the shards, chosen by a hash of the step input. Paranoid
    /// mode uses this to check that recomputing them gives identical results. Shards that another step has pinned stay
    /// cached.
    fn forget_some(&self, message: &[u8]) {
        let salt = canonical::hash_bytes(message);
        let chosen = |shard: u32| canonical::hash_bytes(format!("{salt}{shard}").as_bytes()).as_bytes()[0].is_multiple_of(3);
        for shard in self.locals.shards().into_iter().filter(|s| chosen(*s)) {
            self.locals.remove(shard);
            self.in_use.forget(shard);
        }
    }
}

/// The execution of one step over some shards.
struct Round<'a> {
    steps: &'a Steps,
    bench: &'a Bench,
    step: &'a dyn Step,
}

impl Round<'_> {
    /// Computes the partials of the ranges and merges them along the reduction tree.
    fn merged(&self, ranges: &[Range<u32>], active: Option<&[u32]>, leaves: u32) -> Result<Merged<Partial>, ShardFault> {
        let room = Room::new(self.bench.cache.budget(), self.step.sum_bytes() as u64);
        let leaf = |shard: u32| self.with(shard, |encoded, local| self.partial(encoded, local));
        merged(ranges, active, leaves, &room, leaf, |a, b| Ok(self.steps.program.merge(a, b)?))
    }

    /// Returns the sum of the partials of each range, and the total number of rows.
    fn sums(&self, ranges: &[Range<u32>]) -> Result<(Sums, u64), ShardFault> {
        let room = Room::new(self.bench.cache.budget(), self.step.sum_bytes() as u64);
        let add = |shard: u32, sum: &mut Option<Partial>| Ok(self.with(shard, |encoded, local| self.add(encoded, local, sum))?.1);
        sums(ranges, &room, add, |a, b| Ok(self.steps.program.merge(a, b)?))
    }

    /// Computes a shard's partial. Paranoid mode checks that empty per-shard state gives the same result.
    fn partial(&self, encoded: &EncodedShard, local: &mut Local) -> Result<Option<Partial>, Fault> {
        let partial = self.step.partial(encoded, local);
        if self.bench.paranoid && self.step.partial(encoded, &mut self.steps.program.local()) != partial {
            return Err(Fault::internal(format!("two partials of shard {} differ", encoded.index)));
        }
        Ok(partial)
    }

    /// Adds a shard to an accumulator. Paranoid mode also checks that accumulating the shard alone equals its partial.
    fn add(&self, encoded: &EncodedShard, local: &mut Local, sum: &mut Option<Partial>) -> Result<(), Fault> {
        if self.bench.paranoid {
            let partial = self.partial(encoded, local)?;
            let mut alone = None;
            self.step.accumulate(encoded, &mut self.steps.program.local(), &mut alone)?;
            if alone != partial {
                return Err(Fault::internal(format!("accumulating shard {} gives a different result than computing its partial", encoded.index)));
            }
        }
        Ok(self.step.accumulate(encoded, local, sum)?)
    }

    /// Calls `compute` with a shard and its per-shard state, and also returns the shard's row count. The feature
    /// columns are only loaded if the step reads them.
    fn with<T>(
        &self,
        shard: u32,
        with: impl FnOnce(&EncodedShard, &mut Local) -> Result<T, Fault>,
    ) -> Result<(T, u64), ShardFault> {
        let Self { steps, bench, step } = *self;
        let (program, columns) = (steps.program.as_ref(), steps.columns.as_slice());
        let context = StateContext { program, step, columns, cache: &bench.cache, metrics: &bench.metrics };
        let result = steps.locals.update(&context, shard, |local| {
            let (encoded, _reading) = steps.shard(&bench.cache, shard, bench.paranoid || step.reads_columns(local))?;
            Ok((with(&encoded, local)?, encoded.rows as u64))
        });
        result.map_err(|fault| ShardFault { shard, fault })
    }
}
