//! The simulated worker. It mirrors the agent of the real worker.
//!
//! It joins the cluster, sends heartbeats, opens stages, computes its assignments with the real learner and pushes the
//! blocks. It drains on request, and looks for the leader again when its connection breaks or its leader stops
//! answering. It rejects a leader of an earlier term than one that it has served.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use sheaf_cluster_scheduler::{FencingToken, StageId, Term, WorkerId};
use sheaf_numeric::reduction_tree::ReductionBlock;

use super::coverage::FailoverSituation;
use super::event_queue::{EventOwner, FaultRepair, SimEvent};
use super::invariants::SimObservation;
use super::job::PoisonKind;
use super::messages::{BlockBatch, CallRequest, CallResponse, CoordinatorFrame, WorkerCall, WorkerFrame};
use super::mutation::SimMutation;
use super::problem::{BlockPayload, SimStageSpec};
use super::time::{MS, SECOND};
use super::worker_state::{CallPurpose, Session, SimWorkerProcess, Task};
use super::world::SimWorld;

/// The time between heartbeats, in microseconds.
pub(super) const HEARTBEAT_INTERVAL: u64 = SECOND;
/// The time that a draining worker waits for the coordinator to release it.
const DRAIN_TIMEOUT: u64 = 25 * SECOND;

/// Startup, connections and shutdown.
impl SimWorld {
    pub fn owner(&self, machine: usize) -> EventOwner {
        EventOwner::Worker(machine, self.machines[machine].incarnation)
    }

    pub fn boot_worker(&mut self, machine: usize) {
        let host = &mut self.machines[machine];
        if host.is_up() {
            return;
        }
        host.incarnation += 1;
        host.process = Some(SimWorkerProcess::default());
        host.backlog = None;
        let at = self.now + 20 * MS + self.network.delay();
        note!(self, "worker process starts on machine {machine}");
        self.queue.push(at, self.owner(machine), SimEvent::Connect);
    }

    /// Kills the process immediately. If `silent`, the whole machine goes down, so its connection is not reset.
    pub fn kill_worker(&mut self, machine: usize, silent: bool) {
        let connection = self.machines[machine].connection();
        self.machines[machine].process = None;
        self.machines[machine].backlog = None;
        if let Some(connection) = connection {
            self.close_connection(connection, true, silent);
        }
        if self.chaos_ended {
            // After the chaos period, every dead worker is restarted. During it, each fault schedules its own restart.
            self.queue.push(self.now + SECOND, EventOwner::Environment, SimEvent::Repair(FaultRepair::StartWorker(machine)));
        }
    }

    pub fn connect_worker(&mut self, machine: usize) {
        let Some(process) = self.machines[machine].process.as_ref().filter(|process| process.session.is_none()) else { return };
        if process.draining {
            return self.kill_worker(machine, false);
        }
        let owner = self.owner(machine);
        let Some(leader) = self.discover_leader().filter(|_| !self.machines[machine].link.is_partitioned()) else {
            let at = self.now + 100 * MS + self.network.rng.below(2 * SECOND);
            return self.queue.push(at, owner, SimEvent::Connect);
        };
        let connection = self.connect(machine, owner, leader);
        let threads = self.machines[machine].threads;
        if let Some(process) = self.machines[machine].process.as_mut() {
            let (stages, tasks, calls) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
            process.session =
                Some(Session { connection, worker: None, stages, tasks, pending_calls: calls, loops: BTreeMap::new() });
        }
        self.send_up(connection, WorkerFrame::Hello { threads });
    }

    /// Ends a session and schedules a reconnect. The worker forgets its assignments but keeps its cached shards.
    pub fn drop_session(&mut self, machine: usize, connection: u64) {
        let owner = self.owner(machine);
        let Some(process) = self.machines[machine].process.as_mut() else { return };
        if process.session.as_ref().is_some_and(|session| session.connection == connection) {
            process.session = None;
            let draining = process.draining;
            self.close_connection(connection, true, false);
            if draining {
                return self.kill_worker(machine, false);
            }
            let at = self.now + 50 * MS + self.network.rng.below(500 * MS);
            self.queue.push(at, owner, SimEvent::Connect);
        }
    }

