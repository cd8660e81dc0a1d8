//! Memory layout of a binned shard, in which every feature value is replaced by its one-byte bin.
//!
//! The bins are stored twice: row-major for building histograms, and column-major for partitioning rows. The row-major
//! layout packs the bins of eight features into each 64-bit word. A shard with [`BundledBins`] builds its histograms
//! from those, and has no row-major bins unless they are asked for. It also drops the columns that the bundle can
//! restore quickly.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::OnceLock;

use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard};
use sheaf_numeric::simd::SimdLevel;

use super::bundled_bins::BundledBins;
use super::partition::{PartitionSplit, RowPartition};
use super::sparse_layout::SparseBins;
use crate::BINS_PER_WORD;
use crate::binning::bins::{BinMappers, bin_column};
use crate::binning::category_folds::ShardFolds;
use crate::model::binned_tree::BinnedSplit;

/// Rows that are transposed together, so that their output stays in the CPU cache.
const TILE_ROWS: usize = 512;
/// A bundled column is not stored if it has at least this many rows for each one outside its default bin.
const MIN_ROWS_PER_ENTRY: usize = 16;

/// One aligned cache line, so that a row spans as few lines as possible.
#[derive(Debug, Clone, Copy)]
#[repr(align(64))]
struct CacheLine([u64; 8]);

/// The number of words in half a cache line. Histograms process this many words per chunk of rows.
pub(crate) const HALF_LINE_WORDS: usize = 4;

/// Returns the mask with which a feature's bins are XORed in the row-major layout, to avoid cache conflict misses.
///
/// If most rows have the same bin in many features (missing values or zeros), the histogram entries of those bins would
/// be a power of two apart and evict each other. The mask is a multiple of eight, so it permutes whole cache lines of
/// eight entries and is cheap to undo.
#[inline(always)]
pub(crate) const fn bin_swizzle(feature: usize) -> u8 {
    (feature / 2 % 16 * 8) as u8
}

/// The binned rows of a shard.
#[derive(Debug, Default)]
pub struct BinnedShard {
    rows: usize,
    features: usize,
    /// The number of words per row.
    stride: usize,
    /// The row-major bins.
    lines: OnceLock<Vec<CacheLine>>,
    /// The column-major bins.
    columns: Vec<u8>,
    /// If there is a bundle, the features that `columns` has, in ascending order.
    stored_features: Vec<usize>,
    /// The bins other than the most frequent ones, if they are few.
    bundle: Option<BundledBins>,
    /// The bins of sparse features. If present, there are no dense features.
    sparse: Option<SparseBins>,
}

impl BinnedShard {
    /// Bins the first `rows` rows of a shard.
    ///
    /// # Errors
    /// Returns an error if the shard does not match the schema.
    pub fn new(
        simd_level: SimdLevel,
        schema: &EncodedSchema,
        bins: &BinMappers,
        shard: &EncodedShard,
        rows: usize,
    ) -> Result<Self, LearnError> {
        if let Some(columns) = &bins.sparse {
            return Ok(Self::from_sparse(rows, SparseBins::new(&DesignMatrix::new(schema, shard, 0..rows)?, bins, columns)));
        }
        let features = bins.features.len();
        let mut columns = vec![0; rows * features];
        let folds = ShardFolds::new(bins.fold_rule, shard);
        for (j, feature) in bins.features.iter().enumerate() {
            let out = &mut columns[j * rows..(j + 1) * rows];
            let source = bins.source_feature(j as u32) as usize;
            let Some(column) = shard.columns.get(source) else {
                return Err(LearnError::Data(format!("shard {} has only {} columns", shard.index, shard.columns.len())));
            };
            let unseen_bin = if let (Some(encoding), EncodedColumn::Code(codes)) = (bins.encodings.get(&(j as u32)), column) {
                encoding.bin_rows(&folds.assign(source), codes, out);
                encoding.unseen_bin()
            } else {
                bin_column(simd_level, feature, column, out).map_err(|problem| {
                    let name = schema.features.get(source).map_or("", |f| f.name.as_str());
                    LearnError::Data(format!("column `{name}` of shard {}: {problem}", shard.index))
                })?;
                feature.missing_bin()
            };
            // The first bin column of a feature with statistics has an encoding.
            if bins.encodings.contains_key(&(source as u32)) {
                folds.list_hidden_rows(source).for_each(|row| out[row] = unseen_bin);
            }
        }
        Ok(Self::from_columns(rows, features, columns))
    }

