//! Iceberg table writes through a REST catalog: the table's creation, and the commit of data files as a snapshot.
//!
//! The catalog accepts a snapshot only if its parent is still the current one. Each has the ID of its run in its summary, so a
//! run commits once, also if a reply is lost. A write that the table cannot accept fails with [`DataError::Job`].

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::Schema;
use datafusion::common::ScalarValue;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExponentialBackoff, JobError};
use sheaf_table_spec::WriteMode;
use sheaf_table_spec::table_version::VersionSelector;
use ulid::Ulid;

use super::definition::{describe_new_table, parse_partition};
use super::layout::{IcebergLayout, parse_partition_key};
use super::locations::TableLocations;
use super::manifest_writer::{encode_manifest, encode_manifest_list};
use super::manifests::{EntryStatus, ManifestEntry, ManifestReference, ManifestTask, read_manifest_list};
use super::metadata::TableMetadata;
use super::partitions::find_spec;
use super::rest::CatalogTableName;
use super::values::encode_binary;
use crate::inference::schema_tasks::SchemaTask as _;
use crate::lake::delta::commit::{DeltaWriteOptions, NewDataFile};
use crate::lake::write_scope::conflict_error;

/// The key of the run's ID in the summary of a snapshot, and in the properties of a table that the run has created.
const RUN_KEY: &str = "sheaf.run";
/// The number of times that a commit is retried after another writer has committed first.
const MAX_CONFLICTS: u32 = 100;
/// The most entries in a new manifest.
const MANIFEST_ENTRIES: usize = 5_000;

/// The current state of a table that is written.
pub struct WritableTable {
    stores: StoreRegistry,
    name: CatalogTableName,
    metadata: TableMetadata,
    /// The same metadata, with the parts that only other programs read.
    document: Value,
    locations: TableLocations,
}

/// The files and the manifests of the next snapshot.
#[derive(Default)]
struct SnapshotPlan {
    kept_manifests: Vec<ManifestReference>,
    entries: Vec<(EntryStatus, ManifestEntry)>,
}

