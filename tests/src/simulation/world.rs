//! The complete state of a simulation, and its main loop.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use sheaf_cluster_scheduler::{JobId, SchedulerEvent, WorkerId};

use super::client_state::SimClient;
use super::coordinator_state::{CoordinatorMachine, LatestElection};
use super::coverage::FailoverSituation;
use super::event_queue::{ClientAction, EventOwner, SimEvent, SimEventQueue};
use super::invariants::{InvariantChecker, InvariantViolation, SimObservation};
use super::mutation::SimMutation;
use super::network_state::SimNetwork;
use super::problem::BlockPayload;
use super::profile::RunProfile;
use super::report::{SimulationCounts, SimulationFailure, SimulationResult, SimulationSummary};
use super::rng::SeededRng;
use super::store::SimObjectStore;
use super::time::SECOND;
use super::trace::SimTrace;
use super::worker_state::WorkerMachine;

/// The time after the chaos period within which every job must end, in microseconds.
pub(super) const RECOVERY_TIME_LIMIT: u64 = 180 * SECOND;

/// All machines, clients and pending events of one run.
pub(super) struct SimWorld {
    pub now: u64,
    pub queue: SimEventQueue,
    pub trace: SimTrace,
    pub fault_rng: SeededRng,
    pub profile: RunProfile,
    pub network: SimNetwork,
    pub store: SimObjectStore,
    pub coordinators: Vec<CoordinatorMachine>,
    /// The acting coordinator: the one that handles the current event, or that a fault is being injected into.
    pub node: usize,
    pub latest_election: LatestElection,
    /// The number of log entries that at least one coordinator has applied.
    pub committed_entries: usize,
    pub machines: Vec<WorkerMachine>,
    pub clients: Vec<SimClient>,
    pub checker: InvariantChecker,
    pub counts: SimulationCounts,
    pub mutation: Option<SimMutation>,
    pub chaos_ended: bool,
    pub next_job: u64,
    /// The events that are queued for the scheduler. The first one is being processed.
    pub inbox: VecDeque<(SchedulerEvent, Option<(WorkerId, BlockPayload)>)>,
    /// The time at which the drivers will have received all messages sent so far.
    pub drivers_busy_until: u64,
}

/// Runs the simulation for one seed. If `trace` is set, every line of the trace is printed.
pub fn run_seed(seed: u64, mutation: Option<SimMutation>, trace: bool) -> SimulationResult {
    let mut world = SimWorld::new(seed, mutation, trace);
    let result = catch_unwind(AssertUnwindSafe(|| world.run_to_completion()));
    if let Err(panic) = result {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        world.report_violation("no panics", text.unwrap_or_else(|| "a panic without a message".to_owned()));
    }
    world.into_result(seed)
}

