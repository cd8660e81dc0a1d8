//! The linear regression learner: squared loss ½ (y − f)² with L1 and L2 regularization (elastic net).
//!
//! A model with few coefficients is solved from the Gram matrix in one pass, and a larger one with L-BFGS. The number
//! of coefficients is called the *width*. The training code is in [`super::glm`].

use std::collections::BTreeMap;

use rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, SUMMARY, TOLERANCE};
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::GlmLoss;
use sheaf_learn_core::program::integer_sums::with_integer_sums_if_wide;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::glm::{GlmLearner, GlmSolver, is_too_wide, too_wide_error};
use crate::optimizer::StoppingCriteria;
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "linear_regression",
    summary: "least squares regression with optional L1 and L2 regularization (lasso, ridge, elastic net)",
    aliases: &["linear", "ols", "linear_reg", "least_squares"],
    external_estimators: &[
        ("ridge", "with `l2`: `alpha=a` corresponds to `l2: a/n`, where n is the number of training rows"),
        ("RidgeRegression", "with `l2`: `alpha=a` corresponds to `l2: a/n`, where n is the number of training rows"),
        ("lasso", "with `l1`, which is Lasso's `alpha`"),
        ("elastic_net", "with `l1` and `l2`"),
        ("ElasticNetCV", "with `l1` and `l2`"),
    ],
    params: PARAMS,
    external_param_hints: EXTERNAL_PARAM_HINTS,
    tasks: &[PredictionTask::Regression],
    task: |_| Some(PredictionTask::Regression),
    accepts_offset: true,
    exports_to_onnx: true,
    extra_outputs: &["explain"],
    build,
    check,
    ..RegistryEntry::LEARNER
};

/// The maximum number of coefficients for which `solver: auto` uses the Gram matrix.
const AUTO_GRAM_MAX_WIDTH: usize = 512;

#[rustfmt::skip]
// The rows of the parameter table that linear and logistic regression share.
pub(super) mod rows {
    use sheaf_model_spec::parameter::{COUNT, NON_NEGATIVE, ParameterSpec, define_parameter};
    use sheaf_model_spec::parameter::ParameterRange::Boolean;
    use sheaf_model_spec::parameter::ParameterDefault::{Depends, Fixed};

    pub const L1: ParameterSpec = define_parameter("l1", NON_NEGATIVE, Fixed("0"), "strength of the L1 penalty Σ abs(β), which drives coefficients to exactly 0").with_aliases(&["l1_regularization", "l1_reg"]);
    pub const L2: ParameterSpec = define_parameter("l2", NON_NEGATIVE, Depends("0; with hashed or text features, their mean squared norm per row divided by the number of rows"), "strength of the L2 penalty Σ β² / 2, which shrinks the coefficients").with_aliases(&["l2_regularization", "l2_reg"]);
    pub const FIT_INTERCEPT: ParameterSpec = define_parameter("fit_intercept", Boolean, Fixed("true"), "whether to fit an intercept; it is never penalized").with_aliases(&["intercept"]);
    pub const STANDARDIZATION: ParameterSpec = define_parameter("standardization", Boolean, Depends("true, except for hashed and text features"), "whether to standardize the features before applying the penalties; coefficients are always returned on the \
         original scale").with_aliases(&["standardize"]);
    pub const MAX_ITERATIONS: ParameterSpec = define_parameter("max_iterations", COUNT, Fixed("1000"), "maximum number of solver iterations").with_aliases(&["max_iter", "max_iters", "n_iter", "num_iterations"]);
    pub const SUMMARY: ParameterSpec = define_parameter("summary", Boolean, Depends("true without a penalty or class weights, for up to 256 numeric columns and 1,024 coefficients"), "whether to compute standard errors, p-values, the deviance and the AIC");
    pub const TOLERANCE: ParameterSpec = define_parameter("tolerance", NON_NEGATIVE, Depends("1e-9; 1e-3 with hashed or text features"), "convergence tolerance for the gradient norm, relative to its initial value");
}

const PARAMS: &[ParameterSpec] = &[
    L1,
    L2,
    FIT_INTERCEPT,
    STANDARDIZATION,
    define_parameter(
        "solver",
        ParameterRange::OneOf(&["auto", "gram", "lbfgs"]),
        ParameterDefault::Fixed("auto"),
        "optimization algorithm: `gram` solves the normal equations in one pass, `lbfgs` is iterative, and `auto` uses \
         `gram` for up to 512 coefficients",
    ),
    MAX_ITERATIONS,
    TOLERANCE,
    SUMMARY,
];

/// The hint for Spark's regularization parameters. Spark's linear regression first scales the target by its standard
/// deviation s (`LinearRegression.scala`).
const SPARK_PENALTY_HINT: &str = "`regParam=r` with `elasticNetParam=a` corresponds to `l1: r·a` and `l2: r·(1−a)`; for linear regression use `l2: \
     r·(1−a)/s`, where s is the target's standard deviation";

