//! Table discovery: resolves the path of a job's table to an ordered list of files and a schema.
//!
//! Every file that a query may need is pinned, which records its version, and is then opened by its file format.

mod column_mapping;
pub mod discovery;
pub mod listing;
pub mod partitions;
pub mod row_position;
mod schema_merge;
pub mod snapshot_table;
pub mod spark_listing;
mod statistics;
pub mod versions;

use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::ScalarValue;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_errors::JobError;
use sheaf_table_spec::TableFormat;

use crate::source::{DatasetSource, LoadUnit, MetadataColumns, TableInferenceStats};
use crate::types::{self, ColumnSpec};
pub use discovery::{check_path_allowed, find_table_files};
pub use partitions::TablePartitions;
pub(crate) use schema_merge::{MergedSchema, merge_schemas};
pub use statistics::TableFileStats;

/// A table with all its files pinned.
#[derive(Debug, Clone)]
pub struct OpenTable {
    /// The table's format as the user knows it, such as Delta.
    pub format: TableFormat,
    /// The way in which the files are read, which may differ from `format`.
    pub source: DatasetSource,
    /// The pinned files, in table order.
    pub files: Vec<PinnedFile>,
    /// All columns. The partition columns are last, unless a Delta log declares another order.
    pub columns: Vec<ColumnSpec>,
    /// The names of the columns that some files lack.
    pub incomplete_columns: Vec<String>,
    /// The load units: row groups of Parquet files, runs of CSV records, or whole files of other formats.
    pub units: Vec<LoadUnit>,
    /// The partition columns, which no file stores.
    pub partitions: TablePartitions,
    /// Whether the schema and the partition values come from a snapshot and not from the files and their paths.
    pub has_log_metadata: bool,
    /// Whether the files have different schemas.
    pub has_mixed_schemas: bool,
    /// The statistics that are available for query planning.
    pub stats: TableFileStats,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

impl OpenTable {
    /// Adds the given columns as partition columns, except those that the files contain themselves.
    pub fn with_partitions(mut self, columns: &[ColumnSpec]) -> Self {
        for restored in columns.iter().filter(|column| column.prefers_directory) {
            self.columns.iter_mut().filter(|column| column.name == restored.name).for_each(|column| column.clone_from(restored));
        }
        let columns = columns.iter().filter(|column| self.column(&column.name).is_none()).cloned().collect();
        self.partitions = TablePartitions::from_paths(self.files.iter().map(|file| file.path.as_str()), columns);
        self.columns.extend(self.partitions.columns.iter().cloned());
        self
    }

    /// Appends a column that has one value for each file, as a partition column does.
    pub fn add_file_column(&mut self, column: ColumnSpec, compute: impl Fn(&PinnedFile) -> ScalarValue) {
        self.columns.push(column.clone());
        self.partitions.columns.push(column);
        self.partitions.values.resize(self.files.len(), Vec::new());
        self.partitions.values.iter_mut().zip(&self.files).for_each(|(values, file)| values.push(compute(file)));
    }

    /// Takes a partition column that only some files store from the directories, so that its values and its type are the
    /// same whichever files are opened. If a file is in no such directory, it keeps its values and the column its type.
    pub fn prefer_directory(&mut self, partition_column: &ColumnSpec, job_path: &str) -> Result<(), JobError> {
        let name = &partition_column.name;
        let Some(column) = self.columns.iter_mut().find(|column| column.name == *name) else { return Ok(()) };
        if self.files.iter().all(|file| partitions::has_directory(&file.path, name)) {
            column.clone_from(partition_column);
        } else {
            partitions::check_directory_values(self.files.iter().map(|file| file.path.as_str()), column, job_path)?;
        }
        column.prefers_directory = true;

        // What the reader has reported about the nulls in the files does not hold for the table.
        let obsolete_warning = format!("{job_path}: column `{name}` is ");
        self.warnings.retain(|warning| !warning.starts_with(&obsolete_warning));
        if let TableFileStats::Text { nulls, .. } = &mut self.stats {
            nulls.clear();
        }
        Ok(())
    }

    /// Returns the column with this name.
    pub fn column(&self, name: &str) -> Option<&ColumnSpec> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Returns whether the table consists of Parquet files that have exactly its columns.
    pub fn is_flat_parquet(&self) -> bool {
        self.source == DatasetSource::Parquet && !self.has_mixed_schemas && self.partitions.is_empty()
    }

    /// Returns the total number of rows, which is an estimate for a [`DatasetSource::Spark`] without load units.
    pub fn rows(&self) -> u64 {
        match self.stats {
            TableFileStats::Rows { rows } | TableFileStats::Text { rows, .. } => rows,
            TableFileStats::Parquet(_) => self.units.iter().fold(0, |rows, unit| u64::saturating_add(rows, unit.source_rows)),
        }
    }

    /// Returns the results of the pass over all files, if there was one. They are stored so that the pass need not be
    /// repeated.
    pub fn inference_stats(&self) -> Option<TableInferenceStats> {
        let (rows, splittable) = match (&self.source, &self.stats) {
            (DatasetSource::Rows(_) | DatasetSource::Spark(..), TableFileStats::Rows { rows }) => (*rows, false),
            (DatasetSource::Parquet, TableFileStats::Rows { rows }) if self.has_log_metadata => (*rows, true),
            (_, TableFileStats::Text { rows, splittable, .. }) => (*rows, *splittable),
            _ => return None,
        };
        Some(TableInferenceStats { rows, partition_column_count: self.partitions.columns.len() as u32, splittable })
    }

    /// Returns the partition columns and values from the Delta log, if `has_log_metadata` is set.
    pub fn log_partitions(&self) -> Option<MetadataColumns> {
        self.has_log_metadata
            .then(|| MetadataColumns { columns: self.partitions.columns.clone(), values: self.partitions.to_strings() })
    }
}

/// Returns the Arrow schema for planning queries over these columns.
pub fn planning_schema(columns: &[ColumnSpec]) -> SchemaRef {
    types::schema(columns)
}

/// Returns an error if a query reads a column whose type is not supported.
pub fn check_readable(columns: &[ColumnSpec], column_indices: &[usize], path: &str) -> Result<(), JobError> {
    for column in column_indices.iter().filter_map(|i| columns.get(*i)) {
        if types::parse(&column.kind).is_none_or(|t| t == DataType::Null) {
            let message = format!("column `{}` has the type {}, which is not supported", column.name, column.kind);
            let mut hint = format!("exclude the column: SELECT * EXCLUDE ({}) FROM …", column.name);
            if column.kind.split_once('(').is_some_and(|(outer, _)| outer.contains("list") || ["map", "struct"].contains(&outer))
            {
                let depth = types::MAX_NESTING_DEPTH;
                hint = format!("a nested column needs supported types, distinct field names and at most {depth} levels; {hint}");
            }
            return Err(JobError::at(path, message).hint(hint));
        }
    }
    Ok(())
}
