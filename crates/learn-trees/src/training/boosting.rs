//! Distributed gradient boosting and random forests, as a [`DistributedAlgorithm`].
//!
//! Training is a sequence of steps. In each, the coordinator sends a [`BoostingStepInput`], the workers compute a
//! [`TreePartial`] for their shards (fixed ranges of rows), and the coordinator updates the [`BoostingState`] from the
//! merged result.
//!
//! Training starts with a statistics pass and a sample for the bins. Each tree then takes one step to compute the
//! gradients and their range, one histogram step per level, and one step for the exact leaf sums. A forest whose
//! rows fit into one worker's memory grows several [whole trees](super::whole_trees) per step instead.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, MergeStrategy, ProgressMetric, merge_into};
use sheaf_learn_core::fit_result::TaggedModel;
use sheaf_learn_core::program::reduce_scatter::ErasedReduceScatter;
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_numeric::simd::SimdLevel;

use super::shard_state::TreeShardState;
use crate::CELLS_PER_FEATURE;
use crate::binning::bin_sample::threshold;
use crate::binning::bins::FeatureBins;
use crate::growth::batch::TreeBatch;
use crate::growth::forest_plan::TableOwners;
use crate::growth::partial::{LeafSum, TreePartial};
use crate::growth::quantile_leaves::{LeafRenewal, QuantileSearch, ResidualHistogram};
use crate::growth::step_context::TreeStepContext;
use crate::growth::step_input::{BoostingBroadcast, BoostingInit, BoostingStepInput};
use crate::histogram::Histogram;
use crate::histogram::histogram_plan::plan_layouts;
use crate::loss::dataset_statistics::TreeDatasetStatistics;
use crate::loss::gradient_pair::GradientScale;
use crate::loss::objective::TreeObjective;
use crate::model::TreeModel;
use crate::model::binned_tree::BinnedTree;
use crate::params::TreeSettings;

/// The configuration of a boosting or forest fit.
#[derive(Debug, Clone)]
pub struct TreeBoosting {
    /// The tree hyperparameters.
    pub settings: TreeSettings,
    /// The objective function.
    pub objective: TreeObjective,
    /// The class weights.
    pub class_weight: ClassWeight,
    /// The SIMD instruction set.
    pub simd_level: SimdLevel,
    /// The schema of the encoded shards.
    pub schema: EncodedSchema,
}

/// The weighted mean losses after a boosting round.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct RoundLosses {
    /// The training loss.
    pub train: f64,
    /// The validation loss, if there are validation rows.
    pub validation: Option<f64>,
}

/// The coordinator's training state. The `serde` names are kept for compatibility with stored checkpoints.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct BoostingState {
    /// The dataset statistics, once the first pass is complete.
    #[serde(rename = "survey")]
    pub(crate) statistics: Option<TreeDatasetStatistics>,
    /// The search for the target quantile that becomes the base score, while it is in progress.
    #[serde(rename = "search")]
    pub(crate) quantile_search: Option<QuantileSearch>,
    /// The target quantile to use as the base score.
    pub(crate) quantile: Option<f64>,
    /// The bins of the numeric features that have been sampled so far.
    #[serde(rename = "numbers")]
    pub(crate) numeric_bins: Vec<FeatureBins>,
    /// The bins and base scores, once initialization is complete.
    #[serde(rename = "begin")]
    pub(crate) init: Option<BoostingInit>,
    /// The finished trees, one per output and round.
    pub(crate) trees: Vec<BinnedTree>,
    /// The losses after 0, 1, 2, ... rounds.
    pub(crate) losses: Vec<RoundLosses>,
    /// The sum of the squared gradients of each output before the first tree.
    pub(crate) initial_squares: Vec<f64>,
    /// The gradient quantization scale of each output.
    pub(crate) scales: Vec<GradientScale>,
    /// The batch of trees that is being grown.
    #[serde(rename = "growing")]
    pub(crate) active_batch: Option<TreeBatch>,
    /// The trees of `active_batch` while their leaf quantiles are computed, for quantile objectives.
    #[serde(rename = "renewing")]
    pub(crate) leaf_renewal: Option<LeafRenewal>,
    /// Whether `min_data_per_group` prevented the last round from splitting.
    #[serde(rename = "is_held_back")]
    pub(crate) is_blocked_by_group_size: bool,
    /// The workers that grow the whole trees of a forest.
    #[serde(skip)]
    pub(crate) table_owners: TableOwners,
}

