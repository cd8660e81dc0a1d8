//! Row table: all binned training rows in the memory of one worker, which grows whole trees of a forest from them.
//!
//! The table is row-major and never changes, so all threads share it. A tree refers to its rows by [`SampledRow`]s,
//! which it moves as it splits its nodes. A row that the bootstrap draws several times has only one.

use sheaf_errors::LearnError;
use sheaf_learn_core::parallel::map_in_pool;
use sheaf_learn_core::shard::EncodedShard;
use sheaf_numeric::simd::prefetch;

use super::shard_rows::ShardRows;
use crate::model::binned_tree::SplitRule;
use crate::{BINS_PER_WORD, CELLS_PER_FEATURE};

/// The prefetch distance, in rows.
const PREFETCH_DISTANCE: usize = 16;
const CACHE_LINE_BYTES: usize = 64;
/// The number of rows that are transposed together, so that their output stays in the CPU cache.
const TILE_ROWS: usize = 256;

/// A row's gradient, Hessian and weight in the fixed-point units of a leaf's sums.
pub(crate) type ExactTerms = [i64; 3];

/// A row in the sample of one tree.
#[derive(Debug, Clone, Copy, Default)]
pub struct SampledRow {
    /// The packed, quantized gradient and Hessian, multiplied by `count`.
    pub(crate) pair: u64,
    /// The position in the table.
    pub(crate) index: u32,
    /// The number of times that the row was drawn.
    pub(crate) count: u16,
    /// See [`TableShard::classes`].
    pub(crate) class: u16,
}

/// The values of one shard that are only read in order, when a tree samples its rows.
#[derive(Debug)]
pub(crate) struct TableShard {
    /// The index of the shard in the dataset.
    pub index: u32,
    /// The packed, quantized gradients and Hessians, in output-major order.
    pub pairs: Vec<u64>,
    /// The class of each row. Only multiclass trees use it.
    pub classes: Vec<u16>,
}

/// The training rows of all shards.
#[derive(Debug)]
pub struct RowTable {
    features: usize,
    /// The size of a row's bins, padded to whole words.
    row_bytes: usize,
    /// The row-major bins, which begin at `first_byte`.
    bins: Vec<u8>,
    /// The first position in `bins` that is aligned to a cache line.
    first_byte: usize,
    /// The number of gradients per row.
    outputs: usize,
    /// The terms of each row and output, in row-major order.
    terms: Vec<ExactTerms>,
    shards: Vec<TableShard>,
}

impl RowTable {
    /// Builds a table with at least one feature. `compute_gradients` writes the row-major terms of a shard, and returns
    /// its [`TableShard::pairs`].
    pub(crate) fn new(
        shards: Vec<ShardRows>,
        features: usize,
        outputs: usize,
        compute_gradients: impl Fn(&EncodedShard, &mut [ExactTerms]) -> Vec<u64> + Send + Sync,
    ) -> Result<Self, LearnError> {
        if let Some(shard) = shards.iter().find(|shard| !shard.is_valid(features)) {
            return Err(LearnError::Data(format!("the binned rows of shard {} do not have {features} features", shard.index)));
        }
        let rows: usize = shards.iter().map(ShardRows::rows).sum();
        let row_bytes = features.next_multiple_of(BINS_PER_WORD);
        let mut bins = vec![0u8; rows * row_bytes + CACHE_LINE_BYTES];
        let first_byte = bins.as_ptr().addr().wrapping_neg() % CACHE_LINE_BYTES;
        let mut terms = vec![[0; 3]; rows * outputs];
        // Give each shard its part of both arrays.
        let mut remaining = (&mut bins[first_byte..], terms.as_mut_slice());
        let mut parts = Vec::with_capacity(shards.len());
        for shard in shards {
            let (shard_bins, later_bins) = remaining.0.split_at_mut(shard.rows() * row_bytes);
            let (shard_terms, later_terms) = remaining.1.split_at_mut(shard.rows() * outputs);
            remaining = (later_bins, later_terms);
            parts.push((shard, shard_bins, shard_terms));
        }
        let shards = map_in_pool(parts, /* is_large */ true, |(shard, shard_bins, shard_terms)| {
            transpose(&shard.bins, shard.rows(), row_bytes, shard_bins);
            let classes = shard.target.iter().map(|&class| class as u16).collect();
            TableShard { index: shard.index, pairs: compute_gradients(&shard.to_shard(), shard_terms), classes }
        });
        Ok(Self { features, row_bytes, bins, first_byte, outputs, terms, shards })
    }

    /// Returns the size of one row of a table.
    pub(crate) fn count_row_bytes(features: usize, outputs: usize) -> usize {
        features.next_multiple_of(BINS_PER_WORD) + outputs * (size_of::<ExactTerms>() + size_of::<u64>()) + size_of::<u16>()
    }

