//! Gradient histograms: for each feature and bin, the integer sums of the quantized gradients and Hessians of a node.
//!
//! A *cell* holds the two sums of one bin of one feature. A *word* is a `u64`, which holds either one packed gradient
//! pair, or the one-byte bins of eight features of a row (a *bin word*).
//!
//! A row's gradient pair is packed as (gradient << 32) + Hessian, so updating a cell takes one load, one addition and
//! one store. Both magnitudes are at most [`crate::loss::gradient_pair::MAX_QUANTIZED`], so neither half can overflow within
//! [`MAX_PACKED_ROWS`] rows. Beyond that, cells are flushed to pairs of `i64`. Integer sums commute, so the result does
//! not depend on order, grouping or instruction set.
//!
//! * Per shard: [`layout`] stores the bins, [`partition`] tracks the rows of each node, and [`wire`] serializes the sums.
//! * Size: [`histogram_plan`] chooses a [`cell_layout`] from the bins and the [`column_sampling`]. Mostly constant columns
//!   are skipped by [`bundled_bins`].
//! * Merged histograms: [`node_sums`], or [`small_node_rows`] for nodes that are cheaper to store as rows.

pub(crate) mod binned_traversal;
pub(crate) mod bundled_bins;
mod cell_buffer;
pub mod cell_layout;
pub(crate) mod column_sampling;
pub(crate) mod histogram_plan;
mod kernels;
pub mod layout;
pub mod node_sums;
pub mod partition;
pub mod small_node_rows;
pub(crate) mod sparse_histogram;
pub(crate) mod sparse_layout;
pub mod wire;

use std::ops::Range;

use sheaf_numeric::simd::prefetch;

use super::{BINS_PER_WORD, CELLS_PER_FEATURE, MAX_SHARD_ROWS};
use crate::loss::gradient_pair::{GradientPair, MAX_PACKED_ROWS, pack_sums, unpack};
use bundled_bins::{BundledBins, SlotSums};
use cell_buffer::CellBuffer;
use cell_layout::CellLayout;
use kernels::{CELLS_PER_LINE, RowMajorBins, SEQUENTIAL_ROWS, add_all, add_to_layout};
use layout::{BinnedShard, bin_swizzle};
use node_sums::NodeSums;
use small_node_rows::SmallNodeRows;

/// A node with at least this many rows in a shard is added directly. Fewer rows are queued until it is worth loading
/// the node's cells into cache.
const MIN_DIRECT_ROWS: usize = 1_024;
/// The capacity of the queue, in rows.
const QUEUE_CAPACITY: usize = 1_536;
/// The maximum row width, in words, for which rows are queued.
const MAX_QUEUED_WORDS: usize = 8;

/// An accumulator for the gradient histogram of one node over a range of features.
#[derive(Debug, Clone, Default)]
pub struct Histogram {
    /// The index of the first feature. It is a multiple of eight.
    first_feature: usize,
    layout: CellLayout,
    rows: u64,
    /// The packed sums of the rows that were added since the last flush.
    packed: CellBuffer,
    /// Whether `packed` is indexed by swizzled bins, as they are stored in the rows. Swizzling XORs a bin with a
    /// per-feature mask to avoid cache conflicts; see [`bin_swizzle`].
    is_swizzled: bool,
    /// The number of rows in `packed`.
    packed_rows: usize,
    /// The flushed sums. Empty until the first flush.
    wide_cells: Vec<GradientPair>,
    queue: RowQueue,
    /// The sums of bundled rows that are not in the cells yet.
    slot_sums: Option<SlotSums>,
    /// All rows, while the node is small. The other buffers are empty in that case.
    small_rows: SmallNodeRows,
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
    /// Creates an empty histogram for the features from `first_feature` onward.
    ///
    /// # Panics
    /// Panics unless `first_feature` is a multiple of eight.
    pub fn new(first_feature: usize, layout: CellLayout) -> Self {
        assert!(first_feature.is_multiple_of(BINS_PER_WORD), "the feature range must start at a word boundary");
        Self { first_feature, small_rows: SmallNodeRows::new(layout.features()), layout, ..Self::default() }
    }

    /// Creates a histogram from the packed cells of at most [`MAX_PACKED_ROWS`] rows.
    pub(super) fn from_packed(layout: CellLayout, rows: u64, packed: impl Into<CellBuffer>) -> Self {
        let mut packed = packed.into();
        packed.resize(layout.cell_count());
        Self { rows, packed, packed_rows: rows as usize, ..Self::new(0, layout) }
    }