    /// Builds the bundle or the row-major layout from the column-major one.
    pub(crate) fn from_columns(rows: usize, features: usize, columns: Vec<u8>) -> Self {
        let mut binned = Self { rows, features, stride: stride(features), ..Self::default() };
        if let Some(bundle) = BundledBins::new(rows, &columns) {
            binned.stored_features = (0..features).filter(|j| bundle.count_entries(*j) * MIN_ROWS_PER_ENTRY > rows).collect();
            let stored: Vec<&[u8]> = binned.stored_features.iter().map(|j| &columns[j * rows..][..rows]).collect();
            binned.columns = stored.concat();
            binned.bundle = Some(bundle);
        } else {
            binned.columns = columns;
            binned.lines = binned.build_lines().into();
        }
        binned
    }

    fn build_lines(&self) -> Vec<CacheLine> {
        let Self { rows, stride, .. } = *self;
        let expanded = self.bundle.as_ref().map(|bundle| bundle.expand(0..self.features));
        let columns = expanded.as_ref().unwrap_or(&self.columns);
        let mut lines = vec![CacheLine([0; 8]); (rows * stride).div_ceil(8)];
        for first_row in (0..rows).step_by(TILE_ROWS) {
            for (word_index, group) in columns.chunks(rows * BINS_PER_WORD).enumerate() {
                transpose(group, rows, first_row..rows.min(first_row + TILE_ROWS), word_index, stride, &mut lines);
            }
        }
        lines
    }

    /// Expands some rows of a bundle to a shard that has only row-major bins.
    pub(crate) fn from_bundled_rows(bundle: &BundledBins, rows: &[u16]) -> Self {
        bundle.prefetch_rows(rows);
        let default_bins = bundle.default_bins();
        let (features, stride) = (default_bins.len(), stride(default_bins.len()));
        let to_word = |feature: usize, byte: u8| u64::from(byte) << (8 * (feature % BINS_PER_WORD));
        let mut default_row = vec![0; stride];
        for (feature, bin) in default_bins.iter().enumerate() {
            default_row[feature / BINS_PER_WORD] |= to_word(feature, bin ^ bin_swizzle(feature));
        }
        let mut lines = vec![CacheLine([0; 8]); (rows.len() * stride).div_ceil(8)];
        for (words, row) in flatten_lines_mut(&mut lines).chunks_exact_mut(stride).zip(rows) {
            words.copy_from_slice(&default_row);
            for (feature, bin) in bundle.other_bins(usize::from(*row)) {
                words[feature / BINS_PER_WORD] ^= to_word(feature, bin ^ default_bins[feature]);
            }
        }
        Self { rows: rows.len(), features, stride, lines: lines.into(), ..Self::default() }
    }

    /// Wraps the bins of sparse features.
    pub(crate) fn from_sparse(rows: usize, sparse: SparseBins) -> Self {
        Self { rows, lines: Vec::new().into(), sparse: Some(sparse), ..Self::default() }
    }

    pub(crate) fn bundle(&self) -> Option<&BundledBins> {
        self.bundle.as_ref()
    }

    /// Returns the bins of sparse features.
    pub(crate) fn sparse(&self) -> Option<&SparseBins> {
        self.sparse.as_ref()
    }

    /// Number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Number of features.
    pub fn features(&self) -> usize {
        self.features
    }

    /// Returns the number of words per row.
    pub fn stride(&self) -> usize {
        self.stride
    }

