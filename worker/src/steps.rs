//! A stage of steps on one worker: what it keeps per shard and per stage, and how the shards of a step become tree
//! blocks. Partials of floats are merged leaf by leaf along the tree; those that are sums of integers are added into
//! one accumulator per thread and range, for a histogram must not be made per shard.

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

/// What a step is told: its message, how many chapters it goes with, and those that were fetched for it.
#[derive(Debug, Default)]
pub struct Told {
    /// The step's message.
    pub message: Bytes,
    /// How many chapters it goes with.
    pub chapters: u32,
    /// Number of the first fetched chapter.
    pub first: u32,
    /// Chapters that the stage lacked.
    pub fetched: Vec<Bytes>,
    /// In a reduce-scatter step, tells the program how to split its partials.
    pub routing: Option<Bytes>,
}

/// Everything that a stage of steps keeps.
pub(crate) struct Steps {
    dataset: StageDataset,
    view: View,
    parts: Vec<Part>,
    pub(crate) keys: Vec<PartKey>,
    /// The parts without the columns, and their keys.
    frame: (Vec<Part>, Vec<PartKey>),
    /// Keys of the columns.
    columns: Vec<PartKey>,
    in_use: InUse,
    pub(crate) boundaries: Vec<u32>,
    program: Box<dyn Program>,
    /// Decoded once for all steps. A step that was given up may still read them: whoever adds some waits for it.
    chapters: Arc<RwLock<Kept>>,
    locals: ShardStates,
    pub(crate) owner_caches: OwnerCaches,
    /// What makes the parts at these positions.
    encoders: Mutex<BTreeMap<Vec<usize>, Arc<OnceCell<Encoder>>>>,
}

/// Chapters and the memory that they take, about: their bytes, as far as it was granted.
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

/// Blocks of one step, and what they took.
pub(crate) struct Computed {
    pub(crate) blocks: Vec<(Range<u32>, Option<Vec<u8>>)>,
    pub(crate) split: Vec<SplitPartial>,
    pub(crate) rows: u64,
    pub(crate) compute_ns: u64,
    pub(crate) merge_ns: u64,
}

/// Ranges of shards with their partials.
type Sums = Vec<(Range<u32>, Option<Summed<Partial>>)>;

/// Chapters that nobody changes while a step reads them.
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

    /// What makes the parts at `lacking`; compiled when it is first needed.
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

    /// Forgets what was kept per shard.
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

    /// Returns the chapters that are here, and keeps them from changing.
    pub(crate) async fn lock_chapters(&self) -> Reading {
        Reading(Arc::clone(&self.chapters).read_owned().await)
    }

    /// How many chapters there are.
    pub(crate) async fn known(&self) -> u32 {
        self.chapters.read().await.chapters.len() as u32
    }

    /// Decodes the fetched chapters that are new, and gives all to a step.
    pub(crate) async fn read_chapters(&self, told: &mut Told, cache: &ShardCache) -> Result<Reading, Fault> {
        let fetched = std::mem::take(&mut told.fetched);
        if !fetched.is_empty() {
            let mut kept = self.chapters.write().await;
            for (number, chapter) in (told.first as usize..).zip(fetched) {
                // Another order may have brought it meanwhile.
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

    /// Says that a step is about to read shards.
    pub(crate) fn needs(&self, ranges: &[Range<u32>]) -> Needed {
        self.in_use.needs(ranges)
    }

    /// A shard from the cache; what was on disk counts as long as the grant lives.
    fn shard(&self, cache: &ShardCache, index: u32, columns: bool) -> Result<(EncodedShard, Option<Grant>), Fault> {
        let (parts, keys) = if columns { (&self.parts, &self.keys) } else { (&self.frame.0, &self.frame.1) };
        let found = cache.get(keys, index)?.ok_or_else(|| retryable("the shard left the cache before it was used"))?;
        Ok((put_together(index, parts.iter().copied().zip(found.values), self.view.held_out)?, found.grant))
    }

    /// The blocks of the needed shards for a step, encoded.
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
        let exchanger = self.program.exchanger().ok_or_else(|| Fault::internal("the program has no reduce-scatter"))?;
        let split = |(shards, sum): (Range<u32>, Option<Summed<Partial>>)| {
            let pieces = sum.map(|sum| exchanger.split_partial(routing, sum.value)).transpose()?.unwrap_or_default();
            let pieces = pieces.into_par_iter().map(|piece| piece.map(|piece| Bytes::from(piece.into_bytes()))).collect();
            Ok(SplitPartial { shards, pieces })
        };
        partials.into_par_iter().map(split).collect()
    }

    /// Drops a third of the caches, chosen by the message's content: what is lost must be made again
    /// with the same bits. What another step is about to read stays.
    fn forget_some(&self, message: &[u8]) {
        let salt = canonical::hash_bytes(message);
        let chosen = |shard: u32| canonical::hash_bytes(format!("{salt}{shard}").as_bytes()).as_bytes()[0].is_multiple_of(3);
        for shard in self.locals.shards().into_iter().filter(|s| chosen(*s)) {
            self.locals.remove(shard);
            self.in_use.forget(shard);
        }
    }
}

/// One step over some shards.
struct Round<'a> {
    steps: &'a Steps,
    bench: &'a Bench,
    step: &'a dyn Step,
}

impl Round<'_> {
    /// The partials of the ranges, merged along the tree.
    fn merged(&self, ranges: &[Range<u32>], active: Option<&[u32]>, leaves: u32) -> Result<Merged<Partial>, ShardFault> {
        let room = Room::new(self.bench.cache.budget(), self.step.sum_bytes() as u64);
        let leaf = |shard: u32| self.with(shard, |encoded, local| self.partial(encoded, local));
        merged(ranges, active, leaves, &room, leaf, |a, b| Ok(self.steps.program.merge(a, b)?))
    }

    /// The sum of every range, and the rows of all.
    fn sums(&self, ranges: &[Range<u32>]) -> Result<(Sums, u64), ShardFault> {
        let room = Room::new(self.bench.cache.budget(), self.step.sum_bytes() as u64);
        let add = |shard: u32, sum: &mut Option<Partial>| Ok(self.with(shard, |encoded, local| self.add(encoded, local, sum))?.1);
        sums(ranges, &room, add, |a, b| Ok(self.steps.program.merge(a, b)?))
    }

    /// The shard's partial; in paranoid mode it must come out again from an emptied local.
    fn partial(&self, encoded: &EncodedShard, local: &mut Local) -> Result<Option<Partial>, Fault> {
        let partial = self.step.partial(encoded, local);
        if self.bench.paranoid && self.step.partial(encoded, &mut self.steps.program.local()) != partial {
            return Err(Fault::internal(format!("two partials of shard {} differ", encoded.index)));
        }
        Ok(partial)
    }

    /// Adds the shard to a sum; in paranoid mode alone, twice, and compared with its partial.
    fn add(&self, encoded: &EncodedShard, local: &mut Local, sum: &mut Option<Partial>) -> Result<(), Fault> {
        if self.bench.paranoid {
            let partial = self.partial(encoded, local)?;
            let mut alone = None;
            self.step.accumulate(encoded, &mut self.steps.program.local(), &mut alone)?;
            if alone != partial {
                return Err(Fault::internal(format!("shard {} adds something else than its partial", encoded.index)));
            }
        }
        Ok(self.step.accumulate(encoded, local, sum)?)
    }

    /// Calls `with` with a shard, as far as the step reads it, and what is kept for it; gives the shard's rows too.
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
