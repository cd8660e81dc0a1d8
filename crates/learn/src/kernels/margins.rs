//! Margins (raw predictions) of linear models.
//!
//! Each row's margin is accumulated in column order, so it does not depend on the batch, the row's position in it, or
//! the instruction set. Training and scoring use the same function.

use super::CHUNK;
use super::accumulate::{FeatureAccumulators, prefetch_entry, prefetch_window};
use super::design::DesignMatrix;
use super::simd::{SimdKernel, SimdLevel, SimdVector};
use super::sweep::ColumnSweep;
use crate::sparse_entry::SparseEntry;

/// A linear function of the stored columns: `intercept + Σ (x_j − shift_j) · weight_j`.
///
/// Categorical and sparse features are not shifted; their shift must be folded into the intercept.
#[derive(Debug, Clone, Copy)]
pub struct LinearPredictor<'a> {
    /// Added to every row first.
    pub intercept: f64,
    /// The value subtracted from each feature. It is 0 for features that are not numeric columns.
    pub shift: &'a [f64],
    /// The coefficient of each feature.
    pub weight: &'a [f64],
}

/// Writes the margin of each row to `out`: `offset` (0 if `None`) plus the linear function.
///
/// # Panics
/// Panics if the dimensions of `out`, `offset` or `linear` do not match `design`.
pub fn margins(
    level: SimdLevel,
    design: &DesignMatrix<'_>,
    linear: LinearPredictor<'_>,
    offset: Option<&[f64]>,
    out: &mut [f64],
) {
    assert_eq!(out.len(), design.rows, "expected one margin per row");
    assert_eq!(linear.weight.len(), design.width, "expected one weight per feature");
    assert_eq!(linear.shift.len(), design.width, "expected one shift per feature");
    level.run(MarginKernel { design, linear, offset, out });
}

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
        let mut at = 0;
        while at < rows {
            let end = rows.min(at + CHUNK);
            chunk_margins::<V>(self.design, &self.linear, self.offset, at, &mut self.out[at..end]);
            at = end;
        }
    }
}

/// Computes the margins of rows `at..at + out.len()`.
#[inline(always)]
pub(super) fn chunk_margins<V: SimdVector>(
    design: &DesignMatrix<'_>,
    linear: &LinearPredictor<'_>,
    offset: Option<&[f64]>,
    at: usize,
    out: &mut [f64],
) {
    init_margins(linear, offset, at, out);
    ColumnSweep { design, linear, margin_start: at, residual_start: 0 }.run::<V, true, false>(
        out,
        &[],
        &mut FeatureAccumulators::empty(),
    );
}

/// Initializes the margins to the intercept plus the offset.
#[inline(always)]
pub(super) fn init_margins(linear: &LinearPredictor<'_>, offset: Option<&[f64]>, at: usize, out: &mut [f64]) {
    match offset {
        Some(offset) => {
            for (o, f) in out.iter_mut().zip(&offset[at..]) {
                *o = f + linear.intercept;
            }
        }
        None => out.fill(linear.intercept),
    }
}

/// Adds the weight of each row's category to its margin, starting at row `at`.
#[inline(always)]
pub(super) fn add_categorical(codes: &[u32], weights: &[f64], at: usize, out: &mut [f64]) {
    for (o, &code) in out.iter_mut().zip(&codes[at..]) {
        *o += weights.get(code as usize).copied().unwrap_or(0.0);
    }
}

/// Adds the dot product of each sparse row with `weights` to its margin, starting at row `at`.
#[inline(always)]
pub(super) fn add_sparse(offsets: &[u32], entries: &[impl SparseEntry], weights: &[f64], at: usize, out: &mut [f64]) {
    let later = prefetch_window(entries, weights.len());
    for (o, ends) in out.iter_mut().zip(offsets[at..].windows(2)) {
        let (first, mut margin) = (ends[0] as usize, *o);
        for (i, entry) in entries[first..ends[1] as usize].iter().enumerate() {
            prefetch_entry(later, first + i, weights);
            margin += entry.value() * weights[entry.slot()];
        }
        *o = margin;
    }
}
