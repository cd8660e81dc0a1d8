//! Avoids repeated reads of metadata: within one statement, and of objects that a listing shows to be unchanged.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use tokio::sync::OnceCell;

use super::metadata_cache::ContentKey;
use super::{ObjectEntry, StoreRegistry, is_remote};
use crate::error::DataError;

type ReadResult = OnceCell<Box<dyn Any + Send + Sync>>;

/// The results of reads, by their type and description.
#[derive(Debug, Default)]
pub(super) struct ReadCache(Mutex<HashMap<(TypeId, String), Arc<ReadResult>>>);

impl StoreRegistry {
    /// Returns a handle that reads the catalog, each table's log and each table's directory only once, and so never sees
    /// later changes. It is for planning one job or statement.
    #[must_use]
    pub fn with_read_cache(&self) -> Self {
        Self { reads: Some(self.reads.clone().unwrap_or_default()), ..self.clone() }
    }

    /// Like [`Self::with_read_cache`], and continues the read cache and the meter of another handle.
    #[must_use]
    pub fn with_reads_of(&self, other: &Self) -> Self {
        Self { reads: other.with_read_cache().reads, meter: Some(other.meter()), ..self.clone() }
    }

    /// Returns whether this handle has a read cache.
    pub fn has_read_cache(&self) -> bool {
        self.reads.is_some()
    }

    /// Returns a handle that sees the current state.
    #[must_use]
    pub fn without_read_cache(&self) -> Self {
        Self { reads: None, ..self.clone() }
    }

    /// Returns the result of `read`, unless the handle's read cache has one for the same description. Errors are not kept.
    ///
    /// A narrowed handle shares the cache, so the caller must have resolved the locations that `read` accesses.
    pub fn read_once<'a, T, E>(
        &self,
        description: &str,
        read: impl Future<Output = Result<T, E>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, E>>
    where
        T: Any + Clone + Send + Sync,
        E: From<DataError> + Send + 'a,
    {
        let read = read.boxed();
        let Some(reads) = &self.reads else { return read };
        let key = (TypeId::of::<T>(), description.to_owned());
        let cell = Arc::clone(reads.0.lock().unwrap_or_else(PoisonError::into_inner).entry(key).or_default());
        Box::pin(async move {
            let value = cell.get_or_try_init(|| read.map_ok(|value| Box::new(value) as Box<_>)).await?;
            Ok(value.downcast_ref().cloned().ok_or_else(|| DataError::internal("read cache", "a value has another type"))?)
        })
    }

    /// Like [`Self::size`], through the read cache.
    pub async fn size_once(&self, location: &str) -> Result<Option<u64>, DataError> {
        self.resolve(location)?;
        self.read_once(location, self.size(location)).await
    }

    /// Returns whether [`Self::get_listed`] keeps the content of an object.
    pub fn keeps_listed(&self, directory: &str, entry: &ObjectEntry) -> bool {
        is_remote(directory) && entry.etag.is_some() && entry.bytes <= self.summary_cache().limit() as u64 / 2
    }

    /// Reads an object of a directory's listing, without a request if this process has read the same version.
    pub async fn get_listed(&self, directory: &str, entry: &ObjectEntry) -> Result<Bytes, DataError> {
        let location = format!("{}/{}", directory.trim_end_matches('/'), entry.name);
        if !self.keeps_listed(directory, entry) {
            return self.get(&location).await;
        }
        self.resolve(&location)?;
        let key = ContentKey::for_description(&format!("content {location} {entry:?}"));
        if let Some(content) = self.summary_cache().get(key).and_then(|value| value.downcast::<Bytes>().ok()) {
            return Ok(Bytes::clone(&content));
        }
        // The copy does not keep the larger buffer of a connection in memory.
        let content = Bytes::copy_from_slice(&self.get(&location).await?);
        self.summary_cache().insert(key, Arc::new(content.clone()), content.len());
        Ok(content)
    }
}
