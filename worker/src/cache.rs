//! Shard cache: encoded shards in memory, under the worker's memory budget, with spilling to disk.
//!
//! A shard is a fixed range of rows, and encoding converts it into the input columns of an algorithm. The unit of
//! caching is a *part* of a shard, such as one column or the target, so stages that use the same columns share them.
//! Parts that do not fit are written to the spill directory and read back on each use.
//!
//! The shards that are inserted first stay in memory. Training scans all shards repeatedly, so LRU eviction would
//! always evict the shard that is needed next. Everything in the cache can be recomputed from the source data.
//!
//! The process's input cache, which holds small files and parsed text, uses the same budget, and is evicted first.

mod heap;
pub mod shard_parts;
pub mod spill;
pub(crate) mod state_file;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use sheaf_cluster_runtime::memory::{MemoryBudget, MemoryGrant};
use sheaf_data_storage::stores::metadata_cache::{InputCache, Reservation};
use sheaf_errors::ExecutionError;
use sheaf_learn_core::shard::{EncodedColumn, F32Column, NarrowColumn, ShardRowLayout};
use sheaf_numeric::canonical_json;

use heap::{HeapTrimmer, release_free_pages};
use shard_parts::PartValues;
use spill::SpilledPart;
use state_file::StateDirectory;

/// The cache key of one part, such as an encoded column: the SHA-256 of everything that the part's values depend on.
/// It is stored inline, because every step looks up the key of every column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartKey([u128; 2]);

impl PartKey {
    /// Returns the key of the part `name` of the dataset with this fingerprint.
    pub fn new(fingerprint: &str, name: &str) -> Result<Self, ExecutionError> {
        let hash = canonical_json::hash(&(fingerprint, name)).map_err(ExecutionError::internal)?;
        let parse = |digits: &str| u128::from_str_radix(digits, 16).expect("half of a SHA-256 has 32 hex digits");
        Ok(Self([parse(&hash[..32]), parse(&hash[32..])]))
    }
}

impl Hash for PartKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u32(self.0[0] as u32);
    }
}

/// The cache of encoded shards. Clones share the state.
#[derive(Clone)]
pub struct ShardCache {
    inner: Arc<ShardCacheState>,
}

struct ShardCacheState {
    budget: MemoryBudget,
    trimmer: HeapTrimmer,
    spill_dir: PathBuf,
    next_file_number: AtomicU64,
    /// Counts the calls of [`PartUsageGuard::evict_shard`], the only way in which a part that is in use loses a shard.
    eviction_count: AtomicU64,
    state_directory: Arc<StateDirectory>,
    parts: Mutex<HashMap<PartKey, CachedPart>>,
    /// Locked before `parts` if both are needed.
    pins: Mutex<Vec<Arc<ShardPin>>>,
    input_cache: OnceLock<Arc<InputCache>>,
}

/// The cached values of one part for all shards.
#[derive(Default)]
struct CachedPart {
    /// The number of open stages that use the part.
    user_count: usize,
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
}

/// The parts and shards that a running step is reading.
struct ShardPin {
    keys: Arc<[PartKey]>,
    ranges: Vec<Range<u32>>,
}

/// Protects parts from eviction under memory pressure until it is dropped.
pub struct PartUsageGuard {
    cache: ShardCache,
    keys: Arc<[PartKey]>,
    /// The ranges that were last found complete, and the eviction count at that time.
    complete_ranges: Mutex<(Vec<Range<u32>>, u64)>,
}

impl Drop for PartUsageGuard {
    fn drop(&mut self) {
        let mut parts = self.cache.parts();
        for key in self.keys.iter() {
            if let Some(part) = parts.get_mut(key) {
                part.user_count -= 1;
            }
        }
    }
}

impl PartUsageGuard {
    /// Pins these shards of the parts for a step. Call this before checking which shards are missing, so that none is
    /// evicted between the check and its use.
    pub fn pin_shards(&self, ranges: &[Range<u32>]) -> PinnedShards {
        let pin = Arc::new(ShardPin { keys: Arc::clone(&self.keys), ranges: ranges.to_vec() });
        self.cache.pins().push(Arc::clone(&pin));
        PinnedShards { cache: self.cache.clone(), pin }
    }

