//! An overwrite of a Delta table whose `replace_where` uses other columns than the partition columns.
//!
//! It becomes a `MERGE` in which no row matches: the old rows that satisfy the condition are deleted, and all new rows are
//! inserted. The optimizer removes the joins, and only the files with a deleted row are rewritten.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema};
use sheaf_data_formats::lake::delta::write::read_layout;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::ErrorKind;
use sheaf_job_spec::{Job, WriteSpec};
use sheaf_sql_planner::frontend::select_all_sql;
use sheaf_sql_spec::{PREPARED, SqlQuery};
use sheaf_table_spec::{TableFormat, TableSpec, WriteMode, WriteOptions};

use crate::plan::write_scope::WritingJob;

/// The source of the generated statement, by which its planner recognizes it.
pub(super) const CHECKED_ROWS: &str = "statement__checked_rows";
const NEW_ROWS: &str = "statement__new_rows";
const MARKED_ROWS: &str = "statement__marked_rows";
const TARGET: &str = "statement__replaced";
const IS_INSIDE: &str = "satisfies_replace_where";

/// Rewrites a job with resolved outputs if it is such an overwrite. Validation reports the problems of any other job.
pub async fn expand_replace_where(stores: &StoreRegistry, job: &mut Job, now_ns: i64) -> Result<(), DataError> {
    let write = &job.write;
    let (Some(condition), Some(path)) = (&write.options.replace_where, write.prepared.clone()) else { return Ok(()) };
    let Ok(location) = stores.canonical(&path) else { return Ok(()) };
    let whole_table = job.tables.last().map(|table| select_all_sql(&table.name));
    let Some(rows) = job.prepare.clone().or(whole_table) else { return Ok(()) };
    let may_be_delta = write.text.is_none() && write.format.is_none_or(|format| format == TableFormat::Delta);
    if !may_be_delta || !job.only_writes() || write.options.check(write.mode).is_err() {
        return Ok(());
    }

    let layout = read_layout(stores, &location).await?;
    let partitions = match &layout {
        Some(layout) if write.partition_by.is_empty() || write.partition_by == layout.partition_columns() => {
            layout.partition_schema()?
        }
        None if write.format.is_some() => Arc::new(Schema::new(
            write.partition_by.iter().map(|name| Field::new(name, DataType::Null, true)).collect::<Vec<_>>(),
        )),
        _ => return Ok(()),
    };
    let condition = SqlQuery::decode(condition);
    let filter = WritingJob { job, stores, now_ns }.create_filter(PREPARED, condition.clone());
    let probe = filter.select(RecordBatch::new_empty(partitions)).await;
    if !probe.is_err_and(|error| matches!(error.kind, ErrorKind::UnknownColumn(_))) {
        return Ok(());
    }

    let marked = condition.enclose("SELECT *, (", &format!("\n) AS {IS_INSIDE} FROM {NEW_ROWS}"));
    let checked = format!(
        "SELECT * EXCEPT ({IS_INSIDE}) FROM {MARKED_ROWS} WHERE CASE WHEN {IS_INSIDE} THEN true ELSE \
         spark_raise_error('the new rows do not satisfy `replace_where`; filter the rows by the same condition') END"
    );
    job.tables.extend([TableSpec::view(NEW_ROWS, rows), TableSpec::view(MARKED_ROWS, marked.encode())]);
    job.write.options.replace_where = None;
    job.write.ordered = false;
    if layout.is_none() {
        // The rows of a table that appears meanwhile must not all be replaced.
        job.write.options.creates_table = true;
        job.prepare = Some(checked);
        return Ok(());
    }

    let verb = if job.write.options.schema_mode.is_some() { "MERGE WITH SCHEMA EVOLUTION" } else { "MERGE" };
    let merge = format!(
        "{verb} INTO {TARGET} USING {CHECKED_ROWS} ON false WHEN NOT MATCHED THEN INSERT * WHEN NOT MATCHED BY SOURCE AND ("
    );
    job.tables.extend([TableSpec::view(CHECKED_ROWS, checked), TableSpec::from_path(TARGET, path.clone())]);
    job.prepare = Some(condition.enclose(&merge, "\n) THEN DELETE").encode());
    let options = WriteOptions { replaces_any_files: false, ..job.write.options.clone() };
    job.write = WriteSpec { prepared: Some(path), mode: WriteMode::Append, options, ..WriteSpec::default() };
    Ok(())
}
