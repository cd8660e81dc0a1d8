//! Shard reassignment within a step.
//!
//! Shards that were lost, failed, returned or deferred are leased (assigned) to the available workers. The shards of
//! one load unit, a range that is read together, go to the same worker. Shards that are suspected of crashing workers
//! wait until an idle worker can run one of them in isolation.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{SchedulingContext, StageRun};
use crate::command::SchedulerCommand;
use crate::id::{FencingToken, WorkerId};
use crate::lease::StepRun;
use crate::membership::WorkerMembership;
use crate::placement::{ShardLayout, WorkerWeights, split_proportionally};
use crate::poison_shards::RecentLosses;
use crate::scheduling_note::{DisplayShards, SchedulingNoteKind};
use crate::stage::{push_merged, single_range};

/// The index of a load unit, and shard ranges within it. Each range has a tag, such as the worker that it was taken
/// from.
type UnitRanges<T> = (usize, Vec<(T, Range<u32>)>);

type UnitRangeList<T> = Vec<UnitRanges<T>>;

impl StageRun {
    /// Reassigns unassigned shards, avoiding the worker `avoid` if possible. Shards that must run in isolation are
    /// queued instead.
    pub fn reassign(&mut self, missing: Vec<Range<u32>>, avoid: Option<WorkerId>, cx: &mut SchedulingContext) {
        let Some(step) = self.step.as_mut() else { return };
        let max_attempts = cx.options.max_attempts;
        let suspects = missing.iter().flat_map(|range| step.suspects(range.clone()));
        let isolated: Vec<(u32, String)> = suspects
            .filter(|(_, history)| RecentLosses::requires_isolation(history, max_attempts))
            .map(|(shard, history)| (shard, history.causes.join("; ")))
            .collect();
        if isolated.is_empty() {
            return self.distribute(missing, avoid, cx);
        }
        // Cut the isolated shards out of the ranges.
        let mut ordinary_ranges = Vec::new();
        for range in missing {
            let mut cursor = range.start;
            for (shard, _) in isolated.iter().filter(|(shard, _)| range.contains(shard)) {
                ordinary_ranges.extend((cursor < *shard).then_some(cursor..*shard));
                cursor = shard + 1;
            }
            ordinary_ranges.extend((cursor < range.end).then_some(cursor..range.end));
        }
        for (shard, causes) in isolated {
            if let Some(step) = self.step.as_mut() {
                step.queue_for_isolation(shard);
            }
            let text = format!("shard {shard} is computed alone from now on, because it may have crashed its workers: {causes}");
            self.emit_note(SchedulingNoteKind::Suspected, None, single_range(shard..shard + 1), text, cx);
        }
        self.distribute(ordinary_ranges, avoid, cx);
    }

    /// Leases the deferred shards if a worker is available.
    pub fn lease_deferred(&mut self, cx: &mut SchedulingContext) {
        let deferred = self.step.as_mut().map(StepRun::take_deferred).unwrap_or_default();
        self.distribute(deferred, None, cx);
    }

    /// Leases shards of the current step to the available workers, or defers them if there are none.
    ///
    /// A unit goes to the worker that has preloaded it or owns it. The remaining units are distributed by weight.
    fn distribute(&mut self, missing: Vec<Range<u32>>, avoid: Option<WorkerId>, cx: &mut SchedulingContext) {
        if missing.is_empty() {
            return;
        }
        let weights = self.eligible_weights(avoid, cx);
        if weights.is_empty() {
            return self.defer_shards(missing);
        }
        let mut assignments = ShardLayout::new();
        let mut unowned = UnitRangeList::new();
        for (unit, ranges) in self.group_by_unit(missing.into_iter().map(|range| ((), range))) {
            match self.preferred_worker(unit, &weights) {
                Some(worker) => add_ranges(&mut assignments, worker, ranges),
                None => unowned.push((unit, ranges)),
            }
        }
        for (worker, (_, ranges)) in distribute_by_weight(unowned, &weights) {
            add_ranges(&mut assignments, worker, ranges);
        }
        let token = self.issue_token(cx);
        for (worker, ranges) in assignments {
            self.lease_shards(worker, token, merge_adjacent(ranges), cx);
        }
    }

