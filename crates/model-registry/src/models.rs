//! The model registry, which stores the metadata of published models by name and version.
//!
//! Each version is a JSON file such as `models/NAME/000003.json`, written with put-if-absent. These files are the
//! source of truth, so models can be listed and used without a coordinator. An unpublished model is stored in its job's
//! directory. The model artifact itself is a content-addressed document, which the record refers to by hash.
//!
//! A job publishes exactly once, even across crashes. Before it writes a version, it records that version number under
//! its own ID, and a resumed job checks this claim first.

mod aliases;
mod carried;
mod latest;
mod paging;

use std::collections::{BTreeMap, BTreeSet};

pub use self::carried::CarriedTables;
use crate::versioned::read_listed;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::read_options::{self, TableReadOptions};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_data_storage::pin::MAX_CONCURRENT_OPENS;
use sheaf_data_storage::stores::ObjectEntry;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{DiagnosticCode, ExecutionError, ExitReason};
use sheaf_job_spec::Job;
use sheaf_learn_core::model_kind::FeatureImportance;
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_table_spec::read_rules::ReadRules;

use crate::job_result::JobResult;
use crate::model_origin::ImportOrigin;
use crate::versioned::{VersionedRecord, read_versioned};
pub use aliases::{AliasChange, AliasChangeReason, check_alias_name, rollback_stack};

/// The metadata of a model: its lineage, its results and the hash of its artifact.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ModelRecord {
    /// The name in the registry, or `None` if the model is not published.
    pub name: Option<String>,
    /// The version, starting at 1, or `None` if the model is not published.
    pub version: Option<u32>,
    /// The model hash: the SHA-256 of the parts of the artifact that affect predictions.
    pub sha256: String,
    /// Hash of the artifact document.
    pub artifact: String,
    /// The ID of the job that produced the model.
    pub job_id: String,
    /// The creation time, as RFC 3339 in UTC.
    pub created: String,
    /// The job's definition.
    pub job: Job,
    /// A hash of everything that the training rows depend on, such as the versions of the input files and the query.
    pub data_fingerprint: String,
    /// The version of Sheaf's numerical behavior. It increases whenever the same job may produce a different model.
    pub numeric_version: u32,
    /// The Sheaf release that produced the model.
    pub code_version: String,
    /// The job's result object, with metrics, row counts, checks and training statistics.
    pub result: JobResult,
    /// Intercept on the raw scale of the features, for linear models.
    pub intercept: Option<f64>,
    /// Coefficients on the raw scale of the features, for linear models.
    pub coefficients: Option<BTreeMap<String, f64>>,
    /// Feature importances, for tree models.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub importances: Option<BTreeMap<String, FeatureImportance>>,
    /// Cluster centers on the raw scale of the features, largest cluster first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "centres")]
    pub centers: Option<Vec<BTreeMap<String, f64>>>,
    /// The model that training was warm-started from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warm_start: Option<ModelId>,
    /// The provenance of an imported model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub imported: Option<ImportOrigin>,
    /// The exported files, by format name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exports: BTreeMap<String, ExportedFile>,
    /// The reader settings and column types of the training tables.
    ///
    /// Older models have none. Their tables are read with the first version of the rules, and types are inferred from
    /// each file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<TableReadOptions>,
    /// The hash of the training profile document ([`crate::profile`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub training_profile: Option<String>,
    /// The hashes of the model's binary parts ([`sheaf_data_features::fitted::blobs`]), and of the parts of its Python bundles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blobs: Vec<String>,
    /// Whether the model runs Python code and came from a file. Commands run such code only with `--allow-python`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_imported_code: bool,
    /// The tables that the model carries. They change, so [`ModelRegistry::resolve`] looks them up each time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carried: Option<CarriedTables>,
}

impl ModelRecord {
    /// Reads the record in `file`, if it exists. The future is boxed so that only this crate compiles the deserializer.
    #[inline(never)]
    pub fn read<'a>(store: &'a JsonStore, file: &'a str) -> BoxFuture<'a, Result<Option<Self>, ExecutionError>> {
        Box::pin(read_versioned(store, file))
    }

