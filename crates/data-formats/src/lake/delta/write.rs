//! Delta table writes: the checks before any row is computed, and the commit of the Parquet files that workers have
//! written into the table's directory. Readers do not see those files before the commit.
//!
//! A write that the table cannot accept fails with [`DataError::Job`]. After that error it is certain that nothing was
//! committed.

use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::{Schema, SchemaRef};
use delta_kernel::table_features::TableFeature;
use delta_kernel::{KernelError, Snapshot, SnapshotRef};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, JobError};
use sheaf_sql_spec::table_change::ChangeOperation;
use sheaf_table_spec::WriteMode;

use super::actions::locate_commit;
use super::commit::PendingCommit;
use super::engine::KernelEngine;
use super::features::ChangeFeatures;
use super::layout::DeltaLayout;
use super::log::DeltaDataFile;
use super::log_listing::LogListing;
use super::properties::find_log_retention;
use super::replay_cache::active_files;
use super::snapshot_access::{WriteError, with_table, with_version};
use super::statement_rows::{StatementLayout, list_visible};
use super::transactions::committed_rows;
use super::{checkpoint, conflicts, evolution, features, local_times, statistics, url_to_location};
use crate::lake::delta::commit::{DeltaWriteOptions, NewDataFile};
use crate::lake::write_scope::conflict_error;

/// The number of times that a commit is retried after another writer took its version.
const MAX_CONFLICTS: u32 = 100;

/// The time after which a commit is looked for in the log, although the store has accepted it.
const MAX_UNCHECKED_COMMIT_TIME: Duration = Duration::from_secs(30);

/// Returns whether a directory holds a Delta table.
pub async fn is_table(stores: &StoreRegistry, table_dir: &str) -> Result<bool, DataError> {
    Ok(!LogListing::read(stores, table_dir).await?.files().is_empty())
}

/// Returns the number of rows that a run has committed to a table, if it has committed.
pub async fn find_committed_rows(stores: &StoreRegistry, table_dir: &str, run: &str) -> Result<Option<u64>, DataError> {
    let run = run.to_owned();
    with_table(&stores.without_read_cache(), table_dir, move |table, engine| Ok(committed_rows(table.as_deref(), engine, &run)?))
        .await
}

/// Rejects a table that uses an unsupported feature, or whose rows the writer may not replace.
pub async fn check_write(stores: &StoreRegistry, table_dir: &str, options: DeltaWriteOptions) -> Result<(), DataError> {
    let log_stores = stores.clone();
    with_table(stores, table_dir, move |table, engine| {
        let Some(snapshot) = table else { return Ok(()) };
        features::check_writable(&snapshot, options.options.is_statement)?;
        // The files that a partial overwrite replaces depend on its rows.
        if options.options.replaces_all(options.mode) {
            replaced_files(&log_stores, &snapshot, engine, &options, &[])?;
        }
        Ok(())
    })
    .await
}

/// Returns the schema and the partition columns of the table in a directory, if there is one.
pub async fn read_definition(stores: &StoreRegistry, table_dir: &str) -> Result<Option<(SchemaRef, Vec<String>)>, DataError> {
    let Some(layout) = read_layout(stores, table_dir).await? else { return Ok(None) };
    Ok(Some((layout.arrow_schema()?, layout.partition_columns)))
}

/// Returns the layout of the table in a directory, if there is one.
pub async fn read_layout(stores: &StoreRegistry, table_dir: &str) -> Result<Option<DeltaLayout>, DataError> {
    with_table(stores, table_dir, |table, _| Ok(table.as_deref().map(DeltaLayout::from_snapshot))).await
}

/// Returns the features of a version of the table in a directory, if there is one. Fails if the operation `rewriter` cannot
/// rewrite its files.
pub async fn read_change_features(
    stores: &StoreRegistry,
    table_dir: &str,
    version: Option<u64>,
    rewriter: Option<ChangeOperation>,
) -> Result<Option<ChangeFeatures>, DataError> {
    with_version(stores, table_dir, version, move |table, _| {
        Ok(table.map(|table| ChangeFeatures::new(&table, rewriter)).transpose()?)
    })
    .await
}

/// Returns the layout that rows must be written with, or rejects their schema. The table need not exist.
pub async fn plan_layout(
    stores: &StoreRegistry,
    table_dir: &str,
    rows: SchemaRef,
    options: DeltaWriteOptions,
) -> Result<DeltaLayout, DataError> {
    with_table(stores, table_dir, move |table, engine| {
        let table = table.as_deref();
        let statement = table.filter(|_| options.options.is_statement).map(StatementLayout::new);
        let rows = match statement {
            Some(_) => Arc::new(rows.project(&list_visible(&rows)).map_err(KernelError::from)?),
            None => rows,
        };
        let mut layout = choose_layout(table, &rows, &options)?;
        layout.statement = statement;
        layout.file_schema(rows)?;
        layout.indexed_columns = statistics::indexed_columns(&layout, table.map(|snapshot| (snapshot, engine)))?;
        Ok(layout)
    })
    .await
}

