//! Neural network training, in one of three modes.
//!
//! * Synchronous: each step sums the gradients of one batch, whose blocks may lie in any shards.
//! * Local SGD (`local_steps` above 1): in each step, a fixed number of replicas train independently on one shard each
//!   (`replicas.rs`), and an outer optimizer combines them (`outer_optimizer.rs`).
//! * A single shard with all training rows runs a whole epoch per step, with the same result as synchronous training.

use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use super::inputs::Scales;
use super::layers::Dropout;
use super::loss::{Aim, loss};
use super::messages::{Message, Partial, ReplicaRound, Request, add};
use super::model::NetworkModel;
use super::optimizer::{Learner, Optimizer};
use super::order::{EpochBatches, Order};
use super::outer::{OuterOptimizer, ReplicaSum};
use super::pass::{BLOCK, Network, Trace};
use super::replicas::{ReplicaSchedule, ReplicaSlice};
use super::rows::{Local, Rows};
use super::shape::{Activation, Shape, dimensions};
use crate::algorithm::{Algorithm, LearnError, Progress, Report, merge_into};
use crate::algorithms::scaling::{Choices, ClassWeight, Scaling, check, numeric_slots};
use crate::algorithms::softmax;
use crate::kernels::{self, Design, Level, Survey};
use crate::model::{Fitted, Model};
use crate::shard::{EncodedShard, Schema, Segment};
use crate::task::Task;

/// The maximum number of parameters. The parameters and the optimizer state must fit in one message.
const MOST: usize = 4_000_000;

/// The multilayer perceptron learner.
#[derive(Debug, Clone)]
pub struct Mlp {
    /// The prediction task.
    pub task: Task,
    /// The number of units in each hidden layer.
    pub hidden: Vec<u32>,
    /// The activation function of the hidden layers.
    pub activation: Activation,
    /// The embedding dimension of categorical features; `None` selects the default.
    pub embedding: Option<u32>,
    /// The dropout rate of the hidden layers.
    pub dropout: f64,
    /// The optimizer's hyperparameters.
    pub optimizer: Optimizer,
    /// The batch size; `None` selects the default.
    pub batch: Option<u32>,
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
    pub level: Level,
    /// The schema of the shards.
    pub schema: Schema,
}

/// The preprocessing and batching that the statistics pass determines. It is broadcast to the workers once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Plan {
    /// The standardization of the numeric features.
    pub scales: Scales,
    /// The mean and standard deviation of a regression target.
    pub target: [f64; 2],
    /// The weight multiplier of each class, or a single one for regression. They normalize the mean row weight to 1.
    pub factors: Vec<f64>,
    /// The division of the rows into batches.
    pub order: Order,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// The weights are being trained.
    Learn,
    /// The validation loss is being computed.
    Validate,
    /// The training loss of the final weights is being computed.
    Measure,
}

/// The coordinator's training state.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct State {
    begun: Option<Begun>,
}

/// The training state after the statistics pass.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Begun {
    plan: Plan,
    phase: Phase,
    learner: Learner,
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
    best: Option<Best>,
    warnings: Vec<String>,
    /// Absent unless the mode is local SGD.
    local_sgd: Option<(ReplicaSchedule, OuterOptimizer)>,
    /// The batches of the current epoch in synchronous training. They are created again after a checkpoint is loaded.
    #[serde(skip)]
    batches: OnceLock<EpochBatches>,
}

impl Begun {
    fn batches(&self) -> &EpochBatches {
        self.batches.get_or_init(|| self.plan.order.batches(self.epoch))
    }
}

/// The epoch with the lowest validation loss, for early stopping.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Best {
    loss: f64,
    epoch: u32,
    weights: Vec<f32>,
}

fn other_schema() -> LearnError {
    LearnError::Data("the step input does not match the schema of the shard".into())
}

fn other_step() -> LearnError {
    LearnError::Data("partial result does not match the current step".into())
}