    /// Returns an immutable reference to the model: `NAME@VERSION`, or its job ID if it is not published.
    pub fn pinned_reference(&self) -> String {
        ModelId::from_record(&self.job_id, self).pinned_reference()
    }

    /// Returns the hashes of the documents that make up the model: its artifact, its training profile and its blobs.
    pub fn document_hashes(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.artifact).chain(&self.training_profile).chain(&self.blobs)
    }

    /// Returns whether this model can replace `other` in production.
    ///
    /// That requires the same model hash, the same settings for reading, preparing and monitoring rows, and every
    /// export of `other`. A trained model must not have an older numeric version, whose profile may lack parts.
    fn is_equivalent_to(&self, other: &ModelRecord) -> bool {
        let scoring_settings = |record: &ModelRecord| {
            let Job { mut params, mut tables, prepare, columns, monitor, functions, sql_models, .. } =
                record.job_with_inferred_tables();
            // Scoring always replaces the path of a single table. With several tables, some may keep their paths.
            if tables.iter().filter(|table| table.sql.is_none()).count() == 1 {
                tables.iter_mut().for_each(|table| table.path.clear());
            }
            let queries: Vec<&String> =
                prepare.iter().chain(tables.iter().flat_map(|table| table.sql.iter().chain(&table.query))).collect();
            // Only parameters that the SQL refers to matter. `$now` differs in every run.
            params.retain(|name, _| {
                let placeholders = ["$", "${", ":"].map(|prefix| format!("{prefix}{name}"));
                name != "now"
                    && queries.iter().any(|sql| placeholders.iter().any(|placeholder| sql.contains(placeholder.as_str())))
            });
            let imported_column_order = record.imported.as_ref().map(|origin| origin.columns.clone()).unwrap_or_default();
            (params, tables, prepare, columns, monitor, functions, sql_models, imported_column_order)
        };
        self.sha256 == other.sha256
            && (self.numeric_version >= other.numeric_version || other.imported.is_some())
            && other.exports.keys().all(|format| self.exports.contains_key(format))
            && self.job.request_table() == other.job.request_table()
            && scoring_settings(self) == scoring_settings(other)
    }

    /// Returns the job with the table settings that training inferred, so that new files are read like the training
    /// files.
    pub fn job_with_inferred_tables(&self) -> Job {
        let mut job = self.job.clone();
        // A model that was retrained from an extract still scores the current rows of the database.
        job.tables.iter_mut().filter(|table| table.connection.is_some()).for_each(|table| table.path.clear());
        job.tables.iter_mut().for_each(|table| table.keep = false);
        read_options::apply_training_read_options(&mut job.tables, &self.tables);
        job
    }

    /// Returns the version of the rules for reading the model's input files.
    pub fn read_rules(&self) -> ReadRules {
        self.tables.first().map_or(ReadRules::FIRST, |table| table.rules)
    }
}

/// A file that holds a model in another format, such as ONNX.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedFile {
    /// The path of the file, relative to the store.
    pub file: String,
    /// The size of the file.
    pub bytes: u64,
    /// The SHA-256 of the file.
    pub sha256: String,
}

/// An error from resolving a model reference or accessing the registry.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// There is no such model, version or alias.
    #[error("{0}")]
    NotFound(String),
    /// The reference is malformed.
    #[error("{0}")]
    Usage(String),
    /// The store failed.
    #[error("{0}")]
    Store(#[from] ExecutionError),
}

impl RegistryError {
    /// Returns the exit code for this error.
    pub fn exit_reason(&self) -> ExitReason {
        match self {
            RegistryError::NotFound(_) => ExitReason::NotFound,
            RegistryError::Usage(_) => ExitReason::Usage,
            RegistryError::Store(_) => ExitReason::Failed,
        }
    }
}

