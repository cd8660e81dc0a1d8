//! The generalized linear model (GLM) learner: its parameters and registry entry. The training code is in
//! [`super::glm`].

use std::collections::BTreeMap;
use std::ops::Bound::Included;

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::GlmLoss;
use sheaf_learn_core::program::integer_sums::with_integer_sums_if_wide;
use sheaf_learn_core::program::{DistributedProgram, ProgramSpec};
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_model_spec::parameter::{POSITIVE, ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask::{Binary, Regression};
use sheaf_numeric::simd::SimdLevel;

use super::glm::family::{GlmFamily, GlmLikelihood, GlmLink};
use super::glm::family_learner::FamilyLearner;
use super::glm::{GlmLearner, GlmSolver, is_too_wide, summary, too_wide_error};
use super::linear_regression::parse_stopping_criteria;
use super::linear_regression::rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, SUMMARY, TOLERANCE};
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "generalized_linear_model",
    summary: "regression for counts, rates, amounts and proportions (GLM), with standard errors or an elastic net",
    aliases: &["glm", "GeneralizedLinearRegression", "GeneralizedLinearRegressor"],
    external_estimators: &[
        ("PoissonRegressor", "with `family: poisson`"),
        ("poisson_regression", "with `family: poisson`"),
        ("GammaRegressor", "with `family: gamma` and `link: log`"),
        ("TweedieRegressor", "with `family: tweedie` and `variance_power`"),
    ],
    params: PARAMS,
    external_param_hints: EXTERNAL_PARAM_HINTS,
    tasks: &[Regression, Binary],
    task: |params| from_params(params, &EncodedSchema::default(), SimdLevel::detect()).ok().map(|learner| learner.task),
    accepts_offset: true,
    exports_to_onnx: true,
    extra_outputs: &["explain"],
    build,
    check: |params| from_params(params, &EncodedSchema::default(), SimdLevel::detect()).map(drop),
    ..RegistryEntry::LEARNER
};

/// The maximum number of columns for which `solver: auto` uses Newton's method.
const AUTO_NEWTON_MAX_COLUMNS: usize = 256;

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    define_parameter("family", ParameterRange::OneOf(&["gaussian", "binomial", "poisson", "gamma", "tweedie", "negative_binomial"]), ParameterDefault::Fixed("gaussian"), "distribution of the target"),
    define_parameter("link", ParameterRange::OneOf(GlmLink::NAMES), ParameterDefault::Depends("identity for gaussian, logit for binomial, inverse for gamma, otherwise log"), "function of the mean that is linear in the features"),
    define_parameter("variance_power", ParameterRange::Number(Included(1.0), Included(10.0)), ParameterDefault::Fixed("1.5"), "for tweedie, the power of the mean that the variance is proportional to: 1 is Poisson, 2 is gamma and 3 is inverse Gaussian").with_aliases(&["power", "tweedie_variance_power", "var_power"]),
    define_parameter("theta", POSITIVE, ParameterDefault::Depends("estimated by maximum likelihood"), "for negative_binomial, the θ of the variance μ + μ²/θ, as in R; statsmodels, glum and H2O use its reciprocal"),
    define_parameter("task", ParameterRange::OneOf(&["regression", "binary"]), ParameterDefault::Depends("binary for binomial, otherwise regression"), "for binomial, `regression` takes a proportion as the target and the number of trials as the weight"),
    L1,
    L2,
    FIT_INTERCEPT,
    STANDARDIZATION,
    define_parameter("solver", ParameterRange::OneOf(&["auto", "newton", "lbfgs"]), ParameterDefault::Fixed("auto"), "optimization algorithm; `auto` uses `newton` (IRLS) for up to 256 columns with up to 2,048 coefficients"),
    MAX_ITERATIONS,
    TOLERANCE,
    SUMMARY,
];

/// Other libraries' parameters that have no equivalent, each with the hint to show.
#[rustfmt::skip]
const EXTERNAL_PARAM_HINTS: &[(&str, &str)] = &[
    ("alpha", "in scikit-learn and glum, `alpha=a` corresponds to `l1: a·l1_ratio` and `l2: a·(1−l1_ratio)` with `standardization: false`"),
    ("l1_ratio", "a strength of `r` with `l1_ratio=a` corresponds to `l1: r·a` and `l2: r·(1−a)`"),
    ("regParam", "use `l2`: for the gaussian family, divide the value by the target's standard deviation; for poisson, multiply it by the mean target and set `standardization: false`"),
    ("linkPower", "use `link`: 0 is log, 1 is identity, 0.5 is sqrt and −1 is inverse"),
    ("exposure", "compute its logarithm in `prepare`, and name that column in `columns.offset`"),
    ("offset", "name the column in `columns.offset`"),
    ("tol", "use `tolerance`, which bounds the gradient norm relative to its initial value"),
];

