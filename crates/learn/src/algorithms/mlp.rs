//! A multilayer perceptron: numbers, two or many classes by layers of a neural network.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use serde_json::Value;

use super::gradient_boosting::{CLASSES, NUMBERS, SEED, STOPPING};
use super::logistic_regression::{CLASS_WEIGHT, class_weight};
use super::scaling::ClassWeight;
use crate::algorithm::LearnError;
use crate::kernels::Level;
use crate::model::Task;
use crate::networks::optimizer::{Method, Optimizer, Schedule};
use crate::networks::{Activation, Mlp};
use crate::parameter::{ABOVE_0, COUNT, FROM_0, Param, Range, Unsaid, row};
use crate::params::{Params, map_of, wrong};
use crate::program::{Erased, Program, ProgramSpec};
use crate::registry::{Entry, Kind};
use crate::shard::Schema;
use crate::trees::params::{early_stopping, seed};

/// The line in the registry.
pub const ENTRY: Entry = Entry {
    name: "mlp",
    summary: "a neural network of dense layers, for numbers and classes",
    kind: Kind::Learner,
    same: &["multilayer_perceptron", "neural_network", "dnn"],
    answers: &[
        ("MLPClassifier", CLASSES),
        ("MLPRegressor", NUMBERS),
        ("MultilayerPerceptronClassifier", "with `task: multiclass`"),
        ("H2ODeepLearningEstimator", "with `task`"),
    ],
    params: PARAMS,
    foreign: FOREIGN,
    tasks: &[Task::Regression, Task::Binary, Task::Multiclass],
    task: |params| task(&Params::new(params, PARAMS).ok()?).ok(),
    takes_text: true,
    takes_missing: false,
    wants_shuffled: true,
    details: &[],
    build,
    check,
};

/// Most hidden layers, and most outputs of one.
const MOST_LAYERS: usize = 20;
const MOST_OUTPUTS: u64 = 16_384;

const HIDDEN: Range = Range::Other(
    "a list of up to 20 whole numbers from 1 to 16384",
    r#"{"oneOf": [{"type": "integer", "minimum": 1, "maximum": 16384}, {"type": "array", "maxItems": 20, "items": {"type": "integer", "minimum": 1, "maximum": 16384}}]}"#,
);

#[rustfmt::skip]
const PARAMS: &[Param] = &[
    row("task", Range::Word(&["regression", "binary", "multiclass"]), Unsaid::Needed, "what is learnt: squared errors of numbers, or the log loss of two or many classes"),
    row("hidden", HIDDEN, Unsaid::Is("[128]"), "outputs of each hidden layer").same(&["hidden_layer_sizes", "hidden_layers"]),
    row("activation", Range::Word(&["relu", "gelu", "tanh"]), Unsaid::Is("relu"), "what stands behind each hidden layer"),
    row("dropout", Range::Number(Included(0.0), Excluded(1.0)), Unsaid::Is("0"), "share of the outputs of hidden layers that a step leaves out").same(&["dropout_rate"]),
    row("embedding", Range::Whole(1, 1_000), Unsaid::Depends("half its categories, at most 50"), "numbers that a category of a column of text or codes becomes").same(&["embedding_size", "embedding_dim"]),
    row("epochs", COUNT, Unsaid::Is("30"), "how often every training row is met").same(&["num_epochs", "max_iter", "max_epochs"]),
    row("batch_size", Range::Whole(1, 1 << 20), Unsaid::Depends("a 256th of the training rows, a power of two from 32 to 4096; with many `replicas`, up to 256 for each"), "rows of a step; above 256 about so many").same(&["mini_batch_size"]),
    row("learning_rate", ABOVE_0, Unsaid::Is("0.001"), "length of a step").same(&["lr", "learning_rate_init", "step_size"]),
    row("optimizer", Range::Word(&["adam", "adamw", "sgd"]), Unsaid::Is("adam"), "how parameters follow their gradients").same(&["solver"]),
    row("momentum", Range::Number(Included(0.0), Excluded(1.0)), Unsaid::Is("0.9"), "sgd: share of the last step that is repeated"),
    row("weight_decay", FROM_0, Unsaid::Is("0"), "draws weights towards 0: of adamw apart from the gradient, else added to it; biases are free"),
    row("schedule", Range::Word(&["constant", "linear", "cosine"]), Unsaid::Is("constant"), "how the learning rate falls to 0 until the last epoch").same(&["lr_schedule"]),
    row("warmup", FROM_0, Unsaid::Is("0"), "epochs in which the learning rate rises from 0").same(&["warmup_epochs"]),
    row("early_stopping", STOPPING, Unsaid::Is("false"), "stop when the validation loss has not fallen for so many epochs; the best parameters stay"),
    row("local_steps", COUNT, Unsaid::Is("1"), "1 trains synchronously; above 1, each of the `replicas` takes up to this many steps before they are combined, which needs fewer network round trips"),
    row("replicas", Range::Whole(1, 4_096), Unsaid::Is("16"), "with `local_steps` above 1: the number of model copies that train in parallel and share each batch; at most one per shard"),
    CLASS_WEIGHT,
    SEED,
];

