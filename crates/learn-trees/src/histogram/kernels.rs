//! The inner loops that add binned rows to the packed cells of a [histogram](crate::histogram).

use sheaf_numeric::simd::{prefetch, prefetch_slice};

use super::cell_layout::CellLayout;
use super::layout::{HALF_LINE_WORDS, bin_swizzle};
use crate::{BINS_PER_WORD, CELLS_PER_FEATURE};

/// The prefetch distance, in rows.
const PREFETCH_DISTANCE: usize = 24;
/// The number of bin words per block of features. Their 32 KiB of cells fit in the L1 cache. With twice as many, each
/// cell update took twice as long on Zen 2.
const BLOCK_WORDS: usize = 2;
/// The number of rows that pass through consecutive feature blocks together, so that they stay in the L2 cache.
const CHUNK_ROWS: usize = 2_048;
/// The number of rows from which it pays to use [`add_all`] on scratch cells for another layout.
const MIN_SCRATCH_ROWS: usize = 512;
/// The maximum number of features that [`add_group`] updates in one pass over the rows.
const GROUP_FEATURES: usize = 6;
/// The number of rows whose bins [`add_group`] gathers before it adds them.
const TILE_ROWS: usize = 64;

/// The row indices 0, 1, 2, ..., for adding contiguous rows.
pub(crate) static SEQUENTIAL_ROWS: [u16; CHUNK_ROWS] = {
    let (mut out, mut i) = ([0; CHUNK_ROWS], 0);
    while i < CHUNK_ROWS {
        out[i] = i as u16;
        i += 1;
    }
    out
};

/// A view of row-major packed bins.
#[derive(Clone, Copy)]
pub(crate) struct RowMajorBins<'a> {
    pub words: &'a [u64],
    /// The number of words per row.
    pub stride: usize,
    /// The offset within a row of the histogram's first word.
    pub first_word: usize,
    /// Whether the bins are XORed with [`bin_swizzle`], as in a shard.
    pub is_swizzled: bool,
}

impl RowMajorBins<'_> {
    /// Returns the mask that restores the natural order of a feature's bins.
    fn swizzle(&self, feature: usize) -> u8 {
        if self.is_swizzled { bin_swizzle(self.first_word * BINS_PER_WORD + feature) } else { 0 }
    }
}

/// Adds rows to uniform cells that are indexed by the stored bins, in blocks of features whose cells fit in cache. The
/// cells must be padded to a multiple of eight features.
pub(crate) fn add_all(features: usize, bins: RowMajorBins<'_>, pairs: &[u64], rows: &[u16], cells: &mut [u64]) {
    let words = features.div_ceil(BINS_PER_WORD);
    // The outer loop takes as many features as have their bins in half a cache line of a row.
    for half_line_start in (0..words).step_by(HALF_LINE_WORDS) {
        for rows in rows.chunks(CHUNK_ROWS) {
            for first_word in (half_line_start..words.min(half_line_start + HALF_LINE_WORDS)).step_by(BLOCK_WORDS) {
                let word_count = BLOCK_WORDS.min(words - first_word);
                let last_word_features = (features - (first_word + word_count - 1) * BINS_PER_WORD).min(BINS_PER_WORD);
                let cells = &mut cells[first_word * WORD_CELLS..(first_word + word_count) * WORD_CELLS];
                FeatureBlock { bins: bins.words, stride: bins.stride, first_word: bins.first_word + first_word, pairs, rows }
                    .dispatch(word_count, last_word_features, cells);
            }
        }
    }
}

/// A block of one or two bin words (up to 16 features) over a chunk of rows.
#[derive(Clone, Copy)]
struct FeatureBlock<'a> {
    bins: &'a [u64],
    stride: usize,
    first_word: usize,
    pairs: &'a [u64],
    rows: &'a [u16],
}

/// The number of packed cells per cache line.
pub(crate) const CELLS_PER_LINE: usize = 8;
/// The number of cells for the eight features of one bin word.
const WORD_CELLS: usize = BINS_PER_WORD * CELLS_PER_FEATURE;