    pub fn send_heartbeat(&mut self, machine: usize, connection: u64) {
        if self.machines[machine].session_for(connection).is_none() {
            return;
        }
        // Leave a leader that no longer answers health checks as soon as another one does.
        if let Some(link) = self.network.connections.get(&connection).filter(|_| !self.machines[machine].link.is_partitioned()) {
            let leaders = self.responsive_leaders();
            if !leaders.is_empty() && !leaders.contains(&link.coordinator) {
                return self.drop_session(machine, connection);
            }
        }
        self.send_up(connection, WorkerFrame::Heartbeat);
        let at = self.now + HEARTBEAT_INTERVAL * self.machines[machine].drift / 1000;
        self.queue.push(at, self.owner(machine), SimEvent::HeartbeatDue { connection });
    }

    /// Starts draining a worker, as SIGTERM does.
    pub fn drain_worker(&mut self, machine: usize) {
        let owner = self.owner(machine);
        let Some(process) = self.machines[machine].process.as_mut().filter(|process| !process.draining) else { return };
        process.draining = true;
        match process.session.as_ref().map(|session| (session.connection, session.worker)) {
            Some((connection, Some(_))) => {
                self.send_up(connection, WorkerFrame::Draining);
                self.queue.push(self.now + DRAIN_TIMEOUT, owner, SimEvent::DrainTimeout);
            }
            _ => self.kill_worker(machine, false),
        }
    }
}

/// The worker agent.
impl SimWorld {
    pub fn handle_coordinator_frame(&mut self, machine: usize, connection: u64, frame: CoordinatorFrame) {
        let Some(session) = self.machines[machine].session_for(connection) else { return };
        match frame {
            CoordinatorFrame::Welcome { worker, term } => self.admit_leader(machine, connection, worker, term),
            CoordinatorFrame::Open { stage, token, prepare, work } => {
                self.open_stage_on_worker(machine, stage, token, prepare, work)
            }
            CoordinatorFrame::Compute { stage, step, token, ranges, message } => {
                if !session.stages.contains_key(&stage) {
                    return self.report_violation(
                        "protocol",
                        format!("shards of {stage} were assigned to machine {machine} before the stage was opened"),
                    );
                }
                session.loops.remove(&stage);
                let task = Task { stage: stage.clone(), step, token, ranges, message, pushes: VecDeque::new() };
                let number = self.next_id(machine);
                if let Some(session) = self.machines[machine].session() {
                    session.tasks.insert(number, task);
                }
                self.advance_task(machine, number);
            }
            CoordinatorFrame::Loop { stage, lease } => self.start_member_loop(machine, connection, stage, lease),
            CoordinatorFrame::Close { stage } => {
                session.loops.remove(&stage);
                session.stages.remove(&stage);
                session.tasks.retain(|_, task| task.stage != stage);
            }
            CoordinatorFrame::Leave { drained } => {
                if drained {
                    note!(self, "the worker on machine {machine} has drained and exits");
                    return self.kill_worker(machine, false);
                }
                self.drop_session(machine, connection);
            }
        }
    }

    /// Starts to serve the leader of `term`, unless the worker has already served a later one.
    fn admit_leader(&mut self, machine: usize, connection: u64, worker: WorkerId, term: Term) {
        let incarnation = self.machines[machine].incarnation;
        let Some(process) = self.machines[machine].process.as_mut() else { return };
        if term < process.term && self.mutation != Some(SimMutation::ServeOlderTerms) {
            note!(self, "the worker on machine {machine} rejects term {term}");
            self.counts.record_situation(FailoverSituation::TermRejected);
            return self.drop_session(machine, connection);
        }
        process.term = term;
        if let Some(session) = process.session.as_mut() {
            session.worker = Some(worker);
        }
        let draining = process.draining;
        self.checker.observe(self.node, &SimObservation::LeaderAdmitted { machine, incarnation, term });
        self.send_heartbeat(machine, connection);
        if draining {
            self.send_up(connection, WorkerFrame::Draining);
        }
    }

