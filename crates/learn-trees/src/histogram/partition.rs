//! Row partitioning: tracks which rows of a shard belong to each tree node, like LightGBM's `DataPartition`.
//!
//! Rows are 16-bit indices. Each node's rows are contiguous, and splitting preserves their order.

use std::ops::Range;

use sheaf_numeric::simd::{SimdLevel, prefetch_slice};

use crate::CELLS_PER_FEATURE;
use crate::model::binned_tree::{BinRange, SplitRule};

/// A split together with the bin column that it reads.
#[derive(Debug, Clone, Copy)]
pub struct PartitionSplit<'a> {
    /// The node to split.
    pub node: usize,
    /// The bin of each row in the split's column.
    pub column: &'a [u8],
    /// The bins that go left.
    pub rule: SplitRule,
    /// The column's missing-value bin.
    pub missing_bin: u8,
}

/// The rows of one shard, grouped by the nodes of one tree.
#[derive(Debug, Clone, Default)]
pub struct RowPartition {
    rows: Vec<u16>,
    /// The range of `rows` that belongs to each node.
    spans: Vec<Range<u32>>,
}

impl RowPartition {
    /// Creates a partition with all `rows` in the root.
    pub fn new(rows: Vec<u16>) -> Self {
        let root = 0..rows.len() as u32;
        Self { rows, spans: vec![root] }
    }

    /// Restores a partition from [`RowPartition::all_rows`] and [`RowPartition::spans`].
    pub(crate) fn from_parts(rows: Vec<u16>, spans: Vec<Range<u32>>) -> Self {
        Self { rows, spans }
    }

    /// Returns the range of every node within [`RowPartition::all_rows`].
    pub(crate) fn spans(&self) -> &[Range<u32>] {
        &self.spans
    }

    /// Returns the rows of a node.
    pub fn node(&self, node: usize) -> &[u16] {
        let span = &self.spans[node];
        &self.rows[span.start as usize..span.end as usize]
    }

    /// Returns all rows, grouped by node.
    pub fn all_rows(&self) -> &[u16] {
        &self.rows
    }

    /// Number of rows.
    pub fn rows(&self) -> usize {
        self.rows.len()
    }

    /// Number of nodes.
    pub fn nodes(&self) -> usize {
        self.spans.len()
    }

    /// Applies splits, each of which appends two nodes. A split may apply to a child of an earlier one. Splits on the
    /// same column run consecutively, while it is in cache.
    ///
    /// # Panics
    /// Panics if a node does not exist or a row is out of bounds for a column.
    pub fn apply_splits(&mut self, simd_level: SimdLevel, mut splits: &[PartitionSplit<'_>]) {
        while let Some(first) = splits.first() {
            // Take the leading splits whose nodes already exist. They are independent and can be reordered.
            let node_count = self.spans.len();
            let count = splits.iter().take_while(|split| split.node < node_count).count();
            assert!(count > 0, "cannot split node {}: the tree has only {node_count} nodes", first.node);
            let mut split_indices: Vec<usize> = (0..count).collect();
            split_indices.sort_unstable_by_key(|&i| splits[i].column.as_ptr());
            let max_rows = splits[..count].iter().map(|split| self.spans[split.node].len()).max().unwrap_or(0);
            let (mut bins, mut scratch) = (Vec::new(), vec![0; max_rows]);
            self.spans.resize(node_count + 2 * count, 0..0);
            let by_column = split_indices.chunk_by(|&a, &b| splits[a].column.as_ptr() == splits[b].column.as_ptr());
            for (i, same_column) in by_column.flat_map(|group| group.iter().map(move |i| (*i, group))) {
                // Small nodes read a column in an order that the hardware cannot predict.
                if i == same_column[0] {
                    let rows: usize = same_column.iter().map(|&other| self.spans[splits[other].node].len()).sum();
                    if rows * BINS_PER_CACHE_LINE > splits[i].column.len() {
                        prefetch_slice(splits[i].column);
                    }
                }
                let Range { start, end } = self.spans[splits[i].node];
                let rows = &mut self.rows[start as usize..end as usize];
                let middle = start + splits[i].partition(simd_level, rows, &mut bins, &mut scratch) as u32;
                (self.spans[node_count + 2 * i], self.spans[node_count + 2 * i + 1]) = (start..middle, middle..end);
            }
            splits = &splits[count..];
        }
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        self.rows.len() * 2 + self.spans.len() * 8
    }
}

impl PartitionSplit<'_> {
    /// Moves the rows that go left to the front, preserving order on both sides, and returns their count.
    fn partition(&self, simd_level: SimdLevel, rows: &mut [u16], bins: &mut Vec<u8>, scratch: &mut [u16]) -> usize {
        #[cfg(target_arch = "x86_64")]
        if simd_level.has_avx512()
            && rows.len() * MAX_MEAN_GAP > self.column.len()
            && let Some(right_bins) = self.rule.right_bins(self.missing_bin)
        {
            // SAFETY: AVX-512 is available.
            let progress = unsafe { partition_avx512(rows, scratch, self.column, right_bins) };
            return finish_partition(rows, scratch, progress, |_, row| right_bins.contains(self.column[usize::from(row)]));
        }
        bins.resize(rows.len(), 0);
        let right_bins = self.gather(simd_level, rows, bins);
        let progress = match simd_level {
            // SAFETY: the guard checks that AVX2 is available.
            #[cfg(target_arch = "x86_64")]
            simd_level if simd_level.has_avx2() => unsafe { partition_avx2(rows, scratch, bins, right_bins) },
            _ => (0, 0),
        };
        finish_partition(rows, scratch, progress, |position, _| right_bins.contains(bins[position]))
    }

