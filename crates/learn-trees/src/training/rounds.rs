//! The boosting loop on the coordinator: gradient scales, tree batches and stopping criteria.
//!
//! A round adds one tree per output. After each round, this module records the losses, decides whether to stop early,
//! and chooses the next batch of trees to grow.
//!
//! A forest runs the same loop without recomputing the gradients between rounds.

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;

use super::boosting::{BoostingState, RoundLosses, TreeBoosting, best_iteration};
use crate::growth::batch::TreeBatch;
use crate::growth::best_first_lookahead::LookaheadWidth;
use crate::growth::feature_partitions::SplitContext;
use crate::growth::partial::{GradientStatistics, LeafSum};
use crate::histogram::Histogram;
use crate::loss::gradient_pair::{GradientScale, MAX_QUANTIZED};
use crate::model::binned_tree::BinnedTree;

/// The frequency below which a class gets a default L2 penalty.
const RARE_CLASS_FREQUENCY: f64 = 0.05;
/// The limit of that penalty as the frequency goes to 0.
const MAX_RARE_CLASS_L2: f64 = 10.0;
/// With fewer features, the best split of pure noise gains less, and the noise penalty is reduced in proportion.
const FULL_PENALTY_FEATURES: f64 = 32.0;

impl TreeBoosting {
    /// Records the losses and gradient scales after the rounds so far, then starts the next round or stops.
    pub(crate) fn apply_gradient_statistics(
        &self,
        state: &mut BoostingState,
        gradient_stats: &GradientStatistics,
    ) -> Result<AlgorithmProgress, LearnError> {
        let outputs = self.objective.outputs();
        if gradient_stats.max_abs.len() != outputs || gradient_stats.dispersion_sums.len() != outputs {
            return Err(LearnError::Data("the number of gradient outputs does not match the objective".into()));
        }
        let rounds = state.trees.len() / outputs;
        let losses = self.losses(state, gradient_stats)?;
        if self.settings.forest {
            // A forest is only evaluated before the first tree and after the last, so pad the rounds in between.
            let last = state.losses.last().copied();
            state.losses.extend(last.map(|last_losses| std::iter::repeat_n(last_losses, rounds - 1)).into_iter().flatten());
        }
        if state.losses.len() == rounds {
            state.losses.push(losses);
        }
        if rounds == 0 {
            state.initial_squares = gradient_stats.dispersion_sums.iter().map(|sums| sums[0].value()).collect();
        }
        state.scales = self.scales(state, gradient_stats);
        let has_nothing_to_fit = state.scales.iter().all(|scale| scale.gradient == 0.0 || scale.hessian == 0.0);
        if has_nothing_to_fit || rounds >= self.settings.trees as usize || self.should_stop_early(state) || self.is_pruned(state)
        {
            return Ok(AlgorithmProgress::Done);
        }
        state.active_batch = Some(self.next_batch(state));
        Ok(AlgorithmProgress::Continue)
    }

    /// Returns the weighted mean training and validation losses, or an error if they overflow.
    fn losses(&self, state: &BoostingState, gradient_stats: &GradientStatistics) -> Result<RoundLosses, LearnError> {
        let (Some(stats), Some(init)) = (&state.statistics, &state.init) else {
            return Err(LearnError::Data("received gradients before the dataset statistics".into()));
        };
        let train =
            gradient_stats.train_loss.value() / stats.scaled_class_weights(init.class_weight.as_deref()).iter().sum::<f64>();
        let weight = stats.validation_weight.value();
        let validation = (weight > 0.0).then(|| gradient_stats.validation_loss.value() / weight);
        if gradient_stats.overflow || !train.is_finite() || validation.is_some_and(|v| !v.is_finite()) {
            return Err(LearnError::Data(
                "the loss overflows: scale the target, decrease `learning_rate` or increase `min_child_weight`".into(),
            ));
        }
        Ok(RoundLosses { train, validation })
    }

