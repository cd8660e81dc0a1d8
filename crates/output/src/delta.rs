//! Commits output as a new version of a Delta table.
//!
//! The files become visible in a single commit, and the rows that they replace stay in the table's history. A failed
//! run removes its files. The files of a killed run are not part of the table; the run's next attempt or `VACUUM`
//! removes them.

use std::collections::HashSet;

use arrow::datatypes::SchemaRef;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_formats::delta::commit::{DeltaWriteOptions, NewDataFile};
use sheaf_formats::delta::{DeltaLayout, write};
use sheaf_storage::retry;
use sheaf_storage::stores::StoreRegistry;

use super::objects::{has_staged_files, remove_earlier_attempts, remove_empty_directories};
use super::{OutputTarget, SOLE_ATTEMPT, StagedCommit, StagedFile, cannot_overwrite, denied_to_job_error};

/// A table version that is being written.
#[derive(Debug)]
pub struct DeltaCommitter {
    stores: StoreRegistry,
    location: String,
    target: OutputTarget,
    attempt: u64,
    /// The layout of the files, once the schema of the rows is known.
    layout: Option<Box<DeltaLayout>>,
}

/// The prefix of the subdirectory of the table to which an attempt of a run (one execution of a job) writes its files.
const RUN_PREFIX: &str = "run-";

fn write_options(target: &OutputTarget) -> DeltaWriteOptions {
    DeltaWriteOptions { run: target.token.clone(), writer: target.writer.clone(), mode: target.mode }
}

/// Checks that an existing table may be written, or that the directory of a new table holds only the files of killed
/// runs.
pub(super) async fn check(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    let location = stores.canonical(&target.location).map_err(denied_to_job_error)?;
    if write::is_table(stores, &location).await? {
        return Ok(write::check_write(stores, &location, write_options(target)).await?);
    }
    let existing = stores.list(&location).await?;
    let mut names = existing.iter().filter_map(|file| file.strip_prefix(&location)).map(|name| name.trim_start_matches('/'));
    match names.all(|name| name.starts_with(RUN_PREFIX) && name.contains('/')) {
        true => Ok(()),
        false => Err(cannot_overwrite(&location, "it contains files but is not a Delta table")),
    }
}

/// Checks that the table can store `columns`. If `is_complete` is false, the rows will have further columns.
pub(super) async fn check_columns(
    stores: &StoreRegistry,
    target: &OutputTarget,
    columns: SchemaRef,
    is_complete: bool,
) -> Result<(), ExecutionError> {
    let location = stores.canonical(&target.location).map_err(denied_to_job_error)?;
    match is_complete {
        true => Ok(write::plan_layout(stores, &location, columns).await.map(drop)?),
        false => Ok(write::check_columns(stores, &location, columns).await?),
    }
}

/// Returns the location and row count of the output if this run has already committed it.
pub(super) async fn find_committed(
    stores: &StoreRegistry,
    target: &OutputTarget,
) -> Result<Option<(String, u64)>, ExecutionError> {
    let location = stores.canonical(&target.location).map_err(denied_to_job_error)?;
    Ok(write::find_committed_rows(stores, &location, &target.token).await?.map(|rows| (location, rows)))
}

/// Completes the commit of an earlier attempt. Returns `None` if its files are gone.
pub(super) async fn resume_commit(
    stores: &StoreRegistry,
    target: &OutputTarget,
    commit: StagedCommit,
) -> Result<Option<String>, ExecutionError> {
    if let Some((location, _)) = find_committed(stores, target).await? {
        return Ok(Some(location));
    }
    let committer =
        DeltaCommitter { layout: commit.layout.map(Box::new), ..DeltaCommitter::new(stores, target, commit.attempt)? };
    match has_staged_files(stores, &committer.staging_directory(), &commit.files).await? {
        true => committer.commit(commit.files).await.map(Some),
        false => Ok(None),
    }
}

