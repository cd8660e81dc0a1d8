//! A size-limited cache of what has been read from files, such as Parquet footers, which saves requests to object stores.
//!
//! Keys are digests of the files' locations and versions, including their ETags, so a changed file never finds an
//! outdated entry. Callers read the same files in the same order again and again. LRU eviction would then miss every
//! time once the cache is full, so the cache evicts a pseudorandom entry instead.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// The approximate memory of an entry in addition to its value.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// Identifies the contents of a list of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentKey(pub(crate) [u8; 32]);

/// A size-limited cache with pseudorandom eviction, keyed by file contents.
pub struct MetadataCache<T: ?Sized> {
    entries: Mutex<CacheEntries<T>>,
}

/// The cache of the contents of small files and of decoded columns, whose users define the types of the values.
pub type InputCache = MetadataCache<dyn Any + Send + Sync>;

/// A reservation of memory, which is released when it is dropped.
pub type Reservation = Box<dyn Send + Sync>;

/// Reserves a number of bytes from a memory budget, unless they do not fit.
type Reserve = Box<dyn Fn(u64) -> Option<Reservation> + Send + Sync>;

struct CacheEntries<T: ?Sized> {
    /// Values with their sizes.
    values: BTreeMap<ContentKey, (Arc<T>, usize, Reservation)>,
    bytes: usize,
    /// The maximum total size of the entries, in bytes.
    limit: usize,
    reserve: Reserve,
}

impl<T: ?Sized> CacheEntries<T> {
    fn remove(&mut self, key: ContentKey) {
        self.bytes -= self.values.remove(&key).map_or(0, |(_, bytes, _)| bytes);
    }
}

impl<T: ?Sized> MetadataCache<T> {
    /// Creates a cache that holds at most `limit` bytes.
    pub(crate) fn new(limit: usize) -> Self {
        let reserve: Reserve = Box::new(|_| Some(Box::new(())));
        Self { entries: Mutex::new(CacheEntries { values: BTreeMap::new(), bytes: 0, limit, reserve }) }
    }

    /// Sets the limit, and makes every later entry reserve its memory. An entry for which `reserve` fails is not stored.
    pub fn set_budget(&self, limit: usize, reserve: impl Fn(u64) -> Option<Reservation> + Send + Sync + 'static) {
        let mut entries = self.entries();
        (entries.limit, entries.reserve) = (limit, Box::new(reserve));
    }

    /// Returns the maximum total size of the entries, in bytes.
    pub fn limit(&self) -> usize {
        self.entries().limit
    }

    /// Removes an entry to free its memory. Returns whether there was one.
    pub fn evict_one(&self) -> bool {
        let mut entries = self.entries();
        entries.values.keys().next().copied().map(|key| entries.remove(key)).is_some()
    }

    pub(crate) fn remove(&self, key: ContentKey) {
        self.entries().remove(key);
    }

    /// Returns the cached value.
    pub fn get(&self, key: ContentKey) -> Option<Arc<T>> {
        self.entries().values.get(&key).map(|(value, _, _)| Arc::clone(value))
    }

    /// Stores a value of `bytes` bytes in place of any earlier one, unless it is larger than the whole cache.
    pub fn insert(&self, key: ContentKey, value: Arc<T>, bytes: usize) {
        let (bytes, mut entries) = (bytes.saturating_add(ENTRY_OVERHEAD_BYTES), self.entries());
        if bytes > entries.limit {
            return;
        }
        entries.remove(key);
        while entries.bytes + bytes > entries.limit {
            // Evict the entry that follows the new key, wrapping around. Keys are digests, so this choice is unrelated
            // to the order of use.
            let next = entries.values.range(key..).chain(&entries.values).next().map(|(key, _)| *key);
            let Some(next) = next else { break };
            entries.remove(next);
        }
        if let Some(reservation) = (entries.reserve)(bytes as u64) {
            entries.bytes += bytes;
            entries.values.insert(key, (value, bytes, reservation));
        }
    }

    fn entries(&self) -> MutexGuard<'_, CacheEntries<T>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: ?Sized> fmt::Debug for MetadataCache<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetadataCache").field("limit", &self.limit()).finish_non_exhaustive()
    }
}

/// The parts of a file that its footer is decoded from, each with its offset.
#[derive(Debug, Default)]
pub struct EncodedFooter(pub Vec<(u64, Bytes)>);

impl EncodedFooter {
    /// Returns the bytes of a range, if one part contains all of them.
    pub fn find(&self, range: &Range<u64>) -> Option<Bytes> {
        let covers = |(start, bytes): &&(u64, Bytes)| *start <= range.start && range.end <= start + bytes.len() as u64;
        let (start, bytes) = self.0.iter().find(covers).filter(|_| range.start <= range.end)?;
        Some(bytes.slice((range.start - start) as usize..(range.end - start) as usize))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::pin::PinnedFile;

    fn create_key(location: &str, etag: Option<&str>) -> Option<ContentKey> {
        let (location, etag) = (location.to_owned(), etag.map(str::to_owned));
        ContentKey::from_files(&[PinnedFile { path: String::new(), location, size: 1, etag, modified_ns: 0, decoding: None }])
    }

    #[test]
    fn only_remote_files_with_an_etag_have_a_key() {
        assert_eq!((create_key("/data/a", Some("1")), create_key("s3://lake/a", None)), (None, None));
        assert_ne!(create_key("s3://lake/a", Some("1")).unwrap(), create_key("s3://lake/a", Some("2")).unwrap());
    }

    #[test]
    fn the_cache_keeps_its_limit_and_serves_part_of_a_larger_scan() {
        let cache = MetadataCache::new(100 * (ENTRY_OVERHEAD_BYTES + 10));
        let keys: Vec<_> = (0..120).map(|i| create_key(&format!("s3://lake/{i}"), Some("1")).unwrap()).collect();
        keys.iter().for_each(|key| cache.insert(*key, Arc::new(()), 10));
        cache.insert(create_key("s3://lake/huge", Some("1")).unwrap(), Arc::new(()), 1 << 20);
        assert_eq!(cache.entries().values.len(), 100);
        let mut hits = 0;
        for key in keys {
            hits += usize::from(cache.get(key).is_some());
            cache.insert(key, Arc::new(()), 10);
        }
        assert!(hits >= 30, "{hits} hits");
    }
}