/// Hints for other libraries' parameters that have no direct equivalent. Both linear learners use them.
#[rustfmt::skip]
pub(super) const EXTERNAL_PARAM_HINTS: &[(&str, &str)] = &[
    ("C", "Sheaf averages the loss over the rows, so with n training rows `C=c` corresponds to `l2: 1/(c·n)` (or `l1: \
         1/(c·n)` for an L1 penalty)"),
    ("alpha", "`alpha=a` corresponds to `l2: a/n` for Ridge (with n training rows), `l1: a` for Lasso, and `l1: a·l1_ratio` \
         with `l2: a·(1−l1_ratio)` for ElasticNet"),
    ("lambda", "`lambda=r` with the mixing parameter `alpha=a` corresponds to `l1: r·a` and `l2: r·(1−a)`"),
    ("regParam", SPARK_PENALTY_HINT),
    ("elasticNetParam", SPARK_PENALTY_HINT),
    ("reg_lambda", "use `l2`, and divide the value by the number of training rows, because the loss is averaged"),
    ("reg_alpha", "use `l1`, and divide the value by the number of training rows, because the loss is averaged"),
    ("l1_ratio", "a strength of `r` with `l1_ratio=a` corresponds to `l1: r·a` and `l2: r·(1−a)`"),
    ("penalty", "set `l1` or `l2` to a number above 0; if both are 0, there is no regularization"),
    ("tol", "use `tolerance`, which bounds the gradient norm relative to its initial value"),
    ("normalize", "use `standardization`, which affects only the penalties"),
    ("epochs", "use `max_iterations`; each iteration reads all rows"),
    ("n_estimators", "linear models have no trees; tree learners call this parameter `trees`"),
    ("numTrees", "linear models have no trees; tree learners call this parameter `trees`"),
    ("num_boost_round", "linear models have no trees; tree learners call this parameter `trees`"),
    ("seed", "remove it: this algorithm uses no randomness"),
];

/// The value of the `solver` parameter.
#[derive(Clone, Copy)]
enum SolverChoice {
    Auto,
    Gram,
    Lbfgs,
}

/// Creates a linear regression learner from its parameters.
pub fn from_params(
    params: &BTreeMap<String, Value>,
    spec: &ProgramSpec,
    simd_level: SimdLevel,
) -> Result<GlmLearner, LearnError> {
    let params = ParameterReader::new(params, PARAMS)?;
    let choices = [("auto", SolverChoice::Auto), ("gram", SolverChoice::Gram), ("lbfgs", SolverChoice::Lbfgs)];
    let width = spec.schema.width();
    let solver = match params.choice("solver", &choices)? {
        SolverChoice::Gram if is_too_wide(width) => return Err(too_wide_error("gram", width)),
        SolverChoice::Auto if width > AUTO_GRAM_MAX_WIDTH => GlmSolver::Lbfgs,
        SolverChoice::Auto | SolverChoice::Gram => GlmSolver::Newton,
        SolverChoice::Lbfgs => GlmSolver::Lbfgs,
    };
    Ok(GlmLearner {
        with_summary: super::glm::summary::is_requested(&params, &spec.schema)?,
        switch_to_newton_after: None,
        loss: GlmLoss::Squared,
        l1: params.number("l1")?,
        l2: params.optional_number("l2")?,
        fit_intercept: params.flag("fit_intercept")?,
        standardization: params.optional_flag("standardization")?,
        class_weight: ClassWeight::None,
        solver,
        stopping_criteria: parse_stopping_criteria(&params, &spec.schema)?,
        simd_level,
        schema: spec.schema.clone(),
    })
}

/// Parses the stopping criteria of both linear learners.
pub(super) fn parse_stopping_criteria(
    params: &ParameterReader<'_>,
    schema: &EncodedSchema,
) -> Result<StoppingCriteria, LearnError> {
    // With many weak sparse features, the predictions stop changing long before the coefficients converge to full
    // precision.
    let default_tolerance = if schema.is_sparse() { 1e-3 } else { 1e-9 };
    let tolerance = params.optional_number("tolerance")?.unwrap_or(default_tolerance);
    Ok(StoppingCriteria { max_iterations: params.integer("max_iterations")?, tolerance })
}

fn build(spec: &ProgramSpec, simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let learner = from_params(&to_parameter_map(&spec.params)?, spec, simd_level)?;
    Ok(with_integer_sums_if_wide(learner, &spec.schema, simd_level))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    let spec = ProgramSpec { name: ENTRY.name.into(), params: Value::Null, schema: Default::default() };
    from_params(params, &spec, SimdLevel::detect()).map(|_| ())
}
