//! Commits output to a local directory by atomic rename.
//!
//! Files are staged in a sibling directory, which is then renamed to the destination. A directory that Sheaf did not
//! write is never replaced.

use std::path::{Path, PathBuf};

use sheaf_storage::stores::StoreRegistry;

use super::{MARKER, OutputMarker, OutputTarget, cannot_overwrite, denied_to_job_error, is_marker};
use crate::error::{ExecutionError, ExecutionErrorKind};

/// A local directory that is being written.
#[derive(Debug)]
pub struct DirectoryCommitter {
    target: PathBuf,
    staging: PathBuf,
    /// The owner of the output. Only the same owner may replace it.
    writer: String,
    /// The ID of the run that is writing.
    token: String,
}

/// Checks that the destination is allowed and may be replaced, without creating anything.
pub(super) fn check(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    let directory = stores.resolve_local_path(&target.location).map_err(denied_to_job_error)?;
    // Only the validation of the path matters here, so the token is a placeholder.
    staging_path(stores, &directory, "check")?;
    check_replaceable(&directory, &target.writer)
}

/// Returns the location and row count of the output if this run has already committed it.
pub(super) fn find_committed(stores: &StoreRegistry, target: &OutputTarget) -> Result<Option<(String, u64)>, ExecutionError> {
    let directory = stores.resolve_local_path(&target.location).map_err(denied_to_job_error)?;
    let marker =
        read_marker(&directory.join(MARKER)).filter(|marker| marker.writer == target.writer && marker.token == target.token);
    Ok(marker.map(|marker| (directory.to_string_lossy().into_owned(), marker.rows)))
}

impl DirectoryCommitter {
    pub(super) fn open(stores: &StoreRegistry, target: &OutputTarget) -> Result<Self, ExecutionError> {
        let directory = stores.resolve_local_path(&target.location).map_err(denied_to_job_error)?;
        check_replaceable(&directory, &target.writer)?;
        let staging = staging_path(stores, &directory, &target.token)?;
        std::fs::create_dir_all(&staging)
            .map_err(|e| ExecutionError::new(ExecutionErrorKind::Job, format!("failed to create {}: {e}", staging.display())))?;
        Ok(Self { target: directory, staging, writer: target.writer.clone(), token: target.token.clone() })
    }

    /// Returns the staging directory.
    pub fn staging_directory(&self) -> &Path {
        &self.staging
    }

    /// Removes everything except `files` from the staging directory, such as the partial files of a killed worker.
    fn remove_stray_files(&self, files: &[String]) -> Result<(), ExecutionError> {
        let io_error =
            |e: std::io::Error| ExecutionError::internal(format!("failed to clean up {}: {e}", self.staging.display()));
        for entry in std::fs::read_dir(&self.staging).map_err(io_error)? {
            let entry = entry.map_err(io_error)?;
            if !files.iter().any(|file| entry.file_name() == file.as_str()) {
                let is_directory = entry.file_type().map_err(io_error)?.is_dir();
                let result =
                    if is_directory { std::fs::remove_dir_all(entry.path()) } else { std::fs::remove_file(entry.path()) };
                result.map_err(io_error)?;
            }
        }
        Ok(())
    }

    /// Renames the staging directory to the destination. The previous output is deleted only after that succeeds.
    pub fn commit(self, rows: u64, files: Vec<String>) -> Result<PathBuf, ExecutionError> {
        self.remove_stray_files(&files)?;
        let marker = OutputMarker { writer: self.writer.clone(), token: self.token.clone(), rows, files };
        let marker_json = serde_json::to_vec_pretty(&marker).map_err(ExecutionError::internal)?;
        let io_error =
            |path: &Path, e: std::io::Error| ExecutionError::internal(format!("failed to write {}: {e}", path.display()));
        std::fs::write(self.staging.join(MARKER), marker_json).map_err(|e| io_error(&self.staging, e))?;
        // Check again, because the destination may have changed since the committer was opened.
        check_replaceable(&self.target, &self.writer)?;
        let backup = self.staging.with_extension("old");
        if self.target.exists() {
            remove_if_exists(&backup)?;
            std::fs::rename(&self.target, &backup).map_err(|e| io_error(&backup, e))?;
            if let Err(error) = std::fs::rename(&self.staging, &self.target) {
                std::fs::rename(&backup, &self.target).map_err(|e| io_error(&self.target, e))?;
                return Err(io_error(&self.target, error));
            }
        } else {
            std::fs::rename(&self.staging, &self.target).map_err(|e| io_error(&self.target, e))?;
        }
        // The old output was renamed just now, or by an earlier attempt that was killed between the two renames.
        remove_if_exists(&backup)?;
        Ok(self.target.clone())
    }
}

impl Drop for DirectoryCommitter {
    fn drop(&mut self) {
        // After a commit the staging directory no longer exists. After a failure nothing refers to its files.
        if self.staging.exists()
            && let Err(error) = std::fs::remove_dir_all(&self.staging)
        {
            tracing::warn!(directory = %self.staging.display(), %error, "failed to remove the staging directory");
        }
    }
}

/// Returns the staging directory, which is a sibling of the destination so that one rename commits it.
fn staging_path(stores: &StoreRegistry, target: &Path, token: &str) -> Result<PathBuf, ExecutionError> {
    let invalid_target =
        || ExecutionError::new(ExecutionErrorKind::Job, format!("{} is not a valid output directory", target.display()));
    let name = target.file_name().ok_or_else(invalid_target)?;
    let staging = target.with_file_name(format!(".{}.{token}.tmp", name.to_string_lossy()));
    // An allowed root cannot be replaced, because its siblings are outside the root.
    stores.resolve_local_path(&staging.to_string_lossy()).map_err(|_| {
        let message =
            format!("cannot overwrite {}, because it is itself an allowed directory; choose a subdirectory", target.display());
        ExecutionError::new(ExecutionErrorKind::Job, message)
    })
}

fn read_marker(file: &Path) -> Option<OutputMarker> {
    std::fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok())
}

fn remove_if_exists(directory: &Path) -> Result<(), ExecutionError> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(ExecutionError::internal(format!("failed to remove {}: {error}", directory.display())))
        }
        _ => Ok(()),
    }
}

/// Fails unless the directory is absent, is empty, or has commit markers that all name `writer` as the owner.
fn check_replaceable(target: &Path, writer: &str) -> Result<(), ExecutionError> {
    let reject = |reason: String| Err(cannot_overwrite(&target.display().to_string(), &reason));
    let names: Vec<_> = match std::fs::read_dir(target) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return reject(e.to_string()),
        Ok(entries) => entries.filter_map(|entry| Some(entry.ok()?.file_name())).collect(),
    };
    let markers = names.iter().filter(|name| is_marker(&name.to_string_lossy()));
    let writers: Vec<_> = markers.filter_map(|name| Some(read_marker(&target.join(name))?.writer)).collect();
    match writers.iter().find(|other| *other != writer) {
        Some(other) => reject(format!("it was written by `{other}`")),
        None if writers.is_empty() && !names.is_empty() => reject("it contains files that this job did not write".to_owned()),
        None => Ok(()),
    }
}
