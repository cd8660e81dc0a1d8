//! Single-precision logistic loss, gradient and Hessian for several linear models in one pass.
//!
//! Numeric columns are standardized to `f32` once for all models. Short runs are summed in `f32` and then accumulated
//! in `f64`, which gives about seven significant digits. Hyperparameter searches use this kernel to compare models; the
//! final model is never fitted with it.

use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector, prefetch_l2};

use super::{AffineTransform, DesignColumn, DesignMatrix, RowTargets, SecondOrder, lane_sum};

/// The number of rows per tile, chosen so that a few dozen columns fit in the L1 cache.
const TILE_ROWS: usize = 128;
/// The number of rows whose margins are held in registers at once.
const STRIP_ROWS: usize = 64;
/// The number of tiles summed in `f32` before the sums are flushed to `f64`.
const TILES_PER_FLUSH: usize = 16;

/// One value for each row of the current tile.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Tile([f32; TILE_ROWS]);

/// A linear model over the columns `[1, t_1 … t_p]` to evaluate.
pub struct LogisticRequest {
    /// The p + 1 coefficients, starting with the intercept.
    pub coefficients: Vec<f64>,
    /// If `Some(k)`, the Hessian is estimated from one in `k` of the rows that are read. If `None`, it is left empty.
    pub hessian_stride: Option<usize>,
}

/// Estimates each model's loss, gradient and Hessian over all rows of a design matrix, reading one in `sample_stride`
/// tiles of rows.
///
/// # Panics
/// Panics if a column is not numeric or the dimensions do not match.
pub fn logistic(
    simd: SimdLevel,
    design: &DesignMatrix<'_>,
    affine: AffineTransform<'_>,
    rows: RowTargets<'_>,
    sample_stride: usize,
    requests: &[LogisticRequest],
) -> Vec<SecondOrder> {
    rows.assert_lengths(design);
    simd.run(LogisticF32Kernel { design, affine, rows, stride: TILE_ROWS * sample_stride.max(1), requests })
}

/// The arguments of [`logistic`].
struct LogisticF32Kernel<'a> {
    design: &'a DesignMatrix<'a>,
    affine: AffineTransform<'a>,
    rows: RowTargets<'a>,
    /// The distance in rows between the starts of consecutive tiles.
    stride: usize,
    requests: &'a [LogisticRequest],
}

/// The accumulators of one model. Both vectors hold the loss, then the gradient, then the Hessian.
struct ModelAccumulators {
    coefficients: Vec<f32>,
    /// The `f32` lane sums since the last flush.
    pending_sums: Vec<[f32; LANES]>,
    totals: Vec<f64>,
    /// The number of rows included in the Hessian.
    hessian_rows: usize,
}

impl ModelAccumulators {
    fn new(request: &LogisticRequest) -> Self {
        let dimension = request.coefficients.len();
        // One sum for the loss, one per coefficient for the gradient, and an upper triangle if the Hessian is
        // requested.
        let count = 1 + dimension + request.hessian_stride.map_or(0, |_| dimension * (dimension + 1) / 2);
        let coefficients = request.coefficients.iter().map(|c| *c as f32).collect();
        Self { coefficients, pending_sums: vec![[0.0; LANES]; count], totals: vec![0.0; count], hessian_rows: 0 }
    }

    /// Adds the pending `f32` sums to the `f64` totals and resets them.
    #[inline(always)]
    fn flush(&mut self) {
        for (total, lanes) in self.totals.iter_mut().zip(&mut self.pending_sums) {
            *total += lane_sum(&std::mem::take(lanes).map(f64::from));
        }
    }

    /// Scales the sums from `sampled_rows` rows up to all `rows`.
    fn finish(self, sampled_rows: usize, rows: usize) -> SecondOrder {
        let (gradient, hessian) = self.totals[1..].split_at(self.coefficients.len());
        let scale_up = |sample_size: usize| move |sum: &f64| sum * (rows as f64 / sample_size.max(1) as f64);
        let (gradient, hessian) =
            (gradient.iter().map(scale_up(sampled_rows)).collect(), hessian.iter().map(scale_up(self.hessian_rows)).collect());
        SecondOrder { loss: scale_up(sampled_rows)(&self.totals[0]), gradient, hessian }
    }
}

