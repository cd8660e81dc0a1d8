//! Adding workers to a stage (elastic scale-out).
//!
//! A worker that joins a running stage is *promised* the load units (ranges of shards that are read together) that it
//! will take over. It preloads them, reports that it is ready, and owns exactly those units from the next step on.
//! Workers that join at the same time are promised disjoint shares.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use super::{SchedulingContext, StageMember, StageRun};
use crate::command::SchedulerCommand;
use crate::id::{FencingToken, Millis, WorkerId};
use crate::membership::WorkerMembership;
use crate::placement::{ShardLayout, WorkerWeights, layout_from_owners, place_units};
use crate::poison_shards::{RecentLosses, ShardLossHistory};
use crate::scheduling_note::{DisplayShards, SchedulingNoteKind};

/// Delay before a worker that failed to prepare is asked again.
const PREPARE_RETRY_DELAY: Millis = Millis(5_000);

impl StageRun {
    /// Adds candidate workers to the stage and sends them `OpenStage`.
    ///
    /// If the stage has a worker limit, it prefers the workers that already own the most shards of its data, then those
    /// with the least `load` from other stages per thread.
    pub fn add_workers(&mut self, candidates: &[WorkerId], load: impl Fn(WorkerId) -> u32, cx: &mut SchedulingContext) {
        let is_eligible = |id: &WorkerId| !self.members.contains_key(id) && cx.workers.weight(*id).is_some();
        let mut joiners: Vec<WorkerId> = candidates.iter().copied().filter(is_eligible).collect();
        if let Some(max) = self.max_workers {
            let active_members = self.members.keys().filter(|worker| cx.workers.weight(**worker).is_some()).count();
            let owned_shards = self.shards_per_owner();
            let owned_shards = |worker: &WorkerId| owned_shards.get(worker).copied().unwrap_or(0);
            // Shift into fixed point, so that the division by the weight keeps its precision.
            let relative_load = |worker: WorkerId| (u64::from(load(worker)) << 32) / cx.workers.weight(worker).unwrap_or(1);
            joiners.sort_by_cached_key(|worker| (Reverse(owned_shards(worker)), relative_load(*worker), *worker));
            joiners.truncate((max as usize).saturating_sub(active_members));
        }
        if joiners.is_empty() {
            return;
        }
        let has_started = self.step.is_some();
        let has_ready_member = self.members.iter().any(|(id, member)| member.ready && cx.workers.weight(*id).is_some());
        // If no member is ready, the new workers get leases immediately, so preloading would only read the shards
        // twice.
        let mut shares = if has_started && has_ready_member { self.promise_units(&joiners, cx.workers) } else { BTreeMap::new() };
        self.is_layout_stale |= !has_started || !has_ready_member;
        let token = self.issue_token(cx);
        for worker in joiners {
            // Workers that join before the first step count as ready, because their leases follow `OpenStage` on the
            // same stream.
            self.members
                .insert(worker, StageMember { open_token: token, ready: !has_started, acknowledged: false, retry_at: None });
            let preload = self.preloadable_shards(&shares.remove(&worker).unwrap_or_default(), cx);
            if !preload.is_empty() {
                let text = format!(
                    "worker {worker} joins {} and preloads {} to take them over",
                    self.describe_position(),
                    DisplayShards(&preload)
                );
                self.emit_note(SchedulingNoteKind::Joining, Some(worker), preload.clone(), text, cx);
            }
            cx.out.push(SchedulerCommand::OpenStage { worker, stage: self.stage.clone(), token, preload });
        }
        self.lease_deferred(cx);
    }

    /// Returns the owner that each unit would have once all members and `joiners` are ready.
    pub(super) fn target_owners(&self, joiners: &[WorkerId], workers: &WorkerMembership) -> Vec<WorkerId> {
        let all_workers = self.members.keys().chain(joiners);
        let weights: WorkerWeights = all_workers.filter_map(|id| workers.weight(*id).map(|weight| (*id, weight))).collect();
        let mut owners = self.unit_owners.clone();
        for (unit, worker) in &self.promised_units {
            owners[*unit] = Some(*worker);
        }
        place_units(&self.cuts, &owners, &weights)
    }

    /// Promises units to `joiners` and returns their shares. Earlier joiners keep their promised units, except those
    /// that move to the new ones.
    fn promise_units(&mut self, joiners: &[WorkerId], workers: &WorkerMembership) -> ShardLayout {
        let target = self.target_owners(joiners, workers);
        self.promised_units.retain(|unit, worker| target[*unit] == *worker);
        let joiner_units = target.iter().enumerate().filter(|(_, worker)| joiners.contains(worker));
        self.promised_units.extend(joiner_units.map(|(unit, worker)| (unit, *worker)));
        layout_from_owners(&self.cuts, target.into_iter().map(|worker| joiners.contains(&worker).then_some(worker)))
    }

