//! Row-based representation of small nodes.
//!
//! For a node with few rows, the binned rows are smaller than its histogram. They also suffice to grow the whole
//! subtree below the node without requesting more histograms.
//!
//! A *word* is a `u64` that holds either a packed gradient and Hessian or eight one-byte bins. A histogram *cell* holds
//! the sums of one bin of one feature.

use super::CELLS_PER_FEATURE;
use super::binned_tree::SplitRule;
use super::histogram::{GradientPair, pack, unpack};
use super::layout::{BINS_PER_WORD, BinnedShard, bin_swizzle};
use super::node_sums::FeatureHistogram;
use crate::kernels::simd::prefetch;

/// The upper limit on the number of rows in a small node.
pub(super) const MAX_SMALL_NODE_ROWS: usize = 1_024;
/// The serialized size of a quantized gradient and Hessian.
const PAIR_BYTES: usize = 4;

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

    /// Returns the maximum number of rows to store in this form, so that they take no more memory than a histogram.
    pub fn max_rows(features: usize) -> usize {
        MAX_SMALL_NODE_ROWS.min(features * CELLS_PER_FEATURE / (1 + features.div_ceil(BINS_PER_WORD)))
    }

    /// Returns the number of words per row.
    pub(super) fn stride(&self) -> usize {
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
    pub(super) fn words(&self) -> &[u64] {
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
        new_words.chunks_exact_mut(stride).zip(rows).for_each(|(out, &row)| out[0] = pairs[usize::from(row)]);
        for (word_index, feature) in (0..self.features).step_by(BINS_PER_WORD).enumerate() {
            // Undo the swizzle that the shard's row-major layout applies to the bins.
            let swizzle_mask = u64::from_le_bytes(std::array::from_fn(|k| bin_swizzle(first_feature + feature + k)));
            // Clear the bytes of the mask that lie beyond the last feature.
            let swizzle_mask = swizzle_mask & u64::MAX >> (8 * (feature + BINS_PER_WORD).saturating_sub(self.features));
            for (out, &row) in new_words.chunks_exact_mut(stride).zip(rows) {
                out[1 + word_index] = words[usize::from(row) * binned.stride() + word_index] ^ swizzle_mask;
            }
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
    pub(super) fn column(&self, feature: usize) -> impl Iterator<Item = (u8, u64)> {
        let (word_index, shift) = (1 + feature / BINS_PER_WORD, feature % BINS_PER_WORD * 8);
        self.words.chunks_exact(self.stride()).map(move |row| ((row[word_index] >> shift) as u8, row[0]))
    }

    /// Returns the same rows with only some of their features.
    pub(super) fn slice(&self, features: std::ops::Range<usize>) -> Self {
        let mut result = Self::new(features.len());
        let stride = result.stride();
        result.words.resize(self.rows() * stride, 0);
        for (row, sliced) in self.words.chunks_exact(self.stride()).zip(result.words.chunks_exact_mut(stride)) {
            sliced[0] = row[0];
            for (position, feature) in features.clone().enumerate() {
                let bin = (row[1 + feature / BINS_PER_WORD] >> (feature % BINS_PER_WORD * 8)) & 0xff;
                sliced[1 + position / BINS_PER_WORD] |= bin << (position % BINS_PER_WORD * 8);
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
        let (word_index, shift) = (1 + feature / BINS_PER_WORD, feature % BINS_PER_WORD * 8);
        let mut children = [Self::new(self.features), Self::new(self.features)];
        for row in self.words.chunks_exact(self.stride()) {
            let is_left = rule.goes_left((row[word_index] >> shift) as u8, missing_bin);
            children[usize::from(!is_left)].words.extend_from_slice(row);
        }
        children
    }

    /// Calls `visit` with the histogram cell index and the packed gradient pair of every row and feature.
    pub(super) fn for_each_cell(&self, mut visit: impl FnMut(usize, u64)) {
        for row in self.words.chunks_exact(self.stride()) {
            for feature in 0..self.features {
                let bin = (row[1 + feature / BINS_PER_WORD] >> (feature % BINS_PER_WORD * 8)) as u8;
                visit(feature * CELLS_PER_FEATURE + usize::from(bin), row[0]);
            }
        }
    }

    /// Serializes the rows in a canonical order, independent of the order in which they were added.
    pub fn write(&self, out: &mut Vec<u8>) {
        let stride = self.stride();
        // Sort by a key that has the gradient and Hessian above the row index. Full rows only need comparing on the
        // rare ties.
        let key = |(pair, row_index): (&u64, u64)| (pair >> 32 << 48) | (pair & 0xffff) << 32 | row_index;
        let row = |key: &u64| &self.words[*key as u32 as usize * stride..][..stride];
        let mut keys: Vec<u64> = self.words.iter().step_by(stride).zip(0..).map(key).collect();
        keys.sort_unstable();
        keys.chunk_by_mut(|a, b| a >> 32 == b >> 32).for_each(|ties| ties.sort_unstable_by_key(row));
        out.reserve(keys.len() * (PAIR_BYTES + self.features) + BINS_PER_WORD);
        for row in keys.iter().map(row) {
            let [gradient, hessian] = unpack(row[0]);
            out.extend_from_slice(&(gradient as i16).to_le_bytes());
            out.extend_from_slice(&(hessian as u16).to_le_bytes());
            let end = out.len() + self.features;
            row[1..].iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
            out.truncate(end);
        }
    }

    /// Deserializes the output of [`SmallNodeRows::write`]. Returns `None` if the size is invalid.
    pub fn read(features: usize, rows: usize, bytes: &[u8]) -> Option<Self> {
        let mut node = Self::new(features);
        if rows > Self::max_rows(features) || bytes.len() != rows * (PAIR_BYTES + features) {
            return None;
        }
        node.words.reserve(rows * node.stride());
        for row in bytes.chunks_exact(PAIR_BYTES + features) {
            let (pair, bins) = row.split_at(PAIR_BYTES);
            let gradient = i16::from_le_bytes([pair[0], pair[1]]);
            node.words.push(pack(gradient.into(), u16::from_le_bytes([pair[2], pair[3]]).into()));
            let (words, rest) = bins.as_chunks::<BINS_PER_WORD>();
            words.iter().for_each(|word| node.words.push(u64::from_le_bytes(*word)));
            if !rest.is_empty() {
                node.words.push(rest.iter().rfold(0, |word, bin| word << 8 | u64::from(*bin)));
            }
        }
        Some(node)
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

/// Builds the histogram of a small node on demand, eight features at a time.
pub struct SmallNodeReader<'a> {
    node: &'a SmallNodeRows,
    /// The group of eight features that `cells` currently holds.
    loaded_group: Option<usize>,
    /// The packed sums of each bin, for each feature of the loaded group.
    cells: Vec<[u64; CELLS_PER_FEATURE]>,
    /// A bitset of the occupied cells.
    occupied: Vec<[u64; CELLS_PER_FEATURE / 64]>,
}

impl<'a> SmallNodeReader<'a> {
    pub(super) fn new(node: &'a SmallNodeRows) -> Self {
        Self {
            node,
            loaded_group: None,
            cells: vec![[0; CELLS_PER_FEATURE]; BINS_PER_WORD],
            occupied: vec![[0; CELLS_PER_FEATURE / 64]; BINS_PER_WORD],
        }
    }

    /// Returns the cells of a feature. Reading features in ascending order is fastest.
    pub(super) fn feature(&mut self, feature: usize) -> FeatureHistogram<'_> {
        self.load_group(feature / BINS_PER_WORD);
        FeatureHistogram::Packed(&self.cells[feature % BINS_PER_WORD])
    }

    /// Replaces `out` with the occupied bins of a feature and their sums, in ascending order.
    pub(super) fn occupied_bins(&mut self, feature: usize, out: &mut Vec<(u8, GradientPair)>) {
        self.load_group(feature / BINS_PER_WORD);
        out.clear();
        // Dense nodes do not track their occupied bins while loading, so find them now.
        if self.is_dense() {
            let occupied = &mut self.occupied[feature % BINS_PER_WORD];
            *occupied = [0; CELLS_PER_FEATURE / 64];
            self.node.column(feature).for_each(|(bin, _)| occupied[usize::from(bin) / 64] |= 1 << (bin % 64));
        }
        let cells = &self.cells[feature % BINS_PER_WORD];
        // Visit the set bits in ascending order, clearing the lowest one each time.
        for (w, &word) in self.occupied[feature % BINS_PER_WORD].iter().enumerate() {
            let mut word = word;
            while word != 0 {
                let bin = w * 64 + word.trailing_zeros() as usize;
                out.push((bin as u8, unpack(cells[bin])));
                word &= word - 1;
            }
        }
    }

    /// Returns whether there are so many rows that clearing all cells is cheaper than tracking the occupied ones.
    fn is_dense(&self) -> bool {
        // The cutoff is 24 rows.
        self.node.words.len() > 24 * self.node.stride()
    }

    /// Builds the histograms of the eight features of `group`, unless they are already loaded.
    fn load_group(&mut self, group: usize) {
        if self.loaded_group == Some(group) {
            return;
        }
        self.loaded_group = Some(group);
        if self.is_dense() {
            let cells = &mut self.cells[..BINS_PER_WORD];
            cells.as_flattened_mut().fill(0);
            for row in self.node.words.chunks_exact(self.node.stride()) {
                let (pair, bins) = (row[0], row[1 + group].to_le_bytes());
                for (cells, bin) in cells.iter_mut().zip(bins) {
                    cells[usize::from(bin)] = cells[usize::from(bin)].wrapping_add(pair);
                }
            }
            return;
        }
        // Clear only the cells that the previous group occupied.
        for (cells, occupied) in self.cells.iter_mut().zip(&mut self.occupied) {
            for (w, word) in occupied.iter_mut().enumerate() {
                while *word != 0 {
                    cells[w * 64 + word.trailing_zeros() as usize] = 0;
                    *word &= *word - 1;
                }
            }
        }
        for row in self.node.words.chunks_exact(self.node.stride()) {
            let bins = row[1 + group].to_le_bytes();
            for ((cells, occupied), bin) in self.cells.iter_mut().zip(&mut self.occupied).zip(bins) {
                let cell = &mut cells[usize::from(bin)];
                *cell = cell.wrapping_add(row[0]);
                occupied[usize::from(bin) / 64] |= 1 << (bin % 64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;
    use crate::algorithms::gradient_boosting::from_params;
    use crate::kernels::SimdLevel;
    use crate::program::{decode, encode};
    use crate::shard::{EncodedColumn, EncodedSchema, EncodedShard};
    use crate::trees::bins::{BinMappers, FeatureBins};
    use crate::trees::histogram::{Histogram, HistogramFeatures};
    use crate::trees::node_sums::NodeSums;
    use crate::trees::split::{self, GradientScale, NodeHistogram, NodeTotals};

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
        let mut out = Histogram::new(FEATURES);
        rows.chunks(70).for_each(|rows| out.add(binned, pairs, rows, &HistogramFeatures::All));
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
        assert!(matches!((&small_node, &expanded), (NodeSums::Rows(_), NodeSums::Packed(_))));
        assert!((0..FEATURES).all(|j| small_node.reader().feature(j).pairs() == expanded.reader().feature(j).pairs()));
        assert_eq!(small_node.total(), expanded.total());
        let difference = histogram(&binned, &pairs, &all_rows).into_sums().subtract(&small_node, other_rows.len() as u64);
        assert!(difference == histogram(&binned, &pairs, other_rows).into_sums());
    }

    #[test]
    fn rows_and_histograms_give_the_same_splits() {
        let (bins, binned, pairs) = rows(1_000);
        let features: Vec<u32> = (0..FEATURES as u32).collect();
        let params = [json!({}), json!({"l1": 2.0, "min_samples_leaf": 4}), json!({"min_data_per_group": 1, "cat_smooth": 1})];
        for (case, count) in [2, 3, 5, 8, 13, 21, 34, 90, 400].into_iter().enumerate() {
            let node_rows: Vec<u16> = (0..1_000).filter(|&i| pseudorandom(i.into(), 200 + case) % 1_000 < count).collect();
            let histogram = histogram(&binned, &pairs, &node_rows);
            let sums = [histogram.to_expanded().into_sums(), histogram.into_sums()];
            let totals = NodeTotals {
                rows: node_rows.len() as u64,
                total: sums[0].total(),
                scale: GradientScale { gradient: 1.0, hessian: 1.0, dispersion: 1.0 },
                bounds: [f64::NEG_INFINITY, f64::INFINITY],
            };
            for (params, monotone) in params.iter().flat_map(|p| [(p, 0), (p, 1), (p, -1)]) {
                let mut params: BTreeMap<_, _> = serde_json::from_value(params.clone()).unwrap();
                params.insert("objective".into(), "squared_error".into());
                params.entry("min_samples_leaf".into()).or_insert(1.into());
                let mut regularization =
                    from_params(&params, &EncodedSchema::default(), SimdLevel::detect()).unwrap().settings.regularization;
                regularization.monotone = vec![monotone; FEATURES - 2];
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
