//! Row-based representation of small nodes.
//!
//! For a node with few rows, the binned rows are smaller than its histogram. They also suffice to grow the whole
//! subtree below the node without requesting more histograms.
//!
//! A *word* is a `u64` that holds either a packed gradient and Hessian or eight one-byte bins. A histogram *cell* holds
//! the sums of one bin of one feature.

use sheaf_numeric::simd::prefetch;

use super::cell_layout::{CellLayout, MAX_SMALL_NODE_ROWS};
use super::layout::{BinnedShard, bin_swizzle};
use crate::histogram::kernels::{RowMajorBins, SEQUENTIAL_ROWS, add_all, add_to_layout, add_words};
use crate::loss::gradient_pair::{FeatureHistogram, GradientPair, pack, unpack};
use crate::model::binned_tree::SplitRule;
use crate::{BINS_PER_WORD, CELLS_PER_FEATURE};

/// Up to this many rows, finding the occupied bins from the rows is faster than scanning all cells.
const MAX_SPARSE_ROWS: usize = 96;
/// The serialized size of a quantized gradient and Hessian.
pub(crate) const PAIR_BYTES: usize = 4;

/// The rows of a small node: their quantized gradients and their bins for a range of features.
#[derive(Debug, Clone, Default)]
pub struct SmallNodeRows {
    features: usize,
    /// The rows in row-major order. Each is one word for the gradient and Hessian, then one word per eight bins.
    words: Vec<u64>,
}

impl SmallNodeRows {
    /// Creates an empty set of rows.
    pub fn new(features: usize) -> Self {
        Self { features, words: Vec::new() }
    }