impl WritableTable {
    /// Loads the table `NAMESPACE.TABLE` of a connection, if it exists.
    pub async fn load(stores: &StoreRegistry, connection: &str, name: &str) -> Result<Option<Self>, DataError> {
        let name = CatalogTableName::parse(connection, name, "")?;
        let Some(text) = name.load(stores).await? else { return Ok(None) };
        let invalid = |reason: String| DataError::input(name.to_string(), reason);
        let metadata = TableMetadata::parse(text.as_bytes()).map_err(invalid)?;
        let document = serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))?;
        let locations = TableLocations::new(stores, &metadata, None)?;
        Ok(Some(Self { stores: stores.without_read_cache(), name, metadata, document, locations }))
    }

    /// Checks that a write could create a table for these rows.
    pub fn check_new(rows: &Schema, options: &DeltaWriteOptions) -> Result<(), JobError> {
        describe_new_table(rows, options).map(drop)
    }

    /// Creates a table for the rows of a write, unless it exists.
    pub async fn create(
        stores: &StoreRegistry,
        connection: &str,
        name: &str,
        rows: &Schema,
        options: &DeltaWriteOptions,
    ) -> Result<(), DataError> {
        let name = CatalogTableName::parse(connection, name, "")?;
        if name.load(stores).await?.is_some() {
            return Ok(());
        }
        let mut definition = describe_new_table(rows, options)?;
        definition["properties"][RUN_KEY] = json!(options.run);
        stores.check_write_fence(&name.to_string()).await?;
        name.create(stores, definition).await
    }

    /// Returns the layout of new files, or the reason why this write cannot have any.
    pub fn plan_layout(&self, options: &DeltaWriteOptions) -> Result<IcebergLayout, JobError> {
        let refuse = |message: String, hint: &str| Err(JobError::at("", format!("{}: {message}", self.name)).hint(hint));
        if self.document["format-version"] != 2 {
            let message = format!("Iceberg format version {} cannot be written", self.document["format-version"]);
            return refuse(message, "use a table whose property `format-version` is 2");
        } else if options.options.creates_table && self.document["properties"][RUN_KEY] != options.run.as_str() {
            return refuse("[TABLE_OR_VIEW_ALREADY_EXISTS] the table already exists".to_owned(), "write to it with INSERT");
        }
        let current = self.metadata.select(VersionSelector::Latest, "")?;
        let spec = find_spec(&self.metadata.partition_specs, self.metadata.default_spec_id);
        let spec = spec.ok_or_else(|| JobError::at("", "the Iceberg metadata lacks its default partition spec"))?;
        let layout = IcebergLayout::new(&current.version.table_id, current.schema, spec)?;

        // A statement lists the columns, and a job that may create the table lists their transforms.
        let mut requested: Vec<String> = Vec::new();
        for (_, column) in options.partition_by.iter().map(|item| parse_partition(item)) {
            requested.extend((!requested.contains(&column)).then_some(column));
        }
        if !requested.is_empty() && requested != layout.partition_columns {
            return refuse(
                format!("the table is partitioned by [{}]", layout.partition_columns.join(", ")),
                "remove `partition_by`",
            );
        }
        Ok(layout)
    }

    /// Returns a directory of the table as its metadata spells it.
    fn find_directory(&self, property: &str, name: &str) -> String {
        let default = format!("{}/{name}", self.metadata.location.trim_end_matches('/'));
        self.document["properties"][property].as_str().map_or(default, |path| path.trim_end_matches('/').to_owned())
    }

    /// Returns the canonical location of the directory of new data files, which must be allowed.
    pub fn data_directory(&self) -> Result<String, DataError> {
        let directory = self.locations.resolve(&self.find_directory("write.data.path", "data"))?;
        self.stores.check_writable(&directory).map(|()| directory)
    }

    /// Returns whether a run has committed.
    pub fn has_run(&self, run: &str) -> bool {
        self.document["snapshots"].as_array().into_iter().flatten().any(|snapshot| snapshot["summary"][RUN_KEY] == run)
    }

    /// Commits files as one snapshot. Their paths are relative to [`Self::data_directory`]. After an error that is not a job
    /// error, the snapshot may exist nevertheless.
    pub async fn commit(
        mut self,
        options: &DeltaWriteOptions,
        layout: &IcebergLayout,
        files: &[NewDataFile],
    ) -> Result<(), DataError> {
        let directory = self.find_directory("write.data.path", "data");
        let mut backoff = ExponentialBackoff::new(Duration::from_millis(20), Duration::from_secs(1));
        while backoff.attempts() < MAX_CONFLICTS {
            if self.has_run(&options.run) || Box::pin(self.try_commit(options, layout, &directory, files)).await? {
                return Ok(());
            }
            tokio::time::sleep(backoff.next_delay()).await;
            let current = Self::load(&self.stores, &self.name.connection, &self.name.qualified).await?;
            self = current.ok_or_else(|| conflict_error("the table was removed"))?;
        }
        Err(DataError::input(
            self.name.to_string(),
            format!("other writers committed first {MAX_CONFLICTS} times in a row; run the job again"),
        ))
    }

    /// Returns whether the catalog has accepted a snapshot that follows the current one.
    async fn try_commit(
        &self,
        options: &DeltaWriteOptions,
        layout: &IcebergLayout,
        directory: &str,
        files: &[NewDataFile],
    ) -> Result<bool, DataError> {
        if self.plan_layout(options)? != *layout {
            let error = JobError::at("", format!("{} was redefined while the rows were being written", self.name));
            return Err(error.hint("run the job again").into());
        }
        let parent = self.metadata.select(VersionSelector::Latest, "")?.snapshot;
        let parent_id = parent.map(|snapshot| snapshot.snapshot_id);
        if options.scope.read.as_ref().is_some_and(|read| read.version != parent_id.unwrap_or(0).unsigned_abs()) {
            return Err(conflict_error("the table has changed since this job read it").into());
        }
        let manifests = match parent.map(|snapshot| snapshot.manifest_list.as_deref()) {
            Some(Some(list)) => read_manifest_list(&self.stores, &self.locations.resolve(list)?).await?,
            Some(None) => return Err(self.outdated_error()),
            None => Vec::new(),
        };

        let describe = |file: &NewDataFile| {
            let description = &file.description;
            let parse = |(id, key): (&String, &Option<String>)| Some((id.parse().ok()?, parse_partition_key(key.as_ref()?)));
            let statistics =
                serde_json::from_str(&description.statistics).map_err(|error| DataError::internal(&file.path, error))?;
            let partition = description.partition_values.iter().filter_map(parse).collect();
            Ok(ManifestEntry::new(format!("{directory}/{}", file.path), file.rows, description.size, partition, statistics))
        };
        let added = files.iter().map(describe).collect::<Result<Vec<_>, DataError>>()?;
        let plan = self.plan_snapshot(options, layout, manifests, added).await?;
        let snapshot = self.write_snapshot(options, layout, parent_id, plan).await?;

        let mut branch = self.document["refs"]["main"].as_object().cloned().unwrap_or_default();
        let position = [("action", json!("set-snapshot-ref")), ("ref-name", json!("main")), ("type", json!("branch"))];
        branch.extend(
            position
                .into_iter()
                .chain([("snapshot-id", snapshot["snapshot-id"].clone())])
                .map(|(key, value)| (key.to_owned(), value)),
        );
        let change = json!({
            "requirements": [
                {"type": "assert-table-uuid", "uuid": layout.table_id},
                {"type": "assert-current-schema-id", "current-schema-id": layout.table_schema.schema_id},
                {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": parent_id},
            ],
            "updates": [{"action": "add-snapshot", "snapshot": snapshot}, branch],
        });
        self.stores.check_write_fence(&self.name.to_string()).await?;
        self.name.update(&self.stores, change).await
    }

    fn outdated_error(&self) -> DataError {
        let error = JobError::at("", format!("the current snapshot of {} has the metadata of format version 1", self.name));
        error.hint("commit to the table once with another program").into()
    }

    /// Decides which of the existing files stay.
    async fn plan_snapshot(
        &self,
        options: &DeltaWriteOptions,
        layout: &IcebergLayout,
        mut manifests: Vec<ManifestReference>,
        added: Vec<ManifestEntry>,
    ) -> Result<SnapshotPlan, DataError> {
        // A manifest that only records deletions concerns no later snapshot.
        manifests.retain(|manifest| manifest.summary.as_ref().is_none_or(|summary| summary.count_live_files() > 0));
        let mut plan = SnapshotPlan::default();
        if options.mode == WriteMode::Append {
            plan.kept_manifests = manifests;
        } else {
            let replaces_all = options.options.replaces_all(options.mode);
            let is_replaced = match replaces_all {
                true => None,
                false => Some(PartitionSelector::new(options, layout, &added).await?),
            };
            let (other, own): (Vec<_>, Vec<_>) =
                manifests.into_iter().partition(|manifest| manifest.lists_deletes || manifest.spec_id != layout.spec_id);
            if !replaces_all && other.iter().any(|manifest| !manifest.lists_deletes) {
                let error = JobError::at("", format!("{} has files from before its partitioning changed", self.name));
                return Err(error.hint("rewrite its data files with another program, or replace all rows").into());
            }
            plan.kept_manifests = if replaces_all { Vec::new() } else { other };

            let read = |reference: ManifestReference| async move {
                let file = PinnedFile::pin(&self.stores, &self.locations.resolve(&reference.path)?, String::new()).await?;
                let task = ManifestTask { file, reference };
                task.run(&self.stores).await.map(|entries| (task.reference, entries))
            };
            let mut contents = futures::stream::iter(own).map(read).buffered(MAX_CONCURRENT_OPENS).boxed();
            while let Some((manifest, entries)) = contents.try_next().await? {
                let replaced = match &is_replaced {
                    Some(selector) => selector.select(&entries).await?,
                    None => vec![true; entries.len()],
                };
                if !replaced.contains(&true) {
                    plan.kept_manifests.push(manifest);
                    continue;
                }
                for (entry, is_replaced) in entries.into_iter().zip(replaced) {
                    entry.check_readable(&entry.format)?;
                    plan.entries.push((if is_replaced { EntryStatus::Deleted } else { EntryStatus::Existing }, entry));
                }
            }
        }
        plan.entries.extend(added.into_iter().map(|entry| (EntryStatus::Added, entry)));
        Ok(plan)
    }

    /// Writes the manifests and the manifest list of a snapshot, and returns its metadata.
    async fn write_snapshot(
        &self,
        options: &DeltaWriteOptions,
        layout: &IcebergLayout,
        parent_id: Option<i64>,
        plan: SnapshotPlan,
    ) -> Result<Value, DataError> {
        let random = Ulid::generate().0;
        let snapshot_id = (random as i64 & i64::MAX).max(1);
        // A table bucket accepts only the file names that Iceberg's own libraries choose, which have a UUID.
        let digits = format!("{random:032x}");
        let attempt = [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-");
        let sequence_number = self.document["last-sequence-number"].as_i64().unwrap_or(0) + 1;
        let directory = self.find_directory("write.metadata.path", "metadata");
        let store = async |name: String, content: Vec<u8>| {
            let path = format!("{directory}/{name}");
            self.stores.put_atomic(&self.locations.resolve(&path)?, content.into()).await.map(|()| path)
        };

        let find = |list: &str, key: &str, id: i32| {
            self.document[list].as_array().into_iter().flatten().find(|item| item[key] == id).cloned()
        };
        let schema_id = layout.table_schema.schema_id;
        let properties = [
            ("schema", find("schemas", "schema-id", schema_id).unwrap_or_default().to_string()),
            ("schema-id", schema_id.to_string()),
            ("partition-spec", find("partition-specs", "spec-id", layout.spec_id).unwrap_or_default()["fields"].to_string()),
            ("partition-spec-id", layout.spec_id.to_string()),
            ("content", "data".to_owned()),
        ];
        let mut manifests = Vec::new();
        for (index, entries) in plan.entries.chunks(MANIFEST_ENTRIES).enumerate() {
            let (content, reference) = encode_manifest(layout, &properties, entries, (snapshot_id, sequence_number));
            manifests.push(ManifestReference { path: store(format!("{attempt}-m{index}.avro"), content).await?, ..reference });
        }
        let summarize = |manifest: ManifestReference| manifest.summary.clone().map(|summary| (manifest, summary));
        let manifests: Option<Vec<_>> = manifests.into_iter().chain(plan.kept_manifests).map(summarize).collect();
        let manifests = manifests.ok_or_else(|| self.outdated_error())?;
        let properties = [
            ("snapshot-id", snapshot_id.to_string()),
            ("parent-snapshot-id", json!(parent_id).to_string()),
            ("sequence-number", sequence_number.to_string()),
        ];
        let list = store(format!("snap-{snapshot_id}-1-{attempt}.avro"), encode_manifest_list(&properties, &manifests)).await?;

        let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
        for (status, entry) in plan.entries.iter().filter(|(status, _)| *status != EntryStatus::Existing) {
            let keys = match status {
                EntryStatus::Added => ["added-data-files", "added-records", "added-files-size"],
                _ => ["deleted-data-files", "deleted-records", "removed-files-size"],
            };
            keys.into_iter()
                .zip([1, entry.rows, entry.bytes])
                .for_each(|(key, count)| *counts.entry(key).or_default() += count as i64);
        }
        let data_manifests = || manifests.iter().filter(|(manifest, _)| !manifest.lists_deletes).map(|(_, summary)| summary);
        counts.insert("total-data-files", data_manifests().map(|summary| summary.count_live_files()).sum());
        counts.insert("total-records", data_manifests().map(|summary| summary.count_live_rows()).sum());
        let mut summary: Value = counts.into_iter().map(|(key, count)| (key, count.to_string())).collect();
        summary["operation"] = json!(if options.mode == WriteMode::Append { "append" } else { "overwrite" });
        summary["engine-name"] = json!("sheaf");
        summary[RUN_KEY] = json!(options.run);

        // A catalog rejects a snapshot that is older than the table's last change.
        let timestamp = chrono::Utc::now().timestamp_millis().max(self.document["last-updated-ms"].as_i64().unwrap_or(0));
        let mut snapshot = json!({
            "snapshot-id": snapshot_id, "sequence-number": sequence_number, "timestamp-ms": timestamp,
            "manifest-list": list, "summary": summary, "schema-id": schema_id,
        });
        if let Some(id) = parent_id {
            snapshot["parent-snapshot-id"] = json!(id);
        }
        Ok(snapshot)
    }
}

/// The partitions that a partial overwrite replaces: those that satisfy `replace_where`, or else those of the new files.
struct PartitionSelector<'a> {
    options: &'a DeltaWriteOptions,
    layout: &'a IcebergLayout,
    new_partitions: HashSet<Vec<Option<Vec<u8>>>>,
}

