//! Loss, gradient and Hessian kernel for linear models, used by the solvers that need second derivatives.
//!
//! The Hessian is `T'WT`, where `T` has the columns `[1, t_1 … t_p]` with t = (x − shift) · scale, and `W` holds each
//! row's weighted second derivative of the loss. Each chunk of rows is converted to dense form and multiplied by √W.
//! For the squared loss, this yields the Gram matrix and the right-hand side of the normal equations.
//!
//! A *block* is [`LANES`] consecutive rows of a column, and a *part* is the portion of a block that fits in one SIMD
//! register.

#![expect(clippy::needless_range_loop, reason = "one index addresses several arrays and selects the register within a block")]

use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

use super::design_matrix::{DesignColumn, DesignMatrix};
use super::loss::{GlmLoss, LossBuffers, evaluate_loss};
use super::margins::chunk_margins;
use super::sweep::ColumnPrefetcher;
use super::{CHUNK, Chunk, ColumnFloat, MAX_PARTS, RowTargets, lane_sum};
use crate::kernels::linear_predictor::LinearPredictor;
use crate::sparse_entry::SparseEntry;

/// The loss and its first two derivatives, summed over the rows of a shard, for the columns `[1, t_1 … t_p]`.
#[derive(Debug, Clone, PartialEq)]
pub struct SecondOrder {
    /// Σ weight · loss.
    pub loss: f64,
    /// Σ r · t, where r is the weighted first derivative of the loss. It has p + 1 values.
    pub gradient: Vec<f64>,
    /// Σ h · t t', where h is the weighted second derivative of the loss. Stored as a row-major upper triangle of (p +
    /// 1)(p + 2) / 2 values.
    pub hessian: Vec<f64>,
}

/// The shift and scale of every feature, including those of categorical and sparse columns.
#[derive(Debug, Clone, Copy)]
pub struct AffineTransform<'a> {
    /// Subtracted from the value first.
    pub shift: &'a [f64],
    /// Multiplies the shifted value.
    pub scale: &'a [f64],
}

/// Computes the loss, gradient and Hessian at `linear` over all rows of a design matrix.
///
/// # Panics
/// Panics if the dimensions of `rows`, `design`, `linear` and `affine` do not match.
pub fn second_order(
    simd: SimdLevel,
    loss: GlmLoss,
    design: &DesignMatrix<'_>,
    linear: LinearPredictor<'_>,
    affine: AffineTransform<'_>,
    rows: RowTargets<'_>,
) -> SecondOrder {
    rows.assert_lengths(design);
    let lengths = [linear.weight.len(), linear.shift.len(), affine.shift.len(), affine.scale.len()];
    assert_eq!(lengths, [design.width; 4], "expected one value per feature");
    simd.run(HessianKernel { loss, design, linear, affine, rows })
}

/// The arguments of [`second_order`].
struct HessianKernel<'a> {
    loss: GlmLoss,
    design: &'a DesignMatrix<'a>,
    linear: LinearPredictor<'a>,
    affine: AffineTransform<'a>,
    rows: RowTargets<'a>,
}

/// One dense column of a chunk. It holds the transformed values, which are then multiplied by √h. Padding rows are 0.
type DenseColumn = Chunk;

/// The number of rows of the Hessian that are computed together.
const BAND_ROWS: usize = 4;

impl SimdKernel for HessianKernel<'_> {
    type Output = SecondOrder;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> SecondOrder {
        let Self { loss, design, linear, affine, rows } = self;
        // The extra column is the intercept.
        let width = design.width + 1;
        let mut dense: Vec<DenseColumn> = vec![DenseColumn::ZERO; width];
        let (mut residual, mut sqrt_hessian) = (Chunk::ZERO, Chunk::ZERO);
        let (mut loss_lanes, mut residual_lanes) = ([0.0; LANES], [0.0; LANES]);
        let mut gradient = vec![0.0; width];
        let mut hessian = vec![0.0; width * (width + 1) / 2];
        let mut prefetcher = ColumnPrefetcher::full_chunks(design);
        let mut first_row = 0;
        while first_row < design.rows {
            let chunk_len = CHUNK.min(design.rows - first_row);
            let (margin, residual_padding) = residual.as_flattened_mut().split_at_mut(chunk_len);
            let (row_hessian, hessian_padding) = sqrt_hessian.as_flattened_mut().split_at_mut(chunk_len);
            chunk_margins::<V>(design, &linear, rows.offset, first_row, margin);
            let buffers = LossBuffers { margin, hessian: row_hessian, loss: &mut loss_lanes, residual_sum: &mut residual_lanes };
            // The const flag requests each row's Hessian in addition to its residual.
            evaluate_loss::<true>(loss, &rows, first_row, &mut ColumnPrefetcher::disabled(), buffers);
            for value in row_hessian {
                *value = value.sqrt();
            }
            // Zero the padding of an incomplete chunk, so that it adds nothing to the sums.
            residual_padding.fill(0.0);
            hessian_padding.fill(0.0);
            prefetcher.seek(first_row + chunk_len);
            let weights = ChunkWeights { residual: &residual, sqrt_hessian: &sqrt_hessian };
            fill_dense_columns::<V>(design, affine, first_row, chunk_len, &weights, &mut dense, &mut gradient);
            accumulate_triangle::<V>(&dense, &mut hessian, &mut prefetcher);
            first_row += chunk_len;
        }
        SecondOrder { loss: lane_sum(&loss_lanes), gradient, hessian }
    }
}

