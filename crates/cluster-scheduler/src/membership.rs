//! Cluster membership: the connected workers, their heartbeats, and their drain and reservation state.
//!
//! ```text
//! (joined) ─▶ Active ─ DrainRequested ─▶ Draining ─ no outstanding shards ─▶ (removed: DrainDone)
//!               └── lost, or heartbeat timeout ───────┴────────────────────▶ (removed)
//! ```
//!
//! A worker can also be *reserved* to run a suspect shard in isolation. A suspect shard may be a poison shard, one that
//! crashes every worker that computes it.

use std::collections::{BTreeMap, BTreeSet};

use crate::capabilities::{WorkerCapabilities, WorkerRequirement};
use crate::id::{Millis, StageId, WorkerId};
use crate::throughput::{ThroughputEstimate, ThroughputVerdict};

/// A worker, as shown in status output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerStatus {
    /// The worker's ID.
    pub worker: WorkerId,
    /// Compute threads.
    pub threads: u32,
    /// The time of the worker's last message.
    pub last_seen: Millis,
    /// Whether the worker is draining.
    pub draining: bool,
    /// Number of outstanding shards over all stages.
    pub outstanding_shards: u32,
    /// Measured throughput relative to the worker's thread count, where 1,024 is full speed. It scales the worker's
    /// share of shards.
    pub relative_throughput: u32,
    /// The stage for which the worker is reserved to run a suspected poison shard in isolation.
    pub reserved_for: Option<StageId>,
    /// Whether the worker is preloading shards for any stage. It gets no suspect shard until it has finished.
    pub preloading: bool,
}

/// The scheduler's record of a connected worker.
#[derive(Debug, Clone)]
pub(crate) struct WorkerState {
    pub threads: u32,
    pub last_seen: Millis,
    pub draining: bool,
    /// Whether the worker has missed the heartbeat timeout. It is about to be removed and gets no new shards.
    pub timed_out: bool,
    /// Whether the worker has sent a message since another one was last lost, and so did not die with it.
    pub survived_last_loss: bool,
    pub throughput: ThroughputEstimate,
    pub capabilities: WorkerCapabilities,
}

/// The reservation of a worker for running a suspected poison shard in isolation.
#[derive(Debug, Clone)]
pub(crate) struct IsolationReservation {
    pub stage: StageId,
    /// The shard that the worker is computing, or `None` while it still has other work.
    pub shard: Option<u32>,
}

/// The connected workers.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkerMembership {
    workers: BTreeMap<WorkerId, WorkerState>,
    draining: BTreeSet<WorkerId>,
    reserved: BTreeMap<WorkerId, IsolationReservation>,
    /// The time of the last timeout check, which reveals whether the leader itself was paused.
    last_tick: Option<Millis>,
}

impl WorkerMembership {
    pub fn join(&mut self, id: WorkerId, threads: u32, now: Millis) {
        self.remove(id);
        let (threads, throughput) = (threads.max(1), ThroughputEstimate::new(now));
        let capabilities = WorkerCapabilities::default();
        let state = WorkerState {
            threads,
            last_seen: now,
            draining: false,
            timed_out: false,
            survived_last_loss: true,
            throughput,
            capabilities,
        };
        self.workers.insert(id, state);
    }

    pub fn set_capabilities(&mut self, id: WorkerId, capabilities: WorkerCapabilities) {
        if let Some(worker) = self.workers.get_mut(&id) {
            worker.capabilities = capabilities;
        }
    }

    /// Returns whether a worker is connected and has the features that a job requires.
    pub fn satisfies(&self, id: WorkerId, requirement: &WorkerRequirement) -> bool {
        self.workers.get(&id).is_some_and(|worker| worker.capabilities.satisfies(requirement))
    }

    /// Removes a worker. Returns false if it is unknown.
    pub fn remove(&mut self, id: WorkerId) -> bool {
        self.draining.remove(&id);
        self.reserved.remove(&id);
        self.workers.remove(&id).is_some()
    }

    /// Records that a message was received from a worker. Returns false if it is unknown.
    pub fn record_activity(&mut self, id: WorkerId, now: Millis) -> bool {
        let Some(worker) = self.workers.get_mut(&id) else { return false };
        worker.last_seen = worker.last_seen.max(now);
        worker.survived_last_loss = true;
        true
    }

    /// Records that a worker was lost. The others may have died with it, until they send their next message.
    pub fn record_loss(&mut self) {
        self.workers.values_mut().for_each(|worker| worker.survived_last_loss = false);
    }

    pub fn survived_last_loss(&self, id: WorkerId) -> bool {
        self.workers.get(&id).is_some_and(|worker| worker.survived_last_loss)
    }

    /// Marks a worker as draining. Returns false if it is unknown.
    pub fn drain(&mut self, id: WorkerId) -> bool {
        let Some(worker) = self.workers.get_mut(&id) else { return false };
        worker.draining = true;
        self.draining.insert(id);
        true
    }

    pub fn draining(&self) -> &BTreeSet<WorkerId> {
        &self.draining
    }

    /// Returns the worker's weight in shard placement (threads times relative throughput), or `None` if it does not
    /// accept new shards.
    pub fn weight(&self, id: WorkerId) -> Option<u64> {
        let worker = self.workers.get(&id).filter(|worker| !worker.draining && !worker.timed_out)?;
        Some(u64::from(worker.threads) * u64::from(worker.throughput.relative_throughput()))
    }

    /// Returns a worker's number of compute threads, or 1 if it has left.
    pub fn threads(&self, id: WorkerId) -> u32 {
        self.workers.get(&id).map_or(1, |worker| worker.threads)
    }

