//! A snapshot of a Delta or Iceberg table as a table of Parquet files.
//!
//! The pin of each file describes how its rows in the table differ from the stored ones: its deleted rows, its column
//! mapping, and the values of the columns that it lacks. A worker therefore never reads the table's metadata.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{DataFusionError, ScalarValue};
use futures::TryStreamExt;
use parquet::schema::types::TypePtr;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::read_transform::{DeleteFile, ParquetRewrite};
use sheaf_data_storage::stores::{StoreRegistry, bucket_root};
use sheaf_errors::JobError;
use sheaf_table_spec::table_version::unavailable_version;
use sheaf_table_spec::{TableFormat, TableSpec};

use super::column_mapping::{FileMapping, map_file};
use super::listing::{ListedObjects, list_around, pin_files};
use super::partitions::TablePartitions;
use super::{OpenTable, TableFileStats};
use crate::inference::schema_tasks::TaskRunner;
use crate::inference::schema_workers::InferenceContext;
use crate::lake::deleted_rows::DeletedRowsTask;
use crate::lake::snapshot::{NestedPartitionValue, SnapshotDelete, SnapshotField, SnapshotFile, TableSnapshot, encode_constant};
use crate::parquet_file::{FooterSummary, ParquetFile};
use crate::source::DatasetSource;
use crate::types::{self, ColumnSpec};

/// The pins of deletion vectors and delete files, by location.
type DeletePins = HashMap<String, PinnedFile>;

/// Opens the files that remain in a snapshot after pruning. The metadata has no ETags, so the files are pinned from
/// `listing`, the listing of the table's directory, if the caller has one.
pub async fn open_snapshot(
    context: InferenceContext<'_>,
    snapshot: TableSnapshot,
    listing: &ListedObjects,
    table: &TableSpec,
) -> Result<OpenTable, DataError> {
    let name_version = |error: DataError| match (&error, snapshot.version.version) {
        (DataError::NotFound { .. }, _) if table.changes_from.is_some() => {
            let message = format!("some of these changes have been deleted, probably by VACUUM: {error}");
            JobError::at(format!("tables.{}", table.name), message)
                .hint("start at a later version, or read the whole table")
                .into()
        }
        (DataError::NotFound { .. }, Some(version)) => {
            unavailable_version(&format!("tables.{}", table.name), version, &error.to_string()).into()
        }
        _ => error,
    };
    let (mut files, delete_pins) = pin_snapshot(context.stores, &snapshot, listing).await.map_err(name_version)?;
    let (footers, mut mappings) = map_files(context, &snapshot, &files).await?;
    for (mapping, file) in mappings.iter_mut().zip(&snapshot.files) {
        add_deletes(&mut mapping.rewrite, file, &delete_pins, context.stores)?;
    }

    let has_earlier_rules = snapshot.version.format == TableFormat::Delta && !table.rules.reads_snapshots_in_place();
    let stored_columns = snapshot.stored_columns();
    let is_converted = needs_conversion(&footers, &mappings, &stored_columns, has_earlier_rules);
    if has_earlier_rules {
        keep_earlier_fingerprint(context.stores, &snapshot.root, &footers, &mut mappings)?;
    } else {
        for unit in &footers.units {
            let rewrite = &mut mappings[unit.file as usize].rewrite;
            rewrite.stored_rows = rewrite.has_deletes().then_some(unit.first_row + unit.source_rows);
        }
    }
    for (file, FileMapping { rewrite, .. }) in files.iter_mut().zip(mappings) {
        if is_converted || changes_rows(&rewrite) {
            file.decoding = Some(ParquetRewrite { is_in_place: !is_converted, ..rewrite }.into());
        }
    }

    let partitions = partition_values(&snapshot);
    let is_plain = partitions.is_empty()
        && !files.is_empty()
        && files.iter().all(|file| file.decoding.is_none())
        && footers.file_columns.chunk_by(Arc::ptr_eq).all(|run| matches_declared_layout(&run[0], &stored_columns));
    let rows = footers.rows().saturating_sub(count_deleted_rows(context, &snapshot, &files).await?);
    let columns = match table.rules.hides_partition_layout() {
        true => snapshot.columns.iter().map(|column| column.spec.clone()).collect(),
        false => [stored_columns, partitions.columns.clone()].concat(),
    };
    Ok(OpenTable {
        format: snapshot.version.format,
        source: if is_converted { DatasetSource::Rows(TableFormat::Arrow) } else { DatasetSource::Parquet },
        files,
        columns,
        incomplete_columns: Vec::new(),
        units: footers.units.clone(),
        partitions,
        has_log_metadata: !is_plain,
        has_mixed_schemas: !is_plain,
        stats: if is_plain { TableFileStats::Parquet(Arc::new(footers)) } else { TableFileStats::Rows { rows } },
        warnings: Vec::new(),
    })
}

