//! The logistic regression learner, with L1 and L2 regularization.
//!
//! Binary classification minimizes ln(1 + e^f) − y f with L-BFGS, or with Newton's method if there are few features.
//! Multiclass classification uses [`SoftmaxLearner`].

use std::collections::BTreeMap;

use serde_json::Value;

use super::glm::{Glm, Solver};
use super::linear_regression::rows::{FIT_INTERCEPT, L1, L2, MAX_ITERATIONS, STANDARDIZATION, TOLERANCE};
use super::linear_regression::{FOREIGN, is_too_wide, stop, too_wide};
use super::scaling::ClassWeight;
use super::softmax::Softmax;
use crate::algorithm::LearnError;
use crate::kernels::{Level, Loss};
use crate::model::Task;
use crate::parameter::{Param, Range, Unsaid, row};
use crate::params::{Params, map_of, wrong};
use crate::program::{Erased, Program, ProgramSpec};
use crate::registry::{Entry, Kind};
use crate::shard::Schema;

/// The registry entry.
pub const ENTRY: Entry = Entry {
    name: "logistic_regression",
    summary: "linear model for binary or multiclass classification, with optional L1 and L2 regularization",
    kind: Kind::Learner,
    same: &["logreg", "logistic", "logistic_reg", "logit"],
    answers: &[("LogisticRegressionCV", "and `tune: {folds: 5, space: {train.l2: {log: [1e-6, 1], steps: 10}}}`")],
    params: PARAMS,
    foreign: FOREIGN,
    tasks: &[Task::Binary, Task::Multiclass],
    task: |params| task(&Params::new(params, PARAMS).ok()?).ok(),
    takes_text: false,
    takes_missing: false,
    wants_shuffled: false,
    details: &["explain"],
    build,
    check,
};

/// The maximum number of coefficients for which `solver: auto` starts with Newton's method. A Hessian costs as much as
/// width / 4 gradients, and saves about as many.
const AUTO_NEWTON: usize = 64;
/// The same limit with an L1 penalty, for which first-order methods are slow. Without one, Newton's method takes over
/// up to this width after `LBFGS_ITERATIONS_BEFORE_NEWTON`.
const AUTO_NEWTON_LATER: usize = 512;
/// This many L-BFGS iterations suffice unless the features are collinear or the optimal coefficients are very large.
const PATIENCE: u32 = 100;

/// The `class_weight` parameter, which all classifiers share.
pub(super) const CLASS_WEIGHT: Param = row(
    "class_weight",
    Range::Other(
        "none, balanced or a map from class to a number above 0",
        r#"{"oneOf": [{"enum": ["none", "balanced"]}, {"type": "object", "additionalProperties": {"type": "number", "exclusiveMinimum": 0}}]}"#,
    ),
    Unsaid::Is("none"),
    "weight multiplier for the rows of each class; `balanced` gives all classes the same total weight",
)
.same(&["class_weights"]);

const PARAMS: &[Param] = &[
    L1,
    L2,
    FIT_INTERCEPT,
    STANDARDIZATION,
    CLASS_WEIGHT,
    row("task", Range::Word(&["binary", "multiclass"]), Unsaid::Is("binary"), "binary classification, or multiclass (multinomial) classification with any number of classes"),
    row(
        "solver",
        Range::Word(&["auto", "newton", "lbfgs"]),
        Unsaid::Is("auto"),
        "optimization algorithm: `newton` takes few expensive iterations, `lbfgs` many cheap ones; `auto` uses `newton` for up to 64 coefficients (512 with `l1`), and for up to 512 if `lbfgs` has not converged after 100 iterations",
    ),
    MAX_ITERATIONS,
    TOLERANCE,
];

#[derive(Clone, Copy)]
enum Choice {
    Auto,
    Newton,
    Lbfgs,
}

