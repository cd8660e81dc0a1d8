//! Worker state for the trees that are being grown on a shard: their row partitions and quantized gradients.
//!
//! The coordinator chooses the splits and sends them with every step. [`ActiveTrees::advance`] applies the new ones, so
//! that the worker can build histograms for the requested nodes. The state can be spilled to disk as a header and a
//! list of arrays, called sections.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::random::generate_bits;
use sheaf_learn_core::shard::EncodedShard;
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_numeric::philox::{RandomStream, uniform};
use sheaf_numeric::simd::SimdLevel;

use super::step_context::TreeStepContext;
use super::step_input::PartialTree;
use crate::binning::bins::BinMappers;
use crate::histogram::layout::BinnedShard;
use crate::histogram::partition::RowPartition;
use crate::loss::gradient_pair::GradientScale;
use crate::loss::gradients::{RowGradient, quantize_gradients};
use crate::model::binned_tree::BinnedSplit;
use crate::params::TreeSettings;

/// A tree that is being grown on one shard.
#[derive(Debug)]
pub(crate) struct ActiveTree {
    /// The tree index.
    pub tree: usize,
    /// The number of splits applied so far.
    pub applied_splits: usize,
    /// The tree's sampled rows, grouped by node.
    pub partition: RowPartition,
    /// The packed, quantized gradients and Hessians of the training rows.
    pub gradient_pairs: Arc<Vec<u64>>,
}

impl ActiveTree {
    /// Applies the splits that have not been applied yet.
    fn apply(&mut self, simd_level: SimdLevel, bins: &BinMappers, binned: &BinnedShard, splits: &[BinnedSplit]) {
        binned.apply_splits(simd_level, bins, &splits[self.applied_splits..], &mut self.partition);
        self.applied_splits = splits.len();
    }
}

/// The trees that are being grown on one shard. The trees of a forest share their quantized gradients.
#[derive(Debug, Default)]
pub(crate) struct ActiveTrees {
    trees: Vec<ActiveTree>,
    /// For a forest, the quantized gradients of each output, once computed.
    shared_gradients: Vec<Option<Arc<Vec<u64>>>>,
    /// The gradient buffers of finished trees, for reuse.
    spare_buffers: Vec<Vec<u64>>,
}

/// The parts of a spilled [`ActiveTrees`] that are not arrays.
#[derive(Serialize, Deserialize)]
pub(crate) struct ActiveTreesHeader {
    /// Whether each output has shared gradients.
    #[serde(rename = "shared")]
    has_shared_gradients: Vec<bool>,
    /// The header of each active tree.
    #[serde(rename = "works")]
    trees: Vec<ActiveTreeHeader>,
}

/// The parts of a spilled [`ActiveTree`] that are not arrays.
#[derive(Serialize, Deserialize)]
struct ActiveTreeHeader {
    /// The tree index.
    tree: usize,
    /// The number of splits applied so far.
    splits: usize,
    /// The range of the row partition that belongs to each node.
    spans: Vec<Range<u32>>,
    /// The output whose shared gradients the tree uses, or `None` if it has its own.
    shared_output: Option<usize>,
}

