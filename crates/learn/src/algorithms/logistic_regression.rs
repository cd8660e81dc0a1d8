//! Logistic regression: of two classes ln(1 + e^f) − y f with l1 and l2 penalties, by L-BFGS or by Newton's steps where there
//! are few features; of many classes by [`Softmax`].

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

/// The line in the registry.
pub const ENTRY: Entry = Entry {
    name: "logistic_regression",
    summary: "two or many classes by a linear model with l1 and l2 penalties",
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

/// Slots up to which `auto` takes Newton's steps from the start: a Hessian costs width / 4 gradients, and saves as many.
const AUTO_NEWTON: usize = 64;
/// The same with an l1 penalty, where first-order steps are slow; without one Newton's steps take over there after `PATIENCE`.
const AUTO_NEWTON_LATER: usize = 512;
/// Steps of L-BFGS that are enough unless columns depend on each other or the optimum is far out.
const PATIENCE: u32 = 100;

/// Weights of classes, as every learner of classes takes them.
pub(super) const CLASS_WEIGHT: Param = row(
    "class_weight",
    Range::Other(
        "none, balanced or a map of class to a number above 0",
        r#"{"oneOf": [{"enum": ["none", "balanced"]}, {"type": "object", "additionalProperties": {"type": "number", "exclusiveMinimum": 0}}]}"#,
    ),
    Unsaid::Is("none"),
    "multiplies the weights of a class's rows; balanced: all classes count the same",
)
.same(&["class_weights"]);

const PARAMS: &[Param] = &[
    L1,
    L2,
    FIT_INTERCEPT,
    STANDARDIZATION,
    CLASS_WEIGHT,
    row("task", Range::Word(&["binary", "multiclass"]), Unsaid::Is("binary"), "how many classes there are: two, or any number"),
    row(
        "solver",
        Range::Word(&["auto", "newton", "lbfgs"]),
        Unsaid::Is("auto"),
        "newton: few exact steps; lbfgs: many cheap ones; auto: newton up to 64 coefficients (512 with l1), and up to 512 where 100 steps of lbfgs were not enough",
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

/// A logistic regression with these parameters.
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

/// A regression of many classes with these parameters.
fn of_many(params: &BTreeMap<String, Value>, schema: &Schema, level: Level) -> Result<Softmax, LearnError> {
    let params = Params::new(params, PARAMS)?;
    if params.get("solver").and_then(Value::as_str) == Some("newton") {
        return Err(LearnError::param("solver", "`newton` is for two classes").hint("leave it out"));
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

/// Classes go by their names, or two by `0` and `1`; a class that is not named has the weight 1.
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
            // Without a schema the classes are not known yet: names are checked when it is.
            _ if classes.is_empty() => {}
            _ => {
                let hint = format!("the classes are `{}`", classes.join("` and `"));
                return Err(LearnError::param("class_weight", format!("no class `{class}`")).hint(hint));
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
