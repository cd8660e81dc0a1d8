//! Run-length form of a row permutation, for gathering many columns in the same order.
//!
//! Grouping rows by split leaves most training rows next to their neighbors. A run of consecutive rows is copied with
//! one move of a fixed size, whose excess the next run overwrites, so that no branch depends on the length of a run.

/// The number of values in one move. Longer runs are divided.
const MAX_RUN_ROWS: usize = 8;

/// A row order as runs of consecutive rows.
pub(super) struct RowRuns {
    /// The source row and the output position at which each run starts, in output order.
    starts: Vec<(u32, u32)>,
    /// The number of output rows.
    rows: usize,
}

impl RowRuns {
    /// Finds the runs of `order`. Returns `None` if they are too short to be faster than copying row by row.
    pub(super) fn find(order: &[u32]) -> Option<Self> {
        let mut starts = vec![(0, 0); order.len()];
        let (mut count, mut length, mut previous_row) = (0, MAX_RUN_ROWS, 0_u32);
        for (position, row) in (0..).zip(order) {
            // Write every row and keep only those that start a run, because a branch would be unpredictable.
            let is_start = (*row != previous_row.wrapping_add(1)) | (length == MAX_RUN_ROWS);
            starts[count] = (*row, position);
            count += usize::from(is_start);
            length = std::hint::select_unpredictable(is_start, 1, length + 1);
            previous_row = *row;
        }
        starts.truncate(count);
        (2 * count <= order.len()).then_some(Self { starts, rows: order.len() })
    }

    /// Returns `values` in the new order.
    pub(super) fn gather<T: Copy + Default>(&self, values: &[T]) -> Vec<T> {
        let mut out = vec![T::default(); self.rows + MAX_RUN_ROWS];
        for (row, position) in &self.starts {
            let (row, position) = (*row as usize, *position as usize);
            let target = &mut out[position..position + MAX_RUN_ROWS];
            match values.get(row..row + MAX_RUN_ROWS) {
                Some(run) => target.copy_from_slice(run),
                None => copy_tail(&values[row..], target),
            }
        }
        out.truncate(self.rows);
        out
    }
}

/// Copies the last values of a column, which are too few for a whole move.
#[cold]
#[inline(never)]
fn copy_tail<T: Copy>(tail: &[T], target: &mut [T]) {
    target[..tail.len()].copy_from_slice(tail);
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
