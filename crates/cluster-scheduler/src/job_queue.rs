//! Job queue with weighted fair sharing between namespaces.
//!
//! Jobs start in order of their namespace's running jobs per weight (fewest first), then priority, then submission
//! time. A namespace never exceeds its own concurrency limit.
//!
//! ```text
//! Queued ─ StartJob ─▶ Running ─ FailJob | CancelJob ─▶ Ending ─ JobEnded ─▶ (removed)
//!   │                     └──────────────── JobEnded ─────────────────────▶
//!   └─ FailJob | CancelJob ─▶ Ending
//! ```
//!
//! The cluster has one *slot* for each job that may run concurrently. A job occupies a slot from `StartJob` until
//! `JobEnded`, including while it is being stopped. So that long jobs keep no one else waiting, a created namespace can
//! always run one job, and each namespace has as many slots again for its *short statements*.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::capabilities::WorkerRequirement;
use crate::id::{JobId, Millis};

/// The slots of the capable workers for one gang.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GangSlots {
    /// The number that it needs.
    pub needed: u32,
    /// The number that it could use if no other gang were running.
    pub total: u32,
    /// The most of those that one worker has.
    pub per_worker: u32,
}

/// The reason why a job is not making progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// The job is queued until a slot is free.
    Queued {
        /// The jobs that would start before this one, in starting order.
        ahead: Vec<JobId>,
        /// The jobs that occupy the slots.
        running: Vec<JobId>,
    },
    /// The job's namespace has reached its limit of running jobs.
    NamespaceLimit {
        /// The namespace.
        namespace: String,
        /// The namespace's maximum number of running jobs.
        limit: usize,
    },
    /// The job is a short statement, and this many others of its namespace are running.
    OtherStatements(usize),
    /// No worker has the features that the job requires.
    NoCapableWorker(WorkerRequirement),
    /// The processes of the job's script cannot all start.
    GangSlots(GangSlots),
    /// No worker is available for some shards.
    NoWorkers {
        /// The display name of the stage.
        stage: String,
        /// Number of unassigned shards.
        shards: u32,
        /// Number of workers that are connected but draining.
        draining: usize,
    },
    /// All workers are still opening the stage.
    Preparing {
        /// The display name of the stage.
        stage: String,
        /// Number of workers.
        workers: usize,
    },
    /// Shards that are suspected of crashing workers are waiting for an idle worker on which to run in isolation.
    Isolation {
        /// The display name of the stage.
        stage: String,
        /// Number of shards that are waiting.
        shards: usize,
    },
}

/// Maximum number of jobs that a message lists by ID.
const MAX_LISTED_JOBS: usize = 3;

/// Formats a list of jobs as `a, b, c and 4 others`.
struct JobList<'a>(&'a [JobId]);

impl fmt::Display for JobList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed_ids: Vec<_> = self.0.iter().take(MAX_LISTED_JOBS).map(|job| job.0.as_str()).collect();
        f.write_str(&listed_ids.join(", "))?;
        match self.0.len().saturating_sub(MAX_LISTED_JOBS) {
            0 => Ok(()),
            1 => f.write_str(" and 1 other"),
            others => write!(f, " and {others} others"),
        }
    }
}

