//! Commits output to a local directory by atomic rename.
//!
//! Files are staged next to the destination, and the two directories are then exchanged under the location's lock. A
//! file system without that operation needs two renames. A directory that Sheaf did not write is never replaced.
//!
//! ```text
//! .NAME.TOKEN.tmp/ATTEMPT/files   the staged files, and after the exchange the previous output
//! .NAME.TOKEN.tmp/ATTEMPT/old     the previous output, between the two renames of a commit
//! .NAME.TOKEN.tmp/lease           the lease of a job that cannot be resumed
//! ```
//!
//! The new files get their own names just before the exchange, and the previous ones lose theirs just after it.
//!
//! Every step of a commit has a path inside the attempt's directory. A new leader renames that directory before it
//! completes the commit, so any step that a deposed leader still takes fails.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use sheaf_data_storage::durable;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, ExecutionError, ExecutionErrorKind, record_format};

use crate::contents::CommitPlan;
use crate::lock::with_lock;
use crate::marker::{MARKER, OutputMarker, is_marker};
use crate::receipts::{FILES_MARKER, RECEIPTS, SUCCESS_FILE, is_nested_record};
use crate::staged_names::{hide_files, is_task_file, list_files, locate_staged, reveal_files};
use crate::staging::{PLAN_FILE, StagedCommit, StagedFile, TEMPORARY};
use crate::target::{
    NOTHING_PUBLISHED, OutputTarget, SOLE_ATTEMPT, cannot_overwrite, check_no_table_log, denied_to_job_error, with_outcome,
};

/// The name of the lease in a run's directory.
pub(super) const LEASE_FILE: &str = "lease";

/// Files that other tools derive from a directory's content, and that are therefore replaced with it.
const DERIVED_FILES: [&str; 5] = [SUCCESS_FILE, "_metadata", "_common_metadata", ".DS_Store", "Thumbs.db"];

/// A local directory that is being written.
#[derive(Debug)]
pub struct DirectoryCommitter {
    stores: StoreRegistry,
    target: PathBuf,
    /// The directory that holds the directories of the run's attempts.
    run_directory: PathBuf,
    attempt: u64,
    output: OutputTarget,
}

/// Checks that the destination is allowed and may be replaced, without creating anything.
pub(super) async fn check(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    let directory = stores.resolve_local_path(&target.location).map_err(denied_to_job_error)?;
    // Only the validation of the path matters here, so the token is a placeholder.
    staging_path(stores, &directory, "check")?;
    let location = directory.to_string_lossy();
    check_no_table_log(stores, &location, &stores.list_table_files(&location).await?.files).await?;
    check_replaceable(&directory, target).map(drop)
}

/// Returns the location of the output if this run has already committed it.
pub(super) fn find_committed(stores: &StoreRegistry, target: &OutputTarget) -> Result<Option<String>, ExecutionError> {
    let directory = stores.resolve_local_path(&target.location).map_err(denied_to_job_error)?;
    Ok(has_run(&directory, target)?.then(|| directory.to_string_lossy().into_owned()))
}

fn has_run(directory: &Path, target: &OutputTarget) -> Result<bool, ExecutionError> {
    let marker = read_record::<OutputMarker>(&directory.join(MARKER))?;
    Ok(marker.is_some_and(|marker| marker.covers_run(target.run())) || directory.join(RECEIPTS).join(target.run()).is_file())
}

/// Removes the directory of a dead job. If the job died between its two renames, the previous output is put back.
pub(super) async fn remove_dead_job(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    // A location that has no valid staging path, such as an allowed root, was never staged for.
    let Ok(committer) = DirectoryCommitter::new(stores, target, u64::MAX) else { return Ok(()) };
    committer.check_fence().await?;
    for (_, attempt) in committer.list_attempts()?.into_iter().filter(|(number, _)| number.is_some()) {
        let backup = attempt.join("old");
        let has_output = [MARKER, RECEIPTS].iter().any(|name| committer.target.join(name).exists());
        if backup.exists() && attempt.join("files").exists() && !has_output {
            std::fs::rename(&backup, &committer.target).map_err(|e| io_error("restore the previous output from", &backup, &e))?;
        }
    }
    committer.remove_attempts()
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
    if let Some(location) = find_committed(stores, target)? {
        committer.remove_attempts()?;
        return Ok(Some(location));
    }
    let staging = committer.staging_directory();
    // After an exchange, the directory holds the previous output, whose files have the same names.
    let is_exchanged = read_record::<OutputMarker>(&staging.join(MARKER))?.is_some_and(|marker| marker.token != target.run())
        || staging.join(RECEIPTS).exists();
    match !is_exchanged && staging.is_dir() && commit.files.iter().all(|file| locate_staged(&staging, &file.name).is_file()) {
        true => committer.commit(&commit.files).await.map(Some),
        false => Ok(None),
    }
}

