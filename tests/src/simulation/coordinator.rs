//! The simulated coordinator process. It recovers its log, becomes the leader, serves workers and clients, and appends
//! to the log.
//!
//! It mirrors the startup code and gRPC services of the real coordinator. The event loop, drivers and stage aggregators
//! are in separate modules.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster::{
    Durable, Engine, Entry, Event, JobId, JobState, Millis, Options, Outcome, Pointer, Reply as LogReply, Stage, WorkerId,
};

use super::agenda::{Happening, MS, Mend, Owner, SECOND};
use super::clients::{Answer, Request, Ticket};
use super::disk::Disk;
use super::driver::Driver;
use super::event_loop::StageEntry;
use super::invariants::Fact;
use super::lines;
use super::mind::Mind;
use super::mutation::Mutation;
use super::network::{Ask, Call, Reply, Up};
use super::world::World;

/// The time between ticks of the event loop.
pub(super) const TICK: u64 = 100 * MS;

/// The action to take when a log write, an object store operation or a delay has finished. It replaces an `await` in
/// the real coordinator.
#[derive(Debug, Clone)]
pub(super) enum Then {
    /// The new term is committed: start leading.
    Lead,
    /// The job specification is stored: propose the job to the log.
    SpecStored { client: usize, number: u64, ticket: Ticket },
    /// The job is in the log: queue it and respond to the client.
    Submitted { client: usize, number: u64, ticket: Ticket },
    /// The cancellation request is in the log.
    Cancelled { client: usize, number: u64, job: JobId },
    /// The scheduler has started a job.
    StartDriver { job: JobId },
    /// The scheduler has failed or canceled a job.
    StopDriver { job: JobId, outcome: Outcome },
    /// A driver continues.
    Driver { job: JobId, life: u64 },
    /// A checkpoint's object is stored: propose its pointer.
    StateStored { stage: Stage, life: u64, step: u64, state: Pointer },
    /// A checkpoint is committed.
    Saved { stage: Stage, life: u64 },
    /// The job's result is stored: log the end of the job.
    ResultStored { job: JobId, outcome: Outcome },
    /// The end of the job is in the log.
    Ended { job: JobId, outcome: Outcome },
}

/// The coordinator's machine, which outlives its processes.
#[derive(Debug)]
pub(super) struct Coordinator {
    pub incarnation: u32,
    pub process: Option<Leader>,
    /// The events that are deferred while the process is suspended. `None` if it is not suspended.
    pub backlog: Option<Vec<(Owner, Happening)>>,
    /// The offset of its clock, in milliseconds.
    pub skew: i64,
    pub disk: Disk,
}

/// The in-memory state of a coordinator process, which is lost in a crash.
#[derive(Debug, Default)]
pub(super) struct Leader {
    /// The scheduler state machine. It exists once the process is the leader.
    pub mind: Option<Mind>,
    pub durable: Durable,
    proposed: Vec<(Entry, Then)>,
    syncing: Vec<(Entry, Then)>,
    pub next_worker: u64,
    pub sessions: BTreeMap<WorkerId, u64>,
    pub stages: BTreeMap<Stage, StageEntry>,
    pub drivers: BTreeMap<JobId, Driver>,
    /// The jobs whose drivers have been started and not yet stopped.
    pub stops: BTreeSet<JobId>,
    /// The ID of the most recently started driver. IDs distinguish the events of a stopped driver from those of its
    /// successor.
    pub lives: u64,
    /// The clients that are notified when a job ends.
    pub watchers: BTreeSet<(JobId, usize)>,
}

impl Coordinator {
    pub fn new(disk: Disk) -> Self {
        Self { incarnation: 0, process: None, backlog: None, skew: 0, disk }
    }

    /// Returns the incarnation number if the coordinator is accepting connections.
    pub fn serving(&self) -> Option<u32> {
        self.process.as_ref().and_then(|leader| leader.mind.as_ref()).map(|_| self.incarnation)
    }

    pub fn owner(&self) -> Owner {
        Owner::Coordinator(self.incarnation)
    }
}

