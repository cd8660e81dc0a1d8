//! Tree growth: decides which nodes to evaluate and which splits to apply.
//!
//! A node query requests the best splits of the root or of two siblings. With histogram subtraction, only the smaller
//! sibling's histogram is built from rows, and the larger one is the parent minus that.
//!
//! Depth-wise growth applies all splits of a level. Leaf-wise growth repeatedly applies the best split of any leaf. To
//! save steps, it also applies promising splits speculatively ([`best_first_lookahead`]), and omits those that are
//! never committed from the finished tree.
//!
//! Cached histograms are not checkpointed, so a tree that resumes from a checkpoint requests both siblings once.
//!
//! * Splits are searched per range of features ([`feature_partitions`]), for several trees at a time ([`batch`]). Multiclass
//!   forests use [`gini_split`].
//! * For forests that fit into one worker's memory, [`forest_plan`] collects the [`shard_rows`] in a [`row_table`] for
//!   [`table_growth`].
//! * [`quantile_leaves`] computes leaf values that are quantiles of residuals.

pub(crate) mod active_trees;
pub mod batch;
pub(crate) mod best_first_lookahead;
pub(crate) mod compact;
pub mod feature_partitions;
pub(crate) mod forest_plan;
pub mod gini_split;
pub mod owner_routing;
pub mod partial;
pub mod quantile_leaves;
pub mod row_table;
pub mod shard_rows;
pub mod step_context;
pub mod step_input;
pub(crate) mod table_growth;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;

use super::params::{GrowthPolicy, TreeSettings};
use super::split::SplitCandidate;
use crate::histogram::cell_layout::MAX_SMALL_NODE_ROWS;
use crate::loss::gradient_pair::{GradientPair, GradientScale};
use crate::model::binned_tree::{BinnedSplit, BinnedTree, SplitRule, node_splits};
use crate::split::split_gain::{NodeTotals, SplitEvaluator, leaf_value};
use best_first_lookahead::{LookaheadWidth, ScheduledSplit};
use feature_partitions::{FeatureRangeOwner, NodeQuery, NodeSplitResult, OpenNode, ParentNode, SplitContext, may_split};
use partial::LeafSum;

/// The state of a tree that is being grown. The `serde` names are kept for compatibility with stored checkpoints.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TreeGrower {
    /// The tree index.
    pub tree: u32,
    /// The gradient quantization scale.
    pub scale: GradientScale,
    /// The splits applied so far, including speculative ones.
    pub splits: Vec<BinnedSplit>,
    /// The nodes by growth-time index: node 0 is the root, and split `i` creates nodes `2i + 1` and `2i + 2`.
    nodes: Vec<GrowingNode>,
    /// The pending node queries.
    #[serde(rename = "asked")]
    pending: Vec<PendingNodes>,
    /// The committed splits, in order. This is final once no query is pending.
    #[serde(rename = "taken")]
    committed: Vec<u32>,
    /// Whether `min_data_per_group` prevented the root from being split.
    #[serde(rename = "is_held_back")]
    pub is_blocked_by_group_size: bool,
    lookahead: LookaheadWidth,
}

/// A node of a growing tree.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct GrowingNode {
    depth: u32,
    rows: u64,
    /// The gradient and Hessian sums, or `None` for a root that has not been evaluated.
    total: Option<GradientPair>,
    /// The bounds on leaf values that monotone constraints impose.
    bounds: [f64; 2],
    /// The features of the splits above this node, for interaction constraints.
    #[serde(rename = "used")]
    path_features: Vec<u32>,
    /// The extra L2 penalty that applies if this node is a leaf. It comes from a high-cardinality categorical split of
    /// its parent.
    #[serde(rename = "more_l2")]
    extra_l2: f64,
    /// The best split found so far, until it is applied.
    #[serde(rename = "best")]
    best_split: Option<SplitCandidate>,
    /// The index of its split, once applied.
    split: Option<u32>,
}

/// Two siblings that are waiting to be evaluated. For the root, `small` and `large` are the same node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct PendingNodes {
    parent: Option<u32>,
    small: u32,
    large: u32,
}