/// Runs `runs` consecutive seeds, starting at `first`, on a pool of threads.
pub fn run_seeds(first: u64, runs: u64, threads: usize, mutation: Option<SimMutation>) -> SimulationSummary {
    let next = AtomicU64::new(first);
    let summary = Mutex::new(SimulationSummary::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + runs {
                return;
            }
            let result = run_seed(seed, mutation, false);
            summary.lock().unwrap_or_else(std::sync::PoisonError::into_inner).add(result);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(work);
        }
    });
    summary.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl SimWorld {
    fn new(seed: u64, mutation: Option<SimMutation>, print: bool) -> Self {
        let mut rng = SeededRng::new(seed, "character");
        let profile = RunProfile::random(&mut rng);
        let network = SimNetwork::new(
            SeededRng::new(seed, "network"),
            profile.delay,
            profile.slow_messages_per_mille,
            profile.duplicate_calls_per_mille,
        );
        let mut client_rng = SeededRng::new(seed, "clients");
        let clients = (0..profile.clients).map(|n| SimClient::new(n, &mut client_rng, profile.poison, profile.deadlines));
        let mut world = Self {
            now: 0,
            queue: SimEventQueue::default(),
            trace: SimTrace::new(print),
            fault_rng: SeededRng::new(seed, "chaos"),
            network,
            store: SimObjectStore::new(SeededRng::new(seed, "store")),
            coordinators: (0..profile.coordinators)
                .map(|node| CoordinatorMachine::new(seed, node, profile.coordinators, mutation))
                .collect(),
            node: 0,
            latest_election: LatestElection::default(),
            committed_entries: 0,
            machines: (0..profile.workers)
                .map(|_| WorkerMachine::new(rng.between(1, 4) as u32, rng.between(700, 1300)))
                .collect(),
            clients: clients.collect(),
            checker: InvariantChecker::new(profile.coordinators),
            counts: SimulationCounts::default(),
            mutation,
            chaos_ended: false,
            next_job: 0,
            inbox: VecDeque::new(),
            drivers_busy_until: 0,
            profile,
        };
        note!(world, "seed {seed}: {:?}", world.profile);
        world.schedule_initial_events(&mut client_rng);
        world
    }

    fn schedule_initial_events(&mut self, client_rng: &mut SeededRng) {
        self.counts.record_situation(match self.coordinators.len() {
            1 => FailoverSituation::GroupOfOne,
            3 => FailoverSituation::GroupOfThree,
            _ => FailoverSituation::GroupOfFive,
        });
        for node in 0..self.coordinators.len() {
            self.node = node;
            self.boot_coordinator();
        }
        for machine in 0..self.machines.len() {
            self.boot_worker(machine);
        }
        for client in 0..self.clients.len() {
            let at = client_rng.below(self.profile.chaos_duration * 2 / 3);
            self.queue.push(at, EventOwner::Environment, SimEvent::Client(client, ClientAction::Submit));
        }
        if !self.profile.faults.is_empty() {
            self.queue.push(
                self.fault_rng.below(2 * self.profile.fault_interval),
                EventOwner::Environment,
                SimEvent::InjectFault,
            );
        }
        self.queue.push(self.profile.chaos_duration, EventOwner::Environment, SimEvent::EndChaos);
    }

    /// Delivers events until an invariant is violated, the time limit is reached, or all clients are done after the
    /// chaos period.
    fn run_to_completion(&mut self) {
        let end = self.profile.chaos_duration + RECOVERY_TIME_LIMIT;
        while self.checker.violation.is_none() && !(self.chaos_ended && self.clients.iter().all(SimClient::is_done)) {
            let Some((at, owner, event)) = self.queue.pop() else { break };
            if at > end {
                break;
            }
            self.now = at;
            self.counts.events += 1;
            if let Some((owner, event)) = self.hold_if_partitioned(owner, event) {
                self.deliver(owner, event);
            }
        }
        let unfinished = self.describe_unfinished();
        self.checker.observe(self.node, &SimObservation::RunEnded { unfinished: &unfinished });
    }

    fn describe_unfinished(&self) -> Vec<String> {
        let waiting_reason = |job: &JobId| {
            let scheduler = self.coordinators[self.latest_election.node].leader.as_ref()?.scheduler.as_ref()?;
            scheduler.engine.wait_reason(job).map(|waiting| waiting.to_string())
        };
        let remaining = self.clients.iter().enumerate().filter(|(_, client)| !client.is_done());
        let describe = |(number, client): (usize, &SimClient)| match &client.job {
            Some(job) => format!(
                "{job} of client {number}, which {}",
                waiting_reason(job).unwrap_or_else(|| "is still running".to_owned())
            ),
            None => format!("the submission of client {number}"),
        };
        remaining.map(describe).collect()
    }

    /// Delivers an event to its owner. The event is dropped if the owner is dead, and deferred if it is suspended.
    pub fn deliver(&mut self, owner: EventOwner, event: SimEvent) {
        let (alive, backlog) = match owner {
            EventOwner::Environment => (true, None),
            EventOwner::Coordinator(node, incarnation) => {
                self.node = node;
                let host = &mut self.coordinators[node];
                (host.is_up && host.incarnation == incarnation, host.backlog.as_mut())
            }
            EventOwner::Leader(node, raft_term) => {
                self.node = node;
                let host = &mut self.coordinators[node];
                (host.serving_term() == Some(raft_term), host.backlog.as_mut())
            }
            EventOwner::Worker(machine, incarnation) => {
                let host = &mut self.machines[machine];
                (host.is_up() && host.incarnation == incarnation, host.backlog.as_mut())
            }
        };
        match (alive, backlog) {
            (false, _) => {}
            (true, Some(backlog)) => backlog.push((owner, event)),
            (true, None) => self.dispatch(owner, event),
        }
    }

    fn dispatch(&mut self, owner: EventOwner, event: SimEvent) {
        match (owner, event) {
            (_, SimEvent::Frame { connection, up: true }) => {
                let link = self.network.connections.get_mut(&connection);
                if let Some(frame) = link.filter(|link| link.coordinator_side).and_then(|link| link.up.pop_front()) {
                    self.handle_worker_frame(connection, frame);
                }
            }
            (EventOwner::Worker(machine, _), SimEvent::Frame { connection, up: false }) => {
                let link = self.network.connections.get_mut(&connection);
                if let Some(frame) = link.filter(|link| link.worker_side).and_then(|link| link.down.pop_front()) {
                    self.handle_coordinator_frame(machine, connection, frame);
                }
            }
            (EventOwner::Worker(machine, _), event) => self.dispatch_to_worker(machine, event),
            (_, event) => self.dispatch_other(owner, event),
        }
    }

    fn dispatch_to_worker(&mut self, machine: usize, event: SimEvent) {
        match event {
            SimEvent::Reply { connection, call, reply } => self.handle_call_response(machine, connection, call, reply),
            SimEvent::ConnectionClosed { connection } => self.drop_session(machine, connection),
            SimEvent::Connect => self.connect_worker(machine),
            SimEvent::HeartbeatDue { connection } => self.send_heartbeat(machine, connection),
            SimEvent::StageOpened { connection, stage, token } => self.confirm_stage_opened(machine, connection, stage, token),
            SimEvent::Computed { connection, task } => self.finish_task(machine, connection, task),
            SimEvent::LoopReportDue { connection, stage, token } => self.advance_member_loop(machine, connection, stage, token),
            SimEvent::DrainTimeout => self.kill_worker(machine, false),
            other => self.report_violation("protocol", format!("unexpected event for a worker: {other:?}")),
        }
    }

    fn dispatch_other(&mut self, owner: EventOwner, event: SimEvent) {
        match event {
            SimEvent::Call(call) if owner == EventOwner::Environment => {
                let LatestElection { node, raft_term } = self.latest_election;
                self.deliver(EventOwner::Leader(node, raft_term), SimEvent::Call(call));
            }
            SimEvent::Call(call) => self.handle_worker_call(call),
            SimEvent::ConnectionClosed { connection } => self.handle_stream_closed(connection),
            SimEvent::KeepaliveTimeout { machine, partition: cut } => self.handle_keepalive_timeout(machine, cut),
            SimEvent::Tick => self.tick(),
            SimEvent::RaftTick => self.tick_raft(),
            SimEvent::Raft(message) if owner == EventOwner::Environment => self.route_raft_message(message),
            SimEvent::Raft(message) => self.handle_raft_message(message),
            SimEvent::StoreWrite(pending) => self.complete_write(*pending),
            SimEvent::LogSynced => {
                if !self.maybe_crash_coordinator() {
                    self.handle_log_synced();
                }
            }
            SimEvent::AggregatorTurn { stage, driver_id: life } => self.run_aggregator(&stage, life),
            SimEvent::Continue(continuation) => {
                if !self.maybe_crash_coordinator() {
                    self.run_continuation(continuation, None);
                }
            }
            SimEvent::InjectFault => self.inject_random_fault(),
            SimEvent::EndChaos => self.end_chaos(),
            SimEvent::Repair(repair) => self.repair(repair),
            SimEvent::Client(client, action) => self.run_client_action(client, action),
            SimEvent::Request { client, number, request } => self.handle_client_request(client, number, request),
            SimEvent::Response { client, number, job, response } => self.handle_client_response(client, number, job, response),
            other => self.report_violation("protocol", format!("unexpected event: {other:?}")),
        }
    }

    /// Records a violation that the simulation itself detected, unless there is an earlier one.
    pub fn report_violation(&mut self, invariant: &'static str, description: String) {
        if self.checker.violation.is_none() {
            self.checker.violation = Some(InvariantViolation { invariant, description });
        }
    }

    fn into_result(mut self, seed: u64) -> SimulationResult {
        self.counts.simulated = self.now;
        let failure = self.checker.violation.take().map(|violation| SimulationFailure {
            seed,
            profile: self.profile.name,
            invariant: violation.invariant,
            description: violation.description,
            at: self.now,
            mutation: self.mutation,
            trace_tail: self.trace.tail(),
        });
        SimulationResult {
            seed,
            profile: self.profile.name,
            hash: self.trace.hash(),
            lines: self.trace.lines(),
            counts: self.counts,
            failure,
        }
    }
}
