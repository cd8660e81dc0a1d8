//! The multilayer perceptron (MLP) learner: a feedforward neural network for regression and classification.
//!
//! This module holds its parameters and registry entry. The training code is in [`crate::networks`].

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_learn_core::scaling::ClassWeight;
use sheaf_learn_core::shard::EncodedSchema;
use sheaf_learn_trees::params::{early_stopping, seed};
use sheaf_model_spec::parameter::{
    COUNT, NON_NEGATIVE, POSITIVE, ParameterDefault, ParameterRange, ParameterSpec, define_parameter,
};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::simd::SimdLevel;

use super::gradient_boosting::{CLASSIFIER_HINT, EARLY_STOPPING_RANGE, REGRESSOR_HINT, SEED};
use super::logistic_regression::{CLASS_WEIGHT, parse_class_weight};
use crate::networks::optimizer::{LearningRateSchedule, NetworkOptimizer, OptimizerKind};
use crate::networks::settings::TrainingSettings;
use crate::networks::{ActivationFunction, MlpLearner};
use crate::registry_entry::RegistryEntry;

/// The learner's entry in [`crate::registry`].
pub const ENTRY: RegistryEntry = RegistryEntry {
    name: "mlp",
    summary: "multilayer perceptron: a fully connected neural network for regression and classification",
    aliases: &["multilayer_perceptron", "neural_network", "dnn"],
    external_estimators: &[
        ("MLPClassifier", CLASSIFIER_HINT),
        ("MLPRegressor", REGRESSOR_HINT),
        ("MultilayerPerceptronClassifier", "with `task: multiclass`"),
        ("H2ODeepLearningEstimator", "with `task`"),
    ],
    params: PARAMS,
    external_param_hints: EXTERNAL_PARAM_HINTS,
    tasks: &[PredictionTask::Regression, PredictionTask::Binary, PredictionTask::Multiclass],
    task: |params| task(&ParameterReader::new(params, PARAMS).ok()?).ok(),
    accepts_categories: true,
    accepts_offset: true,
    exports_to_onnx: true,
    needs_shuffled_rows: true,
    build,
    check,
    budget: Some("epochs"),
    supports_early_stopping: true,
    ..RegistryEntry::LEARNER
};

/// The maximum number of hidden layers.
const MAX_HIDDEN_LAYERS: usize = 20;
/// The maximum number of units in one hidden layer.
const MAX_LAYER_UNITS: u64 = 16_384;

/// The valid values of `hidden`, as a description and a JSON Schema.
const HIDDEN_SIZES_RANGE: ParameterRange = ParameterRange::Other(
    "a list of up to 20 integers from 1 to 16384",
    r#"{"oneOf": [{"type": "integer", "minimum": 1, "maximum": 16384}, {"type": "array", "maxItems": 20, "items": {"type": "integer", "minimum": 1, "maximum": 16384}}]}"#,
);

// The parameters that all networks share.
const TASK: ParameterSpec = define_parameter(
    "task",
    ParameterRange::OneOf(&["regression", "binary", "multiclass"]),
    ParameterDefault::Required,
    "the type of prediction task: regression minimizes the squared error, and classification the log loss",
);
pub(super) const EPOCHS: ParameterSpec =
    define_parameter("epochs", COUNT, ParameterDefault::Fixed("30"), "number of passes over the training rows").with_aliases(&[
        "num_epochs",
        "max_iter",
        "max_epochs",
    ]);
pub(super) const LEARNING_RATE: ParameterSpec =
    define_parameter("learning_rate", POSITIVE, ParameterDefault::Fixed("0.001"), "step size of the optimizer").with_aliases(&[
        "lr",
        "learning_rate_init",
        "step_size",
    ]);