/// Formats a count with its noun: `1 shard`, `2 shards`.
fn pluralize(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitReason::Queued { ahead, running } => {
                f.write_str("waits for its turn")?;
                if !running.is_empty() {
                    write!(f, ": all job slots are in use by {}", JobList(running))?;
                }
                if !ahead.is_empty() {
                    write!(f, "; ahead of it in the queue: {}", JobList(ahead))?;
                }
                Ok(())
            }
            WaitReason::NamespaceLimit { namespace, limit } => {
                write!(f, "waits for namespace {namespace}, which has reached its limit of running jobs ({limit})")
            }
            WaitReason::OtherStatements(count) => {
                write!(f, "waits for its turn: its namespace runs {}", pluralize(*count, "other short statement"))
            }
            WaitReason::NoCapableWorker(requirement) => write!(f, "waits for {requirement}"),
            WaitReason::GangSlots(GangSlots { needed, total, .. }) if total < needed => {
                write!(f, "waits for more workers: the present ones have room for {total} of its {needed} processes")
            }
            WaitReason::GangSlots(_) => write!(f, "waits until the scripts of other jobs leave room for its processes"),
            WaitReason::NoWorkers { stage, shards, draining } => {
                write!(
                    f,
                    "waits for workers: no worker is available to compute {} of {stage}",
                    pluralize(*shards as usize, "shard")
                )?;
                match *draining {
                    0 => Ok(()),
                    1 => f.write_str(", 1 worker is draining"),
                    count => write!(f, ", {count} workers are draining"),
                }
            }
            WaitReason::Preparing { stage, workers } => {
                let verb = if *workers == 1 { "is preparing" } else { "are preparing" };
                write!(f, "waits for workers to get ready: {} {verb} {stage}", pluralize(*workers, "worker"))
            }
            WaitReason::Isolation { stage, shards } => {
                let isolation_text = if *shards == 1 { "is computed alone" } else { "are computed one at a time" };
                write!(
                    f,
                    "waits for a free worker: {} of {stage} may have crashed other workers and {isolation_text}",
                    pluralize(*shards, "shard")
                )
            }
        }
    }
}

/// The fair-share weights and concurrency limits of namespaces.
#[derive(Debug, Clone, Default)]
pub(crate) struct NamespaceShares {
    pub weights: BTreeMap<String, u32>,
    pub limits: BTreeMap<String, usize>,
}

/// The attributes that determine when a job is scheduled.
#[derive(Debug, Clone)]
pub(crate) struct JobSchedulingInfo {
    pub namespace: String,
    pub priority: i32,
    pub deadline: Option<Millis>,
    pub submitted: Millis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueState {
    Queued,
    Running,
    /// The job is being stopped. It holds a slot only if it had started.
    Ending {
        started: bool,
    },
}

#[derive(Debug, Clone)]
struct QueueEntry {
    info: JobSchedulingInfo,
    state: QueueState,
}

impl QueueEntry {
    fn has_slot(&self) -> bool {
        matches!(self.state, QueueState::Running | QueueState::Ending { started: true })
    }
}

/// The jobs that are queued, running or being stopped.
#[derive(Debug, Clone, Default)]
pub(crate) struct JobQueue {
    jobs: BTreeMap<JobId, QueueEntry>,
    queued: BTreeSet<JobId>,
    deadlines: BTreeSet<(Millis, JobId)>,
    used_slots: usize,
    used_slots_by_namespace: BTreeMap<String, usize>,
    /// The short statements. One may be listed before it is queued.
    short_statements: BTreeSet<JobId>,
    shares: NamespaceShares,
    /// The created namespaces, each with its quota of running jobs if it has one.
    quotas: BTreeMap<String, Option<usize>>,
}

impl JobQueue {
    pub fn new(shares: NamespaceShares) -> Self {
        Self { shares, ..Self::default() }
    }

    /// Replaces the quotas of the created namespaces. Jobs that are already running are not stopped.
    pub fn set_quotas(&mut self, quotas: BTreeMap<String, Option<usize>>) {
        self.quotas = quotas;
    }

    /// Adds a job to the queue. Does nothing if the job is already known.
    pub fn enqueue(&mut self, id: JobId, info: JobSchedulingInfo) {
        if self.jobs.contains_key(&id) {
            return;
        }
        if let Some(deadline) = info.deadline {
            self.deadlines.insert((deadline, id.clone()));
        }
        self.queued.insert(id.clone());
        self.jobs.insert(id, QueueEntry { info, state: QueueState::Queued });
    }

