//! The simulated coordinator process. It recovers its log, becomes the leader, serves workers and clients, and appends
//! to the log.
//!
//! It mirrors the startup code and gRPC services of the real coordinator. The event loop, drivers and stage aggregators
//! are in separate modules.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster::{
    CheckpointLocation, ClusterLogEntry, JobId, JobOutcome, JobState, LogEntryReply as LogReply, Millis, ReplicatedState,
    SchedulerEvent, SchedulerStateMachine, SchedulingOptions, StageId, WorkerId,
};

use super::clients::{ClientRequest, ClientResponse, JobSubmission};
use super::disk::SimLogDisk;
use super::driver::SimDriver;
use super::event_loop::StageEntry;
use super::event_queue::{EventOwner, FaultRepair, MS, SECOND, SimEvent};
use super::invariants::SimObservation;
use super::mutation::SimMutation;
use super::network::{CallRequest, CallResponse, WorkerCall, WorkerFrame};
use super::scheduler::SchedulerUnderTest;
use super::trace_format;
use super::world::SimWorld;

/// The time between ticks of the event loop.
pub(super) const TICK: u64 = 100 * MS;

/// The action to take when a log write, an object store operation or a delay has finished. It replaces an `await` in
/// the real coordinator.
#[derive(Debug, Clone)]
pub(super) enum Continuation {
    /// The new term is committed: start leading.
    Lead,
    /// The job specification is stored: propose the job to the log.
    SpecStored { client: usize, number: u64, submission: JobSubmission },
    /// The job is in the log: queue it and respond to the client.
    Submitted { client: usize, number: u64, submission: JobSubmission },
    /// The cancellation request is in the log.
    Cancelled { client: usize, number: u64, job: JobId },
    /// The scheduler has started a job.
    StartDriver { job: JobId },
    /// The scheduler has failed or canceled a job.
    StopDriver { job: JobId, outcome: JobOutcome },
    /// A driver continues.
    Driver { job: JobId, driver_id: u64 },
    /// A checkpoint's object is stored: propose its pointer.
    StateStored { stage: StageId, driver_id: u64, step: u64, state: CheckpointLocation },
    /// A checkpoint is committed.
    CheckpointCommitted { stage: StageId, driver_id: u64 },
    /// The job's result is stored: log the end of the job.
    ResultStored { job: JobId, outcome: JobOutcome },
    /// The end of the job is in the log.
    Ended { job: JobId, outcome: JobOutcome },
}

/// The coordinator's machine, which outlives its processes.
#[derive(Debug)]
pub(super) struct CoordinatorMachine {
    pub incarnation: u32,
    pub process: Option<CoordinatorProcess>,
    /// The events that are deferred while the process is suspended. `None` if it is not suspended.
    pub backlog: Option<Vec<(EventOwner, SimEvent)>>,
    /// The offset of its clock, in milliseconds.
    pub skew: i64,
    pub disk: SimLogDisk,
}

/// The in-memory state of a coordinator process, which is lost in a crash.
#[derive(Debug, Default)]
pub(super) struct CoordinatorProcess {
    /// The scheduler state machine. It exists once the process is the leader.
    pub scheduler: Option<SchedulerUnderTest>,
    pub durable: ReplicatedState,
    proposed: Vec<(ClusterLogEntry, Continuation)>,
    syncing: Vec<(ClusterLogEntry, Continuation)>,
    pub next_worker: u64,
    pub sessions: BTreeMap<WorkerId, u64>,
    pub stages: BTreeMap<StageId, StageEntry>,
    pub drivers: BTreeMap<JobId, SimDriver>,
    /// The jobs whose drivers have been started and not yet stopped.
    pub stoppable_jobs: BTreeSet<JobId>,
    /// The ID of the most recently started driver. IDs distinguish the events of a stopped driver from those of its
    /// successor.
    pub last_driver_id: u64,
    /// The clients that are notified when a job ends.
    pub watchers: BTreeSet<(JobId, usize)>,
}