/// The result of a fit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FittedTrees {
    /// The model.
    pub model: TaggedModel<TreeModel>,
    /// The number of boosting rounds in the model. Each has one tree, or one per class.
    pub iterations: u32,
    /// `true` unless training was pruned by `prune_above`. The number of trees is a parameter, so there is no
    /// convergence test.
    pub converged: bool,
    /// Weighted mean loss of the training rows.
    pub loss: f64,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
    /// The training loss after 0, 1, 2, ... rounds. A forest only has the first and the last value.
    pub train_loss: Vec<f64>,
    /// The validation loss after the same rounds. Empty if there are no validation rows.
    pub validation_loss: Vec<f64>,
}

impl DistributedAlgorithm for TreeBoosting {
    type State = BoostingState;
    type StepInput = BoostingStepInput;
    type BroadcastVariable = BoostingBroadcast;
    type ShardState = TreeShardState;
    type Partial = TreePartial;
    type Output = FittedTrees;

    fn start(&self) -> Result<BoostingState, LearnError> {
        Ok(BoostingState::default())
    }

    fn merge_strategy(&self) -> MergeStrategy {
        MergeStrategy::Sum
    }

    fn as_reduce_scatter(&self) -> Option<&dyn ErasedReduceScatter> {
        Some(self)
    }

    fn is_state_replicable(&self) -> bool {
        // A forest takes few steps for a whole batch of large trees.
        !self.settings.forest
    }

    fn step_input(&self, state: &BoostingState) -> BoostingStepInput {
        let Some(stats) = &state.statistics else { return BoostingStepInput::Statistics };
        if let Some(search) = &state.quantile_search {
            return BoostingStepInput::Targets(search.next_pass().clone());
        }
        if state.init.is_none() {
            if self.next_columns(state).is_empty() && !self.schema.is_sparse() {
                return BoostingStepInput::CategorySums {
                    features: self.list_encoded_features(stats),
                    scales: stats.choose_sum_scales(),
                    fold_rule: self.choose_fold_rule(stats),
                };
            }
            return BoostingStepInput::Sample { columns: self.next_columns(state), threshold: threshold(stats.rows) };
        }
        if let Some(plan) = self.plan_forest(state) {
            let owners_have_rows = state.table_owners.threads.is_some();
            return if owners_have_rows { BoostingStepInput::Idle } else { BoostingStepInput::Rows { bytes: plan.sent_bytes } };
        }
        let columns = state.init.as_ref().map_or(0, |init| init.bins.features.len());
        match &state.active_batch {
            None => BoostingStepInput::Gradients { trees: state.trees.len() as u32 },
            Some(batch) => match (batch.step_input(&self.settings, columns), &state.leaf_renewal) {
                // Quantile objectives take their leaf values from the residuals instead of the gradient sums.
                (BoostingStepInput::Leaves(partial_trees), Some(renewal)) => {
                    BoostingStepInput::Residuals(partial_trees, renewal.next_pass().clone())
                }
                (input, _) => input,
            },
        }
    }

    fn broadcast_variable(&self, state: &BoostingState, index: usize) -> Option<BoostingBroadcast> {
        // Variable 0 is the initialization, and variable `i + 1` is tree `i`.
        match index.checked_sub(1) {
            None => state.init.clone().map(BoostingBroadcast::Init),
            Some(tree) => state.trees.get(tree).cloned().map(BoostingBroadcast::Tree),
        }
    }

