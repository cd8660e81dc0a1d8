//! The coordinator's side of module training: the state machine that orders the steps and applies their results.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, BatchProgress, ProgressMetric};
use sheaf_learn_core::blob::BlobStore;
use sheaf_learn_core::program::reduce_scatter::ExchangeResources;
use sheaf_learn_core::shard::DataSplit;

use super::batches::ExactBatches;
use super::calls::malformed_reply_error;
use super::float_bytes::FloatBytes;
use super::gradients::{ChunkPosition, GradientChunk, GradientSums, MAX_INLINE_GRADIENT_BYTES};
use super::messages::{
    HookSummary, ModuleLayout, ModulePartial, ModulePlan, ModuleRequest, ModuleStepInput, StepRows, TensorSource,
};
use super::step_options::{StepOptions, TrainingPosition, UpdateKind, UpdateSettings};
use super::tensors::{ModuleSums, ModuleTensors};
use super::update_log::{LogCompaction, ModuleUpdate, UpdateLog};
use crate::networks::batching::default_batch_size;
use crate::networks::messages::add_loss;
use crate::networks::optimizer::TrainableWeights;
use crate::networks::outer_optimizer::OuterOptimizer;
use crate::networks::replicas::ReplicaSchedule;
use crate::networks::settings::{MlpTrainingPlan, TrainingSettings};

/// The largest number of weights and moments in a round of local SGD, all of which pass through the coordinator.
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

    /// Returns the shards that take part in a step, in ascending order.
    fn list_shards(&self, step: u32) -> Vec<u32> {
        let mut shards: Vec<u32> = match self {
            Self::Synchronous(batches) => batches.blocks(step).iter().map(|block| block.shard).collect(),
            Self::Local(schedule) => schedule.round(step).iter().map(|slice| slice.shard).collect(),
        };
        shards.dedup();
        shards
    }

    fn borrows_rows(&self) -> bool {
        matches!(self, Self::Synchronous(batches) if batches.borrows_rows())
    }
}

/// The activity of the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum ModulePhase {
    Initialize,
    StartEpoch,
    Train,
    Evaluate(DataSplit),
    Summarize(DataSplit),
    Export,
}

/// The losses after an epoch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct EpochSummary {
    /// The number of completed epochs.
    pub epochs: u32,
    /// The mean loss of the epoch's batches.
    pub loss: f64,
    pub validation_loss: Option<f64>,
    /// The value that early stopping minimizes.
    pub score: Option<f64>,
    pub logged: BTreeMap<String, f64>,
}

/// The epoch with the lowest score, for early stopping.
#[derive(Debug, Serialize, Deserialize)]
struct BestEpoch {
    summary: EpochSummary,
    /// The end of the update log after it. Synchronous training stores a snapshot of that step before it continues.
    step: u64,
    /// Its weights in local SGD.
    weights: FloatBytes,
}

/// The training state after the statistics pass.
#[derive(Debug, Serialize, Deserialize)]
pub struct ModuleProgress {
    pub plan: ModulePlan,
    pub summary: EpochSummary,
    pub warnings: Vec<String>,
    /// The hash of the final weights, once they are stored.
    pub exported_weights: Option<String>,
    /// The name of the stage that has stored them.
    pub exporting_stage: String,
    phase: ModulePhase,
    schedule: StepSchedule,
    /// The number of completed steps in all epochs.
    global_step: u64,
    total_steps: u64,
    /// The shard whose worker initializes and exports the module.
    first_shard: u32,
    pub layout: ModuleLayout,
    /// The tensors of synchronous training.
    log: UpdateLog,
    /// Whether this is the state of a step loop.
    #[serde(skip)]
    pub is_leased: bool,
    /// The tensors of local SGD.
    tensors: ModuleTensors,
    /// In local SGD, the outer optimizer of each parameter.
    outer_optimizers: Option<Vec<OuterOptimizer>>,
    /// The number of completed steps in the current epoch.
    step: u32,
    running_loss: [f64; 2],
    best: Option<BestEpoch>,
    /// Whether the last step completed an epoch, including its validation.
    has_new_summary: bool,
    /// The batch of the last step, if it had one.
    #[serde(skip)]
    last_batch: Option<BatchProgress>,
    pub has_validation_rows: bool,
    blob_prefix: String,
    /// The shards that have stored records for the next summary.
    recorded_shards: Vec<u32>,
}

