//! Reduce-scatter for tree training: the workers merge large partial results among themselves.
//!
//! Each partial result is divided into partitions, and each partition is merged by one worker, its *owner*. Owners
//! compute bin edges from the sample, search splits in histograms, and add up the sums of leaves, so that the
//! coordinator receives only edges, split candidates and one sum per leaf. They also grow the
//! [whole trees](super::whole_trees) of a forest, for which each of them receives all rows.
//!
//! A [`NodeQuery`] asks for the best splits of a root or of two siblings. Its [`NodePlacement`] says whether the
//! histograms are sliced by feature among all owners, or sent to a single owner.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm};
use sheaf_learn_core::parallel::{count_threads, map_in_pool};
use sheaf_learn_core::program::reduce_scatter::{
    ExchangePlan, ExchangeResources, OwnerTask, ReduceScatter, repeat_task, slice_evenly,
};

use super::boosting::{BoostingState, TreeBoosting};
use crate::binning::bins::FeatureBins;
use crate::growth::batch::TreeBatch;
use crate::growth::feature_partitions::{FeatureRangeOwner, NodeQuery, OpenNode, ParentNode, SplitContext};
use crate::growth::owner_routing::{NodePlacement, OwnerSplitResults, slice_features};
use crate::growth::partial::{LeafSum, TreePartial};
use crate::growth::row_table::RowTable;
use crate::growth::step_input::BoostingBroadcast;
use crate::histogram::cell_layout::MAX_SMALL_NODE_ROWS;
use crate::histogram::{Histogram, is_worth_threads};
use crate::loss::gradient_pair::GradientScale;
use crate::model::binned_tree::BinnedTree;

/// The approximate encoded size of the sums of one leaf.
const LEAF_BYTES: u64 = 16;

/// Tells a worker how to partition a tree partial result among the owners.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeRouting {
    /// The number of partitions, each with one owner.
    partitions: u32,
    /// The placement of each node of a histogram step. Other partials are cut into equal parts.
    nodes: Vec<NodePlacement>,
}

impl TreeRouting {
    /// Creates the routing of a step without histograms.
    pub(crate) fn new(partitions: usize) -> Self {
        Self { partitions: partitions as u32, nodes: Vec::new() }
    }
}

/// The task of an owner.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TreeRequest {
    /// Computes the bins of its columns of the sample.
    Bins,
    /// Finds the best splits.
    Splits(SplitRequest),
    /// Returns the sums of its leaves.
    Leaves,
    /// Grows whole trees of a forest.
    Trees(GrowthRequest),
}

/// The whole trees that one owner grows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GrowthRequest {
    /// The positions of the trees in the forest, where a multiclass tree counts once.
    pub(crate) trees: Range<usize>,
    /// The gradient quantization scale of each tree of a round.
    pub(crate) scales: Vec<GradientScale>,
    /// The number of trees for which there is memory at one time.
    pub(crate) max_concurrent_trees: usize,
}

/// The nodes in which one owner searches splits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SplitRequest {
    /// The number of training rows.
    rows: u64,
    /// The features of the step.
    range: Range<usize>,
    /// The owner's slice of those features.
    slice: Range<usize>,
    /// The gradient quantization scale of each tree that has a query.
    scales: BTreeMap<u32, GradientScale>,
    /// The node queries, in the order of their histograms.
    queries: Vec<RoutedNodeQuery>,
    /// The (tree, node) pairs whose cached sums are still needed.
    retained_nodes: Vec<(u32, u32)>,
}

/// A [`NodeQuery`] without its tree's scale, and the placement of its histograms.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RoutedNodeQuery {
    tree: u32,
    parent: Option<ParentNode>,
    open_nodes: Vec<OpenNode>,
    placement: NodePlacement,
    /// The number of its nodes that come with histograms.
    nodes: usize,
}

/// The result of one owner.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TreeResult {
    /// The bins of its columns.
    Bins(Vec<FeatureBins>),
    /// The split results for its node queries.
    Splits(Vec<OwnerSplitResults>),
    /// The sums of its leaves.
    Leaves(Vec<LeafSum>),
    /// The error message for a shard that cannot be read.
    Error(String),
    /// Its whole trees, and the number of its threads.
    Trees(#[serde(with = "crate::growth::compact::trees")] Vec<BinnedTree>, usize),
}

/// The histograms that a partition caches between steps, keyed by the start and end of their feature range.
type SplitCache = BTreeMap<(usize, usize), FeatureRangeOwner>;

