//! Linear regression: the squared loss ½ (y − f)² with l1 and l2 penalties. Few features are solved
//! from the Gram matrix in one pass, many by L-BFGS.

use std::collections::BTreeMap;

use serde_json::Value;

use super::glm::{Glm, Solver};
use super::scaling::ClassWeight;
use crate::algorithm::LearnError;
use crate::kernels::{Level, Loss};
use crate::model::Task;
use crate::optimizer::Stop;
use crate::parameter::{Param, Range, Unsaid, row};
use crate::params::{Params, map_of};
use crate::program::{Erased, Program, ProgramSpec};
use crate::registry::{Entry, Kind};
use crate::shard::Schema;
use rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, TOLERANCE};

/// The line in the registry.
pub const ENTRY: Entry = Entry {
    name: "linear_regression",
    summary: "least squares with l1 and l2 penalties",
    kind: Kind::Learner,
    same: &["linear", "ols", "linear_reg", "least_squares"],
    answers: &[
        ("ridge", "with `l2`: an `alpha` of a is `l2: a/n` with n training rows"),
        ("RidgeRegression", "with `l2`: an `alpha` of a is `l2: a/n` with n training rows"),
        ("lasso", "with `l1`, which is Lasso's `alpha`"),
        ("elastic_net", "with `l1` and `l2`"),
        ("ElasticNetCV", "with `l1` and `l2`"),
    ],
    params: PARAMS,
    foreign: FOREIGN,
    tasks: &[Task::Regression],
    task: |_| Some(Task::Regression),
    takes_text: false,
    takes_missing: false,
    wants_shuffled: false,
    details: &["explain"],
    build,
    check,
};

/// Slots up to which `auto` takes the Gram matrix.
const AUTO_GRAM: usize = 512;
/// Slots up to which a Gram matrix is sent around.
const MAX_GRAM: usize = 2048;

#[rustfmt::skip]
pub(super) mod rows {
    use crate::parameter::{COUNT, FROM_0, Param, Range::Flag, Unsaid::{Depends, Is}, row};

    pub const L1: Param = row("l1", FROM_0, Is("0"), "weight of Σ |β|; sets coefficients to 0").same(&["l1_regularization", "l1_reg"]);
    pub const L2: Param = row("l2", FROM_0, Depends("0; with hashed columns or words the mean of their Σ x² a row, by the number of rows"), "weight of Σ β² / 2; shrinks coefficients").same(&["l2_regularization", "l2_reg"]);
    pub const FIT_INTERCEPT: Param = row("fit_intercept", Flag, Is("true"), "fit an intercept; never penalised").same(&["intercept"]);
    pub const STANDARDIZATION: Param = row("standardization", Flag, Depends("true, but hashed columns and words as they are"), "the penalties see standardised features; coefficients come back on the original scale").same(&["standardize"]);
    pub const MAX_ITERATIONS: Param = row("max_iterations", COUNT, Is("1000"), "steps of the optimizer at most").same(&["max_iter", "max_iters", "n_iter", "num_iterations"]);
    pub const TOLERANCE: Param = row("tolerance", FROM_0, Depends("1e-9; with hashed columns or words 1e-3"), "norm of the gradient, relative to its start, that counts as converged");
}

const PARAMS: &[Param] = &[
    L1,
    L2,
    FIT_INTERCEPT,
    STANDARDIZATION,
    row(
        "solver",
        Range::Word(&["auto", "gram", "lbfgs"]),
        Unsaid::Is("auto"),
        "gram: the normal equations, one pass; lbfgs: steps; auto: gram up to 512 coefficients",
    ),
    MAX_ITERATIONS,
    TOLERANCE,
];

/// Spark's penalties. Its linear regression scales the target by its standard deviation s first (`LinearRegression.scala`).
const SPARK: &str = "`regParam=r` with `elasticNetParam=a` is `l1: r·a` and `l2: r·(1−a)`, but in a linear regression `l2: r·(1−a)/s`, \
    with s the target's standard deviation";

