//! Feature bundling for columns that mostly have one value, such as one-hot indicators.
//!
//! Each row lists only the features whose bin differs from the feature's most frequent one, the *default bin*. The sums
//! of a default bin are the node's total minus those of the other bins. This saves as much work as LightGBM's exclusive
//! feature bundling (EFB), but is exact even if the features are not exclusive. Every shard can therefore choose its own
//! default bins without affecting the model.

use sheaf_numeric::simd::prefetch;

use super::CELLS_PER_FEATURE;
use super::cell_layout::CellLayout;

/// The number of rows from which the default bins and the density are estimated.
const SAMPLE_ROWS: usize = 256;
/// The cost of a slot and the fixed cost of a row, in cell updates of the dense kernel.
const SLOT_COST: usize = 2;
const ROW_COST: usize = 6;
/// The number of slots that are moved to the histogram at the cost of one cell update.
const SLOTS_PER_UPDATE: usize = 2;
/// The number of rows whose entries are collected together, so that they stay in the CPU cache.
const TILE_ROWS: usize = 1_024;
/// The number of rows that are prefetched together before they are added.
const GATHERED_ROWS: usize = 64;
/// The number of 16-bit slots in a word. Rows are padded to whole words with the slots below this, which are ignored.
const SLOTS_PER_WORD: usize = 4;

/// The bins of a shard that differ from the default bins, in compressed sparse row form. A *slot* numbers a bin among
/// the bins of all features.
#[derive(Debug)]
pub(super) struct BundledBins {
    default_bins: Vec<u8>,
    /// The first slot of each feature, followed by the number of slots.
    first_slots: Vec<u16>,
    /// The first word of each row, followed by the number of words.
    row_starts: Vec<u32>,
    words: Vec<[u16; SLOTS_PER_WORD]>,
}

impl BundledBins {
    /// Bundles column-major bins, or returns `None` if they are too dense to benefit or have too many slots.
    pub fn new(rows: usize, columns: &[u8]) -> Option<Self> {
        let features = columns.len().checked_div(rows)?;
        if u32::try_from(columns.len()).is_err() {
            return None;
        }
        let (default_bins, default_counts): (Vec<u8>, Vec<usize>) = columns.chunks(rows).map(estimate_default_bin).unzip();
        let sampled_entries = features * SAMPLE_ROWS - default_counts.iter().sum::<usize>();
        if SLOT_COST * sampled_entries / SAMPLE_ROWS + ROW_COST >= features {
            return None;
        }
        let mut first_slots = vec![SLOTS_PER_WORD as u16];
        for (feature, column) in columns.chunks(rows).enumerate() {
            first_slots.push(first_slots[feature].checked_add(u16::from(column.iter().copied().fold(0, u8::max)) + 1)?);
        }
        let mut bundle = Self { default_bins, first_slots, row_starts: vec![0], words: Vec::new() };
        let mut entries = Vec::new();
        for first_row in (0..rows).step_by(TILE_ROWS) {
            let tile = first_row..rows.min(first_row + TILE_ROWS);
            entries.clear();
            for ((column, default_bin), first_slot) in columns.chunks(rows).zip(&bundle.default_bins).zip(&bundle.first_slots) {
                let push = |row, bin| entries.push((row as u16, first_slot + u16::from(bin)));
                for_each_other_bin(&column[tile.clone()], *default_bin, push);
            }
            bundle.append_rows(tile.len(), &entries);
        }
        bundle.words.shrink_to_fit();
        bundle.row_starts.shrink_to_fit();
        Some(bundle)
    }

    /// Appends `rows` rows from their (row, slot) pairs, with a counting sort.
    fn append_rows(&mut self, rows: usize, entries: &[(u16, u16)]) {
        // A row's element holds first its count, and then its next free position.
        let (mut positions, mut words) = (vec![0usize; rows], 0);
        entries.iter().for_each(|(row, _)| positions[usize::from(*row)] += 1);
        for position in &mut positions {
            words += std::mem::replace(position, words * SLOTS_PER_WORD).div_ceil(SLOTS_PER_WORD);
            self.row_starts.push((self.words.len() + words) as u32);
        }
        let mut slots = vec![[0, 1, 2, 3]; words];
        for &(row, slot) in entries {
            slots.as_flattened_mut()[positions[usize::from(row)]] = slot;
            positions[usize::from(row)] += 1;
        }
        self.words.extend(slots);
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        3 * self.first_slots.len() + size_of_val(self.row_starts.as_slice()) + size_of_val(self.words.as_slice())
    }

    pub fn default_bins(&self) -> &[u8] {
        &self.default_bins
    }

