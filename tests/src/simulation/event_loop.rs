//! The simulated event loop. It owns the scheduler state machine, feeds it events, and executes its commands in order.
//! It mirrors the coordinator's `event_loop` module.

use std::ops::Range;
use std::sync::Arc;

use sheaf_cluster_scheduler::replicated_state::MAX_INLINE_CHECKPOINT_BYTES;
use sheaf_cluster_scheduler::{
    CheckpointLocation, ClusterLogEntry, FencingToken, JobOutcome, LogEntryReply, SchedulerCommand, SchedulerEvent, StageId,
    StagePlan, Step, WorkerId,
};

use super::coverage::FailoverSituation;
use super::event_queue::{Continuation, SimEvent};
use super::invariants::SimObservation;
use super::messages::{BlockBatch, CoordinatorFrame};
use super::mutation::SimMutation;
use super::problem::{BlockPayload, SimStageSpec, digest};
use super::stage_state::{AggregatorCommand, SimAggregator, SimCheckpointer, StageEntry};
use super::store::{StoreWrite, hash_content};
use super::time::SECOND;
use super::trace_format;
use super::world::SimWorld;

/// The minimum time between checkpoints.
const CHECKPOINT_EVERY: u64 = 5 * SECOND;

impl SimWorld {
    /// Queues an event for the scheduler and processes the queue. Every event and command passes through the invariant
    /// checker.
    pub fn send_to_scheduler(&mut self, event: SchedulerEvent, payload: Option<(WorkerId, BlockPayload)>) {
        self.inbox.push_back((event, payload));
        if self.inbox.len() > 1 {
            // This call is nested in the execution of a command. The outer call processes the event after the remaining
            // commands.
            return;
        }
        while let Some((event, payload)) = self.inbox.front().cloned() {
            self.process_event(event, payload);
            self.inbox.pop_front();
        }
    }

    fn process_event(&mut self, event: SchedulerEvent, mut payload: Option<(WorkerId, BlockPayload)>) {
        let now = self.clock();
        let Some(scheduler) = self.coordinators[self.node].leader.as_mut().and_then(|leader| leader.scheduler.as_mut()) else {
            return;
        };
        self.counts.scheduler_events += 1;
        if !matches!(event, SchedulerEvent::Tick | SchedulerEvent::Heartbeat { .. } | SchedulerEvent::BlockArrived { .. }) {
            note!(self, "coordinator {} event: {}", self.node, trace_format::format_event(&event));
        }
        self.checker.observe(self.node, &SimObservation::Event { event: &event, now });
        let commands = scheduler.handle(event.clone(), now);
        for command in commands {
            self.checker.observe(self.node, &SimObservation::Command { event: &event, command: &command });
            note!(self, "coordinator {} command: {}", self.node, trace_format::format_command(&command));
            self.execute(command, &mut payload);
            if self.leader().is_none() {
                return;
            }
        }
        if let Some(scheduler) = self.coordinators[self.node].leader.as_ref().and_then(|leader| leader.scheduler.as_ref()) {
            self.checker.observe(self.node, &SimObservation::Settled { engine: &scheduler.engine });
        }
    }

