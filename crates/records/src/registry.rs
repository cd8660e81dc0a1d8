//! The registry: `models/NAME/000003.json`, written if absent, is the readable truth, so that models
//! can be listed and used without a coordinator. A model that was not published stays under its job.
//!
//! A job publishes once, through any failure: before it writes a version it notes under its own id which
//! one that will be, and whoever goes on with the job looks there first.

mod aliases;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::reading::{self, TableReading};
use sheaf_dataflow::stores::Stores;
use sheaf_job::Job;
use sheaf_job::reading::Rules;
use sheaf_learn::trees::importance::Importance;

use crate::canonical::hash_bytes;
use crate::documents::Documents;
use crate::exit::Exit;
use crate::fault::Fault;
use crate::job_result::JobResult;
use crate::model_origin::Origin;
use crate::shelf::Shelf;
use crate::versioned::VersionedRecord;
pub use aliases::{Change, Reason, before};

/// How a model came to be, and where it is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Registry name; absent: not published.
    pub name: Option<String>,
    /// Version, from 1; absent: not published.
    pub version: Option<u32>,
    /// The model hash.
    pub sha256: String,
    /// Hash of the artifact document.
    pub artifact: String,
    /// The job that made it.
    pub job_id: String,
    /// When, RFC 3339 UTC.
    pub created: String,
    /// The job itself.
    pub job: Job,
    /// Fingerprint of the pinned data and its layout.
    pub data_fingerprint: String,
    /// Version of the arithmetic.
    pub numeric_version: u32,
    /// Version of the program.
    pub code_version: String,
    /// Everything the result object says (metrics, rows, checks, training …).
    pub result: JobResult,
    /// Intercept on the raw scale of the features, for linear models.
    pub intercept: Option<f64>,
    /// Coefficients on the raw scale of the features, for linear models.
    pub coefficients: Option<BTreeMap<String, f64>>,
    /// What each feature counts for, for models of trees.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub importances: Option<BTreeMap<String, Importance>>,
    /// Centres of clusters on the raw scale of the features, the largest cluster first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub centres: Option<Vec<BTreeMap<String, f64>>>,
    /// The model that training went on from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warm_start: Option<ModelId>,
    /// Where the model was trained, if that was not here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub imported: Option<Origin>,
    /// The model in formats of others, by the format's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exports: BTreeMap<String, Export>,
    /// How the tables were read that the training rows come from. Models of before have none: theirs are read by the first
    /// rules, and types are taken from each file anew.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<TableReading>,
    /// Hash of the document that describes the training rows and what the model predicts for them ([`crate::profile`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub training_profile: Option<String>,
}

impl Record {
    /// A reference that always leads to it: `NAME@VERSION`, or its job.
    pub fn pinned(&self) -> String {
        ModelId::of(&self.job_id, self).pinned()
    }

    /// Whether nobody could tell it at work from another: the same hash, rows read, prepared and watched alike, and its exports.
    fn stands_for(&self, other: &Record) -> bool {
        let at_work = |record: &Record| {
            let Job { mut params, mut tables, prepare, columns, monitor, .. } = record.remembered_job();
            // The only table is always replaced; one of several may stay where it is.
            if tables.iter().filter(|table| table.sql.is_none()).count() == 1 {
                tables.iter_mut().for_each(|table| table.path.clear());
            }
            let texts: Vec<&String> = prepare.iter().chain(tables.iter().flat_map(|table| &table.sql)).collect();
            params.retain(|name, _| name != "now" && texts.iter().any(|sql| sql.contains(&format!("${name}"))));
            let matrix_columns = record.imported.as_ref().map(|origin| origin.columns.clone()).unwrap_or_default();
            (params, tables, prepare, columns, monitor, matrix_columns)
        };
        self.sha256 == other.sha256
            && other.exports.keys().all(|format| self.exports.contains_key(format))
            && at_work(self) == at_work(other)
    }

    /// The job, its tables with what training found: files that take their places are read as theirs were.
    pub fn remembered_job(&self) -> Job {
        reading::remembered(self.job.clone(), &self.tables)
    }

    /// The rules by which files for the model are read.
    pub fn rules(&self) -> Rules {
        self.tables.first().map_or(Rules::FIRST, |table| table.reading)
    }
}

/// A file that holds a model in a format of others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    /// Where it is, below the registry's base.
    pub file: String,
    /// Its size.
    pub bytes: u64,
    /// Hash of its content.
    pub sha256: String,
}

/// Why a model reference does not lead to a model.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// There is no such model, version or alias.
    #[error("{0}")]
    NotFound(String),
    /// The reference is no reference.
    #[error("{0}")]
    Usage(String),
    /// The store failed.
    #[error("{0}")]
    Store(#[from] Fault),
}

