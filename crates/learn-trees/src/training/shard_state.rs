//! Per-shard training state on a worker: the binned rows, their scores, and the trees that are being grown.
//!
//! This state is only a cache. It can always be rebuilt from the shard and the broadcast variables (the bins, base
//! scores and finished trees, which each worker fetches once).

use sheaf_errors::LearnError;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_numeric::simd::prefetch_slice;

use super::scored_shard::ScoredShard;
use crate::growth::partial::{GradientStatistics, LeafSum};
use crate::growth::quantile_leaves::{QuantilePass, ResidualHistogram};
use crate::growth::shard_rows::ShardRows;
use crate::growth::step_context::TreeStepContext;
use crate::growth::step_input::{BoostingInit, PartialTree};
use crate::histogram::Histogram;
use crate::histogram::layout::BinnedShard;
use crate::histogram::sparse_histogram::SparseHistogram;
use crate::loss::gradient_pair::GradientScale;
use crate::loss::gradients::{ROUNDING_BIAS, RowGradient};
use crate::loss::objective::TreeObjective;

/// A worker's training state for one shard.
#[derive(Debug, Default)]
pub struct TreeShardState {
    /// The binned rows and their scores, or `None` until the shard is first used.
    scored: Option<ScoredShard>,
    /// The error that occurred while preparing the shard for this step, if any.
    pub error: Option<String>,
}

impl TreeShardState {
    /// Returns whether the shard has been binned, after which its feature columns are no longer needed.
    pub fn is_binned(&self) -> bool {
        self.scored.is_some()
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        self.scored.as_ref().map_or(0, ScoredShard::bytes)
    }

