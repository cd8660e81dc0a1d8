//! Column moments: the `moments` pass computes the row, missing and infinite counts, mean, variance, minimum and
//! maximum of each numeric column in each data split.
//!
//! Within a shard, it makes two passes over the finite values in 16 fixed SIMD lanes. Shards are merged along the
//! reduction tree with Chan's formula.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::statistics::count_where;
use sheaf_learn_core::kernels::{ColumnFloat, lane_sum};
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedShard, F32Column, NarrowColumn};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

use super::{BySplit, PerColumn, SinglePass, SinglePassAlgorithm, column_names, parse_params, per_split};

/// Mergeable summary statistics of numbers. `mean`, `m2`, `min` and `max` cover only the finite values.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct NumericMoments {
    /// The number of finite values.
    pub finite: u64,
    /// The number of NaN values.
    pub missing: u64,
    /// The number of infinite values of either sign.
    pub infinite: u64,
    /// Mean; 0 without finite values.
    pub mean: f64,
    /// Sum of squared deviations from the mean.
    pub m2: f64,
    /// Smallest finite value; +∞ without one.
    pub min: f64,
    /// Largest finite value; −∞ without one.
    pub max: f64,
}

impl NumericMoments {
    /// Computes the moments of one shard's values.
    pub fn from_values(values: &[f64]) -> Self {
        SimdLevel::detect().run(MomentsKernel(values))
    }

    /// Computes the moments of a range of rows of a column. Returns `None` if the column is not numeric.
    pub(crate) fn from_column(simd: SimdLevel, column: &EncodedColumn, rows: Range<usize>) -> Option<Self> {
        match column {
            EncodedColumn::F32(F32Column::Narrow(column)) => Some(Self::from_narrow(simd, column, rows)),
            EncodedColumn::F32(values) => Some(simd.run(MomentsKernel(&values[rows]))),
            EncodedColumn::F64(values) => Some(simd.run(MomentsKernel(&values[rows]))),
            EncodedColumn::Code(_)
            | EncodedColumn::Sparse { .. }
            | EncodedColumn::Packed { .. }
            | EncodedColumn::Bytes { .. } => None,
        }
    }

    /// Takes all but the deviations from the value counts. A sum of small integers is exact, so its order does not
    /// matter.
    fn from_narrow(simd: SimdLevel, column: &NarrowColumn, rows: Range<usize>) -> Self {
        let (mut out, mut sum) = (Self::empty(), 0.0);
        for (value, count) in column.count_values(rows.clone()) {
            let value = f64::from(value);
            if value.is_nan() {
                out.missing = count;
            } else {
                (out.min, out.max) = (out.min.min(value), value);
                out.finite += count;
                sum += value * count as f64;
            }
        }
        if out.finite > 0 {
            let center = sum / out.finite as f64;
            let sums = match column.bit_words(rows.clone()) {
                Some(words) => {
                    simd.run(BitDeviationsKernel { words, rows: rows.len(), deviations: [out.min - center, out.max - center] })
                }
                None => simd.run(DeviationsKernel { values: &column.decode(rows), center }),
            };
            (out.mean, out.m2) = mean_and_m2(&out, center, sums);
        }
        out
    }

    fn empty() -> Self {
        Self { finite: 0, missing: 0, infinite: 0, mean: 0.0, m2: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY }
    }

    /// Returns the number of values, including missing and infinite ones.
    pub fn rows(&self) -> u64 {
        self.finite + self.missing + self.infinite
    }
}

struct MomentsKernel<'a, T>(&'a [T]);

impl<T: ColumnFloat + 'static> SimdKernel for MomentsKernel<'_, T> {
    type Output = NumericMoments;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> NumericMoments {
        let mut out = counts_and_extremes::<V, _>(self.0);
        if out.finite > 0 {
            let [sum, _] = sum_deviations::<V, _>(self.0, 0.0);
            let center = sum / out.finite as f64;
            (out.mean, out.m2) = mean_and_m2(&out, center, sum_deviations::<V, _>(self.0, center));
        }
        out
    }
}