/// Fills `dense` with the transformed and weighted columns of rows `first_row..first_row + chunk_len`, and adds their
/// dot products with the residual to `gradient`. Column 0 is the intercept.
#[inline(always)]
fn fill_dense_columns<V: SimdVector>(
    design: &DesignMatrix<'_>,
    affine: AffineTransform<'_>,
    first_row: usize,
    chunk_len: usize,
    weights: &ChunkWeights<'_>,
    dense: &mut [DenseColumn],
    gradient: &mut [f64],
) {
    dense[0].as_flattened_mut().fill(1.0);
    weights.weight_columns::<V>(&mut dense[..1], &mut gradient[..1]);
    for &(first_feature, column) in &design.columns {
        let shift_and_scale = |j: usize| (affine.shift[first_feature + j], affine.scale[first_feature + j]);
        let first_dense = first_feature + 1;
        match column {
            DesignColumn::F32(x) => {
                gradient[first_dense] += weights.weight_numeric::<V, _>(
                    &x[first_row..first_row + chunk_len],
                    shift_and_scale(0),
                    &mut dense[first_dense],
                )
            }
            DesignColumn::F64(x) => {
                gradient[first_dense] += weights.weight_numeric::<V, _>(
                    &x[first_row..first_row + chunk_len],
                    shift_and_scale(0),
                    &mut dense[first_dense],
                )
            }
            DesignColumn::Code { codes, width } => {
                let (dense, gradient) =
                    (&mut dense[first_dense..first_dense + width], &mut gradient[first_dense..first_dense + width]);
                fill_implicit_zeros(shift_and_scale, dense);
                for (i, &code) in codes[first_row..first_row + chunk_len].iter().enumerate() {
                    if (code as usize) < width {
                        let (shift, scale) = shift_and_scale(code as usize);
                        dense[code as usize].as_flattened_mut()[i] = (1.0 - shift) * scale;
                    }
                }
                weights.weight_columns::<V>(dense, gradient);
            }
            DesignColumn::Sparse { offsets, entries, width } => {
                let (dense, gradient) =
                    (&mut dense[first_dense..first_dense + width], &mut gradient[first_dense..first_dense + width]);
                fill_implicit_zeros(shift_and_scale, dense);
                scatter_entries(shift_and_scale, &offsets[first_row..=first_row + chunk_len], entries, dense);
                weights.weight_columns::<V>(dense, gradient);
            }
            DesignColumn::Packed { offsets, entries, width } => {
                let (dense, gradient) =
                    (&mut dense[first_dense..first_dense + width], &mut gradient[first_dense..first_dense + width]);
                fill_implicit_zeros(shift_and_scale, dense);
                scatter_entries(shift_and_scale, &offsets[first_row..=first_row + chunk_len], entries, dense);
                weights.weight_columns::<V>(dense, gradient);
            }
        }
    }
}

/// Fills each column with the transformed value of 0, which applies to rows without an entry.
#[inline(always)]
fn fill_implicit_zeros(shift_and_scale: impl Fn(usize) -> (f64, f64), dense: &mut [DenseColumn]) {
    for (j, column) in dense.iter_mut().enumerate() {
        let (shift, scale) = shift_and_scale(j);
        column.as_flattened_mut().fill((0.0 - shift) * scale);
    }
}

