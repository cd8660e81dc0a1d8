//! The coefficients of a linear model, and the terms that categorical and sparse columns add to its margins.

use crate::kernels::accumulate::{prefetch_entry, prefetch_window};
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

/// Adds the weight of each row's category to its margin, starting at `first_row`.
#[inline(always)]
pub(super) fn add_categorical(codes: &[u32], weights: &[f64], first_row: usize, out: &mut [f64]) {
    for (margin, &code) in out.iter_mut().zip(&codes[first_row..]) {
        *margin += weights.get(code as usize).copied().unwrap_or(0.0);
    }
}

/// Adds the dot product of each sparse row with `weights` to its margin, starting at `first_row`.
#[inline(always)]
pub(super) fn add_sparse(offsets: &[u32], entries: &[impl SparseEntry], weights: &[f64], first_row: usize, out: &mut [f64]) {
    let upcoming_entries = prefetch_window(entries, weights.len());
    for (output, row_bounds) in out.iter_mut().zip(offsets[first_row..].windows(2)) {
        let (first_entry, mut margin) = (row_bounds[0] as usize, *output);
        for (i, entry) in entries[first_entry..row_bounds[1] as usize].iter().enumerate() {
            prefetch_entry(upcoming_entries, first_entry + i, weights);
            margin += entry.value() * weights[entry.feature_index()];
        }
        *output = margin;
    }
}