/// Runs [`sum_deviations`] on its own.
struct DeviationsKernel<'a> {
    values: &'a [f32],
    center: f64,
}

impl SimdKernel for DeviationsKernel<'_> {
    type Output = [f64; 2];

    #[inline(always)]
    fn run<V: SimdVector>(self) -> [f64; 2] {
        sum_deviations::<V, _>(self.values, self.center)
    }
}

/// Gives the result of [`sum_deviations`] for rows that each select one of two deviations with a bit.
struct BitDeviationsKernel {
    words: Vec<u64>,
    rows: usize,
    deviations: [f64; 2],
}

impl SimdKernel for BitDeviationsKernel {
    type Output = [f64; 2];

    #[inline(always)]
    fn run<V: SimdVector>(self) -> [f64; 2] {
        let [low, high] = self.deviations;
        let (mut first, mut second) = ([0.0; LANES], [0.0; LANES]);
        for block in 0..self.rows / LANES {
            let bits = self.words[block * LANES / 64] >> (block * LANES % 64);
            let mut deviations = [low; LANES];
            for (lane, deviation) in deviations.iter_mut().enumerate() {
                // A selection is vectorized only with wide registers, and becomes a branch otherwise.
                *deviation = match V::WIDTH {
                    2 => self.deviations[(bits >> lane & 1) as usize],
                    _ => std::hint::select_unpredictable(bits & 1 << lane == 0, low, high),
                };
            }
            for part in 0..V::PARTS {
                let deviation = V::load(&deviations, part);
                V::load(&first, part).plus(deviation).store(&mut first, part);
                V::load(&second, part).plus(deviation.times(deviation)).store(&mut second, part);
            }
        }
        for (lane, row) in (self.rows / LANES * LANES..self.rows).enumerate() {
            let deviation = if self.words[row / 64] >> (row % 64) & 1 == 0 { low } else { high };
            first[lane] += deviation;
            second[lane] += deviation * deviation;
        }
        [lane_sum(&first), lane_sum(&second)]
    }
}

/// Computes the counts, the minimum and the maximum. If 0.0 and −0.0 tie, the first one wins.
#[inline(always)]
fn counts_and_extremes<V: SimdVector, T: ColumnFloat>(values: &[T]) -> NumericMoments {
    let (mut lane_min, mut lane_max) = ([f64::INFINITY; LANES], [f64::NEG_INFINITY; LANES]);
    let mut finite = [0.0; LANES];
    let (blocks, tail) = values.as_chunks::<LANES>();
    for block in blocks {
        for part in 0..V::PARTS {
            let value = T::load::<V>(block, part);
            V::load(&finite, part).plus(select_if_finite(value, V::splat(1.0), 0.0)).store(&mut finite, part);
            let value = select_if_finite(value, value, f64::NAN);
            let (min, max) = (V::load(&lane_min, part), V::load(&lane_max, part));
            V::select_if_less(value, min, value, min).store(&mut lane_min, part);
            V::select_if_less(max, value, value, max).store(&mut lane_max, part);
        }
    }
    let finite_tail = || tail.iter().map(|value| value.as_f64()).filter(|value| value.is_finite());
    let min = finite_tail().chain(lane_min).fold(f64::INFINITY, f64::min);
    let max = finite_tail().chain(lane_max).fold(f64::NEG_INFINITY, f64::max);
    let mut out = NumericMoments { finite: lane_sum(&finite) as u64 + finite_tail().count() as u64, ..NumericMoments::empty() };
    if out.finite < values.len() as u64 {
        out.missing = count_where(values, f64::is_nan);
    }
    out.infinite = values.len() as u64 - out.finite - out.missing;
    (out.min, out.max) = (first_equal_value(values, min), first_equal_value(values, max));
    out
}

