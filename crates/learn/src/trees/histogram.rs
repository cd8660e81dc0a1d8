//! Gradient histograms: for each feature and bin, the integer sums of the quantized gradients and Hessians of a node.
//!
//! A *cell* holds the two sums of one bin of one feature. A *word* is a `u64`, which holds either one packed gradient
//! pair, or the one-byte bins of eight features of a row (a *bin word*).
//!
//! A row's gradient pair is packed as (gradient << 32) + Hessian, so updating a cell takes one load, one addition and
//! one store. Both magnitudes are at most [`MAX_QUANTIZED`], so neither half can overflow within [`MAX_PACKED_ROWS`]
//! rows. Beyond that, cells are flushed to pairs of `i64`. Integer sums commute, so the result does not depend on
//! order, grouping or instruction set.

use std::ops::Range;

use super::layout::{BINS_PER_WORD, BinnedShard, HALF_LINE_WORDS, bin_swizzle};
use super::node_sums::NodeSums;
use super::small_node_rows::SmallNodeRows;
use super::{CELLS_PER_FEATURE, MAX_SHARD_ROWS};
use crate::kernels::simd::prefetch;

/// The largest magnitude of a quantized gradient or Hessian.
pub const MAX_QUANTIZED: i32 = 32_766;
/// The number of rows that a packed cell can hold without overflow: 65,536 · 32,766 < 2³¹.
pub const MAX_PACKED_ROWS: usize = MAX_SHARD_ROWS;
/// The prefetch distance, in rows.
const PREFETCH_DISTANCE: usize = 24;
/// The number of bin words per block of features. Their 32 KiB of cells fit in the L1 cache. With twice as many, each
/// cell update took twice as long on Zen 2.
const BLOCK_WORDS: usize = 2;
/// The number of rows that pass through consecutive feature blocks together, so that they stay in the L2 cache.
const CHUNK_ROWS: usize = 2_048;
/// A node with at least this many rows in a shard is added directly. Fewer rows are queued until it is worth loading
/// the node's cells into cache.
const MIN_DIRECT_ROWS: usize = 1_024;
/// The capacity of the queue, in rows.
const QUEUE_CAPACITY: usize = 1_536;
/// The maximum row width, in words, for which rows are queued.
const MAX_QUEUED_WORDS: usize = 8;
/// The row indices 0, 1, 2, ..., for adding contiguous rows.
static SEQUENTIAL_ROWS: [u16; QUEUE_CAPACITY] = {
    let mut out = [0; QUEUE_CAPACITY];
    let mut i = 0;
    while i < QUEUE_CAPACITY {
        out[i] = i as u16;
        i += 1;
    }
    out
};

/// Packs a quantized gradient and Hessian into one word.
#[inline(always)]
pub fn pack(gradient: i32, hessian: i32) -> u64 {
    ((i64::from(gradient) << 32) + i64::from(hessian)) as u64
}

/// Packs the sums of at most [`MAX_PACKED_ROWS`] rows into one word.
#[inline(always)]
pub fn pack_sums(sums: GradientPair) -> u64 {
    ((sums[0] << 32) + sums[1]) as u64
}

/// Returns the gradient and Hessian sums in a packed cell.
#[inline(always)]
pub fn unpack(cell: u64) -> [i64; 2] {
    [i64::from((cell >> 32) as i32), i64::from(cell as u32)]
}

/// The sums of quantized gradients and Hessians, in that order.
pub type GradientPair = [i64; 2];

/// The features for which a histogram is built.
#[derive(Debug, Clone, PartialEq)]
pub enum HistogramFeatures {
    /// All features.
    All,
    /// The listed features, in ascending order. The cells of all others stay 0.
    Selected(Vec<u32>),
}

