//! Limits and checks that every imported model must pass, whatever its format, so that it can be stored and scored.

use sheaf_learn::model::Model;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_trees::model::TreeModel;

use super::ImportError;
use super::features::{ImportedFeature, PreprocessingStep};

/// The largest number of features or input columns.
const MAX_FEATURES: usize = 100_000;
/// The largest number of classes.
const MAX_OUTPUTS: usize = 65_536;

/// Checks the number of features before anything is allocated for them.
///
/// # Errors
/// Returns an error if the count is 0 or exceeds the limit.
pub fn check_feature_count(count: usize) -> Result<usize, ImportError> {
    check_count(count, MAX_FEATURES, "features")
}

/// Checks the number of scores per row before anything is allocated for them.
///
/// # Errors
/// Returns an error if the count is 0 or exceeds the limit.
pub fn check_output_count(count: usize) -> Result<usize, ImportError> {
    check_count(count, MAX_OUTPUTS, "outputs")
}

fn check_count(count: usize, limit: usize, noun: &str) -> Result<usize, ImportError> {
    if (1..=limit).contains(&count) {
        return Ok(count);
    }
    let hint = format!("models with 1 to {limit} {noun} can be imported; if the number is wrong, the file is corrupt");
    Err(ImportError::new(format!("the model has {count} {noun}"), hint))
}

/// Checks that the trees match their features and contain only finite numbers.
///
/// # Errors
/// Returns an error that describes the first invalid tree.
pub fn check_trees(model: &TreeModel, columns: &[ImportedFeature]) -> Result<(), ImportError> {
    if !model.base.iter().all(|base| base.is_finite()) {
        return Err(ImportError::corrupt("the base score is not finite"));
    }
    for (tree_index, tree) in model.trees.iter().enumerate() {
        let corrupt = |problem: String| Err(ImportError::corrupt(format!("tree {tree_index} {problem}")));
        for ((feature, categorical), category_indices) in tree.feature.iter().zip(&tree.categorical).zip(&tree.left_categories) {
            match columns.get(*feature as usize) {
                None => return corrupt(format!("splits on feature {feature}, but the model has {} features", columns.len())),
                Some(column) if column.is_categorical() != *categorical => {
                    return corrupt(format!("has a split that does not match the type of column `{}`", column.input));
                }
                Some(column) if !are_valid_category_indices(&category_indices.to_vec(), column) => {
                    return corrupt(format!("has an invalid set of categories of column `{}`", column.input));
                }
                Some(_) => {}
            }
        }
        if !tree.is_valid(columns.len()) {
            return corrupt("is not a binary tree".to_owned());
        }
        if !tree.threshold.iter().chain(&tree.value).all(|value| value.is_finite()) {
            return corrupt("has a threshold or leaf value that is not finite".to_owned());
        }
    }
    Ok(())
}

/// Returns whether the category indices are sorted and within the range of the column's categories.
fn are_valid_category_indices(indices: &[u32], column: &ImportedFeature) -> bool {
    let count = if let Some(PreprocessingStep::CategoryIndex(names)) = column.steps.last() { names.len() } else { 0 };
    indices.is_sorted() && indices.last().is_none_or(|last| (*last as usize) < count)
}

/// Checks that the coefficients of a linear model are finite, also on the scale of the input columns.
///
/// # Errors
/// Returns an error if a coefficient or the intercept is not finite.
pub fn check_coefficients(model: &Model, schema: &EncodedSchema) -> Result<(), ImportError> {
    let Some((intercept, coefficients)) = model.kind().raw_coefficients(schema) else { return Ok(()) };
    match intercept.iter().chain(coefficients.values()).all(|number| number.is_finite()) {
        true => Ok(()),
        false => Err(ImportError::corrupt("a coefficient is not finite")),
    }
}
