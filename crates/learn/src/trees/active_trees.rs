//! Worker state for the trees that are being grown on a shard: their row partitions and quantized gradients.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::algorithm::LearnError;
use crate::kernels::SimdLevel;
use crate::philox::RandomStream;
use crate::shard::EncodedShard;
use crate::spill::{SectionReader, StateSection};

use super::binned_tree::BinnedSplit;
use super::bins::BinMappers;
use super::boosting::PartialTree;
use super::gradients::{RowGradient, quantize_gradients};
use super::layout::BinnedShard;
use super::partition::{PartitionSplit, RowPartition};
use super::shard_state::TreeStepContext;

/// A tree that is being grown on one shard.
#[derive(Debug)]
pub(super) struct ActiveTree {
    /// The tree index.
    pub tree: usize,
    /// The number of splits applied so far.
    pub splits: usize,
    /// The tree's sampled rows, grouped by node.
    pub partition: RowPartition,
    /// The packed, quantized gradients and Hessians of the training rows.
    pub pairs: Arc<Vec<u64>>,
}

impl ActiveTree {
    /// Applies the splits that have not been applied yet.
    fn apply(&mut self, level: SimdLevel, bins: &BinMappers, binned: &BinnedShard, splits: &[BinnedSplit]) {
        if let Some(sparse) = binned.sparse() {
            sparse.apply_splits(level, bins, &splits[self.splits..], &mut self.partition);
            self.splits = splits.len();
            return;
        }
        let to_partition_split = |&BinnedSplit { node, feature, rule, .. }: &BinnedSplit| {
            let feature = feature as usize;
            PartitionSplit {
                node: node as usize,
                column: binned.column(feature),
                rule,
                missing: bins.features[feature].missing_bin(),
            }
        };
        self.partition.apply_splits(level, &splits[self.splits..].iter().map(to_partition_split).collect::<Vec<_>>());
        self.splits = splits.len();
    }
}

/// The trees that are being grown on one shard. The trees of a forest share their quantized gradients.
#[derive(Debug, Default)]
pub(super) struct ActiveTrees {
    trees: Vec<ActiveTree>,
    /// For a forest, the quantized gradients of each output, once computed.
    shared: Vec<Option<Arc<Vec<u64>>>>,
    /// The gradient buffers of finished trees, for reuse.
    spare: Vec<Vec<u64>>,
}

/// The parts of a spilled [`ActiveTrees`] that are not arrays.
#[derive(Serialize, Deserialize)]
pub(super) struct ActiveTreesHeader {
    /// Whether each output has shared gradients.
    shared: Vec<bool>,
    works: Vec<ActiveTreeHeader>,
}

/// The parts of a spilled [`ActiveTree`] that are not arrays.
#[derive(Serialize, Deserialize)]
struct ActiveTreeHeader {
    tree: usize,
    splits: usize,
    spans: Vec<Range<u32>>,
    /// The output whose shared gradients the tree uses, or `None` if it has its own.
    shared_output: Option<usize>,
}

