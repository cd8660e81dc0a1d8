//! Shard leases: tracks which worker has been assigned which shards of a step, and validates the partial results
//! (partials) that the workers return.
//!
//! A lease is a set of shards assigned to a worker under a fencing token. A shard is *outstanding* on that worker until
//! its partial is accepted (the shard is then *covered*) or the lease is revoked. During speculative execution, a shard
//! is outstanding on two workers.
//!
//! A partial covers either a [`ShardBlock`], a subtree of the fixed reduction tree, or any range of shards if it is an
//! integer sum. The scheduler keeps one [`StepRun`] for the current step of each stage.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::coverage::{CoverageResult, ShardBlock, ShardCoverage};
use crate::id::{FencingToken, Millis, StageId, Step, Term, WorkerId};
use crate::poison_shards::ShardLossHistory;
use crate::stage::{count_shards, push_merged};

/// A lease, as shown in status output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The stage.
    pub stage: StageId,
    /// The step.
    pub step: Step,
    /// The worker that holds the lease.
    pub worker: WorkerId,
    /// The fencing token of the lease.
    pub token: FencingToken,
    /// The outstanding shards.
    pub ranges: Vec<Range<u32>>,
}

/// Issues strictly increasing fencing tokens.
#[derive(Debug, Clone)]
pub(crate) struct TokenIssuer {
    last: FencingToken,
}

impl TokenIssuer {
    pub fn new(term: Term) -> Self {
        Self { last: FencingToken { term, ..FencingToken::default() } }
    }

    pub fn term(&self) -> Term {
        self.last.term
    }

    pub fn issue(&mut self) -> FencingToken {
        self.last.generation.0 += 1;
        self.last
    }
}

/// The shards that one `Compute` command assigned to a worker.
#[derive(Debug, Clone)]
struct Lease {
    token: FencingToken,
    /// Ascending, disjoint ranges of shards.
    ranges: Vec<Range<u32>>,
}

impl Lease {
    /// Returns whether the lease includes all of `range`.
    fn includes(&self, range: &Range<u32>) -> bool {
        let index = self.ranges.partition_point(|leased| leased.end <= range.start);
        self.ranges.get(index).is_some_and(|leased| leased.start <= range.start && range.end <= leased.end)
    }

    /// Returns the parts of `range` that the lease includes.
    fn intersect(&self, range: &Range<u32>) -> Vec<Range<u32>> {
        let index = self.ranges.partition_point(|leased| leased.end <= range.start);
        let leased = self.ranges[index..].iter().take_while(|leased| leased.start < range.end);
        leased.map(|leased| leased.start.max(range.start)..leased.end.min(range.end)).collect()
    }

    /// Removes `range`, which the lease must include.
    fn remove(&mut self, range: &Range<u32>) {
        let index = self.ranges.partition_point(|leased| leased.end <= range.start);
        let leased = self.ranges[index].clone();
        let parts = [leased.start..range.start, range.end..leased.end];
        self.ranges.splice(index..=index, parts.into_iter().filter(|part| !part.is_empty()));
    }
}

/// The leases and timings of one worker in one step.
#[derive(Debug, Clone)]
struct WorkerLeases {
    leases: Vec<Lease>,
    /// Number of shards that the worker has yet to deliver.
    outstanding: u32,
    /// Total number of shards assigned to the worker.
    granted: u32,
    /// Number of shards that were accepted from the worker.
    delivered: u32,
    /// Whether a partial that is not empty was accepted from the worker.
    has_computed: bool,
    /// See [`WorkerStepStats::had_no_work`].
    had_no_work: bool,
    /// The time of the worker's first assignment.
    first_assigned: Millis,
    /// The time of the worker's most recent assignment.
    last_assigned: Millis,
    /// The time at which the worker's last outstanding shard was resolved.
    finished_at: Option<Millis>,
}

impl WorkerLeases {
    /// Subtracts `shards` from the outstanding count, and records the finish time if it reaches zero.
    fn reduce_outstanding(&mut self, shards: u32, now: Millis) {
        self.outstanding -= shards;
        if self.outstanding == 0 {
            self.finished_at = Some(now);
        }
    }
}