    /// Returns the heap size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.rows() * Self::count_row_bytes(self.features, self.outputs)
    }

    /// Number of rows.
    pub(crate) fn rows(&self) -> usize {
        self.terms.len() / self.outputs
    }

    /// Number of features.
    pub(crate) fn features(&self) -> usize {
        self.features
    }

    /// Returns the shards in the order of their rows.
    pub(crate) fn shards(&self) -> &[TableShard] {
        &self.shards
    }

    /// Returns the terms of a row for one output.
    pub(crate) fn terms(&self, row: &SampledRow, output: usize) -> &ExactTerms {
        &self.terms[row.index as usize * self.outputs + output]
    }

    /// Returns each row with its bins, padded with zeros to whole words. The bin of `feature` is prefetched.
    #[inline(always)]
    pub(crate) fn read<'a>(
        &'a self,
        rows: &'a [SampledRow],
        feature: usize,
    ) -> impl ExactSizeIterator<Item = (&'a SampledRow, &'a [u8])> {
        rows.iter().take(PREFETCH_DISTANCE).for_each(|row| self.prefetch_bin(row, feature));
        rows.iter().enumerate().map(move |(position, row)| (row, self.read_bins(rows, position, feature)))
    }

    /// Returns the bins of the row at `position`, and prefetches the bin of `feature` in a later row.
    #[inline(always)]
    fn read_bins(&self, rows: &[SampledRow], position: usize, feature: usize) -> &[u8] {
        if let Some(later_row) = rows.get(position + PREFETCH_DISTANCE) {
            self.prefetch_bin(later_row, feature);
        }
        &self.bins[self.first_byte + rows[position].index as usize * self.row_bytes..][..self.row_bytes]
    }

    #[inline(always)]
    fn prefetch_bin(&self, row: &SampledRow, feature: usize) {
        prefetch(self.bins.as_ptr().wrapping_add(self.first_byte + row.index as usize * self.row_bytes + feature));
    }

    /// Copies `rows` to `out`, those that go left first. Returns how many go left.
    pub(crate) fn partition(
        &self,
        rows: &[SampledRow],
        (feature, rule, missing_bin): (usize, SplitRule, u8),
        out: &mut [SampledRow],
    ) -> usize {
        let right_bins = rule.right_bins(missing_bin);
        let mut free = 0..rows.len();
        for (row, bins) in self.read(rows, feature) {
            let bin = bins[feature];
            let goes_right = right_bins.map_or_else(|| !rule.goes_left(bin, missing_bin), |range| range.contains(bin));
            // Write the row to both ends and advance only one, which avoids a branch.
            out[free.start] = *row;
            out[free.end - 1] = *row;
            free.start += usize::from(!goes_right);
            free.end -= usize::from(goes_right);
        }
        free.start
    }

    /// Returns the packed cells of some features, [`CELLS_PER_FEATURE`] for each. The sums of the rows must fit.
    pub(crate) fn sum_cells(&self, rows: &[SampledRow], features: &[u32]) -> Vec<u64> {
        let kernels = [
            Self::add_to_cells::<1>,
            Self::add_to_cells::<2>,
            Self::add_to_cells::<3>,
            Self::add_to_cells::<4>,
            Self::add_to_cells::<5>,
            Self::add_to_cells::<6>,
            Self::add_to_cells::<7>,
        ];
        let mut cells = vec![0; features.len() * CELLS_PER_FEATURE];
        for (group, group_cells) in features.chunks(kernels.len()).zip(cells.as_chunks_mut().0.chunks_mut(kernels.len())) {
            kernels[group.len() - 1](self, rows, group, group_cells);
        }
        cells
    }

    /// Adds rows to the cells of `N` features in one pass.
    fn add_to_cells<const N: usize>(&self, rows: &[SampledRow], features: &[u32], cells: &mut [[u64; CELLS_PER_FEATURE]]) {
        let features: [usize; N] = std::array::from_fn(|k| features[k] as usize);
        let cells = &mut cells[..N];
        assert!(features.iter().all(|feature| *feature < self.row_bytes), "the table has fewer features than the histogram");
        // The compiler does not inline the iterator of `read` into all of these kernels.
        for (position, row) in rows.iter().enumerate() {
            let bins = self.read_bins(rows, position, features[0]);
            for k in 0..N {
                let cell = &mut cells[k][usize::from(bins[features[k]])];
                *cell = cell.wrapping_add(row.pair);
            }
        }
    }
}

/// Converts the column-major bins of `rows` rows to rows of `row_bytes` bytes.
fn transpose(columns: &[u8], rows: usize, row_bytes: usize, out: &mut [u8]) {
    for (tile, first_row) in out.chunks_mut(TILE_ROWS * row_bytes).zip((0..).step_by(TILE_ROWS)) {
        for (feature, column) in columns.chunks_exact(rows).enumerate() {
            tile.chunks_exact_mut(row_bytes).zip(&column[first_row..]).for_each(|(row, bin)| row[feature] = *bin);
        }
    }
}