impl SimdKernel for LogisticF32Kernel<'_> {
    type Output = Vec<SecondOrder>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        let mut accumulators: Vec<ModelAccumulators> = self.requests.iter().map(ModelAccumulators::new).collect();
        // Column 0 is the intercept and keeps the value 1.
        let mut columns = vec![Tile([1.0; TILE_ROWS]); self.design.width + 1];
        let [mut margin, mut loss, mut residual, mut hessian, mut weighted_column] = [Tile([0.0; TILE_ROWS]); 5];
        let mut sampled_rows = 0;
        for (tile_index, first_row) in (0..self.design.rows).step_by(self.stride).enumerate() {
            let tile_len = TILE_ROWS.min(self.design.rows - first_row);
            sampled_rows += tile_len;
            self.standardize(first_row, tile_len, &mut columns[1..]);
            let [sign, weight, offset] = self.load_targets(first_row, tile_len);
            for (request, sums) in self.requests.iter().zip(&mut accumulators) {
                margins(&columns, &sums.coefficients, &offset, &mut margin);
                for i in 0..TILE_ROWS {
                    let (value, gradient, row_hessian) = softplus(sign.0[i] * margin.0[i]);
                    (loss.0[i], residual.0[i], hessian.0[i]) =
                        (value, weight.0[i] * sign.0[i] * gradient, weight.0[i] * row_hessian);
                }
                add_dot_products(&loss, std::slice::from_ref(&weight), &mut sums.pending_sums);
                add_dot_products(&residual, &columns, &mut sums.pending_sums[1..]);
                if request.hessian_stride.is_some_and(|hessian_stride| tile_index % hessian_stride == 0) {
                    // The Hessian's sums follow those of the loss and the gradient.
                    let mut triangle_offset = 1 + columns.len();
                    for (j, column) in columns.iter().enumerate() {
                        for i in 0..TILE_ROWS {
                            weighted_column.0[i] = hessian.0[i] * column.0[i];
                        }
                        add_dot_products(&weighted_column, &columns[j..], &mut sums.pending_sums[triangle_offset..]);
                        triangle_offset += columns.len() - j;
                    }
                    sums.hessian_rows += tile_len;
                }
                // Flush periodically to bound the `f32` rounding error, and after the last tile.
                if tile_index % TILES_PER_FLUSH == TILES_PER_FLUSH - 1 || first_row + self.stride >= self.design.rows {
                    sums.flush();
                }
            }
        }
        accumulators.into_iter().map(|sums| sums.finish(sampled_rows, self.design.rows)).collect()
    }
}

