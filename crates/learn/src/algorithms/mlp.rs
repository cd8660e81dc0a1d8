//! The multilayer perceptron (MLP) learner: a feedforward neural network for regression and classification.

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

/// The registry entry.
pub const ENTRY: Entry = Entry {
    name: "mlp",
    summary: "multilayer perceptron: a fully connected neural network for regression and classification",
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

/// The maximum number of hidden layers. `MAX_LAYER_UNITS` limits the size of each.
const MOST_LAYERS: usize = 20;
const MOST_OUTPUTS: u64 = 16_384;

const HIDDEN: Range = Range::Other(
    "a list of up to 20 integers from 1 to 16384",
    r#"{"oneOf": [{"type": "integer", "minimum": 1, "maximum": 16384}, {"type": "array", "maxItems": 20, "items": {"type": "integer", "minimum": 1, "maximum": 16384}}]}"#,
);

#[rustfmt::skip]
const PARAMS: &[Param] = &[
    row("task", Range::Word(&["regression", "binary", "multiclass"]), Unsaid::Needed, "the type of prediction task: regression minimizes the squared error, and classification the log loss"),
    row("hidden", HIDDEN, Unsaid::Is("[128]"), "number of units in each hidden layer").same(&["hidden_layer_sizes", "hidden_layers"]),
    row("activation", Range::Word(&["relu", "gelu", "tanh"]), Unsaid::Is("relu"), "activation function of the hidden layers"),
    row("dropout", Range::Number(Included(0.0), Excluded(1.0)), Unsaid::Is("0"), "dropout rate of the hidden layers").same(&["dropout_rate"]),
    row("embedding", Range::Whole(1, 1_000), Unsaid::Depends("half the number of categories, at most 50"), "embedding dimension for categorical features").same(&["embedding_size", "embedding_dim"]),
    row("epochs", COUNT, Unsaid::Is("30"), "number of passes over the training rows").same(&["num_epochs", "max_iter", "max_epochs"]),
    row("batch_size", Range::Whole(1, 1 << 20), Unsaid::Depends("1/256 of the training rows, rounded up to a power of two from 32 to 4096; with many `replicas`, up to 256 per replica"), "number of rows per mini-batch; sizes above 256 are approximate").same(&["mini_batch_size"]),
    row("learning_rate", ABOVE_0, Unsaid::Is("0.001"), "step size of the optimizer").same(&["lr", "learning_rate_init", "step_size"]),
    row("optimizer", Range::Word(&["adam", "adamw", "sgd"]), Unsaid::Is("adam"), "optimization algorithm: Adam, AdamW, or stochastic gradient descent with momentum").same(&["solver"]),
    row("momentum", Range::Number(Included(0.0), Excluded(1.0)), Unsaid::Is("0.9"), "momentum factor (`sgd` only)"),
    row("weight_decay", FROM_0, Unsaid::Is("0"), "L2 regularization of the weights, but not the biases; `adamw` decouples it from the gradient"),
    row("schedule", Range::Word(&["constant", "linear", "cosine"]), Unsaid::Is("constant"), "learning rate schedule; `linear` and `cosine` decay to 0 at the end of the last epoch").same(&["lr_schedule"]),
    row("warmup", FROM_0, Unsaid::Is("0"), "number of epochs over which the learning rate increases linearly from 0").same(&["warmup_epochs"]),
    row("early_stopping", STOPPING, Unsaid::Is("false"), "stop when the validation loss has not improved for this many epochs, and keep the weights of the best epoch"),
    row("local_steps", COUNT, Unsaid::Is("1"), "1 trains synchronously; above 1, each of the `replicas` takes up to this many steps before they are combined, which needs fewer network round trips"),
    row("replicas", Range::Whole(1, 4_096), Unsaid::Is("16"), "with `local_steps` above 1: the number of model copies that train in parallel and share each batch; at most one per shard"),
    CLASS_WEIGHT,
    SEED,
];

const FOREIGN: &[(&str, &str)] = &[
    ("alpha", "use `weight_decay`, which is scikit-learn's `alpha` divided by the batch size"),
    (
        "layers",
        "use `hidden`, without the sizes of the input layer and the output layer",
    ),
    ("block_size", "remove it; use `batch_size` to set the number of rows per step"),
    ("nesterovs_momentum", "remove it: Nesterov momentum is not supported"),
    ("beta_1", "remove it: it is fixed at 0.9"),
    ("beta_2", "remove it: it is fixed at 0.999"),
    ("epsilon", "remove it: it is fixed at 1e-8"),
    ("n_iter_no_change", "use `early_stopping: {rounds: 10}`"),
    ("early_stopping_rounds", "use `early_stopping: {rounds: 10}`"),
    ("patience", "use `early_stopping: {rounds: 10}`"),
    ("tol", "remove it; use `early_stopping` to end training early"),
    ("shuffle", "remove it: rows are always shuffled"),
    ("standardization", "remove it: numeric features are always standardized"),
    ("l2", "use `weight_decay`"),
];

fn task(params: &Params<'_>) -> Result<Task, LearnError> {
    if params.get("task").is_none() {
        let error = LearnError::param("task", "this parameter is required");
        return Err(error.hint("set it to `regression`, `binary` or `multiclass`"));
    }
    params.choice("task", &[("regression", Task::Regression), ("binary", Task::Binary), ("multiclass", Task::Multiclass)])
}

/// Parses `hidden`, which is a list of layer sizes or a single size.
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
            return Err(wrong("class_weight", value, "supported for regression").hint("class weights apply only to `binary` and `multiclass`"));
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
        check(json!({}), "set it to `regression`, `binary` or `multiclass`");
        check(json!({"task": "binary", "hidden": [0]}), "integers from 1 to 16384");
        check(json!({"task": "binary", "dropout": 1}), "dropout");
        check(json!({"task": "binary", "local_steps": 20, "replicas": 0}), "from 1 to 4096");
        check(json!({"task": "regression", "class_weight": "balanced"}), "class weights apply only to");
        check(json!({"task": "binary", "hidden": [16000, 16000]}), "the limit is 4000000");
    }
}