    fn next_id(&mut self, machine: usize) -> u64 {
        self.machines[machine].process.as_mut().map_or(0, |process| {
            process.last_id += 1;
            process.last_id
        })
    }

    pub fn start_call(&mut self, machine: usize, request: CallRequest, purpose: CallPurpose) {
        let number = self.next_id(machine);
        let Some(session) = self.machines[machine].session() else { return };
        let connection = session.connection;
        session.pending_calls.insert(number, purpose);
        self.send_call(WorkerCall { machine, connection, number, request });
    }

    fn open_stage_on_worker(
        &mut self,
        machine: usize,
        stage: StageId,
        token: FencingToken,
        prepare: Vec<Range<u32>>,
        work: SimStageSpec,
    ) {
        let Some(session) = self.machines[machine].session() else { return };
        let fresh = !session.stages.contains_key(&stage);
        let open = session.stages.entry(stage.clone()).or_default();
        open.pending_opens.push((token, prepare));
        if fresh {
            self.start_call(machine, CallRequest::FetchStageSpec { work }, CallPurpose::Stage(stage));
        } else if open.spec.is_some() {
            self.load_stage_shards(machine, &stage);
        }
    }

    /// Loads the shards of the pending `Open` frames and schedules their confirmations, once the stage specification
    /// has arrived.
    fn load_stage_shards(&mut self, machine: usize, stage: &StageId) {
        let owner = self.owner(machine);
        let Some(session) = self.machines[machine].session() else { return };
        let connection = session.connection;
        let Some(open) = session.stages.get_mut(stage) else { return };
        let Some(work) = open.spec else { return };
        for (token, prepare) in std::mem::take(&mut open.pending_opens) {
            let cost = self.load_shards(machine, work, &prepare);
            let at = self.now + 5 * MS + cost;
            self.queue.push(at, owner, SimEvent::StageOpened { connection, stage: stage.clone(), token });
        }
    }

    pub fn confirm_stage_opened(&mut self, machine: usize, connection: u64, stage: StageId, token: FencingToken) {
        let is_open = self.machines[machine].session_for(connection).is_some_and(|session| session.stages.contains_key(&stage));
        if is_open {
            self.send_up(connection, WorkerFrame::Prepared { stage, token });
        }
    }

    pub fn handle_call_response(&mut self, machine: usize, connection: u64, call: u64, reply: CallResponse) {
        let Some(session) = self.machines[machine].session_for(connection) else { return };
        let Some(purpose) = session.pending_calls.remove(&call) else { return };
        match (purpose, reply) {
            (CallPurpose::Stage(stage), CallResponse::StageSpec(work)) => {
                let Some(open) = session.stages.get_mut(&stage) else { return };
                open.spec = Some(work);
                let waiting = std::mem::take(&mut open.waiting);
                self.load_stage_shards(machine, &stage);
                waiting.into_iter().for_each(|task| self.advance_task(machine, task));
            }
            (CallPurpose::StepInput(task), CallResponse::StepInput(Some(message))) => {
                if let Some(task) = session.tasks.get_mut(&task) {
                    task.message = Some(message);
                }
                self.advance_task(machine, task);
            }
            (CallPurpose::StepInput(task), CallResponse::StepInput(None)) => {
                let first = session.tasks.get(&task).and_then(|task| task.ranges.first()).map_or(0, |range| range.start);
                self.fail_task(machine, task, first, "fetch the step's message: the step is over", false);
            }
            (CallPurpose::Push(task), CallResponse::Pushed) => self.push_next(machine, task),
            (CallPurpose::LoopState(stage, token), CallResponse::Pushed) => {
                self.finish_member_loop(machine, connection, stage, token)
            }
            (purpose, reply) => self.report_violation("protocol", format!("unexpected response for {purpose:?}: {reply:?}")),
        }
    }

