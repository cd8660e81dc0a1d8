//! The isolation forest learner (Liu, Ting and Zhou, 2008), for unsupervised anomaly detection.

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_trees::isolation::forest::IsolationForest;
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::{POSITIVE_FRACTION, ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "isolation_forest",
    summary: "unsupervised anomaly detection; gives each row an anomaly score between 0 and 1",
    aliases: &["iforest"],
    external_estimators: &[],
    params: PARAMS,
    external_param_hints: EXTERNAL_PARAM_HINTS,
    tasks: &[PredictionTask::Anomaly],
    task: |_| Some(PredictionTask::Anomaly),
    accepts_categories: true,
    accepts_missing: true,
    exports_to_onnx: true,
    build,
    check,
    budget: Some("trees"),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("trees", ParameterRange::Integer(1, 10_000), ParameterDefault::Fixed("100"), "number of trees in the forest").with_aliases(&["n_estimators", "ntrees", "num_estimators"]),
    define_parameter("max_samples", ParameterRange::Integer(2, 65_536), ParameterDefault::Fixed("256"), "number of rows sampled without replacement for each tree").with_aliases(&["sample_size"]),
    define_parameter("max_features", POSITIVE_FRACTION, ParameterDefault::Fixed("1"), "fraction of the features sampled for each tree"),
    define_parameter("contamination", CONTAMINATION, ParameterDefault::Fixed("none"), "expected fraction of anomalies in the training rows; if set, predictions include an `anomaly` column"),
    define_parameter("seed", ParameterRange::Integer(0, u64::MAX), ParameterDefault::Depends("the job's `seed`"), "seed for sampling rows and features and for choosing splits").with_aliases(&["random_state", "random_seed"]),
];

const CONTAMINATION: ParameterRange = ParameterRange::Other(
    "none or a number above 0 and at most 0.5",
    r#"{"oneOf": [{"const": "none"}, {"type": "number", "exclusiveMinimum": 0, "maximum": 0.5}]}"#,
);

/// Other libraries' parameters that have no equivalent, each with the hint to show.
const EXTERNAL_PARAM_HINTS: &[(&str, &str)] = &[
    ("bootstrap", "remove it: rows are always sampled without replacement"),
    ("max_depth", "remove it: the depth is derived from `max_samples`"),
];

fn from_params(values: &BTreeMap<String, Value>, schema: &EncodedSchema) -> Result<IsolationForest, LearnError> {
    let params = ParameterReader::new(values, PARAMS)?;
    schema.check_all_sparse_or_all_dense("isolation forests")?;
    let forest = IsolationForest {
        seed: seed(&params)?,
        trees: params.integer("trees")?,
        max_samples: params.integer("max_samples")?,
        max_features: params.number("max_features")?,
        contamination: parse_contamination(&params)?,
        schema: schema.clone(),
    };
    forest.check()?;
    Ok(forest)
}

fn parse_contamination(params: &ParameterReader<'_>) -> Result<Option<f64>, LearnError> {
    let value = match params.get("contamination") {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::String(text)) if text == "none" => return Ok(None),
        Some(value) => value,
    };
    let fraction = value.as_f64().filter(|fraction| *fraction > 0.0 && *fraction <= 0.5);
    fraction.map(Some).ok_or_else(|| invalid_value_error("contamination", value, &CONTAMINATION.describe()))
}

fn build(spec: &ProgramSpec, _simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(from_params(&to_parameter_map(&spec.params)?, &spec.schema)?)))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &EncodedSchema::default()).map(|_| ())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn parameters_are_checked() {
        let assert_rejected = |params: Value, expected_fragment: &str| {
            let message = check(&to_parameter_map(&params).unwrap()).unwrap_err().to_string();
            assert!(message.contains(expected_fragment), "{params}: {message}");
        };
        check(&to_parameter_map(&json!({"trees": 50, "max_samples": 128, "contamination": 0.02, "max_features": 0.5})).unwrap())
            .unwrap();
        check(&to_parameter_map(&json!({"contamination": "none"})).unwrap()).unwrap();
        assert_rejected(json!({"max_samples": 1}), "max_samples: 1 is not an integer from 2 to 65536");
        assert_rejected(json!({"contamination": 0.7}), "none or a number above 0 and at most 0.5");
        assert_rejected(json!({"contamination": "auto"}), "none or a number");
        assert_rejected(json!({"max_features": 0}), "a number above 0 and at most 1");
        assert_rejected(json!({"n_estimators": 9}), "use `trees` instead");
        assert_rejected(json!({"trees": 10_001}), "10001 is not an integer from 1 to 10000");
        assert_rejected(json!({"tress": 9}), "did you mean `trees`?");
    }
}