/// Creates a binary logistic regression learner from its parameters.
pub fn from_params(params: &BTreeMap<String, Value>, spec: &ProgramSpec, level: Level) -> Result<Glm, LearnError> {
    let params = Params::new(params, PARAMS)?;
    let choices = [("auto", Choice::Auto), ("newton", Choice::Newton), ("lbfgs", Choice::Lbfgs)];
    let width = spec.schema.width();
    let l1 = params.number("l1")?;
    let choice = params.choice("solver", &choices)?;
    let later = matches!(choice, Choice::Auto) && width <= AUTO_NEWTON_LATER;
    let solver = match choice {
        Choice::Newton if is_too_wide(width) => return Err(too_wide("newton", width)),
        Choice::Newton => Solver::Newton,
        Choice::Auto if width <= if l1 > 0.0 { AUTO_NEWTON_LATER } else { AUTO_NEWTON } => Solver::Newton,
        Choice::Auto | Choice::Lbfgs => Solver::Lbfgs,
    };
    Ok(Glm {
        patience: later.then_some(PATIENCE),
        loss: Loss::Logistic,
        l1,
        l2: params.number_if("l2")?,
        fit_intercept: params.flag("fit_intercept")?,
        standardization: params.flag_if("standardization")?,
        class_weight: class_weight(&params, &spec.schema.classes)?,
        solver,
        stop: stop(&params, &spec.schema)?,
        level,
        schema: spec.schema.clone(),
    })
}

fn task(params: &Params<'_>) -> Result<Task, LearnError> {
    params.choice("task", &[("binary", Task::Binary), ("multiclass", Task::Multiclass)])
}

/// Creates a multinomial logistic regression learner from its parameters.
fn of_many(params: &BTreeMap<String, Value>, schema: &Schema, level: Level) -> Result<Softmax, LearnError> {
    let params = Params::new(params, PARAMS)?;
    if params.get("solver").and_then(Value::as_str) == Some("newton") {
        return Err(LearnError::param("solver", "`newton` supports only binary classification").hint("remove this parameter"));
    }
    let class_weight = class_weight(&params, &schema.classes)?;
    Ok(Softmax {
        l1: params.number("l1")?,
        l2: params.number_if("l2")?,
        fit_intercept: params.flag("fit_intercept")?,
        standardization: params.flag_if("standardization")?,
        class_weight,
        stop: stop(&params, schema)?,
        level,
        schema: schema.clone(),
    })
}

/// Parses `class_weight`. Classes are identified by name, or by `0` and `1` if there are two. A class that is not
/// listed has a weight of 1.
pub(super) fn class_weight(params: &Params<'_>, classes: &[String]) -> Result<ClassWeight, LearnError> {
    let expected = CLASS_WEIGHT.range.expected();
    let map = match params.get("class_weight") {
        None | Some(Value::Null) => return Ok(ClassWeight::None),
        Some(Value::String(text)) if text == "none" => return Ok(ClassWeight::None),
        Some(Value::String(text)) if text == "balanced" => return Ok(ClassWeight::Balanced),
        Some(Value::Object(map)) => map,
        Some(other) => return Err(wrong("class_weight", other, &expected)),
    };
    let mut factors = vec![1.0; classes.len().max(2)];
    for (class, value) in map {
        let number = value.as_f64().filter(|x| x.is_finite() && *x > 0.0);
        let number = number.ok_or_else(|| wrong("class_weight", value, "a number above 0"))?;
        let of_two = || ["0", "1"].iter().position(|c| c == class).filter(|_| classes.len() <= 2);
        let named = classes.iter().position(|c| c == class).or_else(of_two);
        match named {
            Some(i) => factors[i] = number,
            // Without a schema the classes are not known yet. The names are checked again once they are.
            _ if classes.is_empty() => {}
            _ => {
                let hint = format!("the classes are `{}`", classes.join("` and `"));
                return Err(LearnError::param("class_weight", format!("unknown class `{class}`")).hint(hint));
            }
        }
    }
    Ok(ClassWeight::Given(factors))
}

fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    let params = map_of(&spec.params)?;
    Ok(match task(&Params::new(&params, PARAMS)?)? {
        Task::Multiclass => Box::new(Erased(of_many(&params, &spec.schema, level)?)),
        _ => Box::new(Erased(from_params(&params, spec, level)?)),
    })
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    if task(&Params::new(params, PARAMS)?)? == Task::Multiclass {
        return of_many(params, &Schema::default(), Level::detect()).map(|_| ());
    }
    let spec = ProgramSpec { name: ENTRY.name.into(), params: Value::Null, schema: Default::default() };
    from_params(params, &spec, Level::detect()).map(|_| ())
}
