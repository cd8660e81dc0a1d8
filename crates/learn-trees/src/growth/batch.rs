//! Batched tree growth: the trees of one multiclass round, or several trees of a forest, grow in parallel.
//!
//! Each step (one distributed pass over the shards) requests histograms for all trees of the batch, so the batch
//! ideally takes as many steps as a single tree. The limits affect the number of steps but never the resulting trees.
//!
//! A [`NodeQuery`] asks for the best splits of a root or of two siblings. It is evaluated by the *owner* of each range
//! of features ([`FeatureRangeOwner`]), which runs on the coordinator or, in a large cluster, on a worker. Histogram
//! sizes are counted in *cells*, each of which holds the sums of one bin of one feature.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::reduce_scatter::ExchangeResources;

use super::best_first_lookahead::LookaheadWidth;
use super::feature_partitions::{FeatureRangeOwner, NodeQuery, SplitContext, feature_ranges};
use super::owner_routing::{OwnerSplitResults, RemoteOwners};
use super::partial::LeafSum;
use super::step_input::{BoostingStepInput, PartialTree};
use crate::CELLS_PER_FEATURE;
use crate::growth::TreeGrower;
use crate::histogram::Histogram;
use crate::histogram::histogram_plan::has_node_layouts;
use crate::loss::gradient_pair::GradientScale;
use crate::model::binned_tree::BinnedTree;
use crate::params::{TreeBatchLimits, TreeSettings};

/// A batch of trees that are being grown.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TreeBatch {
    trees: Vec<TreeGrower>,
    /// The index of the current feature range.
    #[serde(rename = "range")]
    range_index: u32,
    /// The number of node queries in progress for each tree. It is fixed after the first feature range.
    #[serde(rename = "window")]
    query_counts: Vec<u32>,
    /// One owner per feature range. Their only state is a histogram cache, so losing them just means that more
    /// histograms are requested.
    #[serde(skip)]
    owners: Vec<FeatureRangeOwner>,
    /// Replaces `owners` while workers search the splits.
    #[serde(skip)]
    remote: Option<RemoteOwners>,
}

impl TreeBatch {
    /// Creates a batch of root nodes from tree indices and gradient scales.
    pub fn new(trees: impl Iterator<Item = (u32, GradientScale)>, lookahead: LookaheadWidth) -> Self {
        let trees = trees.map(|(tree, scale)| TreeGrower::new(tree, scale, lookahead)).collect();
        Self { trees, range_index: 0, query_counts: Vec::new(), owners: Vec::new(), remote: None }
    }

    /// Returns the trees.
    pub(crate) fn trees(&self) -> &[TreeGrower] {
        &self.trees
    }

    /// Returns the trees to a caller that searches their splits itself.
    pub(crate) fn trees_mut(&mut self) -> &mut [TreeGrower] {
        &mut self.trees
    }

    /// Number of trees.
    pub fn len(&self) -> usize {
        self.trees.len()
    }

    /// Returns whether the batch has no trees.
    pub fn is_empty(&self) -> bool {
        self.trees.is_empty()
    }

    /// Returns whether all trees have finished splitting.
    pub fn is_grown(&self) -> bool {
        self.trees.iter().all(|tree| tree.pending_count() == 0)
    }

    /// Returns whether no tree has a split.
    pub fn has_no_splits(&self) -> bool {
        self.trees.iter().all(|tree| tree.splits.is_empty())
    }

    /// Returns whether `min_data_per_group` prevented some tree from splitting its root.
    pub fn is_blocked_by_group_size(&self) -> bool {
        self.trees.iter().any(|tree| tree.splits.is_empty() && tree.is_blocked_by_group_size)
    }

    /// Returns the number of leaves of all trees.
    pub(crate) fn count_leaves(&self) -> usize {
        self.trees.iter().map(TreeGrower::leaf_count).sum()
    }