impl ModuleProgress {
    /// Creates the state for `shards`, given as index and number of training rows.
    pub fn new(
        settings: &TrainingSettings,
        options: &StepOptions,
        preprocessing: MlpTrainingPlan,
        shards: &[(u32, u32)],
    ) -> Result<Self, LearnError> {
        let batch_size = settings.batch_size.unwrap_or_else(|| default_batch_size(shards, 0) as u32);
        let block_rows = options.block.unwrap_or_else(|| batch_size.div_ceil(4).clamp(16, 512)).min(batch_size);
        let is_local = settings.local_steps > 1;
        let schedule = if is_local {
            // By default, a replica gets a whole block per step, since batch normalization needs more than a few rows.
            let replicas =
                if settings.replicas_are_explicit { settings.replicas } else { settings.replicas.min(batch_size / block_rows) };
            StepSchedule::Local(ReplicaSchedule::new(replicas, settings.local_steps, Some(batch_size), shards))
        } else {
            StepSchedule::Synchronous(ExactBatches::new(batch_size, block_rows, options.drop_last, shards))
        };
        if schedule.rounds() == 0 {
            let error = LearnError::param("drop_last", format!("there are fewer than {batch_size} training rows"));
            return Err(error.hint("remove it, or decrease `batch_size`"));
        }
        let all_steps = u64::from(settings.optimizer.epochs) * u64::from(schedule.rounds());
        Ok(Self {
            plan: ModulePlan { preprocessing, block_rows: block_rows as usize, batch_size: batch_size as usize },
            summary: EpochSummary::default(),
            warnings: settings.unused_replicas_warning(shards.len()).into_iter().collect(),
            exported_weights: None,
            exporting_stage: String::new(),
            phase: ModulePhase::Initialize,
            schedule,
            global_step: 0,
            total_steps: options.max_steps.map_or(all_steps, |limit| all_steps.min(limit.into())),
            log: UpdateLog::default(),
            is_leased: false,
            first_shard: shards[0].0,
            layout: ModuleLayout::default(),
            tensors: ModuleTensors::default(),
            outer_optimizers: None,
            step: 0,
            running_loss: [0.0; 2],
            best: None,
            has_new_summary: false,
            last_batch: None,
            has_validation_rows: false,
            blob_prefix: String::new(),
            recorded_shards: Vec::new(),
        })
    }

    pub fn step_input(&self, settings: &TrainingSettings) -> ModuleStepInput {
        let (active_shards, request) = match self.phase {
            ModulePhase::Initialize => (Some(vec![self.first_shard]), ModuleRequest::Initialize),
            ModulePhase::StartEpoch => {
                let lends_rows = self.schedule.borrows_rows();
                let snapshot_shard = self.needs_best_snapshot().then_some(self.first_shard);
                ((!lends_rows).then(|| vec![self.first_shard]), ModuleRequest::StartEpoch { lends_rows, snapshot_shard })
            }
            ModulePhase::Train => (Some(self.schedule.list_shards(self.step)), self.request_training(settings)),
            ModulePhase::Evaluate(split) => (None, ModuleRequest::Evaluate(split)),
            ModulePhase::Summarize(split) => {
                (Some(vec![self.first_shard]), ModuleRequest::Summarize(split, self.recorded_shards.clone()))
            }
            ModulePhase::Export => (Some(vec![self.first_shard]), ModuleRequest::Export),
        };
        let tensors = self.select_tensors();
        ModuleStepInput {
            active_shards,
            layout: self.layout.clone(),
            position: self.position(),
            blob_prefix: self.blob_prefix.clone(),
            request,
            tensors,
        }
    }