impl FeatureBlock<'_> {
    /// Calls the version of `add` whose loop bounds are these constants, so that its loops are unrolled.
    fn dispatch(self, word_count: usize, last_word_features: usize, cells: &mut [u64]) {
        macro_rules! add_with_word_count {
            ($words:literal) => {
                match last_word_features {
                    1 => self.add::<$words, 1>(cells),
                    2 => self.add::<$words, 2>(cells),
                    3 => self.add::<$words, 3>(cells),
                    4 => self.add::<$words, 4>(cells),
                    5 => self.add::<$words, 5>(cells),
                    6 => self.add::<$words, 6>(cells),
                    7 => self.add::<$words, 7>(cells),
                    _ => self.add::<$words, 8>(cells),
                }
            };
        }
        match word_count {
            1 => add_with_word_count!(1),
            _ => add_with_word_count!(2),
        }
    }

    /// Adds the rows for `WORDS` bin words, the last of which has `LAST` features.
    #[inline(never)]
    fn add<const WORDS: usize, const LAST: usize>(self, cells: &mut [u64]) {
        let Self { bins, stride, first_word, pairs, rows } = self;
        let (cells, _) = cells.as_chunks_mut::<WORD_CELLS>();
        let cells: &mut [[u64; WORD_CELLS]; WORDS] = cells.try_into().expect("the cells match the block's word count");
        let Some((&first_row, later_rows)) = rows.split_first() else { return };
        let bins = &bins[first_word..];
        let max_row = usize::from(rows.iter().copied().fold(0, u16::max));
        assert!(max_row < pairs.len() && max_row * stride + WORDS <= bins.len(), "a row is out of bounds");
        let locate = |row: u16| (pairs.as_ptr().wrapping_add(row.into()), bins.as_ptr().wrapping_add(usize::from(row) * stride));
        let load = |row: u16| {
            let (pair, words) = locate(row);
            // SAFETY: the assertion covers every element of `rows`.
            unsafe { (pair.read(), words.cast::<[u64; WORDS]>().read()) }
        };
        // Each row is loaded one iteration early, so that the loads do not wait behind the previous row's stores.
        let mut loaded = load(first_row);
        for (index, &row) in later_rows.iter().enumerate() {
            if let Some(&row_ahead) = later_rows.get(index + PREFETCH_DISTANCE) {
                let (pair, words) = locate(row_ahead);
                prefetch(words);
                prefetch(pair);
            }
            add_row::<WORDS, LAST>(cells, std::mem::replace(&mut loaded, load(row)));
        }
        add_row::<WORDS, LAST>(cells, loaded);
    }
}

/// Adds gradient pairs, each with a bin word, to the uniform cells of the word's first `FEATURES` features. There must be
/// cells for all eight.
#[inline(never)]
pub(crate) fn add_words<const FEATURES: usize>(rows: impl Iterator<Item = (u64, u64)>, cells: &mut [u64]) {
    let cells: &mut [u64; WORD_CELLS] = cells.try_into().expect("the cells match one word");
    let mut loaded = (0, 0);
    for row in rows {
        let (pair, word) = std::mem::replace(&mut loaded, row);
        add_word::<FEATURES>(cells, pair, word);
    }
    add_word::<FEATURES>(cells, loaded.0, loaded.1);
}

#[inline(always)]
fn add_row<const WORDS: usize, const LAST: usize>(cells: &mut [[u64; WORD_CELLS]; WORDS], (pair, words): (u64, [u64; WORDS])) {
    for (cells, word) in cells.iter_mut().zip(&words[..WORDS - 1]) {
        add_word::<BINS_PER_WORD>(cells, pair, *word);
    }
    add_word::<LAST>(&mut cells[WORDS - 1], pair, words[WORDS - 1]);
}

#[inline(always)]
fn add_word<const FEATURES: usize>(cells: &mut [u64; WORD_CELLS], pair: u64, mut word: u64) {
    for feature in 0..FEATURES {
        // x86 reads the two low bytes of these registers without a shift. Hiding the value keeps the compiler from
        // copying, shifting and masking the original word for every bin instead.
        #[cfg(target_arch = "x86_64")]
        if feature.is_multiple_of(2) {
            // SAFETY: there are no instructions.
            unsafe { std::arch::asm!("/* {0} */", inout(reg_abcd) word, options(pure, nomem, nostack, preserves_flags)) };
        }
        let cell = &mut cells[feature * CELLS_PER_FEATURE + usize::from(word as u8)];
        *cell = cell.wrapping_add(pair);
        word >>= 8;
    }
}

