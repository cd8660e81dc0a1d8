//! Bins of a shard, twice: by rows for histograms, by columns for partitions.

use std::ops::Range;

use crate::algorithm::LearnError;
use crate::kernels::{Design, Level};
use crate::shard::{EncodedShard, Schema};

use super::bins::{Bins, bin_column};
use super::sparse::layout::SparseBins;

/// Features of a word.
pub const PER_WORD: usize = 8;

/// Rows that are transposed together, so that their output stays in the CPU cache.
const TILE_ROWS: usize = 512;

/// A line of the cache, so that no row is spread over more lines than it must be.
#[derive(Debug, Clone, Copy)]
#[repr(align(64))]
struct Line([u64; 8]);

/// Words of half a line: histograms take in as many at once.
pub(super) const HALF: usize = 4;

/// What a feature's bins are XORed with in the rows. Where most rows have one bin of many features (missing values,
/// zeros), those cells would otherwise lie whole powers of two apart and drive each other out of the cache. Whole lines of
/// cells change places, so that they are as easily put back.
#[inline(always)]
pub(super) const fn turn(feature: usize) -> u8 {
    (feature / 2 % 16 * 8) as u8
}

/// Binned rows.
#[derive(Debug)]
pub struct Binned {
    rows: usize,
    features: usize,
    /// Words from a row to the next.
    stride: usize,
    lines: Vec<Line>,
    columns: Vec<u8>,
    /// The bins of sparse features. There are no dense ones then.
    sparse: Option<SparseBins>,
}

impl Binned {
    /// Bins the first `rows` rows of a shard.
    ///
    /// # Errors
    /// The shard does not follow the schema.
    pub fn new(level: Level, schema: &Schema, bins: &Bins, shard: &EncodedShard, rows: usize) -> Result<Self, LearnError> {
        if let Some(columns) = &bins.sparse {
            return Ok(Self::from_sparse(rows, SparseBins::new(&Design::new(schema, shard, 0..rows)?, bins, columns)));
        }
        let features = bins.features.len();
        let mut columns = vec![0; rows * features];
        for (j, feature) in bins.features.iter().enumerate() {
            let out = &mut columns[j * rows..(j + 1) * rows];
            let source = bins.source(j as u32) as usize;
            let Some(column) = shard.columns.get(source) else {
                return Err(LearnError::Data(format!("shard {} has {} columns only", shard.index, shard.columns.len())));
            };
            bin_column(level, feature, column, out).map_err(|what| {
                let name = schema.features.get(source).map_or("", |f| f.name.as_str());
                LearnError::Data(format!("column `{name}` of shard {}: {what}", shard.index))
            })?;
        }
        Ok(Self::from_columns(rows, features, columns))
    }

    /// Builds the row-major layout from the column-major one, which is the only one that is spilled.
    pub(super) fn from_columns(rows: usize, features: usize, columns: Vec<u8>) -> Self {
        let stride = stride(features);
        let mut lines = vec![Line([0; 8]); (rows * stride).div_ceil(8)];
        for first in (0..rows).step_by(TILE_ROWS) {
            for (w, group) in columns.chunks(rows * PER_WORD).enumerate() {
                transpose(group, rows, first..rows.min(first + TILE_ROWS), w, stride, &mut lines);
            }
        }
        Self { rows, features, stride, lines, columns, sparse: None }
    }

    /// Wraps the bins of sparse features.
    pub(super) fn from_sparse(rows: usize, sparse: SparseBins) -> Self {
        Self { rows, features: 0, stride: 0, lines: Vec::new(), columns: Vec::new(), sparse: Some(sparse) }
    }

    /// Returns the bins of sparse features.
    pub(super) fn sparse(&self) -> Option<&SparseBins> {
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

    /// Words from a row to the next.
    pub fn stride(&self) -> usize {
        self.stride
    }

    /// Bins by row: byte `j % 8` of word `stride · row + j / 8` is the bin of feature `j`, XORed with [`turn`].
    pub(super) fn words(&self) -> &[u64] {
        flat(&self.lines)
    }

    /// Bins of a feature.
    pub fn column(&self, feature: usize) -> &[u8] {
        &self.columns[feature * self.rows..(feature + 1) * self.rows]
    }

    /// Bins of all features, one after the other.
    pub(super) fn columns(&self) -> &[u8] {
        &self.columns
    }

    /// Bin of a feature in a row.
    #[inline(always)]
    pub fn bin(&self, row: usize, feature: usize) -> u8 {
        (self.words()[row * self.stride + feature / PER_WORD] >> (feature % PER_WORD * 8)) as u8 ^ turn(feature)
    }

    /// Bytes on the heap.
    pub fn bytes(&self) -> usize {
        self.lines.len() * 64 + self.columns.len() + self.sparse.as_ref().map_or(0, SparseBins::bytes)
    }
}

/// Lines as their words.
fn flat(lines: &[Line]) -> &[u64] {
    // SAFETY: a line is eight words, of their size and a stricter alignment, without padding.
    unsafe { std::slice::from_raw_parts(lines.as_ptr().cast(), lines.len() * 8) }
}

/// Words of a row: few features are never spread over two lines, more of them seldom, at little room in vain.
fn stride(features: usize) -> usize {
    let words = features.div_ceil(PER_WORD).max(1);
    if words <= HALF { words.next_power_of_two() } else { words.next_multiple_of(2) }
}

/// Transposes the rows `tile` of up to eight columns into word `w` of each row.
fn transpose(columns: &[u8], rows: usize, tile: Range<usize>, w: usize, stride: usize, lines: &mut [Line]) {
    static ZEROS: [u8; TILE_ROWS] = [0; TILE_ROWS];
    let count = columns.len() / rows;
    let turned = (0..count).fold(0, |word, k| word | u64::from(turn(w * PER_WORD + k)) << (8 * k));
    let column = |k: usize| if k < count { &columns[k * rows..][tile.clone()] } else { &ZEROS[..tile.len()] };
    let columns: [(&[[u8; 8]], &[u8]); PER_WORD] = std::array::from_fn(|k| column(k).as_chunks());
    let mut store = |row: usize, word: u64| {
        let at = (tile.start + row) * stride + w;
        lines[at / 8].0[at % 8] = word ^ turned;
    };
    let blocks = tile.len() / 8;
    for block in 0..blocks {
        let words = transpose_bytes(std::array::from_fn(|k| u64::from_le_bytes(columns[k].0[block])));
        words.into_iter().enumerate().for_each(|(row, word)| store(block * 8 + row, word));
    }
    for row in 0..tile.len() % 8 {
        store(blocks * 8 + row, u64::from_le_bytes(std::array::from_fn(|k| columns[k].1[row])));
    }
}

/// Transposes an 8 × 8 matrix of bytes by swapping its off-diagonal blocks of 4 × 4, 2 × 2 and 1 × 1.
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
            let binned = Binned::from_columns(rows, features, columns);
            for (row, feature) in (0..rows).flat_map(|row| (0..features).map(move |feature| (row, feature))) {
                assert_eq!(binned.bin(row, feature), bin(row, feature), "row {row}, feature {feature}");
            }
        }
    }
}
