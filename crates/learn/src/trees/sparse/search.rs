//! Split search in a node's sparse histogram.

use crate::trees::binned_tree::SplitRule;
use crate::trees::bins::FeatureBins;
use crate::trees::feature_partitions::{NodeQuery, NodeRandomness, NodeSplitResult, OpenNode, SplitContext, may_split};
use crate::trees::gini_split;
use crate::trees::histogram::GradientPair;
use crate::trees::split::{
    FeatureSplit, NodeTotals, SplitCandidate, SplitEvaluator, nearest_edge_to_midpoint, search_numeric_sparse,
};

use super::columns::{SparseColumns, find_bin};
use super::histogram::{SparseCell, SparseHistogram, add_pair, negate_pair};
use super::sampling::SparseFeatureSample;

/// Looking up a sampled feature costs about as much as scanning this many cells.
const LOOKUP_CELLS: usize = 4;

/// The split search for one node.
pub(super) struct NodeSearch<'a> {
    context: SplitContext<'a>,
    columns: &'a SparseColumns,
    query: &'a NodeQuery,
    open: &'a OpenNode,
    random: NodeRandomness<'a>,
}

impl<'a> NodeSearch<'a> {
    pub fn new(context: SplitContext<'a>, columns: &'a SparseColumns, query: &'a NodeQuery, open: &'a OpenNode) -> Self {
        Self { context, columns, query, open, random: NodeRandomness::new(context.settings, query.tree, open.node) }
    }

    /// Returns the node's totals and its best split.
    pub fn evaluate(&self, histogram: &SparseHistogram) -> NodeSplitResult {
        let (context, rows, scale) = (self.context, histogram.rows(), self.query.scale);
        let may_split = may_split(context.settings, self.open.depth, rows);
        let (total, best) = if context.settings.classes_per_tree > 1 {
            let node = gini_split::ClassHistograms::Sparse(histogram);
            let info = gini_split::GiniNodeInfo { rows, scale, first: 0 };
            let search = gini_split::GiniSplitSearch::new(
                context.regularization,
                context.bins,
                info,
                &node,
                context.settings.classes_per_tree,
            );
            let find = |candidates: &[&[SparseCell]]| {
                let columns: Vec<u32> = candidates.iter().map(|cells| cells[0].column()).collect();
                search.best(&columns, |j| self.random.threshold(self.slot(j)), |j| self.random.tie_breaker(self.slot(j)))
            };
            (search.total(), (may_split && !search.is_pure()).then(|| self.search_sampled(histogram, find, true)))
        } else {
            let total = histogram.totals()[0];
            let search = || {
                let evaluator =
                    SplitEvaluator::new(context.regularization, &NodeTotals { rows, total, scale, bounds: self.open.bounds });
                self.search_sampled(histogram, |candidates| self.find_best(&evaluator, candidates), self.open.depth == 0)
            };
            (total, (may_split && total[1] > 0).then(search))
        };
        NodeSplitResult { node: self.open.node, rows, total: Some(total), best: best.flatten(), is_held_back: false }
    }

    fn slot(&self, column: u32) -> u32 {
        self.columns.slots[column as usize]
    }

