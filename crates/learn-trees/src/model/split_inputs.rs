//! Converts feature values to the 32-bit form that splits compare during prediction.
//!
//! Numbers become `f32`, rounded up or, for `f32` models, to nearest. Categories become their indices. If a column has
//! thresholds that `f32` cannot represent, its values and thresholds are replaced by their ranks among the column's
//! thresholds, which preserves every comparison.

use std::borrow::Cow;
use std::ops::Range;

use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};

use super::tree::DecisionTree;
use crate::binning::bins::{clamp_to_f32_range, is_exact_f32, round_up};
use crate::binning::category_encoding::CategoryEncoding;

/// Marks a missing or unknown category.
pub(crate) const NO_CATEGORY: u32 = u32::MAX;

/// The trees of a model with `f32` thresholds, and the matching conversion of feature values.
pub(crate) struct SplitInputEncoder<'a> {
    pub trees: Cow<'a, [DecisionTree]>,
    /// For each rank-encoded feature, its sorted thresholds. Empty for features that are compared directly.
    rank_thresholds: Vec<Vec<f64>>,
    /// Whether the model compares values in single precision; see [`crate::model::TreeModel::single_precision`].
    single: bool,
    /// The inputs that follow the features.
    encodings: Vec<CategoryEncoding>,
    /// Whether each input has categorical splits.
    is_categorical: Vec<bool>,
}

impl<'a> SplitInputEncoder<'a> {
    /// Creates an encoder for the trees of a validated model. `features` is the model's number of features.
    pub fn new(trees: &'a [DecisionTree], single_precision: bool, features: usize, encodings: &[CategoryEncoding]) -> Self {
        let encodings = encodings.to_vec();
        let mut rank_thresholds = vec![Vec::new(); features + encodings.len()];
        let mut is_categorical = vec![false; rank_thresholds.len()];
        for (input, categorical) in trees.iter().flat_map(|tree| tree.feature.iter().zip(&tree.categorical)) {
            is_categorical[*input as usize] |= *categorical;
        }
        let numeric_splits = |tree: &'a DecisionTree| {
            let splits = (0..tree.splits()).filter(|&i| !tree.categorical[i]);
            splits.map(|i| (tree.feature[i] as usize, tree.threshold[i]))
        };
        // Find the features that have a threshold that `f32` cannot represent.
        let mut needs_f64 = vec![false; rank_thresholds.len()];
        trees.iter().flat_map(numeric_splits).for_each(|(j, threshold)| needs_f64[j] |= !is_exact_f32(threshold));
        if !needs_f64.contains(&true) {
            return Self { trees: Cow::Borrowed(trees), rank_thresholds, single: single_precision, encodings, is_categorical };
        }
        // Collect the distinct thresholds of those features, in ascending order.
        trees
            .iter()
            .flat_map(numeric_splits)
            .filter(|(j, _)| needs_f64[*j])
            .for_each(|(j, threshold)| rank_thresholds[j].push(threshold));
        for thresholds in &mut rank_thresholds {
            thresholds.sort_by(f64::total_cmp);
            thresholds.dedup();
        }
        // Replace each such threshold with its rank.
        let mut trees = trees.to_vec();
        for tree in &mut trees {
            for i in 0..tree.splits() {
                let j = tree.feature[i] as usize;
                if needs_f64[j] && !tree.categorical[i] {
                    tree.threshold[i] = f64::from(threshold_rank(&rank_thresholds[j], tree.threshold[i]));
                }
            }
        }
        Self { trees: Cow::Owned(trees), rank_thresholds, single: single_precision, encodings, is_categorical }
    }

    /// Returns the number of features and encodings.
    pub fn count_inputs(&self) -> usize {
        self.rank_thresholds.len()
    }

    /// Drops the trees, retaining only the conversion of values.
    pub fn without_trees(self) -> SplitInputEncoder<'static> {
        SplitInputEncoder { trees: Cow::Owned(Vec::new()), ..self }
    }

    /// Writes one feature or encoding of `rows` in the form that splits compare: `f32` bits, or a category index.
    ///
    /// # Panics
    /// Panics if the shard does not match the schema.
    pub fn encode_values<'b>(
        &self,
        schema: &EncodedSchema,
        shard: &EncodedShard,
        feature_index: usize,
        rows: Range<usize>,
        out: impl Iterator<Item = &'b mut u32>,
    ) {
        if let Some(index) = feature_index.checked_sub(schema.features.len()) {
            let values = self.encodings[index].look_up(shard, rows);
            let is_categorical = self.is_categorical[feature_index];
            let convert = |value: u8| if is_categorical { u32::from(value) } else { f32::from(value).to_bits() };
            return out.zip(values).for_each(|(encoded, value)| *encoded = convert(value));
        }
        let (feature, rank_thresholds) = (&schema.features[feature_index], &self.rank_thresholds[feature_index]);
        match (&shard.columns[feature_index], &feature.kind) {
            (column @ (EncodedColumn::F32(_) | EncodedColumn::F64(_)), FeatureKind::Numeric { .. })
                if !rank_thresholds.is_empty() =>
            {
                let rank = |row| column.number(row).map_or(f32::NAN, |x| threshold_rank(rank_thresholds, clamp_to_f32_range(x)));
                out.zip(rows).for_each(|(encoded, row)| *encoded = rank(row).to_bits());
            }
            (EncodedColumn::F32(x), FeatureKind::Numeric { .. }) if self.single => {
                out.zip(&*x.read(rows)).for_each(|(encoded, x)| *encoded = x.to_bits())
            }
            (EncodedColumn::F64(x), FeatureKind::Numeric { .. }) if self.single => {
                out.zip(&x[rows]).for_each(|(encoded, &x)| *encoded = (x as f32).to_bits());
            }
            (EncodedColumn::F32(x), FeatureKind::Numeric { .. }) => {
                out.zip(&*x.read(rows)).for_each(|(encoded, &x)| *encoded = round_up(f64::from(x)).to_bits());
            }
            (EncodedColumn::F64(x), FeatureKind::Numeric { .. }) => {
                out.zip(&x[rows]).for_each(|(encoded, &x)| *encoded = round_up(x).to_bits());
            }
            // A categorical feature stores the index of each row's category in `names`.
            (EncodedColumn::Code(x), FeatureKind::Categorical { names }) => {
                let category = |x: u32| if (x as usize) < names.len() { x } else { NO_CATEGORY };
                out.zip(&x[rows]).for_each(|(encoded, &x)| *encoded = category(x));
            }
            _ => panic!("column `{}` was encoded for a different model", feature.name),
        }
    }
}

/// Returns the number of thresholds below `x`. NaN is preserved.
fn threshold_rank(thresholds: &[f64], x: f64) -> f32 {
    if x.is_nan() { f32::NAN } else { thresholds.partition_point(|&threshold| threshold < x) as f32 }
}