/// A range of shards that is outstanding on two workers: the original one and the speculative one.
#[derive(Debug, Clone, Copy)]
struct SpeculativeRange {
    /// The exclusive end of the range. Its start is the key under which it is stored.
    end: u32,
    original: WorkerId,
    speculative: WorkerId,
}

impl SpeculativeRange {
    fn involves(&self, worker: WorkerId) -> bool {
        self.original == worker || self.speculative == worker
    }
}

/// The attempt history of a shard that has failed or whose workers were lost.
#[derive(Debug, Clone, Default)]
struct ShardAttempts {
    failures: u32,
    /// The workers on which the shard has failed.
    workers: BTreeSet<WorkerId>,
    loss_history: ShardLossHistory,
}

/// The shards that were outstanding on a worker when they were revoked from it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RevokedShards {
    /// All revoked shards, in ascending order.
    pub outstanding: Vec<Range<u32>>,
    /// The revoked shards that are not outstanding on another worker and must be reassigned, in ascending order.
    pub to_reassign: Vec<Range<u32>>,
}

/// The state of a shard after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FailedAttempt {
    /// Number of failed attempts so far.
    pub attempts: u32,
    /// Whether the shard is no longer outstanding on any worker and must be reassigned.
    pub needs_reassignment: bool,
}

/// The progress and timings of one worker in a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WorkerStepStats {
    pub worker: WorkerId,
    /// Total number of shards assigned to the worker.
    pub granted: u32,
    /// Number of shards that were accepted from the worker.
    pub delivered: u32,
    /// Whether the worker's own shards all gave empty partials, as those outside a mini-batch do. Its time then says
    /// nothing about its speed. This stays set if it later takes over other shards.
    pub had_no_work: bool,
    /// The time of the worker's first assignment.
    pub first_assigned: Millis,
    /// The time of the worker's most recent assignment.
    pub last_assigned: Millis,
    /// The time at which the worker finished, or `None` while it has outstanding shards.
    pub finished_at: Option<Millis>,
    /// Number of shards that the worker has yet to deliver.
    pub outstanding: u32,
}

/// The digest of a partial without a value, whose shards take no part in the step.
pub const EMPTY_PARTIAL_DIGEST: u64 = u64::MAX;

/// The decision on a received partial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PartialVerdict {
    Accept,
    Reject(RejectionReason),
    /// The block is leased to its sender, but some of its shards are already covered, so it is rejected.
    ///
    /// Contains the uncovered shards of the block that are not outstanding on another worker and must be reassigned.
    PartlyCovered(Vec<Range<u32>>),
    /// Two copies of the same block differ.
    Nondeterministic(Range<u32>),
}

/// The reason why a partial is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionReason {
    /// The stage has not started a step.
    NoStep,
    /// The partial belongs to a different step.
    OtherStep {
        /// The step that is in progress.
        current: Step,
    },
    /// The token was issued in a different Raft term.
    OtherTerm {
        /// The term of this leader.
        current: Term,
    },
    /// The block is not part of the stage's reduction tree.
    NoSuchBlock {
        /// The number of shards in the stage.
        shards: u32,
    },
    /// The same block was already accepted.
    Repeated,
    /// Some of the shards are covered by other accepted partials.
    Covered,
    /// The worker does not hold a lease on all of the shards.
    NotLeased,
}

impl fmt::Display for RejectionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RejectionReason::NoStep => f.write_str("no step has begun"),
            RejectionReason::OtherStep { current } => write!(f, "the stage is at step {current}"),
            RejectionReason::OtherTerm { current } => write!(f, "the current term is {current}"),
            RejectionReason::NoSuchBlock { shards } => write!(f, "the tree over {shards} shards has no such block"),
            RejectionReason::Repeated => f.write_str("the block is a duplicate"),
            RejectionReason::Covered => f.write_str("some of its shards are already covered"),
            RejectionReason::NotLeased => f.write_str("the worker holds no lease on all of its shards under this token"),
        }
    }
}

