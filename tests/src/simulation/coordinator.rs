//! The simulated coordinator process. It is a member of the Raft group, and runs the scheduler and the drivers for as
//! long as it believes that it is the leader.
//!
//! It mirrors the startup code of the real coordinator. The log, the services, the event loop, the drivers and the
//! stage aggregators are in separate modules.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster::{
    CheckpointLocation, JobId, JobOutcome, JobState, LogEntryReply, Millis, ReplicatedState, SchedulerEvent,
    SchedulerStateMachine, SchedulingOptions, StageId, WorkerId,
};

use super::clients::{ClientResponse, JobSubmission};
use super::coverage::FailoverSituation;
use super::disk::SimLogDisk;
use super::driver::SimDriver;
use super::event_loop::StageEntry;
use super::event_queue::{EventOwner, MS, SECOND, SimEvent};
use super::fencing::PendingWrite;
use super::invariants::SimObservation;
use super::mutation::SimMutation;
use super::raft::{RAFT_TICK, RaftNode};
use super::rng::SeededRng;
use super::scheduler::SchedulerUnderTest;
use super::services::JobRead;
use super::world::SimWorld;

/// The time between ticks of the event loop.
pub(super) const TICK: u64 = 100 * MS;
/// The time between writes of the logs of the running jobs.
const JOB_LOG_INTERVAL: u64 = 2 * SECOND;

/// The action to take when a log write, a quorum round, an object store operation or a delay has finished. It replaces
/// an `await` in the real coordinator.
#[derive(Debug, Clone)]
pub(super) enum Continuation {
    /// The new term is committed: start leading.
    Lead,
    /// A quorum has confirmed the leader: send the write to the store.
    SendWrite(Box<PendingWrite>),
    /// A quorum has confirmed the leader: read the job's record.
    ReadJob(JobRead),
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
    /// A checkpoint is committed: delete the object that it supersedes.
    CheckpointCommitted { stage: StageId, driver_id: u64, superseded: Option<String> },
    /// The job's result is stored: log the end of the job.
    ResultStored { job: JobId, outcome: JobOutcome },
    /// The end of the job is in the log.
    Ended { job: JobId, outcome: JobOutcome },
}

/// A coordinator's machine, which outlives its processes.
#[derive(Debug)]
pub(super) struct CoordinatorMachine {
    pub incarnation: u32,
    /// Whether a process is running.
    pub is_up: bool,
    /// The events that are deferred while the process is suspended. `None` if it is not suspended.
    pub backlog: Option<Vec<(EventOwner, SimEvent)>>,
    /// The offset of its wall clock, in milliseconds. Raft and the lease use a monotonic clock, which has none.
    pub skew: i64,
    pub disk: SimLogDisk,
    pub raft: RaftNode,
    /// The process's replica of the state, which is the result of applying the first `applied` entries.
    pub durable: ReplicatedState,
    pub applied: usize,
    /// The state of the current term, if the process believes that it is the leader.
    pub leader: Option<LeaderState>,
}

/// The in-memory state of one leadership term, which is lost when the leader steps down or crashes.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    pub raft_term: u64,
    /// The scheduler state machine. It exists once the term's first entry is committed.
    pub scheduler: Option<SchedulerUnderTest>,
    /// The continuations that wait for a log entry, by its position.
    pub proposals: BTreeMap<usize, Continuation>,
    /// The continuations that wait for a quorum round, each with the earliest time at which that round may have begun.
    pub confirmations: Vec<(u64, Continuation)>,
    pub last_worker: u64,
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
    job_logs_stored_at: u64,
}

impl LeaderState {
    pub fn new(raft_term: u64) -> Self {
        Self { raft_term, ..Self::default() }
    }
}

impl CoordinatorMachine {
    pub fn new(seed: u64, node: usize, group_size: usize, mutation: Option<SimMutation>) -> Self {
        let mut raft = RaftNode::new(node, group_size, SeededRng::new(seed, &format!("raft {node}")));
        if mutation == Some(SimMutation::CommitWithoutQuorum) {
            raft.commit_quorum = 1;
        }
        Self {
            incarnation: 0,
            is_up: false,
            backlog: None,
            skew: 0,
            disk: SimLogDisk::new(SeededRng::new(seed, &format!("disk {node}"))),
            raft,
            durable: ReplicatedState::default(),
            applied: 0,
            leader: None,
        }
    }

    /// Returns the Raft term in which the coordinator accepts workers and clients, if it does.
    pub fn serving_term(&self) -> Option<u64> {
        self.leader.as_ref().filter(|leader| leader.scheduler.is_some()).map(|leader| leader.raft_term)
    }
}

/// Access to the acting coordinator, and leader discovery.
impl SimWorld {
    /// Returns the time on the acting coordinator's wall clock.
    pub fn clock(&self) -> Millis {
        Millis((1_700_000_000_000 + self.now as i64 / 1000 + self.coordinators[self.node].skew) as u64)
    }

    pub fn leader(&mut self) -> Option<&mut LeaderState> {
        self.coordinators[self.node].leader.as_mut()
    }

    /// Returns the owner of the events of the acting coordinator's process.
    pub fn process_owner(&self) -> EventOwner {
        EventOwner::Coordinator(self.node, self.coordinators[self.node].incarnation)
    }

    /// Returns the owner of the events of the acting coordinator's term. If it has none, nobody receives them.
    pub fn term_owner(&self) -> EventOwner {
        EventOwner::Leader(self.node, self.coordinators[self.node].leader.as_ref().map_or(0, |leader| leader.raft_term))
    }

