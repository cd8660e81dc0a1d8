//! Growth of one whole tree of a forest from a [`RowTable`], without any communication.
//!
//! The [`TreeGrower`] and the split search are the same as for merged histograms, and get the same integer sums, so the
//! tree is the same too. It grows level by level, because a node's index seeds its random choices and depends on the
//! splits of all earlier nodes. The nodes of a level are processed in parallel.

use std::borrow::Cow;

use sheaf_errors::LearnError;
use sheaf_learn_core::parallel::map_in_pool;

use super::active_trees::{MAX_BOOTSTRAP_COUNT, sample_row_counts};
use super::best_first_lookahead::LookaheadWidth;
use super::feature_partitions::{FeatureRangeOwner, NodeQuery, NodeSplitResult, OpenNode, SplitContext, may_split};
use super::gini_split::ClassHistograms;
use super::partial::LeafSum;
use super::row_table::{RowTable, SampledRow};
use super::step_input::BoostingInit;
use crate::MAX_BINS;
use crate::growth::TreeGrower;
use crate::histogram::Histogram;
use crate::histogram::cell_layout::{CellLayout, MAX_SMALL_NODE_ROWS};
use crate::histogram::histogram_plan::has_node_layouts;
use crate::histogram::node_sums::NodeSums;
use crate::histogram::small_node_rows::SmallNodeRows;
use crate::loss::gradient_pair::{GradientPair, GradientScale, MAX_PACKED_ROWS, unpack};
use crate::model::binned_tree::{BinnedSplit, BinnedTree};
use crate::split::split_gain::NodeTotals;

/// The number of sampled rows whose sums always fit into packed cells.
const CHUNK_ROWS: usize = MAX_PACKED_ROWS / MAX_BOOTSTRAP_COUNT;
/// The number of sampled rows of one node that a thread adds to a histogram.
const TASK_ROWS: usize = 16 * CHUNK_ROWS;
/// A node with this many sampled rows keeps its histogram for subtraction. That limits the histograms of two levels to
/// half a byte per row and feature.
const MIN_SUBTRACTION_ROWS: usize = 8_192;
/// The number of rows from which a tree's nodes are spread over threads.
const MIN_PARALLEL_ROWS: usize = 4_096;

/// The rows of a node.
#[derive(Default)]
struct NodeRows<'a> {
    rows: &'a mut [SampledRow],
    /// As much space again, into which a split moves the rows.
    spare: &'a mut [SampledRow],
    /// The histogram of all features, if it is built by subtraction or will serve for one.
    sums: Option<NodeSums>,
}

/// The inputs that are the same for all trees that grow from a table.
pub(crate) struct TableGrowth<'a> {
    pub context: SplitContext<'a>,
    pub init: &'a BoostingInit,
    pub table: &'a RowTable,
}

