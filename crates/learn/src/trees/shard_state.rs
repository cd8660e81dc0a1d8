//! Per-shard training state on a worker: the binned rows, their scores, and the trees that are being grown.
//!
//! This state is only a cache. It can always be rebuilt from the shard and the broadcast variables.

use crate::algorithm::LearnError;
use crate::kernels::SimdLevel;
use crate::kernels::simd::prefetch_slice;
use crate::shard::{DataSplit, EncodedSchema, EncodedShard};
use crate::spill::{SectionReader, StateSection};

use super::binned_tree::BinnedTree;
use super::boosting::{BoostingBroadcast, BoostingInit, PartialTree};
use super::dropout::DroppedTrees;
use super::gradients::ROUNDING_BIAS;
use super::histogram::{Histogram, HistogramFeatures};
use super::layout::BinnedShard;
use super::objective::TreeObjective;
use super::params::TreeSettings;
use super::partial::{GradientStatistics, LeafSum};
use super::quantile_leaves::{QuantilePass, ResidualHistogram};
use super::scored_shard::ScoredShard;
use super::sparse::histogram::SparseHistogram;

/// The inputs that are the same for all shards in a step.
#[derive(Debug, Clone, Copy)]
pub struct TreeStepContext<'a> {
    /// The tree hyperparameters.
    pub settings: &'a TreeSettings,
    /// The objective function.
    pub objective: TreeObjective,
    /// The schema of the encoded shards.
    pub schema: &'a EncodedSchema,
    /// The SIMD instruction set.
    pub level: SimdLevel,
    /// The broadcast variables: the initialization, followed by the finished trees.
    pub broadcasts: &'a [BoostingBroadcast],
}

impl<'a> TreeStepContext<'a> {
    /// Returns the bins and base scores.
    ///
    /// # Errors
    /// Returns an error if they have not been broadcast.
    pub fn init(&self) -> Result<&'a BoostingInit, LearnError> {
        match self.broadcasts.first() {
            Some(BoostingBroadcast::Begin(begin)) => Ok(begin),
            _ => Err(LearnError::Data("the feature bins are missing from the step's broadcast variables".into())),
        }
    }

    /// Returns a finished tree.
    ///
    /// # Errors
    /// Returns an error if it has not been broadcast.
    pub fn tree(&self, number: usize) -> Result<&'a BinnedTree, LearnError> {
        match self.broadcasts.get(number + 1) {
            Some(BoostingBroadcast::Tree(tree)) => Ok(tree),
            _ => Err(LearnError::Data(format!("tree {number} is missing from the step's broadcast variables"))),
        }
    }

    /// Returns the trees that DART drops in a round, or `None` if it drops none.
    pub(super) fn dropped(&self, round: usize) -> Option<&DroppedTrees> {
        self.settings.dropout.as_ref()?.dropped(round).filter(|dropped| !dropped.trees.is_empty())
    }

    /// Returns the number of finished trees.
    pub fn finished_trees(&self) -> usize {
        self.broadcasts.len().saturating_sub(1)
    }
}

/// A worker's training state for one shard.
#[derive(Debug, Default)]
pub struct TreeShardState {
    ready: Option<ScoredShard>,
    /// The error that occurred while preparing the shard for this step, if any.
    pub fault: Option<String>,
}

impl TreeShardState {
    /// Returns whether the shard has been binned, after which its feature columns are no longer needed.
    pub fn is_ready(&self) -> bool {
        self.ready.is_some()
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        self.ready.as_ref().map_or(0, ScoredShard::bytes)
    }

