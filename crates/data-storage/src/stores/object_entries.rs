//! Object listings with sizes and modification times, for detecting new objects and removing old ones.

use futures::TryStreamExt as _;
use object_store::{ObjectMeta, ObjectStoreExt as _};
use serde::{Deserialize, Serialize};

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
    pub modified_ms: i64,
}

/// Identifies the content of an object, in a form that is the same for a listing and for a HEAD request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectVersion {
    /// The size in bytes.
    pub bytes: u64,
    /// The ETag without quotes.
    pub etag: String,
    /// The modification time in seconds since the Unix epoch.
    pub modified_s: i64,
}

impl From<&ObjectMeta> for ObjectVersion {
    fn from(meta: &ObjectMeta) -> Self {
        let etag = meta.e_tag.as_deref().unwrap_or_default().trim_matches('"').to_owned();
        Self { bytes: meta.size, etag, modified_s: meta.last_modified.timestamp() }
    }
}

impl StoreRegistry {
    /// Returns the current version of an object, or `None` if it does not exist.
    pub async fn find_version(&self, location: &str) -> Result<Option<ObjectVersion>, DataError> {
        let (store, path) = self.resolve(location)?;
        match store.head(&path).await {
            Ok(meta) => Ok(Some((&meta).into())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(e) => Err(DataError::store("read", location, e)),
        }
    }

    /// Lists all objects under a directory, sorted by name. A missing directory is empty.
    pub async fn list_entries(&self, directory: &str) -> Result<Vec<ObjectEntry>, DataError> {
        let (store, path) = self.resolve(directory)?;
        let root = canonical_location(directory, &path);
        let entries = store.list(Some(&path)).map_ok(|meta| {
            let location = canonical_location(directory, &meta.location);
            let name = location.strip_prefix(&root).unwrap_or(&location).trim_start_matches('/').to_owned();
            ObjectEntry { name, bytes: meta.size, modified_ms: meta.last_modified.timestamp_millis() }
        });
        let mut objects: Vec<ObjectEntry> = entries.try_collect().await.map_err(|e| DataError::store("list", directory, e))?;
        objects.sort();
        Ok(objects)
    }

    /// Returns the names of the directories directly under a directory, without listing their files.
    pub async fn list_subdirectories(&self, directory: &str) -> Result<Vec<String>, DataError> {
        let (store, path) = self.resolve(directory)?;
        let listing = store.list_with_delimiter(Some(&path)).await.map_err(|e| DataError::store("list", directory, e))?;
        Ok(listing.common_prefixes.iter().filter_map(|prefix| Some(prefix.filename()?.to_owned())).collect())
    }

    /// Returns the modification time of an object in milliseconds since the Unix epoch, or `None` if it does not exist.
    pub async fn modified_ms(&self, location: &str) -> Result<Option<i64>, DataError> {
        let (store, path) = self.resolve(location)?;
        match store.head(&path).await {
            Ok(meta) => Ok(Some(meta.last_modified.timestamp_millis())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(e) => Err(DataError::store("read", location, e)),
        }
    }
}
