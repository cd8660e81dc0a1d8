//! Feature binning (quantization) for histogram-based trees.
//!
//! A number's bin is the count of bin edges below it. A category's bin comes from a lookup table. Missing values go to
//! the bin after the last value bin.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::shard::{EncodedColumn, F32Column};
use sheaf_numeric::simd::SimdLevel;

use super::bin_search::BinningKernel;
use super::category_encoding::CrossFittedBins;
use super::category_folds::FoldRule;

/// The bin mappers of all features, like LightGBM's `BinMapper`s.
///
/// There is one bin column per feature, in schema order. They are followed by extra columns for categorical features
/// that have more categories than one column has bins, or several target statistics.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct BinMappers {
    /// The bins of each column.
    pub features: Vec<FeatureBins>,
    /// The feature that each extra column belongs to, in ascending order.
    #[serde(rename = "more")]
    pub extra_sources: Vec<u32>,
    /// Present if the features are sparse. The columns are then a subset of the feature indices.
    pub sparse: Option<SparseColumns>,
    /// The lookup tables of the numeric columns that are statistics of a categorical feature, by column.
    pub encodings: BTreeMap<u32, CrossFittedBins>,
    /// The folds of those statistics.
    pub fold_rule: FoldRule,
    /// The bin of missing values in the categorical columns where they are a category, by column. The missing-value bin
    /// of such a column is that of unseen categories.
    pub null_bins: BTreeMap<u32, u8>,
}

impl BinMappers {
    /// Returns the number of original features, not counting extra columns.
    pub fn source_feature_count(&self) -> usize {
        self.features.len() - self.extra_sources.len()
    }

    /// Returns the feature that a column belongs to, or its feature index if the features are sparse.
    pub fn source_feature(&self, column: u32) -> u32 {
        if let Some(sparse) = &self.sparse {
            return sparse.feature_indices[column as usize];
        }
        let extra = (column as usize).checked_sub(self.source_feature_count()).and_then(|index| self.extra_sources.get(index));
        extra.copied().unwrap_or(column)
    }

    /// Returns whether a column belongs to a feature with target statistics.
    pub(crate) fn has_statistics(&self, column: u32) -> bool {
        self.encodings.contains_key(&self.source_feature(column))
    }

    /// Returns the columns of the given sorted features, including their extra columns, in ascending order.
    pub fn columns_of(&self, mut features: Vec<u32>) -> Vec<u32> {
        let first_extra_column = self.source_feature_count() as u32;
        let extra_columns =
            self.extra_sources.iter().zip(first_extra_column..).filter(|(source, _)| features.binary_search(source).is_ok());
        let extra_columns: Vec<u32> = extra_columns.map(|(_, column)| column).collect();
        features.extend(extra_columns);
        features
    }
}

/// The sparse features that have bins. A feature whose sampled values are all equal has none, because it cannot be
/// split.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SparseColumns {
    /// The feature index of each bin column, in ascending order.
    #[serde(rename = "slots")]
    pub feature_indices: Vec<u32>,
    /// The total number of sparse features in the schema.
    pub width: u32,
    /// The number of bins of all columns.
    pub bin_count: u64,
}

/// The mapping from the values of one column to bins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum FeatureBins {
    /// Numeric bins with at most 254 ascending, finite edges. The bin of `x` is the number of edges below it, so `x <=
    /// edges[b]` holds for bins `0..=b`.
    Numeric {
        /// The bin edges. They are representable as `f32`, unless that is too coarse for the column's values.
        edges: Vec<f64>,
        /// The center of each bin: the midpoint of its smallest and largest sampled value.
        #[serde(rename = "places")]
        centers: Vec<f64>,
    },
    /// Categorical bins, as a lookup table over the schema's categories.
    Categories {
        /// The bin of each category. Categories that another column of the feature handles may map to the missing-value
        /// bin.
        bins: Vec<u8>,
        /// The number of bins, excluding the missing-value bin.
        count: u16,
    },
}

