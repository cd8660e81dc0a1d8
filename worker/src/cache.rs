//! Shard cache: encoded shards in memory, under the worker's memory budget, with spilling to disk.
//!
//! The unit of caching is a *part* of a shard, such as one column or the target, so stages that use the same columns
//! share them. Parts that do not fit are written to the spill directory and read back on each use.
//!
//! The shards that are inserted first stay in memory. Training scans all shards repeatedly, so LRU eviction would
//! always evict the shard that is needed next. Everything in the cache can be recomputed from the source data.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sheaf_learn::shard::EncodedColumn;
use sheaf_records::error::ExecutionError;
use sheaf_runtime::memory::{MemoryBudget, MemoryGrant};

use crate::heap::{HeapTrimmer, release_free_pages};
use crate::parts::PartValues;
use crate::spill::{self, SpilledPart};
use crate::state_file::StateDirectory;

/// Identifies one part of an encoded view of a dataset.
pub type PartKey = Arc<str>;

/// The cache of encoded shards. Clones share the state.
#[derive(Clone)]
pub struct ShardCache {
    inner: Arc<Inner>,
}

struct Inner {
    budget: MemoryBudget,
    trimmer: HeapTrimmer,
    spill: PathBuf,
    next_file: AtomicU64,
    states: Arc<StateDirectory>,
    parts: Mutex<BTreeMap<PartKey, CachedPart>>,
}

/// The cached values of one part for all shards.
#[derive(Default)]
struct CachedPart {
    /// The number of open stages that use the part.
    users: usize,
    /// The shard ranges that running steps are reading.
    pinned: Vec<Arc<[Range<u32>]>>,
    shards: BTreeMap<u32, CacheEntry>,
    /// Held by the stage that is currently encoding the part.
    encoding_lock: Arc<tokio::sync::Mutex<()>>,
}

impl CachedPart {
    fn holds_strings(&self) -> bool {
        self.shards
            .values()
            .any(|entry| matches!(entry, CacheEntry::Memory { values: PartValues::Column(EncodedColumn::Bytes { .. }), .. }))
    }

    fn is_pinned(&self, index: u32) -> bool {
        self.pinned.iter().any(|ranges| ranges.iter().any(|range| range.contains(&index)))
    }
}

/// Protects parts from eviction under memory pressure until it is dropped.
pub struct PartUsageGuard {
    cache: ShardCache,
    keys: Vec<PartKey>,
}

impl Drop for PartUsageGuard {
    fn drop(&mut self) {
        let mut parts = self.cache.parts();
        for key in &self.keys {
            if let Some(part) = parts.get_mut(key) {
                part.users -= 1;
            }
        }
    }
}

impl PartUsageGuard {
    /// Pins these shards of the parts for a step. Call this before checking which shards are missing, so that none is
    /// evicted between the check and its use.
    pub fn pin_shards(&self, ranges: &[Range<u32>]) -> PinnedShards {
        let ranges: Arc<[Range<u32>]> = ranges.into();
        let mut parts = self.cache.parts();
        for key in &self.keys {
            parts.entry(Arc::clone(key)).or_default().pinned.push(Arc::clone(&ranges));
        }
        drop(parts);
        PinnedShards { cache: self.cache.clone(), keys: self.keys.clone(), ranges }
    }

    /// Evicts the parts of one shard, except those that a step has pinned.
    pub fn evict_shard(&self, index: u32) {
        let mut parts = self.cache.parts();
        let idle = |key: &PartKey| {
            let part = parts.get_mut(key).filter(|part| !part.is_pinned(index))?;
            part.shards.remove(&index)
        };
        let evicted: Vec<Option<CacheEntry>> = self.keys.iter().map(idle).collect();
        drop(parts);
        // Dropping an entry may delete a file, so do it without holding the lock.
        drop(evicted);
    }
}

/// Keeps other stages, and earlier commands of the same stage, from evicting these shards until it is dropped.
pub struct PinnedShards {
    cache: ShardCache,
    keys: Vec<PartKey>,
    ranges: Arc<[Range<u32>]>,
}

