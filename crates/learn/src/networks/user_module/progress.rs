//! The coordinator's side of module training: the state machine that orders the steps and applies their results.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, ProgressMetric};

use super::batches::ExactBatches;
use super::calls::malformed_reply_error;
use super::float_bytes::FloatBytes;
use super::messages::{
    ModuleLayout, ModulePartial, ModulePlan, ModuleRequest, ModuleStepInput, OptimizerInput, SharedWeights, StepRows,
};
use super::step_options::{StepOptions, TrainingPosition};
use super::tensors::{ModuleSums, ModuleTensors};
use crate::networks::batching::default_batch_size;
use crate::networks::messages::add_loss;
use crate::networks::optimizer::TrainableWeights;
use crate::networks::outer_optimizer::OuterOptimizer;
use crate::networks::replicas::{ReplicaSchedule, ReplicaSlice};
use crate::networks::settings::{MlpTrainingPlan, TrainingSettings};

/// The largest number of weights in a step input. With their gradients and two moments, they must fit in a subprocess's
/// message of 2 GiB.
const MAX_STEP_VALUES: usize = 120_000_000;

/// The assignment of rows to steps.
#[derive(Debug, Serialize, Deserialize)]
enum StepSchedule {
    Synchronous(ExactBatches),
    Local(ReplicaSchedule),
}

impl StepSchedule {
    fn rounds(&self) -> u32 {
        match self {
            Self::Synchronous(batches) => batches.count(),
            Self::Local(schedule) => schedule.rounds(),
        }
    }

    fn round(&self, step: u32) -> Vec<ReplicaSlice> {
        match self {
            Self::Synchronous(batches) => batches.blocks(step),
            Self::Local(schedule) => schedule.round(step),
        }
    }
}

