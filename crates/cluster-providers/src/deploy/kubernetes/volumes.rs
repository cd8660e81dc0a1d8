//! Persistent volume claims of the coordinators, and the fields of a StatefulSet that `kubectl apply` cannot change.

use serde::Deserialize;
use serde_json::Value;

use super::kubectl;
use crate::deploy::plan::ClusterPlan;
use crate::error::{ProviderError, ensure};
use crate::kubernetes::status::ObjectMetadata;
use crate::provider::CLUSTER_TAG;

#[derive(Deserialize)]
pub(super) struct VolumeClaim {
    pub(super) metadata: ObjectMetadata,
    status: ClaimStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClaimStatus {
    phase: String,
}

impl VolumeClaim {
    /// A claim that is being deleted disappears with its pod.
    pub(super) fn has_volume(&self) -> bool {
        self.status.phase == "Bound" && self.metadata.deletion_timestamp.is_none()
    }
}

pub(super) fn claim_name(plan: &ClusterPlan, index: usize) -> String {
    format!("state-{}-{index}", plan.id)
}

pub(super) async fn list_claims(plan: &ClusterPlan) -> Result<Vec<VolumeClaim>, ProviderError> {
    kubectl::list(plan, "persistentvolumeclaims").await
}

/// Returns whether the StatefulSet has another storage class than the plan. That fails once a volume exists.
async fn needs_other_class(plan: &ClusterPlan, set: &Value) -> Result<bool, ProviderError> {
    let class = set["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"].as_str();
    if class == plan.file.kubernetes.storage_class.as_deref() {
        return Ok(false);
    }
    let fix = class.map_or_else(|| "remove the key".to_owned(), |class| format!("set it to `{class}`"));
    ensure(
        list_claims(plan).await?.iter().all(|claim| claim.status.phase == "Pending"),
        format!("`kubernetes.storage_class` cannot change, because the coordinators already have volumes; {fix}"),
    )?;
    Ok(true)
}

pub(super) async fn check_storage_class(plan: &ClusterPlan) -> Result<(), ProviderError> {
    let Some(set) = kubectl::list::<Value>(plan, "statefulsets").await?.pop() else { return Ok(()) };
    needs_other_class(plan, &set).await.map(drop)
}

/// Changes or removes an existing StatefulSet, so that the plan's one can be applied.
pub(super) async fn migrate_stateful_set(plan: &ClusterPlan) -> Result<(), ProviderError> {
    let Some(set) = kubectl::list::<Value>(plan, "statefulsets").await?.pop() else { return Ok(()) };
    let name = plan.id.as_str();
    if needs_other_class(plan, &set).await? {
        // The StatefulSet is deleted last, so that an interrupted run is continued.
        let selector = format!("--selector={CLUSTER_TAG}={name}");
        kubectl::run(plan, &["scale", "statefulset", name, "--replicas=0"], "").await?;
        kubectl::run(plan, &["delete", "pods,persistentvolumeclaims", selector.as_str()], "").await?;
        kubectl::run(plan, &["delete", "statefulset", name, "--cascade=foreground"], "").await?;
    } else if set["spec"]["updateStrategy"]["type"] != "OnDelete" {
        // Sheaf 0.4 left the strategy at its default, whose fields server-side apply does not remove.
        let patch = r#"--patch={"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}"#;
        kubectl::run(plan, &["patch", "statefulset", name, "--type=merge", patch], "").await?;
    }
    Ok(())
}
