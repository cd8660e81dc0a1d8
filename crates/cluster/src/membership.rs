//! Cluster membership: the connected workers, their heartbeats, and their drain and reservation state.
//!
//! ```text
//! (joined) ─▶ Active ─ DrainRequested ─▶ Draining ─ no outstanding shards ─▶ (removed: DrainDone)
//!               └── lost, or heartbeat timeout ───────┴────────────────────▶ (removed)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{Millis, Stage, WorkerId};
use crate::pace::{Judgement, Pace};

/// A worker, as shown in status output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerStatus {
    /// The worker's ID.
    pub worker: WorkerId,
    /// Compute threads.
    pub threads: u32,
    /// The time of the worker's last message.
    pub seen: Millis,
    /// Whether the worker is draining.
    pub draining: bool,
    /// Number of outstanding shards over all stages.
    pub owed: u32,
    /// Measured throughput relative to the worker's thread count, where 1,024 is full speed. It scales the worker's
    /// share of shards.
    pub pace: u32,
    /// The stage for which the worker is reserved to run a suspected poison shard in isolation.
    pub reserved: Option<Stage>,
    /// Whether the worker is preloading shards for any stage. It gets no suspect shard until it has finished.
    pub reading: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Worker {
    pub threads: u32,
    pub seen: Millis,
    pub draining: bool,
    /// Whether the worker has missed the heartbeat timeout. It is about to be removed and gets no new shards.
    pub silent: bool,
    pub pace: Pace,
}

/// The reservation of a worker for running a suspected poison shard in isolation.
#[derive(Debug, Clone)]
pub(crate) struct Reservation {
    pub stage: Stage,
    /// The shard that the worker is computing, or `None` while it still has other work.
    pub shard: Option<u32>,
}

/// The connected workers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Workers {
    workers: BTreeMap<WorkerId, Worker>,
    draining: BTreeSet<WorkerId>,
    reserved: BTreeMap<WorkerId, Reservation>,
    last_tick: Option<Millis>,
}

impl Workers {
    pub fn join(&mut self, id: WorkerId, threads: u32, now: Millis) {
        self.remove(id);
        let (threads, pace) = (threads.max(1), Pace::new(now));
        self.workers.insert(id, Worker { threads, seen: now, draining: false, silent: false, pace });
    }

    /// Removes a worker. Returns false if it is unknown.
    pub fn remove(&mut self, id: WorkerId) -> bool {
        self.draining.remove(&id);
        self.reserved.remove(&id);
        self.workers.remove(&id).is_some()
    }