    /// Advances a task. It needs the stage specification, then the step input, and then waits in the stage's queue.
    fn advance_task(&mut self, machine: usize, number: u64) {
        let Some(session) = self.machines[machine].session() else { return };
        let Some(task) = session.tasks.get(&number) else { return };
        let Some(open) = session.stages.get_mut(&task.stage) else { return };
        if open.spec.is_none() {
            open.waiting.push(number);
        } else if task.message.is_none() {
            let request = CallRequest::FetchStepInput { stage: task.stage.clone(), step: task.step };
            self.start_call(machine, request, CallPurpose::StepInput(number));
        } else {
            open.queue.push_back(number);
            let stage = task.stage.clone();
            self.start_next_task(machine, &stage);
        }
    }

    fn start_next_task(&mut self, machine: usize, stage: &StageId) {
        let owner = self.owner(machine);
        let Some(session) = self.machines[machine].session() else { return };
        let connection = session.connection;
        let Some(open) = session.stages.get_mut(stage).filter(|open| !open.busy) else { return };
        let Some(task) = open.queue.pop_front() else { return };
        let (Some(work), Some(ranges)) = (open.spec, session.tasks.get(&task).map(|task| task.ranges.clone())) else { return };
        open.busy = true;
        let encoding = self.load_shards(machine, work, &ranges);
        let shards: u64 = ranges.iter().map(|range| u64::from(range.end - range.start)).sum();
        let cost = shards * self.profile.shard_cost * self.machines[machine].slowdown / u64::from(self.machines[machine].threads);
        self.queue.push(self.now + MS + encoding + cost, owner, SimEvent::Computed { connection, task });
    }

    /// Adds shards to the cache, and returns the time needed to read and encode those that were missing.
    fn load_shards(&mut self, machine: usize, work: SimStageSpec, ranges: &[Range<u32>]) -> u64 {
        let Some(view) = work.cache_key() else { return 0 };
        let host = &mut self.machines[machine];
        let Some(process) = host.process.as_mut() else { return 0 };
        let missing = ranges.iter().cloned().flatten().filter(|shard| process.cache.insert((view, *shard))).count() as u64;
        missing * 4 * self.profile.shard_cost * host.slowdown / u64::from(host.threads)
    }

    /// Computes the blocks of a task whose simulated time has elapsed, and pushes them. Poison or a full spill disk
    /// fails the task instead.
    pub fn finish_task(&mut self, machine: usize, connection: u64, number: u64) {
        let Some(session) = self.machines[machine].session_for(connection) else { return };
        let Some(task) = session.tasks.get(&number) else { return };
        let stage = task.stage.clone();
        let Some(open) = session.stages.get_mut(&stage) else { return };
        open.busy = false;
        let Some(work) = open.spec else { return };
        let (ranges, message) = (task.ranges.clone(), task.message.clone().unwrap_or_default());
        if self.trigger_poison(machine, number, &stage, work, &ranges) {
            return;
        }
        if self.machines[machine].spill_full && work.cache_key().is_some() && self.fault_rng.chance(500) {
            let shards: Vec<u32> = ranges.into_iter().flatten().collect();
            let shard = self.fault_rng.pick(&shards).unwrap_or(0);
            self.counts.record_fault("shard failed: spill disk full");
            self.fail_task(machine, number, shard, "spill a shard: no space left on device", true);
            return self.start_next_task(machine, &stage);
        }
        match work.compute_blocks(&ranges, &message) {
            Ok(blocks) => {
                let pushes = self.split_into_batches(blocks);
                if let Some(task) = self.machines[machine].session().and_then(|session| session.tasks.get_mut(&number)) {
                    task.pushes = pushes;
                }
                self.push_next(machine, number);
            }
            Err(error) => self.report_violation("learner", format!("{stage} on machine {machine}: {error}")),
        }
        self.start_next_task(machine, &stage);
    }