/// Like [`plan_layout`], for rows that will have further columns that are not known yet. The layout is provisional.
pub async fn check_columns(
    stores: &StoreRegistry,
    table_dir: &str,
    known_columns: SchemaRef,
    options: DeltaWriteOptions,
) -> Result<DeltaLayout, DataError> {
    with_table(stores, table_dir, move |table, _| {
        let layout = choose_layout(table.as_deref(), &known_columns, &options)?;
        layout.check_columns(&known_columns)?;
        Ok(layout)
    })
    .await
}

/// Returns the layout that a table has after a write.
fn choose_layout(table: Option<&Snapshot>, rows: &Schema, write: &DeltaWriteOptions) -> Result<DeltaLayout, JobError> {
    let own_layout = || {
        local_times::restore(
            DeltaLayout::for_new_table(rows, &write.partition_by, &write.options.not_null)?,
            table,
            &write.options,
        )
    };
    let layout = match (table, write.options.schema_mode) {
        (None, _) => own_layout()?,
        (Some(snapshot), None) => DeltaLayout::from_snapshot(snapshot),
        (Some(snapshot), Some(mode)) => evolution::evolve(snapshot, own_layout()?, mode)?,
    };
    if table.is_some_and(|table| table.table_configuration().is_feature_enabled(&TableFeature::ChangeDataFeed))
        || write.options.properties.get(features::FEED_PROPERTY).is_some_and(|flag| flag == "true")
    {
        features::check_feed_columns(&layout.schema)?;
    }
    if !write.partition_by.is_empty() && write.partition_by != layout.partition_columns {
        let message = format!("this Delta table is partitioned by [{}]", layout.partition_columns.join(", "));
        return Err(JobError::at("", message).hint("remove `partition_by`, or set `schema_mode: overwrite`"));
    }
    Ok(layout)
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
    let log_stores = stores.clone();
    let location = table_dir.trim_end_matches('/').to_owned();
    commit_version(stores, table_dir, move |table, engine| next_version(&pending, table, engine, &log_stores, &location)).await
}

/// The next version of a table, ready to be written.
pub(super) struct NextVersion {
    version: u64,
    actions: Vec<serde_json::Value>,
    needs_checkpoint: bool,
    /// The time for which the table keeps its log, if it sets one.
    log_retention: Option<Duration>,
}

impl NextVersion {
    pub(super) fn after(snapshot: &Snapshot, actions: Vec<serde_json::Value>) -> Self {
        Self {
            version: snapshot.version() + 1,
            actions,
            needs_checkpoint: checkpoint::is_due_after(snapshot),
            log_retention: find_log_retention(snapshot),
        }
    }
}

/// Commits the version that `build` derives from the table's current state, if it derives one. After a conflict with
/// another writer, it derives the next one. A read cache in `stores` must be new, because it serves the first attempt.
pub(super) async fn commit_version<F>(stores: &StoreRegistry, table_dir: &str, build: F) -> Result<(), DataError>
where
    F: FnOnce(Option<SnapshotRef>, &KernelEngine) -> Result<Option<NextVersion>, WriteError> + Clone + Send + Sync + 'static,
{
    let table_dir = table_dir.trim_end_matches('/');
    let (mut listed_stores, stores) = (stores.with_read_cache(), &stores.without_read_cache());
    for _ in 0..MAX_CONFLICTS {
        let listing = LogListing::read(&listed_stores, table_dir).await?;
        let next = with_table(&listed_stores, table_dir, build.clone()).await?;
        listed_stores = stores.with_read_cache();
        let Some(NextVersion { version, actions, needs_checkpoint, log_retention }) = next else { return Ok(()) };
        let text = actions.iter().map(|action| action.to_string() + "\n").collect::<String>();
        // If the version exists, another writer committed first. That may be an earlier attempt of this run, which the next
        // iteration checks.
        if stores.put_if_absent(&locate_commit(table_dir, version), text.into()).await? {
            if version == 0 {
                listing.remember_start(0);
            } else if needs_checkpoint {
                write_checkpoint(stores, table_dir).await;
            }
            // Meanwhile, another writer may have taken this version, and `VACUUM` may have deleted it. Readers would then never
            // see this commit, so the next iteration checks for it.
            if listing.age() < log_retention.map_or(MAX_UNCHECKED_COMMIT_TIME, |time| MAX_UNCHECKED_COMMIT_TIME.min(time / 2)) {
                return Ok(());
            }
        }
    }
    Err(DataError::input(table_dir, format!("other writers committed first {MAX_CONFLICTS} times in a row; run the job again")))
}

