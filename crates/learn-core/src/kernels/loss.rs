//! Loss functions for linear models: the value, gradient and Hessian with respect to the margin (the raw linear
//! prediction), computed without branches. The gradient and Hessian kernels call [`evaluate_loss`] for each chunk of
//! rows.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;
use sheaf_numeric::simd::LANES;

use super::RowTargets;
use super::sweep::ColumnPrefetcher;

/// Loss of a generalized linear model as a function of margin f and target y.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GlmLoss {
    /// (f − y)² / 2.
    Squared,
    /// ln(1 + e^f) − y f for y in {0, 1}.
    Logistic,
}

/// The input and output buffers for evaluating the loss on a chunk of rows.
pub(super) struct LossBuffers<'a> {
    /// Holds the margins on input. On output, holds the residuals: the sample weight times the gradient of the loss.
    pub margin: &'a mut [f64],
    /// Receives the sample weight times the Hessian of the loss, if requested.
    pub hessian: &'a mut [f64],
    /// Lane sums of the weighted loss.
    pub loss: &'a mut [f64; LANES],
    /// Lane sums of the residuals.
    pub residual_sum: &'a mut [f64; LANES],
}

/// Replaces the margins of the rows starting at `first_row` with residuals, while prefetching the next rows. Also
/// writes the Hessians if `HESSIAN` is set.
#[inline(always)]
pub(super) fn evaluate_loss<const HESSIAN: bool>(
    loss: GlmLoss,
    rows: &RowTargets<'_>,
    first_row: usize,
    prefetcher: &mut ColumnPrefetcher,
    out: LossBuffers<'_>,
) {
    match loss {
        GlmLoss::Squared => evaluate_chunk::<Squared, HESSIAN>(rows, first_row, prefetcher, out),
        GlmLoss::Logistic => evaluate_chunk::<Logistic, HESSIAN>(rows, first_row, prefetcher, out),
    }
}

/// A loss function of a single row.
trait PointwiseLoss {
    /// Returns the unweighted (gradient, Hessian, loss).
    fn evaluate(margin: f64, y: f64) -> (f64, f64, f64);
}

struct Squared;

impl PointwiseLoss for Squared {
    #[inline(always)]
    fn evaluate(margin: f64, y: f64) -> (f64, f64, f64) {
        let error = margin - y;
        (error, 1.0, 0.5 * (error * error))
    }
}

struct Logistic;

impl PointwiseLoss for Logistic {
    #[inline(always)]
    fn evaluate(margin: f64, y: f64) -> (f64, f64, f64) {
        // With s as the margin of the wrong class, loss = ln(1 + e^s) and |gradient| = sigmoid(s), which avoids
        // cancellation. Flipping the sign bit avoids a branch.
        let sign = if y > 0.5 { math::SIGN_BIT } else { 0 };
        let logistic = math::logistic(f64::from_bits(margin.to_bits() ^ sign));
        (f64::from_bits(logistic.sigmoid.to_bits() ^ sign), logistic.derivative, logistic.softplus)
    }
}

/// Implements [`evaluate_loss`] for the loss function `R`, one block of `LANES` rows at a time.
#[inline(always)]
fn evaluate_chunk<R: PointwiseLoss, const HESSIAN: bool>(
    rows: &RowTargets<'_>,
    first_row: usize,
    prefetcher: &mut ColumnPrefetcher,
    out: LossBuffers<'_>,
) {
    let n = out.margin.len();
    let (y, y_tail) = rows.target[first_row..first_row + n].as_chunks::<LANES>();
    let weight = rows.weight.map(|w| w[first_row..first_row + n].as_chunks::<LANES>());
    let (margin, margin_tail) = out.margin.as_chunks_mut::<LANES>();
    let (hessian, hessian_tail) = out.hessian.as_chunks_mut::<LANES>();
    for (b, (y, margin)) in y.iter().zip(margin).enumerate() {
        let mut weights = weight.map_or([1.0; LANES], |(blocks, _)| blocks[b]);
        apply_class_weights(rows, y, &mut weights);
        let block_hessian = evaluate_block::<R>(y, &weights, margin, out.loss, out.residual_sum);
        if HESSIAN {
            hessian[b] = block_hessian;
        }
        prefetcher.prefetch_next();
    }
    if !y_tail.is_empty() {
        // Pad the last block with rows of weight 0.
        let (mut y, mut weights, mut margin) = ([0.0; LANES], [0.0; LANES], [0.0; LANES]);
        let n = y_tail.len();
        y[..n].copy_from_slice(y_tail);
        weights[..n].fill(1.0);
        if let Some((_, tail)) = weight {
            weights[..n].copy_from_slice(tail);
        }
        apply_class_weights(rows, &y, &mut weights);
        margin[..n].copy_from_slice(margin_tail);
        let block_hessian = evaluate_block::<R>(&y, &weights, &mut margin, out.loss, out.residual_sum);
        margin_tail.copy_from_slice(&margin[..n]);
        if HESSIAN {
            hessian_tail.copy_from_slice(&block_hessian[..n]);
        }
    }
}

/// Multiplies each row's weight by the weight of its class, if classes are weighted.
#[inline(always)]
fn apply_class_weights(rows: &RowTargets<'_>, y: &[f64; LANES], weights: &mut [f64; LANES]) {
    if let Some([negative, positive]) = rows.class_weight {
        for l in 0..LANES {
            weights[l] *= if y[l] > 0.5 { positive } else { negative };
        }
    }
}

/// Replaces the margins of a block with residuals, adds to the lane sums, and returns the weighted Hessians.
#[inline(always)]
fn evaluate_block<R: PointwiseLoss>(
    y: &[f64; LANES],
    weight: &[f64; LANES],
    margin: &mut [f64; LANES],
    loss: &mut [f64; LANES],
    residual_sum: &mut [f64; LANES],
) -> [f64; LANES] {
    let (mut residual, mut hessian, mut value) = ([0.0; LANES], [0.0; LANES], [0.0; LANES]);
    for l in 0..LANES {
        let (row_gradient, row_hessian, row_loss) = R::evaluate(margin[l], y[l]);
        residual[l] = weight[l] * row_gradient;
        hessian[l] = weight[l] * row_hessian;
        value[l] = weight[l] * row_loss;
    }
    *margin = residual;
    for l in 0..LANES {
        loss[l] += value[l];
    }
    for l in 0..LANES {
        residual_sum[l] += residual[l];
    }
    hessian
}
