//! Opens tables for a query: lists and pins their files, applies partition pruning, and reads their schemas.
//!
//! Pinning records the current version of a file, so that a later read fails if the file has changed.

mod database_scan;
pub mod partition_filter;
mod pruning;
pub mod read_filter;
mod row_need;
mod spark;

use std::collections::{BTreeSet, HashMap};

use sheaf_data_formats::formats;
use sheaf_data_formats::inference::schema_workers::InferenceContext;
use sheaf_data_formats::lake::snapshot::{FilterPlanner, SnapshotFile};
use sheaf_data_formats::source::{DatasetSource, QueryTable, TableInferenceStats};
use sheaf_data_formats::table::discovery::TableFiles;
use sheaf_data_formats::table::listing::pin_files;
use sheaf_data_formats::table::partitions::{self, TablePartitions};
use sheaf_data_formats::table::{OpenTable, TableFileStats, find_table_files, row_position, snapshot_table, versions};
use sheaf_data_formats::types::{self, ColumnSpec};
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_table_spec::{FileSelection, TableSpec};

use crate::execution_context::ExecutionContext;
use pruning::FilePruner;
pub use pruning::{PruningQuery, QueryResultUse, open_for_query};
pub use row_need::{RowNeed, adapt_to_need};

/// Finds, pins and opens all files of a table.
pub async fn open_table(context: InferenceContext<'_>, table: &TableSpec) -> Result<OpenTable, DataError> {
    Ok(open_pruned(context, table, None).await?.0)
}

/// Like [`open_pruned`], but opens a table only once if the context keeps tables, unless its files depend on the query.
async fn open_once(
    execution: &ExecutionContext,
    table: &TableSpec,
    pruner: Option<&FilePruner<'_>>,
) -> Result<(OpenTable, usize), DataError> {
    if let Some(opened) = execution.find_open_table(table) {
        return Ok((opened, 0));
    }
    let (opened, skipped) = open_pruned(execution.inference(), table, pruner).await?;
    if skipped == 0 && (!opened.format.has_versions() || matches!(table.file_selection, Some(FileSelection::Listed(_)))) {
        execution.keep_open_table(table, &opened);
    }
    Ok((opened, skipped))
}

/// Returns the number of rows of a table.
pub async fn count_rows(execution: &ExecutionContext, table: &TableSpec) -> Result<u64, DataError> {
    Ok(open_once(execution, table, None).await?.0.rows())
}

/// Opens the files of a table that `pruner` does not exclude. Returns the table and the number of files that were
/// skipped.
async fn open_pruned(
    context: InferenceContext<'_>,
    table: &TableSpec,
    pruner: Option<&FilePruner<'_>>,
) -> Result<(OpenTable, usize), DataError> {
    if table.row_position.is_none() && table.file_path.is_none() {
        return open_files(context, table, pruner).await;
    }
    // Without a selection, positions count all files, so only the scan may skip some.
    let (mut opened_table, _) = open_files(context, table, pruner.filter(|_| table.file_selection.is_some())).await?;
    if let Some(name) = &table.file_path {
        if opened_table.column(name).is_some() {
            let error =
                JobError::at(format!("tables.{}.file_path", table.name), format!("the table already has a column `{name}`"));
            return Err(error.hint("choose another name").into());
        }
        opened_table
            .add_file_column(ColumnSpec::new(name.clone(), types::FILE_PATH.to_owned()), |file| file.path.as_str().into());
    }
    if let Some(name) = &table.row_position {
        row_position::add_column(&mut opened_table, name, &format!("tables.{}.row_position", table.name))?;
    }
    Ok((opened_table, 0))
}

