//! A Delta table as a table of Parquet files. The log provides the list of files, the schema and the partition values.

use std::sync::Arc;

use arrow::datatypes::DataType;
use sheaf_errors::JobError;
use sheaf_storage::error::DataError;
use sheaf_storage::pin::PinnedFile;
use sheaf_storage::read_transform::{FileDecoding, ParquetRewrite};
use sheaf_storage::stores::StoreRegistry;
use sheaf_table_spec::read_rules::ReadRules;
use sheaf_table_spec::{TableFormat, TableSpec};

use super::listing::{ListedObjects, pin_files};
use super::partitions::TablePartitions;
use super::{OpenTable, TableFileStats};
use crate::delta::{self, ColumnMapper};
use crate::parquet_file::{FooterSummary, ParquetFile};
use crate::schema_workers::InferenceContext;
use crate::source::DatasetSource;
use crate::types::ColumnSpec;

/// Reads the log of the latest version of the table in a directory.
pub async fn read_log(
    stores: &StoreRegistry,
    table_dir: &str,
    table: &TableSpec,
    job_path: &str,
) -> Result<delta::DeltaTableState, DataError> {
    if !table.schema.is_empty() {
        let error = JobError::at(
            format!("{job_path}.schema"),
            "`schema` cannot be set for a Delta table, because its log defines the column types",
        );
        return Err(error.hint("use CAST in `prepare` to change a column's type").into());
    }
    delta::read_log(stores, table_dir).await
}

/// Opens the files that remain in `log` after pruning.
///
/// The log has no ETags, so the files are pinned (their versions recorded) from `listing`, the listing of the
/// directory.
pub async fn open_delta_table(
    context: InferenceContext<'_>,
    table_dir: &str,
    listing: &ListedObjects,
    log: delta::DeltaTableState,
    rules: ReadRules,
) -> Result<OpenTable, DataError> {
    let location_and_path = |file: &delta::DeltaDataFile| {
        let location = delta::url_to_location(&file.url)?;
        let relative = location.strip_prefix(table_dir.trim_end_matches('/')).unwrap_or(&location);
        Ok((location.clone(), relative.trim_start_matches('/').to_owned()))
    };
    let locations = log.files.iter().map(location_and_path).collect::<Result<_, DataError>>()?;
    let mut files = pin_files(context.stores, locations, listing).await?;
    let (source, footers) = read_footers(context, &log, &mut files).await?;
    let (units, partitions) = (footers.units.clone(), partition_values(&log.partitions, &log.files));
    let mut columns: Vec<ColumnSpec> = log.columns.into_iter().map(|column| column.spec).collect();

    // If every file has exactly the table's columns, the files can be read without DataFusion.
    let is_plain = source == DatasetSource::Parquet
        && partitions.is_empty()
        && !files.is_empty()
        && footers.file_columns.chunk_by(Arc::ptr_eq).all(|run| matches_declared_layout(&run[0], &columns));
    let deleted_rows: u64 =
        log.files.iter().filter_map(|file| file.deletion_vector.as_ref()).map(|deleted_rows| deleted_rows.rows).sum();
    let rows = units.iter().map(|unit| unit.rows).sum::<u64>().saturating_sub(deleted_rows);
    columns.extend(partitions.columns.iter().cloned());
    Ok(OpenTable {
        format: TableFormat::Delta,
        source,
        files,
        columns: if rules.hides_partition_layout() { log.declared_columns } else { columns },
        incomplete_columns: Vec::new(),
        units,
        partitions,
        has_log_metadata: !is_plain,
        has_mixed_schemas: !is_plain,
        stats: if is_plain { TableFileStats::Parquet(Arc::new(footers)) } else { TableFileStats::Rows { rows } },
        warnings: Vec::new(),
    })
}

/// Reads the footers and decides how the files are read. If any has deleted rows or mapped columns, all are read as
/// rewritten Arrow streams.
async fn read_footers(
    context: InferenceContext<'_>,
    log: &delta::DeltaTableState,
    files: &mut [PinnedFile],
) -> Result<(DatasetSource, FooterSummary), DataError> {
    let (mapper, mut mappings) = (ColumnMapper::new(log), Vec::with_capacity(files.len()));
    let map = |file: &PinnedFile, footer: &ParquetFile| -> Result<(), DataError> {
        mappings.push(mapper.map_file(footer).map_err(|reason| DataError::input(&file.location, reason))?);
        Ok(())
    };
    let footers = FooterSummary::read(context, files, map).await?;
    let is_only_for_nested = mappings.iter().all(|mapping| mapping.is_identity())
        && log.files.iter().all(|file| file.deletion_vector.is_none())
        && !footers.is_retyped;
    let columns: Vec<ColumnSpec> = log.columns.iter().map(|column| column.spec.clone()).collect();
    if is_only_for_nested
        && !mappings.iter().any(|mapping| mapping.renames_nested_fields())
        && !footers.has_evolved_structs(&columns, |data_type| matches!(data_type, DataType::Map(..)))
    {
        return Ok((DatasetSource::Parquet, footers));
    }
    for ((file, log_entry), mapping) in files.iter_mut().zip(&log.files).zip(mappings) {
        if context.stores.is_narrowed() {
            delta::check_deletion_vector(context.stores, &log.url, log_entry, &file.location)?;
        }
        file.decoding = Some(FileDecoding {
            parquet_rewrite: Some(ParquetRewrite { is_only_for_nested, ..delta::describe_file(&log.url, log_entry, mapping) }),
            ..FileDecoding::default()
        });
    }
    Ok((DatasetSource::Rows(TableFormat::Arrow), footers))
}

/// Returns whether a file has exactly the columns of the log, including the names of list elements.
///
/// Other tables are materialized, although the shard reader could cast their columns. The choice determines the order of
/// the rows, so changing it would change the models of existing jobs.
fn matches_declared_layout(file_columns: &[ColumnSpec], columns: &[ColumnSpec]) -> bool {
    file_columns.iter().map(ColumnSpec::for_fingerprint).eq(columns.iter().map(ColumnSpec::for_fingerprint))
}

/// Returns the partition values of each file, as the log records them.
pub fn partition_values(columns: &[delta::DeltaColumn], files: &[delta::DeltaDataFile]) -> TablePartitions {
    let value = |column: &delta::DeltaColumn| {
        let strings = files.iter().map(|file| file.partition_values.get(&column.physical_name).cloned().flatten());
        (column.spec.clone(), strings.collect::<Vec<_>>())
    };
    TablePartitions::from_strings(columns.iter().map(value).collect())
}
