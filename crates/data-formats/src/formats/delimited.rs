//! CSV and other delimited text. One pass over all files infers the column types and counts the rows. Dialect detection
//! and parsing are in the `text` module.

use std::collections::BTreeSet;

use async_trait::async_trait;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_errors::JobError;
use sheaf_table_spec::{CsvOptions, TableFormat, TableSpec};

use super::{FileFormat, drop_empty_files};
use crate::inference::schema_workers::InferenceContext;
use crate::source::{DatasetSource, QueryTable, TableInferenceStats};
use crate::table::{OpenTable, TableFileStats, TablePartitions};
use crate::text::{self, schema_hints};

/// The CSV format, with any delimiter.
pub(super) struct CsvFormat;

#[async_trait]
impl FileFormat for CsvFormat {
    async fn open(
        &self,
        context: InferenceContext<'_>,
        files: Vec<PinnedFile>,
        table: &TableSpec,
        job_path: &str,
    ) -> Result<OpenTable, DataError> {
        open_csv(context, files, table, job_path).await
    }

    async fn reopen(&self, context: InferenceContext<'_>, table: &QueryTable, job_path: &str) -> Result<OpenTable, DataError> {
        let schema = table.columns.iter().map(|c| (c.name.clone(), c.kind.clone())).collect();
        let (declared_table, options) = (TableSpec { schema, ..TableSpec::default() }, table.csv.clone().unwrap_or_default());
        open_with_dialect(context, table.files.clone(), &declared_table, &options, job_path).await
    }

    fn restore_metadata(&self, table: &QueryTable, inference_stats: TableInferenceStats) -> (DatasetSource, TableFileStats) {
        let stats = TableFileStats::Text {
            rows: inference_stats.rows,
            nulls: Vec::new(),
            splittable: inference_stats.splittable,
            is_ambiguous: false,
        };
        (DatasetSource::Csv(table.csv.clone().unwrap_or_default()), stats)
    }

    fn checks_partition_values(&self) -> bool {
        true
    }
}

/// Detects the CSV dialect and then infers the schema. Detection is skipped for a table that is read with the rules of
/// Sheaf 0.1.
async fn open_csv(
    context: InferenceContext<'_>,
    mut files: Vec<PinnedFile>,
    table: &TableSpec,
    job_path: &str,
) -> Result<OpenTable, DataError> {
    if table.csv.delimiter.is_some_and(|delimiter| !delimiter.is_ascii() || matches!(delimiter, '"' | '\n' | '\r')) {
        return Err(JobError::at(
            format!("{job_path}.csv.delimiter"),
            "the delimiter must be a single ASCII character other than a double quote or a line break",
        )
        .into());
    }
    if !table.rules.detects_options() {
        return open_with_dialect(context, files, table, &table.csv, job_path).await;
    }
    files = drop_empty_files(files);
    let (options, warning) = text::detect_csv_options(context, &mut files, &table.csv, job_path).await?;
    match open_with_dialect(context, files.clone(), table, &options, job_path).await {
        Err(error) => Err(text::add_error_hint(context.stores, &files, &options, error).await),
        Ok(mut opened) => {
            opened.warnings.extend(warning.map(|warning| format!("{job_path}: {warning}")));
            Ok(opened)
        }
    }
}

/// Infers the schema of files whose CSV dialect is already known.
async fn open_with_dialect(
    context: InferenceContext<'_>,
    files: Vec<PinnedFile>,
    table: &TableSpec,
    options: &CsvOptions,
    job_path: &str,
) -> Result<OpenTable, DataError> {
    let hints = schema_hints(table, TableFormat::Csv, job_path)?;
    let scan = text::infer_csv_table(context, files, options, &hints, job_path).await?;
    let stats = TableFileStats::from_csv(&scan);
    let warnings = scan.warnings.iter().map(|warning| format!("{job_path}: {warning}")).collect();
    let (source, partitions) = (DatasetSource::Csv(scan.options), TablePartitions::default());
    let alignments = scan.files.iter().filter_map(|file| file.decoding.as_ref()?.column_alignment.as_ref());
    let incomplete_columns: BTreeSet<&String> = alignments.flat_map(|alignment| &alignment.missing_columns).collect();
    let open_table = OpenTable {
        format: TableFormat::Csv,
        incomplete_columns: incomplete_columns.into_iter().cloned().collect(),
        source,
        files: scan.files,
        columns: scan.columns,
        units: scan.units,
        partitions,
        has_log_metadata: false,
        has_mixed_schemas: false,
        stats,
        warnings,
    };
    Ok(open_table)
}
