//! Feature bundling for columns that mostly have one value, such as one-hot indicators.
//!
//! Each row lists only the features whose bin differs from the feature's most frequent one, the *default bin*. The sums
//! of a default bin are the node's total minus those of the other bins. This saves as much work as LightGBM's exclusive
//! feature bundling (EFB), but is exact even if the features are not exclusive. Every shard can therefore choose its own
//! default bins without affecting the model.

use std::ops::Range;
use std::sync::Arc;

use sheaf_errors::LearnError;
use sheaf_learn_core::spill::{SectionReader, StateSection};
use sheaf_numeric::simd::prefetch;

use super::cell_layout::CellLayout;
use crate::CELLS_PER_FEATURE;
use crate::loss::gradient_pair::MAX_PACKED_ROWS;

/// The number of rows from which the default bins and the density are estimated.
const SAMPLE_ROWS: usize = 256;
/// The cost of a slot and the fixed cost of a row, in cell updates of the dense kernel.
const SLOT_COST: usize = 2;
const ROW_COST: usize = 6;
/// The number of slots that are moved to the histogram at the cost of one cell update.
const SLOTS_PER_UPDATE: usize = 2;
/// The number of rows that are prefetched together before they are added.
const GATHERED_ROWS: usize = 32;
/// The number of 16-bit slots in a word. Rows are padded to whole words with the slots below this, which are ignored.
const SLOTS_PER_WORD: usize = 4;
/// The mean number of rows per slot from which summing slot by slot is faster than row by row.
const MIN_ROWS_PER_SLOT: usize = 32;

/// The bins of a shard that differ from the default bins, in compressed sparse row form.
#[derive(Debug)]
pub(crate) struct BundledBins {
    table: Arc<SlotTable>,
    /// The first word of each row, followed by the number of words.
    row_starts: Vec<u32>,
    words: Vec<[u16; SLOTS_PER_WORD]>,
    /// The same entries by slot.
    slot_rows: SlotRows,
}

/// The default bins and the slots of a shard. A *slot* numbers a bin among the bins of all features. Shards with similar
/// rows have equal tables.
#[derive(Debug, PartialEq, Eq)]
struct SlotTable {
    default_bins: Vec<u8>,
    /// The first slot of each feature, followed by the number of slots.
    first_slots: Vec<u16>,
}

impl SlotTable {
    fn slots(&self, feature: usize) -> Range<usize> {
        usize::from(self.first_slots[feature])..usize::from(self.first_slots[feature + 1])
    }
}

/// The rows of each slot, in compressed sparse column form.
#[derive(Debug)]
struct SlotRows {
    /// The first position of each slot, followed by the number of entries.
    starts: Vec<u64>,
    rows: Vec<u16>,
}

impl SlotRows {
    fn get(&self, slot: usize) -> &[u16] {
        &self.rows[self.starts[slot] as usize..self.starts[slot + 1] as usize]
    }

    /// Appends the slots of a feature.
    fn append_feature(&mut self, column: &[u8], default_bin: u8) {
        let start = self.rows.len();
        append_other_rows(column, default_bin, &mut self.rows);
        let rows = &mut self.rows[start..];
        let bin_of = |row: &u16| usize::from(column[usize::from(*row)]);
        let highest_bin = rows.iter().map(bin_of).fold(usize::from(default_bin).max(1), usize::max);
        // Rounding up gives most shards the same slots, even if some lack a feature's last bins.
        let mut positions = vec![0; (highest_bin + 1).next_power_of_two()];
        if highest_bin == 1 {
            positions[usize::from(1 - default_bin)..].fill(rows.len());
        } else {
            // A counting sort, after which each position is the end of its bin.
            let unsorted = rows.to_vec();
            unsorted.iter().for_each(|row| positions[bin_of(row)] += 1);
            positions.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
            for row in &unsorted {
                rows[positions[bin_of(row)]] = *row;
                positions[bin_of(row)] += 1;
            }
        }
        self.starts.extend(positions.into_iter().map(|end| (start + end) as u64));
    }

