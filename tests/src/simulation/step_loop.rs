//! Simulated step loops, in which workers run many steps under one lease.
//!
//! The lease, the members' reports, the returned state and the state that is kept between two loops travel as they do
//! in production. The exchange between the members is modeled: a member advances only while all others can be reached,
//! and the first member computes the steps over all shards with the real learner.

use std::sync::Arc;

use sheaf_cluster_scheduler::exchange::ExchangeMessage;
use sheaf_cluster_scheduler::step_loop::{StepLoopCommand, StepLoopEvent};
use sheaf_cluster_scheduler::{FencingToken, Millis, SchedulerEvent, StageId, Step, WorkerId};

use super::coverage::FailoverSituation;
use super::event_queue::SimEvent;
use super::messages::{CallRequest, CoordinatorFrame, LoopLease, WorkerFrame};
use super::problem::LoopOutput;
use super::stage_state::AggregatorCommand;
use super::time::MS;
use super::worker_state::{CallPurpose, MemberLoop};
use super::world::SimWorld;

/// The time between a member's reports, in each of which it completes one step.
const REPORT_INTERVAL: u64 = 200 * MS;
/// The most steps of a loop.
const MAX_STEPS: u64 = 6;

/// The coordinator's side.
impl SimWorld {
    /// Begins a loop in place of some of the steps that allow one. Returns `false` if the step runs on its own.
    pub fn try_begin_loop(&mut self, stage: &StageId, state: Vec<u8>) -> bool {
        let is_chosen = self.network.rng.chance(500);
        let Some(leader) = self.leader() else { return false };
        let workers = leader.scheduler.as_ref().map_or(0, |scheduler| scheduler.engine.count_loop_workers(stage));
        let Some(entry) = leader.stages.get_mut(stage).filter(|_| is_chosen && workers > 0) else { return false };
        entry.leased_state = Arc::new(state);
        let (stage, step) = (stage.clone(), entry.step);
        let body = StepLoopEvent::Ready { workers, duration: Millis(MAX_STEPS * REPORT_INTERVAL / MS) };
        self.send_to_scheduler(SchedulerEvent::StepLoop(ExchangeMessage { stage, step, body }), None);
        true
    }

    pub fn execute_step_loop(&mut self, message: ExchangeMessage<StepLoopCommand>) {
        let ExchangeMessage { stage, step, body } = message;
        let steps = self.network.rng.between(1, MAX_STEPS);
        let Some(entry) = self.leader().and_then(|leader| leader.stages.get_mut(&stage)) else { return };
        let output = entry.loop_output.take();
        entry.loop_token = None;
        match body {
            StepLoopCommand::Start { token, members, continues } => {
                entry.loop_token = Some(token);
                let (work, state) = (entry.spec, (!continues).then(|| entry.leased_state.clone()));
                for (index, (worker, _)) in members.iter().enumerate() {
                    let (members, is_first, state) = (members.len(), index == 0, state.clone());
                    let lease = LoopLease { step, token, work, members, is_first, steps, state };
                    self.send_to_worker(*worker, CoordinatorFrame::Loop { stage: stage.clone(), lease });
                }
            }
            StepLoopCommand::Complete => match output {
                Some(output) => {
                    self.counts.record_situation(FailoverSituation::LoopCompleted);
                    self.send_to_aggregator(&stage, AggregatorCommand::EndLoop(output));
                }
                None => self.report_violation("protocol", format!("a loop of {stage} was completed without its state")),
            },
            StepLoopCommand::Abort => {
                entry.aborted_steps += 1;
                entry.step = step.next();
                self.counts.record_situation(FailoverSituation::LoopAborted);
                self.send_to_scheduler(SchedulerEvent::StepReady { stage, step: step.next() }, None);
            }
        }
    }

    pub fn handle_loop_state(&mut self, stage: &StageId, token: FencingToken, output: LoopOutput) {
        let entry = self.leader().and_then(|leader| leader.stages.get_mut(stage));
        if let Some(entry) = entry.filter(|entry| entry.loop_token == Some(token)) {
            entry.loop_output = Some(output);
        }
    }

    pub fn handle_loop_progress(&mut self, worker: WorkerId, stage: StageId, step: Step, token: FencingToken, is_finished: bool) {
        let body = StepLoopEvent::Progress { worker, token, busy: Millis(REPORT_INTERVAL / MS), is_finished };
        self.send_to_scheduler(SchedulerEvent::StepLoop(ExchangeMessage { stage, step, body }), None);
    }
}

/// A member's side.
impl SimWorld {
    pub fn start_member_loop(&mut self, machine: usize, connection: u64, stage: StageId, mut lease: LoopLease) {
        let Some(loops) = self.machines[machine].loops() else { return };
        let previous = loops.remove(&stage).filter(|previous| previous.is_finished);
        if lease.state.is_none() {
            let Some(previous) = previous else {
                return self.report_violation("protocol", format!("machine {machine} has no state of {stage} to continue from"));
            };
            lease.state = previous.lease.state;
        }
        let token = lease.token;
        loops.insert(stage.clone(), MemberLoop { lease, completed_steps: 0, is_finished: false });
        self.queue.push(self.now + REPORT_INTERVAL, self.owner(machine), SimEvent::LoopReportDue { connection, stage, token });
    }

    /// Completes a step if all members take part, and reports to the coordinator.
    pub fn advance_member_loop(&mut self, machine: usize, connection: u64, stage: StageId, token: FencingToken) {
        let mut reachable = 0;
        for host in self.machines.iter_mut().filter(|host| host.backlog.is_none() && !host.link.is_partitioned()) {
            reachable +=
                usize::from(host.loops().and_then(|loops| loops.get(&stage)).is_some_and(|run| run.lease.token == token));
        }
        let run = self.machines[machine].loops().and_then(|loops| loops.get_mut(&stage));
        let Some(run) = run.filter(|run| run.lease.token == token && !run.is_finished) else { return };
        let LoopLease { step, work, members, is_first, steps, .. } = run.lease;
        let was_running = run.completed_steps < steps;
        run.completed_steps += u64::from(reachable == members);
        if was_running && run.completed_steps == steps {
            if !is_first {
                return self.finish_member_loop(machine, connection, stage, token);
            }
            match work.run_steps(&run.lease.state.take().unwrap_or_default(), steps) {
                Ok(output) => {
                    run.lease.state = Some(output.state.clone());
                    let request = CallRequest::PushState { stage: stage.clone(), token, output };
                    self.start_call(machine, request, CallPurpose::LoopState(stage.clone(), token));
                }
                Err(error) => return self.report_violation("learner", format!("{stage} on machine {machine}: {error}")),
            }
        }
        self.send_up(connection, WorkerFrame::LoopProgress { stage: stage.clone(), step, token, is_finished: false });
        self.queue.push(self.now + REPORT_INTERVAL, self.owner(machine), SimEvent::LoopReportDue { connection, stage, token });
    }

    pub fn finish_member_loop(&mut self, machine: usize, connection: u64, stage: StageId, token: FencingToken) {
        let run = self.machines[machine].loops().and_then(|loops| loops.get_mut(&stage));
        let Some(run) = run.filter(|run| run.lease.token == token) else { return };
        run.is_finished = true;
        let step = run.lease.step;
        self.send_up(connection, WorkerFrame::LoopProgress { stage, step, token, is_finished: true });
    }
}