impl TableGrowth<'_> {
    /// Grows a tree. A multiclass tree is returned as one tree per class. `buffer` is reused between calls.
    pub fn grow(&self, tree: u32, scale: GradientScale, buffer: &mut Vec<SampledRow>) -> Result<Vec<BinnedTree>, LearnError> {
        let mut grower = TreeGrower::new(tree, scale, LookaheadWidth::Full);
        let mut root = self.sample_rows(tree, buffer);
        if grower.pending_count() > 0 {
            let query = grower.node_query(0);
            grower.record_results(self.search(&query, &query.nodes[0], &mut root).into_iter().collect());
            grower.complete_queries(self.context, &mut [], 1);
        }
        // Split `i` creates nodes `2i + 1` and `2i + 2`.
        let mut nodes = vec![root];
        while nodes.len() / 2 < grower.splits.len() {
            let query_count = grower.pending_count();
            // The queries are in the order of their parents' splits. Children that cannot be split have none.
            let mut queries = (0..query_count).map(|index| grower.node_query(index)).peekable();
            let mut tasks = Vec::new();
            for split in &grower.splits[nodes.len() / 2..] {
                let query = queries.next_if(|query| query.parent.is_some_and(|parent| parent.node == split.node));
                tasks.push((std::mem::take(&mut nodes[split.node as usize]), split, query));
            }
            let is_large = self.table.rows() >= MIN_PARALLEL_ROWS;
            for (children, results) in map_in_pool(tasks, is_large, |(parent, split, query)| self.split(parent, split, query)) {
                nodes.extend(children);
                grower.record_results(results);
            }
            if query_count > 0 {
                grower.complete_queries(self.context, &mut [], query_count);
            }
        }
        let sums = self.sum_leaves(&grower, &nodes);
        grower.finish_outputs(self.context.settings, &self.init.base, self.init.weight_scale, &sums)
    }

    /// Draws the rows of a tree, and returns them as its root.
    fn sample_rows<'b>(&self, tree: u32, buffer: &'b mut Vec<SampledRow>) -> NodeRows<'b> {
        let (round, output) = (tree as usize / self.init.base.len(), tree as usize % self.init.base.len());
        let shards = self.table.shards();
        let counts: Vec<Vec<u8>> = shards
            .iter()
            .map(|shard| sample_row_counts(self.context.settings, shard.index, round, shard.classes.len()))
            .collect();
        let drawn: usize = counts.iter().map(|counts| counts.iter().map(|&count| usize::from(count)).sum::<usize>()).sum();
        let distinct: usize = counts.iter().map(|counts| counts.iter().filter(|&&count| count > 0).count()).sum();
        // The search of a small root looks at single rows (`SmallNodeRows::has_constant_ratio`), so they are repeated.
        let repeats_rows = drawn <= MAX_SMALL_NODE_ROWS;
        let length = if repeats_rows { drawn } else { distinct };
        buffer.resize(2 * length + 1, SampledRow::default());
        let (mut index, mut end) = (0, 0);
        for (shard, counts) in shards.iter().zip(&counts) {
            for ((&count, &pair), &class) in counts.iter().zip(&shard.pairs[output * counts.len()..]).zip(&shard.classes) {
                if repeats_rows {
                    buffer[end..end + usize::from(count)].fill(SampledRow { pair, index, count: 1, class });
                    end += usize::from(count);
                } else {
                    // The next row overwrites one that was not drawn, which avoids a branch.
                    buffer[end] = SampledRow { pair: pair.wrapping_mul(count.into()), index, count: count.into(), class };
                    end += usize::from(count > 0);
                }
                index += 1;
            }
        }
        let (rows, spare) = buffer[..2 * length].split_at_mut(length);
        NodeRows { rows, spare, sums: None }
    }

    /// Divides the rows of a node between its children, and searches their splits if `query` asks for them.
    fn split<'b>(
        &self,
        parent: NodeRows<'b>,
        split: &BinnedSplit,
        query: Option<NodeQuery>,
    ) -> ([NodeRows<'b>; 2], Vec<NodeSplitResult>) {
        let feature = split.feature as usize;
        let missing_bin = self.context.bins.features[feature].missing_bin();
        let left_length = self.table.partition(parent.rows, (feature, split.rule, missing_bin), parent.spare);
        let (left, right) = parent.spare.split_at_mut(left_length);
        let (left_spare, right_spare) = parent.rows.split_at_mut(left_length);
        let mut children = [(left, left_spare), (right, right_spare)].map(|(rows, spare)| NodeRows { rows, spare, sums: None });
        let Some(query) = query else { return (children, Vec::new()) };
        // Histogram subtraction: the larger child is the parent minus the smaller one.
        if let Some(parent_sums) = parent.sums {
            let [left, right] = &mut children;
            let (small, large) = if left.rows.len() <= right.rows.len() { (left, right) } else { (right, left) };
            let small_sums = self.build_full_histogram(small.rows);
            large.sums = Some(parent_sums.subtract(&small_sums, count_rows(large.rows)));
            small.sums = Some(small_sums);
        }
        // Left children have odd indices.
        let search = |node: &OpenNode| self.search(&query, node, &mut children[1 - node.node as usize % 2]);
        let results = query.nodes.iter().filter_map(search).collect();
        (children, results)
    }

    /// Searches the best split of a node. Returns `None` if it is too deep or has too few rows.
    fn search(&self, query: &NodeQuery, open_node: &OpenNode, node: &mut NodeRows<'_>) -> Option<NodeSplitResult> {
        let settings = self.context.settings;
        let subtracted_sums = node.sums.take();
        let rows = count_rows(node.rows);
        if !may_split(settings, open_node.depth, rows) {
            return None;
        }
        let features = self.table.features();
        let owner = FeatureRangeOwner::new(0..features);
        if settings.classes_per_tree > 1 {
            return Some(owner.search_classes(
                self.context,
                query,
                open_node,
                rows,
                &ClassHistograms::Table(self.table, node.rows),
            ));
        }
        let is_kept = !has_node_layouts(settings) && node.rows.len() >= MIN_SUBTRACTION_ROWS;
        let sums = match subtracted_sums {
            Some(sums) => Some(sums),
            None if is_kept => Some(self.build_full_histogram(node.rows)),
            None if rows <= CellLayout::uniform(features).max_small_rows() as u64 => {
                let small_rows = self.table.read(node.rows, 0).map(|(row, bins)| (row.pair, bins));
                Some(NodeSums::Rows(SmallNodeRows::from_rows(features, small_rows)))
            }
            None => None,
        };
        let sums_of = |features: &[u32]| match &sums {
            Some(sums) => Cow::Borrowed(sums),
            None => Cow::Owned(self.build_histogram(node.rows, features)),
        };
        let total = open_node.total.unwrap_or_else(|| sum_pairs(node.rows));
        let totals = NodeTotals { rows, total, scale: query.scale, bounds: open_node.bounds };
        let best = owner.search_sums(self.context, query.tree, open_node, totals, sums_of);
        node.sums = sums.filter(|_| is_kept && best.is_some());
        Some(NodeSplitResult {
            node: open_node.node,
            rows,
            total: Some(total),
            best,
            is_blocked_by_group_size: false,
            has_rows: true,
        })
    }

    /// Builds the histogram of all features.
    fn build_full_histogram(&self, rows: &[SampledRow]) -> NodeSums {
        self.build_histogram(rows, &(0..self.table.features() as u32).collect::<Vec<_>>())
    }

    /// Builds the histogram of some features, which are in ascending order.
    fn build_histogram(&self, rows: &[SampledRow], features: &[u32]) -> NodeSums {
        let mut bin_counts = vec![0; self.table.features()];
        features.iter().for_each(|&feature| bin_counts[feature as usize] = MAX_BINS as u8);
        let layout = CellLayout::compact(bin_counts.into_iter());
        let merge = |mut total: Histogram, part: Histogram| {
            total.merge(part);
            total
        };
        let sum_chunk =
            |rows: &[SampledRow]| Histogram::from_packed(layout.clone(), count_rows(rows), self.table.sum_cells(rows, features));
        let sum_task = |rows: &[SampledRow]| rows.chunks(CHUNK_ROWS).map(sum_chunk).reduce(merge);
        let parts = map_in_pool(rows.chunks(TASK_ROWS).collect(), /* is_large */ true, sum_task);
        parts.into_iter().flatten().reduce(merge).unwrap_or_else(|| Histogram::new(0, layout)).into_sums()
    }

    /// Returns the exact sums of each leaf, or of each leaf and class of a multiclass tree.
    fn sum_leaves(&self, grower: &TreeGrower, nodes: &[NodeRows<'_>]) -> Vec<LeafSum> {
        let classes = self.context.settings.classes_per_tree;
        let output = grower.tree as usize % self.init.base.len();
        let mut sums = vec![LeafSum::default(); grower.leaf_count() * classes];
        for (leaf, leaf_sums) in grower.leaves().into_iter().zip(sums.chunks_mut(classes)) {
            for row in &*nodes[leaf as usize].rows {
                let [gradient, hessian, weight] = *self.table.terms(row, output);
                let count = i64::from(row.count);
                let sum = &mut leaf_sums[if classes > 1 { usize::from(row.class) } else { 0 }];
                sum.rows += u64::from(row.count);
                sum.gradient += i128::from(gradient.wrapping_mul(count));
                sum.hessian += i128::from(hessian * count);
                sum.weight += weight * count;
            }
        }
        sums
    }
}

/// Returns the number of rows, counting each as often as it was drawn.
fn count_rows(rows: &[SampledRow]) -> u64 {
    rows.iter().map(|row| u64::from(row.count)).sum()
}

/// Returns the sums of the quantized gradients and Hessians.
fn sum_pairs(rows: &[SampledRow]) -> GradientPair {
    rows.iter().map(|row| unpack(row.pair)).fold([0; 2], |sum, pair| [sum[0] + pair[0], sum[1] + pair[1]])
}
