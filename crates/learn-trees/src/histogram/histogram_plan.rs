//! Chooses the features and the [`CellLayout`] of each requested histogram.
//!
//! Every worker makes the same choices, because they depend only on the settings, the bins and the request. They affect
//! time and traffic, but never the trees.

use std::ops::Range;

use super::cell_layout::CellLayout;
use super::column_sampling::{sample_node_features, sample_tree_features};
use super::small_node_rows::PAIR_BYTES;
use crate::binning::bins::BinMappers;
use crate::params::TreeSettings;

/// Up to this `colsample_bynode`, building both siblings for their own features is cheaper than building the smaller
/// one for all features and subtracting it from the parent.
const MAX_NODE_SAMPLING_RATIO: f64 = 0.3;
/// The typical serialized size of a cell.
pub(crate) const CELL_BYTES: usize = 6;
/// Rows up to this size are sent even if the histogram is smaller, because they save all further steps for the subtree.
const MIN_ROW_BYTES: usize = 8 << 10;

/// Returns whether the histograms below the root cover only the features sampled for their node. They then cannot be
/// subtracted from each other.
///
/// Multiclass trees may fall back to any feature, and interaction constraints need a node's path, which workers lack.
pub(crate) fn has_node_layouts(settings: &TreeSettings) -> bool {
    settings.colsample_bynode <= MAX_NODE_SAMPLING_RATIO && settings.classes_per_tree == 1 && settings.interactions.is_empty()
}

/// Returns the layouts of some nodes of a tree. `subtree_roots` are those of them, in ascending order, whose subtrees
/// are best grown from their rows.
pub(crate) fn plan_layouts(
    settings: &TreeSettings,
    bins: &BinMappers,
    range: &Range<usize>,
    (tree, nodes): (u32, &[u32]),
    subtree_roots: &[u32],
) -> Vec<CellLayout> {
    let select = |features: Vec<u32>| {
        let mut counts = vec![0; range.len()];
        for column in bins.columns_of(features).into_iter().map(|j| j as usize).filter(|j| range.contains(j)) {
            counts[column - range.start] = bins.features[column].missing_bin().max(1);
        }
        CellLayout::compact(counts.into_iter())
    };
    let limit_row_bytes = |layout: CellLayout, min_bytes: usize| {
        let bytes = (layout.cell_count() * CELL_BYTES).max(min_bytes);
        let rows = bytes / (range.len() + PAIR_BYTES);
        // If even a leaf is too large, the rows of the first shards would only be collected to be expanded again.
        layout.limit_small_rows(if rows < settings.regularization.min_samples_leaf as usize { 0 } else { rows })
    };
    let (compact, uniform) = (select(sample_tree_features(settings, bins, tree)), CellLayout::uniform(range.len()));
    let tree_layout = if 3 * compact.cell_count() > 2 * uniform.cell_count() { uniform } else { compact };
    // The subtrees of a forest are so deep that their rows are always cheaper than their histograms.
    let tree_layout = if settings.forest { tree_layout } else { limit_row_bytes(tree_layout, MIN_ROW_BYTES) };
    let plan_node = |&node: &u32| {
        // The root of a forest's tree falls back to features that it has not sampled.
        if node == 0 || !has_node_layouts(settings) {
            return tree_layout.clone();
        }
        let layout = select(sample_node_features(settings, bins, (tree, node), &[]).sampled);
        if subtree_roots.binary_search(&node).is_ok() { layout } else { limit_row_bytes(layout, 0) }
    };
    nodes.iter().map(plan_node).collect()
}
