//! Converts feature values to the 32-bit form that splits compare during prediction.
//!
//! Numbers become `f32`, rounded up or, for `f32` models, to nearest. Categories become their indices. If a column has
//! thresholds that `f32` cannot represent, its values and thresholds are replaced by their ranks among the column's
//! thresholds, which preserves every comparison.

use std::borrow::Cow;
use std::ops::Range;

use crate::shard::{Column, EncodedShard, FeatureKind, Schema};

use super::bins::{is_narrow, round_up, within};
use super::model::TreeModel;
use super::tree::Tree;

/// Marks a missing or unknown category.
pub(super) const NO_SLOT: u32 = u32::MAX;

/// The trees of a model with `f32` thresholds, and the matching conversion of feature values.
pub(super) struct Compared<'a> {
    pub trees: Cow<'a, [Tree]>,
    /// For each rank-encoded feature, its sorted thresholds. Empty for features that are compared directly.
    counted: Vec<Vec<f64>>,
    /// [`TreeModel::single`].
    single: bool,
}

impl<'a> Compared<'a> {
    /// Creates an encoder for the first `trees` trees of a validated model with `features` features.
    pub fn new(model: &'a TreeModel, trees: usize, features: usize) -> Self {
        let (trees, single) = (&model.trees[..trees.min(model.trees.len())], model.single);
        let mut counted = vec![Vec::new(); features];
        let numbers = |tree: &'a Tree| {
            let splits = (0..tree.splits()).filter(|&i| !tree.categorical[i]);
            splits.map(|i| (tree.feature[i] as usize, tree.threshold[i]))
        };
        let mut is_wide = vec![false; features];
        trees.iter().flat_map(numbers).for_each(|(j, threshold)| is_wide[j] |= !is_narrow(threshold));
        if !is_wide.contains(&true) {
            return Self { trees: Cow::Borrowed(trees), counted, single };
        }
        trees.iter().flat_map(numbers).filter(|(j, _)| is_wide[*j]).for_each(|(j, threshold)| counted[j].push(threshold));
        for thresholds in &mut counted {
            thresholds.sort_by(f64::total_cmp);
            thresholds.dedup();
        }
        let mut trees = trees.to_vec();
        for tree in &mut trees {
            for i in 0..tree.splits() {
                let j = tree.feature[i] as usize;
                if is_wide[j] && !tree.categorical[i] {
                    tree.threshold[i] = f64::from(place(&counted[j], tree.threshold[i]));
                }
            }
        }
        Self { trees: Cow::Owned(trees), counted, single }
    }

    /// Drops the trees, retaining only the conversion of values.
    pub fn without_trees(self) -> Compared<'static> {
        Compared { trees: Cow::Owned(Vec::new()), ..self }
    }

    /// Writes feature `j` of `rows` in the form that splits compare: `f32` bits, or a category index.
    ///
    /// # Panics
    /// Panics if the shard does not match the schema.
    pub fn values<'b>(
        &self,
        schema: &Schema,
        shard: &EncodedShard,
        j: usize,
        rows: Range<usize>,
        out: impl Iterator<Item = &'b mut u32>,
    ) {
        let (feature, counted) = (&schema.features[j], &self.counted[j]);
        match (&shard.columns[j], &feature.kind) {
            (column @ (Column::F32(_) | Column::F64(_)), FeatureKind::Numeric { .. }) if !counted.is_empty() => {
                let of = |row| column.number(row).map_or(f32::NAN, |x| place(counted, within(x)));
                out.zip(rows).for_each(|(o, row)| *o = of(row).to_bits());
            }
            (Column::F32(x), FeatureKind::Numeric { .. }) if self.single => out.zip(&x[rows]).for_each(|(o, x)| *o = x.to_bits()),
            (Column::F64(x), FeatureKind::Numeric { .. }) if self.single => {
                out.zip(&x[rows]).for_each(|(o, &x)| *o = (x as f32).to_bits());
            }
            (Column::F32(x), FeatureKind::Numeric { .. }) => {
                out.zip(&x[rows]).for_each(|(o, &x)| *o = round_up(f64::from(x)).to_bits());
            }
            (Column::F64(x), FeatureKind::Numeric { .. }) => {
                out.zip(&x[rows]).for_each(|(o, &x)| *o = round_up(x).to_bits());
            }
            (Column::Code(x), FeatureKind::Slots { names }) => {
                let known = |x: u32| if (x as usize) < names.len() { x } else { NO_SLOT };
                out.zip(&x[rows]).for_each(|(o, &x)| *o = known(x));
            }
            _ => panic!("column `{}` was encoded for a different model", feature.name),
        }
    }
}

/// Returns the number of thresholds below `x`. NaN is preserved.
fn place(thresholds: &[f64], x: f64) -> f32 {
    if x.is_nan() { f32::NAN } else { thresholds.partition_point(|&threshold| threshold < x) as f32 }
}