impl Mlp {
    fn shape(&self) -> Shape {
        let outputs = if self.task == Task::Multiclass { self.schema.classes.len() } else { 1 };
        Shape::new(&self.schema, &dimensions(&self.schema, self.embedding), &self.hidden, outputs, self.activation)
    }

    /// Checks that the network is not too large.
    ///
    /// # Errors
    /// Returns an error if it has too many parameters.
    pub fn check(&self) -> Result<(), LearnError> {
        let (shape, hidden) = (self.shape(), self.hidden.len());
        if shape.parameters <= MOST {
            return Ok(());
        }
        let message = format!("the network has {} parameters, but the limit is {MOST}", shape.parameters);
        let (first, widest) = (&shape.layers[0], shape.embeddings.iter().map(|table| table.slots * table.dimensions).max());
        let hint = match widest {
            Some(widest) if widest > first.weights.len() => {
                "decrease `embedding`, or limit the number of categories with a `category` step"
            }
            _ if hidden > 0 => "use smaller hidden layers or fewer features",
            _ => "use fewer features",
        };
        Err(LearnError::param("hidden", message).hint(hint))
    }

    fn survey(&self, shard: &EncodedShard) -> Result<Partial, LearnError> {
        let range = shard.range(Segment::Train);
        let design = Design::new(&self.schema, shard, range.clone())?;
        let of_many = self.task == Task::Multiclass;
        if of_many && shard.offset.is_some() {
            let message = "offsets are not supported for multiclass targets: leave out `columns.offset`";
            return Err(LearnError::Data(message.into()));
        }
        let there = |values: &'_ Option<crate::shard::Shared<f64>>| values.clone().filter(|values| values.len() == shard.rows);
        let target = there(&shard.target);
        let target = target.ok_or_else(|| LearnError::Data("there is no target: name the column in `columns.target`".into()))?;
        let (weight, offset) = (there(&shard.weight), there(&shard.offset));
        let rows = kernels::Rows {
            target: &target[range.clone()],
            weight: weight.as_ref().map(|weight| &weight[range.clone()]),
            offset: offset.as_ref().map(|offset| &offset[range.clone()]),
            class_weight: None,
        };
        let survey = kernels::survey(self.level, if self.task == Task::Binary { 2 } else { 1 }, false, &design, rows);
        let (mut weights, mut odd) = (vec![0.0; if of_many { self.schema.classes.len() } else { 0 }], 0);
        for row in range.clone().filter(|_| of_many) {
            match softmax::class_of(target[row], weights.len()) {
                Some(class) => weights[class] += weight.as_ref().map_or(1.0, |weight| weight[row]),
                None => odd += 1,
            }
        }
        Ok(Partial::Survey(Box::new(survey), weights, odd, vec![(shard.index, range.len() as u32)]))
    }