/// Adds rows to cells of any layout, in natural bin order.
pub(crate) fn add_to_layout(layout: &CellLayout, bins: RowMajorBins<'_>, pairs: &[u64], rows: &[u16], cells: &mut [u64]) {
    let mut features = Vec::with_capacity(layout.features());
    features.extend(layout.present_features());
    if rows.len() >= MIN_SCRATCH_ROWS && 2 * features.len() > layout.features() {
        return add_through_scratch(layout, bins, pairs, rows, cells);
    }
    if rows.len() * features.len() * CELLS_PER_LINE > cells.len() {
        prefetch_slice(cells);
    }
    for rows in rows.chunks(CHUNK_ROWS) {
        for group in features.chunks(GROUP_FEATURES) {
            let kernels = [add_group::<1>, add_group::<2>, add_group::<3>, add_group::<4>, add_group::<5>, add_group::<6>];
            kernels[group.len() - 1](layout, group, bins, pairs, rows, cells);
        }
    }
}

/// Adds rows to uniform scratch cells, a few features at a time, and moves the sums to `cells`.
fn add_through_scratch(layout: &CellLayout, bins: RowMajorBins<'_>, pairs: &[u64], rows: &[u16], cells: &mut [u64]) {
    let block_features = (HALF_LINE_WORDS * BINS_PER_WORD).min(layout.features().next_multiple_of(BINS_PER_WORD));
    let mut scratch = vec![[0; CELLS_PER_FEATURE]; block_features];
    for first in (0..layout.features()).step_by(block_features) {
        let block = first..layout.features().min(first + block_features);
        let block_bins = RowMajorBins { first_word: bins.first_word + first / BINS_PER_WORD, ..bins };
        add_all(block.len(), block_bins, pairs, rows, scratch.as_flattened_mut());
        for (feature, sums) in block.zip(&mut scratch) {
            let (cells, swizzle) = (&mut cells[layout.cells(feature)], bins.swizzle(feature));
            if cells.is_empty() {
                sums.fill(0);
            }
            for (bin, cell) in cells.iter_mut().enumerate() {
                *cell = cell.wrapping_add(std::mem::take(&mut sums[usize::from(bin as u8 ^ swizzle)]));
            }
        }
    }
}

/// Adds rows to the cells of `N` arbitrary features.
#[inline(never)]
fn add_group<const N: usize>(
    layout: &CellLayout,
    features: &[usize],
    bins: RowMajorBins<'_>,
    pairs: &[u64],
    rows: &[u16],
    cells: &mut [u64],
) {
    // SAFETY: the bytes of initialized words are initialized, and need no alignment.
    let bytes = unsafe { std::slice::from_raw_parts(bins.words.as_ptr().cast::<u8>(), size_of_val(bins.words)) };
    let (row_bytes, byte_order) = (bins.stride * BINS_PER_WORD, if cfg!(target_endian = "big") { 7 } else { 0 });
    let positions: [usize; N] = std::array::from_fn(|k| (bins.first_word * BINS_PER_WORD + features[k]) ^ byte_order);
    let offsets: [usize; N] = std::array::from_fn(|k| layout.offset(features[k]));
    let swizzle = (0..N).fold(0, |word, k| word | u64::from(bins.swizzle(features[k])) << (8 * k));
    assert!(positions.iter().all(|position| *position < row_bytes), "the rows have fewer features than the histogram");
    let mut tile = [[(0, 0); 2]; TILE_ROWS / 2];
    let prefetch_rows = |rows: &[u16]| {
        for row in rows.iter().map(|row| usize::from(*row)) {
            prefetch(bytes.as_ptr().wrapping_add(row * row_bytes + positions[0]));
            prefetch(pairs.as_ptr().wrapping_add(row));
        }
    };
    let (first_tile, later_rows) = rows.split_at(rows.len().min(TILE_ROWS));
    prefetch_rows(first_tile);
    let mut later_rows = later_rows.as_chunks::<2>().0.iter();
    for rows in rows.chunks(TILE_ROWS) {
        // Gather the bins first. These loads are independent, so their cache misses overlap.
        for (&row, out) in rows.iter().zip(tile.as_flattened_mut()) {
            let row_bins = &bytes[usize::from(row) * row_bytes..][..row_bytes];
            *out = (pairs[usize::from(row)], (0..N).fold(swizzle, |word, k| word ^ u64::from(row_bins[positions[k]]) << (8 * k)));
        }
        // Rows are added two at a time. An odd row's partner adds zero to the first bins.
        if rows.len() % 2 == 1 {
            tile[rows.len() / 2][1] = (0, 0);
        }
        for &two_rows in &tile[..rows.len().div_ceil(2)] {
            if let Some(rows) = later_rows.next() {
                prefetch_rows(rows);
            }
            for (pair, word) in two_rows {
                for (k, offset) in offsets.iter().enumerate() {
                    let cell = &mut cells[offset + usize::from((word >> (8 * k)) as u8)];
                    *cell = cell.wrapping_add(pair);
                }
            }
        }
    }
}
