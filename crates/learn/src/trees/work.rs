//! The trees under way on a shard: rows of each by node, and the rounded gradients they are grown from.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::philox::Stream;
use crate::shard::EncodedShard;
use crate::spill::{SectionReader, StateSection};

use super::bins::Bins;
use super::boosting::Part;
use super::grown::Split;
use super::layout::Binned;
use super::local::Context;
use super::partition::{Cut, Partition};
use super::slopes::{Slope, round};

/// A tree under way.
#[derive(Debug)]
pub(super) struct Work {
    /// Its number.
    pub tree: usize,
    /// Splits that are applied.
    pub splits: usize,
    /// Rows of its sample by node.
    pub partition: Partition,
    /// Rounded gradients and hessians of the training rows.
    pub pairs: Arc<Vec<u64>>,
}

impl Work {
    /// Applies the splits that it lacks.
    fn apply(&mut self, level: Level, bins: &Bins, binned: &Binned, splits: &[Split]) {
        if let Some(sparse) = binned.sparse() {
            sparse.apply_splits(level, bins, &splits[self.splits..], &mut self.partition);
            self.splits = splits.len();
            return;
        }
        let cut = |&Split { node, feature, rule, .. }: &Split| {
            let feature = feature as usize;
            Cut { node: node as usize, column: binned.column(feature), rule, missing: bins.features[feature].missing() }
        };
        self.partition.grow(level, &splits[self.splits..].iter().map(cut).collect::<Vec<_>>());
        self.splits = splits.len();
    }
}

/// The trees under way, by their numbers. Those of a forest that see the same gradients share the rounded ones.
#[derive(Debug, Default)]
pub(super) struct Bench {
    works: Vec<Work>,
    /// Of a forest: rounded gradients of each output, as far as they are made.
    shared: Vec<Option<Arc<Vec<u64>>>>,
    /// Room of trees that are finished.
    spare: Vec<Vec<u64>>,
}

/// The parts of a spilled [`Bench`] that are not arrays.
#[derive(Serialize, Deserialize)]
pub(super) struct BenchHeader {
    /// Whether each output has shared gradients.
    shared: Vec<bool>,
    works: Vec<WorkHeader>,
}

/// The parts of a spilled [`Work`] that are not arrays.
#[derive(Serialize, Deserialize)]
struct WorkHeader {
    tree: usize,
    splits: usize,
    spans: Vec<Range<u32>>,
    /// The output whose shared gradients the tree uses, or `None` if it has its own.
    shared_output: Option<usize>,
}