/// The data that a partition keeps between steps.
#[derive(Debug, Default)]
pub struct TreeOwnerCache {
    histograms: SplitCache,
    /// The rows from which whole trees are grown.
    table: Option<RowTable>,
}

impl ReduceScatter for TreeBoosting {
    type Routing = TreeRouting;
    type Request = TreeRequest;
    type OwnerCache = TreeOwnerCache;
    type Reduced = TreeResult;

    fn plan(
        &self,
        state: &mut BoostingState,
        available_workers: ExchangeResources,
    ) -> Option<ExchangePlan<TreeRouting, TreeRequest>> {
        state.table_owners.offer(available_workers);
        if let Some(plan) = self.plan_forest(state) {
            return self.plan_growth(state, plan);
        }
        // The quantile search for the base score is always merged by the coordinator.
        let rows = state.statistics.as_ref().filter(|_| state.quantile_search.is_none())?.rows;
        // Decide from the dataset size, which bounds the histograms of a level. Unlike the histogram size it is the
        // same in every step, so a tree does not move between the coordinator and the workers and lose its cached
        // histograms.
        let is_large = available_workers.is_worthwhile(rows.saturating_mul(self.schema.features.len() as u64 + 4));
        let plan_even_partitions = |items: usize, request: TreeRequest| {
            let partitions = items.clamp(1, available_workers.workers as usize);
            ExchangePlan { routing: TreeRouting::new(partitions), tasks: repeat_task(partitions, || request.clone()) }
        };
        let Some(init) = &state.init else {
            let columns = self.next_columns(state).len();
            return (is_large && columns > 0).then(|| plan_even_partitions(columns, TreeRequest::Bins));
        };
        // So are the gradient step between two batches and the quantile search for leaf values.
        let (features, batch) = (init.bins.features.len(), state.active_batch.as_mut().filter(|_| state.leaf_renewal.is_none())?);
        if batch.is_grown() {
            let leaves = batch.count_leaves() * self.settings.classes_per_tree;
            let bytes = leaves as u64 * LEAF_BYTES * u64::from(available_workers.workers);
            return available_workers.is_worthwhile(bytes).then(|| plan_even_partitions(leaves, TreeRequest::Leaves));
        }
        // Estimate from the expected sample size whether the roots are small, with a margin of a factor of 4.
        let has_small_roots = rows as f64 * self.settings.subsample <= 4.0 * MAX_SMALL_NODE_ROWS as f64;
        batch.assign_owners(&self.settings, features, is_large.then_some(available_workers), has_small_roots);
        self.plan_splits(batch, features, rows)
    }

    fn split(&self, routing: &TreeRouting, partial: TreePartial) -> Vec<Option<TreePartial>> {
        let count = routing.partitions as usize;
        match partial {
            TreePartial::Sample(columns) => cut_evenly(columns, count).map(|items| Some(TreePartial::Sample(items))).collect(),
            TreePartial::Leaves(sums) => cut_evenly(sums, count).map(|items| Some(TreePartial::Leaves(items))).collect(),
            TreePartial::Histograms(histograms) => {
                let mut partition_histograms = vec![Vec::new(); count];
                let placements =
                    routing.nodes.iter().flat_map(|placement| std::iter::repeat_n(*placement, self.settings.classes_per_tree));
                let is_large = is_worth_threads(&histograms);
                // Returns the first partition that receives a slice, and the slices for consecutive partitions.
                let slice_histogram = |(mut histogram, placement): (Histogram, NodePlacement)| {
                    if let NodePlacement::SingleOwner(partition) = placement {
                        return (partition as usize, vec![histogram]);
                    }
                    histogram.normalize();
                    (0, slice_features(histogram.features(), routing.partitions).map(|slice| histogram.slice(slice)).collect())
                };
                for (first_partition, slices) in
                    map_in_pool(histograms.into_iter().zip(placements).collect(), is_large, slice_histogram)
                {
                    partition_histograms[first_partition..].iter_mut().zip(slices).for_each(|(piece, slice)| piece.push(slice));
                }
                partition_histograms
                    .into_iter()
                    .map(|items| (!items.is_empty()).then_some(TreePartial::Histograms(items)))
                    .collect()
            }
            // Any other partial result, such as rows or an error, goes to every partition.
            other => vec![Some(other); count],
        }
    }