impl From<RegistryError> for ExecutionError {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Store(store_error) => store_error,
            other => ExecutionError::new(sheaf_errors::ExecutionErrorKind::Job, other.to_string()),
        }
    }
}

impl From<DataError> for RegistryError {
    fn from(error: DataError) -> Self {
        Self::Store(error.into())
    }
}

/// The version that a job is about to write, or has written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct VersionClaim {
    name: String,
    version: u32,
}

/// The model registry of one store. It is cheap to clone.
#[derive(Clone)]
pub struct ModelRegistry {
    store: JsonStore,
}

impl ModelRegistry {
    /// Opens the registry under `base`.
    pub fn new(stores: StoreRegistry, base: impl Into<String>) -> Self {
        Self { store: JsonStore { stores, base: base.into() } }
    }

    /// Returns the document store at the same location.
    pub fn documents(&self) -> DocumentStore {
        DocumentStore::new(self.store.stores.clone(), &self.store.base)
    }

    /// Returns the underlying JSON store.
    pub fn json_store(&self) -> &JsonStore {
        &self.store
    }

    /// Publishes a model under the next free version and returns the stored record.
    ///
    /// Concurrent publishers never get the same version, because records are written with put-if-absent. A job that
    /// publishes again, for example after a crash, gets the record that it already published. If an equivalent model
    /// exists, it keeps its version and becomes the latest again.
    pub async fn publish(&self, name: &str, record: ModelRecord) -> Result<ModelRecord, RegistryError> {
        let claim_file = format!("jobs/{}/published.json", record.job_id);
        let directory = format!("models/{name}");
        let (earlier_claim, files) =
            futures::try_join!(self.store.read::<VersionClaim>(&claim_file), self.store.list(&directory))?;
        let mut version = match earlier_claim.filter(|claim| claim.name == name) {
            Some(claim) => claim.version,
            None => {
                let versions = sort_versions(files);
                let highest_version = versions.last().map_or(0, |(version, _)| *version);
                if let Some(equivalent) = self.find_equivalent(name, versions, &record).await {
                    self.set_latest(name, highest_version, equivalent.version.unwrap_or(highest_version), &record.job_id).await?;
                    return Ok(equivalent);
                }
                highest_version + 1
            }
        };
        loop {
            self.store.write(&claim_file, &VersionClaim { name: name.to_owned(), version }).await?;
            let record = ModelRecord { name: Some(name.to_owned()), version: Some(version), ..record.clone() };
            if self.store.create(&version_file(name, version), &VersionedRecord::new(&record)).await? {
                return Ok(record);
            }
            // The version exists. It is ours if an earlier attempt crashed or the store responded late. Otherwise
            // another job took it.
            let existing = ModelRecord::read(&self.store, &version_file(name, version)).await?;
            if let Some(existing) =
                existing.filter(|existing| existing.job_id == record.job_id || existing.is_equivalent_to(&record))
            {
                return Ok(existing);
            }
            version += 1;
        }
    }

