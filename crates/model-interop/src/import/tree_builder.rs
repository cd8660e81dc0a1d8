//! Builds a [`DecisionTree`] from the nodes of an imported model, which its file may list in any order.

use std::collections::VecDeque;

use sheaf_learn_trees::model::category_set::CategorySet;
use sheaf_learn_trees::model::tree::DecisionTree;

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
    InCategories(Vec<u32>),
}

/// Builds the tree rooted at `root`, which has at most `max_nodes` nodes. `read_node` reads a node by its ID.
///
/// # Errors
/// Returns an error if the nodes form a cycle or a node cannot be read.
pub fn build_tree(
    root: usize,
    max_nodes: usize,
    mut read_node: impl FnMut(usize) -> Result<ImportedNode, ImportError>,
) -> Result<DecisionTree, ImportError> {
    let (mut tree, mut visited_count) = (DecisionTree::default(), 0);
    // Traverse breadth-first, so that children are stored after their parents. Each entry has a node's ID and, except
    // for the root, its parent's split index and whether it is the right child.
    let mut queue = VecDeque::from([(root, None)]);
    while let Some((id, parent)) = queue.pop_front() {
        visited_count += 1;
        if visited_count > max_nodes {
            return Err(ImportError::corrupt("the nodes of a tree form a cycle"));
        }
        let child_ref = match read_node(id)? {
            ImportedNode::Leaf { value, cover, rows } => {
                tree.value.push(value);
                tree.leaf_cover.push(clamp_statistic(cover));
                tree.leaf_rows.push(rows);
                // A leaf is referenced by the bitwise complement of its index, which is negative.
                !(tree.value.len() as i32 - 1)
            }
            ImportedNode::Split(split) => {
                let split_index = tree.splits();
                let (threshold, category_indices) = match split.rule {
                    // JSON has no infinity, and trees clamp their inputs to the range of f32.
                    ImportedSplitRule::AtMost(threshold) if threshold.is_infinite() => {
                        (f64::from(f32::MAX).copysign(threshold), None)
                    }
                    ImportedSplitRule::AtMost(threshold) => (threshold, None),
                    ImportedSplitRule::InCategories(category_indices) => (0.0, Some(category_indices)),
                };
                tree.feature.push(split.feature);
                tree.threshold.push(threshold);
                tree.categorical.push(category_indices.is_some());
                tree.left_categories.push(CategorySet::Listed(category_indices.unwrap_or_default()));
                tree.missing_left.push(split.missing_left);
                tree.gain.push(clamp_statistic(split.gain));
                tree.cover.push(clamp_statistic(split.cover));
                // The children are filled in when they are visited.
                tree.left.push(0);
                tree.right.push(0);
                queue.extend([(split.left, Some((split_index, false))), (split.right, Some((split_index, true)))]);
                split_index as i32
            }
        };
        match parent {
            Some((split_index, false)) => tree.left[split_index] = child_ref,
            Some((split_index, true)) => tree.right[split_index] = child_ref,
            None => {}
        }
    }
    Ok(tree)
}

/// Clamps a gain or cover, so that their sums are finite and can be stored. Predictions do not depend on these values.
fn clamp_statistic(value: f64) -> f64 {
    if value.is_nan() { 0.0 } else { value.clamp(f64::from(f32::MIN), f64::from(f32::MAX)) }
}

/// The number of empty trees that may be added beyond one for each real tree.
const MAX_PADDING_TREES: usize = 1 << 16;

/// Interleaves `(output, tree)` pairs into rounds that have one tree per output.
///
/// The trees of each output keep their order. An output with fewer trees is padded with trees that predict 0.
///
/// # Errors
/// Returns an error if an output index is out of range, or if the padding would be excessive.
pub fn interleave_outputs(trees: Vec<(usize, DecisionTree)>, outputs: usize) -> Result<Vec<DecisionTree>, ImportError> {
    let tree_count = trees.len();
    let mut per_output = vec![VecDeque::new(); outputs];
    for (output, tree) in trees {
        let out_of_range_error =
            || ImportError::corrupt(format!("a tree belongs to output {output}, but the model has {outputs}"));
        per_output.get_mut(output).ok_or_else(out_of_range_error)?.push_back(tree);
    }
    let rounds = per_output.iter().map(VecDeque::len).max().unwrap_or(0);
    if rounds.saturating_mul(outputs) > 2 * tree_count + MAX_PADDING_TREES {
        return Err(ImportError::corrupt(format!("one of {outputs} outputs has {rounds} of the {tree_count} trees")));
    }
    let zero_tree = DecisionTree { value: vec![0.0], leaf_cover: vec![0.0], leaf_rows: vec![0], ..DecisionTree::default() };
    let mut interleaved = Vec::with_capacity(rounds * outputs);
    for _ in 0..rounds {
        interleaved.extend(per_output.iter_mut().map(|trees| trees.pop_front().unwrap_or_else(|| zero_tree.clone())));
    }
    Ok(interleaved)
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