    /// Handles a worker's `Prepared` response to `OpenStage`.
    pub fn handle_prepared(&mut self, worker: WorkerId, token: FencingToken, cx: &mut SchedulingContext) {
        let Some(member) = self.members.get_mut(&worker).filter(|member| member.open_token == token) else { return };
        member.acknowledged = true;
        if member.ready {
            return;
        }
        (member.ready, member.retry_at) = (true, None);
        self.is_layout_stale = true;
        let share = self.promised_shards(worker);
        let text = match share.as_slice() {
            [] => format!("worker {worker} is ready {}", self.describe_position()),
            share => {
                format!("worker {worker} is ready {} and takes over {} next", self.describe_position(), DisplayShards(share))
            }
        };
        self.emit_note(SchedulingNoteKind::Joining, Some(worker), share, text, cx);
        self.lease_deferred(cx);
    }

    /// Returns the shards that are promised to a worker.
    fn promised_shards(&self, worker: WorkerId) -> Vec<Range<u32>> {
        let mut share = Vec::new();
        for unit in self.promised_units.iter().filter(|(_, owner)| **owner == worker).map(|(unit, _)| *unit) {
            crate::stage::push_merged(&mut share, self.cuts[unit]..self.cuts[unit + 1]);
        }
        share
    }

    /// Returns the parts of `share` that are safe to preload. A shard that runs in isolation, because it is suspected
    /// of crashing workers, is read only by the worker that runs it.
    fn preloadable_shards(&self, share: &[Range<u32>], cx: &SchedulingContext) -> Vec<Range<u32>> {
        let Some(step) = &self.step else { return share.to_vec() };
        let mut safe_ranges = Vec::new();
        for range in share {
            let mut start = range.start;
            let is_isolated =
                |(_, history): &(u32, &ShardLossHistory)| RecentLosses::requires_isolation(history, cx.options.max_attempts);
            for (shard, _) in step.suspects(range.clone()).filter(is_isolated) {
                safe_ranges.push(start..shard);
                start = shard + 1;
            }
            safe_ranges.push(start..range.end);
        }
        safe_ranges.retain(|range| !range.is_empty());
        safe_ranges
    }

    /// Returns whether the worker is preloading promised units. That can crash it regardless of its outstanding shards.
    pub fn is_preloading(&self, worker: WorkerId) -> bool {
        let is_preparing = self.members.get(&worker).is_some_and(|member| !member.acknowledged && member.retry_at.is_none());
        is_preparing && self.promised_units.values().any(|owner| *owner == worker)
    }

    /// Handles a failure to prepare by scheduling a retry. Returns false if `token` is not that of a pending
    /// `OpenStage`.
    pub fn handle_prepare_failure(
        &mut self,
        worker: WorkerId,
        token: FencingToken,
        message: &str,
        cx: &mut SchedulingContext,
    ) -> bool {
        let is_pending = |member: &&mut StageMember| member.open_token == token && !member.acknowledged;
        let Some(member) = self.members.get_mut(&worker).filter(is_pending) else { return false };
        member.retry_at = Some(cx.now.plus(PREPARE_RETRY_DELAY));
        let text = format!("worker {worker} failed to prepare for the stage and retries in {PREPARE_RETRY_DELAY} ms: {message}");
        self.emit_note(SchedulingNoteKind::Retried, Some(worker), Vec::new(), text, cx);
        true
    }

    /// Removes a worker after a worker-local failure, and returns the shards that must be reassigned.
    ///
    /// Returns `None` if `token` is neither that of a lease on the shard nor that of a pending `OpenStage`.
    pub fn exclude_worker(
        &mut self,
        sender: (WorkerId, FencingToken),
        shard: u32,
        message: &str,
        cx: &mut SchedulingContext,
    ) -> Option<Vec<Range<u32>>> {
        let (worker, token) = sender;
        let member = self.members.get(&worker)?;
        let is_preparing = member.open_token == token && !member.acknowledged;
        let failure = self.step.as_mut().and_then(|step| step.record_failure(worker, token, shard, cx.now));
        if !is_preparing && failure.is_none() {
            return None;
        }
        let mut missing = self.remove_worker(worker).unwrap_or_default().to_reassign;
        if failure.is_some_and(|failure| failure.needs_reassignment) {
            missing.push(shard..shard + 1);
            missing.sort_by_key(|range| range.start);
        }
        let text = format!("worker {worker} is excluded from the job and its shards are reassigned: {message}");
        self.emit_note(SchedulingNoteKind::Excluded, Some(worker), missing.clone(), text, cx);
        Some(missing)
    }

    /// Resends `OpenStage` to the workers that failed to prepare and whose retry delay has passed.
    pub fn retry_preparation(&mut self, cx: &mut SchedulingContext) {
        let is_due = |member: &StageMember| member.retry_at.is_some_and(|retry_at| retry_at <= cx.now);
        let due: Vec<WorkerId> = self.members.iter().filter(|(_, member)| is_due(member)).map(|(id, _)| *id).collect();
        for worker in due {
            let token = self.issue_token(cx);
            let preload = self.preloadable_shards(&self.promised_shards(worker), cx);
            if let Some(member) = self.members.get_mut(&worker) {
                (member.open_token, member.retry_at) = (token, None);
            }
            cx.out.push(SchedulerCommand::OpenStage { worker, stage: self.stage.clone(), token, preload });
        }
    }
}
