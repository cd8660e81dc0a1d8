//! The scope of a write: the partitions or files that it replaces, and the part of its table that it has read.
//!
//! The scope is stored with a commit's decision, without its filters, so that any leader completes the commit alike.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::ObjectVersion;
use sheaf_errors::{ErrorKind, JobError};
use sheaf_sql_spec::table_change::{ChangeCounts, ChangeOperation};

use super::key_ranges::KeyRanges;
use super::snapshot::TableSnapshot;
use crate::columns::batches::cast_strict;
use crate::source::StoredView;
use crate::types::ColumnSpec;

/// The values of a file's partition columns, as they are spelled in a log or a path.
pub type PartitionText = Vec<Option<String>>;

/// A predicate over partition values. The SQL engine implements it.
pub trait PartitionFilter: Debug + Send + Sync {
    /// Returns the indexes of the rows that satisfy the predicate.
    fn select(&self, partitions: RecordBatch) -> BoxFuture<'_, Result<BTreeSet<u64>, JobError>>;
}

/// The predicates by which a query has read a table. The SQL engine implements it.
pub trait ReadFilter: Debug + Send + Sync {
    /// Returns the indexes of the files in which the query may read a row.
    fn select_files<'a>(&'a self, files: &'a TableSnapshot) -> BoxFuture<'a, BTreeSet<u64>>;
}

/// Returns the error for a commit that another writer has made invalid. The job can compute its rows again.
pub(crate) fn conflict_error(cause: &str) -> JobError {
    let error = JobError::at("", format!("conflict with another writer: {cause}, so the job must be submitted again"));
    error.with_kind(ErrorKind::Conflict)
}

/// The scope of a write. The default is that of a blind append, or of an overwrite of all rows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct WriteScope {
    /// The predicate of `replace_where`.
    #[serde(skip)]
    pub replace_where: Option<Arc<dyn PartitionFilter>>,
    /// The columns of the rows, which have the types of a directory's partition columns.
    pub columns: Vec<ColumnSpec>,
    /// The part of the Delta table from which the rows were computed.
    pub read: Option<TableRead>,
    /// The data files of a directory by relative path, if the rows were computed from it.
    pub read_files: Option<BTreeMap<String, ObjectVersion>>,
    /// The files that a statement rewrites.
    pub rewrite: Option<Box<FileRewrite>>,
}

/// The read set of a transaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TableRead {
    /// The ID of the table.
    pub table_id: String,
    /// The version that was read. That of an Iceberg table without a snapshot is 0.
    pub version: u64,
    /// The query, unless the transaction may have read more than that selects.
    pub query: Option<Box<ReadingQuery>>,
    /// The files that `query` reads. Without it, all count as read.
    #[serde(skip)]
    pub filter: Option<Arc<dyn ReadFilter>>,
    /// The keys to which a `MERGE` further limits that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<KeyRanges>,
}

/// The query by which a transaction has read its table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ReadingQuery {
    /// The name of the table in the SQL.
    pub table: String,
    /// The encoded SQL.
    pub sql: String,
    /// The views that it may read.
    pub views: Vec<StoredView>,
}

/// The effect of a `MERGE`, `UPDATE`, `DELETE` or `OPTIMIZE` on the existing files.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FileRewrite {
    /// The kind of the statement.
    pub operation: ChangeOperation,
    /// Its condition, for the table's history.
    pub condition: Option<String>,
    /// The locations of the files that the new ones replace.
    pub removed: BTreeSet<String>,
    /// The deletion vectors with which some of those files stay in the table.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vectors: BTreeMap<String, WrittenVector>,
    /// The numbers of changed rows.
    pub counts: ChangeCounts,
}

/// The new deletion vector of a data file that stays in its table.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WrittenVector {
    /// The descriptor, as in the log.
    pub(super) descriptor: serde_json::Value,
    /// The number of rows in the data file, with the deleted ones.
    pub(super) stored_rows: u64,
}

