//! Split search in a node's sparse histogram, on the coordinator.
//!
//! The histogram is a sorted list of cells ([`SparseCell`]), each with the sums of one bin of one column. The bin that
//! contains 0 is not stored, and is reconstructed from the node's totals.

use super::sampling::SparseFeatureSample;
use crate::binning::bins::{FeatureBins, SparseColumns, find_bin};
use crate::growth::feature_partitions::{NodeQuery, NodeRandomness, NodeSplitResult, OpenNode, SplitContext, may_split};
use crate::growth::gini_split;
use crate::histogram::sparse_histogram::{SparseCell, SparseHistogram, add_pair, negate_pair};
use crate::loss::gradient_pair::GradientPair;
use crate::model::binned_tree::SplitRule;
use crate::split::split_gain::{FeatureSplit, NodeTotals, SplitEvaluator};
use crate::split::{SplitCandidate, nearest_edge_to_midpoint, search_numeric_sparse};

/// Looking up a sampled feature costs about as much as scanning this many cells.
const LOOKUP_CELLS: usize = 4;

/// The split search for one node.
pub(super) struct NodeSearch<'a> {
    context: SplitContext<'a>,
    columns: &'a SparseColumns,
    query: &'a NodeQuery,
    node: &'a OpenNode,
    random: NodeRandomness<'a>,
}

impl<'a> NodeSearch<'a> {
    pub fn new(context: SplitContext<'a>, columns: &'a SparseColumns, query: &'a NodeQuery, node: &'a OpenNode) -> Self {
        Self { context, columns, query, node, random: NodeRandomness::new(context.settings, query.tree, node.node) }
    }

    /// Returns the node's totals and its best split.
    pub fn evaluate(&self, histogram: &SparseHistogram) -> NodeSplitResult {
        let (context, rows, scale) = (self.context, histogram.rows(), self.query.scale);
        let may_split = may_split(context.settings, self.node.depth, rows);
        let (total, best) = if context.settings.classes_per_tree > 1 {
            let node = gini_split::ClassHistograms::Sparse(histogram);
            let info = gini_split::GiniNodeInfo { rows, scale, first_feature: 0 };
            let search = gini_split::GiniSplitSearch::new(
                context.regularization,
                context.bins,
                info,
                &node,
                context.settings.classes_per_tree,
            );
            let find_split = |candidates: &[&[SparseCell]]| {
                let columns: Vec<u32> = candidates.iter().map(|cells| cells[0].column()).collect();
                search.best(
                    &columns,
                    |j| self.random.threshold(self.feature_index(j)),
                    |j| self.random.tie_breaker(self.feature_index(j)),
                )
            };
            (
                search.total(),
                (may_split && !search.is_pure())
                    .then(|| self.search_sampled(histogram, find_split, /* allows_fallback */ true)),
            )
        } else {
            let total = histogram.totals()[0];
            let search = || {
                let evaluator =
                    SplitEvaluator::new(context.regularization, &NodeTotals { rows, total, scale, bounds: self.node.bounds });
                self.search_sampled(histogram, |candidates| self.find_best(&evaluator, candidates), self.node.depth == 0)
            };
            (total, (may_split && total[1] > 0).then(search))
        };
        NodeSplitResult {
            node: self.node.node,
            rows,
            total: Some(total),
            best: best.flatten(),
            has_rows: false,
            is_blocked_by_group_size: false,
        }
    }

    /// Returns the index of the sparse feature that a bin column belongs to.
    fn feature_index(&self, column: u32) -> u32 {
        self.columns.feature_indices[column as usize]
    }