pub(super) const OPTIMIZER: ParameterSpec = define_parameter(
    "optimizer",
    ParameterRange::OneOf(&["adam", "adamw", "sgd"]),
    ParameterDefault::Fixed("adam"),
    "optimization algorithm: Adam, AdamW, or stochastic gradient descent with momentum",
)
.with_aliases(&["solver"]);
pub(super) const MOMENTUM: ParameterSpec = define_parameter(
    "momentum",
    ParameterRange::Number(Included(0.0), Excluded(1.0)),
    ParameterDefault::Fixed("0.9"),
    "momentum factor (`sgd` only)",
);
pub(super) const WEIGHT_DECAY: ParameterSpec = define_parameter(
    "weight_decay",
    NON_NEGATIVE,
    ParameterDefault::Fixed("0"),
    "L2 regularization of the weights, but not the biases; `adamw` decouples it from the gradient",
);
pub(super) const SCHEDULE: ParameterSpec = define_parameter(
    "schedule",
    ParameterRange::OneOf(&["constant", "linear", "cosine"]),
    ParameterDefault::Fixed("constant"),
    "learning rate schedule; `linear` and `cosine` decay to 0 at the end of the last epoch",
)
.with_aliases(&["lr_schedule"]);
pub(super) const WARMUP: ParameterSpec = define_parameter(
    "warmup",
    NON_NEGATIVE,
    ParameterDefault::Fixed("0"),
    "number of epochs over which the learning rate increases linearly from 0",
)
.with_aliases(&["warmup_epochs"]);
pub(super) const EARLY_STOPPING: ParameterSpec = define_parameter(
    "early_stopping",
    EARLY_STOPPING_RANGE,
    ParameterDefault::Fixed("false"),
    "stop when the validation loss has not improved for this many epochs, and keep the weights of the best epoch",
);
pub(super) const LOCAL_STEPS: ParameterSpec = define_parameter(
    "local_steps",
    COUNT,
    ParameterDefault::Fixed("1"),
    "1 trains synchronously; above 1, each of the `replicas` takes up to this many steps before they are combined, \
         which needs fewer network round trips",
);
pub(super) const REPLICAS: ParameterSpec = define_parameter(
    "replicas",
    ParameterRange::Integer(1, 4_096),
    ParameterDefault::Fixed("16"),
    "with `local_steps` above 1: the number of model copies that train in parallel and share each batch; at most one \
         per shard",
);

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    TASK,
    define_parameter("hidden", HIDDEN_SIZES_RANGE, ParameterDefault::Fixed("[128]"), "number of units in each hidden layer").with_aliases(&["hidden_layer_sizes", "hidden_layers"]),
    define_parameter("activation", ParameterRange::OneOf(&["relu", "gelu", "tanh"]), ParameterDefault::Fixed("relu"), "activation function of the hidden layers"),
    define_parameter("dropout", ParameterRange::Number(Included(0.0), Excluded(1.0)), ParameterDefault::Fixed("0"), "dropout rate of the hidden layers").with_aliases(&["dropout_rate"]),
    define_parameter("embedding", ParameterRange::Integer(1, 1_000), ParameterDefault::Depends("half the number of categories, at most 50"), "embedding dimension for categorical features").with_aliases(&["embedding_size", "embedding_dim"]),
    EPOCHS,
    define_parameter("batch_size", ParameterRange::Integer(1, 1 << 20), ParameterDefault::Depends("1/256 of the training rows, rounded up to a power of two from 32 to 4096; with many `replicas`, up to 256 per replica"), "number of rows per mini-batch; sizes above 256 are approximate").with_aliases(&["mini_batch_size"]),
    LEARNING_RATE,
    OPTIMIZER,
    MOMENTUM,
    WEIGHT_DECAY,
    SCHEDULE,
    WARMUP,
    EARLY_STOPPING,
    LOCAL_STEPS,
    REPLICAS,
    CLASS_WEIGHT,
    SEED,
];