impl PinnedShards {
    /// Returns the pinned shard ranges.
    pub fn ranges(&self) -> &[Range<u32>] {
        &self.ranges
    }
}

impl Drop for PinnedShards {
    fn drop(&mut self) {
        let mut parts = self.cache.parts();
        for key in &self.keys {
            if let Some(part) = parts.get_mut(key) {
                part.pinned.retain(|needed| !Arc::ptr_eq(needed, &self.ranges));
            }
        }
    }
}

enum CacheEntry {
    Memory { values: PartValues, _grant: MemoryGrant },
    Spilled(SpilledPart),
}

/// All requested parts of one shard, including those that were read back from disk.
pub struct CachedShard {
    /// Values in the order of the keys.
    pub values: Vec<PartValues>,
    /// The memory reservation for the parts that were read from disk.
    pub grant: Option<MemoryGrant>,
}

impl ShardCache {
    /// Creates an empty cache. `spill` must be an existing directory that only this process uses.
    pub fn new(budget: MemoryBudget, spill: &Path) -> Self {
        let (states, spill) = (Arc::new(StateDirectory::new(spill)), spill.to_owned());
        let (trimmer, next_file) = (HeapTrimmer::new(budget.limit()), AtomicU64::new(0));
        Self { inner: Arc::new(Inner { budget, trimmer, spill, next_file, states, parts: Mutex::default() }) }
    }

    /// Returns the directory for spilled per-shard state.
    pub(crate) fn state_directory(&self) -> &Arc<StateDirectory> {
        &self.inner.states
    }

    /// Returns the memory budget.
    pub fn budget(&self) -> &MemoryBudget {
        &self.inner.budget
    }

    /// Marks parts as used by a stage. Only unused parts are evicted under memory pressure.
    pub fn mark_in_use(&self, keys: &[PartKey]) -> PartUsageGuard {
        let mut parts = self.parts();
        for key in keys {
            parts.entry(Arc::clone(key)).or_default().users += 1;
        }
        PartUsageGuard { cache: self.clone(), keys: keys.to_vec() }
    }

    /// Returns each shard in `wanted` that is not fully cached, with the positions in `keys` of its missing parts.
    pub fn missing(&self, keys: &[PartKey], wanted: impl Iterator<Item = u32>) -> Vec<(u32, Vec<usize>)> {
        let parts = self.parts();
        let cached: Vec<Option<&CachedPart>> = keys.iter().map(|key| parts.get(key)).collect();
        let lacks = |part: &Option<&CachedPart>, shard: u32| part.is_none_or(|part| !part.shards.contains_key(&shard));
        let missing_parts = |shard: u32| (0..cached.len()).filter(|at| lacks(&cached[*at], shard)).collect::<Vec<_>>();
        wanted.map(|shard| (shard, missing_parts(shard))).filter(|(_, missing)| !missing.is_empty()).collect()
    }

    /// Acquires the encoding lock of every part that is missing for the `wanted` shards, so that concurrent stages
    /// encode a shared part only once.
    ///
    /// The locks are acquired in key order to prevent deadlock.
    pub async fn lock_missing_parts(&self, keys: &[PartKey], wanted: &[Range<u32>]) -> Vec<tokio::sync::OwnedMutexGuard<()>> {
        let missing = self.missing(keys, wanted.iter().cloned().flatten());
        let lacking: BTreeSet<&PartKey> = missing.into_iter().flat_map(|(_, parts)| parts).map(|at| &keys[at]).collect();
        let mut guards = Vec::new();
        for key in lacking {
            let lock = Arc::clone(&self.parts().entry(Arc::clone(key)).or_default().encoding_lock);
            guards.push(lock.lock_owned().await);
        }
        guards
    }

    /// Reserves cached memory for other data, evicting unused parts if necessary. Returns `None` if it still does not
    /// fit.
    pub fn reserve_with_eviction(&self, bytes: u64) -> Option<MemoryGrant> {
        self.reserve_all(&[bytes]).and_then(|mut grants| grants.pop())
    }