impl CoordinatorMachine {
    pub fn new(disk: SimLogDisk) -> Self {
        Self { incarnation: 0, process: None, backlog: None, skew: 0, disk }
    }

    /// Returns the incarnation number if the coordinator is accepting connections.
    pub fn serving(&self) -> Option<u32> {
        self.process.as_ref().and_then(|leader| leader.scheduler.as_ref()).map(|_| self.incarnation)
    }

    pub fn owner(&self) -> EventOwner {
        EventOwner::Coordinator(self.incarnation)
    }
}

/// Startup and shutdown.
impl SimWorld {
    /// Returns the time on the leader's clock.
    pub fn clock(&self) -> Millis {
        Millis((1_700_000_000_000 + self.now as i64 / 1000 + self.coordinator.skew) as u64)
    }

    pub fn boot_coordinator(&mut self) {
        if self.coordinator.process.is_some() {
            return;
        }
        self.coordinator.incarnation += 1;
        self.coordinator.backlog = None;
        let durable = self.coordinator.disk.recover();
        note!(self, "coordinator {} starts with {} jobs in its log", self.coordinator.incarnation, durable.jobs.len());
        self.checker.observe(&SimObservation::Recovered { durable: &durable });
        self.coordinator.process = Some(CoordinatorProcess { durable, next_worker: 1, ..CoordinatorProcess::default() });
        let now = self.clock();
        self.propose(ClusterLogEntry::LeaderStarted { now }, Continuation::Lead);
    }

    /// Kills the process immediately. If `silent`, its connections are not reset.
    pub fn kill_coordinator(&mut self, silent: bool) {
        if self.coordinator.process.take().is_none() {
            return;
        }
        self.coordinator.backlog = None;
        self.coordinator.disk.crash();
        // Drop the queued scheduler events. The first one stays, because it is being processed.
        self.inbox.truncate(1);
        let owner = self.coordinator.owner();
        let open: Vec<u64> =
            self.network.connections.iter().filter(|(_, link)| link.coordinator == owner).map(|(number, _)| *number).collect();
        open.into_iter().for_each(|connection| self.close_connection(connection, false, silent));
    }

    pub fn leader(&mut self) -> Option<&mut CoordinatorProcess> {
        self.coordinator.process.as_mut()
    }

    fn become_leader(&mut self) {
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let term = leader.durable.term;
        let options = SchedulingOptions {
            max_running_jobs: self.profile.running_jobs,
            heartbeat_timeout: Millis(self.profile.worker_timeout / MS),
            ..SchedulingOptions::default()
        };
        leader.scheduler = Some(SchedulerUnderTest::new(SchedulerStateMachine::new(options, term), self.mutation));
        note!(self, "coordinator {} leads in term {term}", self.coordinator.incarnation);
        self.checker.observe(&SimObservation::BecameLeader { term });
        // Requeue the unfinished jobs: the running ones first, then by submission time.
        let mut jobs: Vec<_> = leader.durable.jobs.iter().filter(|(_, record)| !record.has_ended()).collect();
        jobs.sort_by_key(|(_, record)| (!matches!(record.state, JobState::Running), record.submitted));
        let mut events = Vec::new();
        for (job, record) in jobs {
            let (namespace, priority, submitted) = (record.namespace.clone(), record.priority, record.submitted);
            events.push(SchedulerEvent::JobQueued {
                job: job.clone(),
                namespace,
                priority,
                deadline: record.deadline,
                submitted,
            });
            if record.cancel_requested {
                events.push(SchedulerEvent::CancelRequested { job: job.clone() });
            }
        }
        events.into_iter().for_each(|event| self.send_to_scheduler(event, None));
        let owner = self.coordinator.owner();
        self.queue.push(self.now + TICK, owner, SimEvent::Tick);
    }