    /// Gathers one byte per row into `bins`, and returns the range of byte values that go right. The loads are
    /// independent, so their latencies overlap.
    fn gather(&self, simd_level: SimdLevel, rows: &[u16], bins: &mut [u8]) -> BinRange {
        let ((groups, remaining_rows), (out, out_rest)) = (rows.as_chunks::<SIMD_ROWS>(), bins.as_chunks_mut::<SIMD_ROWS>());
        let column = self.column;
        match simd_level {
            // SAFETY: the guard checks that AVX2 is available.
            #[cfg(target_arch = "x86_64")]
            simd_level if simd_level.has_avx2() && 3 * rows.len() > column.len() => unsafe { gather_avx2(column, groups, out) },
            _ => groups.iter().zip(out).for_each(|(rows, out)| gather_group(column, rows, out)),
        }
        remaining_rows.iter().zip(out_rest).for_each(|(row, out)| *out = column[usize::from(*row)]);
        // A categorical split has no range of bins, so replace each bin with 1 (left) or 0 (right).
        self.rule.right_bins(self.missing_bin).unwrap_or_else(|| {
            let goes_left = |bin: u8| u8::from(self.rule.goes_left(bin, self.missing_bin));
            if bins.len() > 2 * CELLS_PER_FEATURE {
                let table: [u8; CELLS_PER_FEATURE] = std::array::from_fn(|bin| goes_left(bin as u8));
                bins.iter_mut().for_each(|bin| *bin = table[usize::from(*bin)]);
            } else {
                bins.iter_mut().for_each(|bin| *bin = goes_left(*bin));
            }
            BinRange::new(0, 1)
        })
    }
}

const BINS_PER_CACHE_LINE: usize = 64;
/// The number of rows per SIMD register.
const SIMD_ROWS: usize = 8;
/// The mean distance between the rows of a node up to which [`partition_avx512`] is faster than gathering their bins.
#[cfg(target_arch = "x86_64")]
const MAX_MEAN_GAP: usize = 12;

#[inline(always)]
fn gather_group(column: &[u8], rows: &[u16; SIMD_ROWS], out: &mut [u8; SIMD_ROWS]) {
    rows.iter().zip(out).for_each(|(row, out)| *out = column[usize::from(*row)]);
}

/// Gathers the bins of a large node. Most of its groups lie within 32 rows, so byte shuffles can select their bins.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn gather_avx2(column: &[u8], groups: &[[u16; SIMD_ROWS]], out: &mut [[u8; SIMD_ROWS]]) {
    use std::arch::x86_64::*;

    for (rows, out) in groups.iter().zip(out) {
        let first_row = usize::from(rows[0]);
        // SAFETY: a group has 16 bytes.
        let group = unsafe { _mm_loadu_si128(rows.as_ptr().cast()) };
        let offsets = _mm_sub_epi16(group, _mm_broadcastw_epi16(group));
        if first_row + 32 > column.len().min(1 << 16) || _mm_testz_si128(offsets, _mm_set1_epi16(!31)) == 0 {
            gather_group(column, rows, out);
            continue;
        }
        // SAFETY: the column has 32 bytes from the first row on.
        let [low, high] = unsafe { column.as_ptr().add(first_row).cast::<[__m128i; 2]>().read_unaligned() };
        let offsets = _mm_packus_epi16(offsets, offsets);
        // The shuffles use the four low bits of an offset, and the fifth selects between them.
        let bins = _mm_blendv_epi8(_mm_shuffle_epi8(low, offsets), _mm_shuffle_epi8(high, offsets), _mm_slli_epi16::<3>(offsets));
        *out = _mm_cvtsi128_si64(bins).to_le_bytes();
    }
}

