//! Squared Euclidean distances between rows and cluster centers, for k-means.
//!
//! A row's *point* is its stored values after the shift and scale that the schema specifies. Its number of coordinates
//! is the *width*. Rows are processed in *blocks* of `LANES` rows, with one row per SIMD lane.
//!
//! A distance is computed as ‖x‖² + 2·(‖c‖²/2 − x·c). The mean of the centers is used as the origin, to limit
//! cancellation. Sums always run over the features in order, so the result depends only on the row and the centers.

use sheaf_learn_core::kernels::design_matrix::DesignColumn;
use sheaf_learn_core::kernels::{ColumnFloat, DesignMatrix};
use sheaf_learn_core::scaling::{feature_shifts_and_scales, numeric_feature_mask};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_core::sparse_entry::SparseEntry;
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

use super::prefetch::BlockPrefetcher;

/// A block of rows in column-major layout: for each feature index, one value per row.
pub(crate) type DenseRowBlock = [[f64; LANES]];

/// The points of a block of rows.
#[derive(Clone, Copy)]
pub(crate) enum PointBlock<'a> {
    /// All coordinates, relative to the origin.
    Dense(&'a DenseRowBlock),
    /// The rows from `first` on of a design matrix whose columns are all sparse.
    Sparse { design: &'a DesignMatrix<'a>, first: usize },
}

impl PointBlock<'_> {
    /// Calls `visit` with the feature index and the value of each coordinate of a row. It may skip zeros.
    #[inline(always)]
    pub(crate) fn for_each_coordinate(self, lane: usize, mut visit: impl FnMut(usize, f64)) {
        match self {
            Self::Dense(block) => {
                block.iter().enumerate().for_each(|(feature_index, feature_values)| visit(feature_index, feature_values[lane]))
            }
            Self::Sparse { design, first } => design.for_each_entry(first + lane, visit),
        }
    }

    /// Returns the point of a row.
    pub(crate) fn point(self, origin: &[f64], lane: usize) -> Vec<f64> {
        let mut point = origin.to_vec();
        self.for_each_coordinate(lane, |feature_index, value| point[feature_index] += value);
        point
    }
}

/// The transform from stored columns to points.
pub(crate) struct FeatureSpace {
    shift: Vec<f64>,
    scale: Vec<f64>,
    is_numeric: Vec<bool>,
}

impl FeatureSpace {
    pub(crate) fn from_schema(schema: &EncodedSchema) -> Self {
        let (shift, scale) = feature_shifts_and_scales(schema);
        Self { shift, scale, is_numeric: numeric_feature_mask(schema) }
    }

    /// Returns the number of coordinates of a point.
    pub(crate) fn width(&self) -> usize {
        self.scale.len()
    }

    /// Returns the mean of the concatenated centers, with 0 for non-numeric features.
    pub(crate) fn mean_center(&self, centers: &[f64]) -> Vec<f64> {
        let mut origin = vec![0.0; self.width()];
        for center in centers.chunks_exact(self.width()) {
            origin
                .iter_mut()
                .zip(center)
                .zip(&self.is_numeric)
                .filter(|(_, is_number)| **is_number)
                .for_each(|((o, c), _)| *o += c);
        }
        let count = (centers.len() / self.width()).max(1) as f64;
        origin.iter_mut().for_each(|o| *o /= count);
        origin
    }