const FOREIGN: &[(&str, &str)] = &[
    ("alpha", "write `weight_decay`: scikit-learn's alpha divided by the rows of a batch"),
    (
        "layers",
        "write `hidden`: without the first size, which is that of the features, and the last, which is that of the classes",
    ),
    ("block_size", "leave it out; `batch_size` says how many rows a step has"),
    ("nesterovs_momentum", "leave it out"),
    ("beta_1", "leave it out: it is 0.9"),
    ("beta_2", "leave it out: it is 0.999"),
    ("epsilon", "leave it out: it is 1e-8"),
    ("n_iter_no_change", "write `early_stopping: {rounds: 10}`"),
    ("early_stopping_rounds", "write `early_stopping: {rounds: 10}`"),
    ("patience", "write `early_stopping: {rounds: 10}`"),
    ("tol", "leave it out: `early_stopping` ends a fit"),
    ("shuffle", "leave it out: rows are always met in an order of their own"),
    ("standardization", "leave it out: numbers are always standardised"),
    ("l2", "write `weight_decay`"),
];

fn task(params: &Params<'_>) -> Result<Task, LearnError> {
    if params.get("task").is_none() {
        let error = LearnError::param("task", "say regression, binary or multiclass");
        return Err(error.hint("it is never guessed"));
    }
    params.choice("task", &[("regression", Task::Regression), ("binary", Task::Binary), ("multiclass", Task::Multiclass)])
}

/// A list of sizes, or one alone.
fn hidden(params: &Params<'_>) -> Result<Vec<u32>, LearnError> {
    let size = |value: &Value| value.as_u64().filter(|size| (1..=MOST_OUTPUTS).contains(size)).map(|size| size as u32);
    let Some(value) = params.get("hidden") else { return Ok(vec![128]) };
    let sizes = match value {
        Value::Array(sizes) if sizes.len() <= MOST_LAYERS => sizes.iter().map(size).collect(),
        one => size(one).map(|size| vec![size]),
    };
    sizes.ok_or_else(|| wrong("hidden", value, &HIDDEN.expected()))
}

fn from_params(values: &BTreeMap<String, Value>, schema: &Schema, level: Level) -> Result<Mlp, LearnError> {
    let params = Params::new(values, PARAMS)?;
    let task = task(&params)?;
    schema.check_unmixed("networks")?;
    let class_weight = match (task, params.get("class_weight")) {
        (Task::Regression, None | Some(Value::Null)) => ClassWeight::None,
        (Task::Regression, Some(value)) => {
            return Err(wrong("class_weight", value, "for a regression").hint("only classes have weights"));
        }
        _ => class_weight(&params, &schema.classes)?,
    };
    let optimizer = Optimizer {
        method: params.choice("optimizer", &[("adam", Method::Adam), ("adamw", Method::AdamW), ("sgd", Method::Sgd)])?,
        learning_rate: params.number("learning_rate")?,
        momentum: params.number("momentum")?,
        weight_decay: params.number("weight_decay")?,
        schedule: params.choice(
            "schedule",
            &[("constant", Schedule::Constant), ("linear", Schedule::Linear), ("cosine", Schedule::Cosine)],
        )?,
        warmup: params.number("warmup")?,
        epochs: params.whole("epochs")?,
    };
    let activations = [("relu", Activation::Relu), ("gelu", Activation::Gelu), ("tanh", Activation::Tanh)];
    let mlp = Mlp {
        task,
        hidden: hidden(&params)?,
        activation: params.choice("activation", &activations)?,
        embedding: params.whole_if("embedding")?,
        dropout: params.number("dropout")?,
        optimizer,
        batch: params.whole_if("batch_size")?,
        local_steps: params.whole("local_steps")?,
        replicas: params.whole("replicas")?,
        replicas_are_explicit: params.get("replicas").is_some(),
        early_stopping: early_stopping(&params)?,
        class_weight,
        seed: seed(&params)?,
        level,
        schema: schema.clone(),
    };
    mlp.check()?;
    Ok(mlp)
}

fn build(spec: &ProgramSpec, level: Level) -> Result<Box<dyn Program>, LearnError> {
    Ok(Box::new(Erased(from_params(&map_of(&spec.params)?, &spec.schema, level)?)))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &Schema::default(), Level::detect()).map(|_| ())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;

    #[test]
    fn what_is_wrong_is_said() {
        let check = |params: Value, expected: &str| {
            let text = check(&map_of(&params).unwrap()).map_or_else(|e| e.to_string(), |()| "fine".into());
            assert!(text.contains(expected), "{params}: {text}");
        };
        check(json!({"task": "binary", "hidden": [64, 32], "class_weight": "balanced"}), "fine");
        check(json!({"task": "binary", "hidden": 64}), "fine");
        check(json!({"task": "binary", "hidden": []}), "fine");
        check(json!({}), "say regression, binary or multiclass");
        check(json!({"task": "binary", "hidden": [0]}), "whole numbers from 1 to 16384");
        check(json!({"task": "binary", "dropout": 1}), "dropout");
        check(json!({"task": "binary", "local_steps": 20, "replicas": 0}), "from 1 to 4096");
        check(json!({"task": "regression", "class_weight": "balanced"}), "only classes have weights");
        check(json!({"task": "binary", "hidden": [16000, 16000]}), "at most 4000000 are possible");
    }
}
