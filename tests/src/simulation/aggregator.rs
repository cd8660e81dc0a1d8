//! The simulated stage aggregator. It owns the algorithm's state, merges accepted blocks along the reduction tree, and
//! updates the state when a step is complete.
//!
//! It mirrors the per-stage thread of the real coordinator, and processes its commands in order, each after a random
//! delay.

use std::collections::VecDeque;

use sheaf_cluster::StageId;
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{DistributedProgram, ProgramState};
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger};

use super::event_queue::SimEvent;
use super::invariants::SimObservation;
use super::mutation::SimMutation;
use super::problem::{BlockPayload, LoopOutput, SimStageSpec};
use super::world::SimWorld;

/// The step and state from which a stage starts.
#[derive(Debug, Clone, Default)]
pub(super) struct ResumePoint {
    pub step: u64,
    pub state: Option<Vec<u8>>,
}

/// A command for the aggregator.
#[derive(Debug)]
pub(super) enum AggregatorCommand {
    Begin,
    Merge(ReductionBlock, BlockPayload),
    Complete,
    EndLoop(LoopOutput),
}

/// The aggregator of one stage.
#[derive(Debug)]
pub(super) struct SimAggregator {
    spec: SimStageSpec,
    /// The algorithm's state. Stages of one-off tasks have none.
    state: Option<ProgramState>,
    step: u64,
    merger: ReductionTreeMerger<Vec<u8>>,
    inbox: VecDeque<AggregatorCommand>,
    busy_until: u64,
    /// The sum of the partials in arrival order. Only [`SimMutation::MergeInArrivalOrder`] uses it.
    arrival_order_sum: Option<Vec<u8>>,
}

/// The result of processing a command.
enum AggregatorOutput {
    Nothing,
    NextStep(Vec<u8>),
    Done(String),
}

impl SimAggregator {
    pub fn new(work: SimStageSpec, resume: ResumePoint) -> Result<Self, LearnError> {
        let state = match (resume.state, work.program()) {
            (Some(state), Some(program)) => Some(program.load(&state)?),
            (None, Some(program)) => Some(program.start()?),
            (_, None) => None,
        };
        let (merger, inbox) = (ReductionTreeMerger::new(work.leaf_count()), VecDeque::new());
        Ok(Self { spec: work, state, step: resume.step, merger, inbox, busy_until: 0, arrival_order_sum: None })
    }

    fn handle_command(
        &mut self,
        command: AggregatorCommand,
        mutation: Option<SimMutation>,
    ) -> Result<AggregatorOutput, LearnError> {
        match command {
            AggregatorCommand::Begin => self.next_step_input(),
            AggregatorCommand::Merge(block, value) => {
                let (work, value) = (self.spec, value.map(|bytes| bytes.to_vec()));
                if mutation == Some(SimMutation::MergeInArrivalOrder)
                    && let Some(bytes) = &value
                {
                    self.arrival_order_sum = Some(match self.arrival_order_sum.take() {
                        Some(sum) => work.merge(sum, bytes.clone())?,
                        None => bytes.clone(),
                    });
                }
                self.merger.insert(block, value, |a, b| work.merge(a, b))?;
                Ok(AggregatorOutput::Nothing)
            }
            AggregatorCommand::Complete => self.update(mutation),
            AggregatorCommand::EndLoop(LoopOutput { state, steps, progress }) => {
                let program = self.spec.program().ok_or_else(|| LearnError::Data("a loop has no algorithm".into()))?;
                self.advance(program, program.load(&state)?, steps, progress)
            }
        }
    }

    fn next_step_input(&self) -> Result<AggregatorOutput, LearnError> {
        let message =
            self.spec.program().zip(self.state.as_ref()).map(|(program, state)| program.step_input(state)).transpose()?;
        Ok(AggregatorOutput::NextStep(message.unwrap_or_default()))
    }

