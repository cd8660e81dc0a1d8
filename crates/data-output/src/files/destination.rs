//! Staging of a task's files: each is written under a temporary name on a local disk, and then renamed or uploaded.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use sheaf_data_storage::documents::join;
use sheaf_data_storage::durable;
use sheaf_data_storage::scratch::{ScratchDir, default_temp_dir};
use sheaf_data_storage::stores::{SplicedRanges, StagedUpload, StoreRegistry, is_remote};
use sheaf_errors::ExecutionError;

use crate::staged_names::staged_name;
use crate::staging::stage_upload;

/// Number of write attempts in this process, used for unique temporary file names.
static ATTEMPTS: AtomicU64 = AtomicU64::new(0);

/// The staging directory of an output.
#[derive(Debug)]
pub enum FileDestination {
    /// A local directory.
    Directory(PathBuf),
    /// An object store. Each file is written locally and then uploaded.
    Store {
        /// The stores of this process.
        stores: StoreRegistry,
        /// The destination's location in the store.
        location: String,
        /// The start of the files' final locations, if their uploads stay pending until the commit.
        upload_prefix: Option<String>,
        /// The local directory for files that await upload.
        scratch: ScratchDir,
    },
}

impl FileDestination {
    /// Opens `to` as a destination, checking that this process may write there.
    pub fn open(stores: &StoreRegistry, to: &str, upload_prefix: Option<String>) -> Result<Self, ExecutionError> {
        if !is_remote(to) {
            let directory = stores.resolve_local_path(to)?;
            durable::create_directories(&directory).map_err(|e| disk_error(&directory, e))?;
            return Ok(Self::Directory(directory));
        }
        // Fail now if the location is not allowed.
        stores.canonical(to)?;
        let scratch = ScratchDir::new(None, "sheaf-write-").map_err(|e| disk_error(&default_temp_dir(), e))?;
        Ok(Self::Store { stores: stores.clone(), location: to.to_owned(), upload_prefix, scratch })
    }

    /// Returns a new path for a file. No two attempts share one, not even in one process.
    pub(super) fn name_temporary_file(&self, stem: &str) -> TemporaryFile {
        let directory = match self {
            Self::Directory(directory) => directory,
            Self::Store { scratch, .. } => scratch.path(),
        };
        let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);
        TemporaryFile(directory.join(staged_name(stem)).with_extension(format!("{}-{attempt}.tmp", std::process::id())))
    }

    /// Returns whether a file may have [`SplicedRanges`] from objects in the store of `source`.
    pub(super) fn can_splice(&self, source: &str) -> bool {
        matches!(self, Self::Store { stores, location, .. } if stores.can_copy_parts(source, location))
    }

    /// Atomically stages a complete file under the path `name`. Returns its upload, if that stays pending.
    pub(super) async fn stage(
        &self,
        file: TemporaryFile,
        splices: &SplicedRanges,
        name: &str,
    ) -> Result<Option<StagedUpload>, ExecutionError> {
        match self {
            Self::Directory(directory) => {
                if let Some((partition, _)) = name.rsplit_once('/') {
                    let partition = directory.join(partition);
                    durable::create_directories(&partition).map_err(|e| disk_error(&partition, e))?;
                }
                let target = directory.join(staged_name(name));
                durable::rename_file(&file.0, &target).map_err(|e| disk_error(&target, e))?;
            }
            Self::Store { stores, location, upload_prefix: Some(prefix), .. } => {
                return stage_upload(stores, (location, prefix), name, &file.0, splices).await.map(Some);
            }
            Self::Store { stores, location, upload_prefix: None, .. } => {
                let object = join(location, name);
                match splices.is_empty() {
                    true => stores.put_file(&object, &file.0).await?,
                    false => stores.put_spliced_file(&object, &file.0, splices).await?,
                }
            }
        }
        Ok(None)
    }
}

/// A local file that is being written. It is removed when dropped, unless it was renamed.
pub(super) struct TemporaryFile(pub(super) PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // The file may not exist; either way nothing refers to it.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Returns an error for a local I/O failure. It is retryable, and is attributed to this worker rather than to the data.
pub(super) fn disk_error(path: &Path, error: impl std::fmt::Display) -> ExecutionError {
    ExecutionError { retry: true, own: true, ..ExecutionError::internal(format!("write {}: {error}", path.display())) }
}