/// An accumulator for the gradient histogram of one node over a range of features.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    /// The index of the first feature. It is a multiple of eight.
    first_feature: usize,
    features: usize,
    rows: u64,
    /// The packed sums of the rows that were added since the last flush.
    packed: Vec<u64>,
    /// Whether `packed` is indexed by swizzled bins, as they are stored in the rows. Swizzling XORs a bin with a
    /// per-feature mask to avoid cache conflicts; see [`bin_swizzle`].
    is_swizzled: bool,
    /// The number of rows in `packed`.
    packed_rows: usize,
    /// The flushed sums. Empty until the first flush.
    wide_cells: Vec<GradientPair>,
    queue: RowQueue,
    /// All rows, while the node is small. The other buffers are empty in that case.
    small_rows: SmallNodeRows,
    /// The features of [`HistogramFeatures::Selected`]. Rows from `small_rows` are added to the cells of all features,
    /// so the others are cleared at the end. Otherwise the encoded histogram would depend on the order in which shards
    /// were added.
    selected_features: Option<Vec<u32>>,
}

/// The bins and gradient pairs of rows that are waiting to be added.
#[derive(Debug, Clone, Default)]
struct RowQueue {
    /// The number of bin words per row.
    stride: usize,
    bin_words: Vec<u64>,
    /// The packed gradient pair of each row.
    pairs: Vec<u64>,
}

impl RowQueue {
    /// Copies the bins of some rows, `STRIDE` words each.
    fn copy<const STRIDE: usize>(&mut self, words: &[u64], rows: &[u16]) {
        let (words, _) = words.as_chunks::<STRIDE>();
        rows.iter().for_each(|&row| prefetch(words.as_ptr().wrapping_add(usize::from(row))));
        self.bin_words.reserve(QUEUE_CAPACITY * STRIDE - self.bin_words.len());
        self.bin_words.extend(rows.iter().flat_map(|&row| words[usize::from(row)]));
    }
}

impl Histogram {
    /// Creates an empty histogram.
    pub fn new(features: usize) -> Self {
        Self { features, small_rows: SmallNodeRows::new(features), ..Self::default() }
    }

    /// Creates an empty histogram for a range of features.
    ///
    /// # Panics
    /// Panics unless the range starts at a multiple of eight.
    pub fn for_range(range: Range<usize>) -> Self {
        assert!(range.start.is_multiple_of(BINS_PER_WORD), "the feature range must start at a word boundary");
        Self { first_feature: range.start, ..Self::new(range.len()) }
    }

    /// Creates a histogram from existing sums.
    pub fn from_sums(features: usize, rows: u64, sums: NodeSums) -> Self {
        let empty = Self { rows, ..Self::new(features) };
        match sums {
            NodeSums::Packed(packed) => Self { packed, packed_rows: rows as usize, ..empty },
            NodeSums::Wide(wide) => Self { wide_cells: wide, ..empty },
            NodeSums::Rows(small_rows) => Self { small_rows, ..empty },
        }
    }

    /// Returns the maximum size in bytes of a histogram of `features` features, excluding queued rows.
    pub fn max_bytes(features: usize) -> usize {
        features * CELLS_PER_FEATURE * (size_of::<u64>() + size_of::<GradientPair>())
    }

    /// Number of features.
    pub fn features(&self) -> usize {
        self.features
    }

