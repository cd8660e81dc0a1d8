//! Distributed training of a multilayer perceptron (MLP).
//!
//! A first step computes the statistics of the data, from which the coordinator derives an [`MlpTrainingPlan`].
//! Training then runs in one of three modes:
//!
//! * Synchronous: each step sums the gradients of one mini-batch. A batch consists of blocks (small groups of rows from
//!   one shard), which may lie in any shards.
//! * Local SGD (`local_steps` above 1): in each step, called a *round*, a fixed number of replicas train independently
//!   on one shard each (`replicas.rs`), and an outer optimizer combines them (`outer_optimizer.rs`).
//! * Single shard: if one shard has all training rows, each step runs a whole epoch, with the same result as
//!   synchronous training.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::{AlgorithmProgress, DistributedAlgorithm, ProgressMetric, merge_into};
use sheaf_learn_core::fit_result::{FitResult, TaggedModel};
use sheaf_learn_core::kernels::DesignStatistics;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_model_spec::task::PredictionTask;

use super::backpropagation::{BLOCK_ROWS, ForwardTrace, PackedNetwork};
use super::batching::EpochBatches;
use super::layers::DropoutMask;
use super::layout::{ActivationFunction, NetworkLayout, embedding_dimensions};
use super::loss::{TrainingTarget, loss_and_gradients};
use super::messages::{MlpPartial, MlpRequest, MlpStepInput, ReplicaRound, add_loss};
use super::model::NetworkModel;
use super::optimizer::TrainableWeights;
use super::outer_optimizer::{OuterOptimizer, ReplicaSum};
use super::replicas::{ReplicaSchedule, ReplicaSlice};
use super::settings::{MlpTrainingPlan, TrainingSettings};
use super::shard_state::{MlpShardState, NetworkRows};

/// The maximum number of parameters. The parameters and the optimizer state must fit in one message.
const MAX_PARAMETERS: usize = 4_000_000;

/// The multilayer perceptron learner.
#[derive(Debug, Clone)]
pub struct MlpLearner {
    /// The number of units in each hidden layer.
    pub hidden: Vec<u32>,
    /// The activation function of the hidden layers.
    pub activation: ActivationFunction,
    /// The embedding dimension of categorical features; `None` selects the default.
    pub embedding: Option<u32>,
    /// The dropout rate of the hidden layers.
    pub dropout: f64,
    /// The settings that do not depend on the architecture.
    pub settings: TrainingSettings,
}

/// The activity of the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum MlpPhase {
    /// The weights are being trained.
    Train,
    /// The validation loss is being computed.
    Validate,
    /// The training loss of the final weights is being computed.
    FinalLoss,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MlpState {
    /// `None` until the statistics pass has finished.
    #[serde(rename = "begun")]
    progress: Option<MlpProgress>,
}

/// The training state after the statistics pass.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct MlpProgress {
    plan: MlpTrainingPlan,
    phase: MlpPhase,
    #[serde(rename = "learner")]
    trainable: TrainableWeights,
    /// The number of completed epochs.
    epoch: u32,
    /// The number of completed steps in the current epoch.
    step: u32,
    /// The running sums of weighted loss and of weight in the current epoch.
    #[serde(rename = "met")]
    running_loss: [f64; 2],
    /// The training and validation loss of the last epoch.
    losses: [f64; 2],
    /// Whether there are validation rows. It is assumed until the first validation pass finds none.
    #[serde(rename = "validates")]
    has_validation_rows: bool,
    best: Option<BestEpoch>,
    warnings: Vec<String>,
    /// Absent unless the mode is local SGD.
    local_sgd: Option<(ReplicaSchedule, OuterOptimizer)>,
    /// The batches of the current epoch in synchronous training. They are created again after a checkpoint is loaded.
    #[serde(skip)]
    batches: OnceLock<EpochBatches>,
}

impl MlpProgress {
    fn batches(&self) -> &EpochBatches {
        self.batches.get_or_init(|| self.plan.batch_schedule.batches(self.epoch))
    }
}

/// The epoch with the lowest validation loss, for early stopping.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct BestEpoch {
    loss: f64,
    epoch: u32,
    weights: Vec<f32>,
}