    /// Returns the row-major bins. Byte `j % 8` of word `stride * row + j / 8` is the bin of feature `j`, XORed with
    /// [`bin_swizzle`]. A bundled shard builds them in the first call.
    pub(crate) fn words(&self) -> &[u64] {
        flatten_lines(self.lines.get_or_init(|| self.build_lines()))
    }

    /// Returns the bins of one feature.
    pub fn column(&self, feature: usize) -> Cow<'_, [u8]> {
        let position = match (&self.bundle, self.stored_features.binary_search(&feature)) {
            (None, _) => feature,
            (Some(_), Ok(position)) => position,
            (Some(bundle), Err(_)) => return Cow::Owned(bundle.expand(feature..feature + 1)),
        };
        Cow::Borrowed(&self.columns[position * self.rows..][..self.rows])
    }

    /// Returns the bins of all features in column-major order, unless they are sparse or bundled.
    pub(crate) fn columns(&self) -> Option<&[u8]> {
        (self.bundle.is_none() && self.sparse.is_none()).then_some(self.columns.as_slice())
    }

    /// Applies splits to a partition of these rows.
    pub(crate) fn apply_splits(
        &self,
        simd_level: SimdLevel,
        bins: &BinMappers,
        splits: &[BinnedSplit],
        partition: &mut RowPartition,
    ) {
        if let Some(sparse) = &self.sparse {
            return sparse.apply_splits(simd_level, bins, splits, partition);
        }
        let mut columns: BTreeMap<u32, Cow<'_, [u8]>> = BTreeMap::new();
        for split in splits {
            columns.entry(split.feature).or_insert_with(|| self.column(split.feature as usize));
        }
        let to_partition_split = |&BinnedSplit { node, feature, rule, .. }: &BinnedSplit| {
            let missing_bin = bins.features[feature as usize].missing_bin();
            PartitionSplit { node: node as usize, column: &columns[&feature], rule, missing_bin }
        };
        let splits: Vec<PartitionSplit<'_>> = splits.iter().map(to_partition_split).collect();
        partition.apply_splits(simd_level, &splits);
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        self.lines.get().map_or(0, Vec::len) * 64
            + self.columns.len()
            + self.bundle.as_ref().map_or(0, BundledBins::bytes)
            + self.sparse.as_ref().map_or(0, SparseBins::bytes)
    }
}

/// Reinterprets cache lines as a slice of words.
fn flatten_lines(lines: &[CacheLine]) -> &[u64] {
    // SAFETY: a `CacheLine` is exactly eight words, with stricter alignment and no padding.
    unsafe { std::slice::from_raw_parts(lines.as_ptr().cast(), lines.len() * 8) }
}

fn flatten_lines_mut(lines: &mut [CacheLine]) -> &mut [u64] {
    // SAFETY: see `flatten_lines`.
    unsafe { std::slice::from_raw_parts_mut(lines.as_mut_ptr().cast(), lines.len() * 8) }
}

/// Returns the number of words per row, including padding.
///
/// Rows of up to half a cache line are padded to a power of two, so that they never straddle two lines. Longer rows are
/// padded to an even number of words, which makes unnecessary straddling rare at a small cost in memory.
fn stride(features: usize) -> usize {
    let words = features.div_ceil(BINS_PER_WORD).max(1);
    if words <= HALF_LINE_WORDS { words.next_power_of_two() } else { words.next_multiple_of(2) }
}