impl ActiveTrees {
    /// Appends the gradients and then the row partitions to the sections to spill. Shared gradients are saved once.
    pub(super) fn save<'a>(&'a self, sections: &mut Vec<StateSection<'a>>) -> ActiveTreesHeader {
        sections.extend(self.shared.iter().flatten().map(|pairs| StateSection::array(pairs.as_slice())));
        let mut works = Vec::with_capacity(self.trees.len());
        for active in &self.trees {
            let shared_output =
                self.shared.iter().position(|pairs| pairs.as_ref().is_some_and(|p| Arc::ptr_eq(p, &active.pairs)));
            if shared_output.is_none() {
                sections.push(StateSection::array(active.pairs.as_slice()));
            }
            works.push(ActiveTreeHeader {
                tree: active.tree,
                splits: active.splits,
                spans: active.partition.spans().to_vec(),
                shared_output,
            });
        }
        sections.extend(self.trees.iter().map(|active| StateSection::array(active.partition.all())));
        ActiveTreesHeader { shared: self.shared.iter().map(Option::is_some).collect(), works }
    }

    /// Restores the trees from the header and the sections of [`ActiveTrees::save`].
    pub(super) fn load(header: ActiveTreesHeader, sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        let mut shared: Vec<Option<Arc<Vec<u64>>>> = Vec::with_capacity(header.shared.len());
        for is_present in header.shared {
            shared.push(is_present.then(|| sections.array()).transpose()?.map(Arc::new));
        }
        let mut gradients = Vec::with_capacity(header.works.len());
        for active in &header.works {
            gradients.push(match active.shared_output.and_then(|output| shared.get(output)?.clone()) {
                Some(pairs) => pairs,
                None => Arc::new(sections.array()?),
            });
        }
        let mut works = Vec::with_capacity(header.works.len());
        for (ActiveTreeHeader { tree, splits, spans, .. }, pairs) in header.works.into_iter().zip(gradients) {
            works.push(ActiveTree { tree, splits, partition: RowPartition::from_parts(sections.array()?, spans), pairs });
        }
        Ok(Self { trees: works, shared, spare: Vec::new() })
    }

    /// Returns the heap size in bytes.
    pub(super) fn bytes(&self) -> usize {
        let shared: usize = self.shared.iter().flatten().map(|pairs| pairs.len() * 8).sum();
        let spare: usize = self.spare.iter().map(|buffer| buffer.capacity() * 8).sum();
        let unshared_bytes = |active: &ActiveTree| if self.shared.is_empty() { active.pairs.len() * 8 } else { 0 };
        spare + shared + self.trees.iter().map(|active| active.partition.bytes() + unshared_bytes(active)).sum::<usize>()
    }

    /// Returns the state of a tree, if it is active.
    pub(super) fn get(&self, tree: usize) -> Option<&ActiveTree> {
        self.trees.iter().find(|active| active.tree == tree)
    }

    /// Removes and returns the state of a tree.
    pub(super) fn take(&mut self, tree: usize) -> Option<ActiveTree> {
        let at = self.trees.iter().position(|active| active.tree == tree)?;
        Some(self.trees.swap_remove(at))
    }

    /// Saves the gradient buffer of a finished tree for reuse.
    pub(super) fn recycle(&mut self, active: ActiveTree) {
        self.spare.extend(Arc::try_unwrap(active.pairs));
    }

    /// Drops everything.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Drops the trees with an index below `tree`, which are finished.
    pub(super) fn drop_before(&mut self, tree: usize) {
        while let Some(at) = self.trees.iter().position(|active| active.tree < tree) {
            let active = self.trees.swap_remove(at);
            self.recycle(active);
        }
    }

    /// Applies the splits of `parts`, restarting a tree from its root if it is not active or is ahead of the request.
    /// `gradients` is in output-major order.
    pub(super) fn advance(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        (bins, binned): (&BinMappers, &BinnedShard),
        gradients: &[RowGradient],
        parts: &[PartialTree],
    ) {
        let outputs = context.objective.outputs();
        let rows = gradients.len() / outputs;
        // The trees of one round share a row sample.
        let mut last: Option<(usize, Vec<u16>)> = None;
        for part in parts {
            let tree = part.tree as usize;
            if self.get(tree).is_none_or(|active| active.splits > part.splits.len()) {
                if let Some(active) = self.take(tree) {
                    self.recycle(active);
                }
                let round = tree / outputs;
                let sample = match last.take().filter(|(sampled_round, _)| *sampled_round == round) {
                    Some((_, sample)) => sample,
                    None => sample_round_rows(context, shard, round, rows),
                };
                let pairs = self.quantized_gradients(context, shard, &gradients[tree % outputs * rows..][..rows], part);
                self.trees.push(ActiveTree { tree, splits: 0, partition: RowPartition::new(sample.clone()), pairs });
                last = Some((round, sample));
            }
            if let Some(active) = self.trees.iter_mut().find(|active| active.tree == tree) {
                active.apply(context.level, bins, binned, &part.splits);
            }
        }
    }

    /// Returns the quantized gradients for a tree.
    fn quantized_gradients(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        gradients: &[RowGradient],
        part: &PartialTree,
    ) -> Arc<Vec<u64>> {
        let (tree, outputs) = (part.tree as usize, context.objective.outputs());
        // All trees of a forest use the initial gradients, so quantize them once per output.
        let number = if context.settings.forest { tree % outputs } else { tree };
        if let Some(Some(pairs)) = self.shared.get(number).filter(|_| context.settings.forest) {
            return Arc::clone(pairs);
        }
        let key = RandomStream::new(
            context.settings.seed,
            "rounding",
            context.settings.tree_seed_index(number as u32),
            u64::from(shard.index),
        )
        .bits(0) as u32;
        let mut pairs = self.spare.pop().unwrap_or_default();
        pairs.resize(gradients.len(), 0);
        quantize_gradients(context.level, gradients, part.scale, key, &mut pairs);
        let pairs = Arc::new(pairs);
        if context.settings.forest {
            self.shared.resize(outputs, None);
            self.shared[number] = Some(Arc::clone(&pairs));
        }
        pairs
    }
}

/// Samples the rows for the trees of a round, by Poisson bootstrap or Bernoulli subsampling.
fn sample_round_rows(context: TreeStepContext<'_>, shard: &EncodedShard, round: usize, rows: usize) -> Vec<u16> {
    let settings = context.settings;
    let stream = RandomStream::new(settings.seed, "rows of a tree", settings.round_seed_index(round), u64::from(shard.index));
    let all = (0..rows).map(|row| row as u16);
    if settings.bootstrap {
        all.flat_map(|row| std::iter::repeat_n(row, poisson(stream.uniform(u128::from(row))))).collect()
    } else if settings.subsample < 1.0 {
        all.filter(|&row| stream.uniform(u128::from(row)) < settings.subsample).collect()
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