    /// Returns the sections to spill, or `None` before the shard is binned. `fault` is not saved: every step sets it.
    pub(super) fn save(&self) -> Option<Vec<StateSection<'_>>> {
        self.ready.as_ref().map(ScoredShard::save)
    }

    /// Restores the state from the sections of [`TreeShardState::save`].
    pub(super) fn load(sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        Ok(Self { ready: Some(ScoredShard::load(sections)?), fault: None })
    }

    /// Computes the gradients of the ensemble of the first `trees` trees.
    ///
    /// # Errors
    /// Returns an error if the shard does not match the schema or a broadcast variable is missing.
    pub fn advance_to_gradients(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        trees: usize,
    ) -> Result<(), LearnError> {
        self.ensure_binned(context, shard)?.advance_to_gradients(context, shard, trees)
    }

    /// Partitions the rows of each growing tree according to its splits so far.
    ///
    /// # Errors
    /// See [`TreeShardState::advance_to_gradients`].
    pub fn advance_to_splits(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
        parts: &[PartialTree],
    ) -> Result<(), LearnError> {
        self.ensure_binned(context, shard)?.advance_to_splits(context, shard, parts)
    }

    /// Returns the gradient statistics and losses. Call [`TreeShardState::advance_to_gradients`] first.
    pub fn gradient_statistics(&self) -> Option<GradientStatistics> {
        Some(self.ready.as_ref()?.gradient_stats.as_ref()?.1.clone())
    }

    /// Adds the shard's rows to the histograms of the requested nodes. `features` returns the features that a tree
    /// uses.
    ///
    /// Call [`TreeShardState::advance_to_splits`] first.
    pub fn add_histograms(&self, parts: &[PartialTree], features: impl Fn(u32) -> HistogramFeatures, out: &mut [Histogram]) {
        let Some(ready) = &self.ready else { return };
        let mut out = out.iter_mut();
        for part in parts {
            let Some(active) = ready.active_trees.get(part.tree as usize) else { return };
            let features = features(part.tree);
            for (&node, out) in part.nodes.iter().zip(out.by_ref()) {
                out.add(&ready.binned, &active.pairs, active.partition.node(node as usize), &features);
            }
        }
    }

    /// Like [`Self::add_histograms`], but for multiclass trees, with one histogram per node and class.
    pub fn add_class_histograms(
        &self,
        classes: usize,
        shard: &EncodedShard,
        parts: &[PartialTree],
        features: impl Fn(u32) -> HistogramFeatures,
        out: &mut [Histogram],
    ) {
        let (Some(ready), Some(target)) = (&self.ready, &shard.target) else { return };
        let mut out = out.chunks_mut(classes);
        let mut rows: Vec<Vec<u16>> = vec![Vec::new(); classes];
        for part in parts {
            let Some(active) = ready.active_trees.get(part.tree as usize) else { return };
            let features = features(part.tree);
            for (&node, out) in part.nodes.iter().zip(out.by_ref()) {
                rows.iter_mut().for_each(Vec::clear);
                active.partition.node(node as usize).iter().for_each(|&row| rows[target[usize::from(row)] as usize].push(row));
                for (rows, out) in rows.iter().zip(out).filter(|(rows, _)| !rows.is_empty()) {
                    out.add(&ready.binned, &active.pairs, rows, &features);
                }
            }
        }
    }

    /// Returns the sparse histograms of the requested nodes, or `None` before [`TreeShardState::advance_to_splits`].
    pub(super) fn build_sparse_histograms(
        &self,
        classes: usize,
        shard: &EncodedShard,
        parts: &[PartialTree],
    ) -> Option<Vec<SparseHistogram>> {
        let ready = self.ready.as_ref()?;
        let (sparse, target) = (ready.binned.sparse()?, shard.target.as_ref()?);
        let class_of = |row: usize| if classes > 1 { target[row] as u32 } else { 0 };
        let mut out = Vec::new();
        for part in parts {
            let active = ready.active_trees.get(part.tree as usize)?;
            let build =
                |node: &u32| sparse.build_histogram(active.partition.node(*node as usize), &active.pairs, classes, class_of);
            out.extend(part.nodes.iter().map(build));
        }
        Some(out)
    }

    /// Adds the row count and weight of each class in the requested leaves. Call [`TreeShardState::advance_to_splits`]
    /// first.
    pub fn add_class_weights(
        &self,
        classes: usize,
        init: &BoostingInit,
        shard: &EncodedShard,
        parts: &[PartialTree],
        out: &mut [LeafSum],
    ) {
        let (Some(ready), Some(target)) = (&self.ready, &shard.target) else { return };
        let weight = init.row_weights(shard);
        let mut out = out.chunks_mut(classes);
        for part in parts {
            let Some(active) = ready.active_trees.get(part.tree as usize) else { return };
            for (&leaf, out) in part.nodes.iter().zip(out.by_ref()) {
                for row in active.partition.node(leaf as usize).iter().map(|&row| usize::from(row)) {
                    let out = &mut out[target[row] as usize];
                    out.rows += 1;
                    out.weight += round_to_i64(weight.as_ref().map_or(1.0, |weight| weight(row)) * init.weight_unit);
                }
            }
        }
    }

    /// Adds the exact sums of the requested leaves. Call [`TreeShardState::advance_to_splits`] first.
    pub fn add_leaves(
        &self,
        objective: TreeObjective,
        init: &BoostingInit,
        shard: &EncodedShard,
        parts: &[PartialTree],
        out: &mut [LeafSum],
    ) {
        let Some(ready) = &self.ready else { return };
        let outputs = objective.outputs();
        // For squared error, recompute the gradient from the target in `f64`. The stored `f32` gradient would cost the
        // leaf mean precision.
        let target = shard.target.as_ref().filter(|_| matches!(objective, TreeObjective::SquaredError(_)));
        let sample_weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let rows = ready.gradients.len() / outputs;
        let mut out = out.iter_mut();
        for part in parts {
            let Some(active) = ready.active_trees.get(part.tree as usize) else { return };
            let gradients = &ready.gradients[part.tree as usize % outputs * rows..][..rows];
            prefetch_slice(gradients);
            let [gradient, hessian] = LeafSum::factors(part.scale);
            for (&leaf, out) in part.nodes.iter().zip(out.by_ref()) {
                let rows = active.partition.node(leaf as usize);
                let (mut g, mut h) = (0i64, 0i64);
                for &row in rows {
                    let (row, stored) = (usize::from(row), gradients[usize::from(row)]);
                    let row_gradient = target.map_or(f64::from(stored[0]), |target| {
                        (ready.score_after_dropout(0, row) - target[row]) * sample_weight(row)
                    });
                    g = g.wrapping_add(round_to_i64(row_gradient * gradient));
                    h = h.wrapping_add(round_to_i64(f64::from(stored[1]) * hessian));
                }
                out.weight += match init.row_weights(shard) {
                    Some(weight) => rows.iter().map(|&row| round_to_i64(weight(usize::from(row)) * init.weight_unit)).sum(),
                    None => rows.len() as i64 * init.weight_unit as i64,
                };
                out.rows += rows.len() as u64;
                out.gradient += i128::from(g);
                out.hessian += i128::from(h);
            }
        }
    }

    /// Counts the residuals of the requested leaves for one pass of the quantile search. Call
    /// [`TreeShardState::advance_to_splits`] first.
    pub fn count_residuals(
        &self,
        outputs: usize,
        shard: &EncodedShard,
        parts: &[PartialTree],
        pass: &QuantilePass,
        out: &mut [ResidualHistogram],
    ) {
        let (Some(ready), Some(target)) = (&self.ready, &shard.target) else { return };
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let mut out = out.iter_mut().enumerate();
        for part in parts {
            let Some(active) = ready.active_trees.get(part.tree as usize) else { return };
            let output = part.tree as usize % outputs;
            for (&leaf, (at, out)) in part.nodes.iter().zip(out.by_ref()) {
                let rows = active.partition.node(leaf as usize).iter().map(|&row| usize::from(row));
                pass.count(at, rows.map(|row| (target[row] - ready.score_after_dropout(output, row), weight(row))), out);
            }
        }
    }

    /// Bins the shard on first use, and returns its state.
    fn ensure_binned(&mut self, context: TreeStepContext<'_>, shard: &EncodedShard) -> Result<&mut ScoredShard, LearnError> {
        if self.ready.is_none() {
            let init = context.init()?;
            let rows = shard.range(DataSplit::Validation).end;
            let binned = BinnedShard::new(context.level, context.schema, &init.bins, shard, rows)?;
            self.ready = Some(ScoredShard::new(binned, context, shard)?);
        }
        Ok(self.ready.as_mut().expect("initialized above"))
    }
}

/// Rounds a number with a magnitude below 2⁵¹ to the nearest integer.
#[inline(always)]
fn round_to_i64(x: f64) -> i64 {
    ((x + ROUNDING_BIAS).to_bits() as i64).wrapping_sub(ROUNDING_BIAS.to_bits() as i64)
}