    /// Returns the number of rows added.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Adds rows of a shard. A row that is listed twice counts twice.
    ///
    /// # Panics
    /// Panics if a row is out of bounds for `binned` or `pairs`.
    pub fn add(&mut self, binned: &BinnedShard, pairs: &[u64], rows: &[u16], features: &HistogramFeatures) {
        assert!(self.first_feature + self.features <= binned.features(), "the shard has fewer features than the histogram");
        self.rows += rows.len() as u64;
        if let (HistogramFeatures::Selected(feature_list), None) = (features, &self.selected_features) {
            self.selected_features = Some(feature_list.clone());
        }
        if self.is_small(rows.len()) {
            return self.small_rows.add(binned, self.first_feature, pairs, rows);
        }
        self.expand_small_rows();
        let has_all_features = self.features == binned.features();
        // Queue a small number of rows. The queue copies entire rows, so it requires narrow rows and a histogram of all
        // features.
        if rows.len() < MIN_DIRECT_ROWS
            && binned.stride() <= MAX_QUEUED_WORDS
            && has_all_features
            && *features == HistogramFeatures::All
        {
            return self.enqueue(binned, pairs, rows);
        }
        for rows in rows.chunks(MAX_PACKED_ROWS) {
            // The bins of a shard's rows are swizzled.
            self.reserve_packed(rows.len(), /* is_swizzled */ true);
            match features {
                HistogramFeatures::All => {
                    let bins = RowMajorBins {
                        words: binned.words(),
                        stride: binned.stride(),
                        first_word: self.first_feature / BINS_PER_WORD,
                    };
                    add_all(self.features, bins, pairs, rows, &mut self.packed);
                }
                HistogramFeatures::Selected(feature_list) => {
                    let range = self.first_feature..self.first_feature + self.features;
                    add_selected(binned, pairs, rows, feature_list, range, &mut self.packed);
                }
            }
        }
    }

    /// Returns whether all rows can stay in row form, `new_rows` of which are not in `small_rows` yet.
    fn is_small(&self, new_rows: usize) -> bool {
        self.rows <= SmallNodeRows::max_rows(self.features) as u64 && (self.small_rows.rows() + new_rows) as u64 == self.rows
    }

    /// Moves the rows of `small_rows` into the histogram cells.
    fn expand_small_rows(&mut self) {
        let small_rows = std::mem::replace(&mut self.small_rows, SmallNodeRows::new(self.features));
        if small_rows.is_empty() {
            return;
        }
        // The bins of small nodes are in natural order, not swizzled.
        self.reserve_packed(small_rows.rows(), /* is_swizzled */ false);
        let pairs: Vec<u64> = small_rows.words().iter().step_by(small_rows.stride()).copied().collect();
        // The first word of each row is its gradient pair, and the bins follow.
        let bins = RowMajorBins { words: small_rows.words(), stride: small_rows.stride(), first_word: 1 };
        add_all(self.features, bins, &pairs, &SEQUENTIAL_ROWS[..pairs.len()], &mut self.packed);
    }

    /// Appends rows to the queue, draining it first if they do not fit.
    fn enqueue(&mut self, binned: &BinnedShard, pairs: &[u64], rows: &[u16]) {
        let stride = binned.stride();
        if self.queue.pairs.len() + rows.len() > QUEUE_CAPACITY {
            self.drain();
        }
        self.queue.stride = stride;
        let words = binned.words();
        // Specialize the copy for each row width. The layout pads rows to 1, 2, 4, 6 or 8 words.
        match stride {
            1 => self.queue.copy::<1>(words, rows),
            2 => self.queue.copy::<2>(words, rows),
            4 => self.queue.copy::<4>(words, rows),
            6 => self.queue.copy::<6>(words, rows),
            _ => self.queue.copy::<8>(words, rows),
        }
        self.queue.pairs.extend(rows.iter().map(|&row| pairs[usize::from(row)]));
    }

    /// Adds the queued rows to the cells.
    fn drain(&mut self) {
        let mut queue = std::mem::take(&mut self.queue);
        if queue.pairs.is_empty() {
            return;
        }
        self.reserve_packed(queue.pairs.len(), /* is_swizzled */ true);
        let rows = &SEQUENTIAL_ROWS[..queue.pairs.len()];
        let bins = RowMajorBins { words: &queue.bin_words, stride: queue.stride, first_word: 0 };
        add_all(self.features, bins, &queue.pairs, rows, &mut self.packed);
        queue.bin_words.clear();
        queue.pairs.clear();
        self.queue = queue;
    }