    /// Calls `visit` for each block of rows, with the index of its first row, its number of rows, their points relative
    /// to `origin`, and their squared distances to each of the concatenated `centers`. Lanes beyond the last row are
    /// unspecified.
    ///
    /// # Panics
    /// Panics if the design matrix has no features, or a different number than this space.
    pub(crate) fn for_each_block(
        &self,
        simd_level: SimdLevel,
        design: &DesignMatrix<'_>,
        (centers, origin): (&[f64], &[f64]),
        visit: impl FnMut(usize, usize, PointBlock<'_>, &[[f64; LANES]]),
    ) {
        assert!(design.width == self.width() && design.width > 0, "the design matrix must match the feature space");
        let centers = PackedCenters::new(centers, origin);
        if design.is_all_sparse() {
            return crate::clusters::distances::for_each_block(design, &centers, visit);
        }
        simd_level.run(DistanceKernel { space: self, design, origin, centers, visit });
    }

    /// Returns the point of one row.
    pub(super) fn read_point(&self, simd_level: SimdLevel, design: &DesignMatrix<'_>, row: usize) -> Vec<f64> {
        let origin = vec![0.0; self.width()];
        let mut point = Vec::new();
        self.for_each_block(simd_level, &design.slice(row..row + 1), (&[], &origin), |_, _, block, _| {
            point = block.point(&origin, 0)
        });
        point
    }

    #[inline(always)]
    fn affine(&self, feature_index: usize, origin: &[f64]) -> Affine {
        let (shift, scale) = (self.shift[feature_index], self.scale[feature_index]);
        Affine { shift, scale, origin: origin[feature_index], is_scaled: shift != 0.0 || scale != 1.0 }
    }

    /// Fills `block` with the points of `rows` rows starting at `first_row`, relative to `origin`. The origin must be 0
    /// for non-numeric features.
    #[inline(always)]
    pub(super) fn fill_block<V: SimdVector, const ROWS: usize>(
        &self,
        design: &DesignMatrix<'_>,
        origin: &[f64],
        first_row: usize,
        rows: usize,
        block: &mut [[f64; ROWS]],
    ) {
        for &(feature_index, column) in &design.columns {
            let affine = || self.affine(feature_index, origin);
            match column {
                DesignColumn::F32(x) => {
                    fill_numeric::<V, _, _>(&x[first_row..first_row + rows], affine(), &mut block[feature_index])
                }
                DesignColumn::F64(x) => {
                    fill_numeric::<V, _, _>(&x[first_row..first_row + rows], affine(), &mut block[feature_index])
                }
                DesignColumn::Code { codes, width: column_width } => {
                    block[feature_index..feature_index + column_width].fill([0.0; ROWS]);
                    for (row, code) in
                        codes[first_row..first_row + rows].iter().enumerate().filter(|(_, code)| (**code as usize) < column_width)
                    {
                        block[feature_index + *code as usize][row] = 1.0;
                    }
                }
                DesignColumn::Sparse { offsets, entries, width: column_width } => {
                    expand_sparse(
                        &offsets[first_row..=first_row + rows],
                        entries,
                        &mut block[feature_index..feature_index + column_width],
                    );
                }
                DesignColumn::Packed { offsets, entries, width: column_width } => {
                    expand_sparse(
                        &offsets[first_row..=first_row + rows],
                        entries,
                        &mut block[feature_index..feature_index + column_width],
                    );
                }
            }
        }
    }
}

/// The transform from the values of a numeric column to coordinates.
#[derive(Clone, Copy)]
struct Affine {
    shift: f64,
    scale: f64,
    origin: f64,
    is_scaled: bool,
}

/// Reads the points of blocks of `ROWS` rows. It resolves the numeric columns once, which otherwise takes as long as
/// converting their values.
pub(super) struct BlockReader<'a, const ROWS: usize> {
    space: &'a FeatureSpace,
    design: &'a DesignMatrix<'a>,
    origin: &'a [f64],
    /// The feature index, the transform and the whole blocks of each column.
    f32_columns: Vec<(usize, Affine, &'a [[f32; ROWS]])>,
    f64_columns: Vec<(usize, Affine, &'a [[f64; ROWS]])>,
    other_columns: DesignMatrix<'a>,
}

impl<'a, const ROWS: usize> BlockReader<'a, ROWS> {
    /// Creates a reader of points relative to `origin`, which must be 0 for non-numeric features.
    pub(super) fn new(space: &'a FeatureSpace, design: &'a DesignMatrix<'a>, origin: &'a [f64]) -> Self {
        let other_columns = DesignMatrix { columns: Vec::new(), ..*design };
        let mut reader = Self { space, design, origin, f32_columns: Vec::new(), f64_columns: Vec::new(), other_columns };
        for &(index, column) in &design.columns {
            match column {
                DesignColumn::F32(x) => reader.f32_columns.push((index, space.affine(index, origin), x.as_chunks().0)),
                DesignColumn::F64(x) => reader.f64_columns.push((index, space.affine(index, origin), x.as_chunks().0)),
                _ => reader.other_columns.columns.push((index, column)),
            }
        }
        reader
    }

    /// Fills `block` with the rows from `first_row` on, which is a multiple of `ROWS`.
    #[inline(always)]
    pub(super) fn read<V: SimdVector>(&self, first_row: usize, block: &mut [[f64; ROWS]]) {
        let rows = ROWS.min(self.design.rows - first_row);
        if rows == ROWS {
            for &(index, affine, blocks) in &self.f32_columns {
                fill_numeric::<V, _, _>(&blocks[first_row / ROWS], affine, &mut block[index]);
            }
            for &(index, affine, blocks) in &self.f64_columns {
                fill_numeric::<V, _, _>(&blocks[first_row / ROWS], affine, &mut block[index]);
            }
        }
        let remaining = if rows == ROWS { &self.other_columns } else { self.design };
        self.space.fill_block::<V, _>(remaining, self.origin, first_row, rows, block);
    }
}

/// Writes the coordinates of up to `ROWS` values of a numeric column. `ROWS` is a multiple of `LANES`.
#[inline(always)]
fn fill_numeric<V: SimdVector, T: ColumnFloat, const ROWS: usize>(
    values: &[T],
    Affine { shift, scale, origin, is_scaled }: Affine,
    out: &mut [f64; ROWS],
) {
    const { assert!(ROWS.is_multiple_of(LANES)) };
    let Some(values) = values.first_chunk::<ROWS>() else {
        return out.iter_mut().zip(values).for_each(|(out, value)| *out = (value.as_f64() - shift) * scale - origin);
    };
    for (values, out) in values.as_chunks().0.iter().zip(out.as_chunks_mut().0) {
        for part in 0..V::PARTS {
            let values = T::load::<V>(values, part);
            let points = if is_scaled { values.minus(V::splat(shift)).times(V::splat(scale)) } else { values };
            points.minus(V::splat(origin)).store(out, part);
        }
    }
}

/// Expands the rows of a sparse column into a dense block.
#[inline(always)]
fn expand_sparse<const ROWS: usize>(offsets: &[u32], entries: &[impl SparseEntry], block: &mut [[f64; ROWS]]) {
    block.fill([0.0; ROWS]);
    for (row, bounds) in offsets.windows(2).enumerate() {
        for entry in &entries[bounds[0] as usize..bounds[1] as usize] {
            block[entry.feature_index()][row] = entry.value();
        }
    }
}

/// Centers relative to the origin, packed in groups whose distances are computed together.
pub(super) struct PackedCenters {
    pub(super) count: usize,
    width: usize,
    /// For each group and each feature index, the coordinates of the group's centers.
    packed: Vec<[f64; PackedCenters::GROUP_SIZE]>,
    /// ‖c‖²/2 of each center.
    half_norms: Vec<[f64; PackedCenters::GROUP_SIZE]>,
}

impl PackedCenters {
    const GROUP_SIZE: usize = 4;

    /// Packs concatenated centers, each of which has the length of `origin`.
    pub(super) fn new(centers: &[f64], origin: &[f64]) -> Self {
        let width = origin.len();
        let count = centers.len() / width;
        let groups = count.div_ceil(Self::GROUP_SIZE);
        let mut packed = vec![[0.0; Self::GROUP_SIZE]; groups * width];
        let mut half_norms = vec![[0.0; Self::GROUP_SIZE]; groups];
        for (index, center) in centers.chunks_exact(width).enumerate() {
            let (group, position) = (index / Self::GROUP_SIZE, index % Self::GROUP_SIZE);
            for (feature_index, (c, o)) in center.iter().zip(origin).enumerate() {
                packed[group * width + feature_index][position] = c - o;
                half_norms[group][position] += 0.5 * (c - o) * (c - o);
            }
        }
        Self { count, width, packed, half_norms }
    }

    /// Returns the coordinates of a group of centers for one feature index.
    fn coordinates(&self, group: usize, feature_index: usize) -> [f64; Self::GROUP_SIZE] {
        self.packed[group * self.width + feature_index]
    }

    /// Computes ‖c‖²/2 − x·c for a block of rows and all centers.
    #[inline(always)]
    fn compute_products<V: SimdVector>(&self, block: &DenseRowBlock, out: &mut [[[f64; LANES]; Self::GROUP_SIZE]]) {
        for ((centers, half_norms), out) in self.packed.chunks_exact(self.width).zip(&self.half_norms).zip(out) {
            group_products::<V>(block, centers, half_norms, out);
        }
    }
}

/// The SIMD kernel of [`FeatureSpace::for_each_block`].
struct DistanceKernel<'a, F> {
    space: &'a FeatureSpace,
    design: &'a DesignMatrix<'a>,
    /// The origin that is subtracted from points and centers.
    origin: &'a [f64],
    centers: PackedCenters,
    visit: F,
}

impl<F: FnMut(usize, usize, PointBlock<'_>, &[[f64; LANES]])> SimdKernel for DistanceKernel<'_, F> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(mut self) {
        let width = self.design.width;
        let mut block = vec![[0.0; LANES]; width];
        let mut squared_distances = vec![[[0.0; LANES]; PackedCenters::GROUP_SIZE]; self.centers.half_norms.len()];
        let mut prefetcher = BlockPrefetcher::new(self.design, LANES);
        for first_row in (0..self.design.rows).step_by(LANES) {
            let rows = LANES.min(self.design.rows - first_row);
            prefetcher.start_block(first_row);
            self.space.fill_block::<V, _>(self.design, self.origin, first_row, rows, &mut block);
            self.centers.compute_products::<V>(&block, &mut squared_distances);
            let squared_distances = squared_distances.as_flattened_mut();
            let mut norms = [0.0; LANES];
            for feature_values in &block {
                norms.iter_mut().zip(feature_values).for_each(|(norm, x)| *norm += x * x);
            }
            for square in squared_distances.iter_mut() {
                for lane in 0..LANES {
                    square[lane] = clamp_non_negative(norms[lane] + 2.0 * square[lane]);
                }
            }
            (self.visit)(first_row, rows, PointBlock::Dense(&block), &squared_distances[..self.centers.count]);
        }
    }
}

/// Clamps a squared distance that rounding made negative to 0. NaN is preserved.
#[inline(always)]
pub(super) fn clamp_non_negative(squared_distance: f64) -> f64 {
    if squared_distance < 0.0 { 0.0 } else { squared_distance }
}

/// Computes ‖c‖²/2 − x·c for a block of rows and one group of centers.
#[inline(always)]
fn group_products<V: SimdVector>(
    block: &DenseRowBlock,
    centers: &[[f64; PackedCenters::GROUP_SIZE]],
    half_norms: &[f64; PackedCenters::GROUP_SIZE],
    out: &mut [[f64; LANES]; PackedCenters::GROUP_SIZE],
) {
    // Process two vectors of rows at a time, so that each broadcast center coordinate is used twice.
    for part in (0..V::PARTS).step_by(2) {
        let mut first_sums: [V; PackedCenters::GROUP_SIZE] = std::array::from_fn(|g| V::splat(half_norms[g]));
        let mut second_sums = first_sums;
        for (feature_values, centers) in block.iter().zip(centers) {
            let (x, y) = (V::load(feature_values, part), V::load(feature_values, part + 1));
            for g in 0..PackedCenters::GROUP_SIZE {
                let center = V::splat(centers[g]);
                first_sums[g] = first_sums[g].minus(x.times(center));
                second_sums[g] = second_sums[g].minus(y.times(center));
            }
        }
        for g in 0..PackedCenters::GROUP_SIZE {
            first_sums[g].store(&mut out[g], part);
            second_sums[g].store(&mut out[g], part + 1);
        }
    }
}

/// Returns the nearest center of each row in a block, and its squared distance. Ties go to the first center. A row with
/// a missing value gets an infinite distance.
#[inline(always)]
pub(crate) fn nearest_centers(squared_distances: &[[f64; LANES]]) -> ([u32; LANES], [f64; LANES]) {
    let (mut nearest, mut min_distances) = ([0; LANES], [f64::INFINITY; LANES]);
    for (center, squared_distances) in (0u32..).zip(squared_distances) {
        for lane in 0..LANES {
            let is_nearer = squared_distances[lane] < min_distances[lane];
            nearest[lane] = if is_nearer { center } else { nearest[lane] };
            min_distances[lane] = if is_nearer { squared_distances[lane] } else { min_distances[lane] };
        }
    }
    (nearest, min_distances)
}

/// Returns the squared Euclidean distance between two points.
pub(crate) fn squared_distance(a: &[f64], b: &[f64]) -> f64 {
    let mut sum = 0.0;
    for (a, b) in a.iter().zip(b) {
        sum += (a - b) * (a - b);
    }
    sum
}

/// The sparse counterpart of `FeatureSpace::for_each_block`. The origin of sparse features is 0.
pub(super) fn for_each_block(
    design: &DesignMatrix<'_>,
    centers: &PackedCenters,
    mut visit: impl FnMut(usize, usize, PointBlock<'_>, &[[f64; LANES]]),
) {
    let mut squared_distances = vec![[0.0; LANES]; centers.count];
    // `products` accumulates ‖c‖²/2 − x·c for one row and every center.
    let mut products = centers.half_norms.clone();
    for first in (0..design.rows).step_by(LANES) {
        let rows = LANES.min(design.rows - first);
        for lane in 0..rows {
            let mut squared_norm = 0.0;
            products.copy_from_slice(&centers.half_norms);
            design.for_each_entry(first + lane, |feature_index, value| {
                squared_norm += value * value;
                for (group, products) in products.iter_mut().enumerate() {
                    products
                        .iter_mut()
                        .zip(centers.coordinates(group, feature_index))
                        .for_each(|(sum, center)| *sum -= value * center);
                }
            });
            for (squared_distance, product) in squared_distances.iter_mut().zip(products.as_flattened()) {
                squared_distance[lane] = clamp_non_negative(squared_norm + 2.0 * product);
            }
        }
        visit(first, rows, PointBlock::Sparse { design, first }, &squared_distances);
    }
}
