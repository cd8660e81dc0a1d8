//! The steps of a forest whose rows fit into the memory of one worker, and that therefore grows whole trees.
//!
//! The partial result of such a step is the binned rows themselves. On a cluster, every owner receives all of them once,
//! keeps them as a [`RowTable`], and grows its share of the trees of each step. A worker that updates the state itself
//! builds the table from its own shards in every step. Either way, these trees replace a batch that has not started.

use std::ops::Range;

use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::parallel::{count_threads, map_in_pool};
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, OwnerTask, slice_evenly};
use sheaf_learn_core::shard::EncodedShard;

use super::boosting::{BoostingState, TreeBoosting};
use super::reduce_scatter::{GrowthRequest, TreeRequest, TreeRouting};
use super::scored_shard::initial_scores;
use super::shard_state::{fixed_point_gradients, fixed_point_weights};
use crate::growth::active_trees::quantize_shard_gradients;
use crate::growth::feature_partitions::SplitContext;
use crate::growth::forest_plan::{ForestPlan, TableShape};
use crate::growth::row_table::{ExactTerms, RowTable};
use crate::growth::shard_rows::ShardRows;
use crate::growth::step_input::BoostingInit;
use crate::growth::table_growth::TableGrowth;
use crate::loss::gradient_pair::GradientScale;
use crate::loss::gradients::{GradientInputs, compute_gradients};
use crate::model::binned_tree::BinnedTree;

impl TreeBoosting {
    /// Returns the plan of the next step, if it grows whole trees.
    pub(crate) fn plan_forest(&self, state: &BoostingState) -> Option<ForestPlan> {
        let bins = &state.init.as_ref()?.bins;
        let has_dense_features = bins.sparse.is_none() && !bins.features.is_empty();
        if !self.settings.forest || !has_dense_features || !state.active_batch.as_ref()?.has_no_splits() {
            return None;
        }
        let outputs = self.objective.outputs() / self.settings.classes_per_tree;
        let shape = TableShape { rows: state.statistics.as_ref()?.rows, features: bins.features.len(), outputs };
        ForestPlan::new(&self.settings, shape, state.table_owners.capacity)
    }

    /// Divides the trees of the next step among the owners. Returns `None` if there are no owners.
    pub(crate) fn plan_growth(&self, state: &BoostingState, plan: ForestPlan) -> Option<ExchangePlan<TreeRouting, TreeRequest>> {
        let threads = state.table_owners.threads;
        let request = self.request_trees(state, plan, plan.owners * plan.count_step_trees(&self.settings, threads.unwrap_or(1)));
        let create_task = |owner: usize| {
            let request = GrowthRequest { trees: slice_range(&request.trees, plan.owners, owner), ..request.clone() };
            Some(OwnerTask { request: TreeRequest::Trees(request), needs_partials: threads.is_none() })
        };
        let tasks = (0..plan.owners).map(create_task).collect();
        (plan.owners > 0).then(|| ExchangePlan { routing: TreeRouting::new(plan.owners), tasks })
    }

    /// Returns the request for the next `count` trees, or for all that remain.
    fn request_trees(&self, state: &BoostingState, plan: ForestPlan, count: usize) -> GrowthRequest {
        let scales = self.tree_scales(state);
        let first = state.trees.len() / self.settings.classes_per_tree;
        let trees = first..(first + count).min(self.settings.trees as usize * scales.len());
        GrowthRequest { trees, scales, max_concurrent_trees: plan.max_concurrent_trees }
    }

    /// Grows the next trees in this process, from the rows of all shards.
    pub(crate) fn apply_rows(&self, state: &mut BoostingState, shards: Vec<ShardRows>) -> Result<AlgorithmProgress, LearnError> {
        let (Some(plan), Some(init)) = (self.plan_forest(state), &state.init) else {
            return Err(LearnError::Data("received rows in a step that does not grow whole trees".into()));
        };
        let request = self.request_trees(state, plan, plan.count_step_trees(&self.settings, count_threads()));
        let trees = self.grow_whole_trees(init, &self.build_table(init, &request.scales, shards)?, &request)?;
        self.apply_whole_trees(state, trees)
    }