impl RegistryError {
    /// The exit code that it ends the program with.
    pub fn exit(&self) -> Exit {
        match self {
            RegistryError::NotFound(_) => Exit::NotFound,
            RegistryError::Usage(_) => Exit::Usage,
            RegistryError::Store(_) => Exit::Failed,
        }
    }
}

impl From<RegistryError> for Fault {
    fn from(error: RegistryError) -> Self {
        match error {
            RegistryError::Store(fault) => fault,
            other => Fault::new(crate::fault::Kind::Job, other.to_string()),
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
struct Claim {
    name: String,
    version: u32,
}

/// The registry of one store; cheap to clone.
#[derive(Clone)]
pub struct Registry {
    shelf: Shelf,
}

impl Registry {
    /// The registry below `base`.
    pub fn new(stores: Stores, base: impl Into<String>) -> Self {
        Self { shelf: Shelf { stores, base: base.into() } }
    }

    /// The documents of its store.
    pub fn documents(&self) -> Documents {
        Documents::new(self.shelf.stores.clone(), &self.shelf.base)
    }

    /// The files of its store.
    pub fn shelf(&self) -> &Shelf {
        &self.shelf
    }

    /// Publishes under the next free version; gives the record as written. Two publishers never get the
    /// same version, since a record is only written if absent, and a job that publishes again, as after a
    /// crash, gets what it has published already. A model that is there keeps its version, and is the latest again.
    pub async fn publish(&self, name: &str, record: Record) -> Result<Record, RegistryError> {
        let claim_file = format!("jobs/{}/published.json", record.job_id);
        let earlier: Option<Claim> = self.shelf.read(&claim_file).await?;
        let mut version = match earlier.filter(|claim| claim.name == name) {
            Some(claim) => claim.version,
            None => {
                let versions = self.versions(name).await?;
                let last = versions.last().copied().unwrap_or(0);
                if let Some(same) = self.same(name, &versions, &record).await {
                    self.shelf.write(&latest_file(name, last), &same.version).await?;
                    return Ok(same);
                }
                last + 1
            }
        };
        loop {
            self.shelf.write(&claim_file, &Claim { name: name.to_owned(), version }).await?;
            let record = Record { name: Some(name.to_owned()), version: Some(version), ..record.clone() };
            if self.shelf.create(&version_file(name, version), &VersionedRecord::new(&record)).await? {
                return Ok(record);
            }
            // Ours, if a crash or a store that answered late lies between; else another job's.
            let there: Option<Record> = self.shelf.read_versioned(&version_file(name, version)).await?;
            if let Some(there) = there.filter(|there| there.job_id == record.job_id || there.stands_for(&record)) {
                return Ok(there);
            }
            version += 1;
        }
    }

    /// The newest of some versions that is this model.
    async fn same(&self, name: &str, versions: &[u32], record: &Record) -> Option<Record> {
        for version in versions.iter().rev() {
            match self.shelf.read_versioned::<Record>(&version_file(name, *version)).await {
                Ok(Some(there)) if there.stands_for(record) => return Some(there),
                Ok(_) => {}
                Err(error) => tracing::warn!(name, version, %error, "a version that cannot be read is not compared"),
            }
        }
        None
    }

    /// Writes a model in a format of others beside the versions of `name`, before there is a record that points to it.
    /// The file is called by its content: written again, as after a crash, it is the same.
    pub async fn export(&self, name: &str, format: &str, bytes: Bytes) -> Result<Export, RegistryError> {
        let sha256 = hash_bytes(&bytes);
        let file = format!("models/{name}/{}.{format}", &sha256[..16]);
        let export = Export { file, bytes: bytes.len() as u64, sha256 };
        self.shelf.write_bytes(&export.file, bytes).await?;
        Ok(export)
    }

    /// Keeps a model with its job: readable as `JOB`.
    pub async fn keep(&self, record: &Record) -> Result<(), RegistryError> {
        Ok(self.shelf.write(&format!("jobs/{}/model.json", record.job_id), &VersionedRecord::new(record)).await?)
    }

    /// Versions of a model, ascending.
    pub async fn versions(&self, name: &str) -> Result<Vec<u32>, RegistryError> {
        Ok(self.shelf.numbered(&format!("models/{name}"), "").await?)
    }

    /// Names of all models.
    pub async fn names(&self) -> Result<Vec<String>, RegistryError> {
        let files = self.shelf.list("models").await?;
        let names: BTreeSet<&str> = files.iter().filter_map(|file| Some(file.name.split_once('/')?.0)).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    /// Every version of every model, by name, then version.
    pub async fn list(&self) -> Result<Vec<Record>, RegistryError> {
        let mut all = Vec::new();
        for name in self.names().await? {
            for version in self.versions(&name).await? {
                all.extend(self.shelf.read_versioned(&version_file(&name, version)).await?);
            }
        }
        Ok(all)
    }

    /// The record of `name@version`, `name@alias`, `name@latest`, `name` (latest) or a job id.
    pub async fn resolve(&self, reference: &str) -> Result<Record, RegistryError> {
        let Some(version) = self.version_of(reference).await? else { return self.of_job(reference).await };
        let name = name_of(reference);
        if let Some(record) = self.shelf.read_versioned(&version_file(name, version)).await? {
            return Ok(record);
        }
        Err(RegistryError::NotFound(format!(
            "model `{name}` has no version {version}; it has {}",
            spans(&self.versions(name).await?)
        )))
    }

    /// The version that a reference means now; `None` where no model has its name.
    pub async fn version_of(&self, reference: &str) -> Result<Option<u32>, RegistryError> {
        let (name, wanted) = reference.split_once('@').unwrap_or((reference, "latest"));
        if name.is_empty() || wanted.is_empty() || !reference.chars().all(|c| c.is_ascii_alphanumeric() || "@._-".contains(c)) {
            return Err(RegistryError::Usage(format!(
                "`{reference}` is not a model; write NAME@VERSION, NAME@ALIAS or NAME@latest"
            )));
        }
        let versions = self.versions(name).await?;
        let Some(last) = versions.last().copied() else { return Ok(None) };
        let version = match wanted.parse::<u32>() {
            Ok(version) => version,
            Err(_) if wanted == "latest" => self.shelf.read(&latest_file(name, last)).await?.unwrap_or(last),
            Err(_) => *self.aliases(name).await?.get(wanted).ok_or_else(|| {
                RegistryError::NotFound(format!("model `{name}` has no alias `{wanted}`; its versions are {}", spans(&versions)))
            })?,
        };
        Ok(Some(version))
    }

    async fn of_job(&self, reference: &str) -> Result<Record, RegistryError> {
        if let Some(record) = self.shelf.read_versioned(&format!("jobs/{reference}/model.json")).await? {
            return Ok(record);
        }
        let names = self.names().await?;
        let known =
            if names.is_empty() { "the registry is empty".to_owned() } else { format!("known models: {}", names.join(", ")) };
        Err(RegistryError::NotFound(format!("model `{reference}` not found in {}; {known}", self.shelf.base)))
    }
}

/// What stands before the `@` of a reference.
pub fn name_of(reference: &str) -> &str {
    reference.split_once('@').map_or(reference, |(name, _)| name)
}

pub(crate) fn version_file(name: &str, version: u32) -> String {
    format!("models/{name}/{version:06}.json")
}

/// Names the version that was published again while `last` was the highest.
fn latest_file(name: &str, last: u32) -> String {
    format!("models/{name}/latest-{last:06}.json")
}

fn spans(versions: &[u32]) -> String {
    match versions {
        [first, .., last] => format!("versions {first} to {last}"),
        [only] => format!("version {only}"),
        [] => "no version".to_owned(),
    }
}

/// A model by the hash of its content, and as people know it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ModelId {
    /// As it was named, or would be.
    pub reference: String,
    /// Registry name; absent: not published.
    pub name: Option<String>,
    /// Version; absent: not published.
    pub version: Option<u32>,
    /// Content hash of the model.
    pub sha256: String,
    /// Hash of its artifact document.
    pub artifact: String,
}

impl ModelId {
    /// The model of a record, which was found by this reference.
    pub fn of(reference: &str, record: &Record) -> Self {
        Self {
            reference: reference.to_owned(),
            name: record.name.clone(),
            version: record.version,
            sha256: record.sha256.clone(),
            artifact: record.artifact.clone(),
        }
    }

    /// A reference that always leads to the same model.
    pub fn pinned(&self) -> String {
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
    use sheaf_dataflow::stores::StoreOptions;

    use super::*;

    fn registry(folder: &std::path::Path) -> Registry {
        let stores = Stores::new(StoreOptions { local_roots: vec![folder.to_owned()], ..StoreOptions::default() }).unwrap();
        Registry::new(stores, folder.to_str().unwrap())
    }

    fn record(job: &str) -> Record {
        let text = json!({
            "name": null, "version": null, "sha256": job, "artifact": "a", "job_id": job, "created": "now",
            "job": {"version": 1, "name": "m", "tables": []}, "data_fingerprint": "d", "numeric_version": 1,
            "code_version": "0", "result": {}, "intercept": null, "coefficients": null,
        });
        serde_json::from_value(text).unwrap()
    }

    #[tokio::test]
    async fn a_job_publishes_once() {
        let folder = tempfile::tempdir().unwrap();
        let registry = registry(folder.path());
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(1));
        assert_eq!(registry.publish("m", record("b")).await.unwrap().version, Some(2));
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(1));
        assert_eq!(registry.publish("m", record("c")).await.unwrap().version, Some(3));
        assert_eq!(registry.versions("m").await.unwrap(), [1, 2, 3]);
    }

    #[tokio::test]
    async fn one_model_has_one_version_and_is_the_latest_when_it_comes_again() {
        let folder = tempfile::tempdir().unwrap();
        let registry = registry(folder.path());
        for (job, hash, version) in [("1", "a", 1), ("2", "b", 2), ("3", "a", 1), ("4", "b", 2), ("5", "a", 1), ("6", "c", 3)] {
            let published = registry.publish("m", Record { sha256: hash.into(), ..record(job) }).await.unwrap();
            assert_eq!(published.version, Some(version));
            assert_eq!(registry.resolve("m@latest").await.unwrap().sha256, hash);
        }
        let mut otherwise = record("a");
        otherwise.job.prepare = Some("SELECT * FROM t WHERE x > 0".into());
        assert_eq!(registry.publish("m", otherwise).await.unwrap().version, Some(4));
    }

    #[tokio::test]
    async fn a_job_takes_an_alias_once_and_only_from_the_one_it_has_beaten() {
        let folder = tempfile::tempdir().unwrap();
        let registry = registry(folder.path());
        let job = |id: &str, instead_of| Reason { job: Some(id.into()), instead_of: Some(instead_of), ..Reason::default() };
        assert!(registry.set_alias("m", "p", 1, &job("a", None)).await.unwrap());
        assert!(registry.set_alias("m", "p", 2, &job("b", Some(1))).await.unwrap());
        assert!(!registry.set_alias("m", "p", 3, &job("c", Some(1))).await.unwrap());
        assert_eq!(before(&registry.history("m").await.unwrap(), "p"), [1]);
        registry.set_alias("m", "p", 1, &Reason { rollback: true, ..Reason::default() }).await.unwrap();
        // As after a crash.
        assert!(registry.set_alias("m", "p", 2, &job("b", Some(1))).await.unwrap());
        assert_eq!(registry.aliases("m").await.unwrap()["p"], 1);
        assert!(before(&registry.history("m").await.unwrap(), "p").is_empty());
    }

    #[tokio::test]
    async fn an_export_stands_beside_the_versions_and_is_none() {
        let folder = tempfile::tempdir().unwrap();
        let registry = registry(folder.path());
        let export = registry.export("m", "onnx", Bytes::from_static(b"model")).await.unwrap();
        assert_eq!(registry.export("m", "onnx", Bytes::from_static(b"model")).await.unwrap(), export);
        assert_eq!(std::fs::read(folder.path().join(&export.file)).unwrap(), b"model");
        let exports = BTreeMap::from([("onnx".to_owned(), export)]);
        let published = registry.publish("m", Record { exports, ..record("a") }).await.unwrap();
        assert_eq!((registry.versions("m").await.unwrap(), registry.names().await.unwrap()), (vec![1], vec!["m".to_owned()]));
        assert_eq!(registry.resolve("m").await.unwrap(), published);
    }

    #[tokio::test]
    async fn aliases_of_several_writers_are_all_there() {
        let folder = tempfile::tempdir().unwrap();
        let (one, two) = (registry(folder.path()), registry(folder.path()));
        // As the first release left them.
        std::fs::create_dir_all(folder.path().join("models/m")).unwrap();
        std::fs::write(folder.path().join("models/m/aliases.json"), r#"{"old": 1}"#).unwrap();
        let names: Vec<String> = (0..20).map(|i| format!("a{i}")).collect();
        let reason = Reason::default();
        let set = names.iter().enumerate().map(|(i, name)| if i % 2 == 0 { &one } else { &two }.set_alias("m", name, 7, &reason));
        futures::future::try_join_all(set).await.unwrap();
        one.set_alias("m", "old", 2, &reason).await.unwrap();
        let aliases = two.aliases("m").await.unwrap();
        assert_eq!(aliases.len(), 21);
        assert_eq!((aliases["a3"], aliases["old"]), (7, 2));
        assert!(one.versions("m").await.unwrap().is_empty(), "aliases are no versions");
    }

    #[tokio::test]
    async fn a_crash_between_claim_and_record_leaves_no_gap_and_takes_nobodys_version() {
        let folder = tempfile::tempdir().unwrap();
        let registry = registry(folder.path());
        let claim = Claim { name: "m".into(), version: 1 };
        registry.shelf.write("jobs/a/published.json", &claim).await.unwrap();
        // Another job was faster.
        assert_eq!(registry.publish("m", record("b")).await.unwrap().version, Some(1));
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(2));
        assert_eq!(registry.publish("m", record("a")).await.unwrap().version, Some(2));
        assert_eq!(registry.versions("m").await.unwrap(), [1, 2]);
    }
}
