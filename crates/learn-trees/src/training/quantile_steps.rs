//! Boosting steps for quantile objectives, which compute the base score and the leaf values as quantiles.
//!
//! Each quantile is found by a [`QuantileSearch`], a radix selection that takes several passes over the shards.
//! Replacing a tree's leaf values with quantiles of the residuals is called *leaf renewal*, after LightGBM's
//! `RenewTreeOutput`.

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};

use super::boosting::{BoostingState, TreeBoosting};
use crate::growth::partial::TreePartial;
use crate::growth::quantile_leaves::{LeafRenewal, QuantilePass, QuantileSearch, ResidualHistogram};
use crate::loss::dataset_statistics::TreeDatasetStatistics;
use crate::model::binned_tree::BinnedTree;

/// Returns the leaves of a tree in ascending order.
fn leaves(tree: &BinnedTree) -> impl Iterator<Item = usize> + use<> {
    tree.node_splits().into_iter().enumerate().filter(|(_, split)| split.is_none()).map(|(leaf, _)| leaf)
}

/// Returns the total weight of the training rows.
fn total_weight(stats: &TreeDatasetStatistics) -> f64 {
    stats.scaled_class_weights(None).iter().sum()
}

impl TreeBoosting {
    /// Starts the search for the base score if the objective needs a quantile. A warm-start model already has its base
    /// score.
    pub(crate) fn start_base_search(&self, stats: &TreeDatasetStatistics) -> Option<QuantileSearch> {
        let probability = self.objective.quantile().filter(|_| self.settings.warm_start.is_none())?;
        Some(QuantileSearch::new(probability, &[stats.rows], total_weight(stats)))
    }

    /// Builds a shard's histogram of training targets minus offsets for one pass of the search.
    pub(crate) fn count_targets(shard: &EncodedShard, pass: &QuantilePass) -> Result<TreePartial, LearnError> {
        let Some(target) = &shard.target else {
            return Err(LearnError::Data("there is no target: name the column in `columns.target`".into()));
        };
        let offset = |row: usize| shard.offset.as_ref().map_or(0.0, |o| o[row]);
        let weight = |row: usize| shard.weight.as_ref().map_or(1.0, |w| w[row]);
        let mut histogram = ResidualHistogram::default();
        pass.add_residuals(0, shard.range(DataSplit::Train).map(|row| (target[row] - offset(row), weight(row))), &mut histogram);
        Ok(TreePartial::ResidualCounts(vec![histogram]))
    }

    /// Advances the search for the base score by one pass.
    pub(crate) fn apply_target_counts(
        &self,
        state: &mut BoostingState,
        counts: &[ResidualHistogram],
    ) -> Result<AlgorithmProgress, LearnError> {
        let quantiles = state.quantile_search.as_mut().map(|search| search.advance(counts)).transpose()?.flatten();
        if let Some(quantiles) = quantiles {
            (state.quantile_search, state.quantile) = (None, quantiles.first().copied());
        }
        self.initialize_if_ready(state)
    }

    /// Starts the search for the leaf quantiles and returns `None`. For other objectives, returns the trees unchanged.
    pub(crate) fn start_leaf_renewal(&self, state: &mut BoostingState, trees: Vec<BinnedTree>) -> Option<Vec<BinnedTree>> {
        let (Some(probability), Some(stats)) = (self.objective.quantile(), &state.statistics) else { return Some(trees) };
        let rows: Vec<u64> = trees.iter().flat_map(|tree| leaves(tree).map(|leaf| tree.rows[leaf])).collect();
        let search = QuantileSearch::new(probability, &rows, total_weight(stats));
        state.leaf_renewal = Some(LeafRenewal { trees, search });
        None
    }

    /// Advances the search for the leaf quantiles by one pass. After the last pass, assigns the leaf values, tree by
    /// tree and in ascending node order.
    pub(crate) fn apply_residual_counts(
        &self,
        state: &mut BoostingState,
        counts: &[ResidualHistogram],
    ) -> Result<AlgorithmProgress, LearnError> {
        let quantiles = state.leaf_renewal.as_mut().map(|renewal| renewal.search.advance(counts)).transpose()?.flatten();
        let (Some(quantiles), true) = (quantiles, state.leaf_renewal.is_some()) else { return Ok(AlgorithmProgress::Continue) };
        let mut trees = state.leaf_renewal.take().map(|renewal| renewal.trees).unwrap_or_default();
        let mut quantiles = quantiles.into_iter();
        for tree in &mut trees {
            for (leaf, residual) in leaves(tree).zip(quantiles.by_ref()) {
                tree.values[leaf] = self.settings.learning_rate * residual;
            }
        }
        state.active_batch = None;
        self.append_trees(state, trees)
    }
}
