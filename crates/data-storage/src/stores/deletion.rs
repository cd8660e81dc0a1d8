//! Deletion of objects and directories.

use futures::{StreamExt as _, TryStreamExt as _};
use object_store::ObjectStoreExt as _;

use super::{StoreRegistry, bucket_root, is_remote};
use crate::error::DataError;

/// The number of local files that are deleted at the same time.
const MAX_CONCURRENT_DELETES: usize = 16;

impl StoreRegistry {
    /// Deletes an object. A missing object is not an error.
    pub async fn delete(&self, location: &str) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        match store.delete(&path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(e) => Err(DataError::store("delete", location, e)),
        }
    }

    /// Deletes all objects under a directory, and the staging files of interrupted writes. Returns the number of
    /// objects. There must be no concurrent writers.
    pub async fn delete_directory(&self, directory: &str) -> Result<usize, DataError> {
        for file in self.walk_local(directory).await?.into_iter().flat_map(|listing| listing.staging_files) {
            self.check_write_fence(directory).await?;
            match tokio::fs::remove_file(&file).await {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    let source = object_store::Error::Generic { store: "LocalFileSystem", source: Box::new(e) };
                    return Err(DataError::store("delete", &file.display().to_string(), source));
                }
                _ => {}
            }
        }
        let locations = self.list(directory).await?;
        let count = locations.len();
        let Some(hdfs) = self.find_bucket(directory).and_then(|bucket| bucket.client.hdfs.as_ref()) else {
            return self.delete_all(locations).await.map(|()| count);
        };
        self.check_write_fence(directory).await?;
        hdfs.remove_tree(&self.resolve(directory)?.1).await.map(|()| count).map_err(|e| DataError::store("delete", directory, e))
    }

    /// Deletes objects in any order. One request deletes many objects of a bucket. Missing objects are not an error.
    pub async fn delete_all(&self, locations: Vec<String>) -> Result<(), DataError> {
        let (remote, local): (Vec<_>, Vec<_>) = locations.into_iter().partition(|location| is_remote(location));
        for batch in remote.chunk_by(|a, b| bucket_root(a) == bucket_root(b)) {
            let paths = batch.iter().map(|location| Ok(self.resolve(location)?.1)).collect::<Result<Vec<_>, DataError>>()?;
            let mut results = self.resolve(&batch[0])?.0.delete_stream(futures::stream::iter(paths).map(Ok).boxed());
            while let Some(result) = results.next().await {
                match result {
                    Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                    Err(error) => return Err(DataError::store("delete", &batch[0], error)),
                }
            }
        }
        let delete = |location: String| async move { self.delete(&location).await };
        futures::stream::iter(local).map(Ok).try_for_each_concurrent(MAX_CONCURRENT_DELETES, delete).await
    }
}