    /// Returns the features of a row that are not in their default bins, with their bins.
    pub fn other_bins(&self, row: usize) -> impl Iterator<Item = (usize, u8)> {
        let words = &self.words[self.row_starts[row] as usize..self.row_starts[row + 1] as usize];
        words.as_flattened().iter().filter_map(|&slot| {
            // Padding lies before the first feature.
            let feature = self.first_slots.partition_point(|first_slot| *first_slot <= slot).checked_sub(1)?;
            Some((feature, (slot - self.first_slots[feature]) as u8))
        })
    }

    fn slot_count(&self) -> usize {
        usize::from(self.first_slots[self.default_bins.len()])
    }

    /// Returns whether [`Self::add`] is faster for this many rows than updating every feature.
    pub fn is_faster(&self, layout: &CellLayout, rows: usize) -> bool {
        let row_cost = SLOT_COST * SLOTS_PER_WORD * self.words.len() / self.row_starts.len() + ROW_COST;
        let cost = rows * row_cost + self.slot_count() / SLOTS_PER_UPDATE;
        rows > 0 && layout.present_features().nth(cost / rows).is_some()
    }

    /// Adds rows to packed cells in natural bin order. The layout's features start at `first_feature`.
    pub fn add(&self, first_feature: usize, layout: &CellLayout, pairs: &[u64], rows: &[u16], cells: &mut [u64]) {
        let mut sums = vec![0; self.slot_count()];
        let total = self.sum_slots(pairs, rows, &mut sums);
        for feature in layout.present_features() {
            let (cells, index, mut remainder) = (&mut cells[layout.cells(feature)], first_feature + feature, total);
            for (cell, sum) in cells.iter_mut().zip(&sums[self.first_slots[index].into()..self.first_slots[index + 1].into()]) {
                (*cell, remainder) = (cell.wrapping_add(*sum), remainder.wrapping_sub(*sum));
            }
            let default_cell = &mut cells[usize::from(self.default_bins[index])];
            *default_cell = default_cell.wrapping_add(remainder);
        }
    }

    /// Adds the gradient pair of each row to the sums of its slots, and returns the total of the rows.
    #[inline(never)]
    fn sum_slots(&self, pairs: &[u64], rows: &[u16], sums: &mut [u64]) -> u64 {
        assert_eq!(sums.len(), self.slot_count(), "expected one sum per slot");
        let (mut total, mut tile) = (0u64, [(0, &self.words[..0]); GATHERED_ROWS]);
        for rows in rows.chunks(GATHERED_ROWS) {
            // Locate the rows first. These loads are independent, so their cache misses overlap.
            for (row, out) in rows.iter().map(|row| usize::from(*row)).zip(&mut tile) {
                *out = (pairs[row], &self.words[self.row_starts[row] as usize..self.row_starts[row + 1] as usize]);
                prefetch(out.1.as_ptr());
                prefetch(out.1.as_ptr_range().end.wrapping_sub(1));
            }
            for &(pair, words) in &tile[..rows.len()] {
                total = total.wrapping_add(pair);
                for word in words {
                    for slot in word {
                        // SAFETY: `new` gives each feature slots up to its highest bin, so all are below their count.
                        let sum = unsafe { sums.get_unchecked_mut(usize::from(*slot)) };
                        *sum = sum.wrapping_add(pair);
                    }
                }
            }
        }
        total
    }
}

/// Returns the most frequent bin among [`SAMPLE_ROWS`] evenly spaced rows, and its count.
fn estimate_default_bin(column: &[u8]) -> (u8, usize) {
    let mut counts = [0u16; CELLS_PER_FEATURE];
    (0..SAMPLE_ROWS).for_each(|index| counts[usize::from(column[index * column.len() / SAMPLE_ROWS])] += 1);
    let count = counts.into_iter().max().unwrap_or_default();
    (counts.iter().position(|other| *other == count).unwrap_or_default() as u8, usize::from(count))
}

/// Calls `visit` with the row and bin of every value other than `default_bin`, testing eight rows at a time.
#[inline(always)]
fn for_each_other_bin(column: &[u8], default_bin: u8, mut visit: impl FnMut(usize, u8)) {
    let (words, rest) = column.as_chunks::<8>();
    for (index, bins) in words.iter().enumerate() {
        let mut difference = u64::from_le_bytes(*bins) ^ u64::from_le_bytes([default_bin; 8]);
        while difference != 0 {
            let byte = difference.trailing_zeros() as usize / 8;
            visit(index * 8 + byte, bins[byte]);
            difference &= !(0xff << (8 * byte));
        }
    }
    (words.len() * 8..).zip(rest).filter(|(_, bin)| **bin != default_bin).for_each(|(row, bin)| visit(row, *bin));
}
