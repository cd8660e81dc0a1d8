//! Trees from nodes in whatever order a file has them.

use std::collections::VecDeque;

use sheaf_learn::trees::tree::Tree;

use super::ImportError;

/// A node of a file's tree.
pub enum Node {
    /// Where a row ends.
    Leaf {
        /// What it adds to the score.
        value: f64,
        /// Weight of the training rows that came here.
        cover: f64,
        /// Their number, if it is known.
        rows: u64,
    },
    /// Where rows part.
    Split(Split),
}

/// Where rows part.
pub struct Split {
    /// Number of the feature.
    pub feature: u32,
    /// Which rows go left.
    pub rule: Rule,
    /// Whether rows without a value do; of categories also those that the model does not know.
    pub missing_left: bool,
    /// The node on the left.
    pub left: usize,
    /// The node on the right.
    pub right: usize,
    /// What the split gained.
    pub gain: f64,
    /// Weight of the training rows that came here.
    pub cover: f64,
}

/// Which rows go left.
pub enum Rule {
    /// Those with this number at most.
    AtMost(f64),
    /// Those with one of these categories, ascending.
    Among(Vec<u32>),
}

/// The tree below node `root`, of at most `count` nodes.
///
/// # Errors
/// Nodes lead to each other in a circle, or one cannot be read.
pub fn tree(root: usize, count: usize, mut node: impl FnMut(usize) -> Result<Node, ImportError>) -> Result<Tree, ImportError> {
    let (mut out, mut met) = (Tree::default(), 0);
    // Level by level: children stand behind their parents.
    let mut due = VecDeque::from([(root, None)]);
    while let Some((id, parent)) = due.pop_front() {
        met += 1;
        if met > count {
            return Err(ImportError::damaged("the nodes of a tree lead back to it"));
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

/// Limits a gain or cover, which no prediction depends on, so that sums of them are finite and can be stored.
fn clean_statistic(value: f64) -> f64 {
    if value.is_nan() { 0.0 } else { value.clamp(f64::from(f32::MIN), f64::from(f32::MAX)) }
}

/// The number of empty trees that may be added beyond one for each real tree.
const MAX_PADDING: usize = 1 << 16;

/// Trees of several outputs, each with its number, in the order of a model: one for each output in turn. Those of one output
/// keep their order; where one has fewer, trees that add nothing stand in.
///
/// # Errors
/// A tree belongs to no output, or nearly all trees belong to a few of many outputs.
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
        // 4 → (0 → (3, 1), 2)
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