/// The activity of the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum ModulePhase {
    Initialize,
    Train,
    Optimize,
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
    schedule: StepSchedule,
    /// The number of completed steps in all epochs.
    global_step: u64,
    total_steps: u64,
    /// The shard whose worker initializes and exports the module, and runs its optimizer.
    first_shard: u32,
    layout: ModuleLayout,
    tensors: ModuleTensors,
    optimizer_input: OptimizerInput,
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
        options: &StepOptions,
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
            StepSchedule::Local(ReplicaSchedule::new(replicas, settings.local_steps, Some(batch_size), shards))
        } else {
            StepSchedule::Synchronous(ExactBatches::new(batch_size, block_rows, shards))
        };
        let all_steps = u64::from(settings.optimizer.epochs) * u64::from(schedule.rounds());
        Self {
            plan: ModulePlan { preprocessing, block_rows: block_rows as usize },
            summary: EpochSummary::default(),
            warnings: settings.unused_replicas_warning(shards.len()).into_iter().collect(),
            exported_weights: None,
            phase: ModulePhase::Initialize,
            schedule,
            global_step: 0,
            total_steps: options.max_steps.map_or(all_steps, |limit| all_steps.min(limit.into())),
            optimizer_input: OptimizerInput::default(),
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
            ModulePhase::Optimize => {
                (Some(vec![self.first_shard]), ModuleRequest::Optimize(self.optimizer_input.clone(), weights()))
            }
            ModulePhase::Validate => (None, ModuleRequest::Validate(weights())),
            ModulePhase::Export => {
                let best = self.best.as_ref().map(|(_, best)| SharedWeights::new(best.clone()));
                (Some(vec![self.first_shard]), ModuleRequest::Export(best.unwrap_or_else(weights)))
            }
        };
        ModuleStepInput { active_shards, layout: self.layout.clone(), position: self.position(), request }
    }

    fn position(&self) -> TrainingPosition {
        TrainingPosition {
            // Validation belongs to the epoch that has just ended.
            current_epoch: self.summary.epochs - u32::from(self.phase == ModulePhase::Validate),
            global_step: self.global_step,
            num_training_batches: self.schedule.rounds(),
            estimated_stepping_batches: self.total_steps,
            validation_loss: self.summary.validation_loss,
        }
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
            .then(|| 4 * self.count_step_values() as u64 * u64::from(workers.min(self.schedule.round(self.step).len() as u32)))
    }

    /// Applies the merged result of a step.
    pub fn update(
        &mut self,
        settings: &TrainingSettings,
        options: &StepOptions,
        total: Option<ModulePartial>,
    ) -> Result<AlgorithmProgress, LearnError> {
        match (self.phase, total) {
            (ModulePhase::Initialize, Some(ModulePartial::Initialized(layout, warnings, values))) => {
                self.layout = layout;
                self.warnings.extend(warnings);
                self.initialize(settings, options, &values)?;
            }
            (ModulePhase::Train, Some(ModulePartial::Sums(sums))) => self.apply_step(settings, options, sums)?,
            (ModulePhase::Optimize, Some(ModulePartial::Optimized(state, values))) => {
                self.optimizer_input = OptimizerInput { state, ..OptimizerInput::default() };
                self.set_values(settings, &values)?;
                self.end_step(settings)?;
            }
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

    fn initialize(
        &mut self,
        settings: &TrainingSettings,
        options: &StepOptions,
        values: &[FloatBytes],
    ) -> Result<(), LearnError> {
        if let Some(name) = options.built_in_parameter.filter(|_| self.layout.has_optimizer) {
            let error = LearnError::param(name, "the module defines `configure_optimizers`, so this parameter has no effect");
            return Err(error.hint("remove it, and pass the optimizer's settings in `arguments`"));
        }
        self.tensors.buffers = values.last().ok_or_else(malformed_reply_error)?.decode();
        if self.count_step_values() > MAX_STEP_VALUES {
            let message = format!(
                "the module has {} trainable parameters and buffer values, but the limit is {MAX_STEP_VALUES}, or a third of \
                 that with `local_steps`",
                self.layout.count_parameters() + self.tensors.buffers.len()
            );
            return Err(LearnError::param("module", message).hint("name some layers in `freeze`, or use a smaller module"));
        }
        self.set_values(settings, values)?;
        if let (Some(outer), StepSchedule::Local(schedule)) = (&mut self.outer_optimizers, &self.schedule) {
            let steps = schedule.mean_steps();
            let sizes = self.layout.parameters.iter().map(|(size, _)| *size);
            outer.extend(sizes.map(|size| OuterOptimizer::new(settings.optimizer.method, schedule.replicas, steps, size)));
        }
        self.phase = ModulePhase::Train;
        Ok(())
    }

    /// Takes the values of each parameter and then of all buffers from a subprocess.
    fn set_values(&mut self, settings: &TrainingSettings, values: &[FloatBytes]) -> Result<(), LearnError> {
        let (buffers, parameters) = values.split_last().ok_or_else(malformed_reply_error)?;
        let sizes = self.layout.parameters.iter().map(|(size, _)| *size);
        if parameters.is_empty() || !parameters.iter().map(|values| values.0.len() / 4).eq(sizes) {
            return Err(malformed_reply_error());
        }
        let create = |values: &FloatBytes| match self.layout.has_optimizer {
            true => TrainableWeights { weights: values.decode(), ..TrainableWeights::default() },
            false => TrainableWeights::new(values.decode(), settings.optimizer.method),
        };
        self.tensors = ModuleTensors { parameters: parameters.iter().map(create).collect(), buffers: buffers.decode() };
        Ok(())
    }

    fn apply_step(&mut self, settings: &TrainingSettings, options: &StepOptions, sums: ModuleSums) -> Result<(), LearnError> {
        add_loss(&mut self.running_loss, sums.loss);
        if self.layout.has_optimizer {
            self.tensors.update_buffers(&sums);
            self.optimizer_input.weight = sums.loss[1];
            self.optimizer_input.gradients = sums.gradients;
            self.phase = ModulePhase::Optimize;
            return Ok(());
        }
        if let Some(outer) = &mut self.outer_optimizers {
            for ((outer, parameter), sum) in outer.iter_mut().zip(&mut self.tensors.parameters).zip(&sums.replicas) {
                outer.step(parameter, sum);
            }
            self.tensors.update_buffers(&sums);
        } else {
            // The learning rate schedule is evaluated at the midpoint of the batch.
            let epoch = f64::from(self.summary.epochs) + (f64::from(self.step) + 0.5) / f64::from(self.schedule.rounds());
            let optimizer = options.schedule(settings.optimizer, &self.position());
            self.tensors.step(&optimizer, &self.layout.parameters, &sums, epoch, options.max_grad_norm);
        }
        self.end_step(settings)
    }

    fn end_step(&mut self, settings: &TrainingSettings) -> Result<(), LearnError> {
        self.phase = ModulePhase::Train;
        self.step += 1;
        self.global_step += 1;
        if self.step < self.schedule.rounds() && self.global_step < self.total_steps { Ok(()) } else { self.end_epoch(settings) }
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
        let mut should_stop = self.global_step >= self.total_steps;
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
        if epochs == 0 || self.step > 0 || matches!(self.phase, ModulePhase::Optimize | ModulePhase::Validate) {
            return Vec::new();
        }
        let metrics = [("epochs", Some(f64::from(epochs))), ("loss", Some(loss)), ("validation_loss", validation_loss)];
        metrics.into_iter().filter_map(|(name, value)| Some(ProgressMetric { name: name.into(), value: value? })).collect()
    }
}
