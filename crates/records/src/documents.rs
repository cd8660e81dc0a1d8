//! Content-addressed storage of immutable documents in the store's `objects/` directory.
//!
//! Transient store errors are retried. A corrupt document is rejected when it is read, and repaired when the same
//! content is written again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use sheaf_dataflow::stores::Stores;

use crate::canonical::hash_bytes;
use crate::fault::Fault;
use crate::shelf::Shelf;
pub use crate::shelf::join;
use crate::{needs, retry};

/// Maximum number of documents in the in-memory cache.
const REMEMBERED: usize = 512;
/// Documents that are larger than this are not cached.
const REMEMBERED_BYTES: usize = 256 << 10;

/// A content-addressed document store that caches small documents. Clones share the cache.
#[derive(Clone)]
pub struct Documents {
    stores: Stores,
    base: String,
    seen: Arc<Mutex<BTreeMap<String, Bytes>>>,
}

/// Returns the bytes in `range`, clamped to the length of `bytes`.
pub fn part(bytes: &Bytes, range: Range<u64>) -> Bytes {
    let place = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(bytes.len());
    bytes.slice(place(range.start)..place(range.end))
}

impl Documents {
    /// Opens the documents under `base`, which is a directory or a URL prefix.
    pub fn new(stores: Stores, base: impl Into<String>) -> Self {
        Self { stores, base: base.into(), seen: Arc::default() }
    }

    /// Stores a value as JSON and returns its hash.
    pub async fn put<T: Serialize>(&self, value: &T) -> Result<String, Fault> {
        let bytes = Bytes::from(serde_json::to_vec(value).map_err(|e| Fault::internal(format!("failed to serialize a document: {e}")))?);
        let hash = hash_bytes(&bytes);
        self.put_bytes(&hash, bytes).await?;
        Ok(hash)
    }

    /// Stores bytes under a hash that the caller computed. The document is complete in the store when this returns.
    pub async fn put_bytes(&self, hash: &str, bytes: Bytes) -> Result<(), Fault> {
        let location = self.location(hash)?;
        if !retry::store(|| self.stores.put_if_absent(&location, bytes.clone())).await? {
            // The document already exists. Rewrite it, so that its modification time tells the garbage collector that
            // it is in use. A collector that is already running may have checked earlier, so wait for it and restore
            // the document if it was removed.
            retry::store(|| self.stores.put_atomic(&location, bytes.clone())).await?;
            needs::outwait_cleaners(&Shelf { stores: self.stores.clone(), base: self.base.clone() }).await?;
            if retry::store(|| self.stores.size(&location)).await?.is_none() {
                retry::store(|| self.stores.put_atomic(&location, bytes.clone())).await?;
            }
        }
        self.remember(hash, bytes);
        Ok(())
    }

    /// Reads a document and verifies its hash.
    pub async fn get_bytes(&self, hash: &str) -> Result<Bytes, Fault> {
        if let Some(bytes) = self.seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner).get(hash) {
            return Ok(bytes.clone());
        }
        let location = self.location(hash)?;
        let bytes = retry::store(|| self.stores.get(&location)).await;
        let bytes = bytes.map_err(|e| Fault::from(e).context(format!("read document {hash}")))?;
        if hash_bytes(&bytes) != hash {
            return Err(Fault::internal(format!("document {hash} is corrupt: its content does not match its hash")));
        }
        self.remember(hash, bytes.clone());
        Ok(bytes)
    }

    /// Returns a byte range of a document and the document's total size. A range cannot be verified against the hash.
    pub async fn piece(&self, hash: &str, range: Range<u64>) -> Result<(Bytes, u64), Fault> {
        if let Some(bytes) = self.seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner).get(hash) {
            return Ok((part(bytes, range), bytes.len() as u64));
        }
        let location = self.location(hash)?;
        let piece = retry::store(|| self.stores.get_range(&location, range.clone())).await;
        piece.map_err(|e| Fault::from(e).context(format!("read document {hash}")))
    }

    /// Reads a document and deserializes it from JSON.
    pub async fn get<T: DeserializeOwned>(&self, hash: &str) -> Result<T, Fault> {
        let bytes = self.get_bytes(hash).await?;
        serde_json::from_slice(&bytes).map_err(|e| Fault::internal(format!("read document {hash}: {e}")))
    }

    fn location(&self, hash: &str) -> Result<String, Fault> {
        match hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit()) {
            true => Ok(join(&self.base, &format!("objects/{hash}.json"))),
            false => Err(Fault::internal(format!("`{hash}` is not a content hash"))),
        }
    }

    fn remember(&self, hash: &str, bytes: Bytes) {
        if bytes.len() > REMEMBERED_BYTES {
            return;
        }
        let mut seen = self.seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if seen.len() >= REMEMBERED {
            seen.clear();
        }
        seen.insert(hash.to_owned(), bytes);
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_dataflow::stores::StoreOptions;

    use super::*;

    fn documents(folder: &std::path::Path) -> Documents {
        let stores = Stores::new(StoreOptions { local_roots: vec![folder.to_owned()], ..StoreOptions::default() }).unwrap();
        Documents::new(stores, folder.to_str().unwrap())
    }

    #[tokio::test]
    async fn a_damaged_document_is_refused_and_healed_by_who_can_write_it() {
        let folder = tempfile::tempdir().unwrap();
        let hash = documents(folder.path()).put(&"text").await.unwrap();
        let file = folder.path().join(format!("objects/{hash}.json"));
        std::fs::write(&file, "\"texu\"").unwrap();
        let error = documents(folder.path()).get::<String>(&hash).await.unwrap_err();
        assert!(error.message.contains("is corrupt"), "{error}");
        assert_eq!(documents(folder.path()).put(&"text").await.unwrap(), hash);
        assert_eq!(documents(folder.path()).get::<String>(&hash).await.unwrap(), "text");
    }
}
