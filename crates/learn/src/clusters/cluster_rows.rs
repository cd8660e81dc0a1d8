//! A copy of the numeric features of one cluster's rows, so that bisecting k-means reads only the clusters that it is
//! splitting, and the kernel that divides them by a hyperplane.
//!
//! The rows keep the order of the shard. They are stored in *tiles* of [`LANES`] rows, with one block for each feature.
//! The last row fills the rest of the last tile. Row `i` of a cluster is added to lane `i % LANES` of each numeric sum.

use std::array::from_fn;

use sheaf_learn_core::kernels::dense_rows::DenseRows;
use sheaf_learn_core::kernels::feature_rows::FeatureTransform;
use sheaf_learn_core::kernels::{ColumnFloat, DesignColumn, DesignMatrix, lane_sum};
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector, prefetch};

/// The prefetch distance in blocks.
const PREFETCH_BLOCKS: usize = 64;

/// The rows of a shard that belong to one cluster.
pub(crate) struct ClusterRows {
    indices: Vec<u32>,
    values: TileValues,
}

/// The untransformed features.
enum TileValues {
    F32(Vec<[f32; LANES]>),
    F64(Vec<[f64; LANES]>),
}

/// The inputs that all clusters of a shard share.
pub(crate) struct ShardFeatures<'a> {
    pub simd: SimdLevel,
    pub dense: DenseRows<'a>,
    pub transform: &'a FeatureTransform,
    pub weights: Option<&'a [f64]>,
}

/// The two sides of a hyperplane.
pub(crate) struct Bisection {
    /// Whether each row of each tile is on the second side.
    sides: Vec<[bool; LANES]>,
    /// Σ w, Σ w·‖x‖² and Σ w·x of each side.
    pub sums: [Vec<f64>; 2],
}

impl ClusterRows {
    /// Copies all rows.
    pub fn new(design: &DesignMatrix<'_>) -> Self {
        let needs_f64 = design.columns.iter().any(|(_, column)| matches!(column, DesignColumn::F64(_)));
        let values = match needs_f64 {
            true => TileValues::F64(copy_tiles(design, |x| x)),
            false => TileValues::F32(copy_tiles(design, |x| x as f32)),
        };
        Self { indices: (0..design.rows as u32).collect(), values }
    }

    /// Returns the heap size in bytes.
    pub fn bytes(&self) -> usize {
        let value_bytes = match &self.values {
            TileValues::F32(values) => size_of_val(values.as_slice()),
            TileValues::F64(values) => size_of_val(values.as_slice()),
        };
        size_of_val(self.indices.as_slice()) + value_bytes
    }

    /// Divides the rows by a hyperplane, with the same rounding as the fitted model.
    pub fn bisect(&self, shard: &ShardFeatures<'_>, normal: &[f64], threshold: f64) -> Bisection {
        let indices = self.indices.as_slice();
        match &self.values {
            TileValues::F32(values) => shard.simd.run(BisectionKernel { indices, values, shard, normal, threshold }),
            TileValues::F64(values) => shard.simd.run(BisectionKernel { indices, values, shard, normal, threshold }),
        }
    }

    /// Copies the rows of each side.
    pub fn split(&self, bisection: &Bisection) -> [Self; 2] {
        let rows = self.indices.len();
        let mut positions = [Vec::with_capacity(rows), Vec::with_capacity(rows)];
        for (position, side) in bisection.sides.as_flattened()[..rows].iter().enumerate() {
            positions[usize::from(*side)].push(position);
        }
        positions.map(|positions| {
            let values = match &self.values {
                TileValues::F32(values) => TileValues::F32(take_rows(values, rows, &positions)),
                TileValues::F64(values) => TileValues::F64(take_rows(values, rows, &positions)),
            };
            Self { indices: positions.iter().map(|position| self.indices[*position]).collect(), values }
        })
    }
}

/// Returns the first block of some values. If there are too few, the last one is repeated.
#[inline(always)]
fn fill_block<T: Copy>(values: &[T]) -> [T; LANES] {
    values.first_chunk().copied().unwrap_or_else(|| from_fn(|lane| values[lane.min(values.len() - 1)]))
}

fn copy_tiles<T>(design: &DesignMatrix<'_>, convert: impl Fn(f64) -> T) -> Vec<[T; LANES]> {
    let mut blocks = Vec::with_capacity(design.rows.div_ceil(LANES) * DenseRows::new(design).indices().len());
    for first in (0..design.rows).step_by(LANES) {
        for (_, column) in &design.columns {
            match column {
                DesignColumn::F32(values) => blocks.push(fill_block(&values[first..]).map(|x| convert(f64::from(x)))),
                DesignColumn::F64(values) => blocks.push(fill_block(&values[first..]).map(&convert)),
                _ => {}
            }
        }
    }
    blocks
}

fn take_rows<T: Copy>(blocks: &[[T; LANES]], rows: usize, positions: &[usize]) -> Vec<[T; LANES]> {
    let width = blocks.len() / rows.div_ceil(LANES).max(1);
    let mut taken = Vec::with_capacity(positions.len().div_ceil(LANES) * width);
    let mut tile = blocks[..width].to_vec();
    for positions in positions.chunks(LANES) {
        for (lane, position) in fill_block(positions).into_iter().enumerate() {
            for (out, block) in tile.iter_mut().zip(&blocks[position / LANES * width..]) {
                out[lane] = block[position % LANES];
            }
        }
        taken.extend_from_slice(&tile);
    }
    taken
}

