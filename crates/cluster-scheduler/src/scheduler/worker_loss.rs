//! Worker loss handling: reassigns a lost worker's outstanding (assigned but undelivered) shards and detects poison
//! shards.
//!
//! A poison shard crashes every worker that computes it. A shard that is suspected of this runs in isolation on a
//! reserved worker; the `poison_shards` module describes the rules.

use std::sync::Arc;

use super::{SchedulerStateMachine, context};
use crate::command::SchedulerCommand;
use crate::id::{StageId, WorkerId};
use crate::lease::RevokedShards;
use crate::replicated_state::FailKind;
use crate::stage::count_shards;
use crate::stage_run::SchedulingContext;

/// A confirmed poison shard, with the error message for its job.
struct PoisonShard {
    stage: StageId,
    shard: u32,
    message: String,
}

impl SchedulerStateMachine {
    /// Handles the loss of a worker, whether it crashed or the scheduler disconnected it.
    pub(super) fn handle_worker_loss(&mut self, worker: WorkerId, reason: &str, out: &mut Vec<SchedulerCommand>) {
        let had_gang = self.gangs.uses_worker(worker);
        self.gangs.remove_worker(worker, reason, out);
        self.remove_worker(worker, Some(reason), out);
        if had_gang {
            self.finish_drains(out);
        }
    }

    /// Removes a worker from all stages and reassigns its outstanding shards. `reason` is `None` after a completed
    /// drain.
    pub(super) fn remove_worker(&mut self, worker: WorkerId, reason: Option<&str>, out: &mut Vec<SchedulerCommand>) {
        // A draining worker may have been killed for shutting down too slowly, so its loss is not blamed on a shard.
        let was_draining = self.workers.draining().contains(&worker);
        let was_not_preloading = !self.is_preloading(worker);
        let was_reserved = self.workers.reserved().contains_key(&worker);
        let isolated_shard = self.workers.reserved().get(&worker).and_then(|reservation| reservation.shard);
        if !self.workers.remove(worker) {
            return;
        }
        let revoked_by_stage =
            self.stages.iter_mut().filter_map(|(stage, run)| Some((stage.clone(), run.remove_worker(worker)?)));
        let revoked: Vec<(StageId, RevokedShards)> = revoked_by_stage.collect();
        // Log the loss, and fail the job if it confirms a poison shard.
        if let Some(reason) = reason {
            self.workers.record_loss();
            for (stage, revoked) in &revoked {
                if let Some(run) = self.stages.get(stage) {
                    run.log_worker_loss(worker, &revoked.outstanding, reason, context!(self, &mut *out));
                }
            }
            if !was_draining
                && let Some(poison) = self.attribute_loss(worker, reason, isolated_shard, &revoked, was_not_preloading)
            {
                let PoisonShard { stage, shard, message } = poison;
                self.fail_job_with_shard(&stage.job.clone(), FailKind::Data, message, Some((stage, shard)), out);
            }
        }
        for (stage, revoked) in revoked {
            if let Some(run) = self.stages.get_mut(&stage) {
                run.reassign(revoked.to_reassign, None, context!(self, &mut *out));
            }
        }
        // Assign the shards that were held back for this worker while it was reserved for a suspect shard.
        for run in self.stages.values_mut() {
            run.lease_deferred(context!(self, &mut *out));
        }
        self.refill_limited_stages(out);
        if was_reserved {
            // The reservation has ended, so pending shards need not wait any longer.
            for run in self.stages.values_mut() {
                run.lease_deferred(context!(self, &mut *out));
            }
        }
    }

    /// Returns whether the worker is preloading shards for any stage. Preloading a poison shard can also crash it.
    pub(super) fn is_preloading(&self, worker: WorkerId) -> bool {
        self.stages.values().any(|run| run.is_preloading(worker))
    }