    /// Creates a histogram from unpacked cells.
    pub(super) fn from_pairs(layout: CellLayout, rows: u64, mut pairs: Vec<GradientPair>) -> Self {
        if rows <= MAX_PACKED_ROWS as u64 {
            return Self::from_packed(layout, rows, Vec::from_iter(pairs.into_iter().map(pack_sums)));
        }
        pairs.resize(layout.cell_count(), [0; 2]);
        Self { rows, wide_cells: pairs, ..Self::new(0, layout) }
    }

    /// Creates a histogram from rows. It keeps them if the layout allows that many.
    pub(super) fn from_rows(layout: CellLayout, small_rows: SmallNodeRows) -> Self {
        let mut histogram = Self { rows: small_rows.rows() as u64, small_rows, ..Self::new(0, layout) };
        if !histogram.is_small(0) {
            histogram.expand_small_rows();
        }
        histogram
    }

    pub(super) fn layout(&self) -> &CellLayout {
        &self.layout
    }

    /// Returns the maximum size in bytes of a histogram of `features` features, excluding queued rows.
    pub fn max_bytes(features: usize) -> usize {
        features * CELLS_PER_FEATURE * (size_of::<u64>() + size_of::<GradientPair>())
    }

    /// Number of features.
    pub fn features(&self) -> usize {
        self.layout.features()
    }

    /// Returns the number of rows added.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Adds rows of a shard. A row that is listed twice counts twice.
    ///
    /// # Panics
    /// Panics if a row is out of bounds for `binned` or `pairs`.
    pub fn add(&mut self, binned: &BinnedShard, pairs: &[u64], rows: &[u16]) {
        assert!(
            self.first_feature + self.layout.features() <= binned.features(),
            "the shard has fewer features than the histogram"
        );
        if rows.is_empty() {
            return;
        }
        if let Some(bundle) = binned.bundle().filter(|bundle| self.needs_only_few_rows(bundle, rows.len())) {
            for rows in rows.chunks(SEQUENTIAL_ROWS.len()) {
                let pairs: Vec<u64> = rows.iter().map(|&row| pairs[usize::from(row)]).collect();
                self.add(&BinnedShard::from_bundled_rows(bundle, rows), &pairs, &SEQUENTIAL_ROWS[..rows.len()]);
            }
            return;
        }
        self.rows += rows.len() as u64;
        if self.is_small(rows.len()) {
            return self.small_rows.add(binned, self.first_feature, pairs, rows);
        }
        self.expand_small_rows();
        if let Some(bundle) = binned.bundle().filter(|bundle| self.prefers_bundle(bundle, rows.len())) {
            return self.add_bundled(bundle, pairs, rows);
        }
        let is_dense = self.layout.is_uniform();
        // Queue a small number of rows. The queue copies entire rows, so it requires narrow rows and a histogram of all
        // features.
        if is_dense
            && rows.len() < MIN_DIRECT_ROWS
            && binned.stride() <= MAX_QUEUED_WORDS
            && self.layout.features() == binned.features()
        {
            return self.enqueue(binned, pairs, rows);
        }
        let first_word = self.first_feature / BINS_PER_WORD;
        let bins = RowMajorBins { words: binned.words(), stride: binned.stride(), first_word, is_swizzled: true };
        for rows in rows.chunks(MAX_PACKED_ROWS) {
            // Only the dense kernel leaves the bins swizzled.
            self.reserve_packed(rows.len(), /* is_swizzled */ is_dense);
            match is_dense {
                true => add_all(self.layout.features(), bins, pairs, rows, &mut self.packed),
                false => add_to_layout(&self.layout, bins, pairs, rows, &mut self.packed),
            }
        }
    }

    /// Returns whether this many rows are added faster from a bundle than from row-major bins.
    fn prefers_bundle(&self, bundle: &BundledBins, rows: usize) -> bool {
        bundle.is_faster(&self.layout, rows) || self.slot_sums.as_ref().is_some_and(|sums| sums.accepts(bundle, rows))
    }

    fn add_bundled(&mut self, bundle: &BundledBins, pairs: &[u64], rows: &[u16]) {
        for rows in rows.chunks(MAX_PACKED_ROWS) {
            if self.slot_sums.as_ref().is_some_and(|sums| !sums.accepts(bundle, rows.len())) {
                self.drain();
            }
            self.slot_sums.get_or_insert_with(|| SlotSums::new(bundle)).add(bundle, pairs, rows);
        }
        // The slots cover all features, so they would take too much memory beside a histogram of a few.
        if bundle.slot_count() > 2 * self.layout.cell_count() {
            self.drain();
        }
    }

