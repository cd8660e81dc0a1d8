//! Single-pass feature statistics, pooled over both classes of a binary target.
//!
//! This is a faster alternative to [`compute_statistics`] for fits that use neither sample nor class weights and whose
//! models are only compared with each other. Each class gets the overall mean and a proportional share of the squared
//! deviations, so only the combined moments are correct.

#![expect(clippy::needless_range_loop, reason = "one index addresses several arrays and selects the register within a block")]

use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector, prefetch_l2};

use super::{DesignStatistics, clamp_non_negative, compute_statistics, stable_max, stable_min};
use crate::kernels::{ColumnFloat, DesignColumn, DesignMatrix, MAX_PARTS, RowTargets, lane_sum};

/// The prefetch distance, in rows.
const PREFETCH_DISTANCE: usize = 512;

/// Computes pooled statistics for two classes. Returns `None` unless there are rows, they are unweighted, and all
/// columns are numeric and finite.
///
/// # Panics
/// Panics if the lengths of `rows` and `design` differ.
pub fn pooled(simd: SimdLevel, design: &DesignMatrix<'_>, rows: RowTargets<'_>) -> Option<DesignStatistics> {
    let summarize = |(_, design_column): &(usize, DesignColumn<'_>)| match *design_column {
        DesignColumn::F32(x) if rows.weight.is_none() => simd.run(ShiftedVarianceKernel(x)),
        DesignColumn::F64(x) if rows.weight.is_none() => simd.run(ShiftedVarianceKernel(x)),
        _ => None,
    };
    let columns = design.columns.iter().map(summarize).collect::<Option<Vec<ColumnSummary>>>()?;
    // Compute the target's statistics for two classes from a design without columns, then prepend the features.
    let mut out = compute_statistics(
        simd,
        2,
        /* sparse_by_class */ false,
        &DesignMatrix { columns: Vec::new(), rows: design.rows, width: 0 },
        rows,
    );
    for class in &mut out.classes {
        let class_fraction = class.weight / design.rows as f64;
        class.mean.splice(..0, columns.iter().map(|summary| summary.mean));
        class.squared_deviations.splice(..0, columns.iter().map(|summary| summary.squared_deviations * class_fraction));
    }
    (out.min, out.max) = columns.iter().map(|summary| (summary.min, summary.max)).unzip();
    out.invalid_values = vec![0; columns.len()];
    Some(out)
}

/// The statistics of one numeric column over all rows.
struct ColumnSummary {
    mean: f64,
    squared_deviations: f64,
    min: f64,
    max: f64,
}

/// Computes the variance from sums of differences to the first value.
///
/// That value is at most √rows standard deviations from the mean, so cancellation costs at most log10(rows) of the 16
/// significant digits.
struct ShiftedVarianceKernel<'a, T>(&'a [T]);

impl<T: ColumnFloat> SimdKernel for ShiftedVarianceKernel<'_, T> {
    type Output = Option<ColumnSummary>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Option<ColumnSummary> {
        let (first_value, (blocks, tail)) = (*self.0.first()?, self.0.as_chunks::<LANES>());
        // Pad the last block with the pivot, which affects neither the sums nor the range.
        let mut last_block = [first_value; LANES];
        last_block[..tail.len()].copy_from_slice(tail);
        let pivot = V::splat(first_value.as_f64());
        // Each register part accumulates [sum, sum of squares, minimum, maximum].
        let mut parts = [[V::splat(0.0), V::splat(0.0), pivot, pivot]; MAX_PARTS];
        for blocks in [blocks, &[last_block]] {
            for block in blocks {
                prefetch_l2(block.as_ptr().wrapping_add(PREFETCH_DISTANCE));
                for part in 0..V::PARTS {
                    let (x, [sum, squares, min, max]) = (T::load::<V>(block, part), parts[part]);
                    let d = x.minus(pivot);
                    parts[part] = [
                        sum.plus(d),
                        squares.plus(d.times(d)),
                        V::select_if_less(x, min, x, min),
                        V::select_if_less(max, x, x, max),
                    ];
                }
            }
        }
        let mut lanes = [[0.0; LANES]; 4];
        for part in 0..V::PARTS {
            for statistic in 0..lanes.len() {
                parts[part][statistic].store(&mut lanes[statistic], part);
            }
        }
        let ([sums, squares, min, max], rows) = (lanes, self.0.len() as f64);
        let (sum, squares) = (lane_sum(&sums), lane_sum(&squares));
        squares.is_finite().then(|| ColumnSummary {
            mean: first_value.as_f64() + sum / rows,
            squared_deviations: clamp_non_negative(squares - sum * (sum / rows)),
            min: min.into_iter().fold(f64::INFINITY, stable_min),
            max: max.into_iter().fold(f64::NEG_INFINITY, stable_max),
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use sheaf_numeric::partial::MergeablePartial;
    use sheaf_numeric::philox::RandomStream;

    use super::*;

    #[test]
    fn pooled_moments_match_two_pass_and_are_identical_across_instruction_sets() {
        let sample = |column| (0..1_003).map(move |row| RandomStream::new(1, "pooled", column, 0).uniform(row));
        let f32_column: Vec<f32> = sample(0).map(|u| 1e5 + u as f32).collect();
        let (mut with_outlier, constant): (Vec<f64>, _) = (sample(1).collect(), vec![0.1; 1_003]);
        with_outlier[0] = -1e6;
        let target: Vec<f64> = sample(1).map(f64::round).collect();
        let columns =
            vec![(0, DesignColumn::F32(&f32_column)), (1, DesignColumn::F64(&with_outlier)), (2, DesignColumn::F64(&constant))];
        let design = DesignMatrix { columns, rows: 1_003, width: 3 };
        let rows = RowTargets { target: &target, weight: None, offset: None, class_weight: None };
        let (found, exact) = (
            pooled(SimdLevel::detect(), &design, rows).unwrap(),
            compute_statistics(SimdLevel::detect(), 2, /* sparse_by_class */ false, &design, rows),
        );
        assert!(SimdLevel::available().into_iter().all(|level| pooled(level, &design, rows).unwrap() == found));
        assert_eq!(DesignStatistics { classes: exact.classes.clone(), ..found.clone() }, exact);
        let combined_moments = |DesignStatistics { mut classes, .. }| {
            let second = classes.remove(1);
            classes[0].merge(second);
            [&classes[0].mean[..], &classes[0].squared_deviations].concat()
        };
        assert!(combined_moments(found).into_iter().zip(combined_moments(exact)).all(|(a, b)| (a - b).abs() <= 1e-10 * b.abs()));

        assert_eq!(pooled(SimdLevel::detect(), &design, RowTargets { weight: Some(&constant), ..rows }), None);
        with_outlier[1_002] = f64::NAN;
        assert_eq!(
            pooled(
                SimdLevel::detect(),
                &DesignMatrix { columns: vec![(0, DesignColumn::F64(&with_outlier))], rows: 1_003, width: 1 },
                rows
            ),
            None
        );
    }
}
