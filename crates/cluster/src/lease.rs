//! Shard leases: tracks which worker has been assigned which shards of a step, and validates the returned partials.
//!
//! A lease is a set of shards assigned to a worker under a fencing token. A shard is *outstanding* on that worker until
//! its partial is accepted (the shard is then *covered*) or the lease is revoked. During speculative execution, a shard
//! is outstanding on two workers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use crate::coverage::{Block, Coverage, Insert};
use crate::id::{Millis, Stage, Step, Term, Token, WorkerId};
use crate::stage::{count, push_joined};
use crate::suspect::Suspicion;

/// A lease, as shown in status output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The stage.
    pub stage: Stage,
    /// The step.
    pub step: Step,
    /// The worker that holds the lease.
    pub worker: WorkerId,
    /// The fencing token of the lease.
    pub token: Token,
    /// The outstanding shards.
    pub ranges: Vec<Range<u32>>,
}

/// Issues strictly increasing fencing tokens.
#[derive(Debug, Clone)]
pub(crate) struct Tokens {
    last: Token,
}

impl Tokens {
    pub fn new(term: Term) -> Self {
        Self { last: Token { term, ..Token::default() } }
    }

    pub fn term(&self) -> Term {
        self.last.term
    }

    pub fn mint(&mut self) -> Token {
        self.last.generation.0 += 1;
        self.last
    }
}

/// The shards that one `Compute` command assigned to a worker.
#[derive(Debug, Clone)]
struct Order {
    token: Token,
    ranges: Vec<Range<u32>>,
}

impl Order {
    /// Returns whether the lease includes all of `range`.
    fn holds(&self, range: &Range<u32>) -> bool {
        let at = self.ranges.partition_point(|held| held.end <= range.start);
        self.ranges.get(at).is_some_and(|held| held.start <= range.start && range.end <= held.end)
    }

    /// Returns the parts of `range` that the lease includes.
    fn within(&self, range: &Range<u32>) -> Vec<Range<u32>> {
        let at = self.ranges.partition_point(|held| held.end <= range.start);
        let held = self.ranges[at..].iter().take_while(|held| held.start < range.end);
        held.map(|held| held.start.max(range.start)..held.end.min(range.end)).collect()
    }

    /// Removes `range`, which the lease must include.
    fn remove(&mut self, range: &Range<u32>) {
        let at = self.ranges.partition_point(|held| held.end <= range.start);
        let held = self.ranges[at].clone();
        let parts = [held.start..range.start, range.end..held.end];
        self.ranges.splice(at..=at, parts.into_iter().filter(|part| !part.is_empty()));
    }
}

/// The leases and timings of one worker in one step.
#[derive(Debug, Clone)]
struct Holding {
    orders: Vec<Order>,
    /// Number of shards that the worker has yet to deliver.
    owed: u32,
    /// Total number of shards assigned to the worker. `delivered` counts those that were accepted from it.
    granted: u32,
    delivered: u32,
    /// The time of the worker's first assignment.
    since: Millis,
    last: Millis,
    /// The time at which the worker's last outstanding shard was resolved.
    done: Option<Millis>,
}

impl Holding {
    /// Subtracts `shards` from the outstanding count, and records the finish time if it reaches zero.
    fn settle(&mut self, shards: u32, now: Millis) {
        self.owed -= shards;
        if self.owed == 0 {
            self.done = Some(now);
        }
    }
}

/// A range of shards that is outstanding on two workers: the original one (`first`) and the speculative one (`second`).
#[derive(Debug, Clone, Copy)]
struct Double {
    end: u32,
    first: WorkerId,
    second: WorkerId,
}

impl Double {
    fn is_of(&self, worker: WorkerId) -> bool {
        self.first == worker || self.second == worker
    }
}

/// The attempt history of a shard that has failed or whose workers were lost.
#[derive(Debug, Clone, Default)]
struct Tries {
    failures: u32,
    workers: BTreeSet<WorkerId>,
    suspicion: Suspicion,
}