    /// Appends whole trees in place of the active batch.
    pub(crate) fn apply_whole_trees(
        &self,
        state: &mut BoostingState,
        trees: Vec<BinnedTree>,
    ) -> Result<AlgorithmProgress, LearnError> {
        state.active_batch = None;
        self.append_trees(state, trees)
    }

    /// Builds the table, with the gradients that the workers that have the shards would compute.
    pub(crate) fn build_table(
        &self,
        init: &BoostingInit,
        scales: &[GradientScale],
        shards: Vec<ShardRows>,
    ) -> Result<RowTable, LearnError> {
        let compute_shard = |shard: &EncodedShard, terms: &mut [ExactTerms]| {
            let rows = shard.rows;
            let scores = initial_scores(init, shard, rows);
            let inputs = GradientInputs {
                target: shard.target.as_deref().unwrap_or_default(),
                weight: shard.weight.as_deref(),
                class_weight: init.class_weight.as_deref(),
            };
            let mut gradients = vec![[0.0; 2]; scores.len()];
            compute_gradients(self.simd_level, self.objective, &scores, rows, inputs, &mut gradients);
            let exact_weight = fixed_point_weights(init, shard);
            let mut pairs = vec![0; rows * scales.len()];
            for (output, &scale) in scales.iter().enumerate() {
                let range = output * rows..(output + 1) * rows;
                let gradients = &gradients[range.clone()];
                quantize_shard_gradients(self.context(&[]), shard.index, (output, scale), gradients, &mut pairs[range]);
                let exact_pair = fixed_point_gradients(self.objective, shard, scale, gradients, |row| scores[row]);
                for (row, row_terms) in terms.chunks_exact_mut(scales.len()).enumerate() {
                    let [gradient, hessian] = exact_pair(row);
                    row_terms[output] = [gradient, hessian, exact_weight(row)];
                }
            }
            pairs
        };
        RowTable::new(shards, init.bins.features.len(), scales.len(), compute_shard)
    }

    /// Grows the trees of a request. Each thread takes whole trees if there is memory for them, and otherwise helps with
    /// the nodes of the others.
    pub(crate) fn grow_whole_trees(
        &self,
        init: &BoostingInit,
        table: &RowTable,
        request: &GrowthRequest,
    ) -> Result<Vec<BinnedTree>, LearnError> {
        let regularization = &self.settings.regularization.for_row_count(table.rows() as u64);
        let context = SplitContext { settings: &self.settings, regularization, bins: &init.bins, simd_level: self.simd_level };
        let growth = TableGrowth { context, init, table };
        let grow_in_sequence = |positions: Range<usize>| {
            let (mut trees, mut buffer) = (Vec::new(), Vec::new());
            for position in positions {
                // A multiclass tree has the index of its first class.
                let tree = (position * self.settings.classes_per_tree) as u32;
                trees.extend(growth.grow(tree, request.scales[position % request.scales.len()], &mut buffer)?);
            }
            Ok(trees)
        };
        let count = count_threads().min(request.max_concurrent_trees);
        let sequences = (0..count).map(|index| slice_range(&request.trees, count, index)).collect();
        let trees: Result<Vec<_>, LearnError> =
            map_in_pool(sequences, /* is_large */ true, grow_in_sequence).into_iter().collect();
        Ok(trees?.into_iter().flatten().collect())
    }
}

/// Returns the `index`-th of `count` parts of nearly equal length.
fn slice_range(range: &Range<usize>, count: usize, index: usize) -> Range<usize> {
    let part = slice_evenly(range.len(), count, index);
    range.start + part.start..range.start + part.end
}
