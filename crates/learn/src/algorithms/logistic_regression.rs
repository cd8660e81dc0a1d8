//! The logistic regression learner, with L1 and L2 regularization.
//!
//! Binary classification minimizes ln(1 + e^f) − y f, for the score f and the label y, with L-BFGS, or with Newton's
//! method if the *width* (the number of coefficients) is small. Multiclass classification uses [`SoftmaxLearner`].

use std::collections::BTreeMap;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::GlmLoss;
use sheaf_learn_core::program::integer_sums::with_integer_sums_if_wide;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::glm::{GlmLearner, GlmSolver, is_too_wide, too_wide_error};
use super::linear_regression::rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, SUMMARY, TOLERANCE};
use super::linear_regression::{EXTERNAL_PARAM_HINTS, parse_stopping_criteria};
use super::softmax::SoftmaxLearner;
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "logistic_regression",
    summary: "linear model for binary or multiclass classification, with optional L1 and L2 regularization",
    aliases: &["logreg", "logistic", "logistic_reg", "logit"],
    external_estimators: &[("LogisticRegressionCV", "and `tune: {folds: 5, space: {train.l2: {log: [1e-6, 1], steps: 10}}}`")],
    params: PARAMS,
    external_param_hints: EXTERNAL_PARAM_HINTS,
    tasks: &[PredictionTask::Binary, PredictionTask::Multiclass],
    task: |params| task(&ParameterReader::new(params, PARAMS).ok()?).ok(),
    accepts_offset: true,
    exports_to_onnx: true,
    extra_outputs: &["explain"],
    build,
    check,
    ..RegistryEntry::LEARNER
};

/// The maximum number of coefficients for which `solver: auto` starts with Newton's method. A Hessian costs as much as
/// width / 4 gradients, and saves about as many.
const AUTO_NEWTON_MAX_WIDTH: usize = 64;
/// The maximum number of coefficients for which `solver: auto` starts with Newton's method if there is an L1 penalty,
/// for which first-order methods are slow. Without one, Newton's method takes over up to this width after
/// `LBFGS_ITERATIONS_BEFORE_NEWTON`.
const NEWTON_FALLBACK_MAX_WIDTH: usize = 512;
/// This many L-BFGS iterations suffice unless the features are collinear or the optimal coefficients are very large.
const LBFGS_ITERATIONS_BEFORE_NEWTON: u32 = 100;

/// The `class_weight` parameter, which all classifiers share.
pub(super) const CLASS_WEIGHT: ParameterSpec = define_parameter(
    "class_weight",
    ParameterRange::Other(
        "none, balanced or a map from class to a number above 0",
        r#"{"oneOf": [{"enum": ["none", "balanced"]}, {"type": "object", "additionalProperties": {"type": "number", "exclusiveMinimum": 0}}]}"#,
    ),
    ParameterDefault::Fixed("none"),
    "weight multiplier for the rows of each class; `balanced` gives all classes the same total weight",
)
.with_aliases(&["class_weights"]);

const PARAMS: &[ParameterSpec] = &[
    L1,
    L2,
    FIT_INTERCEPT,
    STANDARDIZATION,
    CLASS_WEIGHT,
    define_parameter(
        "task",
        ParameterRange::OneOf(&["binary", "multiclass"]),
        ParameterDefault::Fixed("binary"),
        "binary classification, or multiclass (multinomial) classification with any number of classes",
    ),
    define_parameter(
        "solver",
        ParameterRange::OneOf(&["auto", "newton", "lbfgs"]),
        ParameterDefault::Fixed("auto"),
        "optimization algorithm: `newton` takes few expensive iterations, `lbfgs` many cheap ones; `auto` uses `newton` \
         for up to 64 coefficients (512 with `l1`), and for up to 512 if `lbfgs` has not converged after 100 iterations",
    ),
    MAX_ITERATIONS,
    TOLERANCE,
    SUMMARY,
];

/// The value of the `solver` parameter.
#[derive(Clone, Copy)]
enum SolverChoice {
    Auto,
    Newton,
    Lbfgs,
}