/// The shards that were outstanding on a worker when they were revoked from it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lost {
    /// All revoked shards, in ascending order.
    pub owed: Vec<Range<u32>>,
    /// The revoked shards that are not outstanding on another worker and must be reassigned, in ascending order.
    pub missing: Vec<Range<u32>>,
}

/// The state of a shard after a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Failed {
    /// Number of failed attempts so far.
    pub times: u32,
    /// Whether the shard is no longer outstanding on any worker and must be reassigned.
    pub missing: bool,
}

/// The progress and timings of one worker in a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Turn {
    pub worker: WorkerId,
    /// Total number of shards assigned to the worker. `delivered` counts those that were accepted from it.
    pub granted: u32,
    pub delivered: u32,
    /// The time of the worker's first assignment.
    pub since: Millis,
    pub last: Millis,
    /// The time at which the worker finished, or `None` while it has outstanding shards.
    pub done: Option<Millis>,
    pub owed: u32,
}

/// The decision on a received partial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    Refuse(Refusal),
    /// The block is leased to its sender, but some of its shards are already covered, so it is rejected.
    ///
    /// Contains the uncovered shards of the block that are not outstanding on another worker and must be reassigned.
    Tangled(Vec<Range<u32>>),
    /// Two copies of the same block differ.
    Nondeterministic(Range<u32>),
}

/// The reason why a partial is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    NoStep,
    OtherStep { current: Step },
    OtherTerm { current: Term },
    NoSuchBlock { shards: u32 },
    Repeated,
    Covered,
    NotLeased,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::NoStep => f.write_str("no step has begun"),
            Refusal::OtherStep { current } => write!(f, "the stage is at step {current}"),
            Refusal::OtherTerm { current } => write!(f, "the current term is {current}"),
            Refusal::NoSuchBlock { shards } => write!(f, "the tree over {shards} shards has no such block"),
            Refusal::Repeated => f.write_str("the block is a duplicate"),
            Refusal::Covered => f.write_str("some of its shards are already covered"),
            Refusal::NotLeased => f.write_str("the worker holds no lease on all of its shards under this token"),
        }
    }
}

/// The leases and shard coverage of one step.
#[derive(Debug, Clone)]
pub(crate) struct StepRun {
    pub step: Step,
    pub begun: Millis,
    shards: u32,
    coverage: Coverage,
    holdings: BTreeMap<WorkerId, Holding>,
    /// The ranges that are outstanding on two workers, keyed by first shard. No shard is ever outstanding on three.
    doubles: BTreeMap<u32, Double>,
    tries: BTreeMap<u32, Tries>,
    /// Uncovered shards that are not assigned to any worker.
    waiting: Vec<Range<u32>>,
    /// Suspected poison shards that are waiting to run in isolation. They are not included in `waiting`.
    apart: BTreeSet<u32>,
}

impl StepRun {
    pub fn new(step: Step, shards: u32, begun: Millis) -> Self {
        Self {
            step,
            begun,
            shards,
            coverage: Coverage::new(shards),
            holdings: BTreeMap::new(),
            doubles: BTreeMap::new(),
            tries: BTreeMap::new(),
            waiting: Vec::new(),
            apart: BTreeSet::new(),
        }
    }

    pub fn is_complete(&self) -> bool {
        self.coverage.is_complete()
    }

    pub fn covered(&self) -> u32 {
        self.coverage.covered()
    }

    pub fn owed(&self, worker: WorkerId) -> u32 {
        self.holdings.get(&worker).map_or(0, |holding| holding.owed)
    }

    pub fn busy(&self) -> usize {
        self.holdings.values().filter(|holding| holding.owed > 0).count()
    }

    /// Returns the number of uncovered shards that are not assigned to any worker.
    pub fn waiting(&self) -> u32 {
        count(&self.waiting) + self.apart.len() as u32
    }

    /// Leases `ranges` to the worker. The shards must be uncovered and, except for speculative leases, unassigned.
    pub fn grant(&mut self, worker: WorkerId, token: Token, ranges: Vec<Range<u32>>, now: Millis) {
        let fresh = || Holding { orders: Vec::new(), owed: 0, granted: 0, delivered: 0, since: now, last: now, done: None };
        let holding = self.holdings.entry(worker).or_insert_with(fresh);
        let shards = count(&ranges);
        holding.owed += shards;
        holding.granted += shards;
        (holding.last, holding.done) = (now, None);
        holding.orders.push(Order { token, ranges });
    }

