//! Worker loss handling: reassigns a lost worker's shards and detects poison shards.
//!
//! A poison shard crashes every worker that computes it. A shard that is suspected of this runs in isolation on a
//! reserved worker; the `poison_shards` module describes the rules.

use std::sync::Arc;

use super::{Engine, context};
use crate::command::Command;
use crate::durable::FailKind;
use crate::id::{Stage, WorkerId};
use crate::lease::Lost;
use crate::run::Context;
use crate::stage::count;

/// A confirmed poison shard, with the error message for its job.
struct Poison {
    stage: Stage,
    shard: u32,
    message: String,
}

impl Engine {
    /// Handles the loss of a worker, whether it crashed or the scheduler disconnected it.
    pub(super) fn lose(&mut self, worker: WorkerId, reason: &str, out: &mut Vec<Command>) {
        self.withdraw(worker, Some(reason), out);
    }

    /// Removes a worker from all stages and reassigns its outstanding shards. `reason` is `None` after a completed
    /// drain.
    pub(super) fn withdraw(&mut self, worker: WorkerId, reason: Option<&str>, out: &mut Vec<Command>) {
        // A draining worker may have been killed for shutting down too slowly, so its loss is not blamed on a shard.
        let leaving = self.workers.draining().contains(&worker);
        let alone = !self.reads(worker);
        let kept = self.workers.reserved().contains_key(&worker);
        let set_apart = self.workers.reserved().get(&worker).and_then(|kept| kept.shard);
        if !self.workers.remove(worker) {
            return;
        }
        let taken = self.stages.iter_mut().filter_map(|(stage, run)| Some((stage.clone(), run.remove(worker)?)));
        let lost: Vec<(Stage, Lost)> = taken.collect();
        if let Some(reason) = reason {
            for (stage, lost) in &lost {
                if let Some(run) = self.stages.get(stage) {
                    run.note_loss(worker, &lost.owed, reason, context!(self, &mut *out));
                }
            }
            if !leaving && let Some(poison) = self.blame(worker, reason, set_apart, &lost, alone) {
                let Poison { stage, shard, message } = poison;
                self.give_up(&stage.job.clone(), FailKind::Data, message, Some((stage, shard)), out);
            }
        }
        for (stage, lost) in lost {
            if let Some(run) = self.stages.get_mut(&stage) {
                run.again(lost.missing, None, context!(self, &mut *out));
            }
        }
        // Assign the shards that were held back for this worker while it was reserved for a suspect shard.
        for run in self.stages.values_mut() {
            run.lease_waiting(context!(self, &mut *out));
        }
        self.refill(out);
        if kept {
            // The reservation has ended, so pending shards need not wait any longer.
            for run in self.stages.values_mut() {
                run.lease_waiting(context!(self, &mut *out));
            }
        }
    }

    /// Returns whether the worker is preloading shards for any stage. Preloading a poison shard can also crash it.
    pub(super) fn reads(&self, worker: WorkerId) -> bool {
        self.stages.values().any(|run| run.is_read_by(worker))
    }

    /// Records the loss against every shard that was outstanding on the worker, and returns the poison shard if one is
    /// confirmed.
    ///
    /// A shard is confirmed only if it was the worker's only outstanding shard and the worker was not preloading
    /// others.
    fn blame(
        &mut self,
        worker: WorkerId,
        reason: &str,
        set_apart: Option<u32>,
        lost: &[(Stage, Lost)],
        alone: bool,
    ) -> Option<Poison> {
        self.losses.forget(self.now);
        let number = set_apart.is_none().then(|| self.losses.add(self.now));
        let end: Arc<str> = format!("worker {worker}: {reason}").into();
        let owed: u32 = lost.iter().map(|(_, lost)| count(&lost.owed)).sum();
        for (stage, lost) in lost {
            let Some(run) = self.stages.get_mut(stage) else { continue };
            let name = run.name().to_owned();
            let Some(step) = run.step.as_mut() else { continue };
            for shard in lost.owed.iter().cloned().flatten() {
                let suspicion = step.suspect(shard, Arc::clone(&end), number);
                if alone && owed == 1 && suspicion.count() >= self.losses.needed(suspicion, self.options.max_attempts) {
                    let (times, ends) = (suspicion.count(), suspicion.ends.join("; "));
                    self.losses.explain(suspicion);
                    let message =
                        format!("shard {shard} of {name} crashed {times} workers, the last of which was computing only this shard: {ends}");
                    return Some(Poison { stage: stage.clone(), shard, message });
                }
            }
        }
        None
    }

    /// Reserves workers for suspect shards that must run in isolation, assigns those shards, and releases workers that
    /// are no longer needed.
    pub(super) fn serve_suspects(&mut self, out: &mut Vec<Command>) {
        // A worker that is released in the first round may be needed at once for another stage's suspect shards.
        if self.serve_round(out) {
            self.serve_round(out);
        }
    }

    /// Runs one round of reserving, assigning and releasing. Returns whether a worker was released.
    fn serve_round(&mut self, out: &mut Vec<Command>) -> bool {
        if self.workers.reserved().is_empty() && self.stages.values().all(|run| run.apart() == 0) {
            return false;
        }
        self.keep_workers();
        let mut released = false;
        let kept: Vec<_> = self.workers.reserved().iter().map(|(worker, kept)| (*worker, kept.clone())).collect();
        for (worker, kept) in kept {
            let busy = kept.shard.is_some_and(|shard| {
                self.stages.get(&kept.stage).and_then(|run| run.step.as_ref()).is_some_and(|step| step.owes(worker, shard))
            });
            if busy {
                continue;
            }
            let idle = self.owed(worker) == 0 && !self.reads(worker);
            let leaving = self.workers.draining().contains(&worker);
            let run = self.stages.get_mut(&kept.stage).filter(|run| run.apart() > 0 && !leaving);
            match run {
                Some(run) if idle => {
                    let shard = run.run_alone(worker, context!(self, &mut *out));
                    self.workers.reserve(worker, kept.stage, shard);
                }
                Some(_) => self.workers.reserve(worker, kept.stage, None),
                None => {
                    self.workers.release(worker);
                    released = true;
                }
            }
        }
        if released {
            for run in self.stages.values_mut() {
                run.lease_waiting(context!(self, &mut *out));
            }
            // A suspect shard may have been waiting for a worker that is now draining, so reserve another one.
            self.serve_suspects(out);
        }
        released
    }

    /// Reserves workers for suspect shards: at most half of the workers (at least one), and no more than there are
    /// shards waiting.
    fn keep_workers(&mut self) {
        let stages: Vec<Stage> = self.stages.iter().filter(|(_, run)| run.apart() > 0).map(|(stage, _)| stage.clone()).collect();
        for stage in stages {
            let most = (self.workers.taking() / 2).max(1);
            let Some(run) = self.stages.get(&stage) else { continue };
            let waiting = self.workers.reserved().values().filter(|kept| kept.stage == stage && kept.shard.is_none()).count();
            let room = most.saturating_sub(self.workers.reserved().len());
            let wanted = run.apart().saturating_sub(waiting).min(room);
            if wanted == 0 {
                continue;
            }
            let mut free = run.loners(&self.workers);
            free.retain(|worker| !self.reads(*worker));
            // Prefer the workers with the fewest outstanding shards, which will be idle soonest.
            free.sort_by_cached_key(|worker| self.owed(*worker));
            for worker in free.into_iter().take(wanted) {
                self.workers.reserve(worker, stage.clone(), None);
            }
        }
    }
}
