//! Workers that cannot do what others may be able to: a folder is not mounted or not allowed there, its disk is full. Such a
//! worker gets nothing more of the job, and what it owed goes to others. A job fails of it only when nobody else is there.
//!
//! ```text
//! (takes part) ─ own failure, others are there ─▶ set aside for the job ─ nobody else for a while ─▶ (asked once more)
//!                    └ nobody else is there ─▶ like any other failure
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::{Engine, Sender, context};
use crate::command::Command;
use crate::id::{JobId, Millis, Stage, WorkerId};
use crate::run::Context;

/// For how long a job waits for a worker that can, before those that could not are asked again.
const PATIENCE: Millis = Millis(30_000);

/// Who is set aside, by job.
#[derive(Debug, Clone, Default)]
pub(super) struct Aside {
    workers: BTreeMap<JobId, BTreeSet<WorkerId>>,
    /// Since when nobody else has been there.
    alone: BTreeMap<JobId, Millis>,
}

impl Aside {
    /// Whether a worker may take part in a job.
    pub fn admits(&self, job: &JobId, worker: WorkerId) -> bool {
        self.workers.get(job).is_none_or(|aside| !aside.contains(&worker))
    }

    /// Forgets a job that has ended.
    pub fn forget(&mut self, job: &JobId) {
        self.workers.remove(job);
        self.alone.remove(job);
    }
}

impl Engine {
    /// Takes a worker out of a job because of a failure that is its own; false where the failure has to be judged like any other.
    pub(super) fn set_aside(&mut self, from: &Sender, shard: u32, message: &str, out: &mut Vec<Command>) -> bool {
        let Sender { worker, stage, token } = from;
        if !self.somebody(&stage.job, Some(*worker)) {
            return false;
        }
        let Some(run) = self.stages.get_mut(stage) else { return false };
        let Some(missing) = run.expel((*worker, *token), shard, message, context!(self, &mut *out)) else {
            // It answers an order that is over.
            return true;
        };
        self.aside.workers.entry(stage.job.clone()).or_default().insert(*worker);
        out.push(Command::CloseStage { worker: *worker, stage: stage.clone() });
        run.again(missing, None, context!(self, &mut *out));
        // A stage for few workers gets another one.
        self.recruit(stage, &self.everybody(), out);
        self.finish_drains(out);
        true
    }

    /// Whether anybody may take shards of a job, leaving one worker out.
    fn somebody(&self, job: &JobId, without: Option<WorkerId>) -> bool {
        let takes = |worker: WorkerId| self.workers.weight(worker).is_some() && self.aside.admits(job, worker);
        self.everybody().into_iter().any(|worker| Some(worker) != without && takes(worker))
    }

    /// Asks those again that were set aside where nobody else has come.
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
