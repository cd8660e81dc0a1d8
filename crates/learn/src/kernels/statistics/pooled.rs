//! Single-pass statistics pooled over both classes.
//!
//! This is for fits that use neither sample nor class weights and whose models are only compared. Each class gets the
//! overall mean and a proportional share of the squared deviations, so only the combined moments are correct.

#![expect(clippy::needless_range_loop, reason = "one index addresses several arrays and selects the register within a block")]

use super::{DesignStatistics, clamp_non_negative, compute_statistics, stable_max, stable_min};
use crate::kernels::simd::{SimdKernel, SimdLevel, SimdVector, prefetch_l2};
use crate::kernels::{ColumnFloat, DesignColumn, DesignMatrix, LANES, MAX_PARTS, RowTargets, lane_sum};

/// The prefetch distance, in rows.
const PREFETCH_DISTANCE: usize = 512;

/// Computes pooled statistics for two classes. Returns `None` unless there are rows, they are unweighted, and all
/// columns are numeric and finite.
///
/// # Panics
/// Panics if the lengths of `rows` and `design` differ.
pub fn pooled(level: SimdLevel, design: &DesignMatrix<'_>, rows: RowTargets<'_>) -> Option<DesignStatistics> {
    let column = |(_, term): &(usize, DesignColumn<'_>)| match *term {
        DesignColumn::F32(x) if rows.weight.is_none() => level.run(ShiftedVarianceKernel(x)),
        DesignColumn::F64(x) if rows.weight.is_none() => level.run(ShiftedVarianceKernel(x)),
        _ => None,
    };
    let columns = design.terms.iter().map(column).collect::<Option<Vec<ColumnSummary>>>()?;
    let mut out = compute_statistics(level, 2, false, &DesignMatrix { terms: Vec::new(), rows: design.rows, width: 0 }, rows);
    for class in &mut out.classes {
        let share = class.weight / design.rows as f64;
        class.mean.splice(..0, columns.iter().map(|column| column.mean));
        class.deviation.splice(..0, columns.iter().map(|column| column.deviation * share));
    }
    (out.low, out.high) = columns.iter().map(|column| (column.low, column.high)).unzip();
    out.bad_values = vec![0; columns.len()];
    Some(out)
}

struct ColumnSummary {
    mean: f64,
    deviation: f64,
    low: f64,
    high: f64,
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
        let (first, (blocks, tail)) = (*self.0.first()?, self.0.as_chunks::<LANES>());
        let mut last = [first; LANES];
        last[..tail.len()].copy_from_slice(tail);
        let pivot = V::splat(first.as_f64());
        let mut parts = [[V::splat(0.0), V::splat(0.0), pivot, pivot]; MAX_PARTS];
        for blocks in [blocks, &[last]] {
            for block in blocks {
                prefetch_l2(block.as_ptr().wrapping_add(PREFETCH_DISTANCE));
                for part in 0..V::PARTS {
                    let (x, [sum, squares, low, high]) = (T::load::<V>(block, part), parts[part]);
                    let d = x.minus(pivot);
                    parts[part] =
                        [sum.plus(d), squares.plus(d.times(d)), V::if_less(x, low, x, low), V::if_less(high, x, x, high)];
                }
            }
        }
        let mut lanes = [[0.0; LANES]; 4];
        for part in 0..V::PARTS {
            for statistic in 0..lanes.len() {
                parts[part][statistic].store(&mut lanes[statistic], part);
            }
        }
        let ([sums, squares, low, high], rows) = (lanes, self.0.len() as f64);
        let (sum, squares) = (lane_sum(&sums), lane_sum(&squares));
        squares.is_finite().then(|| ColumnSummary {
            mean: first.as_f64() + sum / rows,
            deviation: clamp_non_negative(squares - sum * (sum / rows)),
            low: low.into_iter().fold(f64::INFINITY, stable_min),
            high: high.into_iter().fold(f64::NEG_INFINITY, stable_max),
        })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::algorithm::MergeablePartial;
    use crate::philox::RandomStream;

    #[test]
    fn pooled_moments_match_two_pass_and_are_identical_across_instruction_sets() {
        let sample = |column| (0..1_003).map(move |row| RandomStream::new(1, "pooled", column, 0).uniform(row));
        let narrow: Vec<f32> = sample(0).map(|u| 1e5 + u as f32).collect();
        let (mut far, constant): (Vec<f64>, _) = (sample(1).collect(), vec![0.1; 1_003]);
        far[0] = -1e6;
        let target: Vec<f64> = sample(1).map(f64::round).collect();
        let terms = vec![(0, DesignColumn::F32(&narrow)), (1, DesignColumn::F64(&far)), (2, DesignColumn::F64(&constant))];
        let design = DesignMatrix { terms, rows: 1_003, width: 3 };
        let rows = RowTargets { target: &target, weight: None, offset: None, class_weight: None };
        let (found, exact) = (
            pooled(SimdLevel::detect(), &design, rows).unwrap(),
            compute_statistics(SimdLevel::detect(), 2, false, &design, rows),
        );
        assert!(SimdLevel::available().into_iter().all(|level| pooled(level, &design, rows).unwrap() == found));
        assert_eq!(DesignStatistics { classes: exact.classes.clone(), ..found.clone() }, exact);
        let both = |DesignStatistics { mut classes, .. }| {
            let second = classes.remove(1);
            classes[0].merge(second);
            [&classes[0].mean[..], &classes[0].deviation].concat()
        };
        assert!(both(found).into_iter().zip(both(exact)).all(|(a, b)| (a - b).abs() <= 1e-10 * b.abs()));

        assert_eq!(pooled(SimdLevel::detect(), &design, RowTargets { weight: Some(&constant), ..rows }), None);
        far[1_002] = f64::NAN;
        assert_eq!(
            pooled(SimdLevel::detect(), &DesignMatrix { terms: vec![(0, DesignColumn::F64(&far))], rows: 1_003, width: 1 }, rows),
            None
        );
    }
}