/// The leases and shard coverage of one step.
#[derive(Debug, Clone)]
pub(crate) struct StepRun {
    pub step: Step,
    pub started_at: Millis,
    shards: u32,
    coverage: ShardCoverage,
    worker_leases: BTreeMap<WorkerId, WorkerLeases>,
    /// The ranges that are outstanding on two workers, keyed by first shard. No shard is ever outstanding on three.
    speculative: BTreeMap<u32, SpeculativeRange>,
    /// The attempt histories of uncovered shards, by shard number.
    attempts: BTreeMap<u32, ShardAttempts>,
    /// Uncovered shards that are not assigned to any worker.
    deferred: Vec<Range<u32>>,
    /// Shards that are suspected of crashing workers and are waiting to run in isolation. They are not included in
    /// `deferred`.
    pending_isolation: BTreeSet<u32>,
}

impl StepRun {
    pub fn new(step: Step, shards: u32, started_at: Millis) -> Self {
        Self {
            step,
            started_at,
            shards,
            coverage: ShardCoverage::new(shards),
            worker_leases: BTreeMap::new(),
            speculative: BTreeMap::new(),
            attempts: BTreeMap::new(),
            deferred: Vec::new(),
            pending_isolation: BTreeSet::new(),
        }
    }

    pub fn is_complete(&self) -> bool {
        self.coverage.is_complete()
    }

    pub fn covered(&self) -> u32 {
        self.coverage.covered()
    }

    pub fn outstanding_shards(&self, worker: WorkerId) -> u32 {
        self.worker_leases.get(&worker).map_or(0, |entry| entry.outstanding)
    }

    pub fn busy_workers(&self) -> usize {
        self.worker_leases.values().filter(|entry| entry.outstanding > 0).count()
    }

    /// Returns the number of uncovered shards that are not assigned to any worker.
    pub fn unassigned_shards(&self) -> u32 {
        count_shards(&self.deferred) + self.pending_isolation.len() as u32
    }

    /// Leases `ranges` to the worker. The shards must be uncovered and, except for speculative leases, unassigned.
    pub fn grant(&mut self, worker: WorkerId, token: FencingToken, ranges: Vec<Range<u32>>, now: Millis) {
        let new_entry = || WorkerLeases {
            leases: Vec::new(),
            outstanding: 0,
            granted: 0,
            delivered: 0,
            has_computed: false,
            had_no_work: false,
            first_assigned: now,
            last_assigned: now,
            finished_at: None,
        };
        let entry = self.worker_leases.entry(worker).or_insert_with(new_entry);
        let shards = count_shards(&ranges);
        entry.outstanding += shards;
        entry.granted += shards;
        (entry.last_assigned, entry.finished_at) = (now, None);
        entry.leases.push(Lease { token, ranges });
    }

    /// Grants a speculative lease. Each range is paired with its original worker, which must be its only holder so far.
    pub fn grant_speculative(&mut self, worker: WorkerId, token: FencingToken, ranges: &[(WorkerId, Range<u32>)], now: Millis) {
        for (original, range) in ranges {
            self.speculative.insert(range.start, SpeculativeRange { end: range.end, original: *original, speculative: worker });
        }
        let mut merged_ranges = Vec::new();
        ranges.iter().for_each(|(_, range)| push_merged(&mut merged_ranges, range.clone()));
        self.grant(worker, token, merged_ranges, now);
    }

    /// Validates a block, and marks its shards as covered if it is accepted. `term` is the leader's current term.
    pub fn submit_block(
        &mut self,
        sender: (WorkerId, FencingToken),
        term: Term,
        block: ShardBlock,
        digest: u64,
        now: Millis,
    ) -> PartialVerdict {
        // Map an invalid block to an empty range, which `submit_range` rejects.
        let range = if block.is_valid_for(self.shards) { block.range(self.shards) } else { 0..0 };
        self.submit_range(sender, term, range, digest, now)
    }

