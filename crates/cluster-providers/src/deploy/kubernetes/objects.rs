//! Kubernetes objects of the coordinators. Each has the cluster's ID as its name and as a label.

use std::net::Ipv4Addr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sheaf_cluster_runtime::pki::{CA_CERTIFICATE, CA_KEY};

use crate::deploy::plan::ClusterPlan;
use crate::error::ProviderError;
use crate::kubernetes::pod::{build_metadata, build_pod_spec, build_worker_pod, escape_arguments, merge};
use crate::provider::{CLUSTER_TAG, WorkerLaunch};

/// The annotation with the revision of a coordinator's pod.
pub(super) const REVISION_ANNOTATION: &str = "sheaf-revision";

/// Issues the pod's certificate, which could not be renewed inside a Secret, and starts the coordinator. The first
/// argument is the cluster file, so that a pod keeps the one of its revision. The second has more `--host` flags.
const START_SCRIPT: &str = r#"set -euf
printf '%s\n' "$1" >/tmp/cluster.yaml
hosts=$2
shift 2
output=$(sheaf pki issue --pki=/etc/sheaf/pki --role=coordinator --name=coordinator --out=/tmp/tls --replace \
  --host="$POD_NAME.$DOMAIN" --host="$DOMAIN" --host=127.0.0.1 $hosts 2>&1) || { echo "$output" >&2; exit 1; }
ordinal=${POD_NAME##*-}
exec sheaf coordinator --node-id=$((ordinal + 1)) --state=/var/lib/sheaf/coordinator --autoscale=/tmp/cluster.yaml \
  --admin=127.0.0.1:9433 --pki=/etc/sheaf/pki \
  --tls-ca=/tmp/tls/ca.pem --tls-cert=/tmp/tls/coordinator.pem --tls-key=/tmp/tls/coordinator.key "$@"
"#;
const RBAC_VERSION: &str = "rbac.authorization.k8s.io/v1";

fn build_labels(plan: &ClusterPlan) -> Value {
    json!({"app.kubernetes.io/component": "sheaf-coordinator", CLUSTER_TAG: plan.id})
}

fn service_account(plan: &ClusterPlan) -> &String {
    plan.file.kubernetes.service_account.as_ref().unwrap_or(&plan.id)
}

/// Returns a stream of objects. `kubectl` would validate a `List` itself, instead of asking the server.
fn format_list(items: &[Value]) -> String {
    Vec::from_iter(items.iter().map(Value::to_string)).join("\n")
}

pub(super) fn format_objects(plan: &ClusterPlan) -> Result<String, ProviderError> {
    let certificate = STANDARD.encode(plan.home.read_pki_file(CA_CERTIFICATE)?);
    let key = STANDARD.encode(plan.home.read_pki_file(CA_KEY)?);
    Ok(format_list(&build_objects(plan, &json!({CA_CERTIFICATE: certificate, CA_KEY: key}))?))
}

/// Returns the objects for a dry run.
pub(super) fn format_trial_objects(plan: &ClusterPlan) -> Result<String, ProviderError> {
    let mut items = build_objects(plan, &json!({}))?;
    // Only a cluster administrator may bind a role that does not exist yet.
    items.retain(|item| item["kind"] != "RoleBinding");
    // An existing StatefulSet may accept its new fields only after `migrate_stateful_set`.
    for set in items.iter_mut().filter(|item| item["kind"] == "StatefulSet") {
        set["metadata"]["name"] = json!(format!("{}-check", plan.id));
    }
    Ok(format_list(&items))
}

/// Returns a pod of each pool and a coordinator's pod for a dry run.
pub(super) fn format_trial_pods(plan: &ClusterPlan) -> Result<String, ProviderError> {
    let environment = vec![("SHEAF_JOIN_TOKEN".to_owned(), String::new())];
    let launch = WorkerLaunch { id: "check".to_owned(), arguments: Vec::new(), environment };
    let mut pods = Vec::new();
    for (pool, file) in plan.file.split_pools() {
        pods.push(build_worker_pod(&file, format!("{}-worker-{pool}", plan.id).trim_end_matches('-'), &launch)?);
    }

    let mut coordinator = build_pod_template(plan)?;
    let metadata = json!({"name": format!("{}-coordinator", plan.id)});
    // The cluster's own account and its claims may not exist yet.
    let spec =
        json!({"serviceAccountName": plan.file.kubernetes.service_account, "volumes": [{"name": "state", "emptyDir": {}}]});
    merge(&mut coordinator, json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    pods.push(coordinator);
    Ok(format_list(&pods))
}

fn build_objects(plan: &ClusterPlan, authority: &Value) -> Result<Vec<Value>, ProviderError> {
    let labels = build_labels(plan);
    let mut items = Vec::new();
    let mut add = |version: &str, kind: &str, mut object: Value| {
        object["apiVersion"] = json!(version);
        object["kind"] = json!(kind);
        object["metadata"] = json!({"name": plan.id, "labels": labels});
        items.push(object);
    };
    if plan.file.kubernetes.service_account.is_none() {
        add("v1", "ServiceAccount", json!({}));
    }
    let pods = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["create", "list", "delete"]});
    let scale =
        json!({"apiGroups": ["apps"], "resources": ["statefulsets/scale"], "resourceNames": [plan.id], "verbs": ["patch"]});
    let logs = json!({"apiGroups": [""], "resources": ["pods/log"], "verbs": ["get"]});
    let events = json!({"apiGroups": [""], "resources": ["events"], "verbs": ["list"]});
    add(RBAC_VERSION, "Role", json!({"rules": [pods, scale, logs, events]}));
    let subject = json!({"kind": "ServiceAccount", "name": service_account(plan), "namespace": plan.file.kubernetes.namespace});
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": plan.id});
    add(RBAC_VERSION, "RoleBinding", json!({"subjects": [subject], "roleRef": role}));
    add("v1", "Secret", json!({"data": authority}));
    // The coordinators become ready only after they have found each other.
    let ports = json!([{"name": "grpc", "port": plan.file.coordinators.port}]);
    add(
        "v1",
        "Service",
        json!({"spec": {"clusterIP": "None", "publishNotReadyAddresses": true, "selector": labels, "ports": ports}}),
    );
    add("policy/v1", "PodDisruptionBudget", json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}}}));
    add("apps/v1", "StatefulSet", build_stateful_set(plan)?);
    items.extend(build_ui_service(plan));
    Ok(items)
}