    /// Records that a job is a short statement.
    pub fn mark_short(&mut self, id: JobId) {
        self.short_statements.insert(id);
    }

    /// Returns the number of running short statements by namespace.
    fn count_short_statements(&self) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        for job in self.short_statements.iter().filter_map(|id| self.jobs.get(id)).filter(|job| job.has_slot()) {
            *counts.entry(job.info.namespace.as_str()).or_default() += 1;
        }
        counts
    }

    /// Starts and returns the next job for which there is a slot, if the cluster has `limit` of them.
    pub fn start_next(&mut self, limit: usize) -> Option<JobId> {
        let statements = self.count_short_statements();
        let is_full = self.used_slots - statements.values().sum::<usize>() >= limit;
        if is_full && self.quotas.is_empty() && self.short_statements.is_empty() {
            return None;
        }
        let can_start = |id: &&JobId| {
            let Some(namespace) = self.jobs.get(id).map(|job| job.info.namespace.as_str()) else { return false };
            let own_statements = statements.get(namespace).copied().unwrap_or(0);
            let has_slot = match self.short_statements.contains(id) {
                true => own_statements < limit,
                false => !is_full || (self.quotas.contains_key(namespace) && self.slots_used_by(namespace) == own_statements),
            };
            has_slot && self.reached_limit(namespace).is_none()
        };
        let id = self.queued.iter().filter(can_start).min_by_key(|id| self.sort_key(id))?.clone();
        self.queued.remove(&id);
        let job = self.jobs.get_mut(&id)?;
        job.state = QueueState::Running;
        self.used_slots += 1;
        *self.used_slots_by_namespace.entry(job.info.namespace.clone()).or_default() += 1;
        Some(id)
    }

    /// Returns the job's sort key. The job with the smallest key starts first.
    fn sort_key<'a>(&'a self, id: &'a JobId) -> impl Ord + 'a {
        self.jobs.get(id).map(|job| {
            let info = &job.info;
            let weight = self.shares.weights.get(&info.namespace).copied().unwrap_or(1).max(1);
            // Running jobs per unit of weight, in fixed point.
            let share = ((self.slots_used_by(&info.namespace) as u64) << 32) / u64::from(weight);
            (share, Reverse(info.priority), info.submitted, id)
        })
    }

    fn slots_used_by(&self, namespace: &str) -> usize {
        self.used_slots_by_namespace.get(namespace).copied().unwrap_or(0)
    }

    /// Returns the lower of the namespace's configured limit and its quota of running jobs, if it has been reached.
    fn reached_limit(&self, namespace: &str) -> Option<usize> {
        let limits = self.shares.limits.get(namespace).into_iter().chain(self.quotas.get(namespace).into_iter().flatten());
        limits.min().copied().filter(|limit| self.slots_used_by(namespace) >= *limit)
    }

    fn is_in_namespace(&self, id: &JobId, namespace: &str) -> bool {
        self.jobs.get(id).is_some_and(|job| job.info.namespace == namespace)
    }

    /// Returns the number of jobs of a namespace that are waiting to start.
    pub fn count_queued_jobs(&self, namespace: &str) -> usize {
        self.queued.iter().filter(|id| self.is_in_namespace(id, namespace)).count()
    }

    /// Returns the number of queued jobs per running job in the namespace of a job.
    pub fn measure_backlog(&self, id: &JobId) -> f64 {
        let Some(job) = self.jobs.get(id) else { return 0.0 };
        self.count_queued_jobs(&job.info.namespace) as f64 / self.slots_used_by(&job.info.namespace).max(1) as f64
    }

    /// Returns whether the job is running and may open stages.
    pub fn is_running(&self, id: &JobId) -> bool {
        self.jobs.get(id).is_some_and(|job| job.state == QueueState::Running)
    }

