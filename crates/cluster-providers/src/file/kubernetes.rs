//! The section `kubernetes` of a cluster file, and its validation.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::ClusterFile;
use super::values::{check_endpoint, check_identifier};
use crate::error::{ProviderError, ensure};
use crate::provider::{CLUSTER_TAG, LAUNCH_TAG};

/// The labels by which pods are selected.
const RESERVED_LABELS: [&str; 4] = [CLUSTER_TAG, LAUNCH_TAG, "app.kubernetes.io/name", "app.kubernetes.io/component"];

/// The section `kubernetes`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a map")]
pub struct KubernetesSettings {
    pub(crate) image: String,
    pub(crate) namespace: String,
    pub(crate) context: Option<String>,
    pub(crate) service_account: Option<String>,
    pub(crate) storage_class: Option<String>,
    /// Fields to merge into every `PodSpec`. The API server validates them.
    pub(crate) pod: Map<String, Value>,
    pub(crate) worker_pod: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(crate) coordinator_pod: Map<String, Value>,
    pub(crate) container: Map<String, Value>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
    /// Fields to merge into the Service of the web UI.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(crate) ui_service: Map<String, Value>,
    pub(crate) endpoint: Option<String>,
    /// A directory with the files `token` and `ca.crt`.
    pub(crate) credentials: Option<PathBuf>,
}

pub(super) fn check_kubernetes(file: &ClusterFile) -> Result<(), ProviderError> {
    ensure(!file.kubernetes.image.is_empty(), "set `kubernetes.image` to a container image of this version of Sheaf")?;
    check_identifier("kubernetes.namespace", &file.kubernetes.namespace, 63)?;
    ensure(
        file.workers.threads.is_some() && file.workers.memory.is_some(),
        "set `workers.threads` and `workers.memory`, which determine the resource requests of a pod",
    )?;
    for label in RESERVED_LABELS {
        ensure(!file.kubernetes.labels.contains_key(label), format!("Sheaf sets `{label}`; remove it from `kubernetes.labels`"))?;
    }
    ensure(file.ui.is_some() || file.kubernetes.ui_service.is_empty(), "`kubernetes.ui_service` requires `ui.url`")?;
    check_endpoint("kubernetes.endpoint", file.kubernetes.endpoint.as_deref())
}
