//! Serializable descriptions of a job's input tables and SQL views.
//!
//! They are part of a *dataset*, the JSON description from which any worker can read any shard (a fixed range of the
//! job's rows). Files are *pinned* to the version that the job first saw. Rows are *materialized* if they are first
//! written to Parquet files of the job. The `serde(rename)` keys are kept for compatibility with stored datasets.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::pin::PinnedFile;
use sheaf_table_spec::python::PythonTable;
use sheaf_table_spec::spark_source::SparkReader;
use sheaf_table_spec::{CsvOptions, TableFormat};

use crate::types::ColumnSpec;

/// The kind of files that back a dataset.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DatasetSource {
    /// The user's Parquet files; shards point into them.
    Parquet,
    /// The user's delimited text files; shards point into them.
    Csv(CsvOptions),
    /// The user's files in a row-oriented format, which the distributed query engine reads.
    Rows(TableFormat),
    /// Parquet files from the shard writer, containing the prepared columns and row IDs.
    #[serde(rename = "sink")]
    Materialized,
    /// Pinned input tables of a distributed query. Its result is materialized before shards are read.
    Query(Vec<QueryTable>),
    /// The user's text files, which are parsed as Spark does. Only a job that may read them in place counts their rows.
    Spark(TableFormat, Box<SparkReader>),
}

impl DatasetSource {
    /// Returns the format of the user's files, or `None` for rows that Sheaf computes or writes itself.
    pub fn format(&self) -> Option<TableFormat> {
        match self {
            Self::Parquet => Some(TableFormat::Parquet),
            Self::Csv(_) => Some(TableFormat::Csv),
            Self::Rows(format) | Self::Spark(format, _) => Some(*format),
            Self::Materialized | Self::Query(_) => None,
        }
    }

    /// Returns the settings of Spark's reader, if that parses the files.
    pub fn spark_reader(&self) -> Option<&SparkReader> {
        if let Self::Spark(_, reader) = self { Some(reader) } else { None }
    }

    /// Returns the CSV options if the files are delimited text.
    pub fn csv_options(&self) -> Option<&CsvOptions> {
        if let Self::Csv(options) = self { Some(options) } else { None }
    }
}

/// An input table of a query, with its pinned files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueryTable {
    /// Name in SQL.
    pub name: String,
    /// CSV options, or `None` if the files are not delimited text.
    pub csv: Option<CsvOptions>,
    /// Format, where it is neither Parquet nor delimited text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<TableFormat>,
    /// The settings of Spark's reader, if that parses the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spark_reader: Option<Box<SparkReader>>,
    /// Results of the schema inference pass over all files, if one was needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "surveyed")]
    pub inference_stats: Option<TableInferenceStats>,
    /// Columns whose values come from table metadata instead of the files or their paths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "stated")]
    pub metadata_columns: Option<MetadataColumns>,
    /// Files in order.
    pub files: Vec<PinnedFile>,
    /// Columns of the files.
    pub columns: Vec<ColumnSpec>,
}

impl QueryTable {
    /// Returns the table as a data fingerprint describes it: without the statistics and the conversions of nested columns,
    /// which are derived from the files and the column types.
    #[must_use]
    pub fn for_fingerprint(&self) -> Self {
        let columns = self.columns.iter().map(ColumnSpec::for_fingerprint).collect();
        let mut table = Self { inference_stats: None, columns, ..self.clone() };
        for file in &mut table.files {
            let Some(rewrite) = file.decoding.as_mut().and_then(|decoding| decoding.parquet_rewrite.as_mut()) else { continue };
            // Two versions of a table may differ only in these names, if a field was dropped and added again.
            if !rewrite.is_in_place {
                rewrite.nested_names.clear();
            }
            if rewrite.is_only_for_nested {
                file.decoding = None;
                table.format = None;
            }
        }
        table
    }

    /// Returns the format of the stored files, which is Parquet if they were rewritten.
    pub fn storage_format(&self) -> TableFormat {
        let decoding = self.files.first().and_then(|file| file.decoding.as_ref());
        if decoding.is_some_and(|decoding| decoding.parquet_rewrite.is_some()) { TableFormat::Parquet } else { self.format() }
    }

    /// Returns the table's logical file format.
    pub fn format(&self) -> TableFormat {
        self.format.unwrap_or(if self.csv.is_some() { TableFormat::Csv } else { TableFormat::Parquet })
    }
}

/// Results of the schema inference pass over all files of a table, other than the schema itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableInferenceStats {
    /// Total number of rows in all files.
    pub rows: u64,
    /// Number of trailing columns that are partition columns taken from file paths.
    #[serde(rename = "in_paths")]
    pub partition_column_count: u32,
    /// Whether a file can be split at any line boundary.
    pub splittable: bool,
}

/// Columns whose per-file values are stored in table metadata, such as Delta partition values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MetadataColumns {
    /// The columns, which are also in the table's schema.
    pub columns: Vec<ColumnSpec>,
    /// The values as strings, one list per file. `None` is null.
    pub values: Vec<Vec<Option<String>>>,
}

/// A named SQL view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredView {
    /// Name in SQL.
    pub name: String,
    /// The query.
    pub sql: String,
    /// Whether this view shadows an earlier table or view of the same name for all later SQL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "again")]
    pub replaces_existing: bool,
    /// The Python function that is applied to the rows of the query.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<Box<PythonTable>>,
}

/// The part of a table that a worker reads and decodes at once: one Parquet row group, a run of CSV records, or a whole
/// file of another format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadUnit {
    /// Index of the file.
    pub file: u32,
    /// Index of the unit among those of its file.
    pub group: u32,
    /// Index of the unit's first row within its file.
    pub first_row: u64,
    /// The number of rows before the query's filter.
    pub source_rows: u64,
    /// The number of rows after the query's filter. Equal to `source_rows` until they have been counted.
    pub rows: u64,
    /// For delimited text, the start and the end of the unit in the file's decoded text, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<[u64; 2]>,
}
