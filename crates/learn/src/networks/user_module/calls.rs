//! Calls of the handlers in the runner's `network_handlers.py`, and the encoding of the rows that they receive.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sheaf_errors::{LearnError, UserCodeError};
use sheaf_learn_core::blob::{encode_f32, encode_u32};
use sheaf_learn_core::program::reduce_scatter::slice_evenly;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard, FeatureKind, NULL};
use sheaf_model_spec::task::PredictionTask;
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment, RawColumn, UserCodeReply, UserCodeRequest, UserCodeRunner};

use super::callbacks::{ModuleCallbacks, RowLocator, TensorAccess};
use super::gradients::GradientLayout;
use super::step_options::{StepOptions, TrainingPosition};
use crate::networks::input_scales::InputScales;
use crate::networks::inputs::NetworkInputs;
use crate::networks::loss::TrainingTarget;

/// The number of blocks in one call that evaluates or scores rows. It keeps a call well within its time limit.
pub const BLOCKS_PER_CALL: usize = 16;

/// The library that a module is written with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModuleFramework {
    /// PyTorch.
    Torch,
    /// Keras 3 on TensorFlow.
    Keras,
}

/// Everything except the schema that a subprocess needs to construct a module.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ModuleDefinition {
    /// The library.
    pub framework: ModuleFramework,
    /// The class or function, as `module:name`.
    pub module: String,
    /// Its keyword arguments.
    pub arguments: BTreeMap<String, Value>,
    /// The patterns of the parameters that are not trained.
    pub freeze: Vec<String>,
    /// The columns that the module receives unchanged.
    pub raw_columns: Vec<RawColumn>,
    /// The prediction task.
    pub task: PredictionTask,
    /// The seed of the initial weights.
    pub seed: u64,
    /// The code and packages.
    pub environment: PythonEnvironment,
    /// The pretrained files.
    pub files: Option<FileBundle>,
    /// The way in which rows become batches, if it is not the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loader: Option<ModuleLoader>,
    /// Whether forward passes use mixed precision with bfloat16.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_bfloat16: bool,
}

/// The counterpart of a `Dataset` and a `DataLoader`. Its functions are given as `module:name`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ModuleLoader {
    /// The shape of a row's input.
    pub input_shape: Option<Vec<u64>>,
    /// The function that is applied to the input of each row.
    pub transform: Option<String>,
    /// Its replacement outside training.
    pub eval_transform: Option<String>,
    /// The function that turns a list of samples into a batch.
    pub collate_fn: Option<String>,
}

/// The size of a module, and the memory that training it needs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ModuleMemory {
    /// The number of trainable values.
    pub parameters: u64,
    /// The estimated memory of a worker for each thread that trains, with its subprocess but without activations.
    pub bytes_per_thread: u64,
}

impl ModuleDefinition {
    /// Constructs the module in a subprocess, and returns its size.
    pub fn measure(self, schema: &EncodedSchema, runner: &UserCodeRunner) -> Result<ModuleMemory, LearnError> {
        let caller = ModuleCaller::new(self, schema);
        read_result(&caller.call(runner, "measure", &CallArguments::default(), &[], &|_| None, TensorAccess::Weights(&[]))?)
    }
}

/// The JSON arguments of a call.
#[derive(Debug, Default, Serialize)]
pub struct CallArguments<'a> {
    /// The number of rows and the random seed of each block.
    pub blocks: Vec<(usize, u32)>,
    /// The largest number of rows in a block. Scoring pads every block to it.
    pub block_rows: usize,
    /// The fingerprint that the subprocess must have during training.
    pub fingerprint: Option<&'a [String; 2]>,
    pub position: Option<TrainingPosition>,
    pub options: Option<&'a StepOptions>,
    pub batch_size: usize,
    pub split: Option<DataSplit>,
    /// The number of blocks of the split that precede these in their shard.
    pub first_block: usize,
    /// See `ModuleLayout::conventions`.
    pub conventions: Option<&'a str>,
    pub gradient: Option<&'a GradientLayout>,
    /// The key under which a subprocess caches the module: the name of the stage, or the hash of the trained weights.
    pub key: &'a str,
    /// In synchronous training, the steps of the update log's snapshot and of its end.
    pub log: Option<[u64; 2]>,
    /// The output columns of a trained model of the task `custom`.
    pub output_columns: &'a [(String, String)],
}