    /// Returns the weights of the unreserved members, without `avoid` unless it is the only one.
    fn eligible_weights(&self, avoid: Option<WorkerId>, cx: &SchedulingContext) -> WorkerWeights {
        let mut weights = self.unreserved_weights(cx.workers);
        if let Some(avoid) = avoid.filter(|_| weights.len() > 1) {
            weights.remove(&avoid);
        }
        weights
    }

    /// Returns the preferred worker for a unit: a ready worker that has preloaded it, or else its current owner.
    fn preferred_worker(&self, unit: usize, weights: &WorkerWeights) -> Option<WorkerId> {
        let is_ready = |worker: &WorkerId| self.members.get(worker).is_some_and(|member| member.ready);
        let preloading_worker = self.promised_units.get(&unit).copied().filter(is_ready);
        preloading_worker
            .filter(|worker| weights.contains_key(worker))
            .or(self.unit_owners[unit].filter(|worker| weights.contains_key(worker)))
    }

    /// Splits ranges at unit boundaries and groups them by unit, so that each unit is loaded by only one worker.
    pub(super) fn group_by_unit<T: Copy>(&self, missing: impl IntoIterator<Item = (T, Range<u32>)>) -> UnitRangeList<T> {
        let mut groups = UnitRangeList::new();
        for (tag, Range { mut start, end }) in missing {
            let mut unit = self.unit_of_shard(start);
            while start < end {
                let piece_end = end.min(self.cuts[unit + 1]);
                match groups.last_mut() {
                    Some((last, ranges)) if *last == unit => ranges.push((tag, start..piece_end)),
                    _ => groups.push((unit, vec![(tag, start..piece_end)])),
                }
                start = piece_end;
                unit += 1;
            }
        }
        groups
    }

    /// Grants the worker an additional lease in the current step, and makes it the owner of the affected units.
    fn lease_shards(&mut self, worker: WorkerId, token: FencingToken, ranges: Vec<Range<u32>>, cx: &mut SchedulingContext) {
        for range in &ranges {
            for unit in self.unit_of_shard(range.start)..=self.unit_of_shard(range.end - 1) {
                if self.unit_owners[unit] != Some(worker) && self.promised_units.get(&unit) != Some(&worker) {
                    self.cold_workers.insert(worker);
                }
                self.unit_owners[unit] = Some(worker);
            }
        }
        self.is_layout_stale = true;
        let Some(run) = self.step.as_mut() else { return };
        run.grant(worker, token, ranges.clone(), cx.now);
        let (stage, step) = (self.stage.clone(), run.step);
        cx.out.push(SchedulerCommand::Compute { worker, stage, step, token, ranges });
    }

    fn defer_shards(&mut self, ranges: Vec<Range<u32>>) {
        if let Some(step) = self.step.as_mut() {
            step.defer_shards(ranges);
        }
    }

    /// Retries a failed shard on the least loaded worker, preferring one on which it has not failed yet.
    pub fn retry(&mut self, shard: u32, failed_worker: WorkerId, message: &str, cx: &mut SchedulingContext) {
        let Some(step) = self.step.as_ref() else { return };
        let text = format!("shard {shard} failed on worker {failed_worker} and is tried again: {message}");
        let needs_isolation =
            step.loss_history(shard).is_some_and(|s| RecentLosses::requires_isolation(s, cx.options.max_attempts));
        let least_loaded = self.unreserved_weights(cx.workers).into_iter().min_by_key(|(worker, weight)| {
            // Shift into fixed point, so that the division by the weight keeps its precision.
            let outstanding = u128::from(step.outstanding_shards(*worker)) << 32;
            (step.failed_on(shard, *worker), outstanding / u128::from(*weight), *worker)
        });
        self.emit_note(SchedulingNoteKind::Retried, Some(failed_worker), single_range(shard..shard + 1), text, cx);
        match least_loaded {
            _ if needs_isolation => self.reassign(single_range(shard..shard + 1), None, cx),
            Some((worker, _)) => {
                let token = self.issue_token(cx);
                self.lease_shards(worker, token, single_range(shard..shard + 1), cx);
            }
            None => self.defer_shards(single_range(shard..shard + 1)),
        }
    }

