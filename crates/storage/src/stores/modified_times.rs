//! Object listings with sizes and modification times, for detecting new objects and removing old ones.

use futures::TryStreamExt as _;
use object_store::ObjectStoreExt as _;

use super::{StoreRegistry, canonical_location};
use crate::error::DataError;

/// The name, size and modification time of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectEntry {
    /// The path relative to the directory that was listed.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The modification time in milliseconds since the Unix epoch, by the store's clock.
    pub written_ms: i64,
}

impl StoreRegistry {
    /// Lists all objects under a directory, sorted by name. A missing directory is empty.
    pub async fn list_entries(&self, folder: &str) -> Result<Vec<ObjectEntry>, DataError> {
        let (store, path) = self.resolve(folder)?;
        let root = canonical_location(folder, &path);
        let entries = store.list(Some(&path)).map_ok(|meta| {
            let location = canonical_location(folder, &meta.location);
            let name = location.strip_prefix(&root).unwrap_or(&location).trim_start_matches('/').to_owned();
            ObjectEntry { name, bytes: meta.size, written_ms: meta.last_modified.timestamp_millis() }
        });
        let mut found: Vec<ObjectEntry> = entries.try_collect().await.map_err(|e| DataError::store("list", folder, e))?;
        found.sort();
        Ok(found)
    }

    /// Returns the modification time of an object in milliseconds since the Unix epoch, or `None` if it does not exist.
    pub async fn written_ms(&self, location: &str) -> Result<Option<i64>, DataError> {
        let (store, path) = self.resolve(location)?;
        match store.head(&path).await {
            Ok(meta) => Ok(Some(meta.last_modified.timestamp_millis())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(e) => Err(DataError::store("read", location, e)),
        }
    }
}
