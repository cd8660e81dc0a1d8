//! Object listings with sizes and modification times, for detecting new objects and removing old ones.

use std::collections::BTreeSet;
use std::future::ready;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt as _};
use serde::{Deserialize, Serialize};

use super::{StoreRegistry, canonical_location, is_remote};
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
    /// The ETag, if the store lists one.
    pub etag: Option<String>,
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
        let mut objects: Vec<ObjectEntry> = self.stream_entries(directory, "")?.try_collect().await?;
        objects.sort();
        Ok(objects)
    }

    /// Streams the objects under a directory whose names sort after `start`. A request is sent only when its page is needed.
    /// Nearly all stores list in byte order, but it is not guaranteed.
    pub fn stream_entries(
        &self,
        directory: &str,
        start: &str,
    ) -> Result<BoxStream<'static, Result<ObjectEntry, DataError>>, DataError> {
        let (store, path) = self.resolve(directory)?;
        let root = canonical_location(directory, &path);
        let objects = match start {
            "" => store.list(Some(&path)),
            _ => {
                let offset = Path::parse(format!("{path}/{start}")).map_err(|e| DataError::internal(directory, e))?;
                store.list_with_offset(Some(&path), &offset)
            }
        };
        let directory = directory.to_owned();
        let convert = move |result: object_store::Result<ObjectMeta>| {
            let meta = result.map_err(|e| DataError::store("list", &directory, e))?;
            let location = canonical_location(&directory, &meta.location);
            let name = location.strip_prefix(&root).unwrap_or(&location).trim_start_matches('/').to_owned();
            Ok(ObjectEntry { name, bytes: meta.size, modified_ms: meta.last_modified.timestamp_millis(), etag: meta.e_tag })
        };
        // Some servers ignore the offset.
        let start = start.to_owned();
        Ok(objects.map(convert).try_filter(move |entry| ready(start.is_empty() || entry.name > start)).boxed())
    }

    /// Like [`Self::list_subdirectories`], for those whose names start with `prefix`, however many others there are.
    pub async fn find_subdirectories(&self, directory: &str, prefix: &str) -> Result<BTreeSet<String>, DataError> {
        if !is_remote(directory) {
            return Ok(self.list_subdirectories(directory).await?.into_iter().filter(|name| name.starts_with(prefix)).collect());
        }
        let entries = self.stream_entries(directory, prefix)?.try_take_while(|entry| ready(Ok(entry.name.starts_with(prefix))));
        entries.try_filter_map(|entry| ready(Ok(entry.name.split_once('/').map(|(name, _)| name.to_owned())))).try_collect().await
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
