//! An in-process cache of schema inference results.
//!
//! A job's tables are opened when it is submitted, when it is accepted and when it runs, often in the same process.
//! Each time would otherwise need a full pass over the text files, which can take longer than the training.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use sha2::{Digest, Sha256};
use sheaf_data_storage::pin::PinnedFile;

/// The maximum number of entries in each cache.
const MAX_ENTRIES: usize = 64;

/// A first-in, first-out cache of the results of one kind of pass over files. A result depends only on the versions of
/// the files and on the options, so [`cache_key`] identifies it.
pub(crate) struct InferenceCache<T>(Mutex<VecDeque<(String, Arc<T>)>>);

impl<T> InferenceCache<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(VecDeque::new()))
    }

    /// Returns the cached result. `key` is `None` for files without an ETag, which are never cached.
    pub(crate) fn get(&self, key: Option<&str>) -> Option<Arc<T>> {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.iter().find(|(entry_key, _)| Some(entry_key.as_str()) == key).map(|(_, value)| Arc::clone(value))
    }

    /// Caches a result if it has a key, evicting the oldest entry if the cache is full, and returns it.
    pub(crate) fn put(&self, key: Option<String>, value: T) -> Arc<T> {
        let value = Arc::new(value);
        if let Some(key) = key {
            let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            entries.truncate(MAX_ENTRIES - 1);
            entries.push_front((key, Arc::clone(&value)));
        }
        value
    }
}

/// Returns a digest of the files and the options of a pass, or `None` if a file has no ETag.
pub(crate) fn cache_key(files: &[PinnedFile], options: &impl Serialize) -> Option<String> {
    let encoded = files.iter().all(|file| file.etag.is_some()).then(|| serde_json::to_vec(&(files, options)).ok())??;
    Some(Sha256::digest(encoded).iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_entries_are_evicted() {
        static CACHE: InferenceCache<usize> = InferenceCache::new();
        for i in 0..100 {
            CACHE.put(Some(i.to_string()), i);
        }
        let get = |key: &str| CACHE.get(Some(key)).as_deref().copied();
        assert_eq!((get("99"), get("36"), get("35"), CACHE.get(None)), (Some(99), Some(36), None, None));
    }
}
