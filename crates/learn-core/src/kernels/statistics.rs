//! Summary statistics of a shard, computed before a linear model is fitted.
//!
//! For each feature and class, this computes the weight, mean and sum of squared deviations. It also counts invalid
//! values. A two-pass algorithm (mean first, then deviations) avoids cancellation; the passes over numeric columns are
//! in [`ColumnScanner::scan_numeric`]. Sparse columns may have millions of features, so only two sums are stored for
//! each of those.

mod columns;
pub mod pooled;

use serde::{Deserialize, Serialize};
use sheaf_numeric::partial::MergeablePartial;
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

use self::columns::ColumnScanner;
pub use self::pooled::pooled;
use super::design_matrix::{DesignColumn, DesignMatrix};
use super::{ColumnFloat, RowTargets, lane_sum};

/// The weighted mean and sum of squared deviations of each non-sparse feature. The last entry is for `target - offset`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureMoments {
    /// Σ w.
    pub weight: f64,
    /// Weighted mean.
    pub mean: Vec<f64>,
    /// Σ w (x − mean)².
    #[serde(rename = "deviation")]
    pub squared_deviations: Vec<f64>,
}

/// Sums over rows for each feature of the sparse columns, in column order.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SparseSums {
    /// Σ w x.
    pub linear: Vec<f64>,
    /// Σ w x².
    pub squares: Vec<f64>,
}

/// The statistics of the training rows that a fit needs before it starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DesignStatistics {
    /// Number of rows.
    pub rows: u64,
    /// The moments of all rows, or of each class (negative, then positive).
    pub classes: Vec<FeatureMoments>,
    /// The minimum of each non-sparse feature, over the rows with positive weight.
    #[serde(rename = "low")]
    pub min: Vec<f64>,
    /// The maximum of each non-sparse feature, over the rows with positive weight.
    #[serde(rename = "high")]
    pub max: Vec<f64>,
    /// The sums of sparse features: over all rows, or per class if classes are weighted.
    pub sparse: Vec<SparseSums>,
    /// The number of missing or infinite values in each column of the schema.
    #[serde(rename = "bad_values")]
    pub invalid_values: Vec<u64>,
    /// Missing or infinite targets.
    #[serde(rename = "bad_targets")]
    pub invalid_targets: u64,
    /// The number of targets other than 0 and 1, for classification.
    #[serde(rename = "odd_targets")]
    pub non_binary_targets: u64,
    /// Missing, infinite or negative weights.
    #[serde(rename = "bad_weights")]
    pub invalid_weights: u64,
    /// Missing or infinite offsets.
    #[serde(rename = "bad_offsets")]
    pub invalid_offsets: u64,
}

/// Computes the statistics of all rows of a design matrix. `classes` is 1 or 2. If `sparse_by_class` is set, the sums
/// of sparse features are also computed per class.
///
/// # Panics
/// Panics if the lengths of `rows` and `design` differ.
pub fn compute_statistics(
    simd: SimdLevel,
    classes: usize,
    sparse_by_class: bool,
    design: &DesignMatrix<'_>,
    rows: RowTargets<'_>,
) -> DesignStatistics {
    rows.assert_lengths(design);
    simd.run(StatisticsKernel { classes, sparse_by_class, design, rows })
}

impl DesignStatistics {
    /// Returns the vectors that hold one sum per sparse feature.
    pub fn select_sparse_sums(&mut self) -> Vec<&mut Vec<f64>> {
        self.sparse.iter_mut().flat_map(|sums| [&mut sums.linear, &mut sums.squares]).collect()
    }
}

impl MergeablePartial for SparseSums {
    fn merge(&mut self, right: Self) {
        for (a, b) in [(&mut self.linear, right.linear), (&mut self.squares, right.squares)] {
            a.iter_mut().zip(b).for_each(|(a, b)| *a += b);
        }
    }
}