    /// Returns whether new rows of a bundled shard are needed in row-major form only because they are few. Expanding
    /// just these rows saves building that layout for the whole shard.
    fn needs_only_few_rows(&self, bundle: &BundledBins, rows: usize) -> bool {
        self.rows + rows as u64 <= self.layout.max_small_rows() as u64
            || (!self.prefers_bundle(bundle, rows) && bundle.is_faster(&self.layout, MAX_SHARD_ROWS))
    }

    /// Returns whether all rows can stay in row form, `new_rows` of which are not in `small_rows` yet.
    fn is_small(&self, new_rows: usize) -> bool {
        self.rows <= self.layout.max_small_rows() as u64 && (self.small_rows.rows() + new_rows) as u64 == self.rows
    }

    /// Moves the rows of `small_rows` into the histogram cells.
    fn expand_small_rows(&mut self) {
        let small_rows = std::mem::replace(&mut self.small_rows, SmallNodeRows::new(self.layout.features()));
        if small_rows.is_empty() {
            return;
        }
        // The bins of small nodes are in natural order, not swizzled.
        self.reserve_packed(small_rows.rows(), /* is_swizzled */ false);
        small_rows.add_to_cells(&self.layout, |pair| pair, self.packed.as_mut_vec());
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

    /// Adds the slot sums and the queued rows to the cells.
    fn drain(&mut self) {
        if let Some(sums) = self.slot_sums.take() {
            self.reserve_packed(sums.rows(), /* is_swizzled */ false);
            sums.add_to_cells(self.first_feature, &self.layout, &mut self.packed);
        }
        let mut queue = std::mem::take(&mut self.queue);
        if queue.pairs.is_empty() {
            return;
        }
        self.reserve_packed(queue.pairs.len(), /* is_swizzled */ true);
        let rows = &SEQUENTIAL_ROWS[..queue.pairs.len()];
        let bins = RowMajorBins { words: &queue.bin_words, stride: queue.stride, first_word: 0, is_swizzled: true };
        add_all(self.layout.features(), bins, &queue.pairs, rows, &mut self.packed);
        queue.bin_words.clear();
        queue.pairs.clear();
        self.queue = queue;
    }

    /// Prepares the packed cells for `rows` more rows in the given bin order, flushing them if they could overflow.
    fn reserve_packed(&mut self, rows: usize, is_swizzled: bool) {
        // The dense kernel needs the cells of whole bin words.
        let alignment = if self.layout.is_uniform() { BINS_PER_WORD * CELLS_PER_FEATURE } else { 1 };
        let cells = self.layout.cell_count().next_multiple_of(alignment);
        if self.packed.len() < cells {
            self.packed.resize(cells);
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

    /// Normalizes the histogram: drains the queue, and restores the natural bin order.
    pub(super) fn normalize(&mut self) {
        self.drain();
        self.set_swizzled(false);
    }

    /// Returns a subrange of the features of a normalized histogram, relative to its first feature.
    pub(super) fn slice(&self, features: Range<usize>) -> Self {
        let cells = self.layout.offset(features.start)..self.layout.offset(features.end);
        let layout = self.layout.slice(features.clone());
        match (self.as_small_rows(), self.packed_cells()) {
            (Some(small_rows), _) => Self::from_rows(layout, small_rows.slice(features)),
            (None, Some(words)) => Self::from_packed(layout, self.rows, CellBuffer::copy_of(&words[cells])),
            (None, None) => Self::from_pairs(layout, self.rows, self.unpack_cells(cells)),
        }
    }

    /// Returns this histogram after [`Histogram::normalize`], cloning it only if necessary.
    pub(super) fn normalized(&self) -> std::borrow::Cow<'_, Self> {
        if self.queue.pairs.is_empty() && self.slot_sums.is_none() && !self.is_swizzled {
            return std::borrow::Cow::Borrowed(self);
        }
        let mut histogram = self.clone();
        histogram.normalize();
        std::borrow::Cow::Owned(histogram)
    }

    /// Adds another histogram of the same features.
    ///
    /// # Panics
    /// Panics if the layouts differ.
    pub fn merge(&mut self, mut other: Self) {
        assert_eq!(self.layout, other.layout, "cannot merge histograms with different layouts");
        self.rows += other.rows;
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
            self.packed.iter_mut().zip(other.packed.iter()).for_each(|(a, b)| *a = a.wrapping_add(*b));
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
            self.packed.resize(self.layout.cell_count());
            return NodeSums::Packed(self.layout, self.packed.into_vec());
        }
        self.flush();
        NodeSums::Wide(self.layout, self.wide_cells)
    }

    /// Returns the packed cells of a normalized histogram, or `None` if its sums are not entirely in packed form.
    pub(super) fn packed_cells(&self) -> Option<&[u64]> {
        let count = self.layout.cell_count();
        (self.wide_cells.is_empty() && self.packed.len() >= count).then(|| &self.packed[..count])
    }

    /// Returns the sums of some cells of a normalized histogram.
    pub(super) fn unpack_cells(&self, range: Range<usize>) -> Vec<GradientPair> {
        let mut cells = vec![[0; 2]; range.len()];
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
            self.wide_cells = vec![[0; 2]; self.layout.cell_count()];
        }
        for (wide, cell) in self.wide_cells.iter_mut().zip(self.packed.iter_mut()) {
            let [g, h] = unpack(*cell);
            wide[0] += g;
            wide[1] += h;
            *cell = 0;
        }
        self.packed_rows = 0;
    }
}