    pub fn tick(&mut self) {
        self.send_to_scheduler(SchedulerEvent::Tick, None);
        let owner = self.coordinator.owner();
        self.queue.push(self.now + TICK, owner, SimEvent::Tick);
    }
}

/// The replicated log.
impl SimWorld {
    pub fn propose(&mut self, entry: ClusterLogEntry, continuation: Continuation) {
        let respond_early = self.mutation == Some(SimMutation::AcknowledgeBeforeSync);
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        if respond_early && matches!(entry, ClusterLogEntry::JobSubmitted { .. } | ClusterLogEntry::JobEnded { .. }) {
            leader.proposed.push((entry.clone(), Continuation::Lead));
            self.write_log_batch();
            return self.apply_entry(entry, continuation);
        }
        leader.proposed.push((entry, continuation));
        self.write_log_batch();
    }

    /// Starts writing the proposed entries, unless a batch is already being synced.
    fn write_log_batch(&mut self) {
        let owner = self.coordinator.owner();
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        if !leader.syncing.is_empty() || leader.proposed.is_empty() {
            return;
        }
        leader.syncing = std::mem::take(&mut leader.proposed);
        let batch = leader.syncing.iter().map(|(entry, _)| entry.clone()).collect();
        match self.coordinator.disk.write(batch) {
            Some(delay) => self.queue.push(self.now + delay, owner, SimEvent::LogSynced),
            None => {
                note!(self, "the log disk is full: the coordinator exits");
                self.kill_coordinator(false);
                let at = self.now + SECOND + self.fault_rng.below(SECOND);
                self.queue.push(at, EventOwner::Environment, SimEvent::Repair(FaultRepair::StartCoordinator));
            }
        }
    }

    pub fn handle_log_synced(&mut self) {
        let respond_early = self.mutation == Some(SimMutation::AcknowledgeBeforeSync);
        let incarnation = self.coordinator.incarnation;
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let batch = std::mem::take(&mut leader.syncing);
        let mut after = leader.durable.clone();
        for (entry, _) in &batch {
            after.apply(entry.clone());
        }
        self.coordinator.disk.mark_synced(&after);
        for (entry, continuation) in batch {
            let applied =
                respond_early && matches!(entry, ClusterLogEntry::JobSubmitted { .. } | ClusterLogEntry::JobEnded { .. });
            if !applied {
                self.apply_entry(entry, continuation);
            }
            // A continuation may crash the process.
            if self.coordinator.process.is_none() || self.coordinator.incarnation != incarnation {
                return;
            }
        }
        self.write_log_batch();
    }

    fn apply_entry(&mut self, entry: ClusterLogEntry, continuation: Continuation) {
        let mutation = self.mutation;
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let reply = leader.durable.apply(mutate_entry(mutation, entry.clone()));
        if mutation == Some(SimMutation::ReuseTerm) && leader.durable.term.0 > 1 {
            leader.durable.term.0 = 1;
        }
        note!(self, "log: {} -> {}", trace_format::format_entry(&entry), trace_format::format_reply(&reply));
        self.checker.observe(&SimObservation::Applied { entry: &entry, reply: &reply, durable: &leader.durable });
        self.run_continuation(continuation, Some(reply));
    }