impl DirectoryCommitter {
    fn new(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let directory = stores.resolve_local_path(&target.location).map_err(denied_to_job_error)?;
        let run_directory = staging_path(stores, &directory, &target.token)?;
        Ok(Self { stores: stores.clone(), target: directory, run_directory, attempt, output: target.clone() })
    }

    pub(super) async fn open(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        check(stores, target).await?;
        let committer = Self::new(stores, target, attempt)?;
        committer.check_fence().await?;
        committer.remove_attempts()?;
        let staging = committer.staging_directory();
        durable::create_directories(&staging)
            .map_err(|e| ExecutionError::new(ExecutionErrorKind::Job, format!("failed to create {}: {e}", staging.display())))?;
        Ok(committer)
    }

    /// Checks the write fence of the stores, which the direct file system calls of this module bypass.
    async fn check_fence(&self) -> Result<(), ExecutionError> {
        Ok(self.stores.check_write_fence(&self.target.to_string_lossy()).await?)
    }

    pub(super) fn lease_file(&self) -> String {
        self.run_directory.join(LEASE_FILE).to_string_lossy().into_owned()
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
        let mut entries = self.list_attempts()?;
        // The lease goes last, so that an interrupted removal is continued.
        entries.sort_by_key(|(_, path)| path.ends_with(LEASE_FILE));
        for (number, path) in entries {
            match number {
                Some(number) if number > self.attempt => {}
                // Rename first, so that a later leader cannot take over a directory that is being removed.
                Some(_) => {
                    let removed = path.with_extension("removed");
                    remove_if_exists(&removed)?;
                    match std::fs::rename(&path, &removed) {
                        Err(error) if error.kind() != ErrorKind::NotFound => return Err(io_error("remove", &path, &error)),
                        _ => {}
                    }
                    if let Err(error) = hide_files(&removed) {
                        tracing::debug!(%error, "some files keep their names until they are deleted");
                    }
                    remove_if_exists(&removed)?;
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

    /// Moves the staging directory to the destination, and returns its location. The previous output is deleted only
    /// once the new one is on the disk.
    pub(super) async fn commit(self, files: &[StagedFile]) -> Result<String, ExecutionError> {
        let (location, is_new) = (self.target.to_string_lossy().into_owned(), !self.target.exists());
        let commit = || async {
            // A commit that was interrupted between its two renames has moved the files itself.
            if !self.backup_directory().exists() {
                self.output.reject_changed_files(&self.output.find_changed_files(&self.stores).await?)?;
            }
            self.check_fence().await.and_then(|()| self.move_into_place(files))
        };
        if let Err(error) = with_lock(&self.stores, &location, (&self.output, self.attempt), commit).await.flatten()
            && !matches!(has_run(&self.target, &self.output), Ok(true))
        {
            if is_new && self.check_fence().await.is_ok() {
                // The lock has created the directory. This fails, as intended, if another run has filled it.
                let _ = std::fs::remove_dir(&self.target);
            }
            self.discard().await;
            return Err(with_outcome(error, NOTHING_PUBLISHED));
        }
        let not_synced =
            |e| with_outcome(io_error("sync", &self.target, &e), "all new files are in place, but may not be on the disk");
        durable::sync_parent(&self.target).map_err(not_synced)?;
        // An older release that was killed between its two renames left the previous output in the `old` directory.
        if let Err(error) = self.remove_attempts().and_then(|()| remove_if_exists(&self.run_directory.with_extension("old"))) {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = %self.run_directory.display(), %error, "failed to remove the previous output");
        }
        Ok(location)
    }

    fn move_into_place(&self, files: &[StagedFile]) -> Result<(), ExecutionError> {
        if has_run(&self.target, &self.output)? {
            return Ok(());
        }
        // Check again, because the destination may have changed since the committer was opened.
        let replaced = check_replaceable(&self.target, &self.output)?;
        let (staging, backup) = (self.staging_directory(), self.backup_directory());
        let names: Vec<String> = files.iter().map(|file| file.name.clone()).collect();
        let marker = OutputMarker::new(&self.output, (files, names), replaced);
        let temporary = staging.join(MARKER).with_extension("tmp");
        std::fs::write(&temporary, record_format::encode_pretty(&marker)?)
            .and_then(|()| durable::rename_file(&temporary, &staging.join(MARKER)))
            .and_then(|()| reveal_files(&staging, &marker.files))
            .map_err(|e| io_error("write", &staging, &e))?;
        remove_stray_files(&staging, &marker.files)?;
        // The destination exists, because it holds the lock.
        match renameat_with(CWD, &staging, CWD, &self.target, RenameFlags::EXCHANGE) {
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {}
            result => return result.map_err(|e| io_error("write", &self.target, &e.into())),
        }
        remove_if_exists(&backup)?;
        std::fs::rename(&self.target, &backup).map_err(|e| io_error("write", &backup, &e))?;
        if let Err(error) = std::fs::rename(&staging, &self.target) {
            std::fs::rename(&backup, &self.target).map_err(|e| io_error("restore the previous output from", &backup, &e))?;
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
        if backup.exists() && !matches!(has_run(&self.target, &self.output), Ok(true)) {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = %backup.display(), "a commit failed, and the previous output remains in this directory");
        } else if let Err(error) = self.remove_attempts() {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = %self.run_directory.display(), %error, "failed to remove the staging directory");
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

/// Removes everything except `files` and the marker from the staging directory, such as the partial files of a killed
/// worker. Fails if one of them is missing.
fn remove_stray_files(staging: &Path, files: &[String]) -> Result<(), ExecutionError> {
    let mut missing: BTreeSet<&str> = files.iter().map(String::as_str).chain([MARKER]).collect();
    let partitions: BTreeSet<&Path> = files.iter().flat_map(|file| Path::new(file).ancestors().skip(1)).collect();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(staging.join(&directory)).map_err(|e| io_error("clean up", staging, &e))? {
            let path = directory.join(entry.map_err(|e| io_error("clean up", staging, &e))?.file_name());
            if partitions.contains(path.as_path()) {
                directories.push(path);
            } else if !missing.remove(&*path.to_string_lossy()) {
                remove_if_exists(&staging.join(path))?;
            }
        }
    }
    let Some(name) = missing.first() else { return Ok(()) };
    let remedy = "the directory must be on storage that the coordinator and all workers share";
    Err(ExecutionError::new(
        ExecutionErrorKind::Data,
        format!("{}/{name} not found, though a worker wrote it; {remedy}", staging.display()),
    ))
}

/// Returns the run's directory, which is a sibling of the destination so that both are on one file system.
fn staging_path(stores: &StoreRegistry, target: &Path, token: &str) -> Result<PathBuf, ExecutionError> {
    let invalid_target =
        || ExecutionError::new(ExecutionErrorKind::Job, format!("{} is not a valid output directory", target.display()));
    let name = target.file_name().ok_or_else(invalid_target)?;
    let staging = target.with_file_name(format!(".{}.{token}.tmp", name.to_string_lossy()));
    // An allowed root cannot be replaced, because its siblings are outside the root.
    let resolved = stores.resolve_local_path(&staging.to_string_lossy()).map_err(|_| {
        let message =
            format!("cannot overwrite {}, because it is itself an allowed directory; choose a subdirectory", target.display());
        ExecutionError::new(ExecutionErrorKind::Job, message)
    })?;
    // The directory will be emptied, so it must not be a link to another one.
    if resolved == staging { Ok(staging) } else { Err(invalid_target()) }
}

/// Returns the destination and the job of a path that has the form of a run's directory.
pub(super) fn parse_staging_path(path: &Path) -> Option<(PathBuf, &str)> {
    let (name, token) = path.file_name()?.to_str()?.strip_prefix('.')?.strip_suffix(".tmp")?.rsplit_once('.')?;
    Some((path.with_file_name(name), token))
}

/// Reads a marker or a plan. Returns `None` if it does not exist.
fn read_record<T: serde::de::DeserializeOwned>(file: &Path) -> Result<Option<T>, ExecutionError> {
    match std::fs::read(file) {
        Ok(bytes) => record_format::decode(&file.to_string_lossy(), &bytes).map(Some),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(io_error("read", file, &error)),
    }
}

/// Removes a file, or a directory with its content.
fn remove_if_exists(path: &Path) -> Result<(), ExecutionError> {
    let result = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match result {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("remove", path, &error)),
        _ => Ok(()),
    }
}

/// Returns the commit markers of a directory. Fails unless `output` may replace all of its files.
fn check_replaceable(target: &Path, output: &OutputTarget) -> Result<Vec<OutputMarker>, ExecutionError> {
    let reject = |reason: String| cannot_overwrite(&target.display().to_string(), &reason);
    let mut suspect = None;
    loop {
        let names = list_files(target).map_err(|error| reject(error.to_string()))?;
        let markers = read_markers(target, &names, output)?;
        if let Some(other) = markers.iter().find(|marker| !output.may_replace_writer(&marker.writer)) {
            return Err(reject(format!("it was written by `{}`", other.writer)));
        }

        let owned: BTreeSet<&String> = markers.iter().flat_map(|marker| &marker.files).collect();
        let is_output = !markers.is_empty() || output.options.replaces_any_files;
        let is_foreign = |name: &String| {
            let is_known = owned.contains(name) || is_disposable(name, is_output) || output.may_replace_file(name);
            !(is_known || (output.options.replaces_any_files && is_of_nested_output(target, name, output)))
        };
        let Some(foreign) = names.into_iter().filter(is_foreign).min() else { return Ok(markers) };
        // Without the lock, a commit can come between the listing and the markers, so a file must be found twice.
        if suspect.as_ref() == Some(&foreign) {
            return Err(reject(format!("it contains files that this job did not write, such as {foreign}")));
        }
        suspect = Some(foreign);
    }
}

/// Reads the markers among the files `names` of a directory, including those in commit plans, and one for each receipt.
fn read_markers(target: &Path, names: &[String], output: &OutputTarget) -> Result<Vec<OutputMarker>, ExecutionError> {
    let mut markers = Vec::new();
    for name in names {
        if is_marker(name) {
            markers.extend(read_record::<OutputMarker>(&target.join(name))?);
        } else if let Some((RECEIPTS, run)) = name.split_once('/') {
            // An interrupted write of a receipt leaves `RUN#1`.
            let token = run.split('#').next().unwrap_or(run).to_owned();
            markers.push(OutputMarker { token, ..OutputMarker::new(output, (&[], vec![name.clone()]), Vec::new()) });
        } else if Path::new(name).starts_with(TEMPORARY) && Path::new(name).ends_with(PLAN_FILE) {
            // An interrupted append owns the files that it has put in place, but its run does not count as replaced.
            let plan = read_record::<CommitPlan>(&target.join(name))?;
            markers.extend(plan.map(|plan| OutputMarker { token: String::new(), ..plan.written }));
        }
    }
    Ok(markers)
}

/// Returns whether a file was left by a finished or interrupted write to a subdirectory, which may be a hidden one.
fn is_of_nested_output(target: &Path, name: &str, output: &OutputTarget) -> bool {
    let is_left_below = |slash: usize| {
        let (parent, rest) = name.split_at(slash + 1);
        let directory = target.join(parent);
        let is_staged = parse_staging_path(&directory).is_some() && directory.join(LEASE_FILE).is_file();
        let is_written = Path::new(rest).starts_with(RECEIPTS) || output.may_replace_file(rest);
        is_staged || is_disposable(rest, false) || (is_written && directory.join(RECEIPTS).is_dir())
    };
    is_nested_record(name) || name.match_indices('/').map(|(slash, _)| slash).any(is_left_below)
}

/// Returns whether a file that no marker lists may be deleted with its directory.
fn is_disposable(name: &str, is_output: bool) -> bool {
    if let Ok(staged) = Path::new(name).strip_prefix(TEMPORARY) {
        // Spark and Hadoop stage their files in `_temporary/0`.
        return !staged.starts_with("0");
    }
    let file = name.rsplit('/').next().unwrap_or(name);
    // An interrupted write of a marker leaves `NAME#1`.
    let is_own = is_marker(name.split('#').next().unwrap_or(name)) || is_task_file(file);
    let is_sidecar = file.starts_with("._") || file.starts_with(".nfs") || (file.starts_with('.') && file.ends_with(".crc"));
    // Databricks adds the last two to each directory.
    let is_spark_marker = [FILES_MARKER, SUCCESS_FILE, "_committed_", "_started_"].iter().any(|start| file.starts_with(start));
    is_output && (is_own || is_spark_marker || is_sidecar || DERIVED_FILES.contains(&file))
}