    /// Returns the newest of `versions` that is equivalent to `record`.
    async fn find_equivalent(&self, name: &str, versions: Vec<(u32, ObjectEntry)>, record: &ModelRecord) -> Option<ModelRecord> {
        let mut records = self.read_versions(format!("models/{name}"), versions.into_iter().rev().collect());
        while let Some((version, existing)) = records.next().await {
            match existing {
                Ok(Some(existing)) if existing.is_equivalent_to(record) => return Some(existing),
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(code = %DiagnosticCode::RecordUnreadable, name, version, %error, "skipping an unreadable model version in the search for duplicates")
                }
            }
        }
        None
    }

    /// Reads listed versions concurrently, and returns them in the given order.
    fn read_versions(
        &self,
        directory: String,
        versions: Vec<(u32, ObjectEntry)>,
    ) -> BoxStream<'_, (u32, Result<Option<ModelRecord>, ExecutionError>)> {
        let read = move |(version, file): (u32, ObjectEntry)| {
            let directory = directory.clone();
            async move { (version, read_listed(&self.store, &directory, &file).await) }
        };
        futures::stream::iter(versions).map(read).buffered(MAX_CONCURRENT_OPENS).boxed()
    }

    /// Stores an exported model in the directory of `name`, before any record refers to it.
    ///
    /// The file is named after its content hash, so writing it again after a crash is harmless.
    pub async fn store_export(&self, name: &str, format: &str, bytes: Bytes) -> Result<ExportedFile, RegistryError> {
        let sha256 = hash_bytes(&bytes);
        let file = format!("models/{name}/{}.{format}", &sha256[..16]);
        let export = ExportedFile { file, bytes: bytes.len() as u64, sha256 };
        self.store.write_bytes(&export.file, bytes).await?;
        Ok(export)
    }

    /// Stores a record in its job's directory, where the job ID resolves to it.
    pub async fn store_with_job(&self, record: &ModelRecord) -> Result<(), RegistryError> {
        Ok(self.store.write(&job_record_file(&record.job_id), &VersionedRecord::new(record)).await?)
    }

    /// Returns the versions of a model in ascending order.
    pub async fn versions(&self, name: &str) -> Result<Vec<u32>, RegistryError> {
        Ok(self.store.list_numbers(&format!("models/{name}"), "").await?)
    }

    /// Returns the records of a model's versions in ascending order.
    pub async fn list_versions(&self, name: &str) -> Result<Vec<(u32, ModelRecord)>, RegistryError> {
        let directory = format!("models/{name}");
        let versions = sort_versions(self.store.list(&directory).await?);
        let (mut reads, mut records) = (self.read_versions(directory, versions), Vec::new());
        while let Some((version, record)) = reads.next().await {
            records.extend(record?.map(|record| (version, record)));
        }
        Ok(records)
    }

    /// Returns the names of all models.
    pub async fn names(&self) -> Result<Vec<String>, RegistryError> {
        let files = self.store.list("models").await?;
        let names: BTreeSet<&str> = files.iter().filter_map(|file| Some(file.name.split_once('/')?.0)).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    /// Returns every version of every model, sorted by name and then by version.
    pub async fn list(&self) -> Result<Vec<ModelRecord>, RegistryError> {
        let mut versions = sort_versions(self.store.list("models").await?);
        versions.retain(|(_, file)| file.name.matches('/').count() == 1);
        let model = |file: &ObjectEntry| file.name.split_once('/').map(|(name, _)| name.to_owned());
        versions.sort_by_cached_key(|(version, file)| (model(file), *version));
        let (mut reads, mut records) = (self.read_versions("models".to_owned(), versions), Vec::new());
        while let Some((_, record)) = reads.next().await {
            records.extend(record?);
        }
        Ok(records)
    }

    /// Returns the record for `name@version`, `name@alias`, `name@latest`, `name` (the latest version) or a job ID.
    pub async fn resolve(&self, reference: &str) -> Result<ModelRecord, RegistryError> {
        let record = self.read_record(reference).await?;
        Ok(ModelRecord { carried: self.find_carried(&record).await?, ..record })
    }

    async fn read_record(&self, reference: &str) -> Result<ModelRecord, RegistryError> {
        let Some(version) = self.resolve_version(reference).await? else { return self.resolve_job_id(reference).await };
        let name = model_name(reference);
        if let Some(record) = ModelRecord::read(&self.store, &version_file(name, version)).await? {
            return Ok(record);
        }
        Err(RegistryError::NotFound(format!(
            "model `{name}` has no version {version}; it has {}",
            describe_versions(&self.versions(name).await?)
        )))
    }

    /// Returns the version that a reference currently points to, or `None` if no model has that name.
    pub async fn resolve_version(&self, reference: &str) -> Result<Option<u32>, RegistryError> {
        let (name, selector) = reference.split_once('@').unwrap_or((reference, "latest"));
        if name.is_empty() || selector.is_empty() || !reference.chars().all(|c| c.is_ascii_alphanumeric() || "@._-".contains(c)) {
            return Err(RegistryError::Usage(format!(
                "`{reference}` is not a model reference; use NAME@VERSION, NAME@ALIAS or NAME@latest"
            )));
        }
        let versions = self.versions(name).await?;
        let Some(highest_version) = versions.last().copied() else { return Ok(None) };
        let version = match selector.parse::<u32>() {
            Ok(version) => version,
            Err(_) if selector == "latest" => self.latest_version(name, highest_version).await?,
            Err(_) => *self.aliases(name).await?.get(selector).ok_or_else(|| {
                RegistryError::NotFound(format!(
                    "model `{name}` has no alias `{selector}`; it has {}",
                    describe_versions(&versions)
                ))
            })?,
        };
        Ok(Some(version))
    }

    /// Returns the location of the record that `name@version` or a job ID would name, and `None` for any other selector.
    pub fn locate_pinned_record(&self, reference: &str) -> Option<String> {
        let file = match reference.split_once('@') {
            Some((name, version)) => version_file(name, version.parse().ok()?),
            None => job_record_file(reference),
        };
        Some(self.store.location(&file))
    }

    async fn resolve_job_id(&self, reference: &str) -> Result<ModelRecord, RegistryError> {
        if let Some(record) = ModelRecord::read(&self.store, &job_record_file(reference)).await? {
            return Ok(record);
        }
        let names = self.names().await?;
        let hint =
            if names.is_empty() { "the registry is empty".to_owned() } else { format!("known models: {}", names.join(", ")) };
        Err(RegistryError::NotFound(format!("model `{reference}` not found in {}; {hint}", self.store.base)))
    }
}

