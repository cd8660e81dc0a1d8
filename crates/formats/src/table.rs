//! Tables of a job: which files a path means, in which order, and what columns they have. Every file that a query may need
//! is pinned, and opened by its format.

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
    /// What the files are to their owner.
    pub format: Format,
    /// How they are read.
    pub source: Source,
    /// The pinned files, in table order.
    pub files: Vec<PinnedFile>,
    /// All columns, with the partition columns last.
    pub columns: Vec<ColumnSpec>,
    /// The load units: row groups of Parquet files, or whole files of other formats.
    pub units: Vec<Unit>,
    /// The last columns, where they stand in paths and not in files.
    pub partitions: Partitions,
    /// Whether these are said elsewhere.
    pub is_stated: bool,
    /// Whether files differ in their other columns.
    pub is_uneven: bool,
    /// What a query engine may know of the files before it reads them.
    pub facts: Facts,
    /// What deserves attention.
    pub warnings: Vec<String>,
}

impl OpenTable {
    /// With those of some columns that stand in paths alone: what files hold themselves is theirs.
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

    /// Whether only the query engine can give its rows: our readers take files with the columns of the table.
    pub fn needs_engine(&self) -> bool {
        self.is_uneven || !self.partitions.is_empty() || self.source != Source::Parquet
    }

    /// Rows of all files.
    pub fn rows(&self) -> u64 {
        match self.facts {
            Facts::Rows { rows } | Facts::Text { rows, .. } => rows,
            Facts::Parquet(_) => self.units.iter().fold(0, |rows, unit| u64::saturating_add(rows, unit.source_rows)),
        }
    }

    /// What a pass over all files found, if there was one.
    pub fn surveyed(&self) -> Option<Surveyed> {
        let (rows, splittable) = match (&self.source, &self.facts) {
            (Source::Rows(_), Facts::Rows { rows }) => (*rows, false),
            (Source::Parquet, Facts::Rows { rows }) if self.is_stated => (*rows, true),
            (_, Facts::Text { rows, splittable, .. }) => (*rows, *splittable),
            _ => return None,
        };
        Some(Surveyed { rows, in_paths: self.partitions.columns.len() as u32, splittable })
    }

    /// The columns that neither files nor paths hold, if there are such.
    pub fn stated(&self) -> Option<Stated> {
        self.is_stated.then(|| Stated { columns: self.partitions.columns.clone(), values: self.partitions.texts() })
    }
}

/// Schema for planning; the names of opaque columns and their types beside it.
pub fn planning_schema(columns: &[ColumnSpec]) -> SchemaRef {
    types::schema(columns)
}

/// An error if a query reads a column whose type is not supported.
pub fn check_readable(columns: &[ColumnSpec], read: &[usize], path: &str) -> Result<(), JobError> {
    for column in read.iter().filter_map(|i| columns.get(*i)) {
        if types::parse(&column.kind).is_none_or(|t| t == DataType::Null) {
            let message = format!("column `{}` has the type {}, which is not supported", column.name, column.kind);
            return Err(JobError::at(path, message).hint(format!("leave it out: SELECT * EXCLUDE ({}) FROM …", column.name)));
        }
    }
    Ok(())
}
