//! Stage aggregator: the coordinator's side of a distributed algorithm, on one thread per stage.
//!
//! An algorithm runs in steps. In each step, workers compute partial results (partials) for their shards of the rows.
//! The thread merges the accepted partials, updates the algorithm's state and announces the next step. This keeps
//! computation out of the event loop.
//!
//! In a *reduce-scatter* step, also called an exchange, the workers merge the partials among themselves, and the thread
//! only gathers one result per partition. A stage may also consist of one-off tasks, such as writing files, whose
//! outputs are merged in a single step.
//!
//! In a *step loop*, the thread leases the state to the workers, which run many steps and then return it.

mod fallback;
mod leased_state;
mod merging;

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use sheaf_cluster_runtime::hold;
use sheaf_cluster_scheduler::id::{StageId, Step};
use sheaf_data_features::stage_spec::StageSpecification;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_learn::registry;
use sheaf_learn_core::algorithm::{AlgorithmProgress, ProgressMetric};
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, OwnerTask};
use sheaf_learn_core::program::{DistributedProgram, broadcast_variables_from};
use sheaf_model_spec::user_code::UserCodeRunner;
use sheaf_proto::v1::LoopStatus;
use tracing::warn;

use self::fallback::ExchangeFallback;
use self::leased_state::{AlgorithmState, LoopPolicy};
use self::merging::{MergedValue, StepMerger};
use crate::event_loop::{KeyedPayload, LoopHandle, LoopInput, ReadyStep};
use crate::memory_guard::MemoryAccount;
use crate::stages::aggregator_handle::{AggregatorCommand, LoopResult, StageAggregator, StageOutput, StepOffer};
use crate::stages::merge_pool::MergePool;
use crate::stages::stage_progress::CheckpointSchedule;

/// The point from which a stage starts.
#[derive(Debug, Clone, Default)]
pub struct ResumePoint {
    /// The number of the next step.
    pub step: u64,
    /// The serialized state from a checkpoint, or `None` to start from the beginning.
    pub state: Option<Vec<u8>>,
    /// The reports of the earlier steps.
    pub reports: Vec<Vec<ProgressMetric>>,
}

/// Starts a stage's aggregator thread, which waits for [`AggregatorCommand::Begin`]. It serializes its state whenever
/// `schedule` makes a checkpoint due.
pub fn start_aggregator(
    (stage, phase): (StageId, &str),
    (specification, stores): (&StageSpecification, &StoreRegistry),
    shards: u32,
    resume: ResumePoint,
    schedule: Option<Arc<CheckpointSchedule>>,
    merge_pool: MergePool,
    events: LoopHandle,
) -> Result<StageAggregator, ExecutionError> {
    let (aggregator, inbox) = StageAggregator::channel();
    let program: Option<Arc<dyn DistributedProgram>> = match specification {
        StageSpecification::Algorithm { algorithm, blobs, .. } => {
            let program = registry::build(algorithm)?;
            if let Some(blobs) = blobs {
                program.attach_blob_store(&blobs.open(stores, UserCodeRunner::default(), tokio::runtime::Handle::current()));
            }
            Some(program.into())
        }
        _ => None,
    };
    let mut thread = AggregatorThread {
        stage,
        phase: phase.to_owned(),
        merger: StepMerger::new(program.clone(), shards, merge_pool),
        program,
        state: None,
        announced_variables: 0,
        completed_steps: resume.step,
        aborted_steps: 0,
        partition_results: None,
        fallback: ExchangeFallback::default(),
        loops: LoopPolicy::default(),
        checkpoint_schedule: schedule,
        memory: MemoryAccount::current(),
        events,
    };
    let run = move || {
        let specification = std::panic::AssertUnwindSafe(|| thread.run(resume.state, &inbox));
        let result = std::panic::catch_unwind(specification)
            .unwrap_or_else(|_| Err(ExecutionError::internal("the stage's thread panicked")));
        if let Err(error) = result {
            thread.events.send(LoopInput::StageFailed { stage: thread.stage.clone(), error });
        }
    };
    std::thread::Builder::new()
        .name("stage".into())
        .spawn(run)
        .map_err(|e| ExecutionError::internal(format!("start a stage: {e}")))?;
    Ok(aggregator)
}