/// Does the same as [`open_pruned`], without adding file paths and row positions.
async fn open_files(
    context: InferenceContext<'_>,
    table: &TableSpec,
    pruner: Option<&FilePruner<'_>>,
) -> Result<(OpenTable, usize), DataError> {
    // The job file key that errors and warnings about this table point to.
    let job_path = format!("tables.{}", table.name);
    table.rules.ensure_supported(&job_path)?;
    let stores = Box::new(context.stores.for_table(&table.name, &table.path));
    let context = InferenceContext { stores: &stores, ..context };
    let mut listing = find_table_files(context.stores, table, &job_path).await?;
    let planner = pruner.filter(|_| table.file_selection.is_none()).map(|pruner| pruner as &dyn FilterPlanner);
    if let Some(mut snapshot) = Box::pin(versions::read_snapshot(context, &listing, table, planner, &job_path)).await? {
        let mut counted_rows = None;
        // The files of an earlier version may be gone, and a query of it says so.
        let is_latest = table.is_latest() && table.file_selection.is_none();
        if let Some(pruner) = pruner.filter(|_| is_latest)
            && let Some(need) = Box::pin(pruner.find_row_need(context.stores, &snapshot)).await
        {
            counted_rows = keep_needed_files(&mut snapshot.files, need);
            if need != RowNeed::Count || counted_rows.is_some() {
                pruner.report_need(need);
            }
        } else if let Some(FileSelection::Listed(locations)) = &table.file_selection {
            keep_listed_files(&mut snapshot.files, locations, |file| &file.location)?;
        } else if let Some(pruner) = pruner.filter(|_| snapshot.statistics.is_some() || table.changes_from.is_some()) {
            let partitions = snapshot_table::partition_values(&snapshot);
            if let Some(selected_files) = pruner.needed_files_with_statistics(context.stores, &partitions, Some(&snapshot)).await
            {
                snapshot.files = pruning::select_files(snapshot.files, &selected_files);
            }
        }
        if let Some(FileSelection::PrunedWithout(locations)) = &table.file_selection {
            snapshot.files.retain(|file| !locations.contains(&file.location));
        }
        let mut opened = Box::pin(snapshot_table::open_snapshot(context, snapshot, &listing.objects, table)).await?;
        if let Some(rows) = counted_rows {
            opened.stats = TableFileStats::Rows { rows };
        }
        // Skipped files cannot change a snapshot's schema, so the caller need not know of them.
        return Ok((opened, 0));
    }
    if let Some(FileSelection::Listed(locations)) = &table.file_selection {
        keep_listed_files(&mut listing.files, locations, |(location, _)| location)?;
    }
    if let Some(source) = &table.spark {
        return Ok((Box::pin(spark::open_source(context, listing, table, source, &job_path)).await?, 0));
    }
    let paths: Vec<&str> = listing.files.iter().map(|(_, path)| path.as_str()).collect();
    let (partition_columns, mut warnings) = partitions::infer_partition_columns(&paths, table, &job_path)?;
    let (format, file_table) =
        (formats::file_format(listing.format), partitions::without_partition_declarations(table, &partition_columns));
    let mut pruned = None;
    // Try the files that remain after partition pruning, and use them only if they determine the schema on their own.
    if let Some(pruner) = pruner {
        let all_partitions = TablePartitions::from_paths(paths.iter().copied(), partition_columns.clone());
        if let Some(selected_files) = pruner.needed_files(context.stores, &all_partitions).await
            && !skips_stored_partition_values(context, &listing, &selected_files, &partition_columns, &file_table).await?
        {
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
        Some(pruned) => match pruning::open_small_table(context, &listing, &file_table, &job_path).await {
            Some(whole) if !pruning::reads_alike(&pruned.0, &whole, &partition_columns) => (whole, 0),
            _ => pruned,
        },
        None => {
            let files = pin_files(context.stores, listing.files, &listing.objects).await?;
            (format.open(context, files, &file_table, &job_path).await?, 0)
        }
    };
    for column @ ColumnSpec { name, kind: partition_type, .. } in &partition_columns {
        if table.rules.hides_partition_layout() && opened_table.incomplete_columns.contains(name) {
            opened_table.prefer_directory(column, &job_path)?;
            opened_table.warnings.push(format!(
                "{job_path}: the partition column `{name}` is also stored in some of the files; the values of the directories \
                 are used, and those in a file only if it is in no such directory"
            ));
            if opened_table.files.iter().any(|file| !partitions::has_directory(&file.path, name)) {
                warnings.remove(name);
            }
            continue;
        }
        // A column that is both in all files and in the paths is read from the files.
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

/// Removes the files that a query does not need, by their row counts. Returns the number of rows if it needs only that.
fn keep_needed_files(files: &mut Vec<SnapshotFile>, need: RowNeed) -> Option<u64> {
    let RowNeed::First(needed_rows) = need else {
        let rows = files.iter().try_fold(0_u64, |rows, file| rows.checked_add(file.count_rows()?))?;
        files.clear();
        return Some(rows);
    };
    let mut rows = 0_u64;
    files.retain(|file| {
        let is_needed = rows < needed_rows.max(1);
        rows = rows.saturating_add(file.count_rows().unwrap_or(0));
        is_needed
    });
    None
}

fn keep_listed_files<T>(files: &mut Vec<T>, locations: &[String], locate: fn(&T) -> &String) -> Result<(), DataError> {
    let positions: HashMap<&String, usize> = locations.iter().zip(0..).collect();
    files.retain(|file| positions.contains_key(locate(file)));
    files.sort_by_key(|file| positions[locate(file)]);
    match files.len() == locations.len() {
        true => Ok(()),
        false => Err(DataError::internal("table", format!("{} of {} selected files were found", files.len(), locations.len()))),
    }
}

/// Returns whether a file that is not selected lacks the directory of a partition column and may store that column itself.
async fn skips_stored_partition_values(
    context: InferenceContext<'_>,
    listing: &TableFiles,
    selected_files: &BTreeSet<u64>,
    partition_columns: &[ColumnSpec],
    table: &TableSpec,
) -> Result<bool, DataError> {
    let mut outside = Vec::new();
    for (index, file) in (0_u64..).zip(&listing.files) {
        let lacks_directory =
            |column: &ColumnSpec| column.path_prefix.is_none() && !partitions::has_directory(&file.1, &column.name);
        if !selected_files.contains(&index) && partition_columns.iter().any(lacks_directory) {
            outside.push(file.clone());
        }
    }
    if outside.is_empty() {
        return Ok(false);
    }
    let files = pin_files(context.stores, outside, &listing.objects).await?;
    // If these files cannot be opened on their own, opening the whole table decides whether that is an error.
    let Ok(opened) = formats::file_format(listing.format).open(context, files, table, "").await else { return Ok(true) };
    Ok(partition_columns.iter().any(|column| opened.column(&column.name).is_some()))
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
    let (source, stats) = match &table.spark_reader {
        Some(reader) => (DatasetSource::Spark(table.format(), reader.clone()), TableFileStats::Rows { rows: scan_summary.rows }),
        None => formats::file_format(table.format()).restore_metadata(table, scan_summary),
    };
    let mut restored = OpenTable {
        format: table.format(),
        source,
        files: table.files.clone(),
        columns: table.columns[..file_columns].to_vec(),
        incomplete_columns: Vec::new(),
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
    restored.columns.clone_from(&table.columns);
    restored
}