    /// Prepares the packed cells for `rows` more rows in the given bin order, flushing them if they could overflow.
    fn reserve_packed(&mut self, rows: usize, is_swizzled: bool) {
        let cells = self.features.div_ceil(BINS_PER_WORD) * BINS_PER_WORD * CELLS_PER_FEATURE;
        if self.packed.len() < cells {
            self.packed.resize(cells, 0);
        }
        if self.packed_rows + rows > MAX_PACKED_ROWS {
            self.flush();
        }
        self.set_swizzled(is_swizzled);
        self.packed_rows += rows;
    }

    /// Reorders the packed cells into swizzled or natural bin order.
    fn set_swizzled(&mut self, is_swizzled: bool) {
        if self.is_swizzled == is_swizzled {
            return;
        }
        self.is_swizzled = is_swizzled;
        if self.packed_rows == 0 {
            return;
        }
        for (j, cells) in self.packed.as_chunks_mut::<CELLS_PER_FEATURE>().0.iter_mut().enumerate() {
            let lines = cells.as_chunks_mut::<CELLS_PER_LINE>().0;
            let mask = usize::from(bin_swizzle(self.first_feature + j)) / CELLS_PER_LINE;
            // XOR with the mask pairs up the cache lines. Swap each pair once.
            (0..lines.len()).filter(|line| line ^ mask > *line).for_each(|line| lines.swap(line, line ^ mask));
        }
    }

    /// Normalizes the histogram: drains the queue, restores the natural bin order, and clears unselected features.
    pub(super) fn normalize(&mut self) {
        self.drain();
        self.set_swizzled(false);
        let Some(selected) = self.selected_features.as_ref().filter(|_| !self.is_small(0)) else { return };
        for feature in (0..self.features).filter(|j| selected.binary_search(&((self.first_feature + j) as u32)).is_err()) {
            let cells = feature * CELLS_PER_FEATURE..(feature + 1) * CELLS_PER_FEATURE;
            self.packed.get_mut(cells.clone()).unwrap_or_default().fill(0);
            self.wide_cells.get_mut(cells).unwrap_or_default().fill([0; 2]);
        }
        self.selected_features = None;
    }

    /// Returns a subrange of the features of a normalized histogram, relative to its first feature.
    pub(super) fn slice(&self, features: Range<usize>) -> Self {
        let count = features.len();
        let sums = match (self.as_small_rows(), self.packed_cells()) {
            (Some(small_rows), _) => NodeSums::Rows(small_rows.slice(features)),
            (None, Some(words)) => {
                NodeSums::Packed(words[features.start * CELLS_PER_FEATURE..features.end * CELLS_PER_FEATURE].to_vec())
            }
            (None, None) => NodeSums::from_pairs(features.flat_map(|j| self.feature(j)).collect(), self.rows),
        };
        let mut histogram = Self::from_sums(count, self.rows, sums);
        // With fewer features, the histogram may now be smaller than the rows.
        if !histogram.is_small(0) {
            histogram.expand_small_rows();
        }
        histogram
    }

