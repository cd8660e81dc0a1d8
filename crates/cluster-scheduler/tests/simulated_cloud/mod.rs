//! Simulated cloud for the autoscaler: machines that boot, stale listings, failing calls, and a log that outlives leaders.
//!
//! Every tick asserts that the maximum holds, that each machine has a live record, that no worker that has work is
//! terminated without a drain, and that no leader repeats a termination before its answer.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster_scheduler::autoscale::{
    AutoscaleCommand, AutoscalePolicy, AutoscalerStateMachine, LaunchOutcome, LaunchRecord, LaunchRevision, LaunchState,
    ObservedWorker, WorkerSize, WorkloadDemand,
};
use sheaf_cluster_scheduler::{Millis, WorkerId};

pub const TICK_SECONDS: u64 = 5;
pub const SIZE: WorkerSize = WorkerSize { threads: 8, memory_bytes: 22 << 30 };
pub const POLICY: AutoscalePolicy = AutoscalePolicy {
    min: 0,
    max: 20,
    idle: Millis(300_000),
    boot_time: Millis(60_000),
    join_timeout: Millis(600_000),
    max_listing_delay: Millis(300_000),
    size: None,
};

/// The age from which listings show a machine.
const LISTING_DELAY: Millis = Millis(20_000);

/// The number of termination calls that run at once. The others are queued.
const TERMINATION_SLOTS: usize = 8;

/// The way in which the cloud removes machines.
#[derive(Clone, Copy, PartialEq)]
pub enum DeletionMode {
    /// A machine vanishes with its worker, or with the call.
    Immediate,
    /// A machine stays until a call of this length has ended.
    Blocking(Millis),
    /// A machine stays for this time after the call.
    Asynchronous(Millis),
}

/// The SplitMix64 generator.
pub struct SeededRandom(pub u64);

impl SeededRandom {
    pub fn uniform(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) as f64 / u64::MAX as f64
    }

    pub fn chance(&mut self, probability: f64) -> bool {
        self.uniform() < probability
    }

    pub fn log_uniform(&mut self, low: f64, high: f64) -> f64 {
        low * (high / low).powf(self.uniform())
    }
}

/// The probability of each fault.
#[derive(Default)]
pub struct CloudFaults {
    pub throttling: f64,
    pub lost_reply: f64,
    /// Of a machine that is listed, and boots, only just within the longest delay.
    pub late_machine: f64,
    pub no_capacity: f64,
    pub broken_machine: f64,
    /// The time from joining after which every worker dies.
    pub worker_lifetime: Option<Millis>,
    /// At each point before and after writing the log, and between two commands.
    pub leader_crash: f64,
}

pub struct SimulatedMachine {
    /// The start of its boot, before which the provider cannot find it.
    created: Millis,
    is_broken: bool,
    /// The end of its asynchronous deletion.
    deleted: Option<Millis>,
    pub worker: ObservedWorker,
}

pub struct SimulatedCloud {
    pub now: Millis,
    pub faults: CloudFaults,
    pub random: SeededRandom,
    pub machines: BTreeMap<String, SimulatedMachine>,
    pub log: BTreeMap<String, LaunchRecord>,
    pub leader: AutoscalerStateMachine,
    pub launch_calls: u64,
    pub termination_calls: u64,
    pub deletion: DeletionMode,
    /// The revision that the next leader gets: a letter for the compatibility, and a digit for the other settings.
    pub revision: &'static str,
    /// The launches that leaders have reported as failed.
    pub failures: Vec<String>,
    policy: AutoscalePolicy,
    term: u64,
    /// The commands that take effect in the next tick, each with the term that gets the answer.
    in_flight: Vec<(u64, AutoscaleCommand)>,
    /// The unanswered terminations in order, each with its term and the time for which it has run.
    terminations: Vec<(u64, String, Millis)>,
}

fn split_revision(revision: &str) -> LaunchRevision {
    LaunchRevision { compatibility: revision[..1].to_owned(), settings: revision[1..].to_owned() }
}

impl SimulatedCloud {
    pub fn new(policy: AutoscalePolicy, seed: u64) -> Self {
        Self {
            now: Millis(0),
            faults: CloudFaults::default(),
            random: SeededRandom(seed),
            machines: BTreeMap::new(),
            log: BTreeMap::new(),
            leader: AutoscalerStateMachine::new(policy, split_revision("a1"), "t0", BTreeMap::new(), Millis(0)),
            launch_calls: 0,
            termination_calls: 0,
            deletion: DeletionMode::Immediate,
            revision: "a1",
            failures: Vec::new(),
            policy,
            term: 0,
            in_flight: Vec::new(),
            terminations: Vec::new(),
        }
    }

    pub fn workers(&self) -> Vec<ObservedWorker> {
        let has_booted =
            |machine: &&SimulatedMachine| !machine.is_broken && self.now.since(machine.created) >= self.policy.boot_time;
        let is_connected = |machine: &&SimulatedMachine| {
            let id = &machine.worker.name;
            let is_refused = !self.leader.is_compatible(id) && self.deletion != DeletionMode::Immediate;
            !machine.worker.is_draining && machine.deleted.is_none() && !is_refused
        };
        self.machines.values().filter(has_booted).filter(is_connected).map(|machine| machine.worker.clone()).collect()
    }

    pub fn fail_over(&mut self) {
        self.term += 1;
        let revision = split_revision(self.revision);
        self.leader = AutoscalerStateMachine::new(self.policy, revision, &format!("t{}", self.term), self.log.clone(), self.now);
    }

