//! Stage timings, per worker and per step.
//!
//! A stage is one part of a job and runs in steps. In each step, workers process their shards of the rows and send back
//! *blocks*, the merged partial results (partials) of several shards.
//!
//! Workers report their own read, compute and merge times. The coordinator times each step with a [`StepClock`]. From
//! the two it derives the idle time of each worker, its own overhead, and which worker was the straggler.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use sheaf_data_storage::stores::meter::RequestCounts;
use sheaf_proto::v1;

/// The timings and counters of one stage, or the sum over several stages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageTimings {
    /// Wall-clock time from the start to the end of the stage, in nanoseconds.
    pub wall_ns: u64,
    /// The number of rows processed in the first step.
    pub rows: u64,
    /// The timings of each worker, by worker id.
    pub workers: BTreeMap<u64, WorkerStageTimings>,
    /// The sum over all steps.
    pub steps: StepTotals,
    /// The number of rounds through the coordinator. A step loop runs many steps in one round.
    #[serde(default)]
    pub rounds: u64,
    /// The bytes that workers have received from each other.
    #[serde(default)]
    pub peer_bytes: u64,
    /// By worker id, the total time that other workers waited for it in steps where it was the slowest, in nanoseconds.
    #[serde(rename = "waited_for")]
    pub straggler_delay_ns: BTreeMap<u64, u64>,
}

/// The timings and counters of one worker in a stage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStageTimings {
    /// Time spent reading and encoding, in nanoseconds.
    pub read_ns: u64,
    /// Time spent computing partials, in nanoseconds.
    pub compute_ns: u64,
    /// Time spent merging partials, in nanoseconds.
    pub merge_ns: u64,
    /// Idle time within the steps that the worker took part in, in nanoseconds.
    pub wait_ns: u64,
    /// The number of rows processed, summed over all steps.
    pub rows: u64,
    /// Bytes of input read.
    pub bytes_read: u64,
    /// The number of blocks accepted from the worker.
    pub blocks: u64,
    /// The number of shards in the accepted blocks, summed over all steps.
    pub shards: u64,
    /// The number of steps that the worker took part in until their end.
    pub steps: u64,
    /// The size of the accepted blocks and partition results, in bytes.
    #[serde(default)]
    pub bytes_sent: u64,
    /// The requests to object stores. A job counts them when its stage ends, so they are not journaled.
    #[serde(skip)]
    pub store_requests: RequestCounts,
}

impl WorkerStageTimings {
    /// Returns the time spent reading, computing and merging.
    pub fn busy_ns(&self) -> u64 {
        self.read_ns + self.compute_ns + self.merge_ns
    }

    fn add(&mut self, other: &Self) {
        self.read_ns += other.read_ns;
        self.compute_ns += other.compute_ns;
        self.merge_ns += other.merge_ns;
        self.wait_ns += other.wait_ns;
        self.rows += other.rows;
        self.bytes_read += other.bytes_read;
        self.blocks += other.blocks;
        self.shards += other.shards;
        self.steps += other.steps;
        self.bytes_sent += other.bytes_sent;
    }
}

/// A breakdown of the duration of one or more steps. All times are in nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepTotals {
    /// The number of steps.
    pub count: u64,
    /// Wall-clock time from when a step's input is ready until the next step's input is ready.
    pub wall_ns: u64,
    /// Time to send the step to all workers, plus the longest time that a worker took to fetch a step input too large
    /// to send inline.
    pub broadcast_ns: u64,
    /// The time that the busiest worker spent reading, computing and merging.
    pub compute_ns: u64,
    /// Time to merge the remaining partials and update the state after the last block arrived.
    pub update_ns: u64,
    /// The remainder: network transfer, queueing and waiting for a CPU.
    pub overhead_ns: u64,
}

impl StepTotals {
    fn add(&mut self, other: &Self) {
        self.count += other.count;
        self.wall_ns += other.wall_ns;
        self.broadcast_ns += other.broadcast_ns;
        self.compute_ns += other.compute_ns;
        self.update_ns += other.update_ns;
        self.overhead_ns += other.overhead_ns;
    }
}

impl StageTimings {
    /// Adds the timings of another stage.
    pub fn add(&mut self, other: &Self) {
        self.wall_ns += other.wall_ns;
        self.rows += other.rows;
        self.steps.add(&other.steps);
        self.rounds += other.rounds;
        self.peer_bytes += other.peer_bytes;
        for (worker, worker_timings) in &other.workers {
            self.workers.entry(*worker).or_default().add(worker_timings);
        }
        for (worker, ns) in &other.straggler_delay_ns {
            *self.straggler_delay_ns.entry(*worker).or_default() += ns;
        }
    }

    /// Returns the requests that all workers have sent to object stores.
    pub fn count_store_requests(&self) -> RequestCounts {
        let mut total = RequestCounts::default();
        self.workers.values().for_each(|worker| total.add_concurrent(worker.store_requests));
        total
    }