    /// Returns the quantization scale of each output. It is zero for a class without training rows, so that its trees
    /// are single leaves with value 0.
    fn scales(&self, state: &BoostingState, gradient_stats: &GradientStatistics) -> Vec<GradientScale> {
        let weights = state.statistics.as_ref().map(|stats| stats.class_weights()).unwrap_or_default();
        let penalties = self.compute_class_penalties(state);
        let noise_penalty =
            self.settings.noise_penalty * (self.schema.count_tree_inputs() as f64 / FULL_PENALTY_FEATURES).min(1.0);
        let rows = state.statistics.as_ref().map_or(1, |stats| stats.rows) as f64;
        let inflation = state.statistics.as_ref().map_or(1.0, |stats| stats.compute_weight_inflation());
        let accepts_light_rows = self.accepts_light_rows(state);
        let scale = |(output, max): (usize, &[f32; 2])| {
            let is_absent_class = gradient_stats.max_abs.len() > 1 && weights.get(output).is_none_or(|&w| w == 0.0);
            let [gradient, hessian] = if is_absent_class { [0.0; 2] } else { max.map(f64::from) };
            // A split of pure noise gains about the dispersion. The more of the target the trees have explained, the less of
            // the remainder is assumed to be noise.
            let squares = gradient_stats.dispersion_sums[output][0].value();
            let unexplained = state.initial_squares.get(output).map_or(1.0, |initial| (squares / initial).min(1.0));
            let typical_hessian = (inflation > 1.0).then(|| gradient_stats.dispersion_sums[output][1].value() / rows / inflation);
            let smallest_hessian = (accepts_light_rows && hessian > 0.0).then(|| hessian / f64::from(MAX_QUANTIZED));
            GradientScale {
                gradient,
                hessian,
                dispersion: gradient_stats.dispersion(output),
                l2: penalties.get(output).copied().unwrap_or(0.0),
                min_gain_per_level: noise_penalty * unexplained * gradient_stats.dispersion(output),
                row_hessian: smallest_hessian.or(typical_hessian),
            }
        };
        gradient_stats.max_abs.iter().enumerate().map(scale).collect()
    }

    /// Returns whether the weights are uneven, and no limit asks for more than one row.
    ///
    /// Any positive weight meets such limits. An estimate from the mean weight would count a few light rows as none.
    fn accepts_light_rows(&self, state: &BoostingState) -> bool {
        let (Some(stats), Some(init)) = (&state.statistics, &state.init) else { return false };
        let limits = &self.settings.regularization;
        let has_class_weights =
            init.class_weight.as_ref().is_some_and(|factors| factors.iter().any(|factor| *factor != factors[0]));
        let needs_one_row = limits.min_samples_leaf == 1 && limits.min_data_per_group == 1 && limits.cat_smooth <= 1.0;
        needs_one_row && (stats.weight_histogram.is_uneven() || has_class_weights)
    }

    /// Returns the part of each output's L2 penalty that depends on the data.
    ///
    /// The Hessian of a row is about the frequency of its class. Without a penalty, a leaf with one row of a rare class
    /// therefore takes a huge step, and the model memorizes those rows.
    fn compute_class_penalties(&self, state: &BoostingState) -> Vec<f64> {
        let (Some(stats), Some(init)) = (&state.statistics, &state.init) else {
            return Vec::new();
        };
        let weights = stats.scaled_class_weights(init.class_weight.as_deref());
        let total: f64 = weights.iter().sum();
        let rows = stats.rows as f64 * stats.compute_weight_inflation();
        if !self.settings.penalizes_rare_classes {
            return vec![self.settings.relative_l2 * total / rows; weights.len()];
        }
        let penalty = |weight: &f64| {
            let frequency = (weight / total).min(1.0 - weight / total);
            // The mean row weight makes the model independent of the unit of the weights.
            MAX_RARE_CLASS_L2 * (1.0 - frequency / RARE_CLASS_FREQUENCY).max(0.0) * total / rows
        };
        weights.iter().map(penalty).collect()
    }

    /// Returns the quantization scale of each tree that a round grows.
    pub(crate) fn tree_scales(&self, state: &BoostingState) -> Vec<GradientScale> {
        if self.settings.classes_per_tree == 1 {
            return state.scales.clone();
        }
        // A round has one multiclass tree, whose histograms only sum weights.
        let weight = state.scales.iter().fold(0.0, |max, scale| if scale.hessian > max { scale.hessian } else { max });
        let row_hessian = state.scales.iter().find_map(|scale| scale.row_hessian);
        vec![GradientScale { gradient: weight, hessian: weight, dispersion: 0.0, l2: 0.0, min_gain_per_level: 0.0, row_hessian }]
    }

    /// Returns the next batch of trees, from one boosting round or from several rounds of a forest.
    fn next_batch(&self, state: &BoostingState) -> TreeBatch {
        let (settings, scales) = (&self.settings, self.tree_scales(state));
        let first = state.trees.len() / settings.classes_per_tree;
        let leaves = settings.bound_leaves(state.statistics.as_ref().map_or(0, |stats| stats.rows));
        let rounds = if settings.forest { settings.trees as usize } else { first / scales.len() + 1 };
        let end = (first + settings.limits.trees_per_batch(leaves)).min(rounds * scales.len());
        // The steps of a single shard need no messages. Where a node's index seeds random choices, it stays the same for
        // any number of shards.
        let has_random_nodes =
            self.settings.forest || self.settings.random_thresholds > 0.0 || self.settings.colsample_bynode < 1.0;
        let has_one_shard = state.statistics.as_ref().is_some_and(|stats| stats.shards == 1);
        let lookahead = if has_one_shard && !has_random_nodes { LookaheadWidth::Narrow } else { LookaheadWidth::Full };
        // A multiclass tree has the index of its first class.
        TreeBatch::new(
            (first..end).map(|position| ((position * settings.classes_per_tree) as u32, scales[position % scales.len()])),
            lookahead,
        )
    }