    pub fn run(&mut self, seconds: u64, workloads: &[WorkloadDemand]) {
        for _ in 0..seconds / TICK_SECONDS {
            self.now = self.now.plus(Millis(TICK_SECONDS * 1_000));
            // A drained worker exits, which may power its machine off.
            self.machines.retain(|_, machine| !machine.worker.is_draining || self.deletion != DeletionMode::Immediate);
            self.advance_terminations();
            if let Some(lifetime) = self.faults.worker_lifetime {
                self.machines.retain(|_, machine| self.now.since(machine.created) < self.policy.boot_time.plus(lifetime));
            }
            for (term, command) in std::mem::take(&mut self.in_flight) {
                self.execute(command, term == self.term);
            }
            assert!(self.machines.len() <= self.policy.max, "{} machines at {}", self.machines.len(), self.now);
            for id in self.machines.keys() {
                assert!(self.log.get(id).is_none_or(|record| record.state != LaunchState::Ended), "{id} has leaked");
            }
            self.decide(workloads);
        }
    }

    fn decide(&mut self, workloads: &[WorkloadDemand]) {
        let workers = self.workers();
        let decision = self.leader.decide(&workers, workloads, self.now);
        if self.random.chance(self.faults.leader_crash) {
            return self.fail_over();
        }
        self.failures.extend(decision.failures);
        for (id, record) in decision.changes {
            match record {
                Some(record) => self.log.insert(id, record),
                None => self.log.remove(&id),
            };
        }
        for command in decision.commands {
            if self.random.chance(self.faults.leader_crash) {
                return self.fail_over();
            }
            if let AutoscaleCommand::Terminate(id) = &command {
                let is_connected = workers.iter().any(|worker| worker.name == *id);
                assert!(!is_connected || self.log[id].joined.is_none(), "{id} is terminated without a drain");
                assert!(!self.terminations.iter().any(|call| call.0 == self.term && call.1 == *id), "{id} is terminated twice");
                self.termination_calls += 1;
                self.terminations.push((self.term, id.clone(), Millis(0)));
            } else {
                self.in_flight.push((self.term, command));
            }
        }
    }

    fn advance_terminations(&mut self) {
        let (slots, call_time, deletion_time) = match self.deletion {
            DeletionMode::Immediate => (usize::MAX, Millis(0), Millis(0)),
            DeletionMode::Blocking(time) => (TERMINATION_SLOTS, time, Millis(0)),
            DeletionMode::Asynchronous(time) => (TERMINATION_SLOTS, Millis(0), time),
        };
        for (position, (term, id, elapsed)) in std::mem::take(&mut self.terminations).into_iter().enumerate() {
            let elapsed = elapsed.plus(Millis(if position < slots { TICK_SECONDS * 1_000 } else { 0 }));
            if position >= slots || elapsed < call_time {
                self.terminations.push((term, id, elapsed));
                continue;
            }
            let is_accepted = !self.random.chance(self.faults.throttling);
            if let Some(machine) = self.machines.get_mut(&id).filter(|machine| is_accepted && machine.created <= self.now) {
                machine.deleted.get_or_insert(self.now.plus(deletion_time));
            }
            if term == self.term {
                self.leader.record_termination(&id, is_accepted, self.now);
            }
        }
        self.machines.retain(|_, machine| machine.deleted.is_none_or(|time| self.now < time));
    }

    fn execute(&mut self, command: AutoscaleCommand, is_awaited: bool) {
        let is_throttled = self.random.chance(self.faults.throttling);
        match command {
            AutoscaleCommand::Launch(id) => {
                let outcome = self.launch(&id, is_throttled);
                if is_awaited {
                    self.leader.record_launch(&id, outcome, self.now);
                }
            }
            AutoscaleCommand::Drain(worker) if is_awaited => {
                self.machines.values_mut().for_each(|machine| machine.worker.is_draining |= machine.worker.id == worker);
            }
            AutoscaleCommand::List if is_awaited => {
                let visible = self.machines.iter().filter(|(_, machine)| self.now.since(machine.created) >= LISTING_DELAY);
                let ids: BTreeSet<String> = visible.map(|(id, _)| id.clone()).collect();
                self.leader.record_listing(if is_throttled { Err("throttled".to_owned()) } else { Ok(ids) }, self.now);
            }
            AutoscaleCommand::Diagnose(id) if is_awaited && !is_throttled => {
                // As with a pod, the termination deletes the status and the log.
                let (status, log) = match self.machines.get(&id) {
                    Some(machine) if machine.is_broken => ("bad image".to_owned(), self.now.0.to_string()),
                    Some(_) => (String::new(), "booting".to_owned()),
                    None => (String::new(), String::new()),
                };
                self.leader.record_diagnosis(&id, status, log, self.now);
            }
            _ => {}
        }
    }

    fn launch(&mut self, id: &str, is_throttled: bool) -> LaunchOutcome {
        assert!(self.log.contains_key(id) && !self.machines.contains_key(id), "{id} is not logged, or is launched twice");
        self.launch_calls += 1;
        if is_throttled {
            return LaunchOutcome::Unknown("throttled".to_owned());
        }
        if self.random.chance(self.faults.no_capacity) {
            return LaunchOutcome::Refused("no capacity".to_owned());
        }
        let worker = ObservedWorker {
            id: WorkerId(self.launch_calls),
            name: id.to_owned(),
            size: SIZE,
            cache_bytes: 0,
            is_busy: false,
            is_pinned: false,
            is_draining: false,
        };
        let is_broken = self.random.chance(self.faults.broken_machine);
        let created = self.now.plus(Millis(if self.random.chance(self.faults.late_machine) { 270_000 } else { 0 }));
        self.machines.insert(id.to_owned(), SimulatedMachine { created, is_broken, deleted: None, worker });
        match self.random.chance(self.faults.lost_reply) {
            true => LaunchOutcome::Unknown("timed out".to_owned()),
            false => LaunchOutcome::Created { machine: id.to_owned(), price_per_hour: None },
        }
    }
}
