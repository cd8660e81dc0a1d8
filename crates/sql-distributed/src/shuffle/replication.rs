//! Shuffle data replication to the object store.
//!
//! Repeating a short query costs less than replicating every query, so replication starts only at a time that the query's
//! settings name, or when the worker drains. The worker then uploads the files of its finished tasks, the *backlog*, in
//! the background. Later tasks upload their file before they count as done.
//!
//! If a worker is lost, readers fetch the replicas instead, so only the tasks that were running on it are repeated. A
//! replica ends with a checksum, which is verified when it is downloaded.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_cluster_runtime::hold;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::DiagnosticCode;
use sheaf_sql_core::settings::QuerySettings;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::shuffle::cleanup;
use crate::shuffle::file::ShuffleFileId;

/// The number of replicas whose existence is checked at once.
const CONCURRENT_CHECKS: usize = 16;

/// Uploads and downloads replicas of shuffle files for this process.
#[derive(Debug, Clone)]
pub(crate) struct ShuffleReplicas {
    stores: StoreRegistry,
    /// The local directory for downloaded replicas, laid out like a worker's shuffle directory.
    local_dir: PathBuf,
    inner: Arc<Mutex<ReplicaState>>,
    /// Held during the upload of a backlog, so that a drain waits for it.
    backlog_upload: Arc<tokio::sync::Mutex<()>>,
}

/// The mutable state that all clones of a [`ShuffleReplicas`] share.
#[derive(Debug, Default)]
struct ReplicaState {
    /// The queries that may have replicas, by query ID.
    queries: HashMap<String, ReplicatedQuery>,
    /// The files that have been downloaded or are being downloaded.
    files: HashMap<PathBuf, Arc<OnceCell<()>>>,
    is_draining: bool,
}

#[derive(Debug)]
struct ReplicatedQuery {
    /// The store directory of the replicas.
    directory: String,
    starts_at: SystemTime,
    /// The files of the tasks that have finished before that time, and are not uploaded yet.
    backlog: Vec<(ShuffleFileId, PathBuf)>,
}