impl MergeablePartial for FeatureMoments {
    /// Merges with the pairwise update formula of Chan, Golub and LeVeque (1979).
    fn merge(&mut self, right: Self) {
        if right.weight == 0.0 {
            return;
        }
        if self.weight == 0.0 {
            *self = right;
            return;
        }
        let total = self.weight + right.weight;
        let right_fraction = right.weight / total;
        let cross_weight = self.weight * right_fraction;
        for j in 0..self.mean.len() {
            let delta = right.mean[j] - self.mean[j];
            self.mean[j] += delta * right_fraction;
            self.squared_deviations[j] += right.squared_deviations[j] + delta * delta * cross_weight;
        }
        self.weight = total;
    }
}

impl MergeablePartial for DesignStatistics {
    fn merge(&mut self, right: Self) {
        self.rows += right.rows;
        for (a, b) in self.classes.iter_mut().zip(right.classes) {
            a.merge(b);
        }
        for (a, b) in self.sparse.iter_mut().zip(right.sparse) {
            a.merge(b);
        }
        for (a, b) in self.min.iter_mut().zip(right.min) {
            *a = stable_min(*a, b);
        }
        for (a, b) in self.max.iter_mut().zip(right.max) {
            *a = stable_max(*a, b);
        }
        for (a, b) in self.invalid_values.iter_mut().zip(right.invalid_values) {
            *a += b;
        }
        self.invalid_targets += right.invalid_targets;
        self.non_binary_targets += right.non_binary_targets;
        self.invalid_weights += right.invalid_weights;
        self.invalid_offsets += right.invalid_offsets;
    }
}

/// The arguments of [`compute_statistics`].
struct StatisticsKernel<'a> {
    classes: usize,
    sparse_by_class: bool,
    design: &'a DesignMatrix<'a>,
    rows: RowTargets<'a>,
}

impl SimdKernel for StatisticsKernel<'_> {
    type Output = DesignStatistics;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> DesignStatistics {
        let Self { classes, sparse_by_class, design, rows } = self;
        let weight: Vec<f64> = rows.weight.map_or_else(|| vec![1.0; design.rows], <[f64]>::to_vec);
        // The moments of the target are computed after subtracting the offset.
        let net_target: Vec<f64> = match rows.offset {
            Some(offset) => rows.target.iter().zip(offset).map(|(y, o)| y - o).collect(),
            None => rows.target.to_vec(),
        };
        let stats = match classes {
            1 => feature_statistics::<V, 1>(design, sparse_by_class, &weight, &net_target, [weight.clone()]),
            _ => feature_statistics::<V, 2>(
                design,
                sparse_by_class,
                &weight,
                &net_target,
                [weights_for_class(&weight, rows.target, 0.0), weights_for_class(&weight, rows.target, 1.0)],
            ),
        };
        DesignStatistics {
            rows: design.rows as u64,
            classes: stats.classes,
            min: stats.min,
            max: stats.max,
            sparse: stats.sparse,
            invalid_values: stats.invalid_values,
            invalid_targets: count_where(rows.target, |y| !y.is_finite()),
            non_binary_targets: if classes == 1 {
                0
            } else {
                count_where(rows.target, |y| y.is_finite() && y != 0.0 && y != 1.0)
            },
            invalid_weights: count_where(&weight, |w| !w.is_finite() || w < 0.0),
            invalid_offsets: rows.offset.map_or(0, |o| count_where(o, |o| !o.is_finite())),
        }
    }
}

/// The part of the statistics that describes the features.
struct FeatureStatistics {
    classes: Vec<FeatureMoments>,
    min: Vec<f64>,
    max: Vec<f64>,
    sparse: Vec<SparseSums>,
    invalid_values: Vec<u64>,
}

/// Returns the weights of the rows of one class, with 0 for all other rows.
#[inline(always)]
fn weights_for_class(weight: &[f64], target: &[f64], class: f64) -> Vec<f64> {
    let mut out = vec![0.0; weight.len()];
    for ((out, &w), &t) in out.iter_mut().zip(weight).zip(target) {
        *out = if t == class { w } else { 0.0 };
    }
    out
}

