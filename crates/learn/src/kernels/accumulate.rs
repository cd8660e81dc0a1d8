//! Accumulators for the transposed matrix-vector product `X'r`: for each feature `j`, the sum over rows of `r_i *
//! x_ij`.
//!
//! Numeric columns accumulate in SIMD lanes that persist for a whole shard. Categorical and sparse columns accumulate
//! in row order.

use super::design::{DesignColumn, DesignMatrix};
use super::simd::prefetch;
use super::{LANES, lane_sum};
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
    pub(super) slots: Vec<f64>,
}

impl FeatureAccumulators {
    pub(super) fn new(design: &DesignMatrix<'_>) -> Self {
        Self { lanes: vec![[0.0; LANES]; design.terms.len()], slots: vec![0.0; design.width] }
    }

    /// Returns empty accumulators, for a sweep that only computes margins.
    pub(super) fn empty() -> Self {
        Self { lanes: Vec::new(), slots: Vec::new() }
    }

    /// Reduces the lanes and returns one sum per feature.
    pub(super) fn finish(mut self, design: &DesignMatrix<'_>) -> Vec<f64> {
        for ((slot, term), lanes) in design.terms.iter().zip(&self.lanes) {
            if matches!(term, DesignColumn::F32(_) | DesignColumn::F64(_)) {
                self.slots[*slot] = lane_sum(lanes);
            }
        }
        self.slots
    }
}

/// Adds each residual in `r` to the sum of its row's category, starting at row `at`.
#[inline(always)]
pub(super) fn accumulate_categorical(codes: &[u32], at: usize, r: &[f64], sums: &mut [f64]) {
    for (r, &code) in r.iter().zip(&codes[at..]) {
        if let Some(sum) = sums.get_mut(code as usize) {
            *sum += r;
        }
    }
}

/// Adds `residual * value` to the feature sum of each sparse entry, starting at row `at`.
#[inline(always)]
pub(super) fn accumulate_sparse(offsets: &[u32], entries: &[impl SparseEntry], at: usize, r: &[f64], sums: &mut [f64]) {
    let later = prefetch_window(entries, sums.len());
    for (&r, ends) in r.iter().zip(offsets[at..].windows(2)) {
        let first = ends[0] as usize;
        for (i, entry) in entries[first..ends[1] as usize].iter().enumerate() {
            prefetch_entry(later, first + i, sums);
            sums[entry.slot()] += r * entry.value();
        }
    }
}

/// Returns `entries` shifted by the prefetch distance, or an empty slice if there are too few features to need
/// prefetching.
#[inline(always)]
pub(super) fn prefetch_window<E>(entries: &[E], slots: usize) -> &[E] {
    if slots > MAX_CACHED_FEATURES { &entries[PREFETCH_DISTANCE.min(entries.len())..] } else { &[] }
}

/// Prefetches the element of `slots` that entry `at` refers to, if that entry exists. The access pattern is too
/// irregular for the hardware prefetcher.
#[inline(always)]
pub(super) fn prefetch_entry(entries: &[impl SparseEntry], at: usize, slots: &[f64]) {
    if let Some(entry) = entries.get(at) {
        prefetch(slots.as_ptr().wrapping_add(entry.slot()));
    }
}