    /// Returns whether `prune_above` prunes the fit.
    pub(crate) fn is_pruned(&self, state: &BoostingState) -> bool {
        self.settings.prune_above.is_some_and(|threshold| {
            let losses: Vec<f64> = state.losses.iter().filter_map(|losses| losses.validation).collect();
            super::trial_pruning::should_prune(&losses, self.settings.trees as usize, threshold)
        })
    }

    /// Returns whether the validation loss has not improved for `early_stopping` rounds.
    fn should_stop_early(&self, state: &BoostingState) -> bool {
        let rounds_since_best = state.losses.len() - 1 - best_iteration(&state.losses);
        self.settings.early_stopping.is_some_and(|rounds| rounds_since_best >= rounds as usize)
    }

    /// Applies the merged histograms of a step, and searches their splits on the coordinator.
    pub(crate) fn apply_histograms(
        &self,
        state: &mut BoostingState,
        histograms: Vec<Histogram>,
    ) -> Result<AlgorithmProgress, LearnError> {
        self.grow(state, |batch, context| batch.apply_histograms(&self.settings.limits, context, histograms))
    }

    /// Applies the result of a histogram step to the growing trees, and decides whether training continues.
    pub(crate) fn grow(
        &self,
        state: &mut BoostingState,
        apply: impl FnOnce(&mut TreeBatch, SplitContext<'_>) -> Result<(), LearnError>,
    ) -> Result<AlgorithmProgress, LearnError> {
        let (Some(init), Some(batch)) = (&state.init, &mut state.active_batch) else {
            return Err(LearnError::Data("received histograms, but no tree is being grown".into()));
        };
        let regularization = &self.settings.regularization.for_row_count(state.statistics.as_ref().map_or(0, |stats| stats.rows));
        let context = SplitContext { settings: &self.settings, regularization, bins: &init.bins, simd_level: self.simd_level };
        apply(batch, context)?;
        // A round without splits adds nothing. Without sampling or dropout, every later round would be the same, so
        // stop.
        let has_dropout = self.settings.dropout.is_some();
        let sampling_rates = [self.settings.subsample, self.settings.colsample_bytree, self.settings.colsample_bynode];
        let is_full_round = batch.len() == state.scales.len();
        if !self.settings.forest
            && !has_dropout
            && self.settings.random_thresholds == 0.0
            && is_full_round
            && batch.is_grown()
            && batch.has_no_splits()
            && sampling_rates == [1.0; 3]
        {
            state.is_blocked_by_group_size = batch.is_blocked_by_group_size();
            state.active_batch = None;
            return Ok(AlgorithmProgress::Done);
        }
        Ok(AlgorithmProgress::Continue)
    }

    /// Finishes the grown trees from their leaf sums. For a quantile objective, the batch stays active until its leaf
    /// quantiles are known.
    pub(crate) fn apply_leaf_sums(&self, state: &mut BoostingState, sums: &[LeafSum]) -> Result<AlgorithmProgress, LearnError> {
        let (Some(init), Some(batch)) = (&state.init, state.active_batch.take()) else {
            return Err(LearnError::Data("received leaf sums, but no tree is being grown".into()));
        };
        let trees = batch.finish(&self.settings, &init.base, init.weight_scale, sums)?;
        match self.start_leaf_renewal(state, trees) {
            None => {
                state.active_batch = Some(batch);
                Ok(AlgorithmProgress::Continue)
            }
            Some(trees) => self.append_trees(state, trees),
        }
    }

    /// Appends finished trees, and starts the next batch if the round or forest is incomplete.
    pub(crate) fn append_trees(
        &self,
        state: &mut BoostingState,
        trees: Vec<BinnedTree>,
    ) -> Result<AlgorithmProgress, LearnError> {
        state.trees.extend(trees);
        let is_round_incomplete = !state.trees.len().is_multiple_of(state.scales.len());
        let is_forest_incomplete = self.settings.forest && state.trees.len() < self.settings.trees as usize * state.scales.len();
        if is_round_incomplete || is_forest_incomplete {
            state.active_batch = Some(self.next_batch(state));
        }
        Ok(AlgorithmProgress::Continue)
    }
}
