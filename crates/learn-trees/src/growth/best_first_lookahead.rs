//! Leaf-wise (best-first) tree growth with speculative lookahead.
//!
//! Leaf-wise growth repeatedly commits the leaf split with the highest gain. It must pause when the children of that
//! split have not been evaluated yet. To save steps, this module also selects other promising leaves to split
//! speculatively.
//!
//! A node's priority is the minimum gain on its path from the root, because it cannot be split before its ancestors.
//! Its position in that order tells how likely it is to be committed, and whether the leaf budget allows splits below
//! it.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use serde::{Deserialize, Serialize};

/// Other leaves are split speculatively if their gain is at least this fraction of the best pending gain.
const LOOKAHEAD_GAIN_RATIO: f64 = 0.5;

/// The number of leaves that a step may split speculatively. It decides the nodes' indices, which break ties between
/// equal gains, so it must not depend on the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LookaheadWidth {
    /// As many as the tree has splits left, which takes the fewest steps.
    Full,
    /// A quarter of that, which wastes few histograms.
    Narrow,
}

/// The properties of a node that determine the split order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LookaheadNode {
    /// The gain of the node's best split, or `None` if it has none.
    pub gain: Option<f64>,
    /// The index of its split, once it is applied. The children are nodes `2 * split + 1` and `2 * split + 2`.
    pub split: Option<u32>,
}

/// A node to split in this step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ScheduledSplit {
    /// The node index.
    pub node: u32,
    /// Whether the leaf budget allows splitting its children.
    pub can_split_children: bool,
}

/// A splittable leaf, ordered by higher gain and then by lower node index.
#[derive(Debug, Clone, Copy)]
struct RankedLeaf {
    gain: f64,
    node: u32,
}

impl Ord for RankedLeaf {
    fn cmp(&self, other: &Self) -> Ordering {
        self.gain.total_cmp(&other.gain).then(other.node.cmp(&self.node))
    }
}

