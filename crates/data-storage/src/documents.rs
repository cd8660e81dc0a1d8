//! Content-addressed storage of immutable documents in the store's `objects/` directory.
//!
//! A corrupt document is rejected when it is read, and repaired when the same content is written again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sheaf_errors::{ExecutionError, record_format};
use sheaf_numeric::canonical_json::hash_bytes;

use crate::gc_roots;
use crate::json_store::JsonStore;
pub use crate::json_store::join;
use crate::stores::StoreRegistry;

/// Maximum number of documents in the in-memory cache.
const MAX_CACHED_DOCUMENTS: usize = 512;
/// Maximum total size of those documents. Each namespace has its own cache.
const MAX_CACHE_BYTES: usize = 8 << 20;

/// Documents that are larger than this are not cached.
const MAX_CACHED_DOCUMENT_BYTES: usize = 256 << 10;

/// The size up to which a record is kept in place of its hash.
const MAX_INLINE_BYTES: usize = 16 << 10;

/// A content-addressed document store that caches small documents. Clones share the cache.
#[derive(Clone)]
pub struct DocumentStore {
    stores: StoreRegistry,
    base: String,
    cache: Arc<Mutex<BTreeMap<String, Bytes>>>,
    held: Arc<Mutex<BTreeMap<String, Weak<Bytes>>>>,
}

/// A document that is not stored. This process can read it by its hash until it is dropped.
#[derive(Debug)]
pub struct HeldDocument {
    /// The content hash.
    pub hash: String,
    _content: Arc<Bytes>,
}

/// Returns the bytes in `range`, clamped to the length of `bytes`.
pub fn slice_clamped(bytes: &Bytes, range: Range<u64>) -> Bytes {
    let clamp = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
    bytes.slice(clamp(range.start)..clamp(range.end))
}

impl DocumentStore {
    /// Opens the documents under `base`, which is a directory or a URL prefix.
    pub fn new(stores: StoreRegistry, base: impl Into<String>) -> Self {
        Self { stores, base: base.into(), cache: Arc::default(), held: Arc::default() }
    }

    /// Stores a value as JSON and returns its hash.
    pub async fn put<T: Serialize>(&self, value: &T) -> Result<String, ExecutionError> {
        let bytes = Bytes::from(
            serde_json::to_vec(value).map_err(|e| ExecutionError::internal(format!("failed to serialize a document: {e}")))?,
        );
        let hash = hash_bytes(&bytes);
        self.put_bytes(&hash, bytes).await?;
        Ok(hash)
    }

    /// Like [`Self::put`], for a struct that has no format version of its own.
    pub async fn put_record<T: Serialize>(&self, record: &T) -> Result<String, ExecutionError> {
        let bytes = Bytes::from(record_format::encode(record)?);
        let hash = hash_bytes(&bytes);
        self.put_bytes(&hash, bytes).await?;
        Ok(hash)
    }

    /// Like [`Self::put_record`], but returns a small record itself, for a caller that stores the result durably.
    pub async fn put_unless_small<T: Serialize>(&self, record: &T) -> Result<String, ExecutionError> {
        let text = record_format::encode(record)?;
        if text.len() <= MAX_INLINE_BYTES && text.starts_with('{') {
            return Ok(text);
        }
        let hash = hash_bytes(text.as_bytes());
        self.put_bytes(&hash, text.into()).await.map(|()| hash)
    }

    /// Reads the result of [`Self::put_record`] or [`Self::put_unless_small`]. Fails if it has a newer format.
    pub async fn get_record<T: DeserializeOwned>(&self, reference: &str) -> Result<T, ExecutionError> {
        if reference.starts_with('{') {
            return record_format::decode("a document in the log", reference.as_bytes());
        }
        let bytes = self.get_bytes(reference).await?;
        record_format::decode(&format!("document {reference}"), &bytes)
    }

