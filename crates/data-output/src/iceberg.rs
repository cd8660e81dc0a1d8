//! Commits output as a new snapshot of a table in an Iceberg catalog.
//!
//! Workers write the files to a directory of the attempt inside the table's data directory. Readers do not see them before the
//! commit. A failed run removes them, and those of a dead run are left to the table's own removal of orphan files.

use std::collections::HashSet;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sheaf_data_formats::lake::delta::commit::NewDataFile;
use sheaf_data_formats::lake::delta::vacuum::RUN_PREFIX;
use sheaf_data_formats::lake::iceberg::layout::IcebergLayout;
use sheaf_data_formats::lake::iceberg::write::WritableTable;
use sheaf_data_formats::lake::table_layout::TableLayout;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{DiagnosticCode, ExecutionError, JobError};

use crate::staged_names::reveal_files;
use crate::staging::{StagedCommit, StagedFile, list_earlier_attempts, remove_staging};
use crate::target::{NOTHING_PUBLISHED, OutputTarget, denied_to_job_error, with_outcome};

/// A snapshot that is being written.
#[derive(Debug)]
pub(crate) struct IcebergCommitter {
    stores: StoreRegistry,
    target: OutputTarget,
    /// The directory of the attempt's files, and its name.
    pub(crate) staging: String,
    staging_name: String,
    pub(crate) layout: Box<IcebergLayout>,
}

/// Loads the table, if it exists.
async fn load(stores: &StoreRegistry, target: &OutputTarget) -> Result<Option<WritableTable>, ExecutionError> {
    let (connection, name) = target.find_connection_table().unwrap_or_default();
    WritableTable::load(stores, connection, name).await.map_err(denied_to_job_error)
}

async fn load_existing(stores: &StoreRegistry, target: &OutputTarget) -> Result<WritableTable, ExecutionError> {
    let missing = || JobError::at("", format!("{} was dropped while the rows were being written", target.location));
    Ok(load(stores, target).await?.ok_or_else(|| missing().hint("run the job again"))?)
}

/// Returns the layout of the table if it exists, after checking that it may be written.
pub(crate) async fn plan_layout(stores: &StoreRegistry, target: &OutputTarget) -> Result<Option<IcebergLayout>, ExecutionError> {
    let Some(table) = load(stores, target).await? else { return Ok(None) };
    table.data_directory().map_err(denied_to_job_error)?;
    Ok(Some(table.plan_layout(&target.write_options())?))
}

/// Checks that the table can store `columns`. If `is_complete` is false, the rows will have further columns.
pub(crate) async fn check_columns(
    stores: &StoreRegistry,
    target: &OutputTarget,
    columns: SchemaRef,
    is_complete: bool,
) -> Result<(), ExecutionError> {
    let Some(layout) = plan_layout(stores, target).await? else {
        if is_complete {
            WritableTable::check_new(&columns, &target.write_options())?;
        }
        return Ok(());
    };
    if let Some(filter) = &target.scope.replace_where {
        filter.select(RecordBatch::new_empty(layout.identity_schema())).await?;
    }
    Ok(layout.check_columns(columns, is_complete)?)
}

/// Creates the table for rows of this schema, unless it exists.
pub(crate) async fn create_table(stores: &StoreRegistry, target: &OutputTarget, rows: &SchemaRef) -> Result<(), ExecutionError> {
    let (connection, name) = target.find_connection_table().unwrap_or_default();
    WritableTable::create(stores, connection, name, rows, &target.write_options()).await.map_err(denied_to_job_error)
}

/// Returns the location of the output if this run has already committed it.
pub(crate) async fn find_committed(stores: &StoreRegistry, target: &OutputTarget) -> Result<Option<String>, ExecutionError> {
    Ok(load(stores, target).await?.filter(|table| table.has_run(target.run())).map(|_| target.location.clone()))
}