/// Pins the data files and the files of their deleted rows. This also checks that the job may read them: the metadata can
/// name any location, and workers may be allowed to read more than the job is.
async fn pin_snapshot(
    stores: &StoreRegistry,
    snapshot: &TableSnapshot,
    listing: &ListedObjects,
) -> Result<(Vec<PinnedFile>, DeletePins), DataError> {
    let with_path = |location: &String| {
        let relative = location.strip_prefix(snapshot.root.trim_end_matches('/')).unwrap_or(location);
        (location.clone(), relative.trim_start_matches('/').to_owned())
    };
    let mut locations = Vec::new();
    let mut delete_locations = BTreeSet::new();
    for file in &snapshot.files {
        locations.push(with_path(&file.location));
        for location in file.deletes.iter().filter_map(SnapshotDelete::location) {
            if bucket_root(location) != bucket_root(&file.location) {
                return Err(DataError::input(location, "deleted rows must be in the same object store as their data file"));
            }
            delete_locations.insert(with_path(location));
        }
    }
    let wanted: Vec<&String> = locations.iter().chain(&delete_locations).map(|(location, _)| location).collect();
    let own_listing = if listing.is_empty() { Some(list_around(stores, &snapshot.root, &wanted).await?) } else { None };
    let listing = own_listing.as_ref().unwrap_or(listing);
    let (files, delete_pins) =
        futures::try_join!(pin_files(stores, locations, listing), pin_files(stores, Vec::from_iter(delete_locations), listing))?;
    Ok((files, delete_pins.into_iter().map(|pin| (pin.location.clone(), pin)).collect()))
}

/// Reads the footers, and returns the mapping of each file, with the values of the columns that it lacks.
async fn map_files(
    context: InferenceContext<'_>,
    snapshot: &TableSnapshot,
    files: &[PinnedFile],
) -> Result<(FooterSummary, Vec<FileMapping>), DataError> {
    let fields: Vec<SnapshotField> =
        snapshot.columns.iter().filter(|column| !column.is_partition).map(|column| column.field.clone()).collect();
    let mut mappings: Vec<FileMapping> = Vec::with_capacity(files.len());
    let mut previous_schemas: Option<(TypePtr, SchemaRef)> = None;
    let map = |file: &PinnedFile, footer: &ParquetFile| -> Result<(), DataError> {
        let schemas = Some((footer.metadata().file_metadata().schema_descr().root_schema_ptr(), Arc::clone(footer.schema())));
        let mapping = match mappings.last().filter(|_| schemas == previous_schemas) {
            Some(previous) => previous.clone(),
            None => map_file(footer, &fields).map_err(|reason| DataError::input(&file.location, reason))?,
        };
        mappings.push(mapping);
        previous_schemas = schemas;
        Ok(())
    };
    let footers = FooterSummary::read(context, files, map).await?;

    let columns = snapshot.stored_columns();
    let index_by_name: HashMap<&String, usize> = columns.iter().map(|column| &column.name).zip(0..).collect();
    for (mapping, file) in mappings.iter_mut().zip(&snapshot.files) {
        for &index in &mapping.missing_columns {
            if let Some(value) = file.partition_values.get(&columns[index].name).or(fields[index].initial_default.as_ref()) {
                add_constant(&mut mapping.rewrite, &columns[index], value, &file.location)?;
            }
        }
        // In Iceberg's "Column Projection", a partition value yields only to a field ID, and not to the name mapping.
        for (name, value) in &file.partition_values {
            if let Some(&index) = index_by_name.get(name)
                && !mapping.missing_columns.contains(&index)
                && fields[index].id.is_none_or(|id| !mapping.stored_ids.contains(&id))
            {
                mapping.exclude_column(name);
                add_constant(&mut mapping.rewrite, &columns[index], value, &file.location)?;
            }
        }
        for NestedPartitionValue { id, path, value } in &file.nested_partition_values {
            if !mapping.stored_ids.contains(id) {
                let constant = (!value.is_null()).then(|| encode_constant(value, &types::name(&value.data_type()))).transpose();
                let constant = constant.map_err(|error| invalid_value_error(&path.join("."), &error, &file.location))?;
                mapping.rewrite.nested_constants.push((path.clone(), constant));
                mapping.needs_conversion = true;
            }
        }
    }
    Ok((footers, mappings))
}

fn add_constant(rewrite: &mut ParquetRewrite, column: &ColumnSpec, value: &ScalarValue, location: &str) -> Result<(), DataError> {
    // No query can read a column of an unsupported type.
    if !value.is_null() && types::parse(&column.kind).is_some() {
        let constant =
            encode_constant(value, &column.kind).map_err(|error| invalid_value_error(&column.name, &error, location))?;
        rewrite.constants.insert(column.name.clone(), constant);
    }
    Ok(())
}

fn invalid_value_error(column: &str, error: &DataFusionError, location: &str) -> DataError {
    DataError::input(location, format!("invalid value of column `{column}`: {}", error.strip_backtrace()))
}

