//! Iceberg table metadata: the JSON document that lists schemas, partition specs and snapshots, and time travel in it.

use std::collections::{BTreeMap, HashMap};

use chrono::DateTime;
use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_errors::JobError;
use sheaf_table_spec::TableFormat;
use sheaf_table_spec::table_version::{TableVersion, VersionSelector, unavailable_version};

use super::partitions::{PartitionField, PartitionSpec};
use super::schema::TableSchema;

const MAX_FORMAT_VERSION: u32 = 3;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct MetadataHeader {
    format_version: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct TableMetadata {
    table_uuid: Option<String>,
    pub(super) location: String,
    #[serde(default)]
    schemas: Vec<TableSchema>,
    current_schema_id: Option<i32>,
    #[serde(default)]
    pub(super) partition_specs: Vec<PartitionSpec>,
    #[serde(default)]
    pub(super) default_spec_id: i32,
    #[serde(default)]
    pub(super) properties: TableProperties,
    current_snapshot_id: Option<i64>,
    last_sequence_number: Option<i64>,
    snapshots: Option<Vec<SnapshotMetadata>>,
    snapshot_log: Option<Vec<SnapshotLogEntry>>,
    /// The predecessor of `schemas` in format version 1.
    schema: Option<TableSchema>,
    /// The predecessor of `partition_specs` in format version 1.
    partition_spec: Option<Vec<PartitionField>>,
}

#[derive(Default, Deserialize)]
pub(super) struct TableProperties {
    #[serde(rename = "schema.name-mapping.default")]
    pub(super) name_mapping: Option<String>,
    #[serde(rename = "write.metadata.path")]
    pub(super) metadata_path: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SnapshotMetadata {
    pub(super) snapshot_id: i64,
    parent_snapshot_id: Option<i64>,
    #[serde(default)]
    sequence_number: i64,
    timestamp_ms: i64,
    summary: Option<BTreeMap<String, Value>>,
    schema_id: Option<i32>,
    pub(super) manifest_list: Option<String>,
    /// The predecessor of `manifest_list` in format version 1.
    pub(super) manifests: Option<Vec<String>>,
    /// The key with which the manifest list is encrypted.
    key_id: Option<String>,
}

impl SnapshotMetadata {
    /// Returns whether the snapshot starts a new history, as that of `REPLACE TABLE` does.
    fn is_replacement(&self) -> bool {
        let summary = self.summary.as_ref().filter(|summary| summary.contains_key("total-data-files"));
        self.parent_snapshot_id.is_none()
            && summary.is_some_and(|summary| summary.get("added-data-files") == summary.get("total-data-files"))
    }
}

/// The time at which a snapshot became the current one, by a commit or a rollback.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct SnapshotLogEntry {
    snapshot_id: i64,
    timestamp_ms: i64,
}

pub(super) struct SelectedVersion<'m> {
    pub(super) version: TableVersion,
    /// `None` for a table that was never written to.
    pub(super) snapshot: Option<&'m SnapshotMetadata>,
    pub(super) schema: &'m TableSchema,
}

impl TableMetadata {
    pub(super) fn parse(json: &[u8]) -> Result<Self, String> {
        let invalid = |error: serde_json::Error| format!("not readable as Iceberg table metadata: {error}");
        let MetadataHeader { format_version } = serde_json::from_slice(json).map_err(invalid)?;
        if !(1..=MAX_FORMAT_VERSION).contains(&format_version) {
            return Err(format!(
                "Iceberg format version {format_version} is not supported; use version 1 to {MAX_FORMAT_VERSION}"
            ));
        }

        let mut metadata: Self = serde_json::from_slice(json).map_err(invalid)?;
        if let Some(schema) = metadata.schema.take() {
            metadata.current_schema_id.get_or_insert(schema.schema_id);
            metadata.schemas.push(schema);
        }
        if metadata.partition_specs.is_empty() {
            let fields = metadata.partition_spec.take().unwrap_or_default();
            metadata.partition_specs.push(PartitionSpec { spec_id: 0, fields });
        }
        Ok(metadata)
    }