    /// Validates a partial over any range of shards, and marks them as covered if it is accepted.
    pub fn submit_range(
        &mut self,
        sender: (WorkerId, FencingToken),
        term: Term,
        range: Range<u32>,
        digest: u64,
        now: Millis,
    ) -> PartialVerdict {
        let (worker, token) = sender;
        if token.term != term {
            return PartialVerdict::Reject(RejectionReason::OtherTerm { current: term });
        }
        if range.is_empty() || range.end > self.shards {
            return PartialVerdict::Reject(RejectionReason::NoSuchBlock { shards: self.shards });
        }
        // Compare digests before checking the lease, because a late duplicate is a free determinism check.
        match self.coverage.check(range.clone(), digest) {
            CoverageResult::Duplicate => return PartialVerdict::Reject(RejectionReason::Repeated),
            CoverageResult::DigestMismatch => return PartialVerdict::Nondeterministic(range),
            CoverageResult::Overlaps => return self.handle_overlap(worker, token, range, now),
            CoverageResult::Accepted => {}
        }
        if !self.lease_mut(worker, token).is_some_and(|lease| lease.includes(&range)) {
            return PartialVerdict::Reject(RejectionReason::NotLeased);
        }
        self.coverage.insert(range.clone(), digest);
        self.reduce_outstanding(worker, range.end - range.start, now);
        if let Some(entry) = self.worker_leases.get_mut(&worker) {
            entry.delivered += range.end - range.start;
            entry.has_computed |= digest != EMPTY_PARTIAL_DIGEST;
            entry.had_no_work |= entry.delivered == entry.granted && !entry.has_computed;
        }
        // The other worker of a speculative pair no longer needs to deliver these shards.
        for (part, pair) in self.take_speculative(&range) {
            let other = if pair.original == worker { pair.speculative } else { pair.original };
            self.reduce_outstanding(other, part.end - part.start, now);
        }
        // Clear the attempt history of the covered shards.
        while let Some(shard) = self.attempts.range(range.clone()).next().map(|(shard, _)| *shard) {
            self.attempts.remove(&shard);
        }
        PartialVerdict::Accept
    }

    fn lease_mut(&mut self, worker: WorkerId, token: FencingToken) -> Option<&mut Lease> {
        // Within a step, each of a worker's leases has a different token.
        self.worker_leases.get_mut(&worker)?.leases.iter_mut().find(|lease| lease.token == token)
    }

    fn reduce_outstanding(&mut self, worker: WorkerId, shards: u32, now: Millis) {
        if let Some(entry) = self.worker_leases.get_mut(&worker) {
            entry.reduce_outstanding(shards, now);
        }
    }

    /// Removes the parts of `range` that are outstanding on two workers from the speculative ranges, and returns them
    /// in ascending order.
    fn take_speculative(&mut self, range: &Range<u32>) -> Vec<(Range<u32>, SpeculativeRange)> {
        let mut overlaps = Vec::new();
        while let Some((start, pair)) = self.speculative.range(..range.end).next_back().map(|(start, pair)| (*start, *pair)) {
            if pair.end <= range.start {
                break;
            }
            self.speculative.remove(&start);
            // Put back the parts of the speculative range that lie outside `range`.
            if start < range.start {
                self.speculative.insert(start, SpeculativeRange { end: range.start, ..pair });
            }
            if pair.end > range.end {
                self.speculative.insert(range.end, pair);
            }
            overlaps.push((start.max(range.start)..pair.end.min(range.end), pair));
        }
        overlaps.reverse();
        overlaps
    }

    /// Revokes the uncovered shards in `range` that are leased to the worker under `token`.
    fn revoke_range(&mut self, worker: WorkerId, token: FencingToken, range: &Range<u32>, now: Millis) -> RevokedShards {
        let missing = self.coverage.missing(range.clone());
        let Some(lease) = self.lease_mut(worker, token) else { return RevokedShards::default() };
        let revoked: Vec<Range<u32>> = missing.iter().flat_map(|part| lease.intersect(part)).collect();
        revoked.iter().for_each(|part| lease.remove(part));
        self.reduce_outstanding(worker, count_shards(&revoked), now);
        let missing = revoked.iter().flat_map(|part| self.end_speculation(worker, part)).collect();
        RevokedShards { outstanding: revoked, to_reassign: missing }
    }