    fn advance_shard_state(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        shard: &EncodedShard,
        shard_state: &mut TreeShardState,
    ) {
        // Skip a shard that has neither training nor validation rows.
        if shard.range(DataSplit::Validation).end == 0 {
            return;
        }
        let context = self.context(broadcasts);
        let result = match input {
            BoostingStepInput::Statistics
            | BoostingStepInput::Sample { .. }
            | BoostingStepInput::Targets(_)
            | BoostingStepInput::CategorySums { .. }
            | BoostingStepInput::Idle => Ok(()),
            BoostingStepInput::Rows { .. } => shard_state.ensure_binned(context, shard).map(|_| ()),
            BoostingStepInput::Gradients { trees } => shard_state.advance_to_gradients(context, shard, *trees as usize),
            BoostingStepInput::Histograms { partial_trees, .. }
            | BoostingStepInput::Leaves(partial_trees)
            | BoostingStepInput::Residuals(partial_trees, _) => shard_state.advance_to_splits(context, shard, partial_trees),
        };
        shard_state.error = result.err().map(|e| e.to_string());
    }

    fn reads_columns(&self, input: &BoostingStepInput, shard_state: &TreeShardState) -> bool {
        matches!(input, BoostingStepInput::Statistics | BoostingStepInput::Sample { .. } | BoostingStepInput::CategorySums { .. })
            || !shard_state.is_binned()
    }

    fn shard_state_bytes(&self, shard_state: &TreeShardState) -> usize {
        shard_state.bytes()
    }

