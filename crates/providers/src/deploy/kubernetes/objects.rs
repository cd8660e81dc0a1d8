//! Kubernetes objects of the coordinators. Each has the cluster's ID as its name and as a label.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sheaf_runtime::pki::{CA_CERTIFICATE, CA_KEY};

use crate::deploy::plan::ClusterPlan;
use crate::error::ProviderError;
use crate::kubernetes::pod::{build_pod_spec, escape_arguments};
use crate::provider::CLUSTER_TAG;

/// Issues the pod's certificate, which could not be renewed inside a Secret, and starts the coordinator. The first
/// argument is the cluster file, so that a change of it replaces the pods.
const START_SCRIPT: &str = r#"set -eu
printf '%s\n' "$1" >/tmp/cluster.yaml
shift
sheaf pki issue --pki=/etc/sheaf/pki --role=coordinator --name=coordinator --out=/tmp/tls --replace \
  --host="$POD_NAME.$DOMAIN" --host="$DOMAIN" --host=127.0.0.1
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

pub(super) fn build_object_list(plan: &ClusterPlan) -> Result<Value, ProviderError> {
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
    add(RBAC_VERSION, "Role", json!({"rules": [pods, scale]}));
    let subject = json!({"kind": "ServiceAccount", "name": service_account(plan), "namespace": plan.file.kubernetes.namespace});
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": plan.id});
    add(RBAC_VERSION, "RoleBinding", json!({"subjects": [subject], "roleRef": role}));
    let certificate = STANDARD.encode(plan.home.read_pki_file(CA_CERTIFICATE)?);
    let key = STANDARD.encode(plan.home.read_pki_file(CA_KEY)?);
    add("v1", "Secret", json!({"data": {CA_CERTIFICATE: certificate, CA_KEY: key}}));
    // The coordinators become ready only after they have found each other.
    let ports = json!([{"name": "grpc", "port": plan.file.coordinators.port}]);
    add(
        "v1",
        "Service",
        json!({"spec": {"clusterIP": "None", "publishNotReadyAddresses": true, "selector": labels, "ports": ports}}),
    );
    add("policy/v1", "PodDisruptionBudget", json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": labels}}}));
    add("apps/v1", "StatefulSet", build_stateful_set(plan)?);
    Ok(json!({"apiVersion": "v1", "kind": "List", "items": items}))
}

fn build_stateful_set(plan: &ClusterPlan) -> Result<Value, ProviderError> {
    let labels = build_labels(plan);
    let same_node = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}});
    let pod = json!({
        "serviceAccountName": service_account(plan),
        "automountServiceAccountToken": true,
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [same_node]}},
        // Sheaf rejects a key that everyone can read.
        "volumes": [{"name": "pki", "secret": {"secretName": plan.id, "defaultMode": 0o440}}],
    });
    let pod = build_pod_spec(&plan.file.kubernetes, build_container(plan)?, pod);
    let claim = json!({
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": plan.file.kubernetes.storage_class,
        "resources": {"requests": {"storage": "10Gi"}},
    });
    Ok(json!({"spec": {
        "serviceName": plan.id,
        "replicas": plan.file.coordinators.count,
        // A new group forms only when all members run. Updates still replace one at a time.
        "podManagementPolicy": "Parallel",
        "minReadySeconds": 10,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "state", "labels": labels}, "spec": claim}],
    }}))
}

fn build_container(plan: &ClusterPlan) -> Result<Value, ProviderError> {
    let group = &plan.file.coordinators;
    let domain = format!("{}.{}.svc", plan.id, plan.file.kubernetes.namespace);
    let hosts: Vec<String> = (0..group.count).map(|index| format!("{}-{index}.{domain}", plan.id)).collect();
    let mut arguments = vec![START_SCRIPT.to_owned(), "sh".to_owned(), serde_json::to_string_pretty(&plan.file)?];
    arguments.extend([format!("--listen=0.0.0.0:{}", group.port), format!("--peers={}", plan.format_peers(&hosts))]);
    arguments.extend(plan.coordinator_arguments());
    // The kubelet cannot reach the admin port on loopback, so the probes run inside the container.
    let is_ready = json!({"command": ["sheaf", "health", "--admin=127.0.0.1:9433"]});
    let is_live = json!({"command": ["sheaf", "health", "--admin=127.0.0.1:9433", "--live"]});
    Ok(json!({
        "command": ["sh", "-c"],
        "args": escape_arguments(&arguments),
        "env": [{"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}, {"name": "DOMAIN", "value": domain}],
        "resources": {"requests": {"cpu": "1", "memory": "4Gi"}, "limits": {"memory": "4Gi"}},
        "readinessProbe": {"exec": is_ready, "timeoutSeconds": 6, "periodSeconds": 5},
        "livenessProbe": {"exec": is_live, "timeoutSeconds": 6, "failureThreshold": 30},
        "volumeMounts": [{"name": "state", "mountPath": "/var/lib/sheaf"}, {"name": "pki", "mountPath": "/etc/sheaf/pki"}],
    }))
}