    /// Returns the first word of each row and the words, with a counting sort.
    fn transpose(&self, rows: usize) -> (Vec<u32>, Vec<[u16; SLOTS_PER_WORD]>) {
        // A row's element holds first its count, and then its next free position.
        let mut positions = vec![0usize; rows];
        self.rows.iter().for_each(|row| positions[usize::from(*row)] += 1);
        let mut word_count = 0;
        let row_ends = positions.iter_mut().map(|position| {
            word_count += std::mem::replace(position, word_count * SLOTS_PER_WORD).div_ceil(SLOTS_PER_WORD);
            word_count as u32
        });
        let row_starts = std::iter::once(0).chain(row_ends).collect();
        let mut words = vec![[0, 1, 2, 3]; word_count];
        for slot in 0..self.starts.len() - 1 {
            for row in self.get(slot).iter().map(|row| usize::from(*row)) {
                words.as_flattened_mut()[positions[row]] = slot as u16;
                positions[row] += 1;
            }
        }
        (row_starts, words)
    }

    fn expand(&self, table: &SlotTable, features: Range<usize>, rows: usize) -> Vec<u8> {
        let mut columns = Vec::with_capacity(features.len() * rows);
        for feature in features {
            let start = columns.len();
            columns.resize(start + rows, table.default_bins[feature]);
            let column = &mut columns[start..];
            for (bin, slot) in table.slots(feature).enumerate() {
                self.get(slot).iter().for_each(|row| column[usize::from(*row)] = bin as u8);
            }
        }
        columns
    }
}

/// The packed sums of a node by slot. They can cover several shards, which then share the cost of [`Self::add_to_cells`].
#[derive(Debug, Clone)]
pub(crate) struct SlotSums {
    table: Arc<SlotTable>,
    sums: Vec<u64>,
    total: u64,
    rows: usize,
}

impl SlotSums {
    pub fn new(bundle: &BundledBins) -> Self {
        Self { table: Arc::clone(&bundle.table), sums: vec![0; bundle.slot_count()], total: 0, rows: 0 }
    }

    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns whether the bundle has the same slots, and this many more rows cannot overflow the sums.
    pub fn accepts(&self, bundle: &BundledBins, rows: usize) -> bool {
        self.rows + rows <= MAX_PACKED_ROWS && self.table == bundle.table
    }

    /// Adds rows for which [`Self::accepts`] holds.
    pub fn add(&mut self, bundle: &BundledBins, pairs: &[u64], rows: &[u16]) {
        let has_long_slots = bundle.words.len() * SLOTS_PER_WORD >= MIN_ROWS_PER_SLOT * bundle.slot_count();
        let total = match has_long_slots && 3 * rows.len() > 2 * bundle.rows() {
            true => bundle.sum_by_slot(pairs, rows, &mut self.sums),
            false => bundle.sum_by_row(pairs, rows, &mut self.sums),
        };
        self.total = self.total.wrapping_add(total);
        self.rows += rows.len();
    }

