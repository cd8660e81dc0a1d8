//! Commits output as a new version of a Delta table.
//!
//! The files become visible in a single commit, and the rows that they replace stay in the table's history. A failed
//! run removes its files, and those of a dead run are removed as long as their directory has the flag [`UNCOMMITTED`].
//! Without it, a request to the log may still be under way, so they are left to `VACUUM`.

use std::collections::HashSet;

use arrow::datatypes::SchemaRef;
use sheaf_data_formats::lake::delta::commit::NewDataFile;
use sheaf_data_formats::lake::delta::vacuum::{RUN_PREFIX, UNCOMMITTED};
use sheaf_data_formats::lake::delta::{DeltaLayout, write};
use sheaf_data_formats::lake::table_layout::TableLayout;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{DiagnosticCode, ExecutionError, ExecutionErrorKind};

use crate::lease::LEASES;
use crate::staged_names::{reveal_files, staged_name};
use crate::staging::{
    StagedCommit, StagedFile, list_earlier_attempts, remove_empty_directories, remove_flag_file, remove_staging,
};
use crate::target::{NOTHING_PUBLISHED, OutputTarget, cannot_overwrite, check_no_table_log, with_outcome};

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

/// Checks that an existing table may be written, or that the directory of a new table holds only the files of killed
/// runs.
pub(super) async fn check(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    let location = target.canonical_location(stores)?;
    if write::is_table(stores, &location).await? {
        return Ok(write::check_write(stores, &location, target.write_options()).await?);
    }
    let existing = stores.list(&location).await?;
    // Another run may have created the table just now.
    if existing.iter().any(|file| file.starts_with(&join(&location, "_delta_log/"))) {
        return Ok(write::check_write(stores, &location, target.write_options()).await?);
    }
    check_no_table_log(stores, &location, &existing).await?;
    let mut names = existing.iter().filter_map(|file| file.strip_prefix(&location)).map(|name| name.trim_start_matches('/'));
    match names.all(|name| (name.starts_with(RUN_PREFIX) && name.contains('/')) || name.starts_with(LEASES)) {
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
) -> Result<DeltaLayout, ExecutionError> {
    let location = target.canonical_location(stores)?;
    match is_complete {
        true => Ok(write::plan_layout(stores, &location, columns, target.write_options()).await?),
        false => Ok(write::check_columns(stores, &location, columns, target.write_options()).await?),
    }
}

/// Returns the location of the output if this run has already committed it.
pub(super) async fn find_committed(stores: &StoreRegistry, target: &OutputTarget) -> Result<Option<String>, ExecutionError> {
    let location = target.canonical_location(stores)?;
    Ok(write::find_committed_rows(stores, &location, target.run()).await?.map(|_| location))
}

/// Completes the commit of an earlier attempt. Returns `None` if its files are gone.
pub(super) async fn resume_commit(
    stores: &StoreRegistry,
    target: &OutputTarget,
    commit: StagedCommit,
) -> Result<Option<String>, ExecutionError> {
    if let Some(location) = find_committed(stores, target).await? {
        return Ok(Some(location));
    }
    let committer = DeltaCommitter {
        layout: commit.layout.as_ref().and_then(TableLayout::as_delta).cloned().map(Box::new),
        ..DeltaCommitter::new(stores, target, commit.attempt)?
    };
    let names = committer.list_staged_names().await?;
    match commit.files.iter().all(|file| names.contains(&file.name) || names.contains(&staged_name(&file.name))) {
        true => committer.commit(commit.files).await.map(Some),
        false => Ok(None),
    }
}

/// Removes the directories of a dead job's attempts that have not begun to commit.
pub(super) async fn remove_dead_job(stores: &StoreRegistry, target: &OutputTarget) -> Result<(), ExecutionError> {
    let location = target.canonical_location(stores)?;
    for name in stores.find_subdirectories(&location, &format!("{RUN_PREFIX}{}", target.token)).await? {
        let staging = join(&location, &name);
        let flag = join(&staging, UNCOMMITTED);
        // A leader of an older release commits without removing the flag, so the log must agree.
        if name.strip_prefix(RUN_PREFIX).and_then(|name| target.parse_attempt(name)).is_some()
            && stores.size(&flag).await?.is_some_and(|bytes| bytes > 0)
            && find_committed(stores, target).await?.is_none()
        {
            // The flag goes last, so that an interrupted removal is continued.
            let mut files = stores.list(&staging).await?;
            files.retain(|file| *file != flag);
            stores.delete_all(files).await?;
            stores.delete_directory(&staging).await?;
            remove_empty_directories(stores, &staging).await;
        }
    }
    Ok(())
}

impl DeltaCommitter {
    fn new(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let location = target.canonical_location(stores)?;
        Ok(Self { stores: stores.clone(), location, target: target.clone(), attempt, layout: None })
    }

    /// With a read cache in `stores`, the checks and the layout share one listing of the log. The commit lists it again.
    pub(super) async fn open(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        check(stores, target).await?;
        let committer = Self::new(stores, target, attempt)?;
        let flag = join(&committer.staging_directory(), UNCOMMITTED);
        let create_flag = async {
            let content = "These files are not part of the table.\n";
            stores.put_atomic(&flag, content.into()).await?;
            let probe = stores.probe_conditional_writes(&flag, content.into()).await;
            if probe.is_err()
                && let Err(error) = stores.delete(&flag).await
            {
                tracing::info!(flag, %error, "the flag of a run that has not started remains");
            }
            Ok(probe?)
        };
        futures::try_join!(Box::pin(create_flag), Box::pin(committer.remove_earlier_attempts()))?;
        Ok(committer)
    }

    async fn remove_earlier_attempts(&self) -> Result<(), ExecutionError> {
        let earlier = list_earlier_attempts(&self.stores, &self.target, (&self.location, RUN_PREFIX), self.attempt).await?;
        // The table refers to the files of a run that has committed.
        if !earlier.is_empty() && find_committed(&self.stores, &self.target).await?.is_none() {
            for staging in earlier {
                remove_staging(&self.stores, &staging, &[]).await?;
            }
        }
        Ok(())
    }

    /// Gives local files their own names, and withdraws the permission to remove them.
    async fn begin_commit(&self, files: &[StagedFile]) -> Result<(), ExecutionError> {
        let staging = self.staging_directory();
        let flag = join(&staging, UNCOMMITTED);
        if is_remote(&staging) {
            return Ok(remove_flag_file(&self.stores, &flag).await?);
        }

        self.stores.delete(&flag).await?;
        let names: Vec<String> = files.iter().map(|file| file.name.clone()).collect();
        // This syncs the directory, and with it the removal of the flag.
        reveal_files(&self.stores.resolve_local_path(&staging)?, &names)
            .map_err(|error| ExecutionError::internal(format!("failed to rename the files in {staging}: {error}")))
    }

    /// Returns the layout of the files, or rejects rows that do not fit the table.
    pub(super) async fn plan_layout(&mut self, schema: SchemaRef) -> Result<DeltaLayout, ExecutionError> {
        let layout = write::plan_layout(&self.stores, &self.location, schema, self.target.write_options()).await?;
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

    async fn list_staged_names(&self) -> Result<HashSet<String>, ExecutionError> {
        let staging = self.staging_directory();
        let listing = self.stores.list(&staging).await?;
        Ok(listing.iter().filter_map(|location| Some(location.rsplit('/').next()?.to_owned())).collect())
    }

    /// Returns the log entries of the files, after checking with one listing that they exist in the run's directory.
    async fn describe_staged_files(&self, files: Vec<StagedFile>) -> Result<Vec<NewDataFile>, ExecutionError> {
        let (run_directory, staging) = (self.run_directory(), self.staging_directory());
        let names = self.list_staged_names().await?;
        let convert = |StagedFile { name, rows, delta, .. }| {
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
        self.begin_commit(&files).await.map_err(|error| with_outcome(error, NOTHING_PUBLISHED))?;
        // The log is listed for the commit while the files are. The commit meets any error of that listing again.
        let stores = self.stores.without_read_cache().with_read_cache();
        let files =
            match futures::join!(Box::pin(self.describe_staged_files(files)), Box::pin(write::is_table(&stores, &self.location)))
                .0
            {
                Ok(files) => files,
                Err(staging_error) => {
                    self.discard().await;
                    return Err(with_outcome(staging_error, NOTHING_PUBLISHED));
                }
            };
        let layout = self
            .layout
            .take()
            .ok_or_else(|| ExecutionError::internal("the files of a Delta table were written without a layout"))?;
        let result = write::commit_files(&stores, &self.location, self.target.write_options(), *layout, files).await;
        let Err(error) = result else { return Ok(self.location) };
        // A job error means that the commit was rejected. After any other error, only the log tells the outcome.
        let committed_rows = match error.is_job_error() {
            true => Ok(None),
            false => write::find_committed_rows(&self.stores, &self.location, self.target.run()).await,
        };
        match committed_rows {
            Ok(Some(_)) => Ok(self.location),
            Ok(None) if !error.is_retryable() => {
                self.discard().await;
                Err(with_outcome(error.into(), NOTHING_PUBLISHED))
            }
            // A request that got no reply may still take effect, and then the table needs the files.
            Ok(None) | Err(_) => {
                let outcome = format!(
                    "the rows may have been committed: they were if the table's log has the transaction `sheaf-{}`; `sheaf jobs \
                     retry` never writes them twice",
                    self.target.run()
                );
                Err(with_outcome(error.into(), &outcome))
            }
        }
    }

    /// Removes the run's files, unless they are or may be part of the table: a coordinator that has lost its leadership can
    /// get here after its successor has committed the same run.
    pub(super) async fn discard(self) {
        let staging = self.staging_directory();
        match write::find_committed_rows(&self.stores, &self.location, self.target.run()).await {
            Ok(None) => {}
            Ok(Some(_)) => return,
            Err(error) => {
                tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = staging, %error, "the files of a failed run are kept, because the Delta log cannot be read");
                return;
            }
        }
        if let Err(error) = self.stores.delete_directory(&staging).await {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = staging, %error, "failed to remove the files of an uncommitted Delta version");
        }
        remove_empty_directories(&self.stores, &staging).await;
    }
}
