//! Autoscaler: a state machine that turns demand, workers and time into launches, drains and terminations.
//!
//! The leader calls [`AutoscalerStateMachine::decide`] periodically, writes the changed launch records to the Raft log,
//! and only then executes the commands. Every machine therefore has a record before it exists. A record ends only when
//! the provider no longer lists its machine, so neither a failover nor a lost reply leaks one or exceeds the maximum.
//!
//! A launch ID begins with the *revision* of the worker's settings and version. Machines of other revisions are replaced.

mod backoff;
mod demand;
mod diagnosis;
mod launch;
mod reconcile;
mod replacement;

use std::collections::{BTreeMap, VecDeque};

use self::backoff::LaunchBackoff;
pub use self::demand::{CPU_SECONDS_PER_ROW, PYTHON_CPU_SECONDS_PER_ROW, ParallelismLimit, WorkerSize, WorkloadDemand};
pub use self::launch::{LaunchOutcome, LaunchRecord, LaunchState};
use self::reconcile::TrackedLaunch;
use crate::id::{Millis, WorkerId};

/// The time without a leader after which a launched worker exits.
pub const ORPHAN_TIMEOUT: Millis = Millis(15 * 60_000);

/// The maximum number of launches that the provider has not answered yet.
const MAX_CONCURRENT_LAUNCHES: usize = 8;

/// The share of its workers with which a job begins, like Spark's `spark.scheduler.minRegisteredResourcesRatio`.
const BEGIN_PERCENT: usize = 80;

/// The least time for which a job waits for them.
const MIN_BEGIN_TIMEOUT: Millis = Millis(10_000);

/// The number of ended launches that are retained.
const MAX_ENDED_LAUNCHES: usize = 200;

/// The time between two listings while there are no machines.
const IDLE_LIST_INTERVAL: Millis = Millis(60_000);

/// The time that workers get to drain when the autoscaler is suspended.
const SUSPENSION_GRACE: Millis = Millis(15_000);

/// The settings of the autoscaler.
#[derive(Debug, Clone, Copy)]
pub struct AutoscalePolicy {
    /// The minimum number of launched workers.
    pub min: usize,
    /// The maximum number of machines.
    pub max: usize,
    /// The time for which a worker is kept after it was last needed.
    pub idle: Millis,
    /// The expected time from a launch until its worker joins.
    pub boot_time: Millis,
    /// The time after which a machine whose worker has not joined is terminated.
    pub join_timeout: Millis,
    /// The longest time from the end of a launch call, or from the loss of its leader, until its machine is listed.
    pub max_listing_delay: Millis,
    /// The size of a worker, if it is configured. Otherwise it is that of the last one that joined.
    pub size: Option<WorkerSize>,
}

/// The beginning of the launch IDs of one revision.
#[derive(Debug, Clone)]
pub struct LaunchRevision {
    /// The first part, which is the same for all workers that can share a job.
    pub compatibility: String,
    /// The second part, which stands for all settings.
    pub settings: String,
}

/// A connected worker.
#[derive(Debug, Clone)]
pub struct ObservedWorker {
    /// Its ID.
    pub id: WorkerId,
    /// Its name, which is the launch ID if it was launched.
    pub name: String,
    /// Its resources.
    pub size: WorkerSize,
    /// The size of its cached rows.
    pub cache_bytes: u64,
    /// Whether it has work.
    pub is_busy: bool,
    /// Whether it has work or data that a drain could lose.
    pub is_pinned: bool,
    /// Whether it is draining.
    pub is_draining: bool,
}

/// An action for the leader to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AutoscaleCommand {
    /// Starts a machine with this launch ID, and reports to [`AutoscalerStateMachine::record_launch`].
    Launch(String),
    /// Drains a worker.
    Drain(WorkerId),
    /// Removes the machine of a launch, and reports to [`AutoscalerStateMachine::record_termination`]. If the machine
    /// stays listed, it is repeated some time after that answer.
    Terminate(String),
    /// Lists the machines, and reports to [`AutoscalerStateMachine::record_listing`].
    List,
    /// Fetches the status and the log of a machine, and reports to [`AutoscalerStateMachine::record_diagnosis`].
    Diagnose(String),
}

