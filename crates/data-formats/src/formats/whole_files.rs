//! Tables with one row per file, like Spark's `binaryFile` source. Opening such a table reads no file.

use arrow::datatypes::DataType;
use async_trait::async_trait;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_errors::JobError;
use sheaf_table_spec::{TableFormat, TableSpec};

use super::FileFormat;
use crate::inference::schema_workers::InferenceContext;
use crate::source::{DatasetSource, LoadUnit, QueryTable, TableInferenceStats};
use crate::table::{OpenTable, TableFileStats, TablePartitions};
use crate::types::{self, ColumnSpec};

/// The `files` format.
pub(super) struct WholeFilesFormat;

#[async_trait]
impl FileFormat for WholeFilesFormat {
    async fn open(
        &self,
        _context: InferenceContext<'_>,
        files: Vec<PinnedFile>,
        table: &TableSpec,
        job_path: &str,
    ) -> Result<OpenTable, DataError> {
        if let Some(name) = table.schema.keys().next() {
            let error = JobError::at(format!("{job_path}.schema.{name}"), format!("`{name}` is not a partition column"));
            return Err(error
                .hint("with `format: files`, only columns from directories such as `label=cat` can be declared")
                .into());
        }
        let columns = [("path", DataType::Utf8), ("size", DataType::Int64), ("bytes", DataType::Binary)];
        let columns = columns.map(|(name, data_type)| ColumnSpec::new(name.to_owned(), types::name(&data_type)));
        let load_unit = |file: u32| LoadUnit { file, group: 0, first_row: 0, source_rows: 1, rows: 1, text: None };
        Ok(OpenTable {
            format: TableFormat::Files,
            source: DatasetSource::Rows(TableFormat::Files),
            columns: columns.into(),
            units: (0..files.len() as u32).map(load_unit).collect(),
            partitions: TablePartitions::default(),
            incomplete_columns: Vec::new(),
            has_log_metadata: false,
            has_mixed_schemas: false,
            stats: TableFileStats::Rows { rows: files.len() as u64 },
            files,
            warnings: Vec::new(),
        })
    }

    fn restore_metadata(&self, _: &QueryTable, inference_stats: TableInferenceStats) -> (DatasetSource, TableFileStats) {
        (DatasetSource::Rows(TableFormat::Files), TableFileStats::Rows { rows: inference_stats.rows })
    }
}
