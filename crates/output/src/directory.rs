//! Commits output to a local directory by atomic rename.
//!
//! Files are staged next to the destination, and their directory is then renamed to it. A directory that Sheaf did not
//! write is never replaced.
//!
//! ```text
//! .NAME.TOKEN.tmp/ATTEMPT/files   the staged files
//! .NAME.TOKEN.tmp/ATTEMPT/old     the previous output, between the two renames of a commit
//! ```
//!
//! Every step of a commit has a path inside the attempt's directory. A new leader renames that directory before it
//! completes the commit, so any step that a deposed leader still takes fails.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_storage::stores::StoreRegistry;

use super::{
    MARKER, OutputMarker, OutputTarget, SOLE_ATTEMPT, StagedCommit, StagedFile, cannot_overwrite, denied_to_job_error, is_marker,
};

/// A local directory that is being written.
#[derive(Debug)]
pub struct DirectoryCommitter {
    stores: StoreRegistry,
    target: PathBuf,
    /// The directory that holds the directories of the run's attempts.
    run_directory: PathBuf,
    attempt: u64,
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

/// Takes over the directory of an earlier attempt and completes its commit. Returns `None` if its files are gone.
pub(super) async fn resume_commit(
    stores: &StoreRegistry,
    target: &OutputTarget,
    commit: StagedCommit,
    attempt: u64,
) -> Result<Option<String>, ExecutionError> {
    let committer = DirectoryCommitter::new(stores, target, attempt)?;
    committer.check_fence().await?;
    committer.take_over(commit.attempt)?;
    if let Some((location, _)) = find_committed(stores, target)? {
        committer.remove_attempts()?;
        return Ok(Some(location));
    }
    let staging = committer.staging_directory();
    match staging.is_dir() && commit.files.iter().all(|file| staging.join(&file.name).is_file()) {
        true => committer.commit(&commit.files).await.map(Some),
        false => Ok(None),
    }
}

impl DirectoryCommitter {
    fn new(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let directory = stores.resolve_local_path(&target.location).map_err(denied_to_job_error)?;
        let run_directory = staging_path(stores, &directory, &target.token)?;
        let (writer, token) = (target.writer.clone(), target.token.clone());
        Ok(Self { stores: stores.clone(), target: directory, run_directory, attempt, writer, token })
    }

    pub(super) async fn open(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let committer = Self::new(stores, target, attempt)?;
        check_replaceable(&committer.target, &target.writer)?;
        committer.check_fence().await?;
        committer.remove_attempts()?;
        let staging = committer.staging_directory();
        std::fs::create_dir_all(&staging)
            .map_err(|e| ExecutionError::new(ExecutionErrorKind::Job, format!("failed to create {}: {e}", staging.display())))?;
        Ok(committer)
    }

    /// Checks the write fence of the stores, which the direct file system calls of this module bypass.
    async fn check_fence(&self) -> Result<(), ExecutionError> {
        Ok(self.stores.check_write_fence(&self.target.to_string_lossy()).await?)
    }

    fn attempt_directory(&self) -> PathBuf {
        self.run_directory.join(self.attempt.to_string())
    }

    /// Returns the staging directory.
    pub fn staging_directory(&self) -> PathBuf {
        self.attempt_directory().join("files")
    }

    /// Returns the path to which a commit moves the previous output.
    fn backup_directory(&self) -> PathBuf {
        self.attempt_directory().join("old")
    }

    /// Returns the entries of the run's directory, each with its number if it is the directory of an attempt.
    fn list_attempts(&self) -> Result<Vec<(Option<u64>, PathBuf)>, ExecutionError> {
        let entries = match std::fs::read_dir(&self.run_directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.and_then(Iterator::collect::<Result<Vec<_>, _>>),
        };
        let entries = entries.map_err(|e| io_error("list", &self.run_directory, &e))?;
        Ok(entries.iter().map(|entry| (entry.file_name().to_string_lossy().parse().ok(), entry.path())).collect())
    }

    /// Makes the directory that the attempt `decided` staged this attempt's own. Leaders in between may have renamed
    /// it.
    fn take_over(&self, decided: u64) -> Result<(), ExecutionError> {
        let is_candidate = |number: u64| (decided..self.attempt).contains(&number);
        // A worker of the decided attempt may have created that attempt's directory again, so the highest number wins.
        while !self.attempt_directory().exists() {
            let attempts = self.list_attempts()?.into_iter();
            let Some((_, directory)) = attempts.filter(|(number, _)| number.is_some_and(is_candidate)).max() else { break };
            match std::fs::rename(&directory, self.attempt_directory()) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(io_error("rename the directory", &directory, &error));
                }
                // If the directory is gone, a deposed leader has just renamed it.
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the directories of this and all earlier attempts, and the files that an older release staged.
    fn remove_attempts(&self) -> Result<(), ExecutionError> {
        for (number, path) in self.list_attempts()? {
            match number {
                Some(number) if number > self.attempt => {}
                // Rename first, so that a later leader cannot take over a directory that is being removed.
                Some(_) => {
                    let removed = path.with_extension("removed");
                    remove_if_exists(&removed)?;
                    match std::fs::rename(&path, &removed) {
                        Err(error) if error.kind() != ErrorKind::NotFound => return Err(io_error("remove", &path, &error)),
                        _ => remove_if_exists(&removed)?,
                    }
                }
                None => remove_if_exists(&path)?,
            }
        }
        match std::fs::remove_dir(&self.run_directory) {
            Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty) => {
                Err(io_error("remove", &self.run_directory, &error))
            }
            _ => Ok(()),
        }
    }