    /// Returns whether the acting coordinator believes that it leads although a later leader has been elected. Only the
    /// invariants, the counters and the faults may use this knowledge.
    pub fn is_deposed(&self) -> bool {
        self.coordinators[self.node].leader.as_ref().is_some_and(|leader| leader.raft_term < self.latest_election.raft_term)
    }

    /// Returns the coordinators that answer a health check as the leader, including deposed ones.
    pub fn responsive_leaders(&self) -> Vec<EventOwner> {
        let running = self.coordinators.iter().enumerate().filter(|(_, machine)| machine.backlog.is_none());
        running.filter_map(|(node, machine)| Some(EventOwner::Leader(node, machine.serving_term()?))).collect()
    }

    /// Finds a leader, as a worker or a client does. If several coordinators claim to lead, any of them may be found.
    pub fn discover_leader(&mut self) -> Option<EventOwner> {
        let leaders = self.responsive_leaders();
        self.network.rng.pick(&leaders)
    }
}

/// Startup, leadership terms and shutdown of the acting coordinator.
impl SimWorld {
    pub fn boot_coordinator(&mut self) {
        let machine = &mut self.coordinators[self.node];
        if machine.is_up {
            return;
        }
        machine.incarnation += 1;
        machine.is_up = true;
        machine.raft.start(self.now);
        note!(self, "coordinator {} starts", self.node);
        if self.coordinators.len() > 1 {
            let at = self.now + self.network.rng.below(RAFT_TICK);
            self.queue.push(at, self.process_owner(), SimEvent::RaftTick);
        }
        self.advance_consensus();
    }

    /// Kills the process immediately. If `silent`, its connections are not reset.
    pub fn kill_coordinator(&mut self, silent: bool) {
        self.end_term(silent);
        let machine = &mut self.coordinators[self.node];
        (machine.is_up, machine.backlog) = (false, None);
        (machine.durable, machine.applied) = (ReplicatedState::default(), 0);
        machine.raft.crash();
    }

    /// Stops every task of the current term and closes its connections. Writes that are under way are not recalled.
    pub fn end_term(&mut self, silent: bool) {
        let owner = self.term_owner();
        if self.coordinators[self.node].leader.take().is_none() {
            return;
        }
        // Drop the queued scheduler events. The first one stays, because it is being processed.
        self.inbox.truncate(1);
        let open: Vec<u64> =
            self.network.connections.iter().filter(|(_, link)| link.coordinator == owner).map(|(number, _)| *number).collect();
        open.into_iter().for_each(|connection| self.close_connection(connection, false, silent));
    }

    fn become_leader(&mut self) {
        if self.coordinators.iter().any(|machine| machine.serving_term().is_some()) {
            self.counts.record_situation(FailoverSituation::TwoLeaders);
        }
        let CoordinatorMachine { leader: Some(leader), durable, .. } = &mut self.coordinators[self.node] else { return };
        let term = durable.term;
        let options = SchedulingOptions {
            max_running_jobs: self.profile.running_jobs,
            heartbeat_timeout: Millis(self.profile.worker_timeout / MS),
            ..SchedulingOptions::default()
        };
        leader.scheduler = Some(SchedulerUnderTest::new(SchedulerStateMachine::new(options, term), self.mutation));
        leader.job_logs_stored_at = self.now;
        note!(self, "coordinator {} leads in epoch {term}", self.node);
        self.checker.observe(self.node, &SimObservation::BecameLeader { term });
        // Requeue the unfinished jobs: the running ones first, then by submission time.
        let mut jobs: Vec<_> = durable.jobs.iter().filter(|(_, record)| !record.has_ended()).collect();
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
        self.clean_up_ended_jobs();
        self.queue.push(self.now + TICK, self.term_owner(), SimEvent::Tick);
    }

    pub fn tick(&mut self) {
        self.send_to_scheduler(SchedulerEvent::Tick, None);
        self.queue.push(self.now + TICK, self.term_owner(), SimEvent::Tick);
        let now = self.now;
        if let Some(leader) = self.leader().filter(|leader| now >= leader.job_logs_stored_at + JOB_LOG_INTERVAL) {
            leader.job_logs_stored_at = now;
            let running: Vec<JobId> = leader.drivers.keys().cloned().collect();
            running.into_iter().for_each(|job| self.store_job_log(job));
        }
    }

    /// Runs a continuation. `reply` is the result of applying the log entry that it waited for, if any.
    pub fn run_continuation(&mut self, continuation: Continuation, reply: Option<LogEntryReply>) {
        match continuation {
            Continuation::Lead => self.become_leader(),
            Continuation::SendWrite(pending) => self.send_write(pending),
            Continuation::ReadJob(read) => self.read_job(read),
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
            Continuation::CheckpointCommitted { stage, driver_id, superseded } => {
                self.handle_checkpoint_committed(&stage, driver_id, superseded, reply);
            }
            Continuation::ResultStored { job, outcome } => self.log_end(job, outcome),
            Continuation::Ended { job, outcome } => self.handle_end_logged(job, outcome, reply),
        }
    }

    /// Runs a continuation after the delay of a read from the object store.
    pub fn after_store_read(&mut self, continuation: Continuation) {
        let at = self.now + self.store.delay();
        self.queue.push(at, self.term_owner(), SimEvent::Continue(continuation));
    }
}
