//! The actions of one commit to the Delta log.
//!
//! Sheaf builds them itself because the kernel's transactions reject writer versions 3 to 6 and every overwrite of a table with a
//! change data feed, cannot tag files, and create tables with protocol 3/7 only. An append or overwrite copies no rows, so a
//! change data feed needs no change files: readers derive the inserts and deletes from the `add` and `remove` actions.

use std::collections::BTreeMap;

use chrono::Utc;
use delta_kernel::table_features::TableFeature;
use delta_kernel::{KernelError, KernelResult, Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::table_change::ChangeOperation;
use sheaf_table_spec::{WriteMode, WriteOptions};

use super::engine::KernelEngine;
use super::layout::DeltaLayout;
use super::local_times::needs_feature;
use super::log::{DeltaDataFile, WRITER_TAG};
use super::properties::{MAPPING_MODE, maps_columns, set_property};
use super::protocol::add_feature;
use super::statement_rows::find_row_tracking_names;
use super::transactions::transaction_id;
use super::url_to_location;
use crate::lake::delta::layout::PartitionValues;
use crate::lake::delta::statistics::FileDescription;
use crate::lake::write_scope::WriteScope;

/// The `engineInfo` of commits.
const ENGINE_INFO: &str = concat!("sheaf/", env!("CARGO_PKG_VERSION"));

/// The metadata domain that stores the highest row id of a table with row tracking.
const ROW_TRACKING_DOMAIN: &str = "delta.rowTracking";

/// The JSON configuration of the [`ROW_TRACKING_DOMAIN`] metadata domain.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RowTrackingDomain {
    row_id_high_water_mark: i64,
}

/// Data files that have been written but not yet committed.
#[derive(Debug)]
pub(super) struct PendingCommit {
    pub(super) options: DeltaWriteOptions,
    /// The layout that the files were written with.
    pub(super) layout: DeltaLayout,
    pub(super) files: Vec<NewDataFile>,
}

impl PendingCommit {
    /// Returns the new files that are not change files.
    fn data_files(&self) -> impl Iterator<Item = &NewDataFile> {
        self.files.iter().filter(|file| !file.description.is_change)
    }

    /// Returns the actions that create the table at `location`. It gets the lowest protocol version for its types and
    /// properties.
    pub(super) fn create_actions(&self, location: &str) -> KernelResult<Vec<Value>> {
        let now = Utc::now().timestamp_millis();
        let mut metadata = json!({
            "id": derive_uuid(&format!("{location} {} {now}", self.options.run)),
            "format": {"provider": "parquet", "options": {}},
            "schemaString": serde_json::to_string(&self.layout.schema)?,
            "partitionColumns": self.layout.partition_columns,
            "configuration": {},
            "createdTime": now,
        });
        let mut protocol = json!({"minReaderVersion": 1, "minWriterVersion": 1});
        for (key, value) in &self.options.options.properties {
            set_property(&mut metadata, &mut protocol, key, value)?;
        }
        if self.layout.schema.fields().any(|column| needs_feature(column.data_type())) {
            add_feature(&mut protocol, "timestampNtz");
        }
        let mut actions = vec![
            json!({"commitInfo": self.commit_info("CREATE TABLE", now)}),
            json!({"protocol": protocol}),
            json!({"metaData": metadata}),
        ];
        actions.extend(self.transaction_actions(now));
        actions.extend(self.files.iter().map(|file| json!({"add": self.add_action(file, now)})));
        Ok(actions)
    }