/// Returns the first value that equals `value`. This matters only for zero, whose sign may differ.
#[inline(always)]
fn first_equal_value<T: ColumnFloat>(values: &[T], value: f64) -> f64 {
    if value != 0.0 {
        return value;
    }
    for v in values {
        if v.as_f64() == 0.0 {
            return v.as_f64();
        }
    }
    value
}

/// Computes the mean and the sum of squared deviations with the corrected two-pass algorithm, whose first pass gave
/// `initial_mean`. A constant column gets exactly its value as the mean and zero variance.
#[inline(always)]
fn mean_and_m2(extremes: &NumericMoments, initial_mean: f64, [residual_sum, squares]: [f64; 2]) -> (f64, f64) {
    if extremes.min == extremes.max {
        return (extremes.min, 0.0);
    }
    let n = extremes.finite as f64;
    let m2 = squares - residual_sum * residual_sum / n;
    // Rounding can make the result negative. A NaN caused by overflow is preserved.
    (initial_mean + residual_sum / n, if m2 < 0.0 { 0.0 } else { m2 })
}

/// Selects `yes` where `value` is finite, and `no` elsewhere.
#[inline(always)]
fn select_if_finite<V: SimdVector>(value: V, yes: V, no: f64) -> V {
    // The difference is 0 or NaN.
    V::select_if_less(value.minus(value), V::splat(1.0), yes, V::splat(no))
}

/// Sums the deviations of the finite values from `center`, and their squares. Lane i takes rows i, i + 16 and so on, and
/// the lanes are added pairwise.
#[inline(always)]
fn sum_deviations<V: SimdVector, T: ColumnFloat>(values: &[T], center: f64) -> [f64; 2] {
    let (mut first, mut second) = ([0.0; LANES], [0.0; LANES]);
    let (blocks, tail) = values.as_chunks::<LANES>();
    for block in blocks {
        for part in 0..V::PARTS {
            let value = T::load::<V>(block, part);
            let deviation = select_if_finite(value, value.minus(V::splat(center)), 0.0);
            V::load(&first, part).plus(deviation).store(&mut first, part);
            V::load(&second, part).plus(deviation.times(deviation)).store(&mut second, part);
        }
    }
    for (lane, value) in tail.iter().enumerate() {
        let deviation = if value.as_f64().is_finite() { value.as_f64() - center } else { 0.0 };
        first[lane] += deviation;
        second[lane] += deviation * deviation;
    }
    [lane_sum(&first), lane_sum(&second)]
}

impl MergeablePartial for NumericMoments {
    /// Source: Chan, Golub, LeVeque (1979), "Updating formulae and a pairwise algorithm for computing sample variances".
    fn merge(&mut self, right: Self) {
        if self.finite > 0 && right.finite > 0 {
            let (a, b) = (self.finite as f64, right.finite as f64);
            let delta = right.mean - self.mean;
            self.mean += delta * (b / (a + b));
            self.m2 += right.m2 + delta * delta * (a * (b / (a + b)));
        } else if right.finite > 0 {
            (self.mean, self.m2) = (right.mean, right.m2);
        }
        self.min = if right.min < self.min { right.min } else { self.min };
        self.max = if right.max > self.max { right.max } else { self.max };
        self.finite += right.finite;
        self.missing += right.missing;
        self.infinite += right.infinite;
    }
}

/// The result of `moments`. Data splits without rows and non-numeric columns are absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct MomentsOutput {
    /// The moments of each data split, with columns in schema order.
    #[serde(rename = "segments")]
    pub splits: BTreeMap<String, Vec<ColumnMoments>>,
}