fn build_ui_service(plan: &ClusterPlan) -> Option<Value> {
    let ui = plan.file.ui.as_ref()?;
    let labels = build_labels(plan);
    let port = url::Url::parse(&ui.url).ok().and_then(|url| url.port()).unwrap_or(443);
    let ports = json!([{"name": "https", "appProtocol": "https", "port": port, "targetPort": ui.port}]);
    // A browser's session exists on only one coordinator. AWS's load balancers reject an affinity, so one that is not
    // needed is not requested.
    let affinity = if plan.file.coordinators.count > 1 { "ClientIP" } else { "None" };
    let mut service = json!({"spec": {"selector": labels, "sessionAffinity": affinity, "ports": ports}});
    merge(&mut service, Value::Object(plan.file.kubernetes.ui_service.clone()));
    let metadata = json!({"name": format!("{}-ui", plan.id), "labels": labels});
    merge(&mut service, json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata}));
    Some(service)
}

/// Returns whether the UI's Service is a load balancer with a session affinity that the cluster file has not chosen.
pub(super) fn has_implicit_affinity(plan: &ClusterPlan) -> bool {
    let Some(spec) = plan.file.kubernetes.ui_service.get("spec") else { return false };
    plan.file.coordinators.count > 1 && spec["type"] == "LoadBalancer" && spec["sessionAffinity"].is_null()
}

fn build_pod_template(plan: &ClusterPlan) -> Result<Value, ProviderError> {
    let labels = build_labels(plan);
    let same_node = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}});
    let pod = json!({
        "serviceAccountName": service_account(plan),
        "automountServiceAccountToken": true,
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [same_node]}},
        // Sheaf rejects a key that everyone can read.
        "volumes": [{"name": "pki", "secret": {"secretName": plan.id, "defaultMode": 0o440}}],
    });
    let settings = &plan.file.kubernetes;
    let mut spec = build_pod_spec(settings, build_container(plan)?, pod);
    merge(&mut spec, Value::Object(settings.coordinator_pod.clone()));
    let revision = plan.revision()?;
    let metadata = build_metadata(settings, json!({"labels": labels, "annotations": {REVISION_ANNOTATION: revision}}));
    Ok(json!({"metadata": metadata, "spec": spec}))
}

fn build_stateful_set(plan: &ClusterPlan) -> Result<Value, ProviderError> {
    let labels = build_labels(plan);
    let template = build_pod_template(plan)?;
    let claim = json!({
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": plan.file.kubernetes.storage_class,
        "resources": {"requests": {"storage": "10Gi"}},
    });
    Ok(json!({"spec": {
        "serviceName": plan.id,
        "replicas": plan.file.coordinators.count,
        // A new group forms only when all members run.
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "selector": {"matchLabels": labels},
        "template": template,
        "volumeClaimTemplates": [{"metadata": {"name": "state", "labels": labels}, "spec": claim}],
    }}))
}

fn build_container(plan: &ClusterPlan) -> Result<Value, ProviderError> {
    let group = &plan.file.coordinators;
    let domain = format!("{}.{}.svc", plan.id, plan.file.kubernetes.namespace);
    let hosts: Vec<String> = (0..group.count).map(|index| format!("{}-{index}.{domain}", plan.id)).collect();
    let mut arguments = vec![START_SCRIPT.to_owned(), "sh".to_owned(), serde_json::to_string_pretty(&plan.file)?];
    arguments.push(Vec::from_iter(plan.extra_hosts().iter().map(|host| format!("--host={host}"))).join(" "));
    arguments.extend([format!("--listen=0.0.0.0:{}", group.port), format!("--peers={}", plan.format_peers(&hosts))]);
    arguments.extend(plan.coordinator_arguments());
    arguments.extend(plan.ui_arguments(Ipv4Addr::UNSPECIFIED.into(), "/tmp/tls/coordinator.pem", "/tmp/tls/coordinator.key"));
    let mut variables = vec![
        json!({"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}),
        json!({"name": "DOMAIN", "value": domain}),
    ];
    variables.extend(
        plan.coordinator_environment().iter().map(|(name, value)| json!({"name": name, "value": value.replace('$', "$$")})),
    );
    // The kubelet cannot reach the admin port on loopback, so the probes run inside the container.
    let is_ready = json!({"command": ["sheaf", "health", "--admin=127.0.0.1:9433"]});
    let is_live = json!({"command": ["sheaf", "health", "--admin=127.0.0.1:9433", "--live"]});
    Ok(json!({
        "command": ["sh", "-c"],
        "args": escape_arguments(&arguments),
        "env": variables,
        "resources": {"requests": {"cpu": "1", "memory": "4Gi"}, "limits": {"memory": "4Gi"}},
        "readinessProbe": {"exec": is_ready, "timeoutSeconds": 6, "periodSeconds": 5},
        "livenessProbe": {"exec": is_live, "timeoutSeconds": 6, "failureThreshold": 30},
        "volumeMounts": [{"name": "state", "mountPath": "/var/lib/sheaf"}, {"name": "pki", "mountPath": "/etc/sheaf/pki"}],
    }))
}