    fn execute(&mut self, command: SchedulerCommand, payload: &mut Option<(WorkerId, BlockPayload)>) {
        match command {
            SchedulerCommand::StartJob { job } => self.send_to_drivers(Continuation::StartDriver { job }),
            SchedulerCommand::FailJob { job, kind, message, .. } => {
                if self.mutation == Some(SimMutation::NotifyBeforeCommit) {
                    self.notify_watchers(&job, &JobOutcome::Cancelled);
                }
                let outcome = JobOutcome::Failed { kind, message, result: None };
                self.send_to_drivers(Continuation::StopDriver { job, outcome });
            }
            SchedulerCommand::CancelJob { job } => {
                self.send_to_drivers(Continuation::StopDriver { job, outcome: JobOutcome::Cancelled })
            }
            SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } => {
                let Some(entry) = self.leader().and_then(|leader| leader.stages.get(&stage)) else { return };
                let work = entry.spec;
                self.send_to_worker(worker, CoordinatorFrame::Open { stage, token, prepare, work });
            }
            SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
                self.send_assignment(worker, stage, step, token, ranges)
            }
            SchedulerCommand::CloseStage { worker, stage } => self.send_to_worker(worker, CoordinatorFrame::Close { stage }),
            SchedulerCommand::Accept { stage, block, .. } => {
                if let Some((_, value)) = payload.clone() {
                    let block = sheaf_numeric::reduction_tree::ReductionBlock { level: block.level, index: block.index };
                    self.send_to_aggregator(&stage, AggregatorCommand::Merge(block, value));
                }
            }
            SchedulerCommand::Reject { .. } => {
                self.counts.rejected_blocks += 1;
                *payload = None;
            }
            SchedulerCommand::CompleteStep { stage, .. } => self.send_to_aggregator(&stage, AggregatorCommand::Complete),
            SchedulerCommand::AcceptSum { .. } | SchedulerCommand::RejectSum { .. } | SchedulerCommand::Exchange(_) => {
                self.report_violation("protocol", format!("unexpected command {command:?}"));
            }
            SchedulerCommand::StepLoop(message) => self.execute_step_loop(message),
            SchedulerCommand::Note(_) | SchedulerCommand::Gang { .. } => {}
            SchedulerCommand::Disconnect { worker, .. } => self.disconnect_worker(worker, false),
            SchedulerCommand::DrainDone { worker } => self.disconnect_worker(worker, true),
        }
    }

    /// Schedules a message to the drivers. They are separate tasks, so they receive their messages in order after a
    /// short delay.
    fn send_to_drivers(&mut self, continuation: Continuation) {
        self.drivers_busy_until = self.drivers_busy_until.max(self.now) + self.network.rng.below(300);
        self.queue.push(self.drivers_busy_until, self.term_owner(), SimEvent::Continue(continuation));
    }

    fn send_assignment(&mut self, worker: WorkerId, stage: StageId, step: Step, token: FencingToken, ranges: Vec<Range<u32>>) {
        let limit = self.profile.inline_message;
        let Some(entry) = self.leader().and_then(|leader| leader.stages.get(&stage)) else { return };
        let message = (entry.step_input.len() <= limit).then(|| entry.step_input.clone());
        self.send_to_worker(worker, CoordinatorFrame::Compute { stage, step, token, ranges, message });
    }

    pub fn send_to_worker(&mut self, worker: WorkerId, frame: CoordinatorFrame) {
        let connection = self.leader().and_then(|leader| leader.sessions.get(&worker)).copied();
        if let Some(connection) = connection {
            if self.is_deposed() {
                self.counts.record_situation(FailoverSituation::DeposedLeaderCommand);
            }
            self.send_down(connection, frame);
        }
    }

    fn disconnect_worker(&mut self, worker: WorkerId, drained: bool) {
        let Some(connection) = self.leader().and_then(|leader| leader.sessions.remove(&worker)) else { return };
        self.send_down(connection, CoordinatorFrame::Leave { drained });
        self.close_connection(connection, false, false);
    }

    pub fn handle_blocks(&mut self, blocks: BlockBatch) {
        let BlockBatch { worker, stage, step, token, blocks } = blocks;
        for (block, value) in blocks {
            let block = sheaf_cluster_scheduler::ShardBlock { level: block.level, index: block.index };
            let digest = digest(&value);
            let event = SchedulerEvent::BlockArrived { worker, stage: stage.clone(), step, token, block, digest };
            self.send_to_scheduler(event, Some((worker, value)));
        }
    }

    pub fn open_stage(
        &mut self,
        stage: StageId,
        work: SimStageSpec,
        aggregator: SimAggregator,
        driver_id: u64,
        checkpoints: bool,
    ) {
        let now = self.now;
        let Some(leader) = self.leader() else { return };
        let checkpointer = checkpoints.then(|| SimCheckpointer::new(now));
        let entry = StageEntry {
            spec: work,
            step: Step(0),
            step_input: Arc::default(),
            aborted_steps: 0,
            leased_state: Arc::default(),
            loop_token: None,
            loop_output: None,
            driver_id,
            aggregator,
            checkpointer,
        };
        leader.stages.insert(stage.clone(), entry);
        let (problem, shard_count) = (work.problem(), work.leaf_count());
        let plan = match work {
            SimStageSpec::Count(_) => StagePlan::tasks(shard_count),
            SimStageSpec::Write(_) => StagePlan::one_task(),
            SimStageSpec::Train(number) | SimStageSpec::Profile(number) => {
                StagePlan::shards(shard_count, problem.boundaries.clone(), Some(number as u64))
            }
        };
        self.send_to_scheduler(SchedulerEvent::StageOpened { stage: stage.clone(), plan }, None);
        self.send_to_aggregator(&stage, AggregatorCommand::Begin);
    }

    /// Closes a stage whose driver has finished with it or has been stopped.
    pub fn close_stage(&mut self, stage: &StageId) {
        if let Some(leader) = self.leader() {
            leader.stages.remove(stage);
        }
        self.send_to_scheduler(SchedulerEvent::StageClosed { stage: stage.clone() }, None);
    }

    pub fn step_ready(&mut self, stage: &StageId, step: u64, message: Vec<u8>, state: Vec<u8>) {
        let Some(entry) = self.leader().and_then(|leader| leader.stages.get_mut(stage)) else { return };
        let announced_step = Step(step + entry.aborted_steps);
        entry.step = announced_step;
        entry.step_input = Arc::new(message);
        if let Some(checkpointer) = &mut entry.checkpointer {
            checkpointer.states.push_back((step, state.clone()));
        }
        self.write_next_checkpoint(stage);
        if !self.try_begin_loop(stage, state) {
            self.send_to_scheduler(SchedulerEvent::StepReady { stage: stage.clone(), step: announced_step }, None);
        }
    }

    pub fn stage_done(&mut self, stage: &StageId, result: String) {
        let Some(entry) = self.leader().and_then(|leader| leader.stages.remove(stage)) else { return };
        self.send_to_scheduler(SchedulerEvent::StageClosed { stage: stage.clone() }, None);
        self.handle_stage_result(&stage.job, entry.driver_id, result);
    }

    /// Starts writing the next state that is due for a checkpoint, unless a write is in progress.
    fn write_next_checkpoint(&mut self, stage: &StageId) {
        let (now, inline) = (self.now, self.profile.inline_state);
        let Some(entry) = self.coordinators[self.node].leader.as_mut().and_then(|leader| leader.stages.get_mut(stage)) else {
            return;
        };
        let driver_id = entry.driver_id;
        let Some(checkpointer) = entry.checkpointer.as_mut().filter(|checkpointer| !checkpointer.busy) else { return };
        while let Some((step, state)) = checkpointer.states.pop_front() {
            if step == 0 || now - checkpointer.last_saved_at < CHECKPOINT_EVERY {
                continue;
            }
            (checkpointer.last_saved_at, checkpointer.busy) = (now, true);
            if state.len() <= inline.min(MAX_INLINE_CHECKPOINT_BYTES) {
                return self.propose_checkpoint(stage.clone(), driver_id, step, CheckpointLocation::Inline(state));
            }
            let name = self.name_with_epoch(&format!("{}-{step}", hash_content(&state)));
            let location = CheckpointLocation::Object { hash: name.clone(), bytes: state.len() as u64 };
            let continuation = Continuation::StateStored { stage: stage.clone(), driver_id, step, state: location };
            return self.write_store(StoreWrite::PutFile { job: stage.job.clone(), name, bytes: state }, Some(continuation));
        }
    }

    pub fn propose_checkpoint(&mut self, stage: StageId, driver_id: u64, step: u64, state: CheckpointLocation) {
        if !self.is_open(&stage, driver_id) {
            return;
        }
        let record = self.coordinators[self.node].durable.jobs.get(&stage.job);
        let previous = record.and_then(|record| record.checkpoints.get(&stage.number)).filter(|saved| saved.state != state);
        let superseded = previous.and_then(|saved| match &saved.state {
            CheckpointLocation::Object { hash: name, .. } => Some(name.clone()),
            CheckpointLocation::Inline(_) => None,
        });
        let entry = ClusterLogEntry::Checkpoint { job: stage.job.clone(), stage: stage.number, step, state, now: self.clock() };
        self.propose(entry, Continuation::CheckpointCommitted { stage, driver_id, superseded });
    }

    pub fn handle_checkpoint_committed(
        &mut self,
        stage: &StageId,
        driver_id: u64,
        superseded: Option<String>,
        reply: Option<LogEntryReply>,
    ) {
        if !self.is_open(stage, driver_id) {
            return;
        }
        if let Some(LogEntryReply::Rejected(reason)) = reply {
            return self.report_violation("protocol", format!("a checkpoint of {stage} was rejected: {reason}"));
        }
        self.counts.checkpoints += 1;
        if let Some(name) = superseded {
            self.write_store(StoreWrite::DeleteFile { job: stage.job.clone(), name }, None);
        }
        if let Some(checkpointer) =
            self.leader().and_then(|leader| leader.stages.get_mut(stage)).and_then(|entry| entry.checkpointer.as_mut())
        {
            checkpointer.busy = false;
        }
        self.write_next_checkpoint(stage);
    }

    fn is_open(&self, stage: &StageId, driver_id: u64) -> bool {
        let entry = self.coordinators[self.node].leader.as_ref().and_then(|leader| leader.stages.get(stage));
        entry.is_some_and(|entry| entry.driver_id == driver_id)
    }
}