fn schema_mismatch_error() -> LearnError {
    LearnError::Data("the step input does not match the schema of the shard".into())
}

fn step_mismatch_error() -> LearnError {
    LearnError::Data("partial result does not match the current step".into())
}

impl MlpLearner {
    fn layout(&self) -> NetworkLayout {
        let outputs = if self.settings.task == PredictionTask::Multiclass { self.settings.schema.classes.len() } else { 1 };
        NetworkLayout::new(
            &self.settings.schema,
            &embedding_dimensions(&self.settings.schema, self.embedding),
            &self.hidden,
            outputs,
            self.activation,
        )
    }

    /// Checks that the network is not too large.
    ///
    /// # Errors
    /// Returns an error if it has too many parameters.
    pub fn check(&self) -> Result<(), LearnError> {
        let (layout, hidden_layers) = (self.layout(), self.hidden.len());
        if layout.parameter_count <= MAX_PARAMETERS {
            return Ok(());
        }
        let message = format!("the network has {} parameters, but the limit is {MAX_PARAMETERS}", layout.parameter_count);
        let (first_layer, largest_embedding) =
            (&layout.layers[0], layout.embeddings.iter().map(|table| table.categories * table.dimensions).max());
        let hint = match largest_embedding {
            Some(largest_embedding) if largest_embedding > first_layer.weights.len() => {
                "decrease `embedding`, or limit the number of categories with a `category` step"
            }
            _ if hidden_layers > 0 => "use smaller hidden layers or fewer features",
            _ => "use fewer features",
        };
        Err(LearnError::param("hidden", message).hint(hint))
    }

    /// Validates the dataset statistics, derives the training plan from them, and initializes the weights.
    fn initialize(
        &self,
        statistics: &DesignStatistics,
        class_totals: &[f64],
        invalid_targets: u64,
        shards: Vec<(u32, u32)>,
    ) -> Result<MlpProgress, LearnError> {
        let (plan, mut warnings) = self.settings.derive_plan(statistics, class_totals, invalid_targets, shards.clone())?;
        let trainable =
            TrainableWeights::new(self.layout().initial_parameters(self.settings.seed), self.settings.optimizer.method);
        // Local SGD needs more than one shard.
        let local_sgd = (self.settings.local_steps > 1 && shards.len() > 1).then(|| {
            let schedule =
                ReplicaSchedule::new(self.settings.replicas, self.settings.local_steps, self.settings.batch_size, &shards);
            let (method, parameters) = (self.settings.optimizer.method, trainable.weights.len());
            let outer = OuterOptimizer::new(method, schedule.replicas, schedule.mean_steps(), parameters);
            (schedule, outer)
        });
        warnings.extend(self.settings.unused_replicas_warning(shards.len()));
        Ok(MlpProgress {
            plan,
            phase: MlpPhase::Train,
            trainable,
            epoch: 0,
            step: 0,
            running_loss: [0.0; 2],
            losses: [f64::INFINITY; 2],
            has_validation_rows: true,
            best: None,
            warnings,
            local_sgd,
            batches: OnceLock::new(),
        })
    }