struct AggregatorThread {
    stage: StageId,
    phase: String,
    program: Option<Arc<dyn DistributedProgram>>,
    /// The algorithm's state. It is `None` in a stage of one-off tasks.
    state: Option<AlgorithmState>,
    /// The number of broadcast variables announced so far.
    announced_variables: usize,
    /// The number of completed steps.
    completed_steps: u64,
    /// The number of aborted steps. Each attempt at a step is announced to workers under a new step number.
    aborted_steps: u64,
    merger: StepMerger,
    /// The results by partition, during a reduce-scatter step.
    partition_results: Option<Vec<Option<Bytes>>>,
    fallback: ExchangeFallback,
    loops: LoopPolicy,
    checkpoint_schedule: Option<Arc<CheckpointSchedule>>,
    memory: MemoryAccount,
    events: LoopHandle,
}

impl AggregatorThread {
    /// Restores or initializes the algorithm's state, and then handles commands until the stage finishes or all handles
    /// are dropped.
    fn run(
        &mut self,
        checkpoint_state: Option<Vec<u8>>,
        inbox: &mpsc::Receiver<AggregatorCommand>,
    ) -> Result<(), ExecutionError> {
        let start = self.memory.charge();
        self.state = match (checkpoint_state, &self.program) {
            (Some(state), Some(program)) => Some(AlgorithmState::Decoded(program.load(&state)?)),
            (None, Some(program)) => Some(AlgorithmState::Decoded(program.start()?)),
            (_, None) => None,
        };
        drop(start);
        while let Ok(command) = inbox.recv() {
            let _command = self.memory.charge();
            match command {
                AggregatorCommand::Begin(offer) => self.announce(offer, None)?,
                AggregatorCommand::Merge(shards, value) => self.merger.insert(shards, value)?,
                AggregatorCommand::Gather(partition, result) => {
                    let result_entry = self.partition_results.as_mut().and_then(|results| results.get_mut(partition as usize));
                    *result_entry.ok_or_else(|| ExecutionError::internal(format!("the step has no partition {partition}")))? =
                        Some(result);
                }
                AggregatorCommand::Complete(offer) => {
                    if self.update(offer)? {
                        return Ok(());
                    }
                }
                AggregatorCommand::Repeat(offer) => {
                    self.aborted_steps += 1;
                    if let Some(steps) = self.fallback.record_failure() {
                        warn!(code = %DiagnosticCode::ExchangeFailed, job = %self.stage.job, steps, "reduce-scatter failed twice; the coordinator merges the next steps");
                    }
                    self.announce(offer, None)?;
                }
                AggregatorCommand::Checkpointed(state) => {
                    if let Some(Err(error)) = self.program.as_ref().map(|program| program.remove_expired_blobs(&state)) {
                        warn!(code = %DiagnosticCode::CleanupFailed, job = %self.stage.job, %error, "could not remove expired blobs; the next checkpoint tries again");
                    }
                }
                AggregatorCommand::EndLoop(result, offer) => {
                    if self.end_loop(result, offer)? {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Sends the next step to the event loop: its input and any new broadcast variables. If the step begins a loop, its
    /// input is the state. If a checkpoint is due, the state is then serialized while the workers compute.
    ///
    /// `report` is present if a step has just been completed.
    fn announce(&mut self, offer: StepOffer, report: Option<Vec<ProgressMetric>>) -> Result<(), ExecutionError> {
        let max_steps = hold::wait_while_held(&self.phase, self.completed_steps)?;
        let (mut step_input, mut new_variables, mut plan, mut step_loop) = (Bytes::new(), Vec::new(), None, None);
        if let (Some(program), Some(algorithm_state)) = (self.program.as_deref(), &mut self.state) {
            let exchange = self.fallback.restrict(offer.exchange);
            // Only the state of a stage with checkpoints is known to survive serialization. Other stages have few steps.
            if self.checkpoint_schedule.is_some() {
                step_loop = self.loops.lease(program, algorithm_state, StepOffer { exchange, ..offer }, max_steps)?;
            }
            if step_loop.is_some() {
                step_input = algorithm_state.serialize(program)?;
            } else {
                let program_state = algorithm_state.decode(program)?;
                if let Some(reduce_scatter) = program.as_reduce_scatter() {
                    plan = reduce_scatter.plan_step(program_state, exchange)?;
                }
                step_input = self.merger.compute(program_state, |state| program.step_input(state))?.into();
                new_variables = broadcast_variables_from(program, program_state, self.announced_variables)?;
            }
        }
        let has_advanced = report.is_some();
        self.announced_variables += new_variables.len();
        self.partition_results = plan.as_ref().map(|plan| vec![None; plan.tasks.len()]);
        let add_key =
            |task: OwnerTask| OwnerTask { request: KeyedPayload::new(task.request.into()), needs_partials: task.needs_partials };
        let add_keys = |plan: ExchangePlan| ExchangePlan {
            routing: Bytes::from(plan.routing),
            tasks: plan.tasks.into_iter().map(|task| task.map(add_key)).collect(),
        };
        // Workers can relay payloads to each other by content key only if some of them are available for an exchange.
        let can_relay = offer.exchange.workers > 0;
        let to_payload = |bytes: Bytes| if can_relay { KeyedPayload::new(bytes) } else { KeyedPayload::without_key(bytes) };
        self.events.send(LoopInput::StepReady(Box::new(ReadyStep {
            stage: self.stage.clone(),
            step: Step(self.completed_steps + self.aborted_steps),
            completed_steps: self.completed_steps,
            step_input: to_payload(step_input),
            broadcast_variables: new_variables.into_iter().map(Bytes::from).map(to_payload).collect(),
            exchange: plan.map(add_keys),
            step_loop,
            report,
        })));
        if let (Some(program), Some(state), Some(schedule)) = (self.program.as_deref(), &self.state, &self.checkpoint_schedule)
            && has_advanced
            && schedule.claim_if_due()
        {
            self.events.send(LoopInput::StateSaved { stage: self.stage.clone(), state: state.serialize(program)?.into() });
        }
        Ok(())
    }

    /// Updates the state with the merged result of a step. Returns `true` if the stage is finished.
    fn update(&mut self, offer: StepOffer) -> Result<bool, ExecutionError> {
        // A stage of one-off tasks has no algorithm, and finishes after a single step.
        let (Some(program), Some(state)) = (self.program.clone(), &mut self.state) else {
            let outputs = match self.merger.take_total()? {
                Some(MergedValue::Outputs(outputs)) => outputs,
                _ => sheaf_data_features::stage_spec::encode_outputs(&[]),
            };
            let output = StageOutput::Outputs(outputs);
            self.events.send(LoopInput::StageDone { stage: self.stage.clone(), output, report: Vec::new() });
            return Ok(true);
        };
        let state = state.decode(program.as_ref())?;
        let progress = match (self.partition_results.take(), program.as_reduce_scatter()) {
            (Some(results), Some(reduce_scatter)) => {
                self.merger.gather(reduce_scatter, program.merge_strategy(), state, &results)?
            }
            _ => self.merger.update(program.as_ref(), state)?,
        };
        let report = self.merger.compute(state, |state| program.report(state))?;
        self.completed_steps += 1;
        self.fallback.record_success();
        self.loops.record_step();
        self.advance(progress, report, offer)
    }

    /// Continues from the state that a loop has returned or, if it was aborted, from the state before it. Returns
    /// `true` if the stage is finished.
    fn end_loop(&mut self, result: Option<LoopResult>, offer: StepOffer) -> Result<bool, ExecutionError> {
        self.loops.record_loop(result.as_ref().is_none_or(|result| result.status == LoopStatus::Interrupted));
        let Some(LoopResult { state, steps, status }) = result.filter(|result| result.steps > 0) else {
            // A loop also ends without a step if its first one is too long for it.
            self.loops.require_single_step();
            self.aborted_steps += 1;
            self.announce(offer, None)?;
            return Ok(false);
        };
        self.state = Some(AlgorithmState::Serialized(state));
        self.completed_steps += steps;
        let progress = if status == LoopStatus::Done { AlgorithmProgress::Done } else { AlgorithmProgress::Continue };
        // The event loop already has the reports of these steps.
        self.advance(progress, Vec::new(), offer)
    }

    /// Announces the next step, or finishes the stage and returns `true`.
    fn advance(
        &mut self,
        progress: AlgorithmProgress,
        report: Vec<ProgressMetric>,
        offer: StepOffer,
    ) -> Result<bool, ExecutionError> {
        if progress == AlgorithmProgress::Continue {
            self.announce(offer, Some(report))?;
            return Ok(false);
        }
        let (Some(program), Some(state)) = (self.program.as_deref(), self.state.take()) else {
            return Err(ExecutionError::internal("a stage finished twice"));
        };
        let value = program.finish(state.into_decoded(program)?)?;
        self.events.send(LoopInput::StageDone { stage: self.stage.clone(), output: StageOutput::Value(value), report });
        Ok(true)
    }
}