impl ActiveTrees {
    /// Appends the gradients and then the row partitions to the sections to spill. Shared gradients are saved once.
    pub(crate) fn save<'a>(&'a self, sections: &mut Vec<StateSection<'a>>) -> ActiveTreesHeader {
        sections.extend(self.shared_gradients.iter().flatten().map(|pairs| StateSection::array(pairs.as_slice())));
        let mut tree_headers = Vec::with_capacity(self.trees.len());
        for active_tree in &self.trees {
            let shared_output = self.shared_gradients.iter().position(|pairs| {
                pairs.as_ref().is_some_and(|shared_pairs| Arc::ptr_eq(shared_pairs, &active_tree.gradient_pairs))
            });
            if shared_output.is_none() {
                sections.push(StateSection::array(active_tree.gradient_pairs.as_slice()));
            }
            tree_headers.push(ActiveTreeHeader {
                tree: active_tree.tree,
                splits: active_tree.applied_splits,
                spans: active_tree.partition.spans().to_vec(),
                shared_output,
            });
        }
        sections.extend(self.trees.iter().map(|active_tree| StateSection::array(active_tree.partition.all_rows())));
        ActiveTreesHeader {
            has_shared_gradients: self.shared_gradients.iter().map(Option::is_some).collect(),
            trees: tree_headers,
        }
    }

    /// Restores the trees from the header and the sections of [`ActiveTrees::save`].
    pub(crate) fn load(header: ActiveTreesHeader, sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        let mut shared_gradients: Vec<Option<Arc<Vec<u64>>>> = Vec::with_capacity(header.has_shared_gradients.len());
        for is_present in header.has_shared_gradients {
            shared_gradients.push(is_present.then(|| sections.array()).transpose()?.map(Arc::new));
        }
        let mut gradients = Vec::with_capacity(header.trees.len());
        for tree_header in &header.trees {
            gradients.push(match tree_header.shared_output.and_then(|output| shared_gradients.get(output)?.clone()) {
                Some(pairs) => pairs,
                None => Arc::new(sections.array()?),
            });
        }
        let mut trees = Vec::with_capacity(header.trees.len());
        for (ActiveTreeHeader { tree, splits, spans, .. }, pairs) in header.trees.into_iter().zip(gradients) {
            trees.push(ActiveTree {
                tree,
                applied_splits: splits,
                partition: RowPartition::from_parts(sections.array()?, spans),
                gradient_pairs: pairs,
            });
        }
        Ok(Self { trees, shared_gradients, spare_buffers: Vec::new() })
    }

    /// Returns the heap size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let shared_bytes: usize = self.shared_gradients.iter().flatten().map(|pairs| pairs.len() * 8).sum();
        let spare_bytes: usize = self.spare_buffers.iter().map(|buffer| buffer.capacity() * 8).sum();
        let unshared_bytes =
            |active: &ActiveTree| if self.shared_gradients.is_empty() { active.gradient_pairs.len() * 8 } else { 0 };
        spare_bytes
            + shared_bytes
            + self.trees.iter().map(|active| active.partition.bytes() + unshared_bytes(active)).sum::<usize>()
    }

    /// Returns the state of a tree, if it is active.
    pub(crate) fn get(&self, tree: usize) -> Option<&ActiveTree> {
        self.trees.iter().find(|active| active.tree == tree)
    }

    /// Removes and returns the state of a tree.
    pub(crate) fn take(&mut self, tree: usize) -> Option<ActiveTree> {
        let index = self.trees.iter().position(|active| active.tree == tree)?;
        Some(self.trees.swap_remove(index))
    }

    /// Saves the gradient buffer of a finished tree for reuse.
    pub(crate) fn recycle(&mut self, active_tree: ActiveTree) {
        // A buffer that is still shared is not recycled.
        self.spare_buffers.extend(Arc::try_unwrap(active_tree.gradient_pairs));
    }

    /// Drops everything.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Drops the trees with an index below `tree`, which are finished.
    pub(crate) fn drop_before(&mut self, tree: usize) {
        while let Some(index) = self.trees.iter().position(|active| active.tree < tree) {
            let active = self.trees.swap_remove(index);
            self.recycle(active);
        }
    }

    /// Applies the splits of `partial_trees`, restarting a tree from its root if it is not active or is ahead of the
    /// request. `gradients` is in output-major order.
    pub(crate) fn advance(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        (bins, binned): (&BinMappers, &BinnedShard),
        gradients: &[RowGradient],
        partial_trees: &[PartialTree],
    ) {
        let outputs = context.objective.outputs();
        let rows = gradients.len() / outputs;
        // The trees of one round share a row sample.
        let mut last_sample: Option<(usize, Vec<u16>)> = None;
        for partial_tree in partial_trees {
            let tree = partial_tree.tree as usize;
            if self.get(tree).is_none_or(|active| active.applied_splits > partial_tree.splits.len()) {
                if let Some(active) = self.take(tree) {
                    self.recycle(active);
                }
                let round = tree / outputs;
                let sample = match last_sample.take().filter(|(sampled_round, _)| *sampled_round == round) {
                    Some((_, sample)) => sample,
                    None => sample_round_rows(context, shard, round, rows),
                };
                let pairs = self.quantized_gradients(context, shard, &gradients[tree % outputs * rows..][..rows], partial_tree);
                self.trees.push(ActiveTree {
                    tree,
                    applied_splits: 0,
                    partition: RowPartition::new(sample.clone()),
                    gradient_pairs: pairs,
                });
                last_sample = Some((round, sample));
            }
            if let Some(active) = self.trees.iter_mut().find(|active| active.tree == tree) {
                active.apply(context.simd_level, bins, binned, &partial_tree.splits);
            }
        }
    }

    /// Returns the quantized gradients for a tree.
    fn quantized_gradients(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        gradients: &[RowGradient],
        partial_tree: &PartialTree,
    ) -> Arc<Vec<u64>> {
        let (tree, outputs) = (partial_tree.tree as usize, context.objective.outputs());
        // All trees of a forest use the initial gradients, so quantize them once per output.
        let gradient_index = if context.settings.forest { tree % outputs } else { tree };
        if let Some(Some(pairs)) = self.shared_gradients.get(gradient_index).filter(|_| context.settings.forest) {
            return Arc::clone(pairs);
        }
        let mut pairs = self.spare_buffers.pop().unwrap_or_default();
        pairs.resize(gradients.len(), 0);
        quantize_shard_gradients(context, shard.index, (gradient_index, partial_tree.scale), gradients, &mut pairs);
        let pairs = Arc::new(pairs);
        if context.settings.forest {
            self.shared_gradients.resize(outputs, None);
            self.shared_gradients[gradient_index] = Some(Arc::clone(&pairs));
        }
        pairs
    }
}

