//! Write options: the part of a table that an output replaces, and its effect on the schema.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use sheaf_errors::JobError;

use crate::table::WriteMode;

/// The options of an output, apart from its mode, format and partitioning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WriteOptions {
    /// An encoded SQL predicate that selects the rows which an overwrite replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replace_where: Option<String>,
    /// The schema evolution of a Delta table. Without it, the rows must fit the table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_mode: Option<SchemaMode>,
    /// Whether an overwrite of a directory also replaces the data files of other writers. The catalog sets it for its
    /// tables. In a job file, it applies only to `overwrite_partitions`, and together with `spark`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replaces_any_files: bool,
    /// Whether the commit fails if another run has created a Delta table at the location.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub creates_table: bool,
    /// The columns that a new Delta schema declares NOT NULL. A job file cannot set them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_null: Vec<String>,
    /// The properties that a Delta table gets. A job file cannot set them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    /// The types in which columns are stored: those of a Parquet table's existing files, or those of a PySpark frame.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub file_types: BTreeMap<String, String>,
    /// The types of the columns that had timestamps without a time zone before they were prepared. The driver sets them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub local_times: BTreeMap<String, String>,
    /// Whether a new Delta table stores those as `timestamp_ntz`, as that of `CREATE TABLE` does. A job file cannot set it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_local_times: bool,
    /// The size and the encoding of the files, which the PySpark server sets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Box<FileOptions>>,
    /// The conventions of Spark's writers, which the PySpark server asks for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spark: Option<SparkOutput>,
    /// The `userMetadata` of the commit in a Delta table's history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_metadata: Option<String>,
    /// Makes the write to a Delta table idempotent across jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transaction: Option<AppTransaction>,
    /// Whether the rows are those of a `MERGE`, `UPDATE`, `DELETE` or `OPTIMIZE`. It follows from the job.
    #[serde(skip)]
    pub is_statement: bool,
}

/// Delta's `txnAppId` and `txnVersion`. A write commits nothing if the table has this version of the application, or a later one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AppTransaction {
    /// The name of the application.
    pub app_id: String,
    /// The number of its batch.
    pub version: i64,
}

/// The options of a directory that gets `_SUCCESS`, and keeps no commit marker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SparkOutput {
    /// Whether the commit fails if the directory has a data file.
    pub must_be_new: bool,
    /// Whether each partition is one file, whatever its size.
    pub is_single_file: bool,
    /// Whether the directory is marked so that no catalog takes it for a table.
    pub is_no_table: bool,
}

/// The options of each file of an output.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct FileOptions {
    /// The most rows in a file.
    pub max_rows: Option<NonZeroU64>,
    /// The compression of Parquet.
    pub codec: ParquetCodec,
    /// Spark's schema as JSON, for Parquet's footer. Spark needs it to recognize vectors.
    pub spark_schema: Option<String>,
}

/// A compression codec of Parquet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ParquetCodec {
    /// No compression.
    Uncompressed,
    /// Snappy.
    #[default]
    Snappy,
    /// Gzip.
    Gzip,
    /// Zstandard.
    Zstd,
    /// LZ4 with Hadoop's framing.
    Lz4,
    /// LZ4 without framing.
    Lz4Raw,
}

/// A kind of schema evolution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SchemaMode {
    /// Columns and struct fields that the table lacks are added to it.
    Merge,
    /// The table gets the schema and the partitioning of the new rows.
    Overwrite,
}

impl SchemaMode {
    /// The names in job files.
    pub const ALL: [(&'static str, Self); 2] = [("merge", Self::Merge), ("overwrite", Self::Overwrite)];
}

impl WriteOptions {
    /// Returns whether no option is set, in which case they are omitted from the serialized job.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether a write in this mode replaces all existing rows.
    pub fn replaces_all(&self, mode: WriteMode) -> bool {
        matches!(mode, WriteMode::ReplaceOwn | WriteMode::Overwrite) && self.replace_where.is_none()
    }

    /// Returns an option that is set and that only a Delta table has.
    pub fn find_delta_option(&self) -> Option<&'static str> {
        let options = [
            ("schema_mode: merge", self.schema_mode == Some(SchemaMode::Merge)),
            ("user_metadata", self.user_metadata.is_some()),
            ("transaction", self.transaction.is_some()),
        ];
        options.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
    }

    /// Rejects options that contradict the mode.
    pub fn check(&self, mode: WriteMode) -> Result<(), JobError> {
        if self.replace_where.is_some() && mode != WriteMode::Overwrite {
            return Err(JobError::at("", "`replace_where` applies only to an overwrite").hint("set `mode: overwrite`"));
        }
        if self.schema_mode == Some(SchemaMode::Overwrite) && !self.replaces_all(mode) {
            let error = JobError::at("", "`schema_mode: overwrite` needs a write that replaces all rows");
            return Err(error.hint("set `mode: overwrite` without `replace_where`, or use `schema_mode: merge`"));
        }
        Ok(())
    }
}