    /// Records the times reported by a worker.
    ///
    /// Rows count toward the stage's total only in the first step, where each row is seen exactly once.
    pub fn record_worker_times(&mut self, worker: u64, times: &v1::Spent, is_first_step: bool) {
        let worker_timings = self.workers.entry(worker).or_default();
        worker_timings.read_ns += times.read_ns;
        worker_timings.compute_ns += times.compute_ns;
        worker_timings.merge_ns += times.merge_ns;
        worker_timings.rows += times.rows;
        worker_timings.bytes_read += times.bytes_read;
        let requests = RequestCounts { requests: times.store_requests, bytes: times.store_bytes, rounds: times.store_rounds };
        worker_timings.store_requests.add_later(requests);
        self.peer_bytes += times.peer_bytes;
        self.rows += if is_first_step { times.rows } else { 0 };
    }

    /// Records a block that was accepted from a worker.
    pub fn record_block(&mut self, worker: u64, shards: u64, bytes: u64) {
        let worker_timings = self.workers.entry(worker).or_default();
        worker_timings.blocks += 1;
        worker_timings.shards += shards;
        worker_timings.bytes_sent += bytes;
    }

    /// Records the size of a reduce-scatter partition result that was accepted from a worker.
    pub fn record_partition_result(&mut self, worker: u64, bytes: u64) {
        self.workers.entry(worker).or_default().bytes_sent += bytes;
    }

    /// Returns the number of connected workers that had at least one block accepted.
    pub fn count_contributors(&self, is_connected: impl Fn(u64) -> bool) -> usize {
        self.workers.iter().filter(|(worker, worker_timings)| worker_timings.blocks > 0 && is_connected(**worker)).count()
    }
}

/// Measures the duration of one step, or of one step loop.
#[derive(Debug, Clone)]
pub struct StepClock {
    started_at: Instant,
    /// When the initial shard assignments had all been sent.
    broadcast_ended_at: Option<Instant>,
    /// When the partial of the last shard arrived.
    completed_at: Option<Instant>,
    /// When each worker received its first shard assignment.
    assigned_at: BTreeMap<u64, Instant>,
    /// The busy time of each worker in this step, in nanoseconds.
    busy_ns: BTreeMap<u64, u64>,
    /// The longest time that a worker took to fetch the step input, in nanoseconds.
    fetch_ns: u64,
    lost_workers: BTreeSet<u64>,
    /// The number of steps that are measured.
    steps: u64,
}

impl StepClock {
    /// Starts the clock when the step input is ready.
    pub fn begin(now: Instant) -> Self {
        let (assigned_at, busy_ns, lost_workers) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self {
            started_at: now,
            broadcast_ended_at: None,
            completed_at: None,
            assigned_at,
            busy_ns,
            fetch_ns: 0,
            lost_workers,
            steps: 1,
        }
    }

    /// Records that a worker was assigned shards in this step.
    pub fn record_assignment(&mut self, worker: u64, now: Instant) {
        self.assigned_at.entry(worker).or_insert(now);
    }

    /// Records that the initial shard assignments have been sent.
    pub fn record_broadcast_end(&mut self, now: Instant) {
        self.broadcast_ended_at.get_or_insert(now);
    }

    /// Records the times that a worker reported for this step.
    pub fn record_worker_times(&mut self, worker: u64, times: &v1::Spent) {
        *self.busy_ns.entry(worker).or_default() += times.read_ns + times.compute_ns + times.merge_ns;
        self.fetch_ns = self.fetch_ns.max(times.fetch_ns);
    }

    /// Records the loss of a worker, so that it is not counted as idle.
    pub fn record_worker_loss(&mut self, worker: u64) {
        self.lost_workers.insert(worker);
    }

    /// Records that the partials of all shards have arrived.
    pub fn record_completion(&mut self, now: Instant) {
        self.completed_at.get_or_insert(now);
    }

    /// Records that a step loop has returned its state after this many steps.
    pub fn record_loop_completion(&mut self, steps: u64, now: Instant) {
        self.steps = steps;
        self.record_completion(now);
    }