impl DeltaCommitter {
    fn new(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let location = stores.canonical(&target.location).map_err(denied_to_job_error)?;
        Ok(Self { stores: stores.clone(), location, target: target.clone(), attempt, layout: None })
    }

    pub(super) async fn open(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        check(stores, target).await?;
        let committer = Self::new(stores, target, attempt)?;
        // The table refers to the files of a run that has committed.
        if attempt != SOLE_ATTEMPT && find_committed(stores, target).await?.is_none() {
            remove_earlier_attempts(stores, target, (&committer.location, RUN_PREFIX), attempt).await?;
        }
        Ok(committer)
    }

    /// Returns the layout of the files, or rejects rows that do not fit the table.
    pub(super) async fn plan_layout(&mut self, schema: SchemaRef) -> Result<DeltaLayout, ExecutionError> {
        let layout = write::plan_layout(&self.stores, &self.location, schema).await?;
        self.layout = Some(Box::new(layout.clone()));
        Ok(layout)
    }

    /// Returns the name of the attempt's directory inside the table.
    fn run_directory(&self) -> String {
        format!("{RUN_PREFIX}{}", self.target.attempt_name(self.attempt))
    }

    pub(super) fn staging_directory(&self) -> String {
        format!("{}/{}", self.location, self.run_directory())
    }

    /// Returns the log entries of the files, after checking with one listing that they exist in the run's directory.
    async fn describe_staged_files(&self, files: Vec<StagedFile>) -> Result<Vec<NewDataFile>, ExecutionError> {
        let (run_directory, staging) = (self.run_directory(), self.staging_directory());
        let listing = retry::with_store_retries(|| self.stores.list(&staging)).await?;
        let names: HashSet<&str> = listing.iter().filter_map(|location| location.rsplit('/').next()).collect();
        let convert = |StagedFile { name, rows, delta }| {
            if !names.contains(name.as_str()) {
                let remedy = "the table must be on storage that the coordinator and all workers share";
                return Err(ExecutionError::new(
                    ExecutionErrorKind::Data,
                    format!("{staging}/{name} not found, though a worker wrote it; {remedy}"),
                ));
            }
            let description =
                delta.ok_or_else(|| ExecutionError::internal(format!("{name} was not written for a Delta table")))?;
            Ok(NewDataFile { path: format!("{run_directory}/{name}"), rows, description })
        };
        files.into_iter().map(convert).collect()
    }

    /// Commits the files as a new table version and returns the table's location.
    pub(super) async fn commit(mut self, files: Vec<StagedFile>) -> Result<String, ExecutionError> {
        let files = match self.describe_staged_files(files).await {
            Ok(files) => files,
            Err(staging_error) => {
                self.discard().await;
                return Err(staging_error);
            }
        };
        let layout = self
            .layout
            .take()
            .ok_or_else(|| ExecutionError::internal("the files of a Delta table were written without a layout"))?;
        match write::commit_files(&self.stores, &self.location, write_options(&self.target), *layout, files).await {
            Ok(()) => Ok(self.location),
            Err(error) => {
                // A job error means that the commit was rejected. After any other error the commit may have succeeded,
                // and then the table needs the files.
                if error.is_job_error() {
                    self.discard().await;
                }
                Err(error.into())
            }
        }
    }

    /// Removes the run's files, unless they are or may be part of the table: a coordinator that has lost its leadership can
    /// get here after its successor has committed the same run.
    pub(super) async fn discard(self) {
        let staging = self.staging_directory();
        match write::find_committed_rows(&self.stores, &self.location, &self.target.token).await {
            Ok(None) => {}
            Ok(Some(_)) => return,
            Err(error) => {
                tracing::warn!(directory = staging, %error, "the files of a failed run are kept, because the Delta log cannot be read");
                return;
            }
        }
        if let Err(error) = self.stores.delete_directory(&staging).await {
            tracing::warn!(directory = staging, %error, "failed to remove the files of an uncommitted Delta version");
        }
        remove_empty_directories(&self.stores, &staging).await;
    }
}