    /// Assigns the split search of the next step to the workers that `available_workers` describes, or to the
    /// coordinator if it is `None`.
    ///
    /// `has_small_roots` says whether the roots are expected to have few enough rows to be sent as rows instead of
    /// histograms.
    pub(crate) fn assign_owners(
        &mut self,
        settings: &TreeSettings,
        features: usize,
        available_workers: Option<ExchangeResources>,
        has_small_roots: bool,
    ) {
        let Some(available_workers) = available_workers else {
            self.remote = None;
            return;
        };
        self.owners.clear();
        // Reset the routing table if the workers lost their caches or their number changed.
        if available_workers.are_caches_lost
            || self.remote.as_ref().is_none_or(|remote| remote.partitions() != available_workers.workers)
        {
            self.remote = Some(RemoteOwners::new(
                available_workers.workers,
                feature_ranges(features, settings.limits.features_per_range).len() == 1,
                has_small_roots,
                has_node_layouts(settings),
            ));
        }
    }

    /// Returns the owners on workers, unless the coordinator searches the splits.
    pub(crate) fn remote_owners(&self) -> Option<&RemoteOwners> {
        self.remote.as_ref()
    }

    /// Returns the node queries of the next step, in the order of their histograms.
    pub(crate) fn list_queries(&self, limits: &TreeBatchLimits, features: usize) -> impl Iterator<Item = NodeQuery> {
        let counts = self.queries_per_tree(limits, &self.current_range(limits, features));
        self.trees.iter().zip(counts).flat_map(|(tree, count)| (0..count as usize).map(move |index| tree.node_query(index)))
    }

    /// Returns the input of the next step: a histogram request, or a request for leaf sums once all trees are grown.
    pub fn step_input(&self, settings: &TreeSettings, features: usize) -> BoostingStepInput {
        let to_partial_tree = |tree: &TreeGrower, nodes, subtree_roots| PartialTree {
            tree: tree.tree,
            scale: tree.scale,
            splits: tree.splits.clone(),
            nodes,
            subtree_roots,
        };
        if self.is_grown() {
            return BoostingStepInput::Leaves(
                self.trees.iter().map(|tree| to_partial_tree(tree, tree.leaves(), Vec::new())).collect(),
            );
        }
        let range = self.current_range(&settings.limits, features);
        let partial_trees = self.requested_nodes(&settings.limits, features).into_iter().map(|(tree, nodes)| {
            let is_subtree_root = |node: &u32| has_node_layouts(settings) && tree.is_small_subtree(settings, *node);
            let mut subtree_roots: Vec<u32> = nodes.iter().copied().filter(is_subtree_root).collect();
            subtree_roots.sort_unstable();
            to_partial_tree(tree, nodes, subtree_roots)
        });
        BoostingStepInput::Histograms { range: [range.start as u32, range.end as u32], partial_trees: partial_trees.collect() }
    }

    /// Returns the trees and nodes whose histograms are needed next.
    fn requested_nodes(&self, limits: &TreeBatchLimits, features: usize) -> Vec<(&TreeGrower, Vec<u32>)> {
        let range = self.current_range(limits, features);
        let counts = self.queries_per_tree(limits, &range);
        let nodes = |tree: &TreeGrower, count: u32| {
            (0..count as usize).flat_map(|index| self.required_histograms(&tree.node_query(index), &range).0).collect()
        };
        let trees = self.trees.iter().zip(counts).map(|(tree, count)| (tree, nodes(tree, count)));
        trees.filter(|(_, nodes): &(_, Vec<u32>)| !nodes.is_empty()).collect()
    }

    /// Returns the features of the next step.
    pub(crate) fn current_range(&self, limits: &TreeBatchLimits, features: usize) -> Range<usize> {
        feature_ranges(features, limits.features_per_range)
            .into_iter()
            .nth(self.range_index as usize)
            .unwrap_or(features..features)
    }