    /// Ends speculation on `range` after it was revoked from the worker. Returns the parts that no other worker holds.
    fn end_speculation(&mut self, worker: WorkerId, range: &Range<u32>) -> Vec<Range<u32>> {
        let mut unassigned = Vec::new();
        let mut cursor = range.start;
        for (part, pair) in self.take_speculative(range) {
            debug_assert!(pair.involves(worker), "shards are revoked only from a worker that holds them");
            if cursor < part.start {
                unassigned.push(cursor..part.start);
            }
            cursor = part.end;
        }
        if cursor < range.end {
            unassigned.push(cursor..range.end);
        }
        unassigned
    }

    /// Handles a block that overlaps covered shards.
    ///
    /// If the whole block is leased to its sender, the sender will not deliver the uncovered shards separately, so they
    /// are revoked for reassignment.
    fn handle_overlap(&mut self, worker: WorkerId, token: FencingToken, range: Range<u32>, now: Millis) -> PartialVerdict {
        let is_leased = self.lease_mut(worker, token).is_some_and(|lease| lease.includes(&range));
        if !is_leased || self.coverage.missing(range.clone()).is_empty() {
            return PartialVerdict::Reject(RejectionReason::Covered);
        }
        PartialVerdict::PartlyCovered(self.revoke_range(worker, token, &range, now).to_reassign)
    }

    /// Revokes all leases of a worker that has left the stage.
    pub fn revoke(&mut self, worker: WorkerId) -> RevokedShards {
        let Some(entry) = self.worker_leases.remove(&worker) else { return RevokedShards::default() };
        let ranges = entry.leases.into_iter().flat_map(|lease| lease.ranges);
        let mut uncovered: Vec<_> = ranges.flat_map(|range| self.coverage.missing(range)).collect();
        uncovered.sort_by_key(|range| range.start);
        let missing = uncovered.iter().flat_map(|range| self.end_speculation(worker, range)).collect();
        RevokedShards { outstanding: uncovered, to_reassign: missing }
    }

    /// Records a failed attempt and revokes the shard. Returns `None` if it is not outstanding on the worker under
    /// `token`.
    pub fn record_failure(&mut self, worker: WorkerId, token: FencingToken, shard: u32, now: Millis) -> Option<FailedAttempt> {
        if shard >= self.shards {
            return None;
        }
        let revoked = self.revoke_range(worker, token, &(shard..shard + 1), now);
        if revoked.outstanding.is_empty() {
            return None;
        }
        let history = self.attempts.entry(shard).or_default();
        history.failures += 1;
        history.workers.insert(worker);
        Some(FailedAttempt { attempts: history.failures, needs_reassignment: !revoked.to_reassign.is_empty() })
    }

    /// Revokes the shards in `ranges` that are outstanding on the worker under `token`. Returns those that must be
    /// reassigned.
    pub fn return_shards(
        &mut self,
        worker: WorkerId,
        token: FencingToken,
        ranges: &[Range<u32>],
        now: Millis,
    ) -> Vec<Range<u32>> {
        let shards = self.shards;
        let valid_ranges = ranges.iter().filter(|range| range.start < range.end && range.end <= shards);
        let mut missing: Vec<Range<u32>> =
            valid_ranges.flat_map(|range| self.revoke_range(worker, token, range, now).to_reassign).collect();
        missing.sort_by_key(|range| range.start);
        missing
    }

    /// Returns whether the shard has failed on this worker.
    pub fn failed_on(&self, shard: u32, worker: WorkerId) -> bool {
        self.attempts.get(&shard).is_some_and(|attempts| attempts.workers.contains(&worker))
    }

    /// Records the loss of a worker on which `shard` was outstanding, and returns the shard's loss history.
    pub fn record_worker_loss(&mut self, shard: u32, cause: Arc<str>, loss_id: Option<u64>) -> &ShardLossHistory {
        let history = &mut self.attempts.entry(shard).or_default().loss_history;
        history.add(cause, loss_id);
        history
    }

    /// Returns the shard's loss history, or `None` if no worker was lost while the shard was outstanding on it.
    pub fn loss_history(&self, shard: u32) -> Option<&ShardLossHistory> {
        self.attempts.get(&shard).map(|attempts| &attempts.loss_history).filter(|history| history.count() > 0)
    }