    fn save_shard_state<'l>(&self, shard_state: &'l TreeShardState) -> Option<Vec<StateSection<'l>>> {
        shard_state.save()
    }

    fn load_shard_state(&self, sections: &mut SectionReader<'_>) -> Result<TreeShardState, LearnError> {
        TreeShardState::load(sections)
    }

    fn estimate_total_bytes(&self, input: &BoostingStepInput) -> usize {
        match input {
            BoostingStepInput::Histograms { range: [first, end], partial_trees } => {
                let nodes: usize = partial_trees.iter().map(|partial_tree| partial_tree.nodes.len()).sum();
                let features = (end - first) as usize;
                // If workers search the splits, a step can request more nodes than would fit into the limit as full
                // histograms, because most of them are small and are sent as rows.
                let nodes = nodes.min((self.settings.limits.max_cells / (features * CELLS_PER_FEATURE).max(1)).max(2));
                nodes * self.settings.classes_per_tree * Histogram::max_bytes(features)
            }
            BoostingStepInput::Rows { bytes } => *bytes,
            BoostingStepInput::CategorySums { features, .. } => features.iter().map(|(_, sums)| sums * size_of::<i64>()).sum(),
            _ => 0,
        }
    }

    fn partial(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        shard: &EncodedShard,
        shard_state: &TreeShardState,
    ) -> Option<TreePartial> {
        let mut total = None;
        self.accumulate(input, broadcasts, shard, shard_state, &mut total);
        total
    }

    fn accumulate(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        shard: &EncodedShard,
        shard_state: &TreeShardState,
        total: &mut Option<TreePartial>,
    ) {
        // Skip a shard that has neither training nor validation rows, except to count its unseen categories.
        let counts_unseen = matches!(input, BoostingStepInput::Statistics) && shard.rows > 0 && self.has_reported_categories();
        if shard.range(DataSplit::Validation).end == 0 && !counts_unseen {
            return;
        }
        match self.add_shard(input, broadcasts, shard, shard_state, total) {
            Ok(None) => {}
            Ok(Some(partial)) => merge_into(total, partial),
            Err(e) => merge_into(total, TreePartial::Error(e.to_string())),
        }
    }

    fn update(&self, state: &mut BoostingState, total: Option<TreePartial>) -> Result<AlgorithmProgress, LearnError> {
        // The guards accept only the kind of partial result that the current phase of training expects.
        match total {
            None => Err(LearnError::Data("there are no training rows".into())),
            Some(TreePartial::Error(message)) => Err(LearnError::Data(message)),
            Some(TreePartial::Statistics(stats)) if state.statistics.is_none() => self.apply_statistics(state, *stats),
            Some(TreePartial::Sample(samples)) if state.statistics.is_some() && state.init.is_none() => {
                self.apply_sample(state, samples)
            }
            Some(TreePartial::Gradients(gradient_stats)) if state.init.is_some() && state.active_batch.is_none() => {
                self.apply_gradient_statistics(state, &gradient_stats)
            }
            Some(TreePartial::Histograms(histograms)) if state.active_batch.is_some() => self.apply_histograms(state, histograms),
            Some(TreePartial::Leaves(sums)) if state.active_batch.is_some() && state.leaf_renewal.is_none() => {
                self.apply_leaf_sums(state, &sums)
            }
            Some(TreePartial::ResidualCounts(counts)) if state.leaf_renewal.is_some() => {
                self.apply_residual_counts(state, &counts)
            }
            Some(TreePartial::ResidualCounts(counts)) if state.quantile_search.is_some() => {
                self.apply_target_counts(state, &counts)
            }
            Some(TreePartial::CategorySums(sums)) if state.init.is_none() => {
                self.initialize(state, &sums).map(|()| AlgorithmProgress::Continue)
            }
            Some(TreePartial::Rows(shards)) => self.apply_rows(state, shards),
            Some(_) => Err(LearnError::Data("partial result does not match the current step".into())),
        }
    }

    fn report(&self, state: &BoostingState) -> Vec<ProgressMetric> {
        let Some(last) = state.losses.last() else { return Vec::new() };
        let mut metrics = vec![ProgressMetric { name: "trees".into(), value: (state.losses.len() - 1) as f64 }];
        metrics.push(ProgressMetric { name: "loss".into(), value: last.train });
        metrics.extend(last.validation.map(|value| ProgressMetric { name: "validation_loss".into(), value }));
        metrics
    }

    fn finish(&self, state: BoostingState) -> Result<FittedTrees, LearnError> {
        let Some(init) = &state.init else { return Err(LearnError::Data("training has not started".into())) };
        let outputs = self.objective.outputs();
        let rounds = match self.settings.early_stopping {
            Some(_) => best_iteration(&state.losses),
            None => state.losses.len().saturating_sub(1),
        };
        let Some(losses) = state.losses.get(rounds) else { return Err(LearnError::Data("training has not finished".into())) };
        // A forest averages its trees, whereas boosting adds them.
        let factor = if self.settings.forest { 1.0 / rounds.max(1) as f64 } else { 1.0 };
        let model = TreeModel::new(self.objective, &init.bins, &init.base, &state.trees[..rounds * outputs], factor)?;
        let model =
            self.apply_dart_weights(model).with_warm_start(self.settings.warm_start.as_deref(), self.schema.count_tree_inputs());
        let iterations = (model.trees.len() / outputs) as u32;
        let warnings = [self.warnings(&state, rounds), self.describe_data_problems(&state)].concat();
        let model = TaggedModel(TreeModel { is_packed: true, ..model });
        let loss = losses.train;
        // A forest reports only its first and last loss.
        let is_measured = |i: &usize| !self.settings.forest || [0, rounds].contains(i);
        let losses = || (0..state.losses.len()).filter(is_measured).map(|i| state.losses[i]);
        let train_loss = losses().map(|round_losses| round_losses.train).collect();
        let validation_loss = losses().filter_map(|round_losses| round_losses.validation).collect();
        Ok(FittedTrees { model, iterations, converged: !self.is_pruned(&state), loss, warnings, train_loss, validation_loss })
    }
}

/// Returns the number of rounds with the lowest validation loss, preferring fewer rounds on a tie.
pub(crate) fn best_iteration(losses: &[RoundLosses]) -> usize {
    let validation_loss = |round_losses: &RoundLosses| round_losses.validation.unwrap_or(f64::INFINITY);
    let mut best = 0;
    for (i, loss) in losses.iter().enumerate() {
        if validation_loss(loss) < validation_loss(&losses[best]) {
            best = i;
        }
    }
    best
}

impl TreeBoosting {
    /// Bundles the configuration and the broadcast variables for the per-shard code.
    pub(crate) fn context<'a>(&'a self, broadcasts: &'a [BoostingBroadcast]) -> TreeStepContext<'a> {
        TreeStepContext {
            settings: &self.settings,
            objective: self.objective,
            schema: &self.schema,
            simd_level: self.simd_level,
            broadcasts,
        }
    }