    fn reduce(
        &self,
        request: TreeRequest,
        broadcasts: &[BoostingBroadcast],
        total: Option<TreePartial>,
        cache: &mut TreeOwnerCache,
    ) -> Result<TreeResult, LearnError> {
        // The table is kept only from one step of whole trees to the next, and only if no new rows have arrived.
        let table = cache.table.take().filter(|_| matches!((&request, &total), (TreeRequest::Trees(_), None)));
        match (request, total) {
            (_, Some(TreePartial::Error(message))) => Ok(TreeResult::Error(message)),
            (TreeRequest::Bins, Some(TreePartial::Sample(samples))) => Ok(TreeResult::Bins(self.compute_bins(samples))),
            (TreeRequest::Leaves, Some(TreePartial::Leaves(sums))) => Ok(TreeResult::Leaves(sums)),
            (TreeRequest::Splits(request), Some(TreePartial::Histograms(histograms))) => {
                self.search_splits(request, broadcasts, histograms, &mut cache.histograms)
            }
            (TreeRequest::Splits(request), None) => self.search_splits(request, broadcasts, Vec::new(), &mut cache.histograms),
            (TreeRequest::Trees(request), total) => {
                cache.histograms.clear();
                let init = self.context(broadcasts).init()?;
                let table = match total {
                    Some(TreePartial::Rows(shards)) => self.build_table(init, &request.scales, shards)?,
                    _ => table.ok_or_else(|| LearnError::Data("the training rows are missing from the owner's cache".into()))?,
                };
                Ok(TreeResult::Trees(self.grow_whole_trees(init, cache.table.insert(table), &request)?, count_threads()))
            }
            _ => Err(LearnError::Data("a reduce-scatter owner received partial results from a different step".into())),
        }
    }

    fn cache_bytes(&self, cache: &TreeOwnerCache) -> usize {
        let histogram_bytes: usize = cache.histograms.values().map(FeatureRangeOwner::count_bytes).sum();
        histogram_bytes + cache.table.as_ref().map_or(0, RowTable::bytes)
    }

    fn gather(&self, state: &mut BoostingState, results: Vec<Option<TreeResult>>) -> Result<AlgorithmProgress, LearnError> {
        let (mut bins, mut splits, mut leaves) = (Vec::new(), Vec::new(), Vec::new());
        let (mut trees, mut thread_counts) = (Vec::new(), Vec::new());
        for result in results.into_iter().flatten() {
            match result {
                TreeResult::Bins(part) => bins.extend(part),
                TreeResult::Splits(part) => splits.extend(part),
                TreeResult::Leaves(part) => leaves.extend(part),
                TreeResult::Trees(part, threads) => {
                    trees.extend(part);
                    thread_counts.push(threads);
                }
                TreeResult::Error(message) => return Err(LearnError::Data(message)),
            }
        }
        if let Some(threads) = thread_counts.into_iter().min() {
            state.table_owners.threads = Some(threads);
            return self.apply_whole_trees(state, trees);
        }
        match &state.active_batch {
            None => self.apply_bins(state, bins),
            Some(batch) if batch.is_grown() => self.update(state, Some(TreePartial::Leaves(leaves))),
            Some(_) => self.grow(state, |batch, context| batch.apply_remote_results(&self.settings.limits, context, splits)),
        }
    }
}

impl TreeBoosting {
    /// Distributes the node queries of the next step to their owners. Returns `None` if the coordinator is the only
    /// owner.
    fn plan_splits(&self, batch: &TreeBatch, features: usize, rows: u64) -> Option<ExchangePlan<TreeRouting, TreeRequest>> {
        let (owners, range) = (batch.remote_owners()?, batch.current_range(&self.settings.limits, features));
        let slices: Vec<Range<usize>> = slice_features(range.len(), owners.partitions()).collect();
        let list_owners = |placement: NodePlacement| match placement {
            NodePlacement::ByFeature => 0..slices.len(),
            NodePlacement::SingleOwner(partition) => partition as usize..partition as usize + 1,
        };
        // An owner's slice is relative to the range, and is empty if there are more owners than slices.
        let create_request = |partition: usize| {
            let slice = slices
                .get(partition)
                .map_or(0..0, |relative_slice| range.start + relative_slice.start..range.start + relative_slice.end);
            let (scales, queries, retained_nodes) = Default::default();
            SplitRequest { rows, range: range.clone(), slice, scales, queries, retained_nodes }
        };
        let mut requests: Vec<SplitRequest> = (0..owners.partitions() as usize).map(create_request).collect();
        let mut routing = TreeRouting { partitions: owners.partitions(), nodes: Vec::new() };
        for query in batch.list_queries(&self.settings.limits, features) {
            let route = owners.route(&query, &range);
            routing.nodes.extend(std::iter::repeat_n(route.placement, route.nodes));
            let NodeQuery { tree, scale, parent, nodes: open_nodes } = query;
            let routed = RoutedNodeQuery { tree, parent, open_nodes, placement: route.placement, nodes: route.nodes };
            for request in &mut requests[list_owners(route.placement)] {
                request.scales.insert(tree, scale);
                request.queries.push(routed.clone());
            }
        }
        // Tell each owner which of its cached histograms are still needed.
        for (tree, node, placement) in owners.list_cached(&range) {
            for request in &mut requests[list_owners(placement)] {
                request.retained_nodes.push((tree, node));
            }
        }
        let create_task = |request: SplitRequest| {
            let needs_partials = request.queries.iter().any(|routed| routed.nodes > 0);
            (!request.queries.is_empty()).then_some(OwnerTask { request: TreeRequest::Splits(request), needs_partials })
        };
        Some(ExchangePlan { routing, tasks: requests.into_iter().map(create_task).collect() })
    }

