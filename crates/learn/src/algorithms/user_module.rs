//! The parameters of the learners that train the user's own module. The training code is in
//! [`crate::networks::user_module`].

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::Value;
use sheaf_errors::LearnError;
use sheaf_learn_core::program::{DistributedProgram, ErasedAlgorithm, ProgramSpec};
use sheaf_model_spec::parameter::{COUNT, POSITIVE, ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_model_spec::parameter_reader::{ParameterReader, invalid_value_error, to_parameter_map};
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment, RawColumn, list_raw_columns, parse_names};
use sheaf_numeric::simd::SimdLevel;

use super::gradient_boosting::SEED;
use super::logistic_regression::CLASS_WEIGHT;
use super::mlp;
use crate::networks::user_module::{ModuleDefinition, ModuleFramework, ModuleLearner, StepOptions};
use crate::registry_entry::{RegistryEntry, check_by_building};

/// The fields of a registry entry that are the same for all frameworks.
pub(super) const SHARED_ENTRY: RegistryEntry = RegistryEntry {
    params: PARAMS,
    external_param_hints: &[
        ("loss", "define the method `loss(self, output, batch)` in the module"),
        ("device", "use `python: {device: cuda}`"),
        ("patience", "use `early_stopping: {rounds: 10}`"),
        ("standardization", "add a `standardize` step to `features`"),
    ],
    tasks: &[PredictionTask::Regression, PredictionTask::Binary, PredictionTask::Multiclass],
    task: |params| serde_json::from_value(params.get("task").filter(|task| TASK.range.accepts(task))?.clone()).ok(),
    accepts_categories: true,
    needs_shuffled_rows: true,
    check: |params| check_by_building(|spec, simd| build(ModuleFramework::Torch, spec, simd), params),
    runs_user_code: true,
    budget: Some("epochs"),
    supports_early_stopping: true,
    ..RegistryEntry::LEARNER
};

pub(super) const TASKS: &[PredictionTask] =
    &[PredictionTask::Regression, PredictionTask::Binary, PredictionTask::Multiclass, PredictionTask::Custom];
const TASK: ParameterSpec = define_parameter(
    "task",
    ParameterRange::OneOf(&["regression", "binary", "multiclass", "custom"]),
    ParameterDefault::Required,
    "the type of prediction task; with `custom`, a PyTorch module defines its loss, metrics and output columns",
);

const NAMES: ParameterRange = ParameterRange::Other(
    "a name or a list of names",
    r#"{"oneOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}]}"#,
);
const ABSENT: ParameterDefault = ParameterDefault::Depends("none");