/// Startup and shutdown.
impl World {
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
        self.watch.see(&Fact::Recovered { durable: &durable });
        self.coordinator.process = Some(Leader { durable, next_worker: 1, ..Leader::default() });
        let now = self.clock();
        self.propose(Entry::LeaderStarted { now }, Then::Lead);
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
        let own = self.coordinator.owner();
        let open: Vec<u64> =
            self.network.connections.iter().filter(|(_, wire)| wire.coordinator == own).map(|(number, _)| *number).collect();
        open.into_iter().for_each(|connection| self.hang_up(connection, false, silent));
    }

    pub fn leader(&mut self) -> Option<&mut Leader> {
        self.coordinator.process.as_mut()
    }

    fn lead(&mut self) {
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let term = leader.durable.term;
        let options = Options {
            max_running_jobs: self.character.running_jobs,
            heartbeat_timeout: Millis(self.character.worker_timeout / MS),
            ..Options::default()
        };
        leader.mind = Some(Mind::new(Engine::new(options, term), self.mutation));
        note!(self, "coordinator {} leads in term {term}", self.coordinator.incarnation);
        self.watch.see(&Fact::Leads { term });
        // Requeue the unfinished jobs: the running ones first, then by submission time.
        let mut jobs: Vec<_> = leader.durable.jobs.iter().filter(|(_, record)| !record.has_ended()).collect();
        jobs.sort_by_key(|(_, record)| (!matches!(record.state, JobState::Running), record.submitted));
        let mut events = Vec::new();
        for (job, record) in jobs {
            let (namespace, priority, submitted) = (record.namespace.clone(), record.priority, record.submitted);
            events.push(Event::JobQueued { job: job.clone(), namespace, priority, deadline: record.deadline, submitted });
            if record.cancel_requested {
                events.push(Event::CancelRequested { job: job.clone() });
            }
        }
        events.into_iter().for_each(|event| self.tell_engine(event, None));
        let owner = self.coordinator.owner();
        self.agenda.push(self.now + TICK, owner, Happening::Tick);
    }

    pub fn tick(&mut self) {
        self.tell_engine(Event::Tick, None);
        let owner = self.coordinator.owner();
        self.agenda.push(self.now + TICK, owner, Happening::Tick);
    }
}

/// The replicated log.
impl World {
    pub fn propose(&mut self, entry: Entry, then: Then) {
        let early = self.mutation == Some(Mutation::AnswersBeforeSync);
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        if early && matches!(entry, Entry::JobSubmitted { .. } | Entry::JobEnded { .. }) {
            leader.proposed.push((entry.clone(), Then::Lead));
            self.write();
            return self.apply(entry, then);
        }
        leader.proposed.push((entry, then));
        self.write();
    }

    /// Starts writing the proposed entries, unless a batch is already being synced.
    fn write(&mut self) {
        let owner = self.coordinator.owner();
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        if !leader.syncing.is_empty() || leader.proposed.is_empty() {
            return;
        }
        leader.syncing = std::mem::take(&mut leader.proposed);
        let batch = leader.syncing.iter().map(|(entry, _)| entry.clone()).collect();
        match self.coordinator.disk.write(batch) {
            Some(delay) => self.agenda.push(self.now + delay, owner, Happening::Synced),
            None => {
                note!(self, "the log disk is full: the coordinator exits");
                self.kill_coordinator(false);
                let at = self.now + SECOND + self.chaos.below(SECOND);
                self.agenda.push(at, Owner::Nature, Happening::Mend(Mend::Coordinator));
            }
        }
    }

    pub fn synced(&mut self) {
        let early = self.mutation == Some(Mutation::AnswersBeforeSync);
        let incarnation = self.coordinator.incarnation;
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let batch = std::mem::take(&mut leader.syncing);
        let mut after = leader.durable.clone();
        for (entry, _) in &batch {
            after.apply(entry.clone());
        }
        self.coordinator.disk.synced(&after);
        for (entry, then) in batch {
            let applied = early && matches!(entry, Entry::JobSubmitted { .. } | Entry::JobEnded { .. });
            if !applied {
                self.apply(entry, then);
            }
            // A continuation may crash the process.
            if self.coordinator.process.is_none() || self.coordinator.incarnation != incarnation {
                return;
            }
        }
        self.write();
    }