    /// Like [`Self::weight`], but also returns `None` for a reserved worker.
    pub fn unreserved_weight(&self, id: WorkerId) -> Option<u64> {
        self.weight(id).filter(|_| !self.reserved.contains_key(&id))
    }

    /// Returns the number of workers that are not draining.
    pub fn active_count(&self) -> usize {
        self.workers.len() - self.draining.len()
    }

    /// Returns the weight and the relative throughput of a worker, even if it is draining.
    pub fn weight_and_throughput(&self, id: WorkerId) -> Option<(u64, u32)> {
        let worker = self.workers.get(&id)?;
        let relative_throughput = worker.throughput.relative_throughput();
        Some((u64::from(worker.threads) * u64::from(relative_throughput), relative_throughput))
    }

    /// Updates a worker's throughput estimate with the assessment of its speed in one step. Returns whether its weight
    /// changed.
    pub fn apply_throughput_verdict(&mut self, id: WorkerId, verdict: ThroughputVerdict, now: Millis) -> bool {
        self.workers.get_mut(&id).is_some_and(|worker| worker.throughput.apply_verdict(verdict, now))
    }

    /// Raises the throughput estimate of slow workers that have not been measured for a while, and returns their IDs.
    pub fn recover_slow_workers(&mut self, initial_delay: Millis, max_delay: Millis, now: Millis) -> Vec<WorkerId> {
        let recovers = |worker: &mut WorkerState| worker.throughput.probe_recovery(initial_delay, max_delay, now);
        self.workers.iter_mut().filter_map(|(id, worker)| recovers(worker).then_some(*id)).collect()
    }

    /// Returns the workers that are reserved for suspect shards.
    pub fn reserved(&self) -> &BTreeMap<WorkerId, IsolationReservation> {
        &self.reserved
    }

    pub fn reserve(&mut self, id: WorkerId, stage: StageId, shard: Option<u32>) {
        self.reserved.insert(id, IsolationReservation { stage, shard });
    }

    pub fn release(&mut self, id: WorkerId) {
        self.reserved.remove(&id);
    }

    pub fn iter(&self) -> impl Iterator<Item = (WorkerId, &WorkerState)> {
        self.workers.iter().map(|(id, worker)| (*id, worker))
    }

    /// Returns whether the worker was marked by [`Self::mark_timed_out`], and is about to be removed.
    pub fn has_timed_out(&self, id: WorkerId) -> bool {
        self.workers.get(&id).is_some_and(|worker| worker.timed_out)
    }

    /// Marks and returns the workers that have sent no message for longer than `timeout`.
    ///
    /// Marked workers get no new shards, so the shards of one are not reassigned to another. If the leader itself was
    /// paused for that long, as on a suspended machine, it cannot tell whether the workers were silent, so their
    /// timeouts restart.
    pub fn mark_timed_out(&mut self, now: Millis, timeout: Millis) -> Vec<WorkerId> {
        let leader_was_paused = self.last_tick.is_some_and(|last| now.since(last) > timeout);
        self.last_tick = Some(now);
        if leader_was_paused {
            for worker in self.workers.values_mut() {
                worker.last_seen = worker.last_seen.max(now);
            }
        }
        for worker in self.workers.values_mut() {
            worker.timed_out = now.since(worker.last_seen) > timeout;
        }
        self.iter().filter(|(_, worker)| worker.timed_out).map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Millis = Millis(10);

    fn two_workers() -> WorkerMembership {
        let mut workers = WorkerMembership::default();
        workers.join(WorkerId(1), 4, Millis(0));
        workers.join(WorkerId(2), 0, Millis(0));
        workers
    }

    #[test]
    fn workers_time_out_without_heartbeats() {
        let mut workers = two_workers();
        assert_eq!(workers.mark_timed_out(Millis(5), TIMEOUT), vec![]);
        assert!(workers.record_activity(WorkerId(1), Millis(9)));
        assert_eq!(workers.mark_timed_out(Millis(10), TIMEOUT), vec![]);
        assert_eq!(workers.mark_timed_out(Millis(11), TIMEOUT), vec![WorkerId(2)]);
        assert!(workers.remove(WorkerId(2)) && !workers.record_activity(WorkerId(2), Millis(12)));
    }

    #[test]
    fn a_paused_leader_restarts_the_timeouts_once() {
        let mut workers = two_workers();
        assert_eq!(workers.mark_timed_out(Millis(1), TIMEOUT), vec![]);
        assert_eq!(workers.mark_timed_out(Millis(100), TIMEOUT), vec![]);
        assert_eq!(workers.mark_timed_out(Millis(110), TIMEOUT), vec![]);
        assert_eq!(workers.mark_timed_out(Millis(111), TIMEOUT), vec![WorkerId(1), WorkerId(2)]);
    }

    #[test]
    fn draining_workers_accept_no_leases() {
        let mut workers = two_workers();
        assert_eq!(workers.weight(WorkerId(2)), Some(1024));
        assert!(workers.drain(WorkerId(2)));
        assert_eq!((workers.weight(WorkerId(2)), workers.active_count()), (None, 1));
        assert_eq!(workers.unreserved_weight(WorkerId(1)), Some(4096));
        assert!(!workers.drain(WorkerId(3)));
    }

    #[test]
    fn a_reserved_worker_keeps_its_weight_and_gets_nothing_new() {
        let mut workers = two_workers();
        workers.reserve(WorkerId(1), StageId { job: "a".into(), number: 0 }, None);
        assert_eq!((workers.weight(WorkerId(1)), workers.unreserved_weight(WorkerId(1))), (Some(4096), None));
        workers.release(WorkerId(1));
        assert_eq!(workers.unreserved_weight(WorkerId(1)), Some(4096));
    }
}
