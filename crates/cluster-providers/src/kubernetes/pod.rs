//! Pod specifications, which satisfy the Pod Security Standard `restricted`.

use serde_json::{Value, json};

use crate::error::ProviderError;
use crate::file::{ClusterFile, KubernetesSettings};
use crate::provider::{CLUSTER_TAG, LAUNCH_TAG, WORKER_PORT, WorkerLaunch};

/// The user of `deploy/Containerfile`.
const USER_ID: u32 = 10001;
pub(super) const CONTAINER_NAME: &str = "sheaf";
const DISK_RESOURCE: &str = "ephemeral-storage";
const GPU_RESOURCE: &str = "nvidia.com/gpu";
/// The disk for spills, shuffles and Python packages. It is the most that GKE Autopilot gives an ordinary pod.
const DEFAULT_DISK_REQUEST: &str = "10Gi";

/// Merges maps by key and containers by name, and concatenates other lists. Any other value replaces the target.
pub(crate) fn merge(target: &mut Value, addition: Value) {
    match (target, addition) {
        (Value::Object(map), Value::Object(entries)) => {
            for (key, value) in entries {
                match (key == "containers", map.entry(key).or_insert(Value::Null), value) {
                    (true, Value::Array(containers), Value::Array(additions)) => merge_containers(containers, additions),
                    (_, target, value) => merge(target, value),
                }
            }
        }
        (Value::Array(list), Value::Array(items)) => list.extend(items),
        (target, addition) => *target = addition,
    }
}

fn merge_containers(containers: &mut Vec<Value>, additions: Vec<Value>) {
    for addition in additions {
        match containers.iter_mut().find(|container| container["name"] == addition["name"]) {
            Some(container) => merge(container, addition),
            None => containers.push(addition),
        }
    }
}

/// Returns a pod's metadata, with the operator's labels and annotations.
pub(crate) fn build_metadata(settings: &KubernetesSettings, own_fields: Value) -> Value {
    let mut metadata = json!({"labels": settings.labels, "annotations": settings.annotations});
    merge(&mut metadata, own_fields);
    metadata
}

/// Keeps the kubelet from expanding `$(NAME)` in arguments.
pub(crate) fn escape_arguments(arguments: &[String]) -> Vec<String> {
    arguments.iter().map(|argument| argument.replace('$', "$$")).collect()
}

/// Returns a `PodSpec` with one container. The role's fields are merged into it first, and then the operator's.
pub(crate) fn build_pod_spec(settings: &KubernetesSettings, container_fields: Value, pod_fields: Value) -> Value {
    let mut container = json!({
        "name": CONTAINER_NAME,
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

/// Returns a worker's pod with the default request for disk space, unless the cluster file has a request or a limit.
pub(super) fn add_disk_request(mut pod: Value) -> Option<Value> {
    let resources = pod.pointer_mut("/spec/containers/0/resources")?;
    if ["limits", "requests"].into_iter().any(|kind| resources.get(kind).is_some_and(|amounts| !amounts[DISK_RESOURCE].is_null()))
    {
        return None;
    }
    merge(resources, json!({"requests": {DISK_RESOURCE: DEFAULT_DISK_REQUEST}}));
    Some(pod)
}

pub(crate) fn build_worker_pod(file: &ClusterFile, name: &str, launch: &WorkerLaunch) -> Result<Value, ProviderError> {
    let mut arguments = escape_arguments(&file.workers.extend_arguments(&launch.arguments));
    arguments.push(format!("--listen=0.0.0.0:{WORKER_PORT}"));
    let setup = file.workers.setup_script();
    let command = if setup.is_empty() {
        vec!["sheaf".to_owned()]
    } else {
        // The home directory, where pip and uv would keep their downloads, is read-only.
        let script = format!("export XDG_CACHE_HOME=\"${{XDG_CACHE_HOME:-/tmp/cache}}\"\n{setup}exec sheaf \"$@\"");
        escape_arguments(&["sh".to_owned(), "-c".to_owned(), script, "sh".to_owned()])
    };
    let token = launch.join_token()?;
    // The limit leaves room for the memory that a worker's budget does not count.
    let memory = file.workers.memory.map(|bytes| format!("{}Mi", (bytes >> 20) * 5 / 4));
    let mut container = json!({
        "command": command,
        "args": arguments,
        "env": [{"name": "SHEAF_JOIN_TOKEN", "value": token}, {"name": "SHEAF_PYTHON_CACHE", "value": "/tmp/python"}],
        "ports": [{"name": "rows", "containerPort": WORKER_PORT}],
        "resources": {"requests": {"cpu": file.workers.threads, "memory": memory}, "limits": {"memory": memory}},
    });
    if let Some(count) = file.workers.gpus {
        container["resources"]["limits"][GPU_RESOURCE] = json!(count);
    }
    let mut spec =
        build_pod_spec(&file.kubernetes, container, json!({"restartPolicy": "Never", "automountServiceAccountToken": false}));
    merge(&mut spec, Value::Object(file.kubernetes.worker_pod.clone()));
    merge(&mut spec, Value::Object(file.workers.pod.clone()));
    let labels = json!({"app.kubernetes.io/name": "sheaf-worker", CLUSTER_TAG: file.id, LAUNCH_TAG: launch.id});
    let metadata = build_metadata(&file.kubernetes, json!({"name": name, "labels": labels}));
    Ok(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}))
}
