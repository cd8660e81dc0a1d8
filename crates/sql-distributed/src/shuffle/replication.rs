//! Shuffle data replication to the object store.
//!
//! A task's output is copied to the store before the task counts as done. If its worker is lost, readers fetch the
//! replica instead, so only the tasks that were running on that worker are repeated. A replica ends with a checksum,
//! which is verified when it is downloaded.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use sheaf_errors::DiagnosticCode;
use tokio::sync::OnceCell;

use crate::shuffle::cleanup;
use crate::shuffle::file::ShuffleFileId;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;

/// Uploads and downloads replicas of shuffle files for this process.
#[derive(Debug, Clone)]
pub(crate) struct ShuffleReplicas {
    stores: StoreRegistry,
    /// The local directory for downloaded replicas, laid out like a worker's shuffle directory.
    local_dir: PathBuf,
    inner: Arc<Mutex<ReplicaState>>,
}

/// The mutable state that all clones of a [`ShuffleReplicas`] share.
#[derive(Debug, Default)]
struct ReplicaState {
    /// The store directory of each query's replicas, by query ID.
    directories: HashMap<String, String>,
    /// The files that have been downloaded or are being downloaded.
    files: HashMap<PathBuf, Arc<OnceCell<()>>>,
}

impl ShuffleReplicas {
    /// Creates an instance that downloads replicas into `local_dir`.
    pub(crate) fn new(stores: StoreRegistry, local_dir: PathBuf) -> Self {
        Self { stores, local_dir, inner: Arc::default() }
    }

    /// Registers the store directory that holds a query's replicas.
    pub(crate) fn register_query(&self, query_id: &str, directory: &str) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.directories.entry(query_id.to_owned()).or_insert_with(|| directory.trim_end_matches('/').to_owned());
    }

    /// Returns whether the query is registered as replicated.
    pub(crate) fn is_replicated(&self, query_id: &str) -> bool {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner).directories.contains_key(query_id)
    }

    /// Uploads a shuffle file. Does nothing if the query is not replicated.
    pub(crate) async fn upload(&self, id: &ShuffleFileId, file: &Path) -> Result<(), DataError> {
        let Some(location) = self.location(id) else { return Ok(()) };
        self.stores.put_sealed_file(&location, file).await
    }

    /// Downloads the replica of a shuffle file, at most once. Returns its path, or `None` if the query is not replicated.
    pub(crate) async fn download(&self, id: &ShuffleFileId) -> Result<Option<PathBuf>, DataError> {
        let Some(location) = self.location(id) else { return Ok(None) };
        let file = id.path_in(&self.local_dir);
        let download_once = {
            let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(inner.files.entry(file.clone()).or_default())
        };
        download_once.get_or_try_init(|| self.stores.get_sealed_file(&location, &file)).await?;
        Ok(Some(file))
    }

    /// Unregisters a query and removes its downloaded files.
    pub(crate) async fn remove_query(&self, query_id: &str) {
        let directory = self.local_dir.join(query_id);
        {
            let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
            inner.directories.remove(query_id);
            inner.files.retain(|file, _| !file.starts_with(&directory));
        }
        if let Err(error) = cleanup::remove_directory(&directory).await {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, %error, directory = %directory.display(), "failed to remove the downloaded shuffle data of a finished query");
        }
    }

    /// Returns the store location of a file's replica, or `None` if the query is not replicated.
    fn location(&self, id: &ShuffleFileId) -> Option<String> {
        let inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let directory = inner.directories.get(&id.query)?;
        Some(format!("{directory}/{}", id.name()))
    }
}
