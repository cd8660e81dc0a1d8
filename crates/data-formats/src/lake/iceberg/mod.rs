//! Apache Iceberg tables: a reader for the metadata of format versions 1 to 3, which produces a [`TableSnapshot`].
//!
//! `locations` or `rest` finds the table's `metadata`, which selects a snapshot and a `schema`. `manifests` lists the
//! snapshot's files, `skipping` excludes those that a query does not need, and `deletes` assigns delete files to the rest.
//!
//! [`write`] commits to tables of format version 2, whose files follow a [`layout`].

mod avro;
mod definition;
mod deletes;
pub mod layout;
mod locations;
mod manifest_writer;
mod manifests;
mod metadata;
mod partitions;
mod rest;
mod schema;
mod skipping;
mod transforms;
mod values;
pub mod write;

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::table_version::{TableVersion, unavailable_version};

use crate::inference::schema_tasks::TaskRunner;
use crate::inference::schema_workers::InferenceContext;
use crate::lake::delta::history;
use crate::lake::snapshot::{FilterPlanner, NestedPartitionValue, SnapshotFile, TableSnapshot};
use deletes::DeleteIndex;
use locations::TableLocations;
pub use locations::find_table_directory;
pub(crate) use locations::is_metadata_file;
pub(crate) use manifests::ManifestTask;
use manifests::{FileContent, FileStatistics, ManifestEntry, ManifestReference};
use metadata::{SnapshotMetadata, TableMetadata};
use rest::CatalogTableName;
pub use rest::list_catalog_tables;
use schema::{PrimitiveColumns, PrimitiveFields};
use skipping::MetadataPruner;
use values::PrimitiveType;

/// Returns the version that a table selects. No manifest is read.
pub(crate) async fn resolve_version(
    stores: &StoreRegistry,
    table: &TableSpec,
    job_path: &str,
) -> Result<TableVersion, DataError> {
    Ok(load_metadata(stores, table, job_path).await?.0.select(table.select_version()?, job_path)?.version)
}

/// Returns a table's newest `limit` snapshots, with the columns of a Delta table's history.
pub(crate) async fn read_history(
    stores: &StoreRegistry,
    table: &TableSpec,
    limit: usize,
    job_path: &str,
) -> Result<RecordBatch, DataError> {
    let rows = load_metadata(stores, table, job_path).await?.0.describe_snapshots();
    history::to_batch(&Arc::new(history::history_schema()), &rows[..limit.min(rows.len())])
}

/// Returns the columns from which the partitions of a table's new rows follow.
pub async fn list_partition_columns(stores: &StoreRegistry, table: &TableSpec, job_path: &str) -> Result<Vec<String>, DataError> {
    let (metadata, _) = &*load_metadata(stores, table, job_path).await?;
    let columns = metadata.select(table.select_version()?, job_path)?.schema;
    let spec = partitions::find_spec(&metadata.partition_specs, metadata.default_spec_id);
    Ok(spec
        .map(|spec| layout::IcebergLayout::new("", columns, spec))
        .transpose()?
        .map(|layout| layout.partition_columns)
        .unwrap_or_default())
}

/// Reads the schema and the files of the version that a table selects, without those that the filter of `planner` excludes.
pub(crate) async fn read_snapshot(
    context: InferenceContext<'_>,
    table: &TableSpec,
    planner: Option<&dyn FilterPlanner>,
    job_path: &str,
) -> Result<TableSnapshot, DataError> {
    let (metadata, locations) = &*load_metadata(context.stores, table, job_path).await?;
    let selected = metadata.select(table.select_version()?, job_path)?;
    let invalid = |reason: String| DataError::input(&locations.root, reason);
    let columns = selected.schema.to_columns(metadata.properties.name_mapping.as_deref()).map_err(invalid)?;
    let primitive_columns = selected.schema.list_primitive_columns();
    let column_specs: Vec<_> = columns.iter().map(|column| column.spec.clone()).collect();
    let filter = match planner {
        Some(planner) => planner.plan_filter(context.stores, &column_specs).await,
        None => None,
    };
    let pruner = MetadataPruner { filter, columns: &primitive_columns, specs: &metadata.partition_specs };

    let mut entries = match selected.snapshot {
        None => Vec::new(),
        Some(snapshot) => read_entries(context, snapshot, locations, &pruner).await.map_err(|error| match error {
            DataError::NotFound { .. } => unavailable_version(job_path, snapshot.snapshot_id, &error.to_string()).into(),
            other => other,
        })?,
    };
    entries.sort_by(|a, b| a.path.cmp(&b.path));
    let (data_files, delete_files): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.content == FileContent::Data);
    let delete_index = DeleteIndex::new(&delete_files, &metadata.partition_specs, locations)?;

    let primitive_fields = selected.schema.list_primitive_fields();
    let mut files = Vec::with_capacity(data_files.len());
    for entry in &data_files {
        entry.check_readable("parquet")?;
        let (deletes, deleted_rows) = delete_index.find_deletes(entry)?;
        let mut file = SnapshotFile {
            location: locations.resolve(&entry.path)?,
            deletes,
            deleted_rows,
            stored_rows: Some(entry.rows),
            ..Default::default()
        };
        add_partition_values(&mut file, entry, metadata, &primitive_columns, &primitive_fields).map_err(invalid)?;
        files.push(file);
    }
    Ok(TableSnapshot { version: selected.version, root: locations.root.clone(), columns, files, statistics: None })
}

