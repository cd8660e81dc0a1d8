//! Staging directories, which hold the files of an attempt until they are committed.
//!
//! On a local disk they hold the files themselves. In an object store, a file is a pending multipart upload to its final
//! name, and the staging directory has a small record of it, so that any process can abort it.

use std::collections::BTreeSet;
use std::path::Path;

use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use sheaf_data_formats::lake::delta::FileDescription;
use sheaf_data_formats::lake::table_layout::TableLayout;
use sheaf_data_formats::lake::write_scope::WriteScope;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::{SplicedRanges, StagedUpload, StoreRegistry};
use sheaf_errors::{ExecutionError, record_format};

use crate::target::{OutputTarget, SOLE_ATTEMPT};

/// The name of the directory of staging directories, as in Spark and Hadoop.
pub(crate) const TEMPORARY: &str = "_temporary";

/// The file name of the commit plan in a staging directory.
pub(crate) const PLAN_FILE: &str = "commit.json";

/// The number of files for which requests are sent at the same time.
pub(crate) const CONCURRENT_REQUESTS: usize = 16;

/// A file that a task has written and that is not visible yet.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StagedFile {
    /// The file's path in the staging directory.
    pub name: String,
    /// The number of rows.
    pub rows: u64,
    /// The file's entry in the metadata of a Delta or Iceberg table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delta: Option<FileDescription>,
    /// The upload that the commit completes, if the output is a directory in an object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload: Option<StagedUpload>,
}

/// Everything that another process needs to commit the files of an attempt.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StagedCommit {
    /// The number of the attempt that staged the files.
    pub attempt: u64,
    /// The staged files, in order.
    pub files: Vec<StagedFile>,
    /// The layout of the files, if the output is a Delta or Iceberg table.
    pub layout: Option<TableLayout>,
    /// The scope of the write. Older releases did not record it.
    #[serde(default)]
    pub scope: WriteScope,
}

/// The record of a pending upload.
#[derive(Serialize, Deserialize)]
struct UploadRecord {
    location: String,
    id: String,
}

impl StagedFile {
    /// Returns the name of the file's entry in the staging directory.
    pub(crate) fn entry_name(&self) -> String {
        self.upload.as_ref().map_or_else(|| self.name.clone(), |upload| record_name(&self.name, &upload.id))
    }
}

/// Each attempt of a task has its own upload, and so its own record.
fn record_name(file: &str, upload_id: &str) -> String {
    format!("{file}.{:08x}.upload", crc32fast::hash(upload_id.as_bytes()))
}

/// Returns the final name of a staged file, which has `prefix` in place of `part-`. The directories of its partition
/// follow those of `prefix`.
pub(crate) fn replace_prefix(prefix: &str, name: &str) -> String {
    let (root, start) = prefix.split_at(prefix.rfind('/').map_or(0, |slash| slash + 1));
    let (partition, file) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
    format!("{root}{partition}{start}{}", file.strip_prefix("part-").unwrap_or(file))
}

/// Uploads a local file as the staged file `name`, without completing the upload. `staging` and `prefix` come from the
/// output's committer.
pub async fn stage_upload(
    stores: &StoreRegistry,
    (staging, prefix): (&str, &str),
    name: &str,
    file: &Path,
    splices: &SplicedRanges,
) -> Result<StagedUpload, ExecutionError> {
    let location = replace_prefix(prefix, name);
    let id = stores.start_upload(&location).await?;
    let record = UploadRecord { location, id };
    write_json(stores, &join(staging, &record_name(name, &record.id)), &record).await?;
    if !splices.is_empty() {
        return Ok(stores.upload_spliced_file(&record.location, &record.id, file, splices).await?);
    }
    let reader = tokio::fs::File::open(file).await.map_err(|source| DataError::Spill { action: "read rows", source })?;
    Ok(stores.upload_parts(&record.location, &record.id, reader).await?)
}

/// Aborts the uploads that a staging directory records, except those of the `completed` files.
pub(crate) async fn abort_uploads(stores: &StoreRegistry, staging: &str, completed: &[StagedFile]) -> Result<(), ExecutionError> {
    let completed: BTreeSet<String> = completed.iter().map(|file| join(staging, &file.entry_name())).collect();
    let mut records = stores.list(staging).await?;
    records.retain(|file| file.ends_with(".upload") && !completed.contains(file));
    let abort = |record: String| async move {
        let Some(UploadRecord { location, id }) = read_json(stores, &record).await? else { return Ok(()) };
        // Stores differ in their answer for an upload that was completed.
        if let Err(error) = stores.abort_upload(&location, &id).await {
            tracing::info!(location, %error, "an upload could not be aborted; its parts may remain in the object store");
        }
        Ok(())
    };
    futures::stream::iter(records).map(Ok).try_for_each_concurrent(CONCURRENT_REQUESTS, abort).await
}