    /// Returns whether all parts of these pinned shards are cached. Asking again for the same ranges, as every step does,
    /// takes constant time.
    pub fn is_complete(&self, ranges: &[Range<u32>]) -> bool {
        let current = (ranges.to_vec(), self.cache.inner.eviction_count.load(Ordering::SeqCst));
        let mut known = self.complete_ranges.lock().unwrap_or_else(PoisonError::into_inner);
        let is_complete = *known == current || self.cache.missing(&self.keys, ranges.iter().cloned().flatten()).is_empty();
        if is_complete {
            *known = current;
        }
        is_complete
    }

    /// Evicts the parts of one shard, except those that a step has pinned.
    pub fn evict_shard(&self, shard: u32) {
        let pins = self.cache.pins();
        let shard_pins = pins.iter().filter(|pin| pin.ranges.iter().any(|range| range.contains(&shard)));
        let pinned_keys: BTreeSet<PartKey> = shard_pins.flat_map(|pin| pin.keys.iter().copied()).collect();
        let mut parts = self.cache.parts();
        self.cache.inner.eviction_count.fetch_add(1, Ordering::SeqCst);
        let remove_unpinned = |key: &PartKey| {
            let part = parts.get_mut(key).filter(|_| !pinned_keys.contains(key))?;
            part.shards.remove(&shard)
        };
        let evicted: Vec<Option<CacheEntry>> = self.keys.iter().map(remove_unpinned).collect();
        drop((parts, pins));
        // Dropping an entry may delete a file, so do it without holding the lock.
        drop(evicted);
    }
}

/// Keeps other stages, and earlier commands of the same stage, from evicting these shards until it is dropped.
pub struct PinnedShards {
    cache: ShardCache,
    pin: Arc<ShardPin>,
}

impl PinnedShards {
    /// Returns the pinned shard ranges.
    pub fn ranges(&self) -> &[Range<u32>] {
        &self.pin.ranges
    }
}

impl Drop for PinnedShards {
    fn drop(&mut self) {
        self.cache.pins().retain(|pin| !Arc::ptr_eq(pin, &self.pin));
    }
}

