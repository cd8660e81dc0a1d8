//! Invariant: no shard is orphaned.
//!
//! After every scheduler event, each shard of a step is accepted, leased to a live worker, or waiting. A shard does not
//! wait for more than a second while a worker could take it.
//!
//! A suspected poison shard is an exception, because it needs a worker to itself. It may wait until a reserved worker
//! is free, or while all candidate workers are loading shards.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::{Millis, SchedulerStateMachine, StageId, WorkerId};

use super::{ReferenceModel, SimInvariant, SimObservation};

/// The maximum time that shards may wait while workers are available.
const MAX_WAIT: Millis = Millis(1_000);

#[derive(Default)]
pub(super) struct NoOrphanedShards {
    now: Millis,
    /// For each stage, the time since which shards have been waiting although workers are available.
    waiting_since: BTreeMap<StageId, Millis>,
}

impl SimInvariant for NoOrphanedShards {
    fn name(&self) -> &'static str {
        "no orphaned shards"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Event { now, .. } => self.now = self.now.max(*now),
            SimObservation::Settled { engine } => {
                for stage in reference.leases().stages.keys() {
                    self.check(engine, stage, reference)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl NoOrphanedShards {
    fn check(&mut self, engine: &SchedulerStateMachine, stage: &StageId, reference: &ReferenceModel) -> Result<(), String> {
        let leases = reference.leases();
        let Some(progress) = engine.progress(stage) else { return Err(format!("the scheduler has no record of {stage}")) };
        let Some(open) = leases.stages.get(stage) else { return Ok(()) };
        let Some(step) = open.step.as_ref() else { return Ok(()) };
        let unassigned: Vec<usize> =
            (0..step.counts.len()).filter(|shard| step.counts[*shard] == 0 && step.owners[*shard].is_empty()).collect();
        if unassigned.len() != progress.unassigned_shards as usize {
            let waiting = progress.unassigned_shards;
            return Err(format!(
                "shards {unassigned:?} of {stage} step {} are unassigned, but the scheduler reports {waiting} waiting",
                step.step
            ));
        }
        let workers = engine.workers();
        let any_reserved = workers.iter().any(|worker| worker.reserved_for.is_some());
        // A worker only counts as loading if the scheduler and the reference model agree.
        let is_loading =
            |id: &WorkerId| workers.iter().any(|worker| worker.worker == *id && worker.preloading) && leases.is_loading(*id);
        let candidates = leases.candidates(open);
        let all_loading = !candidates.is_empty() && candidates.iter().all(is_loading);
        if unassigned.is_empty() || any_reserved || all_loading || !leases.has_available_worker() {
            self.waiting_since.remove(stage);
            return Ok(());
        }
        let since = *self.waiting_since.entry(stage.clone()).or_insert(self.now);
        match self.now.since(since) > MAX_WAIT {
            true => Err(format!(
                "shards {unassigned:?} of {stage} step {} have been waiting since {since} although workers are available",
                step.step
            )),
            false => Ok(()),
        }
    }
}