impl TreeGrower {
    /// Creates a tree whose root is pending. If all gradients or all Hessians are zero, the tree is complete as a
    /// single leaf.
    pub fn new(tree: u32, scale: GradientScale, lookahead: LookaheadWidth) -> Self {
        let root = GrowingNode {
            depth: 0,
            rows: 0,
            total: None,
            bounds: [f64::NEG_INFINITY, f64::INFINITY],
            path_features: Vec::new(),
            extra_l2: 0.0,
            best_split: None,
            split: None,
        };
        let is_trivial = scale.gradient == 0.0 || scale.hessian == 0.0;
        let pending = if is_trivial { Vec::new() } else { vec![PendingNodes { parent: None, small: 0, large: 0 }] };
        Self {
            tree,
            scale,
            splits: Vec::new(),
            nodes: vec![root],
            pending,
            committed: Vec::new(),
            is_blocked_by_group_size: false,
            lookahead,
        }
    }

    /// Returns the number of pending node queries. Zero means that the tree is fully grown.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Returns the pending node query at `index`.
    pub fn node_query(&self, index: usize) -> NodeQuery {
        let PendingNodes { parent, small, large } = self.pending[index];
        let open_node = |node_index: u32| {
            let node = &self.nodes[node_index as usize];
            OpenNode {
                node: node_index,
                depth: node.depth,
                rows: node.rows,
                total: node.total,
                bounds: node.bounds,
                path_features: node.path_features.clone(),
            }
        };
        let nodes = if small == large { vec![open_node(small)] } else { vec![open_node(small), open_node(large)] };
        let parent = parent.and_then(|node_index| {
            let node = &self.nodes[node_index as usize];
            let split = &self.splits[node.split? as usize];
            Some(ParentNode { node: node_index, rows: node.rows, feature: split.feature, rule: split.rule })
        });
        NodeQuery { tree: self.tree, scale: self.scale, parent, nodes }
    }

    /// Returns whether a node is expected to be small, and its children may be split too.
    pub(super) fn is_small_subtree(&self, settings: &TreeSettings, node: u32) -> bool {
        let node = &self.nodes[node as usize];
        node.rows <= MAX_SMALL_NODE_ROWS as u64 && may_split(settings, node.depth + 1, node.rows)
    }

    /// Returns the nodes whose children are being evaluated, or may be later.
    pub(super) fn list_possible_parents(&self) -> impl Iterator<Item = u32> {
        let candidates =
            self.nodes.iter().zip(0..).filter(|(node, _)| node.best_split.is_some()).map(|(_, node_index)| node_index);
        candidates.chain(self.pending.iter().filter_map(|pending| pending.parent))
    }

    /// Records the results for one feature range, retaining each node's best split. Results may arrive in any order.
    pub fn record_results(&mut self, results: Vec<NodeSplitResult>) {
        for result in results {
            let node = &mut self.nodes[result.node as usize];
            node.rows = result.rows;
            node.total = node.total.or(result.total);
            self.is_blocked_by_group_size |= result.is_blocked_by_group_size;
            if let Some(candidate) = result.best
                && candidate.gain >= self.scale.min_gain_per_level * f64::from(node.depth)
                && node.best_split.as_ref().is_none_or(|best| candidate.is_better_than(best))
            {
                node.best_split = Some(candidate);
            }
        }
    }

    /// Completes the first `count` node queries, once all feature ranges have reported. Applies the next splits when no
    /// query remains.
    ///
    /// `owners` cache the histograms of the feature ranges. Those that are no longer needed are evicted.
    pub fn complete_queries(&mut self, context: SplitContext<'_>, owners: &mut [FeatureRangeOwner], count: usize) {
        for pending in self.pending.drain(..count) {
            for node_index in [pending.small, pending.large] {
                // A node without a split never becomes a parent, so its histogram is not needed.
                if self.nodes[node_index as usize].best_split.is_none() {
                    owners.iter_mut().for_each(|owner| owner.evict(self.tree, node_index));
                }
            }
        }
        if self.pending.is_empty() {
            self.advance(context, owners);
        }
    }

    /// Applies splits until there are new node queries or the tree is complete.
    fn advance(&mut self, context: SplitContext<'_>, owners: &mut [FeatureRangeOwner]) {
        loop {
            let next_splits = match context.settings.growth {
                GrowthPolicy::DepthWise => self.choose_depth_wise(context.settings),
                GrowthPolicy::LeafWise => self.choose_leaf_wise(context.settings),
            };
            if next_splits.is_empty() {
                break;
            }
            for ScheduledSplit { node, can_split_children } in next_splits {
                if !self.apply_split(context, node, can_split_children) {
                    owners.iter_mut().for_each(|owner| owner.evict(self.tree, node));
                }
            }
            if !self.pending.is_empty() {
                return;
            }
        }
        // The tree is fully grown.
        self.nodes.iter_mut().for_each(|n| n.best_split = None);
        owners.iter_mut().for_each(|owner| owner.evict_tree(self.tree));
    }