/// Adds the scaled sparse entries to columns prepared by `fill_implicit_zeros`.
#[inline(always)]
fn scatter_entries(
    shift_and_scale: impl Fn(usize) -> (f64, f64),
    offsets: &[u32],
    entries: &[impl SparseEntry],
    dense: &mut [DenseColumn],
) {
    for (i, row_bounds) in offsets.windows(2).enumerate() {
        for entry in &entries[row_bounds[0] as usize..row_bounds[1] as usize] {
            // Add instead of assigning, because a feature index may occur twice in one row.
            dense[entry.feature_index()].as_flattened_mut()[i] += entry.value() * shift_and_scale(entry.feature_index()).1;
        }
    }
}

/// The residuals and Hessian weights of the rows of a chunk. Padding rows are 0.
struct ChunkWeights<'a> {
    residual: &'a DenseColumn,
    /// The square root of each row's second derivative. Scaling the columns by it makes the Hessian a plain Gram
    /// matrix.
    sqrt_hessian: &'a DenseColumn,
}

impl ChunkWeights<'_> {
    /// Adds each column's dot product with the residual to `gradient`, and weights the column in place.
    #[inline(always)]
    fn weight_columns<V: SimdVector>(&self, dense: &mut [DenseColumn], gradient: &mut [f64]) {
        for (column, gradient) in dense.iter_mut().zip(gradient) {
            let mut lanes = [0.0; LANES];
            for part in 0..V::PARTS {
                let mut sum = V::splat(0.0);
                for b in 0..CHUNK / LANES {
                    let t = V::load(&column[b], part);
                    sum = sum.plus(V::load(&self.residual[b], part).times(t));
                    t.times(V::load(&self.sqrt_hessian[b], part)).store(&mut column[b], part);
                }
                sum.store(&mut lanes, part);
            }
            *gradient += lane_sum(&lanes);
        }
    }

    /// Writes a transformed and weighted numeric column to `out`, and returns its dot product with the residual.
    #[inline(always)]
    fn weight_numeric<V: SimdVector, T: ColumnFloat>(&self, x: &[T], (shift, scale): (f64, f64), out: &mut DenseColumn) -> f64 {
        let (blocks, tail) = x.as_chunks::<LANES>();
        let (shift_vector, scale_vector) = (V::splat(shift), V::splat(scale));
        let mut sums = [V::splat(0.0); MAX_PARTS];
        for (b, x) in blocks.iter().enumerate() {
            for part in 0..V::PARTS {
                let t = T::load::<V>(x, part).minus(shift_vector).times(scale_vector);
                sums[part] = sums[part].plus(V::load(&self.residual[b], part).times(t));
                t.times(V::load(&self.sqrt_hessian[b], part)).store(&mut out[b], part);
            }
        }
        let mut lanes = [0.0; LANES];
        for part in 0..V::PARTS {
            sums[part].store(&mut lanes, part);
        }
        // For an incomplete chunk, zero the padding and process the rows that do not fill a block.
        if blocks.len() < CHUNK / LANES {
            out[blocks.len()..].as_flattened_mut().fill(0.0);
            for (l, x) in tail.iter().enumerate() {
                let t = (x.as_f64() - shift) * scale;
                lanes[l] += self.residual[blocks.len()][l] * t;
                out[blocks.len()][l] = t * self.sqrt_hessian[blocks.len()][l];
            }
        }
        lane_sum(&lanes)
    }
}

/// Adds the chunk's column products to the packed upper triangle, while prefetching the next chunk.
#[inline(always)]
fn accumulate_triangle<V: SimdVector>(dense: &[DenseColumn], out: &mut [f64], prefetcher: &mut ColumnPrefetcher) {
    let mut remaining = out;
    let mut first_row = 0;
    while first_row < dense.len() {
        let columns = &dense[first_row..];
        // Compute `BAND_ROWS` rows of the triangle at a time, and the last few rows singly. Each row begins at its
        // diagonal element, so it is one shorter than the previous row.
        let (row0, tail) = remaining.split_at_mut(columns.len());
        remaining = tail;
        if columns.len() < BAND_ROWS {
            accumulate_band::<V, 1>(columns, [row0], prefetcher);
            first_row += 1;
        } else {
            let (row1, tail) = remaining.split_at_mut(columns.len() - 1);
            let (row2, tail) = tail.split_at_mut(columns.len() - 2);
            let (row3, tail) = tail.split_at_mut(columns.len() - 3);
            remaining = tail;
            accumulate_band::<V, BAND_ROWS>(columns, [row0, row1, row2, row3], prefetcher);
            first_row += BAND_ROWS;
        }
    }
}

