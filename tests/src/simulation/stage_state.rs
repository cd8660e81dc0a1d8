//! The state of a running stage on a simulated coordinator, with its [aggregator](super::aggregator) and checkpointer.

use std::collections::VecDeque;
use std::sync::Arc;

use sheaf_cluster_scheduler::{FencingToken, Step};
use sheaf_errors::LearnError;
use sheaf_learn_core::algorithm::AlgorithmProgress;
use sheaf_learn_core::program::{DistributedProgram, ProgramState};
use sheaf_numeric::reduction_tree::{ReductionBlock, ReductionTreeMerger};

use super::mutation::SimMutation;
use super::problem::{BlockPayload, LoopOutput, SimStageSpec};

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
    pub spec: SimStageSpec,
    /// The algorithm's state. Stages of one-off tasks have none.
    state: Option<ProgramState>,
    pub step: u64,
    merger: ReductionTreeMerger<Vec<u8>>,
    pub inbox: VecDeque<AggregatorCommand>,
    pub busy_until: u64,
    /// The sum of the partials in arrival order. Only [`SimMutation::MergeInArrivalOrder`] uses it.
    arrival_order_sum: Option<Vec<u8>>,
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

    pub fn handle_command(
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
    pub fn serialize_state(&self) -> Result<Vec<u8>, LearnError> {
        let state = self.spec.program().zip(self.state.as_ref()).map(|(program, state)| program.save(state)).transpose()?;
        Ok(state.unwrap_or_default())
    }
}

/// The result of processing a command.
pub(super) enum AggregatorOutput {
    Nothing,
    NextStep(Vec<u8>),
    Done(String),
}

/// The event loop's state for an open stage.
#[derive(Debug)]
pub(super) struct StageEntry {
    pub spec: SimStageSpec,
    pub step: Step,
    pub step_input: Arc<Vec<u8>>,
    /// The number of aborted step loops, each of which has used a step number.
    pub aborted_steps: u64,
    /// The state from which the latest step loop starts.
    pub leased_state: Arc<Vec<u8>>,
    /// The token of the running loop, and the output that it has returned.
    pub loop_token: Option<FencingToken>,
    pub loop_output: Option<LoopOutput>,
    /// The ID of the driver that opened the stage.
    pub driver_id: u64,
    pub aggregator: SimAggregator,
    /// The checkpoint writer, if the stage has checkpoints.
    pub checkpointer: Option<SimCheckpointer>,
}

/// The state of the driver's task that writes checkpoints.
#[derive(Debug)]
pub(super) struct SimCheckpointer {
    pub last_saved_at: u64,
    pub busy: bool,
    pub states: VecDeque<(u64, Vec<u8>)>,
}

impl SimCheckpointer {
    pub fn new(now: u64) -> Self {
        Self { last_saved_at: now, busy: false, states: VecDeque::new() }
    }
}
