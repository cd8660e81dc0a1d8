//! Fused loss and gradient kernel for linear models.
//!
//! The kernel makes a single pass over a shard's memory. While it reads one chunk from memory to compute its margins,
//! it accumulates the gradient of the previous chunk from cache.

use std::mem::swap;

use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

use super::accumulate::FeatureAccumulators;
use super::design_matrix::DesignMatrix;
use super::loss::{GlmLoss, LossBuffers, evaluate_loss};
use super::margins::init_margins;
use super::sweep::{ColumnPrefetcher, ColumnSweep};
use super::{CHUNK, Chunk, RowTargets, lane_sum};
use crate::kernels::linear_predictor::LinearPredictor;

/// The loss and gradient, summed over the rows of a shard.
#[derive(Debug, Clone, PartialEq)]
pub struct LossGradient {
    /// Σ weight · loss.
    pub loss: f64,
    /// The gradient of the intercept: Σ r, where r is the sample weight times the derivative of the loss.
    pub intercept_gradient: f64,
    /// Σ r · (x_j − shift_j) for each numeric feature, and Σ r · x_j for all other features.
    pub sums: Vec<f64>,
}

/// Computes the loss and gradient of `linear` over all rows of a design matrix.
///
/// # Panics
/// Panics if the dimensions of `rows`, `design` and `linear` do not match.
pub fn gradient(
    simd: SimdLevel,
    loss: GlmLoss,
    design: &DesignMatrix<'_>,
    linear: LinearPredictor<'_>,
    rows: RowTargets<'_>,
) -> LossGradient {
    rows.assert_lengths(design);
    assert_eq!(linear.weight.len(), design.width, "expected one weight per feature");
    assert_eq!(linear.shift.len(), design.width, "expected one shift per feature");
    simd.run(GradientKernel { loss, design, linear, rows })
}

/// The arguments of [`gradient`].
struct GradientKernel<'a> {
    loss: GlmLoss,
    design: &'a DesignMatrix<'a>,
    linear: LinearPredictor<'a>,
    rows: RowTargets<'a>,
}

impl SimdKernel for GradientKernel<'_> {
    type Output = LossGradient;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> LossGradient {
        let Self { loss, design, linear, rows } = self;
        // Two buffers alternate roles: `evaluate_loss` turns a chunk's margins into residuals in place, and the next
        // sweep reads them.
        let (mut buffer_a, mut buffer_b) = (Chunk::ZERO, Chunk::ZERO);
        let (mut margin, mut residual) = (&mut buffer_a, &mut buffer_b);
        let (mut loss_lanes, mut residual_lanes) = ([0.0; LANES], [0.0; LANES]);
        let (mut sums, mut prefetcher) = (FeatureAccumulators::new(design), ColumnPrefetcher::partial_chunks(design));
        // One sweep computes the margins of the current chunk and the gradient sums of the previous chunk.
        let (mut first_row, mut previous_len) = (0, 0);
        while first_row < design.rows {
            let chunk_len = CHUNK.min(design.rows - first_row);
            let out = &mut margin.as_flattened_mut()[..chunk_len];
            init_margins(&linear, rows.offset, first_row, out);
            let sweep =
                ColumnSweep { design, linear: &linear, margin_start: first_row, residual_start: first_row - previous_len };
            // The two const flags select the margin pass and the gradient pass. They can be fused only for chunks of
            // equal length.
            if chunk_len == previous_len {
                sweep.run::<V, true, true>(out, &residual.as_flattened()[..chunk_len], &mut sums);
            } else {
                sweep.run::<V, true, false>(out, &[], &mut sums);
                sweep.run::<V, false, true>(&mut [], &residual.as_flattened()[..previous_len], &mut sums);
            }
            prefetcher.seek(first_row + chunk_len);
            let buffers = LossBuffers { margin: out, hessian: &mut [], loss: &mut loss_lanes, residual_sum: &mut residual_lanes };
            // The const flag is `false` because the Hessian is not needed.
            evaluate_loss::<false>(loss, &rows, first_row, &mut prefetcher, buffers);
            swap(&mut margin, &mut residual);
            (first_row, previous_len) = (first_row + chunk_len, chunk_len);
        }
        // Accumulate the gradient of the last chunk.
        let sweep = ColumnSweep { design, linear: &linear, margin_start: 0, residual_start: first_row - previous_len };
        sweep.run::<V, false, true>(&mut [], &residual.as_flattened()[..previous_len], &mut sums);
        LossGradient { loss: lane_sum(&loss_lanes), intercept_gradient: lane_sum(&residual_lanes), sums: sums.finish(design) }
    }
}
