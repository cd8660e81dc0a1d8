//! Binning for the population stability index (PSI) and the Jensen-Shannon distance, which measure data drift.
//!
//! This module merges the fine *cells* of a column's histogram (see [`HistogramGrid`]) into coarser *bins*. Both are
//! pairs of row counts: one for the training rows and one for the new rows. Each frequent value has its own bin. The
//! other values are pooled into up to ten bins with equal shares of their training rows. Categories that were not seen
//! in training have one more bin.

use super::{CellCounts, DriftReference, HistogramGrid};

/// The largest number of pooled bins.
const MAX_POOLED_BINS: u64 = 10;
/// A column with at most this many distinct numbers has a bin for each of them.
const MAX_UNPOOLED_NUMBERS: usize = 20;
/// A column with at most this many distinct strings has a bin for each of them.
const MAX_UNPOOLED_STRINGS: usize = 50;

/// Returns the bins that are not empty. The reference must have at least one value.
pub(super) fn bin_counts(reference: &DriftReference, new_counts: &CellCounts) -> Vec<[u64; 2]> {
    let distribution = &reference.distribution;
    let cells: Vec<[u64; 2]> =
        distribution.counts.rows.iter().zip(&new_counts.rows).map(|(training, current)| [*training, *current]).collect();
    let (total, is_complete) = (distribution.counts.total(), distribution.grid.count_unlisted(&distribution.counts) == 0);
    // The number of new rows with an unseen category, scaled to the size of the training data.
    let observed_unseen = (u128::from(distribution.grid.count_unlisted(new_counts)) * u128::from(total))
        .div_ceil(u128::from(new_counts.total().max(1))) as u64;
    let mut bins = match &distribution.grid {
        HistogramGrid::Edges(edges) if is_complete && edges.len() <= MAX_UNPOOLED_NUMBERS => cells,
        HistogramGrid::Strings(strings) if is_complete && strings.len() <= MAX_UNPOOLED_STRINGS => cells,
        // Integer categories: every value between two known codes is unseen.
        HistogramGrid::Edges(_) if reference.lists_all_categories => {
            let mut listed_cells: Vec<[u64; 2]> = cells.into_iter().skip(1).step_by(2).collect();
            let unseen =
                [take_expected_unseen(&mut listed_cells, 0, observed_unseen), distribution.grid.count_unlisted(new_counts)];
            let mut bins = pool_rare_cells(
                &listed_cells,
                total,
                |index| listed_cells[index][0] * MAX_POOLED_BINS >= total,
                /* ordered */ true,
            );
            bins.push(unseen);
            bins
        }
        // Odd cells hold one value each. Even cells are the gaps between them.
        HistogramGrid::Edges(_) => {
            pool_rare_cells(
                &cells,
                total,
                |index| index % 2 == 1 && cells[index][0] * MAX_POOLED_BINS >= total,
                /* ordered */ true,
            )
        }
        // Rare strings are pooled in byte order. Pooling by frequency would put those that were rare in training by
        // chance into one bin, which would then grow in every new sample.
        HistogramGrid::Strings(_) => {
            let mut listed_cells = cells;
            let [unlisted, unseen] = listed_cells.pop().unwrap_or_default();
            let expected = unlisted + take_expected_unseen(&mut listed_cells, unlisted, observed_unseen);
            // A string is frequent if it has at least 1% of the training rows.
            let mut bins =
                pool_rare_cells(&listed_cells, total, |index| listed_cells[index][0] * 100 >= total, /* ordered */ false);
            bins.push([expected, unseen]);
            bins
        }
    };
    bins.retain(|bin| *bin != [0, 0]);
    bins
}

/// Moves training rows out of the stored categories to account for the unseen categories expected in new data, and
/// returns the number of moved rows. Each cell is `[training rows, new rows]`.
///
/// This is the Good-Turing (leave-one-out) estimate. The profile stores only the most frequent categories, with ties
/// broken by byte order, and `unlisted` counts the training rows of all others. A stored category is a candidate if it
/// would drop out of that list with one row fewer. Without this correction, a column with a long tail would always seem
/// to drift.
///
/// The estimate assumes independent samples. New data that repeats the entities of the training data has fewer unseen
/// categories, which is not drift. The correction is therefore capped at `observed`, the number of unseen rows in the
/// new data scaled to the size of the training data. The rows are taken evenly from the candidates.
fn take_expected_unseen(listed_cells: &mut [[u64; 2]], unlisted: u64, observed: u64) -> u64 {
    let min_count = if unlisted == 0 { 0 } else { listed_cells.iter().map(|cell| cell[0]).min().unwrap_or(0) };
    let last_listed = listed_cells.iter().rposition(|cell| cell[0] == min_count);
    let is_candidate =
        |index: usize, rows: u64| rows == min_count || (rows == min_count + 1 && last_listed.is_none_or(|last| index > last));
    let candidates: Vec<usize> = (0..listed_cells.len()).filter(|index| is_candidate(*index, listed_cells[*index][0])).collect();
    let available: u64 = candidates.iter().map(|index| listed_cells[*index][0]).sum();
    let rows_to_remove = observed.saturating_sub(unlisted).min(available);
    let (mut cumulative_rows, mut removed_rows) = (0, 0);
    for index in candidates {
        cumulative_rows += u128::from(listed_cells[index][0]);
        let target_removed = (cumulative_rows * u128::from(rows_to_remove) / u128::from(available.max(1))) as u64;
        listed_cells[index][0] -= target_removed - removed_rows;
        removed_rows = target_removed;
    }
    removed_rows
}

/// Gives each frequent cell its own bin, and cuts the others at quantiles of their own training rows.
///
/// There is at most one quantile per percent of the `total` training rows. If the cells are `ordered`, no pool spans a
/// frequent cell.
fn pool_rare_cells(cells: &[[u64; 2]], total: u64, is_frequent: impl Fn(usize) -> bool, ordered: bool) -> Vec<[u64; 2]> {
    let rare_rows: u64 = cells.iter().enumerate().filter(|(index, _)| !is_frequent(*index)).map(|(_, cell)| cell[0]).sum();
    let pools = (rare_rows * 100 / total).clamp(1, MAX_POOLED_BINS);
    let (mut bins, mut current_pool, mut cumulative_rows) = (Vec::new(), [0, 0], 0);
    for (index, &[training, current]) in cells.iter().enumerate() {
        let closes_pool = if is_frequent(index) {
            bins.push([training, current]);
            ordered
        } else {
            current_pool = [current_pool[0] + training, current_pool[1] + current];
            cumulative_rows += training;
            // Close the pool if this cell crosses a quantile boundary, except at the end.
            cumulative_rows < rare_rows && cumulative_rows * pools / rare_rows > (cumulative_rows - training) * pools / rare_rows
        };
        if closes_pool {
            bins.push(std::mem::take(&mut current_pool));
        }
    }
    bins.push(current_pool);
    bins
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_values_are_cut_at_their_own_quantiles() {
        let cells = [[960, 900], [10, 1], [10, 2], [5, 3], [5, 4], [10, 90]];
        assert_eq!(
            pool_rare_cells(&cells, 1000, |index| index == 0, /* ordered */ false),
            [[960, 900], [10, 1], [10, 2], [10, 7], [10, 90]]
        );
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