/// Adds the dot products of each of the first `R` columns with itself and all later columns to `out`.
#[inline(always)]
fn accumulate_band<V: SimdVector, const R: usize>(
    columns: &[DenseColumn],
    mut out: [&mut [f64]; R],
    prefetcher: &mut ColumnPrefetcher,
) {
    let mut c = 0;
    while c < columns.len() {
        prefetcher.prefetch_next();
        // Each arm evaluates to the number of columns that it processed. Use fewer rows at the corner, where half of a
        // tile would be below the diagonal. Elsewhere, use as many columns as there are registers for their
        // accumulators.
        c += match columns.len() - c {
            2.. if R == BAND_ROWS && c == 0 => {
                add_tile(multiply_tile::<V, 2, 2>(columns, columns), c, &mut out);
                2
            }
            4.. if V::PARTS <= 2 || R == 1 => {
                add_tile(multiply_tile::<V, R, 4>(columns, &columns[c..]), c, &mut out);
                4
            }
            2.. => {
                add_tile(multiply_tile::<V, R, 2>(columns, &columns[c..]), c, &mut out);
                2
            }
            _ => {
                add_tile(multiply_tile::<V, R, 1>(columns, &columns[c..]), c, &mut out);
                1
            }
        };
    }
}

/// Returns the lane sums of the dot products of `R` columns with `C` other columns. Each load is reused for several
/// sums, and the independent dependency chains hide the latency of addition.
#[inline(always)]
fn multiply_tile<V: SimdVector, const R: usize, const C: usize>(
    rows: &[DenseColumn],
    columns: &[DenseColumn],
) -> [[[f64; LANES]; C]; R] {
    let (rows, columns) = (&rows[..R], &columns[..C]);
    let mut lanes = [[[0.0; LANES]; C]; R];
    for part in 0..V::PARTS {
        let mut sums = [[V::splat(0.0); C]; R];
        for b in 0..CHUNK / LANES {
            let mut right = [V::splat(0.0); C];
            for c in 0..C {
                right[c] = V::load(&columns[c][b], part);
            }
            for r in 0..R {
                let left = V::load(&rows[r][b], part);
                for c in 0..C {
                    sums[r][c] = sums[r][c].plus(left.times(right[c]));
                }
            }
        }
        for r in 0..R {
            for c in 0..C {
                sums[r][c].store(&mut lanes[r][c], part);
            }
        }
    }
    lanes
}

