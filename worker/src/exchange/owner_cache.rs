//! The caches that the owners of partitions keep between reduce-scatter steps.

use std::collections::BTreeMap;
use std::sync::Mutex;

use sheaf_cluster_runtime::memory::MemoryGrant;
use sheaf_learn_core::program::reduce_scatter::ErasedOwnerCache;

use crate::exchange::lock;

/// The number of steps after which the cache of an unused partition is dropped. The partition has probably moved.
const MAX_IDLE_STEPS: u64 = 256;

/// The caches of the partitions that this worker owns in one stage.
#[derive(Default)]
pub(crate) struct OwnerCaches(Mutex<BTreeMap<u32, PartitionCache>>);

impl OwnerCaches {
    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }

    /// Removes and returns the cache of a partition. If a reduction from an aborted step is still running, one of the
    /// two reductions gets an empty cache.
    pub(crate) fn take(&self, partition: u32) -> ErasedOwnerCache {
        lock(&self.0).remove(&partition).map(|entry| entry.cache).unwrap_or_default()
    }

    /// Stores the cache of a partition unless one of the same or a later step exists, and drops the caches of idle
    /// partitions.
    pub(crate) fn put(&self, partition: u32, entry: PartitionCache) {
        let (mut caches, step) = (lock(&self.0), entry.last_step);
        caches.retain(|_, other| other.last_step + MAX_IDLE_STEPS > step);
        if caches.get(&partition).is_none_or(|other| other.last_step < step) {
            caches.insert(partition, entry);
        }
    }
}

/// The data that the algorithm keeps for one partition between steps, with its memory reservation.
pub(crate) struct PartitionCache {
    pub(crate) last_step: u64,
    pub(crate) cache: ErasedOwnerCache,
    pub(crate) _grant: Option<MemoryGrant>,
}
