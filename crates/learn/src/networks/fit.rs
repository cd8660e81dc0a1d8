//! Neural network training, in one of three modes.
//!
//! * Synchronous: each step sums the gradients of one batch, whose blocks may lie in any shards.
//! * Local SGD (`local_steps` above 1): in each step, a fixed number of replicas train independently on one shard each
//!   (`replicas.rs`), and an outer optimizer combines them (`outer_optimizer.rs`).
//! * A single shard with all training rows runs a whole epoch per step, with the same result as synchronous training.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use super::backpropagation::{BLOCK_ROWS, ForwardTrace, PackedNetwork};
use super::batching::{BatchOrder, EpochBatches};
use super::inputs::InputScales;
use super::layers::DropoutMask;
use super::layout::{ActivationFunction, NetworkLayout, embedding_dimensions};
use super::loss::{TrainingTarget, loss_and_gradients};
use super::messages::{MlpPartial, MlpRequest, MlpStepInput, ReplicaRound, add_loss};
use super::model::NetworkModel;
use super::optimizer::{NetworkOptimizer, TrainableWeights};
use super::outer_optimizer::{OuterOptimizer, ReplicaSum};
use super::replicas::{ReplicaSchedule, ReplicaSlice};
use super::shard_state::{MlpShardState, NetworkRows};
use crate::algorithm::{AlgorithmProgress, DistributedAlgorithm, LearnError, ProgressMetric, merge_into};
use crate::algorithms::scaling::{ClassWeight, FeatureScaling, ScalingOptions, check_training_data, numeric_feature_mask};
use crate::algorithms::softmax;
use crate::kernels::{self, DesignMatrix, DesignStatistics, SimdLevel};
use crate::model::{FitResult, Model};
use crate::shard::{DataSplit, EncodedSchema, EncodedShard};
use crate::task::PredictionTask;

/// The maximum number of parameters. The parameters and the optimizer state must fit in one message.
const MAX_PARAMETERS: usize = 4_000_000;

/// The multilayer perceptron learner.
#[derive(Debug, Clone)]
pub struct MlpLearner {
    /// The prediction task.
    pub task: PredictionTask,
    /// The number of units in each hidden layer.
    pub hidden: Vec<u32>,
    /// The activation function of the hidden layers.
    pub activation: ActivationFunction,
    /// The embedding dimension of categorical features; `None` selects the default.
    pub embedding: Option<u32>,
    /// The dropout rate of the hidden layers.
    pub dropout: f64,
    /// The optimizer's hyperparameters.
    pub optimizer: NetworkOptimizer,
    /// The batch size; `None` selects the default.
    pub batch_size: Option<u32>,
    /// The largest number of steps that a replica takes in a round; 1 means synchronous training.
    pub local_steps: u32,
    /// The number of replicas of local SGD.
    pub replicas: u32,
    /// Whether the job sets `replicas`, in which case it gets a warning if the value cannot be used.
    pub replicas_are_explicit: bool,
    /// Training stops when the validation loss has not improved for this many epochs.
    pub early_stopping: Option<u32>,
    /// The class weights.
    pub class_weight: ClassWeight,
    /// The random seed.
    pub seed: u64,
    /// The SIMD instruction set.
    pub level: SimdLevel,
    /// The schema of the shards.
    pub schema: EncodedSchema,
}

