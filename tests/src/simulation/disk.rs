//! Simulated durable storage: the coordinator's log disk and the object store.
//!
//! The log is written in batches. After a crash, a random prefix of the unsynced entries survives.

use std::collections::BTreeMap;
use std::sync::Arc;

use sheaf_cluster::{ClusterLogEntry, ReplicatedState};

use super::event_queue::MS;
use super::rng::{FNV_OFFSET_BASIS, SeededRng, fnv};

/// The number of entries between snapshots of the log.
const SNAPSHOT_AFTER: usize = 50;

/// The disk that holds the log.
#[derive(Debug)]
pub(super) struct SimLogDisk {
    pub rng: SeededRng,
    snapshot: ReplicatedState,
    entries: Vec<ClusterLogEntry>,
    /// The entries that have been written but not synced.
    unsynced: Vec<ClusterLogEntry>,
    /// Whether writes fail for lack of space.
    pub full: bool,
    /// The factor by which syncs are slower than usual.
    pub slowdown: u64,
}

impl SimLogDisk {
    pub fn new(rng: SeededRng) -> Self {
        Self { rng, snapshot: ReplicatedState::default(), entries: Vec::new(), unsynced: Vec::new(), full: false, slowdown: 1 }
    }

    /// Appends a batch. Returns the time until it is synced in microseconds, or `None` if the disk is full.
    pub fn write(&mut self, batch: Vec<ClusterLogEntry>) -> Option<u64> {
        if self.full {
            return None;
        }
        self.unsynced.extend(batch);
        Some((200 + self.rng.below(3 * MS)) * self.slowdown)
    }

    /// Marks all written entries as durable. `state` is the result of applying them.
    pub fn mark_synced(&mut self, state: &ReplicatedState) {
        self.entries.append(&mut self.unsynced);
        if self.entries.len() >= SNAPSHOT_AFTER {
            self.snapshot = state.clone();
            self.entries.clear();
        }
    }

    /// Simulates a crash, which keeps a random prefix of the unsynced entries.
    pub fn crash(&mut self) {
        let surviving = self.rng.below(self.unsynced.len() as u64 + 1) as usize;
        self.unsynced.truncate(surviving);
        self.entries.append(&mut self.unsynced);
    }

    /// Returns the state that a new process recovers from the snapshot and the log.
    pub fn recover(&self) -> ReplicatedState {
        let mut state = self.snapshot.clone();
        for entry in &self.entries {
            state.apply(entry.clone());
        }
        state
    }
}

/// A content-addressed object store.
#[derive(Debug)]
pub(super) struct SimObjectStore {
    pub rng: SeededRng,
    objects: BTreeMap<String, Arc<Vec<u8>>>,
    /// The ID of the job that published each model version.
    pub versions: Vec<String>,
}

impl SimObjectStore {
    pub fn new(rng: SeededRng) -> Self {
        Self { rng, objects: BTreeMap::new(), versions: Vec::new() }
    }

    /// Writes an object atomically and returns its hash.
    pub fn put(&mut self, bytes: Vec<u8>) -> String {
        let hash = format!("{:016x}", fnv(FNV_OFFSET_BASIS, &bytes));
        self.objects.insert(hash.clone(), Arc::new(bytes));
        hash
    }

    /// Returns an object, or `None` if it is missing or does not match its hash.
    pub fn get(&self, hash: &str) -> Option<Arc<Vec<u8>>> {
        let bytes = self.objects.get(hash)?;
        (format!("{:016x}", fnv(FNV_OFFSET_BASIS, bytes)) == hash).then(|| Arc::clone(bytes))
    }

    /// Corrupts an object by flipping one bit.
    pub fn corrupt(&mut self, hash: &str) {
        if let Some(bytes) = self.objects.get_mut(hash) {
            let mut changed = bytes.to_vec();
            match changed.first_mut() {
                Some(byte) => *byte ^= 1,
                None => changed.push(0),
            }
            *bytes = Arc::new(changed);
        }
    }

    /// Removes an object.
    pub fn remove(&mut self, hash: &str) {
        self.objects.remove(hash);
    }

    /// Publishes a model version for a job, unless it already has one. Returns the version number.
    pub fn publish(&mut self, job: &str) -> usize {
        let existing = self.versions.iter().position(|publisher| publisher == job);
        existing.unwrap_or_else(|| {
            self.versions.push(job.to_owned());
            self.versions.len() - 1
        })
    }

    /// Returns the random duration of one operation, in microseconds.
    pub fn delay(&mut self) -> u64 {
        MS + self.rng.below(30 * MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sheaf_cluster::{Millis, Term};

    fn leader(now: u64) -> ClusterLogEntry {
        ClusterLogEntry::LeaderStarted { now: Millis(now) }
    }

    #[test]
    fn synced_entries_survive_a_crash() {
        let mut disk = SimLogDisk::new(SeededRng::new(1, "disk"));
        assert!(disk.write(vec![leader(1)]).is_some());
        disk.mark_synced(&ReplicatedState::default());
        assert!(disk.write(vec![leader(2), leader(3)]).is_some());
        disk.crash();
        assert!((1..=3).contains(&disk.recover().term.0));
        disk.full = true;
        assert_eq!(disk.write(vec![leader(4)]), None);
    }

    #[test]
    fn snapshots_preserve_the_recovered_state() {
        let mut disk = SimLogDisk::new(SeededRng::new(1, "disk"));
        let mut state = ReplicatedState::default();
        for now in 0..120 {
            assert!(disk.write(vec![leader(now)]).is_some());
            state.apply(leader(now));
            disk.mark_synced(&state);
            assert_eq!(disk.recover(), state);
        }
        assert_eq!(state.term, Term(120));
    }

    #[test]
    fn corrupted_objects_are_detected() {
        let mut store = SimObjectStore::new(SeededRng::new(1, "store"));
        let hash = store.put(vec![1, 2, 3]);
        assert!(store.get(&hash).is_some());
        store.corrupt(&hash);
        assert!(store.get(&hash).is_none());
        assert_eq!((store.publish("a"), store.publish("b"), store.publish("a")), (0, 1, 0));
    }
}
