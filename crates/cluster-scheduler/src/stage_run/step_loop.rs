//! The state of a step loop, in which workers run many steps under one lease. [`crate::step_loop`] describes the
//! protocol.

use std::collections::BTreeMap;

use super::{SchedulingContext, StageRun};
use crate::command::SchedulerCommand;
use crate::exchange::ExchangeMessage;
use crate::id::{FencingToken, Millis, Step, WorkerId};
use crate::membership::WorkerMembership;
use crate::scheduling_note::SchedulingNoteKind;
use crate::stage::count_shards;
use crate::step_loop::{StepLoopCommand, StepLoopEvent};
use crate::throughput::{ThroughputVerdict, ThroughputWindow};

/// A member that sends no report for this long holds up the others.
const MAX_SILENCE: Millis = Millis(2_000);
/// A loop is stuck once it has taken this many times its duration and that of a step.
const MAX_OVERRUN_FACTOR: u64 = 4;

/// A loop that is neither complete nor aborted.
#[derive(Debug, Clone)]
pub(super) struct StepLoopRun {
    step: Step,
    token: FencingToken,
    started_at: Millis,
    duration: Millis,
    /// The members that have not finished, with the time of their last report.
    running: BTreeMap<WorkerId, Millis>,
    /// The time that each member has spent on its own shards.
    busy: BTreeMap<WorkerId, Millis>,
    /// The reason why the loop cannot be completed, and the kind of its note. Only a member's error is a warning, because
    /// a loss has a warning of its own, and stragglers are routine.
    failure: Option<(SchedulingNoteKind, String)>,
}

impl StageRun {
    /// Returns the number of workers that could run a loop now. It is 0 unless the last step or loop has completed
    /// without a straggler, and its layout is still valid.
    pub fn count_loop_workers(&self, workers: &WorkerMembership) -> usize {
        let is_stable =
            self.step.is_some() && !self.has_step_in_progress() && !self.is_layout_stale && self.stragglers.is_empty();
        let are_available = self.layout.keys().all(|worker| workers.unreserved_weight(*worker).is_some());
        if is_stable && are_available { self.layout.len() } else { 0 }
    }

    /// Handles an event of a loop. Late and repeated events change nothing.
    pub fn handle_step_loop(&mut self, step: Step, event: StepLoopEvent, cx: &mut SchedulingContext) {
        match (event, self.step_loop.as_mut().filter(|run| run.step == step)) {
            (StepLoopEvent::Ready { workers, duration }, _) => self.begin_loop(step, workers, duration, cx),
            (StepLoopEvent::Progress { worker, token, busy, is_finished }, Some(run))
                if token == run.token && run.running.contains_key(&worker) =>
            {
                run.busy.entry(worker).or_default().0 += busy.0;
                if is_finished {
                    run.running.remove(&worker);
                } else {
                    run.running.insert(worker, cx.now);
                }
            }
            (StepLoopEvent::Failed { worker, token, message }, Some(run)) if token == run.token => {
                run.failure.get_or_insert((SchedulingNoteKind::Retried, format!("worker {worker} failed: {message}")));
            }
            _ => {}
        }
    }

    fn begin_loop(&mut self, step: Step, workers: usize, duration: Millis, cx: &mut SchedulingContext) {
        if !self.can_begin(step) {
            return;
        }
        self.latest_step = Some(step);
        let continues = std::mem::take(&mut self.has_completed_loop);
        // The workers have changed since the driver planned the loop.
        if workers == 0 || self.count_loop_workers(cx.workers) != workers {
            return self.send_loop_command(step, StepLoopCommand::Abort, cx);
        }
        let token = self.issue_token(cx);
        let running = self.layout.keys().map(|worker| (*worker, cx.now)).collect();
        self.step_loop =
            Some(StepLoopRun { step, token, started_at: cx.now, duration, running, busy: BTreeMap::new(), failure: None });
        let members = self.layout.iter().map(|(worker, ranges)| (*worker, ranges.clone())).collect();
        self.send_loop_command(step, StepLoopCommand::Start { token, members, continues }, cx);
    }

    /// Returns the number of shards that the worker has in the current loop. It is needed until the loop ends, because
    /// the other members read its results.
    pub(super) fn count_loop_shards(&self, worker: WorkerId) -> u32 {
        self.step_loop.as_ref().and(self.layout.get(&worker)).map_or(0, |ranges| count_shards(ranges))
    }

    /// Records that a worker has left the stage.
    pub(super) fn record_loop_member_loss(&mut self, worker: WorkerId) {
        if let Some(run) = self.step_loop.as_mut().filter(|_| self.layout.contains_key(&worker)) {
            run.failure.get_or_insert((SchedulingNoteKind::Moved, format!("worker {worker} left")));
        }
    }

    /// Fails a loop in which a straggler holds up the other members, so that speculative execution can replace it.
    pub fn detect_stalled_loop(&mut self, cx: &mut SchedulingContext) {
        let Some(run) = self.step_loop.as_mut().filter(|_| cx.options.speculate && self.layout.len() > 1) else { return };
        let max_silence = MAX_SILENCE.max(cx.options.min_straggler_time);
        let expected = (run.duration.0 + self.typical_step_time.unwrap_or_default().0) * u64::from(cx.concurrent_stages);
        let elapsed = cx.now.since(run.started_at);
        if let Some((worker, _)) = run.running.iter().find(|(_, reported_at)| cx.now.since(**reported_at) > max_silence) {
            run.failure
                .get_or_insert((SchedulingNoteKind::Speculated, format!("worker {worker} was silent for {max_silence} ms")));
        } else if elapsed.0 > MAX_OVERRUN_FACTOR * expected {
            run.failure.get_or_insert((SchedulingNoteKind::Speculated, format!("it has not ended after {elapsed} ms")));
        }
    }

    /// Completes or aborts the loop if it has ended, and then returns the verdicts on its members' throughput.
    pub fn advance_step_loop(&mut self, cx: &mut SchedulingContext) -> Option<Vec<(WorkerId, ThroughputVerdict)>> {
        let run = self.step_loop.take_if(|run| run.running.is_empty() || run.failure.is_some())?;
        if let Some((kind, failure)) = run.failure {
            let text = format!("the steps of the current lease are computed again, because {failure}");
            self.emit_note(kind, None, Vec::new(), text, cx);
            self.send_loop_command(run.step, StepLoopCommand::Abort, cx);
            return Some(Vec::new());
        }
        self.has_completed_loop = true;
        self.send_loop_command(run.step, StepLoopCommand::Complete, cx);
        // All members have run the same steps, so the loop is compared like one long step.
        let mut window = ThroughputWindow::default();
        for (worker, ranges) in &self.layout {
            window.add(*worker, self.count_rows(ranges), run.busy.get(worker).copied().unwrap_or_default());
        }
        let longest = run.busy.values().copied().max().unwrap_or_default();
        let is_measured = window.record_step(longest, cx.concurrent_stages, cx.options.throughput_window) && cx.options.speculate;
        Some(if is_measured { window.evaluate(|worker| cx.workers.weight_and_throughput(worker)) } else { Vec::new() })
    }

    fn send_loop_command(&self, step: Step, body: StepLoopCommand, cx: &mut SchedulingContext) {
        cx.out.push(SchedulerCommand::StepLoop(ExchangeMessage { stage: self.stage.clone(), step, body }));
    }
}