    fn request_training(&self, settings: &TrainingSettings) -> ModuleRequest {
        match &self.schedule {
            StepSchedule::Synchronous(batches) => ModuleRequest::Batch(batches.blocks(self.step), self.choose_compaction()),
            StepSchedule::Local(schedule) => {
                let slices = schedule.round(self.step);
                let rows = StepRows { epoch: self.summary.epochs, step: self.step, steps: schedule.rounds(), slices };
                let outer = self.outer_optimizers.as_ref().expect("local SGD has been initialized");
                ModuleRequest::Round(rows, outer[0].inner_scaling(settings.optimizer.method), self.tensors.clone())
            }
        }
    }

    fn select_tensors(&self) -> TensorSource {
        match (&self.schedule, self.best.as_ref().filter(|_| self.has_finished())) {
            (StepSchedule::Synchronous(_), Some(best)) => TensorSource::Log(UpdateLog::from_snapshot(best.step)),
            (StepSchedule::Synchronous(_), None) => TensorSource::Log(self.log.clone()),
            (StepSchedule::Local(_), Some(best)) => TensorSource::Weights(best.weights.clone()),
            (StepSchedule::Local(_), None) if self.phase == ModulePhase::Train => TensorSource::Weights(FloatBytes::default()),
            (StepSchedule::Local(_), None) => TensorSource::Weights(self.tensors.encode_weights()),
        }
    }

    fn has_finished(&self) -> bool {
        matches!(
            self.phase,
            ModulePhase::Export | ModulePhase::Evaluate(DataSplit::Test) | ModulePhase::Summarize(DataSplit::Test)
        )
    }

    fn needs_best_snapshot(&self) -> bool {
        self.outer_optimizers.is_none() && self.best.as_ref().is_some_and(|best| best.step == self.log.end_step())
    }

    fn choose_compaction(&self) -> Option<LogCompaction> {
        self.log.choose_compaction(4 * self.layout.count_parameters(), self.is_leased)
    }

    /// Removes the blobs that neither this state nor a later one needs.
    pub fn remove_expired_blobs(&self, store: &dyn BlobStore) -> Result<(), LearnError> {
        self.log.remove_earlier_blobs(store, self.best.as_ref().map(|best| best.step))
    }

    /// Returns whether the next step only computes a gradient that travels in messages. The first one starts subprocesses.
    pub fn is_step_short(&self) -> bool {
        self.phase == ModulePhase::Train && self.global_step > 0 && self.layout.gradient.bytes <= MAX_INLINE_GRADIENT_BYTES
    }

    fn position(&self) -> TrainingPosition {
        let is_validating =
            matches!(self.phase, ModulePhase::Evaluate(DataSplit::Validation) | ModulePhase::Summarize(DataSplit::Validation));
        TrainingPosition {
            // Validation belongs to the epoch that has just ended.
            current_epoch: self.summary.epochs - u32::from(is_validating),
            global_step: self.global_step,
            num_training_batches: self.schedule.rounds(),
            estimated_stepping_batches: self.total_steps,
            validation_loss: self.summary.validation_loss,
        }
    }

    /// Returns the number of floats in the input of a round of local SGD, and in each of its partial results.
    fn count_round_values(&self) -> usize {
        3 * self.layout.count_parameters() + self.tensors.buffers.len()
    }

    /// Returns the number of partitions, if the workers should merge the partial results of the next step.
    pub fn count_partitions(&self, resources: ExchangeResources) -> Option<usize> {
        if self.phase != ModulePhase::Train {
            return None;
        }
        let holders = u64::from(resources.workers).min(self.schedule.list_shards(self.step).len() as u64);
        if self.outer_optimizers.is_some() {
            return resources.is_worthwhile(4 * self.count_round_values() as u64 * holders).then_some(resources.workers as usize);
        }
        let bytes = self.layout.gradient.bytes as u64;
        let is_exchanged = match self.is_leased {
            true => resources.workers > 1,
            // A large gradient stays off the coordinator on a cluster of any size.
            false => resources.is_worthwhile(bytes * holders) || (resources.shuffle.workers > 0 && bytes >= resources.min_bytes),
        };
        is_exchanged.then_some(self.layout.gradient.chunk_ends.len())
    }

