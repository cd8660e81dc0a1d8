//! Finds the input columns of an imported model whose library changed their names.
//!
//! LightGBM stores the column `mean radius` as `mean_radius`, and nothing in the model tells the two apart.

use std::collections::{HashMap, HashSet};

use arrow::datatypes::Schema;

use crate::features::FeatureOp;
use crate::fitted::fitted_pipeline::FeaturePipeline;

/// The id of the one feature step of an imported model.
pub const IMPORT_STEP: &str = "import";

/// Makes an imported pipeline read the columns of `schema` that have spaces where its inputs have underscores. An input
/// is left unchanged if it exists in `schema` or if several columns match it.
pub fn match_imported_names(pipeline: &mut FeaturePipeline, schema: &Schema) {
    let [step] = pipeline.steps.as_mut_slice() else { return };
    // Only imported models have names that were changed.
    if step.id != IMPORT_STEP || step.key_path != IMPORT_STEP {
        return;
    }
    let mut by_stored_name: HashMap<String, Vec<&String>> = HashMap::new();
    for field in schema.fields() {
        by_stored_name.entry(field.name().replace(' ', "_")).or_default().push(field.name());
    }
    let inputs: HashSet<String> = pipeline.inputs.iter().map(|(name, _)| name.clone()).collect();
    let mut renames = Vec::new();
    // Read the column under its real name, and rename it to the name that the model expects.
    for (input, _) in &mut pipeline.inputs {
        if let Some([column]) = by_stored_name.get(input.as_str()).map(Vec::as_slice)
            && !inputs.contains(*column)
        {
            renames.push(((*column).clone(), std::mem::replace(input, (*column).clone())));
        }
    }
    if !renames.is_empty() {
        step.ops.insert(0, FeatureOp::Rename(renames));
    }
}
