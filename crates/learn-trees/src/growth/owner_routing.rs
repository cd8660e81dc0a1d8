//! The coordinator's routing table for split search on the workers.
//!
//! In a reduce-scatter step, the histograms are divided into partitions. Each partition is merged and searched by one
//! worker, its *owner*. [`RemoteOwners`] routes each node query (a request for the best splits of a root or of two
//! siblings) to its owners, and records which histograms they cache. Sizes are counted in 64-bit words.
//!
//! The histograms of a large node are partitioned by feature. A small node is serialized as rows and goes to a single
//! owner, which then grows its whole subtree without further histograms.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::program::reduce_scatter::slice_evenly;

use super::feature_partitions::{NodeQuery, NodeSplitResult};
use crate::histogram::cell_layout::{CellLayout, MAX_SMALL_NODE_ROWS};
use crate::{BINS_PER_WORD, CELLS_PER_FEATURE};

/// The minimum number of features per owner. Narrower slices cost more in requests than they save in bytes.
const MIN_SLICE_FEATURES: usize = 2;

/// The owners of a node's histogram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodePlacement {
    /// Each of the first partitions has a slice of the features.
    ByFeature,
    /// The partition with this index has all features.
    SingleOwner(u32),
}

/// The owners of a node query, and the histograms that they need from the workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeQueryRoute {
    pub placement: NodePlacement,
    /// The number of leading nodes of the query whose histograms are needed.
    pub nodes: usize,
    /// An upper bound on the words that these histograms take in a worker's accumulator.
    pub words: usize,
}

/// A node whose sums an owner caches for its children.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CachedNode {
    placement: NodePlacement,
    /// Its size on each owner.
    words: usize,
}

/// The owners of one batch of trees.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RemoteOwners {
    partitions: u32,
    /// Whether one step covers all features. Otherwise no owner can have complete rows.
    is_single_range: bool,
    /// Whether the roots may be small enough to be serialized as rows.
    has_small_roots: bool,
    /// Whether histograms cover only the features sampled for their node.
    has_node_layouts: bool,
    /// The key is the tree, the node and the first feature of the step's range.
    cached: BTreeMap<(u32, u32, usize), CachedNode>,
}

/// Returns the slices into which the features of a step are partitioned, relative to its first feature.
pub(crate) fn slice_features(features: usize, partitions: u32) -> impl Iterator<Item = Range<usize>> {
    let count = (features / MIN_SLICE_FEATURES).clamp(1, partitions.max(1) as usize);
    (0..count).map(move |index| slice_evenly(features, count, index))
}

/// Returns the size in words of a node that is stored as rows.
fn count_row_words(rows: u64, features: usize) -> usize {
    rows as usize * (1 + features.div_ceil(BINS_PER_WORD))
}

impl RemoteOwners {
    /// Creates owners with empty caches.
    pub fn new(partitions: u32, is_single_range: bool, has_small_roots: bool, has_node_layouts: bool) -> Self {
        Self { partitions, is_single_range, has_small_roots, has_node_layouts, cached: BTreeMap::new() }
    }

    /// Returns the number of partitions, each with one owner.
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Decides which owners evaluate a node query for a range of features.
    pub fn route(&self, query: &NodeQuery, range: &Range<usize>) -> NodeQueryRoute {
        let (node_count, histogram_words) = (query.nodes.len(), range.len() * CELLS_PER_FEATURE);
        let by_feature =
            |nodes: usize| NodeQueryRoute { placement: NodePlacement::ByFeature, nodes, words: nodes * histogram_words };
        let single_owner = |node: u32, words: usize| {
            // Siblings have consecutive indices, so halving the index spreads the queries over all partitions.
            let placement = NodePlacement::SingleOwner((node / 2).wrapping_add(query.tree) % self.partitions);
            NodeQueryRoute { placement, nodes: node_count, words }
        };
        let Some(parent) = query.parent else {
            return if self.is_single_range && self.has_small_roots {
                single_owner(0, histogram_words)
            } else {
                by_feature(node_count)
            };
        };
        let parent_placement = self.cached.get(&(query.tree, parent.node, range.start)).map(|cached| cached.placement);
        match (parent_placement, query.nodes.as_slice()) {
            // The owner has the parent's rows, so it needs no histograms.
            (Some(placement @ NodePlacement::SingleOwner(_)), _) => NodeQueryRoute { placement, nodes: 0, words: 0 },
            // The parent is small, so send the rows of both children to a single owner.
            (_, [small, ..])
                if self.is_single_range && parent.rows <= CellLayout::uniform(range.len()).max_small_rows() as u64 =>
            {
                single_owner(small.node + 1, count_row_words(parent.rows, range.len()))
            }
            // The nodes have too few features to slice, and need no cached parent.
            (_, [small, ..]) if self.is_single_range && self.has_node_layouts => {
                single_owner(small.node + 1, node_count * histogram_words)
            }
            // The larger sibling is the parent minus the smaller one.
            (Some(NodePlacement::ByFeature), [_, large]) if large.rows > MAX_SMALL_NODE_ROWS as u64 => by_feature(1),
            _ => by_feature(node_count),
        }
    }

    /// Records that an owner has evaluated a node, and has cached its sums if they can serve its children.
    pub fn record(
        &mut self,
        tree: u32,
        range: &Range<usize>,
        placement: NodePlacement,
        result: &NodeSplitResult,
        can_subtract: bool,
    ) {
        let words = match placement {
            NodePlacement::SingleOwner(_) if result.has_rows => count_row_words(result.rows, range.len()),
            NodePlacement::ByFeature if can_subtract && !self.has_node_layouts && result.rows > MAX_SMALL_NODE_ROWS as u64 => {
                range.len().div_ceil(slice_features(range.len(), self.partitions).count()) * CELLS_PER_FEATURE
            }
            _ => return,
        };
        self.cached.insert((tree, result.node, range.start), CachedNode { placement, words });
    }

    /// Retains only the given (tree, node) pairs, up to `limit` words per owner.
    pub fn retain(&mut self, parents: &BTreeSet<(u32, u32)>, limit: usize) {
        // One budget per partition, and a last one for the slices of features.
        let mut budgets = vec![limit; self.partitions as usize + 1];
        self.cached.retain(|&(tree, node, _), cached| {
            let budget = match cached.placement {
                NodePlacement::SingleOwner(partition) => &mut budgets[partition as usize],
                NodePlacement::ByFeature => &mut budgets[self.partitions as usize],
            };
            let is_retained = parents.contains(&(tree, node)) && cached.words <= *budget;
            *budget -= if is_retained { cached.words } else { 0 };
            is_retained
        });
    }

    /// Returns the cached nodes of a range of features, as tree, node and placement.
    pub fn list_cached(&self, range: &Range<usize>) -> impl Iterator<Item = (u32, u32, NodePlacement)> {
        let first_feature = range.start;
        self.cached.iter().filter(move |(key, _)| key.2 == first_feature).map(|(key, cached)| (key.0, key.1, cached.placement))
    }
}

/// One owner's split results for one node query.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OwnerSplitResults {
    /// The tree index.
    pub(crate) tree: u32,
    /// The assignment of the query's histograms to owners.
    pub(crate) placement: NodePlacement,
    /// The results for the nodes of the query. Below the root, the owner of the first slice reports every node, and the other
    /// owners report only the nodes for which they found a split.
    pub(crate) node_results: Vec<NodeSplitResult>,
}
