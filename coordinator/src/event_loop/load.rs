//! Load snapshots for accounting and autoscaling: the workers that each job has used, and how many it could use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sheaf_cluster_scheduler::autoscale::ParallelismLimit;
use sheaf_cluster_scheduler::id::{JobId, WorkerId};
use sheaf_cluster_scheduler::{GangSlots, StageProgress, WaitReason, WorkerRequirement};
use sheaf_proto::v1;

use super::{EventLoop, StageEntry};

/// The number of steps from which a stage's overhead is known well enough to limit its workers.
const MIN_MEASURED_STEPS: u64 = 3;

/// The duration of a first step from which no workers are added for it. Shorter ones are soon followed by other work.
const LONG_FIRST_STEP: Duration = Duration::from_secs(10);

/// The load since the previous snapshot.
#[derive(Debug, Default)]
pub struct LoadSnapshot {
    /// The connected workers.
    pub workers: Vec<v1::WorkerSummary>,
    /// The workers that have left.
    pub departures: Vec<v1::WorkerDeparture>,
    /// The jobs that are running or had work.
    pub jobs: BTreeMap<JobId, JobLoad>,
}

/// The load of one job.
#[derive(Debug, Default)]
pub struct JobLoad {
    /// The workers on which it had work.
    pub workers: BTreeSet<WorkerId>,
    /// The limits of its widest open stage.
    pub parallelism: Option<ParallelismLimit>,
    /// The workers on which its gang runs.
    pub gang_nodes: BTreeSet<WorkerId>,
    /// The number of workers that its gang needs.
    pub gang_workers: f64,
    /// The slots for its gang, if that is waiting for them.
    pub gang_slots: Option<GangSlots>,
    /// The number of waiting gangs ahead of its own.
    pub gang_position: usize,
    /// The number of queued jobs per running job of its namespace.
    pub successors: f64,
    /// The features that it requires, if no available worker has them.
    pub unmet_requirement: Option<WorkerRequirement>,
}

impl LoadSnapshot {
    pub(super) fn record_work(&mut self, job: &JobId, worker: WorkerId) {
        self.jobs.entry(job.clone()).or_default().workers.insert(worker);
    }
}

impl EventLoop {
    /// Completes the current snapshot, and begins the next one.
    pub(super) fn take_load(&mut self) -> LoadSnapshot {
        let mut snapshot = std::mem::take(&mut self.load);
        snapshot.workers = self.worker_summaries();
        for job in self.scheduler.running_jobs() {
            let load = snapshot.jobs.entry(job.clone()).or_default();
            load.gang_nodes.extend(self.gangs.get(&job).into_iter().flat_map(|gang| &gang.nodes));
            load.workers.extend(&load.gang_nodes);
            load.gang_workers = self.scheduler.estimate_gang_workers(&job);
            load.successors = self.scheduler.measure_backlog(&job);
            match self.scheduler.wait_reason(&job) {
                Some(WaitReason::NoCapableWorker(requirement)) => load.unmet_requirement = Some(requirement),
                Some(WaitReason::GangSlots(slots)) => load.gang_slots = Some(slots),
                _ => {}
            }
        }
        for (position, job) in self.scheduler.list_waiting_gangs().into_iter().enumerate() {
            snapshot.jobs.entry(job).and_modify(|load| load.gang_position = position);
        }
        for progress in self.scheduler.stages() {
            let load = snapshot.jobs.entry(progress.stage.job.clone()).or_default();
            load.workers.extend(self.scheduler.leases(&progress.stage).iter().map(|lease| lease.worker));
            let limit = self.stages.get(&progress.stage).map(|entry| limit_parallelism(entry, &progress));
            load.parallelism = load.parallelism.into_iter().chain(limit).max_by_key(|limit| limit.workers);
        }
        snapshot
    }
}

fn limit_parallelism(entry: &StageEntry, progress: &StageProgress) -> ParallelismLimit {
    let mut workers = progress.load_units as u64;
    let steps = entry.timings.steps;
    if steps.count == 0 && entry.opened_at.elapsed() >= LONG_FIRST_STEP {
        // A worker that joins gets shards from the next step on, and there may be none.
        workers = workers.min(progress.busy_workers as u64);
    } else if steps.count >= MIN_MEASURED_STEPS {
        // On n workers, the steps take busy / n + overhead. Beyond n = busy / overhead, the overhead dominates.
        let busy_ns: u64 = entry.timings.workers.values().map(|worker| worker.busy_ns()).sum();
        workers = workers.min(busy_ns.div_ceil(steps.wall_ns.saturating_sub(steps.compute_ns).max(1)));
    }
    ParallelismLimit { tasks: progress.shards, workers: workers as u32 }
}
