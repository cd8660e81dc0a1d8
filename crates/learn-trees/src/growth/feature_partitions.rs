//! Feature-parallel split search.
//!
//! The features are partitioned into ranges, and each range has an owner ([`FeatureRangeOwner`]). An owner receives the
//! merged histograms of its range, caches them for histogram subtraction, and returns the best split within the range.
//! The caller picks the best of these results.
//!
//! Queries and results are plain data, and owners are independent, so they can run in one process or on different
//! machines.
//!
//! A histogram has one *cell* per feature and bin. A node with few rows is cached as the rows themselves
//! ([`SmallNodeRows`]), which is cheaper.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_numeric::philox::RandomStream;
use sheaf_numeric::simd::SimdLevel;

use super::{compact, gini_split};
use crate::BINS_PER_WORD;
use crate::binning::bins::BinMappers;
use crate::histogram::Histogram;
use crate::histogram::column_sampling::{sample_node_features, sample_tree_features};
use crate::histogram::histogram_plan::has_node_layouts;
use crate::histogram::node_sums::NodeSums;
use crate::histogram::small_node_rows::SmallNodeRows;
use crate::loss::gradient_pair::{GradientPair, GradientScale};
use crate::model::binned_tree::SplitRule;
use crate::params::{SplitRegularization, TreeSettings};
use crate::split::split_gain::NodeTotals;
use crate::split::{self, SplitCandidate};

/// The inputs of split search that are the same for all nodes.
#[derive(Debug, Clone, Copy)]
pub struct SplitContext<'a> {
    /// The tree hyperparameters.
    pub settings: &'a TreeSettings,
    /// The regularization, adapted to the number of training rows.
    pub regularization: &'a SplitRegularization,
    /// The bins of all features.
    pub bins: &'a BinMappers,
    /// The SIMD instruction set.
    pub simd_level: SimdLevel,
}

/// A request for the best splits of two sibling nodes, or of the root.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeQuery {
    /// The tree index.
    pub tree: u32,
    /// The gradient quantization scale.
    pub scale: GradientScale,
    /// The parent of the nodes, or `None` for the root.
    pub parent: Option<ParentNode>,
    /// The nodes to evaluate, the smaller one first.
    pub nodes: Vec<OpenNode>,
}

/// The parent of two sibling nodes, and the split that created them.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ParentNode {
    /// The node index.
    pub node: u32,
    /// The number of rows.
    pub rows: u64,
    /// The bin column that it was split on.
    pub feature: u32,
    /// The bins that went left.
    pub rule: SplitRule,
}

/// A leaf that may be split.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OpenNode {
    /// The node index.
    pub node: u32,
    /// The depth, where the root has depth 0.
    pub depth: u32,
    /// The estimated number of rows. For a root, this is unknown until its first histogram arrives.
    pub rows: u64,
    /// The gradient and Hessian sums. For a root, they are unknown until its first histogram arrives.
    pub total: Option<GradientPair>,
    /// The lower and upper bound on the leaf values below it, from monotone constraints.
    #[serde(with = "compact::bounds")]
    pub bounds: [f64; 2],
    /// The features of the splits above it, for interaction constraints.
    pub path_features: Vec<u32>,
}

/// The result of the split search for one node in one feature range.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeSplitResult {
    /// The node index.
    pub node: u32,
    /// The exact number of rows.
    pub rows: u64,
    /// The gradient and Hessian sums. For a root, this is `None` if the tree uses no feature of the range.
    pub total: Option<GradientPair>,
    /// The best split within the range.
    #[serde(with = "compact::candidate")]
    pub best: Option<SplitCandidate>,
    /// For a root without a split, whether `min_data_per_group` is the reason.
    #[serde(rename = "is_held_back")]
    pub is_blocked_by_group_size: bool,
    /// Whether the owner has the rows of the node, from which it can grow the subtree.
    pub has_rows: bool,
}

