//! Delta time travel: loads the selected version of a table, and describes it as a [`TableSnapshot`].

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema, TimeUnit};
use chrono::DateTime;
use datafusion::common::ScalarValue;
use delta_kernel::actions::deletion_vector::DeletionVectorDescriptor;
use delta_kernel::engine::arrow_conversion::TryIntoArrow;
use delta_kernel::history_manager::error::LogHistoryError;
use delta_kernel::history_manager::{HistoryCommitType, latest_version_as_of};
use delta_kernel::schema::{DataType as DeltaType, StructField};
use delta_kernel::table_features::ColumnMappingMode;
use delta_kernel::{KernelError, KernelResult, Snapshot, SnapshotRef};
use roaring::RoaringTreemap;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedObject;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_table_spec::table_version::{TableVersion, VersionSelector, unavailable_version};
use sheaf_table_spec::{TableFormat, TableSpec};
use url::Url;

use super::engine::KernelEngine;
use super::log::DeltaDataFile;
use super::log_listing::LogListing;
use super::replay_cache::{active_files, load_listed};
use super::skipping::LogStatistics;
use super::statement_rows::{ROW_TRACKING_COLUMNS, ROW_TRACKING_DEFAULTS, find_row_tracking_names};
use super::{flatten_error, open_table, table_error, url_to_location};
use crate::hive_paths::parse_value;
use crate::lake::snapshot::{DeltaVector, SnapshotColumn, SnapshotDelete, SnapshotField, SnapshotFile, TableSnapshot};
use crate::types::{self, ColumnSpec};

/// The log of one table.
struct DeltaLog<'a> {
    stores: &'a StoreRegistry,
    engine: KernelEngine,
    url: Url,
    directory: &'a str,
}

impl<'a> DeltaLog<'a> {
    fn open(stores: &'a StoreRegistry, directory: &'a str) -> Result<Self, DataError> {
        open_table(stores, directory).map(|(engine, url)| Self { stores, engine, url, directory })
    }

    /// Runs calls of the kernel, which block.
    async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut KernelEngine) -> KernelResult<T> + Send + 'static,
    ) -> Result<T, DataError> {
        let mut engine = self.engine.clone();
        let result =
            tokio::task::spawn_blocking(move || call(&mut engine)).await.map_err(|e| DataError::internal(self.directory, e))?;
        result.map_err(|error| table_error(self.directory, "readable as", error))
    }

    async fn load_version(&mut self, version: Option<u64>) -> Result<SnapshotRef, DataError> {
        let listing = LogListing::read_for(self.stores, self.directory, version).await?;
        let (stores, url) = (self.stores.clone(), self.url.clone());
        let snapshot;
        (snapshot, self.engine) =
            self.run(move |engine| Ok((load_listed(&stores, &listing, &url, version, engine)?, engine.clone()))).await?;
        Ok(snapshot)
    }

    async fn load_latest(&mut self) -> Result<SnapshotRef, DataError> {
        self.load_version(None).await
    }

    async fn load(&mut self, selector: VersionSelector<'_>, job_path: &str) -> Result<SnapshotRef, DataError> {
        let version = match selector {
            VersionSelector::Latest => None,
            VersionSelector::Version(version) => Some(version),
            VersionSelector::Pinned(pinned) => pinned.version,
            VersionSelector::AsOf { millis } => Some(self.find_version_at(millis, job_path).await?),
        };
        let Some(version) = version else { return self.load_latest().await };
        let number = u64::try_from(version).map_err(|_| unavailable_version(job_path, version, "versions start at 0"))?;
        let cause = match self.load_version(Some(number)).await {
            Err(DataError::Input { message, .. }) => message,
            other => return other,
        };
        let latest = self.load_latest().await?.version();
        let cause = match number > latest {
            true => format!("the latest version is {latest}"),
            false => format!("its log has expired or is damaged ({cause})"),
        };
        Err(unavailable_version(job_path, version, &cause).into())
    }

    async fn find_version_at(&mut self, millis: i64, job_path: &str) -> Result<i64, DataError> {
        let latest = self.load_latest().await?;
        let is_too_early = |error: &KernelError| matches!(error, KernelError::LogHistory(cause) if matches!(**cause, LogHistoryError::TimestampOutOfRange { .. }));
        let search =
            move |engine: &mut KernelEngine| match latest_version_as_of(&latest, engine, millis, HistoryCommitType::Published) {
                Err(error) if is_too_early(&error) => Ok(None),
                other => other.map(|commit| Some(commit.version as i64)),
            };
        self.run(search).await?.ok_or_else(|| {
            let time = DateTime::from_timestamp_millis(millis).unwrap_or_default();
            let error = JobError::at(job_path, format!("the table retains no version from {time} or before"));
            error.hint("choose a later time, or a version by its number").into()
        })
    }
}

