//! Opens tables for a query: lists and pins their files, applies partition pruning, and reads their schemas.
//!
//! Pinning records the current version of a file, so that a later read fails if the file has changed.

mod pruning;

use sheaf_errors::JobError;
use sheaf_formats::delta::LogStatistics;
use sheaf_formats::formats;
use sheaf_formats::schema_workers::InferenceContext;
use sheaf_formats::source::{QueryTable, TableInferenceStats};
use sheaf_formats::table::listing::pin_files;
use sheaf_formats::table::partitions::{self, TablePartitions};
use sheaf_formats::table::{OpenTable, delta_table, find_table_files, row_position};
use sheaf_formats::types::{self, ColumnSpec};
use sheaf_storage::error::DataError;
use sheaf_table_spec::{TableFormat, TableSpec};

use pruning::FilePruner;
pub use pruning::{PruningQuery, open_for_query};

/// Finds, pins and opens all files of a table.
pub async fn open_table(context: InferenceContext<'_>, table: &TableSpec) -> Result<OpenTable, DataError> {
    Ok(open_pruned(context, table, None).await?.0)
}

/// Opens the files of a table that `pruner` does not exclude. Returns the table and the number of files that were
/// skipped.
async fn open_pruned(
    context: InferenceContext<'_>,
    table: &TableSpec,
    pruner: Option<&FilePruner<'_>>,
) -> Result<(OpenTable, usize), DataError> {
    let Some(name) = &table.row_position else { return open_files(context, table, pruner).await };
    // Positions count all files, so only the scan may skip some.
    let (mut opened_table, _) = open_files(context, table, None).await?;
    row_position::add_column(&mut opened_table, name, &format!("tables.{}.row_position", table.name))?;
    Ok((opened_table, 0))
}

/// Does the same as [`open_pruned`], without adding row positions.
async fn open_files(
    context: InferenceContext<'_>,
    table: &TableSpec,
    pruner: Option<&FilePruner<'_>>,
) -> Result<(OpenTable, usize), DataError> {
    // The job file key that errors and warnings about this table point to.
    let job_path = format!("tables.{}", table.name);
    table.rules.ensure_supported(&job_path)?;
    let listing = find_table_files(context.stores, table, &job_path).await?;
    if listing.format == TableFormat::Delta {
        let mut log = delta_table::read_log(context.stores, &listing.root, table, &job_path).await?;
        if let Some(pruner) = pruner {
            let partitions = delta_table::partition_values(&log.partitions, &log.files);
            let selected_files =
                pruner.needed_files_with_statistics(context.stores, &partitions, Some(&LogStatistics::parse(&log))).await;
            if let Some(selected_files) = selected_files {
                log.files = pruning::select_files(log.files, &selected_files);
            }
        }
        // Skipped files cannot change a Delta table's schema, so the caller need not know of them.
        return Ok((delta_table::open_delta_table(context, &listing.root, &listing.objects, log).await?, 0));
    }
    let paths: Vec<&str> = listing.files.iter().map(|(_, path)| path.as_str()).collect();
    let (partition_columns, mut warnings) = partitions::infer_partition_columns(&paths, table, &job_path)?;
    let (format, file_table) =
        (formats::file_format(listing.format), partitions::without_partition_declarations(table, &partition_columns));
    let mut pruned = None;
    // Try the files that remain after partition pruning, and use them only if they determine the schema on their own.
    if let Some(pruner) = pruner {
        let all_partitions = TablePartitions::from_paths(paths.iter().copied(), partition_columns.clone());
        if let Some(selected_files) = pruner.needed_files(context.stores, &all_partitions).await {
            let files =
                pin_files(context.stores, pruning::select_files(listing.files.clone(), &selected_files), &listing.objects)
                    .await?;
            let skipped = paths.len() - files.len();
            let opened_table = format.open(context, files, &file_table, &job_path).await.ok();
            pruned = opened_table
                .filter(|opened_table| pruning::determines_schema(opened_table, table, &partition_columns))
                .map(|opened_table| (opened_table, skipped));
        }
    }
    let (mut opened_table, skipped) = match pruned {
        Some(pruned) => pruned,
        None => {
            let files = pin_files(context.stores, listing.files, &listing.objects).await?;
            (format.open(context, files, &file_table, &job_path).await?, 0)
        }
    };
    // A column that is both in the files and in the paths is read from the files.
    for ColumnSpec { name, kind: partition_type, .. } in &partition_columns {
        let Some(file_column) = opened_table.column(name) else { continue };
        if table.schema.contains_key(name) && types::parse(&file_column.kind) != types::parse(partition_type) {
            let error = JobError::at(
                format!("{job_path}.schema.{name}"),
                format!("column `{name}` has type {} in the files, which differs from the declared type", file_column.kind),
            );
            return Err(error.hint("use CAST in `prepare` to change a column's type").into());
        }
        warnings.remove(name);
        if !format.checks_partition_values() {
            let conflict =
                format!("column `{name}` is both in the files and a partition directory; the values in the files are used");
            warnings.insert(name.clone(), format!("{conflict}; to use the partition values, remove the column from the files"));
        }
    }
    opened_table.warnings.extend(warnings.into_values().chain(listing.warning).map(|warning| format!("{job_path}: {warning}")));
    Ok((opened_table.with_partitions(&partition_columns), skipped))
}

/// Opens a table whose files were pinned earlier.
pub async fn open_pinned(context: InferenceContext<'_>, table: &QueryTable) -> Result<OpenTable, DataError> {
    if let Some(scan_summary) = table.inference_stats {
        return Ok(restore_table(table, scan_summary));
    }
    let job_path = format!("tables.{}", table.name);
    let mut reopened = formats::file_format(table.format()).reopen(context, table, &job_path).await?;
    for (column, planned) in reopened.columns.iter_mut().zip(&table.columns) {
        let keeps_width = column.kind != planned.kind;
        column.choose_list_width(keeps_width);
    }
    Ok(reopened.with_partitions(&table.columns))
}

/// Restores a table without any I/O. `scan_summary` holds the stored results of an earlier pass over its files.
fn restore_table(table: &QueryTable, scan_summary: TableInferenceStats) -> OpenTable {
    let file_columns = table.columns.len().saturating_sub(scan_summary.partition_column_count as usize);
    let (source, stats) = formats::file_format(table.format()).restore_metadata(table, scan_summary);
    let mut restored = OpenTable {
        format: table.format(),
        source,
        files: table.files.clone(),
        columns: table.columns[..file_columns].to_vec(),
        units: Vec::new(),
        partitions: TablePartitions::default(),
        has_log_metadata: false,
        has_mixed_schemas: false,
        stats,
        warnings: Vec::new(),
    };
    // Partition values come from the paths, unless a Delta log supplied them.
    let Some(log_partitions) = &table.metadata_columns else { return restored.with_partitions(&table.columns) };
    let column_with_values = |(index, column_with_values): (usize, &ColumnSpec)| {
        (column_with_values.clone(), log_partitions.values.iter().map(|values| values.get(index).cloned().flatten()).collect())
    };
    (restored.has_log_metadata, restored.has_mixed_schemas) = (true, true);
    restored.partitions =
        TablePartitions::from_strings(log_partitions.columns.iter().enumerate().map(column_with_values).collect());
    restored.columns.extend(log_partitions.columns.iter().cloned());
    restored
}
