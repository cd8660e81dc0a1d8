//! Ledger: one JSON value that all operators of a cluster can read, and replace by compare-and-set.
//!
//! In the store, each value is a new numbered file, because conditional creation is all that every store offers. On
//! Kubernetes it is a ConfigMap, because the store may be a volume that only pods can reach.

use std::collections::BTreeMap;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sheaf_data_storage::json_store::JsonStore;
use sheaf_data_storage::stores::{RemoteStoreConfig, StoreOptions, StoreRegistry, is_remote};
use sheaf_errors::{ExecutionError, record_format};

use super::kubernetes::kubectl;
use super::plan::ClusterPlan;
use crate::aws::api::{build_store_settings, split_s3_url};
use crate::error::{ProviderError, file_error};
use crate::file::ProviderKind;

/// The number of files that a write leaves, so that a listing which overlaps it still finds one.
const RETAINED_FILES: u32 = 3;
const CONFIG_MAP_KEY: &str = "ledger.json";

/// A function that opens a remote store with the credentials of the operator's shell.
pub type StoreOpener = fn(&str) -> Result<JsonStore, String>;

/// A file's number or a ConfigMap's resource version. It is `None` before the first write.
pub(super) type LedgerVersion = Option<String>;

pub(super) enum Ledger {
    Store { store: Box<JsonStore>, directory: String },
    ConfigMap { plan: Box<ClusterPlan>, name: String },
}

#[derive(Deserialize)]
struct ConfigMap {
    metadata: ConfigMapMetadata,
    #[serde(default)]
    data: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigMapMetadata {
    resource_version: String,
}

fn store_error(error: ExecutionError) -> ProviderError {
    ProviderError::Transient(format!("failed to access the cluster's shared record: {}", error.message))
}

fn open_store(plan: &ClusterPlan, open_remote: StoreOpener) -> Result<JsonStore, ProviderError> {
    let mut options = StoreOptions::default();
    let mut base = plan.store.clone();
    if plan.file.provider == ProviderKind::Aws {
        let aws = &plan.file.aws;
        let settings = build_store_settings(aws, split_s3_url(&base)?.0, aws.credentials.as_deref().unwrap_or("environment"));
        options.remotes.push(RemoteStoreConfig { prefix: base.clone(), settings: serde_json::from_value(settings)? });
    } else if is_remote(&base) {
        return open_remote(&base).map_err(ProviderError::Invalid);
    } else {
        let failed = file_error("create the store", Path::new(&base));
        std::fs::create_dir_all(&base).map_err(&failed)?;
        let root = std::fs::canonicalize(&base).map_err(failed)?;
        base = root.display().to_string();
        options.local_roots.push(root);
    }
    let stores = StoreRegistry::new(options).map_err(|error| ProviderError::Invalid(error.to_string()))?;
    Ok(JsonStore { stores, base })
}

fn numbered_file(directory: &str, number: u32) -> String {
    format!("{directory}/{number:06}.json")
}

impl Ledger {
    /// Returns the ledger for the cluster's name. It makes no request.
    pub(super) fn open(plan: &ClusterPlan, open_remote: StoreOpener) -> Result<Self, ProviderError> {
        let name = &plan.home.name;
        if plan.file.provider == ProviderKind::Kubernetes {
            return Ok(Self::ConfigMap { plan: Box::new(plan.clone()), name: format!("sheaf-{name}-operators") });
        }
        // On AWS, workers are denied `backups`. No cluster's ID has an underscore.
        Ok(Self::Store { store: Box::new(open_store(plan, open_remote)?), directory: format!("backups/_clusters/{name}") })
    }

    /// Returns the place of the ledger, for messages.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Store { store, directory } => store.location(directory),
            Self::ConfigMap { name, .. } => format!("the ConfigMap {name}"),
        }
    }

    /// Returns the current value, which is the default before the first write.
    pub(super) async fn read<T: DeserializeOwned + Default>(&self) -> Result<(LedgerVersion, T), ProviderError> {
        match self {
            Self::Store { store, directory } => {
                // Later writes can delete the listed file before it is read.
                for _ in 0..RETAINED_FILES {
                    let Some(number) = store.list_numbers(directory, "").await.map_err(store_error)?.pop() else {
                        return Ok((None, T::default()));
                    };
                    if let Some(value) = store.read(&numbered_file(directory, number)).await.map_err(store_error)? {
                        return Ok((Some(number.to_string()), value));
                    }
                }
                Err(ProviderError::Transient(format!("{} keeps changing; repeat this command", self.describe())))
            }
            Self::ConfigMap { plan, name } => {
                let arguments = ["get", "configmap", name.as_str(), "--ignore-not-found", "--output=json"];
                let text = kubectl::run(plan, &arguments, "").await?;
                if text.is_empty() {
                    return Ok((None, T::default()));
                }
                let mut object: ConfigMap = serde_json::from_str(&text)?;
                let stored = object.data.remove(CONFIG_MAP_KEY).unwrap_or_default();
                let value = record_format::decode(&self.describe(), stored.as_bytes()).map_err(store_error)?;
                Ok((Some(object.metadata.resource_version), value))
            }
        }
    }

    /// Replaces the value if it still has this version. Only a later read tells whether it had: the reply may be lost,
    /// and a late writer can create a file whose number has been used and deleted.
    pub(super) async fn try_replace<T: Serialize>(&self, version: Option<&str>, value: &T) -> Result<(), ProviderError> {
        match self {
            Self::Store { store, directory } => {
                let number = version.and_then(|text| text.parse::<u32>().ok()).unwrap_or(0).saturating_add(1);
                let is_created = store.create(&numbered_file(directory, number), value).await.map_err(store_error)?;
                if is_created && number > RETAINED_FILES {
                    store.remove(&numbered_file(directory, number - RETAINED_FILES)).await.map_err(store_error)?;
                }
                Ok(())
            }
            Self::ConfigMap { plan, name } => {
                let text = record_format::encode(value).map_err(store_error)?;
                let metadata = json!({"name": name, "resourceVersion": version.unwrap_or_default()});
                let object =
                    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {CONFIG_MAP_KEY: text}});
                let command = if version.is_some() { "replace" } else { "create" };
                kubectl::run(plan, &[command, "--filename=-"], &object.to_string()).await.map(drop)
            }
        }
    }

    /// Deletes a ConfigMap, and returns whether the ledger is one. Files remain, so that their numbers never recur.
    pub(super) async fn try_delete(&self) -> Result<bool, ProviderError> {
        let Self::ConfigMap { plan, name } = self else { return Ok(false) };
        kubectl::run(plan, &["delete", "configmap", name.as_str(), "--ignore-not-found"], "").await.map(|_| true)
    }
}
