//! Tiles of rows for the dense k-means kernels, and the transpositions between a tile and a table of clusters.
//!
//! A *tile* holds the points of [`TILE_ROWS`] rows column by column, so that each row has one SIMD lane. A table holds
//! the values of each cluster contiguously. Both are padded with zeros to whole registers.

use std::ops::{Deref, DerefMut};

use sheaf_numeric::simd::{LANES, MAX_WIDTH, SimdVector};

use super::prefetch::CACHE_LINE_BYTES;

/// The number of rows in a tile: two registers of `f32` values with the widest instruction set.
pub(super) const TILE_ROWS: usize = 2 * LANES;

/// For each feature index, one value per row.
pub(super) type Tile = [[f64; TILE_ROWS]];

/// A slice of arrays that starts at a cache line, so that no vector load or store touches two lines.
pub(super) struct AlignedArrays<T, const N: usize> {
    values: Vec<T>,
    start: usize,
}

impl<T: Copy + Default, const N: usize> AlignedArrays<T, N> {
    /// Creates `count` arrays of zeros.
    pub(super) fn new(count: usize) -> Self {
        let padding = CACHE_LINE_BYTES / size_of::<T>();
        let mut values = vec![T::default(); count * N + padding];
        let start = values.as_ptr().align_offset(CACHE_LINE_BYTES).min(padding);
        values.truncate(start + count * N);
        Self { values, start }
    }
}

impl<T, const N: usize> Deref for AlignedArrays<T, N> {
    type Target = [[T; N]];

    #[inline(always)]
    fn deref(&self) -> &[[T; N]] {
        self.values[self.start..].as_chunks().0
    }
}

impl<T, const N: usize> DerefMut for AlignedArrays<T, N> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [[T; N]] {
        self.values[self.start..].as_chunks_mut().0
    }
}

/// Creates a tile for points with `width` coordinates.
pub(super) fn create_tile(width: usize) -> AlignedArrays<f64, TILE_ROWS> {
    AlignedArrays::new(width.next_multiple_of(MAX_WIDTH))
}

/// Returns ‖x‖² of each row.
#[inline(always)]
pub(super) fn squared_norms(tile: &Tile) -> [f64; TILE_ROWS] {
    let mut norms = [0.0; TILE_ROWS];
    for values in tile {
        for row in 0..TILE_ROWS {
            norms[row] += values[row] * values[row];
        }
    }
    norms
}

/// The two lowest of the values that the centers have, for each of `ROWS` rows.
pub(super) struct LowestTwo<T, const ROWS: usize> {
    /// The first center with the lowest value.
    pub centers: [u32; ROWS],
    pub best: [T; ROWS],
    pub second: [T; ROWS],
}

impl<T: Copy + PartialOrd, const ROWS: usize> LowestTwo<T, ROWS> {
    #[inline(always)]
    pub(super) fn new(infinity: T) -> Self {
        Self { centers: [0; ROWS], best: [infinity; ROWS], second: [infinity; ROWS] }
    }

    /// Adds the values of a center, and ignores NaN.
    #[inline(always)]
    pub(super) fn add(&mut self, center: u32, values: &[T; ROWS]) {
        for (row, &value) in values.iter().enumerate() {
            // Selecting among copies keeps the arrays in registers; otherwise the compiler emits masked stores.
            let (nearest, best, second) = (self.centers[row], self.best[row], self.second[row]);
            let loser = if best > value { best } else { value };
            self.second[row] = if loser < second { loser } else { second };
            self.best[row] = if value < best { value } else { best };
            self.centers[row] = if value < best { center } else { nearest };
        }
    }
}

/// One point for each cluster, such as its center or the sum of its rows.
pub(super) struct ClusterTable {
    /// The points, and then a spare one to which the unused rows of a tile are added.
    blocks: AlignedArrays<f64, LANES>,
    /// The number of blocks per point.
    stride: usize,
    pub(super) count: usize,
    pub(super) width: usize,
}

impl ClusterTable {
    /// Creates a table of zeros.
    pub(super) fn new(count: usize, width: usize) -> Self {
        let stride = width.div_ceil(LANES);
        Self { blocks: AlignedArrays::new((count + 1) * stride), stride, count, width }
    }

