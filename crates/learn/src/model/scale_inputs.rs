//! Inputs of the scale model of prediction intervals: the final model's numeric and categorical features, followed by the
//! prediction.
//!
//! A cross-validation fold fits its own features, so its columns and categories are matched with the final model's by
//! name. Those that it lacks are missing values.

use std::collections::BTreeMap;
use std::ops::Range;

use sheaf_learn_core::model_kind::ModelScorer;
use sheaf_learn_core::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind, NULL};
use sheaf_numeric::math;

/// Shards store numbers before their shift and scale, which differ between folds.
const UNSCALED: FeatureKind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };

/// The origin of one input.
enum InputSource {
    Column(usize),
    /// A categorical column, and the input's code for each of its codes.
    Recoded(usize, Vec<u32>),
    MissingNumber,
    MissingCategory,
}

impl InputSource {
    /// Returns the source of an input, given the index and the kind of the shards' column of the same name.
    fn new(input: &FeatureKind, column: Option<(usize, &FeatureKind)>) -> Self {
        match (input, column) {
            (FeatureKind::Numeric { .. }, Some((index, FeatureKind::Numeric { .. }))) => Self::Column(index),
            (FeatureKind::Numeric { .. }, _) => Self::MissingNumber,
            (_, Some((index, kind))) if kind == input => Self::Column(index),
            (FeatureKind::Categorical { names }, Some((index, FeatureKind::Categorical { names: column_names }))) => {
                let codes: BTreeMap<&String, u32> = names.iter().zip(0..).collect();
                Self::Recoded(index, column_names.iter().map(|name| codes.get(name).copied().unwrap_or(NULL)).collect())
            }
            _ => Self::MissingCategory,
        }
    }

    fn read(&self, shard: &EncodedShard, rows: Range<usize>) -> EncodedColumn {
        match self {
            Self::Column(index) => shard.columns[*index].slice(rows),
            Self::Recoded(index, new_codes) => {
                let EncodedColumn::Code(codes) = &shard.columns[*index] else { panic!("the shard does not match its schema") };
                EncodedColumn::Code(rows.map(|row| new_codes.get(codes[row] as usize).copied().unwrap_or(NULL)).collect())
            }
            Self::MissingNumber => EncodedColumn::F64(vec![f64::NAN; rows.len()].into()),
            Self::MissingCategory => EncodedColumn::Code(vec![NULL; rows.len()].into()),
        }
    }
}

/// Converts shards to the inputs of a scale model.
pub(crate) struct ScaleInputs {
    /// The schema of the inputs.
    pub schema: EncodedSchema,
    sources: Vec<InputSource>,
}

impl ScaleInputs {
    pub fn new(final_schema: &EncodedSchema, shard_schema: &EncodedSchema) -> Self {
        let columns: BTreeMap<&String, (usize, &FeatureKind)> =
            shard_schema.features.iter().enumerate().map(|(index, feature)| (&feature.name, (index, &feature.kind))).collect();
        let to_input = |feature: &EncodedFeature| match &feature.kind {
            FeatureKind::Numeric { .. } => Some(EncodedFeature { name: feature.name.clone(), kind: UNSCALED }),
            // Keys and raw texts are categorical features without names.
            FeatureKind::Categorical { names } if !names.is_empty() => Some(feature.clone()),
            _ => None,
        };
        let mut features: Vec<EncodedFeature> = final_schema.features.iter().filter_map(to_input).collect();
        let sources = features.iter().map(|input| InputSource::new(&input.kind, columns.get(&input.name).copied())).collect();
        features.push(EncodedFeature { name: "prediction".to_owned(), kind: UNSCALED });
        Self { schema: EncodedSchema { features, classes: Vec::new() }, sources }
    }

    /// Returns the inputs of some rows of a shard, as training rows without target, weights and offsets.
    pub fn read(&self, shard: &EncodedShard, rows: Range<usize>, predictions: &[f64]) -> EncodedShard {
        let mut columns: Vec<EncodedColumn> = self.sources.iter().map(|source| source.read(shard, rows.clone())).collect();
        columns.push(EncodedColumn::F64(predictions.to_vec().into()));
        let count = rows.len();
        EncodedShard { index: shard.index, rows: count, bounds: [0, count, count, count], columns, ..EncodedShard::default() }
    }

    /// Returns the scales of some rows of a shard. `model` predicts their logarithms; without it, they are 1.
    pub fn predict_scales(
        &self,
        model: Option<&dyn ModelScorer>,
        shard: &EncodedShard,
        rows: Range<usize>,
        predictions: &[f64],
    ) -> Vec<f64> {
        let Some(model) = model else { return vec![1.0; rows.len()] };
        model.predict(&self.read(shard, rows, predictions), 0..predictions.len()).into_iter().map(math::exp).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_schema(features: &[(&str, &[&str])]) -> EncodedSchema {
        let features = features.iter().map(|(name, categories)| {
            let names: Vec<String> = categories.iter().map(|category| category.to_string()).collect();
            EncodedFeature {
                name: name.to_string(),
                kind: if names.is_empty() { UNSCALED } else { FeatureKind::Categorical { names } },
            }
        });
        EncodedSchema { features: features.collect(), classes: Vec::new() }
    }

    #[test]
    fn columns_and_categories_of_a_fold_are_matched_by_name() {
        let final_schema = create_schema(&[("x", &[]), ("city", &["a", "b", "c"]), ("shop", &["s"]), ("y", &[])]);
        let inputs = ScaleInputs::new(&final_schema, &create_schema(&[("city", &["c", "z", "a"]), ("x", &[])]));
        let numbers = EncodedColumn::F64(vec![1.0, 2.0, 3.0, 4.0].into());
        let columns = vec![EncodedColumn::Code(vec![0, 1, 2, NULL].into()), numbers.clone()];
        let found = inputs.read(&EncodedShard { rows: 4, columns, ..EncodedShard::default() }, 0..4, &[7.0; 4]).columns;
        assert_eq!(found[0], numbers);
        assert_eq!(found[1], EncodedColumn::Code(vec![2, NULL, 0, NULL].into()));
        assert_eq!(found[2], EncodedColumn::Code(vec![NULL; 4].into()));
        assert!(found[3].number(0).is_some_and(f64::is_nan));
        assert_eq!(found[4].number(3), Some(7.0));
    }
}