/// Quantizes the gradients of a shard for the tree that has this index and scale.
pub(crate) fn quantize_shard_gradients(
    context: TreeStepContext<'_>,
    shard: u32,
    (tree, scale): (usize, GradientScale),
    gradients: &[RowGradient],
    out: &mut [u64],
) {
    let settings = context.settings;
    let stream = RandomStream::new(settings.seed, "rounding", settings.tree_seed_index(tree as u32), u64::from(shard));
    quantize_gradients(context.simd_level, gradients, scale, stream.bits(0) as u32, out);
}

/// Returns how often the trees of a round use each row of a shard, by Poisson bootstrap or Bernoulli subsampling.
pub(crate) fn sample_row_counts(settings: &TreeSettings, shard: u32, round: usize, rows: usize) -> Vec<u8> {
    let stream = RandomStream::new(settings.seed, "rows of a tree", settings.round_seed_index(round), u64::from(shard));
    let uniform_numbers = || generate_bits(stream, rows as u32).into_iter().map(uniform);
    if settings.bootstrap {
        return uniform_numbers().map(|uniform| poisson(uniform) as u8).collect();
    }
    if settings.subsample < 1.0 {
        return uniform_numbers().map(|uniform| u8::from(uniform < settings.subsample)).collect();
    }
    vec![1; rows]
}

/// Lists the rows of a shard that the trees of a round use.
fn sample_round_rows(context: TreeStepContext<'_>, shard: &EncodedShard, round: usize, rows: usize) -> Vec<u16> {
    let settings = context.settings;
    if settings.bootstrap {
        return repeat_rows::<MAX_BOOTSTRAP_COUNT>(sample_row_counts(settings, shard.index, round, rows));
    }
    if settings.subsample < 1.0 {
        return repeat_rows::<1>(sample_row_counts(settings, shard.index, round, rows));
    }
    (0..rows).map(|row| row as u16).collect()
}

/// Lists each row as often as its count says, which is at most `MAX`.
fn repeat_rows<const MAX: usize>(counts: Vec<u8>) -> Vec<u16> {
    let (mut rows, mut end) = (vec![0; counts.iter().map(|count| usize::from(*count)).sum::<usize>() + MAX], 0);
    for (row, count) in counts.into_iter().enumerate() {
        // A fixed-size write avoids an unpredictable branch. Later rows overwrite the excess.
        rows[end..end + MAX].fill(row as u16);
        end += usize::from(count);
    }
    rows.truncate(end);
    rows
}

/// The maximum number of times that a bootstrap sample contains a row.
pub(crate) const MAX_BOOTSTRAP_COUNT: usize = 16;

/// Converts a uniform random number to a Poisson(1) sample by inverting the cumulative distribution.
#[inline(always)]
fn poisson(uniform: f64) -> usize {
    const CUMULATIVE: [f64; MAX_BOOTSTRAP_COUNT] = {
        // Start with P(0) = 1/e.
        let (mut sums, mut count) = ([0.367_879_441_171_442_3; MAX_BOOTSTRAP_COUNT], 1);
        let mut term = sums[0];
        while count < MAX_BOOTSTRAP_COUNT {
            term /= count as f64;
            sums[count] = sums[count - 1] + term;
            count += 1;
        }
        sums
    };
    let count_below = |sums: &[f64]| sums.iter().map(|sum| usize::from(uniform >= *sum)).sum();
    // Counts above four are rare.
    if uniform < CUMULATIVE[4] { count_below(&CUMULATIVE[..4]) } else { count_below(&CUMULATIVE) }
}
