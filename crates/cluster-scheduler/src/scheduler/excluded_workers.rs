//! Worker exclusion: removes a worker from a job after a failure that is local to that worker.
//!
//! Examples are a directory that is not mounted or not allowed on the worker, and a full disk. The worker gets no more
//! shards of the job, and its outstanding shards are reassigned. Such a failure can fail the job only if no other
//! worker is available.
//!
//! ```text
//! (member) ─ local failure ─┬ others available ─▶ excluded ─ no other worker for 30 s ─▶ (readmitted)
//!                           └ no other worker  ─▶ handled like any other shard failure
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::{ReportSource, SchedulerStateMachine, context};
use crate::command::SchedulerCommand;
use crate::id::{JobId, Millis, StageId, WorkerId};
use crate::stage_run::SchedulingContext;

/// Time that a job waits for a usable worker before its excluded workers are readmitted.
const READMISSION_DELAY: Millis = Millis(30_000);

/// The workers that are excluded from each job.
#[derive(Debug, Clone, Default)]
pub(super) struct ExcludedWorkers {
    workers: BTreeMap<JobId, BTreeSet<WorkerId>>,
    /// The time since which each job has had no usable worker.
    starved_since: BTreeMap<JobId, Millis>,
}

impl ExcludedWorkers {
    /// Returns whether the worker may take part in the job.
    pub fn is_allowed(&self, job: &JobId, worker: WorkerId) -> bool {
        self.workers.get(job).is_none_or(|excluded| !excluded.contains(&worker))
    }

    /// Clears the exclusions of a job.
    pub fn clear_job(&mut self, job: &JobId) {
        self.workers.remove(job);
        self.starved_since.remove(job);
    }
}

impl SchedulerStateMachine {
    /// Excludes a worker from a job after a worker-local failure.
    ///
    /// Returns false if the caller must handle it as an ordinary shard failure instead.
    pub(super) fn try_exclude_worker(
        &mut self,
        source: &ReportSource,
        shard: u32,
        message: &str,
        out: &mut Vec<SchedulerCommand>,
    ) -> bool {
        let ReportSource { worker, stage, token } = source;
        if !self.has_usable_worker(&stage.job, Some(*worker)) {
            return false;
        }
        let Some(run) = self.stages.get_mut(stage) else { return false };
        let Some(missing) = run.exclude_worker((*worker, *token), shard, message, context!(self, &mut *out)) else {
            // The report refers to an assignment that is no longer current.
            return true;
        };
        self.excluded.workers.entry(stage.job.clone()).or_default().insert(*worker);
        out.push(SchedulerCommand::CloseStage { worker: *worker, stage: stage.clone() });
        run.reassign(missing, None, context!(self, &mut *out));
        // Replace the worker if the stage limits its number of workers.
        self.add_stage_workers(stage, &self.all_workers(), out);
        self.finish_drains(out);
        true
    }

    /// Returns whether any worker other than `except` can be assigned shards of the job.
    fn has_usable_worker(&self, job: &JobId, except: Option<WorkerId>) -> bool {
        let is_usable = |worker: WorkerId| self.workers.weight(worker).is_some() && self.is_eligible(job, worker);
        self.all_workers().into_iter().any(|worker| Some(worker) != except && is_usable(worker))
    }

    /// Readmits the excluded workers of jobs that have had no usable worker for [`READMISSION_DELAY`].
    pub(super) fn readmit_excluded_workers(&mut self, out: &mut Vec<SchedulerCommand>) {
        let jobs: Vec<JobId> = self.excluded.workers.keys().cloned().collect();
        for job in jobs {
            if self.has_usable_worker(&job, None) {
                self.excluded.starved_since.remove(&job);
                continue;
            }
            let starved_since = *self.excluded.starved_since.entry(job.clone()).or_insert(self.now);
            if self.now.since(starved_since) < READMISSION_DELAY {
                continue;
            }
            self.excluded.clear_job(&job);
            let stages: Vec<StageId> = self.stages.keys().filter(|stage| stage.job == job).cloned().collect();
            for stage in stages {
                self.add_stage_workers(&stage, &self.all_workers(), out);
            }
        }
    }
}