    /// Adds the sums to packed cells in natural bin order. The layout's features start at `first_feature`.
    pub fn add_to_cells(self, first_feature: usize, layout: &CellLayout, cells: &mut [u64]) {
        for feature in layout.present_features() {
            let (cells, index, mut remainder) = (&mut cells[layout.cells(feature)], first_feature + feature, self.total);
            for (cell, sum) in cells.iter_mut().zip(&self.sums[self.table.slots(index)]) {
                (*cell, remainder) = (cell.wrapping_add(*sum), remainder.wrapping_sub(*sum));
            }
            let default_cell = &mut cells[usize::from(self.table.default_bins[index])];
            *default_cell = default_cell.wrapping_add(remainder);
        }
    }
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
        let mut slot_rows = SlotRows { starts: vec![0; SLOTS_PER_WORD + 1], rows: Vec::new() };
        for (column, default_bin) in columns.chunks(rows).zip(&default_bins) {
            slot_rows.append_feature(column, *default_bin);
            first_slots.push(u16::try_from(slot_rows.starts.len() - 1).ok()?);
        }
        slot_rows.rows.shrink_to_fit();
        let (row_starts, words) = slot_rows.transpose(rows);
        Some(Self { table: Arc::new(SlotTable { default_bins, first_slots }), row_starts, words, slot_rows })
    }

    /// Returns the sections from which [`Self::load_columns`] restores the bins.
    pub fn save(&self) -> Vec<StateSection<'_>> {
        vec![
            StateSection::constant(&self.table.default_bins),
            StateSection::constant(&self.table.first_slots),
            StateSection::constant(&self.slot_rows.starts),
            StateSection::constant(&self.slot_rows.rows),
        ]
    }

    /// Returns the column-major bins of a saved bundle.
    pub fn load_columns(rows: usize, sections: &mut SectionReader<'_>) -> Result<Vec<u8>, LearnError> {
        let table = SlotTable { default_bins: sections.array()?, first_slots: sections.array()? };
        Ok(SlotRows { starts: sections.array()?, rows: sections.array()? }.expand(&table, 0..table.default_bins.len(), rows))
    }

    /// Returns the column-major bins of some features.
    pub fn expand(&self, features: Range<usize>) -> Vec<u8> {
        self.slot_rows.expand(&self.table, features, self.rows())
    }

    /// Returns the number of rows in which a feature is not in its default bin.
    pub fn count_entries(&self, feature: usize) -> usize {
        let slots = self.table.slots(feature);
        (self.slot_rows.starts[slots.end] - self.slot_rows.starts[slots.start]) as usize
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        let by_row = size_of_val(self.row_starts.as_slice()) + size_of_val(self.words.as_slice());
        let by_slot = size_of_val(self.slot_rows.starts.as_slice()) + size_of_val(self.slot_rows.rows.as_slice());
        3 * self.table.first_slots.len() + by_row + by_slot
    }

    pub fn default_bins(&self) -> &[u8] {
        &self.table.default_bins
    }

    /// Starts to load the entries of some rows, so that their cache misses overlap.
    pub fn prefetch_rows(&self, rows: &[u16]) {
        rows.iter().for_each(|row| prefetch(self.words.as_ptr().wrapping_add(self.row_starts[usize::from(*row)] as usize)));
    }

    /// Returns the features of a row that are not in their default bins, with their bins.
    pub fn other_bins(&self, row: usize) -> impl Iterator<Item = (usize, u8)> {
        let first_slots = &self.table.first_slots;
        self.row_slots(row).map(move |slot| {
            let feature = first_slots.partition_point(|first_slot| *first_slot <= slot) - 1;
            (feature, (slot - first_slots[feature]) as u8)
        })
    }

    /// Returns the slots of a row, without the padding.
    fn row_slots(&self, row: usize) -> impl Iterator<Item = u16> {
        let words = &self.words[self.row_starts[row] as usize..self.row_starts[row + 1] as usize];
        words.as_flattened().iter().copied().filter(|slot| usize::from(*slot) >= SLOTS_PER_WORD)
    }

    fn rows(&self) -> usize {
        self.row_starts.len() - 1
    }

    pub fn slot_count(&self) -> usize {
        usize::from(self.table.first_slots[self.table.default_bins.len()])
    }

    /// Returns whether [`SlotSums`] are faster for this many rows than updating every feature.
    pub fn is_faster(&self, layout: &CellLayout, rows: usize) -> bool {
        let row_cost = SLOT_COST * SLOTS_PER_WORD * self.words.len() / self.row_starts.len() + ROW_COST;
        let cost = rows * row_cost + self.slot_count() / SLOTS_PER_UPDATE;
        cost < rows * layout.present_count()
    }

    /// Like [`Self::sum_by_row`], but visits all rows of the shard. It keeps each sum in a register, so an entry takes
    /// less than half the time.
    #[inline(never)]
    fn sum_by_slot(&self, pairs: &[u64], rows: &[u16], sums: &mut [u64]) -> u64 {
        let difference = rows.iter().zip(&rows[1..]).fold(rows[0], |bits, (row, next)| bits | (next.wrapping_sub(*row) ^ 1));
        let mut node_pairs: Vec<u64> = Vec::new();
        let pairs = if difference == 0 && rows.len() == self.rows() {
            &pairs[..self.rows()]
        } else {
            node_pairs.resize(self.rows(), 0);
            rows.iter().map(|row| usize::from(*row)).for_each(|row| node_pairs[row] = node_pairs[row].wrapping_add(pairs[row]));
            &node_pairs[..]
        };
        let total = pairs.iter().copied().fold(0, u64::wrapping_add);
        // SAFETY: `append_feature` lists only rows of the shard, and `pairs` has an element for each of those.
        let pair = |row: u16| unsafe { *pairs.get_unchecked(usize::from(row)) };
        // Loads limit the speed, so each fetches two indices.
        let sum_two = |rows: &[u16; 2]| {
            // SAFETY: the array has four bytes.
            let both = unsafe { rows.as_ptr().cast::<u32>().read_unaligned() };
            pair(both as u16).wrapping_add(pair((both >> 16) as u16))
        };
        for (slot, sum) in sums.iter_mut().enumerate() {
            let (groups, rest) = self.slot_rows.get(slot).as_chunks();
            *sum = groups.iter().map(sum_two).chain(rest.iter().copied().map(pair)).fold(*sum, u64::wrapping_add);
        }
        total
    }

    /// Adds the gradient pair of each row to the sums of its slots, and returns the total of the rows.
    #[inline(never)]
    fn sum_by_row(&self, pairs: &[u64], rows: &[u16], sums: &mut [u64]) -> u64 {
        assert_eq!(sums.len(), self.slot_count(), "expected one sum per slot");
        let (mut total, mut tile) = (0u64, [(0, &self.words[..0]); GATHERED_ROWS]);
        let prefetch_row = |row: &u16| {
            prefetch(pairs.as_ptr().wrapping_add(usize::from(*row)));
            prefetch(self.row_starts.as_ptr().wrapping_add(usize::from(*row)));
        };
        let mut later_rows = rows.iter();
        later_rows.by_ref().take(GATHERED_ROWS).for_each(prefetch_row);
        for rows in rows.chunks(GATHERED_ROWS) {
            // Locate the rows first. These loads are independent, so their cache misses overlap.
            for (row, out) in rows.iter().map(|row| usize::from(*row)).zip(&mut tile) {
                *out = (pairs[row], &self.words[self.row_starts[row] as usize..self.row_starts[row + 1] as usize]);
                prefetch(out.1.as_ptr());
                prefetch(out.1.as_ptr_range().end.wrapping_sub(1));
            }
            for &(pair, words) in &tile[..rows.len()] {
                later_rows.next().inspect(|row| prefetch_row(row));
                total = total.wrapping_add(pair);
                for word in words {
                    for slot in word.map(usize::from) {
                        // SAFETY: `new` gives each feature slots up to its highest bin, so all are below their count.
                        let sum = unsafe { sums.get_unchecked_mut(slot) };
                        *sum = sum.wrapping_add(pair);
                    }
                }
            }
        }
        total
    }
}