/// Other libraries' parameters that have no equivalent, each with the hint to show.
const EXTERNAL_PARAM_HINTS: &[(&str, &str)] = &[
    ("alpha", "use `weight_decay`, which is scikit-learn's `alpha` divided by the batch size"),
    ("layers", "use `hidden`, without the sizes of the input layer and the output layer"),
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

fn task(params: &ParameterReader<'_>) -> Result<PredictionTask, LearnError> {
    if params.get("task").is_none() {
        let error = LearnError::param("task", "this parameter is required");
        return Err(error.hint("set it to `regression`, `binary` or `multiclass`"));
    }
    params.choice(
        "task",
        &[
            ("regression", PredictionTask::Regression),
            ("binary", PredictionTask::Binary),
            ("multiclass", PredictionTask::Multiclass),
        ],
    )
}

/// Parses `hidden`, which is a list of layer sizes or a single size.
fn parse_hidden_sizes(params: &ParameterReader<'_>) -> Result<Vec<u32>, LearnError> {
    let size = |value: &Value| value.as_u64().filter(|size| (1..=MAX_LAYER_UNITS).contains(size)).map(|size| size as u32);
    let Some(value) = params.get("hidden") else { return Ok(vec![128]) };
    let sizes = match value {
        Value::Array(sizes) if sizes.len() <= MAX_HIDDEN_LAYERS => sizes.iter().map(size).collect(),
        single_size => size(single_size).map(|size| vec![size]),
    };
    sizes.ok_or_else(|| invalid_value_error("hidden", value, &HIDDEN_SIZES_RANGE.describe()))
}

/// Reads the parameters that all networks share.
pub(super) fn read_settings(
    task: PredictionTask,
    params: &ParameterReader<'_>,
    schema: &EncodedSchema,
    simd_level: SimdLevel,
) -> Result<TrainingSettings, LearnError> {
    schema.check_all_sparse_or_all_dense("networks")?;
    let class_weight = match (task, params.get("class_weight")) {
        (PredictionTask::Regression, None | Some(Value::Null)) => ClassWeight::None,
        (PredictionTask::Regression, Some(value)) => {
            return Err(invalid_value_error("class_weight", value, "supported for regression")
                .hint("class weights apply only to `binary` and `multiclass`"));
        }
        _ => parse_class_weight(params, &schema.classes)?,
    };
    let optimizer = NetworkOptimizer {
        method: params.choice(
            "optimizer",
            &[("adam", OptimizerKind::Adam), ("adamw", OptimizerKind::AdamW), ("sgd", OptimizerKind::Sgd)],
        )?,
        learning_rate: params.number("learning_rate")?,
        momentum: params.number("momentum")?,
        weight_decay: params.number("weight_decay")?,
        schedule: params.choice(
            "schedule",
            &[
                ("constant", LearningRateSchedule::Constant),
                ("linear", LearningRateSchedule::Linear),
                ("cosine", LearningRateSchedule::Cosine),
            ],
        )?,
        warmup: params.number("warmup")?,
        epochs: params.integer("epochs")?,
    };
    Ok(TrainingSettings {
        task,
        optimizer,
        batch_size: params.optional_integer("batch_size")?,
        local_steps: params.integer("local_steps")?,
        replicas: params.integer("replicas")?,
        replicas_are_explicit: params.get("replicas").is_some(),
        early_stopping: early_stopping(params)?,
        class_weight,
        seed: seed(params)?,
        simd: simd_level,
        schema: schema.clone(),
    })
}

fn from_params(
    values: &BTreeMap<String, Value>,
    schema: &EncodedSchema,
    simd_level: SimdLevel,
) -> Result<MlpLearner, LearnError> {
    let params = ParameterReader::new(values, PARAMS)?;
    let settings = read_settings(task(&params)?, &params, schema, simd_level)?;
    let activations =
        [("relu", ActivationFunction::Relu), ("gelu", ActivationFunction::Gelu), ("tanh", ActivationFunction::Tanh)];
    let mlp = MlpLearner {
        hidden: parse_hidden_sizes(&params)?,
        activation: params.choice("activation", &activations)?,
        embedding: params.optional_integer("embedding")?,
        dropout: params.number("dropout")?,
        settings,
    };
    mlp.check()?;
    Ok(mlp)
}

fn build(spec: &ProgramSpec, simd_level: SimdLevel) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(from_params(&to_parameter_map(&spec.params)?, &spec.schema, simd_level)?)))
}

fn check(params: &BTreeMap<String, Value>) -> Result<(), LearnError> {
    from_params(params, &EncodedSchema::default(), SimdLevel::detect()).map(|_| ())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use serde_json::json;

    #[test]
    fn invalid_parameters_are_rejected() {
        let check = |params: Value, expected: &str| {
            let outcome = check(&to_parameter_map(&params).unwrap()).map_or_else(|e| e.to_string(), |()| "fine".into());
            assert!(outcome.contains(expected), "{params}: {outcome}");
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
