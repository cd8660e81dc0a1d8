//! Accumulators for the transposed matrix-vector product `X'r`: for each feature `j`, the sum over rows of `r_i *
//! x_ij`. The gradient kernels use them with `r` as the residuals.
//!
//! Numeric columns accumulate in SIMD lanes that persist for a whole shard. Categorical and sparse columns accumulate
//! in row order.

use sheaf_numeric::simd::{LANES, prefetch};

use super::design_matrix::{DesignColumn, DesignMatrix};
use super::lane_sum;
use crate::sparse_entry::SparseEntry;

/// The prefetch distance, in sparse entries.
const PREFETCH_DISTANCE: usize = 64;
/// Up to this many features, the array indexed by feature stays in cache and is not prefetched.
const MAX_CACHED_FEATURES: usize = 1 << 14;

/// Running per-feature sums, updated one chunk of rows at a time.
pub(super) struct FeatureAccumulators {
    /// Lane sums for each column. Only numeric columns use them.
    pub(super) lanes: Vec<[f64; LANES]>,
    /// One sum per feature. Those of numeric columns are only filled in by `finish`.
    pub(super) feature_sums: Vec<f64>,
}

impl FeatureAccumulators {
    pub(super) fn new(design: &DesignMatrix<'_>) -> Self {
        Self { lanes: vec![[0.0; LANES]; design.columns.len()], feature_sums: vec![0.0; design.width] }
    }

    /// Returns empty accumulators, for a pass over the columns that only computes margins (linear predictions).
    pub(super) fn empty() -> Self {
        Self { lanes: Vec::new(), feature_sums: Vec::new() }
    }

    /// Reduces the lanes and returns one sum per feature.
    pub(super) fn finish(mut self, design: &DesignMatrix<'_>) -> Vec<f64> {
        for ((feature_index, column), lanes) in design.columns.iter().zip(&self.lanes) {
            if matches!(column, DesignColumn::F32(_) | DesignColumn::F64(_)) {
                self.feature_sums[*feature_index] = lane_sum(lanes);
            }
        }
        self.feature_sums
    }
}

/// Adds each residual in `r` to the sum of its row's category, starting at `first_row`.
#[inline(always)]
pub(super) fn accumulate_categorical(codes: &[u32], first_row: usize, r: &[f64], sums: &mut [f64]) {
    for (r, &code) in r.iter().zip(&codes[first_row..]) {
        if let Some(sum) = sums.get_mut(code as usize) {
            *sum += r;
        }
    }
}

/// Adds `residual * value` to the feature sum of each sparse entry, starting at `first_row`.
#[inline(always)]
pub(super) fn accumulate_sparse(offsets: &[u32], entries: &[impl SparseEntry], first_row: usize, r: &[f64], sums: &mut [f64]) {
    let prefetch_entries = prefetch_window(entries, sums.len());
    for (&r, bounds) in r.iter().zip(offsets[first_row..].windows(2)) {
        let first_entry = bounds[0] as usize;
        for (i, entry) in entries[first_entry..bounds[1] as usize].iter().enumerate() {
            prefetch_entry(prefetch_entries, first_entry + i, sums);
            sums[entry.feature_index()] += r * entry.value();
        }
    }
}

/// Returns `entries` shifted by the prefetch distance, or an empty slice if there are too few features to need
/// prefetching.
#[inline(always)]
pub(super) fn prefetch_window<E>(entries: &[E], feature_count: usize) -> &[E] {
    if feature_count > MAX_CACHED_FEATURES { &entries[PREFETCH_DISTANCE.min(entries.len())..] } else { &[] }
}

/// Prefetches the element of `values` that the entry at `entry_index` refers to, if that entry exists. The access
/// pattern is too irregular for the hardware prefetcher.
#[inline(always)]
pub(super) fn prefetch_entry(entries: &[impl SparseEntry], entry_index: usize, values: &[f64]) {
    if let Some(entry) = entries.get(entry_index) {
        prefetch(values.as_ptr().wrapping_add(entry.feature_index()));
    }
}
