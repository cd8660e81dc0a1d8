//! Fused loss and gradient kernel for linear models.
//!
//! The kernel makes a single pass over a shard's memory. While it reads one chunk from memory to compute its margins,
//! it accumulates the gradient of the previous chunk from cache.

use std::mem::swap;

use super::accumulate::FeatureAccumulators;
use super::design::DesignMatrix;
use super::loss::{GlmLoss, LossBuffers, evaluate_loss};
use super::margins::{LinearPredictor, init_margins};
use super::simd::{SimdKernel, SimdLevel, SimdVector};
use super::sweep::{ColumnPrefetcher, ColumnSweep};
use super::{CHUNK, Chunk, LANES, RowTargets, lane_sum};

/// The loss and gradient, summed over the rows of a shard.
#[derive(Debug, Clone, PartialEq)]
pub struct LossGradient {
    /// Σ weight · loss.
    pub loss: f64,
    /// The gradient of the intercept: Σ r, where r is the sample weight times the derivative of the loss.
    pub residual: f64,
    /// Σ r · (x_j − shift_j) for each numeric feature, and Σ r · x_j for all other features.
    pub sums: Vec<f64>,
}

/// Computes the loss and gradient of `linear` over all rows of a design matrix.
///
/// # Panics
/// Panics if the dimensions of `rows`, `design` and `linear` do not match.
pub fn gradient(
    level: SimdLevel,
    loss: GlmLoss,
    design: &DesignMatrix<'_>,
    linear: LinearPredictor<'_>,
    rows: RowTargets<'_>,
) -> LossGradient {
    rows.assert_lengths(design);
    assert_eq!(linear.weight.len(), design.width, "expected one weight per feature");
    assert_eq!(linear.shift.len(), design.width, "expected one shift per feature");
    level.run(GradientKernel { loss, design, linear, rows })
}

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
        let (mut one, mut other) = (Chunk::ZERO, Chunk::ZERO);
        let (mut margin, mut residual) = (&mut one, &mut other);
        let (mut loss_lanes, mut total) = ([0.0; LANES], [0.0; LANES]);
        let (mut sums, mut prefetcher) = (FeatureAccumulators::new(design), ColumnPrefetcher::partial_chunks(design));
        // One sweep computes the margins of the current chunk and the gradient sums of the previous chunk.
        let (mut at, mut previous_len) = (0, 0);
        while at < design.rows {
            let n = CHUNK.min(design.rows - at);
            let out = &mut margin.as_flattened_mut()[..n];
            init_margins(&linear, rows.offset, at, out);
            let sweep = ColumnSweep { design, linear: &linear, margin_start: at, residual_start: at - previous_len };
            if n == previous_len {
                sweep.run::<V, true, true>(out, &residual.as_flattened()[..n], &mut sums);
            } else {
                sweep.run::<V, true, false>(out, &[], &mut sums);
                sweep.run::<V, false, true>(&mut [], &residual.as_flattened()[..previous_len], &mut sums);
            }
            prefetcher.seek(at + n);
            let linked = LossBuffers { margin: out, hessian: &mut [], loss: &mut loss_lanes, total: &mut total };
            evaluate_loss::<false>(loss, &rows, at, &mut prefetcher, linked);
            swap(&mut margin, &mut residual);
            (at, previous_len) = (at + n, n);
        }
        let sweep = ColumnSweep { design, linear: &linear, margin_start: 0, residual_start: at - previous_len };
        sweep.run::<V, false, true>(&mut [], &residual.as_flattened()[..previous_len], &mut sums);
        LossGradient { loss: lane_sum(&loss_lanes), residual: lane_sum(&total), sums: sums.finish(design) }
    }
}