    /// Copies rows, each a packed gradient pair and its bins, which are padded with zeros to whole words.
    pub(crate) fn from_rows<'a>(features: usize, rows: impl ExactSizeIterator<Item = (u64, &'a [u8])>) -> Self {
        let mut node = Self::new(features);
        node.words.reserve_exact(rows.len() * node.stride());
        for (pair, bins) in rows {
            node.words.push(pair);
            node.words.extend(bins.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)));
        }
        node
    }

    /// Returns the number of words per row.
    pub(crate) fn stride(&self) -> usize {
        1 + self.features.div_ceil(BINS_PER_WORD)
    }

    /// Number of rows.
    pub fn rows(&self) -> usize {
        self.words.len() / self.stride()
    }

    /// Returns whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Returns the packed rows.
    pub(crate) fn words(&self) -> &[u64] {
        &self.words
    }

    /// Appends rows of a shard, copying the bins from `first_feature` onward.
    pub fn add(&mut self, binned: &BinnedShard, first_feature: usize, pairs: &[u64], rows: &[u16]) {
        let (words, stride, start) = (&binned.words()[first_feature / BINS_PER_WORD..], self.stride(), self.words.len());
        for row in rows.iter().map(|&row| usize::from(row)) {
            prefetch(words.as_ptr().wrapping_add(row * binned.stride()));
            prefetch(pairs.as_ptr().wrapping_add(row));
        }
        self.words.resize(start + rows.len() * stride, 0);
        let new_words = &mut self.words[start..];
        // The masks undo the swizzle that the shard's row-major layout applies to the bins.
        let swizzle_mask = |feature: usize| {
            let mask = u64::from_le_bytes(std::array::from_fn(|k| bin_swizzle(first_feature + feature + k)));
            // Clear the bytes of the mask that lie beyond the last feature.
            mask & u64::MAX >> (8 * (feature + BINS_PER_WORD).saturating_sub(self.features))
        };
        let masks: Vec<u64> = (0..self.features).step_by(BINS_PER_WORD).map(swizzle_mask).collect();
        // Specialize the copy for narrow rows.
        match *masks {
            [a] => copy_rows(words, binned.stride(), &[a], pairs, rows, new_words),
            [a, b] => copy_rows(words, binned.stride(), &[a, b], pairs, rows, new_words),
            [a, b, c] => copy_rows(words, binned.stride(), &[a, b, c], pairs, rows, new_words),
            [a, b, c, d] => copy_rows(words, binned.stride(), &[a, b, c, d], pairs, rows, new_words),
            _ => copy_rows(words, binned.stride(), &masks, pairs, rows, new_words),
        }
    }

    /// Returns whether all rows have the same ratio of gradient to Hessian, up to quantization error. No split can
    /// improve such a node.
    pub fn has_constant_ratio(&self) -> bool {
        let [g, h] = self.total().map(|x| x as f64);
        let (rows, tolerance) = (self.rows() as f64, g.abs() + h);
        self.words.iter().step_by(self.stride()).all(|&pair| {
            let row = unpack(pair).map(|x| x as f64);
            // The quantization error of each value, and therefore of their means, is less than one unit.
            (row[0] * h - row[1] * g).abs() * h <= tolerance * (h + row[1] * rows)
        })
    }

    /// Replaces each row's gradient with `class`.
    #[must_use]
    pub fn with_class(mut self, class: i32) -> Self {
        let stride = self.stride();
        self.words.iter_mut().step_by(stride).for_each(|pair| *pair = pack(class, *pair as u32 as i32));
        self
    }

    /// Returns each row's bin for `feature`, with its packed gradient and Hessian.
    pub(crate) fn column(&self, feature: usize) -> impl Iterator<Item = (u8, u64)> {
        let (word_index, shift) = (1 + feature / BINS_PER_WORD, feature % BINS_PER_WORD * 8);
        self.words.chunks_exact(self.stride()).map(move |row| ((row[word_index] >> shift) as u8, row[0]))
    }

    /// Returns the same rows with only some of their features.
    pub(crate) fn slice(&self, features: std::ops::Range<usize>) -> Self {
        let mut result = Self::new(features.len());
        let stride = result.stride();
        result.words.resize(self.rows() * stride, 0);
        for (row, sliced) in self.words.chunks_exact(self.stride()).zip(result.words.chunks_exact_mut(stride)) {
            sliced[0] = row[0];
            for (word, feature) in sliced[1..].iter_mut().zip(features.clone().step_by(BINS_PER_WORD)) {
                // The eight bins from `feature` onward span up to two words.
                let index = 1 + feature / BINS_PER_WORD;
                let both = u128::from(row[index]) | u128::from(row.get(index + 1).copied().unwrap_or_default()) << 64;
                let mask = u64::MAX >> (8 * (feature + BINS_PER_WORD).saturating_sub(features.end));
                *word = (both >> (feature % BINS_PER_WORD * 8)) as u64 & mask;
            }
        }
        result
    }

    /// Adds the rows of another node.
    pub fn append(&mut self, other: Self) {
        if self.is_empty() { *self = other } else { self.words.extend(other.words) }
    }

    /// Returns the gradient and Hessian sums of all rows.
    pub fn total(&self) -> GradientPair {
        unpack(self.words.iter().step_by(self.stride()).fold(0, |sum, pair| sum.wrapping_add(*pair)))
    }

    /// Partitions the rows into the left and right child of a split.
    pub fn split(&self, feature: usize, rule: SplitRule, missing_bin: u8) -> [Self; 2] {
        let (mut left, mut right, mut right_count) = (vec![0; self.rows()], vec![0; self.rows()], 0);
        let right_bins = rule.right_bins(missing_bin);
        for (row, (bin, _)) in self.column(feature).enumerate() {
            // Write the row to both sides and advance only one, which avoids a branch.
            (left[row - right_count], right[right_count]) = (row as u32, row as u32);
            right_count += usize::from(right_bins.map_or_else(|| !rule.goes_left(bin, missing_bin), |bins| bins.contains(bin)));
        }
        [self.take(&left[..left.len() - right_count]), self.take(&right[..right_count])]
    }

    /// Copies some rows.
    fn take(&self, rows: &[u32]) -> Self {
        fn take_narrow<const STRIDE: usize>(words: &[u64], rows: &[u32]) -> Vec<u64> {
            let words = words.as_chunks::<STRIDE>().0;
            rows.iter().map(|&row| words[row as usize]).collect::<Vec<_>>().into_flattened()
        }
        let words = match self.stride() {
            2 => take_narrow::<2>(&self.words, rows),
            3 => take_narrow::<3>(&self.words, rows),
            4 => take_narrow::<4>(&self.words, rows),
            5 => take_narrow::<5>(&self.words, rows),
            6 => take_narrow::<6>(&self.words, rows),
            stride => rows.iter().map(|&row| &self.words[row as usize * stride..][..stride]).collect::<Vec<_>>().concat(),
        };
        Self { features: self.features, words }
    }

    /// Adds the gradient pair of every row, converted by `convert`, to packed cells in natural bin order.
    pub(crate) fn add_to_cells(&self, layout: &CellLayout, convert: impl Fn(u64) -> u64, cells: &mut Vec<u64>) {
        // The first word of each row is its gradient pair, and the bins follow.
        let pairs: Vec<u64> = self.words.iter().step_by(self.stride()).copied().map(convert).collect();
        let bins = RowMajorBins { words: &self.words, stride: self.stride(), first_word: 1, is_swizzled: false };
        let (rows, cell_count) = (&SEQUENTIAL_ROWS[..pairs.len()], cells.len());
        if !layout.is_uniform() {
            return add_to_layout(layout, bins, &pairs, rows, cells);
        }
        let padded_count = cell_count.next_multiple_of(BINS_PER_WORD * CELLS_PER_FEATURE);
        cells.reserve_exact(padded_count - cell_count);
        cells.resize(padded_count, 0);
        add_all(self.features, bins, &pairs, rows, cells);
        cells.truncate(cell_count);
    }

    /// Serializes the rows in a canonical order, independent of the order in which they were added.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (stride, row_bytes) = (self.stride(), PAIR_BYTES + self.features);
        // Sort by a key that has a hash of the row above its index.
        let index_mask = self.rows().max(MAX_SMALL_NODE_ROWS).next_power_of_two() as u64 - 1;
        let hash =
            |row: &[u64]| row.iter().fold(0u64, |hash, word| (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let row = |key: &u64| &self.words[(key & index_mask) as usize * stride..][..stride];
        let rows = self.words.chunks_exact(stride).enumerate();
        let mut keys: Vec<u64> = rows.map(|(index, row)| hash(row) & !index_mask | index as u64).collect();
        keys.sort_unstable();
        // Rows with the same hash are almost always duplicates, whose order does not matter.
        let is_collision = |keys: &[u64]| {
            (keys[0] ^ keys[1] <= index_mask)
                & (row(&keys[0]).iter().zip(row(&keys[1])).fold(0, |bits, (a, b)| bits | a ^ b) != 0)
        };
        if keys.windows(2).any(is_collision) {
            keys.sort_unstable_by_key(row);
        }
        // Bins are written as whole words. The next row overwrites the excess bytes.
        let (start, end) = (out.len(), out.len() + keys.len() * row_bytes);
        out.resize(end + BINS_PER_WORD, 0);
        for (row, offset) in keys.iter().map(row).zip((start..).step_by(row_bytes)) {
            let (pair, bins) = out[offset..].split_at_mut(PAIR_BYTES);
            pair.copy_from_slice(&(u32::from((row[0] >> 32) as u16) | (row[0] as u32) << 16).to_le_bytes());
            bins.as_chunks_mut().0.iter_mut().zip(&row[1..]).for_each(|(bytes, word)| *bytes = word.to_le_bytes());
        }
        out.truncate(end);
    }

    /// Deserializes the output of [`SmallNodeRows::write`]. Returns `None` if the size is invalid.
    pub(crate) fn read(layout: &CellLayout, rows: usize, bytes: &[u8]) -> Option<Self> {
        let (mut node, row_bytes) = (Self::new(layout.features()), PAIR_BYTES + layout.features());
        if rows > layout.max_small_rows() || bytes.len() != rows * row_bytes {
            return None;
        }
        let stride = node.stride();
        node.words = vec![0; rows * stride];
        for (row, out) in bytes.chunks_exact(row_bytes).zip(node.words.chunks_exact_mut(stride)) {
            let (pair, bins) = row.split_at(PAIR_BYTES);
            out[0] = pack(i16::from_le_bytes([pair[0], pair[1]]).into(), u16::from_le_bytes([pair[2], pair[3]]).into());
            let (words, rest) = bins.as_chunks::<BINS_PER_WORD>();
            out[1..].iter_mut().zip(words).for_each(|(out, word)| *out = u64::from_le_bytes(*word));
            if !rest.is_empty() {
                out[stride - 1] = rest.iter().rfold(0, |word, bin| word << 8 | u64::from(*bin));
            }
        }
        Some(node)
    }
}