    /// Returns the actions of the version that follows a snapshot. This function blocks.
    pub(super) fn update_actions(
        &self,
        snapshot: &Snapshot,
        engine: &KernelEngine,
        removed: &[DeltaDataFile],
    ) -> KernelResult<Vec<Value>> {
        let (table, now) = (snapshot.table_configuration(), Utc::now().timestamp_millis());
        let kept_files = self.options.scope.rewrite.as_ref().map_or(0, |rewrite| rewrite.vectors.len());
        let mut info = self.commit_info("WRITE", now);
        info["readVersion"] = json!(self.options.scope.read.as_ref().map_or(snapshot.version(), |read| read.version));
        info["operationMetrics"]["numRemovedFiles"] = json!(removed.len().saturating_sub(kept_files).to_string());
        // In-commit timestamps must increase strictly.
        if let Some(previous) = snapshot.reader().get_in_commit_timestamp(engine)? {
            info["inCommitTimestamp"] = json!(now.max(previous + 1));
        }
        if table.is_feature_enabled(&TableFeature::RowTracking) {
            // A statement stores the IDs of the rows that it copies or updates.
            let is_preserved = self.options.scope.rewrite.is_none() || find_row_tracking_names(snapshot).is_some();
            info["tags"] = json!({"delta.rowTracking.preserved": is_preserved.to_string()});
        }
        // With in-commit timestamps, `commitInfo` must be the first action.
        let mut actions = vec![json!({"commitInfo": info})];
        actions.extend(self.transaction_actions(now));
        let mut metadata = serde_json::to_value(table.metadata())?;
        // Another writer may have made the same change.
        if self.layout.schema_change.as_ref().is_some_and(|change| change.previous == *table.metadata()) {
            self.layout.store_definition(&mut metadata)?;
        }
        actions.extend(metadata_actions(snapshot, metadata, &self.options.options.properties)?);
        let partition_columns = DeltaLayout::from_snapshot(snapshot).physical_partition_columns();
        actions.extend(removed.iter().map(|file| json!({"remove": self.remove_action(file, &partition_columns, now)})));
        for file in removed {
            let location = url_to_location(&file.url).map_err(KernelError::generic_err)?;
            if let Some(vector) = self.options.scope.rewrite.as_ref().and_then(|rewrite| rewrite.vectors.get(&location)) {
                let mut add = add_existing_file(file, &partition_columns);
                vector.attach(&mut add)?;
                actions.push(json!({"add": add}));
            }
        }
        for file in self.files.iter().filter(|file| file.description.is_change) {
            let FileDescription { partition_values, size, .. } = &file.description;
            actions.push(
                json!({"cdc": {"path": file.path, "partitionValues": partition_values, "size": size, "dataChange": false}}),
            );
        }
        let mut adds: Vec<Value> = self.data_files().map(|file| self.add_action(file, now)).collect();
        let is_suspended = snapshot.table_properties().row_tracking_suspended == Some(true);
        if table.is_feature_supported(&TableFeature::RowTracking) && !is_suspended {
            actions.push(self.assign_row_ids(&mut adds, snapshot, engine)?);
        }
        actions.extend(adds.into_iter().map(|add| json!({"add": add})));
        Ok(actions)
    }

    /// Gives each `add` action its range of row ids, and returns the action that raises the high-water mark.
    fn assign_row_ids(&self, adds: &mut [Value], snapshot: &Snapshot, engine: &KernelEngine) -> KernelResult<Value> {
        let mut domain = match snapshot.reader().get_domain_metadata_internal(ROW_TRACKING_DOMAIN, engine)? {
            Some(text) => serde_json::from_str(&text)?,
            None => RowTrackingDomain { row_id_high_water_mark: -1 },
        };
        for (add, file) in adds.iter_mut().zip(self.data_files()) {
            add["baseRowId"] = json!(domain.row_id_high_water_mark + 1);
            add["defaultRowCommitVersion"] = json!(snapshot.version() + 1);
            domain.row_id_high_water_mark = domain.row_id_high_water_mark.saturating_add_unsigned(file.rows);
        }
        let configuration = serde_json::to_string(&domain)?;
        Ok(json!({"domainMetadata": {"domain": ROW_TRACKING_DOMAIN, "configuration": configuration, "removed": false}}))
    }