    /// Returns `[Σ weight · loss, Σ weight]` and the summed gradients of some blocks of a shard's training rows.
    fn gradients<'a>(
        &self,
        layout: &NetworkLayout,
        weights: &[f32],
        (epoch, shard): (u32, u32),
        rows: &NetworkRows,
        blocks: impl Iterator<Item = &'a [u32]>,
    ) -> ([f64; 2], Vec<f32>) {
        let network = PackedNetwork::new(self.settings.simd, layout, weights, /* is_training */ true);
        let dropout = DropoutMask { rate: self.dropout, seed: self.settings.seed, epoch, shard };
        let (mut trace, mut gradients, mut total_loss) = (ForwardTrace::default(), Vec::new(), [0.0; 2]);
        let mut sums = vec![0.0; layout.parameter_count];
        for row_indices in blocks {
            let inputs = rows.inputs.take_rows(row_indices);
            let targets: Vec<TrainingTarget> = row_indices.iter().map(|row| rows.targets[*row as usize]).collect();
            let dropout = (self.dropout > 0.0).then_some((&dropout, row_indices));
            network.forward(&inputs, dropout, &mut trace);
            let (loss, weight) = loss_and_gradients(self.settings.task, trace.outputs(), &targets, &mut gradients);
            add_loss(&mut total_loss, [loss, weight]);
            network.backward(&inputs, dropout, &trace, std::mem::take(&mut gradients), &mut sums);
        }
        (total_loss, sums)
    }

    /// Trains one replica for one round of local SGD, on the rows that `slice` assigns to it.
    fn train_replica(
        &self,
        layout: &NetworkLayout,
        round: &ReplicaRound,
        slice: &ReplicaSlice,
        rows: &NetworkRows,
        shard_state: &MlpShardState,
    ) -> MlpPartial {
        let optimizer = round.scaling.apply(self.settings.optimizer);
        let (mut trainable, mut running_loss) = (round.initial_state.clone(), [0.0; 2]);
        for step in 0..slice.steps {
            let blocks = shard_state.row_indices(slice.batch(step)).chunks(BLOCK_ROWS);
            let (loss, sums) = self.gradients(layout, &trainable.weights, (round.epoch, slice.shard), rows, blocks);
            // The learning rate schedule is evaluated at the midpoint of the batch.
            let rounds_done = f64::from(round.round) + (f64::from(step) + 0.5) / f64::from(slice.steps);
            optimizer.step(
                layout,
                &mut trainable,
                &sums,
                loss[1],
                f64::from(round.epoch) + rounds_done / f64::from(round.rounds),
            );
            add_loss(&mut running_loss, loss);
        }
        MlpPartial::Round(running_loss, ReplicaSum::new(&round.initial_state, trainable))
    }

    /// Returns the sums of weighted loss and of weight over some rows, without dropout.
    fn evaluate_loss(&self, weights: &[f32], rows: &NetworkRows) -> [f64; 2] {
        let network = PackedNetwork::new(self.settings.simd, &self.layout(), weights, /* is_training */ false);
        let (mut trace, mut total_loss) = (ForwardTrace::default(), [0.0; 2]);
        let row_indices: Vec<u32> = (0..rows.targets.len() as u32).collect();
        for row_indices in row_indices.chunks(BLOCK_ROWS) {
            network.forward(&rows.inputs.take_rows(row_indices), None, &mut trace);
            let targets = &rows.targets[row_indices[0] as usize..][..row_indices.len()];
            let (loss, weight) = loss_and_gradients(self.settings.task, trace.outputs(), targets, &mut Vec::new());
            add_loss(&mut total_loss, [loss, weight]);
        }
        total_loss
    }

    /// Computes one shard's partial result for the requested step.
    fn compute_partial(
        &self,
        request: &MlpRequest,
        plan: &MlpTrainingPlan,
        shard: &EncodedShard,
        shard_state: &MlpShardState,
    ) -> Result<Option<MlpPartial>, LearnError> {
        let shard_index = shard.index;
        let layout = self.layout();
        let check_length =
            |weights: &[f32]| if weights.len() == layout.parameter_count { Ok(()) } else { Err(schema_mismatch_error()) };
        let training_rows = || shard_state.rows(DataSplit::Train).ok_or_else(schema_mismatch_error);
        let batch_gradients = |epoch: u32, batch: &[(u32, u32)], weights: &[f32]| {
            let blocks = batch
                .iter()
                .filter(|(block_shard, _)| *block_shard == shard_index)
                .map(|(_, block)| shard_state.block(plan.batch_schedule.block_rows, *block));
            training_rows().map(|rows| self.gradients(&layout, weights, (epoch, shard_index), rows, blocks))
        };
        match request {
            MlpRequest::Statistics => self.settings.compute_statistics(shard).map(Some),
            MlpRequest::Batch(epoch, batch, weights) => {
                check_length(weights)?;
                let (loss, sums) = batch_gradients(*epoch, batch, weights)?;
                Ok(Some(MlpPartial::Batch(loss, sums)))
            }
            MlpRequest::Epoch(epoch, trainable) => {
                check_length(&trainable.weights)?;
                let (mut trainable, mut running_loss) = (trainable.clone(), [0.0; 2]);
                let batches = plan.batch_schedule.batches(*epoch);
                for step in 0..batches.count() {
                    let (loss, sums) = batch_gradients(*epoch, batches.batch(step), &trainable.weights)?;
                    let epochs_done = f64::from(*epoch) + (f64::from(step) + 0.5) / f64::from(batches.count());
                    self.settings.optimizer.step(&layout, &mut trainable, &sums, loss[1], epochs_done);
                    add_loss(&mut running_loss, loss);
                }
                Ok(Some(MlpPartial::Epoch(running_loss, trainable)))
            }
            MlpRequest::Round(round) => {
                check_length(&round.initial_state.weights)?;
                // A shard that is larger than a replica's share of the data can serve several replicas in one round.
                let mut total = None;
                for slice in round.slices.iter().filter(|slice| slice.shard == shard_index) {
                    merge_into(&mut total, self.train_replica(&layout, round, slice, training_rows()?, shard_state));
                }
                Ok(total)
            }
            MlpRequest::Evaluate(split, weights) => {
                check_length(weights)?;
                let rows = shard_state.rows(*split).ok_or_else(schema_mismatch_error)?;
                Ok(Some(MlpPartial::Evaluate(self.evaluate_loss(weights, rows))))
            }
        }
    }

    /// Applies the merged result of a training, validation or final evaluation step.
    fn apply_total(&self, progress: &mut MlpProgress, total: Option<MlpPartial>) -> Result<AlgorithmProgress, LearnError> {
        match (progress.phase, total) {
            (MlpPhase::Train, Some(MlpPartial::Batch(step_loss, sums))) => {
                add_loss(&mut progress.running_loss, step_loss);
                let batches = progress.batches().count();
                // The learning rate schedule is evaluated at the midpoint of the batch.
                let epoch = f64::from(progress.epoch) + (f64::from(progress.step) + 0.5) / f64::from(batches);
                self.settings.optimizer.step(&self.layout(), &mut progress.trainable, &sums, step_loss[1], epoch);
                progress.step += 1;
                if progress.step < batches { Ok(AlgorithmProgress::Continue) } else { self.end_epoch(progress) }
            }
            (MlpPhase::Train, Some(MlpPartial::Epoch(step_loss, trainable))) => {
                (progress.running_loss, progress.trainable) = (step_loss, trainable);
                self.end_epoch(progress)
            }
            (MlpPhase::Train, Some(MlpPartial::Round(step_loss, sum))) => {
                let (schedule, outer) = progress.local_sgd.as_mut().ok_or_else(step_mismatch_error)?;
                add_loss(&mut progress.running_loss, step_loss);
                outer.step(&mut progress.trainable, &sum);
                progress.step += 1;
                if progress.step < schedule.rounds() { Ok(AlgorithmProgress::Continue) } else { self.end_epoch(progress) }
            }
            (MlpPhase::Validate, Some(MlpPartial::Evaluate([loss, weight]))) if weight > 0.0 => {
                progress.losses[1] = self.unscale_loss(progress, loss / weight);
                Ok(self.select_next_phase(progress))
            }
            // There are no weighted validation rows, so skip validation from now on.
            (MlpPhase::Validate, None | Some(MlpPartial::Evaluate(_))) => {
                progress.has_validation_rows = false;
                Ok(self.select_next_phase(progress))
            }
            (MlpPhase::FinalLoss, Some(MlpPartial::Evaluate([loss, weight]))) => {
                progress.losses[0] = self.unscale_loss(progress, loss / weight);
                Ok(AlgorithmProgress::Done)
            }
            _ => Err(step_mismatch_error()),
        }
    }

    /// Converts a loss on standardized targets to the original scale of the target.
    fn unscale_loss(&self, progress: &MlpProgress, loss: f64) -> f64 {
        loss * progress.plan.target_scale[1] * progress.plan.target_scale[1]
    }

    /// Records the epoch's training loss, checks for divergence, and moves on to validation if there are validation
    /// rows.
    fn end_epoch(&self, progress: &mut MlpProgress) -> Result<AlgorithmProgress, LearnError> {
        progress.losses[0] = self.unscale_loss(progress, progress.running_loss[0] / progress.running_loss[1]);
        (progress.running_loss, progress.step, progress.epoch) = ([0.0; 2], 0, progress.epoch + 1);
        progress.batches = OnceLock::new();
        if !progress.losses[0].is_finite() || progress.trainable.weights.iter().any(|weight| !weight.is_finite()) {
            let message =
                format!("training diverged after {} epochs (the loss is not finite): decrease `learning_rate`", progress.epoch);
            return Err(LearnError::Data(message));
        }
        if progress.has_validation_rows {
            progress.phase = MlpPhase::Validate;
            return Ok(AlgorithmProgress::Continue);
        }
        Ok(self.select_next_phase(progress))
    }

    /// Decides after an epoch whether to train another one or to stop. Early stopping restores the best weights.
    fn select_next_phase(&self, progress: &mut MlpProgress) -> AlgorithmProgress {
        progress.phase = MlpPhase::Train;
        let mut should_stop = progress.epoch >= self.settings.optimizer.epochs;
        if let Some(patience) = self.settings.early_stopping.filter(|_| progress.has_validation_rows) {
            let loss = progress.losses[1];
            if progress.best.as_ref().is_none_or(|best| loss < best.loss) {
                progress.best = Some(BestEpoch { loss, epoch: progress.epoch, weights: progress.trainable.weights.clone() });
            }
            should_stop |= progress.best.as_ref().is_some_and(|best| progress.epoch - best.epoch >= patience);
        }
        if should_stop {
            if let Some(best) = progress.best.take() {
                (progress.epoch, progress.trainable.weights, progress.losses[1]) = (best.epoch, best.weights, best.loss);
            }
            progress.phase = MlpPhase::FinalLoss;
        }
        AlgorithmProgress::Continue
    }
}

