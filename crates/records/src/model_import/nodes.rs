//! Builds trees in Sheaf's layout from nodes that a file may list in any order.

use std::collections::VecDeque;

use sheaf_learn::trees::tree::DecisionTree;

use super::ImportError;

/// A tree node as read from a file.
pub enum ImportedNode {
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
    Split(ImportedSplit),
}

/// An internal node of a tree.
pub struct ImportedSplit {
    /// The index of the feature.
    pub feature: u32,
    /// The condition under which a row goes left.
    pub rule: ImportedSplitRule,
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
pub enum ImportedSplitRule {
    /// The value is at most this threshold.
    AtMost(f64),
    /// The category is one of these indices, which are in ascending order.
    Among(Vec<u32>),
}

/// Builds the tree rooted at `root`, which has at most `count` nodes. `node` reads a node by its ID.
///
/// # Errors
/// Returns an error if the nodes form a cycle or a node cannot be read.
pub fn build_tree(
    root: usize,
    count: usize,
    mut node: impl FnMut(usize) -> Result<ImportedNode, ImportError>,
) -> Result<DecisionTree, ImportError> {
    let (mut out, mut visited) = (DecisionTree::default(), 0);
    // Traverse breadth-first, so that children are stored after their parents.
    let mut queue = VecDeque::from([(root, None)]);
    while let Some((id, parent)) = queue.pop_front() {
        visited += 1;
        if visited > count {
            return Err(ImportError::corrupt("the nodes of a tree form a cycle"));
        }
        let child_ref = match node(id)? {
            ImportedNode::Leaf { value, cover, rows } => {
                out.value.push(value);
                out.leaf_cover.push(clean_statistic(cover));
                out.leaf_rows.push(rows);
                !(out.value.len() as i32 - 1)
            }
            ImportedNode::Split(split) => {
                let at = out.splits();
                let (threshold, slots) = match split.rule {
                    // JSON has no infinity, and trees clamp their inputs to the range of f32.
                    ImportedSplitRule::AtMost(threshold) if threshold.is_infinite() => {
                        (f64::from(f32::MAX).copysign(threshold), None)
                    }
                    ImportedSplitRule::AtMost(threshold) => (threshold, None),
                    ImportedSplitRule::Among(slots) => (0.0, Some(slots)),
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
                queue.extend([(split.left, Some((at, false))), (split.right, Some((at, true)))]);
                at as i32
            }
        };
        match parent {
            Some((at, false)) => out.left[at] = child_ref,
            Some((at, true)) => out.right[at] = child_ref,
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
pub fn interleave_outputs(trees: Vec<(usize, DecisionTree)>, outputs: usize) -> Result<Vec<DecisionTree>, ImportError> {
    let count = trees.len();
    let mut per_output = vec![VecDeque::new(); outputs];
    for (output, tree) in trees {
        let unknown = || ImportError::corrupt(format!("a tree belongs to output {output}, but the model has {outputs}"));
        per_output.get_mut(output).ok_or_else(unknown)?.push_back(tree);
    }
    let rounds = per_output.iter().map(VecDeque::len).max().unwrap_or(0);
    if rounds.saturating_mul(outputs) > 2 * count + MAX_PADDING {
        return Err(ImportError::corrupt(format!("one of {outputs} outputs has {rounds} of the {count} trees")));
    }
    let zero_tree = DecisionTree { value: vec![0.0], leaf_cover: vec![0.0], leaf_rows: vec![0], ..DecisionTree::default() };
    let mut out = Vec::with_capacity(rounds * outputs);
    for _ in 0..rounds {
        out.extend(per_output.iter_mut().map(|trees| trees.pop_front().unwrap_or_else(|| zero_tree.clone())));
    }
    Ok(out)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn split(left: usize, right: usize) -> ImportedNode {
        let rule = ImportedSplitRule::AtMost(left as f64);
        ImportedNode::Split(ImportedSplit { feature: 0, rule, missing_left: false, left, right, gain: 1.0, cover: 1.0 })
    }

    fn leaf(id: usize) -> ImportedNode {
        ImportedNode::Leaf { value: id as f64, cover: 1.0, rows: 1 }
    }

    #[test]
    fn unordered_nodes_build_a_valid_tree() {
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
        let tree = build_tree(4, 5, node).unwrap();
        assert!(tree.is_valid(1));
        assert_eq!((tree.left.as_slice(), tree.right.as_slice()), (&[1, !1][..], &[!0, !2][..]));
        assert_eq!(tree.value, [2.0, 3.0, 1.0]);
    }

    #[test]
    fn cycle_is_rejected() {
        assert!(build_tree(0, 3, |_| Ok(split(0, 1))).is_err());
    }

    #[test]
    fn trees_are_interleaved_and_padded() {
        let leaf_tree = |value: f64| DecisionTree { value: vec![value], ..DecisionTree::default() };
        let trees = vec![(0, leaf_tree(1.0)), (0, leaf_tree(2.0)), (1, leaf_tree(3.0))];
        let values: Vec<f64> = interleave_outputs(trees, 2).unwrap().iter().map(|tree| tree.value[0]).collect();
        assert_eq!(values, [1.0, 3.0, 2.0, 0.0]);
    }
}
