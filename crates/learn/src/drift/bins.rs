//! Binning for the population stability index (PSI) and the Jensen-Shannon distance.
//!
//! A bin is a pair of row counts: one for the training rows and one for the new rows. Each frequent value has its own
//! bin. The other values are pooled into up to ten bins with equal shares of their training rows. Categories that were
//! not seen in training have one more bin.

use super::{CellCounts, DriftReference, HistogramGrid};

/// The largest number of pooled bins.
const MAX_POOLED_BINS: u64 = 10;
/// A column with at most this many distinct numbers has a bin for each of them.
const MAX_UNPOOLED_NUMBERS: usize = 20;
/// A column with at most this many distinct strings has a bin for each of them.
const MAX_UNPOOLED_STRINGS: usize = 50;

/// Returns the bins that are not empty. The reference must have at least one value.
pub(super) fn bin_counts(reference: &DriftReference, new: &CellCounts) -> Vec<[u64; 2]> {
    let spread = &reference.spread;
    let cells: Vec<[u64; 2]> = spread.cells.rows.iter().zip(&new.rows).map(|(training, current)| [*training, *current]).collect();
    let (total, is_complete) = (spread.cells.total(), spread.grid.count_unlisted(&spread.cells) == 0);
    // The training rows that correspond to the share of unseen categories in the new rows.
    let observed =
        (u128::from(spread.grid.count_unlisted(new)) * u128::from(total)).div_ceil(u128::from(new.total().max(1))) as u64;
    let mut bins = match &spread.grid {
        HistogramGrid::Edges(edges) if is_complete && edges.len() <= MAX_UNPOOLED_NUMBERS => cells,
        HistogramGrid::Texts(texts) if is_complete && texts.len() <= MAX_UNPOOLED_STRINGS => cells,
        // Integer categories: every value between two known codes is unseen.
        HistogramGrid::Edges(_) if reference.knows_all => {
            let mut known: Vec<[u64; 2]> = cells.into_iter().skip(1).step_by(2).collect();
            let unseen = [take_expected_unseen(&mut known, 0, observed), spread.grid.count_unlisted(new)];
            let mut bins = pool_rare_cells(&known, total, |at| known[at][0] * MAX_POOLED_BINS >= total, true);
            bins.push(unseen);
            bins
        }
        // Odd cells hold one value each. Even cells are the gaps between them.
        HistogramGrid::Edges(_) => {
            pool_rare_cells(&cells, total, |at| at % 2 == 1 && cells[at][0] * MAX_POOLED_BINS >= total, true)
        }
        // Rare strings are pooled in byte order. Pooling by frequency would put those that were rare in training by
        // chance into one bin, which would then grow in every new sample.
        HistogramGrid::Texts(_) => {
            let mut known = cells;
            let [unlisted, unseen] = known.pop().unwrap_or_default();
            let expected = unlisted + take_expected_unseen(&mut known, unlisted, observed);
            let mut bins = pool_rare_cells(&known, total, |at| known[at][0] * 100 >= total, false);
            bins.push([expected, unseen]);
            bins
        }
    };
    bins.retain(|bin| *bin != [0, 0]);
    bins
}

/// Removes the training rows whose category would not be listed if that one row were left out, and returns their number.
///
/// This is the Good-Turing estimate of how many new rows from the same source have an unlisted category. Without it, a
/// column with a long tail would always seem to drift. `unlisted` counts the training rows outside the list, which keeps
/// the most frequent categories and, among equally frequent ones, the first in byte order.
///
/// The estimate assumes independent samples. The training rows themselves, or one row for each of the same shops, have fewer
/// unseen categories, and that is no drift. So the expected count is raised to at most the `observed` one, and the rows are
/// taken evenly from the candidates.
fn take_expected_unseen(known: &mut [[u64; 2]], unlisted: u64, observed: u64) -> u64 {
    let least = if unlisted == 0 { 0 } else { known.iter().map(|cell| cell[0]).min().unwrap_or(0) };
    let last_listed = known.iter().rposition(|cell| cell[0] == least);
    let is_candidate = |at: usize, rows: u64| rows == least || (rows == least + 1 && last_listed.is_none_or(|last| at > last));
    let candidates: Vec<usize> = (0..known.len()).filter(|at| is_candidate(*at, known[*at][0])).collect();
    let available: u64 = candidates.iter().map(|at| known[*at][0]).sum();
    let wanted = observed.saturating_sub(unlisted).min(available);
    let (mut passed, mut taken) = (0, 0);
    for at in candidates {
        passed += u128::from(known[at][0]);
        let due = (passed * u128::from(wanted) / u128::from(available.max(1))) as u64;
        known[at][0] -= due - taken;
        taken = due;
    }
    taken
}

/// Gives each frequent cell its own bin, and cuts the others at quantiles of their own training rows.
///
/// There is at most one quantile per percent of the `total` training rows. If the cells are `ordered`, no pool spans a
/// frequent cell.
fn pool_rare_cells(cells: &[[u64; 2]], total: u64, is_frequent: impl Fn(usize) -> bool, ordered: bool) -> Vec<[u64; 2]> {
    let rare: u64 = cells.iter().enumerate().filter(|(at, _)| !is_frequent(*at)).map(|(_, cell)| cell[0]).sum();
    let pools = (rare * 100 / total).clamp(1, MAX_POOLED_BINS);
    let (mut bins, mut open, mut below) = (Vec::new(), [0, 0], 0);
    for (at, &[training, current]) in cells.iter().enumerate() {
        let closes = if is_frequent(at) {
            bins.push([training, current]);
            ordered
        } else {
            open = [open[0] + training, open[1] + current];
            below += training;
            below < rare && below * pools / rare > (below - training) * pools / rare
        };
        if closes {
            bins.push(std::mem::take(&mut open));
        }
    }
    bins.push(open);
    bins
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_values_are_cut_at_their_own_quantiles() {
        let cells = [[960, 900], [10, 1], [10, 2], [5, 3], [5, 4], [10, 90]];
        assert_eq!(pool_rare_cells(&cells, 1000, |at| at == 0, false), [[960, 900], [10, 1], [10, 2], [10, 7], [10, 90]]);
    }

    #[test]
    fn categories_at_the_end_of_the_list_predict_unseen_rows() {
        let mut complete = [[1, 4], [2, 0], [1, 0], [7, 7]];
        assert_eq!(take_expected_unseen(&mut complete, 0, 11), 2);
        assert_eq!(complete, [[0, 4], [2, 0], [0, 0], [7, 7]]);
        // With one row less, the first category would still win the tie against the second, and the third would not.
        let mut truncated = [[3, 1], [2, 1], [3, 1], [4, 1]];
        assert_eq!(take_expected_unseen(&mut truncated, 9, 21), 5);
    }

    #[test]
    fn no_more_unseen_rows_are_expected_than_observed() {
        let mut singletons = [[1, 1]; 4];
        assert_eq!(take_expected_unseen(&mut singletons, 0, 0), 0);
        assert_eq!(take_expected_unseen(&mut singletons, 0, 2), 2);
        assert_eq!(singletons, [[1, 1], [0, 1], [1, 1], [0, 1]]);
    }
}