/// One value for each row of the current tile, and the weighted sums of the earlier ones on each side.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct LaneSums {
    values: [f64; LANES],
    sums: [[f64; LANES]; 2],
}

impl LaneSums {
    #[inline(always)]
    fn accumulate<V: SimdVector>(&mut self, side_weights: &[[f64; LANES]; 2]) {
        for (sums, weights) in self.sums.iter_mut().zip(side_weights) {
            for part in 0..V::PARTS {
                let term = V::load(weights, part).times(V::load(&self.values, part));
                V::load(sums, part).plus(term).store(sums, part);
            }
        }
    }
}

struct BisectionKernel<'a, T> {
    indices: &'a [u32],
    values: &'a [[T; LANES]],
    shard: &'a ShardFeatures<'a>,
    normal: &'a [f64],
    threshold: f64,
}

/// Transforms a tile into `features`, given the shift, the scale and the normal's coordinate of each. Returns the rows'
/// squared norms, and their products with the normal as four interleaved sums.
#[inline(always)]
fn project_tile<V: SimdVector, T: ColumnFloat>(
    tile: &[[T; LANES]],
    coefficients: &[[f64; 3]],
    features: &mut [LaneSums],
) -> ([f64; LANES], [[f64; LANES]; 4]) {
    let mut norms = [0.0; LANES];
    let mut products = [[0.0; LANES]; 4];
    for part in 0..V::PARTS {
        let mut norm = V::splat(0.0);
        // The sums rotate, so that the first is always that of the next feature.
        let mut sums = [V::splat(0.0); 4];
        for ((block, &[shift, scale, normal]), feature) in tile.iter().zip(coefficients).zip(features.iter_mut()) {
            prefetch(block.as_ptr().wrapping_add(PREFETCH_BLOCKS * LANES + part * V::WIDTH));
            let x = T::load::<V>(block, part).minus(V::splat(shift)).times(V::splat(scale));
            x.store(&mut feature.values, part);
            norm = norm.plus(x.times(x));
            sums = [sums[1], sums[2], sums[3], sums[0].plus(V::splat(normal).times(x))];
        }
        norm.store(&mut norms, part);
        for (position, sum) in (tile.len()..).zip(sums) {
            sum.store(&mut products[position % 4], part);
        }
    }
    (norms, products)
}

impl<T: ColumnFloat> SimdKernel for BisectionKernel<'_, T> {
    type Output = Bisection;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Bisection {
        let ShardFeatures { dense, transform, weights, .. } = self.shard;
        let coefficients: Vec<_> = dense.indices().map(|j| [transform.shift[j], transform.scale[j], self.normal[j]]).collect();
        let width = coefficients.len();
        // As in the result, the weight and the squared norm precede the features.
        let mut lanes = vec![LaneSums::default(); 2 + width];
        lanes[0].values = [1.0; LANES];
        let mut sums = [vec![0.0; 2 + self.normal.len()], vec![0.0; 2 + self.normal.len()]];
        let mut sides = Vec::with_capacity(self.indices.len().div_ceil(LANES));
        // The categorical and sparse entries of each row of a tile.
        let mut entries: Vec<Vec<(usize, f64)>> = vec![Vec::new(); if dense.others.columns.is_empty() { 0 } else { LANES }];

        for (tile, rows) in self.indices.chunks(LANES).enumerate() {
            let blocks = &self.values[tile * width..][..width];
            let (mut norms, mut products) = project_tile::<V, T>(blocks, &coefficients, &mut lanes[2..]);
            for (lane, (entries, row)) in entries.iter_mut().zip(rows).enumerate() {
                transform.read_entries(&dense.others, *row as usize, entries);
                for (position, &(j, x)) in (width..).zip(entries.iter()) {
                    products[position % 4][lane] += self.normal[j] * x;
                    norms[lane] += x * x;
                }
            }
            lanes[1].values = norms;

            let mut row_weights = weights.map_or([1.0; LANES], |weights| fill_block(rows).map(|row| weights[row as usize]));
            row_weights[rows.len()..].fill(0.0);
            let mut projections = [0.0; LANES];
            let mut side_weights = [[0.0; LANES]; 2];
            let [a, b, c, d] = &products;
            for part in 0..V::PARTS {
                let projection = V::load(a, part).plus(V::load(c, part)).plus(V::load(b, part).plus(V::load(d, part)));
                let weight = V::load(&row_weights, part);
                let second_weight = V::select_if_less(V::splat(self.threshold), projection, weight, V::splat(0.0));
                projection.store(&mut projections, part);
                weight.minus(second_weight).store(&mut side_weights[0], part);
                second_weight.store(&mut side_weights[1], part);
            }
            let tile_sides = projections.map(|projection| projection > self.threshold);

            for lane_sums in &mut lanes {
                lane_sums.accumulate::<V>(&side_weights);
            }
            for (lane, entries) in entries.iter().enumerate().take(rows.len()) {
                let sums = &mut sums[usize::from(tile_sides[lane])];
                entries.iter().for_each(|&(j, x)| sums[2 + j] += row_weights[lane] * x);
            }
            sides.push(tile_sides);
        }

        for (position, lane_sums) in (0..2).chain(dense.indices().map(|j| 2 + j)).zip(&lanes) {
            for (sums, block) in sums.iter_mut().zip(&lane_sums.sums) {
                sums[position] = lane_sum(block);
            }
        }
        Bisection { sides, sums }
    }
}