/// Names of other tools that mean something else, with what to write here: of both linear learners.
#[rustfmt::skip]
pub(super) const FOREIGN: &[(&str, &str)] = &[
    ("C", "the loss is a mean over rows here: `C=c` is `l2: 1/(c·n)` with n training rows (for an l1 penalty `l1: 1/(c·n)`)"),
    ("alpha", "a Ridge's `alpha=a` is `l2: a/n` with n training rows; a Lasso's is `l1: a`; an ElasticNet's is `l1: a·l1_ratio`, `l2: a·(1−l1_ratio)`"),
    ("lambda", "`lambda=r` with mixing `alpha=a` is `l1: r·a` and `l2: r·(1−a)`"),
    ("regParam", SPARK),
    ("elasticNetParam", SPARK),
    ("reg_lambda", "the name here is `l2`, per mean loss: divide by the number of training rows"),
    ("reg_alpha", "the name here is `l1`, per mean loss: divide by the number of training rows"),
    ("l1_ratio", "strength `r` with `l1_ratio=a` is `l1: r·a` and `l2: r·(1−a)`"),
    ("penalty", "set `l1` or `l2` to a number above 0; both 0 is no penalty"),
    ("tol", "write `tolerance`: here it is the gradient's norm relative to its start"),
    ("normalize", "write `standardization`: it only concerns the penalties"),
    ("epochs", "write `max_iterations`: every step reads all rows"),
    ("n_estimators", "the number of trees is `trees`, of algorithms that grow some"),
    ("numTrees", "the number of trees is `trees`, of algorithms that grow some"),
    ("num_boost_round", "the number of trees is `trees`, of algorithms that grow some"),
    ("seed", "leave it out: this algorithm draws nothing at random"),
];

#[derive(Clone, Copy)]
enum Choice {
    Auto,
    Gram,
    Lbfgs,
}

/// Least squares with these parameters.
pub fn from_params(params: &BTreeMap<String, Value>, spec: &ProgramSpec, level: Level) -> Result<Glm, LearnError> {
    let params = Params::new(params, PARAMS)?;
    let choices = [("auto", Choice::Auto), ("gram", Choice::Gram), ("lbfgs", Choice::Lbfgs)];
    let width = spec.schema.width();
    let solver = match params.choice("solver", &choices)? {
        Choice::Gram if width > MAX_GRAM => return Err(too_wide("gram", width)),
        Choice::Auto if width > AUTO_GRAM => Solver::Lbfgs,
        Choice::Auto | Choice::Gram => Solver::Newton,
        Choice::Lbfgs => Solver::Lbfgs,
    };
    Ok(Glm {
        patience: None,
        loss: Loss::Squared,
        l1: params.number("l1")?,
        l2: params.number_if("l2")?,
        fit_intercept: params.flag("fit_intercept")?,
        standardization: params.flag_if("standardization")?,
        class_weight: ClassWeight::None,
        solver,
        stop: stop(&params, &spec.schema)?,
        level,
        schema: spec.schema.clone(),
    })
}

/// When to stop, as both linear learners say it.
pub(super) fn stop(params: &Params<'_>, schema: &Schema) -> Result<Stop, LearnError> {
    // Where coefficients are many and say little each, predictions no longer change long before the last digits stand.
    let usual = if schema.is_sparse() { 1e-3 } else { 1e-9 };
    let tolerance = params.number_if("tolerance")?.unwrap_or(usual);
    Ok(Stop { max_iterations: params.whole("max_iterations")?, tolerance })
}

/// The error of a solver that needs a matrix of all slots.
pub(super) fn too_wide(solver: &str, width: usize) -> LearnError {
    let message = format!("`{solver}` takes at most {MAX_GRAM} coefficients, the features have {width}");
    LearnError::param("solver", message).hint("use `lbfgs`")
}

/// Slots up to which second-order steps are possible.
pub(super) fn is_too_wide(width: usize) -> bool {
    width > MAX_GRAM
}

fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    Ok(Box::new(Erased(from_params(&map_of(&spec.params)?, spec, level)?)))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    let spec = ProgramSpec { name: ENTRY.name.into(), params: Value::Null, schema: Default::default() };
    from_params(params, &spec, Level::detect()).map(|_| ())
}