/// Returns the selected version of the table in a directory, without reading its list of files.
pub(crate) async fn resolve_version(
    stores: &StoreRegistry,
    directory: &str,
    selector: VersionSelector<'_>,
    job_path: &str,
) -> Result<TableVersion, DataError> {
    let snapshot = load_snapshot(stores, directory, selector, job_path).await?;
    Ok(identify(&snapshot))
}

pub(super) async fn load_snapshot(
    stores: &StoreRegistry,
    directory: &str,
    selector: VersionSelector<'_>,
    job_path: &str,
) -> Result<SnapshotRef, DataError> {
    DeltaLog::open(stores, directory)?.load(selector, job_path).await
}

/// Reads the version that a table selects. `directory` is its canonical location.
pub async fn read_snapshot(
    stores: &StoreRegistry,
    directory: &str,
    table: &TableSpec,
    job_path: &str,
) -> Result<TableSnapshot, DataError> {
    let mut log = DeltaLog::open(stores, directory)?;
    let version = log.load(table.select_version()?, job_path).await?;
    let (stores, replayed) = (stores.clone(), Arc::clone(&version));
    let entries = log.run(move |engine| active_files(&stores, &replayed, engine)).await?;
    let Some(names) = find_row_tracking_names(&version).filter(|_| table.reads_row_ids) else {
        return describe_snapshot(&version, directory, entries);
    };

    let defaults: Vec<_> = entries.iter().map(|entry| entry.row_tracking.unzip()).collect();
    let mut snapshot = describe_snapshot(&version, directory, entries)?;
    for index in 0..names.len() {
        snapshot.add_column(ROW_TRACKING_COLUMNS[index], &DataType::Int64, Some(&names[index]));
        snapshot.add_column(ROW_TRACKING_DEFAULTS[index], &DataType::Int64, None);
    }
    for (file, values) in snapshot.files.iter_mut().zip(defaults) {
        let values = <[_; 2]>::from(values).map(ScalarValue::Int64);
        file.partition_values.extend(ROW_TRACKING_DEFAULTS.map(str::to_owned).into_iter().zip(values));
    }
    Ok(snapshot)
}

/// Describes some files of a table as a snapshot with the columns of one of its versions.
pub(super) fn describe_snapshot(
    version: &Snapshot,
    directory: &str,
    entries: Vec<DeltaDataFile>,
) -> Result<TableSnapshot, DataError> {
    let columns = describe_columns(version).map_err(|error| table_error(directory, "readable as", error))?;
    let (partitions, stored): (Vec<_>, Vec<_>) = columns.iter().cloned().partition(|column| column.is_partition);
    let files = entries.iter().map(|entry| describe_file(entry, &partitions, version.table_root())).collect::<Result<_, _>>()?;
    let statistics = Box::new(LogStatistics::new(stored, entries));
    Ok(TableSnapshot { version: identify(version), root: directory.to_owned(), columns, files, statistics: Some(statistics) })
}

/// Returns the URL of the table in a directory.
pub(crate) fn table_url(stores: &StoreRegistry, directory: &str) -> Result<Url, DataError> {
    Ok(DeltaLog::open(stores, directory)?.url)
}

fn identify(snapshot: &Snapshot) -> TableVersion {
    let table_id = snapshot.table_configuration().metadata().id().to_owned();
    TableVersion { format: TableFormat::Delta, table_id, version: Some(snapshot.version() as i64), schema_id: None }
}

fn describe_columns(snapshot: &Snapshot) -> KernelResult<Vec<SnapshotColumn>> {
    let schema = snapshot.schema();
    let arrow_schema: Schema = schema.as_ref().try_into_arrow()?;
    let configuration = snapshot.table_configuration();
    let columns = schema.fields().zip(arrow_schema.fields()).map(|(field, arrow_field)| SnapshotColumn {
        spec: ColumnSpec::from_file(field.name().clone(), source_type_name(arrow_field.data_type()), arrow_field.data_type()),
        field: describe_field(field, configuration.column_mapping_mode()),
        is_partition: configuration.metadata().partition_columns().contains(field.name()),
    });
    Ok(columns.collect())
}

fn describe_field(field: &StructField, mode: ColumnMappingMode) -> SnapshotField {
    SnapshotField {
        name: field.name().clone(),
        id: field.column_mapping_id().filter(|_| mode == ColumnMappingMode::Id).and_then(|id| i32::try_from(id).ok()),
        physical_names: vec![field.physical_name(mode).to_owned()],
        ..describe_type(field.data_type(), mode)
    }
}

/// Returns a field that has only its children.
fn describe_type(data_type: &DeltaType, mode: ColumnMappingMode) -> SnapshotField {
    let children = match data_type {
        DeltaType::Struct(fields) => fields.fields().map(|field| describe_field(field, mode)).collect(),
        DeltaType::Array(array) => vec![describe_type(&array.element_type, mode)],
        DeltaType::Map(map) => vec![describe_type(&map.key_type, mode), describe_type(&map.value_type, mode)],
        _ => Vec::new(),
    };
    SnapshotField { children, ..SnapshotField::default() }
}