    /// Selects a snapshot and a schema. As in Spark, time travel uses the schema with which the snapshot was written.
    pub(super) fn select(&self, selector: VersionSelector<'_>, job_path: &str) -> Result<SelectedVersion<'_>, JobError> {
        let (snapshot_id, schema_id) = match selector {
            VersionSelector::Latest => (self.current_snapshot_id.filter(|id| *id != -1), self.current_schema_id),
            VersionSelector::Version(id) => (Some(id), None),
            VersionSelector::AsOf { millis } => (Some(self.find_snapshot_as_of(millis, job_path)?), None),
            VersionSelector::Pinned(pinned) => (pinned.version, pinned.schema_id),
        };
        let expired = |id| unavailable_version(job_path, id, "this Iceberg snapshot has expired or never existed");
        let snapshot = snapshot_id.map(|id| self.find_snapshot(id).ok_or_else(|| expired(id))).transpose()?;
        if snapshot.is_some_and(|snapshot| snapshot.key_id.is_some()) {
            let error = JobError::at(job_path, "the Iceberg table uses encryption, which is not supported");
            return Err(error.hint("copy its rows to a table without encryption"));
        }

        let schema_id = schema_id.or(snapshot.and_then(|snapshot| snapshot.schema_id)).or(self.current_schema_id).unwrap_or(0);
        let schema = self.schemas.iter().find(|schema| schema.schema_id == schema_id).ok_or_else(|| {
            JobError::at(job_path, format!("schema {schema_id} of the Iceberg table has expired or never existed"))
                .hint("read a metadata file that has it")
        })?;
        let table_id = self.table_uuid.clone().unwrap_or_default();
        let version = TableVersion { format: TableFormat::Iceberg, table_id, version: snapshot_id, schema_id: Some(schema_id) };
        Ok(SelectedVersion { version, snapshot, schema })
    }

    /// Returns a row of `DESCRIBE HISTORY` for each snapshot, from the newest on.
    pub(super) fn describe_snapshots(&self) -> Vec<Value> {
        let mut snapshots: Vec<&SnapshotMetadata> = self.snapshots.iter().flatten().collect();
        snapshots.sort_by_key(|snapshot| std::cmp::Reverse((snapshot.timestamp_ms, snapshot.sequence_number)));
        let describe = |snapshot: &SnapshotMetadata| {
            let to_text =
                |(key, value): (&String, &Value)| (key.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned));
            let mut summary: BTreeMap<String, String> = snapshot.summary.iter().flatten().map(to_text).collect();
            json!({
                "version": snapshot.snapshot_id,
                "timestamp": snapshot.timestamp_ms.saturating_mul(1000),
                "operation": summary.remove("operation"),
                "readVersion": snapshot.parent_snapshot_id,
                "engineInfo": summary.remove("engine-name"),
                "operationMetrics": summary,
            })
        };
        snapshots.into_iter().map(describe).collect()
    }

    fn find_snapshot(&self, id: i64) -> Option<&SnapshotMetadata> {
        self.snapshots.iter().flatten().find(|snapshot| snapshot.snapshot_id == id)
    }

    fn find_snapshot_as_of(&self, millis: i64, job_path: &str) -> Result<i64, JobError> {
        let log = self.snapshot_log.as_deref().unwrap_or_default();
        let format_time = |millis: i64| DateTime::from_timestamp_millis(millis).unwrap_or_default().to_rfc3339();
        let describe = |entry: &SnapshotLogEntry| format!("version {} of {}", entry.snapshot_id, format_time(entry.timestamp_ms));
        let fail =
            |problem: &str| JobError::at(job_path, format!("the Iceberg snapshot as of {} {problem}", format_time(millis)));
        let Some(index) = log.iter().rposition(|entry| entry.timestamp_ms <= millis) else {
            let hint = match log.first() {
                Some(first) => format!("the earliest one is {}", describe(first)),
                None => "the table has no history; read its current version".to_owned(),
            };
            return Err(fail("has expired or never existed").hint(hint));
        };
        let found = &log[index];
        match log.get(index + 1) {
            Some(next) if found.timestamp_ms < millis && self.may_have_gap(found, next) => {
                Err(fail("may have expired").hint(format!("select {} or {}", describe(found), describe(next))))
            }
            _ => Ok(found.snapshot_id),
        }
    }

    /// Returns whether an expired snapshot may have been current between two neighbors in the log. pyiceberg leaves such
    /// gaps, and also removes the reference to an expired parent.
    fn may_have_gap(&self, from: &SnapshotLogEntry, to: &SnapshotLogEntry) -> bool {
        let snapshots: HashMap<i64, &SnapshotMetadata> =
            self.snapshots.iter().flatten().map(|snapshot| (snapshot.snapshot_id, snapshot)).collect();
        // A writer that keeps the entries of expired snapshots leaves no gaps.
        let Some((earlier, later)) = snapshots.get(&from.snapshot_id).zip(snapshots.get(&to.snapshot_id)) else { return false };
        let ancestors = std::iter::successors(later.parent_snapshot_id, |id| snapshots.get(id)?.parent_snapshot_id);
        if ancestors.take(snapshots.len()).any(|id| id == earlier.snapshot_id) {
            return false;
        }

        // Only a rollback or a replacement explains another lineage. All commits up to it must then exist, which the
        // sequence numbers show. Format version 1 has none.
        let is_explained = later.sequence_number < earlier.sequence_number || later.is_replacement();
        let following = snapshots.values().filter(|snapshot| snapshot.timestamp_ms >= to.timestamp_ms);
        let next_number =
            following.map(|snapshot| snapshot.sequence_number).filter(|number| *number > earlier.sequence_number).min();
        let end = next_number.unwrap_or(self.last_sequence_number.unwrap_or(0).saturating_add(1));
        let numbers = earlier.sequence_number..end;
        let existing = snapshots.values().filter(|snapshot| numbers.contains(&snapshot.sequence_number)).count();
        !is_explained || numbers.start == 0 || existing as u64 != numbers.end.abs_diff(numbers.start)
    }
}
