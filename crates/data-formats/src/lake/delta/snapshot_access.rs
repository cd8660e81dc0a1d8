//! Access to a table's snapshot for writers. The kernel blocks, so an operation runs on a thread of its own.

use delta_kernel::{KernelError, SnapshotRef};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;

use super::engine::KernelEngine;
use super::log::DeltaDataFile;
use super::log_listing::LogListing;
use super::replay_cache::{active_files, load_listed};
use super::{open_table, table_error};
use crate::lake::write_scope::conflict_error;

/// A failure of the Delta kernel or the store, or a write that the table cannot accept.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error(transparent)]
    Rejected(#[from] JobError),
    #[error(transparent)]
    Data(#[from] DataError),
}

/// Returns the files of a version.
pub(super) async fn list_files(stores: &StoreRegistry, table_dir: &str, version: u64) -> Result<Vec<DeltaDataFile>, DataError> {
    let log_stores = stores.clone();
    with_version(stores, table_dir, Some(version), move |table, engine| {
        Ok(active_files(&log_stores, &require_table(table)?, engine)?)
    })
    .await
}

/// Runs a blocking function on the latest snapshot of the table in a directory, or on `None` if there is no table.
pub(super) async fn with_table<T: Send + 'static>(
    stores: &StoreRegistry,
    table_dir: &str,
    operation: impl FnOnce(Option<SnapshotRef>, &KernelEngine) -> Result<T, WriteError> + Send + 'static,
) -> Result<T, DataError> {
    with_version(stores, table_dir, None, operation).await
}

/// Returns the snapshot of a table that existed a moment ago.
pub(super) fn require_table(table: Option<SnapshotRef>) -> Result<SnapshotRef, JobError> {
    table.ok_or_else(|| conflict_error("the table was removed"))
}

/// Like [`with_table`], for any version.
pub(super) async fn with_version<T: Send + 'static>(
    stores: &StoreRegistry,
    table_dir: &str,
    version: Option<u64>,
    operation: impl FnOnce(Option<SnapshotRef>, &KernelEngine) -> Result<T, WriteError> + Send + 'static,
) -> Result<T, DataError> {
    let listing = LogListing::read_for(stores, table_dir, version).await?;
    let (mut engine, url) = open_table(stores, table_dir)?;
    let stores = stores.clone();
    let task = tokio::task::spawn_blocking(move || -> Result<T, WriteError> {
        let table =
            (!listing.files().is_empty()).then(|| load_listed(&stores, &listing, &url, version, &mut engine)).transpose()?;
        operation(table, &engine)
    });
    task.await.map_err(|error| DataError::internal(table_dir, error))?.map_err(|error| match error {
        WriteError::Kernel(error) => table_error(table_dir, "writable as", error),
        WriteError::Rejected(error) | WriteError::Data(DataError::Job(error)) => {
            JobError { message: format!("{table_dir}: {}", error.message), ..error }.into()
        }
        WriteError::Data(error) => error,
    })
}