    /// Returns the nodes to split in depth-wise growth, in ascending order. If `max_leaves` does not allow all of them,
    /// it takes those with the highest gain.
    fn choose_depth_wise(&mut self, settings: &TreeSettings) -> Vec<ScheduledSplit> {
        let remaining = (settings.max_leaves as usize).saturating_sub(self.splits.len() + 1);
        // The gain and the index of each node that has a split.
        let mut splittable: Vec<(f64, u32)> =
            self.nodes.iter().enumerate().filter_map(|(i, n)| n.best_split.as_ref().map(|b| (b.gain, i as u32))).collect();
        splittable.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        splittable.truncate(remaining);
        let can_split_children = splittable.len() < remaining;
        let mut next_splits: Vec<ScheduledSplit> =
            splittable.into_iter().map(|(_, node)| ScheduledSplit { node, can_split_children }).collect();
        next_splits.sort_unstable_by_key(|split| split.node);
        let splits = self.splits.len() + next_splits.len();
        self.committed = (0..splits as u32).collect();
        next_splits
    }

    /// Returns the nodes to split next in leaf-wise growth.
    fn choose_leaf_wise(&mut self, settings: &TreeSettings) -> Vec<ScheduledSplit> {
        let max_splits = (settings.max_leaves as usize).saturating_sub(1);
        let gain = |node: &GrowingNode| match node.split {
            Some(split) => Some(self.splits[split as usize].gain),
            None => node.best_split.as_ref().map(|best| best.gain),
        };
        let nodes: Vec<best_first_lookahead::LookaheadNode> =
            self.nodes.iter().map(|n| best_first_lookahead::LookaheadNode { gain: gain(n), split: n.split }).collect();
        let (committed, next_splits) = best_first_lookahead::plan_splits(&nodes, max_splits, self.lookahead);
        self.committed = committed;
        next_splits
    }

    /// Applies a node's best split, and queues its children if they may be split further. Returns whether it queued
    /// them.
    fn apply_split(&mut self, context: SplitContext<'_>, node_index: u32, can_split_children: bool) -> bool {
        let settings = context.settings;
        let node = &mut self.nodes[node_index as usize];
        let best = node.best_split.take().expect("only nodes that have a best split are scheduled");
        node.split = Some(self.splits.len() as u32);
        let left_child = 2 * self.splits.len() as u32 + 1;
        self.splits.push(BinnedSplit { node: node_index, feature: best.feature, rule: best.rule, gain: best.gain });
        let bounds = child_bounds(settings, node, &best, self.scale);
        let total_hessian = best.left[1] + best.right[1];
        // Estimate a child's rows from its fraction of the Hessian, rounded to the nearest integer.
        let estimate_rows = |sums: GradientPair| (node.rows as f64 * (sums[1] as f64 / total_hessian as f64) + 0.5) as u64;
        let mut path_features = node.path_features.clone();
        let feature = context.bins.source_feature(best.feature);
        if !settings.interactions.is_empty() && !path_features.contains(&feature) {
            path_features.push(feature);
        }
        let depth = node.depth + 1;
        let children = [(best.left, bounds[0]), (best.right, bounds[1])].map(|(total, bounds)| GrowingNode {
            depth,
            rows: estimate_rows(total),
            total: Some(total),
            bounds,
            path_features: path_features.clone(),
            extra_l2: best.extra_l2,
            best_split: None,
            split: None,
        });
        let can_split_children = can_split_children && children.iter().any(|c| may_split(settings, c.depth, c.rows));
        if can_split_children {
            let left_is_small = best.left[1] <= best.right[1];
            let (small, large) = if left_is_small { (left_child, left_child + 1) } else { (left_child + 1, left_child) };
            self.pending.push(PendingNodes { parent: Some(node_index), small, large });
        }
        self.nodes.extend(children);
        can_split_children
    }

    /// Returns the number of leaves, counting only committed splits.
    pub fn leaf_count(&self) -> usize {
        self.committed.len() + 1
    }

    /// Returns the growth-time index of each node of the finished tree.
    fn committed_nodes(&self) -> Vec<u32> {
        let children = self.committed.iter().flat_map(|split| [2 * split + 1, 2 * split + 2]);
        std::iter::once(0).chain(children).collect()
    }

    /// Returns the committed splits, with their nodes renumbered for the finished tree.
    fn committed_splits(&self, node_indices: &[u32]) -> Vec<BinnedSplit> {
        let mut new_index = vec![0; self.nodes.len()];
        node_indices.iter().enumerate().for_each(|(position, node_index)| new_index[*node_index as usize] = position as u32);
        let splits = self.committed.iter().map(|&split| self.splits[split as usize].clone());
        splits.map(|split| BinnedSplit { node: new_index[split.node as usize], ..split }).collect()
    }