/// Writes the gradient pair of each row to `out`, followed by the row's first bin words XORed with `masks`.
#[inline(always)]
fn copy_rows(words: &[u64], stride: usize, masks: &[u64], pairs: &[u64], rows: &[u16], out: &mut [u64]) {
    for (out, &row) in out.chunks_exact_mut(1 + masks.len()).zip(rows) {
        out[0] = pairs[usize::from(row)];
        let words = &words[usize::from(row) * stride..][..masks.len()];
        for ((out, word), mask) in out[1..].iter_mut().zip(words).zip(masks) {
            *out = word ^ mask;
        }
    }
}

impl PartialEq for SmallNodeRows {
    /// Compares the rows regardless of their order.
    fn eq(&self, other: &Self) -> bool {
        let bytes = |rows: &Self| {
            let mut out = Vec::new();
            rows.write(&mut out);
            out
        };
        self.features == other.features && bytes(self) == bytes(other)
    }
}

/// Builds the histograms of a small node on demand.
pub struct SmallNodeReader<'a> {
    node: &'a SmallNodeRows,
    /// Whether so many features are read that the eight of a bin word are best built together.
    loads_words: bool,
    /// The first feature that `cells` holds. If there is none, all cells are zero.
    loaded_feature: Option<usize>,
    /// The packed sums of each bin, for each loaded feature.
    cells: Vec<[u64; CELLS_PER_FEATURE]>,
}