/// Computes the moments, ranges and invalid-value counts of all columns, and the moments of `net_target`.
#[inline(always)]
fn feature_statistics<V: SimdVector, const C: usize>(
    design: &DesignMatrix<'_>,
    sparse_by_class: bool,
    weight: &[f64],
    net_target: &[f64],
    class_weights: [Vec<f64>; C],
) -> FeatureStatistics {
    let feature_count = |design_column: &DesignColumn<'_>| match design_column {
        DesignColumn::F32(_) | DesignColumn::F64(_) => 1,
        DesignColumn::Code { width: feature_count, .. }
        | DesignColumn::Sparse { width: feature_count, .. }
        | DesignColumn::Packed { width: feature_count, .. } => *feature_count,
    };
    // Count the sparse features first. They get only sums, not moments or ranges.
    let mut sparse_offset = 0;
    for (_, design_column) in &design.columns {
        sparse_offset += if design_column.is_sparse() { feature_count(design_column) } else { 0 };
    }
    // One entry per non-sparse feature, plus one for the target.
    let width = design.width - sparse_offset + 1;
    let sums = SparseSums { linear: vec![0.0; sparse_offset], squares: vec![0.0; sparse_offset] };
    let mut sparse = vec![sums; if sparse_by_class { C } else { 1 }];
    let (mut min, mut max) = (vec![f64::INFINITY; width], vec![f64::NEG_INFINITY; width]);
    let mut invalid_values = Vec::with_capacity(design.columns.len());
    let mut moments = Vec::with_capacity(C);
    let mut totals = [0.0; C];
    for (total, class_weights) in totals.iter_mut().zip(&class_weights) {
        *total = lane_total(class_weights);
        moments.push(FeatureMoments {
            weight: canonicalize_nan(*total),
            mean: vec![0.0; width],
            squared_deviations: vec![0.0; width],
        });
    }
    let mut weights = [&[][..]; C];
    for c in 0..C {
        weights[c] = &class_weights[c];
    }
    let scanner = ColumnScanner {
        class_weights: weights,
        class_totals: totals,
        has_masked_rows: count_where(weight, |w| w > 0.0) < weight.len() as u64,
        weight,
    };
    // Numeric columns are only collected in the loop below, and scanned together afterwards.
    let mut numeric_columns = Vec::with_capacity(design.columns.len() + 1);
    // The index of the column's first feature among the sparse features, and among the non-sparse ones.
    let (mut sparse_offset, mut dense_offset) = (0, 0);
    for &(_, design_column) in &design.columns {
        invalid_values.push(match design_column {
            DesignColumn::F32(_) | DesignColumn::F64(_) => {
                numeric_columns.push((dense_offset, invalid_values.len(), design_column));
                0
            }
            DesignColumn::Code { codes, width: feature_count } => {
                let entries = codes.iter().enumerate().map(|(i, &code)| (i, code as usize, 1.0));
                let entries = entries.filter(|&(_, code, _)| code < feature_count);
                scanner.scan_entries(entries, dense_offset..dense_offset + feature_count, (&mut min, &mut max), &mut moments)
            }
            DesignColumn::Sparse { offsets, entries, .. } => scanner.sum_sparse(offsets, entries, sparse_offset, &mut sparse),
            DesignColumn::Packed { offsets, entries, .. } => scanner.sum_sparse(offsets, entries, sparse_offset, &mut sparse),
        });
        *if design_column.is_sparse() { &mut sparse_offset } else { &mut dense_offset } += feature_count(&design_column);
    }
    // Treat the target as one more numeric column. Only its moments are retained.
    invalid_values.push(0);
    numeric_columns.push((width - 1, design.columns.len(), DesignColumn::F64(net_target)));
    for column in scanner.scan_numeric::<V>(&numeric_columns) {
        (min[column.feature_index], max[column.feature_index]) = (column.min, column.max);
        invalid_values[column.column_index] = column.invalid_values;
        for (out, (mean, deviation)) in moments.iter_mut().zip(column.moments) {
            (out.mean[column.feature_index], out.squared_deviations[column.feature_index]) = (mean, deviation);
        }
    }
    // Remove the target's entries.
    invalid_values.pop();
    min.pop();
    max.pop();
    for x in moments.iter_mut().flat_map(|m| m.mean.iter_mut().chain(&mut m.squared_deviations)) {
        *x = canonicalize_nan(*x);
    }
    for x in sparse.iter_mut().flat_map(|sums| sums.linear.iter_mut().chain(&mut sums.squares)) {
        *x = canonicalize_nan(*x);
    }
    FeatureStatistics { classes: moments, min, max, sparse, invalid_values }
}