/// The result of one decision.
#[derive(Debug, Default)]
pub struct AutoscaleDecision {
    /// The records to write, or to delete for `None`, before any command is executed.
    pub changes: Vec<(String, Option<LaunchRecord>)>,
    /// The commands.
    pub commands: Vec<AutoscaleCommand>,
    /// The number of launched workers that the current work needs.
    pub desired: usize,
    /// The launches that have newly failed.
    pub failures: Vec<String>,
}

/// The autoscaler of one leader.
#[derive(Debug)]
pub struct AutoscalerStateMachine {
    policy: AutoscalePolicy,
    revision: LaunchRevision,
    /// The number of workers before the replacement of the outdated ones began.
    size_before_replacement: usize,
    id_prefix: String,
    last_number: u64,
    launches: BTreeMap<String, TrackedLaunch>,
    /// The sliding maximum of the desired size over the idle time: decreasing sizes, each with its latest time.
    recent_sizes: VecDeque<(Millis, usize)>,
    backoff: LaunchBackoff,
    list_requested: Option<Millis>,
    is_listing: bool,
    /// The outcome of the last listing. Nothing is launched unless it succeeded.
    last_listing: Option<Result<(), String>>,
    /// The time from which no machine may run, and the reason.
    suspension: Option<(Millis, String)>,
}

impl AutoscalerStateMachine {
    /// Takes over the launches of earlier leaders. No other leader may use the same `leader_id`.
    pub fn new(
        policy: AutoscalePolicy,
        revision: LaunchRevision,
        leader_id: &str,
        records: BTreeMap<String, LaunchRecord>,
        now: Millis,
    ) -> Self {
        // Resumed jobs need a moment to show their demand, so the inherited workers count as needed now.
        let inherited = records.values().filter(|record| record.state <= LaunchState::Running).count();
        let joined = records.values().filter(|record| record.state != LaunchState::Ended && record.joined.is_some()).count();
        Self {
            policy,
            id_prefix: format!("{}{}{leader_id}", revision.compatibility, revision.settings),
            revision,
            size_before_replacement: joined,
            last_number: 0,
            launches: records.into_iter().map(|(id, record)| (id, TrackedLaunch::inherit(record, &policy, now))).collect(),
            recent_sizes: VecDeque::from([(now, inherited.min(policy.max))]),
            backoff: LaunchBackoff::default(),
            list_requested: None,
            is_listing: false,
            last_listing: None,
            suspension: None,
        }
    }

    /// Returns the live and the recently ended launches.
    pub fn launches(&self) -> impl Iterator<Item = (&String, &LaunchRecord)> {
        self.launches.iter().map(|(id, launch)| (id, &launch.record))
    }

    /// Returns the launches whose machines may be running, and so cost money.
    pub fn billable_launches(&self) -> impl Iterator<Item = (&String, &LaunchRecord)> {
        self.launches.iter().filter(|(_, launch)| !launch.has_stopped()).map(|(id, launch)| (id, &launch.record))
    }

    /// Returns the number of launches that have not gone beyond `state`.
    pub fn count_up_to(&self, state: LaunchState) -> usize {
        self.launches().filter(|(_, record)| record.state <= state).count()
    }

    /// Returns whether the last machine has failed before its worker joined.
    pub fn are_machines_failing(&self) -> bool {
        self.backoff.is_probing
    }

    /// Stops all machines and launches none, for the given reason, or ends that for `None`.
    pub fn suspend(&mut self, reason: Option<String>, now: Millis) {
        let since = self.suspension.as_ref().map_or(now, |(since, _)| *since);
        self.suspension = reason.map(|reason| (since, reason));
    }

    /// Returns the reason why launches are failing or suspended.
    pub fn problem(&self) -> Option<&str> {
        self.find_problem().map(|(problem, _)| problem)
    }

    /// Returns that reason, with the ID of the failed or stuck launch that it is about.
    pub fn find_problem(&self) -> Option<(&str, Option<&String>)> {
        if let Some((_, reason)) = &self.suspension {
            Some((reason.as_str(), None))
        } else if let Some(Err(error)) = &self.last_listing {
            Some((error.as_str(), None))
        } else if let Some(id) = self.find_stuck_launch() {
            Some(("the worker has not joined yet", Some(id)))
        } else if let Some((id, problem)) = &self.backoff.failure {
            Some((problem.as_str(), Some(id)))
        } else {
            self.describe_reserved_places().map(|problem| (problem, None))
        }
    }