/// Completes the commit of an earlier attempt. Returns `None` if its files are gone.
pub(crate) async fn resume_commit(
    stores: &StoreRegistry,
    target: &OutputTarget,
    commit: StagedCommit,
) -> Result<Option<String>, ExecutionError> {
    let table = load_existing(stores, target).await?;
    if table.has_run(target.run()) {
        return Ok(Some(target.location.clone()));
    }
    let Some(TableLayout::Iceberg(layout)) = commit.layout else { return Ok(None) };
    let committer = IcebergCommitter::new(stores, target, &table, commit.attempt, layout)?;
    match committer.find_missing_file(&commit.files).await? {
        Some(_) => Ok(None),
        None => committer.commit(commit.files).await.map(Some),
    }
}

impl IcebergCommitter {
    fn new(
        stores: &StoreRegistry,
        target: &OutputTarget,
        table: &WritableTable,
        attempt: u64,
        layout: Box<IcebergLayout>,
    ) -> Result<Self, DataError> {
        let staging_name = format!("{RUN_PREFIX}{}", target.attempt_name(attempt));
        let staging = format!("{}/{staging_name}", table.data_directory()?);
        Ok(Self { stores: stores.clone(), target: target.clone(), staging, staging_name, layout })
    }

    pub(crate) async fn open(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Result<Self, ExecutionError> {
        let table = load_existing(stores, target).await?;
        // The table refers to the files of a run that has committed.
        if !table.has_run(target.run()) {
            for staging in list_earlier_attempts(stores, target, (&table.data_directory()?, RUN_PREFIX), attempt).await? {
                remove_staging(stores, &staging, &[]).await?;
            }
        }
        Ok(Self::new(stores, target, &table, attempt, Box::new(table.plan_layout(&target.write_options())?))?)
    }

    /// Gives local files their own names, and returns the name of one that does not exist.
    async fn find_missing_file(&self, files: &[StagedFile]) -> Result<Option<String>, ExecutionError> {
        let names: Vec<String> = files.iter().map(|file| file.name.clone()).collect();
        if !is_remote(&self.staging) {
            self.stores.check_write_fence(&self.staging).await?;
            reveal_files(&self.stores.resolve_local_path(&self.staging)?, &names)
                .map_err(|error| ExecutionError::internal(format!("failed to rename the files in {}: {error}", self.staging)))?;
        }
        let found: HashSet<String> = self.stores.list_entries(&self.staging).await?.into_iter().map(|entry| entry.name).collect();
        Ok(names.into_iter().find(|name| !found.contains(name)))
    }

    /// Commits the files as a new snapshot, and returns the location of the output.
    pub(crate) async fn commit(self, files: Vec<StagedFile>) -> Result<String, ExecutionError> {
        if let Some(name) = self.find_missing_file(&files).await? {
            let remedy = "the table must be on storage that the coordinator and all workers share";
            let error =
                ExecutionError::internal(format!("{}/{name} not found, though a worker wrote it; {remedy}", self.staging));
            self.discard().await;
            return Err(with_outcome(error, NOTHING_PUBLISHED));
        }
        let describe = |file: StagedFile| {
            Some(NewDataFile { path: format!("{}/{}", self.staging_name, file.name), rows: file.rows, description: file.delta? })
        };
        let files: Option<Vec<_>> = files.into_iter().map(describe).collect();
        let files = files.ok_or_else(|| ExecutionError::internal("the files were not written for an Iceberg table"))?;

        let table = load_existing(&self.stores, &self.target).await?;
        match Box::pin(table.commit(&self.target.write_options(), &self.layout, &files)).await {
            Ok(()) => Ok(self.target.location),
            Err(error) if error.is_job_error() => {
                self.discard().await;
                Err(with_outcome(error.into(), NOTHING_PUBLISHED))
            }
            // A request that got no reply may still take effect, and then the table needs the files.
            Err(error) => {
                let outcome = format!(
                    "the rows may have been committed: they were if a snapshot has `sheaf.run` = {}; `sheaf jobs retry` never \
                     writes them twice",
                    self.target.run()
                );
                Err(with_outcome(error.into(), &outcome))
            }
        }
    }

    /// Removes the run's files, unless they are or may be part of the table.
    pub(crate) async fn discard(self) {
        let remove = async {
            match find_committed(&self.stores, &self.target).await? {
                Some(_) => Ok(()),
                None => remove_staging(&self.stores, &self.staging, &[]).await,
            }
        };
        if let Err(error) = remove.await {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, directory = self.staging, %error, "the files of a failed run remain");
        }
    }
}