    /// Stops the clock after the state update and adds the step to the stage's timings. Returns `None` if the step
    /// never completed.
    pub fn end(self, now: Instant, timings: &mut StageTimings) -> Option<EndedStep> {
        let completed_at = self.completed_at?;
        let mut idle_ns = BTreeMap::new();
        // The time from the start of the step until the last partial arrived.
        let collect_ns = nanos_between(completed_at, self.started_at);
        let max_busy_ns = self.busy_ns.values().copied().max().unwrap_or(0);
        let mut straggler_delay_ns = 0;
        // A worker was idle whenever it was not busy between its assignment and the completion of the step.
        for (worker, assignment_time) in self.assigned_at.iter().filter(|(worker, _)| !self.lost_workers.contains(worker)) {
            let busy_ns = self.busy_ns.get(worker).copied().unwrap_or(0);
            let worker_timings = timings.workers.entry(*worker).or_default();
            let wait_ns = nanos_between(completed_at, *assignment_time).saturating_sub(busy_ns);
            idle_ns.insert(*worker, wait_ns);
            worker_timings.wait_ns += wait_ns;
            worker_timings.steps += self.steps;
            // Cap the wait at the time since this worker's assignment: a worker that joined late was not waiting before
            // then.
            straggler_delay_ns += max_busy_ns.saturating_sub(busy_ns).min(nanos_between(completed_at, *assignment_time));
        }
        // Attribute the delay to the busiest worker, even if it is 0. The lowest worker id breaks ties.
        let slowest = self.busy_ns.iter().max_by_key(|(worker, busy_ns)| (**busy_ns, std::cmp::Reverse(**worker)));
        if let Some((worker, _)) = slowest {
            *timings.straggler_delay_ns.entry(*worker).or_default() += straggler_delay_ns;
        }
        let broadcast_ns = self.broadcast_ended_at.map_or(0, |sent| nanos_between(sent, self.started_at)) + self.fetch_ns;
        let compute_ns = max_busy_ns.min(collect_ns);
        let totals = StepTotals {
            count: self.steps,
            wall_ns: nanos_between(now, self.started_at),
            broadcast_ns,
            compute_ns,
            update_ns: nanos_between(now, completed_at),
            overhead_ns: collect_ns.saturating_sub(compute_ns).saturating_sub(broadcast_ns),
        };
        timings.steps.add(&totals);
        Some(EndedStep { totals, idle_ns })
    }
}

/// The timings of a completed step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedStep {
    /// The breakdown of the step's duration.
    pub totals: StepTotals,
    /// The idle time of each worker, in nanoseconds.
    pub idle_ns: BTreeMap<u64, u64>,
}

impl StepTotals {
    /// Returns the wall-clock time of the step.
    pub fn wall(&self) -> Duration {
        Duration::from_nanos(self.wall_ns)
    }

    /// Returns the wall-clock time minus the busy time of the busiest worker.
    pub fn non_compute_time(&self) -> Duration {
        Duration::from_nanos(self.wall_ns.saturating_sub(self.compute_ns))
    }
}

fn nanos_between(later: Instant, earlier: Instant) -> u64 {
    later.saturating_duration_since(earlier).as_nanos() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker_times(compute_ns: u64) -> v1::Spent {
        v1::Spent { read_ns: 10, compute_ns, merge_ns: 5, rows: 100, bytes_read: 1000, fetch_ns: 3, ..v1::Spent::default() }
    }

    fn at(start: Instant, ns: u64) -> Instant {
        start + Duration::from_nanos(ns)
    }

    #[test]
    fn step_time_is_broken_down_and_straggler_is_identified() {
        let start = Instant::now();
        let mut timings = StageTimings::default();
        let mut clock = StepClock::begin(start);
        for worker in [1, 2, 3] {
            clock.record_assignment(worker, at(start, 2));
        }
        clock.record_broadcast_end(at(start, 4));
        for (worker, compute) in [(1, 85), (2, 485)] {
            clock.record_worker_times(worker, &worker_times(compute));
            timings.record_worker_times(worker, &worker_times(compute), /* is_first_step */ true);
            timings.record_block(worker, 4, 100);
        }
        clock.record_worker_loss(3);
        clock.record_completion(at(start, 602));
        let step = clock.end(at(start, 652), &mut timings);
        let expected =
            StepTotals { count: 1, wall_ns: 652, broadcast_ns: 7, compute_ns: 500, update_ns: 50, overhead_ns: 602 - 500 - 7 };
        assert_eq!(step, Some(EndedStep { totals: expected, idle_ns: BTreeMap::from([(1, 500), (2, 100)]) }));
        assert_eq!(timings.workers[&1].wait_ns, 600 - 100);
        assert_eq!(timings.workers[&2].wait_ns, 600 - 500);
        assert!(!timings.workers.contains_key(&3));
        assert_eq!(timings.straggler_delay_ns, BTreeMap::from([(2, 400)]));
        assert_eq!((timings.rows, timings.count_contributors(|_| true)), (200, 2));
        assert_eq!(timings.count_contributors(|worker| worker != 1), 1);
        assert_eq!(step.map(|s| s.totals.non_compute_time()), Some(Duration::from_nanos(152)));
    }

    #[test]
    fn a_step_that_never_completed_is_not_counted() {
        let start = Instant::now();
        let mut timings = StageTimings::default();
        assert_eq!(StepClock::begin(start).end(at(start, 9), &mut timings), None);
        assert_eq!(timings, StageTimings::default());
    }

    #[test]
    fn stage_timings_can_be_summed() {
        let mut single_stage = StageTimings { wall_ns: 5, ..StageTimings::default() };
        single_stage.record_worker_times(1, &worker_times(1), /* is_first_step */ true);
        single_stage.straggler_delay_ns.insert(1, 4);
        let mut sum = single_stage.clone();
        sum.add(&single_stage);
        assert_eq!((sum.wall_ns, sum.rows, sum.workers[&1].busy_ns(), sum.straggler_delay_ns[&1]), (10, 200, 32, 8));
    }
}