    fn apply(&mut self, entry: Entry, then: Then) {
        let mutation = self.mutation;
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let reply = leader.durable.apply(mutate(mutation, entry.clone()));
        if mutation == Some(Mutation::KeepsItsTerm) && leader.durable.term.0 > 1 {
            leader.durable.term.0 = 1;
        }
        note!(self, "log: {} -> {}", lines::entry(&entry), lines::reply(&reply));
        self.watch.see(&Fact::Applied { entry: &entry, reply: &reply, durable: &leader.durable });
        self.go_on(then, Some(reply));
    }

    /// Runs a continuation. `reply` is the result of applying the log entry that it waited for, if any.
    pub fn go_on(&mut self, then: Then, reply: Option<LogReply>) {
        match then {
            Then::Lead => self.lead(),
            Then::SpecStored { client, number, ticket } => self.spec_stored(client, number, ticket),
            Then::Submitted { client, number, ticket } => self.submitted(client, number, ticket, reply),
            Then::Cancelled { client, number, job } => {
                self.tell_engine(Event::CancelRequested { job: job.clone() }, None);
                self.answer(client, number, Some(job), Answer::Done);
            }
            Then::StartDriver { job } => self.start_driver(job),
            Then::StopDriver { job, outcome } => self.stop_driver(job, outcome),
            Then::Driver { job, life } => self.driver_goes_on(&job, life, reply),
            Then::StateStored { stage, life, step, state } => self.state_stored(stage, life, step, state),
            Then::Saved { stage, life } => self.saved(&stage, life, reply),
            Then::ResultStored { job, outcome } => self.log_end(job, outcome),
            Then::Ended { job, outcome } => self.ended(job, outcome, reply),
        }
    }

    /// Runs a continuation after the delay of an object store operation.
    pub fn after_store(&mut self, then: Then) {
        let at = self.now + self.store.delay();
        self.agenda.push(at, self.coordinator.owner(), Happening::Done(then));
    }
}

/// The gRPC services.
impl World {
    pub fn coordinator_hears(&mut self, connection: u64, frame: Up) {
        let Some(wire) = self.network.connections.get(&connection) else { return };
        let machine = wire.machine;
        match (wire.id, frame) {
            (None, Up::Hello { threads }) => self.joined(connection, machine, threads),
            (Some(worker), Up::Heartbeat) => self.tell_engine(Event::Heartbeat { worker }, None),
            (Some(worker), Up::Leaving) => self.tell_engine(Event::DrainRequested { worker }, None),
            (Some(worker), Up::Prepared { stage, token }) => {
                self.tell_engine(Event::Prepared { worker, stage, token }, None);
            }
            (Some(worker), Up::Failed { stage, token, shard, message }) => {
                self.tell_engine(Event::ShardFailed { worker, stage, token, shard, retry: true, own: false, message }, None);
            }
            (Some(worker), Up::Returned { stage, token, shards }) => {
                self.tell_engine(Event::ShardsReturned { worker, stage, token, ranges: shards }, None);
            }
            (id, frame) => self.violated("protocol", format!("worker {id:?} sent the unexpected frame {frame:?}")),
        }
    }

    fn joined(&mut self, connection: u64, machine: usize, threads: u32) {
        let Some(leader) = self.coordinator.process.as_mut() else { return };
        let worker = WorkerId(leader.next_worker);
        leader.next_worker += 1;
        leader.sessions.insert(worker, connection);
        if let Some(wire) = self.network.connections.get_mut(&connection) {
            wire.id = Some(worker);
        }
        note!(self, "machine {machine} joins as worker {worker}");
        self.send_down(connection, super::network::Down::Welcome { worker });
        self.tell_engine(Event::WorkerJoined { worker, threads }, None);
    }

    pub fn stream_broke(&mut self, connection: u64) {
        let id = self.network.connections.get(&connection).and_then(|wire| wire.id);
        self.hang_up(connection, false, false);
        let (Some(worker), Some(leader)) = (id, self.coordinator.process.as_mut()) else { return };
        leader.sessions.remove(&worker);
        self.tell_engine(Event::WorkerLost { worker, reason: "its control stream broke".to_owned() }, None);
    }