    /// Records the loss against every shard that was outstanding on the worker, and returns the poison shard if one is
    /// confirmed.
    ///
    /// A shard is confirmed only if it was the worker's only outstanding shard and the worker was not preloading
    /// others.
    fn attribute_loss(
        &mut self,
        worker: WorkerId,
        reason: &str,
        isolated_shard: Option<u32>,
        revoked: &[(StageId, RevokedShards)],
        was_not_preloading: bool,
    ) -> Option<PoisonShard> {
        self.losses.evict_expired(self.now);
        // The loss of a worker that ran a shard in isolation is not added to the cluster's recent losses.
        let loss_id = isolated_shard.is_none().then(|| self.losses.add(self.now));
        let cause: Arc<str> = format!("worker {worker}: {reason}").into();
        let outstanding_count: u32 = revoked.iter().map(|(_, revoked)| count_shards(&revoked.outstanding)).sum();
        for (stage, revoked) in revoked {
            let Some(run) = self.stages.get_mut(stage) else { continue };
            let name = run.name().to_owned();
            let Some(step) = run.step.as_mut() else { continue };
            for shard in revoked.outstanding.iter().cloned().flatten() {
                let loss_history = step.record_worker_loss(shard, Arc::clone(&cause), loss_id);
                if was_not_preloading
                    && outstanding_count == 1
                    && self.losses.confirms_poison(loss_history, self.options.max_attempts)
                {
                    let (crash_count, causes) = (loss_history.count(), loss_history.causes.join("; "));
                    self.losses.remove_explained(loss_history);
                    let message = format!(
                        "shard {shard} of {name} crashed {crash_count} workers, the last of which was computing only this \
                             shard: {causes}"
                    );
                    return Some(PoisonShard { stage: stage.clone(), shard, message });
                }
            }
        }
        None
    }

    /// Reserves workers for suspect shards that must run in isolation, assigns those shards, and releases workers that
    /// are no longer needed.
    pub(super) fn schedule_suspect_shards(&mut self, out: &mut Vec<SchedulerCommand>) {
        // A worker that is released in the first round may be needed at once for another stage's suspect shards.
        if self.run_isolation_round(out) {
            self.run_isolation_round(out);
        }
    }

    /// Runs one round of reserving, assigning and releasing. Returns whether a worker was released.
    fn run_isolation_round(&mut self, out: &mut Vec<SchedulerCommand>) -> bool {
        if self.workers.reserved().is_empty() && self.stages.values().all(|run| run.pending_isolation_count() == 0) {
            return false;
        }
        self.reserve_isolation_workers();
        let mut any_released = false;
        let reservations: Vec<_> =
            self.workers.reserved().iter().map(|(worker, reservation)| (*worker, reservation.clone())).collect();
        for (worker, reservation) in reservations {
            let is_running_suspect = reservation.shard.is_some_and(|shard| {
                self.stages
                    .get(&reservation.stage)
                    .and_then(|run| run.step.as_ref())
                    .is_some_and(|step| step.is_outstanding_on(worker, shard))
            });
            if is_running_suspect {
                continue;
            }
            let is_idle = self.outstanding_shards(worker) == 0 && !self.is_preloading(worker);
            let is_draining = self.workers.draining().contains(&worker);
            let run = self.stages.get_mut(&reservation.stage).filter(|run| run.pending_isolation_count() > 0 && !is_draining);
            // Give an idle worker the next suspect shard, keep one reserved that is busy or may be dead, and release one
            // that is no longer needed.
            match run {
                Some(run) if is_idle && self.workers.survived_last_loss(worker) => {
                    let shard = run.run_in_isolation(worker, context!(self, &mut *out));
                    self.workers.reserve(worker, reservation.stage, shard);
                }
                Some(_) => self.workers.reserve(worker, reservation.stage, None),
                None => {
                    self.workers.release(worker);
                    any_released = true;
                }
            }
        }
        if any_released {
            for run in self.stages.values_mut() {
                run.lease_deferred(context!(self, &mut *out));
            }
            // A suspect shard may have been waiting for a worker that is now draining, so reserve another one.
            self.schedule_suspect_shards(out);
        }
        any_released
    }

    /// Reserves workers for suspect shards: at most half of the workers (at least one), and no more than there are
    /// shards waiting.
    fn reserve_isolation_workers(&mut self) {
        let stages: Vec<StageId> =
            self.stages.iter().filter(|(_, run)| run.pending_isolation_count() > 0).map(|(stage, _)| stage.clone()).collect();
        for stage in stages {
            let max_reserved = (self.workers.active_count() / 2).max(1);
            let Some(run) = self.stages.get(&stage) else { continue };
            let unused_reservations = self
                .workers
                .reserved()
                .values()
                .filter(|reservation| reservation.stage == stage && reservation.shard.is_none())
                .count();
            let capacity = max_reserved.saturating_sub(self.workers.reserved().len());
            let reserve_count = run.pending_isolation_count().saturating_sub(unused_reservations).min(capacity);
            if reserve_count == 0 {
                continue;
            }
            let mut candidates = run.isolation_candidates(&self.workers);
            candidates.retain(|worker| !self.is_preloading(*worker));
            // Prefer the workers with the fewest outstanding shards, which will be idle soonest.
            candidates.sort_by_cached_key(|worker| self.outstanding_shards(*worker));
            for worker in candidates.into_iter().take(reserve_count) {
                self.workers.reserve(worker, stage.clone(), None);
            }
        }
    }
}
