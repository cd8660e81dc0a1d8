//! Branchless traversal of large numeric trees over binned columns, for several rows at a time.

use super::layout::BinnedShard;
use crate::binning::bins::BinMappers;
use crate::model::binned_tree::{BinRange, BinnedTree};

/// The number of rows that descend together, so that the latencies of their loads overlap.
const INTERLEAVED_ROWS: usize = 8;

/// A node in traversal form. A leaf is its own left child, and sends no bin right.
#[derive(Clone, Copy)]
struct TraversalNode {
    /// The position of the split's column in the column-major bins.
    column_start: usize,
    left_child: u32,
    right_bins: BinRange,
}

/// Adds the leaf values of a tree, multiplied by `factor`, to the scores of whole groups of rows from `first_row`
/// onward. Returns the first row that it did not update, which is `first_row` if the tree has no splits or a
/// categorical one, or if the shard does not store all columns.
pub(crate) fn add_leaf_values(
    (tree, factor): (&BinnedTree, f64),
    bins: &BinMappers,
    binned: &BinnedShard,
    first_row: usize,
    scores: &mut [f64],
) -> usize {
    let Some(columns) = binned.columns() else { return first_row };
    let Some(nodes) = to_traversal_nodes(tree, bins, binned.rows()) else { return first_row };
    let groups = scores[first_row..].as_chunks_mut::<INTERLEAVED_ROWS>().0;
    for (group, scores) in groups.iter_mut().enumerate() {
        let columns = &columns[first_row + group * INTERLEAVED_ROWS..];
        let (mut positions, mut previous_sum) = ([0; INTERLEAVED_ROWS], 0);
        loop {
            for (row, position) in positions.iter_mut().enumerate() {
                let node = &nodes[*position];
                *position = node.left_child as usize + usize::from(node.right_bins.contains(columns[node.column_start + row]));
            }
            // Children follow their parents, so the sum grows until all rows have reached leaves.
            let sum: usize = positions.iter().sum();
            if sum == std::mem::replace(&mut previous_sum, sum) {
                break;
            }
        }
        scores.iter_mut().zip(positions).for_each(|(score, leaf)| *score += tree.values[leaf] * factor);
    }
    first_row + groups.len() * INTERLEAVED_ROWS
}

fn to_traversal_nodes(tree: &BinnedTree, bins: &BinMappers, rows: usize) -> Option<Vec<TraversalNode>> {
    if tree.splits.is_empty() {
        return None;
    }
    let leaf = |node| TraversalNode { column_start: 0, left_child: node, right_bins: BinRange::new(0, 0) };
    let mut nodes: Vec<TraversalNode> = (0..tree.values.len() as u32).map(leaf).collect();
    for (split, left_child) in tree.splits.iter().zip((1..).step_by(2)) {
        let right_bins = split.rule.right_bins(bins.features[split.feature as usize].missing_bin())?;
        nodes[split.node as usize] = TraversalNode { column_start: split.feature as usize * rows, left_child, right_bins };
    }
    Some(nodes)
}