    /// Returns this histogram after [`Histogram::normalize`], cloning it only if necessary.
    pub(super) fn normalized(&self) -> std::borrow::Cow<'_, Self> {
        if self.queue.pairs.is_empty() && !self.is_swizzled && self.selected_features.is_none() {
            return std::borrow::Cow::Borrowed(self);
        }
        let mut histogram = self.clone();
        histogram.normalize();
        std::borrow::Cow::Owned(histogram)
    }

    /// Adds another histogram of the same features.
    ///
    /// # Panics
    /// Panics if the numbers of features differ.
    pub fn merge(&mut self, mut other: Self) {
        assert_eq!(self.features, other.features, "cannot merge histograms of different features");
        self.rows += other.rows;
        if self.selected_features.is_none() && other.selected_features.is_some() {
            (self.selected_features, self.first_feature) = (other.selected_features.take(), other.first_feature);
        }
        if self.is_small(other.small_rows.rows()) {
            return self.small_rows.append(other.small_rows);
        }
        self.expand_small_rows();
        other.expand_small_rows();
        self.drain();
        other.drain();
        if self.packed_rows + other.packed_rows > MAX_PACKED_ROWS {
            self.flush();
        }
        // If there are no packed rows here, take the other buffer instead of adding it.
        if self.packed_rows == 0 {
            std::mem::swap(&mut self.packed, &mut other.packed);
            std::mem::swap(&mut self.packed_rows, &mut other.packed_rows);
            std::mem::swap(&mut self.is_swizzled, &mut other.is_swizzled);
        }
        if other.packed_rows > 0 {
            other.set_swizzled(self.is_swizzled);
            self.packed.iter_mut().zip(&other.packed).for_each(|(a, b)| *a = a.wrapping_add(*b));
            self.packed_rows += other.packed_rows;
        }
        if self.wide_cells.is_empty() {
            self.wide_cells = other.wide_cells;
        } else {
            for (a, b) in self.wide_cells.iter_mut().zip(&other.wide_cells) {
                a[0] += b[0];
                a[1] += b[1];
            }
        }
    }

    /// Returns the rows, if the node is small enough to be stored as rows.
    pub(super) fn as_small_rows(&self) -> Option<&SmallNodeRows> {
        self.is_small(0).then_some(&self.small_rows)
    }

    /// Returns a normalized copy that uses cells even if the node is small.
    pub(super) fn to_expanded(&self) -> Self {
        let mut histogram = self.clone();
        histogram.expand_small_rows();
        histogram.normalize();
        histogram
    }

    /// Converts the histogram to its final sums. A small node stays in row form.
    pub fn into_sums(mut self) -> NodeSums {
        if self.is_small(0) {
            return NodeSums::Rows(self.small_rows);
        }
        self.normalize();
        if self.rows <= MAX_PACKED_ROWS as u64 {
            self.packed.resize(self.features * CELLS_PER_FEATURE, 0);
            return NodeSums::Packed(self.packed);
        }
        self.flush();
        NodeSums::Wide(self.wide_cells)
    }

    /// Returns the packed cells of a normalized histogram, or `None` if its sums are not entirely in packed form.
    pub(super) fn packed_cells(&self) -> Option<&[u64]> {
        let count = self.features * CELLS_PER_FEATURE;
        (self.wide_cells.is_empty() && self.packed.len() >= count).then(|| &self.packed[..count])
    }

    /// Returns the sums of one feature of a normalized histogram.
    pub(super) fn feature(&self, feature: usize) -> [GradientPair; CELLS_PER_FEATURE] {
        let mut cells = [[0; 2]; CELLS_PER_FEATURE];
        let range = feature * CELLS_PER_FEATURE..(feature + 1) * CELLS_PER_FEATURE;
        if let Some(wide) = self.wide_cells.get(range.clone()) {
            cells.copy_from_slice(wide);
        }
        if let Some(packed) = self.packed.get(range).filter(|_| self.packed_rows > 0) {
            for (sums, &cell) in cells.iter_mut().zip(packed) {
                let [g, h] = unpack(cell);
                sums[0] += g;
                sums[1] += h;
            }
        }
        cells
    }

    /// Moves the packed sums into the `i64` cells.
    fn flush(&mut self) {
        if self.packed_rows == 0 {
            return;
        }
        self.set_swizzled(false);
        if self.wide_cells.is_empty() {
            self.wide_cells = vec![[0; 2]; self.features * CELLS_PER_FEATURE];
        }
        for (wide, cell) in self.wide_cells.iter_mut().zip(&mut self.packed) {
            let [g, h] = unpack(*cell);
            wide[0] += g;
            wide[1] += h;
            *cell = 0;
        }
        self.packed_rows = 0;
    }
}

/// A view of row-major packed bins.
#[derive(Clone, Copy)]
struct RowMajorBins<'a> {
    words: &'a [u64],
    /// The number of words per row.
    stride: usize,
    /// The offset within a row of the histogram's first word.
    first_word: usize,
}

