//! The step inputs, broadcast variables and partial results of module training.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::DataSplit;
use sheaf_numeric::partial::MergeablePartial;

use super::float_bytes::FloatBytes;
use super::gradients::{GradientLayout, GradientSums};
use super::step_options::TrainingPosition;
use super::tensors::{ModuleSums, ModuleTensors};
use super::update_log::{LogCompaction, UpdateLog};
use crate::networks::messages::MlpPartial;
use crate::networks::outer_optimizer::InnerScaling;
use crate::networks::replicas::ReplicaSlice;
use crate::networks::settings::MlpTrainingPlan;

/// The broadcast variable, which the statistics pass determines.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ModulePlan {
    pub preprocessing: MlpTrainingPlan,
    /// The largest number of rows in a forward pass.
    pub block_rows: usize,
}

/// The properties of a module that only a subprocess can determine.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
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

/// The rows of a training step, and its position.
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
    /// Constructs the module, and tries it on one block.
    Initialize,
    /// Computes the gradients of one batch. The worker of its first shard also compacts the log.
    Batch(StepRows, Option<LogCompaction>),
    /// Runs one round of local SGD.
    Round(StepRows, InnerScaling, ModuleTensors),
    /// Computes the validation loss.
    Validate,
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
    pub request: ModuleRequest,
    pub tensors: TensorSource,
}

impl ModuleStepInput {
    /// Returns the data split that the step reads.
    pub fn split(&self) -> DataSplit {
        if matches!(self.request, ModuleRequest::Validate) { DataSplit::Validation } else { DataSplit::Train }
    }
}

/// The result of one step on some shards.
#[derive(Debug, Serialize, Deserialize)]
pub enum ModulePartial {
    Statistics(MlpPartial),
    /// The layout, warnings for the user and, in local SGD, the initial values of each parameter and then of all buffers.
    Initialized(ModuleLayout, Vec<String>, Vec<FloatBytes>),
    Gradient(GradientSums),
    /// The result of a round of local SGD, or only the loss of validation rows.
    Sums(ModuleSums),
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
            _ => *self = Self::Failed("cannot merge partial results from different steps".into()),
        }
    }
}
