//! Deployment on Kubernetes: a StatefulSet of coordinators, applied with `kubectl` so that every kind of kubeconfig works.
//!
//! Nothing is exposed outside Kubernetes. The operator's context reaches the coordinators through port forwarding.

mod objects;

use std::io::{Seek as _, Write as _};
use std::time::Duration;

use async_trait::async_trait;

use super::deployer::{ClusterDeployer, ProgressCallback};
use super::plan::ClusterPlan;
use crate::error::{ProviderError, ensure, file_error};
use crate::kubernetes::pod::build_worker_pod;
use crate::process::{background_command, isolated_command, run_to_end};
use crate::provider::{CLUSTER_TAG, WorkerLaunch};

const KUBECTL_TIMEOUT: Duration = Duration::from_secs(600);
/// The kinds that `down` deletes after the StatefulSet and the pods.
const SUPPORTING_KINDS: &str = "persistentvolumeclaims,poddisruptionbudgets,services,secrets,rolebindings,roles,serviceaccounts";

pub(super) struct KubernetesDeployer;

fn list_global_flags(plan: &ClusterPlan) -> Vec<String> {
    let settings = &plan.file.kubernetes;
    let mut flags = vec![format!("--namespace={}", settings.namespace)];
    flags.extend(settings.context.iter().map(|context| format!("--context={context}")));
    flags
}

/// Runs `kubectl` with the given standard input, and returns its output.
async fn kubectl(plan: &ClusterPlan, arguments: &[&str], input: &str) -> Result<String, ProviderError> {
    let failed = file_error("write a temporary file in", &plan.home.directory);
    let mut stdin = tempfile::tempfile_in(&plan.home.directory).map_err(&failed)?;
    stdin.write_all(input.as_bytes()).and_then(|()| stdin.rewind()).map_err(failed)?;
    let mut command = isolated_command("kubectl");
    command.args(list_global_flags(plan)).args(arguments).stdin(stdin);
    let output = run_to_end(command, KUBECTL_TIMEOUT).await?;
    if !output.status.success() {
        return Err(ProviderError::Transient(format!("`kubectl {}` failed: {}", arguments.join(" "), output.stderr)));
    }
    Ok(output.stdout)
}

/// Forwards a local port to a coordinator, and returns its address.
async fn forward_port(plan: &ClusterPlan, index: usize) -> Result<String, ProviderError> {
    let port = plan.file.coordinators.port;
    let local_port = usize::from(port) + index;
    let name = format!("port-forward-{index}");
    plan.home.processes().stop(&name).await?;
    // `kubectl` exits when its pod is replaced.
    let mut command = background_command("/bin/sh");
    command.args(["-c", "while :; do kubectl \"$@\"; sleep 2; done", "sh"]).args(list_global_flags(plan));
    command
        .args(["port-forward", "--address=127.0.0.1"])
        .arg(format!("pod/{}-{index}", plan.id))
        .arg(format!("{local_port}:{port}"));
    plan.home.processes().start(&name, command, "port-forward")?;
    Ok(format!("127.0.0.1:{local_port}"))
}

#[async_trait]
impl ClusterDeployer for KubernetesDeployer {
    fn validate(&self, plan: &ClusterPlan) -> Result<(), ProviderError> {
        let settings = &plan.file.kubernetes;
        ensure(
            settings.endpoint.is_none() && settings.credentials.is_none(),
            "`sheaf cluster up` uses your kubeconfig; remove `kubernetes.endpoint` and `kubernetes.credentials`",
        )?;
        for location in plan.locations() {
            ensure(
                location.contains("://") || settings.container.contains_key("volumeMounts"),
                format!("pods cannot reach {location}; use a bucket, or mount a shared volume with `kubernetes.container`"),
            )?;
        }
        Ok(())
    }

    fn describe(&self, plan: &ClusterPlan) -> Vec<String> {
        let settings = &plan.file.kubernetes;
        let account = if settings.service_account.is_none() { "a ServiceAccount, " } else { "" };
        vec![
            format!(
                "coordinators: a StatefulSet of {} with persistent volumes, in the namespace {}",
                plan.file.coordinators.count, settings.namespace
            ),
            plan.describe_workers(&format!("pods of {}", settings.image)),
            format!("a headless Service, a PodDisruptionBudget, a Secret, {account}a Role and a RoleBinding"),
            "`kubectl port-forward` to each coordinator, on this machine".to_owned(),
        ]
    }

    async fn find_scope(&self, plan: &ClusterPlan) -> Result<String, ProviderError> {
        let server =
            kubectl(plan, &["config", "view", "--minify", "--output=jsonpath={.clusters[0].cluster.server}"], "").await?;
        Ok(format!("the namespace {} of {server}", plan.file.kubernetes.namespace))
    }

    /// Lets the server validate a worker's pod, whose errors would otherwise appear only at the first job.
    async fn check_access(&self, plan: &ClusterPlan) -> Result<(), ProviderError> {
        let environment = vec![("SHEAF_JOIN_TOKEN".to_owned(), String::new())];
        let launch = WorkerLaunch { id: "check".to_owned(), arguments: Vec::new(), environment };
        let pod = build_worker_pod(&plan.file, &plan.id, &launch)?.to_string();
        match kubectl(plan, &["create", "--dry-run=server", "--filename=-"], &pod).await {
            // The running workers may have used up the quota, which is checked last.
            Err(error) if !error.to_string().contains("exceeded quota") => Err(error),
            _ => Ok(()),
        }
    }

    async fn prepare(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<String, ProviderError> {
        let list = objects::build_object_list(plan)?.to_string();
        // After an idle shutdown, the number of replicas belongs to another field manager.
        kubectl(plan, &["apply", "--server-side", "--force-conflicts", "--field-manager=sheaf", "--filename=-"], &list).await?;
        let namespace = &plan.file.kubernetes.namespace;
        progress(&format!("waiting for the pods; see `kubectl -n {namespace} describe pods -l {CLUSTER_TAG}={}`", plan.id));
        kubectl(plan, &["rollout", "status", "statefulset", plan.id.as_str(), "--timeout=9m"], "").await?;
        let mut addresses = Vec::new();
        for index in 0..plan.file.coordinators.count {
            addresses.push(forward_port(plan, index).await?);
        }
        Ok(addresses.join(","))
    }

    async fn destroy(&self, plan: &ClusterPlan, progress: ProgressCallback) -> Result<(), ProviderError> {
        let selector = format!("--selector={CLUSTER_TAG}={}", plan.id);
        // Each command waits until its objects are gone, and in the foreground, a StatefulSet outlives its pods.
        progress("deleting the coordinators");
        kubectl(plan, &["delete", "statefulsets", selector.as_str(), "--cascade=foreground"], "").await?;
        progress("deleting the workers and the other objects");
        kubectl(plan, &["delete", "pods", selector.as_str()], "").await?;
        kubectl(plan, &["delete", SUPPORTING_KINDS, selector.as_str()], "").await.map(drop)
    }
}