    /// Returns the position of a chunk of the next gradient.
    pub fn locate_chunk(&self, index: usize) -> ChunkPosition {
        ChunkPosition { step: self.log.end_step(), index, count: self.layout.gradient.chunk_ends.len() }
    }

    /// Applies the merged result of a step.
    pub fn update(
        &mut self,
        settings: &TrainingSettings,
        options: &StepOptions,
        total: Option<ModulePartial>,
    ) -> Result<AlgorithmProgress, LearnError> {
        self.has_new_summary = false;
        self.last_batch = None;
        match (self.phase, total) {
            (ModulePhase::Initialize, Some(ModulePartial::Initialized(layout, warnings, values))) => {
                self.layout = *layout;
                self.warnings.extend(warnings);
                self.initialize(settings, options, &values)?;
                self.prepare_epoch(settings, options);
            }
            (ModulePhase::StartEpoch, None) => self.start_epoch(settings, options),
            (ModulePhase::Train, Some(ModulePartial::Gradient(sums))) => self.append_update(settings, options, sums)?,
            (ModulePhase::Train, Some(ModulePartial::Sums(sums))) => self.apply_round(settings, options, &sums)?,
            (ModulePhase::Evaluate(split), Some(ModulePartial::Evaluated([loss, weight], shards))) => {
                if split == DataSplit::Validation {
                    self.has_validation_rows = true;
                    self.summary.validation_loss = (weight > 0.0).then_some(loss / weight);
                }
                self.recorded_shards = shards;
                self.end_evaluation(settings, options, split);
            }
            (ModulePhase::Evaluate(DataSplit::Test), None) => return Ok(self.finish(BTreeMap::new())),
            (ModulePhase::Evaluate(split), None) => self.end_evaluation(settings, options, split),
            (ModulePhase::Summarize(DataSplit::Test), Some(ModulePartial::Summarized(summary, _))) => {
                self.add_warnings(summary.warnings);
                return Ok(self.finish(summary.logged));
            }
            (ModulePhase::Summarize(_), Some(ModulePartial::Summarized(summary, record))) => {
                self.apply_summary(settings, options, summary, record);
            }
            (ModulePhase::Export, Some(ModulePartial::Exported(hash))) => {
                self.exported_weights = Some(hash);
                if !self.layout.hooked_splits.contains(&DataSplit::Test) {
                    return Ok(self.finish(BTreeMap::new()));
                }
                self.phase = ModulePhase::Evaluate(DataSplit::Test);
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
        if self.layout.whole_block_rows == Some(0) {
            return Err(malformed_reply_error());
        }
        if let (StepSchedule::Synchronous(batches), Some(rows)) = (&mut self.schedule, self.layout.whole_block_rows) {
            batches.keep_blocks_whole(rows);
        }
        let StepSchedule::Local(schedule) = &self.schedule else { return Ok(()) };
        let (buffers, parameters) = values.split_last().ok_or_else(malformed_reply_error)?;
        let sizes = self.layout.parameters.iter().map(|(size, _)| *size);
        if parameters.is_empty() || !parameters.iter().map(|values| values.0.len() / 4).eq(sizes.clone()) {
            return Err(malformed_reply_error());
        }
        self.tensors.buffers = buffers.decode();
        if self.count_round_values() > MAX_STEP_VALUES {
            let count = self.layout.count_parameters() + self.tensors.buffers.len();
            let message =
                format!("the module has {count} parameters and buffer values, but the limit is {}", MAX_STEP_VALUES / 3);
            return Err(LearnError::param("local_steps", message).hint("remove `local_steps`, or name some layers in `freeze`"));
        }
        let method = settings.optimizer.method;
        self.tensors.parameters = parameters.iter().map(|values| TrainableWeights::new(values.decode(), method)).collect();
        let steps = schedule.mean_steps();
        self.outer_optimizers = Some(sizes.map(|size| OuterOptimizer::new(method, schedule.replicas, steps, size)).collect());
        Ok(())
    }

    /// Shuffles the shards for the next epoch, which starts at once unless the workers must store something first.
    fn prepare_epoch(&mut self, settings: &TrainingSettings, options: &StepOptions) {
        if let StepSchedule::Synchronous(batches) = &mut self.schedule {
            batches.shuffle(settings.seed, self.summary.epochs);
        }
        // A blob expires with the first snapshot after the step in its name.
        let last_step = self.log.end_step() + u64::from(self.schedule.rounds()) + 1;
        self.blob_prefix = format!("{last_step}-epoch-{}", self.summary.epochs);
        self.phase = ModulePhase::StartEpoch;
        if !self.schedule.borrows_rows() && !self.needs_best_snapshot() {
            self.start_epoch(settings, options);
        }
    }

    fn start_epoch(&mut self, settings: &TrainingSettings, options: &StepOptions) {
        if self.needs_best_snapshot() {
            self.log = UpdateLog::from_snapshot(self.log.end_step());
        }
        self.phase = ModulePhase::Train;
        // A new replica has already started the first epoch.
        if self.summary.epochs > 0 {
            self.append_hooks(self.describe_update(settings, options, UpdateKind::EpochStart), Vec::new());
        }
    }

    fn append_hooks(&mut self, settings: UpdateSettings, chunks: Vec<GradientChunk>) {
        if self.outer_optimizers.is_none() && self.layout.hooked_splits.contains(&DataSplit::Validation) {
            self.log.append(None, ModuleUpdate { settings, chunks });
        }
    }

    fn describe_update(&self, settings: &TrainingSettings, options: &StepOptions, kind: UpdateKind) -> UpdateSettings {
        let position = self.position();
        UpdateSettings {
            kind,
            position,
            weight: 0.0,
            rows: 0,
            max_grad_norm: options.max_grad_norm,
            method: settings.optimizer.method,
            learning_rate: options.compute_learning_rate(&settings.optimizer, &position),
            momentum: settings.optimizer.momentum,
            weight_decay: settings.optimizer.weight_decay,
        }
    }

    fn append_update(
        &mut self,
        settings: &TrainingSettings,
        options: &StepOptions,
        sums: GradientSums,
    ) -> Result<(), LearnError> {
        let update_settings =
            UpdateSettings { weight: sums.loss[1], rows: sums.rows, ..self.describe_update(settings, options, UpdateKind::Step) };
        let compaction = self.choose_compaction();
        self.log.append(compaction, ModuleUpdate { settings: update_settings, chunks: sums.chunks });
        self.end_step(settings, options, sums.loss, sums.rows)
    }

    fn apply_round(&mut self, settings: &TrainingSettings, options: &StepOptions, sums: &ModuleSums) -> Result<(), LearnError> {
        let optimizers = self.outer_optimizers.iter_mut().flatten();
        for ((outer, parameter), sum) in optimizers.zip(&mut self.tensors.parameters).zip(&sums.replicas) {
            outer.step(parameter, sum);
        }
        self.tensors.update_buffers(sums);
        self.end_step(settings, options, sums.loss, sums.rows)
    }

    fn end_step(
        &mut self,
        settings: &TrainingSettings,
        options: &StepOptions,
        loss: [f64; 2],
        rows: usize,
    ) -> Result<(), LearnError> {
        add_loss(&mut self.running_loss, loss);
        self.step += 1;
        self.global_step += 1;
        self.last_batch = Some(BatchProgress {
            step: self.global_step,
            total_steps: self.total_steps,
            epoch: self.summary.epochs + 1,
            rows: rows as u64,
            loss: loss[0] / loss[1],
        });
        if self.step < self.schedule.rounds() && self.global_step < self.total_steps {
            Ok(())
        } else {
            self.end_epoch(settings, options)
        }
    }

    fn end_epoch(&mut self, settings: &TrainingSettings, options: &StepOptions) -> Result<(), LearnError> {
        let ([loss, weight], epochs) = (std::mem::take(&mut self.running_loss), self.summary.epochs + 1);
        if weight <= 0.0 {
            return Err(LearnError::Data("the module's `loss` gave all training rows a weight of 0".into()));
        }
        (self.step, self.summary.epochs, self.summary.loss) = (0, epochs, loss / weight);
        // The first validation step determines whether there are validation rows.
        if epochs == 1 || self.has_validation_rows {
            self.phase = ModulePhase::Evaluate(DataSplit::Validation);
        } else {
            self.end_evaluation(settings, options, DataSplit::Validation);
        }
        Ok(())
    }

    fn end_evaluation(&mut self, settings: &TrainingSettings, options: &StepOptions, split: DataSplit) {
        if self.layout.hooked_splits.contains(&split) {
            self.phase = ModulePhase::Summarize(split);
        } else {
            self.select_next_phase(settings, options, false);
        }
    }

    fn add_warnings(&mut self, warnings: Vec<String>) {
        for warning in warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
    }

    fn finish(&mut self, logged_in_test: BTreeMap<String, f64>) -> AlgorithmProgress {
        if let Some(best) = self.best.take() {
            self.summary = best.summary;
        }
        self.summary.logged.extend(logged_in_test);
        AlgorithmProgress::Done
    }

    fn apply_summary(&mut self, settings: &TrainingSettings, options: &StepOptions, summary: HookSummary, record: GradientChunk) {
        self.recorded_shards.clear();
        self.add_warnings(summary.warnings);
        self.append_hooks(self.describe_update(settings, options, UpdateKind::EpochEnd), vec![record]);
        self.summary.validation_loss = summary.validation_loss;
        self.summary.logged = summary.logged;
        self.select_next_phase(settings, options, summary.should_stop);
    }

    /// Decides after an epoch whether to train another one.
    fn select_next_phase(&mut self, settings: &TrainingSettings, options: &StepOptions, mut should_stop: bool) {
        self.has_new_summary = true;
        self.summary.score = match &options.monitor {
            Some(name) => self.summary.logged.get(name).map(|value| if options.maximizes { -*value } else { *value }),
            None => self.summary.validation_loss,
        };
        let epochs = self.summary.epochs;
        if let Some(patience) = settings.early_stopping.filter(|_| self.summary.score.is_some()) {
            if self.best.as_ref().is_none_or(|best| self.summary.score < best.summary.score) {
                let weights = self.tensors.encode_weights();
                self.best = Some(BestEpoch { summary: self.summary.clone(), step: self.log.end_step(), weights });
            }
            should_stop |= self.best.as_ref().is_some_and(|best| epochs - best.summary.epochs >= patience);
        }
        if !should_stop && self.global_step < self.total_steps {
            self.prepare_epoch(settings, options);
            return;
        }

        // The last epoch has no snapshot, and needs none.
        self.best = self.best.take().filter(|best| best.summary.epochs < epochs);
        self.phase = ModulePhase::Export;
    }

    /// Goes back to the export if another stage has done it, and returns whether it did. A retry inherits the state of a
    /// failed job, whose weights may have been collected as garbage since.
    pub fn repeat_foreign_export(&mut self, stage: &str) -> bool {
        let is_foreign = self.exported_weights.take_if(|_| self.exporting_stage != stage).is_some();
        if is_foreign {
            self.phase = ModulePhase::Export;
        }
        is_foreign
    }

    /// Returns the metrics of an epoch that has just ended, and those of the last batch.
    pub fn report(&self) -> Vec<ProgressMetric> {
        let mut report = Vec::new();
        if self.has_new_summary {
            let EpochSummary { epochs, loss, validation_loss, .. } = self.summary;
            let metrics = [("epochs", Some(f64::from(epochs))), ("loss", Some(loss)), ("validation_loss", validation_loss)];
            report.extend(
                metrics.into_iter().filter_map(|(name, value)| Some(ProgressMetric { name: name.into(), value: value? })),
            );
        }
        if let Some(batch) = self.last_batch {
            batch.append_to(&mut report);
        }
        report
    }
}
