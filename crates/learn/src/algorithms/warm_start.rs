//! Warm start: continues gradient boosting from an earlier model.
//!
//! In a job file, the `warm_start` parameter is a model reference. It is replaced by the model itself before the
//! program is built. The first new tree corrects that model's scores, and the new trees are appended to its trees.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_spec::parameter_reader::ParameterReader;
use sheaf_trees::model::TreeModel;
use sheaf_trees::objective::TreeObjective;

use super::gradient_boosting::{PARAMS, parse_objective};
use crate::model::Model;

/// The name of the parameter.
pub const NAME: &str = "warm_start";

fn warm_start_error(message: impl Into<String>) -> LearnError {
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
    let model: Model =
        serde_json::from_value(value.clone()).map_err(|e| warm_start_error(format!("the earlier model is corrupt: {e}")))?;
    let Model::Trees(model) = model else { return Err(warm_start_error("the earlier model is not a tree model")) };
    model.check(schema)?;
    if (model.task, model.link) != (objective.task(), objective.link()) {
        return Err(warm_start_error("the earlier model was trained with a different objective"));
    }
    Ok(Some(model))
}

/// Checks that boosting with `params` can continue from a model that was trained with `previous_params`.
///
/// # Errors
/// Returns an error if the objective or one of its parameters differs.
pub fn check_same_objective(
    params: &BTreeMap<String, Value>,
    previous_params: &BTreeMap<String, Value>,
) -> Result<(), LearnError> {
    // The number of classes is not compared here. It comes from the data, and the model's schema records it.
    let objective_of = |values| parse_objective(&ParameterReader::new(values, PARAMS)?, 0);
    if objective_of(params)? == objective_of(previous_params)? {
        return Ok(());
    }
    Err(warm_start_error("the model was trained with a different objective: the objective and its parameters must stay the same"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use sheaf_model_spec::parameter_reader::to_parameter_map;

    use super::*;

    fn check(params: Value, previous_params: Value, expected: &str) {
        let result = check_same_objective(&to_parameter_map(&params).unwrap(), &to_parameter_map(&previous_params).unwrap());
        let outcome = result.map_or_else(|e| e.to_string(), |()| "fine".into());
        assert!(outcome.contains(expected), "{params} {previous_params}: {outcome}");
    }

    #[test]
    fn warm_start_requires_only_the_same_objective() {
        check(json!({"task": "binary", "trees": 5}), json!({"objective": "binary", "max_leaves": 3}), "fine");
        check(json!({"objective": "absolute"}), json!({"objective": "huber"}), "different objective");
        check(json!({"objective": "quantile", "probability": 0.9}), json!({"objective": "quantile"}), "different objective");
        check(json!({"objective": "poisson"}), json!({"objective": "poisson", "warm_start": "m@1"}), "fine");
    }
}