    fn split_into_batches(
        &mut self,
        blocks: Vec<(ReductionBlock, BlockPayload)>,
    ) -> VecDeque<Vec<(ReductionBlock, BlockPayload)>> {
        let mut batches: VecDeque<Vec<(ReductionBlock, BlockPayload)>> = VecDeque::new();
        for block in blocks {
            match batches.back_mut() {
                Some(batch) if !self.network.rng.chance(300) => batch.push(block),
                _ => batches.push_back(vec![block]),
            }
        }
        batches
    }

    fn push_next(&mut self, machine: usize, number: u64) {
        let Some(session) = self.machines[machine].session() else { return };
        let (Some(worker), Some(task)) = (session.worker, session.tasks.get_mut(&number)) else { return };
        match task.pushes.pop_front() {
            Some(blocks) => {
                let (stage, step, token) = (task.stage.clone(), task.step, task.token);
                self.start_call(
                    machine,
                    CallRequest::Push(BlockBatch { worker, stage, step, token, blocks }),
                    CallPurpose::Push(number),
                );
            }
            None => {
                session.tasks.remove(&number);
            }
        }
    }

    /// Fails a task before any of its blocks were sent. Reports the failed shard and returns the others to the
    /// coordinator.
    fn fail_task(&mut self, machine: usize, number: u64, failed_shard: u32, message: &str, is_real_failure: bool) {
        let Some(session) = self.machines[machine].session() else { return };
        let connection = session.connection;
        let Some(Task { stage, token, ranges, .. }) = session.tasks.remove(&number) else { return };
        if is_real_failure {
            self.checker.reference.record_shard_failure(&stage, failed_shard);
        }
        let rest = without_shard(ranges, failed_shard);
        self.send_up(
            connection,
            WorkerFrame::Failed { stage: stage.clone(), token, shard: failed_shard, message: message.to_owned() },
        );
        if !rest.is_empty() {
            self.send_up(connection, WorkerFrame::Returned { stage, token, shards: rest });
        }
    }

    /// Crashes the worker or fails the task if the ranges contain a poison shard. Returns whether they do.
    fn trigger_poison(&mut self, machine: usize, task: u64, stage: &StageId, work: SimStageSpec, ranges: &[Range<u32>]) -> bool {
        let Some(poison) = self.checker.reference.poison(&stage.job).filter(|poison| poison.affects(work)) else { return false };
        if !ranges.iter().any(|range| range.contains(&poison.shard)) {
            return false;
        }
        self.counts.record_fault("poison shard hit");
        match poison.kind {
            PoisonKind::Kills => {
                note!(self, "shard {} of {stage} kills machine {machine}", poison.shard);
                self.checker.reference.record_shard_failure(stage, poison.shard);
                self.kill_worker(machine, false);
                let at = self.now + 200 * MS + self.fault_rng.below(SECOND);
                self.queue.push(at, EventOwner::Environment, SimEvent::Repair(FaultRepair::StartWorker(machine)));
            }
            PoisonKind::Unreadable => {
                self.fail_task(machine, task, poison.shard, "read a shard: malformed page", true);
                self.start_next_task(machine, stage);
            }
        }
        true
    }
}

/// Removes one shard from a list of ranges.
fn without_shard(ranges: Vec<Range<u32>>, shard: u32) -> Vec<Range<u32>> {
    let split = |range: Range<u32>| match range.contains(&shard) {
        true => [range.start..shard, shard + 1..range.end],
        false => [range, 0..0],
    };
    ranges.into_iter().flat_map(split).filter(|range| !range.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::without_shard;

    #[test]
    fn without_shard_splits_the_containing_range() {
        assert_eq!(without_shard(vec![0..4, 6..8], 2), vec![0..2, 3..4, 6..8]);
        assert_eq!(without_shard(vec![0..4, 6..7], 6), vec![0..4]);
    }
}
