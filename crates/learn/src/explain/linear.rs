//! Shapley values (SHAP) of linear models: a feature's contribution to a row's score, minus its mean contribution.
//!
//! The contributions of all encoded columns of a feature are summed. Source: Lundberg and Lee (2017), corollary 1.

use sheaf_learn_core::scaling::feature_shifts_and_scales;
use sheaf_learn_core::shard::{EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};

use crate::model::Model;

/// Returns the intercept and coefficients of each output, or an empty list if the model is not linear.
fn linear_functions(model: &Model) -> Vec<(f64, &[f64])> {
    match model.base_model() {
        Model::Linear(model) => vec![(model.intercept, &model.coefficients)],
        Model::Softmax(model) => model.intercepts.iter().copied().zip(model.coefficients.iter().map(Vec::as_slice)).collect(),
        _ => Vec::new(),
    }
}

/// Returns the mean contribution of each feature, output by output. `means` holds the mean of each encoded column
/// before shifting and scaling.
pub fn expected_contributions(model: &Model, schema: &EncodedSchema, means: &[f64]) -> Vec<f64> {
    let (shift, scale) = feature_shifts_and_scales(schema);
    let mut contributions = Vec::new();
    for (_, coefficients) in linear_functions(model) {
        let mut feature_indices = 0..coefficients.len();
        for feature in &schema.features {
            let indices = feature_indices.by_ref().take(feature.kind.width()).filter(|j| coefficients[*j] != 0.0);
            contributions.push(indices.fold(0.0, |sum, j| sum + coefficients[j] * scale[j] * (means[j] - shift[j])));
        }
    }
    contributions
}

/// Returns, for each row and output, the contribution of every feature followed by the base value, which includes the
/// row's offset. Together they sum to the score before the link function.
///
/// If `expected` (see [`expected_contributions`]) is empty, the baseline is the row whose encoded values are all 0.
pub(super) fn contributions(model: &Model, schema: &EncodedSchema, expected: &[f64], shard: &EncodedShard) -> Vec<f64> {
    let (functions, features) = (linear_functions(model), schema.features.len());
    let stride = functions.len() * (features + 1);
    let mut out = vec![0.0; shard.rows * stride];
    for (output, (mut base_value, mut remaining_coefficients)) in functions.into_iter().enumerate() {
        let output_start = output * (features + 1);
        for (column_index, (feature, column)) in schema.features.iter().zip(&shard.columns).enumerate() {
            let coefficients;
            (coefficients, remaining_coefficients) = remaining_coefficients.split_at(feature.kind.width());
            let mean = expected.get(output * features + column_index).copied().unwrap_or(0.0);
            base_value += mean;
            let coefficient_at = |feature_index: u32| coefficients.get(feature_index as usize).copied().unwrap_or(0.0);
            for (row, out) in out.chunks_exact_mut(stride).enumerate() {
                let contribution = match (&feature.kind, column) {
                    (FeatureKind::Numeric { shift, scale }, _) => {
                        coefficients[0] * scale * (column.number(row).unwrap_or(f64::NAN) - shift)
                    }
                    (_, EncodedColumn::Code(codes)) => coefficient_at(codes[row]),
                    _ => column
                        .entries(row)
                        .into_iter()
                        .fold(0.0, |sum, (feature_index, value)| sum + coefficient_at(feature_index) * f64::from(value)),
                };
                out[output_start + column_index] = contribution - mean;
            }
        }
        for (row, out) in out.chunks_exact_mut(stride).enumerate() {
            out[output_start + features] = base_value + shard.offset.as_ref().map_or(0.0, |offsets| offsets[row]);
        }
    }
    out
}