    /// Stores parts of a shard in memory if the budget allows, and on disk otherwise.
    pub fn insert(&self, index: u32, encoded: Vec<(PartKey, PartValues)>) -> Result<(), ExecutionError> {
        let bytes: Vec<u64> = encoded.iter().map(|(_, values)| values.bytes()).collect();
        let (keys, values): (Vec<PartKey>, Vec<PartValues>) = encoded.into_iter().unzip();
        let entries: Vec<CacheEntry> = match self.reserve_all(&bytes) {
            Some(grants) => {
                values.into_iter().zip(grants).map(|(values, _grant)| CacheEntry::Memory { values, _grant }).collect()
            }
            None => {
                // A step cannot run without its encoded shards, but it can recompute spilled state.
                let retry = |fault| if self.inner.states.delete_all() { self.spill(index, &values) } else { Err(fault) };
                self.spill(index, &values).or_else(retry)?.into_iter().map(CacheEntry::Spilled).collect()
            }
        };
        let mut parts = self.parts();
        let old: Vec<Option<CacheEntry>> =
            keys.into_iter().zip(entries).map(|(key, entry)| parts.entry(key).or_default().shards.insert(index, entry)).collect();
        drop(parts);
        // Dropping a replaced entry may delete a file, so do it without holding the lock.
        drop(old);
        Ok(())
    }

    /// Returns the parts of a shard, or `None` if any of them is missing.
    pub fn get(&self, keys: &[PartKey], index: u32) -> Result<Option<CachedShard>, ExecutionError> {
        let mut out: Vec<Result<PartValues, SpilledPart>> = Vec::with_capacity(keys.len());
        {
            let parts = self.parts();
            for key in keys {
                match parts.get(key).and_then(|part| part.shards.get(&index)) {
                    None => return Ok(None),
                    Some(CacheEntry::Memory { values, .. }) => out.push(Ok(values.clone())),
                    Some(CacheEntry::Spilled(spilled)) => out.push(Err(spilled.clone())),
                }
            }
        }
        let on_disk: u64 = out.iter().filter_map(|part| part.as_ref().err()).map(SpilledPart::bytes).sum();
        let grant = (on_disk > 0).then(|| self.inner.budget.force_reserve(on_disk));
        let values = out.into_iter().map(|part| part.or_else(|spilled| spilled.read())).collect::<Result<_, _>>()?;
        Ok(Some(CachedShard { values, grant }))
    }

    /// Reserves memory for data that replaces these parts of a shard, spilling the parts first if necessary. Returns
    /// `None` if it still does not fit.
    pub fn displace(&self, keys: &[PartKey], index: u32, bytes: u64) -> Result<Option<MemoryGrant>, ExecutionError> {
        if let Some(grant) = self.reserve_with_eviction(bytes) {
            return Ok(Some(grant));
        }
        let in_memory: Vec<(PartKey, PartValues)> = {
            let parts = self.parts();
            let values = |key: &PartKey| match parts.get(key)?.shards.get(&index)? {
                CacheEntry::Memory { values, .. } => Some((Arc::clone(key), values.clone())),
                CacheEntry::Spilled(_) => None,
            };
            keys.iter().filter_map(values).collect()
        };
        if in_memory.is_empty() {
            return Ok(None);
        }
        let (keys, values): (Vec<PartKey>, Vec<PartValues>) = in_memory.into_iter().unzip();
        let spilled = self.spill(index, &values)?;
        drop(values);
        self.replace(&keys, index, spilled);
        Ok(self.reserve_with_eviction(bytes))
    }

    /// Replaces in-memory entries with their spilled copies.
    fn replace(&self, keys: &[PartKey], index: u32, spilled: Vec<SpilledPart>) {
        let mut parts = self.parts();
        let mut old = Vec::new();
        for (key, spilled) in keys.iter().zip(spilled) {
            // Do not restore an entry that was evicted in the meantime.
            if let Some(entry) = parts.get_mut(key).and_then(|part| part.shards.get_mut(&index)) {
                old.push(std::mem::replace(entry, CacheEntry::Spilled(spilled)));
            }
        }
        drop(parts);
        // Dropping a replaced entry may delete a file, so do it without holding the lock.
        drop(old);
    }