    /// Grants a speculative lease. Each range is paired with its original worker, which must be its only holder so far.
    pub fn double(&mut self, worker: WorkerId, token: Token, ranges: &[(WorkerId, Range<u32>)], now: Millis) {
        for (first, range) in ranges {
            self.doubles.insert(range.start, Double { end: range.end, first: *first, second: worker });
        }
        let mut joined = Vec::new();
        ranges.iter().for_each(|(_, range)| push_joined(&mut joined, range.clone()));
        self.grant(worker, token, joined, now);
    }

    /// Validates a block, and marks its shards as covered if it is accepted.
    pub fn judge(&mut self, from: (WorkerId, Token), term: Term, block: Block, digest: u64, now: Millis) -> Verdict {
        let range = if block.fits(self.shards) { block.range(self.shards) } else { 0..0 };
        self.judge_range(from, term, range, digest, now)
    }

    /// Validates a partial over any range of shards, and marks them as covered if it is accepted.
    pub fn judge_range(&mut self, from: (WorkerId, Token), term: Term, range: Range<u32>, digest: u64, now: Millis) -> Verdict {
        let (worker, token) = from;
        if token.term != term {
            return Verdict::Refuse(Refusal::OtherTerm { current: term });
        }
        if range.is_empty() || range.end > self.shards {
            return Verdict::Refuse(Refusal::NoSuchBlock { shards: self.shards });
        }
        // Compare digests before checking the lease, because a late duplicate is a free determinism check.
        match self.coverage.check(range.clone(), digest) {
            Insert::Repeated => return Verdict::Refuse(Refusal::Repeated),
            Insert::Differs => return Verdict::Nondeterministic(range),
            Insert::Overlaps => return self.untangle(worker, token, range, now),
            Insert::Fresh => {}
        }
        if !self.order(worker, token).is_some_and(|order| order.holds(&range)) {
            return Verdict::Refuse(Refusal::NotLeased);
        }
        self.coverage.insert(range.clone(), digest);
        self.settle(worker, range.end - range.start, now);
        if let Some(holding) = self.holdings.get_mut(&worker) {
            holding.delivered += range.end - range.start;
        }
        // The other worker of a speculative pair no longer needs to deliver these shards.
        for (part, double) in self.undouble(&range) {
            let other = if double.first == worker { double.second } else { double.first };
            self.settle(other, part.end - part.start, now);
        }
        // Clear the attempt history of the covered shards.
        while let Some(shard) = self.tries.range(range.clone()).next().map(|(shard, _)| *shard) {
            self.tries.remove(&shard);
        }
        Verdict::Accept
    }

    fn order(&mut self, worker: WorkerId, token: Token) -> Option<&mut Order> {
        // Within a step, each of a worker's leases has a different token.
        self.holdings.get_mut(&worker)?.orders.iter_mut().find(|order| order.token == token)
    }

    fn settle(&mut self, worker: WorkerId, shards: u32, now: Millis) {
        if let Some(holding) = self.holdings.get_mut(&worker) {
            holding.settle(shards, now);
        }
    }

    /// Removes the parts of `range` that are outstanding on two workers from the speculative ranges, and returns them
    /// in ascending order.
    fn undouble(&mut self, range: &Range<u32>) -> Vec<(Range<u32>, Double)> {
        let mut found = Vec::new();
        while let Some((start, double)) = self.doubles.range(..range.end).next_back().map(|(start, double)| (*start, *double)) {
            if double.end <= range.start {
                break;
            }
            self.doubles.remove(&start);
            if start < range.start {
                self.doubles.insert(start, Double { end: range.start, ..double });
            }
            if double.end > range.end {
                self.doubles.insert(range.end, double);
            }
            found.push((start.max(range.start)..double.end.min(range.end), double));
        }
        found.reverse();
        found
    }

