//! New versions of a Delta table: Parquet files that lie in its folder already are taken in by one commit. Until then nobody who
//! reads the table sees them.

use std::io::Cursor;
use std::sync::Arc;

use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::json::{Reader, ReaderBuilder};
use delta_kernel::committer::FileSystemCommitter;
use delta_kernel::engine::arrow_conversion::{TryFromArrow, TryIntoArrow};
use delta_kernel::engine::arrow_data::ArrowEngineData;
use delta_kernel::schema::StructType;
use delta_kernel::transaction::UpdateTableOperation;
use delta_kernel::transaction::create_table::create_table;
use delta_kernel::{KernelError, KernelResult, Snapshot, SnapshotRef};
use serde_json::json;
use url::Url;

use super::parts::{self, Values};
use super::{engine::Reading, failed, opened};
use crate::error::DataError;
use crate::pin::PinnedFile;
use crate::stores::Stores;

/// What the log says of who wrote.
const ENGINE: &str = concat!("sheaf/", env!("CARGO_PKG_VERSION"));

/// Most versions that others write while one of ours waits for its turn.
const MOST_CONFLICTS: u32 = 100;

/// A file that becomes part of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Added {
    /// Path below the table's folder.
    pub path: String,
    /// Rows in it.
    pub rows: u64,
}

/// Who adds files to a table, and how.
#[derive(Debug, Clone)]
pub struct Addition {
    /// The run that does.
    pub run: String,
    /// Whether they take the place of all that is there.
    pub replaces: bool,
    /// Columns of their rows; a table is made with them where there is none.
    pub columns: SchemaRef,
}

/// Whether a folder holds a Delta table.
pub async fn is_table(stores: &Stores, folder: &str) -> Result<bool, DataError> {
    Ok(!stores.list(&format!("{}/_delta_log", folder.trim_end_matches('/'))).await?.is_empty())
}

/// Rows that a run has added to a table, if it has.
pub async fn rows_of(stores: &Stores, folder: &str, run: &str) -> Result<Option<u64>, DataError> {
    let run = run.to_owned();
    blocking(stores, folder, move |reading, table| rows_in(&snapshot(&reading, &table)?, &reading, &run)).await
}

/// Refuses rows that do not fit the columns of a table; where there is none, those of which no table can be made.
pub async fn check(stores: &Stores, folder: &str, rows: SchemaRef) -> Result<(), DataError> {
    if !is_table(stores, folder).await? {
        return blocking(stores, folder, move |_, _| columns(&rows).map(drop)).await;
    }
    let wrong = blocking(stores, folder, move |reading, table| misfit(&snapshot(&reading, &table)?, &rows)).await?;
    match wrong {
        Some(message) => Err(DataError::input(folder, message)),
        None => Ok(()),
    }
}

/// Takes files into a table in one version. A run does it once, however often it is asked to.
pub async fn add(stores: &Stores, folder: &str, addition: Addition, files: Vec<Added>) -> Result<(), DataError> {
    let folder = folder.trim_end_matches('/');
    let by = match is_table(stores, folder).await? {
        true => blocking(stores, folder, |reading, table| Ok(partitioned_by(&snapshot(&reading, &table)?))).await?,
        false => Vec::new(),
    };
    if by.is_empty() {
        let whole = files.into_iter().map(|file| (file, Values::new())).collect();
        return take_in(stores, folder, addition, whole).await;
    }
    if rows_of(stores, folder, &addition.run).await?.is_none() {
        let mut cut = Vec::new();
        for file in &files {
            cut.extend(parts::cut(stores, folder, file, by.clone()).await?);
        }
        take_in(stores, folder, addition, cut).await?;
    }
    for file in &files {
        // The version is written; a file that stays is no part of it, and Delta's own cleaning removes it.
        let _ = stores.delete(&format!("{folder}/{}", file.path)).await;
    }
    Ok(())
}

fn partitioned_by(snapshot: &SnapshotRef) -> Vec<String> {
    snapshot.table_configuration().metadata().partition_columns().to_vec()
}

