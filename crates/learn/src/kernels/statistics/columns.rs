//! Two-pass mean and variance of numeric columns.
//!
//! The first pass computes sums, minima and maxima, and the second computes deviations from the means. Both handle all
//! classes at once. They finish all columns of a chunk before moving to the next, so that its weights stay in cache.

#![expect(clippy::needless_range_loop, reason = "one index addresses several arrays and selects the register within a block")]

use std::ops::Range;

use super::{FeatureMoments, SparseSums, clamp_non_negative, count_where, sparse_moments, sparse_range, stable_max, stable_min};
use crate::kernels::simd::SimdVector;
use crate::kernels::sweep::prefetch_block;
use crate::kernels::{CHUNK, ColumnFloat, DesignColumn, LANES, lane_sum};
use crate::sparse_entry::SparseEntry;

/// Computes column statistics, given the row weights of `C` classes.
pub(super) struct ColumnScanner<'a, const C: usize> {
    /// For each class, the weights of its rows, with 0 for all other rows.
    pub weights: [&'a [f64]; C],
    /// The total weight of each class.
    pub totals: [f64; C],
    /// Weights of all rows.
    pub weight: &'a [f64],
    /// Whether any row has a weight that is not positive. Such rows are excluded from minima and maxima.
    pub has_masked_rows: bool,
}

/// The statistics of one numeric column.
pub(super) struct NumericColumnStatistics<const C: usize> {
    /// The column's index among the non-sparse features.
    pub slot: usize,
    /// The column's position in the design matrix.
    pub term: usize,
    /// The minimum.
    pub low: f64,
    /// The maximum.
    pub high: f64,
    /// The number of NaN or infinite values.
    pub bad_values: u64,
    /// The mean and sum of squared deviations for each class.
    pub moments: [(f64, f64); C],
}

/// The accumulators of the first pass.
struct MeanPass<const C: usize> {
    /// Subtracted from each value before summing, so that the mean of a constant column is exact.
    pivot: f64,
    sums: [[f64; LANES]; C],
    low: [f64; LANES],
    high: [f64; LANES],
}

/// The accumulators of the second pass.
struct VariancePass<const C: usize> {
    means: [f64; C],
    deviations: [[f64; LANES]; C],
    squares: [[f64; LANES]; C],
}

