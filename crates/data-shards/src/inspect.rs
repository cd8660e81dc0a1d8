//! Table inspection: the schema, file count, size and first rows of a table, read the same way that a job would read
//! it.
//!
//! It runs in this process and needs no job or cluster. CSV files are read completely once, because their column types
//! depend on all values.

use std::sync::Arc;

use datafusion::common::Column;
use datafusion::execution::SessionStateBuilder;
use datafusion::logical_expr::Expr;
use datafusion::physical_plan::execute_stream;
use datafusion::prelude::SessionContext;
use futures::TryStreamExt;
use serde::Serialize;
pub use sheaf_data_formats::columns::nested::with_string_keys;
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_formats::source::DatasetSource;
use sheaf_data_formats::table::OpenTable;
use sheaf_data_formats::types;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_sql_operators::rules::substitute_operators;
use sheaf_sql_operators::scan;
use sheaf_sql_planner::open_table;
use sheaf_sql_planner::session::create_session;
use sheaf_table_spec::{TableFormat, TableSpec};

use crate::query::{QueryRows, RowStream, to_data_error};

/// The schema and size of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TableInfo {
    /// The file format.
    pub format: TableFormat,
    /// Number of files.
    pub files: usize,
    /// The total number of rows.
    pub rows: u64,
    /// The total size of the files in bytes.
    pub bytes: u64,
    /// The total number of Parquet row groups, or `None` if the table is not scanned as Parquet.
    pub row_groups: Option<usize>,
    /// Columns in order.
    pub columns: Vec<ColumnInfo>,
    /// Warnings about data that may have been read differently than the user intended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The name, type and null count of a column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ColumnInfo {
    /// The column name.
    pub name: String,
    /// The name of the column's type.
    #[serde(rename = "type")]
    pub data_type: String,
    /// The number of nulls, if it is known.
    pub nulls: Option<u64>,
    /// Whether queries can read the column. It is false for unsupported types.
    pub readable: bool,
}

/// The first rows of a table.
#[derive(Debug)]
pub struct TablePreview {
    /// The rows, in file order. Columns of unsupported types are left out.
    pub rows: QueryRows,
    /// The columns that were left out.
    pub unreadable: Vec<ColumnInfo>,
}

impl ColumnInfo {
    /// Returns whether the column is a struct, a map, or a list that is not a vector.
    pub fn is_composite(&self) -> bool {
        types::is_composite_name(&self.data_type)
    }
}

/// Finds and opens the files of a table, and returns its schema and size.
pub async fn inspect_table(stores: &StoreRegistry, table: &TableSpec) -> Result<TableInfo, DataError> {
    let opened_table = open_table::open_table(InferenceContext::local(stores), table).await?;
    let row_groups = matches!(opened_table.source, DatasetSource::Parquet).then_some(opened_table.units.len());
    Ok(TableInfo {
        format: opened_table.format,
        files: opened_table.files.len(),
        rows: opened_table.rows(),
        bytes: opened_table.files.iter().map(|file| file.size).sum(),
        row_groups,
        columns: describe_columns(&opened_table),
        warnings: opened_table.warnings,
    })
}

/// Returns the first `rows` rows of a table.
pub async fn preview_table(stores: &StoreRegistry, table: &TableSpec, rows: usize) -> Result<TablePreview, DataError> {
    let opened_table = open_table::open_table(InferenceContext::local(stores), table).await?;
    let provider = scan::table_provider(stores, &table.name, &opened_table)?;
    let (readable, unreadable): (Vec<_>, Vec<_>) =
        describe_columns(&opened_table).into_iter().partition(|column| column.readable);
    let names = readable.iter().map(|column| Expr::from(Column::from_name(&column.name)));
    // DataFusion plans a projection in time quadratic in its width, so one that would keep every column is left out.
    let dataframe = preview_session(stores)
        .read_table(provider)
        .and_then(|dataframe| if unreadable.is_empty() { Ok(dataframe) } else { dataframe.select(names.collect::<Vec<_>>()) })
        .and_then(|f| f.limit(0, Some(rows)));
    let dataframe = dataframe.map_err(|e| to_data_error(&e))?;
    let context = Arc::new(dataframe.task_ctx());
    let plan = dataframe.create_physical_plan().await.and_then(substitute_operators);
    let stream = plan.and_then(|plan| execute_stream(plan, context)).map_err(|e| to_data_error(&e))?;
    let schema = stream.schema();
    let rows: RowStream = Box::pin(stream.map_err(|e| to_data_error(&e)));
    Ok(TablePreview { rows: QueryRows { schema, rows, warnings: opened_table.warnings }, unreadable })
}

/// Returns a session with one partition, so that rows arrive in order, and with small batches.
fn preview_session(stores: &StoreRegistry) -> SessionContext {
    let state = create_session(stores, 0).state();
    let config = state.config().clone().with_target_partitions(1).with_batch_size(1024);
    SessionContext::new_with_state(SessionStateBuilder::new_from_existing(state).with_config(config).build())
}

fn describe_columns(table: &OpenTable) -> Vec<ColumnInfo> {
    let info = |(column, nulls): (&types::ColumnSpec, Option<u64>)| ColumnInfo {
        name: column.name.clone(),
        data_type: column.kind.clone(),
        // Parquet also counts empty lists and null elements.
        nulls: nulls.filter(|_| !types::is_composite_name(&column.kind)),
        readable: types::parse(&column.kind).is_some_and(|kind| !kind.is_null()),
    };
    table.columns.iter().zip(table.stats.null_counts(table.columns.len())).map(info).collect()
}
