//! Conflict detection for a directory that is overwritten with rows that were computed from it.
//!
//! The commit compares the files that it replaces with an earlier listing, while it holds the location's lock.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{ObjectVersion, StoreRegistry};
use sheaf_errors::{ExecutionError, JobError};

use crate::target::{OutputTarget, is_hidden};

impl OutputTarget {
    /// Returns the versions of the directory's data files, by relative path.
    pub async fn list_data_files(&self, stores: &StoreRegistry) -> Result<BTreeMap<String, ObjectVersion>, ExecutionError> {
        let (store, root) = stores.resolve(&self.canonical_location(stores)?)?;
        let listing = store.list(Some(&root)).try_collect::<Vec<_>>().await;
        let mut files = BTreeMap::new();
        for object in listing.map_err(|error| DataError::store("list", &self.location, error))? {
            let path = object.location.as_ref()[root.as_ref().len()..].trim_start_matches('/');
            // An empty object may be the marker of a directory.
            if object.size > 0 && !is_hidden(path) {
                files.insert(path.to_owned(), ObjectVersion::from(&object));
            }
        }
        Ok(files)
    }

    /// Returns the files that were added, replaced or removed since the job read the directory, if it did.
    pub(crate) async fn find_changed_files(&self, stores: &StoreRegistry) -> Result<BTreeSet<String>, ExecutionError> {
        let Some(read) = &self.scope.read_files else { return Ok(BTreeSet::new()) };
        let current = self.list_data_files(stores).await?;
        Ok(read.keys().chain(current.keys()).filter(|path| read.get(*path) != current.get(*path)).cloned().collect())
    }

    /// Fails if there are any files.
    pub(crate) fn reject_changed_files(&self, files: &BTreeSet<String>) -> Result<(), ExecutionError> {
        let Some(file) = files.first() else { return Ok(()) };
        let message = format!(
            "{}: conflict with another writer: {file} was written or removed after this job read the directory, so the job \
             must be submitted again",
            self.location
        );
        Err(JobError::at("", message).into())
    }
}