    /// Searches the sampled columns. If they have no split and `allows_fallback` holds, a forest tries the other
    /// columns in sampling order, as it does with dense features. `find_split` receives the cells of each column, in
    /// ascending order.
    fn search_sampled(
        &self,
        histogram: &SparseHistogram,
        find_split: impl Fn(&[&[SparseCell]]) -> Option<SplitCandidate>,
        allows_fallback: bool,
    ) -> Option<SplitCandidate> {
        let sample = SparseFeatureSample::new(self.context.settings, self.columns.width, self.query.tree, self.node.node);
        let stored_columns = || histogram.cells().chunk_by(|a, b| a.column() == b.column());
        let rank = |cells: &[SparseCell]| sample.rank(self.feature_index(cells[0].column()));
        let count = sample.count();
        if count == self.columns.width {
            return find_split(&stored_columns().collect::<Vec<_>>());
        }
        // Look up the sampled features if they are few. Otherwise scan the stored columns.
        let sampled_columns: Vec<&[SparseCell]> = if count as usize * LOOKUP_CELLS < histogram.cells().len() {
            let mut columns: Vec<usize> = sample
                .feature_indices()
                .filter_map(|feature| self.columns.feature_indices.binary_search(&feature).ok())
                .collect();
            columns.sort_unstable();
            columns.into_iter().map(|column| histogram.column(column as u32)).filter(|cells| !cells.is_empty()).collect()
        } else {
            stored_columns().filter(|cells| rank(cells).is_some_and(|rank| rank < count)).collect()
        };
        let best_split = find_split(&sampled_columns);
        if best_split.is_some() || !self.context.settings.forest || !allows_fallback {
            return best_split;
        }
        let ranked_columns = stored_columns().filter_map(|cells| Some((rank(cells).filter(|rank| *rank >= count)?, cells)));
        let mut other_columns: Vec<(u32, &[SparseCell])> = ranked_columns.collect();
        other_columns.sort_unstable_by_key(|(rank, _)| *rank);
        other_columns.into_iter().find_map(|(_, cells)| find_split(&[cells]))
    }

    /// Returns the best split among `candidates`. Ties go to the lowest tie-breaker key, and then to the first column.
    fn find_best(&self, evaluator: &SplitEvaluator, candidates: &[&[SparseCell]]) -> Option<SplitCandidate> {
        let (mut best, mut bins): (Option<SplitCandidate>, Vec<(u8, GradientPair)>) = (None, Vec::new());
        for cells in candidates {
            let mut stored_sums = [0; 2];
            cells.iter().for_each(|cell| add_pair(&mut stored_sums, cell.sums));
            // One side of any split consists of stored entries alone, so together they must be large enough for a
            // child.
            if !evaluator.is_large_enough(stored_sums) {
                continue;
            }
            let feature = cells[0].column();
            let feature_bins = &self.context.bins.features[feature as usize];
            let FeatureBins::Numeric { edges, centers } = feature_bins else { continue };
            bins.clear();
            bins.extend(cells.iter().filter(|cell| !cell.is_zero()).map(|cell| (cell.bin(), cell.sums)));
            // The zero bin holds the rows that have no stored entry in this column.
            let (zero_bin, mut zero_bin_sums) = (find_bin(feature_bins, 0.0), evaluator.total);
            add_pair(&mut zero_bin_sums, negate_pair(stored_sums));
            if zero_bin_sums != [0; 2] {
                bins.insert(bins.partition_point(|(bin, _)| *bin < zero_bin), (zero_bin, zero_bin_sums));
            }
            let threshold_bits = self.random.threshold(self.feature_index(feature));
            let tie_breaker = || self.random.tie_breaker(self.feature_index(feature));
            let is_better = |candidate: &FeatureSplit| match &best {
                None => candidate.gain > evaluator.min_gain,
                Some(best) => candidate.gain > best.gain || (candidate.gain == best.gain && tie_breaker() < best.tie_breaker),
            };
            let candidate = search_numeric_sparse(evaluator, &bins, centers, 0, threshold_bits).filter(is_better);
            let Some(FeatureSplit { gain, mut rule, left, extra_l2 }) = candidate else { continue };
            if let (SplitRule::Threshold { bin, .. }, None) = (&mut rule, threshold_bits) {
                *bin = center_threshold(&bins, edges, centers, *bin);
            }
            let right = [evaluator.total[0] - left[0], evaluator.total[1] - left[1]];
            best =
                Some(SplitCandidate { gain, feature, rule, left, right, extra_l2, tie_breaker: tie_breaker(), fallback_rank: 0 });
        }
        best
    }
}

/// Moves a threshold to the middle of the gap between the occupied bins on its two sides.
fn center_threshold(occupied: &[(u8, GradientPair)], edges: &[f64], centers: &[f64], bin: u8) -> u8 {
    let Ok(position) = occupied.binary_search_by_key(&bin, |(bin, _)| *bin) else { return bin };
    let next = occupied.get(position + 1).map_or(centers.len(), |(next, _)| usize::from(*next));
    nearest_edge_to_midpoint(edges, centers, [usize::from(bin), next]) as u8
}
