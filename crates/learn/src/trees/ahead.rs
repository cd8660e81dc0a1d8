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

/// Other leaves are split speculatively if their gain is at least this fraction of the best pending gain.
const NEAR: f64 = 0.5;

/// The properties of a node that determine the split order.
#[derive(Debug, Clone, Copy)]
pub(super) struct Node {
    /// The gain of the node's best split, or `None` if it has none.
    pub gain: Option<f64>,
    /// The index of its split, once it is applied. The children are nodes `2 * split + 1` and `2 * split + 2`.
    pub split: Option<u32>,
}

/// A node to split in this step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Chosen {
    /// The node index.
    pub node: u32,
    /// Whether the leaf budget allows splitting its children.
    pub goes_on: bool,
}

/// A splittable leaf, ordered by higher gain and then by lower node index.
#[derive(Debug, Clone, Copy)]
struct Open {
    gain: f64,
    node: u32,
}

impl Ord for Open {
    fn cmp(&self, other: &Self) -> Ordering {
        self.gain.total_cmp(&other.gain).then(other.node.cmp(&self.node))
    }
}

impl PartialOrd for Open {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Open {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Open {}

/// Returns the committed splits in best-first order (at most `max_splits`), and the nodes to split next in ascending
/// order. The second list is empty when the tree is complete.
pub(super) fn look(nodes: &[Node], most: usize) -> (Vec<u32>, Vec<Chosen>) {
    let open = |node: u32| Some(Open { gain: nodes.get(node as usize)?.gain?, node });
    let mut leaves: BinaryHeap<Open> = open(0).into_iter().collect();
    let mut taken = Vec::new();
    while taken.len() < most
        && let Some(split) = leaves.peek().and_then(|best| nodes[best.node as usize].split)
    {
        leaves.pop();
        taken.push(split);
        leaves.extend([2 * split + 1, 2 * split + 2].into_iter().filter_map(open));
    }
    let room = most - taken.len();
    let chosen = match leaves.peek() {
        Some(best) if room > 0 => choose(nodes, &leaves, best.gain * NEAR, room),
        _ => Vec::new(),
    };
    (taken, chosen)
}

/// Returns the unsplit nodes that are among the next `remaining` in the currently known order and whose priority is at
/// least `min_gain`.
fn choose(nodes: &[Node], leaves: &BinaryHeap<Open>, floor: f64, room: usize) -> Vec<Chosen> {
    let mut order = Vec::new();
    let mut way: Vec<Open> = leaves.iter().copied().collect();
    while let Some(open) = way.pop() {
        order.push(open);
        let children = nodes[open.node as usize].split.map_or([0; 2], |split| [2 * split + 1, 2 * split + 2]);
        for child in children.into_iter().filter(|child| *child > 0) {
            // A child cannot be split before its parent, so cap its priority at the parent's.
            way.extend(nodes[child as usize].gain.map(|gain| Open { gain: gain.min(open.gain), node: child }));
        }
    }
    order.sort_by(|a, b| b.cmp(a));
    let before = |open: &Open| order.partition_point(|other| other.gain > open.gain);
    let next = order.iter().take(room).filter(|open| open.gain >= floor && nodes[open.node as usize].split.is_none());
    let mut chosen: Vec<Chosen> = next.map(|open| Chosen { node: open.node, goes_on: before(open) + 1 < room }).collect();
    chosen.sort_unstable_by_key(|chosen| chosen.node);
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Grows a tree whose gains are all known, and returns the committed gains and the number of steps. Node `i` has
    /// children `2i + 1` and `2i + 2`.
    fn grow(gains: &[f64], most: usize) -> (Vec<f64>, usize) {
        let (mut nodes, mut places) = (vec![Node { gain: Some(gains[0]), split: None }], vec![0]);
        let (mut splits, mut steps) = (Vec::new(), 0);
        loop {
            let (taken, chosen) = look(&nodes, most);
            if chosen.is_empty() {
                return (taken.iter().map(|split| splits[*split as usize]).collect(), steps);
            }
            steps += 1;
            for Chosen { node, goes_on } in chosen {
                let place: usize = places[node as usize];
                nodes[node as usize].split = Some(splits.len() as u32);
                splits.push(gains[place]);
                for child in [2 * place + 1, 2 * place + 2] {
                    let gain = gains.get(child).copied().filter(|gain| goes_on && *gain > 0.0);
                    nodes.push(Node { gain, split: None });
                    places.push(child);
                }
            }
        }
    }

    /// Reference implementation: best-first growth without lookahead.
    fn plainly(gains: &[f64], most: usize) -> Vec<f64> {
        let (mut open, mut taken) = (vec![0], Vec::new());
        while taken.len() < most && !open.is_empty() {
            let best = (0..open.len()).max_by(|&a, &b| gains[open[a]].total_cmp(&gains[open[b]])).unwrap_or(0);
            let node = open.swap_remove(best);
            taken.push(gains[node]);
            open.extend([2 * node + 1, 2 * node + 2].into_iter().filter(|child| gains.get(*child).is_some_and(|g| *g > 0.0)));
        }
        taken
    }

    #[test]
    fn the_order_is_that_of_the_best_leaf() {
        let mut state = 1u64;
        let mut draw = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as f64 / (1u64 << 31) as f64
        };
        for case in 0..300 {
            let gains: Vec<f64> = (0..511)
                .map(|i: u32| {
                    let depth = f64::from((i + 1).ilog2());
                    let own = draw() / (1.0 + depth) + f64::from(i) * 1e-9;
                    if draw() < 0.1 { 0.0 } else { own + 1e-6 }
                })
                .collect();
            let gains = [&[1.0], &gains[1..]].concat();
            let most = 1 + case % 60;
            let (found, steps) = grow(&gains, most);
            assert_eq!(found, plainly(&gains, most), "case {case}");
            assert!(steps <= most, "{steps} steps for {most} splits");
        }
    }

    #[test]
    fn few_steps_where_leaves_are_alike() {
        let gains: Vec<f64> = (0..511u32).map(|i| 1.0 - f64::from(i) * 1e-3).collect();
        let (found, steps) = grow(&gains, 255);
        assert_eq!((found.len(), steps), (255, 8));
    }

    #[test]
    fn nothing_is_asked_below_the_last_split() {
        let nodes = [Node { gain: Some(1.0), split: None }];
        assert_eq!(look(&nodes, 1), (Vec::new(), vec![Chosen { node: 0, goes_on: false }]));
        assert_eq!(look(&nodes, 2), (Vec::new(), vec![Chosen { node: 0, goes_on: true }]));
        assert_eq!(look(&nodes, 0), (Vec::new(), Vec::new()));
    }
}
