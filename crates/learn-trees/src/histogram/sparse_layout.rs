//! The binned entries of a shard with sparse features, stored by column for partitions and large nodes, and by row for
//! small nodes.
//!
//! Entries in a feature's zero bin (the bin that contains 0) are omitted. Each other entry is identified by its row and
//! its cell ID, which names one bin of one column as in [`SparseCell::id`].

use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_numeric::simd::SimdLevel;

use super::partition::{PartitionSplit, RowPartition};
use super::sparse_histogram::{SparseCell, SparseHistogram, add_pair};
use crate::binning::bins::{BinMappers, SparseColumns, find_bin};
use crate::loss::gradient_pair::{GradientPair, unpack};
use crate::model::binned_tree::BinnedSplit;

/// A node with more than one in this many of the shard's entries is summed by a scan of all entries, which needs no sort.
const SCAN_RATIO: usize = 12;

/// The entries of a shard that are not in the zero bin. A cell ID is `column << 8 | bin`.
#[derive(Debug)]
pub(crate) struct SparseBins {
    /// `cell id << 16 | row` for every entry, in ascending order.
    by_column: Vec<u64>,
    /// The cell ids of row `i` are `by_row[offsets[i]..offsets[i + 1]]`.
    by_row: Vec<u32>,
    offsets: Vec<usize>,
}

fn cell_id(entry: u64) -> u32 {
    (entry >> 16) as u32
}

fn row_of(entry: u64) -> usize {
    usize::from(entry as u16)
}

impl SparseBins {
    /// Bins the rows of a design matrix.
    pub fn new(matrix: &DesignMatrix<'_>, bins: &BinMappers, columns: &SparseColumns) -> Self {
        let mut entries = Vec::new();
        for row in 0..matrix.rows {
            matrix.for_each_value(row, |feature, value| {
                let Ok(column) = columns.feature_indices.binary_search(&(feature as u32)) else { return };
                let bin = find_bin(&bins.features[column], value);
                if bin != find_bin(&bins.features[column], 0.0) {
                    entries.push(((column as u64) << 24) | (u64::from(bin) << 16) | row as u64);
                }
            });
        }
        entries.sort_unstable();
        entries.shrink_to_fit();
        Self::from_entries(matrix.rows, entries)
    }

    /// Builds the layout by row from [`SparseBins::entries`], which is all that is spilled.
    pub fn from_entries(rows: usize, by_column: Vec<u64>) -> Self {
        // Counting sort by row: count each row's entries, turn the counts into offsets, and then scatter.
        let mut offsets = vec![0; rows + 1];
        by_column.iter().for_each(|&entry| offsets[row_of(entry) + 1] += 1);
        (0..rows).for_each(|row| offsets[row + 1] += offsets[row]);
        let (mut next_offsets, mut by_row) = (offsets.clone(), vec![0; by_column.len()]);
        for &entry in &by_column {
            by_row[next_offsets[row_of(entry)]] = cell_id(entry);
            next_offsets[row_of(entry)] += 1;
        }
        Self { by_column, by_row, offsets }
    }

    /// Returns all entries in the order of their columns.
    pub fn entries(&self) -> &[u64] {
        &self.by_column
    }

    /// Returns the size on the heap.
    pub fn bytes(&self) -> usize {
        size_of_val(self.by_column.as_slice()) + size_of_val(self.by_row.as_slice()) + size_of_val(self.offsets.as_slice())
    }

    fn rows(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Returns the cell IDs of a row's entries.
    fn row(&self, row: u16) -> &[u32] {
        &self.by_row[self.offsets[usize::from(row)]..self.offsets[usize::from(row) + 1]]
    }

    /// Applies splits to a partition. Only one column is expanded at a time.
    pub fn apply_splits(&self, simd_level: SimdLevel, bins: &BinMappers, splits: &[BinnedSplit], partition: &mut RowPartition) {
        let mut column = Vec::new();
        for split in splits {
            let (feature, column_index) = (&bins.features[split.feature as usize], u64::from(split.feature));
            column.clear();
            column.resize(self.rows(), find_bin(feature, 0.0));
            // The column index is stored above the 8 bits of the bin and the 16 bits of the row.
            let first = self.by_column.partition_point(|entry| entry >> 24 < column_index);
            for &entry in self.by_column[first..].iter().take_while(|entry| **entry >> 24 == column_index) {
                column[row_of(entry)] = cell_id(entry) as u8;
            }
            let partition_split = PartitionSplit {
                node: split.node as usize,
                column: &column,
                rule: split.rule,
                missing_bin: feature.missing_bin(),
            };
            partition.apply_splits(simd_level, &[partition_split]);
        }
    }

    /// Sums the quantized gradients of a node's rows, separately for each of `classes` classes. A repeated row counts
    /// each time.
    pub fn build_histogram(
        &self,
        rows: &[u16],
        pairs: &[u64],
        classes: usize,
        class_of: impl Fn(usize) -> u32,
    ) -> SparseHistogram {
        let mut totals: Vec<GradientPair> = vec![[0; 2]; classes];
        let mut entries = 0;
        for &row in rows {
            add_pair(&mut totals[class_of(usize::from(row)) as usize], unpack(pairs[usize::from(row)]));
            entries += self.row(row).len();
        }
        let cells = if entries * SCAN_RATIO > self.by_column.len() {
            self.scan_columns(rows, pairs, classes, class_of)
        } else {
            let mut cells = Vec::with_capacity(entries);
            for &row in rows {
                let (class, sums) = (class_of(usize::from(row)), unpack(pairs[usize::from(row)]));
                cells.extend(self.row(row).iter().map(|&id| SparseCell { id, class, sums }));
            }
            cells.sort_unstable_by_key(SparseCell::key);
            cells
        };
        SparseHistogram::new(rows.len() as u64, totals, cells)
    }

    /// Returns the cells of some rows in ascending order, by one pass over all entries.
    fn scan_columns(&self, rows: &[u16], pairs: &[u64], classes: usize, class_of: impl Fn(usize) -> u32) -> Vec<SparseCell> {
        // The packed gradient pair of each row times its number of occurrences in the node, which may be 0.
        let mut row_pairs = vec![0_u64; self.rows()];
        for row in rows.iter().map(|&row| usize::from(row)) {
            row_pairs[row] = row_pairs[row].wrapping_add(pairs[row]);
        }
        let (mut cells, mut present_classes) = (Vec::new(), Vec::new());
        let mut sums: Vec<Option<GradientPair>> = vec![None; classes];
        for entries in self.by_column.chunk_by(|a, b| cell_id(*a) == cell_id(*b)) {
            for row in entries.iter().map(|&entry| row_of(entry)).filter(|&row| row_pairs[row] != 0) {
                let class = class_of(row);
                let sum = sums[class as usize].get_or_insert_with(|| {
                    present_classes.push(class);
                    [0; 2]
                });
                add_pair(sum, unpack(row_pairs[row]));
            }
            present_classes.sort_unstable();
            for class in present_classes.drain(..) {
                cells.push(SparseCell { id: cell_id(entries[0]), class, sums: sums[class as usize].take().unwrap_or_default() });
            }
        }
        cells
    }
}