impl DistributedAlgorithm for MlpLearner {
    type State = MlpState;
    type StepInput = MlpStepInput;
    type BroadcastVariable = MlpTrainingPlan;
    type ShardState = MlpShardState;
    type Partial = MlpPartial;
    type Output = FitResult<TaggedModel<NetworkModel>>;

    fn start(&self) -> Result<MlpState, LearnError> {
        Ok(MlpState::default())
    }

    fn step_input(&self, state: &MlpState) -> MlpStepInput {
        let Some(progress) = &state.progress else { return MlpStepInput::new(MlpRequest::Statistics) };
        let weights = || progress.trainable.weights.clone();
        MlpStepInput::new(match (progress.phase, &progress.local_sgd) {
            (MlpPhase::Train, Some((schedule, outer))) => MlpRequest::Round(ReplicaRound {
                epoch: progress.epoch,
                round: progress.step,
                rounds: schedule.rounds(),
                slices: schedule.round(progress.step),
                scaling: outer.inner_scaling(self.settings.optimizer.method),
                initial_state: progress.trainable.clone(),
            }),
            (MlpPhase::Train, None) if progress.plan.batch_schedule.is_single_shard() => {
                MlpRequest::Epoch(progress.epoch, progress.trainable.clone())
            }
            (MlpPhase::Train, None) => {
                MlpRequest::Batch(progress.epoch, progress.batches().batch(progress.step).to_vec(), weights())
            }
            (MlpPhase::Validate, _) => MlpRequest::Evaluate(DataSplit::Validation, weights()),
            (MlpPhase::FinalLoss, _) => MlpRequest::Evaluate(DataSplit::Train, weights()),
        })
    }