    /// Reserves spare memory for data that can be recomputed. Nothing is evicted for it.
    pub(crate) fn reserve_spare(&self, bytes: u64) -> Option<MemoryGrant> {
        self.inner.budget.try_reserve_spare(bytes).inspect(|_| self.inner.trimmer.record_request(bytes))
    }

    /// Reserves all of these sizes or none, evicting unused parts until they fit.
    fn reserve_all(&self, bytes: &[u64]) -> Option<Vec<MemoryGrant>> {
        self.inner.trimmer.record_request(bytes.iter().copied().fold(0, u64::saturating_add));
        loop {
            let grants: Option<Vec<MemoryGrant>> =
                bytes.iter().map(|bytes| self.inner.budget.try_reserve_cached(*bytes)).collect();
            if grants.is_some() {
                return grants;
            }
            let mut parts = self.parts();
            let idle = parts.iter().find(|(_, part)| part.users == 0).map(|(key, _)| Arc::clone(key))?;
            // The strings of different columns share memory pages, so evict all unused string columns together to free
            // any page.
            let evicted: Vec<(PartKey, CachedPart)> =
                parts.extract_if(.., |key, part| *key == idle || (part.users == 0 && part.holds_strings())).collect();
            drop(parts);
            drop(evicted);
            release_free_pages();
        }
    }

    /// Returns the allocator's free memory to the operating system if the cache is more than half full. The next
    /// operation is unlikely to reuse it, because its buffers have other sizes.
    pub fn trim_allocator(&self) {
        if self.inner.budget.cached_bytes() > self.inner.budget.limit() / 2 {
            release_free_pages();
        }
    }

    /// Returns the number of bytes reserved in memory and the number spilled to disk.
    pub fn sizes(&self) -> (u64, u64) {
        let spilled = |entry: &CacheEntry| if let CacheEntry::Spilled(spilled) = entry { spilled.bytes() } else { 0 };
        let on_disk: u64 = self.parts().values().flat_map(|part| part.shards.values()).map(spilled).sum();
        (self.inner.budget.used(), on_disk + self.inner.states.bytes())
    }

    fn spill(&self, index: u32, values: &[PartValues]) -> Result<Vec<SpilledPart>, ExecutionError> {
        // File names are never reused, so a file that is being read cannot be overwritten.
        let number = self.inner.next_file.fetch_add(1, Ordering::Relaxed);
        spill::write(&self.inner.spill.join(format!("{number}.parts")), index, values)
    }

    fn parts(&self) -> MutexGuard<'_, BTreeMap<PartKey, CachedPart>> {
        // The map is consistent after every operation, so a poisoned lock is safe to use.
        self.inner.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    const BYTES: u64 = 800;

    fn column(value: u32) -> PartValues {
        PartValues::Column(EncodedColumn::F64(vec![f64::from(value); 100].into()))
    }

    fn keys(names: &[&str]) -> Vec<PartKey> {
        names.iter().map(|name| PartKey::from(*name)).collect()
    }

    fn insert(cache: &ShardCache, keys: &[PartKey], index: u32) {
        cache.insert(index, keys.iter().map(|key| (Arc::clone(key), column(index))).collect()).unwrap();
    }