    pub fn called(&mut self, call: Call) {
        if self.coordinator.serving().is_none() {
            return;
        }
        match call.ask.clone() {
            Ask::Document { work } => self.send_reply(&call, Reply::Document(work)),
            Ask::Message { stage, step } => {
                let entry = self.leader().and_then(|leader| leader.stages.get(&stage));
                let message = entry.filter(|entry| entry.step == step).map(|entry| entry.message.clone());
                self.send_reply(&call, Reply::Message(message));
            }
            Ask::Push(blocks) => {
                self.blocks(blocks);
                self.send_reply(&call, Reply::Pushed);
            }
        }
    }

    pub fn requested(&mut self, client: usize, number: u64, request: Request) {
        if self.coordinator.serving().is_none() {
            return;
        }
        match request {
            Request::Submit(ticket) => {
                let ticket = Ticket { accepted: self.clock(), ..ticket };
                self.after_store(Then::SpecStored { client, number, ticket });
            }
            Request::Show(job) => {
                let Some(leader) = self.leader() else { return };
                let state = leader.durable.jobs.get(&job).map(|record| record.state.clone());
                leader.watchers.insert((job.clone(), client));
                self.answer(client, number, Some(job), state.map_or(Answer::NotFound, Answer::State));
            }
            Request::Cancel(job) => {
                let now = self.clock();
                let Some(record) = self.leader().and_then(|leader| leader.durable.jobs.get(&job)) else {
                    return self.answer(client, number, Some(job), Answer::NotFound);
                };
                if record.has_ended() {
                    return self.answer(client, number, Some(job), Answer::Done);
                }
                self.propose(Entry::CancelRequested { job: job.clone(), now }, Then::Cancelled { client, number, job });
            }
        }
    }

    fn spec_stored(&mut self, client: usize, number: u64, ticket: Ticket) {
        let job = JobId(format!("J{:04}", self.next_job));
        self.next_job += 1;
        let (accepted, key) = (ticket.accepted, ticket.key.clone());
        self.watch.book.ordered(&job, ticket.spec.clone());
        let entry = Entry::JobSubmitted {
            job,
            key,
            spec: format!("client {client}"),
            priority: ticket.priority,
            namespace: ticket.namespace.clone(),
            deadline: ticket.deadline_ms.map(|span| accepted.plus(Millis(span))),
            now: accepted,
        };
        self.propose(entry, Then::Submitted { client, number, ticket });
    }

    fn submitted(&mut self, client: usize, number: u64, ticket: Ticket, reply: Option<LogReply>) {
        let Some(LogReply::Submitted { job, fresh }) = reply else {
            return self.violated("protocol", format!("unexpected reply to a submission: {reply:?}"));
        };
        if fresh {
            let deadline = ticket.deadline_ms.map(|span| ticket.accepted.plus(Millis(span)));
            let (namespace, priority, submitted) = (ticket.namespace, ticket.priority, ticket.accepted);
            self.tell_engine(Event::JobQueued { job: job.clone(), namespace, priority, deadline, submitted }, None);
        }
        self.answer(client, number, Some(job), Answer::Accepted);
    }

    pub fn answer(&mut self, client: usize, number: u64, job: Option<JobId>, answer: Answer) {
        if let (Some(job), Answer::State(state)) = (&job, &answer) {
            self.watch.see(&Fact::Told { job, state });
        }
        let at = self.now + self.network.delay();
        self.agenda.push(at, Owner::Nature, Happening::Answer { client, number, job, answer });
    }
}

fn mutate(mutation: Option<Mutation>, entry: Entry) -> Entry {
    match (mutation, entry) {
        (Some(Mutation::IgnoresKeys), Entry::JobSubmitted { job, key: _, spec, priority, namespace, deadline, now }) => {
            Entry::JobSubmitted { job, key: None, spec, priority, namespace, deadline, now }
        }
        (_, entry) => entry,
    }
}