    fn describe_reserved_places(&self) -> Option<&'static str> {
        let is_full = self.count_up_to(LaunchState::Terminating) >= self.policy.max;
        (is_full && self.launches.values().any(TrackedLaunch::is_in_doubt))
            .then_some("an interrupted launch counts toward `workers.max` for as long as its machine may still appear")
    }

    /// Advances the launches, and moves their number toward the demand.
    pub fn decide(&mut self, workers: &[ObservedWorker], workloads: &[WorkloadDemand], now: Millis) -> AutoscaleDecision {
        let by_name: BTreeMap<&str, &ObservedWorker> = workers.iter().map(|worker| (worker.name.as_str(), worker)).collect();
        self.retire_unusable(&by_name);
        self.advance_launches(&by_name, now);
        let (desired, reason) = match self.count_affordable(workers, workloads) {
            _ if self.suspension.is_some() => (0, ""),
            (count, reason) if count > self.policy.min => (count, reason),
            _ => (self.policy.min, "the cluster is below its minimum size"),
        };
        let retained = self.update_recent_maximum(desired, now);
        let replacement_size = self.replace_batch(retained, &by_name);
        self.scale_down(replacement_size.unwrap_or(retained), &by_name);
        let mut commands = match replacement_size {
            Some(size) => self.scale_up(size, "it replaces an outdated worker", now),
            None => self.scale_up(desired, reason, now),
        };
        commands.extend(self.request_diagnoses(now));
        for (id, launch) in &mut self.launches {
            commands.extend(launch.request_stop(id, by_name.get(id.as_str()).copied(), now));
        }
        commands.extend(self.request_listing(desired, now));
        AutoscaleDecision { changes: self.take_changes(), commands, desired, failures: self.take_failures(now) }
    }

    fn advance_launches(&mut self, workers: &BTreeMap<&str, &ObservedWorker>, now: Millis) {
        let is_waiting = self.count_up_to(LaunchState::Starting) > 0;
        for (id, launch) in &mut self.launches {
            let worker = workers.get(id.as_str()).copied();
            if let Some((since, reason)) = &self.suspension {
                launch.retire(worker.is_some(), reason);
                if launch.record.state == LaunchState::Draining && now.since(*since) >= SUSPENSION_GRACE {
                    launch.record.stop(LaunchState::Terminating, reason);
                }
            }
            launch.advance(id, worker, &self.policy, &mut self.backoff, now);
        }
        if !is_waiting {
            self.backoff.expire(now);
        }
    }

    /// Like [`Self::count_needed`], but work beyond its budget only keeps the present workers, or gets one to finish on.
    fn count_affordable(&self, workers: &[ObservedWorker], workloads: &[WorkloadDemand]) -> (usize, &'static str) {
        let (needed, reason) = self.count_needed(workers, workloads);
        let funded: Vec<WorkloadDemand> = workloads.iter().copied().filter(|workload| !workload.is_over_budget).collect();
        let limit = self.count_needed(workers, &funded).0.max(self.count_up_to(LaunchState::Running)).max(1);
        (needed.min(limit), reason)
    }

    /// Returns whether a job that has `waited` should begin. A step is divided among the workers that are present when it
    /// begins, so the job waits for most of those that it needs by itself, unless they are late or cannot be launched.
    pub fn should_begin(&self, job: WorkloadDemand, workers: &[ObservedWorker], waited: Millis) -> bool {
        let (needed, _) = self.count_needed(workers, &[job]);
        let starting = self.count_up_to(LaunchState::Starting);
        let running = self.count_up_to(LaunchState::Running) - starting;
        // Two machines boot one after the other if the size of a worker is not known yet.
        let is_late = waited >= Millis(3 * self.policy.boot_time.0).max(MIN_BEGIN_TIMEOUT);
        running * 100 >= needed * BEGIN_PERCENT || is_late || (starting == 0 && self.problem().is_some())
    }

    fn count_needed(&self, workers: &[ObservedWorker], workloads: &[WorkloadDemand]) -> (usize, &'static str) {
        let is_fixed = |worker: &&ObservedWorker| !worker.is_draining && !self.launches.contains_key(&worker.name);
        let fixed: Vec<WorkerSize> = workers.iter().filter(is_fixed).map(|worker| worker.size).collect();
        let current = self.launches().filter(|(id, _)| !self.is_outdated(id));
        let last_size = current.max_by_key(|(_, record)| record.joined).and_then(|(_, record)| record.size);
        let (count, reason) =
            demand::count_needed_workers(workloads, self.policy.size.or(last_size), &fixed, self.policy.boot_time);
        (count.min(self.policy.max), reason)
    }

    /// Returns the largest size that was desired within the idle time.
    fn update_recent_maximum(&mut self, desired: usize, now: Millis) -> usize {
        let idle = self.policy.idle;
        self.recent_sizes.retain(|(time, size)| *size > desired && now.since(*time) < idle);
        self.recent_sizes.push_back((now, desired));
        self.recent_sizes[0].1
    }

    /// Stops the launches beyond `retained`: those that have not joined, then outdated workers, and then idle ones, with
    /// the least cache first.
    fn scale_down(&mut self, retained: usize, workers: &BTreeMap<&str, &ObservedWorker>) {
        let surplus = self.count_up_to(LaunchState::Running).saturating_sub(retained);
        let mut candidates = Vec::new();
        for (id, launch) in &mut self.launches {
            let worker = workers.get(id.as_str());
            if launch.record.state <= LaunchState::Running && !worker.is_some_and(|worker| worker.is_pinned) {
                let load = worker.map(|worker| (self.revision.is_current(id), worker.is_busy, worker.cache_bytes));
                candidates.push((load, &mut launch.record));
            }
        }
        candidates.sort_by_key(|(load, record)| (record.state, *load));
        for (load, record) in candidates.into_iter().take(surplus) {
            if load.is_some() {
                self.backoff.record_health(record);
            }
            let state = if record.state == LaunchState::Starting { LaunchState::Terminating } else { LaunchState::Draining };
            record.stop(state, "it was no longer needed");
        }
    }

    fn scale_up(&mut self, desired: usize, reason: &str, now: Millis) -> Vec<AutoscaleCommand> {
        if self.last_listing != Some(Ok(())) {
            return Vec::new();
        }
        let unanswered = self.launches.values().filter(|launch| launch.is_unanswered()).count();
        let count = desired
            .saturating_sub(self.count_up_to(LaunchState::Running))
            .min(self.policy.max.saturating_sub(self.count_up_to(LaunchState::Terminating)))
            .min(MAX_CONCURRENT_LAUNCHES.saturating_sub(unanswered))
            .min(self.backoff.count_allowed(self.launches().map(|(_, record)| record), now));
        let mut commands = Vec::new();
        for _ in 0..count {
            self.last_number += 1;
            let id = format!("{}-{}", self.id_prefix, self.last_number);
            self.launches.insert(id.clone(), TrackedLaunch::request(reason, now));
            commands.push(AutoscaleCommand::Launch(id));
        }
        commands
    }

    fn request_listing(&mut self, desired: usize, now: Millis) -> Option<AutoscaleCommand> {
        let interval = match desired + self.count_up_to(LaunchState::Terminating) {
            0 => IDLE_LIST_INTERVAL,
            _ => Millis((self.policy.boot_time.0 / 6).min(10_000)),
        };
        if self.is_listing || self.list_requested.is_some_and(|time| now.since(time) < interval) {
            return None;
        }
        self.is_listing = true;
        self.list_requested = Some(now);
        Some(AutoscaleCommand::List)
    }

    /// Evicts the oldest ended launches, and returns the records that differ from the log.
    fn take_changes(&mut self) -> Vec<(String, Option<LaunchRecord>)> {
        let mut changes = Vec::new();
        while self.launches.len() - self.count_up_to(LaunchState::Terminating) > MAX_ENDED_LAUNCHES {
            let oldest = self.launches().filter_map(|(id, record)| Some((record.ended?, id.clone()))).min();
            let Some((_, id)) = oldest else { break };
            self.launches.remove(&id);
            changes.push((id, None));
        }
        for (id, launch) in &mut self.launches {
            if launch.logged.as_ref() != Some(&launch.record) {
                launch.logged = Some(launch.record.clone());
                changes.push((id.clone(), launch.logged.clone()));
            }
        }
        changes
    }
}