/// Returns the schema of the partition columns `names`.
pub fn select_partition_columns(schema: &Schema, names: &[String]) -> Result<SchemaRef, JobError> {
    let select = |name: &String| match schema.column_with_name(name) {
        Some((_, field)) => Ok(field.clone().with_nullable(true)),
        None => Err(JobError::at("", format!("the rows lack the partition column `{name}`"))),
    };
    Ok(Arc::new(Schema::new(names.iter().map(select).collect::<Result<Vec<_>, _>>()?)))
}

/// Returns the typed values of partitions, one row for each. An empty string is null.
pub fn parse_partitions(columns: &SchemaRef, partitions: &[PartitionText]) -> Result<RecordBatch, JobError> {
    let mut arrays = Vec::new();
    for (index, field) in columns.fields().iter().enumerate() {
        let values = partitions.iter().map(|values| values.get(index)?.as_deref().filter(|text| !text.is_empty()));
        let values: ArrayRef = Arc::new(values.collect::<StringArray>());
        let invalid = |error| JobError::at("", format!("a partition does not have the type of `{}`: {error}", field.name()));
        arrays.push(cast_strict(&values, field.data_type()).map_err(invalid)?);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(partitions.len()));
    RecordBatch::try_new_with_options(Arc::clone(columns), arrays, &options).map_err(|error| JobError::at("", error.to_string()))
}

/// Returns bytes for each row of partition values, which are equal if the values are.
pub(crate) fn encode_partitions(values: &RecordBatch) -> Result<Vec<Vec<u8>>, DataError> {
    if values.num_columns() == 0 {
        return Ok(vec![Vec::new(); values.num_rows()]);
    }
    let fields = values.columns().iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let keys = RowConverter::new(fields).and_then(|converter| converter.convert_columns(values.columns()));
    Ok(keys.map_err(|error| DataError::internal("partition values", error))?.iter().map(|key| key.data().to_vec()).collect())
}

impl WriteScope {
    /// Returns whether the write only moves rows to other files.
    pub(crate) fn is_compaction(&self) -> bool {
        self.rewrite.as_ref().is_some_and(|rewrite| rewrite.operation == ChangeOperation::Optimize)
    }

    /// Returns the existing files that a partial overwrite replaces: those that satisfy `replace_where`, or else those in
    /// the partitions of the new files.
    pub async fn select_replaced<T>(
        &self,
        columns: &SchemaRef,
        new_partitions: &[PartitionText],
        existing: Vec<(T, PartitionText)>,
    ) -> Result<Vec<T>, DataError> {
        let (files, partitions): (Vec<T>, Vec<PartitionText>) = existing.into_iter().unzip();
        let values = parse_partitions(columns, &[new_partitions, partitions.as_slice()].concat())?;
        let selected: BTreeSet<u64> = match &self.replace_where {
            Some(filter) => filter.select(values).await?,
            None if columns.fields().is_empty() => return Ok(files),
            None => {
                let keys = encode_partitions(&values)?;
                let new_keys: HashSet<_> = keys.iter().take(new_partitions.len()).collect();
                (0..).zip(keys.iter()).filter(|(_, key)| new_keys.contains(key)).map(|(index, _)| index).collect()
            }
        };

        if let Some((_, outside)) = (0_u64..).zip(new_partitions).find(|(index, _)| !selected.contains(index)) {
            let values: BTreeMap<_, _> = columns.fields().iter().map(|field| field.name()).zip(outside).collect();
            let message = format!("the new rows of the partition {} do not satisfy `replace_where`", serde_json::json!(values));
            return Err(JobError::at("", message).hint("filter the rows by the same condition").into());
        }
        let indexes = new_partitions.len() as u64..;
        Ok(indexes.zip(files).filter(|(index, _)| selected.contains(index)).map(|(_, file)| file).collect())
    }
}
