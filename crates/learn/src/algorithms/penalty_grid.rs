//! Penalty grids: linear models that differ only in `l1` and `l2`, trained in shared passes over the data.
//!
//! The program is registered as `penalties`. It follows a [`regularization_path`] if the models can be warm-started.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_errors::LearnError;
use sheaf_learn_core::program::shared_scan::{ScanMember, SharedScan};
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::glm::{GlmLearner, GlmSolver, regularization_path};
use super::{linear_regression, logistic_regression};
use crate::registry_entry::RegistryEntry;

/// The program's name in the registry.
pub const NAME: &str = "penalties";

/// The parameters in which the models of one path may differ.
const PENALTIES: [&str; 2] = ["l1", "l2"];

/// The maximum number of coefficients for which every model keeps a Hessian.
const MAX_HESSIAN_WIDTH: usize = 512;

/// The maximum total number of coefficients of the models that share a pass.
const MAX_COEFFICIENTS_PER_PASS: usize = 1 << 20;

/// The stopping criteria that allow a path. The loosest are the defaults of scikit-learn. A tolerance below Sheaf's
/// default asks for more precision than a path has.
const MIN_PATH_ITERATIONS: u32 = 100;
const PATH_TOLERANCES: RangeInclusive<f64> = 1e-9..=1e-4;

type Parameters = BTreeMap<String, Value>;

/// Returns the entry of the learner `algorithm`, or `None` if it is not linear.
fn find_linear_learner(algorithm: &str) -> Option<RegistryEntry> {
    [linear_regression::ENTRY, logistic_regression::ENTRY].into_iter().find(|entry| entry.name == algorithm)
}

/// Returns the parameters that models must share to be trained in the same passes, or `None` if the learner does not
/// support this.
pub fn shared_parameters(algorithm: &str, params: &Parameters) -> Option<Parameters> {
    let other_params = params.iter().filter(|(name, _)| !PENALTIES.contains(&name.as_str()));
    find_linear_learner(algorithm).map(|_| other_params.map(|(name, value)| (name.clone(), value.clone())).collect())
}

/// Returns the maximum number of models that can share a pass. It is limited because each model has its own sums.
pub fn max_models_per_pass(schema: &EncodedSchema) -> usize {
    (MAX_COEFFICIENTS_PER_PASS / ((schema.width() + 1) * schema.classes.len().max(1))).max(1)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PathParams {
    algorithm: String,
    /// The parameters of each model. The field name is a key of the program's JSON parameters.
    each: Vec<Parameters>,
}

/// Builds the `penalties` program. Its parameters are `algorithm` and `each`, the parameters of every model, which must
/// have the same [`shared_parameters`]. The result is a list of the learner's results. Models that do not use Newton's
/// method share only the scans.
///
/// # Errors
/// Returns an error if the parameters are invalid or differ in more than the penalties.
pub fn build(spec: &ProgramSpec, simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let PathParams { algorithm, each: model_params } = sheaf_learn_statistics::parse_params(spec)?;
    let common_params = model_params.first().and_then(|params| shared_parameters(&algorithm, params));
    let differ_only_in_penalties =
        common_params.is_some() && model_params.iter().all(|params| shared_parameters(&algorithm, params) == common_params);
    let Some(entry) = find_linear_learner(&algorithm).filter(|_| differ_only_in_penalties) else {
        return Err(LearnError::param(NAME, "the models must be linear and differ only in their penalties"));
    };
    let create_learner = |params: &Parameters| match (entry.task)(params) {
        Some(PredictionTask::Regression) => linear_regression::from_params(params, spec, simd_level).ok(),
        Some(PredictionTask::Binary) => logistic_regression::from_params(params, spec, simd_level).ok(),
        _ => None,
    };
    let is_narrow = spec.schema.width() <= MAX_HESSIAN_WIDTH && !spec.schema.is_sparse();
    // The result of a fit that stops early depends on its starting point, so it cannot be warm-started.
    let runs_to_convergence = |glm: &GlmLearner| {
        glm.stopping_criteria.max_iterations >= MIN_PATH_ITERATIONS && PATH_TOLERANCES.contains(&glm.stopping_criteria.tolerance)
    };
    let newton_learner =
        |params| create_learner(params).filter(|glm| is_narrow && runs_to_convergence(glm) && glm.solver == GlmSolver::Newton);
    let Some(models) = model_params.iter().map(newton_learner).collect::<Option<Vec<GlmLearner>>>() else {
        // The models cannot be warm-started, so train them independently in shared scans.
        let mut members = Vec::new();
        for params in &model_params {
            let member_spec = ProgramSpec { name: algorithm.clone(), params: json!(params), schema: spec.schema.clone() };
            members.push(ScanMember::new((entry.build)(&member_spec, simd_level)?, 0..spec.schema.features.len()));
        }
        return Ok(Box::new(SharedScan(members)));
    };
    Ok(regularization_path::create_program(models))
}