    /// Marks the job as ending. Returns false if it is unknown or already ending.
    pub fn stop(&mut self, id: &JobId) -> bool {
        let Some(job) = self.jobs.get_mut(id) else { return false };
        let started = match job.state {
            QueueState::Queued => false,
            QueueState::Running => true,
            QueueState::Ending { .. } => return false,
        };
        job.state = QueueState::Ending { started };
        self.queued.remove(id);
        true
    }

    /// Removes the job and frees its slot.
    pub fn remove(&mut self, id: &JobId) {
        self.short_statements.remove(id);
        let Some(job) = self.jobs.remove(id) else { return };
        self.queued.remove(id);
        if let Some(deadline) = job.info.deadline {
            self.deadlines.remove(&(deadline, id.clone()));
        }
        if job.has_slot() {
            self.used_slots -= 1;
            if let Some(slot_count) = self.used_slots_by_namespace.get_mut(&job.info.namespace) {
                *slot_count -= 1;
                if *slot_count == 0 {
                    self.used_slots_by_namespace.remove(&job.info.namespace);
                }
            }
        }
    }

    /// Returns the jobs whose deadline is at or before `now`. Each job is returned only once.
    pub fn expire(&mut self, now: Millis) -> Vec<JobId> {
        let mut expired = Vec::new();
        while self.deadlines.first().is_some_and(|(deadline, _)| *deadline <= now) {
            expired.extend(self.deadlines.pop_first().map(|(_, id)| id));
        }
        expired
    }

    /// Returns the reason why a queued job has not started, or `None` if it is not queued.
    pub fn wait_reason(&self, id: &JobId, max_slots: usize) -> Option<WaitReason> {
        self.queued.get(id)?;
        let namespace = &self.jobs.get(id)?.info.namespace;
        // Report the namespace's limit only if a slot is free, because then it is the only obstacle.
        let statements = self.count_short_statements();
        let is_short = self.short_statements.contains(id);
        let has_free_slot = is_short || self.used_slots - statements.values().sum::<usize>() < max_slots;
        if let Some(limit) = self.reached_limit(namespace).filter(|_| has_free_slot) {
            return Some(WaitReason::NamespaceLimit { namespace: namespace.clone(), limit });
        }
        if is_short {
            return Some(WaitReason::OtherStatements(statements.get(namespace.as_str()).copied().unwrap_or(0)));
        }
        let mut ahead = self.queued_jobs();
        ahead.truncate(ahead.iter().position(|other| other == id)?);
        // A job whose namespace is at its limit cannot start first, even if it is earlier in the queue.
        ahead.retain(|other| self.jobs.get(other).is_some_and(|job| self.reached_limit(&job.info.namespace).is_none()));
        let mut running = self.running_jobs();
        for jobs in [&mut ahead, &mut running] {
            jobs.retain(|other| !self.short_statements.contains(other));
        }
        // The users of a created namespace must not learn about other jobs. A partial list of the jobs that occupy the
        // slots would be misleading, so it is left out.
        if self.quotas.contains_key(namespace) {
            ahead.retain(|other| self.is_in_namespace(other, namespace));
            if !running.iter().all(|other| self.is_in_namespace(other, namespace)) {
                running.clear();
            }
        }
        Some(WaitReason::Queued { ahead, running })
    }

    /// Returns the queued jobs in the order in which they would start now.
    pub fn queued_jobs(&self) -> Vec<JobId> {
        let mut queue: Vec<_> = self.queued.iter().collect();
        queue.sort_by_key(|id| self.sort_key(id));
        queue.into_iter().cloned().collect()
    }

