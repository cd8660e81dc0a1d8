//! Split search in a node's sparse histogram.

use crate::trees::bins::FeatureBins;
use crate::trees::classes;
use crate::trees::grown::Rule;
use crate::trees::histogram::Pair;
use crate::trees::ranges::{Answer, Draws, Open, Question, Rules, may_split};
use crate::trees::split::{Candidate, Found, Sides, Whole, next_to_middle, numeric_of_few};

use super::columns::{SparseColumns, find_bin};
use super::histogram::{SparseCell, SparseHistogram, add_pair, negate_pair};
use super::sampling::SlotSample;

/// Looking up a sampled feature costs about as much as scanning this many cells.
const LOOKUP_CELLS: usize = 4;

/// The split search for one node.
pub(super) struct NodeSearch<'a> {
    rules: Rules<'a>,
    columns: &'a SparseColumns,
    question: &'a Question,
    open: &'a Open,
    draws: Draws<'a>,
}

impl<'a> NodeSearch<'a> {
    pub fn new(rules: Rules<'a>, columns: &'a SparseColumns, question: &'a Question, open: &'a Open) -> Self {
        Self { rules, columns, question, open, draws: Draws::new(rules.settings, question.tree, open.node) }
    }

    /// Returns the node's totals and its best split.
    pub fn answer(&self, histogram: &SparseHistogram) -> Answer {
        let (rules, rows, scale) = (self.rules, histogram.rows(), self.question.scale);
        let may_split = may_split(rules.settings, self.open.depth, rows);
        let (total, best) = if rules.settings.together > 1 {
            let node = classes::Node::Sparse(histogram);
            let known = classes::Known { rows, scale, first: 0 };
            let search = classes::Search::new(rules.regularization, rules.bins, known, &node, rules.settings.together);
            let find = |candidates: &[&[SparseCell]]| {
                let columns: Vec<u32> = candidates.iter().map(|cells| cells[0].column()).collect();
                search.best(&columns, |j| self.draws.threshold(self.slot(j)), |j| self.draws.lot(self.slot(j)))
            };
            (search.total(), (may_split && !search.is_pure()).then(|| self.search_sampled(histogram, find, true)))
        } else {
            let total = histogram.totals()[0];
            let search = || {
                let sides = Sides::new(rules.regularization, &Whole { rows, total, scale, bounds: self.open.bounds });
                self.search_sampled(histogram, |candidates| self.find_best(&sides, candidates), self.open.depth == 0)
            };
            (total, (may_split && total[1] > 0).then(search))
        };
        Answer { node: self.open.node, rows, total: Some(total), best: best.flatten(), is_held_back: false }
    }

    fn slot(&self, column: u32) -> u32 {
        self.columns.slots[column as usize]
    }

    /// Searches the sampled columns. If they have no split and `may_continue` holds, a forest tries the other columns
    /// in sampling order, as it does with dense features. `find` receives the cells of each column, in ascending order.
    fn search_sampled(
        &self,
        histogram: &SparseHistogram,
        find: impl Fn(&[&[SparseCell]]) -> Option<Candidate>,
        may_continue: bool,
    ) -> Option<Candidate> {
        let sample = SlotSample::new(self.rules.settings, self.columns.width, self.question.tree, self.open.node);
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
        if found.is_some() || !self.rules.settings.forest || !may_continue {
            return found;
        }
        let ranked = stored().filter_map(|cells| Some((rank(cells).filter(|rank| *rank >= count)?, cells)));
        let mut others: Vec<(u32, &[SparseCell])> = ranked.collect();
        others.sort_unstable_by_key(|(rank, _)| *rank);
        others.into_iter().find_map(|(_, cells)| find(&[cells]))
    }

    /// Returns the best split among `candidates`. Ties go to the lowest tie-breaker key, and then to the first column.
    fn find_best(&self, sides: &Sides, candidates: &[&[SparseCell]]) -> Option<Candidate> {
        let (mut best, mut bins): (Option<Candidate>, Vec<(u8, Pair)>) = (None, Vec::new());
        for cells in candidates {
            let mut stored = [0; 2];
            cells.iter().for_each(|cell| add_pair(&mut stored, cell.sums));
            // One side of any split consists of stored entries alone.
            if !sides.is_large_enough(stored) {
                continue;
            }
            let feature = cells[0].column();
            let own = &self.rules.bins.features[feature as usize];
            let FeatureBins::Numeric { edges, places } = own else { continue };
            bins.clear();
            bins.extend(cells.iter().filter(|cell| !cell.is_zero()).map(|cell| (cell.bin(), cell.sums)));
            let (zero_bin, mut zeros) = (find_bin(own, 0.0), sides.total);
            add_pair(&mut zeros, negate_pair(stored));
            if zeros != [0; 2] {
                bins.insert(bins.partition_point(|(bin, _)| *bin < zero_bin), (zero_bin, zeros));
            }
            let threshold_bits = self.draws.threshold(self.slot(feature));
            let lot = || self.draws.lot(self.slot(feature));
            let is_better = |found: &Found| match &best {
                None => found.gain > sides.floor,
                Some(best) => found.gain > best.gain || (found.gain == best.gain && lot() < best.lot),
            };
            let found = numeric_of_few(sides, &bins, places, 0, threshold_bits).filter(is_better);
            let Some(Found { gain, mut rule, left, more_l2 }) = found else { continue };
            if let (Rule::Below { bin, .. }, None) = (&mut rule, threshold_bits) {
                *bin = centre_threshold(&bins, edges, places, *bin);
            }
            let right = [sides.total[0] - left[0], sides.total[1] - left[1]];
            best = Some(Candidate { gain, feature, rule, left, right, more_l2, lot: lot(), turn: 0 });
        }
        best
    }
}

/// Moves a threshold to the middle of the gap between the occupied bins on its two sides.
fn centre_threshold(occupied: &[(u8, Pair)], edges: &[f64], places: &[f64], bin: u8) -> u8 {
    let Ok(at) = occupied.binary_search_by_key(&bin, |(bin, _)| *bin) else { return bin };
    let next = occupied.get(at + 1).map_or(places.len(), |(next, _)| usize::from(*next));
    next_to_middle(edges, places, [usize::from(bin), next]) as u8
}