/// Reads the metadata once for a statement. Every location in it is checked when it is resolved.
async fn load_metadata(
    stores: &StoreRegistry,
    table: &TableSpec,
    job_path: &str,
) -> Result<Arc<(TableMetadata, TableLocations)>, DataError> {
    let description = format!("{:?}", (&table.path, &table.connection, &table.table));
    stores.read_once(&description, read_metadata(stores, table, job_path).map_ok(Arc::new)).await
}

async fn read_metadata(
    stores: &StoreRegistry,
    table: &TableSpec,
    job_path: &str,
) -> Result<(TableMetadata, TableLocations), DataError> {
    let Some(connection) = &table.connection else {
        return locations::read_metadata_file(stores, &table.path, job_path).await;
    };
    let Some(name) = &table.table else {
        let error = JobError::at(job_path, format!("connection `{connection}` is an Iceberg catalog, which cannot run a query"));
        return Err(error.hint("set `table: NAMESPACE.TABLE`").into());
    };
    let name = CatalogTableName::parse(connection, name, job_path)?;
    let Some(text) = name.load(stores).await? else {
        let error = JobError::at(job_path, format!("the catalog `{connection}` has no table `{}`", name.qualified));
        return Err(error.hint(format!("list its tables with SHOW TABLES IN {connection}.{}", name.split().0)).into());
    };
    let config = stores.resolve_connection(connection).await?;
    let metadata =
        TableMetadata::parse(text.as_bytes()).map_err(|reason| DataError::input(name.to_string(), config.redact(&reason)))?;
    let locations = TableLocations::new(stores, &metadata, None)?;
    Ok((metadata, locations))
}

/// Reads the live entries of a snapshot that remain after pruning. Workers read the manifests if there are many.
async fn read_entries(
    context: InferenceContext<'_>,
    snapshot: &SnapshotMetadata,
    locations: &TableLocations,
    pruner: &MetadataPruner<'_>,
) -> Result<Vec<ManifestEntry>, DataError> {
    let references = match (&snapshot.manifest_list, &snapshot.manifests, pruner.specs) {
        (Some(list), ..) => manifests::read_manifest_list(context.stores, &locations.resolve(list)?).await?,
        (None, Some(paths), [spec]) => paths
            .iter()
            .map(|path| ManifestReference { path: path.clone(), spec_id: spec.spec_id, ..Default::default() })
            .collect(),
        _ => {
            let message = format!(
                "Iceberg snapshot {} has no manifest list; commit to the table with a current writer",
                snapshot.snapshot_id
            );
            return Err(DataError::input(&locations.root, message));
        }
    };
    let references = pruner.prune(references);

    // Pinning checks each location against the caller's stores, which may allow less than those of a worker.
    let pin = |reference: ManifestReference| async move {
        let file = PinnedFile::pin(context.stores, &locations.resolve(&reference.path)?, String::new()).await?;
        Ok::<_, DataError>(ManifestTask { file, reference })
    };
    let tasks: Vec<ManifestTask> =
        futures::stream::iter(references).map(pin).buffered(MAX_CONCURRENT_OPENS).boxed().try_collect().await?;
    let files: Vec<PinnedFile> = tasks.iter().map(|task| task.file.clone()).collect();
    let runner = TaskRunner::for_contents(context, &files).await;
    let mut outputs = match runner.is_distributed() {
        true => runner.run_all(tasks),
        false => futures::stream::iter(tasks).map(move |task| runner.run(task)).buffered(MAX_CONCURRENT_OPENS).boxed(),
    };

    let mut entries = Vec::new();
    while let Some(manifest) = outputs.try_next().await? {
        for mut entry in pruner.prune(manifest) {
            // The statistics are most of an entry's size, and only those of delete files are needed again.
            if entry.content == FileContent::Data {
                entry.statistics = FileStatistics::default();
            }
            entries.push(entry);
        }
    }
    Ok(entries)
}

/// Gives a data file the values of its identity partitions.
fn add_partition_values(
    file: &mut SnapshotFile,
    entry: &ManifestEntry,
    metadata: &TableMetadata,
    columns: &PrimitiveColumns,
    nested_fields: &PrimitiveFields,
) -> Result<(), String> {
    let spec = partitions::find_spec(&metadata.partition_specs, entry.spec_id);
    let spec = spec.ok_or_else(|| format!("the Iceberg metadata lacks partition spec {} of {}", entry.spec_id, entry.path))?;
    for (position, field) in spec.fields.iter().enumerate().filter(|(_, field)| field.is_identity()) {
        let decode = |name: &str, primitive: &PrimitiveType| {
            let value = entry.partition.get(&field.id(position)).and_then(|value| match value {
                Some(bytes) => primitive.decode_binary(bytes),
                None => primitive.null_value(),
            });
            value
                .ok_or_else(|| format!("the Iceberg manifest has no valid value of partition column `{name}` for {}", entry.path))
        };
        // The source may have been dropped.
        let Some(id) = field.source_id else { continue };
        if let Some((name, primitive)) = columns.get(&id) {
            file.partition_values.insert(name.clone(), decode(name, primitive)?);
        } else if let Some((path, primitive)) = nested_fields.get(&id) {
            // A nested UUID is read as bytes.
            let is_uuid = matches!(primitive.0, DataType::FixedSizeBinary(_));
            let bytes = PrimitiveType(DataType::Binary);
            let value = decode(&path.join("."), if is_uuid { &bytes } else { primitive })?;
            file.nested_partition_values.push(NestedPartitionValue { id, path: path.clone(), value });
        }
    }
    Ok(())
}
