//! Delta table writes: the checks before any row is computed, and the commit of the Parquet files that workers have
//! written into the table's directory. Readers do not see those files before the commit.
//!
//! A write that the table cannot accept fails with [`DataError::Job`]. After that error it is certain that nothing was
//! committed.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use delta_kernel::table_features::TableFeature;
use delta_kernel::{KernelError, KernelResult, Snapshot, SnapshotRef};
use sheaf_errors::{DiagnosticCode, JobError};
use sheaf_storage::error::DataError;
use sheaf_storage::retry;
use sheaf_storage::stores::StoreRegistry;
use sheaf_table_spec::WriteMode;

use super::commit::{PendingCommit, transaction_id};
use super::engine::KernelEngine;
use super::layout::DeltaLayout;
use super::log::{self, DeltaDataFile};
use super::{checkpoint, features, open_table, statistics, table_error};
use crate::delta::commit::{DeltaWriteOptions, NewDataFile};

/// The number of times that a commit is retried after another writer took its version.
const MAX_CONFLICTS: u32 = 100;

/// A failure of the Delta kernel, or a write that the table cannot accept.
#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error(transparent)]
    Rejected(#[from] JobError),
}

/// Returns whether a directory holds a Delta table.
pub async fn is_table(stores: &StoreRegistry, table_dir: &str) -> Result<bool, DataError> {
    let log = format!("{}/_delta_log", table_dir.trim_end_matches('/'));
    Ok(!retry::with_store_retries(|| stores.list(&log)).await?.is_empty())
}

/// Returns the number of rows that a run has committed to a table, if it has committed.
pub async fn find_committed_rows(stores: &StoreRegistry, table_dir: &str, run: &str) -> Result<Option<u64>, DataError> {
    let run = run.to_owned();
    with_table(stores, table_dir, move |table, engine| Ok(committed_rows(table.as_deref(), engine, &run)?)).await
}

/// Rejects a table that uses an unsupported feature, or whose rows the writer may not replace.
pub async fn check_write(stores: &StoreRegistry, table_dir: &str, options: DeltaWriteOptions) -> Result<(), DataError> {
    with_table(stores, table_dir, move |table, engine| {
        let Some(snapshot) = table else { return Ok(()) };
        features::check_writable(&snapshot)?;
        replaced_files(&snapshot, engine, &options).map(drop)
    })
    .await
}

/// Returns the layout that rows must be written with, or rejects their schema. If the table does not exist, returns the
/// layout of a new table with the partition columns `partition_by`.
pub async fn plan_layout(
    stores: &StoreRegistry,
    table_dir: &str,
    rows: SchemaRef,
    partition_by: Vec<String>,
) -> Result<DeltaLayout, DataError> {
    with_table(stores, table_dir, move |table, engine| {
        let table = table.as_deref();
        let mut layout =
            table.map_or_else(|| DeltaLayout::for_new_table(&rows), |snapshot| Ok(DeltaLayout::from_snapshot(snapshot)))?;
        if table.is_none() {
            layout.partition_columns = partition_by;
        } else if !partition_by.is_empty() && partition_by != layout.partition_columns {
            let message = format!("this Delta table is partitioned by [{}]", layout.partition_columns.join(", "));
            return Err(JobError::at("", message).hint("remove `partition_by`, or write to a new table").into());
        }
        layout.file_schema(rows)?;
        layout.indexed_columns = statistics::indexed_columns(&layout, table.map(|snapshot| (snapshot, engine)))?;
        Ok(layout)
    })
    .await
}

/// Rejects columns that the table cannot store. Use this when the rows will have further columns that are not known
/// yet.
pub async fn check_columns(stores: &StoreRegistry, table_dir: &str, known_columns: SchemaRef) -> Result<(), DataError> {
    with_table(stores, table_dir, move |table, _| match table {
        Some(snapshot) => Ok(DeltaLayout::from_snapshot(&snapshot).check_columns(&known_columns)?),
        None => Ok(DeltaLayout::for_new_table(&known_columns).map(drop)?),
    })
    .await
}

/// Commits files that were written with `layout` as one version. A run commits once, however often this is called.
///
/// After a retryable error, the version may exist nevertheless.
pub async fn commit_files(
    stores: &StoreRegistry,
    table_dir: &str,
    options: DeltaWriteOptions,
    layout: DeltaLayout,
    files: Vec<NewDataFile>,
) -> Result<(), DataError> {
    let pending = Arc::new(PendingCommit { options, layout, files });
    // Each attempt reads the log first, and so finds the version of an attempt whose reply was lost.
    retry::with_store_retries(|| commit(stores, table_dir.trim_end_matches('/'), Arc::clone(&pending))).await
}

/// The next version of a table, ready to be written.
struct NextVersion {
    version: u64,
    actions: Vec<serde_json::Value>,
    needs_checkpoint: bool,
}

/// Writes the next log version, and retries on a conflict with another writer.
async fn commit(stores: &StoreRegistry, table_dir: &str, pending: Arc<PendingCommit>) -> Result<(), DataError> {
    for _ in 0..MAX_CONFLICTS {
        let (pending, location) = (Arc::clone(&pending), table_dir.to_owned());
        let next = with_table(stores, table_dir, move |table, engine| next_version(&pending, table, engine, &location)).await?;
        let Some(NextVersion { version, actions, needs_checkpoint }) = next else { return Ok(()) };
        let text = actions.iter().map(|action| action.to_string() + "\n").collect::<String>();
        // If the version exists, another writer committed first or the response to this request was lost. The next
        // iteration checks whether this run has committed.
        if stores.put_if_absent(&format!("{table_dir}/_delta_log/{version:020}.json"), text.into()).await? {
            if needs_checkpoint {
                write_checkpoint(stores, table_dir).await;
            }
            return Ok(());
        }
    }
    Err(DataError::input(table_dir, format!("other writers committed first {MAX_CONFLICTS} times in a row; run the job again")))
}