/// Returns the model name in a reference, which is the part before any `@`.
pub fn model_name(reference: &str) -> &str {
    reference.split_once('@').map_or(reference, |(name, _)| name)
}

/// Returns the name of a model version's file, relative to the store.
pub fn version_file(name: &str, version: u32) -> String {
    format!("models/{name}/{version:06}.json")
}

fn job_record_file(job_id: &str) -> String {
    format!("jobs/{job_id}/model.json")
}

/// Returns the files of a listing that are versions, in ascending order.
fn sort_versions(files: Vec<ObjectEntry>) -> Vec<(u32, ObjectEntry)> {
    let parse = |file: ObjectEntry| Some((file.name.rsplit('/').next()?.strip_suffix(".json")?.parse().ok()?, file));
    let mut versions: Vec<(u32, ObjectEntry)> = files.into_iter().filter_map(parse).collect();
    versions.sort();
    versions
}

fn describe_versions(versions: &[u32]) -> String {
    match versions {
        [first, .., last] => format!("versions {first} to {last}"),
        [only] => format!("version {only}"),
        [] => "no versions".to_owned(),
    }
}

/// Identifies a model by its hash and by its name in the registry.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ModelId {
    /// The reference by which the model was, or can be, resolved.
    pub reference: String,
    /// The name in the registry, or `None` if the model is not published.
    pub name: Option<String>,
    /// The version, or `None` if the model is not published.
    pub version: Option<u32>,
    /// The model hash.
    pub sha256: String,
    /// Hash of its artifact document.
    pub artifact: String,
}

impl ModelId {
    /// Identifies the model of `record`, which `reference` resolved to.
    pub fn from_record(reference: &str, record: &ModelRecord) -> Self {
        Self {
            reference: reference.to_owned(),
            name: record.name.clone(),
            version: record.version,
            sha256: record.sha256.clone(),
            artifact: record.artifact.clone(),
        }
    }

