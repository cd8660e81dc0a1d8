//! The step inputs, broadcast variables and partial results of module training.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::DataSplit;
use sheaf_numeric::partial::MergeablePartial;

use super::batches::RowBlock;
use super::float_bytes::FloatBytes;
use super::gradients::{GradientChunk, GradientLayout, GradientSums};
use super::step_options::TrainingPosition;
use super::tensors::{ModuleSums, ModuleTensors};
use super::update_log::{LogCompaction, UpdateLog};
use crate::networks::messages::{MlpPartial, add_loss};
use crate::networks::outer_optimizer::InnerScaling;
use crate::networks::replicas::ReplicaSlice;
use crate::networks::settings::MlpTrainingPlan;

/// The broadcast variable, which the statistics pass determines.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ModulePlan {
    pub preprocessing: MlpTrainingPlan,
    /// The largest number of rows in a forward pass, unless the layout has another.
    pub block_rows: usize,
    pub batch_size: usize,
}

/// The properties of a module that only a subprocess can determine.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ModuleLayout {
    /// The size of each trainable parameter, and whether weight decay applies to it.
    pub parameters: Vec<(usize, bool)>,
    /// A description of the numerics of the subprocess, and a hash of the module's initial state.
    pub fingerprint: [String; 2],
    /// Whether the module defines `configure_optimizers`.
    pub has_optimizer: bool,
    pub gradient: GradientLayout,
    /// Whether an input has texts, bytes or lists, whose lengths differ from row to row.
    pub has_ragged_inputs: bool,
    /// For the task `custom`, the name and the type of each output column.
    pub output_columns: Vec<(String, String)>,
    /// The size of the blocks, if they must not be cut at the ends of shards.
    pub whole_block_rows: Option<usize>,
    /// The splits whose evaluation ends with hooks of the module. With validation, its epochs start with hooks too.
    pub hooked_splits: Vec<DataSplit>,
    /// What the first subprocess has found out about the module's methods. Only the other subprocesses read it.
    pub conventions: String,
}

impl ModuleLayout {
    pub fn count_parameters(&self) -> usize {
        self.parameters.iter().map(|(size, _)| size).sum()
    }
}

/// The tensors that a step computes with.
#[derive(Debug, Serialize, Deserialize)]
pub enum TensorSource {
    Log(UpdateLog),
    /// In a step loop, the log that the learner of this process has. Encoding it in every step would copy its updates.
    LeasedLog,
    /// In local SGD, all trainable parameters followed by the buffers. They are empty if the request does not need them.
    Weights(FloatBytes),
}

/// The rows of a round of local SGD, and its position.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepRows {
    /// The number of completed epochs.
    pub epoch: u32,
    /// The number of completed steps in this epoch.
    pub step: u32,
    /// The number of steps in an epoch.
    pub steps: u32,
    pub slices: Vec<ReplicaSlice>,
}

/// The computation that the coordinator requests in one step.
#[derive(Debug, Serialize, Deserialize)]
pub enum ModuleRequest {
    Statistics,
    /// Constructs the module, and tries it on a few blocks.
    Initialize,
    /// Stores the rows that blocks may borrow in this epoch, and on one shard a snapshot of the best epoch.
    StartEpoch {
        lends_rows: bool,
        snapshot_shard: Option<u32>,
    },
    /// Computes the gradients of one batch. The worker of its first shard also compacts the log.
    Batch(Vec<RowBlock>, Option<LogCompaction>),
    /// Runs one round of local SGD.
    Round(StepRows, InnerScaling, ModuleTensors),
    /// Computes the loss of a split, and stores the records of its blocks.
    Evaluate(DataSplit),
    /// Merges the records that these shards have stored, and runs the hooks that end an epoch or the test.
    Summarize(DataSplit, Vec<u32>),
    /// Stores the final weights, including the frozen ones.
    Export,
}

/// The input of one step.
#[derive(Debug, Serialize, Deserialize)]
pub struct ModuleStepInput {
    /// The shards that take part, in ascending order; `None` means all. It must stay first, to be decoded by itself.
    pub active_shards: Option<Vec<u32>>,
    pub layout: ModuleLayout,
    pub position: TrainingPosition,
    /// The start of the names of the blobs that only this epoch needs.
    pub blob_prefix: String,
    pub request: ModuleRequest,
    pub tensors: TensorSource,
}

impl ModuleStepInput {
    /// Returns the data split that the step reads.
    pub fn split(&self) -> DataSplit {
        if let ModuleRequest::Evaluate(split) = self.request { split } else { DataSplit::Train }
    }
}

/// The result of the hooks that end an epoch or the test.
#[derive(Debug, Serialize, Deserialize)]
pub struct HookSummary {
    pub validation_loss: Option<f64>,
    /// The finite values that the module has logged.
    pub logged: BTreeMap<String, f64>,
    /// Whether the module has set `trainer.should_stop`.
    pub should_stop: bool,
    pub warnings: Vec<String>,
}

/// The result of one step on some shards.
#[derive(Debug, Serialize, Deserialize)]
pub enum ModulePartial {
    Statistics(MlpPartial),
    /// The layout, warnings for the user and, in local SGD, the initial values of each parameter and then of all buffers.
    Initialized(Box<ModuleLayout>, Vec<String>, Vec<FloatBytes>),
    Gradient(GradientSums),
    /// The result of a round of local SGD.
    Sums(ModuleSums),
    /// The sums of loss and weight, and the shards that have stored records.
    Evaluated([f64; 2], Vec<u32>),
    /// The summary, and the record from which the other replicas repeat the end of the epoch.
    Summarized(HookSummary, GradientChunk),
    /// The hash of the stored weights.
    Exported(String),
    /// An error message. The worker reports failed calls of user code itself, so that they can be retried.
    Failed(String),
    /// An error message of the store.
    StoreFailed(String),
}

impl MergeablePartial for ModulePartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Self::Failed(_) | Self::StoreFailed(_), _) => {}
            (_, failure @ (Self::Failed(_) | Self::StoreFailed(_))) => *self = failure,
            (Self::Gradient(left), Self::Gradient(right)) => left.merge(right),
            (Self::Statistics(left), Self::Statistics(right)) => left.merge(right),
            (Self::Sums(left), Self::Sums(right)) => left.merge(right),
            (Self::Evaluated(loss, shards), Self::Evaluated(right_loss, right_shards)) => {
                add_loss(loss, right_loss);
                shards.extend(right_shards);
            }
            _ => *self = Self::Failed("cannot merge partial results from different steps".into()),
        }
    }
}
