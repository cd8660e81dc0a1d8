//! Feature contributions (SHAP values) of single rows: selects the method for a model, and combines those of an ensemble.

use sheaf_learn_core::kernels::feature_rows::add_scaled;
use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};

use super::feature_group::FeatureGroup;
use super::linear;
use super::rescale::rescale_to_predictions;
use crate::model::Model;
use crate::model::ensemble::EnsembleModel;

/// Returns whether [`compute`] supports a model.
pub fn is_supported(model: &Model, schema: &EncodedSchema) -> bool {
    match model.base_model() {
        Model::Linear(_) | Model::Softmax(_) | Model::Factorization(_) => true,
        Model::Trees(_) => !schema.is_sparse(),
        Model::OneVsRest(classifier) => classifier.members.iter().all(|member| is_supported(member, schema)),
        Model::Ensemble(ensemble) => ensemble
            .members
            .iter()
            .all(|member| member.select_schema(schema).is_some_and(|schema| is_supported(&member.model, &schema))),
        _ => false,
    }
}

/// Returns, for each row and output, the contribution of every feature followed by the base value. They sum to the margin.
///
/// `expected` has the [`linear::expected_contributions`] of the model, or of each member in turn. It may be empty.
///
/// # Panics
/// Panics if the model or the shard does not match the schema.
pub fn compute(model: &Model, schema: &EncodedSchema, expected: &[f64], shard: &EncodedShard) -> Vec<f64> {
    match model.base_model() {
        Model::Trees(trees) => sheaf_learn_trees::model::shap::contributions(trees, schema, shard, 0..shard.rows),
        Model::Factorization(machine) => machine.compute_contributions(schema, shard),
        Model::OneVsRest(classifier) => interleave_classes(&classifier.members, schema, expected, shard),
        Model::Ensemble(ensemble) => average_members(ensemble, schema, expected, shard),
        other => linear::contributions(other, schema, expected, shard),
    }
}

/// Converts the result of [`compute`] to one contribution per group. Features outside the groups are constants, and are
/// added to the base value.
pub fn sum_by_group(contributions: &[f64], features: usize, groups: &[FeatureGroup]) -> Vec<f64> {
    let mut positions = vec![groups.len(); features + 1];
    for (position, group) in groups.iter().enumerate() {
        for feature in &group.features {
            positions[*feature] = position;
        }
    }
    let mut sums = vec![0.0; contributions.len() / (features + 1) * (groups.len() + 1)];
    for (row_sums, values) in sums.chunks_exact_mut(groups.len() + 1).zip(contributions.chunks_exact(features + 1)) {
        for (position, value) in positions.iter().zip(values) {
            row_sums[*position] += value;
        }
    }
    sums
}

/// Removes and returns the first `count` values, or none if there are fewer.
fn take_expected<'a>(expected: &mut &'a [f64], count: usize) -> &'a [f64] {
    expected.split_off(..count).unwrap_or_default()
}

fn interleave_classes(classifiers: &[Model], schema: &EncodedSchema, mut expected: &[f64], shard: &EncodedShard) -> Vec<f64> {
    let width = schema.features.len() + 1;
    let mut out = vec![0.0; shard.rows * classifiers.len() * width];
    for (class, classifier) in classifiers.iter().enumerate() {
        let contributions = compute(classifier, schema, take_expected(&mut expected, width - 1), shard);
        for (row, values) in out.chunks_exact_mut(classifiers.len() * width).zip(contributions.chunks_exact(width)) {
            row[class * width..][..width].copy_from_slice(values);
        }
    }
    out
}

/// An ensemble averages predictions, so the members' contributions are converted to that scale first.
fn average_members(ensemble: &EnsembleModel, schema: &EncodedSchema, mut expected: &[f64], shard: &EncodedShard) -> Vec<f64> {
    let features = schema.features.len();
    let mut out: Vec<f64> = Vec::new();
    for member in &ensemble.members {
        let member_schema = member.select_schema(schema).expect("the model was checked against the schema");
        let member_shard = shard.with_columns(shard.columns[member.columns.clone()].to_vec());
        let count = member.columns.len();
        let outputs = member.model.output_count(schema);
        let member_expected = take_expected(&mut expected, outputs * count);
        let mut contributions = compute(&member.model, &member_schema, member_expected, &member_shard);
        let scorer = member.model.create_scorer(&member_schema);
        for row in contributions.chunks_exact_mut(outputs * (count + 1)) {
            rescale_to_predictions(row, count, &|scores: &mut [f64]| scorer.link(scores));
        }
        out.resize(shard.rows * outputs * (features + 1), 0.0);
        for (sums, values) in out.chunks_exact_mut(features + 1).zip(contributions.chunks_exact(count + 1)) {
            add_scaled(&mut sums[member.columns.clone()], member.weight, &values[..count]);
            sums[features] += member.weight * values[count];
        }
    }
    out
}
