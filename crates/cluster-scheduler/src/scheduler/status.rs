//! Read-only status accessors of the scheduler: workers, stages, leases (shard assignments), the job queue and wait
//! reasons.

use super::SchedulerStateMachine;
use crate::capabilities::WorkerRequirement;
use crate::id::{JobId, StageId, Term, WorkerId};
use crate::job_queue::WaitReason;
use crate::lease::LeaseStatus;
use crate::membership::{WorkerState, WorkerStatus};
use crate::stage::StageProgress;
use crate::stage_run::StageRun;

impl SchedulerStateMachine {
    /// Returns the leader term that this scheduler belongs to.
    pub fn term(&self) -> Term {
        self.tokens.term()
    }

    /// Returns the status of every connected worker.
    pub fn workers(&self) -> Vec<WorkerStatus> {
        let status = |(worker, state): (WorkerId, &WorkerState)| WorkerStatus {
            worker,
            threads: state.threads,
            last_seen: state.last_seen,
            draining: state.draining,
            outstanding_shards: self.outstanding_shards(worker),
            relative_throughput: state.throughput.relative_throughput(),
            reserved_for: self.workers.reserved().get(&worker).map(|reservation| reservation.stage.clone()),
            preloading: self.is_preloading(worker),
        };
        self.workers.iter().map(status).collect()
    }

    /// Returns the progress of every open stage.
    pub fn stages(&self) -> Vec<StageProgress> {
        self.stages.values().map(StageRun::progress).collect()
    }

    /// Returns the progress of a stage, or `None` if it is not open.
    pub fn progress(&self, stage: &StageId) -> Option<StageProgress> {
        self.stages.get(stage).map(StageRun::progress)
    }

    /// Returns the number of workers that could run a step loop of the stage now, or 0 if it must run a single step.
    pub fn count_loop_workers(&self, stage: &StageId) -> usize {
        self.stages.get(stage).map_or(0, |run| run.count_loop_workers(&self.workers))
    }

    /// Returns the leases of the stage's current step, each with its outstanding shards.
    pub fn leases(&self, stage: &StageId) -> Vec<LeaseStatus> {
        let step = self.stages.get(stage).and_then(|run| run.step.as_ref());
        step.map(|step| step.leases(stage)).unwrap_or_default()
    }

    /// Returns the requirement of a running job, if it has one.
    pub fn requirement(&self, job: &JobId) -> Option<&WorkerRequirement> {
        self.requirements.get(job)
    }

    /// Returns the reason why a job is waiting, or `None` if it is making progress or unknown.
    pub fn wait_reason(&self, job: &JobId) -> Option<WaitReason> {
        self.jobs.wait_reason(job, self.options.max_running_jobs).or_else(|| {
            let is_available = |worker| self.workers.weight(worker).is_some() && self.is_capable(job, worker);
            // A job without a requirement mentions its pool only if the workers of other pools are of no use to it.
            let is_restricted = self.requirements.contains_key(job)
                || (self.jobs.is_running(job) && self.workers.iter().any(|(worker, _)| !self.is_capable(job, worker)));
            if is_restricted && !self.all_workers().into_iter().any(is_available) {
                return Some(WaitReason::NoCapableWorker(self.requirement(job).cloned().unwrap_or_default()));
            }
            let number = |number| StageId { job: job.clone(), number };
            let mut stages = self.stages.range(number(0)..=number(u32::MAX));
            stages.find_map(|(_, run)| self.stage_wait_reason(run)).or_else(|| self.gangs.wait_reason(job, &self.workers))
        })
    }

    /// Returns the jobs whose gangs are waiting, in the order in which they may start.
    pub fn list_waiting_gangs(&self) -> Vec<JobId> {
        self.gangs.list_waiting_jobs()
    }

    /// Returns the number of workers that a job's gang needs, or 0 if it has none.
    pub fn estimate_gang_workers(&self, job: &JobId) -> f64 {
        self.gangs.estimate_workers(job, &self.workers)
    }

    /// Returns the reason why a stage is not making progress, if any.
    fn stage_wait_reason(&self, run: &StageRun) -> Option<WaitReason> {
        let (StageProgress { shards, covered, unassigned_shards, workers, preparing, step, .. }, pending_isolation) =
            (run.progress(), run.pending_isolation_count());
        // A stage that has not begun a step is not waiting.
        step?;
        let stage = run.name().to_owned();
        // Shards that are suspected of crashing workers are waiting to run alone on a worker.
        if pending_isolation > 0 && self.workers.active_count() > 0 {
            return Some(WaitReason::Isolation { stage, shards: pending_isolation });
        }
        // If a worker is reserved for such a shard, unassigned shards are only waiting for its release.
        if unassigned_shards > 0 && self.workers.reserved().is_empty() {
            return Some(WaitReason::NoWorkers { stage, shards: unassigned_shards, draining: self.workers.draining().len() });
        }
        let all_preparing = workers > 0 && preparing == workers && covered == 0 && shards > 0;
        all_preparing.then_some(WaitReason::Preparing { stage, workers })
    }

    /// Returns the queued jobs in the order in which they would start now.
    pub fn queued_jobs(&self) -> Vec<JobId> {
        self.jobs.queued_jobs()
    }

    /// Returns the number of jobs of a namespace that are waiting to start.
    pub fn count_queued_jobs(&self, namespace: &str) -> usize {
        self.jobs.count_queued_jobs(namespace)
    }

    /// Returns the number of queued jobs per running job in the namespace of a job.
    pub fn measure_backlog(&self, job: &JobId) -> f64 {
        self.jobs.measure_backlog(job)
    }

    /// Returns the jobs that count toward the limit of concurrent jobs, because they are running or being stopped.
    pub fn running_jobs(&self) -> Vec<JobId> {
        self.jobs.running_jobs()
    }
}