/// Partitions the rows that a SIMD kernel has left, appends all that go right, and returns the number that go left.
#[inline(always)]
fn finish_partition(
    rows: &mut [u16],
    scratch: &mut [u16],
    (processed, mut right_count): (usize, usize),
    goes_right: impl Fn(usize, u16) -> bool,
) -> usize {
    for position in processed..rows.len() {
        let row = rows[position];
        // Write the row to both sides and advance only one, which avoids a branch.
        (rows[position - right_count], scratch[right_count]) = (row, row);
        right_count += usize::from(goes_right(position, row));
    }
    let left_count = rows.len() - right_count;
    rows[left_count..].copy_from_slice(&scratch[..right_count]);
    left_count
}

/// Partitions full groups of rows with AVX2, leaving those that go right in `scratch`. Returns the number of rows
/// processed and the number that go right.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,popcnt")]
fn partition_avx2(rows: &mut [u16], scratch: &mut [u16], bins: &[u8], right_bins: BinRange) -> (usize, usize) {
    use std::arch::x86_64::*;

    /// For each row mask, the byte shuffle that moves the selected rows to the front.
    static COMPACTION_SHUFFLES: [u128; 256] = {
        let (mut out, mut mask) = ([0; 256], 1usize);
        while mask < 256 {
            // Prepend the two byte indices of the lowest selected row to the shuffle of the remaining rows.
            out[mask] = out[mask & (mask - 1)] << 16 | (0x0100 + 0x0202 * mask.trailing_zeros() as u128);
            mask += 1;
        }
        out
    };
    assert!(rows.len() == bins.len() && rows.len() <= scratch.len(), "expected one bin and one spare element per row");
    let (shift, end) = (_mm_set1_epi8(right_bins.shift), _mm_set1_epi8(right_bins.end));
    let (mut processed, mut right_count) = (0, 0);
    for bins in bins.as_chunks::<SIMD_ROWS>().0 {
        // Bit `i` is set if row `i` goes right. This is `BinRange::contains` for eight rows.
        let mask =
            _mm_movemask_epi8(_mm_cmpgt_epi8(end, _mm_add_epi8(_mm_cvtsi64_si128(i64::from_le_bytes(*bins)), shift))) as u8;
        // SAFETY: `right_count <= processed`, and the assertion guarantees that both slices have `processed +
        // SIMD_ROWS` elements.
        unsafe {
            let group = _mm_loadu_si128(rows.as_ptr().add(processed).cast());
            let compact =
                |mask: u8| _mm_shuffle_epi8(group, _mm_loadu_si128((&raw const COMPACTION_SHUFFLES[usize::from(mask)]).cast()));
            _mm_storeu_si128(rows.as_mut_ptr().add(processed - right_count).cast(), compact(!mask));
            _mm_storeu_si128(scratch.as_mut_ptr().add(right_count).cast(), compact(mask));
        }
        processed += SIMD_ROWS;
        right_count += mask.count_ones() as usize;
    }
    (processed, right_count)
}

