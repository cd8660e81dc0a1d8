//! Pod specifications, which satisfy the Pod Security Standard `restricted`.

use serde_json::{Value, json};

use crate::error::ProviderError;
use crate::file::{ClusterFile, KubernetesSettings};
use crate::provider::{CLUSTER_TAG, LAUNCH_TAG, WORKER_PORT, WorkerLaunch};

/// The user of `deploy/Containerfile`.
const USER_ID: u32 = 10001;

/// Merges maps by key and concatenates lists. Any other value replaces the target.
fn merge(target: &mut Value, addition: Value) {
    match (target, addition) {
        (Value::Object(map), Value::Object(entries)) => {
            for (key, value) in entries {
                merge(map.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(list), Value::Array(items)) => list.extend(items),
        (target, addition) => *target = addition,
    }
}

/// Keeps the kubelet from expanding `$(NAME)` in arguments.
pub(crate) fn escape_arguments(arguments: &[String]) -> Vec<String> {
    arguments.iter().map(|argument| argument.replace('$', "$$")).collect()
}

/// Returns a `PodSpec` with one container. The role's fields are merged into it first, and then the operator's.
pub(crate) fn build_pod_spec(settings: &KubernetesSettings, container_fields: Value, pod_fields: Value) -> Value {
    let mut container = json!({
        "name": "sheaf",
        "image": settings.image,
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": {"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
    });
    merge(&mut container, container_fields);
    merge(&mut container, Value::Object(settings.container.clone()));
    let security = json!({
        "runAsNonRoot": true,
        "runAsUser": USER_ID,
        "runAsGroup": USER_ID,
        "fsGroup": USER_ID,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut spec = json!({
        "serviceAccountName": settings.service_account,
        // Service links could add variables whose names begin with SHEAF_.
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": 40,
        "securityContext": security,
        "containers": [container],
        "volumes": [{"name": "tmp", "emptyDir": {}}],
    });
    merge(&mut spec, pod_fields);
    merge(&mut spec, Value::Object(settings.pod.clone()));
    spec
}

pub(crate) fn build_worker_pod(file: &ClusterFile, name: &str, launch: &WorkerLaunch) -> Result<Value, ProviderError> {
    let mut arguments = escape_arguments(&file.workers.extend_arguments(&launch.arguments));
    arguments.push(format!("--listen=0.0.0.0:{WORKER_PORT}"));
    let token = launch.join_token()?;
    // The limit leaves room for the memory that a worker's budget does not count.
    let memory = file.workers.memory.map(|bytes| format!("{}Mi", (bytes >> 20) * 5 / 4));
    let container = json!({
        "command": ["sheaf"],
        "args": arguments,
        "env": [{"name": "SHEAF_JOIN_TOKEN", "value": token}, {"name": "SHEAF_PYTHON_CACHE", "value": "/tmp/python"}],
        "ports": [{"name": "rows", "containerPort": WORKER_PORT}],
        "resources": {"requests": {"cpu": file.workers.threads, "memory": memory}, "limits": {"memory": memory}},
    });
    let mut spec =
        build_pod_spec(&file.kubernetes, container, json!({"restartPolicy": "Never", "automountServiceAccountToken": false}));
    merge(&mut spec, Value::Object(file.kubernetes.worker_pod.clone()));
    let labels = json!({"app.kubernetes.io/name": "sheaf-worker", CLUSTER_TAG: file.id, LAUNCH_TAG: launch.id});
    Ok(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": labels}, "spec": spec}))
}