    /// Returns the nodes of a query that need histograms for `range`, and their cost in cells.
    fn required_histograms(&self, query: &NodeQuery, range: &Range<usize>) -> (Vec<u32>, usize) {
        let query_nodes = query.nodes.iter().map(|open_node| open_node.node);
        if let Some(remote) = &self.remote {
            let route = remote.route(query, range);
            return (query_nodes.take(route.nodes).collect(), route.words);
        }
        let nodes = self
            .owners
            .get(self.range_index as usize)
            .map_or_else(|| query_nodes.collect(), |owner| owner.required_histograms(query));
        let cells = nodes.len() * (range.len() * CELLS_PER_FEATURE).max(1);
        (nodes, cells)
    }

    /// Returns how many node queries of each tree go into the next step: as many as the cell limit allows, and at least
    /// one in total. Every feature range uses the same queries.
    fn queries_per_tree(&self, limits: &TreeBatchLimits, range: &Range<usize>) -> Vec<u32> {
        if self.range_index > 0 {
            return self.query_counts.clone();
        }
        // The queries need not be built if the histograms of both children of each would fit.
        let pending_counts = self.trees.iter().map(TreeGrower::pending_count);
        let max_cost = 2 * pending_counts.clone().sum::<usize>() * (range.len() * CELLS_PER_FEATURE).max(1);
        if self.remote.is_none() && max_cost <= limits.max_cells {
            return pending_counts.map(|count| count as u32).collect();
        }
        let mut remaining_cells = limits.max_cells;
        let mut is_first_query = true;
        // Counts the leading queries of a tree that fit into the remaining budget.
        let mut count = |tree: &TreeGrower| {
            let mut count = 0;
            for index in 0..tree.pending_count() {
                let (_, cost) = self.required_histograms(&tree.node_query(index), range);
                if cost > remaining_cells && !is_first_query {
                    // Exhaust the budget, so that later trees add only queries that cost nothing.
                    remaining_cells = 0;
                    break;
                }
                remaining_cells = remaining_cells.saturating_sub(cost);
                is_first_query = false;
                count += 1;
            }
            count
        };
        self.trees.iter().map(&mut count).collect()
    }

    /// Applies the histograms that [`TreeBatch::step_input`] requested, in the same order.
    ///
    /// Splits are chosen after the last feature range. Growth then continues until more histograms are needed.
    ///
    /// # Errors
    /// Returns an error if the histograms do not match the request.
    pub fn apply_histograms(
        &mut self,
        limits: &TreeBatchLimits,
        context: SplitContext<'_>,
        histograms: Vec<Histogram>,
    ) -> Result<(), LearnError> {
        self.apply_range(limits, context, histograms)?;
        // Queries that need no new histograms are evaluated without another step.
        while !self.is_grown() && self.requested_nodes(limits, context.bins.features.len()).is_empty() {
            self.apply_range(limits, context, Vec::new())?;
        }
        Ok(())
    }

    /// Evaluates the node queries on the current feature range, and then advances to the next range.
    fn apply_range(
        &mut self,
        limits: &TreeBatchLimits,
        context: SplitContext<'_>,
        histograms: Vec<Histogram>,
    ) -> Result<(), LearnError> {
        let features = context.bins.features.len();
        let ranges = feature_ranges(features, limits.features_per_range);
        let range = self.current_range(limits, features);
        let counts = self.queries_per_tree(limits, &range);
        if self.owners.is_empty() {
            self.owners = ranges.iter().cloned().map(FeatureRangeOwner::new).collect();
        }
        let Some(owner) = self.owners.get_mut(self.range_index as usize) else {
            return Err(LearnError::Data("the feature range of a histogram step is out of bounds".into()));
        };
        let mismatch = || LearnError::Data("the histograms do not match the nodes that the step requested".into());
        if histograms.iter().any(|histogram| histogram.features() != range.len()) {
            return Err(mismatch());
        }
        // Pair each query with its histograms, which arrive in query order.
        let mut histograms = histograms.into_iter();
        let (mut queries, mut tree_indices) = (Vec::new(), Vec::new());
        for (index, (tree, &count)) in self.trees.iter().zip(&counts).enumerate() {
            for query_index in 0..count as usize {
                let query = tree.node_query(query_index);
                let expected_count = owner.required_histograms(&query).len() * context.settings.classes_per_tree;
                let node_histograms: Vec<Histogram> = histograms.by_ref().take(expected_count).collect();
                if node_histograms.len() != expected_count {
                    return Err(mismatch());
                }
                queries.push((query, node_histograms));
                tree_indices.push(index);
            }
        }
        if histograms.next().is_some() {
            return Err(mismatch());
        }
        for (index, results) in tree_indices.into_iter().zip(owner.evaluate_all(context, queries)) {
            self.trees[index].record_results(results);
        }
        self.finish_range(limits, context, counts);
        Ok(())
    }

