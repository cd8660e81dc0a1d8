//! Adapts a [`RowFormat`], which only decodes a file sequentially, to the [`FileFormat`] trait.

use async_trait::async_trait;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::read_transform::FileDecoding;
use sheaf_errors::JobError;
use sheaf_table_spec::{TableFormat, TableSpec};

use super::schema_inference::infer_table;
use super::{FileFormat, RowFormat, drop_empty_files};
use crate::inference::schema_workers::InferenceContext;
use crate::source::{DatasetSource, LoadUnit, QueryTable, TableInferenceStats};
use crate::table::{OpenTable, TableFileStats, TablePartitions};
use crate::text::schema_hints;

/// A format and the decoder for its files.
pub(super) struct RowFormatAdapter(pub(super) TableFormat, pub(super) &'static dyn RowFormat);

#[async_trait]
impl FileFormat for RowFormatAdapter {
    async fn open(
        &self,
        context: InferenceContext<'_>,
        mut files: Vec<PinnedFile>,
        table: &TableSpec,
        job_path: &str,
    ) -> Result<OpenTable, DataError> {
        // The options are stored with each file, so that every process reads the same sheet.
        if self.0 == TableFormat::Excel && !table.excel.is_default() {
            let decoding = FileDecoding { excel: Some(Box::new(table.excel.clone())), ..FileDecoding::default() };
            files.iter_mut().for_each(|file| file.decoding = Some(decoding.clone()));
        }
        open_rows(context, files, table, (self.0, self.1), job_path).await
    }

    fn restore_metadata(&self, _: &QueryTable, inference_stats: TableInferenceStats) -> (DatasetSource, TableFileStats) {
        (DatasetSource::Rows(self.0), TableFileStats::Rows { rows: inference_stats.rows })
    }

    fn as_row_format(&self) -> Option<&'static dyn RowFormat> {
        Some(self.1)
    }
}

/// Infers the schema and counts the rows of a table whose files are decoded sequentially.
async fn open_rows(
    context: InferenceContext<'_>,
    files: Vec<PinnedFile>,
    table: &TableSpec,
    (format, decoder): (TableFormat, &'static dyn RowFormat),
    job_path: &str,
) -> Result<OpenTable, DataError> {
    let hints = schema_hints(table, format, job_path)?;
    let inferred = infer_table((format, decoder), context, drop_empty_files(files), &hints).await?;
    if inferred.columns.is_empty() {
        return Err(JobError::at(job_path, format!("all files at {} are empty", table.path)).into());
    }
    for name in hints.declared.keys() {
        if inferred.columns.iter().all(|column| column.name != *name) {
            let names: Vec<&str> = inferred.columns.iter().map(|column| column.name.as_str()).collect();
            let error = JobError::at(format!("{job_path}.schema.{name}"), format!("column `{name}` not found in the files"));
            return Err(error.hint(format!("columns: {}", names.join(", "))).into());
        }
    }
    // Each file is one load unit, the smallest part of a table that a worker loads.
    let load_unit = |(i, rows): (usize, &u64)| LoadUnit {
        file: i as u32,
        group: 0,
        first_row: 0,
        source_rows: *rows,
        rows: *rows,
        text: None,
    };
    let open_table = OpenTable {
        format,
        source: DatasetSource::Rows(format),
        files: inferred.files,
        columns: inferred.columns,
        incomplete_columns: inferred.incomplete_columns,
        units: inferred.rows.iter().enumerate().map(load_unit).collect(),
        partitions: TablePartitions::default(),
        has_log_metadata: false,
        has_mixed_schemas: false,
        stats: TableFileStats::Rows { rows: inferred.rows.iter().sum() },
        warnings: inferred.warnings.into_iter().map(|warning| format!("{job_path}: {warning}")).collect(),
    };
    Ok(open_table)
}
