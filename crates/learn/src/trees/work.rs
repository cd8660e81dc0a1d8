//! Worker state for the trees that are being grown on a shard: their row partitions and quantized gradients.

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

/// A tree that is being grown on one shard.
#[derive(Debug)]
pub(super) struct Work {
    /// The tree index.
    pub tree: usize,
    /// The number of splits applied so far.
    pub splits: usize,
    /// The tree's sampled rows, grouped by node.
    pub partition: Partition,
    /// The packed, quantized gradients and Hessians of the training rows.
    pub pairs: Arc<Vec<u64>>,
}

impl Work {
    /// Applies the splits that have not been applied yet.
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

/// The trees that are being grown on one shard. The trees of a forest share their quantized gradients.
#[derive(Debug, Default)]
pub(super) struct Bench {
    works: Vec<Work>,
    /// For a forest, the quantized gradients of each output, once computed.
    shared: Vec<Option<Arc<Vec<u64>>>>,
    /// The gradient buffers of finished trees, for reuse.
    spare: Vec<Vec<u64>>,
}

/// The parts of a spilled [`ActiveTrees`] that are not arrays.
#[derive(Serialize, Deserialize)]
pub(super) struct BenchHeader {
    /// Whether each output has shared gradients.
    shared: Vec<bool>,
    works: Vec<WorkHeader>,
}

/// The parts of a spilled [`ActiveTree`] that are not arrays.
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

    /// Restores the trees from the header and the sections of [`ActiveTrees::save`].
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

    /// Returns the heap size in bytes.
    pub(super) fn bytes(&self) -> usize {
        let shared: usize = self.shared.iter().flatten().map(|pairs| pairs.len() * 8).sum();
        let spare: usize = self.spare.iter().map(|room| room.capacity() * 8).sum();
        let own = |work: &Work| if self.shared.is_empty() { work.pairs.len() * 8 } else { 0 };
        spare + shared + self.works.iter().map(|work| work.partition.bytes() + own(work)).sum::<usize>()
    }

    /// Returns the state of a tree, if it is active.
    pub(super) fn of(&self, tree: usize) -> Option<&Work> {
        self.works.iter().find(|work| work.tree == tree)
    }

    /// Removes and returns the state of a tree.
    pub(super) fn take(&mut self, tree: usize) -> Option<Work> {
        let at = self.works.iter().position(|work| work.tree == tree)?;
        Some(self.works.swap_remove(at))
    }

    /// Saves the gradient buffer of a finished tree for reuse.
    pub(super) fn recycle(&mut self, work: Work) {
        self.spare.extend(Arc::try_unwrap(work.pairs));
    }

    /// Drops everything.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Drops the trees with an index below `tree`, which are finished.
    pub(super) fn drop_before(&mut self, tree: usize) {
        while let Some(at) = self.works.iter().position(|work| work.tree < tree) {
            let work = self.works.swap_remove(at);
            self.recycle(work);
        }
    }

    /// Applies the splits of `parts`, restarting a tree from its root if it is not active or is ahead of the request.
    /// `gradients` is in output-major order.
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
        // The trees of one round share a row sample.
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

    /// Returns the quantized gradients for a tree.
    fn pairs(&mut self, context: Context<'_>, shard: &EncodedShard, slopes: &[Slope], part: &Part) -> Arc<Vec<u64>> {
        let (tree, outputs) = (part.tree as usize, context.objective.outputs());
        // All trees of a forest use the initial gradients, so quantize them once per output.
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

/// Samples the rows for the trees of a round, by Poisson bootstrap or Bernoulli subsampling.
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

/// Converts a uniform random number to a Poisson(1) sample by inverting the cumulative distribution.
fn poisson(uniform: f64) -> usize {
    let (mut term, mut sum, mut count) = (0.367_879_441_171_442_3, 0.367_879_441_171_442_3, 0);
    while uniform >= sum && count < 16 {
        count += 1;
        term /= count as f64;
        sum += term;
    }
    count
}
