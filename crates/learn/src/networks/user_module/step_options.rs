//! Options of synchronous training that apply to single optimizer steps: a step limit, warm-up and gradient clipping.

use serde::{Deserialize, Serialize};

use crate::networks::optimizer::{NetworkOptimizer, OptimizerKind};

/// The options that only the learners of modules have.
#[derive(Debug, Clone, Copy, Default)]
pub struct StepOptions {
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

/// Everything except the gradient that a subprocess needs for one optimizer step.
#[derive(Debug, Serialize, Deserialize)]
pub struct UpdateSettings {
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