    /// Renames the staging directory to the destination, and returns its location. The previous output is deleted only
    /// after that succeeds.
    pub(super) async fn commit(self, files: &[StagedFile]) -> Result<String, ExecutionError> {
        self.check_fence().await?;
        if let Err(error) = self.move_into_place(files) {
            self.discard().await;
            return Err(error);
        }
        self.remove_attempts()?;
        // An older release that was killed between the two renames left the previous output here.
        remove_if_exists(&self.run_directory.with_extension("old"))?;
        Ok(self.target.to_string_lossy().into_owned())
    }

    fn move_into_place(&self, files: &[StagedFile]) -> Result<(), ExecutionError> {
        let (staging, backup) = (self.staging_directory(), self.backup_directory());
        let (rows, files): (u64, Vec<String>) =
            (files.iter().map(|file| file.rows).sum(), files.iter().map(|file| file.name.clone()).collect());
        remove_stray_files(&staging, &files)?;
        let marker = OutputMarker { writer: self.writer.clone(), token: self.token.clone(), rows, files };
        let marker_json = serde_json::to_vec_pretty(&marker).map_err(ExecutionError::internal)?;
        std::fs::write(staging.join(MARKER), marker_json).map_err(|e| io_error("write", &staging, &e))?;
        // Check again, because the destination may have changed since the committer was opened.
        check_replaceable(&self.target, &self.writer)?;
        let has_previous_output = self.target.exists();
        if has_previous_output {
            remove_if_exists(&backup)?;
            std::fs::rename(&self.target, &backup).map_err(|e| io_error("write", &backup, &e))?;
        }
        if let Err(error) = std::fs::rename(&staging, &self.target) {
            if has_previous_output {
                std::fs::rename(&backup, &self.target).map_err(|e| io_error("write", &self.target, &e))?;
            }
            return Err(io_error("write", &self.target, &error));
        }
        Ok(())
    }

    /// Removes the staged files after a failure.
    pub(super) async fn discard(self) {
        match self.check_fence().await {
            Ok(()) => self.remove_staged_files(),
            Err(error) => tracing::debug!(%error, "the staging directory is left to the next leader"),
        }
    }

    fn remove_staged_files(&self) {
        let backup = self.backup_directory();
        if backup.exists() && !self.target.exists() {
            tracing::warn!(directory = %backup.display(), "a commit failed, and the previous output remains in this directory");
        } else if let Err(error) = self.remove_attempts() {
            tracing::warn!(directory = %self.run_directory.display(), %error, "failed to remove the staging directory");
        }
    }
}

impl Drop for DirectoryCommitter {
    fn drop(&mut self) {
        // The files of a run that can be resumed must survive an interruption, because the next leader may commit them.
        if self.attempt == SOLE_ATTEMPT {
            self.remove_staged_files();
        }
    }
}

fn io_error(action: &str, path: &Path, error: &std::io::Error) -> ExecutionError {
    ExecutionError::internal(format!("failed to {action} {}: {error}", path.display()))
}

/// Removes everything except `files` from the staging directory, such as the partial files of a killed worker.
fn remove_stray_files(staging: &Path, files: &[String]) -> Result<(), ExecutionError> {
    for entry in std::fs::read_dir(staging).map_err(|e| io_error("clean up", staging, &e))? {
        let entry = entry.map_err(|e| io_error("clean up", staging, &e))?;
        if !files.iter().any(|file| entry.file_name() == file.as_str()) {
            remove_if_exists(&entry.path())?;
        }
    }
    Ok(())
}

/// Returns the run's directory, which is a sibling of the destination so that both are on one file system.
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

/// Removes a file, or a directory with its content.
fn remove_if_exists(path: &Path) -> Result<(), ExecutionError> {
    let result = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match result {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", path, &error)),
        _ => Ok(()),
    }
}

/// Fails unless the directory is absent, is empty, or has commit markers that all name `writer` as the owner.
fn check_replaceable(target: &Path, writer: &str) -> Result<(), ExecutionError> {
    let reject = |reason: String| Err(cannot_overwrite(&target.display().to_string(), &reason));
    let names: Vec<_> = match std::fs::read_dir(target) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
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