    /// Revokes the uncovered shards in `range` that are leased to the worker under `token`.
    fn take(&mut self, worker: WorkerId, token: Token, range: &Range<u32>, now: Millis) -> Lost {
        let missing = self.coverage.missing(range.clone());
        let Some(order) = self.order(worker, token) else { return Lost::default() };
        let held: Vec<Range<u32>> = missing.iter().flat_map(|part| order.within(part)).collect();
        held.iter().for_each(|part| order.remove(part));
        self.settle(worker, count(&held), now);
        let missing = held.iter().flat_map(|part| self.single(worker, part)).collect();
        Lost { owed: held, missing }
    }

    /// Ends speculation on `range` after it was revoked from the worker. Returns the parts that no other worker holds.
    fn single(&mut self, worker: WorkerId, range: &Range<u32>) -> Vec<Range<u32>> {
        let mut alone = Vec::new();
        let mut at = range.start;
        for (part, double) in self.undouble(range) {
            debug_assert!(double.is_of(worker), "shards are revoked only from a worker that holds them");
            if at < part.start {
                alone.push(at..part.start);
            }
            at = part.end;
        }
        if at < range.end {
            alone.push(at..range.end);
        }
        alone
    }

    /// Handles a block that overlaps covered shards.
    ///
    /// If the whole block is leased to its sender, the sender will not deliver the uncovered shards separately, so they
    /// are revoked for reassignment.
    fn untangle(&mut self, worker: WorkerId, token: Token, range: Range<u32>, now: Millis) -> Verdict {
        let holds = self.order(worker, token).is_some_and(|order| order.holds(&range));
        if !holds || self.coverage.missing(range.clone()).is_empty() {
            return Verdict::Refuse(Refusal::Covered);
        }
        Verdict::Tangled(self.take(worker, token, &range, now).missing)
    }

    /// Revokes all leases of a worker that has left the stage.
    pub fn revoke(&mut self, worker: WorkerId) -> Lost {
        let Some(holding) = self.holdings.remove(&worker) else { return Lost::default() };
        let ranges = holding.orders.into_iter().flat_map(|order| order.ranges);
        let mut owed: Vec<_> = ranges.flat_map(|range| self.coverage.missing(range)).collect();
        owed.sort_by_key(|range| range.start);
        let missing = owed.iter().flat_map(|range| self.single(worker, range)).collect();
        Lost { owed, missing }
    }

    /// Records a failed attempt and revokes the shard. Returns `None` if it is not outstanding on the worker under
    /// `token`.
    pub fn fail(&mut self, worker: WorkerId, token: Token, shard: u32, now: Millis) -> Option<Failed> {
        if shard >= self.shards {
            return None;
        }
        let lost = self.take(worker, token, &(shard..shard + 1), now);
        if lost.owed.is_empty() {
            return None;
        }
        let tries = self.tries.entry(shard).or_default();
        tries.failures += 1;
        tries.workers.insert(worker);
        Some(Failed { times: tries.failures, missing: !lost.missing.is_empty() })
    }

    /// Revokes the shards in `ranges` that are outstanding on the worker under `token`. Returns those that must be
    /// reassigned.
    pub fn give_back(&mut self, worker: WorkerId, token: Token, ranges: &[Range<u32>], now: Millis) -> Vec<Range<u32>> {
        let shards = self.shards;
        let legal = ranges.iter().filter(|range| range.start < range.end && range.end <= shards);
        let mut missing: Vec<Range<u32>> = legal.flat_map(|range| self.take(worker, token, range, now).missing).collect();
        missing.sort_by_key(|range| range.start);
        missing
    }

    /// Returns whether the shard has failed on this worker.
    pub fn failed_on(&self, shard: u32, worker: WorkerId) -> bool {
        self.tries.get(&shard).is_some_and(|tries| tries.workers.contains(&worker))
    }

    /// Records the loss of a worker on which `shard` was outstanding, and returns the shard's loss history.
    pub fn suspect(&mut self, shard: u32, end: Arc<str>, loss: Option<u64>) -> &Suspicion {
        let suspicion = &mut self.tries.entry(shard).or_default().suspicion;
        suspicion.add(end, loss);
        suspicion
    }

