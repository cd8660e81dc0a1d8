//! The step inputs, broadcast variables and partial results of module training.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::DataSplit;
use sheaf_numeric::partial::MergeablePartial;
use xxhash_rust::xxh3::xxh3_128;

use super::float_bytes::FloatBytes;
use super::step_options::TrainingPosition;
use super::tensors::{ModuleSums, ModuleTensors};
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
}

impl ModuleLayout {
    pub fn count_parameters(&self) -> usize {
        self.parameters.iter().map(|(size, _)| size).sum()
    }
}

/// All trainable parameters followed by the buffers, with their hash.
#[derive(Debug, Serialize, Deserialize)]
pub struct SharedWeights(u128, FloatBytes);

impl SharedWeights {
    pub fn new(values: FloatBytes) -> Self {
        Self(xxh3_128(&values.0), values)
    }

    pub fn as_payload(&self) -> (u128, &[u8]) {
        (self.0, self.1.0.as_slice())
    }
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

/// The input of the module's own optimizer.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct OptimizerInput {
    /// The state of the optimizer and its schedulers, which only a subprocess can decode.
    pub state: FloatBytes,
    /// The sums of a batch's gradients.
    pub gradients: Vec<FloatBytes>,
    /// The total weight of the batch.
    pub weight: f64,
}

/// The computation that the coordinator requests in one step.
#[derive(Debug, Serialize, Deserialize)]
pub enum ModuleRequest {
    Statistics,
    /// Constructs the module, and tries it on one block.
    Initialize,
    /// Computes the gradients of one batch.
    Batch(StepRows, SharedWeights),
    /// Takes a step of the module's own optimizer.
    Optimize(OptimizerInput, SharedWeights),
    /// Runs one round of local SGD.
    Round(StepRows, InnerScaling, ModuleTensors),
    /// Computes the validation loss.
    Validate(SharedWeights),
    /// Stores the final weights, including the frozen ones.
    Export(SharedWeights),
}

/// The input of one step.
#[derive(Debug, Serialize, Deserialize)]
pub struct ModuleStepInput {
    /// The shards that take part, in ascending order; `None` means all. It must stay first, to be decoded by itself.
    pub active_shards: Option<Vec<u32>>,
    pub layout: ModuleLayout,
    pub position: TrainingPosition,
    pub request: ModuleRequest,
}

impl ModuleStepInput {
    /// Returns the data split that the step reads.
    pub fn split(&self) -> DataSplit {
        if matches!(self.request, ModuleRequest::Validate(_)) { DataSplit::Validation } else { DataSplit::Train }
    }
}

/// The result of one step on some shards.
#[derive(Debug, Serialize, Deserialize)]
pub enum ModulePartial {
    Statistics(MlpPartial),
    /// The layout, warnings for the user, and the initial values of each parameter and then of all buffers.
    Initialized(ModuleLayout, Vec<String>, Vec<FloatBytes>),
    Sums(ModuleSums),
    /// The new state of the module's own optimizer, and the values of each parameter and then of all buffers.
    Optimized(FloatBytes, Vec<FloatBytes>),
    /// The hash of the stored weights.
    Exported(String),
    /// An error message. The worker reports failed calls of user code itself, so that they can be retried.
    Failed(String),
}

impl MergeablePartial for ModulePartial {
    fn merge(&mut self, right: Self) {
        match (&mut *self, right) {
            (Self::Failed(_), _) => {}
            (_, Self::Failed(message)) => *self = Self::Failed(message),
            (Self::Statistics(left), Self::Statistics(right)) => left.merge(right),
            (Self::Sums(left), Self::Sums(right)) => left.merge(right),
            _ => *self = Self::Failed("cannot merge partial results from different steps".into()),
        }
    }
}