/// Adds rows to the cells of all features, in blocks of features whose cells fit in cache.
fn add_all(features: usize, bins: RowMajorBins<'_>, pairs: &[u64], rows: &[u16], cells: &mut [u64]) {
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
const CELLS_PER_LINE: usize = 8;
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
        let (cells, _) = cells.as_chunks_mut::<WORD_CELLS>();
        let cells: &mut [[u64; WORD_CELLS]; WORDS] = cells.try_into().expect("the cells match the block's word count");
        for (i, &row) in self.rows.iter().enumerate() {
            let prefetch_row = usize::from(self.rows[(i + PREFETCH_DISTANCE).min(self.rows.len() - 1)]);
            prefetch(self.bins.as_ptr().wrapping_add(prefetch_row * self.stride + self.first_word));
            prefetch(self.pairs.as_ptr().wrapping_add(prefetch_row));
            let pair = self.pairs[usize::from(row)];
            let offset = usize::from(row) * self.stride + self.first_word;
            let words: [u64; WORDS] = self.bins[offset..offset + WORDS].try_into().expect("the slice has `WORDS` elements");
            for w in 0..WORDS {
                for k in 0..if w + 1 == WORDS { LAST } else { BINS_PER_WORD } {
                    let bin = (words[w] >> (8 * k)) as usize & (CELLS_PER_FEATURE - 1);
                    let cell = &mut cells[w][k * CELLS_PER_FEATURE + bin];
                    *cell = cell.wrapping_add(pair);
                }
            }
        }
    }
}

