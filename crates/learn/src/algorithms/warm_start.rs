//! Warm start: continues gradient boosting from an earlier model.
//!
//! In a job file, the `warm_start` parameter is a model reference. It is replaced by the model itself before the
//! program is built. The first new tree corrects that model's scores, and the new trees are appended to its trees.

use serde::Deserialize;
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_trees::loss::objective::TreeObjective;
use sheaf_learn_trees::model::TreeModel;
use sheaf_model_spec::parameter_reader::ParameterReader;

use crate::model::Model;

/// The name of the parameter.
pub const NAME: &str = "warm_start";

pub(super) fn warm_start_error(message: impl Into<String>) -> LearnError {
    LearnError::param(NAME, message)
}

/// Returns the model to continue from, if any. While parameters are validated without a schema, the value is still a
/// model reference, and the result is `None`.
pub(super) fn parse_initial_model(
    params: &ParameterReader<'_>,
    objective: TreeObjective,
    schema: &EncodedSchema,
) -> Result<Option<TreeModel>, LearnError> {
    let value = match params.get(NAME) {
        None | Some(Value::Null) => return Ok(None),
        Some(value) => value,
    };
    // A string is an unresolved model reference, which is valid only while there is no schema.
    match value.as_str() {
        Some(name) if schema.features.is_empty() && !name.is_empty() => return Ok(None),
        Some(name) if !name.is_empty() => {
            return Err(warm_start_error(format!("model `{name}` was not loaded before training started")));
        }
        _ if schema.features.is_empty() => {
            return Err(warm_start_error(format!("{value} is not a model reference: expected NAME@VERSION")));
        }
        _ => {}
    }
    let model = Model::deserialize(value).map_err(|e| warm_start_error(format!("the earlier model is corrupt: {e}")))?;
    let Model::Trees(model) = model else { return Err(warm_start_error("the earlier model is not a tree model")) };
    model.check(schema)?;
    if (model.task, model.link) != (objective.task(), objective.link()) {
        return Err(warm_start_error("the earlier model was trained with a different objective"));
    }
    Ok(Some(model))
}
