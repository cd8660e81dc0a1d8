//! The coordinator's side of module training: the state machine that orders the steps and applies their results.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, ProgressMetric};

use super::calls::malformed_reply_error;
use super::float_bytes::FloatBytes;
use super::messages::{ModuleLayout, ModulePartial, ModulePlan, ModuleRequest, ModuleStepInput, SharedWeights, StepRows};
use super::tensors::{ModuleSums, ModuleTensors};
use crate::networks::batching::default_batch_size;
use crate::networks::messages::add_loss;
use crate::networks::optimizer::TrainableWeights;
use crate::networks::outer_optimizer::OuterOptimizer;
use crate::networks::replicas::ReplicaSchedule;
use crate::networks::settings::{MlpTrainingPlan, TrainingSettings};

/// The largest number of floats in a step input, which must fit in a message of 128 MiB.
const MAX_STEP_VALUES: usize = 30_000_000;

/// The activity of the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum ModulePhase {
    Initialize,
    Train,
    Validate,
    Export,
}

/// The losses after an epoch.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct EpochSummary {
    /// The number of completed epochs.
    pub epochs: u32,
    /// The mean loss of the epoch's batches.
    pub loss: f64,
    pub validation_loss: Option<f64>,
}

/// The training state after the statistics pass.
#[derive(Debug, Serialize, Deserialize)]
pub struct ModuleProgress {
    pub plan: ModulePlan,
    pub summary: EpochSummary,
    pub warnings: Vec<String>,
    /// The hash of the final weights, once they are stored.
    pub exported_weights: Option<String>,
    phase: ModulePhase,
    schedule: ReplicaSchedule,
    /// The shard whose worker initializes and exports the module.
    first_shard: u32,
    layout: ModuleLayout,
    tensors: ModuleTensors,
    /// In local SGD, the outer optimizer of each parameter.
    outer_optimizers: Option<Vec<OuterOptimizer>>,
    /// The number of completed steps in the current epoch.
    step: u32,
    running_loss: [f64; 2],
    /// The epoch with the lowest validation loss and its weights, for early stopping.
    best: Option<(EpochSummary, FloatBytes)>,
}

impl ModuleProgress {
    /// Creates the state for `shards`, given as index and number of training rows.
    pub fn new(
        settings: &TrainingSettings,
        block_rows: Option<u32>,
        preprocessing: MlpTrainingPlan,
        shards: &[(u32, u32)],
    ) -> Self {
        let batch_size = settings.batch_size.unwrap_or_else(|| default_batch_size(shards, 0) as u32);
        let block_rows = block_rows.unwrap_or_else(|| batch_size.div_ceil(4).clamp(16, 512)).min(batch_size);
        let is_local = settings.local_steps > 1;
        let schedule = if is_local {
            // By default, a replica gets a whole block per step, since batch normalization needs more than a few rows.
            let replicas =
                if settings.replicas_are_explicit { settings.replicas } else { settings.replicas.min(batch_size / block_rows) };
            ReplicaSchedule::new(replicas, settings.local_steps, Some(batch_size), shards)
        } else {
            ReplicaSchedule::synchronous(batch_size, block_rows, shards)
        };
        Self {
            plan: ModulePlan { preprocessing, block_rows: block_rows as usize },
            summary: EpochSummary::default(),
            warnings: settings.unused_replicas_warning(shards.len()).into_iter().collect(),
            exported_weights: None,
            phase: ModulePhase::Initialize,
            schedule,
            first_shard: shards[0].0,
            layout: ModuleLayout::default(),
            tensors: ModuleTensors::default(),
            outer_optimizers: is_local.then(Vec::new),
            step: 0,
            running_loss: [0.0; 2],
            best: None,
        }
    }

    pub fn step_input(&self, settings: &TrainingSettings) -> ModuleStepInput {
        let weights = || SharedWeights::new(self.tensors.encode_weights());
        let (active_shards, request) = match self.phase {
            ModulePhase::Initialize => (Some(vec![self.first_shard]), ModuleRequest::Initialize),
            ModulePhase::Train => {
                let slices = self.schedule.round(self.step);
                let mut shards: Vec<u32> = slices.iter().map(|slice| slice.shard).collect();
                shards.dedup();
                let rows = StepRows { epoch: self.summary.epochs, step: self.step, steps: self.schedule.rounds(), slices };
                let request = match &self.outer_optimizers {
                    Some(outer) => {
                        ModuleRequest::Round(rows, outer[0].inner_scaling(settings.optimizer.method), self.tensors.clone())
                    }
                    None => ModuleRequest::Batch(rows, weights()),
                };
                (Some(shards), request)
            }
            ModulePhase::Validate => (None, ModuleRequest::Validate(weights())),
            ModulePhase::Export => {
                let best = self.best.as_ref().map(|(_, best)| SharedWeights::new(FloatBytes(best.0.clone())));
                (Some(vec![self.first_shard]), ModuleRequest::Export(best.unwrap_or_else(weights)))
            }
        };
        ModuleStepInput { active_shards, layout: self.layout.clone(), request }
    }

    /// Returns the number of floats in the input of a training step, and in each of its partial results.
    fn count_step_values(&self) -> usize {
        // Local SGD also sends two moments.
        let copies = if self.outer_optimizers.is_some() { 3 } else { 1 };
        copies * self.layout.count_parameters() + self.tensors.buffers.len()
    }

    /// Returns the size of the partial results of some workers, if the next step is a training step.
    pub fn estimate_exchange_bytes(&self, workers: u32) -> Option<u64> {
        (self.phase == ModulePhase::Train)
            .then(|| 4 * self.count_step_values() as u64 * u64::from(workers.min(self.schedule.replicas)))
    }

