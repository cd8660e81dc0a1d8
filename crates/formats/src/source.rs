//! Serializable descriptions of pinned tables and views. They are the parts of a dataset document that readers need.

use serde::{Deserialize, Serialize};
use sheaf_job::{CsvOptions, Format};

use crate::pin::PinnedFile;
use crate::types::ColumnSpec;

/// How the files of a dataset are read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Source {
    /// The user's Parquet files; shards point into them.
    Parquet,
    /// The user's delimited text; it is materialised before shards are read.
    Csv(CsvOptions),
    /// The user's files of a format that is read row by row; the query engine does it.
    Rows(Format),
    /// Parquet files that the sink wrote: prepared columns and row ids.
    Sink,
    /// Pinned tables over which the query engine computes the rows; they are written before shards are read.
    Query(Vec<QueryTable>),
}

impl Source {
    /// Format that the user's files are read as; none for rows of our own.
    pub fn format(&self) -> Option<Format> {
        match self {
            Self::Parquet => Some(Format::Parquet),
            Self::Csv(_) => Some(Format::Csv),
            Self::Rows(format) => Some(*format),
            Self::Sink | Self::Query(_) => None,
        }
    }

    /// How fields are written, where they are text.
    pub fn text(&self) -> Option<&CsvOptions> {
        if let Self::Csv(options) = self { Some(options) } else { None }
    }
}

/// A table of a query, pinned.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QueryTable {
    /// Name in SQL.
    pub name: String,
    /// Options of delimited text; absent: another format.
    pub csv: Option<CsvOptions>,
    /// Format, where it is neither Parquet nor delimited text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<Format>,
    /// What a pass over all files found, where one was needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub surveyed: Option<Surveyed>,
    /// Columns that neither files nor paths hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stated: Option<Stated>,
    /// Files in order.
    pub files: Vec<PinnedFile>,
    /// Columns of the files.
    pub columns: Vec<ColumnSpec>,
}

impl QueryTable {
    /// Format of its files as they lie there.
    pub fn format_of_files(&self) -> Format {
        let packing = self.files.first().and_then(|file| file.packing.as_ref());
        if packing.is_some_and(|packing| packing.rewritten.is_some()) { Format::Parquet } else { self.format() }
    }

    /// Format that they are read as.
    pub fn format(&self) -> Format {
        self.format.unwrap_or(if self.csv.is_some() { Format::Csv } else { Format::Parquet })
    }
}

/// What a pass over all files of a table found, but for its columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Surveyed {
    /// Rows of all files.
    pub rows: u64,
    /// How many of the columns, the last ones, stand in paths.
    pub in_paths: u32,
    /// Whether files may be read from any line on.
    pub splittable: bool,
}

/// Columns of a table that are said beside its files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stated {
    /// The columns, which are the table's last ones.
    pub columns: Vec<ColumnSpec>,
    /// Their values as text, by file; null is absent.
    pub values: Vec<Vec<Option<String>>>,
}

/// A table that is SQL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct View {
    /// Name in SQL.
    pub name: String,
    /// The query.
    pub sql: String,
    /// It takes the place of the table or view of its name for what stands behind it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub again: bool,
}

/// What is read and decoded as one: a row group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unit {
    /// Index of the file.
    pub file: u32,
    /// Row group of the file.
    pub group: u32,
    /// Number in its file of the first row.
    pub first_row: u64,
    /// Rows before the filter.
    pub source_rows: u64,
    /// Rows after the filter; before the count the same as `source_rows`.
    pub rows: u64,
}