/// Returns the most frequent bin among [`SAMPLE_ROWS`] evenly spaced rows, and its count. Bin 0 is preferred if it
/// comes close, so that shards agree on columns without a dominant bin.
fn estimate_default_bin(column: &[u8]) -> (u8, usize) {
    let mut counts = [0u16; CELLS_PER_FEATURE];
    (0..SAMPLE_ROWS).for_each(|index| counts[usize::from(column[index * column.len() / SAMPLE_ROWS])] += 1);
    let count = counts.into_iter().max().unwrap_or_default();
    let count = if usize::from(count - counts[0]) > SAMPLE_ROWS / 4 { count } else { counts[0] };
    (counts.iter().position(|other| *other == count).unwrap_or_default() as u8, usize::from(count))
}

/// Appends the rows whose bin is not `default_bin`.
fn append_other_rows(column: &[u8], default_bin: u8, out: &mut Vec<u16>) {
    let (blocks, rest) = column.as_chunks::<64>();
    for (first_row, block) in (0u32..).step_by(64).zip(blocks) {
        let mut others = !block.as_chunks().0.iter().rfold(0, |bits, bins| bits << 16 | u64::from(mark_equal(bins, default_bin)));
        while others != 0 {
            out.push((first_row + others.trailing_zeros()) as u16);
            others &= others - 1;
        }
    }
    out.extend((blocks.len() * 64..).zip(rest).filter(|(_, bin)| **bin != default_bin).map(|(row, _)| row as u16));
}

/// Returns one bit for each of `bins`, which is set if it equals `bin`.
#[inline(always)]
fn mark_equal(bins: &[u8; 16], bin: u8) -> u16 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: there are 16 bytes, and SSE2 is part of x86-64.
    unsafe {
        use std::arch::x86_64::*;
        _mm_movemask_epi8(_mm_cmpeq_epi8(_mm_loadu_si128(bins.as_ptr().cast()), _mm_set1_epi8(bin as i8))) as u16
    }
    #[cfg(not(target_arch = "x86_64"))]
    (0..16).fold(0, |bits, position| bits | u16::from(bins[position] == bin) << position)
}