impl ShuffleReplicas {
    /// Creates an instance that downloads replicas into `local_dir`.
    pub(crate) fn new(stores: StoreRegistry, local_dir: PathBuf) -> Self {
        Self { stores, local_dir, inner: Arc::default(), backlog_upload: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, ReplicaState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a query, if its settings allow replicas.
    pub(crate) fn register_query(&self, query_id: &str, settings: &QuerySettings) {
        if settings.replica_dir.is_empty() {
            return;
        }
        self.lock().queries.entry(query_id.to_owned()).or_insert_with(|| ReplicatedQuery {
            directory: settings.replica_dir.trim_end_matches('/').to_owned(),
            starts_at: find_start_time(settings),
            backlog: Vec::new(),
        });
    }

    /// Returns whether the query may have replicas.
    pub(crate) fn is_replicated(&self, query_id: &str) -> bool {
        self.lock().queries.contains_key(query_id)
    }

    /// Uploads the file of a task if replication has started, and returns whether it has. Otherwise the file is uploaded
    /// when replication starts, unless `query_end` is canceled first.
    pub(crate) async fn replicate(
        &self,
        id: &ShuffleFileId,
        file: &Path,
        query_end: &CancellationToken,
    ) -> Result<bool, DataError> {
        let location = {
            let mut state = self.lock();
            let is_draining = state.is_draining;
            let Some(query) = state.queries.get_mut(&id.query) else { return Ok(false) };
            if !is_draining && let Ok(delay) = query.starts_at.duration_since(SystemTime::now()) {
                if query.backlog.is_empty() {
                    tokio::spawn(self.clone().upload_backlog_later(id.query.clone(), delay, query_end.clone()));
                }
                query.backlog.push((id.clone(), file.to_owned()));
                return Ok(false);
            }
            query.locate(id)
        };
        match self.stores.put_sealed_file(&location, file).await {
            // A worker needs no access to the store for an ad-hoc query, which then restarts if it loses that worker.
            Err(error @ DataError::Denied { .. }) => {
                tracing::info!(%error, query = id.query, "this worker cannot replicate shuffle data");
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    async fn upload_backlog_later(self, query_id: String, delay: Duration, query_end: CancellationToken) {
        if query_end.run_until_cancelled(tokio::time::sleep(delay)).await.is_some() {
            self.upload_backlog(&query_id).await;
        }
    }

    /// Uploads a backlog. After a failure, the query goes on, and restarts if it loses this worker.
    async fn upload_backlog(&self, query_id: &str) {
        let _upload = self.backlog_upload.lock().await;
        let mut files = 0;
        while let Some((location, file)) = self.take_from_backlog(query_id) {
            let upload = async {
                let held = hold::wait_in_task("replica", files).await;
                held.map_err(|error| DataError::internal("shuffle replica", error))?;
                self.stores.put_sealed_file(&location, &file).await
            };
            match upload.await {
                Ok(()) => files += 1,
                // The end of the query has removed the file.
                Err(_) if !self.is_replicated(query_id) => return,
                Err(error) => {
                    tracing::warn!(code = %DiagnosticCode::QueryControlFailed, %error, query = query_id, "failed to replicate shuffle data; the query restarts if this worker is lost");
                    return;
                }
            }
        }
        tracing::debug!(query = query_id, files, "the shuffle files of finished tasks are replicated");
    }

    /// Removes a file from a backlog, and returns it with the location of its replica. Later stages come first, because
    /// the files of earlier ones may have been read already.
    fn take_from_backlog(&self, query_id: &str) -> Option<(String, PathBuf)> {
        let mut state = self.lock();
        let query = state.queries.get_mut(query_id)?;
        let (id, file) = query.backlog.pop()?;
        Some((query.locate(&id), file))
    }

    /// Starts the replication of all queries, including later ones, and waits until the backlogs are uploaded.
    pub(crate) async fn drain(&self) {
        let query_ids: Vec<String> = {
            let mut state = self.lock();
            state.is_draining = true;
            state.queries.keys().cloned().collect()
        };
        for query_id in query_ids {
            self.upload_backlog(&query_id).await;
        }
    }

    /// Forgets the backlog of a query that is canceled or has ended.
    pub(crate) fn discard_backlog(&self, query_id: &str) {
        if let Some(query) = self.lock().queries.get_mut(query_id) {
            query.backlog.clear();
        }
    }

    /// Forgets the queries of an earlier session with the scheduler.
    pub(crate) fn begin_session(&self) {
        let mut state = self.lock();
        state.queries.clear();
        state.is_draining = false;
    }

    /// Returns whether all these files have a replica.
    pub(crate) async fn contains_all(&self, files: Vec<ShuffleFileId>) -> Result<bool, DataError> {
        let Some(locations) = files.iter().map(|id| self.location(id)).collect::<Option<Vec<_>>>() else { return Ok(false) };
        let find_size = |location: String| async move { self.stores.size(&location).await };
        let mut sizes = futures::stream::iter(locations).map(find_size).buffer_unordered(CONCURRENT_CHECKS);
        while let Some(size) = sizes.try_next().await? {
            if size.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Downloads the replica of a shuffle file, at most once. Returns its path, or `None` if the query is not replicated.
    pub(crate) async fn download(&self, id: &ShuffleFileId) -> Result<Option<PathBuf>, DataError> {
        let Some(location) = self.location(id) else { return Ok(None) };
        let file = id.path_in(&self.local_dir);
        let download_once = Arc::clone(self.lock().files.entry(file.clone()).or_default());
        download_once.get_or_try_init(|| self.stores.get_sealed_file(&location, &file)).await?;
        Ok(Some(file))
    }

    /// Removes the replicas of a query from the store.
    pub(crate) async fn delete_replicas(&self, query_id: &str) {
        let Some(directory) = self.lock().queries.get(query_id).map(|query| format!("{}/{query_id}", query.directory)) else {
            return;
        };
        if let Err(error) = self.stores.delete_directory(&directory).await {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, %error, directory, "failed to remove the shuffle replicas of a finished query");
        }
    }

    /// Unregisters a query and removes its downloaded files.
    pub(crate) async fn remove_query(&self, query_id: &str) {
        let directory = self.local_dir.join(query_id);
        {
            let mut state = self.lock();
            state.queries.remove(query_id);
            state.files.retain(|file, _| !file.starts_with(&directory));
        }
        if let Err(error) = cleanup::remove_directory(&directory).await {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, %error, directory = %directory.display(), "failed to remove the downloaded shuffle data of a finished query");
        }
    }

    /// Returns the store location of a file's replica, or `None` if the query is not replicated.
    fn location(&self, id: &ShuffleFileId) -> Option<String> {
        Some(self.lock().queries.get(&id.query)?.locate(id))
    }
}

impl ReplicatedQuery {
    fn locate(&self, id: &ShuffleFileId) -> String {
        format!("{}/{}", self.directory, id.name())
    }
}

/// Returns the time at which a query starts to replicate. A skewed clock moves it, but cannot affect a result.
pub(crate) fn find_start_time(settings: &QuerySettings) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(settings.replicate_from_ms)
}
