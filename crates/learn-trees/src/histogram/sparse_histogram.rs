//! Sparse histograms: the totals of a node, and a sorted list of its nonzero cells outside the zero bins.
//!
//! A cell ([`SparseCell`]) holds the sums of one bin of one feature. A feature's *zero bin* is the bin that contains 0.
//! It is not stored, because it equals the node's total minus the feature's other bins.

use serde::{Deserialize, Serialize};

use crate::binning::bins::{BinMappers, find_bin};
use crate::loss::gradient_pair::GradientPair;

/// The sums of the rows of one class in one bin. The class is 0 unless a tree separates several classes at once.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SparseCell {
    /// The column and the bin, packed as `column << 8 | bin`.
    pub id: u32,
    /// The class of the rows.
    pub class: u32,
    /// The sums of their quantized gradients and Hessians.
    pub sums: GradientPair,
}

impl SparseCell {
    /// Returns the key by which cells are sorted.
    pub fn key(&self) -> u64 {
        (u64::from(self.id) << 32) | u64::from(self.class)
    }

    /// Returns the column.
    pub fn column(&self) -> u32 {
        self.id >> 8
    }

    /// Returns the bin.
    pub fn bin(&self) -> u8 {
        self.id as u8
    }

    /// Returns whether both sums are 0, which is equivalent to an absent cell.
    pub fn is_zero(&self) -> bool {
        self.sums == [0; 2]
    }
}

/// The histogram of a node over all sparse columns.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SparseHistogram {
    rows: u64,
    /// The sums of all rows of each class.
    totals: Vec<GradientPair>,
    cells: Vec<SparseCell>,
    /// The number of cells that subtraction has emptied and that are not removed yet.
    #[serde(skip)]
    emptied_cells: usize,
}

/// Adds one pair of sums to another.
pub fn add_pair(sums: &mut GradientPair, addend: GradientPair) {
    *sums = [sums[0] + addend[0], sums[1] + addend[1]];
}

/// Returns the negated sums.
pub fn negate_pair(sums: GradientPair) -> GradientPair {
    [-sums[0], -sums[1]]
}

/// Adds up sorted cells with equal keys, and removes those that are zero.
fn coalesce(cells: &mut Vec<SparseCell>) {
    cells.dedup_by(|next, previous| {
        let is_same = next.key() == previous.key();
        if is_same {
            add_pair(&mut previous.sums, next.sums);
        }
        is_same
    });
    cells.retain(|cell| !cell.is_zero());
    cells.shrink_to_fit();
}

/// Returns the position of the first cell with at least this key. It takes logarithmic time in that position.
fn gallop(cells: &[SparseCell], key: u64) -> usize {
    let mut end = 1;
    while end < cells.len() && cells[end - 1].key() < key {
        end *= 2;
    }
    let start = end / 2;
    start + cells[start..end.min(cells.len())].partition_point(|cell| cell.key() < key)
}

impl SparseHistogram {
    /// Creates a histogram from cells in ascending order, which may repeat.
    pub fn new(rows: u64, totals: Vec<GradientPair>, mut cells: Vec<SparseCell>) -> Self {
        coalesce(&mut cells);
        Self { rows, totals, cells, emptied_cells: 0 }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the sums of all rows of each class.
    pub fn totals(&self) -> &[GradientPair] {
        &self.totals
    }

    /// Returns the cells in ascending order. After a subtraction some of them may be zero.
    pub fn cells(&self) -> &[SparseCell] {
        &self.cells
    }

    /// Returns the cells of a column.
    pub fn column(&self, column: u32) -> &[SparseCell] {
        let rest = &self.cells[self.cells.partition_point(|cell| cell.column() < column)..];
        &rest[..rest.iter().take_while(|cell| cell.column() == column).count()]
    }

    /// Calls `visit` with the bin, class and weight of each cell of a column that has a positive weight, including the
    /// zero bin.
    pub fn for_each_weight(&self, bins: &BinMappers, column: u32, mut visit: impl FnMut(u8, u32, u64)) {
        let mut zero_bin_weights: Vec<i64> = self.totals.iter().map(|total| total[1]).collect();
        for cell in self.column(column).iter().filter(|cell| cell.sums[1] > 0) {
            zero_bin_weights[cell.class as usize] -= cell.sums[1];
            visit(cell.bin(), cell.class, cell.sums[1] as u64);
        }
        let zero_bin = find_bin(&bins.features[column as usize], 0.0);
        for (class, weight) in (0..).zip(zero_bin_weights).filter(|(_, weight)| *weight > 0) {
            visit(zero_bin, class, weight as u64);
        }
    }

    /// Adds the histogram of other rows.
    pub fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        self.totals.iter_mut().zip(other.totals).for_each(|(total, other_total)| add_pair(total, other_total));
        self.add_cells(other.cells);
    }

    /// Merges sorted cells into this histogram.
    fn add_cells(&mut self, cells: Vec<SparseCell>) {
        if cells.is_empty() {
            return;
        }
        self.cells.reserve_exact(cells.len());
        self.cells.extend(cells);
        // The stable sort merges the two ascending runs in linear time.
        self.cells.sort_by_key(SparseCell::key);
        coalesce(&mut self.cells);
        self.emptied_cells = 0;
    }

    /// Subtracts the histogram of some of the rows. The amortized time depends on the size of `subset`, which matters
    /// because most splits of sparse features separate a few rows from many.
    pub fn subtract(&mut self, subset: &Self) {
        self.rows -= subset.rows;
        self.totals.iter_mut().zip(&subset.totals).for_each(|(total, subset_total)| add_pair(total, negate_pair(*subset_total)));
        let (mut position, mut absent_cells) = (0, Vec::new());
        for cell in &subset.cells {
            position += gallop(&self.cells[position..], cell.key());
            match self.cells.get_mut(position).filter(|existing| existing.key() == cell.key()) {
                Some(existing) => {
                    add_pair(&mut existing.sums, negate_pair(cell.sums));
                    self.emptied_cells += usize::from(existing.is_zero());
                }
                // The cell was removed from this histogram because its gradients canceled out and its Hessians were
                // zero.
                None => absent_cells.push(SparseCell { sums: negate_pair(cell.sums), ..*cell }),
            }
        }
        self.add_cells(absent_cells);
        // Compact only once a quarter of the cells are empty, to amortize the cost.
        if self.emptied_cells > self.cells.len() / 4 {
            coalesce(&mut self.cells);
            self.emptied_cells = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(rows: &[(u32, GradientPair)]) -> SparseHistogram {
        let mut total = [0; 2];
        rows.iter().for_each(|(_, sums)| add_pair(&mut total, *sums));
        let cells = rows.iter().map(|&(id, sums)| SparseCell { id, class: 0, sums }).collect();
        SparseHistogram::new(rows.len() as u64, vec![total], cells)
    }

    #[test]
    fn subtraction_restores_a_cell_whose_gradients_had_cancelled() {
        let subset = [(3, [5, 0]), (900, [1, 1])];
        let mut parent = histogram(&[(1, [2, 2]), (3, [-5, 0]), (700, [4, 1])]);
        parent.merge(histogram(&subset));
        assert_eq!(parent.cells().len(), 3);
        parent.subtract(&histogram(&subset));
        let cells: Vec<(u32, GradientPair)> = parent.cells().iter().map(|cell| (cell.id, cell.sums)).collect();
        assert_eq!(cells, [(1, [2, 2]), (3, [-5, 0]), (700, [4, 1])]);
        assert_eq!((parent.rows(), parent.totals()), (3, &[[1, 3]][..]));
    }
}