impl<'a> SmallNodeReader<'a> {
    /// Creates a reader for about `feature_count` of the node's features.
    pub(crate) fn new(node: &'a SmallNodeRows, feature_count: usize) -> Self {
        let loads_words = 2 * feature_count > node.features && node.rows() > MAX_SPARSE_ROWS;
        let cells = vec![[0; CELLS_PER_FEATURE]; if loads_words { BINS_PER_WORD } else { 1 }];
        Self { node, loads_words, loaded_feature: None, cells }
    }

    /// Returns the cells of a feature. Reading features in ascending order is fastest.
    pub(crate) fn feature(&mut self, feature: usize) -> FeatureHistogram<'_> {
        let position = if self.loads_words { feature % BINS_PER_WORD } else { 0 };
        if self.loaded_feature != Some(feature - position) {
            self.load(feature - position);
        }
        FeatureHistogram::Packed(&self.cells[position])
    }

    /// Returns whether the node has so few rows that [`Self::occupied_bins`] is faster than a scan of all cells.
    pub(crate) fn is_sparse(&self) -> bool {
        self.node.words.len() <= MAX_SPARSE_ROWS * self.node.stride()
    }

    /// Replaces `out` with the bins of a feature whose sums are not zero, and those sums, in ascending order.
    pub(crate) fn occupied_bins(&mut self, feature: usize, out: &mut Vec<(u8, GradientPair)>) {
        self.clear();
        let (cells, mut occupied) = (&mut self.cells[0], [0u64; CELLS_PER_FEATURE / 64]);
        for (bin, pair) in self.node.column(feature) {
            cells[usize::from(bin)] = cells[usize::from(bin)].wrapping_add(pair);
            occupied[usize::from(bin) / 64] |= 1 << (bin % 64);
        }
        out.clear();
        out.reserve(self.node.rows());
        // Visit the set bits in ascending order, clearing the lowest one each time.
        for (w, mut word) in occupied.into_iter().enumerate() {
            while word != 0 {
                let bin = w * 64 + word.trailing_zeros() as usize;
                // A bin that has only rows of weight zero must count as empty, as it does in a histogram.
                if cells[bin] != 0 {
                    out.push((bin as u8, unpack(std::mem::take(&mut cells[bin]))));
                }
                word &= word - 1;
            }
        }
    }

    fn clear(&mut self) {
        if self.loaded_feature.take().is_some() {
            self.cells.as_flattened_mut().fill(0);
        }
    }

    /// Builds the histogram of a feature, or of the eight that start with it.
    fn load(&mut self, feature: usize) {
        self.clear();
        self.loaded_feature = Some(feature);
        if !self.loads_words {
            let cells = &mut self.cells[0];
            for (bin, pair) in self.node.column(feature) {
                cells[usize::from(bin)] = cells[usize::from(bin)].wrapping_add(pair);
            }
            return;
        }
        let position = 1 + feature / BINS_PER_WORD;
        let rows = self.node.words.chunks_exact(self.node.stride()).map(move |row| (row[0], row[position]));
        match self.node.features - feature {
            0..=4 => add_words::<4>(rows, self.cells.as_flattened_mut()),
            _ => add_words::<BINS_PER_WORD>(rows, self.cells.as_flattened_mut()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use sheaf_learn_core::program::{decode, encode};
    use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard};
    use sheaf_numeric::simd::SimdLevel;

    use super::*;
    use crate::binning::bins::{BinMappers, FeatureBins};
    use crate::histogram::Histogram;
    use crate::histogram::node_sums::NodeSums;
    use crate::loss::gradient_pair::GradientScale;
    use crate::params::{SplitRegularization, TreeSettings};
    use crate::split::split_gain::NodeTotals;
    use crate::split::{self, NodeHistogram};

    const FEATURES: usize = 13;

    fn pseudorandom(i: usize, j: usize) -> u64 {
        let mut x = (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (j as u64 + 1).wrapping_mul(0xd1b5_4a32_d192_ed03);
        x ^= x >> 31;
        x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ x >> 29
    }

    /// Builds binned rows. The last two features have six and three categories, and the others are numeric, some with
    /// missing values.
    fn rows(count: usize) -> (BinMappers, BinnedShard, Vec<u64>) {
        let is_missing = |i: usize, j: usize| j.is_multiple_of(3) && pseudorandom(i, j).is_multiple_of(7);
        let value = |i: usize, j: usize| (pseudorandom(i, 50 + j) % [9, 40, 250][j % 3]) as f32;
        let numbers = |j: usize| (0..count).map(|i| if is_missing(i, j) { f32::NAN } else { value(i, j) }).collect();
        let column = |j: usize| match FEATURES - j {
            from_end @ (1 | 2) => {
                EncodedColumn::Code((0..count).map(|i| (pseudorandom(i, j) % (3 * from_end as u64)) as u32).collect())
            }
            _ => EncodedColumn::F32(numbers(j)),
        };
        let feature = |j: usize| match FEATURES - j {
            from_end @ (1 | 2) => FeatureBins::Categories { bins: (0..3 * from_end as u8).collect(), count: 3 * from_end as u16 },
            _ => FeatureBins::from_edges((0..254).map(|edge| f64::from(edge) + 0.5).collect()),
        };
        let bins = BinMappers { features: (0..FEATURES).map(feature).collect(), ..BinMappers::default() };
        let columns = (0..FEATURES).map(column).collect();
        let shard = EncodedShard { rows: count, bounds: [0, count, count, count], columns, ..Default::default() };
        let binned = BinnedShard::new(SimdLevel::detect(), &EncodedSchema::default(), &bins, &shard, count).unwrap();
        let pairs =
            (0..count).map(|i| pack((pseudorandom(i, 90) % 65_533) as i32 - 32_766, 1_000 + (pseudorandom(i, 91) % 9) as i32));
        (bins, binned, pairs.collect())
    }

    fn histogram(binned: &BinnedShard, pairs: &[u64], rows: &[u16]) -> Histogram {
        let mut out = Histogram::new(0, CellLayout::uniform(FEATURES));
        rows.chunks(70).for_each(|rows| out.add(binned, pairs, rows));
        out
    }

    #[test]
    fn rows_and_histograms_give_the_same_sums() {
        let (_, binned, pairs) = rows(2_500);
        let all_rows: Vec<u16> = (0..2_500).collect();
        let (subset, other_rows) = all_rows.split_at(300);
        let (small_node, mut reordered) = (histogram(&binned, &pairs, subset), histogram(&binned, &pairs, &subset[100..]));
        reordered.merge(histogram(&binned, &pairs, &subset[..100]));
        assert!(small_node.as_small_rows().is_some() && small_node == reordered && encode(&small_node) == encode(&reordered));
        assert_eq!(decode::<Histogram>("partial", &encode(&small_node)).unwrap(), small_node);
        let expanded = small_node.to_expanded().into_sums();
        let small_node = small_node.into_sums();
        assert!(matches!((&small_node, &expanded), (NodeSums::Rows(_), NodeSums::Packed(..))));
        assert!((0..FEATURES).all(|j| small_node.reader().feature(j).pairs() == expanded.reader().feature(j).pairs()));
        assert_eq!(small_node.total(), expanded.total());
        let difference = histogram(&binned, &pairs, &all_rows).into_sums().subtract(&small_node, other_rows.len() as u64);
        assert!(difference == histogram(&binned, &pairs, other_rows).into_sums());
    }

    #[test]
    fn rows_and_histograms_give_the_same_splits() {
        let (bins, binned, mut pairs) = rows(1_000);
        // The rows in which the first feature is missing have weight zero.
        pairs.iter_mut().zip(binned.column(0).iter()).filter(|(_, bin)| **bin == u8::MAX).for_each(|(pair, _)| *pair = 0);
        let features: Vec<u32> = (0..FEATURES as u32).collect();
        let defaults = SplitRegularization { min_samples_leaf: 1, ..TreeSettings::for_tests().regularization };
        let variants = [
            defaults.clone(),
            SplitRegularization { l1: 2.0, min_samples_leaf: 4, ..defaults.clone() },
            SplitRegularization { min_data_per_group: 1, is_group_size_adaptive: false, cat_smooth: 1.0, ..defaults },
        ];
        for (case, count) in [2, 3, 5, 8, 13, 21, 34, 90, 400].into_iter().enumerate() {
            let node_rows: Vec<u16> = (0..1_000).filter(|&i| pseudorandom(i.into(), 200 + case) % 1_000 < count).collect();
            let histogram = histogram(&binned, &pairs, &node_rows);
            let sums = [histogram.to_expanded().into_sums(), histogram.into_sums()];
            let totals = NodeTotals {
                rows: node_rows.len() as u64,
                total: sums[0].total(),
                scale: GradientScale {
                    gradient: 1.0,
                    hessian: 1.0,
                    dispersion: 1.0,
                    l2: 0.0,
                    min_gain_per_level: 0.0,
                    row_hessian: None,
                },
                bounds: [f64::NEG_INFINITY, f64::INFINITY],
            };
            for (variant, monotone) in variants.iter().flat_map(|p| [(p, 0), (p, 1), (p, -1)]) {
                let regularization = SplitRegularization { monotone: vec![monotone; FEATURES - 2], ..variant.clone() };
                for random_bits in [None, Some(7), Some(u64::MAX / 3), Some(u64::MAX)] {
                    let splits = sums.each_ref().map(|sums| {
                        let node = NodeHistogram { sums, first_feature: 0, totals };
                        let best_split_of = |j| {
                            split::find_best_split(
                                SimdLevel::detect(),
                                &regularization,
                                &bins,
                                node,
                                &[j],
                                |_| random_bits,
                                |_| 0,
                            )
                        };
                        features.iter().map(|&j| best_split_of(j)).collect::<Vec<_>>()
                    });
                    assert_eq!(splits[0], splits[1], "{} rows, {regularization:?}, {random_bits:?}", node_rows.len());
                }
            }
        }
    }
}