    /// Searches the sampled columns. If they have no split and `may_continue` holds, a forest tries the other columns
    /// in sampling order, as it does with dense features. `find` receives the cells of each column, in ascending order.
    fn search_sampled(
        &self,
        histogram: &SparseHistogram,
        find: impl Fn(&[&[SparseCell]]) -> Option<SplitCandidate>,
        may_continue: bool,
    ) -> Option<SplitCandidate> {
        let sample = SparseFeatureSample::new(self.context.settings, self.columns.width, self.query.tree, self.open.node);
        let stored = || histogram.cells().chunk_by(|a, b| a.column() == b.column());
        let rank = |cells: &[SparseCell]| sample.rank(self.slot(cells[0].column()));
        let count = sample.count();
        if count == self.columns.width {
            return find(&stored().collect::<Vec<_>>());
        }
        let sampled: Vec<&[SparseCell]> = if count as usize * LOOKUP_CELLS < histogram.cells().len() {
            let mut columns: Vec<usize> =
                sample.slots().filter_map(|slot| self.columns.slots.binary_search(&slot).ok()).collect();
            columns.sort_unstable();
            columns.into_iter().map(|column| histogram.column(column as u32)).filter(|cells| !cells.is_empty()).collect()
        } else {
            stored().filter(|cells| rank(cells).is_some_and(|rank| rank < count)).collect()
        };
        let found = find(&sampled);
        if found.is_some() || !self.context.settings.forest || !may_continue {
            return found;
        }
        let ranked = stored().filter_map(|cells| Some((rank(cells).filter(|rank| *rank >= count)?, cells)));
        let mut others: Vec<(u32, &[SparseCell])> = ranked.collect();
        others.sort_unstable_by_key(|(rank, _)| *rank);
        others.into_iter().find_map(|(_, cells)| find(&[cells]))
    }

    /// Returns the best split among `candidates`. Ties go to the lowest tie-breaker key, and then to the first column.
    fn find_best(&self, evaluator: &SplitEvaluator, candidates: &[&[SparseCell]]) -> Option<SplitCandidate> {
        let (mut best, mut bins): (Option<SplitCandidate>, Vec<(u8, GradientPair)>) = (None, Vec::new());
        for cells in candidates {
            let mut stored = [0; 2];
            cells.iter().for_each(|cell| add_pair(&mut stored, cell.sums));
            // One side of any split consists of stored entries alone.
            if !evaluator.is_large_enough(stored) {
                continue;
            }
            let feature = cells[0].column();
            let feature_bins = &self.context.bins.features[feature as usize];
            let FeatureBins::Numeric { edges, places } = feature_bins else { continue };
            bins.clear();
            bins.extend(cells.iter().filter(|cell| !cell.is_zero()).map(|cell| (cell.bin(), cell.sums)));
            let (zero_bin, mut zeros) = (find_bin(feature_bins, 0.0), evaluator.total);
            add_pair(&mut zeros, negate_pair(stored));
            if zeros != [0; 2] {
                bins.insert(bins.partition_point(|(bin, _)| *bin < zero_bin), (zero_bin, zeros));
            }
            let threshold_bits = self.random.threshold(self.slot(feature));
            let tie_breaker = || self.random.tie_breaker(self.slot(feature));
            let is_better = |found: &FeatureSplit| match &best {
                None => found.gain > evaluator.min_gain,
                Some(best) => found.gain > best.gain || (found.gain == best.gain && tie_breaker() < best.lot),
            };
            let found = search_numeric_sparse(evaluator, &bins, places, 0, threshold_bits).filter(is_better);
            let Some(FeatureSplit { gain, mut rule, left, extra_l2: more_l2 }) = found else { continue };
            if let (SplitRule::Below { bin, .. }, None) = (&mut rule, threshold_bits) {
                *bin = center_threshold(&bins, edges, places, *bin);
            }
            let right = [evaluator.total[0] - left[0], evaluator.total[1] - left[1]];
            best = Some(SplitCandidate { gain, feature, rule, left, right, more_l2, lot: tie_breaker(), turn: 0 });
        }
        best
    }
}

/// Moves a threshold to the middle of the gap between the occupied bins on its two sides.
fn center_threshold(occupied: &[(u8, GradientPair)], edges: &[f64], centers: &[f64], bin: u8) -> u8 {
    let Ok(at) = occupied.binary_search_by_key(&bin, |(bin, _)| *bin) else { return bin };
    let next = occupied.get(at + 1).map_or(centers.len(), |(next, _)| usize::from(*next));
    nearest_edge_to_midpoint(edges, centers, [usize::from(bin), next]) as u8
}