/// Adds the sums of a tile that starts at `first_column` to `out`, skipping elements below the diagonal.
#[inline(always)]
fn add_tile<const R: usize, const C: usize>(lanes: [[[f64; LANES]; C]; R], first_column: usize, out: &mut [&mut [f64]]) {
    for r in 0..R {
        for c in 0..C {
            if first_column + c >= r {
                out[r][first_column + c - r] += lane_sum(&lanes[r][c]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::kernels::gradient;
    use crate::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

    /// Builds nine `f32` columns, three `f64` columns and a categorical column, which exercises sweeps of every width.
    fn data(rows: usize) -> (EncodedSchema, EncodedShard) {
        let value = |i: usize, j: usize| ((i * 7_919 + j * 104_729 + i * j) % 1_009) as f64 / 500.0 - 1.0;
        let mut features = Vec::new();
        let mut columns = Vec::new();
        for j in 0..12 {
            features.push(EncodedFeature { name: format!("x{j}"), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } });
            columns.push(match j {
                2 | 10 | 11 => EncodedColumn::F64((0..rows).map(|i| value(i, j)).collect()),
                _ => EncodedColumn::F32((0..rows).map(|i| value(i, j) as f32).collect()),
            });
        }
        features
            .push(EncodedFeature { name: "c".into(), kind: FeatureKind::Categorical { names: vec!["a".into(), "b".into()] } });
        columns.push(EncodedColumn::Code((0..rows).map(|i| (i * 5 / 3 % 3) as u32).collect()));
        let shard = EncodedShard { rows, bounds: [0, rows, rows, rows], columns, ..Default::default() };
        (EncodedSchema { features, classes: Vec::new() }, shard)
    }

    /// Returns row `i` of the design matrix in dense form.
    fn row(shard: &EncodedShard, i: usize) -> Vec<f64> {
        let mut out: Vec<f64> = shard.columns.iter().filter_map(|c| c.number(i)).collect();
        if let EncodedColumn::Code(codes) = shard.columns.last().unwrap() {
            out.extend([f64::from(codes[i] == 0), f64::from(codes[i] == 1)]);
        }
        out
    }

    fn assert_close(actual: f64, expected: f64, context: &str) {
        assert!((actual - expected).abs() <= 1e-11 * (1.0 + expected.abs()), "{context}: {actual}, expected {expected}");
    }

    /// Computes the loss, gradient and Hessian directly from their definitions, for the columns `[1, t]`.
    fn expected(
        shard: &EncodedShard,
        linear: LinearPredictor<'_>,
        affine: AffineTransform<'_>,
        rows: RowTargets<'_>,
    ) -> (f64, Vec<f64>, Vec<f64>) {
        let width = affine.shift.len() + 1;
        let (mut loss, mut gradient, mut hessian) = (0.0, vec![0.0; width], Vec::new());
        let mut square_hessian = vec![0.0; width * width];
        for i in 0..shard.rows {
            let x = row(shard, i);
            let (weight, y) = (rows.weight.unwrap()[i], rows.target[i]);
            let terms = x.iter().zip(linear.shift).zip(linear.weight).map(|((x, s), w)| (x - s) * w);
            let margin = rows.offset.unwrap()[i] + linear.intercept + terms.sum::<f64>();
            let p = 1.0 / (1.0 + sheaf_numeric::math::exp(-margin));
            loss += weight * (sheaf_numeric::math::log1pexp(margin) - y * margin);
            let mut t = vec![1.0];
            t.extend(x.iter().zip(affine.shift).zip(affine.scale).map(|((x, s), k)| (x - s) * k));
            for a in 0..width {
                gradient[a] += weight * (p - y) * t[a];
                for b in a..width {
                    square_hessian[a * width + b] += weight * p * (1.0 - p) * t[a] * t[b];
                }
            }
        }
        for a in 0..width {
            hessian.extend_from_slice(&square_hessian[a * width + a..(a + 1) * width]);
        }
        (loss, gradient, hessian)
    }

    #[test]
    fn kernels_match_reference_for_all_lengths_and_instruction_sets() {
        for rows in [1, 15, 16, 17, 511, 512, 513, 1_024, 1_040, 1_555] {
            let (schema, shard) = data(rows);
            let design = DesignMatrix::new(&schema, &shard, 0..rows).unwrap();
            let target: Vec<f64> = (0..rows).map(|i| f64::from(i % 3 == 0)).collect();
            let weight: Vec<f64> = (0..rows).map(|i| (i % 5) as f64 * 0.5).collect();
            let offset: Vec<f64> = (0..rows).map(|i| (i % 7) as f64 * 0.1).collect();
            let targets = RowTargets { target: &target, weight: Some(&weight), offset: Some(&offset), class_weight: None };
            let beta: Vec<f64> = (0..14).map(|j| 0.4 - 0.07 * j as f64).collect();
            let shift: Vec<f64> = (0..14).map(|j| if j < 12 { 0.03 * j as f64 } else { 0.0 }).collect();
            let scale: Vec<f64> = (0..14).map(|j| 1.0 + 0.1 * j as f64).collect();
            let linear = LinearPredictor { intercept: -0.2, shift: &shift, weight: &beta };
            let affine = AffineTransform { shift: &shift, scale: &scale };
            let (loss, expected_gradient, hessian) = expected(&shard, linear, affine, targets);
            let baseline = SimdLevel::available()[0];
            for level in SimdLevel::available() {
                let context = format!("{rows} rows, {}", level.name());
                let first_order = gradient(level, GlmLoss::Logistic, &design, linear, targets);
                let with_hessian = second_order(level, GlmLoss::Logistic, &design, linear, affine, targets);
                assert_close(first_order.loss, loss, &context);
                assert_close(first_order.intercept_gradient, expected_gradient[0], &context);
                for (j, sum) in first_order.sums.iter().enumerate() {
                    assert_close(sum * scale[j], expected_gradient[j + 1], &context);
                }
                assert_close(with_hessian.loss, loss, &context);
                let pairs = with_hessian.gradient.iter().zip(&expected_gradient).chain(with_hessian.hessian.iter().zip(&hessian));
                pairs.for_each(|(found, expected)| assert_close(*found, *expected, &context));
                assert_eq!(first_order, gradient(baseline, GlmLoss::Logistic, &design, linear, targets), "{context}");
                assert_eq!(
                    with_hessian,
                    second_order(baseline, GlmLoss::Logistic, &design, linear, affine, targets),
                    "{context}"
                );
            }
        }
    }
}