    fn active_shards(&self, message: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        MlpStepInput::decode_active_shards(message)
    }

    fn broadcast_variable(&self, state: &MlpState, index: usize) -> Option<MlpTrainingPlan> {
        state.progress.as_ref().filter(|_| index == 0).map(|progress| progress.plan.clone())
    }

    fn advance_shard_state(
        &self,
        input: &MlpStepInput,
        broadcasts: &[MlpTrainingPlan],
        shard: &EncodedShard,
        shard_state: &mut MlpShardState,
    ) {
        // There is no plan before the statistics pass has finished, so nothing can be cached yet.
        let Some(plan) = broadcasts.first() else {
            *shard_state = MlpShardState::default();
            return;
        };
        let (split, epoch) = match &input.request {
            MlpRequest::Statistics => return,
            MlpRequest::Batch(epoch, ..) | MlpRequest::Epoch(epoch, _) => (DataSplit::Train, Some(*epoch)),
            MlpRequest::Round(round) => (DataSplit::Train, Some(round.epoch)),
            MlpRequest::Evaluate(split, _) => (*split, None),
        };
        if !input.is_active(shard.index) || shard.range(split).is_empty() {
            return;
        }
        shard_state.advance(&self.settings, plan, shard, split, epoch);
    }

    fn reads_columns(&self, input: &MlpStepInput, shard_state: &MlpShardState) -> bool {
        match &input.request {
            MlpRequest::Statistics => true,
            MlpRequest::Batch(..) | MlpRequest::Epoch(..) | MlpRequest::Round(_) => shard_state.rows(DataSplit::Train).is_none(),
            MlpRequest::Evaluate(split, _) => shard_state.rows(*split).is_none(),
        }
    }

