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
use crate::networks::user_module::{ModuleDefinition, ModuleFramework, ModuleLearner, ModuleLoader, StepOptions};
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
const SHAPE: ParameterRange =
    ParameterRange::Other("a list of positive integers", r#"{"type": "array", "items": {"type": "integer", "minimum": 1}}"#);
const FUNCTION: ParameterRange = ParameterRange::Text("a reference such as data:augment");
const EARLY_STOPPING: ParameterRange = ParameterRange::Other(
    "{rounds: positive integer, monitor: logged name, mode: min or max} or false",
    r#"{"oneOf": [{"const": false}, {"type": "object", "required": ["rounds"], "additionalProperties": false, "properties": {"rounds": {"type": "integer", "minimum": 1}, "monitor": {"type": "string"}, "mode": {"enum": ["min", "max"]}}}]}"#,
);
const MODULE_HINT: &str = "for the class `Net` in net.py, write `module: net:Net`";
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
    define_parameter("input_shape", SHAPE, ABSENT, "the shape in which a PyTorch module receives the features or the list of a row, such as [1, 28, 28]"),
    define_parameter("transform", FUNCTION, ABSENT, "the Python function that is applied to the input of each row, as in a PyTorch `Dataset`"),
    define_parameter("eval_transform", FUNCTION, ParameterDefault::Depends("`transform`"), "the function that replaces `transform` in evaluation and scoring"),
    define_parameter("collate_fn", FUNCTION, ABSENT, "the Python function that turns a list of samples into a batch, as in a PyTorch `DataLoader`"),
    define_parameter("drop_last", ParameterRange::Boolean, ParameterDefault::Fixed("false"), "leave out the last batch of an epoch if it is incomplete"),
    define_parameter("precision", ParameterRange::OneOf(&["float32", "bf16"]), ParameterDefault::Fixed("float32"), "with `bf16`, a PyTorch module runs in mixed precision, and its weights stay float32"),
    define_parameter("pretrained", ParameterRange::Text("a file, a folder or a hub name"), ABSENT, "the weights that training starts from"),
    define_parameter("freeze", NAMES, ABSENT, "layers or parameters that are not trained; `*` matches any characters"),
    mlp::EPOCHS,
    define_parameter("max_steps", COUNT, ABSENT, "number of optimizer steps after which training ends; `epochs` then applies only if it is set"),
    define_parameter("batch_size", ParameterRange::Integer(1, 1 << 20), ParameterDefault::Depends("1/256 of the training rows, rounded up to a power of two from 32 to 4096"), "number of rows per optimizer step, over all workers").with_aliases(&["mini_batch_size"]),
    define_parameter("block", ParameterRange::Integer(1, 1 << 16), ParameterDefault::Depends("a quarter of `batch_size`, from 16 to 512, or the whole batch if its rows affect each other"), "largest number of rows per forward pass; the blocks of a batch run in parallel").with_aliases(&["micro_batch_size"]),
    mlp::LEARNING_RATE,
    mlp::OPTIMIZER,
    mlp::MOMENTUM,
    mlp::WEIGHT_DECAY,
    mlp::SCHEDULE,
    mlp::WARMUP,
    define_parameter("warmup_steps", ParameterRange::Integer(0, 1 << 30), ABSENT, "number of steps over which the learning rate increases from 0 to `learning_rate`, before `schedule` begins"),
    define_parameter("max_grad_norm", POSITIVE, ABSENT, "largest L2 norm of the gradient of a batch; a larger gradient is scaled down").with_aliases(&["gradient_clip_val"]),
    ParameterSpec { range: EARLY_STOPPING, doc: "stop when the validation loss, or the logged value `monitor`, has not improved for this many epochs, and keep the weights of the best epoch", ..mlp::EARLY_STOPPING },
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

fn read_reference(params: &ParameterReader<'_>, name: &str, hint: &str) -> Result<Option<String>, LearnError> {
    let Some(value) = params.get(name) else { return Ok(None) };
    let is_identifier = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
    let reference = value.as_str().filter(|text| text.matches(':').count() == 1 && text.split([':', '.']).all(is_identifier));
    let reference = reference.ok_or_else(|| invalid_value_error(name, value, "of the form `module:name`").hint(hint))?;
    Ok(Some(reference.to_owned()))
}

fn read_loader(params: &ParameterReader<'_>) -> Result<Option<ModuleLoader>, LearnError> {
    let read_shape = |value: &Value| {
        let sizes: Option<Vec<u64>> = value.as_array().and_then(|sizes| sizes.iter().map(Value::as_u64).collect());
        sizes.filter(|sizes| !sizes.contains(&0)).ok_or_else(|| invalid_value_error("input_shape", value, &SHAPE.describe()))
    };
    let hint = "for `augment` in data.py, write `data:augment`";
    let loader = ModuleLoader {
        input_shape: params.get("input_shape").map(read_shape).transpose()?,
        transform: read_reference(params, "transform", hint)?,
        eval_transform: read_reference(params, "eval_transform", hint)?,
        collate_fn: read_reference(params, "collate_fn", hint)?,
    };
    Ok((loader != ModuleLoader::default()).then_some(loader))
}

/// Removes the keys of `early_stopping` that other learners lack. Returns `monitor`, and whether it is maximized.
fn take_monitor(values: &mut BTreeMap<String, Value>) -> Result<(Option<String>, bool), LearnError> {
    let Some(Value::Object(keys)) = values.get_mut("early_stopping") else { return Ok((None, false)) };
    match (keys.remove("monitor"), keys.remove("mode")) {
        (None, None) => Ok((None, false)),
        (Some(Value::String(name)), None) if name.contains("loss") => Ok((Some(name), false)),
        (Some(Value::String(name)), Some(Value::String(mode))) if mode == "min" || mode == "max" => {
            Ok((Some(name), mode == "max"))
        }
        _ => Err(LearnError::param("early_stopping", "`monitor` must name a logged value, and `mode` must be `min` or `max`")
            .hint("for example, use `{rounds: 3, monitor: val_acc, mode: max}`")),
    }
}

fn check_keras_parameters(params: &ParameterReader<'_>, options: &StepOptions, uses_bfloat16: bool) -> Result<(), LearnError> {
    let of_loader = ["input_shape", "transform", "eval_transform", "collate_fn"].map(|name| (name, params.get(name).is_some()));
    let others = [("precision", uses_bfloat16), ("early_stopping", options.monitor.is_some())];
    match of_loader.into_iter().chain(others).find(|(_, is_set)| *is_set) {
        Some((name, _)) => {
            Err(LearnError::param(name, "Keras models do not support this setting").hint("use `algorithm: torch`"))
        }
        None => Ok(()),
    }
}

fn read_step_options(params: &ParameterReader<'_>, local_steps: u32) -> Result<StepOptions, LearnError> {
    let drop_last = params.flag("drop_last")?;
    let is_set = |name: &str| match name {
        "local_steps" => local_steps > 1,
        "drop_last" => drop_last,
        _ => params.get(name).is_some(),
    };
    let conflicts =
        [("max_steps", "local_steps"), ("drop_last", "local_steps"), ("warmup_steps", "local_steps"), ("warmup_steps", "warmup")];
    for (name, other) in conflicts {
        if is_set(name) && is_set(other) {
            return Err(LearnError::param(name, format!("this cannot be combined with `{other}`")).hint("remove one of them"));
        }
    }
    let built_in =
        ["optimizer", "learning_rate", "momentum", "weight_decay", "schedule", "warmup", "warmup_steps", "local_steps"];
    Ok(StepOptions {
        max_epochs: (is_set("epochs") || !is_set("max_steps")).then_some(params.integer("epochs")?),
        block: params.optional_integer("block")?,
        drop_last,
        max_steps: params.optional_integer("max_steps")?,
        warmup_steps: params.optional_integer("warmup_steps")?,
        max_grad_norm: params.optional_number("max_grad_norm")?,
        built_in_parameter: built_in.into_iter().find(|name| is_set(name)),
        ..StepOptions::default()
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
    let (monitor, maximizes) = take_monitor(&mut values)?;
    let params = ParameterReader::new(&values, PARAMS)?;
    if let Some(feature) = spec.schema.features.iter().find(|feature| feature.kind.is_sparse()) {
        let error =
            LearnError::param("algorithm", format!("feature `{}` is sparse, but a module takes dense features", feature.name));
        return Err(error.hint("pass the column as a category, or name it in `text_columns`"));
    }
    let task = read_task(&params, framework)?;
    let row_task = if task == PredictionTask::Custom { PredictionTask::Regression } else { task };
    let mut settings = mlp::read_settings(row_task, &params, &spec.schema, simd)?;
    let options = StepOptions { monitor, maximizes, ..read_step_options(&params, settings.local_steps)? };
    let uses_bfloat16 = params.choice("precision", &[("float32", false), ("bf16", true), ("bf16-mixed", true)])?;
    if framework == ModuleFramework::Keras {
        check_keras_parameters(&params, &options, uses_bfloat16)?;
    }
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
        module: read_reference(&params, "module", MODULE_HINT)?
            .ok_or_else(|| LearnError::param("module", "this parameter is required").hint(MODULE_HINT))?,
        raw_columns,
        task,
        seed: settings.seed,
        environment,
        files,
        loader: read_loader(&params)?,
        uses_bfloat16,
    };
    Ok(ModuleLearner::new(settings, options, definition))
}
