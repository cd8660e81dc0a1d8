//! Accumulators for the transposed matrix-vector product `X'r`: for each feature `j`, the sum over rows of `r_i *
//! x_ij`.
//!
//! Numeric columns accumulate in SIMD lanes that persist for a whole shard. Categorical and sparse columns accumulate
//! in row order.

use super::design::{Design, Term};
use super::level::prefetch;
use super::{LANES, lane_sum};
use crate::entry::Entry;

/// The prefetch distance, in sparse entries.
const AHEAD: usize = 64;
/// Up to this many features, the array indexed by feature stays in cache and is not prefetched.
const CACHED: usize = 1 << 14;

/// Running per-feature sums, updated one chunk of rows at a time.
pub(super) struct Sums {
    /// Lane sums for each column. Only numeric columns use them.
    pub(super) lanes: Vec<[f64; LANES]>,
    /// One sum per feature. Those of numeric columns are only filled in by `finish`.
    pub(super) slots: Vec<f64>,
}

impl Sums {
    pub(super) fn new(design: &Design<'_>) -> Self {
        Self { lanes: vec![[0.0; LANES]; design.terms.len()], slots: vec![0.0; design.width] }
    }

    /// Returns empty accumulators, for a sweep that only computes margins.
    pub(super) fn none() -> Self {
        Self { lanes: Vec::new(), slots: Vec::new() }
    }

    /// Reduces the lanes and returns one sum per feature.
    pub(super) fn finish(mut self, design: &Design<'_>) -> Vec<f64> {
        for ((slot, term), lanes) in design.terms.iter().zip(&self.lanes) {
            if matches!(term, Term::F32(_) | Term::F64(_)) {
                self.slots[*slot] = lane_sum(lanes);
            }
        }
        self.slots
    }
}

/// Adds each residual in `r` to the sum of its row's category, starting at row `at`.
#[inline(always)]
pub(super) fn coded(codes: &[u32], at: usize, r: &[f64], sums: &mut [f64]) {
    for (r, &code) in r.iter().zip(&codes[at..]) {
        if let Some(sum) = sums.get_mut(code as usize) {
            *sum += r;
        }
    }
}

/// Adds `residual * value` to the feature sum of each sparse entry, starting at row `at`.
#[inline(always)]
pub(super) fn sparse(offsets: &[u32], entries: &[impl Entry], at: usize, r: &[f64], sums: &mut [f64]) {
    let later = later(entries, sums.len());
    for (&r, ends) in r.iter().zip(offsets[at..].windows(2)) {
        let first = ends[0] as usize;
        for (i, entry) in entries[first..ends[1] as usize].iter().enumerate() {
            ask(later, first + i, sums);
            sums[entry.slot()] += r * entry.value();
        }
    }
}

/// Returns `entries` shifted by the prefetch distance, or an empty slice if there are too few features to need
/// prefetching.
#[inline(always)]
pub(super) fn later<E>(entries: &[E], slots: usize) -> &[E] {
    if slots > CACHED { &entries[AHEAD.min(entries.len())..] } else { &[] }
}

/// Prefetches the element of `slots` that entry `at` refers to, if that entry exists. The access pattern is too
/// irregular for the hardware prefetcher.
#[inline(always)]
pub(super) fn ask(entries: &[impl Entry], at: usize, slots: &[f64]) {
    if let Some(entry) = entries.get(at) {
        prefetch(slots.as_ptr().wrapping_add(entry.slot()));
    }
}