impl<'a> PartitionSelector<'a> {
    async fn new(options: &'a DeltaWriteOptions, layout: &'a IcebergLayout, added: &[ManifestEntry]) -> Result<Self, DataError> {
        let mut selector = Self { options, layout, new_partitions: HashSet::new() };
        selector.new_partitions = added.iter().map(|entry| selector.identify(entry)).collect();
        if selector.select(added).await?.contains(&false) {
            let error = JobError::at("", "the new rows do not satisfy `replace_where`");
            return Err(error.hint("filter the rows by the same condition").into());
        }
        Ok(selector)
    }

    /// Returns a file's partition values in one form, whichever program wrote them.
    fn identify(&self, entry: &ManifestEntry) -> Vec<Option<Vec<u8>>> {
        self.layout.partition_fields.iter().map(|field| encode_binary(&field.find_value(entry)?)).collect()
    }

    /// Returns whether each file is replaced.
    async fn select(&self, entries: &[ManifestEntry]) -> Result<Vec<bool>, DataError> {
        let Some(filter) = self.options.scope.replace_where.as_ref().filter(|_| !entries.is_empty()) else {
            let is_unpartitioned = self.layout.partition_fields.is_empty();
            return Ok(entries
                .iter()
                .map(|entry| is_unpartitioned || self.new_partitions.contains(&self.identify(entry)))
                .collect());
        };
        let invalid = |error: String| DataError::internal("partition values", error);
        let mut columns = Vec::new();
        for field in self.layout.list_identity_fields() {
            let values = entries.iter().filter_map(|entry| field.find_value(entry).or(field.result_type().null_value()));
            columns.push(ScalarValue::iter_to_array(values).map_err(|error| invalid(error.to_string()))?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(entries.len()));
        let values = RecordBatch::try_new_with_options(self.layout.identity_schema(), columns, &options);
        let selected = filter.select(values.map_err(|error| invalid(error.to_string()))?).await?;
        Ok((0..entries.len() as u64).map(|index| selected.contains(&index)).collect())
    }
}