/// Partitions the features into ranges of `width`, rounded up to a multiple of eight. Returns one empty range if there
/// are no features.
pub fn feature_ranges(features: usize, width: usize) -> Vec<Range<usize>> {
    let width = width.next_multiple_of(BINS_PER_WORD).max(BINS_PER_WORD);
    (0..features.max(1)).step_by(width).map(|first| first..features.min(first + width)).collect()
}

/// Searches the splits in one range of features, and caches histograms for subtraction.
#[derive(Debug, Clone, PartialEq)]
pub struct FeatureRangeOwner {
    range: Range<usize>,
    /// The cached histograms, keyed by (tree, node). If an entry is missing, the histograms of both children are
    /// requested.
    sums: BTreeMap<(u32, u32), NodeSums>,
}

impl FeatureRangeOwner {
    /// Creates an owner with an empty cache.
    pub fn new(range: Range<usize>) -> Self {
        Self { range, sums: BTreeMap::new() }
    }

    /// Returns the nodes whose histograms must be built to evaluate `query`.
    ///
    /// None are needed if the parent is cached as rows, and only the smaller child if the parent's histogram is cached.
    /// Otherwise both are needed. Both are also requested if even the larger child is small, because having its rows
    /// saves later requests.
    pub fn required_histograms(&self, query: &NodeQuery) -> Vec<u32> {
        let cached = query.parent.and_then(|parent| Some((parent, self.sums.get(&(query.tree, parent.node))?)));
        let count = match (cached, query.nodes.as_slice()) {
            (Some((parent, NodeSums::Rows(_))), _) if self.range.contains(&(parent.feature as usize)) => 0,
            // The parent's histogram is cached, and the larger child is too large to be stored as rows.
            (Some((_, NodeSums::Packed(layout, _) | NodeSums::Wide(layout, _))), [_, large])
                if large.rows > layout.max_small_rows() as u64 =>
            {
                1
            }
            _ => query.nodes.len(),
        };
        query.nodes.iter().take(count).map(|open_node| open_node.node).collect()
    }

    /// Returns the best split in this range for each node of `query`. `histograms` are those that
    /// [`FeatureRangeOwner::required_histograms`] listed, merged over all shards.
    pub fn evaluate(&mut self, context: SplitContext<'_>, query: &NodeQuery, histograms: Vec<Histogram>) -> Vec<NodeSplitResult> {
        if context.settings.classes_per_tree > 1 {
            return self.evaluate_multiclass(context, query, histograms);
        }
        let tree = query.tree;
        let parent = query.parent.and_then(|parent| Some((parent, self.sums.remove(&(tree, parent.node))?)));
        let mut row_counts = Vec::with_capacity(query.nodes.len());
        for (open_node, histogram) in query.nodes.iter().zip(histograms) {
            row_counts.push(histogram.rows());
            self.sums.insert((tree, open_node.node), histogram.into_sums());
        }
        match (parent, query.nodes.as_slice(), row_counts.as_slice()) {
            // The parent is cached as rows, so partition them instead of using histograms.
            (Some((parent, NodeSums::Rows(small_rows))), [small, large], []) => {
                let [small_child, large_child] = self.split_small_parent(context, query, parent, &small_rows);
                row_counts.extend([small_child.rows() as u64, large_child.rows() as u64]);
                self.sums.insert((tree, small.node), NodeSums::Rows(small_child));
                self.sums.insert((tree, large.node), NodeSums::Rows(large_child));
            }
            // Histogram subtraction: the larger sibling is the parent minus the smaller one.
            (Some((parent, sums)), [small, large], &[small_count]) => {
                let large_count = parent.rows - small_count;
                let sums = sums.subtract(&self.sums[&(tree, small.node)], large_count);
                row_counts.push(large_count);
                self.sums.insert((tree, large.node), sums);
            }
            _ => {}
        }
        let nodes = query.nodes.iter().zip(row_counts);
        let results: Vec<_> = nodes.map(|(open_node, rows)| self.search(context, query, open_node, rows)).collect();
        // The children sample other features, so only the rows of their parent are of use to them.
        if has_node_layouts(context.settings) {
            results.iter().filter(|result| !result.has_rows).for_each(|result| self.evict(tree, result.node));
        }
        results
    }