    /// Returns the growth-time indices of the leaves, in the order of the finished tree.
    pub fn leaves(&self) -> Vec<u32> {
        let node_indices = self.committed_nodes();
        let split_indices = node_splits(&self.committed_splits(&node_indices));
        node_indices
            .into_iter()
            .zip(split_indices)
            .filter(|(_, split)| split.is_none())
            .map(|(node_index, _)| node_index)
            .collect()
    }

    /// Like [`Self::finish`], but also accepts a multiclass tree, for which it returns one tree per class.
    ///
    /// # Errors
    /// Returns an error unless there is one sum per leaf and class.
    pub fn finish_outputs(
        &self,
        settings: &TreeSettings,
        base: &[f64],
        weight_scale: f64,
        sums: &[LeafSum],
    ) -> Result<Vec<BinnedTree>, LearnError> {
        if settings.classes_per_tree == 1 {
            return Ok(vec![self.finish(settings, weight_scale, sums)?]);
        }
        if self.leaf_count() * base.len() != sums.len() {
            return Err(LearnError::Data(format!("received {} leaf sums for {} leaves", sums.len(), self.leaf_count())));
        }
        Ok(gini_split::into_class_trees(
            &self.committed_splits(&self.committed_nodes()),
            &self.committed,
            base,
            weight_scale,
            sums,
        ))
    }

    /// Builds the finished tree from the exact sums of its leaves. `weight_scale` is the factor that was applied to the
    /// sample weights.
    ///
    /// # Errors
    /// Returns an error unless there is one sum per leaf.
    fn finish(&self, settings: &TreeSettings, weight_scale: f64, sums: &[LeafSum]) -> Result<BinnedTree, LearnError> {
        let node_indices = self.committed_nodes();
        let splits = self.committed_splits(&node_indices);
        if self.leaf_count() != sums.len() {
            return Err(LearnError::Data(format!("received {} leaf sums for {} leaves", sums.len(), self.leaf_count())));
        }
        let (nodes, growth_split_indices) = (node_indices.len(), self.committed.clone());
        let mut tree =
            BinnedTree { splits, growth_split_indices, values: vec![0.0; nodes], covers: vec![0.0; nodes], rows: vec![0; nodes] };
        let regularization = &settings.regularization;
        let leaves = tree.node_splits().into_iter().enumerate().filter(|(_, split)| split.is_none());
        for ((leaf, _), sum) in leaves.zip(sums) {
            let node = &self.nodes[node_indices[leaf] as usize];
            let [g, h] = sum.dequantize(self.scale);
            let l2 = regularization.l2 + self.scale.l2 + node.extra_l2;
            let step = leaf_value(g, h, regularization.l1, l2, node.bounds);
            tree.values[leaf] = settings.learning_rate * step.clamp(-settings.max_delta_step, settings.max_delta_step);
            tree.covers[leaf] = sum.weight as f64 / weight_scale;
            tree.rows[leaf] = sum.rows;
        }
        // Sum the covers and rows of the internal nodes, children before parents.
        for (i, split) in tree.splits.iter().enumerate().rev() {
            let (node, left) = (split.node as usize, 2 * i + 1);
            tree.covers[node] = tree.covers[left] + tree.covers[left + 1];
            tree.rows[node] = tree.rows[left] + tree.rows[left + 1];
        }
        Ok(tree)
    }
}

/// Returns the leaf value bounds of both children. Under a monotone constraint, the midpoint of the two child values
/// separates them.
fn child_bounds(settings: &TreeSettings, node: &GrowingNode, best: &SplitCandidate, scale: GradientScale) -> [[f64; 2]; 2] {
    let monotone = settings.regularization.monotone.get(best.feature as usize).copied().unwrap_or(0);
    if monotone == 0 || !matches!(best.rule, SplitRule::Threshold { .. }) {
        return [node.bounds; 2];
    }
    let total = [best.left[0] + best.right[0], best.left[1] + best.right[1]];
    let evaluator =
        SplitEvaluator::new(&settings.regularization, &NodeTotals { rows: node.rows, total, scale, bounds: node.bounds });
    let middle = (evaluator.value(best.left) + evaluator.value(best.right)) * 0.5;
    let [low, high] = node.bounds;
    if monotone > 0 { [[low, middle], [middle, high]] } else { [[middle, high], [low, middle]] }
}
