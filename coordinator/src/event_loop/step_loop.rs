//! Step loops in the event loop: sends the lease to its members, shows their progress, and collects the state.
//!
//! In a step loop, workers run many steps without the coordinator. Its steps are shown to users as they are reported,
//! but they count as completed only when the loop has returned its state.

use std::time::Instant;

use bytes::Bytes;
use sheaf_cluster_scheduler::SchedulerEvent;
use sheaf_cluster_scheduler::exchange::{ExchangeMessage, PartialHolders};
use sheaf_cluster_scheduler::id::{FencingToken, Millis, StageId, Step, WorkerId};
use sheaf_cluster_scheduler::stage::count_shards;
use sheaf_cluster_scheduler::step_loop::{StepLoopCommand, StepLoopEvent};
use sheaf_errors::ExecutionError;
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_learn_core::program::encode;
use sheaf_proto::v1::{self, LoopStatus};

use super::{EventLoop, LoopInput, LoopLease, LoopProgress, PushedPartials, to_proto_ranges};
use crate::crash;
use crate::stages::aggregator_handle::{AggregatorCommand, LoopResult, StepOffer};

/// A loop that has been announced and has not ended.
pub(super) struct ActiveLoop {
    lease: LoopLease,
    /// The fencing token and the members, once the scheduler has started the loop.
    assignment: Option<(FencingToken, PartialHolders)>,
    /// The number of steps, and the stage's number of reports before the loop. The loop's own reports follow those.
    steps: u64,
    earlier_reports: usize,
    /// The state and the status that the first member has returned.
    state: Option<Bytes>,
    status: LoopStatus,
}

impl ActiveLoop {
    pub(super) fn new(lease: LoopLease, earlier_reports: usize) -> Self {
        Self { lease, assignment: None, steps: 0, earlier_reports, state: None, status: LoopStatus::Unspecified }
    }

    /// Returns whether a message comes from the first member of this loop.
    fn is_first_member(&self, worker: WorkerId, token: FencingToken) -> bool {
        self.assignment.as_ref().is_some_and(|(expected, members)| *expected == token && members[0].0 == worker)
    }
}

impl EventLoop {
    /// Returns the ways in which the workers could run the next step of a stage.
    pub(super) fn offer_step(&self, stage: &StageId) -> StepOffer {
        let workers = self.scheduler.count_loop_workers(stage);
        let loop_workers = if workers == 1 || self.can_reach_peers() { workers } else { 0 };
        StepOffer { exchange: self.exchange_capacity(stage), loop_workers, loop_duration: self.loop_duration }
    }

    /// Executes a scheduler command for a step loop.
    pub(super) fn execute_step_loop(&mut self, message: ExchangeMessage<StepLoopCommand>) {
        let ExchangeMessage { stage, step, body } = message;
        match body {
            StepLoopCommand::Start { token, members, continues } => self.start_loop(&stage, step, token, members, continues),
            StepLoopCommand::Complete => self.end_loop(&stage, /* is_complete */ true),
            StepLoopCommand::Abort => self.end_loop(&stage, /* is_complete */ false),
        }
    }

    fn start_loop(&mut self, stage: &StageId, step: Step, token: FencingToken, members: PartialHolders, continues: bool) {
        let Some(active) = self.stages.get_mut(stage).and_then(|entry| entry.step_loop.as_mut()) else { return };
        active.assignment = Some((token, members.clone()));
        let to_holder = |(worker, ranges): &(WorkerId, Vec<_>)| v1::PartialHolder {
            worker: worker.0,
            ranges: to_proto_ranges(ranges.clone()),
        };
        let lease = v1::StepLoop {
            members: members.iter().map(to_holder).collect(),
            duration_ms: active.lease.duration.as_millis() as u64,
            max_steps: active.lease.max_steps,
            continues,
            resources: encode(&active.lease.resources),
        };
        for (worker, ranges) in members.iter() {
            self.send_shard_assignment(*worker, stage, step, token, ranges.clone(), Some(lease.clone()));
        }
    }