    /// Returns the sections to spill, or `None` before the shard is binned. `error` is not saved: every step sets it.
    pub(crate) fn save(&self) -> Option<Vec<StateSection<'_>>> {
        self.scored.as_ref().map(ScoredShard::save)
    }

    /// Restores the state from the sections of [`TreeShardState::save`].
    pub(crate) fn load(sections: &mut SectionReader<'_>) -> Result<Self, LearnError> {
        Ok(Self { scored: Some(ScoredShard::load(sections)?), error: None })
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
        partial_trees: &[PartialTree],
    ) -> Result<(), LearnError> {
        self.ensure_binned(context, shard)?.advance_to_splits(context, shard, partial_trees)
    }

    /// Returns the gradient statistics and losses. Call [`TreeShardState::advance_to_gradients`] first.
    pub fn gradient_statistics(&self) -> Option<GradientStatistics> {
        Some(self.scored.as_ref()?.gradient_stats.as_ref()?.1.clone())
    }

    /// Returns the binned training rows, if there are any. Call [`TreeShardState::ensure_binned`] first.
    pub(crate) fn copy_rows(&self, shard: &EncodedShard) -> Option<ShardRows> {
        ShardRows::new(shard, &self.scored.as_ref()?.binned)
    }

    /// Adds the shard's rows to the histograms of the requested nodes.
    ///
    /// Call [`TreeShardState::advance_to_splits`] first.
    pub fn add_histograms(&self, partial_trees: &[PartialTree], out: &mut [Histogram]) {
        let Some(scored_shard) = &self.scored else { return };
        let mut out = out.iter_mut();
        for partial_tree in partial_trees {
            let Some(active_tree) = scored_shard.active_trees.get(partial_tree.tree as usize) else { return };
            for (&node, out) in partial_tree.nodes.iter().zip(out.by_ref()) {
                out.add(&scored_shard.binned, &active_tree.gradient_pairs, active_tree.partition.node(node as usize));
            }
        }
    }

    /// Like [`Self::add_histograms`], but for multiclass trees, with one histogram per node and class.
    pub fn add_class_histograms(
        &self,
        classes: usize,
        shard: &EncodedShard,
        partial_trees: &[PartialTree],
        out: &mut [Histogram],
    ) {
        let (Some(scored_shard), Some(target)) = (&self.scored, &shard.target) else { return };
        let mut out = out.chunks_mut(classes);
        let mut rows: Vec<Vec<u16>> = vec![Vec::new(); classes];
        for partial_tree in partial_trees {
            let Some(active_tree) = scored_shard.active_trees.get(partial_tree.tree as usize) else { return };
            for (&node, out) in partial_tree.nodes.iter().zip(out.by_ref()) {
                rows.iter_mut().for_each(Vec::clear);
                active_tree
                    .partition
                    .node(node as usize)
                    .iter()
                    .for_each(|&row| rows[target[usize::from(row)] as usize].push(row));
                for (rows, out) in rows.iter().zip(out).filter(|(rows, _)| !rows.is_empty()) {
                    out.add(&scored_shard.binned, &active_tree.gradient_pairs, rows);
                }
            }
        }
    }

    /// Returns the sparse histograms of the requested nodes, or `None` before [`TreeShardState::advance_to_splits`].
    pub(crate) fn build_sparse_histograms(
        &self,
        classes: usize,
        shard: &EncodedShard,
        partial_trees: &[PartialTree],
    ) -> Option<Vec<SparseHistogram>> {
        let scored_shard = self.scored.as_ref()?;
        let (sparse, target) = (scored_shard.binned.sparse()?, shard.target.as_ref()?);
        let class_of = |row: usize| if classes > 1 { target[row] as u32 } else { 0 };
        let mut histograms = Vec::new();
        for partial_tree in partial_trees {
            let active_tree = scored_shard.active_trees.get(partial_tree.tree as usize)?;
            let build = |node: &u32| {
                sparse.build_histogram(active_tree.partition.node(*node as usize), &active_tree.gradient_pairs, classes, class_of)
            };
            histograms.extend(partial_tree.nodes.iter().map(build));
        }
        Some(histograms)
    }

    /// Adds the row count and weight of each class in the requested leaves. Call [`TreeShardState::advance_to_splits`]
    /// first.
    pub fn add_class_weights(
        &self,
        classes: usize,
        init: &BoostingInit,
        shard: &EncodedShard,
        partial_trees: &[PartialTree],
        out: &mut [LeafSum],
    ) {
        let (Some(scored_shard), Some(target)) = (&self.scored, &shard.target) else { return };
        let exact_weight = fixed_point_weights(init, shard);
        let mut out = out.chunks_mut(classes);
        for partial_tree in partial_trees {
            let Some(active_tree) = scored_shard.active_trees.get(partial_tree.tree as usize) else { return };
            for (&leaf, out) in partial_tree.nodes.iter().zip(out.by_ref()) {
                for row in active_tree.partition.node(leaf as usize).iter().map(|&row| usize::from(row)) {
                    let out = &mut out[target[row] as usize];
                    out.rows += 1;
                    out.weight += exact_weight(row);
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
        partial_trees: &[PartialTree],
        out: &mut [LeafSum],
    ) {
        let Some(scored_shard) = &self.scored else { return };
        let outputs = objective.outputs();
        let rows = scored_shard.gradients.len() / outputs;
        let mut out = out.iter_mut();
        for partial_tree in partial_trees {
            let Some(active_tree) = scored_shard.active_trees.get(partial_tree.tree as usize) else { return };
            let gradients = &scored_shard.gradients[partial_tree.tree as usize % outputs * rows..][..rows];
            prefetch_slice(gradients);
            let factors = LeafSum::factors(partial_tree.scale);
            let score = |row| scored_shard.score_after_dropout(0, row);
            let exact_pair = fixed_point_gradients(objective, shard, partial_tree.scale, gradients, score);
            for (&leaf, out) in partial_tree.nodes.iter().zip(out.by_ref()) {
                let rows = active_tree.partition.node(leaf as usize);
                let [gradient_sum, hessian_sum] = match objective {
                    TreeObjective::SquaredError(_) => sum_pairs(rows, &exact_pair),
                    // The same values, without a test per row.
                    _ => sum_pairs(rows, move |row| to_fixed_point(gradients[row].map(f64::from), factors)),
                };
                out.weight += match init.row_weights(shard) {
                    Some(weight) => rows.iter().map(|&row| round_to_i64(weight(usize::from(row)) * init.weight_scale)).sum(),
                    None => rows.len() as i64 * init.weight_scale as i64,
                };
                out.rows += rows.len() as u64;
                out.gradient += i128::from(gradient_sum);
                out.hessian += i128::from(hessian_sum);
            }
        }
    }

    /// Counts the residuals of the requested leaves for one pass of the quantile search. Call
    /// [`TreeShardState::advance_to_splits`] first.
    pub fn count_residuals(
        &self,
        outputs: usize,
        shard: &EncodedShard,
        partial_trees: &[PartialTree],
        pass: &QuantilePass,
        out: &mut [ResidualHistogram],
    ) {
        let (Some(scored_shard), Some(target)) = (&self.scored, &shard.target) else { return };
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let mut out = out.iter_mut().enumerate();
        for partial_tree in partial_trees {
            let Some(active_tree) = scored_shard.active_trees.get(partial_tree.tree as usize) else { return };
            let output = partial_tree.tree as usize % outputs;
            for (&leaf, (leaf_index, out)) in partial_tree.nodes.iter().zip(out.by_ref()) {
                let rows = active_tree.partition.node(leaf as usize).iter().map(|&row| usize::from(row));
                pass.add_residuals(
                    leaf_index,
                    rows.map(|row| (target[row] - scored_shard.score_after_dropout(output, row), weight(row))),
                    out,
                );
            }
        }
    }

    /// Bins the shard on first use, and returns its state.
    pub(crate) fn ensure_binned(
        &mut self,
        context: TreeStepContext<'_>,
        shard: &EncodedShard,
    ) -> Result<&mut ScoredShard, LearnError> {
        if self.scored.is_none() {
            let init = context.init()?;
            let rows = shard.range(DataSplit::Validation).end;
            let binned = BinnedShard::new(context.simd_level, context.schema, &init.bins, shard, rows)?;
            self.scored = Some(ScoredShard::new(binned, context, shard)?);
        }
        Ok(self.scored.as_mut().expect("initialized above"))
    }
}

/// Returns a function that gives a row's gradient and Hessian in the units of a [`LeafSum`].
pub(crate) fn fixed_point_gradients(
    objective: TreeObjective,
    shard: &EncodedShard,
    scale: GradientScale,
    gradients: &[RowGradient],
    score: impl Fn(usize) -> f64,
) -> impl Fn(usize) -> [i64; 2] {
    // For squared error, recompute the gradient from the target in `f64`. Using the stored `f32` gradient would make the
    // leaf mean less precise.
    let target = shard.target.as_deref().filter(|_| matches!(objective, TreeObjective::SquaredError(_)));
    let weights = shard.weight.as_deref();
    let factors = LeafSum::factors(scale);
    move |row| {
        let [stored_gradient, hessian] = gradients[row].map(f64::from);
        let gradient = target.map_or(stored_gradient, |target| (score(row) - target[row]) * weights.map_or(1.0, |w| w[row]));
        to_fixed_point([gradient, hessian], factors)
    }
}

#[inline(always)]
fn to_fixed_point(pair: [f64; 2], factors: [f64; 2]) -> [i64; 2] {
    [round_to_i64(pair[0] * factors[0]), round_to_i64(pair[1] * factors[1])]
}

/// Sums the pairs of some rows. As a function of its own, the loop keeps a pair in one SIMD register.
#[inline(never)]
fn sum_pairs(rows: &[u16], pair: impl Fn(usize) -> [i64; 2]) -> [i64; 2] {
    let add = |sums: [i64; 2], row: &u16| {
        let pair = pair(usize::from(*row));
        [sums[0].wrapping_add(pair[0]), sums[1].wrapping_add(pair[1])]
    };
    let (groups, rest) = rows.as_chunks::<4>();
    rest.iter().fold(groups.iter().fold([0; 2], |sums, group| group.iter().fold(sums, add)), add)
}

/// Returns a function that gives a row's weight in the units of a [`LeafSum`].
pub(crate) fn fixed_point_weights<'a>(init: &'a BoostingInit, shard: &'a EncodedShard) -> impl Fn(usize) -> i64 {
    let weight = init.row_weights(shard);
    move |row| round_to_i64(weight.as_ref().map_or(1.0, |weight| weight(row)) * init.weight_scale)
}

/// Rounds a number with a magnitude below 2⁵¹ to the nearest integer.
#[inline(always)]
fn round_to_i64(x: f64) -> i64 {
    // After adding the bias, the low bits of the significand hold the rounded integer.
    ((x + ROUNDING_BIAS).to_bits() as i64).wrapping_sub(ROUNDING_BIAS.to_bits() as i64)
}