/// Aborts the uploads of a staging directory, except those of the `completed` files, and removes the directory.
pub(crate) async fn remove_staging(
    stores: &StoreRegistry,
    staging: &str,
    completed: &[StagedFile],
) -> Result<(), ExecutionError> {
    if sheaf_data_storage::stores::is_remote(staging) {
        abort_uploads(stores, staging, completed).await?;
    }
    stores.delete_directory(staging).await?;
    remove_empty_directories(stores, staging).await;
    Ok(())
}

/// Removes the staging directories of the attempts before `attempt`. They are in `parent`, and their names start with
/// `prefix`. One with a commit plan is left to the commit, which needs the lock to undo it.
pub(crate) async fn remove_earlier_attempts(
    stores: &StoreRegistry,
    target: &OutputTarget,
    (parent, prefix): (&str, &str),
    attempt: u64,
) -> Result<(), ExecutionError> {
    for staging in list_earlier_attempts(stores, target, (parent, prefix), attempt).await? {
        if !has_plan(stores, &staging).await? {
            remove_staging(stores, &staging, &[]).await?;
        }
    }
    Ok(())
}

/// Returns the staging directories that [`remove_earlier_attempts`] considers.
pub(crate) async fn list_earlier_attempts(
    stores: &StoreRegistry,
    target: &OutputTarget,
    (parent, prefix): (&str, &str),
    attempt: u64,
) -> Result<Vec<String>, DataError> {
    if attempt == SOLE_ATTEMPT {
        return Ok(Vec::new());
    }
    let is_earlier = |name: &&String| {
        name.strip_prefix(prefix).and_then(|name| target.parse_attempt(name)).is_some_and(|earlier| earlier < attempt)
    };
    let names = stores.find_subdirectories(parent, &format!("{prefix}{}", target.token)).await?;
    Ok(names.iter().filter(is_earlier).map(|name| join(parent, name)).collect())
}

/// Returns whether the commit of a staging directory has begun.
pub(crate) async fn has_plan(stores: &StoreRegistry, staging: &str) -> Result<bool, DataError> {
    let plan = join(staging, PLAN_FILE);
    Ok(stores.size(&plan).await?.is_some())
}

/// Removes a local staging directory and its parent if they are empty. Object stores have no directories.
pub(crate) async fn remove_empty_directories(stores: &StoreRegistry, staging: &str) {
    let Ok(directory) = stores.resolve_local_path(staging) else { return };
    if let Err(error) = stores.check_write_fence(staging).await {
        return tracing::debug!(%error, "an empty staging directory is left to the next leader");
    }
    // Ignore errors, because another run may be using a directory or may have removed it.
    remove_empty_tree(&directory);
    let _ = directory.parent().map(std::fs::remove_dir);
}

/// Removes a directory if it holds nothing but the empty directories of partitions.
fn remove_empty_tree(directory: &Path) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_empty_tree(&entry.path());
        }
    }
    let _ = std::fs::remove_dir(directory);
}

/// Removes a file whose existence has a meaning. If the store does not allow deletions, it empties the file instead.
pub(crate) async fn remove_flag_file(stores: &StoreRegistry, file: &str) -> Result<(), DataError> {
    match stores.delete(file).await {
        Err(_) => stores.put_atomic(file, Default::default()).await,
        Ok(()) => Ok(()),
    }
}

/// Reads a JSON file. Returns `None` if it does not exist, and fails if it has a newer format.
pub(crate) async fn read_json<T: serde::de::DeserializeOwned>(
    stores: &StoreRegistry,
    location: &str,
) -> Result<Option<T>, ExecutionError> {
    match stores.get(location).await {
        Ok(bytes) => record_format::decode(location, &bytes).map(Some),
        Err(DataError::NotFound { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn write_json<T: Serialize>(stores: &StoreRegistry, location: &str, value: &T) -> Result<(), ExecutionError> {
    let bytes = record_format::encode_pretty(value)?;
    Ok(stores.put_atomic(location, bytes.into()).await?)
}