    /// Returns the entry of the table's history. As in Spark, its parameters and metrics are strings.
    fn commit_info(&self, operation: &str, now: i64) -> Value {
        let DeltaWriteOptions { mode, options, scope, .. } = &self.options;
        let is_append = *mode == WriteMode::Append;
        let mut parameters = json!({});
        let added_files = self.data_files().count() as u64;
        let mut metrics = vec![("numAddedFiles", added_files), ("numOutputRows", self.data_files().map(|file| file.rows).sum())];
        let predicate = if let Some(rewrite) = &scope.rewrite {
            let counts = rewrite.counts;
            match rewrite.operation {
                ChangeOperation::Merge => metrics.extend([
                    ("numTargetRowsUpdated", counts.num_updated_rows),
                    ("numTargetRowsDeleted", counts.num_deleted_rows),
                    ("numTargetRowsInserted", counts.num_inserted_rows),
                ]),
                ChangeOperation::Update => metrics.push(("numUpdatedRows", counts.num_updated_rows)),
                ChangeOperation::Delete => metrics.push(("numDeletedRows", counts.num_deleted_rows)),
                ChangeOperation::Optimize | ChangeOperation::AddConstraint => {}
                ChangeOperation::Replace => {
                    parameters["mode"] = json!("Overwrite");
                    metrics.push(("numDeletedRows", counts.num_deleted_rows));
                }
            }
            let change_files = self.files.len() as u64 - added_files;
            let optional = [("numAddedChangeFiles", change_files), ("numDeletionVectorsAdded", rewrite.vectors.len() as u64)];
            metrics.extend(optional.into_iter().filter(|(_, count)| *count > 0));
            rewrite.condition.clone()
        } else {
            metrics.push(("numFiles", added_files));
            parameters["mode"] = json!(if is_append { "Append" } else { "Overwrite" });
            options.replace_where.as_deref().map(|sql| SqlQuery::decode(sql).as_written())
        };
        if let Some(predicate) = predicate {
            parameters["predicate"] = json!(predicate);
        }

        let metrics: Value = metrics.into_iter().map(|(name, count)| (name, count.to_string())).collect();
        let mut info = json!({
            "timestamp": now,
            "operation": scope.rewrite.as_ref().map_or(operation, |rewrite| rewrite.operation.name()),
            "operationParameters": parameters,
            "operationMetrics": metrics,
            "isBlindAppend": is_append && scope.read.is_none(),
            "engineInfo": ENGINE_INFO,
        });
        if let Some(text) = &options.user_metadata {
            info["userMetadata"] = json!(text);
        }
        info
    }

    /// Returns the `txn` actions. The first records that this run has committed and how many rows it wrote.
    fn transaction_actions(&self, now: i64) -> Vec<Value> {
        let rows: u64 = self.files.iter().map(|file| file.rows).sum();
        let mut actions = vec![json!({"txn": {"appId": transaction_id(&self.options.run), "version": rows, "lastUpdated": now}})];
        if let Some(own) = &self.options.options.transaction {
            actions.push(json!({"txn": {"appId": own.app_id, "version": own.version, "lastUpdated": now}}));
        }
        actions
    }

    fn add_action(&self, file: &NewDataFile, now: i64) -> Value {
        json!({
            "path": file.path,
            "partitionValues": file.description.partition_values,
            "size": file.description.size,
            "modificationTime": now,
            "dataChange": !self.options.scope.is_compaction(),
            "stats": file.description.statistics,
            "tags": {WRITER_TAG: self.options.writer},
        })
    }

    fn remove_action(&self, file: &DeltaDataFile, partition_columns: &[String], now: i64) -> Value {
        let mut remove = describe_existing_file(file, partition_columns);
        remove["deletionTimestamp"] = json!(now);
        remove["dataChange"] = json!(!self.options.scope.is_compaction());
        remove["extendedFileMetadata"] = json!(true);
        remove
    }
}