    /// Runs a continuation. `reply` is the result of applying the log entry that it waited for, if any.
    pub fn run_continuation(&mut self, continuation: Continuation, reply: Option<LogReply>) {
        match continuation {
            Continuation::Lead => self.become_leader(),
            Continuation::SpecStored { client, number, submission } => self.propose_job(client, number, submission),
            Continuation::Submitted { client, number, submission } => self.handle_job_logged(client, number, submission, reply),
            Continuation::Cancelled { client, number, job } => {
                self.send_to_scheduler(SchedulerEvent::CancelRequested { job: job.clone() }, None);
                self.send_response(client, number, Some(job), ClientResponse::Done);
            }
            Continuation::StartDriver { job } => self.start_driver(job),
            Continuation::StopDriver { job, outcome } => self.stop_driver(job, outcome),
            Continuation::Driver { job, driver_id } => self.advance_driver(&job, driver_id, reply),
            Continuation::StateStored { stage, driver_id, step, state } => self.propose_checkpoint(stage, driver_id, step, state),
            Continuation::CheckpointCommitted { stage, driver_id } => self.handle_checkpoint_committed(&stage, driver_id, reply),
            Continuation::ResultStored { job, outcome } => self.log_end(job, outcome),
            Continuation::Ended { job, outcome } => self.handle_end_logged(job, outcome, reply),
        }
    }

    /// Runs a continuation after the delay of an object store operation.
    pub fn after_store(&mut self, continuation: Continuation) {
        let at = self.now + self.store.delay();
        self.queue.push(at, self.coordinator.owner(), SimEvent::Continue(continuation));
    }
}

/// The gRPC services.
impl SimWorld {
    pub fn handle_worker_frame(&mut self, connection: u64, frame: WorkerFrame) {
        let Some(link) = self.network.connections.get(&connection) else { return };
        let machine = link.machine;
        match (link.id, frame) {
            (None, WorkerFrame::Hello { threads }) => self.handle_worker_hello(connection, machine, threads),
            (Some(worker), WorkerFrame::Heartbeat) => self.send_to_scheduler(SchedulerEvent::Heartbeat { worker }, None),
            (Some(worker), WorkerFrame::Draining) => self.send_to_scheduler(SchedulerEvent::DrainRequested { worker }, None),
            (Some(worker), WorkerFrame::Prepared { stage, token }) => {
                self.send_to_scheduler(SchedulerEvent::Prepared { worker, stage, token }, None);
            }
            (Some(worker), WorkerFrame::Failed { stage, token, shard, message }) => {
                self.send_to_scheduler(
                    SchedulerEvent::ShardFailed { worker, stage, token, shard, retry: true, is_worker_local: false, message },
                    None,
                );
            }
            (Some(worker), WorkerFrame::Returned { stage, token, shards }) => {
                self.send_to_scheduler(SchedulerEvent::ShardsReturned { worker, stage, token, ranges: shards }, None);
            }
            (id, frame) => self.report_violation("protocol", format!("worker {id:?} sent the unexpected frame {frame:?}")),
        }
    }

    fn handle_worker_hello(&mut self, connection: u64, machine: usize, threads: u32) {
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let worker = WorkerId(leader.next_worker);
        leader.next_worker += 1;
        leader.sessions.insert(worker, connection);
        if let Some(link) = self.network.connections.get_mut(&connection) {
            link.id = Some(worker);
        }
        note!(self, "machine {machine} joins as worker {worker}");
        self.send_down(connection, super::network::CoordinatorFrame::Welcome { worker });
        self.send_to_scheduler(SchedulerEvent::WorkerJoined { worker, threads }, None);
    }

    pub fn handle_stream_closed(&mut self, connection: u64) {
        let id = self.network.connections.get(&connection).and_then(|link| link.id);
        self.close_connection(connection, false, false);
        let (Some(worker), Some(leader)) = (id, self.coordinator.process.as_mut()) else { return };
        leader.sessions.remove(&worker);
        self.send_to_scheduler(SchedulerEvent::WorkerLost { worker, reason: "its control stream broke".to_owned() }, None);
    }

    pub fn handle_worker_call(&mut self, call: WorkerCall) {
        if self.coordinator.serving().is_none() {
            return;
        }
        match call.request.clone() {
            CallRequest::FetchStageSpec { work } => self.send_reply(&call, CallResponse::StageSpec(work)),
            CallRequest::FetchStepInput { stage, step } => {
                let entry = self.leader().and_then(|leader| leader.stages.get(&stage));
                let message = entry.filter(|entry| entry.step == step).map(|entry| entry.step_input.clone());
                self.send_reply(&call, CallResponse::StepInput(message));
            }
            CallRequest::Push(blocks) => {
                self.handle_blocks(blocks);
                self.send_reply(&call, CallResponse::Pushed);
            }
        }
    }

