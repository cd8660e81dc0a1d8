//! Margins (raw predictions) of linear models.
//!
//! Each row's margin is accumulated in column order, so it does not depend on the batch, the row's position in it, or
//! the instruction set. Training and scoring use the same function.

use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::CHUNK;
use super::accumulate::FeatureAccumulators;
use super::design_matrix::DesignMatrix;
use super::sweep::ColumnSweep;
use crate::kernels::linear_predictor::LinearPredictor;

/// Writes the margin of each row to `out`: `offset` (0 if `None`) plus the linear function.
///
/// # Panics
/// Panics if the dimensions of `out`, `offset` or `linear` do not match `design`.
pub fn margins(simd: SimdLevel, design: &DesignMatrix<'_>, linear: LinearPredictor<'_>, offset: Option<&[f64]>, out: &mut [f64]) {
    assert_eq!(out.len(), design.rows, "expected one margin per row");
    assert_eq!(linear.weight.len(), design.width, "expected one weight per feature");
    assert_eq!(linear.shift.len(), design.width, "expected one shift per feature");
    simd.run(MarginKernel { design, linear, offset, out });
}

/// The arguments of [`margins`].
struct MarginKernel<'a> {
    design: &'a DesignMatrix<'a>,
    linear: LinearPredictor<'a>,
    offset: Option<&'a [f64]>,
    out: &'a mut [f64],
}

impl SimdKernel for MarginKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let rows = self.out.len();
        let mut first_row = 0;
        while first_row < rows {
            let end = rows.min(first_row + CHUNK);
            chunk_margins::<V>(self.design, &self.linear, self.offset, first_row, &mut self.out[first_row..end]);
            first_row = end;
        }
    }
}

/// Computes the margins of rows `first_row..first_row + out.len()`.
#[inline(always)]
pub(super) fn chunk_margins<V: SimdVector>(
    design: &DesignMatrix<'_>,
    linear: &LinearPredictor<'_>,
    offset: Option<&[f64]>,
    first_row: usize,
    out: &mut [f64],
) {
    init_margins(linear, offset, first_row, out);
    // Run only the margin pass. The gradient pass is disabled, so it needs no residuals or accumulators.
    ColumnSweep { design, linear, margin_start: first_row, residual_start: 0 }.run::<V, true, false>(
        out,
        &[],
        &mut FeatureAccumulators::empty(),
    );
}

/// Initializes the margins to the intercept plus the offset.
#[inline(always)]
pub(super) fn init_margins(linear: &LinearPredictor<'_>, offset: Option<&[f64]>, first_row: usize, out: &mut [f64]) {
    match offset {
        Some(offset) => {
            for (margin, row_offset) in out.iter_mut().zip(&offset[first_row..]) {
                *margin = row_offset + linear.intercept;
            }
        }
        None => out.fill(linear.intercept),
    }
}