    /// Keeps a value as JSON in memory. It is for documents that a later process creates again.
    pub fn hold<T: Serialize + ?Sized>(&self, value: &T) -> Result<HeldDocument, ExecutionError> {
        let bytes =
            serde_json::to_vec(value).map_err(|e| ExecutionError::internal(format!("failed to serialize a document: {e}")))?;
        let (hash, bytes) = (hash_bytes(&bytes), Bytes::from(bytes));
        // The cache serves the late requests for a document that has been dropped.
        self.insert_into_cache(&hash, bytes.clone());
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let content = held.get(&hash).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(bytes));
        held.retain(|_, content| content.strong_count() > 0);
        held.insert(hash.clone(), Arc::downgrade(&content));
        Ok(HeldDocument { hash, _content: content })
    }

    fn find_in_memory(&self, hash: &str) -> Option<Bytes> {
        let held = self.held.lock().unwrap_or_else(PoisonError::into_inner).get(hash).and_then(Weak::upgrade);
        held.map(Arc::unwrap_or_clone).or_else(|| self.cache.lock().unwrap_or_else(PoisonError::into_inner).get(hash).cloned())
    }

    /// Stores bytes under a hash that the caller computed. The document is complete in the store when this returns.
    pub async fn put_bytes(&self, hash: &str, bytes: Bytes) -> Result<(), ExecutionError> {
        let location = self.location(hash)?;
        if !self.stores.try_create_once(&location, bytes.clone()).await? {
            // The document already exists. Rewrite it, so that its modification time tells the garbage collector that
            // it is in use. A collector that is already running may have checked earlier, so wait for it and restore
            // the document if it was removed.
            self.stores.put_atomic(&location, bytes.clone()).await?;
            gc_roots::wait_for_collectors(&JsonStore { stores: self.stores.clone(), base: self.base.clone() }).await?;
            if self.stores.size(&location).await?.is_none() {
                self.stores.put_atomic(&location, bytes.clone()).await?;
            }
        }
        self.insert_into_cache(hash, bytes);
        Ok(())
    }

    /// Returns whether a document is stored. If so, it is protected from garbage collection as if it had been written now.
    ///
    /// A small document that is corrupt counts as missing, so that the caller repairs it. A large one is not read.
    pub async fn reuse(&self, hash: &str) -> Result<bool, ExecutionError> {
        let location = self.location(hash)?;
        let Some(size) = self.stores.size(&location).await? else { return Ok(false) };
        if size < gc_roots::LARGE_DOCUMENT_BYTES {
            let Ok(bytes) = self.get_bytes(hash).await else { return Ok(false) };
            return self.put_bytes(hash, bytes).await.map(|()| true);
        }

        let store = JsonStore { stores: self.stores.clone(), base: self.base.clone() };
        store.write_bytes(&format!("objects/{hash}{}", gc_roots::REUSED_SUFFIX), Bytes::new()).await?;
        gc_roots::wait_for_collectors(&store).await?;
        self.contains(hash).await
    }

    /// Reads a document and verifies its hash.
    pub async fn get_bytes(&self, hash: &str) -> Result<Bytes, ExecutionError> {
        if let Some(bytes) = self.find_in_memory(hash) {
            return Ok(bytes);
        }
        let location = self.location(hash)?;
        let bytes = self.stores.get(&location).await;
        let bytes = bytes.map_err(|e| ExecutionError::from(e).context(format!("read document {hash}")))?;
        if hash_bytes(&bytes) != hash {
            let is_large = bytes.len() as u64 >= gc_roots::LARGE_DOCUMENT_BYTES;
            let hint =
                if is_large { format!("; remove {location}, and submit or import its files again") } else { String::new() };
            let message = format!("document {hash} is corrupt: its content does not match its hash{hint}");
            return Err(ExecutionError::internal(message));
        }
        self.insert_into_cache(hash, bytes.clone());
        Ok(bytes)
    }

    /// Returns a byte range of a document and the document's total size. A range cannot be verified against the hash.
    pub async fn get_range(&self, hash: &str, range: Range<u64>) -> Result<(Bytes, u64), ExecutionError> {
        if let Some(bytes) = self.find_in_memory(hash) {
            return Ok((slice_clamped(&bytes, range), bytes.len() as u64));
        }
        let location = self.location(hash)?;
        let result = self.stores.get_range(&location, range).await;
        result.map_err(|e| ExecutionError::from(e).context(format!("read document {hash}")))
    }

    /// Returns whether a document is in memory.
    pub fn is_cached(&self, hash: &str) -> bool {
        self.find_in_memory(hash).is_some()
    }

    /// Returns whether a document exists, without reading it.
    pub async fn contains(&self, hash: &str) -> Result<bool, ExecutionError> {
        let location = self.location(hash)?;
        Ok(self.stores.size(&location).await?.is_some())
    }

    /// Reads a document and deserializes it from JSON.
    pub async fn get<T: DeserializeOwned>(&self, hash: &str) -> Result<T, ExecutionError> {
        let bytes = self.get_bytes(hash).await?;
        serde_json::from_slice(&bytes).map_err(|e| ExecutionError::internal(format!("read document {hash}: {e}")))
    }

    /// Returns the object stores that hold the documents.
    pub fn stores(&self) -> &StoreRegistry {
        &self.stores
    }

    /// Returns the store location of a document. Fails unless `hash` is a hex-encoded SHA-256.
    pub fn location(&self, hash: &str) -> Result<String, ExecutionError> {
        match hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit()) {
            true => Ok(join(&self.base, &format!("objects/{hash}.json"))),
            false => Err(ExecutionError::internal(format!("`{hash}` is not a content hash"))),
        }
    }

    /// Caches a small document. A full cache is simply emptied.
    fn insert_into_cache(&self, hash: &str, bytes: Bytes) {
        if bytes.len() > MAX_CACHED_DOCUMENT_BYTES {
            return;
        }
        let mut cache = self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        let cached_bytes: usize = cache.values().map(Bytes::len).sum();
        if cache.len() >= MAX_CACHED_DOCUMENTS || cached_bytes + bytes.len() > MAX_CACHE_BYTES {
            cache.clear();
        }
        cache.insert(hash.to_owned(), bytes);
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use crate::stores::StoreOptions;

    fn documents(directory: &std::path::Path) -> DocumentStore {
        let stores =
            StoreRegistry::new(StoreOptions { local_roots: vec![directory.to_owned()], ..StoreOptions::default() }).unwrap();
        DocumentStore::new(stores, directory.to_str().unwrap())
    }

    #[test]
    fn the_cache_is_limited_in_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let store = documents(directory.path());
        let document = Bytes::from(vec![0; MAX_CACHED_DOCUMENT_BYTES]);
        for number in 0..MAX_CACHE_BYTES / MAX_CACHED_DOCUMENT_BYTES {
            store.insert_into_cache(&number.to_string(), document.clone());
        }
        assert!(store.is_cached("0"));
        store.insert_into_cache("last", document);
        assert!(store.is_cached("last") && !store.is_cached("0"));
    }

    #[tokio::test]
    async fn corrupt_document_is_rejected_and_repaired_by_rewriting() {
        let directory = tempfile::tempdir().unwrap();
        let hash = documents(directory.path()).put(&"text").await.unwrap();
        let file = directory.path().join(format!("objects/{hash}.json"));
        std::fs::write(&file, "\"texu\"").unwrap();
        let error = documents(directory.path()).get::<String>(&hash).await.unwrap_err();
        assert!(error.message.contains("is corrupt"), "{error}");
        assert_eq!(documents(directory.path()).put(&"text").await.unwrap(), hash);
        assert_eq!(documents(directory.path()).get::<String>(&hash).await.unwrap(), "text");
    }
}