    /// Evaluates the queries of one step in parallel, each with its histograms. They must all have different parents.
    pub(crate) fn evaluate_all(
        &mut self,
        context: SplitContext<'_>,
        queries: Vec<(NodeQuery, Vec<Histogram>)>,
    ) -> Vec<Vec<NodeSplitResult>> {
        /// The minimum of queries times features for which the thread pool is used.
        const MIN_PARALLEL_FEATURE_SEARCHES: usize = 32;
        let is_large = queries.len() * self.range.len() >= MIN_PARALLEL_FEATURE_SEARCHES;
        // Give each query a temporary owner that holds only its parent's histogram.
        let detach = |(query, histograms): (NodeQuery, Vec<Histogram>)| {
            let parent = query.parent.and_then(|parent| self.sums.remove_entry(&(query.tree, parent.node)));
            (Self { range: self.range.clone(), sums: parent.into_iter().collect() }, query, histograms)
        };
        let evaluated = map_in_pool(queries.into_iter().map(detach).collect(), is_large, |(mut owner, query, histograms)| {
            let results = owner.evaluate(context, &query, histograms);
            (owner.sums, results)
        });
        let attach = |(sums, results): (BTreeMap<(u32, u32), NodeSums>, Vec<NodeSplitResult>)| {
            self.sums.extend(sums);
            results
        };
        evaluated.into_iter().map(attach).collect()
    }

    /// Like [`Self::evaluate`], but for multiclass trees, with one histogram per node and class.
    fn evaluate_multiclass(
        &mut self,
        context: SplitContext<'_>,
        query: &NodeQuery,
        mut histograms: Vec<Histogram>,
    ) -> Vec<NodeSplitResult> {
        let (tree, classes) = (query.tree, context.settings.classes_per_tree);
        let parent = query.parent.and_then(|parent| Some((parent, self.sums.remove(&(tree, parent.node))?)));
        let nodes: Vec<(u64, gini_split::ClassHistograms)> = match parent {
            Some((parent, NodeSums::Rows(small_rows))) if histograms.is_empty() => {
                let children = self.split_small_parent(context, query, parent, &small_rows);
                children
                    .into_iter()
                    .map(|small_rows| (small_rows.rows() as u64, gini_split::ClassHistograms::Rows(small_rows)))
                    .collect()
            }
            // Otherwise, each consecutive group of `classes` histograms belongs to one node.
            _ => std::iter::from_fn(|| {
                let rest = histograms.split_off(classes.min(histograms.len()));
                let node_histograms = std::mem::replace(&mut histograms, rest);
                (!node_histograms.is_empty()).then(|| {
                    (node_histograms.iter().map(Histogram::rows).sum(), gini_split::ClassHistograms::new(node_histograms))
                })
            })
            .collect(),
        };
        let result = |(open_node, (rows, node)): (&OpenNode, (u64, gini_split::ClassHistograms))| {
            let result = self.search_classes(context, query, open_node, rows, &node);
            // Only nodes that are stored as rows are cached, and only if they can be split.
            if let (gini_split::ClassHistograms::Rows(small_rows), true) = (node, result.best.is_some()) {
                self.sums.insert((tree, open_node.node), NodeSums::Rows(small_rows));
            }
            result
        };
        query.nodes.iter().zip(nodes).map(result).collect()
    }