/// Returns the actions that give a table this metadata with further properties, unless it has them.
pub(super) fn metadata_actions(
    snapshot: &Snapshot,
    mut metadata: Value,
    properties: &BTreeMap<String, String>,
) -> KernelResult<Vec<Value>> {
    let table = snapshot.table_configuration();
    let old_protocol = serde_json::to_value(table.protocol())?;
    let mut protocol = old_protocol.clone();
    for (key, value) in properties {
        set_property(&mut metadata, &mut protocol, key, value)?;
    }
    let old_metadata = serde_json::to_value(table.metadata())?;
    if maps_columns(&old_metadata) && metadata["configuration"][MAPPING_MODE] != old_metadata["configuration"][MAPPING_MODE] {
        let error = JobError::at("", format!("`{MAPPING_MODE}` cannot be changed once the table maps its columns"));
        return Err(KernelError::generic_err(DataError::from(error.hint("copy the rows to a new table"))));
    }

    let mut actions = Vec::new();
    if protocol != old_protocol {
        actions.push(json!({"protocol": protocol}));
    }
    if metadata != old_metadata {
        actions.push(json!({"metaData": metadata}));
    }
    Ok(actions)
}

/// Returns the `add` action that puts a file back into its table.
pub(super) fn add_existing_file(file: &DeltaDataFile, partition_columns: &[String]) -> Value {
    let mut add = describe_existing_file(file, partition_columns);
    add["modificationTime"] = json!(file.modified_ms);
    add["dataChange"] = json!(true);
    add["stats"] = json!(file.statistics);
    if !file.tags.is_empty() {
        add["tags"] = json!(file.tags);
    }
    if let Some(provider) = &file.clustering_provider {
        add["clusteringProvider"] = json!(provider);
    }
    add
}

/// Returns the fields that the `add` and the `remove` action of a file share.
fn describe_existing_file(file: &DeltaDataFile, partition_columns: &[String]) -> Value {
    let value = |name: &String| (name.clone(), file.partition_values.get(name).cloned().flatten());
    let values: PartitionValues = partition_columns.iter().map(value).collect();
    let mut action = json!({"path": file.path, "partitionValues": values, "size": file.size});
    // A file is identified by its path together with its deletion vector.
    if let Some(vector) = &file.deletion_vector {
        action["deletionVector"] = vector.descriptor.clone();
    }
    if let Some((base_row_id, version)) = file.row_tracking {
        action["baseRowId"] = json!(base_row_id);
        action["defaultRowCommitVersion"] = json!(version);
    }
    action
}

/// Derives a UUID from a string that is unique to the new table or column.
pub(super) fn derive_uuid(seed: &str) -> String {
    let digest = Sha256::digest(seed.as_bytes());
    let mut id: [u8; 16] = std::array::from_fn(|index| digest[index]);
    // These bits are the version and the variant of a random UUID.
    id[6] = id[6] & 0x0f | 0x40;
    id[8] = id[8] & 0x0f | 0x80;
    format_uuid(id)
}

pub(super) fn format_uuid(id: [u8; 16]) -> String {
    let hex = format!("{:032x}", u128::from_be_bytes(id));
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// A data file to add to a Delta table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewDataFile {
    /// The path relative to the table's directory.
    pub path: String,
    /// The number of rows in the file.
    pub rows: u64,
    /// The file's size, partition values and statistics.
    pub description: FileDescription,
}

/// Identifies the writer of a commit and its write mode.
#[derive(Debug, Clone, Default)]
pub struct DeltaWriteOptions {
    /// The id of the run, which is one execution of the writing job. A run commits at most once.
    pub run: String,
    /// The job section or model that owns the new files.
    pub writer: String,
    /// Determines whether the table's existing rows are kept or replaced.
    pub mode: WriteMode,
    /// The partition columns of a new table.
    pub partition_by: Vec<String>,
    /// The options that the job sets.
    pub options: WriteOptions,
    /// The rows that the write has read, and those that it replaces.
    pub scope: WriteScope,
}
