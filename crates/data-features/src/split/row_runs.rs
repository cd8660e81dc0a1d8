//! Run-length form of a row permutation, for gathering many columns in the same order.
//!
//! Grouping rows by split leaves most training rows next to their neighbors. A run of consecutive rows is copied with
//! one move of a fixed size, whose excess the next run overwrites, so that no branch depends on the length of a run.

use crate::features::column_buffer::allocate_column;

/// The number of values in one move. Longer runs are divided.
const MAX_RUN_ROWS: usize = 8;

/// A row order as runs of consecutive rows.
pub(super) struct RowRuns {
    /// The source row and the output position at which each run starts, in output order, except for those in `tail`.
    starts: Vec<(u32, u32)>,
    /// The source row and the output position of each row of the runs that are too close to the end for a whole move.
    tail: Vec<(usize, usize)>,
    /// The highest source row plus one.
    source_rows: usize,
    /// The number of output rows.
    rows: usize,
}

impl RowRuns {
    /// Finds the runs of `order`. Returns `None` if they are too short to be faster than copying row by row.
    pub(super) fn find(order: &[u32]) -> Option<Self> {
        let mut starts = vec![(0, 0); order.len()];
        let (mut count, mut length, mut previous_row) = (0, MAX_RUN_ROWS, 0_u32);
        for (position, row) in (0..u32::try_from(order.len()).ok()?).zip(order) {
            // Write every row and keep only those that start a run, because a branch would be unpredictable.
            let is_start = (*row != previous_row.wrapping_add(1)) | (length == MAX_RUN_ROWS);
            starts[count] = (*row, position);
            count += usize::from(is_start);
            length = std::hint::select_unpredictable(is_start, 1, length + 1);
            previous_row = *row;
        }
        starts.truncate(count);
        if 2 * count > order.len() {
            return None;
        }
        let source_rows = order.iter().copied().reduce(u32::max).map_or(0, |row| row as usize + 1);
        let mut tail = Vec::new();
        starts.retain(|&(row, start)| {
            let is_whole_move = row as usize + MAX_RUN_ROWS <= source_rows;
            if !is_whole_move {
                tail.extend(
                    (start as usize..order.len()).take(MAX_RUN_ROWS).map(|position| (order[position] as usize, position)),
                );
            }
            is_whole_move
        });
        Some(Self { starts, tail, source_rows, rows: order.len() })
    }

    /// Returns `values` in the new order.
    pub(super) fn gather<T: Copy>(&self, values: &[T]) -> Vec<T> {
        let values = &values[..self.source_rows];
        let mut out = allocate_column::<T>(self.rows + MAX_RUN_ROWS);
        let target = out.as_mut_ptr();
        // Bounds checks would take more instructions than the moves.
        for &(row, position) in &self.starts {
            // SAFETY: `find` keeps only moves that end within `source_rows`, and every position is less than `rows`.
            unsafe { values.as_ptr().add(row as usize).copy_to_nonoverlapping(target.add(position as usize), MAX_RUN_ROWS) };
        }
        for &(row, position) in &self.tail {
            out.spare_capacity_mut()[position].write(values[row]);
        }
        // SAFETY: every position belongs to a run of at most `MAX_RUN_ROWS` rows, which one of the loops has written.
        unsafe { out.set_len(self.rows) };
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gathering_runs_matches_indexing() {
        for rows in [0, 2, 7, 8, 9, 16, 17, 100, 1_001] {
            for period in [8, 9, 10, 40] {
                let (test, train): (Vec<u32>, Vec<u32>) = (0..rows).partition(|row| row % period == period - 1);
                let values: Vec<u32> = (0..rows).collect();
                // Rows may also be repeated or left out.
                for order in [[&train[..], &test].concat(), [&train[..], &train].concat(), train] {
                    assert_eq!(RowRuns::find(&order).expect("the runs are long").gather(&values), order);
                }
            }
        }
        assert!(RowRuns::find(&[0, 2, 4, 1, 3]).is_none());
    }
}