    /// Finds the best split of one node of a multiclass tree.
    pub(crate) fn search_classes(
        &self,
        context: SplitContext<'_>,
        query: &NodeQuery,
        open_node: &OpenNode,
        rows: u64,
        histograms: &gini_split::ClassHistograms<'_>,
    ) -> NodeSplitResult {
        let (tree, classes) = (query.tree, context.settings.classes_per_tree);
        let info = gini_split::GiniNodeInfo { rows, scale: query.scale, first_feature: self.range.start };
        let search = gini_split::GiniSplitSearch::new(context.regularization, context.bins, info, histograms, classes);
        let best = (may_split(context.settings, open_node.depth, rows) && !search.is_pure()).then(|| {
            let random = NodeRandomness::new(context.settings, tree, open_node.node);
            let find_split = |features: &[u32]| search.best(features, |j| random.threshold(j), |j| random.tie_breaker(j));
            self.search_sampled_features(context, tree, open_node, find_split, || true)
        });
        NodeSplitResult {
            node: open_node.node,
            rows,
            total: Some(search.total()),
            best: best.flatten(),
            has_rows: matches!(histograms, gini_split::ClassHistograms::Rows(_)),
            is_blocked_by_group_size: false,
        }
    }

    /// Partitions the rows of a small parent into the nodes of `query`, in the query's order.
    fn split_small_parent(
        &self,
        context: SplitContext<'_>,
        query: &NodeQuery,
        parent: ParentNode,
        small_rows: &SmallNodeRows,
    ) -> [SmallNodeRows; 2] {
        let missing = context.bins.features[parent.feature as usize].missing_bin();
        let [left, right] = small_rows.split(parent.feature as usize - self.range.start, parent.rule, missing);
        // The left child has the lower node index.
        let small_is_left = query.nodes.first().map(|open| open.node) < query.nodes.get(1).map(|open| open.node);
        if small_is_left { [left, right] } else { [right, left] }
    }

    /// Finds the best split of one node from its cached histogram.
    fn search(&self, context: SplitContext<'_>, query: &NodeQuery, open_node: &OpenNode, rows: u64) -> NodeSplitResult {
        let (tree, settings) = (query.tree, context.settings);
        let Some(sums) = self.sums.get(&(tree, open_node.node)) else {
            return NodeSplitResult {
                node: open_node.node,
                rows,
                total: open_node.total,
                best: None,
                has_rows: false,
                is_blocked_by_group_size: false,
            };
        };
        // Every row is in exactly one bin of each feature, so any feature that the tree uses gives the totals.
        let first_used_column = || {
            let columns = context.bins.columns_of(sample_tree_features(settings, context.bins, tree));
            columns.into_iter().map(|j| j as usize).find(|j| self.range.contains(j))
        };
        let total = open_node.total.or_else(|| first_used_column().map(|j| sums.reader().feature(j - self.range.start).total()));
        let has_rows = matches!(sums, NodeSums::Rows(_));
        let mut result =
            NodeSplitResult { node: open_node.node, rows, total, best: None, has_rows, is_blocked_by_group_size: false };
        if let (Some(total), true) = (total, may_split(settings, open_node.depth, rows)) {
            let totals = NodeTotals { rows, total, scale: query.scale, bounds: open_node.bounds };
            let search = |context| self.search_sums(context, tree, open_node, totals, |_| Cow::Borrowed(sums));
            result.best = search(context);
            // Find out whether `min_data_per_group` prevented a root split, so that the warning can name it.
            if open_node.depth == 0 && result.best.is_none() && context.regularization.min_data_per_group > 1 {
                let regularization = &SplitRegularization { min_data_per_group: 1, ..context.regularization.clone() };
                result.is_blocked_by_group_size = search(SplitContext { regularization, ..context }).is_some();
            }
        }
        result
    }