/// Adds rows to the cells of those `features` that are in `range`, one column at a time.
fn add_selected(binned: &BinnedShard, pairs: &[u64], rows: &[u16], features: &[u32], range: Range<usize>, cells: &mut [u64]) {
    for feature in features.iter().map(|&j| j as usize).filter(|j| range.contains(j)) {
        let (column, swizzle_mask) = (binned.column(feature), bin_swizzle(feature));
        let cells = &mut cells[(feature - range.start) * CELLS_PER_FEATURE..][..CELLS_PER_FEATURE];
        for &row in rows {
            let cell = &mut cells[usize::from(column[usize::from(row)] ^ swizzle_mask)];
            *cell = cell.wrapping_add(pairs[usize::from(row)]);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::kernels::SimdLevel;
    use crate::shard::{EncodedColumn, EncodedSchema, EncodedShard};
    use crate::trees::bins::{BinMappers, FeatureBins};

    fn pseudorandom(i: usize, j: usize) -> u64 {
        let mut x = (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (j as u64 + 1).wrapping_mul(0xd1b5_4a32_d192_ed03);
        x ^= x >> 31;
        x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ x >> 29
    }

    fn binned(rows: usize, features: usize) -> BinnedShard {
        let edges: Vec<f64> = (0..254).map(f64::from).collect();
        let column = |j| EncodedColumn::F32((0..rows).map(|i| (pseudorandom(i, j) % 255) as f32).collect());
        let bins = BinMappers { features: vec![FeatureBins::from_edges(edges); features], ..BinMappers::default() };
        let shard = EncodedShard {
            rows,
            bounds: [0, rows, rows, rows],
            columns: (0..features).map(column).collect(),
            ..Default::default()
        };
        BinnedShard::new(SimdLevel::detect(), &EncodedSchema::default(), &bins, &shard, rows).unwrap()
    }

    fn naive_histogram(binned: &BinnedShard, pairs: &[[i32; 2]], rows: &[u16], features: &[usize]) -> Vec<GradientPair> {
        let mut out = vec![[0; 2]; binned.features() * CELLS_PER_FEATURE];
        for &row in rows {
            for &j in features {
                let cell = &mut out[j * CELLS_PER_FEATURE + usize::from(binned.column(j)[usize::from(row)])];
                cell[0] += i64::from(pairs[usize::from(row)][0]);
                cell[1] += i64::from(pairs[usize::from(row)][1]);
            }
        }
        out
    }

    fn into_pairs(histogram: Histogram) -> Vec<GradientPair> {
        let features = histogram.features();
        let sums = histogram.into_sums();
        let mut cells = sums.reader();
        (0..features).flat_map(|j| cells.feature(j).pairs()).collect()
    }

    #[test]
    fn packed_cells_do_not_overflow_before_flush() {
        for (g, h) in [(0, 0), (-1, 1), (-MAX_QUANTIZED, MAX_QUANTIZED), (MAX_QUANTIZED, 0), (-MAX_QUANTIZED, 0)] {
            assert_eq!(unpack(pack(g, h)), [i64::from(g), i64::from(h)]);
            let sum = (0..MAX_PACKED_ROWS).fold(0u64, |sum, _| sum.wrapping_add(pack(g, h)));
            assert_eq!(unpack(sum), [i64::from(g) * MAX_PACKED_ROWS as i64, i64::from(h) * MAX_PACKED_ROWS as i64]);
        }
    }

    #[test]
    fn histogram_matches_naive_loop() {
        for features in [1, 5, 8, 13, 28, 33, 70] {
            let rows = 3_000;
            let binned = binned(rows, features);
            let pairs: Vec<[i32; 2]> = (0..rows)
                .map(|i| [(pseudorandom(i, 90) % 65_533) as i32 - MAX_QUANTIZED, (pseudorandom(i, 91) % 32_767) as i32])
                .collect();
            let packed: Vec<u64> = pairs.iter().map(|p| pack(p[0], p[1])).collect();
            let node_rows: Vec<u16> = (0..rows as u16).filter(|&i| !pseudorandom(usize::from(i), 92).is_multiple_of(3)).collect();
            let all_features: Vec<usize> = (0..features).collect();
            let mut combined = Histogram::new(features);
            combined.add(&binned, &packed, &node_rows, &HistogramFeatures::All);
            let expected = naive_histogram(&binned, &pairs, &node_rows, &all_features);
            assert_eq!(combined.normalized().feature(features - 1), expected[(features - 1) * CELLS_PER_FEATURE..]);
            let (left, right) = node_rows.split_at(777);
            let mut merged = Histogram::new(features);
            merged.add(&binned, &packed, right, &HistogramFeatures::All);
            let mut other = Histogram::new(features);
            other.add(&binned, &packed, left, &HistogramFeatures::All);
            merged.merge(other);
            assert_eq!((merged.rows(), combined.rows()), (node_rows.len() as u64, node_rows.len() as u64));
            assert_eq!(into_pairs(merged), expected);
            let mut chunked = Histogram::new(features);
            node_rows.chunks(300).for_each(|rows| chunked.add(&binned, &packed, rows, &HistogramFeatures::All));
            assert_eq!(chunked, combined);
            assert_eq!(into_pairs(chunked), expected);
            assert_eq!(into_pairs(combined), expected);
            let feature_subset: Vec<usize> = (0..features).step_by(3).collect();
            let mut selected = Histogram::new(features);
            selected.add(
                &binned,
                &packed,
                &node_rows,
                &HistogramFeatures::Selected(feature_subset.iter().map(|&j| j as u32).collect()),
            );
            assert_eq!(into_pairs(selected), naive_histogram(&binned, &pairs, &node_rows, &feature_subset));
        }
    }

    #[test]
    fn flushing_prevents_overflow() {
        let binned = binned(2, 3);
        let rows = vec![1u16; 3 * MAX_PACKED_ROWS + 17];
        let mut histogram = Histogram::new(3);
        for part in rows.chunks(50_000) {
            histogram.add(&binned, &[0, pack(-MAX_QUANTIZED, MAX_QUANTIZED)], part, &HistogramFeatures::All);
        }
        let sum = i64::from(MAX_QUANTIZED) * rows.len() as i64;
        let cell = usize::from(binned.column(2)[1]);
        assert_eq!(into_pairs(histogram)[2 * CELLS_PER_FEATURE + cell], [-sum, sum]);
    }
}
