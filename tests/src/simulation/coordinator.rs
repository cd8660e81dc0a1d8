//! The simulated coordinator process. It is a member of the Raft group, and runs the scheduler and the drivers for as
//! long as it believes that it is the leader.
//!
//! It mirrors the startup code of the real coordinator. The log, the services, the event loop, the drivers and the
//! stage aggregators are in separate modules.

use sheaf_cluster_scheduler::{
    JobId, JobState, LogEntryReply, Millis, ReplicatedState, SchedulerEvent, SchedulerStateMachine, SchedulingOptions,
};

use super::coordinator_state::{CoordinatorMachine, LeaderState};
use super::coverage::FailoverSituation;
use super::event_queue::{Continuation, EventOwner, SimEvent};
use super::invariants::SimObservation;
use super::messages::ClientResponse;
use super::raft::RAFT_TICK;
use super::scheduler::SchedulerUnderTest;
use super::time::{MS, SECOND};
use super::world::SimWorld;

/// The time between ticks of the event loop.
pub(super) const TICK: u64 = 100 * MS;
/// The time between writes of the logs of the running jobs.
const JOB_LOG_INTERVAL: u64 = 2 * SECOND;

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
        let Some(leader) = self.coordinators[self.node].leader.take() else { return };
        if self.coordinators.len() > 1 && leader.stages.values().any(|entry| entry.loop_token.is_some()) {
            self.counts.record_situation(FailoverSituation::FailoverInLoop);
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
