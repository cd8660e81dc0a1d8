//! Options of synchronous training that apply to single optimizer steps: a step limit, warm-up and gradient clipping.

use serde::{Deserialize, Serialize};

use crate::networks::optimizer::{NetworkOptimizer, OptimizerKind};

/// The options that only the learners of modules have. A subprocess receives them too.
#[derive(Debug, Clone, Default, Serialize)]
pub struct StepOptions {
    /// The number of epochs, unless only `max_steps` limits the training.
    pub max_epochs: Option<u32>,
    /// The number of rows in a forward pass, if the job sets it.
    pub block: Option<u32>,
    /// Whether an incomplete batch at the end of an epoch is left out.
    pub drop_last: bool,
    /// The logged value that early stopping follows instead of the validation loss.
    pub monitor: Option<String>,
    /// Whether larger values of it are better.
    pub maximizes: bool,
    /// The number of steps after which training ends.
    pub max_steps: Option<u32>,
    /// The number of steps after which the learning rate reaches its peak.
    pub warmup_steps: Option<u32>,
    /// The largest L2 norm of a batch's gradient.
    pub max_grad_norm: Option<f64>,
    /// A parameter of the built-in optimizer that the job sets, if any. The module's own optimizer would ignore it.
    pub built_in_parameter: Option<&'static str>,
}

/// The position in the training, with the names of Lightning's `Trainer`, as which the module sees it.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct TrainingPosition {
    /// The number of completed epochs.
    pub current_epoch: u32,
    /// The number of completed steps in all epochs.
    pub global_step: u64,
    /// The number of steps in an epoch.
    pub num_training_batches: u32,
    /// The number of steps of the whole training, unless it stops early.
    pub estimated_stepping_batches: u64,
    /// The validation loss of the last epoch.
    pub validation_loss: Option<f64>,
}

/// The kind of an entry of the update log. Only a module with hooks has entries for epochs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateKind {
    Step,
    /// It has no chunk.
    EpochStart,
    /// Its only chunk is the record of the validation.
    EpochEnd,
}

/// Everything except the gradient that a subprocess needs for one optimizer step.
#[derive(Debug, Serialize, Deserialize)]
pub struct UpdateSettings {
    pub kind: UpdateKind,
    pub position: TrainingPosition,
    /// The total weight of the batch, by which the gradients are divided.
    pub weight: f64,
    /// The number of its rows, by which the changes of the buffers are divided.
    pub rows: usize,
    pub max_grad_norm: Option<f64>,
    /// The built-in optimizer, which the remaining fields configure. A module's own optimizer does not read them.
    pub method: OptimizerKind,
    pub learning_rate: f64,
    pub momentum: f64,
    pub weight_decay: f64,
}

impl StepOptions {
    /// Returns the built-in optimizer's learning rate in one step. A schedule that counts steps decays only after the
    /// warm-up, like those of Transformers.
    pub(super) fn compute_learning_rate(&self, optimizer: &NetworkOptimizer, position: &TrainingPosition) -> f64 {
        if self.max_steps.is_none() && self.warmup_steps.is_none() {
            // A schedule that counts epochs is evaluated at the midpoint of the batch.
            return optimizer.learning_rate_at((position.global_step as f64 + 0.5) / f64::from(position.num_training_batches));
        }
        let warmup = self.warmup_steps.map_or(optimizer.warmup * f64::from(position.num_training_batches), f64::from);
        let step = position.global_step as f64;
        let factor = match step < warmup {
            true => step / warmup,
            false => optimizer.schedule.factor((step - warmup) / (position.estimated_stepping_batches as f64 - warmup)),
        };
        optimizer.learning_rate * factor
    }
}
