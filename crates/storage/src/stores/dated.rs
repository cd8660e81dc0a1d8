//! Objects with their sizes and times, for who waits for new ones or removes old ones.

use futures::TryStreamExt as _;
use object_store::ObjectStoreExt as _;

use super::{Stores, locate};
use crate::error::DataError;

/// An object of a store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dated {
    /// Its path below the folder that was listed.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, ms since 1970 UTC by the store's clock.
    pub written_ms: i64,
}

impl Stores {
    /// All objects below a folder, by name; empty where there is no such folder.
    pub async fn list_dated(&self, folder: &str) -> Result<Vec<Dated>, DataError> {
        let (store, path) = self.resolve(folder)?;
        let root = locate(folder, &path);
        let dated = store.list(Some(&path)).map_ok(|meta| {
            let location = locate(folder, &meta.location);
            let name = location.strip_prefix(&root).unwrap_or(&location).trim_start_matches('/').to_owned();
            Dated { name, bytes: meta.size, written_ms: meta.last_modified.timestamp_millis() }
        });
        let mut found: Vec<Dated> = dated.try_collect().await.map_err(|e| DataError::store("list", folder, e))?;
        found.sort();
        Ok(found)
    }

    /// When an object was written, ms since 1970 UTC; `None` where there is none.
    pub async fn written_ms(&self, location: &str) -> Result<Option<i64>, DataError> {
        let (store, path) = self.resolve(location)?;
        match store.head(&path).await {
            Ok(meta) => Ok(Some(meta.last_modified.timestamp_millis())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(e) => Err(DataError::store("read", location, e)),
        }
    }
}