    /// Reassigns shards that a worker returned uncomputed. This does not count as a failed attempt.
    pub fn handle_returned_shards(&mut self, worker: WorkerId, missing: Vec<Range<u32>>, cx: &mut SchedulingContext) {
        if !missing.is_empty() {
            let text = format!(
                "worker {worker} gave back {} because another shard in the same assignment failed",
                DisplayShards(&missing)
            );
            self.emit_note(SchedulingNoteKind::Retried, Some(worker), missing.clone(), text, cx);
            self.reassign(missing, Some(worker), cx);
        }
    }

    /// Returns the number of shards that are waiting to run in isolation.
    pub fn pending_isolation_count(&self) -> usize {
        self.step.as_ref().map_or(0, |step| step.pending_isolation().len())
    }

    /// Returns the unreserved workers that could run the next suspect shard, with those on which it has not failed
    /// first.
    pub fn isolation_candidates(&self, workers: &WorkerMembership) -> Vec<WorkerId> {
        let next_shard = self.step.as_ref().and_then(|step| step.pending_isolation().first().copied());
        let mut candidates: Vec<WorkerId> = self.unreserved_weights(workers).into_keys().collect();
        let has_failed =
            |worker: &WorkerId| next_shard.zip(self.step.as_ref()).is_some_and(|(shard, step)| step.failed_on(shard, *worker));
        candidates.sort_by_key(|worker| (has_failed(worker), *worker));
        candidates
    }

    /// Leases the next suspect shard to an idle worker, and returns the shard. The owner of its unit does not change.
    pub fn run_in_isolation(&mut self, worker: WorkerId, cx: &mut SchedulingContext) -> Option<u32> {
        let token = self.issue_token(cx);
        let run = self.step.as_mut()?;
        let (shard, step) = (run.pop_pending_isolation()?, run.step);
        run.grant(worker, token, single_range(shard..shard + 1), cx.now);
        let ranges = single_range(shard..shard + 1);
        cx.out.push(SchedulerCommand::Compute { worker, stage: self.stage.clone(), step, token, ranges });
        Some(shard)
    }
}

fn add_ranges(assignments: &mut ShardLayout, worker: WorkerId, ranges: Vec<((), Range<u32>)>) {
    assignments.entry(worker).or_default().extend(ranges.into_iter().map(|(_, range)| range));
}

/// Sorts disjoint ranges and merges adjacent ones.
fn merge_adjacent(mut ranges: Vec<Range<u32>>) -> Vec<Range<u32>> {
    ranges.sort_by_key(|range| range.start);
    let mut merged = Vec::new();
    ranges.into_iter().for_each(|range| push_merged(&mut merged, range));
    merged
}

/// Distributes units among workers in contiguous runs, in proportion to their weights.
pub(super) fn distribute_by_weight<T>(units: UnitRangeList<T>, weights: &WorkerWeights) -> Vec<(WorkerId, UnitRanges<T>)> {
    let size = |(_, ranges): &UnitRanges<T>| ranges.iter().map(|(_, range)| range.end - range.start).sum();
    let sizes: Vec<u32> = units.iter().map(size).collect();
    let (workers, shares): (Vec<WorkerId>, Vec<u128>) =
        weights.iter().map(|(worker, weight)| (*worker, u128::from(*weight))).unzip();
    units.into_iter().zip(split_proportionally(&sizes, &shares)).map(|(piece, index)| (workers[index], piece)).collect()
}

/// Groups assigned items by worker.
pub(super) fn group_by_worker<T>(assigned: Vec<(WorkerId, T)>) -> BTreeMap<WorkerId, Vec<T>> {
    let mut groups = BTreeMap::<WorkerId, Vec<T>>::new();
    for (worker, piece) in assigned {
        groups.entry(worker).or_default().push(piece);
    }
    groups
}
