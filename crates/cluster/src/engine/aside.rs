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

use super::{Engine, Sender, context};
use crate::command::Command;
use crate::id::{JobId, Millis, Stage, WorkerId};
use crate::run::Context;

/// Time that a job waits for a usable worker before its excluded workers are readmitted.
const PATIENCE: Millis = Millis(30_000);

/// The workers that are excluded from each job.
#[derive(Debug, Clone, Default)]
pub(super) struct Aside {
    workers: BTreeMap<JobId, BTreeSet<WorkerId>>,
    /// The time since which each job has had no usable worker.
    alone: BTreeMap<JobId, Millis>,
}

impl Aside {
    /// Returns whether the worker may take part in the job.
    pub fn admits(&self, job: &JobId, worker: WorkerId) -> bool {
        self.workers.get(job).is_none_or(|aside| !aside.contains(&worker))
    }

    /// Clears the exclusions of a job.
    pub fn forget(&mut self, job: &JobId) {
        self.workers.remove(job);
        self.alone.remove(job);
    }
}

impl Engine {
    /// Excludes a worker from a job after a worker-local failure.
    ///
    /// Returns false if the caller must handle it as an ordinary shard failure instead.
    pub(super) fn set_aside(&mut self, from: &Sender, shard: u32, message: &str, out: &mut Vec<Command>) -> bool {
        let Sender { worker, stage, token } = from;
        if !self.somebody(&stage.job, Some(*worker)) {
            return false;
        }
        let Some(run) = self.stages.get_mut(stage) else { return false };
        let Some(missing) = run.expel((*worker, *token), shard, message, context!(self, &mut *out)) else {
            // The report refers to an assignment that is no longer current.
            return true;
        };
        self.aside.workers.entry(stage.job.clone()).or_default().insert(*worker);
        out.push(Command::CloseStage { worker: *worker, stage: stage.clone() });
        run.again(missing, None, context!(self, &mut *out));
        // Replace the worker if the stage limits its number of workers.
        self.recruit(stage, &self.everybody(), out);
        self.finish_drains(out);
        true
    }

    /// Returns whether any worker other than `without` can be assigned shards of the job.
    fn somebody(&self, job: &JobId, without: Option<WorkerId>) -> bool {
        let takes = |worker: WorkerId| self.workers.weight(worker).is_some() && self.aside.admits(job, worker);
        self.everybody().into_iter().any(|worker| Some(worker) != without && takes(worker))
    }

    /// Readmits the excluded workers of jobs that have had no usable worker for [`READMISSION_DELAY`].
    pub(super) fn relent(&mut self, out: &mut Vec<Command>) {
        let jobs: Vec<JobId> = self.aside.workers.keys().cloned().collect();
        for job in jobs {
            if self.somebody(&job, None) {
                self.aside.alone.remove(&job);
                continue;
            }
            let since = *self.aside.alone.entry(job.clone()).or_insert(self.now);
            if self.now.since(since) < PATIENCE {
                continue;
            }
            self.aside.forget(&job);
            let stages: Vec<Stage> = self.stages.keys().filter(|stage| stage.job == job).cloned().collect();
            for stage in stages {
                self.recruit(&stage, &self.everybody(), out);
            }
        }
    }
}