/// The values of one part for one shard, in memory or on disk.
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
    /// Creates an empty cache. `spill_dir` must be an existing directory that only this process uses.
    pub fn new(budget: MemoryBudget, spill_dir: &Path) -> Self {
        let (state_directory, spill_dir) = (Arc::new(StateDirectory::new(spill_dir)), spill_dir.to_owned());
        let (trimmer, next_file_number) = (HeapTrimmer::new(budget.limit()), AtomicU64::new(0));
        Self {
            inner: Arc::new(ShardCacheState {
                budget,
                trimmer,
                spill_dir,
                next_file_number,
                eviction_count: AtomicU64::new(0),
                state_directory,
                parts: Mutex::default(),
                pins: Mutex::default(),
                input_cache: OnceLock::new(),
            }),
        }
    }

    /// Lets the input cache use up to half of the budget, for as long as nothing else needs it.
    #[must_use]
    pub(crate) fn sharing_budget_with(self, input_cache: &Arc<InputCache>) -> Self {
        let budget = self.inner.budget.clone();
        let limit = usize::try_from(budget.limit() / 2).unwrap_or(usize::MAX);
        let reserve = move |bytes| budget.try_reserve_cached(bytes).map(|grant| Box::new(grant) as Reservation);
        self.inner.input_cache.get_or_init(|| Arc::clone(input_cache)).set_budget(limit, reserve);
        self
    }

    /// Returns the directory for spilled per-shard state.
    pub(crate) fn state_directory(&self) -> &Arc<StateDirectory> {
        &self.inner.state_directory
    }

    /// Returns the memory budget.
    pub fn budget(&self) -> &MemoryBudget {
        &self.inner.budget
    }

    /// Marks parts as used by a stage. Only unused parts are evicted under memory pressure.
    pub fn mark_in_use(&self, keys: &[PartKey]) -> PartUsageGuard {
        let mut parts = self.parts();
        for key in keys {
            parts.entry(*key).or_default().user_count += 1;
        }
        PartUsageGuard { cache: self.clone(), keys: keys.into(), complete_ranges: Mutex::default() }
    }

    /// Returns each of `shards` that is not fully cached, with the positions in `keys` of its missing parts.
    pub fn missing(&self, keys: &[PartKey], shards: impl Iterator<Item = u32>) -> Vec<(u32, Vec<usize>)> {
        let parts = self.parts();
        let cached: Vec<Option<&CachedPart>> = keys.iter().map(|key| parts.get(key)).collect();
        let is_missing = |part: &Option<&CachedPart>, shard: u32| part.is_none_or(|part| !part.shards.contains_key(&shard));
        let missing_parts =
            |shard: u32| (0..cached.len()).filter(|position| is_missing(&cached[*position], shard)).collect::<Vec<_>>();
        shards.map(|shard| (shard, missing_parts(shard))).filter(|(_, missing)| !missing.is_empty()).collect()
    }

    /// Acquires the encoding lock of every part that is missing for the shards in `ranges`, so that concurrent stages
    /// encode a shared part only once.
    ///
    /// The locks are acquired in key order to prevent deadlock.
    pub async fn lock_missing_parts(&self, keys: &[PartKey], ranges: &[Range<u32>]) -> Vec<tokio::sync::OwnedMutexGuard<()>> {
        let missing = self.missing(keys, ranges.iter().cloned().flatten());
        let missing_keys: BTreeSet<&PartKey> =
            missing.into_iter().flat_map(|(_, parts)| parts).map(|position| &keys[position]).collect();
        let mut guards = Vec::new();
        for key in missing_keys {
            let lock = Arc::clone(&self.parts().entry(*key).or_default().encoding_lock);
            guards.push(lock.lock_owned().await);
        }
        guards
    }

    /// Reserves memory from the cache's share of the budget for data that is held elsewhere, evicting unused parts if
    /// necessary. Returns `None` if it still does not fit.
    pub fn reserve_with_eviction(&self, bytes: u64) -> Option<MemoryGrant> {
        self.reserve_all(&[bytes]).and_then(|mut grants| grants.pop())
    }

    /// Stores parts of a shard in memory if the budget allows, and on disk otherwise.
    pub fn insert(&self, shard: u32, encoded: Vec<(PartKey, PartValues)>) -> Result<(), ExecutionError> {
        let bytes: Vec<u64> = encoded.iter().map(|(_, values)| values.bytes()).collect();
        let (keys, values): (Vec<PartKey>, Vec<PartValues>) = encoded.into_iter().unzip();
        let entries: Vec<CacheEntry> = match self.reserve_all(&bytes) {
            Some(grants) => {
                values.into_iter().zip(grants).map(|(values, _grant)| CacheEntry::Memory { values, _grant }).collect()
            }
            None => {
                // If the write fails, delete spilled per-shard state to free disk space, and retry. A step cannot run
                // without its encoded shards, but it can recompute that state.
                let retry = |fault| if self.inner.state_directory.delete_all() { self.spill(shard, &values) } else { Err(fault) };
                self.spill(shard, &values).or_else(retry)?.into_iter().map(CacheEntry::Spilled).collect()
            }
        };
        let mut parts = self.parts();
        let replaced_entries: Vec<Option<CacheEntry>> =
            keys.into_iter().zip(entries).map(|(key, entry)| parts.entry(key).or_default().shards.insert(shard, entry)).collect();
        drop(parts);
        // Dropping a replaced entry may delete a file, so do it without holding the lock.
        drop(replaced_entries);
        Ok(())
    }

    /// Returns the parts of a shard, or `None` if any of them is missing.
    pub fn get(&self, keys: &[PartKey], shard: u32) -> Result<Option<CachedShard>, ExecutionError> {
        let mut values = Vec::with_capacity(keys.len());
        let mut spilled_parts = Vec::new();
        {
            // A clone is an atomic operation, which waits for all earlier loads. Separate passes let the CPU cache misses of
            // the lookups overlap.
            let parts = self.parts();
            let found: Vec<_> = keys.iter().map(|key| parts.get(key)).collect();
            let entries: Vec<_> = found.into_iter().map(|part| part?.shards.get(&shard)).collect();
            for entry in entries {
                match entry {
                    None => return Ok(None),
                    Some(CacheEntry::Memory { values: part, .. }) => values.push(part.clone()),
                    Some(CacheEntry::Spilled(spilled)) => {
                        // The part replaces this placeholder after the lock is released.
                        spilled_parts.push((values.len(), spilled.clone()));
                        values.push(PartValues::RowLayout(ShardRowLayout::default()));
                    }
                }
            }
        }
        let spilled_bytes: u64 = spilled_parts.iter().map(|(_, spilled)| spilled.bytes()).sum();
        let grant = (spilled_bytes > 0).then(|| self.inner.budget.force_reserve(spilled_bytes));
        for (position, spilled) in spilled_parts {
            values[position] = spilled.read()?;
        }
        Ok(Some(CachedShard { values, grant }))
    }

    /// Accounts for the narrow columns of a shard that a step has widened to floats. If the floats fit, they replace the
    /// columns. Otherwise they are dropped, because widening them again is cheaper than reading them from disk.
    pub(crate) fn settle_widened(&self, keys: &[PartKey], shard: u32) {
        let widened: Vec<_> = {
            let parts = self.parts();
            let find = |key: &PartKey| match parts.get(key)?.shards.get(&shard)? {
                CacheEntry::Memory { values: PartValues::Column(EncodedColumn::F32(F32Column::Narrow(column))), .. } => {
                    column.widened().map(|floats| (*key, column.clone(), floats))
                }
                _ => None,
            };
            keys.iter().filter_map(find).collect()
        };
        if widened.is_empty() {
            return;
        }
        let bytes: Vec<u64> = widened.iter().map(|(_, _, floats)| size_of_val(&**floats) as u64).collect();
        let mut grants = self.reserve_all(&bytes).into_iter().flatten();
        // `widened` outlives the lock, so nothing large is freed while it is held.
        let mut parts = self.parts();
        for (key, column, floats) in &widened {
            let new_grant = grants.next();
            // The entry may have been evicted or spilled in the meantime.
            let entry = parts.get_mut(key).and_then(|part| part.shards.get_mut(&shard));
            let Some(CacheEntry::Memory { values, _grant: grant }) = entry else { continue };
            *values = PartValues::Column(EncodedColumn::F32(match new_grant {
                Some(new_grant) => {
                    *grant = new_grant;
                    F32Column::Plain(floats.clone())
                }
                None => {
                    let (layout, codes) = column.parts();
                    F32Column::Narrow(NarrowColumn::from_parts(layout, codes.to_vec()))
                }
            }));
        }
    }

    /// Reserves memory for data that replaces these parts of a shard, spilling the parts first if necessary. Returns
    /// `None` if it still does not fit.
    pub fn displace(&self, keys: &[PartKey], shard: u32, bytes: u64) -> Result<Option<MemoryGrant>, ExecutionError> {
        if let Some(grant) = self.reserve_with_eviction(bytes) {
            return Ok(Some(grant));
        }
        let in_memory: Vec<(PartKey, PartValues)> = {
            let parts = self.parts();
            let values = |key: &PartKey| match parts.get(key)?.shards.get(&shard)? {
                CacheEntry::Memory { values, .. } => Some((*key, values.clone())),
                CacheEntry::Spilled(_) => None,
            };
            keys.iter().filter_map(values).collect()
        };
        if in_memory.is_empty() {
            return Ok(None);
        }
        let (keys, values): (Vec<PartKey>, Vec<PartValues>) = in_memory.into_iter().unzip();
        let spilled = self.spill(shard, &values)?;
        drop(values);
        self.replace(&keys, shard, spilled);
        Ok(self.reserve_with_eviction(bytes))
    }

    /// Replaces in-memory entries with their spilled copies.
    fn replace(&self, keys: &[PartKey], shard: u32, spilled: Vec<SpilledPart>) {
        let mut parts = self.parts();
        let mut replaced_entries = Vec::new();
        for (key, spilled) in keys.iter().zip(spilled) {
            // Do not restore an entry that was evicted in the meantime.
            if let Some(entry) = parts.get_mut(key).and_then(|part| part.shards.get_mut(&shard)) {
                replaced_entries.push(std::mem::replace(entry, CacheEntry::Spilled(spilled)));
            }
        }
        drop(parts);
        // Dropping a replaced entry may delete a file, so do it without holding the lock.
        drop(replaced_entries);
    }

    /// Reserves spare memory for data that can be recomputed. Nothing is evicted for it. `held_bytes` of it were
    /// already in memory under an earlier reservation.
    pub(crate) fn reserve_spare(&self, bytes: u64, held_bytes: u64) -> Option<MemoryGrant> {
        self.inner
            .budget
            .try_reserve_spare(bytes)
            .inspect(|_| self.inner.trimmer.record_request(bytes.saturating_sub(held_bytes), self.inner.budget.limit()))
    }

    /// Reserves all of these sizes or none, evicting unused parts until they fit.
    fn reserve_all(&self, bytes: &[u64]) -> Option<Vec<MemoryGrant>> {
        self.inner.trimmer.record_request(bytes.iter().copied().fold(0, u64::saturating_add), self.inner.budget.limit());
        loop {
            let grants: Option<Vec<MemoryGrant>> =
                bytes.iter().map(|bytes| self.inner.budget.try_reserve_cached(*bytes)).collect();
            if grants.is_some() {
                return grants;
            }
            if self.inner.input_cache.get().is_some_and(|input_cache| input_cache.evict_one()) {
                continue;
            }
            let mut parts = self.parts();
            let unused_key = parts.iter().filter(|(_, part)| part.user_count == 0).map(|(key, _)| *key).min()?;
            // The strings of different columns share memory pages, so evict all unused string columns together to free
            // any page.
            let evicted: Vec<(PartKey, CachedPart)> =
                parts.extract_if(|key, part| *key == unused_key || (part.user_count == 0 && part.holds_strings())).collect();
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

    /// Records that a query operator is about to use more memory.
    ///
    /// Tasks also hold memory that nothing reserves, so the heap is trimmed before the process reaches its limit.
    pub(crate) fn record_query_request(&self, bytes: u64) {
        let budget = &self.inner.budget;
        self.inner.trimmer.record_request(bytes, budget.limit().min(budget.used() + budget.limit() / 8));
    }

    /// Returns the number of bytes reserved in memory and the number spilled to disk.
    pub fn sizes(&self) -> (u64, u64) {
        let spilled = |entry: &CacheEntry| if let CacheEntry::Spilled(spilled) = entry { spilled.bytes() } else { 0 };
        let spilled_bytes: u64 = self.parts().values().flat_map(|part| part.shards.values()).map(spilled).sum();
        (self.inner.budget.used(), spilled_bytes + self.inner.state_directory.bytes())
    }

    /// Writes parts of a shard to a new file in the spill directory.
    fn spill(&self, shard: u32, values: &[PartValues]) -> Result<Vec<SpilledPart>, ExecutionError> {
        // File names are never reused, so a file that is being read cannot be overwritten.
        let file_number = self.inner.next_file_number.fetch_add(1, Ordering::Relaxed);
        if file_number == 0 {
            tracing::info!(directory = %self.inner.spill_dir.display(), "spilling encoded shards, which do not fit in memory");
        }
        spill::write(&self.inner.spill_dir.join(format!("{file_number}.parts")), shard, values)
    }

    fn pins(&self) -> MutexGuard<'_, Vec<Arc<ShardPin>>> {
        self.inner.pins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn parts(&self) -> MutexGuard<'_, HashMap<PartKey, CachedPart>> {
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
        // The keys sort like their names, which determines the order of eviction.
        let prefix = |name: &str| u128::from_be_bytes(std::array::from_fn(|i| name.as_bytes().get(i).copied().unwrap_or(0)));
        names.iter().map(|name| PartKey([prefix(name), 0])).collect()
    }

    fn insert(cache: &ShardCache, keys: &[PartKey], index: u32) {
        cache.insert(index, keys.iter().map(|key| (*key, column(index))).collect()).unwrap();
    }

    #[test]
    fn widened_columns_are_kept_only_within_the_budget() {
        let spill_dir = tempfile::tempdir().unwrap();
        // Three quarters of this hold the bytes of both shards, but the floats of only one.
        let cache = ShardCache::new(MemoryBudget::new(1_000), spill_dir.path());
        let part_keys = keys(&["a"]);
        let _usage_guard = cache.mark_in_use(&part_keys);
        let get = |shard: u32| match cache.get(&part_keys, shard).unwrap().unwrap().values.remove(0) {
            PartValues::Column(EncodedColumn::F32(column)) => column,
            other => panic!("{other:?}"),
        };
        for shard in 0..2 {
            let column = EncodedColumn::F32(F32Column::from_bytes(0, (0..100).collect()));
            cache.insert(shard, vec![(part_keys[0], PartValues::Column(column))]).unwrap();
            cache.settle_widened(&part_keys, shard);
        }
        assert_eq!(cache.sizes(), (200, 0));
        for shard in [0, 1, 0, 1] {
            assert_eq!(get(shard).iter().sum::<f32>(), 4_950.0);
            cache.settle_widened(&part_keys, shard);
            assert_eq!(cache.sizes(), (500, 0));
        }
        assert!(matches!(get(0), F32Column::Plain(_)));
        assert!(matches!(get(1), F32Column::Narrow(column) if column.widened().is_none()));
    }

    #[test]
    fn the_first_shards_stay_in_memory_and_the_rest_is_spilled() {
        let spill_dir = tempfile::tempdir().unwrap();
        // A quarter of the budget is set aside for working memory.
        let cache = ShardCache::new(MemoryBudget::new(BYTES * 4 * 4 / 3 + 4), spill_dir.path());
        let part_keys = keys(&["a", "b"]);
        let usage_guard = cache.mark_in_use(&part_keys);
        for index in 0..5 {
            insert(&cache, &part_keys, index);
        }
        assert_eq!(cache.sizes(), (BYTES * 4, BYTES * 6));
        for index in 0..5 {
            let cached_shard = cache.get(&part_keys, index).unwrap().unwrap();
            assert_eq!(cached_shard.values, [column(index), column(index)]);
            let read_back_bytes = if index < 2 { 0 } else { BYTES * 2 };
            assert_eq!(
                cache.sizes().0,
                BYTES * 4 + read_back_bytes,
                "parts that are read back count against the budget while in use"
            );
        }
        assert_eq!(cache.missing(&part_keys, 3..7), vec![(5, vec![0, 1]), (6, vec![0, 1])]);
        // Another stage shares one of the parts and lacks the other.
        let other_keys = keys(&["b", "c"]);
        assert_eq!(cache.missing(&other_keys, 0..1), vec![(0, vec![1])]);
        let _other_guard = cache.mark_in_use(&other_keys);
        drop(usage_guard);
        // Part `a` is now unused and is evicted to make room. The shared part `b` stays.
        insert(&cache, &keys(&["c"]), 0);
        assert_eq!(cache.missing(&part_keys, 0..1), vec![(0, vec![0])]);
        assert!(cache.missing(&other_keys, 0..1).is_empty());
        assert_eq!(cache.sizes(), (BYTES * 3, BYTES * 3));
        assert_eq!(std::fs::read_dir(spill_dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn cached_input_gives_way_to_encoded_shards() {
        use sheaf_data_storage::stores::metadata_cache::ContentKey;
        use sheaf_data_storage::stores::{StoreOptions, StoreRegistry};
        let spill_dir = tempfile::tempdir().unwrap();
        let stores = StoreRegistry::new(StoreOptions::default()).unwrap();
        let cache = ShardCache::new(MemoryBudget::new(BYTES * 4), spill_dir.path()).sharing_budget_with(stores.input_cache());
        let (input_key, part_keys) = (ContentKey::for_description("input"), keys(&["a"]));
        stores.input_cache().insert(input_key, Arc::new(()), BYTES as usize);
        insert(&cache, &part_keys, 0);
        assert!(cache.sizes().0 > 2 * BYTES && stores.input_cache().get(input_key).is_some());
        insert(&cache, &part_keys, 1);
        assert!(cache.sizes() == (2 * BYTES, 0) && stores.input_cache().get(input_key).is_none());
    }

    #[test]
    fn displace_spills_columns_to_make_room() {
        let spill_dir = tempfile::tempdir().unwrap();
        let cache = ShardCache::new(MemoryBudget::new(BYTES * 2 * 4 / 3 + 4), spill_dir.path());
        let part_keys = keys(&["a", "b"]);
        let _usage_guard = cache.mark_in_use(&part_keys);
        insert(&cache, &part_keys, 0);
        insert(&cache, &part_keys, 1);
        assert_eq!(cache.sizes(), (BYTES * 2, BYTES * 2));
        let grant = cache.displace(&part_keys, 0, BYTES).unwrap().unwrap();
        assert_eq!((grant.bytes(), cache.sizes()), (BYTES, (BYTES, BYTES * 4)));
        assert_eq!(cache.get(&part_keys, 0).unwrap().unwrap().values, [column(0), column(0)]);
        // Parts that are already spilled cannot free more memory, but a request that fits still succeeds.
        assert!(cache.displace(&part_keys, 1, BYTES * 2).unwrap().is_none());
        assert!(cache.displace(&part_keys, 1, BYTES).unwrap().is_some());
    }

    #[test]
    fn shard_with_an_evicted_part_is_a_cache_miss() {
        let spill_dir = tempfile::tempdir().unwrap();
        let cache = ShardCache::new(MemoryBudget::new(1 << 20), spill_dir.path());
        let part_keys = keys(&["a", "b"]);
        insert(&cache, &part_keys, 3);
        assert!(cache.get(&part_keys, 3).unwrap().is_some());
        cache.mark_in_use(&part_keys[1..]).evict_shard(3);
        assert!(cache.get(&part_keys, 3).unwrap().is_none());
        assert_eq!(cache.missing(&part_keys, 3..4), vec![(3, vec![1])]);
        assert_eq!(cache.sizes(), (BYTES, 0));
    }

    /// Stages of different jobs share columns, and each evicts shards after its own steps.
    #[test]
    fn pinned_shards_are_not_evicted_by_other_stages() {
        let spill_dir = tempfile::tempdir().unwrap();
        let cache = ShardCache::new(MemoryBudget::new(1 << 20), spill_dir.path());
        let (first_keys, second_keys) = (keys(&["target of one", "column"]), keys(&["column", "target of other"]));
        let all_keys = keys(&["target of one", "column", "target of other"]);
        (0..4).for_each(|index| insert(&cache, &all_keys, index));
        let (first_guard, second_guard) = (cache.mark_in_use(&first_keys), cache.mark_in_use(&second_keys));
        let (first_pin, second_pin) = (second_guard.pin_shards(&[0..1, 2..3]), second_guard.pin_shards(&[2..3, 3..4]));
        assert_eq!(first_pin.ranges(), [0..1, 2..3]);
        (0..3).for_each(|index| first_guard.evict_shard(index));
        assert!(cache.missing(&second_keys, [0, 2, 3].into_iter()).is_empty(), "these shards are pinned");
        assert_eq!(cache.missing(&first_keys, 0..4), vec![(0, vec![0]), (1, vec![0, 1]), (2, vec![0])]);
        // A second pin keeps the shard after the first one is dropped.
        drop(first_pin);
        (0..3).for_each(|index| second_guard.evict_shard(index));
        assert_eq!(cache.missing(&second_keys, 0..4), vec![(0, vec![0, 1]), (1, vec![0, 1])]);
        drop(second_pin);
        second_guard.evict_shard(2);
        assert_eq!(cache.missing(&second_keys, 2..4), vec![(2, vec![0, 1])]);
    }
}