impl<const C: usize> ColumnScanner<'_, C> {
    /// Computes the statistics of numeric columns, given as (feature index, column position, column).
    #[inline(always)]
    pub(super) fn scan_numeric<V: SimdVector>(
        &self,
        columns: &[(usize, usize, DesignColumn<'_>)],
    ) -> Vec<NumericColumnStatistics<C>> {
        let mut firsts = Vec::with_capacity(columns.len());
        for (_, _, term) in columns {
            let pivot = match term {
                DesignColumn::F32(x) => x.first().map_or(0.0, |x| x.as_f64()),
                DesignColumn::F64(x) => x.first().map_or(0.0, |x| x.as_f64()),
                DesignColumn::Code { .. } | DesignColumn::Sparse { .. } | DesignColumn::Packed { .. } => 0.0,
            };
            let (low, high) = ([f64::INFINITY; LANES], [f64::NEG_INFINITY; LANES]);
            firsts.push(MeanPass { pivot, sums: [[0.0; LANES]; C], low, high });
        }
        let mut at = 0;
        while at < self.weight.len() {
            let rows = at..self.weight.len().min(at + CHUNK);
            at = rows.end;
            for ((_, _, term), first) in columns.iter().zip(&mut firsts) {
                match term {
                    DesignColumn::F32(x) => self.mean_pass::<V, _>(x, rows.clone(), first),
                    DesignColumn::F64(x) => self.mean_pass::<V, _>(x, rows.clone(), first),
                    DesignColumn::Code { .. } | DesignColumn::Sparse { .. } | DesignColumn::Packed { .. } => {}
                }
            }
        }
        let mut seconds = Vec::with_capacity(columns.len());
        for first in &firsts {
            let mut means = [0.0; C];
            for c in 0..C {
                means[c] = first.pivot + lane_sum(&first.sums[c]) / self.totals[c];
            }
            seconds.push(VariancePass { means, deviations: [[0.0; LANES]; C], squares: [[0.0; LANES]; C] });
        }
        let mut at = 0;
        while at < self.weight.len() {
            let rows = at..self.weight.len().min(at + CHUNK);
            at = rows.end;
            for ((_, _, term), second) in columns.iter().zip(&mut seconds) {
                match term {
                    DesignColumn::F32(x) => self.variance_pass::<V, _>(x, rows.clone(), second),
                    DesignColumn::F64(x) => self.variance_pass::<V, _>(x, rows.clone(), second),
                    DesignColumn::Code { .. } | DesignColumn::Sparse { .. } | DesignColumn::Packed { .. } => {}
                }
            }
        }
        let mut out = Vec::with_capacity(columns.len());
        for ((column, first), second) in columns.iter().zip(&firsts).zip(&seconds) {
            out.push(self.finish_column(column, first, second));
        }
        out
    }

    #[inline(always)]
    fn finish_column(
        &self,
        (slot, term, column): &(usize, usize, DesignColumn<'_>),
        first: &MeanPass<C>,
        second: &VariancePass<C>,
    ) -> NumericColumnStatistics<C> {
        let (mut moments, mut finite) = ([(0.0, 0.0); C], true);
        for c in 0..C {
            finite &= lane_sum(&first.sums[c]).is_finite();
            let total = self.totals[c];
            // A class with zero weight has no mean.
            if total != 0.0 {
                let correction = lane_sum(&second.deviations[c]);
                // The second term corrects for the rounding error in the mean.
                let deviation = clamp_non_negative(lane_sum(&second.squares[c]) - correction * (correction / total));
                moments[c] = (second.means[c], deviation);
            }
        }
        // A NaN or infinity makes the sum non-finite even with weight 0, so counting is only needed in that case.
        let bad_values = match column {
            DesignColumn::F32(x) if !finite => count_where(x, |x| !x.is_finite()),
            DesignColumn::F64(x) if !finite => count_where(x, |x| !x.is_finite()),
            _ => 0,
        };
        let low = first.low.into_iter().fold(f64::INFINITY, stable_min);
        let high = first.high.into_iter().fold(f64::NEG_INFINITY, stable_max);
        NumericColumnStatistics { slot: *slot, term: *term, low, high, bad_values, moments }
    }

    /// Computes the moments and ranges of the features `slots` from (row, feature, value) entries. Returns the number
    /// of non-finite values.
    #[inline(always)]
    pub(super) fn scan_entries(
        &self,
        entries: impl Iterator<Item = (usize, usize, f64)> + Clone,
        slots: Range<usize>,
        (low, high): (&mut [f64], &mut [f64]),
        out: &mut [FeatureMoments],
    ) -> u64 {
        for c in 0..C {
            if self.totals[c] != 0.0 {
                sparse_moments(entries.clone(), self.weights[c], slots.start, slots.len(), &mut out[c]);
            }
        }
        sparse_range(entries, self.weight, &mut low[slots.clone()], &mut high[slots])
    }

    /// Sums the entries of a sparse column whose first feature has index `first`. Returns the number of non-finite
    /// values.
    #[inline(always)]
    pub(super) fn sum_sparse(&self, offsets: &[u32], entries: &[impl SparseEntry], first: usize, out: &mut [SparseSums]) -> u64 {
        let (mut bad, by_class) = (0, out.len() > 1);
        for (row, ends) in offsets.windows(2).enumerate() {
            let entries = &entries[ends[0] as usize..ends[1] as usize];
            for (class, sums) in out.iter_mut().enumerate() {
                let weight = if by_class { self.weights[class][row] } else { self.weight[row] };
                for entry in entries {
                    let (slot, value) = (first + entry.slot(), entry.value());
                    let part = weight * value;
                    sums.linear[slot] += part;
                    sums.squares[slot] += part * value;
                }
            }
            for entry in entries {
                bad += u64::from(!entry.value().is_finite());
            }
        }
        bad
    }

    /// Runs the first pass over `rows` of a column. Only the last chunk may end in an incomplete block.
    #[inline(always)]
    fn mean_pass<V: SimdVector, T: ColumnFloat>(&self, x: &[T], rows: Range<usize>, out: &mut MeanPass<C>) {
        if self.has_masked_rows {
            self.mean_pass_blocks::<V, T, true>(x, rows.clone(), out);
        } else {
            self.mean_pass_blocks::<V, T, false>(x, rows.clone(), out);
        }
        for (l, i) in (rows.end - rows.len() % LANES..rows.end).enumerate() {
            let value = x[i].as_f64();
            for c in 0..C {
                out.sums[c][l] += self.weights[c][i] * (value - out.pivot);
            }
            if !self.has_masked_rows || self.weight[i] > 0.0 {
                out.low[l] = stable_min(out.low[l], value);
                out.high[l] = stable_max(out.high[l], value);
            }
        }
    }

    #[inline(always)]
    fn mean_pass_blocks<V: SimdVector, T: ColumnFloat, const ALLOWED: bool>(
        &self,
        x: &[T],
        rows: Range<usize>,
        out: &mut MeanPass<C>,
    ) {
        let x = x[rows.clone()].as_chunks::<LANES>().0;
        let weights = self.class_blocks(rows.clone());
        let weight = self.weight[rows].as_chunks::<LANES>().0;
        let (pivot, zero, none) = (V::splat(out.pivot), V::splat(0.0), V::splat(f64::NAN));
        for part in 0..V::PARTS {
            let (mut low, mut high) = (V::load(&out.low, part), V::load(&out.high, part));
            let mut sums = [zero; C];
            for c in 0..C {
                sums[c] = V::load(&out.sums[c], part);
            }
            for b in 0..x.len() {
                if part == 0 {
                    prefetch_block(&x[b]);
                }
                let value = T::load::<V>(&x[b], part);
                let shifted = value.minus(pivot);
                for c in 0..C {
                    sums[c] = sums[c].plus(V::load(&weights[c][b], part).times(shifted));
                }
                // Replace the values of masked rows with NaN, which fails both comparisons below.
                let value = if ALLOWED { V::if_less(zero, V::load(&weight[b], part), value, none) } else { value };
                low = V::if_less(value, low, value, low);
                high = V::if_less(high, value, value, high);
            }
            low.store(&mut out.low, part);
            high.store(&mut out.high, part);
            for c in 0..C {
                sums[c].store(&mut out.sums[c], part);
            }
        }
    }

    /// Runs the second pass over `rows` of a column. Only the last chunk may end in an incomplete block.
    #[inline(always)]
    fn variance_pass<V: SimdVector, T: ColumnFloat>(&self, x: &[T], rows: Range<usize>, out: &mut VariancePass<C>) {
        let blocks = x[rows.clone()].as_chunks::<LANES>().0;
        let weights = self.class_blocks(rows.clone());
        for part in 0..V::PARTS {
            let (mut mean, mut deviations, mut squares) = ([V::splat(0.0); C], [V::splat(0.0); C], [V::splat(0.0); C]);
            for c in 0..C {
                mean[c] = V::splat(out.means[c]);
                (deviations[c], squares[c]) = (V::load(&out.deviations[c], part), V::load(&out.squares[c], part));
            }
            for b in 0..blocks.len() {
                if part == 0 {
                    prefetch_block(&blocks[b]);
                }
                let value = T::load::<V>(&blocks[b], part);
                for c in 0..C {
                    let (w, d) = (V::load(&weights[c][b], part), value.minus(mean[c]));
                    deviations[c] = deviations[c].plus(w.times(d));
                    squares[c] = squares[c].plus(w.times(d.times(d)));
                }
            }
            for c in 0..C {
                deviations[c].store(&mut out.deviations[c], part);
                squares[c].store(&mut out.squares[c], part);
            }
        }
        for (l, i) in (rows.end - rows.len() % LANES..rows.end).enumerate() {
            for c in 0..C {
                let (w, d) = (self.weights[c][i], x[i].as_f64() - out.means[c]);
                out.deviations[c][l] += w * d;
                out.squares[c][l] += w * (d * d);
            }
        }
    }

    #[inline(always)]
    fn class_blocks(&self, rows: Range<usize>) -> [&[[f64; LANES]]; C] {
        let mut out = [&[][..]; C];
        for c in 0..C {
            out[c] = self.weights[c][rows.clone()].as_chunks::<LANES>().0;
        }
        out
    }
}