#[rustfmt::skip]
const PARAMS: &[ParameterSpec] = &[
    TASK,
    define_parameter("module", ParameterRange::Text("a reference such as net:Net"), ParameterDefault::Required, "the Python class or function that creates the network from `schema`"),
    define_parameter("arguments", ParameterRange::Other("a map of keyword arguments", r#"{"type": "object"}"#), ABSENT, "further keyword arguments of `module`"),
    define_parameter("text_columns", NAMES, ABSENT, "columns of strings or lists of strings that the network receives unchanged, for example to tokenize them"),
    define_parameter("binary_columns", NAMES, ABSENT, "binary columns that the network receives unchanged, for example to decode images"),
    define_parameter("integer_columns", NAMES, ABSENT, "columns of integers or lists of integers that a PyTorch module receives as int64, such as IDs and tokens"),
    define_parameter("float_columns", NAMES, ABSENT, "columns of numbers or lists of numbers that a PyTorch module receives as float32, separately from the features"),
    define_parameter("target_columns", NAMES, ABSENT, "with `task: custom`: the columns that only the loss and the metrics read; they are float32 unless another parameter lists them"),
    define_parameter("pretrained", ParameterRange::Text("a file, a folder or a hub name"), ABSENT, "the weights that training starts from"),
    define_parameter("freeze", NAMES, ABSENT, "layers or parameters that are not trained; `*` matches any characters"),
    mlp::EPOCHS,
    define_parameter("max_steps", COUNT, ABSENT, "number of optimizer steps after which training ends; `epochs` then applies only if it is set"),
    define_parameter("batch_size", ParameterRange::Integer(1, 1 << 20), ParameterDefault::Depends("1/256 of the training rows, rounded up to a power of two from 32 to 4096"), "number of rows per optimizer step, over all workers").with_aliases(&["mini_batch_size"]),
    define_parameter("block", ParameterRange::Integer(1, 1 << 16), ParameterDefault::Depends("a quarter of `batch_size`, from 16 to 512"), "largest number of rows per forward pass; the blocks of a batch run in parallel").with_aliases(&["micro_batch_size"]),
    mlp::LEARNING_RATE,
    mlp::OPTIMIZER,
    mlp::MOMENTUM,
    mlp::WEIGHT_DECAY,
    mlp::SCHEDULE,
    mlp::WARMUP,
    define_parameter("warmup_steps", ParameterRange::Integer(0, 1 << 30), ABSENT, "number of steps over which the learning rate increases from 0 to `learning_rate`, before `schedule` begins"),
    define_parameter("max_grad_norm", POSITIVE, ABSENT, "largest L2 norm of the gradient of a batch; a larger gradient is scaled down").with_aliases(&["gradient_clip_val"]),
    mlp::EARLY_STOPPING,
    mlp::LOCAL_STEPS,
    ParameterSpec { doc: "with `local_steps` above 1: the number of model copies that train in parallel; at most one per shard and, unless it is set, one per block of a batch", ..mlp::REPLICAS },
    CLASS_WEIGHT,
    SEED,
];

/// Removes a parameter that the client adds when it pins the job. Job files cannot set it.
fn take_pinned<T: DeserializeOwned + Default>(values: &mut BTreeMap<String, Value>, name: &str) -> Result<T, LearnError> {
    let Some(value) = values.remove(name) else { return Ok(T::default()) };
    serde_json::from_value(value).map_err(|error| LearnError::param(name, error.to_string()))
}

fn read_names(params: &ParameterReader<'_>, name: &str) -> Result<Vec<String>, LearnError> {
    let Some(value) = params.get(name) else { return Ok(Vec::new()) };
    parse_names(value).ok_or_else(|| invalid_value_error(name, value, &NAMES.describe()))
}

fn check_raw_columns(columns: &[RawColumn], framework: ModuleFramework, task: PredictionTask) -> Result<(), LearnError> {
    let mut keys = vec!["features", "categories", "weight"];
    keys.extend((task != PredictionTask::Custom).then_some("target"));
    for column in columns {
        if column.is_target && task != PredictionTask::Custom {
            return Err(LearnError::param("target_columns", "this parameter needs `task: custom`")
                .hint("set it, or use `columns.target`"));
        }
        if column.number_type.is_some() && framework == ModuleFramework::Keras {
            return Err(LearnError::param(column.parameter(), "Keras models do not support this parameter")
                .hint("use `algorithm: torch`"));
        }
        if keys.contains(&column.name.as_str()) {
            let error = LearnError::param(column.parameter(), format!("the batch already has an entry `{}`", column.name));
            return Err(error.hint("list the column once, or rename it in `prepare`"));
        }
        keys.push(&column.name);
    }
    Ok(())
}

fn read_task(params: &ParameterReader<'_>, framework: ModuleFramework) -> Result<PredictionTask, LearnError> {
    let task = params.task(TASKS)?;
    if task == PredictionTask::Custom && framework == ModuleFramework::Keras {
        return Err(LearnError::param("task", "Keras models do not support `custom`").hint("use `algorithm: torch`"));
    }
    Ok(task)
}

fn read_arguments(params: &ParameterReader<'_>) -> Result<BTreeMap<String, Value>, LearnError> {
    let Some(value) = params.get("arguments") else { return Ok(BTreeMap::new()) };
    let arguments = to_parameter_map(value).map_err(|_| invalid_value_error("arguments", value, "a map of keyword arguments"))?;
    match ["schema", "pretrained"].into_iter().find(|name| arguments.contains_key(*name)) {
        Some(name) => Err(LearnError::param("arguments", format!("Sheaf passes `{name}` itself")).hint("use another name")),
        None => Ok(arguments),
    }
}

fn read_reference(params: &ParameterReader<'_>) -> Result<String, LearnError> {
    let hint = "for the class `Net` in net.py, write `module: net:Net`";
    let value = params.get("module").ok_or_else(|| LearnError::param("module", "this parameter is required").hint(hint))?;
    let is_identifier = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    let reference = value.as_str().filter(|text| text.matches(':').count() == 1 && text.split([':', '.']).all(is_identifier));
    reference.map(str::to_owned).ok_or_else(|| invalid_value_error("module", value, "of the form `module:name`").hint(hint))
}

fn read_step_options(params: &ParameterReader<'_>, local_steps: u32) -> Result<StepOptions, LearnError> {
    let is_set = |name: &str| if name == "local_steps" { local_steps > 1 } else { params.get(name).is_some() };
    for (name, other) in [("max_steps", "local_steps"), ("warmup_steps", "local_steps"), ("warmup_steps", "warmup")] {
        if is_set(name) && is_set(other) {
            return Err(LearnError::param(name, format!("this cannot be combined with `{other}`")).hint("remove one of them"));
        }
    }
    let built_in =
        ["optimizer", "learning_rate", "momentum", "weight_decay", "schedule", "warmup", "warmup_steps", "local_steps"];
    Ok(StepOptions {
        max_steps: params.optional_integer("max_steps")?,
        warmup_steps: params.optional_integer("warmup_steps")?,
        max_grad_norm: params.optional_number("max_grad_norm")?,
        built_in_parameter: built_in.into_iter().find(|name| is_set(name)),
    })
}

/// Validates the parameters and builds the learner. It runs no user code.
pub(super) fn build(
    framework: ModuleFramework,
    spec: &ProgramSpec,
    simd: SimdLevel,
) -> Result<Box<dyn DistributedProgram>, LearnError> {
    Ok(Box::new(ErasedAlgorithm(create_learner(framework, spec, simd)?)))
}

/// Returns the module that a program of the learner `torch` or `keras` trains.
pub fn read_definition(spec: &ProgramSpec) -> Result<ModuleDefinition, LearnError> {
    let framework = serde_json::from_value(Value::from(spec.name.as_str()))
        .map_err(|_| LearnError::param("algorithm", format!("`{}` does not train a module", spec.name)))?;
    Ok(create_learner(framework, spec, SimdLevel::detect())?.into_definition())
}

fn create_learner(framework: ModuleFramework, spec: &ProgramSpec, simd: SimdLevel) -> Result<ModuleLearner, LearnError> {
    let mut values = to_parameter_map(&spec.params)?;
    let environment: PythonEnvironment = take_pinned(&mut values, "environment")?;
    let files: Option<FileBundle> = take_pinned(&mut values, "files")?;
    let params = ParameterReader::new(&values, PARAMS)?;
    if let Some(feature) = spec.schema.features.iter().find(|feature| feature.kind.is_sparse()) {
        let error =
            LearnError::param("algorithm", format!("feature `{}` is sparse, but a module takes dense features", feature.name));
        return Err(error.hint("pass the column as a category, or name it in `text_columns`"));
    }
    let task = read_task(&params, framework)?;
    let row_task = if task == PredictionTask::Custom { PredictionTask::Regression } else { task };
    let mut settings = mlp::read_settings(row_task, &params, &spec.schema, simd)?;
    let block_rows = params.optional_integer("block")?;
    let options = read_step_options(&params, settings.local_steps)?;
    if let (Some(steps), None) = (options.max_steps, params.get("epochs")) {
        // An epoch has at least one step.
        settings.optimizer.epochs = steps;
    }
    for parameter in PARAMS.iter().filter(|parameter| parameter.name.ends_with("_columns")) {
        read_names(&params, parameter.name)?;
    }
    let raw_columns = list_raw_columns(&values);
    check_raw_columns(&raw_columns, framework, task)?;
    if params.get("pretrained").is_some() {
        let source = params.text("pretrained")?;
        // Job files are checked with an empty schema, before they are pinned.
        if files.is_none() && !spec.schema.features.is_empty() {
            let error = LearnError::param("pretrained", format!("the files of `{source}` were not stored with the job"));
            return Err(error.hint("submit the job with the `sheaf` command"));
        }
    }
    let definition = ModuleDefinition {
        framework,
        arguments: read_arguments(&params)?,
        freeze: read_names(&params, "freeze")?,
        module: read_reference(&params)?,
        raw_columns,
        task,
        seed: settings.seed,
        environment,
        files,
    };
    Ok(ModuleLearner::new(settings, options, definition, block_rows))
}