/// The moments of one column in one data split. A statistic is `None` if there are no finite values, or if it overflows
/// an `f64` (for values around 1e300).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnMoments {
    /// Column name.
    pub name: String,
    /// The number of rows in the split.
    pub rows: u64,
    /// Rows with null or NaN.
    pub missing: u64,
    /// Rows with an infinity.
    pub infinite: u64,
    /// Mean of the finite values.
    pub mean: Option<f64>,
    /// The population variance of the finite values.
    pub variance: Option<f64>,
    /// Sum of squared deviations from the mean.
    pub m2: Option<f64>,
    /// Smallest finite value.
    pub min: Option<f64>,
    /// Largest finite value.
    pub max: Option<f64>,
}

impl ColumnMoments {
    /// Converts accumulated moments to their reported form.
    pub fn new(name: &str, moments: &NumericMoments) -> Self {
        let if_defined = |value: f64| (moments.finite > 0 && value.is_finite()).then_some(value);
        Self {
            name: name.to_owned(),
            rows: moments.rows(),
            missing: moments.missing,
            infinite: moments.infinite,
            mean: if_defined(moments.mean),
            variance: if_defined(moments.m2 / moments.finite as f64),
            m2: if_defined(moments.m2),
            min: if_defined(moments.min),
            max: if_defined(moments.max),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {}

pub(super) struct MomentsPass {
    names: Vec<String>,
    simd: SimdLevel,
}

impl MomentsPass {
    pub(super) fn new(spec: &ProgramSpec, simd: SimdLevel) -> Self {
        Self { names: column_names(spec), simd }
    }
}

impl SinglePass for MomentsPass {
    type Partial = BySplit<PerColumn<NumericMoments>>;
    type Output = MomentsOutput;

    fn compute_partial(&self, shard: &EncodedShard) -> Option<Self::Partial> {
        let column_moments = |rows: &Range<usize>, column| NumericMoments::from_column(self.simd, column, rows.clone());
        per_split(shard, |rows| shard.columns.iter().map(|column| column_moments(&rows, column)).collect())
    }

    fn finalize(&self, total: Option<Self::Partial>) -> Result<MomentsOutput, LearnError> {
        let mut splits = BTreeMap::new();
        for (split, columns) in DataSplit::ALL.into_iter().zip(total.into_iter().flatten()) {
            let Some(columns) = columns else { continue };
            let named_moments = self.names.iter().zip(&columns);
            let columns = named_moments.filter_map(|(n, m)| m.as_ref().map(|m| ColumnMoments::new(n, m))).collect();
            splits.insert(split.name().to_owned(), columns);
        }
        Ok(MomentsOutput { splits })
    }
}

/// Builds the `moments` pass, which accepts no parameters.
pub fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let Params {} = parse_params(spec)?;
    Ok(Box::new(ErasedAlgorithm(SinglePassAlgorithm(MomentsPass::new(spec, simd)))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constant_has_no_variance() {
        let mut moments = NumericMoments::from_values(&[0.1; 1000]);
        moments.merge(NumericMoments::from_values(&[0.1; 37]));
        assert_eq!((moments.mean, moments.m2, moments.finite), (0.1, 0.0, 1037));
    }

    #[test]
    fn variance_is_accurate_with_a_large_offset() {
        let values: Vec<f64> = (0..1000).map(|i| 1e9 + f64::from(i % 2)).collect();
        let mut moments = NumericMoments::from_values(&values[..333]);
        moments.merge(NumericMoments::from_values(&values[333..]));
        // The means of the two parts are accurate to 1e-7, so their squared difference is accurate to about 1e-10.
        assert!((moments.m2 / 1000.0 - 0.25).abs() < 1e-9);
    }

    #[test]
    fn missing_and_infinite_values_are_counted_separately() {
        let moments = NumericMoments::from_values(&[f64::NAN, f64::INFINITY, 2.0, f64::NEG_INFINITY, 4.0]);
        assert_eq!((moments.finite, moments.missing, moments.infinite), (2, 1, 2));
        assert_eq!((moments.mean, moments.m2, moments.min, moments.max), (3.0, 2.0, 2.0, 4.0));
    }
}