    /// Evaluates an owner's node queries, using its merged histograms and its cache.
    fn search_splits(
        &self,
        request: SplitRequest,
        broadcasts: &[BoostingBroadcast],
        histograms: Vec<Histogram>,
        cache: &mut SplitCache,
    ) -> Result<TreeResult, LearnError> {
        let SplitRequest { rows, range, slice, scales, queries, retained_nodes } = request;
        let retained_nodes = BTreeSet::from_iter(retained_nodes);
        let regularization = &self.settings.regularization.for_row_count(rows);
        let context = SplitContext {
            settings: &self.settings,
            regularization,
            bins: &self.context(broadcasts).init()?.bins,
            simd_level: self.simd_level,
        };
        let owners_in_range = cache.iter_mut().filter(|((first, _), _)| range.contains(first));
        owners_in_range.for_each(|(_, owner)| owner.retain(&retained_nodes));
        let mut histograms = histograms.into_iter();
        // Group the queries by feature range: the owner's slice, or all features for nodes that are not sliced. Record
        // the tree and placement of each for its result.
        let mut groups = BTreeMap::<(usize, usize), (Vec<_>, Vec<_>)>::new();
        for RoutedNodeQuery { tree, parent, open_nodes, placement, nodes } in queries {
            let scale = *scales.get(&tree).ok_or_else(|| LearnError::Data("a split request lacks the scale of a tree".into()))?;
            let query = NodeQuery { tree, scale, parent, nodes: open_nodes };
            let features = if placement == NodePlacement::ByFeature { &slice } else { &range };
            let owner = cache.entry((features.start, features.end)).or_insert_with(|| FeatureRangeOwner::new(features.clone()));
            if owner.required_histograms(&query).len() > nodes {
                return Err(LearnError::Data("the histogram of a parent node is missing from the owner's cache".into()));
            }
            let node_histograms: Vec<Histogram> = histograms.by_ref().take(nodes * self.settings.classes_per_tree).collect();
            if node_histograms.len() != nodes * self.settings.classes_per_tree
                || node_histograms.iter().any(|histogram| histogram.features() != features.len())
            {
                return Err(LearnError::Data("a reduce-scatter owner received histograms that do not match its request".into()));
            }
            let (result_keys, queries) = groups.entry((features.start, features.end)).or_default();
            result_keys.push((query.tree, placement));
            queries.push((query, node_histograms));
        }
        let mut results = Vec::new();
        for (features, owner) in cache.iter_mut() {
            let Some((result_keys, queries)) = groups.remove(features) else { continue };
            for ((tree, placement), mut node_results) in result_keys.into_iter().zip(owner.evaluate_all(context, queries)) {
                // All owners know the same row counts and totals, so one of them is enough to report those. In a forest, most
                // owners have none of a node's sampled features, and so nothing else to report.
                node_results.retain(|result| features.0 == range.start || result.node == 0 || result.best.is_some());
                if !node_results.is_empty() {
                    results.push(OwnerSplitResults { tree, placement, node_results });
                }
            }
        }
        Ok(TreeResult::Splits(results))
    }
}

/// Cuts a list into `count` contiguous parts of nearly equal length.
fn cut_evenly<T>(items: Vec<T>, count: usize) -> impl Iterator<Item = Vec<T>> {
    let (length, mut items) = (items.len(), items.into_iter());
    (0..count).map(move |index| items.by_ref().take(slice_evenly(length, count, index).len()).collect())
}
