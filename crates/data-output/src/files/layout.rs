//! The layout of an output's files: their format, partitions and names.

use std::collections::BTreeMap;

use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use serde::{Deserialize, Serialize};
use sheaf_data_formats::hive_paths::format_partition_segment;
use sheaf_data_formats::lake::table_layout::TableLayout;
use sheaf_data_formats::types;
use sheaf_table_spec::{FileOptions, TextOutput};

/// The values of a partition's columns. An empty string stands for null, as in the Delta protocol.
pub(super) type PartitionValues = Vec<String>;

/// The format and the partitioning of an output's files.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FileLayout {
    /// The columns of the Hive-style directories. A table with a log has its own partitioning instead.
    pub partition_by: Vec<String>,
    /// The format of text files. Without it, the files are Parquet.
    pub text: Option<TextOutput>,
    /// The layout of the Delta or Iceberg table that the files belong to. The stored key is kept for compatibility.
    #[serde(rename = "delta")]
    pub table: Option<TableLayout>,
    /// The number of times that the job has written and discarded its files. The new ones get other names, which no delayed
    /// deletion has.
    #[serde(default)]
    pub repetition: u32,
    /// The names of the types to which columns are cast, so that the new files can be read with the existing ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub file_types: BTreeMap<String, String>,
    /// Whether nanosecond timestamps become microseconds, provided that no value loses precision.
    pub narrows_timestamps: bool,
    /// Whether a query leaves -0.0 and NaN as they are, as tables and PySpark require. The order of rows that differ in
    /// nothing else then depends on the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_float_bits: bool,
    /// Whether a partition gets another file only if Parquet's footer requires that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_single_file: bool,
    /// The options of each file.
    #[serde(default)]
    pub files: Box<FileOptions>,
}

impl FileLayout {
    /// Returns the names of the partition columns. The rows may lack one that has a default in its Delta table.
    pub fn partition_columns(&self) -> &[String] {
        self.table.as_ref().map_or(self.partition_by.as_slice(), TableLayout::partition_columns)
    }

    /// Returns the schema in which rows of `schema` are written.
    pub(super) fn apply_file_types(&self, schema: SchemaRef) -> SchemaRef {
        if self.file_types.is_empty() {
            return schema;
        }
        let convert = |field: &FieldRef| {
            let data_type = self.file_types.get(field.name()).and_then(|kind| types::parse(kind));
            field.as_ref().clone().with_data_type(data_type.unwrap_or_else(|| field.data_type().clone()))
        };
        SchemaRef::new(Schema::new(schema.fields().iter().map(convert).collect::<Vec<_>>()))
    }

    /// Returns the path of a partition's file. A table with a log has no directories for its partitions.
    pub(super) fn file_path(&self, partition: &[String], stem: &str) -> String {
        let segments = self.partition_by.iter().zip(partition).filter(|_| self.table.is_none());
        let directories: String = segments.map(|(name, value)| format_partition_segment(name, value)).collect();
        let suffix = if self.repetition == 0 { String::new() } else { format!("-{}", self.repetition) };
        format!("{directories}{stem}{suffix}.{}", self.text.as_ref().map_or("parquet", |text| text.extension.as_str()))
    }
}