/// Transposes the rows `tile` of up to eight columns into word `word_index` of each row.
fn transpose(columns: &[u8], rows: usize, tile: Range<usize>, word_index: usize, stride: usize, lines: &mut [CacheLine]) {
    static ZEROS: [u8; TILE_ROWS] = [0; TILE_ROWS];
    let count = columns.len() / rows;
    let swizzle_mask = (0..count).fold(0, |word, k| word | u64::from(bin_swizzle(word_index * BINS_PER_WORD + k)) << (8 * k));
    let column = |k: usize| if k < count { &columns[k * rows..][tile.clone()] } else { &ZEROS[..tile.len()] };
    // Split each column into blocks of eight rows and a remainder.
    let columns: [(&[[u8; 8]], &[u8]); BINS_PER_WORD] = std::array::from_fn(|k| column(k).as_chunks());
    let mut store = |row: usize, word: u64| {
        let index = (tile.start + row) * stride + word_index;
        lines[index / 8].0[index % 8] = word ^ swizzle_mask;
    };
    let load_block = |block: usize| std::array::from_fn(|k| u64::from_le_bytes(columns[k].0[block]));
    let load_remainder = |row: usize| u64::from_le_bytes(std::array::from_fn(|k| columns[k].1[row]));
    let blocks = tile.len() / 8;
    for block in 0..blocks {
        let words = transpose_bytes(load_block(block));
        words.into_iter().enumerate().for_each(|(row, word)| store(block * 8 + row, word));
    }
    for row in 0..tile.len() % 8 {
        store(blocks * 8 + row, load_remainder(row));
    }
}

/// Transposes an 8x8 byte matrix by swapping its off-diagonal 4x4, 2x2 and 1x1 blocks.
#[inline(always)]
fn transpose_bytes(mut words: [u64; 8]) -> [u64; 8] {
    for (size, mask) in [(4, 0x0000_0000_ffff_ffff_u64), (2, 0x0000_ffff_0000_ffff), (1, 0x00ff_00ff_00ff_00ff)] {
        for pair in 0..4 {
            let upper = pair / size * 2 * size + pair % size;
            let swapped = ((words[upper] >> (8 * size)) ^ words[upper + size]) & mask;
            words[upper] ^= swapped << (8 * size);
            words[upper + size] ^= swapped;
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_layouts_hold_the_same_bins() {
        for (rows, features) in [(0, 3), (1, 1), (7, 8), (8, 9), (TILE_ROWS, 28), (2 * TILE_ROWS + 13, 43), (5, 0)] {
            let bin = |row: usize, feature: usize| (row * 31 + feature * 101 + row / 7) as u8;
            let columns = (0..features).flat_map(|feature| (0..rows).map(move |row| bin(row, feature))).collect();
            let binned = BinnedShard::from_columns(rows, features, columns);
            for (row, feature) in (0..rows).flat_map(|row| (0..features).map(move |feature| (row, feature))) {
                let word = binned.words()[row * binned.stride() + feature / BINS_PER_WORD];
                assert_eq!(
                    word.to_le_bytes()[feature % BINS_PER_WORD] ^ bin_swizzle(feature),
                    bin(row, feature),
                    "row {row}, feature {feature}"
                );
            }
        }
    }

    #[test]
    fn a_bundled_shard_restores_its_columns() {
        let (rows, features) = (700, 75);
        let bin = |row: usize, j: usize| if j % 40 == 5 || (row + j).is_multiple_of(31) { row as u8 } else { j as u8 % 3 };
        let columns: Vec<u8> = (0..features).flat_map(|j| (0..rows).map(move |row| bin(row, j))).collect();
        let binned = BinnedShard::from_columns(rows, features, columns.clone());
        assert_eq!(binned.stored_features, [5, 45]);
        for (feature, column) in columns.chunks(rows).enumerate() {
            assert_eq!(&binned.column(feature)[..], column);
        }
    }

    #[test]
    fn expanded_rows_of_a_bundle_equal_the_row_major_bins() {
        let (rows, features) = (700, 75);
        let bin = |row: usize, feature: usize| if (row * 7 + feature).is_multiple_of(31) { row as u8 } else { feature as u8 % 3 };
        let columns = (0..features).flat_map(|feature| (0..rows).map(move |row| bin(row, feature))).collect();
        let binned = BinnedShard::from_columns(rows, features, columns);
        let selected = [699, 0, 255, 255, 31];
        let expanded = BinnedShard::from_bundled_rows(binned.bundle().expect("few bins differ"), &selected);
        assert!(binned.lines.get().is_none());
        for (words, row) in expanded.words().chunks(binned.stride()).zip(selected) {
            assert_eq!(words, &binned.words()[usize::from(row) * binned.stride()..][..binned.stride()]);
        }
    }
}