    /// Returns an immutable reference: `NAME@VERSION` if the model is published, and the original reference otherwise.
    pub fn pinned_reference(&self) -> String {
        match (&self.name, self.version) {
            (Some(name), Some(version)) => format!("{name}@{version}"),
            _ => self.reference.clone(),
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use serde_json::json;
    use sheaf_data_storage::stores::StoreOptions;

    use super::*;

    fn registry(directory: &std::path::Path) -> ModelRegistry {
        let stores =
            StoreRegistry::new(StoreOptions { local_roots: vec![directory.to_owned()], ..StoreOptions::default() }).unwrap();
        ModelRegistry::new(stores, directory.to_str().unwrap())
    }

    fn record(job: &str) -> ModelRecord {
        let fields = json!({
            "name": null, "version": null, "sha256": job, "artifact": "a", "job_id": job, "created": "now",
            "job": {"version": 1, "name": "m", "tables": []}, "data_fingerprint": "d", "numeric_version": 1,
            "code_version": "0", "result": {}, "intercept": null, "coefficients": null,
        });
        serde_json::from_value(fields).unwrap()
    }

    #[tokio::test]
    async fn publishing_is_idempotent_per_job() {
        let directory = tempfile::tempdir().unwrap();
        let registry = registry(directory.path());
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(1));
        assert_eq!(registry.publish("m", record("b")).await.unwrap().version, Some(2));
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(1));
        assert_eq!(registry.publish("m", record("c")).await.unwrap().version, Some(3));
        assert_eq!(registry.versions("m").await.unwrap(), [1, 2, 3]);
    }

    #[tokio::test]
    async fn republished_model_keeps_its_version_and_becomes_latest() {
        let directory = tempfile::tempdir().unwrap();
        let registry = registry(directory.path());
        for (job, hash, version) in [("1", "a", 1), ("2", "b", 2), ("3", "a", 1), ("4", "b", 2), ("5", "a", 1), ("6", "c", 3)] {
            let published = registry.publish("m", ModelRecord { sha256: hash.into(), ..record(job) }).await.unwrap();
            assert_eq!(published.version, Some(version));
            assert_eq!(registry.resolve("m@latest").await.unwrap().sha256, hash);
        }
        let mut with_other_query = record("a");
        with_other_query.job.prepare = Some("SELECT * FROM t WHERE x > 0".into());
        assert_eq!(registry.publish("m", with_other_query).await.unwrap().version, Some(4));
        for job in ["7", "8"] {
            let after_upgrade = ModelRecord { sha256: "a".into(), numeric_version: 2, ..record(job) };
            assert_eq!(registry.publish("m", after_upgrade).await.unwrap().version, Some(5));
        }
    }

    #[tokio::test]
    async fn a_delayed_write_does_not_move_latest_back() {
        let directory = tempfile::tempdir().unwrap();
        let registry = registry(directory.path());
        let publish = async |job, hash: &str| registry.publish("m", ModelRecord { sha256: hash.into(), ..record(job) }).await;
        publish("1", "a").await.unwrap();
        publish("2", "b").await.unwrap();
        // An older release publishes the first model again.
        registry.store.write("models/m/latest-000002.json", &1).await.unwrap();
        assert_eq!(registry.resolve_version("m").await.unwrap(), Some(1));
        publish("3", "b").await.unwrap();
        registry.store.write("models/m/latest-000002.json", &1).await.unwrap();
        assert_eq!(registry.resolve_version("m").await.unwrap(), Some(2));
        assert_eq!(registry.versions("m").await.unwrap(), [1, 2]);
    }

    #[tokio::test]
    async fn alias_update_is_idempotent_and_checks_the_expected_version() {
        let directory = tempfile::tempdir().unwrap();
        let registry = registry(directory.path());
        let reason_for_job = |id: &str, expected_version| AliasChangeReason {
            job: Some(id.into()),
            expected_version: Some(expected_version),
            ..AliasChangeReason::default()
        };
        assert!(registry.set_alias("m", "p", 1, &reason_for_job("a", None)).await.unwrap());
        assert!(registry.set_alias("m", "p", 2, &reason_for_job("b", Some(1))).await.unwrap());
        assert!(!registry.set_alias("m", "p", 3, &reason_for_job("c", Some(1))).await.unwrap());
        assert_eq!(rollback_stack(&registry.history("m").await.unwrap(), "p"), [1]);
        registry.set_alias("m", "p", 1, &AliasChangeReason { rollback: true, ..AliasChangeReason::default() }).await.unwrap();
        // Repeat the update, as a job does after a crash.
        assert!(registry.set_alias("m", "p", 2, &reason_for_job("b", Some(1))).await.unwrap());
        assert_eq!(registry.aliases("m").await.unwrap()["p"], 1);
        assert!(rollback_stack(&registry.history("m").await.unwrap(), "p").is_empty());
    }