/// Returns whether one pass over the occupied bins of these histograms takes longer than waking another thread.
pub(super) fn is_worth_threads(histograms: &[Histogram]) -> bool {
    const MIN_OCCUPIED_BINS: u64 = 16 << 10;
    let max_occupied_bins = |histogram: &Histogram| histogram.features() as u64 * histogram.rows().min(CELLS_PER_FEATURE as u64);
    histograms.iter().map(max_occupied_bins).sum::<u64>() >= MIN_OCCUPIED_BINS
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard};
    use sheaf_numeric::simd::SimdLevel;

    use super::*;
    use crate::binning::bins::{BinMappers, FeatureBins};
    use crate::loss::gradient_pair::{MAX_QUANTIZED, pack};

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
        for &j in features {
            let column = binned.column(j);
            for &row in rows {
                let cell = &mut out[j * CELLS_PER_FEATURE + usize::from(column[usize::from(row)])];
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
            let mut combined = Histogram::new(0, CellLayout::uniform(features));
            combined.add(&binned, &packed, &node_rows);
            let expected = naive_histogram(&binned, &pairs, &node_rows, &all_features);
            assert_eq!(combined.normalized().unpack_cells(0..expected.len()), expected);
            let (left, right) = node_rows.split_at(777);
            let mut merged = Histogram::new(0, CellLayout::uniform(features));
            merged.add(&binned, &packed, right);
            let mut other = Histogram::new(0, CellLayout::uniform(features));
            other.add(&binned, &packed, left);
            merged.merge(other);
            assert_eq!((merged.rows(), combined.rows()), (node_rows.len() as u64, node_rows.len() as u64));
            assert_eq!(into_pairs(merged), expected);
            let mut chunked = Histogram::new(0, CellLayout::uniform(features));
            node_rows.chunks(300).for_each(|rows| chunked.add(&binned, &packed, rows));
            assert_eq!(chunked, combined);
            assert_eq!(into_pairs(chunked), expected);
            assert_eq!(into_pairs(combined), expected);
        }
    }

    /// Covers every kernel: dense and mostly constant columns, all layouts and feature ranges, and few or many rows.
    #[test]
    fn layouts_and_bundling_do_not_change_the_sums() {
        let (rows, features) = (2_999, 70);
        let bin_count = |j: usize| [2, 255, 1, 17, 3][j % 5];
        let pairs: Vec<[i32; 2]> = (0..rows).map(|i| [(pseudorandom(i, 90) % 999) as i32 - 500, i as i32 % 7]).collect();
        let packed: Vec<u64> = pairs.iter().map(|p| pack(p[0], p[1])).collect();
        let node_rows: Vec<u16> = (0..2_500).map(|i| (pseudorandom(i, 92) % rows as u64) as u16).collect();
        for rarity in [1, 20] {
            let value = |i, j| if pseudorandom(i, j + 100).is_multiple_of(rarity) { pseudorandom(i, j) } else { j as u64 };
            let columns = (0..features).flat_map(|j| (0..rows).map(move |i| (value(i, j) % (bin_count(j) + 1)) as u8));
            let binned = BinnedShard::from_columns(rows, features, columns.collect());
            assert_eq!(binned.bundle().is_some(), rarity > 1);
            // `kept` of every ten features have cells. The layout is uniform if it is `None`.
            for (first, kept) in [0, 16].into_iter().flat_map(|first| [None, Some(10), Some(8), Some(2)].map(|k| (first, k))) {
                let present: Vec<usize> = (first..features).filter(|j| j % 10 < kept.unwrap_or(10)).collect();
                let counts = (first..features).map(|j| if present.contains(&j) { bin_count(j) as u8 } else { 0 });
                let layout = kept.map_or(CellLayout::uniform(features - first), |_| CellLayout::compact(counts));
                let expected = &naive_histogram(&binned, &pairs, &node_rows, &present)[first * CELLS_PER_FEATURE..];
                for chunk in [7, 300, 2_000] {
                    let [mut histogram, mut other] = [&node_rows[..1_700], &node_rows[1_700..]].map(|rows| {
                        let mut histogram = Histogram::new(first, layout.clone());
                        rows.chunks(chunk).for_each(|rows| histogram.add(&binned, &packed, rows));
                        sheaf_learn_core::program::decode::<Histogram>("partial", &sheaf_learn_core::program::encode(&histogram))
                            .unwrap()
                    });
                    let (before, subset) = (histogram.clone().into_sums(), other.clone().into_sums());
                    histogram.merge(std::mem::take(&mut other));
                    assert!(histogram.clone().into_sums().subtract(&subset, 1_700) == before);
                    assert!(into_pairs(histogram.slice(3..14)) == expected[3 * CELLS_PER_FEATURE..14 * CELLS_PER_FEATURE]);
                    assert!(into_pairs(histogram) == expected, "{rarity} {first} {kept:?} {chunk}");
                }
            }
        }
    }

    #[test]
    fn histograms_of_a_bundled_shard_need_no_row_major_bins() {
        let (rows, features) = (2_000, 200);
        let columns = (0..features).flat_map(|j| (0..rows).map(move |i| u8::from(i % 50 == j % 50)));
        let binned = BinnedShard::from_columns(rows, features, columns.collect());
        for max_small_rows in [0, 40] {
            let mut histogram = Histogram::new(0, CellLayout::compact((0..features).map(|_| 2)).limit_small_rows(max_small_rows));
            [0..1, 1..30, 30..2_000]
                .into_iter()
                .for_each(|part| histogram.add(&binned, &[pack(0, 1); 2_000], &SEQUENTIAL_ROWS[part]));
            assert_eq!(into_pairs(histogram)[7 * CELLS_PER_FEATURE..][..2], [[0, 1_960], [0, 40]]);
        }
        assert!(binned.bytes() < rows * features / 5);
    }

    #[test]
    fn bundled_shards_with_equal_and_different_slots_add_up() {
        let (rows, features) = (20_003, 40);
        let [indicators, inverted] = [0u8, 1].map(|flip| {
            let value = move |i, j| u8::from(pseudorandom(i, j).is_multiple_of(20)) ^ flip;
            let columns = (0..features).flat_map(|j| (0..rows).map(move |i| value(i, j)));
            BinnedShard::from_columns(rows, features, columns.collect())
        });
        // More than three of these shards would overflow packed sums.
        let pairs: Vec<[i32; 2]> = (0..rows).map(|i| [32_000 - i as i32 % 99, i as i32 % 7]).collect();
        let packed: Vec<u64> = pairs.iter().map(|p| pack(p[0], p[1])).collect();
        let all: Vec<u16> = (0..rows as u16).collect();
        let repeated: Vec<u16> = all.iter().map(|row| row / 2 * 2).collect();
        let parts = [&all[..], &all[9..], &repeated[..], &all[..1], &all[..], &all[..5_000]];
        let mut histogram = Histogram::new(0, CellLayout::uniform(features));
        let mut expected = vec![[0i64; 2]; features * CELLS_PER_FEATURE];
        for (binned, part) in parts.map(|part| (&indicators, part)).into_iter().chain([(&inverted, &all[..])]) {
            assert!(binned.bundle().is_some());
            histogram.add(binned, &packed, part);
            for (sum, cell) in expected.iter_mut().zip(naive_histogram(binned, &pairs, part, &Vec::from_iter(0..features))) {
                *sum = [sum[0] + cell[0], sum[1] + cell[1]];
            }
        }
        assert!(into_pairs(histogram) == expected);
    }

    #[test]
    fn flushing_prevents_overflow() {
        let binned = binned(2, 3);
        let rows = vec![1u16; 3 * MAX_PACKED_ROWS + 17];
        let mut histogram = Histogram::new(0, CellLayout::uniform(3));
        for part in rows.chunks(50_000) {
            histogram.add(&binned, &[0, pack(-MAX_QUANTIZED, MAX_QUANTIZED)], part);
        }
        let sum = i64::from(MAX_QUANTIZED) * rows.len() as i64;
        let cell = usize::from(binned.column(2)[1]);
        assert_eq!(into_pairs(histogram)[2 * CELLS_PER_FEATURE + cell], [-sum, sum]);
    }
}