/// Parses the family and the link. Errors about a combination name `family`, because job files check each key alone first.
fn parse_likelihood(params: &ParameterReader<'_>) -> Result<GlmLikelihood, LearnError> {
    use GlmFamily::{Binomial, Gamma, Gaussian, NegativeBinomial, Poisson, Tweedie};
    let (tweedie, negative_binomial) =
        (Tweedie(params.number("variance_power")?), NegativeBinomial(params.optional_number("theta")?.unwrap_or(1.0)));
    let family = params.choice(
        "family",
        &[Gaussian, Binomial, Poisson, Gamma, tweedie, negative_binomial].map(|family| (family.name(), family)),
    )?;
    for (name, owner) in [("variance_power", tweedie), ("theta", negative_binomial)] {
        if params.get(name).is_some() && family != owner {
            let error = LearnError::param("family", format!("the {} family has no `{name}`", family.name()));
            return Err(error.hint(format!("remove it, or use `family: {}`", owner.name())));
        }
    }
    let link = match params.get("link") {
        None => family.links()[0],
        Some(value) => serde_json::from_value(value.clone())
            .map_err(|_| invalid_value_error("link", value, &ParameterRange::OneOf(GlmLink::NAMES).describe()))?,
    };
    if !family.links().contains(&link) {
        let names: Vec<&str> = family.links().iter().map(|link| link.name()).collect();
        let error =
            LearnError::param("family", format!("the {} family does not support the {} link", family.name(), link.name()));
        return Err(error.hint(format!("its links are {}", names.join(", "))));
    }
    let family = match family {
        Tweedie(1.0) => Poisson,
        Tweedie(2.0) => Gamma,
        other => other,
    };
    Ok(GlmLikelihood { family, link })
}

fn from_params(
    values: &BTreeMap<String, Value>,
    schema: &EncodedSchema,
    simd_level: SimdLevel,
) -> Result<FamilyLearner, LearnError> {
    let params = ParameterReader::new(values, PARAMS)?;
    let likelihood = parse_likelihood(&params)?;
    let default_task = if likelihood.family == GlmFamily::Binomial { Binary } else { Regression };
    let task = params
        .get("task")
        .map_or(Ok(default_task), |_| params.choice("task", &[Regression, Binary].map(|task| (task.name(), task))))?;
    if task == Binary && default_task != Binary {
        return Err(LearnError::param("family", "`task: binary` needs the binomial family").hint("use `family: binomial`"));
    }
    if task == Binary && likelihood.link == GlmLink::Log {
        return Err(LearnError::param("family", "the log link can predict probabilities above 1").hint("add `task: regression`"));
    }
    let is_narrow = schema.count_inputs() <= AUTO_NEWTON_MAX_COLUMNS && !is_too_wide(schema.width());
    let (newton, lbfgs) = (GlmSolver::Newton, GlmSolver::Lbfgs);
    let solver = params.choice(
        "solver",
        &[
            ("auto", if is_narrow { newton } else { lbfgs }),
            ("newton", newton),
            ("irls", newton),
            ("gram", newton),
            ("lbfgs", lbfgs),
        ],
    )?;
    if solver == newton && is_too_wide(schema.width()) {
        return Err(too_wide_error("newton", schema.width()));
    }
    let estimates_theta = matches!(likelihood.family, GlmFamily::NegativeBinomial(_)) && params.get("theta").is_none();
    if estimates_theta && solver == lbfgs {
        return Err(LearnError::param("theta", "it can be estimated only with `solver: newton`").hint("set `theta`"));
    }
    let is_quadratic = likelihood == GlmLikelihood { family: GlmFamily::Gaussian, link: GlmLink::Identity };
    let base = GlmLearner {
        loss: if is_quadratic { GlmLoss::Squared } else { GlmLoss::Logistic },
        l1: params.number("l1")?,
        l2: params.optional_number("l2")?,
        fit_intercept: params.flag("fit_intercept")?,
        standardization: params.optional_flag("standardization")?,
        class_weight: ClassWeight::None,
        solver,
        switch_to_newton_after: None,
        stopping_criteria: parse_stopping_criteria(&params, schema)?,
        with_summary: summary::is_requested(&params, schema)?,
        simd_level,
        schema: schema.clone(),
    };
    Ok(FamilyLearner { base, likelihood, task, estimates_theta })
}

fn build(spec: &ProgramSpec, simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    let learner = from_params(&to_parameter_map(&spec.params)?, &spec.schema, simd_level)?;
    Ok(with_integer_sums_if_wide(learner, &spec.schema, simd_level))
}