    #[tokio::test]
    async fn a_resumed_job_finds_its_alias_change_behind_many_others() {
        let directory = tempfile::tempdir().unwrap();
        let registry = registry(directory.path());
        let by_job =
            |id: u32, is_resumed| AliasChangeReason { job: Some(id.to_string()), is_resumed, ..AliasChangeReason::default() };
        for version in 1..=20 {
            assert!(registry.set_alias("m", "p", version, &by_job(version, false)).await.unwrap());
        }
        assert!(registry.set_alias("m", "p", 1, &by_job(1, true)).await.unwrap());
        assert_eq!(registry.aliases("m").await.unwrap()["p"], 20);
        // A resumed job that has not made its change yet makes it now.
        assert!(registry.set_alias("m", "p", 21, &by_job(21, true)).await.unwrap());
        assert_eq!(registry.history("m").await.unwrap().len(), 21);
    }

    #[tokio::test]
    async fn exported_file_is_not_listed_as_a_version() {
        let directory = tempfile::tempdir().unwrap();
        let registry = registry(directory.path());
        let export = registry.store_export("m", "onnx", Bytes::from_static(b"model")).await.unwrap();
        assert_eq!(registry.store_export("m", "onnx", Bytes::from_static(b"model")).await.unwrap(), export);
        assert_eq!(std::fs::read(directory.path().join(&export.file)).unwrap(), b"model");
        let exports = BTreeMap::from([("onnx".to_owned(), export)]);
        let published = registry.publish("m", ModelRecord { exports, ..record("a") }).await.unwrap();
        assert_eq!((registry.versions("m").await.unwrap(), registry.names().await.unwrap()), (vec![1], vec!["m".to_owned()]));
        assert_eq!(registry.resolve("m").await.unwrap(), published);
    }

    #[tokio::test]
    async fn concurrent_alias_updates_are_not_lost() {
        let directory = tempfile::tempdir().unwrap();
        let (first, second) = (registry(directory.path()), registry(directory.path()));
        // The alias file as the first release wrote it.
        std::fs::create_dir_all(directory.path().join("models/m")).unwrap();
        std::fs::write(directory.path().join("models/m/aliases.json"), r#"{"old": 1}"#).unwrap();
        let names: Vec<String> = (0..20).map(|i| format!("a{i}")).collect();
        let reason = AliasChangeReason::default();
        let updates =
            names.iter().enumerate().map(|(i, name)| if i % 2 == 0 { &first } else { &second }.set_alias("m", name, 7, &reason));
        futures::future::try_join_all(updates).await.unwrap();
        first.set_alias("m", "old", 2, &reason).await.unwrap();
        let aliases = second.aliases("m").await.unwrap();
        assert_eq!(aliases.len(), 21);
        assert_eq!((aliases["a3"], aliases["old"]), (7, 2));
        assert!(first.versions("m").await.unwrap().is_empty(), "alias files must not be listed as versions");
    }

    #[tokio::test]
    async fn crash_after_claim_neither_skips_nor_overwrites_a_version() {
        let directory = tempfile::tempdir().unwrap();
        let registry = registry(directory.path());
        let claim = VersionClaim { name: "m".into(), version: 1 };
        registry.store.write("jobs/a/published.json", &claim).await.unwrap();
        // Another job publishes the claimed version first.
        assert_eq!(registry.publish("m", record("b")).await.unwrap().version, Some(1));
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(2));
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(2));
        assert_eq!(registry.versions("m").await.unwrap(), [1, 2]);
    }
}