/// Like [`partition_avx2`], but reads the column itself. It marks the column's rows that go right in a bitset. A group of
/// 16 rows mostly lies within 1,024 bits, so one permutation of two registers replaces a load per row.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512vl,avx512bw,popcnt")]
fn partition_avx512(rows: &mut [u16], scratch: &mut [u16], column: &[u8], right_bins: BinRange) -> (usize, usize) {
    use std::arch::x86_64::*;

    let max_row = usize::from(rows.iter().copied().fold(0, u16::max));
    assert!(max_row < column.len() && rows.len() <= scratch.len(), "expected one bin and one spare element per row");
    let (shift, end) = (_mm512_set1_epi8(right_bins.shift), _mm512_set1_epi8(right_bins.end));
    let (blocks, rest) = column.as_chunks::<64>();
    let mut bitset = vec![0u64; blocks.len() + 1 + 1_024 / 64];
    for (bits, bins) in bitset.iter_mut().zip(blocks) {
        // SAFETY: a block has 64 bytes.
        *bits = _mm512_cmpgt_epi8_mask(end, _mm512_add_epi8(unsafe { _mm512_loadu_si512(bins.as_ptr().cast()) }, shift));
    }
    bitset[blocks.len()] = rest.iter().rfold(0, |bits, bin| 2 * bits + u64::from(right_bins.contains(*bin)));
    // All masks are computed first, so that their loads do not wait behind stores that depend on earlier masks.
    let mut masks = vec![0u16; rows.len() / 16];
    for (mask, group) in masks.iter_mut().zip(rows.as_chunks::<16>().0) {
        let first_word = group[0] / 32;
        // SAFETY: a group has 32 bytes, and the bitset has 1,024 bits from any row's word on.
        unsafe {
            let group = _mm512_cvtepu16_epi32(_mm256_loadu_si256(group.as_ptr().cast()));
            let word_indices = _mm512_srli_epi32::<5>(group);
            let offsets = _mm512_sub_epi32(word_indices, _mm512_set1_epi32(first_word.into()));
            let words = if _mm512_test_epi32_mask(offsets, _mm512_set1_epi32(!31)) == 0 {
                let [low, high] = bitset.as_ptr().cast::<u32>().add(first_word.into()).cast::<[__m512i; 2]>().read_unaligned();
                _mm512_permutex2var_epi32(low, offsets, high)
            } else {
                _mm512_i32gather_epi32::<4>(word_indices, bitset.as_ptr().cast())
            };
            *mask = _mm512_test_epi32_mask(_mm512_rorv_epi32(words, group), _mm512_set1_epi32(1));
        }
    }
    let (mut processed, mut right_count) = (0, 0);
    for mask in masks {
        // SAFETY: `right_count <= processed`, and both slices have `processed + 16` elements.
        unsafe {
            let group = _mm512_cvtepu16_epi32(_mm256_loadu_si256(rows.as_ptr().add(processed).cast()));
            let compact = |mask: u16| _mm512_cvtepi32_epi16(_mm512_mask_compress_epi32(group, mask, group));
            _mm256_storeu_si256(rows.as_mut_ptr().add(processed - right_count).cast(), compact(!mask));
            _mm256_storeu_si256(scratch.as_mut_ptr().add(right_count).cast(), compact(mask));
        }
        processed += 16;
        right_count += mask.count_ones() as usize;
    }
    (processed, right_count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_may_repeat_descend_and_have_long_gaps() {
        for length in [1, 63, 64, 5_003, 1 << 16] {
            let column: Vec<u8> = (0..length).map(|row: usize| (row * row / 7) as u8).collect();
            let rule = SplitRule::Threshold { bin: 99, missing_left: true };
            let with_gaps = (0..length).filter(|row| row % 3_000 < 700).flat_map(|row| [row; 2]);
            let rows: Vec<u16> = with_gaps.chain((0..length).rev()).chain(0..length).map(|row| row as u16).collect();
            let (left, right): (Vec<u16>, Vec<u16>) =
                rows.iter().partition(|row| rule.goes_left(column[usize::from(**row)], 255));
            for simd_level in SimdLevel::available() {
                let mut partition = RowPartition::new(rows.clone());
                partition.apply_splits(simd_level, &[PartitionSplit { node: 0, column: &column, rule, missing_bin: 255 }]);
                assert!(partition.node(1) == left && partition.node(2) == right, "{length} rows, {}", simd_level.name());
            }
        }
    }

    #[test]
    fn partitioning_is_stable() {
        let columns: Vec<Vec<u8>> =
            (0..3u32).map(|j| (0..1_000u32).map(|i| ((i * 7 + j * 91 * (i % 13)) % 256) as u8).collect()).collect();
        let threshold_rule = |bin, missing_left| SplitRule::Threshold { bin, missing_left };
        // These split nodes that earlier splits create, on unordered features. The last one sends all rows left.
        let splits = [
            (0, 2, threshold_rule(127, true)),
            (2, 1, SplitRule::Categorical([0x1234_5678_9abc_def0; 4])),
            (1, 0, threshold_rule(254, false)),
            (4, 1, threshold_rule(0, false)),
            (8, 0, threshold_rule(254, true)),
        ];
        let splits = splits.map(|(node, j, rule)| PartitionSplit { node, column: &columns[j], rule, missing_bin: 255 });
        let mut expected_rows: Vec<Vec<u16>> = vec![(0..1_000u16).filter(|i| i % 5 != 0).collect()];
        for split in splits {
            let (left, right) =
                expected_rows[split.node].iter().partition(|row| split.rule.goes_left(split.column[usize::from(**row)], 255));
            expected_rows.extend([left, right]);
        }
        for simd_level in SimdLevel::available() {
            let (mut partition, mut one_by_one) =
                (RowPartition::new(expected_rows[0].clone()), RowPartition::new(expected_rows[0].clone()));
            partition.apply_splits(simd_level, &splits);
            splits.iter().for_each(|split| one_by_one.apply_splits(simd_level, &[*split]));
            assert_eq!((partition.nodes(), partition.all_rows()), (expected_rows.len(), one_by_one.all_rows()));
            assert!([3, 5, 6, 7, 9, 10].iter().all(|&node| partition.node(node) == expected_rows[node]));
            assert!(partition.node(10).is_empty());
        }
    }
}