impl LogisticF32Kernel<'_> {
    /// Writes the shifted and scaled values of `tile_len` rows, starting at `first_row`, to `columns`.
    #[inline(always)]
    fn standardize(&self, first_row: usize, tile_len: usize, columns: &mut [Tile]) {
        for ((feature_index, column), out) in self.design.columns.iter().zip(columns) {
            let (shift, scale) = (self.affine.shift[*feature_index], self.affine.scale[*feature_index]);
            match column {
                DesignColumn::F32(x) => {
                    // Split the shift into its nearest `f32` and the remainder, and subtract them in turn.
                    let (shift_high, shift_low) = (shift as f32, (shift - f64::from(shift as f32)) as f32);
                    for (t, x) in out.0.iter_mut().zip(self.with_prefetch(&x[first_row..first_row + tile_len])) {
                        *t = (x - shift_high - shift_low) * scale as f32;
                    }
                }
                DesignColumn::F64(x) => {
                    for (t, x) in out.0.iter_mut().zip(self.with_prefetch(&x[first_row..first_row + tile_len])) {
                        *t = ((x - shift) * scale) as f32;
                    }
                }
                _ => unreachable!("columns are numeric"),
            }
        }
    }

    /// Returns the signs, weights and offsets of a tile. The sign turns a margin into that of the wrong class. Padding
    /// rows have weight 0.
    #[inline(always)]
    fn load_targets(&self, first_row: usize, tile_len: usize) -> [Tile; 3] {
        let [mut sign, mut weight, mut offset] = [Tile([0.0; TILE_ROWS]); 3];
        let [negative, positive] = self.rows.class_weight.unwrap_or([1.0; 2]);
        for ((sign, weight), y) in
            sign.0.iter_mut().zip(&mut weight.0).zip(self.with_prefetch(&self.rows.target[first_row..first_row + tile_len]))
        {
            (*sign, *weight) = if *y > 0.5 { (-1.0, positive as f32) } else { (1.0, negative as f32) };
        }
        for (weight, value) in
            weight.0.iter_mut().zip(self.rows.weight.map_or(&[][..], |values| &values[first_row..first_row + tile_len]))
        {
            *weight *= *value as f32;
        }
        for (offset, value) in
            offset.0.iter_mut().zip(self.rows.offset.map_or(&[][..], |values| &values[first_row..first_row + tile_len]))
        {
            *offset = *value as f32;
        }
        [sign, weight, offset]
    }

    /// Prefetches two tiles ahead, because the next tile would not arrive in time. Returns `rows` unchanged.
    #[inline(always)]
    fn with_prefetch<'r, T>(&self, rows: &'r [T]) -> &'r [T] {
        // Issue one prefetch per 64-byte cache line.
        for line in (0..TILE_ROWS * size_of::<T>()).step_by(64) {
            prefetch_l2(rows.as_ptr().wrapping_add(2 * self.stride).wrapping_byte_add(line));
        }
        rows
    }
}

/// Computes the margins of a tile: `offset` plus the dot product of each row with `coefficients`.
#[inline(always)]
fn margins(columns: &[Tile], coefficients: &[f32], offset: &Tile, out: &mut Tile) {
    for (strip, out) in out.0.as_chunks_mut::<STRIP_ROWS>().0.iter_mut().enumerate() {
        let mut sums = offset.0.as_chunks::<STRIP_ROWS>().0[strip];
        for (column, coefficient) in columns.iter().zip(coefficients) {
            let column = &column.0.as_chunks::<STRIP_ROWS>().0[strip];
            for i in 0..STRIP_ROWS {
                sums[i] += coefficient * column[i];
            }
        }
        *out = sums;
    }
}

/// Adds the dot product of `left` with each column to that column's lanes in `sums`.
#[inline(always)]
fn add_dot_products(left: &Tile, columns: &[Tile], sums: &mut [[f32; LANES]]) {
    for (right, lanes) in columns.iter().zip(sums) {
        let mut partial = [0.0; LANES];
        for (left, right) in left.0.as_chunks::<LANES>().0.iter().zip(right.0.as_chunks::<LANES>().0) {
            for l in 0..LANES {
                partial[l] += left[l] * right[l];
            }
        }
        for l in 0..LANES {
            lanes[l] += partial[l];
        }
    }
}

/// Returns ln(1 + e^s) and its first two derivatives.
///
/// It computes e = e^−|s| with Cody-Waite range reduction and a Taylor series, then ln(1 + e) = 2 artanh(e / (2 + e)).
#[inline(always)]
fn softplus(s: f32) -> (f32, f32, f32) {
    // Adding 1.5 * 2^23 rounds a small `f32` to an integer and leaves that integer in the low mantissa bits.
    const ROUND: f32 = 12_582_912.0;
    // ln 2, split into a high part that multiplies exactly and a low correction.
    const LN_2: [f32; 2] = [355.0 / 512.0, (std::f64::consts::LN_2 - 355.0 / 512.0) as f32];
    // Clamp the argument so that the power of two below stays a normal number. e^-40 is already negligible.
    let x = if s.abs() > 40.0 { -40.0 } else { -s.abs() };
    let shifted = x * std::f32::consts::LOG2_E + ROUND;
    let r = x - (shifted - ROUND) * LN_2[0] - (shifted - ROUND) * LN_2[1];
    // Build 2^k by adding the exponent bias (127) to k and shifting it past the 23 mantissa bits.
    let power = f32::from_bits(shifted.to_bits().wrapping_add(127) << 23);
    let e = power * polynomial(r, [1.0, 1.0, 0.5, 1.0 / 6.0, 1.0 / 24.0, 1.0 / 120.0, 1.0 / 720.0, 1.0 / 5040.0]);
    let (sigmoid_abs, z) = (1.0 / (1.0 + e), e / (2.0 + e));
    let log = z * polynomial(z * z, [2.0, 2.0 / 3.0, 0.4, 2.0 / 7.0, 2.0 / 9.0, 2.0 / 11.0, 2.0 / 13.0, 2.0 / 15.0]);
    (log + if s > 0.0 { s } else { 0.0 }, if s > 0.0 { sigmoid_abs } else { e * sigmoid_abs }, e * sigmoid_abs * sigmoid_abs)
}