    /// Validates the dataset statistics, derives the training plan from them, and initializes the weights.
    fn begin(&self, survey: &Survey, weights: &[f64], odd: u64, shards: Vec<(u32, u32)>) -> Result<Begun, LearnError> {
        check(&self.schema, survey)?;
        let of_many = self.task == Task::Multiclass;
        let (class_weight, rows) = (if of_many { &ClassWeight::None } else { &self.class_weight }, survey.rows as f64);
        let choices = Choices { fit_intercept: true, standardization: Some(true), class_weight, l2: Some(0.0) };
        let (mut factors, mut warnings) = (vec![1.0], Vec::new());
        if of_many {
            factors = softmax::factors(&self.schema, survey.rows, (weights, odd), &self.class_weight)?;
            let never = self.schema.classes.iter().zip(weights).filter(|(_, weight)| **weight == 0.0);
            warnings.extend(never.map(|(name, _)| format!("class `{name}` has no training rows, so its predicted probability is near 0")));
        }
        let scaling = Scaling::new(&self.schema, survey, choices)?;
        let all = if of_many { weights.iter().zip(&factors).map(|(w, f)| w * f).sum() } else { scaling.weight };
        if self.task == Task::Binary {
            factors = scaling.class_weight.unwrap_or([1.0; 2]).to_vec();
        }
        factors.iter_mut().for_each(|factor| *factor *= rows / all);
        let numeric = if self.schema.is_sparse() { vec![true; self.schema.width()] } else { numeric_slots(&self.schema) };
        let of_numbers = |values: &[f64]| values.iter().zip(&numeric).filter(|(_, numeric)| **numeric).map(|(x, _)| *x).collect();
        let scales = Scales { centre: of_numbers(&scaling.centre), factor: of_numbers(&scaling.factor) };
        let mut target = [0.0, 1.0];
        if self.task == Task::Regression {
            let deviation = survey.classes[0].deviation.last().copied().unwrap_or_default();
            let size = (deviation / survey.classes[0].weight).sqrt();
            target = [scaling.target_mean, if size > 0.0 { size } else { 1.0 }];
        }
        let numbers = scales.centre.iter().chain(&scales.factor).chain(&target).chain(&factors);
        if numbers.copied().any(|x| !x.is_finite()) {
            return Err(LearnError::Data("the sum of the features, targets or weights overflows: scale them down".into()));
        }
        let learner = Learner::new(self.shape().drawn(self.seed), self.optimizer.method);
        let local_sgd = (self.local_steps > 1 && shards.len() > 1).then(|| {
            let schedule = ReplicaSchedule::new(self.replicas, self.local_steps, self.batch, &shards);
            let (method, parameters) = (self.optimizer.method, learner.weights.len());
            let outer = OuterOptimizer::new(method, schedule.replicas, schedule.mean_steps(), parameters);
            (schedule, outer)
        });
        warnings.extend(self.unused_replicas_warning(shards.len()));
        let plan = Plan { scales, target, factors, order: Order::new(self.seed, self.batch, shards) };
        Ok(Begun {
            plan,
            phase: Phase::Learn,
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
        shape: &Shape,
        weights: &[f32],
        (epoch, shard): (u32, u32),
        rows: &Rows,
        blocks: impl Iterator<Item = &'a [u32]>,
    ) -> ([f64; 2], Vec<f32>) {
        let network = Network::new(self.level, shape, weights, true);
        let dropout = Dropout { share: self.dropout, seed: self.seed, epoch, shard };
        let (mut trace, mut gradients, mut out) = (Trace::default(), Vec::new(), [0.0; 2]);
        let mut sums = vec![0.0; shape.parameters];
        for places in blocks {
            let inputs = rows.inputs.pick(places);
            let aims: Vec<Aim> = places.iter().map(|place| rows.aims[*place as usize]).collect();
            let dropout = (self.dropout > 0.0).then_some((&dropout, places));
            network.forward(&inputs, dropout, &mut trace);
            let (loss, weight) = loss(self.task, trace.outputs(), &aims, &mut gradients);
            add(&mut out, [loss, weight]);
            network.backward(&inputs, dropout, &trace, std::mem::take(&mut gradients), &mut sums);
        }
        (out, sums)
    }

    /// Trains one replica on its slice of a round.
    fn train_replica(&self, shape: &Shape, round: &ReplicaRound, slice: &ReplicaSlice, rows: &Rows, local: &Local) -> Partial {
        let optimizer = round.scaling.apply(self.optimizer);
        let (mut learner, mut met) = (round.start.clone(), [0.0; 2]);
        for step in 0..slice.steps {
            let blocks = local.places(slice.batch(step)).chunks(BLOCK);
            let (loss, sums) = self.gradients(shape, &learner.weights, (round.epoch, slice.shard), rows, blocks);
            let rounds_done = f64::from(round.round) + (f64::from(step) + 0.5) / f64::from(slice.steps);
            optimizer.step(shape, &mut learner, &sums, loss[1], f64::from(round.epoch) + rounds_done / f64::from(round.rounds));
            add(&mut met, loss);
        }
        Partial::Round(met, ReplicaSum::new(&round.start, learner))
    }

    /// Returns the sums of weighted loss and of weight over some rows, without dropout.
    fn measure(&self, weights: &[f32], rows: &Rows) -> [f64; 2] {
        let network = Network::new(self.level, &self.shape(), weights, false);
        let (mut trace, mut out) = (Trace::default(), [0.0; 2]);
        let places: Vec<u32> = (0..rows.aims.len() as u32).collect();
        for places in places.chunks(BLOCK) {
            network.forward(&rows.inputs.pick(places), None, &mut trace);
            let aims = &rows.aims[places[0] as usize..][..places.len()];
            let (loss, weight) = loss(self.task, trace.outputs(), aims, &mut Vec::new());
            add(&mut out, [loss, weight]);
        }
        out
    }

    fn answer(&self, request: &Request, plan: &Plan, shard: &EncodedShard, local: &Local) -> Result<Option<Partial>, LearnError> {
        let index = shard.index;
        let shape = self.shape();
        let fits = |weights: &[f32]| if weights.len() == shape.parameters { Ok(()) } else { Err(other_schema()) };
        let training_rows = || local.rows(Segment::Train).ok_or_else(other_schema);
        let batch_gradients = |epoch: u32, batch: &[(u32, u32)], weights: &[f32]| {
            let blocks = batch.iter().filter(|(of, _)| *of == index).map(|(_, block)| local.block(plan.order.block, *block));
            training_rows().map(|rows| self.gradients(&shape, weights, (epoch, index), rows, blocks))
        };
        match request {
            Request::Survey => self.survey(shard).map(Some),
            Request::Batch(epoch, batch, weights) => {
                fits(weights)?;
                let (loss, sums) = batch_gradients(*epoch, batch, weights)?;
                Ok(Some(Partial::Batch(loss, sums)))
            }
            Request::Epoch(epoch, learner) => {
                fits(&learner.weights)?;
                let (mut learner, mut met) = (learner.clone(), [0.0; 2]);
                let batches = plan.order.batches(*epoch);
                for step in 0..batches.count() {
                    let (loss, sums) = batch_gradients(*epoch, batches.batch(step), &learner.weights)?;
                    let epochs_done = f64::from(*epoch) + (f64::from(step) + 0.5) / f64::from(batches.count());
                    self.optimizer.step(&shape, &mut learner, &sums, loss[1], epochs_done);
                    add(&mut met, loss);
                }
                Ok(Some(Partial::Epoch(met, learner)))
            }
            Request::Round(round) => {
                fits(&round.start.weights)?;
                // A shard that is larger than a replica's share of the data can serve several replicas in one round.
                let mut total = None;
                for slice in round.slices.iter().filter(|slice| slice.shard == index) {
                    merge_into(&mut total, self.train_replica(&shape, round, slice, training_rows()?, local));
                }
                Ok(total)
            }
            Request::Measure(segment, weights) => {
                fits(weights)?;
                let rows = local.rows(*segment).ok_or_else(other_schema)?;
                Ok(Some(Partial::Measure(self.measure(weights, rows))))
            }
        }
    }

    /// Applies the total of a training, validation or final evaluation step.
    fn go_on(&self, begun: &mut Begun, total: Option<Partial>) -> Result<Progress, LearnError> {
        match (begun.phase, total) {
            (Phase::Learn, Some(Partial::Batch(met, sums))) => {
                add(&mut begun.met, met);
                let batches = begun.batches().count();
                let epoch = f64::from(begun.epoch) + (f64::from(begun.step) + 0.5) / f64::from(batches);
                self.optimizer.step(&self.shape(), &mut begun.learner, &sums, met[1], epoch);
                begun.step += 1;
                if begun.step < batches { Ok(Progress::Continue) } else { self.end_epoch(begun) }
            }
            (Phase::Learn, Some(Partial::Epoch(met, learner))) => {
                (begun.met, begun.learner) = (met, learner);
                self.end_epoch(begun)
            }
            (Phase::Learn, Some(Partial::Round(met, sum))) => {
                let (schedule, outer) = begun.local_sgd.as_mut().ok_or_else(other_step)?;
                add(&mut begun.met, met);
                outer.step(&mut begun.learner, &sum);
                begun.step += 1;
                if begun.step < schedule.rounds() { Ok(Progress::Continue) } else { self.end_epoch(begun) }
            }
            (Phase::Validate, Some(Partial::Measure([loss, weight]))) if weight > 0.0 => {
                begun.losses[1] = self.of_target(begun, loss / weight);
                Ok(self.next(begun))
            }
            (Phase::Validate, None | Some(Partial::Measure(_))) => {
                begun.validates = false;
                Ok(self.next(begun))
            }
            (Phase::Measure, Some(Partial::Measure([loss, weight]))) => {
                begun.losses[0] = self.of_target(begun, loss / weight);
                Ok(Progress::Done)
            }
            _ => Err(other_step()),
        }
    }

    /// Converts a loss on standardized targets to the original scale of the target.
    fn of_target(&self, begun: &Begun, loss: f64) -> f64 {
        loss * begun.plan.target[1] * begun.plan.target[1]
    }

    fn end_epoch(&self, begun: &mut Begun) -> Result<Progress, LearnError> {
        begun.losses[0] = self.of_target(begun, begun.met[0] / begun.met[1]);
        (begun.met, begun.step, begun.epoch) = ([0.0; 2], 0, begun.epoch + 1);
        begun.batches = OnceLock::new();
        if !begun.losses[0].is_finite() || begun.learner.weights.iter().any(|weight| !weight.is_finite()) {
            let message = format!("training diverged after {} epochs (the loss is not finite): decrease `learning_rate`", begun.epoch);
            return Err(LearnError::Data(message));
        }
        if begun.validates {
            begun.phase = Phase::Validate;
            return Ok(Progress::Continue);
        }
        Ok(self.next(begun))
    }

    /// Decides after an epoch whether to train another one or to stop. Early stopping restores the best weights.
    fn next(&self, begun: &mut Begun) -> Progress {
        begun.phase = Phase::Learn;
        let mut over = begun.epoch >= self.optimizer.epochs;
        if let Some(rounds) = self.early_stopping.filter(|_| begun.validates) {
            let loss = begun.losses[1];
            if begun.best.as_ref().is_none_or(|best| loss < best.loss) {
                begun.best = Some(Best { loss, epoch: begun.epoch, weights: begun.learner.weights.clone() });
            }
            over |= begun.best.as_ref().is_some_and(|best| begun.epoch - best.epoch >= rounds);
        }
        if over {
            if let Some(best) = begun.best.take() {
                (begun.epoch, begun.learner.weights, begun.losses[1]) = (best.epoch, best.weights, best.loss);
            }
            begun.phase = Phase::Measure;
        }
        Progress::Continue
    }
}

impl Algorithm for Mlp {
    type State = State;
    type Message = Message;
    type Chapter = Plan;
    type Local = Local;
    type Partial = Partial;
    type Output = Fitted;

    fn start(&self) -> Result<State, LearnError> {
        Ok(State::default())
    }

    fn message(&self, state: &State) -> Message {
        let Some(begun) = &state.begun else { return Message::new(Request::Survey) };
        let weights = || begun.learner.weights.clone();
        Message::new(match (begun.phase, &begun.local_sgd) {
            (Phase::Learn, Some((schedule, outer))) => Request::Round(ReplicaRound {
                epoch: begun.epoch,
                round: begun.step,
                rounds: schedule.rounds(),
                slices: schedule.round(begun.step),
                scaling: outer.inner_scaling(self.optimizer.method),
                start: begun.learner.clone(),
            }),
            (Phase::Learn, None) if begun.plan.order.is_alone() => Request::Epoch(begun.epoch, begun.learner.clone()),
            (Phase::Learn, None) => Request::Batch(begun.epoch, begun.batches().batch(begun.step).to_vec(), weights()),
            (Phase::Validate, _) => Request::Measure(Segment::Validation, weights()),
            (Phase::Measure, _) => Request::Measure(Segment::Train, weights()),
        })
    }

    fn active_shards(&self, message: &[u8]) -> Result<Option<Vec<u32>>, LearnError> {
        Message::decode_active_shards(message)
    }

    fn chapter(&self, state: &State, index: usize) -> Option<Plan> {
        state.begun.as_ref().filter(|_| index == 0).map(|begun| begun.plan.clone())
    }

    fn advance(&self, message: &Message, chapters: &[Plan], shard: &EncodedShard, local: &mut Local) {
        let Some(plan) = chapters.first() else {
            *local = Local::default();
            return;
        };
        let (segment, epoch) = match &message.request {
            Request::Survey => return,
            Request::Batch(epoch, ..) | Request::Epoch(epoch, _) => (Segment::Train, Some(*epoch)),
            Request::Round(round) => (Segment::Train, Some(round.epoch)),
            Request::Measure(segment, _) => (*segment, None),
        };
        if !message.is_active(shard.index) || shard.range(segment).is_empty() {
            return;
        }
        if local.rows(segment).is_none() {
            local.keep(segment, Rows::read(self.task, &self.schema, plan, shard, segment).ok());
        }
        if let Some(epoch) = epoch {
            local.bring_to(epoch, || plan.order.rows(epoch, shard.index, shard.range(segment).len()));
        }
    }

    fn reads_columns(&self, message: &Message, local: &Local) -> bool {
        match &message.request {
            Request::Survey => true,
            Request::Batch(..) | Request::Epoch(..) | Request::Round(_) => local.rows(Segment::Train).is_none(),
            Request::Measure(segment, _) => local.rows(*segment).is_none(),
        }
    }

    fn local_bytes(&self, local: &Local) -> usize {
        local.bytes()
    }

    fn partial(&self, message: &Message, chapters: &[Plan], shard: &EncodedShard, local: &Local) -> Option<Partial> {
        let segment = if let Request::Measure(segment, _) = &message.request { *segment } else { Segment::Train };
        if !message.is_active(shard.index) || shard.range(segment).is_empty() {
            return None;
        }
        let none = Plan::default();
        let answer = self.answer(&message.request, chapters.first().unwrap_or(&none), shard, local);
        answer.unwrap_or_else(|e| Some(Partial::Fault(e.to_string())))
    }

    fn update(&self, state: &mut State, total: Option<Partial>) -> Result<Progress, LearnError> {
        match (total, &mut state.begun) {
            (Some(Partial::Fault(fault)), _) => Err(LearnError::Data(fault)),
            (Some(Partial::Survey(survey, weights, odd, shards)), begun) => {
                *begun = Some(self.begin(&survey, &weights, odd, shards)?);
                Ok(Progress::Continue)
            }
            (total, Some(begun)) => self.go_on(begun, total),
            (_, None) => Err(LearnError::Data("there are no training rows".into())),
        }
    }

    /// Reports metrics only at the end of an epoch.
    fn report(&self, state: &State) -> Vec<Report> {
        let Some(begun) = state.begun.as_ref().filter(|begun| begun.epoch > 0 && begun.step == 0) else { return Vec::new() };
        if begun.phase == Phase::Validate {
            return Vec::new();
        }
        let mut out = vec![Report { name: "epochs".into(), value: f64::from(begun.epoch) }];
        out.push(Report { name: "loss".into(), value: begun.losses[0] });
        out.extend(begun.validates.then(|| Report { name: "validation_loss".into(), value: begun.losses[1] }));
        out
    }

    fn finish(&self, state: State) -> Result<Fitted, LearnError> {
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
            embeddings: dimensions(&self.schema, self.embedding),
            hidden: self.hidden.clone(),
            scales: begun.plan.scales,
            target: begun.plan.target,
            parameters: begun.learner.weights,
        };
        Ok(Fitted {
            expected: Vec::new(),
            model: Model::Network(model),
            iterations: begun.epoch,
            converged: true,
            loss: Some(begun.losses[0]),
            warnings,
        })
    }
}