/// Builds the commit on the table's current state, which may have changed since planning. Returns `None` if the run or
/// its application's transaction has committed.
fn next_version(
    pending: &PendingCommit,
    table: Option<SnapshotRef>,
    engine: &KernelEngine,
    stores: &StoreRegistry,
    location: &str,
) -> Result<Option<NextVersion>, WriteError> {
    let table_changed_error = || {
        JobError::at("", "the schema, partitioning or constraints of this Delta table changed while the rows were being written")
            .hint("run the job again")
    };
    let Some(snapshot) = table else {
        if pending.options.scope.read.is_some() {
            return Err(conflict_error("the table was removed").into());
        }
        // The first rows of a table must satisfy `replace_where` too.
        select_partitions(&pending.layout, engine, &pending.options, &pending.files, Vec::new())?;
        // Without a table, this commit creates one, which supports only a plain layout.
        if !pending.layout.is_plain() {
            return Err(table_changed_error().into());
        }
        return Ok(Some(NextVersion {
            version: 0,
            actions: pending.create_actions(location)?,
            needs_checkpoint: false,
            log_retention: None,
        }));
    };
    if committed_rows(Some(snapshot.as_ref()), engine, &pending.options.run)?.is_some() {
        return Ok(None);
    }
    if let Some(own) = &pending.options.options.transaction
        && snapshot.reader().get_app_id_version(&own.app_id, engine)?.is_some_and(|version| version >= own.version)
    {
        // The files are left to `VACUUM`.
        return Ok(None);
    }
    if pending.options.options.creates_table {
        return Err(conflict_error("another writer has created the table").into());
    }
    features::check_writable(&snapshot, pending.options.options.is_statement)?;
    engine.runtime.block_on(conflicts::check(stores, location, &snapshot, &pending.options.scope))?;

    // Statistics are optional, so the files stay valid if other columns are indexed by now.
    let mut current = DeltaLayout::from_snapshot(&snapshot);
    current.indexed_columns.clone_from(&pending.layout.indexed_columns);
    current.schema_change.clone_from(&pending.layout.schema_change);
    current.statement.clone_from(&pending.layout.statement);
    let metadata = snapshot.table_configuration().metadata();
    if current != pending.layout && pending.layout.schema_change.as_ref().is_none_or(|change| change.previous != *metadata) {
        return Err(table_changed_error().into());
    }
    let removed = replaced_files(stores, &snapshot, engine, &pending.options, &pending.files)?;
    let actions = pending.update_actions(&snapshot, engine, &removed)?;
    Ok(Some(NextVersion::after(&snapshot, actions)))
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
    stores: &StoreRegistry,
    snapshot: &SnapshotRef,
    engine: &KernelEngine,
    options: &DeltaWriteOptions,
    new_files: &[NewDataFile],
) -> Result<Vec<DeltaDataFile>, WriteError> {
    if let Some(rewrite) = &options.scope.rewrite {
        let mut files = active_files(stores, snapshot, engine)?;
        files.retain(|file| url_to_location(&file.url).is_ok_and(|location| rewrite.removed.contains(&location)));
        if files.len() != rewrite.removed.len() {
            return Err(conflict_error("a file that this job rewrites is no longer in the table").into());
        }
        return Ok(files);
    }
    if options.mode == WriteMode::Append {
        return Ok(Vec::new());
    }
    let files = select_partitions(
        &DeltaLayout::from_snapshot(snapshot),
        engine,
        options,
        new_files,
        active_files(stores, snapshot, engine)?,
    )?;
    if !files.is_empty() && snapshot.table_configuration().is_feature_enabled(&TableFeature::AppendOnly) {
        let error = JobError::at("", "this Delta table uses the feature `appendOnly`, so its rows cannot be replaced");
        return Err(error.hint("set `mode: append` (`--mode append`)").into());
    }
    // Rows of other writers may be replaced only in overwrite mode.
    let other_writers_file = files.iter().find(|file| file.writer() != Some(&options.writer));
    let Some(other_writers_file) = other_writers_file.filter(|_| options.mode == WriteMode::ReplaceOwn) else { return Ok(files) };
    let message = match other_writers_file.writer() {
        Some(other) => format!("this Delta table has rows that were written by `{other}`, not by `{}`", options.writer),
        None => format!("this Delta table has rows that are not marked as written by `{}`", options.writer),
    };
    let hint = "set `mode: append` (`--mode append`) to keep them, or `mode: overwrite` to replace all rows of the table";
    Err(JobError::at("", message).hint(hint).into())
}

/// Returns those of the `existing` files that are in the partitions of an overwrite. This function blocks.
fn select_partitions(
    layout: &DeltaLayout,
    engine: &KernelEngine,
    write: &DeltaWriteOptions,
    new_files: &[NewDataFile],
    existing: Vec<DeltaDataFile>,
) -> Result<Vec<DeltaDataFile>, DataError> {
    if write.options.replaces_all(write.mode) {
        return Ok(existing);
    }
    let new: Vec<_> = new_files.iter().map(|file| layout.order_partition_values(&file.description.partition_values)).collect();
    let old: Vec<_> = existing.iter().map(|file| layout.order_partition_values(&file.partition_values)).collect();
    engine.runtime.block_on(write.scope.select_replaced(
        &layout.partition_schema()?,
        &new,
        existing.into_iter().zip(old).collect(),
    ))
}