    /// Records that a message was received from a worker. Returns false if it is unknown.
    pub fn touch(&mut self, id: WorkerId, now: Millis) -> bool {
        let Some(worker) = self.workers.get_mut(&id) else { return false };
        worker.seen = worker.seen.max(now);
        true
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

    /// Returns the worker's placement weight (threads times pace), or `None` if it does not accept new leases.
    pub fn weight(&self, id: WorkerId) -> Option<u64> {
        let worker = self.workers.get(&id).filter(|worker| !worker.draining && !worker.silent)?;
        Some(u64::from(worker.threads) * u64::from(worker.pace.share()))
    }

    /// Like [`Self::weight`], but also returns `None` for a reserved worker.
    pub fn free_weight(&self, id: WorkerId) -> Option<u64> {
        self.weight(id).filter(|_| !self.reserved.contains_key(&id))
    }

    /// Returns the number of workers that are not draining.
    pub fn taking(&self) -> usize {
        self.workers.len() - self.draining.len()
    }

    /// Returns the weight and the pace of a worker, even if it is draining.
    pub fn pace(&self, id: WorkerId) -> Option<(u64, u32)> {
        let worker = self.workers.get(&id)?;
        let pace = worker.pace.share();
        Some((u64::from(worker.threads) * u64::from(pace), pace))
    }

    /// Applies a throughput verdict to a worker. Returns whether its weight changed.
    pub fn judge(&mut self, id: WorkerId, judgement: Judgement, now: Millis) -> bool {
        self.workers.get_mut(&id).is_some_and(|worker| worker.pace.judge(judgement, now))
    }

    /// Raises the pace of slow workers that have not been measured for a while, and returns their IDs.
    pub fn recover(&mut self, first: Millis, after: Millis, now: Millis) -> Vec<WorkerId> {
        let recovers = |worker: &mut Worker| worker.pace.recover(first, after, now);
        self.workers.iter_mut().filter_map(|(id, worker)| recovers(worker).then_some(*id)).collect()
    }

    /// Returns the workers that are reserved for suspect shards.
    pub fn reserved(&self) -> &BTreeMap<WorkerId, Reservation> {
        &self.reserved
    }

    pub fn reserve(&mut self, id: WorkerId, stage: Stage, shard: Option<u32>) {
        self.reserved.insert(id, Reservation { stage, shard });
    }

    pub fn release(&mut self, id: WorkerId) {
        self.reserved.remove(&id);
    }

    pub fn iter(&self) -> impl Iterator<Item = (WorkerId, &Worker)> {
        self.workers.iter().map(|(id, worker)| (*id, worker))
    }

    /// Marks and returns the workers that have sent no message for longer than `timeout`.
    ///
    /// Marked workers get no new shards, so the shards of one are not reassigned to another. If the leader itself was
    /// paused for that long, as on a suspended machine, it cannot tell whether the workers were silent, so their
    /// timeouts restart.
    pub fn silent(&mut self, now: Millis, timeout: Millis) -> Vec<WorkerId> {
        let slept = self.last_tick.is_some_and(|last| now.since(last) > timeout);
        self.last_tick = Some(now);
        if slept {
            for worker in self.workers.values_mut() {
                worker.seen = worker.seen.max(now);
            }
        }
        for worker in self.workers.values_mut() {
            worker.silent = now.since(worker.seen) > timeout;
        }
        self.iter().filter(|(_, worker)| worker.silent).map(|(id, _)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Millis = Millis(10);

    fn two() -> Workers {
        let mut workers = Workers::default();
        workers.join(WorkerId(1), 4, Millis(0));
        workers.join(WorkerId(2), 0, Millis(0));
        workers
    }

    #[test]
    fn silence_is_noticed_after_the_timeout() {
        let mut workers = two();
        assert_eq!(workers.silent(Millis(5), TIMEOUT), vec![]);
        assert!(workers.touch(WorkerId(1), Millis(9)));
        assert_eq!(workers.silent(Millis(10), TIMEOUT), vec![]);
        assert_eq!(workers.silent(Millis(11), TIMEOUT), vec![WorkerId(2)]);
        assert!(workers.remove(WorkerId(2)) && !workers.touch(WorkerId(2), Millis(12)));
    }

    #[test]
    fn a_leader_that_slept_gives_grace_once() {
        let mut workers = two();
        assert_eq!(workers.silent(Millis(1), TIMEOUT), vec![]);
        assert_eq!(workers.silent(Millis(100), TIMEOUT), vec![]);
        assert_eq!(workers.silent(Millis(110), TIMEOUT), vec![]);
        assert_eq!(workers.silent(Millis(111), TIMEOUT), vec![WorkerId(1), WorkerId(2)]);
    }

    #[test]
    fn leaving_workers_take_no_leases() {
        let mut workers = two();
        assert_eq!(workers.weight(WorkerId(2)), Some(1024));
        assert!(workers.drain(WorkerId(2)));
        assert_eq!((workers.weight(WorkerId(2)), workers.taking()), (None, 1));
        assert_eq!(workers.free_weight(WorkerId(1)), Some(4096));
        assert!(!workers.drain(WorkerId(3)));
    }

    #[test]
    fn a_reserved_worker_keeps_its_weight_and_gets_nothing_new() {
        let mut workers = two();
        workers.reserve(WorkerId(1), Stage { job: "a".into(), number: 0 }, None);
        assert_eq!((workers.weight(WorkerId(1)), workers.free_weight(WorkerId(1))), (Some(4096), None));
        workers.release(WorkerId(1));
        assert_eq!(workers.free_weight(WorkerId(1)), Some(4096));
    }
}