    /// Returns the best split of a node. `sums_of` returns sums that cover at least the given features.
    pub(crate) fn search_sums<'s>(
        &self,
        context: SplitContext<'_>,
        tree: u32,
        open_node: &OpenNode,
        totals: NodeTotals,
        sums_of: impl Fn(&[u32]) -> Cow<'s, NodeSums>,
    ) -> Option<SplitCandidate> {
        let random = NodeRandomness::new(context.settings, tree, open_node.node);
        let find_split = |features: &[u32]| {
            split::find_best_split(
                context.simd_level,
                context.regularization,
                context.bins,
                split::NodeHistogram { sums: &sums_of(features), first_feature: self.range.start, totals },
                features,
                |j| random.threshold(j).filter(|_| context.settings.forest || context.bins.features[j as usize].is_numeric()),
                |j| random.tie_breaker(j),
            )
        };
        // Only fall back to unsampled features at the root. Stopping early at deeper nodes improves binary forests
        // (by 11% on birthwt in `bench/trees/small_tables.py`).
        let allows_fallback =
            || open_node.depth == 0 && !matches!(&*sums_of(&[]), NodeSums::Rows(small_rows) if small_rows.has_constant_ratio());
        self.search_sampled_features(context, tree, open_node, find_split, allows_fallback)
    }

    /// Returns the best split among the features sampled for a node.
    ///
    /// If there is none and `allows_fallback` holds, a forest tries the remaining features one at a time in sampling
    /// order, as scikit-learn does. Otherwise trees would stop early whenever the sampled features are constant.
    fn search_sampled_features(
        &self,
        context: SplitContext<'_>,
        tree: u32,
        open_node: &OpenNode,
        find_split: impl Fn(&[u32]) -> Option<SplitCandidate>,
        allows_fallback: impl Fn() -> bool,
    ) -> Option<SplitCandidate> {
        let mut sample = sample_node_features(context.settings, context.bins, (tree, open_node.node), &open_node.path_features);
        let columns_in_range = |features: Vec<u32>| {
            let mut columns = context.bins.columns_of(features);
            columns.truncate(columns.partition_point(|&j| (j as usize) < self.range.end));
            columns.drain(..columns.partition_point(|&j| (j as usize) < self.range.start));
            columns
        };
        let best_split = find_split(&columns_in_range(std::mem::take(&mut sample.sampled)));
        if best_split.is_some() || !context.settings.forest || !allows_fallback() {
            return best_split;
        }
        let mut fallbacks = sample.into_others().zip(1..);
        fallbacks.find_map(|(feature, fallback_rank)| {
            Some(SplitCandidate { fallback_rank, ..find_split(&columns_in_range(vec![feature]))? })
        })
    }

    /// Evicts a node that will not be split.
    pub fn evict(&mut self, tree: u32, node: u32) {
        self.sums.remove(&(tree, node));
    }

    /// Evicts all histograms except those of the given (tree, node) pairs.
    pub(crate) fn retain(&mut self, nodes: &BTreeSet<(u32, u32)>) {
        self.sums.retain(|key, _| nodes.contains(key));
    }

    /// Returns the heap size of the cached histograms.
    pub(crate) fn count_bytes(&self) -> usize {
        let width =
            |sums: &NodeSums| if matches!(sums, NodeSums::Wide(..)) { size_of::<GradientPair>() } else { size_of::<u64>() };
        self.sums.values().map(|sums| sums.len() * width(sums)).sum()
    }

    /// Evicts all nodes of a tree.
    pub fn evict_tree(&mut self, tree: u32) {
        self.sums.retain(|key, _| key.0 != tree);
    }

    /// Evicts the histograms that do not fit into `budget` cells, giving priority to earlier trees and nodes. Returns
    /// the remaining budget.
    pub fn shrink(&mut self, mut budget: usize) -> usize {
        self.sums.retain(|_, sums| match budget.checked_sub(sums.len()) {
            Some(remaining) => {
                budget = remaining;
                true
            }
            None => false,
        });
        budget
    }
}

/// Returns whether `max_depth` and `min_samples_leaf` allow splitting a node of this depth and row count.
pub fn may_split(settings: &TreeSettings, depth: u32, rows: u64) -> bool {
    settings.max_depth.is_none_or(|max_depth| depth < max_depth)
        && rows >= 2 * u64::from(settings.regularization.min_samples_leaf)
}

