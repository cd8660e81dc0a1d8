//! Invariant: no shard is orphaned.
//!
//! After every scheduler event, each shard of a step is accepted, leased to a live worker, or waiting. A shard does not
//! wait for more than a second while a worker could take it.
//!
//! A suspected poison shard is an exception, because it needs a worker to itself. It may wait until a reserved worker
//! is free, or while all candidate workers are loading shards.

use std::collections::BTreeMap;

use sheaf_cluster::{Engine, Millis, Stage, WorkerId};

use super::{Book, Fact, Invariant};

/// The maximum time that shards may wait while workers are available.
const PATIENCE: Millis = Millis(1_000);

#[derive(Default)]
pub(super) struct NothingForgotten {
    now: Millis,
    /// For each stage, the time since which shards have been waiting although workers are available.
    waits: BTreeMap<Stage, Millis>,
}

impl Invariant for NothingForgotten {
    fn name(&self) -> &'static str {
        "no orphaned shards"
    }

    fn see(&mut self, fact: &Fact<'_>, book: &Book) -> Result<(), String> {
        match fact {
            Fact::Leads { .. } => self.waits.clear(),
            Fact::Event { now, .. } => self.now = self.now.max(*now),
            Fact::Settled { engine } => {
                for stage in book.ledger.stages.keys() {
                    self.check(engine, stage, book)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl NothingForgotten {
    fn check(&mut self, engine: &Engine, stage: &Stage, book: &Book) -> Result<(), String> {
        let ledger = &book.ledger;
        let Some(progress) = engine.progress(stage) else { return Err(format!("the scheduler has no record of {stage}")) };
        let Some(open) = ledger.stages.get(stage) else { return Ok(()) };
        let Some(step) = open.step.as_ref() else { return Ok(()) };
        let nobodys: Vec<usize> =
            (0..step.counts.len()).filter(|shard| step.counts[*shard] == 0 && step.owners[*shard].is_empty()).collect();
        if nobodys.len() != progress.waiting as usize {
            let waiting = progress.waiting;
            return Err(format!("shards {nobodys:?} of {stage} step {} are unassigned, but the scheduler reports {waiting} waiting", step.step));
        }
        let workers = engine.workers();
        let kept = workers.iter().any(|worker| worker.reserved.is_some());
        // A worker only counts as loading if the scheduler and the reference model agree.
        let reads = |own: &WorkerId| workers.iter().any(|worker| worker.worker == *own && worker.reading) && ledger.reads(*own);
        let candidates = ledger.candidates(open);
        let all_read = !candidates.is_empty() && candidates.iter().all(reads);
        if nobodys.is_empty() || kept || all_read || !ledger.somebody_takes_leases() {
            self.waits.remove(stage);
            return Ok(());
        }
        let since = *self.waits.entry(stage.clone()).or_insert(self.now);
        match self.now.since(since) > PATIENCE {
            true => Err(format!("shards {nobodys:?} of {stage} step {} have been waiting since {since} although workers are available", step.step)),
            false => Ok(()),
        }
    }
}