    /// Applies the results of remote owners, in place of [`TreeBatch::apply_histograms`].
    pub(crate) fn apply_remote_results(
        &mut self,
        limits: &TreeBatchLimits,
        context: SplitContext<'_>,
        results: Vec<OwnerSplitResults>,
    ) -> Result<(), LearnError> {
        let range = self.current_range(limits, context.bins.features.len());
        let counts = self.queries_per_tree(limits, &range);
        let unexpected = || LearnError::Data("received split results for trees that were not requested".into());
        let remote = self.remote.as_mut().ok_or_else(unexpected)?;
        for OwnerSplitResults { tree, placement, node_results } in results {
            node_results
                .iter()
                .for_each(|result| remote.record(tree, &range, placement, result, context.settings.classes_per_tree == 1));
            self.trees.iter_mut().find(|grower| grower.tree == tree).ok_or_else(unexpected)?.record_results(node_results);
        }
        self.finish_range(limits, context, counts);
        Ok(())
    }

    /// Advances to the next feature range. After the last one, completes the node queries and trims the histogram
    /// caches.
    fn finish_range(&mut self, limits: &TreeBatchLimits, context: SplitContext<'_>, counts: Vec<u32>) {
        if self.range_index as usize + 1 < feature_ranges(context.bins.features.len(), limits.features_per_range).len() {
            (self.range_index, self.query_counts) = (self.range_index + 1, counts);
            return;
        }
        for (tree, count) in self.trees.iter_mut().zip(counts) {
            if count > 0 {
                tree.complete_queries(context, &mut self.owners, count as usize);
            }
        }
        // The owners share one cache budget: each passes what it leaves unused to the next.
        self.owners.iter_mut().fold(limits.max_cached_cells, |budget, owner| owner.shrink(budget));
        if let Some(remote) = &mut self.remote {
            let parents = self.trees.iter().flat_map(|tree| tree.list_possible_parents().map(move |node| (tree.tree, node)));
            remote.retain(&parents.collect(), limits.max_cached_cells);
        }
        (self.range_index, self.query_counts) = (0, Vec::new());
    }

    /// Builds the finished trees from their leaf sums, given in the order of [`TreeBatch::step_input`].
    ///
    /// `weight_scale` is the factor that was applied to the sample weights, and `base` holds the base scores.
    ///
    /// # Errors
    /// Returns an error unless there is one sum per leaf, or per leaf and class for multiclass trees.
    pub fn finish(
        &self,
        settings: &TreeSettings,
        base: &[f64],
        weight_scale: f64,
        sums: &[LeafSum],
    ) -> Result<Vec<BinnedTree>, LearnError> {
        let leaves = self.count_leaves() * settings.classes_per_tree;
        if leaves != sums.len() {
            return Err(LearnError::Data(format!("received {} leaf sums for {leaves} leaves", sums.len())));
        }
        let mut remaining_sums = sums;
        let mut finish = |tree: &TreeGrower| {
            let (tree_sums, tail) = remaining_sums.split_at(tree.leaf_count() * settings.classes_per_tree);
            remaining_sums = tail;
            tree.finish_outputs(settings, base, weight_scale, tree_sums)
        };
        let trees: Vec<Vec<BinnedTree>> = self.trees.iter().map(&mut finish).collect::<Result<_, LearnError>>()?;
        Ok(trees.into_iter().flatten().collect())
    }
}