/// Builds the commit on the table's current state, which may have changed since planning. Returns `None` if the run has
/// committed.
fn next_version(
    pending: &PendingCommit,
    table: Option<SnapshotRef>,
    engine: &KernelEngine,
    location: &str,
) -> Result<Option<NextVersion>, WriteError> {
    let table_changed_error = || {
        JobError::at("", "the schema or partitioning of this Delta table changed while the rows were being written")
            .hint("run the job again")
    };
    let Some(snapshot) = table else {
        // Without a table, this commit creates one, which supports only a plain layout.
        if !pending.layout.is_plain() {
            return Err(table_changed_error().into());
        }
        return Ok(Some(NextVersion { version: 0, actions: pending.create_actions(location)?, needs_checkpoint: false }));
    };
    if committed_rows(Some(snapshot.as_ref()), engine, &pending.options.run)?.is_some() {
        return Ok(None);
    }
    features::check_writable(&snapshot)?;
    // Statistics are optional, so the files stay valid if other columns are indexed by now.
    let mut current = DeltaLayout::from_snapshot(&snapshot);
    current.indexed_columns.clone_from(&pending.layout.indexed_columns);
    if current != pending.layout {
        return Err(table_changed_error().into());
    }
    let actions = pending.update_actions(&snapshot, engine, &replaced_files(&snapshot, engine, &pending.options)?)?;
    Ok(Some(NextVersion { version: snapshot.version() + 1, actions, needs_checkpoint: checkpoint::is_due_after(&snapshot) }))
}

/// Writes a checkpoint. The rows are committed already, so a failure is only logged, and the next commit tries again.
async fn write_checkpoint(stores: &StoreRegistry, table_dir: &str) {
    let write = |table: Option<SnapshotRef>, engine: &KernelEngine| -> Result<(), WriteError> {
        Ok(table.map_or(Ok(()), |snapshot| checkpoint::write(snapshot, engine))?)
    };
    if let Err(error) = with_table(stores, table_dir, write).await {
        tracing::warn!(code = %DiagnosticCode::RecordNotSaved, table_dir, %error, "failed to write a checkpoint of the Delta table");
    }
}

/// Returns the files that a write removes from the table, or the reason why it may not remove them.
fn replaced_files(
    snapshot: &SnapshotRef,
    engine: &KernelEngine,
    options: &DeltaWriteOptions,
) -> Result<Vec<DeltaDataFile>, WriteError> {
    if options.mode == WriteMode::Append {
        return Ok(Vec::new());
    }
    let files = log::active_files(snapshot, engine)?;
    if !files.is_empty() && snapshot.table_configuration().is_feature_enabled(&TableFeature::AppendOnly) {
        let error = JobError::at("", "this Delta table uses the feature `appendOnly`, so its rows cannot be replaced");
        return Err(error.hint("set `mode: append` (`--mode append`)").into());
    }
    // Rows of other writers may be replaced only in overwrite mode.
    let other_writers_file = files.iter().find(|file| file.writer.as_ref() != Some(&options.writer));
    let Some(other_writers_file) = other_writers_file.filter(|_| options.mode != WriteMode::Overwrite) else { return Ok(files) };
    let message = match &other_writers_file.writer {
        Some(other) => format!("this Delta table has rows that were written by `{other}`, not by `{}`", options.writer),
        None => format!("this Delta table has rows that are not marked as written by `{}`", options.writer),
    };
    let hint = "set `mode: append` (`--mode append`) to keep them, or `mode: overwrite` to replace all rows of the table";
    Err(JobError::at("", message).hint(hint).into())
}

/// Returns the number of rows that a run has committed, which is stored as the version of its Delta transaction.
fn committed_rows(table: Option<&Snapshot>, engine: &KernelEngine, run: &str) -> KernelResult<Option<u64>> {
    let Some(snapshot) = table else { return Ok(None) };
    Ok(snapshot.get_app_id_version(&transaction_id(run), engine)?.and_then(|rows| u64::try_from(rows).ok()))
}

/// Runs a blocking function on the latest snapshot of the table in a directory, or on `None` if there is no table.
async fn with_table<T: Send + 'static>(
    stores: &StoreRegistry,
    table_dir: &str,
    operation: impl FnOnce(Option<SnapshotRef>, &KernelEngine) -> Result<T, WriteError> + Send + 'static,
) -> Result<T, DataError> {
    let exists = is_table(stores, table_dir).await?;
    let (engine, url) = open_table(stores, table_dir)?;
    let task = tokio::task::spawn_blocking(move || -> Result<T, WriteError> {
        let table = exists.then(|| Snapshot::builder_for(url.as_str()).build(&engine)).transpose()?;
        operation(table, &engine)
    });
    task.await.map_err(|error| DataError::internal(table_dir, error))?.map_err(|error| match error {
        WriteError::Kernel(error) => table_error(table_dir, "writable as", error),
        WriteError::Rejected(error) => JobError { message: format!("{table_dir}: {}", error.message), ..error }.into(),
    })
}