    /// Computes one shard's contribution. Returns `None` if it was added to `total` in place, and otherwise a partial
    /// result for the caller to merge.
    fn add_shard(
        &self,
        input: &BoostingStepInput,
        broadcasts: &[BoostingBroadcast],
        shard: &EncodedShard,
        shard_state: &TreeShardState,
        total: &mut Option<TreePartial>,
    ) -> Result<Option<TreePartial>, LearnError> {
        if let Some(message) = &shard_state.error {
            return Err(LearnError::Data(message.clone()));
        }
        match input {
            BoostingStepInput::Statistics => {
                let mut stats = TreeDatasetStatistics::from_shard(&self.schema, self.objective, shard)?;
                if self.settings.category_statistics {
                    stats.inspect_rows(shard);
                }
                Ok(Some(TreePartial::Statistics(Box::new(stats))))
            }
            BoostingStepInput::Sample { columns, threshold } => Ok(Some(self.sample(shard, columns, *threshold)?)),
            BoostingStepInput::Gradients { .. } => Ok(shard_state.gradient_statistics().map(TreePartial::Gradients)),
            BoostingStepInput::Histograms { range, partial_trees } => {
                let range = range[0] as usize..range[1] as usize;
                let (bins, classes) = (&self.context(broadcasts).init()?.bins, self.settings.classes_per_tree);
                let layouts = partial_trees
                    .iter()
                    .flat_map(|tree| plan_layouts(&self.settings, bins, &range, (tree.tree, &tree.nodes), &tree.subtree_roots));
                let empty = layouts.flat_map(|layout| std::iter::repeat_n(Histogram::new(range.start, layout), classes));
                if let TreePartial::Histograms(histograms) = total.get_or_insert_with(|| TreePartial::Histograms(empty.collect()))
                {
                    match classes {
                        1 => shard_state.add_histograms(partial_trees, histograms),
                        _ => shard_state.add_class_histograms(classes, shard, partial_trees, histograms),
                    }
                }
                Ok(None)
            }
            BoostingStepInput::Leaves(partial_trees) => {
                let leaves = partial_trees.iter().map(|partial_tree| partial_tree.nodes.len()).sum::<usize>()
                    * self.settings.classes_per_tree;
                if let TreePartial::Leaves(sums) =
                    total.get_or_insert_with(|| TreePartial::Leaves(vec![LeafSum::default(); leaves]))
                {
                    let context = self.context(broadcasts);
                    match self.settings.classes_per_tree {
                        1 => shard_state.add_leaves(self.objective, context.init()?, shard, partial_trees, sums),
                        classes => shard_state.add_class_weights(classes, context.init()?, shard, partial_trees, sums),
                    }
                }
                Ok(None)
            }
            BoostingStepInput::Rows { .. } => Ok(shard_state.copy_rows(shard).map(|rows| TreePartial::Rows(vec![rows]))),
            BoostingStepInput::Idle => Ok(None),
            BoostingStepInput::CategorySums { features, scales, fold_rule } => {
                self.add_category_sums(shard, features, *scales, *fold_rule, total).map(|()| None)
            }
            BoostingStepInput::Targets(pass) => Ok(Some(Self::count_targets(shard, pass)?)),
            BoostingStepInput::Residuals(partial_trees, pass) => {
                let empty = || TreePartial::ResidualCounts(vec![ResidualHistogram::default(); pass.leaves()]);
                if let TreePartial::ResidualCounts(counts) = total.get_or_insert_with(empty) {
                    shard_state.count_residuals(self.objective.outputs(), shard, partial_trees, pass, counts);
                }
                Ok(None)
            }
        }
    }

    /// Applies the final DART weights to the leaf values.
    fn apply_dart_weights(&self, mut model: TreeModel) -> TreeModel {
        let outputs = model.outputs();
        let rounds = model.trees.len() / outputs;
        let weights = self.settings.dropout.as_ref().map(|schedule| schedule.weights(rounds)).unwrap_or_default();
        for (trees, weight) in model.trees.chunks_mut(outputs).zip(weights) {
            trees.iter_mut().flat_map(|tree| &mut tree.value).for_each(|value| *value *= weight);
        }
        model
    }
}