    fn update(&mut self, mutation: Option<SimMutation>) -> Result<AggregatorOutput, LearnError> {
        let merger = std::mem::replace(&mut self.merger, ReductionTreeMerger::new(self.spec.leaf_count()));
        let total =
            merger.total().ok_or_else(|| LearnError::Data("a step was completed before all shards were merged".into()))?;
        let arrival = self.arrival_order_sum.take();
        let total = if mutation == Some(SimMutation::MergeInArrivalOrder) { arrival } else { total };
        let (Some(program), Some(mut state)) = (self.spec.program(), self.state.take()) else {
            return Ok(AggregatorOutput::Done(format!("{:?}", total.unwrap_or_default())));
        };
        let total = total.map(|bytes| program.decode_partial(&bytes)).transpose()?;
        let progress = program.update(&mut state, total)?;
        self.advance(program, state, 1, progress)
    }

    fn advance(
        &mut self,
        program: &dyn DistributedProgram,
        state: ProgramState,
        steps: u64,
        progress: AlgorithmProgress,
    ) -> Result<AggregatorOutput, LearnError> {
        self.step += steps;
        match progress {
            AlgorithmProgress::Continue => {
                self.state = Some(state);
                self.next_step_input()
            }
            AlgorithmProgress::Done => Ok(AggregatorOutput::Done(program.finish(state)?.to_string())),
        }
    }

    /// Serializes the state for a checkpoint.
    fn serialize_state(&self) -> Result<Vec<u8>, LearnError> {
        let state = self.spec.program().zip(self.state.as_ref()).map(|(program, state)| program.save(state)).transpose()?;
        Ok(state.unwrap_or_default())
    }
}

impl SimWorld {
    /// Queues a command for a stage's aggregator.
    pub fn send_to_aggregator(&mut self, stage: &StageId, command: AggregatorCommand) {
        let (now, owner) = (self.now, self.term_owner());
        let pause = 20 + self.network.rng.below(400);
        let Some(entry) = self.coordinators[self.node].leader.as_mut().and_then(|leader| leader.stages.get_mut(stage)) else {
            return;
        };
        entry.aggregator.inbox.push_back(command);
        entry.aggregator.busy_until = entry.aggregator.busy_until.max(now) + pause;
        let event = SimEvent::AggregatorTurn { stage: stage.clone(), driver_id: entry.driver_id };
        self.queue.push(entry.aggregator.busy_until, owner, event);
    }

    /// Lets a stage's aggregator process its next command.
    pub fn run_aggregator(&mut self, stage: &StageId, driver_id: u64) {
        let mutation = self.mutation;
        let leader = self.coordinators[self.node].leader.as_mut();
        let Some(entry) = leader.and_then(|leader| leader.stages.get_mut(stage)).filter(|entry| entry.driver_id == driver_id)
        else {
            return;
        };
        let aggregator = &mut entry.aggregator;
        let (work, step) = (aggregator.spec, aggregator.step);
        let Some(command) = aggregator.inbox.pop_front() else { return };
        match &command {
            AggregatorCommand::Merge(block, _) => {
                self.checker.observe(self.node, &SimObservation::Merged { stage, step, range: block.range(work.leaf_count()) })
            }
            AggregatorCommand::Complete => {
                self.checker.observe(self.node, &SimObservation::StepTotaled { stage, step, shards: work.leaf_count() })
            }
            AggregatorCommand::EndLoop(output) => self.counts.steps += output.steps,
            AggregatorCommand::Begin => {}
        }
        if matches!(command, AggregatorCommand::Complete) {
            self.counts.steps += 1;
        }
        match aggregator.handle_command(command, mutation) {
            Ok(AggregatorOutput::Nothing) => {}
            Ok(AggregatorOutput::NextStep(message)) => {
                let (step, state) = match aggregator.serialize_state() {
                    Ok(state) => (aggregator.step, state),
                    Err(error) => return self.report_violation("learner", format!("{stage} step {step}: {error}")),
                };
                self.checker.observe(self.node, &SimObservation::StepInput { stage, work, step, message: &message });
                self.step_ready(stage, step, message, state);
            }
            Ok(AggregatorOutput::Done(result)) => {
                self.checker.observe(self.node, &SimObservation::StageResult { stage, work, result: &result });
                self.stage_done(stage, result);
            }
            Err(error) => self.report_violation("learner", format!("{stage} step {step}: {error}")),
        }
    }
}