/// Calls the handlers for one module and schema.
pub struct ModuleCaller {
    pub definition: ModuleDefinition,
    /// The first payload of every call. A subprocess parses it only when it constructs the module.
    description: Vec<u8>,
    /// The position of each raw column in the schema.
    raw_positions: Vec<Option<usize>>,
}

impl ModuleCaller {
    pub fn new(definition: ModuleDefinition, schema: &EncodedSchema) -> Self {
        let description = json!({"definition": definition, "schema": schema}).to_string().into_bytes();
        let find = |column: &RawColumn| schema.features.iter().position(|feature| feature.name == column.name);
        let raw_positions = definition.raw_columns.iter().map(find).collect();
        Self { definition, description, raw_positions }
    }

    /// Encodes rows as payloads: numeric features, category indices, pairs of target and weight, and then the lengths and
    /// the bytes of each raw column. `rows` are the positions of `inputs` in the shard. Without `targets`, the target
    /// columns are left out too.
    pub fn encode_rows(
        &self,
        inputs: NetworkInputs,
        targets: &[TrainingTarget],
        shard: &EncodedShard,
        rows: &[usize],
    ) -> Result<Vec<Vec<u8>>, LearnError> {
        let has_targets = !targets.is_empty();
        let targets = encode_f32(targets.iter().flat_map(|row| [row.target, row.weight]));
        let mut payloads = vec![encode_f32(inputs.numeric_values), encode_u32(inputs.codes), targets];
        let raw_columns = self.raw_positions.iter().zip(&self.definition.raw_columns);
        for (position, RawColumn { name, .. }) in raw_columns.filter(|(_, column)| has_targets || !column.is_target) {
            let column = position.and_then(|position| shard.columns.get(position));
            let column = column.ok_or_else(|| LearnError::Data(format!("column `{name}` is not an input of the module")))?;
            let values: Vec<Option<&[u8]>> = rows.iter().map(|row| column.byte_value(*row)).collect();
            payloads.push(encode_u32(values.iter().map(|value| value.map_or(NULL, |bytes| bytes.len() as u32))));
            payloads.push(values.into_iter().flatten().collect::<Vec<_>>().concat());
        }
        Ok(payloads)
    }

    pub fn call(
        &self,
        runner: &UserCodeRunner,
        handler: &str,
        arguments: &CallArguments<'_>,
        rows: &[Vec<u8>],
        locate_row: RowLocator<'_>,
        tensors: TensorAccess<'_>,
    ) -> Result<UserCodeReply, UserCodeError> {
        let arguments = serde_json::value::to_raw_value(arguments).expect("the arguments are plain data");
        let payloads: Vec<&[u8]> = std::iter::once(self.description.as_slice()).chain(rows.iter().map(Vec::as_slice)).collect();
        runner.call(UserCodeRequest {
            environment: &self.definition.environment,
            handler: &format!("network_handlers.{handler}"),
            label: &self.definition.module,
            arguments: &arguments,
            bundles: self.definition.files.as_slice(),
            payloads: &payloads,
            callback: Some(&ModuleCallbacks { runner, tensors, locate_row }),
            is_memoized: false,
        })
    }
}

/// Returns the scales that give numeric features the values that the feature steps define. Unlike a multilayer
/// perceptron, a module gets no further standardization, which would destroy token IDs and pixels.
pub fn read_schema_scales(schema: &EncodedSchema) -> InputScales {
    let mut scales = InputScales::default();
    for feature in &schema.features {
        if let FeatureKind::Numeric { shift, scale } = feature.kind {
            scales.center.push(shift);
            scales.factor.push(scale);
        }
    }
    scales
}

/// Cuts a range into blocks of nearly equal size, because batch normalization is unstable on a short last block.
pub fn cut_into_blocks(positions: Range<usize>, block_rows: usize) -> Vec<Range<usize>> {
    let count = positions.len().div_ceil(block_rows);
    let blocks = (0..count).map(|index| slice_evenly(positions.len(), count, index));
    blocks.map(|block| positions.start + block.start..positions.start + block.end).collect()
}

/// Decodes the JSON result of a handler.
pub fn read_result<T: DeserializeOwned>(reply: &UserCodeReply) -> Result<T, LearnError> {
    serde_json::from_str(reply.result.get()).map_err(|_| malformed_reply_error())
}

pub fn malformed_reply_error() -> LearnError {
    LearnError::Data("the reply of the Python subprocess does not match the module".into())
}