impl FeatureBins {
    /// Creates numeric bins from edges alone. The center of an inner bin is its midpoint, and that of an outer bin is
    /// its edge.
    pub fn from_edges(edges: Vec<f64>) -> Self {
        let edge_or_zero = |edge: Option<&f64>| edge.copied().unwrap_or_default();
        let inner_centers = edges.windows(2).map(|pair| (pair[0] + pair[1]) * 0.5);
        let centers = std::iter::once(edge_or_zero(edges.first())).chain(inner_centers).chain(edges.last().copied());
        Self::Numeric { centers: centers.collect(), edges }
    }

    /// Returns the number of bins, excluding the missing-value bin.
    pub fn count(&self) -> usize {
        match self {
            FeatureBins::Numeric { edges, .. } => edges.len() + 1,
            FeatureBins::Categories { count, .. } => usize::from(*count),
        }
    }

    /// Returns the bin for missing values.
    pub fn missing_bin(&self) -> u8 {
        self.count() as u8
    }

    /// Returns whether the bins are numeric, and therefore ordered.
    pub fn is_numeric(&self) -> bool {
        matches!(self, FeatureBins::Numeric { .. })
    }
}

/// Returns the bin of a value.
pub(crate) fn find_bin(bins: &FeatureBins, value: f64) -> u8 {
    match bins {
        FeatureBins::Numeric { edges, .. } if !value.is_nan() => edges.partition_point(|edge| *edge < value) as u8,
        _ => bins.missing_bin(),
    }
}

/// Rounds `x` up to `f32`, clamping it to the finite range. NaN is preserved.
///
/// For an `f32` threshold `t`, comparing the result with `t` is equivalent to testing `x <= t`.
#[inline(always)]
pub fn round_up(x: f64) -> f32 {
    let nearest = x as f32;
    let rounded = if f64::from(nearest) < x { nearest.next_up() } else { nearest };
    // Both comparisons are false for NaN.
    let rounded = if rounded > f32::MAX { f32::MAX } else { rounded };
    if rounded < f32::MIN { f32::MIN } else { rounded }
}

/// Clamps `x` to the finite range of `f32`, like [`round_up`]. NaN is preserved.
#[inline(always)]
pub fn clamp_to_f32_range(x: f64) -> f64 {
    let (min, max) = (f64::from(f32::MIN), f64::from(f32::MAX));
    // Both comparisons are false for NaN.
    let x = if x > max { max } else { x };
    if x < min { min } else { x }
}

/// Returns whether `x` is exactly representable as `f32`.
pub fn is_exact_f32(x: f64) -> bool {
    f64::from(x as f32) == x
}

/// Maps an `f32` to an order-preserving integer key. +0 and −0 get the same key.
#[inline(always)]
pub fn key_of(x: f32) -> u32 {
    // Adding 0 turns −0 into +0.
    let bits = (x + 0.0).to_bits();
    // Flip all bits of a negative number, and only the sign bit of a positive one.
    bits ^ (((bits as i32) >> 31) as u32 | 0x8000_0000)
}

/// Returns the value of a key; the inverse of [`key_of`].
pub fn value_of(key: u32) -> f32 {
    let flip_mask = if key & 0x8000_0000 != 0 { 0x8000_0000 } else { u32::MAX };
    f32::from_bits(key ^ flip_mask)
}

/// Bins the first `out.len()` rows of a column.
///
/// # Errors
/// Returns an error if the column is too short or its type does not match the bins.
pub fn bin_column(
    simd_level: SimdLevel,
    feature: &FeatureBins,
    column: &EncodedColumn,
    out: &mut [u8],
) -> Result<(), LearnError> {
    bin_rows(simd_level, feature, column, 0, out)
}