impl Bench {
    /// Appends the gradients and then the row partitions to the sections to spill. Shared gradients are saved once.
    pub(super) fn save<'a>(&'a self, sections: &mut Vec<StateSection<'a>>) -> BenchHeader {
        sections.extend(self.shared.iter().flatten().map(|pairs| StateSection::array(pairs.as_slice())));
        let mut works = Vec::with_capacity(self.works.len());
        for work in &self.works {
            let shared_output = self.shared.iter().position(|pairs| pairs.as_ref().is_some_and(|p| Arc::ptr_eq(p, &work.pairs)));
            if shared_output.is_none() {
                sections.push(StateSection::array(work.pairs.as_slice()));
            }
            works.push(WorkHeader {
                tree: work.tree,
                splits: work.splits,
                spans: work.partition.spans().to_vec(),
                shared_output,
            });
        }
        sections.extend(self.works.iter().map(|work| StateSection::array(work.partition.all())));
        BenchHeader { shared: self.shared.iter().map(Option::is_some).collect(), works }
    }

    /// Restores the trees from the header and the sections of [`Bench::save`].
    pub(super) fn load(header: BenchHeader, sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        let mut shared: Vec<Option<Arc<Vec<u64>>>> = Vec::with_capacity(header.shared.len());
        for is_present in header.shared {
            shared.push(is_present.then(|| sections.array()).transpose()?.map(Arc::new));
        }
        let mut gradients = Vec::with_capacity(header.works.len());
        for work in &header.works {
            gradients.push(match work.shared_output.and_then(|output| shared.get(output)?.clone()) {
                Some(pairs) => pairs,
                None => Arc::new(sections.array()?),
            });
        }
        let mut works = Vec::with_capacity(header.works.len());
        for (WorkHeader { tree, splits, spans, .. }, pairs) in header.works.into_iter().zip(gradients) {
            works.push(Work { tree, splits, partition: Partition::from_parts(sections.array()?, spans), pairs });
        }
        Ok(Self { works, shared, spare: Vec::new() })
    }

    /// Bytes on the heap.
    pub(super) fn bytes(&self) -> usize {
        let shared: usize = self.shared.iter().flatten().map(|pairs| pairs.len() * 8).sum();
        let spare: usize = self.spare.iter().map(|room| room.capacity() * 8).sum();
        let own = |work: &Work| if self.shared.is_empty() { work.pairs.len() * 8 } else { 0 };
        spare + shared + self.works.iter().map(|work| work.partition.bytes() + own(work)).sum::<usize>()
    }

    /// A tree that is under way.
    pub(super) fn of(&self, tree: usize) -> Option<&Work> {
        self.works.iter().find(|work| work.tree == tree)
    }

    /// The same, taken away.
    pub(super) fn take(&mut self, tree: usize) -> Option<Work> {
        let at = self.works.iter().position(|work| work.tree == tree)?;
        Some(self.works.swap_remove(at))
    }

    /// Keeps the room of a tree that is finished.
    pub(super) fn recycle(&mut self, work: Work) {
        self.spare.extend(Arc::try_unwrap(work.pairs));
    }

    /// Drops everything.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Drops trees before this one: they are finished.
    pub(super) fn drop_before(&mut self, tree: usize) {
        while let Some(at) = self.works.iter().position(|work| work.tree < tree) {
            let work = self.works.swap_remove(at);
            self.recycle(work);
        }
    }

    /// Brings trees to their splits, from the root where they are not under way or further on. `slopes` are those of
    /// all outputs, one after the other.
    pub(super) fn advance(
        &mut self,
        context: Context<'_>,
        shard: &EncodedShard,
        (bins, binned): (&Bins, &Binned),
        slopes: &[Slope],
        parts: &[Part],
    ) {
        let outputs = context.objective.outputs();
        let rows = slopes.len() / outputs;
        // Trees of a round have one sample.
        let mut last: Option<(usize, Vec<u16>)> = None;
        for part in parts {
            let tree = part.tree as usize;
            if self.of(tree).is_none_or(|work| work.splits > part.splits.len()) {
                if let Some(work) = self.take(tree) {
                    self.recycle(work);
                }
                let round = tree / outputs;
                let sample = match last.take().filter(|(own, _)| *own == round) {
                    Some((_, sample)) => sample,
                    None => sample(context, shard, round, rows),
                };
                let pairs = self.pairs(context, shard, &slopes[tree % outputs * rows..][..rows], part);
                self.works.push(Work { tree, splits: 0, partition: Partition::new(sample.clone()), pairs });
                last = Some((round, sample));
            }
            if let Some(work) = self.works.iter_mut().find(|work| work.tree == tree) {
                work.apply(context.level, bins, binned, &part.splits);
            }
        }
    }

    fn pairs(&mut self, context: Context<'_>, shard: &EncodedShard, slopes: &[Slope], part: &Part) -> Arc<Vec<u64>> {
        let (tree, outputs) = (part.tree as usize, context.objective.outputs());
        // Trees of a forest see the gradients of no tree: rounded once they serve all.
        let number = if context.settings.forest { tree % outputs } else { tree };
        if let Some(Some(pairs)) = self.shared.get(number).filter(|_| context.settings.forest) {
            return Arc::clone(pairs);
        }
        let key = Stream::new(context.settings.seed, "rounding", context.settings.drawn(number as u32), u64::from(shard.index))
            .bits(0) as u32;
        let mut pairs = self.spare.pop().unwrap_or_default();
        pairs.resize(slopes.len(), 0);
        round(context.level, slopes, part.scale, key, &mut pairs);
        let pairs = Arc::new(pairs);
        if context.settings.forest {
            self.shared.resize(outputs, None);
            self.shared[number] = Some(Arc::clone(&pairs));
        }
        pairs
    }
}

/// Rows of a round's trees.
fn sample(context: Context<'_>, shard: &EncodedShard, round: usize, rows: usize) -> Vec<u16> {
    let settings = context.settings;
    let draws = Stream::new(settings.seed, "rows of a tree", settings.drawn_round(round), u64::from(shard.index));
    let all = (0..rows).map(|row| row as u16);
    if settings.bootstrap {
        all.flat_map(|row| std::iter::repeat_n(row, poisson(draws.uniform(u128::from(row))))).collect()
    } else if settings.subsample < 1.0 {
        all.filter(|&row| draws.uniform(u128::from(row)) < settings.subsample).collect()
    } else {
        all.collect()
    }
}

/// A Poisson number of mean 1 from a uniform one, by its distribution.
fn poisson(uniform: f64) -> usize {
    let (mut term, mut sum, mut count) = (0.367_879_441_171_442_3, 0.367_879_441_171_442_3, 0);
    while uniform >= sum && count < 16 {
        count += 1;
        term /= count as f64;
        sum += term;
    }
    count
}