/// The preprocessing and batching that the statistics pass determines. It is broadcast to the workers once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MlpTrainingPlan {
    /// The standardization of the numeric features.
    pub scales: InputScales,
    /// The mean and standard deviation of a regression target.
    pub target: [f64; 2],
    /// The weight multiplier of each class, or a single one for regression. They normalize the mean row weight to 1.
    pub factors: Vec<f64>,
    /// The division of the rows into batches.
    pub order: BatchOrder,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum MlpPhase {
    /// The weights are being trained.
    Learn,
    /// The validation loss is being computed.
    Validate,
    /// The training loss of the final weights is being computed.
    Measure,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MlpState {
    begun: Option<MlpProgress>,
}

/// The training state after the statistics pass.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct MlpProgress {
    plan: MlpTrainingPlan,
    phase: MlpPhase,
    learner: TrainableWeights,
    /// The number of completed epochs.
    epoch: u32,
    /// The number of completed steps in the current epoch.
    step: u32,
    /// The running sums of weighted loss and of weight in the current epoch.
    met: [f64; 2],
    /// The training and validation loss of the last epoch.
    losses: [f64; 2],
    /// Whether there are validation rows. It is assumed until the first validation pass finds none.
    validates: bool,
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
        self.batches.get_or_init(|| self.plan.order.batches(self.epoch))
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
    fn shape(&self) -> NetworkLayout {
        let outputs = if self.task == PredictionTask::Multiclass { self.schema.classes.len() } else { 1 };
        NetworkLayout::new(
            &self.schema,
            &embedding_dimensions(&self.schema, self.embedding),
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
        let (shape, hidden) = (self.shape(), self.hidden.len());
        if shape.parameters <= MAX_PARAMETERS {
            return Ok(());
        }
        let message = format!("the network has {} parameters, but the limit is {MAX_PARAMETERS}", shape.parameters);
        let (first, widest) = (&shape.layers[0], shape.embeddings.iter().map(|table| table.categories * table.dimensions).max());
        let hint = match widest {
            Some(widest) if widest > first.weights.len() => {
                "decrease `embedding`, or limit the number of categories with a `category` step"
            }
            _ if hidden > 0 => "use smaller hidden layers or fewer features",
            _ => "use fewer features",
        };
        Err(LearnError::param("hidden", message).hint(hint))
    }

    fn compute_statistics(&self, shard: &EncodedShard) -> Result<MlpPartial, LearnError> {
        let range = shard.range(DataSplit::Train);
        let design = DesignMatrix::new(&self.schema, shard, range.clone())?;
        let is_multiclass = self.task == PredictionTask::Multiclass;
        if is_multiclass && shard.offset.is_some() {
            let message = "offsets are not supported for multiclass targets: leave out `columns.offset`";
            return Err(LearnError::Data(message.into()));
        }
        let if_complete =
            |values: &'_ Option<crate::shard::SharedSlice<f64>>| values.clone().filter(|values| values.len() == shard.rows);
        let target = if_complete(&shard.target);
        let target = target.ok_or_else(|| LearnError::Data("there is no target: name the column in `columns.target`".into()))?;
        let (weight, offset) = (if_complete(&shard.weight), if_complete(&shard.offset));
        let rows = kernels::RowTargets {
            target: &target[range.clone()],
            weight: weight.as_ref().map(|weight| &weight[range.clone()]),
            offset: offset.as_ref().map(|offset| &offset[range.clone()]),
            class_weight: None,
        };
        let survey = kernels::compute_statistics(
            self.level,
            if self.task == PredictionTask::Binary { 2 } else { 1 },
            false,
            &design,
            rows,
        );
        let (mut weights, mut invalid_targets) = (vec![0.0; if is_multiclass { self.schema.classes.len() } else { 0 }], 0);
        for row in range.clone().filter(|_| is_multiclass) {
            match softmax::class_index(target[row], weights.len()) {
                Some(class) => weights[class] += weight.as_ref().map_or(1.0, |weight| weight[row]),
                None => invalid_targets += 1,
            }
        }
        Ok(MlpPartial::Survey(Box::new(survey), weights, invalid_targets, vec![(shard.index, range.len() as u32)]))
    }

    /// Validates the dataset statistics, derives the training plan from them, and initializes the weights.
    fn initialize(
        &self,
        survey: &DesignStatistics,
        weights: &[f64],
        invalid_targets: u64,
        shards: Vec<(u32, u32)>,
    ) -> Result<MlpProgress, LearnError> {
        check_training_data(&self.schema, survey)?;
        let is_multiclass = self.task == PredictionTask::Multiclass;
        let (class_weight, rows) = (if is_multiclass { &ClassWeight::None } else { &self.class_weight }, survey.rows as f64);
        let choices = ScalingOptions { fit_intercept: true, standardization: Some(true), class_weight, l2: Some(0.0) };
        let (mut factors, mut warnings) = (vec![1.0], Vec::new());
        if is_multiclass {
            factors = softmax::class_weight_factors(&self.schema, survey.rows, (weights, invalid_targets), &self.class_weight)?;
            let absent_classes = self.schema.classes.iter().zip(weights).filter(|(_, weight)| **weight == 0.0);
            warnings.extend(
                absent_classes
                    .map(|(name, _)| format!("class `{name}` has no training rows, so its predicted probability is near 0")),
            );
        }
        let scaling = FeatureScaling::new(&self.schema, survey, choices)?;
        let total_weight = if is_multiclass { weights.iter().zip(&factors).map(|(w, f)| w * f).sum() } else { scaling.weight };
        if self.task == PredictionTask::Binary {
            factors = scaling.class_weight.unwrap_or([1.0; 2]).to_vec();
        }
        factors.iter_mut().for_each(|factor| *factor *= rows / total_weight);
        let numeric = if self.schema.is_sparse() { vec![true; self.schema.width()] } else { numeric_feature_mask(&self.schema) };
        let select_numeric =
            |values: &[f64]| values.iter().zip(&numeric).filter(|(_, numeric)| **numeric).map(|(x, _)| *x).collect();
        let scales = InputScales { centre: select_numeric(&scaling.centre), factor: select_numeric(&scaling.factor) };
        let mut target = [0.0, 1.0];
        if self.task == PredictionTask::Regression {
            let deviation = survey.classes[0].deviation.last().copied().unwrap_or_default();
            let std_dev = (deviation / survey.classes[0].weight).sqrt();
            target = [scaling.target_mean, if std_dev > 0.0 { std_dev } else { 1.0 }];
        }
        let numbers = scales.centre.iter().chain(&scales.factor).chain(&target).chain(&factors);
        if numbers.copied().any(|x| !x.is_finite()) {
            return Err(LearnError::Data("the sum of the features, targets or weights overflows: scale them down".into()));
        }
        let learner = TrainableWeights::new(self.shape().initial_parameters(self.seed), self.optimizer.method);
        let local_sgd = (self.local_steps > 1 && shards.len() > 1).then(|| {
            let schedule = ReplicaSchedule::new(self.replicas, self.local_steps, self.batch_size, &shards);
            let (method, parameters) = (self.optimizer.method, learner.weights.len());
            let outer = OuterOptimizer::new(method, schedule.replicas, schedule.mean_steps(), parameters);
            (schedule, outer)
        });
        warnings.extend(self.unused_replicas_warning(shards.len()));
        let plan = MlpTrainingPlan { scales, target, factors, order: BatchOrder::new(self.seed, self.batch_size, shards) };
        Ok(MlpProgress {
            plan,
            phase: MlpPhase::Learn,
            learner,
            epoch: 0,
            step: 0,
            met: [0.0; 2],
            losses: [f64::INFINITY; 2],
            validates: true,
            best: None,
            warnings,
            local_sgd,
            batches: OnceLock::new(),
        })
    }

    fn unused_replicas_warning(&self, shards: usize) -> Option<String> {
        let replicas = self.replicas;
        if !self.replicas_are_explicit {
            None
        } else if self.local_steps == 1 {
            Some(format!("`replicas: {replicas}` has no effect in synchronous training: set `local_steps` above 1"))
        } else {
            (shards < replicas as usize).then(|| {
                format!(
                    "`replicas: {replicas}` was reduced to {shards}, the number of shards with training rows: \
                     set `shard_rows` lower to use more"
                )
            })
        }
    }

    /// Returns the loss and the summed gradients of some blocks of a shard's training rows.
    fn gradients<'a>(
        &self,
        shape: &NetworkLayout,
        weights: &[f32],
        (epoch, shard): (u32, u32),
        rows: &NetworkRows,
        blocks: impl Iterator<Item = &'a [u32]>,
    ) -> ([f64; 2], Vec<f32>) {
        let network = PackedNetwork::new(self.level, shape, weights, true);
        let dropout = DropoutMask { rate: self.dropout, seed: self.seed, epoch, shard };
        let (mut trace, mut gradients, mut out) = (ForwardTrace::default(), Vec::new(), [0.0; 2]);
        let mut sums = vec![0.0; shape.parameters];
        for row_indices in blocks {
            let inputs = rows.inputs.take_rows(row_indices);
            let targets: Vec<TrainingTarget> = row_indices.iter().map(|place| rows.targets[*place as usize]).collect();
            let dropout = (self.dropout > 0.0).then_some((&dropout, row_indices));
            network.forward(&inputs, dropout, &mut trace);
            let (loss, weight) = loss_and_gradients(self.task, trace.outputs(), &targets, &mut gradients);
            add_loss(&mut out, [loss, weight]);
            network.backward(&inputs, dropout, &trace, std::mem::take(&mut gradients), &mut sums);
        }
        (out, sums)
    }

    /// Trains one replica on its slice of a round.
    fn train_replica(
        &self,
        shape: &NetworkLayout,
        round: &ReplicaRound,
        slice: &ReplicaSlice,
        rows: &NetworkRows,
        local: &MlpShardState,
    ) -> MlpPartial {
        let optimizer = round.scaling.apply(self.optimizer);
        let (mut learner, mut running_loss) = (round.start.clone(), [0.0; 2]);
        for step in 0..slice.steps {
            let blocks = local.row_indices(slice.batch(step)).chunks(BLOCK_ROWS);
            let (loss, sums) = self.gradients(shape, &learner.weights, (round.epoch, slice.shard), rows, blocks);
            let rounds_done = f64::from(round.round) + (f64::from(step) + 0.5) / f64::from(slice.steps);
            optimizer.step(shape, &mut learner, &sums, loss[1], f64::from(round.epoch) + rounds_done / f64::from(round.rounds));
            add_loss(&mut running_loss, loss);
        }
        MlpPartial::Round(running_loss, ReplicaSum::new(&round.start, learner))
    }

    /// Returns the sums of weighted loss and of weight over some rows, without dropout.
    fn evaluate_loss(&self, weights: &[f32], rows: &NetworkRows) -> [f64; 2] {
        let network = PackedNetwork::new(self.level, &self.shape(), weights, false);
        let (mut trace, mut out) = (ForwardTrace::default(), [0.0; 2]);
        let row_indices: Vec<u32> = (0..rows.targets.len() as u32).collect();
        for row_indices in row_indices.chunks(BLOCK_ROWS) {
            network.forward(&rows.inputs.take_rows(row_indices), None, &mut trace);
            let targets = &rows.targets[row_indices[0] as usize..][..row_indices.len()];
            let (loss, weight) = loss_and_gradients(self.task, trace.outputs(), targets, &mut Vec::new());
            add_loss(&mut out, [loss, weight]);
        }
        out
    }

    fn compute_partial(
        &self,
        request: &MlpRequest,
        plan: &MlpTrainingPlan,
        shard: &EncodedShard,
        local: &MlpShardState,
    ) -> Result<Option<MlpPartial>, LearnError> {
        let index = shard.index;
        let shape = self.shape();
        let check_length =
            |weights: &[f32]| if weights.len() == shape.parameters { Ok(()) } else { Err(schema_mismatch_error()) };
        let training_rows = || local.rows(DataSplit::Train).ok_or_else(schema_mismatch_error);
        let batch_gradients = |epoch: u32, batch: &[(u32, u32)], weights: &[f32]| {
            let blocks = batch
                .iter()
                .filter(|(block_shard, _)| *block_shard == index)
                .map(|(_, block)| local.block(plan.order.block, *block));
            training_rows().map(|rows| self.gradients(&shape, weights, (epoch, index), rows, blocks))
        };
        match request {
            MlpRequest::Survey => self.compute_statistics(shard).map(Some),
            MlpRequest::Batch(epoch, batch, weights) => {
                check_length(weights)?;
                let (loss, sums) = batch_gradients(*epoch, batch, weights)?;
                Ok(Some(MlpPartial::Batch(loss, sums)))
            }
            MlpRequest::Epoch(epoch, learner) => {
                check_length(&learner.weights)?;
                let (mut learner, mut running_loss) = (learner.clone(), [0.0; 2]);
                let batches = plan.order.batches(*epoch);
                for step in 0..batches.count() {
                    let (loss, sums) = batch_gradients(*epoch, batches.batch(step), &learner.weights)?;
                    let epochs_done = f64::from(*epoch) + (f64::from(step) + 0.5) / f64::from(batches.count());
                    self.optimizer.step(&shape, &mut learner, &sums, loss[1], epochs_done);
                    add_loss(&mut running_loss, loss);
                }
                Ok(Some(MlpPartial::Epoch(running_loss, learner)))
            }
            MlpRequest::Round(round) => {
                check_length(&round.start.weights)?;
                // A shard that is larger than a replica's share of the data can serve several replicas in one round.
                let mut total = None;
                for slice in round.slices.iter().filter(|slice| slice.shard == index) {
                    merge_into(&mut total, self.train_replica(&shape, round, slice, training_rows()?, local));
                }
                Ok(total)
            }
            MlpRequest::Measure(segment, weights) => {
                check_length(weights)?;
                let rows = local.rows(*segment).ok_or_else(schema_mismatch_error)?;
                Ok(Some(MlpPartial::Measure(self.evaluate_loss(weights, rows))))
            }
        }
    }

    /// Applies the total of a training, validation or final evaluation step.
    fn apply_total(&self, begun: &mut MlpProgress, total: Option<MlpPartial>) -> Result<AlgorithmProgress, LearnError> {
        match (begun.phase, total) {
            (MlpPhase::Learn, Some(MlpPartial::Batch(step_loss, sums))) => {
                add_loss(&mut begun.met, step_loss);
                let batches = begun.batches().count();
                let epoch = f64::from(begun.epoch) + (f64::from(begun.step) + 0.5) / f64::from(batches);
                self.optimizer.step(&self.shape(), &mut begun.learner, &sums, step_loss[1], epoch);
                begun.step += 1;
                if begun.step < batches { Ok(AlgorithmProgress::Continue) } else { self.end_epoch(begun) }
            }
            (MlpPhase::Learn, Some(MlpPartial::Epoch(step_loss, learner))) => {
                (begun.met, begun.learner) = (step_loss, learner);
                self.end_epoch(begun)
            }
            (MlpPhase::Learn, Some(MlpPartial::Round(step_loss, sum))) => {
                let (schedule, outer) = begun.local_sgd.as_mut().ok_or_else(step_mismatch_error)?;
                add_loss(&mut begun.met, step_loss);
                outer.step(&mut begun.learner, &sum);
                begun.step += 1;
                if begun.step < schedule.rounds() { Ok(AlgorithmProgress::Continue) } else { self.end_epoch(begun) }
            }
            (MlpPhase::Validate, Some(MlpPartial::Measure([loss, weight]))) if weight > 0.0 => {
                begun.losses[1] = self.unscale_loss(begun, loss / weight);
                Ok(self.select_next_phase(begun))
            }
            (MlpPhase::Validate, None | Some(MlpPartial::Measure(_))) => {
                begun.validates = false;
                Ok(self.select_next_phase(begun))
            }
            (MlpPhase::Measure, Some(MlpPartial::Measure([loss, weight]))) => {
                begun.losses[0] = self.unscale_loss(begun, loss / weight);
                Ok(AlgorithmProgress::Done)
            }
            _ => Err(step_mismatch_error()),
        }
    }

    /// Converts a loss on standardized targets to the original scale of the target.
    fn unscale_loss(&self, begun: &MlpProgress, loss: f64) -> f64 {
        loss * begun.plan.target[1] * begun.plan.target[1]
    }

    fn end_epoch(&self, begun: &mut MlpProgress) -> Result<AlgorithmProgress, LearnError> {
        begun.losses[0] = self.unscale_loss(begun, begun.met[0] / begun.met[1]);
        (begun.met, begun.step, begun.epoch) = ([0.0; 2], 0, begun.epoch + 1);
        begun.batches = OnceLock::new();
        if !begun.losses[0].is_finite() || begun.learner.weights.iter().any(|weight| !weight.is_finite()) {
            let message =
                format!("training diverged after {} epochs (the loss is not finite): decrease `learning_rate`", begun.epoch);
            return Err(LearnError::Data(message));
        }
        if begun.validates {
            begun.phase = MlpPhase::Validate;
            return Ok(AlgorithmProgress::Continue);
        }
        Ok(self.select_next_phase(begun))
    }

    /// Decides after an epoch whether to train another one or to stop. Early stopping restores the best weights.
    fn select_next_phase(&self, begun: &mut MlpProgress) -> AlgorithmProgress {
        begun.phase = MlpPhase::Learn;
        let mut should_stop = begun.epoch >= self.optimizer.epochs;
        if let Some(rounds) = self.early_stopping.filter(|_| begun.validates) {
            let loss = begun.losses[1];
            if begun.best.as_ref().is_none_or(|best| loss < best.loss) {
                begun.best = Some(BestEpoch { loss, epoch: begun.epoch, weights: begun.learner.weights.clone() });
            }
            should_stop |= begun.best.as_ref().is_some_and(|best| begun.epoch - best.epoch >= rounds);
        }
        if should_stop {
            if let Some(best) = begun.best.take() {
                (begun.epoch, begun.learner.weights, begun.losses[1]) = (best.epoch, best.weights, best.loss);
            }
            begun.phase = MlpPhase::Measure;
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
    type Output = FitResult;

    fn start(&self) -> Result<MlpState, LearnError> {
        Ok(MlpState::default())
    }

    fn step_input(&self, state: &MlpState) -> MlpStepInput {
        let Some(begun) = &state.begun else { return MlpStepInput::new(MlpRequest::Survey) };
        let weights = || begun.learner.weights.clone();
        MlpStepInput::new(match (begun.phase, &begun.local_sgd) {
            (MlpPhase::Learn, Some((schedule, outer))) => MlpRequest::Round(ReplicaRound {
                epoch: begun.epoch,
                round: begun.step,
                rounds: schedule.rounds(),
                slices: schedule.round(begun.step),
                scaling: outer.inner_scaling(self.optimizer.method),
                start: begun.learner.clone(),
            }),
            (MlpPhase::Learn, None) if begun.plan.order.is_single_shard() => {
                MlpRequest::Epoch(begun.epoch, begun.learner.clone())
            }
            (MlpPhase::Learn, None) => MlpRequest::Batch(begun.epoch, begun.batches().batch(begun.step).to_vec(), weights()),
            (MlpPhase::Validate, _) => MlpRequest::Measure(DataSplit::Validation, weights()),
            (MlpPhase::Measure, _) => MlpRequest::Measure(DataSplit::Train, weights()),
        })
    }

    fn active_shards(&self, message: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        MlpStepInput::decode_active_shards(message)
    }

    fn broadcast_variable(&self, state: &MlpState, index: usize) -> Option<MlpTrainingPlan> {
        state.begun.as_ref().filter(|_| index == 0).map(|begun| begun.plan.clone())
    }

    fn advance_shard_state(
        &self,
        message: &MlpStepInput,
        chapters: &[MlpTrainingPlan],
        shard: &EncodedShard,
        local: &mut MlpShardState,
    ) {
        let Some(plan) = chapters.first() else {
            *local = MlpShardState::default();
            return;
        };
        let (segment, epoch) = match &message.request {
            MlpRequest::Survey => return,
            MlpRequest::Batch(epoch, ..) | MlpRequest::Epoch(epoch, _) => (DataSplit::Train, Some(*epoch)),
            MlpRequest::Round(round) => (DataSplit::Train, Some(round.epoch)),
            MlpRequest::Measure(segment, _) => (*segment, None),
        };
        if !message.is_active(shard.index) || shard.range(segment).is_empty() {
            return;
        }
        if local.rows(segment).is_none() {
            local.cache_rows(segment, NetworkRows::read(self.task, &self.schema, plan, shard, segment).ok());
        }
        if let Some(epoch) = epoch {
            local.set_epoch(epoch, || plan.order.row_permutation(epoch, shard.index, shard.range(segment).len()));
        }
    }

    fn reads_columns(&self, message: &MlpStepInput, local: &MlpShardState) -> bool {
        match &message.request {
            MlpRequest::Survey => true,
            MlpRequest::Batch(..) | MlpRequest::Epoch(..) | MlpRequest::Round(_) => local.rows(DataSplit::Train).is_none(),
            MlpRequest::Measure(segment, _) => local.rows(*segment).is_none(),
        }
    }

    fn shard_state_bytes(&self, local: &MlpShardState) -> usize {
        local.bytes()
    }

    fn partial(
        &self,
        message: &MlpStepInput,
        chapters: &[MlpTrainingPlan],
        shard: &EncodedShard,
        local: &MlpShardState,
    ) -> Option<MlpPartial> {
        let segment = if let MlpRequest::Measure(segment, _) = &message.request { *segment } else { DataSplit::Train };
        if !message.is_active(shard.index) || shard.range(segment).is_empty() {
            return None;
        }
        let none = MlpTrainingPlan::default();
        let answer = self.compute_partial(&message.request, chapters.first().unwrap_or(&none), shard, local);
        answer.unwrap_or_else(|e| Some(MlpPartial::Fault(e.to_string())))
    }

    fn update(&self, state: &mut MlpState, total: Option<MlpPartial>) -> Result<AlgorithmProgress, LearnError> {
        match (total, &mut state.begun) {
            (Some(MlpPartial::Fault(fault)), _) => Err(LearnError::Data(fault)),
            (Some(MlpPartial::Survey(survey, weights, invalid_targets, shards)), begun) => {
                *begun = Some(self.initialize(&survey, &weights, invalid_targets, shards)?);
                Ok(AlgorithmProgress::Continue)
            }
            (total, Some(begun)) => self.apply_total(begun, total),
            (_, None) => Err(LearnError::Data("there are no training rows".into())),
        }
    }

    /// Reports metrics only at the end of an epoch.
    fn report(&self, state: &MlpState) -> Vec<ProgressMetric> {
        let Some(begun) = state.begun.as_ref().filter(|begun| begun.epoch > 0 && begun.step == 0) else { return Vec::new() };
        if begun.phase == MlpPhase::Validate {
            return Vec::new();
        }
        let mut out = vec![ProgressMetric { name: "epochs".into(), value: f64::from(begun.epoch) }];
        out.push(ProgressMetric { name: "loss".into(), value: begun.losses[0] });
        out.extend(begun.validates.then(|| ProgressMetric { name: "validation_loss".into(), value: begun.losses[1] }));
        out
    }

    fn finish(&self, state: MlpState) -> Result<FitResult, LearnError> {
        let begun = state.begun.ok_or_else(|| LearnError::Data("training has not started".into()))?;
        if !begun.losses[0].is_finite() {
            return Err(LearnError::Data("training diverged (the loss is not finite): decrease `learning_rate`".into()));
        }
        let mut warnings = begun.warnings;
        if self.early_stopping.is_some() && !begun.validates {
            warnings.push("`early_stopping` had no effect because there are no validation rows".into());
        }
        let model = NetworkModel {
            task: self.task,
            activation: self.activation,
            embeddings: embedding_dimensions(&self.schema, self.embedding),
            hidden: self.hidden.clone(),
            scales: begun.plan.scales,
            target: begun.plan.target,
            parameters: begun.learner.weights,
        };
        Ok(FitResult {
            expected: Vec::new(),
            model: Model::Network(model),
            iterations: begun.epoch,
            converged: true,
            loss: Some(begun.losses[0]),
            warnings,
        })
    }
}