    /// Returns the jobs that occupy a slot.
    pub fn running_jobs(&self) -> Vec<JobId> {
        self.jobs.iter().filter(|(_, job)| job.has_slot()).map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scheduling_info(namespace: &str, priority: i32, submitted: u64) -> JobSchedulingInfo {
        JobSchedulingInfo { namespace: namespace.to_owned(), priority, deadline: None, submitted: Millis(submitted) }
    }

    /// Builds a queue from `(job ID, namespace, priority, submission time)` tuples.
    fn queue_with(list: &[(&str, &str, i32, u64)]) -> JobQueue {
        let mut jobs = JobQueue::default();
        for (id, namespace, priority, submitted) in list {
            jobs.enqueue((*id).into(), scheduling_info(namespace, *priority, *submitted));
        }
        jobs
    }

    fn start_jobs(jobs: &mut JobQueue, limit: usize) -> Vec<String> {
        std::iter::from_fn(|| jobs.start_next(limit)).map(|id| id.0).collect()
    }

    #[test]
    fn jobs_start_by_fair_share_then_priority_then_age() {
        let mut queue = queue_with(&[("a", "x", 0, 1), ("b", "x", 0, 2), ("c", "y", 0, 3), ("d", "x", 5, 4)]);
        // `d` has the highest priority. Then `c` starts because namespace `y` runs nothing, and `a` is older than `b`.
        assert_eq!(start_jobs(&mut queue, 9), ["d", "c", "a", "b"]);
        // A high priority jumps the queue of its own namespace only.
        let mut queue = queue_with(&[("a", "x", 9, 1), ("b", "x", 9, 2), ("c", "y", 0, 3)]);
        assert_eq!(start_jobs(&mut queue, 2), ["a", "c"]);
    }

    #[test]
    fn weights_share_the_slots_and_limits_cap_them() {
        let list: Vec<(String, &str)> = (0..12).map(|i| (format!("{}{i:02}", ["x", "y"][i % 2]), ["x", "y"][i % 2])).collect();
        let list: Vec<(&str, &str, i32, u64)> = list.iter().map(|(id, namespace)| (id.as_str(), *namespace, 0, 0)).collect();
        let mut queue = queue_with(&list);
        queue.shares.weights.insert("y".to_owned(), 2);
        let count_in_namespace_y = |ids: Vec<String>| ids.iter().filter(|id| id.starts_with('y')).count();
        assert_eq!(count_in_namespace_y(start_jobs(&mut queue, 6)), 4);
        let mut queue = queue_with(&list);
        queue.shares.limits.insert("x".to_owned(), 1);
        assert_eq!(start_jobs(&mut queue, 3), ["x00", "y01", "y03"]);
        assert_eq!(queue.wait_reason(&"x02".into(), 4), Some(WaitReason::NamespaceLimit { namespace: "x".to_owned(), limit: 1 }));
        let text = queue.wait_reason(&"y05".into(), 3).map(|waiting| waiting.to_string());
        assert_eq!(text.as_deref(), Some("waits for its turn: all job slots are in use by x00, y01, y03"));
    }

    #[test]
    fn the_lower_of_quota_and_limit_applies() {
        let mut queue = queue_with(&[("a", "x", 0, 1), ("b", "x", 0, 2), ("c", "x", 0, 3)]);
        queue.shares.limits.insert("x".to_owned(), 2);
        queue.set_quotas([("x".to_owned(), Some(1))].into());
        assert_eq!(start_jobs(&mut queue, 9), ["a"]);
        assert_eq!((queue.count_queued_jobs("x"), queue.count_queued_jobs("y")), (2, 0));
        queue.set_quotas([("x".to_owned(), Some(3))].into());
        assert_eq!(start_jobs(&mut queue, 9), ["b"]);
    }

    #[test]
    fn wait_reason_in_a_created_namespace_names_no_other_jobs() {
        let mut queue = queue_with(&[("a", "y", 0, 1), ("b", "z", 0, 2), ("c", "x", 0, 3), ("d", "x", 0, 4)]);
        queue.set_quotas([("x".to_owned(), None)].into());
        queue.enqueue("e".into(), scheduling_info("x", 0, 5));
        assert_eq!(start_jobs(&mut queue, 1), ["a", "c"]);
        assert_eq!(queue.wait_reason(&"e".into(), 1), Some(WaitReason::Queued { ahead: vec!["d".into()], running: vec![] }));
        let running = vec!["a".into(), "c".into()];
        assert_eq!(queue.wait_reason(&"b".into(), 1), Some(WaitReason::Queued { ahead: vec![], running }));
    }

    #[test]
    fn a_created_namespace_can_always_run_one_job() {
        let mut queue = queue_with(&[("a", "x", 0, 1), ("b", "x", 0, 2), ("c", "x", 0, 3)]);
        queue.set_quotas([("x".to_owned(), None), ("y".to_owned(), None)].into());
        assert_eq!(start_jobs(&mut queue, 2), ["a", "b"]);
        for (id, namespace) in [("d", "y"), ("e", "y"), ("f", "not-created")] {
            queue.enqueue(id.into(), scheduling_info(namespace, 0, 4));
        }
        assert_eq!(start_jobs(&mut queue, 2), ["d"]);
    }

    #[test]
    fn short_statements_have_slots_of_their_own() {
        let mut queue = queue_with(&[("a", "x", 0, 1), ("b", "x", 0, 2), ("s", "x", 0, 3), ("t", "x", 0, 4), ("u", "y", 0, 5)]);
        for id in ["s", "t", "u"] {
            queue.mark_short(id.into());
        }
        assert_eq!(start_jobs(&mut queue, 1), ["a", "u", "s"]);
        assert_eq!(queue.wait_reason(&"t".into(), 1), Some(WaitReason::OtherStatements(1)));
        assert_eq!(queue.wait_reason(&"b".into(), 1), Some(WaitReason::Queued { ahead: vec![], running: vec!["a".into()] }));
        queue.remove(&"a".into());
        assert_eq!(start_jobs(&mut queue, 1), ["b"]);
        // The namespace's own limit still applies.
        queue.remove(&"s".into());
        queue.shares.limits.insert("x".to_owned(), 1);
        assert_eq!(queue.start_next(1), None);
    }

    #[test]
    fn a_slot_is_freed_only_when_its_job_is_removed() {
        let mut queue = queue_with(&[("a", "x", 0, 1), ("b", "x", 0, 2), ("c", "x", 0, 3)]);
        assert_eq!(start_jobs(&mut queue, 1), ["a"]);
        assert!(queue.stop(&"a".into()) && !queue.stop(&"a".into()));
        assert_eq!(queue.start_next(1), None);
        assert!(queue.stop(&"b".into()));
        queue.remove(&"b".into());
        assert_eq!(queue.start_next(1), None);
        queue.remove(&"a".into());
        assert_eq!(start_jobs(&mut queue, 1), ["c"]);
    }

    #[test]
    fn an_expired_deadline_is_reported_once() {
        let mut queue = JobQueue::default();
        for (id, deadline) in [("a", 10), ("b", 20)] {
            queue.enqueue(id.into(), JobSchedulingInfo { deadline: Some(Millis(deadline)), ..scheduling_info("x", 0, 0) });
        }
        assert_eq!(queue.expire(Millis(9)), vec![]);
        assert_eq!(queue.expire(Millis(10)), vec!["a".into()]);
        queue.remove(&"b".into());
        assert_eq!(queue.expire(Millis(99)), vec![]);
    }

    #[test]
    fn a_queued_job_reports_its_wait_reason() {
        let mut queue = queue_with(&[("a", "x", 0, 1), ("b", "x", 0, 2), ("c", "x", 9, 3)]);
        assert_eq!(start_jobs(&mut queue, 1), ["c"]);
        let (ahead, running) = (vec!["a".into()], vec!["c".into()]);
        assert_eq!(queue.wait_reason(&"b".into(), 1), Some(WaitReason::Queued { ahead, running }));
        assert_eq!(queue.wait_reason(&"c".into(), 1), None);
        assert_eq!(queue.queued_jobs(), vec!["a".into(), "b".into()]);
    }
}