impl PartialOrd for RankedLeaf {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RankedLeaf {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RankedLeaf {}

/// Returns the committed splits in best-first order (at most `max_splits`), and the nodes to split next in ascending
/// order. The second list is empty when the tree is complete.
pub(crate) fn plan_splits(nodes: &[LookaheadNode], max_splits: usize, width: LookaheadWidth) -> (Vec<u32>, Vec<ScheduledSplit>) {
    let to_ranked_leaf = |node: u32| Some(RankedLeaf { gain: nodes.get(node as usize)?.gain?, node });
    let mut leaves: BinaryHeap<RankedLeaf> = to_ranked_leaf(0).into_iter().collect();
    let mut committed = Vec::new();
    // Commit the best leaf's split for as long as it has already been applied.
    while committed.len() < max_splits
        && let Some(split) = leaves.peek().and_then(|best| nodes[best.node as usize].split)
    {
        leaves.pop();
        committed.push(split);
        leaves.extend([2 * split + 1, 2 * split + 2].into_iter().filter_map(to_ranked_leaf));
    }
    let remaining = max_splits - committed.len();
    let next_splits = match leaves.peek() {
        Some(best) if remaining > 0 => {
            choose_speculative_splits(nodes, &leaves, best.gain * LOOKAHEAD_GAIN_RATIO, remaining, width)
        }
        _ => Vec::new(),
    };
    (committed, next_splits)
}

/// Returns the unsplit nodes that are first in the currently known order and whose priority is at
/// least `min_gain`.
fn choose_speculative_splits(
    nodes: &[LookaheadNode],
    leaves: &BinaryHeap<RankedLeaf>,
    min_gain: f64,
    remaining: usize,
    width: LookaheadWidth,
) -> Vec<ScheduledSplit> {
    let mut priority_order = Vec::new();
    let mut stack: Vec<RankedLeaf> = leaves.iter().copied().collect();
    while let Some(candidate) = stack.pop() {
        priority_order.push(candidate);
        // Node 0 is the root and never a child, so it serves as "no child".
        let children = nodes[candidate.node as usize].split.map_or([0; 2], |split| [2 * split + 1, 2 * split + 2]);
        for child in children.into_iter().filter(|child| *child > 0) {
            // A child cannot be split before its parent, so cap its priority at the parent's.
            stack.extend(nodes[child as usize].gain.map(|gain| RankedLeaf { gain: gain.min(candidate.gain), node: child }));
        }
    }
    priority_order.sort_by(|a, b| b.cmp(a));
    let count_better = |candidate: &RankedLeaf| priority_order.partition_point(|other| other.gain > candidate.gain);
    let next_candidates = priority_order
        .iter()
        .take(if width == LookaheadWidth::Full { remaining } else { remaining.div_ceil(4) })
        .filter(|candidate| candidate.gain >= min_gain && nodes[candidate.node as usize].split.is_none());
    let mut next_splits: Vec<ScheduledSplit> = next_candidates
        .map(|candidate| ScheduledSplit { node: candidate.node, can_split_children: count_better(candidate) + 1 < remaining })
        .collect();
    next_splits.sort_unstable_by_key(|split| split.node);
    next_splits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Grows a tree whose gains are all known, and returns the committed gains and the number of steps. Node `i` has
    /// children `2i + 1` and `2i + 2`.
    fn grow(gains: &[f64], max_splits: usize, width: LookaheadWidth) -> (Vec<f64>, usize) {
        // `gain_indices` maps each node that has been created to its index in `gains`.
        let (mut nodes, mut gain_indices) = (vec![LookaheadNode { gain: Some(gains[0]), split: None }], vec![0]);
        let (mut split_gains, mut steps) = (Vec::new(), 0);
        loop {
            let (committed, next_splits) = plan_splits(&nodes, max_splits, width);
            if next_splits.is_empty() {
                return (committed.iter().map(|split| split_gains[*split as usize]).collect(), steps);
            }
            steps += 1;
            for ScheduledSplit { node, can_split_children } in next_splits {
                let gain_index: usize = gain_indices[node as usize];
                nodes[node as usize].split = Some(split_gains.len() as u32);
                split_gains.push(gains[gain_index]);
                for child in [2 * gain_index + 1, 2 * gain_index + 2] {
                    let gain = gains.get(child).copied().filter(|gain| can_split_children && *gain > 0.0);
                    nodes.push(LookaheadNode { gain, split: None });
                    gain_indices.push(child);
                }
            }
        }
    }

    /// Reference implementation: best-first growth without lookahead.
    fn grow_sequentially(gains: &[f64], max_splits: usize) -> Vec<f64> {
        let (mut open_leaves, mut committed_gains) = (vec![0], Vec::new());
        while committed_gains.len() < max_splits && !open_leaves.is_empty() {
            let best =
                (0..open_leaves.len()).max_by(|&a, &b| gains[open_leaves[a]].total_cmp(&gains[open_leaves[b]])).unwrap_or(0);
            let node = open_leaves.swap_remove(best);
            committed_gains.push(gains[node]);
            open_leaves
                .extend([2 * node + 1, 2 * node + 2].into_iter().filter(|child| gains.get(*child).is_some_and(|g| *g > 0.0)));
        }
        committed_gains
    }

    #[test]
    fn lookahead_matches_sequential_best_first_order() {
        // A linear congruential generator with Knuth's MMIX constants.
        let mut state = 1u64;
        let mut uniform = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as f64 / (1u64 << 31) as f64
        };
        for case in 0..300 {
            let gains: Vec<f64> = (0..511)
                .map(|i: u32| {
                    let depth = f64::from((i + 1).ilog2());
                    let node_gain = uniform() / (1.0 + depth) + f64::from(i) * 1e-9;
                    if uniform() < 0.1 { 0.0 } else { node_gain + 1e-6 }
                })
                .collect();
            let gains = [&[1.0], &gains[1..]].concat();
            let max_splits = 1 + case % 60;
            for width in [LookaheadWidth::Full, LookaheadWidth::Narrow] {
                let (committed_gains, steps) = grow(&gains, max_splits, width);
                assert_eq!(committed_gains, grow_sequentially(&gains, max_splits), "case {case}");
                assert!(steps <= max_splits, "{steps} steps for {max_splits} splits");
            }
        }
    }

    #[test]
    fn similar_gains_need_one_step_per_level() {
        let gains: Vec<f64> = (0..511u32).map(|i| 1.0 - f64::from(i) * 1e-3).collect();
        let (committed_gains, steps) = grow(&gains, 255, LookaheadWidth::Full);
        assert_eq!((committed_gains.len(), steps), (255, 8));
    }

    #[test]
    fn children_of_the_last_split_are_not_evaluated() {
        let nodes = [LookaheadNode { gain: Some(1.0), split: None }];
        assert_eq!(
            plan_splits(&nodes, 1, LookaheadWidth::Full),
            (Vec::new(), vec![ScheduledSplit { node: 0, can_split_children: false }])
        );
        assert_eq!(
            plan_splits(&nodes, 2, LookaheadWidth::Full),
            (Vec::new(), vec![ScheduledSplit { node: 0, can_split_children: true }])
        );
        assert_eq!(plan_splits(&nodes, 0, LookaheadWidth::Full), (Vec::new(), Vec::new()));
    }
}