/// Returns the minimum, or `a` on a tie. For −0 and 0, `f64::min` may return either, depending on the instruction set.
#[inline(always)]
fn stable_min(a: f64, b: f64) -> f64 {
    if b < a { b } else { a }
}

/// Returns the maximum, or `a` on a tie. See [`stable_min`].
#[inline(always)]
fn stable_max(a: f64, b: f64) -> f64 {
    if b > a { b } else { a }
}

/// Clamps a value that rounding made negative to 0. NaN is preserved.
#[inline(always)]
fn clamp_non_negative(x: f64) -> f64 {
    if x < 0.0 { 0.0 } else { x }
}

/// Replaces any NaN with the canonical one. The payload that an addition propagates depends on the compiler and the
/// instruction set.
#[inline(always)]
fn canonicalize_nan(x: f64) -> f64 {
    if x.is_nan() { f64::NAN } else { x }
}

/// Counts the values that satisfy `predicate`.
#[inline(always)]
pub fn count_where<T: ColumnFloat>(values: &[T], predicate: impl Fn(f64) -> bool) -> u64 {
    // Use a loop, because the closures of an iterator chain would be compiled for the baseline instruction set.
    let mut count = 0;
    for x in values {
        count += u64::from(predicate(x.as_f64()));
    }
    count
}

/// Updates the range of each feature, treating rows without an entry as 0. Returns the number of non-finite values.
#[inline(always)]
fn sparse_range(entries: impl Iterator<Item = (usize, usize, f64)>, weight: &[f64], min: &mut [f64], max: &mut [f64]) -> u64 {
    let mut non_finite = 0;
    let mut entry_counts = vec![0_u64; min.len()];
    for (row, feature, value) in entries {
        non_finite += u64::from(!value.is_finite());
        if weight[row] > 0.0 {
            entry_counts[feature] += 1;
            min[feature] = stable_min(min[feature], value);
            max[feature] = stable_max(max[feature], value);
        }
    }
    let rows = count_where(weight, |w| w > 0.0);
    for (feature, entry_counts) in entry_counts.into_iter().enumerate() {
        if entry_counts < rows {
            min[feature] = stable_min(min[feature], 0.0);
            max[feature] = stable_max(max[feature], 0.0);
        }
    }
    non_finite
}

/// Returns the sum of the weights, added in lane order.
#[inline(always)]
fn lane_total(weight: &[f64]) -> f64 {
    let mut sums = [0.0; LANES];
    let (blocks, tail) = weight.as_chunks::<LANES>();
    for block in blocks {
        for l in 0..LANES {
            sums[l] += block[l];
        }
    }
    for (sum, w) in sums.iter_mut().zip(tail) {
        *sum += w;
    }
    lane_sum(&sums)
}