    /// Returns the shard's loss history, or `None` if it has lost no workers.
    pub fn suspicion(&self, shard: u32) -> Option<&Suspicion> {
        self.tries.get(&shard).map(|tries| &tries.suspicion).filter(|suspicion| suspicion.count() > 0)
    }

    /// Returns the shards in `range` that have lost workers, in ascending order.
    pub fn suspects(&self, range: Range<u32>) -> impl Iterator<Item = (u32, &Suspicion)> {
        self.tries.range(range).map(|(shard, tries)| (*shard, &tries.suspicion)).filter(|(_, suspicion)| suspicion.count() > 0)
    }

    /// Queues shards until a worker is available to compute them.
    pub fn set_aside(&mut self, ranges: Vec<Range<u32>>) {
        self.waiting.extend(ranges);
        self.waiting.sort_by_key(|range| range.start);
    }

    /// Removes and returns the deferred shards.
    pub fn take_waiting(&mut self) -> Vec<Range<u32>> {
        std::mem::take(&mut self.waiting)
    }

    /// Returns whether any shards are deferred.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Queues a suspect shard until an idle worker can run it in isolation.
    pub fn set_apart(&mut self, shard: u32) {
        self.apart.insert(shard);
    }

    /// Returns the shards that are waiting to run in isolation.
    pub fn apart(&self) -> &BTreeSet<u32> {
        &self.apart
    }

    /// Removes and returns the next shard that is waiting to run in isolation.
    pub fn next_apart(&mut self) -> Option<u32> {
        self.apart.pop_first()
    }

    /// Returns whether `shard` is outstanding on the worker.
    pub fn owes(&self, worker: WorkerId, shard: u32) -> bool {
        let orders = self.holdings.get(&worker).map_or(&[][..], |holding| &holding.orders);
        !self.coverage.contains(shard) && orders.iter().any(|order| order.holds(&(shard..shard + 1)))
    }

    /// Returns the progress and timings of every worker that has had a lease in this step.
    pub fn turns(&self) -> impl Iterator<Item = Turn> {
        self.holdings.iter().map(|(worker, holding)| Turn {
            worker: *worker,
            granted: holding.granted,
            delivered: holding.delivered,
            since: holding.since,
            last: holding.last,
            done: holding.done,
            owed: holding.owed,
        })
    }

    /// Returns the shards that are outstanding on this worker and no other, in ascending order.
    pub fn sole(&self, worker: WorkerId) -> Vec<Range<u32>> {
        let orders = self.holdings.get(&worker).map_or(&[][..], |holding| &holding.orders);
        let mut owed: Vec<_> =
            orders.iter().flat_map(|o| o.ranges.iter().cloned()).flat_map(|r| self.coverage.missing(r)).collect();
        owed.sort_by_key(|range| range.start);
        owed.into_iter().flat_map(|range| self.without_doubles(range)).collect()
    }

    fn without_doubles(&self, range: Range<u32>) -> Vec<Range<u32>> {
        let mut at = range.start;
        let mut parts = Vec::new();
        let before = self.doubles.range(..range.start).next_back();
        for (start, double) in before.into_iter().chain(self.doubles.range(range.clone())) {
            if at < *start {
                parts.push(at..*start);
            }
            at = at.max(double.end);
        }
        if at < range.end {
            parts.push(at..range.end);
        }
        parts
    }

    /// Returns the leases that have outstanding shards.
    pub fn leases(&self, stage: &Stage) -> Vec<LeaseStatus> {
        let mut leases = Vec::new();
        for (worker, holding) in &self.holdings {
            for order in &holding.orders {
                let ranges: Vec<_> = order.ranges.iter().flat_map(|r| self.coverage.missing(r.clone())).collect();
                if !ranges.is_empty() {
                    let (stage, worker, token) = (stage.clone(), *worker, order.token);
                    leases.push(LeaseStatus { stage, step: self.step, worker, token, ranges });
                }
            }
        }
        leases
    }
}

#[cfg(test)]
mod tests;