/// Like [`bin_column`], but starts at row `first`.
pub(crate) fn bin_rows(
    simd_level: SimdLevel,
    feature: &FeatureBins,
    column: &EncodedColumn,
    first: usize,
    out: &mut [u8],
) -> Result<(), LearnError> {
    let end = first + out.len();
    match (feature, column) {
        (FeatureBins::Numeric { edges, .. }, EncodedColumn::F32(x @ F32Column::Narrow(narrow))) if x.len() >= end => {
            narrow.map_to_bytes(first, out, |values, table| bin_numeric(simd_level, edges, values, |x| x, table));
        }
        (FeatureBins::Numeric { edges, .. }, EncodedColumn::F32(x)) if x.len() >= end => {
            bin_numeric(simd_level, edges, &x[first..end], |x| x.clamp(f32::MIN, f32::MAX), out);
        }
        (FeatureBins::Numeric { edges, .. }, EncodedColumn::F64(x)) if x.len() >= end => {
            bin_numeric(simd_level, edges, &x[first..end], round_up, out);
        }
        (FeatureBins::Categories { bins, .. }, EncodedColumn::Code(codes)) if codes.len() >= end => {
            let missing_bin = feature.missing_bin();
            for (bin, &code) in out.iter_mut().zip(&codes[first..]) {
                *bin = bins.get(code as usize).copied().unwrap_or(missing_bin);
            }
        }
        _ => return Err(LearnError::Data("the encoding does not match the schema".into())),
    }
    Ok(())
}

/// Bins numeric values. It compares in `f32` if all edges are exactly representable, and in `f64` otherwise. `narrow`
/// must be equivalent to [`round_up`].
fn bin_numeric<T: Copy + Into<f64>>(
    simd_level: SimdLevel,
    edges: &[f64],
    values: &[T],
    narrow: impl Fn(T) -> f32,
    out: &mut [u8],
) {
    if edges.iter().all(|&edge| is_exact_f32(edge)) {
        let edges: Vec<f32> = edges.iter().map(|&edge| edge as f32).collect();
        simd_level.run(BinningKernel { edges: &edges, values, convert: narrow, out });
    } else {
        simd_level.run(BinningKernel { edges, values, convert: |x: T| clamp_to_f32_range(x.into()), out });
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn keys_and_round_up_preserve_order() {
        let values = [f32::MIN, -3.5, -1e-40, 0.0, 1e-40, 1.0, 1.000_000_1, f32::MAX];
        for pair in values.windows(2) {
            assert!(key_of(pair[0]) < key_of(pair[1]), "{pair:?}");
        }
        assert!(values.iter().all(|&x| value_of(key_of(x)) == x));
        assert_eq!(key_of(-0.0), key_of(0.0));
        for x in [0.1, -0.1, 1e300, -1e300, f64::INFINITY, f64::NEG_INFINITY, 1.0 + 1e-12, 5e-324, -5e-324] {
            let rounded = round_up(x);
            assert!(rounded.is_finite());
            for t in [-1.0f32, -0.1, 0.0, 0.1, 1.0, 1.5] {
                assert_eq!(x <= f64::from(t), rounded <= t, "{x} {t}");
            }
        }
        assert!(round_up(f64::NAN).is_nan());
    }

    #[test]
    fn bin_is_the_number_of_edges_below() {
        // Test edges that are representable as `f32` and edges that are not.
        for (count, shift) in [0, 1, 7, 128, 254].into_iter().flat_map(|count| [(count, 0.0), (count, 1e-12)]) {
            let edges: Vec<f64> = (0..count).map(|i| f64::from(i as f32 * 0.5 - 3.0) + shift).collect();
            let feature = FeatureBins::from_edges(edges.clone());
            let values: Vec<f64> = (0..1_037)
                .map(|i| match i % 97 {
                    0 => f64::NAN,
                    1 => f64::INFINITY,
                    2 => f64::NEG_INFINITY,
                    _ if i % 5 == 0 => (i % 40) as f64 * 0.5 - 3.0,
                    _ => (i * 37 % 1_037) as f64 * 0.13 - 8.0 + 1e-9,
                })
                .collect();
            let f32_values: Vec<f32> = values.iter().map(|&x| x as f32).collect();
            for simd_level in SimdLevel::available() {
                for column in [EncodedColumn::F64(values.clone().into()), EncodedColumn::F32(f32_values.clone().into())] {
                    let mut out = vec![0; values.len()];
                    bin_column(simd_level, &feature, &column, &mut out).unwrap();
                    for (i, &bin) in out.iter().enumerate() {
                        let x = column.number(i).unwrap();
                        let expected = if x.is_nan() { count + 1 } else { edges.iter().filter(|&&e| x > e).count() };
                        assert_eq!(usize::from(bin), expected, "{x}");
                    }
                }
            }
        }
    }
}