/// Evaluates a polynomial with Estrin's scheme. The coefficients are in ascending order of power.
#[inline(always)]
fn polynomial(x: f32, c: [f32; 8]) -> f32 {
    let square = x * x;
    (c[0] + c[1] * x) + square * ((c[2] + c[3] * x) + square * ((c[4] + c[5] * x) + square * (c[6] + c[7] * x)))
}

#[cfg(test)]
mod tests {
    use sheaf_numeric::philox::RandomStream;

    use super::*;
    use crate::kernels::{GlmLoss, LinearPredictor, second_order};

    #[test]
    fn matches_f64_to_six_digits_and_is_identical_across_instruction_sets() {
        let sample = |column| (0..5_001).map(move |row| RandomStream::new(1, "rough", column, 0).uniform(row));
        let f32_column: Vec<f32> = sample(0).map(|u| 1e5 + u as f32).collect();
        let [f64_column, weight, offset] = [1, 2, 3].map(|column| sample(column).collect::<Vec<f64>>());
        let target: Vec<f64> = sample(4).map(f64::round).collect();
        let design = DesignMatrix {
            columns: vec![(0, DesignColumn::F32(&f32_column)), (1, DesignColumn::F64(&f64_column))],
            rows: 5_001,
            width: 2,
        };
        let rows = RowTargets { target: &target, weight: Some(&weight), offset: Some(&offset), class_weight: Some([0.5, 3.0]) };
        let affine = AffineTransform { shift: &[100_000.497, 0.5], scale: &[3.0, 4.0] };
        for coefficient in [0.0, 1.0, 70.0] {
            let linear = LinearPredictor { intercept: -0.3, shift: affine.shift, weight: &[3.0 * coefficient, -4.0] };
            let exact = second_order(SimdLevel::detect(), GlmLoss::Logistic, &design, linear, affine, rows);
            let requests = [Some(1), None]
                .map(|stride| LogisticRequest { coefficients: vec![-0.3, coefficient, -1.0], hessian_stride: stride });
            let found = logistic(SimdLevel::detect(), &design, affine, rows, 1, &requests);
            assert!(
                SimdLevel::available().into_iter().all(|level| logistic(level, &design, affine, rows, 1, &requests) == found)
            );
            assert_eq!(found[1], SecondOrder { hessian: Vec::new(), ..found[0].clone() });
            let flatten = |s: &SecondOrder| [&[s.loss][..], &s.gradient, &s.hessian].concat();
            let is_near = |(a, coefficient): (f64, f64)| (a - coefficient).abs() < 3e-7 * (5_001.0 + coefficient.abs());
            assert!(flatten(&found[0]).into_iter().zip(flatten(&exact)).all(is_near), "{found:?}, expected {exact:?}");
            let subsampled = &logistic(SimdLevel::detect(), &design, affine, rows, 3, &requests)[0];
            let ratios = [subsampled.loss / exact.loss, subsampled.hessian[0] / exact.hessian[0]];
            // For the steepest model, a few rows dominate the Hessian, so the sampling error is larger.
            let tolerance = if coefficient > 1.0 { 0.6 } else { 0.3 };
            assert!(ratios.iter().all(|ratio| (1e-6..tolerance).contains(&(ratio - 1.0).abs())), "{ratios:?}");
        }
    }
}