    /// Returns the shards in `range` that were outstanding on a worker when it was lost, in ascending order.
    pub fn suspects(&self, range: Range<u32>) -> impl Iterator<Item = (u32, &ShardLossHistory)> {
        self.attempts
            .range(range)
            .map(|(shard, attempts)| (*shard, &attempts.loss_history))
            .filter(|(_, history)| history.count() > 0)
    }

    /// Queues shards until a worker is available to compute them.
    pub fn defer_shards(&mut self, ranges: Vec<Range<u32>>) {
        self.deferred.extend(ranges);
        self.deferred.sort_by_key(|range| range.start);
    }

    /// Removes and returns the deferred shards.
    pub fn take_deferred(&mut self) -> Vec<Range<u32>> {
        std::mem::take(&mut self.deferred)
    }

    /// Returns whether any shards are deferred.
    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Queues a suspect shard until an idle worker can run it in isolation.
    pub fn queue_for_isolation(&mut self, shard: u32) {
        self.pending_isolation.insert(shard);
    }

    /// Returns the shards that are waiting to run in isolation.
    pub fn pending_isolation(&self) -> &BTreeSet<u32> {
        &self.pending_isolation
    }

    /// Removes and returns the next shard that is waiting to run in isolation.
    pub fn pop_pending_isolation(&mut self) -> Option<u32> {
        self.pending_isolation.pop_first()
    }

    /// Returns whether `shard` is outstanding on the worker.
    pub fn is_outstanding_on(&self, worker: WorkerId, shard: u32) -> bool {
        let leases = self.worker_leases.get(&worker).map_or(&[][..], |entry| &entry.leases);
        !self.coverage.contains(shard) && leases.iter().any(|lease| lease.includes(&(shard..shard + 1)))
    }

    /// Returns the progress and timings of every worker that has had a lease in this step.
    pub fn worker_stats(&self) -> impl Iterator<Item = WorkerStepStats> {
        self.worker_leases.iter().map(|(worker, entry)| WorkerStepStats {
            worker: *worker,
            granted: entry.granted,
            delivered: entry.delivered,
            had_no_work: entry.had_no_work,
            first_assigned: entry.first_assigned,
            last_assigned: entry.last_assigned,
            finished_at: entry.finished_at,
            outstanding: entry.outstanding,
        })
    }

    /// Returns the shards that are outstanding on this worker and no other, in ascending order.
    pub fn exclusively_outstanding(&self, worker: WorkerId) -> Vec<Range<u32>> {
        let leases = self.worker_leases.get(&worker).map_or(&[][..], |entry| &entry.leases);
        let mut uncovered: Vec<_> =
            leases.iter().flat_map(|lease| lease.ranges.iter().cloned()).flat_map(|r| self.coverage.missing(r)).collect();
        uncovered.sort_by_key(|range| range.start);
        uncovered.into_iter().flat_map(|range| self.exclude_speculative(range)).collect()
    }

    /// Returns the parts of `range` that are not outstanding on two workers.
    fn exclude_speculative(&self, range: Range<u32>) -> Vec<Range<u32>> {
        let mut cursor = range.start;
        let mut parts = Vec::new();
        // A speculative range that starts before `range` may extend into it.
        let preceding = self.speculative.range(..range.start).next_back();
        for (start, pair) in preceding.into_iter().chain(self.speculative.range(range.clone())) {
            if cursor < *start {
                parts.push(cursor..*start);
            }
            cursor = cursor.max(pair.end);
        }
        if cursor < range.end {
            parts.push(cursor..range.end);
        }
        parts
    }

    /// Returns the leases that have outstanding shards.
    pub fn leases(&self, stage: &StageId) -> Vec<LeaseStatus> {
        let mut leases = Vec::new();
        for (worker, entry) in &self.worker_leases {
            for lease in &entry.leases {
                let ranges: Vec<_> = lease.ranges.iter().flat_map(|r| self.coverage.missing(r.clone())).collect();
                if !ranges.is_empty() {
                    let (stage, worker, token) = (stage.clone(), *worker, lease.token);
                    leases.push(LeaseStatus { stage, step: self.step, worker, token, ranges });
                }
            }
        }
        leases
    }
}

#[cfg(test)]
mod tests;