    /// Keeps the state that a loop returns. Returns `false` if the pushed values are something else.
    pub(super) fn accept_loop_state(&mut self, pushed: &PushedPartials) -> bool {
        let entry = self.stages.get_mut(&pushed.stage).filter(|entry| entry.step == pushed.step);
        let active = entry.and_then(|entry| entry.step_loop.as_mut());
        let (Some(active), [state]) =
            (active.filter(|active| active.is_first_member(pushed.worker, pushed.token)), &pushed.values[..])
        else {
            return false;
        };
        self.metrics.block_received(state.value.as_ref().map_or(0, Bytes::len) as u64);
        active.state = state.value.clone();
        true
    }

    /// Records a member's report, and passes it to the scheduler.
    pub(super) fn handle_loop_progress(&mut self, progress: LoopProgress) {
        let LoopProgress { worker, stage, step, token, status, steps, reports, worker_times, error } = progress;
        self.record_worker_times(worker, &stage, step, &worker_times);
        if let Some(entry) = self.workers.get_mut(&worker) {
            entry.summary.steps += steps;
        }
        let entry = self.stages.get_mut(&stage).filter(|entry| entry.step == step);
        let Some(active) = entry.and_then(|entry| entry.step_loop.as_mut()) else { return };
        if active.is_first_member(worker, token) {
            active.status = status;
            self.record_loop_reports(&stage, reports);
        }
        let body = match error {
            Some(error) if status == LoopStatus::Rejected => return self.handle_input(LoopInput::StageFailed { stage, error }),
            Some(error) => StepLoopEvent::Failed { worker, token, message: error.message },
            None => {
                let busy = Millis(worker_times.compute_ns / 1_000_000);
                StepLoopEvent::Progress { worker, token, busy, is_finished: status != LoopStatus::Unspecified }
            }
        };
        self.dispatch(SchedulerEvent::StepLoop(ExchangeMessage { stage, step, body }));
    }

    fn record_loop_reports(&mut self, stage: &StageId, reports: Vec<Vec<ProgressMetric>>) {
        for mut report in reports {
            self.show_batch(stage, &mut report);
            let Some(entry) = self.stages.get_mut(stage) else { return };
            let Some(active) = entry.step_loop.as_mut() else { return };
            crash::crash_point_in_phase(&entry.launch.phase);
            active.steps += 1;
            entry.completed_shards = entry.launch.plan.shards.into();
            let step = entry.completed_steps + active.steps;
            self.record_step_report(stage, step, report);
        }
        self.publish_progress(stage, /* force */ false);
    }

    /// Counts the steps of a completed loop or discards those of an aborted one, and lets the aggregator continue.
    fn end_loop(&mut self, stage: &StageId, is_complete: bool) {
        let offer = self.offer_step(stage);
        let Some(entry) = self.stages.get_mut(stage) else { return };
        let Some(ActiveLoop { assignment, steps, earlier_reports, state, status, .. }) = entry.step_loop.take() else { return };
        if !is_complete {
            self.metrics.step_loop_aborted();
            entry.reports.truncate(earlier_reports);
            return entry.launch.aggregator.send(AggregatorCommand::EndLoop(None, offer));
        }
        let (Some(state), Some((_, members))) = (state, assignment) else {
            let error = ExecutionError::internal("a step loop has ended without returning its state");
            return self.handle_input(LoopInput::StageFailed { stage: stage.clone(), error });
        };
        entry.completed_steps += steps;
        entry.clock.iter_mut().for_each(|clock| clock.record_loop_completion(steps, Instant::now()));
        if let Some(position) = &entry.launch.position {
            position.send_if_modified(|position| {
                position.reports.extend_from_slice(&entry.reports[earlier_reports..]);
                false
            });
        }
        // The share of each member counts as one block, and the first member has sent the state.
        for (index, (worker, ranges)) in members.iter().enumerate() {
            let shards = u64::from(count_shards(ranges)) * steps;
            entry.timings.record_block(worker.0, shards, if index == 0 { state.len() as u64 } else { 0 });
            self.metrics.block_accepted(shards);
        }
        entry.launch.aggregator.send(AggregatorCommand::EndLoop(Some(LoopResult { state, steps, status }), offer));
    }
}