/// Computes the mean and sum of squared deviations of `width` features from (row, feature, value) entries, and stores
/// them in `out` starting at `first_feature`. Those elements must be 0 on entry.
#[inline(always)]
fn sparse_moments(
    entries: impl Iterator<Item = (usize, usize, f64)>,
    weight: &[f64],
    first_feature: usize,
    width: usize,
    out: &mut FeatureMoments,
) {
    let mut squares = vec![0.0; width];
    for (row, feature, value) in entries {
        let weighted_value = weight[row] * value;
        out.mean[first_feature + feature] += weighted_value;
        squares[feature] += weighted_value * value;
    }
    for (feature, squares) in squares.into_iter().enumerate() {
        let sum = out.mean[first_feature + feature];
        out.mean[first_feature + feature] = sum / out.weight;
        out.squared_deviations[first_feature + feature] = clamp_non_negative(squares - sum * (sum / out.weight));
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::program::encode;
    use crate::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

    /// Builds columns of +0 and −0 in every encoding, in an order that differs between lanes.
    fn signed_zero_shard(rows: usize, pattern_offset: usize, special_values: &[f64]) -> (EncodedSchema, EncodedShard) {
        let zero = |i: usize| match special_values.get((i + pattern_offset) % 23) {
            Some(x) => *x,
            None if ((i + pattern_offset) * 7 + (i + pattern_offset) / 5).is_multiple_of(3) => -0.0,
            None => 0.0,
        };
        let f64s: Vec<f64> = (0..rows).map(zero).collect();
        let f32s = f64s.iter().map(|x| *x as f32).collect();
        let rows_with_entry = (0..rows).filter(|i| i % 4 != 1);
        let entries = rows_with_entry.map(|i| ((i % 3) as u32, zero(i) as f32)).collect();
        let offsets = (0..=rows).map(|i| (0..i).filter(|i| i % 4 != 1).count() as u32).collect();
        let numeric = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
        let kinds = [numeric.clone(), numeric, FeatureKind::Sparse { width: 3 }];
        let features = kinds.into_iter().map(|kind| EncodedFeature { name: "zero".into(), kind }).collect();
        let columns =
            vec![EncodedColumn::F64(f64s.clone().into()), EncodedColumn::F32(f32s), EncodedColumn::Sparse { offsets, entries }];
        let shard =
            EncodedShard { rows, bounds: [0, rows, rows, rows], columns, target: Some(f64s.into()), ..Default::default() };
        (EncodedSchema { features, classes: Vec::new() }, shard)
    }

    fn assert_identical_across_instruction_sets(special_values: &[f64]) {
        for (rows, pattern_offset) in [(1, 0), (7, 1), (16, 2), (33, 0), (1_111, 4)] {
            let compute = |level: SimdLevel, pattern_offset: usize| {
                let (schema, shard) = signed_zero_shard(rows, pattern_offset, special_values);
                let design = DesignMatrix::new(&schema, &shard, 0..rows).unwrap();
                let target = shard.target.as_deref().unwrap();
                compute_statistics(
                    level,
                    1,
                    /* sparse_by_class */ false,
                    &design,
                    RowTargets { target, weight: None, offset: None, class_weight: None },
                )
            };
            let merged = |level: SimdLevel| {
                let mut left = compute(level, pattern_offset);
                left.merge(compute(level, pattern_offset + 1));
                left
            };
            let baseline = SimdLevel::available()[0];
            for level in SimdLevel::available() {
                let context = format!("{rows} rows, {special_values:?}, {}", level.name());
                assert_eq!(encode(&compute(level, pattern_offset)), encode(&compute(baseline, pattern_offset)), "{context}");
                assert_eq!(encode(&merged(level)), encode(&merged(baseline)), "{context}");
            }
        }
    }

    #[test]
    fn signed_zeros_are_identical_across_instruction_sets() {
        assert_identical_across_instruction_sets(&[]);
    }

    #[test]
    fn non_finite_values_are_identical_across_instruction_sets() {
        let nans = [f64::NAN, -f64::NAN, f64::from_bits(0x7ff8_0000_dead_0000), f64::from_bits(0xfff8_0000_0000_1000)];
        assert_identical_across_instruction_sets(&nans);
        assert_identical_across_instruction_sets(&[nans[1], 1.0, nans[2], f64::INFINITY, nans[0]]);
        assert_identical_across_instruction_sets(&[1e200, f64::NEG_INFINITY, f64::INFINITY, -1e300, nans[3]]);
    }

    #[test]
    fn stable_min_and_max_return_first_argument_on_ties() {
        for zeros in [[0.0, -0.0], [-0.0, 0.0]] {
            for pick in [stable_min, stable_max] {
                assert_eq!(pick(zeros[0], zeros[1]).to_bits(), zeros[0].to_bits());
                assert_eq!(pick(zeros[0], f64::NAN).to_bits(), zeros[0].to_bits());
            }
        }
        assert!(clamp_non_negative(f64::NAN).is_nan() && clamp_non_negative(-1e-300) == 0.0);
    }
}