    fn shard_state_bytes(&self, shard_state: &MlpShardState) -> usize {
        shard_state.bytes()
    }

    fn partial(
        &self,
        input: &MlpStepInput,
        broadcasts: &[MlpTrainingPlan],
        shard: &EncodedShard,
        shard_state: &MlpShardState,
    ) -> Option<MlpPartial> {
        let split = if let MlpRequest::Evaluate(split, _) = &input.request { *split } else { DataSplit::Train };
        if !input.is_active(shard.index) || shard.range(split).is_empty() {
            return None;
        }
        let default_plan = MlpTrainingPlan::default();
        let result = self.compute_partial(&input.request, broadcasts.first().unwrap_or(&default_plan), shard, shard_state);
        result.unwrap_or_else(|e| Some(MlpPartial::Failed(e.to_string())))
    }

    fn update(&self, state: &mut MlpState, total: Option<MlpPartial>) -> Result<AlgorithmProgress, LearnError> {
        match (total, &mut state.progress) {
            (Some(MlpPartial::Failed(message)), _) => Err(LearnError::Data(message)),
            (Some(MlpPartial::Statistics(statistics, class_totals, invalid_targets, shards)), progress) => {
                *progress = Some(self.initialize(&statistics, &class_totals, invalid_targets, shards)?);
                Ok(AlgorithmProgress::Continue)
            }
            (total, Some(progress)) => self.apply_total(progress, total),
            (_, None) => Err(LearnError::Data("there are no training rows".into())),
        }
    }

    /// Reports metrics only at the end of an epoch.
    fn report(&self, state: &MlpState) -> Vec<ProgressMetric> {
        let Some(progress) = state.progress.as_ref().filter(|progress| progress.epoch > 0 && progress.step == 0) else {
            return Vec::new();
        };
        if progress.phase == MlpPhase::Validate {
            return Vec::new();
        }
        let mut out = vec![ProgressMetric { name: "epochs".into(), value: f64::from(progress.epoch) }];
        out.push(ProgressMetric { name: "loss".into(), value: progress.losses[0] });
        out.extend(
            progress.has_validation_rows.then(|| ProgressMetric { name: "validation_loss".into(), value: progress.losses[1] }),
        );
        out
    }

    fn finish(&self, state: MlpState) -> Result<Self::Output, LearnError> {
        let progress = state.progress.ok_or_else(|| LearnError::Data("training has not started".into()))?;
        if !progress.losses[0].is_finite() {
            return Err(LearnError::Data("training diverged (the loss is not finite): decrease `learning_rate`".into()));
        }
        let mut warnings = progress.warnings;
        if self.settings.early_stopping.is_some() && !progress.has_validation_rows {
            warnings.push("`early_stopping` had no effect because there are no validation rows".into());
        }
        let model = NetworkModel {
            task: self.settings.task,
            activation: self.activation,
            embeddings: embedding_dimensions(&self.settings.schema, self.embedding),
            hidden: self.hidden.clone(),
            scales: progress.plan.scales,
            target: progress.plan.target_scale,
            parameters: progress.trainable.weights,
        };
        Ok(FitResult {
            mean_contributions: Vec::new(),
            model: TaggedModel(model),
            iterations: progress.epoch,
            converged: true,
            loss: Some(progress.losses[0]),
            warnings,
        })
    }
}
