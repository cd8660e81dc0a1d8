//! Commits output to a table of a database.
//!
//! Workers stage Parquet files in a temporary directory of the job, and one worker then loads them in a single transaction. That
//! transaction also records the run, so it can be repeated after any failure.

use arrow::datatypes::SchemaRef;
use sheaf_data_formats::database::load::{LoadRequest, LoadTask};
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::{ExecutionError, JobError};
use sheaf_table_spec::WriteMode;

use crate::staged_names::staged_name;
use crate::staging::{StagedCommit, StagedFile};
use crate::target::OutputTarget;

/// A load that is being prepared.
#[derive(Debug)]
pub(crate) struct DatabaseCommitter {
    stores: StoreRegistry,
    target: OutputTarget,
    /// The directory of the Parquet files. It is removed with the job's other temporary files.
    pub(crate) staging: String,
}

/// Rejects the options that a database does not have.
pub(crate) fn check(target: &OutputTarget) -> Result<(), JobError> {
    if !target.partition_by.is_empty() || target.options.replace_where.is_some() || target.mode == WriteMode::OverwritePartitions
    {
        let error = JobError::at("", "the table of a database has no partitions, and its rows are replaced only as a whole");
        return Err(error.hint("set `mode: append` or `mode: overwrite`, without `partition_by` and `replace_where`"));
    }
    Ok(())
}

/// Checks that the table can store `columns`, by loading no rows in a transaction that is rolled back.
pub(crate) async fn check_columns(
    stores: &StoreRegistry,
    target: &OutputTarget,
    columns: &SchemaRef,
) -> Result<(), ExecutionError> {
    let known = columns.fields().iter().filter(|field| !field.data_type().is_null());
    let columns: Vec<_> = known.map(|field| ColumnSpec::new(field.name().clone(), types::name(field.data_type()))).collect();
    let outcome = run_load(stores, target, columns, Vec::new(), /* is_dry_run */ true).await;
    outcome.map_err(|error| if error.retry { error } else { JobError::at("", error.message).into() })
}

/// Completes the commit of an earlier attempt. Returns `None` if its files are gone.
pub(crate) async fn resume_commit(
    stores: &StoreRegistry,
    target: &OutputTarget,
    commit: StagedCommit,
) -> Result<Option<String>, ExecutionError> {
    let committer = DatabaseCommitter::new(stores, &OutputTarget { scope: commit.scope, ..target.clone() }, commit.attempt);
    let existing = stores.list(&committer.staging).await?;
    match existing.len() >= commit.files.len() {
        true => committer.commit(&commit.files).await.map(Some),
        false => Ok(None),
    }
}

async fn run_load(
    stores: &StoreRegistry,
    target: &OutputTarget,
    columns: Vec<ColumnSpec>,
    files: Vec<String>,
    is_dry_run: bool,
) -> Result<(), ExecutionError> {
    let (connection, table) = target.find_connection_table().unwrap_or_default();
    let request = LoadRequest {
        table: table.to_owned(),
        columns,
        replaces_rows: target.mode == WriteMode::Overwrite,
        must_be_new: target.options.creates_table,
        run: target.run().to_owned(),
        is_dry_run,
    };
    let task = LoadTask { connection: connection.to_owned(), request, files };
    task.run_in(InferenceContext { stores, workers: target.workers.as_ref() }).await
}

impl DatabaseCommitter {
    pub(crate) fn new(stores: &StoreRegistry, target: &OutputTarget, attempt: u64) -> Self {
        // A job can load several tables.
        let name = format!("load-{attempt}-{:08x}", crc32fast::hash(target.location.as_bytes()));
        Self { stores: stores.clone(), target: target.clone(), staging: join(&target.temporary_directory, &name) }
    }

    /// Loads the rows of `files`, and returns the location of the output.
    pub(crate) async fn commit(self, files: &[StagedFile]) -> Result<String, ExecutionError> {
        let locate = |file: &StagedFile| {
            join(&self.staging, &if is_remote(&self.staging) { file.name.clone() } else { staged_name(&file.name) })
        };
        let columns = self.target.scope.columns.clone();
        self.stores.check_write_fence(&self.target.location).await?;
        run_load(&self.stores, &self.target, columns, files.iter().map(locate).collect(), /* is_dry_run */ false).await?;
        Ok(self.target.location)
    }
}
