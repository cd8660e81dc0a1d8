//! Table layouts: what the writer of a data file must know about the Delta or Iceberg table that the file belongs to.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;
use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;

use super::delta::constraints::ConstraintEvaluator;
use super::delta::{DeltaLayout, FileDescription, NanColumns, format_partition_value};
use super::iceberg::layout::{IcebergLayout, format_partition_key};

/// The layout of a table's files. Earlier releases stored only that of a Delta table, without a tag.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum TableLayout {
    /// That of a Delta table.
    Delta(Box<DeltaLayout>),
    /// That of an Iceberg table.
    Iceberg(Box<IcebergLayout>),
}

impl TableLayout {
    /// Returns the layout if it is that of a Delta table.
    pub fn as_delta(&self) -> Option<&DeltaLayout> {
        if let Self::Delta(layout) = self { Some(layout) } else { None }
    }

    /// Returns the names of the columns from which the partition of a row follows.
    pub fn partition_columns(&self) -> &[String] {
        match self {
            Self::Delta(layout) => layout.partition_columns(),
            Self::Iceberg(layout) => &layout.partition_columns,
        }
    }

    /// Converts result rows to those of a file. Also returns their *keys*: rows with different ones go to different files.
    pub async fn encode(
        &self,
        rows: RecordBatch,
        evaluator: &dyn ConstraintEvaluator,
    ) -> Result<(RecordBatch, Vec<ArrayRef>), JobError> {
        match self {
            Self::Delta(layout) => layout.encode(rows, evaluator).await,
            Self::Iceberg(layout) => layout.encode(&rows),
        }
    }

    /// Returns a single value of a key as text. That of null is empty.
    pub fn format_key(&self, value: &ArrayRef) -> Result<String, ArrowError> {
        match self {
            Self::Delta(_) => format_partition_value(value),
            Self::Iceberg(_) => Ok(format_partition_key(value)),
        }
    }

    /// Returns the indexes of the encoded columns that the files with these keys store, unless they store all.
    pub fn select_stored(&self, columns: &Schema, keys: &[String]) -> Option<Vec<usize>> {
        self.as_delta()?.select_stored(columns, keys)
    }

    /// Describes a file of `size` bytes that has just been written, for the table's metadata.
    pub fn describe_file(
        &self,
        schema: &Schema,
        footer: &ParquetMetaData,
        nan_columns: &NanColumns,
        size: u64,
        keys: &[String],
    ) -> Result<FileDescription, ParquetError> {
        match self {
            Self::Delta(layout) => layout.describe_file(schema, footer, nan_columns, size, keys),
            Self::Iceberg(layout) => layout.describe_file(schema, footer, nan_columns, size, keys),
        }
    }
}