/// The random streams of a node, other than column sampling.
pub(crate) struct NodeRandomness<'a> {
    settings: &'a TreeSettings,
    thresholds: Option<RandomStream>,
    tie_breakers: RandomStream,
}

impl<'a> NodeRandomness<'a> {
    pub fn new(settings: &'a TreeSettings, tree: u32, node: u32) -> Self {
        let stream = |purpose: &str| RandomStream::new(settings.seed, purpose, settings.tree_seed_index(tree), u64::from(node));
        let draw = || RandomStream::new(settings.seed, "random tree", settings.tree_seed_index(tree), 0).uniform(0);
        let is_random =
            settings.random_thresholds >= 1.0 || (settings.random_thresholds > 0.0 && draw() < settings.random_thresholds);
        Self { settings, thresholds: is_random.then(|| stream("threshold")), tie_breakers: stream("equal splits") }
    }

    /// Returns the random bits that choose a feature's threshold, or `None` unless thresholds are random.
    pub fn threshold(&self, feature: u32) -> Option<u64> {
        self.thresholds.map(|stream| stream.bits(u128::from(feature)))
    }

    /// Returns the random key that breaks ties between features in a forest.
    ///
    /// In small nodes, many features give the same partition. Always taking the first would make the trees too similar.
    pub fn tie_breaker(&self, feature: u32) -> u64 {
        if self.settings.forest && self.settings.trees > 1 { self.tie_breakers.bits(u128::from(feature)) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use sheaf_learn_core::program::{decode, encode};

    use super::*;
    use crate::CELLS_PER_FEATURE;
    use crate::binning::bins::FeatureBins;
    use crate::histogram::cell_layout::CellLayout;
    use crate::loss::gradient_pair::GradientScale;

    const FEATURES: usize = 56;

    fn pseudorandom(i: usize, j: usize) -> i64 {
        let mut x = (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (j as u64 + 1).wrapping_mul(0xd1b5_4a32_d192_ed03);
        x ^= x >> 31;
        x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
        (x >> 40) as i64
    }

    /// Builds the histogram of `rows`. The gradient depends weakly on features 9 and 41.
    fn build_histogram(rows: std::ops::Range<usize>, range: &Range<usize>) -> Histogram {
        let mut sums = vec![[0; 2]; range.len() * CELLS_PER_FEATURE];
        let count = rows.len() as u64;
        for row in rows {
            let bin = |feature: usize| (pseudorandom(row, feature) % 12) as usize;
            let gradient = pseudorandom(row, 99) % 1_000 - 500 + 40 * (bin(9) as i64) - 30 * (bin(41) as i64);
            for feature in range.clone() {
                let cell = &mut sums[(feature - range.start) * CELLS_PER_FEATURE + bin(feature)];
                *cell = [cell[0] + gradient, cell[1] + 300];
            }
        }
        Histogram::from_pairs(CellLayout::uniform(range.len()), count, sums)
    }

    /// Evaluates a query on every owner. Each histogram is merged from two parts of its rows.
    fn evaluate_on_owners(
        context: SplitContext<'_>,
        owners: &mut [FeatureRangeOwner],
        query: &NodeQuery,
        nodes: &[Range<usize>],
    ) -> Vec<Vec<NodeSplitResult>> {
        let query: NodeQuery = decode("node query", &encode(query)).unwrap();
        let evaluate_owner = |owner: &mut FeatureRangeOwner| {
            let needed = owner.required_histograms(&query);
            let histogram = |rows: &Range<usize>| {
                let middle = rows.start + rows.len() / 3;
                let mut out = build_histogram(middle..rows.end, &owner.range);
                out.merge(build_histogram(rows.start..middle, &owner.range));
                out
            };
            let histograms = nodes.iter().take(needed.len()).map(histogram).collect();
            owner.evaluate(context, &query, histograms)
        };
        owners.iter_mut().map(evaluate_owner).collect()
    }

    fn best(owner_results: &[Vec<NodeSplitResult>], node: usize) -> Option<SplitCandidate> {
        let candidates = owner_results.iter().filter_map(|results| results[node].best.clone());
        candidates.reduce(|a, b| if b.is_better_than(&a) { b } else { a })
    }

    #[test]
    fn splits_are_independent_of_range_width_and_result_order() {
        let mut settings = TreeSettings { seed: 2, ..TreeSettings::for_tests() };
        let features = vec![FeatureBins::from_edges((0..11).map(f64::from).collect()); FEATURES];
        let bins = BinMappers { features, ..BinMappers::default() };
        for fraction in [1.0, 0.4] {
            settings.colsample_bytree = fraction;
            let regularization = &settings.regularization;
            let context = SplitContext { settings: &settings, regularization, bins: &bins, simd_level: SimdLevel::detect() };
            let open_node = |node, depth, rows, total| OpenNode {
                node,
                depth,
                rows,
                total,
                bounds: [f64::NEG_INFINITY, f64::INFINITY],
                path_features: vec![],
            };
            let scale = GradientScale {
                gradient: 1.0,
                hessian: 1.0,
                dispersion: 1.0,
                l2: 0.0,
                min_gain_per_level: 0.0,
                row_hessian: None,
            };
            let root = NodeQuery { tree: 3, scale, parent: None, nodes: vec![open_node(0, 0, 0, None)] };
            let total = |rows| Some(build_histogram(rows, &(0..8)).into_sums().total());
            let children = NodeQuery {
                parent: Some(ParentNode {
                    node: 0,
                    rows: 3_000,
                    feature: 9,
                    rule: SplitRule::Threshold { bin: 5, missing_left: false },
                }),
                nodes: vec![open_node(1, 1, 900, total(0..900)), open_node(2, 1, 2_100, total(900..3_000))],
                ..root.clone()
            };
            let mut expected_splits = None;
            for (width, count) in [(FEATURES, 1), (32, 2), (8, 7)] {
                let mut owners: Vec<FeatureRangeOwner> =
                    feature_ranges(FEATURES, width).into_iter().map(FeatureRangeOwner::new).collect();
                assert_eq!(owners.len(), count);
                let mut root_results = evaluate_on_owners(context, &mut owners, &root, std::slice::from_ref(&(0..3_000)));
                // One owner loses its cache, so it needs the histograms of both children.
                owners.last_mut().unwrap().evict(3, 0);
                let histogram_counts: Vec<usize> =
                    owners.iter().map(|owner| owner.required_histograms(&children).len()).collect();
                assert_eq!((histogram_counts.iter().sum::<usize>(), histogram_counts[count - 1]), (count + 1, 2));
                let mut child_results = evaluate_on_owners(context, &mut owners, &children, &[0..900, 900..3_000]);
                let forward = [best(&root_results, 0), best(&child_results, 0), best(&child_results, 1)];
                root_results.reverse();
                child_results.reverse();
                assert_eq!([best(&root_results, 0), best(&child_results, 0), best(&child_results, 1)], forward);
                assert!(forward.iter().all(Option::is_some));
                assert!(child_results.iter().flatten().all(|result| result.rows == [900, 2_100][result.node as usize - 1]));
                assert_eq!(expected_splits.get_or_insert_with(|| forward.clone()), &forward, "{count} ranges");
            }
        }
    }

    #[test]
    fn histogram_cache_respects_its_budget() {
        let mut owner = FeatureRangeOwner::new(0..8);
        for node in 0..5 {
            owner.sums.insert((1, node), NodeSums::Packed(CellLayout::uniform(8), vec![0; 8 * CELLS_PER_FEATURE]));
        }
        assert_eq!((owner.shrink(3 * 8 * CELLS_PER_FEATURE + 100), owner.sums.len()), (100, 3));
        assert!(
            (0..3).all(|node| owner.sums.contains_key(&(1, node))),
            "the earliest nodes, which have the most rows, must stay cached"
        );
        assert_eq!((owner.shrink(0), owner.sums.len()), (0, 0));
    }
}