async fn take_in(stores: &Stores, folder: &str, addition: Addition, files: Vec<(Added, Values)>) -> Result<(), DataError> {
    let mut lines = String::new();
    for (file, values) in &files {
        let location = format!("{folder}/{}", file.path);
        let pinned = PinnedFile::pin(stores, &location, file.path.clone()).await?;
        let line = json!({
            "path": file.path, "partitionValues": values, "size": pinned.size,
            "modificationTime": pinned.modified_ns / 1_000_000, "stats": {"numRecords": file.rows},
        });
        lines.push_str(&format!("{line}\n"));
    }
    let (is_there, rows) = (is_table(stores, folder).await?, files.iter().map(|(file, _)| file.rows).sum());
    blocking(stores, folder, move |reading, table| {
        if !is_there && create(&reading, &table, &addition, rows, &lines)? {
            return Ok(());
        }
        commit(&reading, &table, &addition, rows, &lines)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    stores: &Stores,
    folder: &str,
    work: impl FnOnce(Reading, Url) -> KernelResult<T> + Send + 'static,
) -> Result<T, DataError> {
    let (reading, table) = opened(stores, folder)?;
    let done = tokio::task::spawn_blocking(move || work(reading, table)).await;
    done.map_err(|e| DataError::internal(folder, e))?.map_err(|error| failed(folder, "written to", &error))
}

fn snapshot(reading: &Reading, table: &Url) -> KernelResult<SnapshotRef> {
    Snapshot::builder_for(table.as_str()).build(reading)
}

/// A run is an application of its own to the log, and its version the number of rows: so it is known to have written.
fn rows_in(snapshot: &SnapshotRef, reading: &Reading, run: &str) -> KernelResult<Option<u64>> {
    Ok(snapshot.get_app_id_version(&application(run), reading)?.and_then(|rows| u64::try_from(rows).ok()))
}

fn application(run: &str) -> String {
    format!("sheaf-{run}")
}

/// Why rows cannot become part of a table.
fn misfit(snapshot: &SnapshotRef, rows: &Schema) -> KernelResult<Option<String>> {
    for name in partitioned_by(snapshot) {
        let why = match rows.field_with_name(&name) {
            Ok(field) if parts::can_partition(field.data_type()) => continue,
            Ok(_) => "which is no text, whole number, date or truth value; name a folder of its own",
            Err(_) => "and the new rows have no such column; name it in `keep`, or make it in `prepare`",
        };
        return Ok(Some(format!("this Delta table is partitioned by `{name}`, {why}")));
    }
    let (table, rows) = (snapshot.schema(), StructType::try_from_arrow(rows)?);
    if let Some(field) = table.fields().find(|field| rows.field(field.name()).is_none() && !field.is_nullable()) {
        return Ok(Some(format!(
            "column `{}` of this Delta table must have a value, and the new rows have no such column",
            field.name()
        )));
    }
    for field in rows.fields() {
        let Some(own) = table.field(field.name()) else {
            let names: Vec<&str> = table.fields().map(|field| field.name().as_str()).collect();
            let message = format!("this Delta table has no column `{}`; it has {}", field.name(), names.join(", "));
            return Ok(Some(message));
        };
        if own.data_type() != field.data_type() {
            let (new, there) = (field.data_type(), own.data_type());
            return Ok(Some(format!("column `{}` is {new} in the new rows and {there} in this Delta table", field.name())));
        }
    }
    Ok(None)
}

/// Columns of a table that is made for rows. Every one may be null: later rows need not have it.
fn columns(rows: &Schema) -> KernelResult<Arc<StructType>> {
    let fields: Vec<Field> = rows.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    Ok(Arc::new(StructType::try_from_arrow(&Schema::new(fields))?))
}

/// Makes a table that begins with the files; false if somebody else has made one meanwhile.
fn create(reading: &Reading, table: &Url, addition: &Addition, rows: u64, lines: &str) -> KernelResult<bool> {
    let builder = create_table(table.as_str(), columns(&addition.columns)?, ENGINE, true);
    let builder = builder.with_transaction_id(application(&addition.run), version(rows));
    let mut transaction = builder.build(reading, Box::new(FileSystemCommitter::new()))?;
    for batch in files(transaction.add_files_schema(), lines)? {
        transaction.add_files(Box::new(ArrowEngineData::new(batch?)));
    }
    Ok(transaction.commit(reading)?.is_committed())
}

/// Files as the kernel takes them.
fn files<'l>(columns: &StructType, lines: &'l str) -> KernelResult<Reader<Cursor<&'l str>>> {
    let columns: Schema = columns.try_into_arrow()?;
    Ok(ReaderBuilder::new(Arc::new(columns)).build(Cursor::new(lines))?)
}

fn version(rows: u64) -> i64 {
    i64::try_from(rows).unwrap_or(i64::MAX)
}

fn commit(reading: &Reading, table: &Url, addition: &Addition, rows: u64, lines: &str) -> KernelResult<()> {
    for _ in 0..MOST_CONFLICTS {
        let snapshot = snapshot(reading, table)?;
        if rows_in(&snapshot, reading, &addition.run)?.is_some() {
            return Ok(());
        }
        let builder = Arc::clone(&snapshot).update_table(UpdateTableOperation::Write, ENGINE, true);
        let builder = builder.with_transaction_id(application(&addition.run), version(rows));
        let mut transaction = builder.build(reading, Box::new(FileSystemCommitter::new()))?;
        if addition.replaces {
            for there in snapshot.scan_builder().build()?.scan_metadata(reading)? {
                transaction.remove_files(there?.scan_files);
            }
        }
        for batch in files(transaction.add_files_schema(), lines)? {
            transaction.add_files(Box::new(ArrowEngineData::new(batch?)));
        }
        // Another version came first, or the answer to our own got lost: then the table is looked at again.
        if transaction.commit(reading)?.is_committed() {
            return Ok(());
        }
    }
    Err(KernelError::generic(format!("{MOST_CONFLICTS} others wrote to the table meanwhile")))
}