    #[test]
    fn the_first_shards_stay_in_memory_and_the_rest_is_spilled() {
        let folder = tempfile::tempdir().unwrap();
        // A quarter of the budget is set aside for working memory.
        let cache = ShardCache::new(MemoryBudget::new(BYTES * 4 * 4 / 3 + 4), folder.path());
        let both = keys(&["a", "b"]);
        let used = cache.mark_in_use(&both);
        for index in 0..5 {
            insert(&cache, &both, index);
        }
        assert_eq!(cache.sizes(), (BYTES * 4, BYTES * 6));
        for index in 0..5 {
            let found = cache.get(&both, index).unwrap().unwrap();
            assert_eq!(found.values, [column(index), column(index)]);
            let reading = if index < 2 { 0 } else { BYTES * 2 };
            assert_eq!(cache.sizes().0, BYTES * 4 + reading, "parts that are read back count against the budget while in use");
        }
        assert_eq!(cache.missing(&both, 3..7), vec![(5, vec![0, 1]), (6, vec![0, 1])]);
        // Another view shares one of the parts and lacks the other.
        let other = keys(&["b", "c"]);
        assert_eq!(cache.missing(&other, 0..1), vec![(0, vec![1])]);
        let _used = cache.mark_in_use(&other);
        drop(used);
        // Part `a` is now unused and is evicted to make room. The shared part `b` stays.
        insert(&cache, &keys(&["c"]), 0);
        assert_eq!(cache.missing(&both, 0..1), vec![(0, vec![0])]);
        assert!(cache.missing(&other, 0..1).is_empty());
        assert_eq!(cache.sizes(), (BYTES * 3, BYTES * 3));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 3);
    }

    #[test]
    fn displace_spills_columns_to_make_room() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ShardCache::new(MemoryBudget::new(BYTES * 2 * 4 / 3 + 4), folder.path());
        let both = keys(&["a", "b"]);
        let _used = cache.mark_in_use(&both);
        insert(&cache, &both, 0);
        insert(&cache, &both, 1);
        assert_eq!(cache.sizes(), (BYTES * 2, BYTES * 2));
        let grant = cache.displace(&both, 0, BYTES).unwrap().unwrap();
        assert_eq!((grant.bytes(), cache.sizes()), (BYTES, (BYTES, BYTES * 4)));
        assert_eq!(cache.get(&both, 0).unwrap().unwrap().values, [column(0), column(0)]);
        // Parts that are already spilled cannot free more memory, but a request that fits still succeeds.
        assert!(cache.displace(&both, 1, BYTES * 2).unwrap().is_none());
        assert!(cache.displace(&both, 1, BYTES).unwrap().is_some());
    }

    #[test]
    fn shard_with_an_evicted_part_is_a_cache_miss() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ShardCache::new(MemoryBudget::new(1 << 20), folder.path());
        let both = keys(&["a", "b"]);
        insert(&cache, &both, 3);
        assert!(cache.get(&both, 3).unwrap().is_some());
        cache.mark_in_use(&both[1..]).evict_shard(3);
        assert!(cache.get(&both, 3).unwrap().is_none());
        assert_eq!(cache.missing(&both, 3..4), vec![(3, vec![1])]);
        assert_eq!(cache.sizes(), (BYTES, 0));
    }

    /// Stages of different jobs share columns, and each evicts shards after its own steps.
    #[test]
    fn pinned_shards_are_not_evicted_by_other_stages() {
        let folder = tempfile::tempdir().unwrap();
        let cache = ShardCache::new(MemoryBudget::new(1 << 20), folder.path());
        let (one, other) = (keys(&["target of one", "column"]), keys(&["column", "target of other"]));
        let all = keys(&["target of one", "column", "target of other"]);
        (0..4).for_each(|index| insert(&cache, &all, index));
        let (using, used) = (cache.mark_in_use(&one), cache.mark_in_use(&other));
        let (first, again) = (used.pin_shards(&[0..1, 2..3]), used.pin_shards(&[2..3, 3..4]));
        assert_eq!(first.ranges(), [0..1, 2..3]);
        (0..3).for_each(|index| using.evict_shard(index));
        assert!(cache.missing(&other, [0, 2, 3].into_iter()).is_empty(), "these shards are pinned");
        assert_eq!(cache.missing(&one, 0..4), vec![(0, vec![0]), (1, vec![0, 1]), (2, vec![0])]);
        // A second pin keeps the shard after the first one is dropped.
        drop(first);
        (0..3).for_each(|index| used.evict_shard(index));
        assert_eq!(cache.missing(&other, 0..4), vec![(0, vec![0, 1]), (1, vec![0, 1])]);
        drop(again);
        used.evict_shard(2);
        assert_eq!(cache.missing(&other, 2..4), vec![(2, vec![0, 1])]);
    }
}