    /// Applies the merged result of a step.
    pub fn update(&mut self, settings: &TrainingSettings, total: Option<ModulePartial>) -> Result<AlgorithmProgress, LearnError> {
        match (self.phase, total) {
            (ModulePhase::Initialize, Some(ModulePartial::Initialized(layout, warnings, values))) => {
                self.layout = layout;
                self.warnings.extend(warnings);
                self.initialize(settings, &values)?;
            }
            (ModulePhase::Train, Some(ModulePartial::Sums(sums))) => self.apply_step(settings, &sums)?,
            (ModulePhase::Validate, Some(ModulePartial::Sums(ModuleSums { loss: [loss, weight], .. }))) => {
                self.summary.validation_loss = (weight > 0.0).then_some(loss / weight);
                self.select_next_phase(settings);
            }
            (ModulePhase::Validate, None) => self.select_next_phase(settings),
            (ModulePhase::Export, Some(ModulePartial::Exported(hash))) => {
                self.exported_weights = Some(hash);
                self.summary = self.best.take().map_or(self.summary, |(summary, _)| summary);
                return Ok(AlgorithmProgress::Done);
            }
            _ => return Err(LearnError::Data("partial result does not match the current step".into())),
        }
        Ok(AlgorithmProgress::Continue)
    }

    fn initialize(&mut self, settings: &TrainingSettings, values: &[FloatBytes]) -> Result<(), LearnError> {
        let (buffers, parameters) = values.split_last().ok_or_else(malformed_reply_error)?;
        self.tensors.buffers = buffers.decode();
        if self.count_step_values() > MAX_STEP_VALUES {
            let message = format!(
                "the module has {} trainable parameters and buffer values, but the limit is {MAX_STEP_VALUES}, or a third of \
                 that with `local_steps`",
                self.layout.count_parameters() + self.tensors.buffers.len()
            );
            return Err(LearnError::param("module", message).hint("name some layers in `freeze`, or use a smaller module"));
        }
        let (method, sizes) = (settings.optimizer.method, self.layout.parameters.iter().map(|(size, _)| *size));
        if parameters.is_empty() || !parameters.iter().map(|values| values.0.len() / 4).eq(sizes.clone()) {
            return Err(malformed_reply_error());
        }
        self.tensors.parameters = parameters.iter().map(|values| TrainableWeights::new(values.decode(), method)).collect();
        if let Some(outer) = &mut self.outer_optimizers {
            let (replicas, steps) = (self.schedule.replicas, self.schedule.mean_steps());
            outer.extend(sizes.map(|size| OuterOptimizer::new(method, replicas, steps, size)));
        }
        self.phase = ModulePhase::Train;
        Ok(())
    }

    fn apply_step(&mut self, settings: &TrainingSettings, sums: &ModuleSums) -> Result<(), LearnError> {
        if let Some(outer) = &mut self.outer_optimizers {
            for ((outer, parameter), sum) in outer.iter_mut().zip(&mut self.tensors.parameters).zip(&sums.replicas) {
                outer.step(parameter, sum);
            }
            self.tensors.update_buffers(sums);
        } else {
            // The learning rate schedule is evaluated at the midpoint of the batch.
            let epoch = f64::from(self.summary.epochs) + (f64::from(self.step) + 0.5) / f64::from(self.schedule.rounds());
            self.tensors.step(&settings.optimizer, &self.layout.parameters, sums, epoch);
        }
        add_loss(&mut self.running_loss, sums.loss);
        self.step += 1;
        if self.step < self.schedule.rounds() { Ok(()) } else { self.end_epoch(settings) }
    }

    fn end_epoch(&mut self, settings: &TrainingSettings) -> Result<(), LearnError> {
        let ([loss, weight], epochs) = (std::mem::take(&mut self.running_loss), self.summary.epochs + 1);
        if weight <= 0.0 {
            return Err(LearnError::Data("the module's `loss` gave all training rows a weight of 0".into()));
        }
        if self.tensors.parameters.iter().flat_map(|parameter| &parameter.weights).any(|value| !value.is_finite()) {
            let message = format!("training diverged after {epochs} epochs (a weight is not finite): decrease `learning_rate`");
            return Err(LearnError::Data(message));
        }
        (self.step, self.summary.epochs, self.summary.loss) = (0, epochs, loss / weight);
        // The first validation step determines whether there are validation rows.
        if epochs == 1 || self.summary.validation_loss.is_some() {
            self.phase = ModulePhase::Validate;
        } else {
            self.select_next_phase(settings);
        }
        Ok(())
    }

    /// Decides after an epoch whether to train another one.
    fn select_next_phase(&mut self, settings: &TrainingSettings) {
        let summary = self.summary;
        let mut should_stop = summary.epochs >= settings.optimizer.epochs;
        if let Some(patience) = settings.early_stopping.filter(|_| summary.validation_loss.is_some()) {
            if self.best.as_ref().is_none_or(|(best, _)| summary.validation_loss < best.validation_loss) {
                self.best = Some((summary, self.tensors.encode_weights()));
            }
            should_stop |= self.best.as_ref().is_some_and(|(best, _)| summary.epochs - best.epochs >= patience);
        }
        self.phase = if should_stop { ModulePhase::Export } else { ModulePhase::Train };
    }

    /// Returns the metrics of an epoch that has just ended.
    pub fn report(&self) -> Vec<ProgressMetric> {
        let EpochSummary { epochs, loss, validation_loss } = self.summary;
        if epochs == 0 || self.step > 0 || self.phase == ModulePhase::Validate {
            return Vec::new();
        }
        let metrics = [("epochs", Some(f64::from(epochs))), ("loss", Some(loss)), ("validation_loss", validation_loss)];
        metrics.into_iter().filter_map(|(name, value)| Some(ProgressMetric { name: name.into(), value: value? })).collect()
    }
}