    pub fn handle_client_request(&mut self, client: usize, number: u64, request: ClientRequest) {
        if self.coordinator.serving().is_none() {
            return;
        }
        match request {
            ClientRequest::Submit(submission) => {
                let submission = JobSubmission { accepted: self.clock(), ..submission };
                self.after_store(Continuation::SpecStored { client, number, submission });
            }
            ClientRequest::Show(job) => {
                let Some(leader) = self.leader() else { return };
                let state = leader.durable.jobs.get(&job).map(|record| record.state.clone());
                leader.watchers.insert((job.clone(), client));
                self.send_response(client, number, Some(job), state.map_or(ClientResponse::NotFound, ClientResponse::State));
            }
            ClientRequest::Cancel(job) => {
                let now = self.clock();
                let Some(record) = self.leader().and_then(|leader| leader.durable.jobs.get(&job)) else {
                    return self.send_response(client, number, Some(job), ClientResponse::NotFound);
                };
                if record.has_ended() {
                    return self.send_response(client, number, Some(job), ClientResponse::Done);
                }
                self.propose(
                    ClusterLogEntry::CancelRequested { job: job.clone(), now },
                    Continuation::Cancelled { client, number, job },
                );
            }
        }
    }

    fn propose_job(&mut self, client: usize, number: u64, submission: JobSubmission) {
        let job = JobId(format!("J{:04}", self.next_job));
        self.next_job += 1;
        let (accepted, key) = (submission.accepted, submission.key.clone());
        self.checker.reference.record_submission(&job, submission.spec.clone());
        let entry = ClusterLogEntry::JobSubmitted {
            job,
            key,
            spec: format!("client {client}"),
            priority: submission.priority,
            namespace: submission.namespace.clone(),
            deadline: submission.deadline_ms.map(|span| accepted.plus(Millis(span))),
            now: accepted,
        };
        self.propose(entry, Continuation::Submitted { client, number, submission });
    }

    fn handle_job_logged(&mut self, client: usize, number: u64, submission: JobSubmission, reply: Option<LogReply>) {
        let Some(LogReply::Submitted { job, is_new: fresh }) = reply else {
            return self.report_violation("protocol", format!("unexpected reply to a submission: {reply:?}"));
        };
        if fresh {
            let deadline = submission.deadline_ms.map(|span| submission.accepted.plus(Millis(span)));
            let (namespace, priority, submitted) = (submission.namespace, submission.priority, submission.accepted);
            self.send_to_scheduler(
                SchedulerEvent::JobQueued { job: job.clone(), namespace, priority, deadline, submitted },
                None,
            );
        }
        self.send_response(client, number, Some(job), ClientResponse::Accepted);
    }

    pub fn send_response(&mut self, client: usize, number: u64, job: Option<JobId>, answer: ClientResponse) {
        if let (Some(job), ClientResponse::State(state)) = (&job, &answer) {
            self.checker.observe(&SimObservation::StateReported { job, state });
        }
        let at = self.now + self.network.delay();
        self.queue.push(at, EventOwner::Environment, SimEvent::Response { client, number, job, response: answer });
    }
}

fn mutate_entry(mutation: Option<SimMutation>, entry: ClusterLogEntry) -> ClusterLogEntry {
    match (mutation, entry) {
        (
            Some(SimMutation::IgnoreIdempotencyKeys),
            ClusterLogEntry::JobSubmitted { job, key: _, spec, priority, namespace, deadline, now },
        ) => ClusterLogEntry::JobSubmitted { job, key: None, spec, priority, namespace, deadline, now },
        (_, entry) => entry,
    }
}
