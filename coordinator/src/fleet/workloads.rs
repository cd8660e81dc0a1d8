//! Workloads: the running jobs and ad-hoc queries, each with the workers that it has used and its demand for more.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster_scheduler::autoscale::{ParallelismLimit, WorkloadDemand};
use sheaf_cluster_scheduler::id::{JobId, Millis, WorkerId};
use sheaf_cluster_scheduler::{GangSlots, WorkerRequirement};
use sheaf_sql_distributed::{QueryWorker, StageState};

use crate::context::CoordinatorContext;
use crate::event_loop::LoadSnapshot;
use crate::monitoring::program_usage::ProgramAction;
use crate::monitoring::query_registry::QueryActivity;
use crate::tenancy::resolve_namespace;

/// A job, an ad-hoc query or a preview during one sample interval.
#[derive(Debug, Clone, Default)]
pub(super) struct ActiveWorkload {
    /// The job, or `None` for an ad-hoc query or a preview.
    pub job: Option<JobId>,
    pub namespace: String,
    pub origin: Option<ProgramAction>,
    /// The pool that is scaled for it, if any.
    pub pool: Option<String>,
    /// The workers on which it had work.
    pub workers: BTreeSet<WorkerId>,
    /// The workers that run its script or its query tasks, or have the only copy of its shuffle data.
    pub pinned: BTreeSet<WorkerId>,
    pub demand: WorkloadDemand,
    pub unmet_requirement: Option<WorkerRequirement>,
    /// The slots for its gang, if that is waiting for them.
    pub gang_slots: Option<GangSlots>,
    /// The number of waiting gangs ahead of its own.
    pub gang_position: usize,
    /// Whether it keeps its pinned workers for a client that is not reading.
    pub waits_for_client: bool,
}

impl ActiveWorkload {
    /// Adds the tasks that a query has run after `since`, and those that it has yet to run.
    fn add_query(&mut self, query: &QueryActivity, since: Millis) {
        let parse_worker = |executor: &String| QueryWorker::parse_worker_id(executor).map(WorkerId);
        self.waits_for_client = query.waits_for_client;
        let mut used_ms = 0;
        let mut remaining_ms = 0;
        for stage in &query.progress.stages {
            for (executor, span) in &stage.executors {
                let is_running = stage.running_executors.contains(executor);
                self.workers.extend(parse_worker(executor).filter(|_| is_running || span.end_ms >= since.0));
                self.pinned.extend(parse_worker(executor).filter(|_| is_running || self.job.is_none()));
                used_ms += span.busy_ms;
            }
            if stage.state == StageState::Running {
                remaining_ms += u64::from(stage.tasks.saturating_sub(stage.tasks_done)) * stage.task_ms.map_or(0, |ms| ms.median);
            }
        }
        let tasks = query.progress.unfinished_tasks() as u32;
        if tasks > 0 {
            self.demand.parallelism = ParallelismLimit::independent(tasks);
            self.demand.estimated_cpu_seconds += used_ms.max(remaining_ms) as f64 / 1e3;
        }
    }
}

/// Remembers what is known about the running jobs between samples.
#[derive(Debug, Default)]
pub(super) struct WorkloadTracker {
    jobs: BTreeMap<JobId, ActiveWorkload>,
    last_sample: Millis,
}

impl WorkloadTracker {
    /// Adds a job, or replaces its demand. A job keeps its first origin.
    pub fn start_job(&mut self, job: JobId, namespace: String, origin: Option<ProgramAction>, demand: WorkloadDemand) {
        let origin = self.jobs.remove(&job).and_then(|known| known.origin).or(origin);
        self.jobs.insert(job.clone(), ActiveWorkload { job: Some(job), namespace, origin, demand, ..ActiveWorkload::default() });
    }

    pub fn end_job(&mut self, job: &JobId) {
        self.jobs.remove(job);
    }

    /// Returns the workloads since the previous call.
    pub fn collect(&mut self, context: &CoordinatorContext, load: &LoadSnapshot, now: Millis) -> Vec<ActiveWorkload> {
        let since = std::mem::replace(&mut self.last_sample, now);
        let mut jobs = BTreeMap::new();
        for (job, job_load) in &load.jobs {
            let Some(known) = self.jobs.get_mut(job) else { continue };
            // A stage's limit holds until the next one opens. While it has no worker, the job's size is a better guide.
            if let Some(limit) = job_load.parallelism.filter(|_| !job_load.workers.is_empty()) {
                known.demand.parallelism = limit;
            }
            known.pool = Some(context.fleet.find_pool(job));
            known.demand.gang_workers = job_load.gang_workers;
            (known.gang_slots, known.gang_position) = (job_load.gang_slots, job_load.gang_position);
            if job_load.gang_workers > 0.0 {
                // A gang cannot use more workers than it has asked for.
                known.demand.parallelism = ParallelismLimit::default();
            }
            known.demand.successors = job_load.successors;
            known.demand.lacks_capable_worker = job_load.unmet_requirement.is_some();
            known.unmet_requirement.clone_from(&job_load.unmet_requirement);
            let pinned = job_load.gang_nodes.clone();
            jobs.insert(job.clone(), ActiveWorkload { workers: job_load.workers.clone(), pinned, ..known.clone() });
        }
        let mut workloads = Vec::new();
        for query in context.query_registry.list_activity(since.0) {
            if let Some(job) = &query.job {
                jobs.entry(job.clone()).and_modify(|workload| workload.add_query(&query, since));
            } else {
                let namespace = resolve_namespace(&query.namespace).to_owned();
                let mut workload = ActiveWorkload {
                    namespace,
                    origin: query.origin.clone(),
                    pool: query.pool.clone(),
                    ..ActiveWorkload::default()
                };
                workload.add_query(&query, since);
                workloads.push(workload);
            }
        }
        for (namespace, worker) in context.fleet.poll_previews() {
            workloads.push(ActiveWorkload {
                namespace,
                pool: Some(String::new()),
                workers: BTreeSet::from([worker]),
                ..ActiveWorkload::default()
            });
        }
        workloads.extend(jobs.into_values());
        workloads
    }
}