fn add_deletes(
    rewrite: &mut ParquetRewrite,
    file: &SnapshotFile,
    pins: &DeletePins,
    stores: &StoreRegistry,
) -> Result<(), DataError> {
    for delete in &file.deletes {
        match delete {
            SnapshotDelete::DeltaVector(vector) => {
                rewrite.table.clone_from(&vector.table);
                rewrite.deletion_vector = Some(vector.descriptor.clone());
            }
            SnapshotDelete::OutsideDeltaVector(vector) => {
                rewrite.table.clone_from(&vector.table);
                rewrite.selection_vector = Some(vector.descriptor.clone());
            }
            SnapshotDelete::File { location, content } => {
                let PinnedFile { size, etag, modified_ns, .. } = pins[location].clone();
                let key = stores.resolve(location)?.1.to_string();
                rewrite.delete_files.push(DeleteFile { key, size, etag, modified_ns, content: content.clone() });
            }
        }
    }
    Ok(())
}

fn changes_rows(rewrite: &ParquetRewrite) -> bool {
    rewrite.changes_names() || rewrite.has_deletes() || !rewrite.constants.is_empty()
}

/// Returns whether the files must be converted to Arrow streams.
fn needs_conversion(footers: &FooterSummary, mappings: &[FileMapping], columns: &[ColumnSpec], has_earlier_rules: bool) -> bool {
    let has_stored_names = !mappings.iter().any(|mapping| mapping.rewrite.changes_names());
    footers.is_retyped
        || mappings.iter().any(|mapping| mapping.needs_conversion || (has_earlier_rules && changes_rows(&mapping.rewrite)))
        || (has_stored_names && footers.has_evolved_structs(columns, |data_type| matches!(data_type, DataType::Map(..))))
}

/// Completes the descriptions of converted Delta files as earlier releases did, because data fingerprints cover them.
fn keep_earlier_fingerprint(
    stores: &StoreRegistry,
    root: &str,
    footers: &FooterSummary,
    mappings: &mut [FileMapping],
) -> Result<(), DataError> {
    let is_flat = |FileMapping { rewrite, .. }: &FileMapping| {
        rewrite.column_mapping.is_empty() && rewrite.excluded_columns.is_empty() && !rewrite.has_deletes()
    };
    let is_only_for_nested = !footers.is_retyped && mappings.iter().all(is_flat);
    let url = crate::lake::delta::table_url(stores, root)?;
    for mapping in mappings {
        mapping.rewrite.table = url.to_string();
        mapping.rewrite.is_only_for_nested = is_only_for_nested;
    }
    Ok(())
}

async fn count_deleted_rows(
    context: InferenceContext<'_>,
    snapshot: &TableSnapshot,
    files: &[PinnedFile],
) -> Result<u64, DataError> {
    let mut rows = 0_u64;
    let mut uncounted = Vec::new();
    for (file, pinned) in snapshot.files.iter().zip(files) {
        rows = rows.saturating_add(file.deleted_rows.unwrap_or(0));
        if file.deleted_rows.is_none() && !file.deletes.is_empty() {
            uncounted.push(pinned.clone());
        }
    }
    let runner = TaskRunner::for_footers(context, &uncounted).await;
    let mut counts = runner.run_all(uncounted.into_iter().map(DeletedRowsTask).collect());
    while let Some(count) = counts.try_next().await? {
        rows = rows.saturating_add(count);
    }
    Ok(rows)
}

/// Returns whether a file has exactly the table's columns, including the names of list elements. The result affects how rows
/// are prepared, so changing it would change the models of existing jobs.
fn matches_declared_layout(file_columns: &[ColumnSpec], columns: &[ColumnSpec]) -> bool {
    file_columns.iter().map(ColumnSpec::for_fingerprint).eq(columns.iter().map(ColumnSpec::for_fingerprint))
}

/// Returns the partition columns, and their values in each file.
pub fn partition_values(snapshot: &TableSnapshot) -> TablePartitions {
    let columns: Vec<ColumnSpec> =
        snapshot.columns.iter().filter(|column| column.is_partition).map(|column| column.spec.clone()).collect();
    let values_of = |file: &SnapshotFile| -> Vec<ScalarValue> {
        columns.iter().map(|column| file.partition_values.get(&column.name).cloned().unwrap_or(ScalarValue::Null)).collect()
    };
    let values = snapshot.files.iter().filter(|_| !columns.is_empty()).map(values_of).collect();
    TablePartitions { columns, values }
}

/// Moves a snapshot's partition values into the pins of its files, for the shard reader, which knows only the files that it
/// reads. It finds the columns of these files by name. Other tables are returned unchanged.
pub fn move_partitions_to_files(mut table: OpenTable) -> Result<OpenTable, DataError> {
    if !table.has_log_metadata {
        return Ok(table);
    }
    let TablePartitions { columns, values } = std::mem::take(&mut table.partitions);
    let (positions, columns): (Vec<_>, Vec<_>) = columns.into_iter().partition(|column| column.kind == types::ROW_POSITION);
    for (index, file) in table.files.iter_mut().enumerate() {
        let rewrite = file.decoding.get_or_insert_default().parquet_rewrite.get_or_insert_default();
        rewrite.is_in_place = true;
        for (column, value) in columns.iter().zip(values.get(index).into_iter().flatten()) {
            rewrite.excluded_columns.insert(column.name.clone());
            add_constant(rewrite, column, value, &file.location)?;
        }
    }
    table.partitions.columns = positions;
    Ok(table)
}