pub(super) fn describe_file(
    entry: &DeltaDataFile,
    partitions: &[SnapshotColumn],
    table: &Url,
) -> Result<SnapshotFile, DataError> {
    let location = url_to_location(&entry.url)?;
    let mut partition_values = BTreeMap::new();
    for SnapshotColumn { spec, field, .. } in partitions {
        // The protocol treats an empty string as null.
        let text =
            entry.partition_values.get(&field.physical_names[0]).and_then(Option::as_deref).filter(|text| !text.is_empty());
        let data_type = types::parse(&spec.kind).unwrap_or(DataType::Utf8);
        let value = parse_value(text, &data_type);
        if value.data_type() != data_type {
            let message = format!(
                "the Delta log has `{value}` for the partition column `{}`, which is not a valid {}; write the partition again",
                spec.name, spec.kind
            );
            return Err(DataError::input(&location, message));
        }
        partition_values.insert(spec.name.clone(), value);
    }
    let mut deletes = Vec::new();
    if let Some(vector) = &entry.deletion_vector {
        let descriptor = vector.descriptor.to_string();
        let url = parse_descriptor(&descriptor).and_then(|vector| vector.absolute_path(table));
        let vector_location = url.map_err(|error| vector_error(&location, error))?.as_ref().map(url_to_location).transpose()?;
        deletes.push(SnapshotDelete::DeltaVector(DeltaVector {
            table: table.to_string(),
            descriptor,
            location: vector_location,
        }));
    }
    Ok(SnapshotFile {
        location,
        partition_values,
        nested_partition_values: Vec::new(),
        deletes,
        deleted_rows: entry.deletion_vector.as_ref().map(|vector| vector.rows),
        stored_rows: entry.count_stored_rows(),
    })
}

/// Returns the locations of the data file at a `path` of the log, and of its deletion vector if that is in a file.
pub(super) fn locate_objects(table: &Url, path: &str, vector: Option<&serde_json::Value>) -> Result<Vec<String>, DataError> {
    let mut urls = vec![table.join(path).map_err(|error| DataError::input(path, error.to_string()))?];
    if let Some(descriptor) = vector {
        let url = parse_descriptor(&descriptor.to_string()).and_then(|vector| vector.absolute_path(table));
        urls.extend(url.map_err(|error| vector_error(path, error))?);
    }
    urls.iter().map(url_to_location).collect()
}

fn parse_descriptor(descriptor: &str) -> KernelResult<DeletionVectorDescriptor> {
    Ok(serde_json::from_str(descriptor)?)
}

/// Keeps a failure of the store, which is retried, apart from a damaged vector.
fn vector_error(data_file: &str, error: KernelError) -> DataError {
    let message = format!("cannot read the deletion vector: {error}");
    match table_error(data_file, "readable as", error) {
        DataError::Input { .. } => DataError::input(data_file, message),
        other => other,
    }
}

/// Reads the deletion vector of a data file of the table at the URL `table`.
pub(crate) async fn read_deletion_vector(
    object: &PinnedObject,
    table: &str,
    descriptor: &str,
) -> Result<RoaringTreemap, DataError> {
    let location = &object.file().location;
    let table = Url::parse(table).map_err(|e| DataError::internal(location, e))?;
    let root = table.join("/").map_err(|e| DataError::internal(location, e))?;
    load_vector(KernelEngine::new(object.store(), root), table, descriptor, location).await
}

/// Reads the deletion vector of the data file at `location`.
pub(super) async fn load_vector(
    engine: KernelEngine,
    table: Url,
    descriptor: &str,
    location: &str,
) -> Result<RoaringTreemap, DataError> {
    let vector = parse_descriptor(descriptor).map_err(|error| vector_error(location, error))?;
    let read = move || -> KernelResult<RoaringTreemap> {
        // The kernel uses an older version of roaring, which has the same serialized form.
        let mut bytes = Vec::new();
        vector.read(Arc::new(engine), &table).map_err(flatten_error)?.serialize_into(&mut bytes)?;
        Ok(RoaringTreemap::deserialize_from(bytes.as_slice())?)
    };
    let result = tokio::task::spawn_blocking(read).await;
    result.unwrap_or_else(|panic| Err(KernelError::generic(panic))).map_err(|error| vector_error(location, error))
}

/// Returns the name of the type that a column has when it is read from the Parquet files.
fn source_type_name(declared: &DataType) -> String {
    let normalized = match declared {
        DataType::Timestamp(TimeUnit::Microsecond, Some(_)) => {
            DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into()))
        }
        // A `void` column has only nulls. As in other formats, it is read as strings.
        DataType::Null => DataType::Utf8,
        other => other.clone(),
    };
    types::name(&types::source_type(&normalized).unwrap_or(normalized))
}
