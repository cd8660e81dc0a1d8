//! Builds trees in Sheaf's layout from nodes that a file may list in any order.

use std::collections::VecDeque;

use sheaf_learn::trees::tree::Tree;

use super::ImportError;

/// A tree node as read from a file.
pub enum Node {
    /// A leaf node.
    Leaf {
        /// The value that the leaf adds to the score.
        value: f64,
        /// The total weight of the training rows that reached the leaf.
        cover: f64,
        /// The number of those rows, or 0 if it is unknown.
        rows: u64,
    },
    /// An internal node.
    Split(Split),
}

/// An internal node of a tree.
pub struct Split {
    /// The index of the feature.
    pub feature: u32,
    /// The condition under which a row goes left.
    pub rule: Rule,
    /// Whether missing values go left. In a categorical split, this also applies to unknown categories.
    pub missing_left: bool,
    /// The ID of the left child.
    pub left: usize,
    /// The ID of the right child.
    pub right: usize,
    /// The gain of the split.
    pub gain: f64,
    /// The total weight of the training rows that reached the node.
    pub cover: f64,
}

/// The condition under which a row goes to the left child.
pub enum Rule {
    /// The value is at most this threshold.
    AtMost(f64),
    /// The category is one of these indices, which are in ascending order.
    Among(Vec<u32>),
}

/// Builds the tree rooted at `root`, which has at most `count` nodes. `node` reads a node by its ID.
///
/// # Errors
/// Returns an error if the nodes form a cycle or a node cannot be read.
pub fn tree(root: usize, count: usize, mut node: impl FnMut(usize) -> Result<Node, ImportError>) -> Result<Tree, ImportError> {
    let (mut out, mut met) = (Tree::default(), 0);
    // Traverse breadth-first, so that children are stored after their parents.
    let mut due = VecDeque::from([(root, None)]);
    while let Some((id, parent)) = due.pop_front() {
        met += 1;
        if met > count {
            return Err(ImportError::damaged("the nodes of a tree form a cycle"));
        }
        let place = match node(id)? {
            Node::Leaf { value, cover, rows } => {
                out.value.push(value);
                out.leaf_cover.push(clean_statistic(cover));
                out.leaf_rows.push(rows);
                !(out.value.len() as i32 - 1)
            }
            Node::Split(split) => {
                let at = out.splits();
                let (threshold, slots) = match split.rule {
                    // JSON has no infinity, and trees clamp their inputs to the range of f32.
                    Rule::AtMost(threshold) if threshold.is_infinite() => (f64::from(f32::MAX).copysign(threshold), None),
                    Rule::AtMost(threshold) => (threshold, None),
                    Rule::Among(slots) => (0.0, Some(slots)),
                };
                out.feature.push(split.feature);
                out.threshold.push(threshold);
                out.categorical.push(slots.is_some());
                out.slots.push(slots.unwrap_or_default());
                out.missing_left.push(split.missing_left);
                out.gain.push(clean_statistic(split.gain));
                out.cover.push(clean_statistic(split.cover));
                out.left.push(0);
                out.right.push(0);
                due.extend([(split.left, Some((at, false))), (split.right, Some((at, true)))]);
                at as i32
            }
        };
        match parent {
            Some((at, false)) => out.left[at] = place,
            Some((at, true)) => out.right[at] = place,
            None => {}
        }
    }
    Ok(out)
}

/// Clamps a gain or cover, so that their sums are finite and can be stored. Predictions do not depend on these values.
fn clean_statistic(value: f64) -> f64 {
    if value.is_nan() { 0.0 } else { value.clamp(f64::from(f32::MIN), f64::from(f32::MAX)) }
}

/// The number of empty trees that may be added beyond one for each real tree.
const MAX_PADDING: usize = 1 << 16;

/// Interleaves `(output, tree)` pairs into rounds that have one tree per output.
///
/// The trees of each output keep their order. An output with fewer trees is padded with trees that predict 0.
///
/// # Errors
/// Returns an error if an output index is out of range, or if the padding would be excessive.
pub fn in_turn(trees: Vec<(usize, Tree)>, outputs: usize) -> Result<Vec<Tree>, ImportError> {
    let count = trees.len();
    let mut own = vec![VecDeque::new(); outputs];
    for (output, tree) in trees {
        let unknown = || ImportError::damaged(format!("a tree belongs to output {output}, but the model has {outputs}"));
        own.get_mut(output).ok_or_else(unknown)?.push_back(tree);
    }
    let rounds = own.iter().map(VecDeque::len).max().unwrap_or(0);
    if rounds.saturating_mul(outputs) > 2 * count + MAX_PADDING {
        return Err(ImportError::damaged(format!("one of {outputs} outputs has {rounds} of the {count} trees")));
    }
    let nothing = Tree { value: vec![0.0], leaf_cover: vec![0.0], leaf_rows: vec![0], ..Tree::default() };
    let mut out = Vec::with_capacity(rounds * outputs);
    for _ in 0..rounds {
        out.extend(own.iter_mut().map(|trees| trees.pop_front().unwrap_or_else(|| nothing.clone())));
    }
    Ok(out)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn split(left: usize, right: usize) -> Node {
        let rule = Rule::AtMost(left as f64);
        Node::Split(Split { feature: 0, rule, missing_left: false, left, right, gain: 1.0, cover: 1.0 })
    }

    fn leaf(id: usize) -> Node {
        Node::Leaf { value: id as f64, cover: 1.0, rows: 1 }
    }

    #[test]
    fn nodes_in_any_order_make_a_sound_tree() {
        // Node 4 is the root, with children 0 and 2. Node 0 has children 3 and 1.
        let node = |id| {
            Ok(if id == 4 {
                split(0, 2)
            } else if id == 0 {
                split(3, 1)
            } else {
                leaf(id)
            })
        };
        let tree = tree(4, 5, node).unwrap();
        assert!(tree.is_sound(1));
        assert_eq!((tree.left.as_slice(), tree.right.as_slice()), (&[1, !1][..], &[!0, !2][..]));
        assert_eq!(tree.value, [2.0, 3.0, 1.0]);
    }

    #[test]
    fn a_circle_is_no_tree() {
        assert!(tree(0, 3, |_| Ok(split(0, 1))).is_err());
    }

    #[test]
    fn trees_take_turns() {
        let of = |value: f64| Tree { value: vec![value], ..Tree::default() };
        let trees = vec![(0, of(1.0)), (0, of(2.0)), (1, of(3.0))];
        let values: Vec<f64> = in_turn(trees, 2).unwrap().iter().map(|tree| tree.value[0]).collect();
        assert_eq!(values, [1.0, 3.0, 2.0, 0.0]);
    }
}