/// Creates a binary logistic regression learner from its parameters.
pub fn from_params(
    params: &BTreeMap<String, Value>,
    spec: &ProgramSpec,
    simd_level: SimdLevel,
) -> Result<GlmLearner, LearnError> {
    let params = ParameterReader::new(params, PARAMS)?;
    let choices = [("auto", SolverChoice::Auto), ("newton", SolverChoice::Newton), ("lbfgs", SolverChoice::Lbfgs)];
    let width = spec.schema.width();
    let l1 = params.number("l1")?;
    let choice = params.choice("solver", &choices)?;
    let may_switch_to_newton = matches!(choice, SolverChoice::Auto) && width <= NEWTON_FALLBACK_MAX_WIDTH;
    let solver = match choice {
        SolverChoice::Newton if is_too_wide(width) => return Err(too_wide_error("newton", width)),
        SolverChoice::Newton => GlmSolver::Newton,
        SolverChoice::Auto if width <= if l1 > 0.0 { NEWTON_FALLBACK_MAX_WIDTH } else { AUTO_NEWTON_MAX_WIDTH } => {
            GlmSolver::Newton
        }
        SolverChoice::Auto | SolverChoice::Lbfgs => GlmSolver::Lbfgs,
    };
    Ok(GlmLearner {
        with_summary: super::glm::summary::is_requested(&params, &spec.schema)?,
        switch_to_newton_after: may_switch_to_newton.then_some(LBFGS_ITERATIONS_BEFORE_NEWTON),
        loss: GlmLoss::Logistic,
        l1,
        l2: params.optional_number("l2")?,
        fit_intercept: params.flag("fit_intercept")?,
        standardization: params.optional_flag("standardization")?,
        class_weight: parse_class_weight(&params, &spec.schema.classes)?,
        solver,
        stopping_criteria: parse_stopping_criteria(&params, &spec.schema)?,
        simd_level,
        schema: spec.schema.clone(),
    })
}

fn task(params: &ParameterReader<'_>) -> Result<PredictionTask, LearnError> {
    params.choice("task", &[("binary", PredictionTask::Binary), ("multiclass", PredictionTask::Multiclass)])
}

/// Creates a multinomial logistic regression learner from its parameters.
fn multiclass_from_params(
    params: &BTreeMap<String, Value>,
    schema: &EncodedSchema,
    simd_level: SimdLevel,
) -> Result<SoftmaxLearner, LearnError> {
    let params = ParameterReader::new(params, PARAMS)?;
    if params.get("solver").and_then(Value::as_str) == Some("newton") {
        return Err(LearnError::param("solver", "`newton` supports only binary classification").hint("remove this parameter"));
    }
    if params.optional_flag("summary")? == Some(true) {
        return Err(LearnError::param("summary", "a summary needs binary classification").hint("remove this parameter"));
    }
    let class_weight = parse_class_weight(&params, &schema.classes)?;
    Ok(SoftmaxLearner {
        l1: params.number("l1")?,
        l2: params.optional_number("l2")?,
        fit_intercept: params.flag("fit_intercept")?,
        standardization: params.optional_flag("standardization")?,
        class_weight,
        stopping_criteria: parse_stopping_criteria(&params, schema)?,
        simd_level,
        schema: schema.clone(),
    })
}

/// Parses `class_weight`. Classes are identified by name, or by `0` and `1` if there are two. A class that is not
/// listed has a weight of 1.
pub(super) fn parse_class_weight(params: &ParameterReader<'_>, classes: &[String]) -> Result<ClassWeight, LearnError> {
    let expected = CLASS_WEIGHT.range.describe();
    let map = match params.get("class_weight") {
        None | Some(Value::Null) => return Ok(ClassWeight::None),
        Some(Value::String(text)) if text == "none" => return Ok(ClassWeight::None),
        Some(Value::String(text)) if text == "balanced" => return Ok(ClassWeight::Balanced),
        Some(Value::Object(map)) => map,
        Some(other) => return Err(invalid_value_error("class_weight", other, &expected)),
    };
    let mut factors = vec![1.0; classes.len().max(2)];
    for (class, value) in map {
        let weight = value.as_f64().filter(|x| x.is_finite() && *x > 0.0);
        let weight = weight.ok_or_else(|| invalid_value_error("class_weight", value, "a number above 0"))?;
        let binary_index = || ["0", "1"].iter().position(|c| c == class).filter(|_| classes.len() <= 2);
        let class_index = classes.iter().position(|c| c == class).or_else(binary_index);
        match class_index {
            Some(i) => factors[i] = weight,
            // Without a schema the classes are not known yet. The names are checked again once they are.
            _ if classes.is_empty() => {}
            _ => {
                let hint = format!("the classes are `{}`", classes.join("` and `"));
                return Err(LearnError::param("class_weight", format!("unknown class `{class}`")).hint(hint));
            }
        }
    }
    Ok(ClassWeight::Explicit(factors))
}

fn build(spec: &ProgramSpec, simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let params = to_parameter_map(&spec.params)?;
    Ok(match task(&ParameterReader::new(&params, PARAMS)?)? {
        PredictionTask::Multiclass => {
            with_integer_sums_if_wide(multiclass_from_params(&params, &spec.schema, simd_level)?, &spec.schema, simd_level)
        }
        _ => with_integer_sums_if_wide(from_params(&params, spec, simd_level)?, &spec.schema, simd_level),
    })
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    if task(&ParameterReader::new(params, PARAMS)?)? == PredictionTask::Multiclass {
        return multiclass_from_params(params, &EncodedSchema::default(), SimdLevel::detect()).map(|_| ());
    }
    let spec = ProgramSpec { name: ENTRY.name.into(), params: Value::Null, schema: Default::default() };
    from_params(params, &spec, SimdLevel::detect()).map(|_| ())
}
