//! The one-vs-rest learner: its parameters and registry entry. The algorithm is in [`super::binary_reduction`].

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_trees::params::seed;
use sheaf_model_spec::parameter::ParameterDefault::Depends;
use sheaf_model_spec::parameter::{ParameterRange, ParameterSpec, SEED, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::binary_reduction::train_one_vs_rest;
use super::{factorization_machine, linear_svm, logistic_regression};
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "one_vs_rest",
    summary: "multiclass classification with one binary classifier per class",
    aliases: &["OneVsRestClassifier", "ovr", "one_vs_all"],
    params: PARAMS,
    tasks: &[PredictionTask::Multiclass],
    task: |_| Some(PredictionTask::Multiclass),
    exports_to_onnx: true,
    build,
    check: |params| check_by_building(build, params),
    ..RegistryEntry::LEARNER
};

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("classifier", ParameterRange::Other("a map with `algorithm` and its parameters", r#"{"type": "object"}"#), Depends("logistic regression"), "the binary classifier: `logistic_regression`, `linear_svm` or `factorization_machine`").with_aliases(&["estimator"]),
    SEED,
];

fn build(spec: &ProgramSpec, simd: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let values = to_parameter_map(&spec.params)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    let seed = seed(&params)?;
    let create = || {
        let mut inner = to_parameter_map(params.get("classifier").unwrap_or(&Value::Null))?;
        let algorithm = inner.remove("algorithm").unwrap_or(logistic_regression::ENTRY.name.into());
        let entries = [&logistic_regression::ENTRY, &linear_svm::ENTRY, &factorization_machine::ENTRY];
        let known = entries.into_iter().find(|entry| algorithm == entry.name).map_or(&[][..], |entry| entry.params);
        for (name, value) in std::mem::take(&mut inner) {
            let name = known.iter().find(|param| param.matches_name(&name)).map_or(name, |param| param.name.to_owned());
            if inner.insert(name.clone(), value).is_some() {
                return Err(LearnError::param(&name, "the parameter is set twice").hint("remove one of its names"));
            }
        }
        match algorithm {
            name if name == logistic_regression::ENTRY.name => {
                train_one_vs_rest(logistic_regression::from_params, inner, spec, simd)
            }
            name if name == linear_svm::ENTRY.name => train_one_vs_rest(linear_svm::create_binary, inner, spec, simd),
            name if name == factorization_machine::ENTRY.name => {
                inner.entry("seed".into()).or_insert(seed.into());
                train_one_vs_rest(factorization_machine::create, inner, spec, simd)
            }
            name => Err(invalid_value_error("algorithm", &name, "logistic_regression, linear_svm or factorization_machine")
                .hint("the other classifiers support `task: multiclass` themselves")),
        }
    };
    create().map_err(|error| match error {
        LearnError::Param { name, message, hint } => {
            LearnError::Param { name: "classifier".into(), message: format!("`{name}`: {message}"), hint }
        }
        other => other,
    })
}