    /// Creates a table of the concatenated `centers`, relative to `origin`.
    pub(super) fn from_centers(centers: &[f64], origin: &[f64]) -> Self {
        let mut table = Self::new(centers.len() / origin.len(), origin.len());
        for (blocks, center) in table.blocks.chunks_exact_mut(table.stride).zip(centers.chunks_exact(origin.len())) {
            blocks.as_flattened_mut().iter_mut().zip(center).zip(origin).for_each(|((out, c), o)| *out = c - o);
        }
        table
    }

    /// Returns the point of each cluster.
    #[inline(always)]
    pub(super) fn points(&self) -> impl Iterator<Item = &[f64]> {
        self.blocks.chunks_exact(self.stride).take(self.count).map(|blocks| &blocks.as_flattened()[..self.width])
    }

    /// Adds the weighted point of each row to the point of its cluster, in the order of the rows. The tile may have
    /// more rows than `clusters` and `weights`.
    #[inline(always)]
    pub(super) fn add_rows<V: SimdVector>(&mut self, tile: &Tile, clusters: &[u32], weights: Option<&[f64]>) {
        let mut tile_weights = [0.0; TILE_ROWS];
        tile_weights.iter_mut().zip(weights.unwrap_or_default()).for_each(|(out, weight)| *out = *weight);
        assert!(clusters.iter().copied().fold(0, u32::max) as usize <= self.count && tile.len() <= self.stride * LANES);
        let blocks = self.blocks.as_mut_ptr();
        let mut points = [blocks.wrapping_add(self.count * self.stride); TILE_ROWS];
        for (point, cluster) in points.iter_mut().zip(clusters) {
            *point = blocks.wrapping_add(*cluster as usize * self.stride);
        }
        for (row_part, points) in points.chunks_exact(V::WIDTH).enumerate() {
            for (feature_part, features) in tile.chunks_exact(V::WIDTH).enumerate() {
                let mut square = [V::splat(0.0); MAX_WIDTH];
                for feature in 0..V::WIDTH {
                    square[feature] = load_rows(&features[feature], row_part);
                }
                if weights.is_some() {
                    let weights = load_rows::<V>(&tile_weights, row_part);
                    square[..V::WIDTH].iter_mut().for_each(|values| *values = weights.times(*values));
                }
                V::transpose(&mut square);
                for row in 0..V::WIDTH {
                    // SAFETY: as asserted, the table has a point for the cluster, with all features of the tile.
                    let sums = unsafe { &mut *points[row].add(feature_part / V::PARTS) };
                    V::load(sums, feature_part % V::PARTS).plus(square[row]).store(sums, feature_part % V::PARTS);
                }
            }
        }
    }

    /// Fills each row of `tile` with the point of its cluster.
    #[inline(always)]
    pub(super) fn gather<V: SimdVector>(&self, clusters: &[u32; TILE_ROWS], tile: &mut Tile) {
        let blocks = &*self.blocks;
        for (row_part, clusters) in clusters.chunks_exact(V::WIDTH).enumerate() {
            for (feature_part, features) in tile.chunks_exact_mut(V::WIDTH).enumerate() {
                let mut square = [V::splat(0.0); MAX_WIDTH];
                for row in 0..V::WIDTH {
                    let block = &blocks[clusters[row] as usize * self.stride + feature_part / V::PARTS];
                    square[row] = V::load(block, feature_part % V::PARTS);
                }
                V::transpose(&mut square);
                for feature in 0..V::WIDTH {
                    square[feature].store(&mut features[feature].as_chunks_mut().0[row_part / V::PARTS], row_part % V::PARTS);
                }
            }
        }
    }
}

/// Loads the values of the rows `part * V::WIDTH..(part + 1) * V::WIDTH`.
#[inline(always)]
fn load_rows<V: SimdVector>(values: &[f64; TILE_ROWS], part: usize) -> V {
    V::load(&values.as_chunks().0[part / V::PARTS], part % V::PARTS)
}
