//! Table discovery: resolves the path of a job's table to an ordered list of files and a schema.
//!
//! Every file that a query may need is pinned, which records its version, and is then opened by its file format.

mod columns;
mod files;
pub mod lake;
pub mod listing;
pub mod partitions;
mod statistics;

use arrow::datatypes::{DataType, SchemaRef};
use sheaf_job::{Format, JobError};

use crate::pin::PinnedFile;
use crate::source::{Source, Stated, Surveyed, Unit};
use crate::types::{self, ColumnSpec};

pub(crate) use columns::{Merged, common, merged};
pub use files::{find, is_allowed};
pub use partitions::Partitions;
pub use statistics::Facts;

/// A table with all its files pinned.
#[derive(Debug, Clone)]
pub struct OpenTable {
    /// The table's format as the user knows it, such as Delta.
    pub format: Format,
    /// The way in which the files are read, which may differ from `format`.
    pub source: Source,
    /// The pinned files, in table order.
    pub files: Vec<PinnedFile>,
    /// All columns, with the partition columns last.
    pub columns: Vec<ColumnSpec>,
    /// The load units: row groups of Parquet files, or whole files of other formats.
    pub units: Vec<Unit>,
    /// The partition columns, which are last in `columns` and are not read from the files.
    pub partitions: Partitions,
    /// Whether the schema and the partition values come from a Delta log and not from the files and their paths.
    pub is_stated: bool,
    /// Whether the files have different schemas.
    pub is_uneven: bool,
    /// The statistics that are available for query planning.
    pub facts: Facts,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

impl OpenTable {
    /// Adds the given columns as partition columns, except those that the files contain themselves.
    pub fn with_partitions(mut self, columns: &[ColumnSpec]) -> Self {
        let columns = columns.iter().filter(|column| self.column(&column.name).is_none()).cloned().collect();
        self.partitions = Partitions::of(self.files.iter().map(|file| file.path.as_str()), columns);
        self.columns.extend(self.partitions.columns.iter().cloned());
        self
    }

    /// Returns the column with this name.
    pub fn column(&self, name: &str) -> Option<&ColumnSpec> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns whether the table must be read through DataFusion. The shard reader only handles Parquet files that have
    /// exactly the table's columns.
    pub fn needs_engine(&self) -> bool {
        self.is_uneven || !self.partitions.is_empty() || self.source != Source::Parquet
    }

    /// Returns the total number of rows.
    pub fn rows(&self) -> u64 {
        match self.facts {
            Facts::Rows { rows } | Facts::Text { rows, .. } => rows,
            Facts::Parquet(_) => self.units.iter().fold(0, |rows, unit| u64::saturating_add(rows, unit.source_rows)),
        }
    }

    /// Returns the results of the pass over all files, if there was one. They are stored so that the pass need not be
    /// repeated.
    pub fn surveyed(&self) -> Option<Surveyed> {
        let (rows, splittable) = match (&self.source, &self.facts) {
            (Source::Rows(_), Facts::Rows { rows }) => (*rows, false),
            (Source::Parquet, Facts::Rows { rows }) if self.is_stated => (*rows, true),
            (_, Facts::Text { rows, splittable, .. }) => (*rows, *splittable),
            _ => return None,
        };
        Some(Surveyed { rows, in_paths: self.partitions.columns.len() as u32, splittable })
    }

    /// Returns the partition columns and values from the Delta log, if the table is read by that metadata.
    pub fn stated(&self) -> Option<Stated> {
        self.is_stated.then(|| Stated { columns: self.partitions.columns.clone(), values: self.partitions.texts() })
    }
}

/// Returns the Arrow schema for planning queries over these columns.
pub fn planning_schema(columns: &[ColumnSpec]) -> SchemaRef {
    types::schema(columns)
}

/// Returns an error if a query reads a column whose type is not supported.
pub fn check_readable(columns: &[ColumnSpec], read: &[usize], path: &str) -> Result<(), JobError> {
    for column in read.iter().filter_map(|i| columns.get(*i)) {
        if types::parse(&column.kind).is_none_or(|t| t == DataType::Null) {
            let message = format!("column `{}` has the type {}, which is not supported", column.name, column.kind);
            return Err(JobError::at(path, message).hint(format!("exclude the column: SELECT * EXCLUDE ({}) FROM …", column.name)));
        }
    }
    Ok(())
}
