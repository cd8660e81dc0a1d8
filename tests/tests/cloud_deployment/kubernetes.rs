//! Kubernetes manifests: their pods start with the secrets from the documentation, pass their probes, train a model
//! before and after a rolling update of the coordinators, and serve it.
//!
//! This file does the work of the kubelet: it resolves variables and volumes, and runs init containers and probes.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::container::{ContainerSpec, SimulatedContainer, VolumeMount, list_items, list_strings, load_yaml};
use super::host::Host;
use super::{GUIDE, create_operator_host, list_voters};

/// Any namespace must work, so this differs from that of the example.
const NAMESPACE: &str = "team-a";

/// Runs the `kubectl create secret` commands of the documentation, which copy files to `secrets/NAME`.
fn create_secrets(operator: &Host) {
    for line in GUIDE.lines().filter_map(|line| line.strip_prefix("kubectl -n sheaf create secret generic ")) {
        let (name, files) = line.split_once(' ').unwrap();
        operator.run_ok(&format!("install -D -m 440 -t secrets/{name} {}", files.replace("--from-file=", "")));
    }
}

/// Replaces each `$(NAME)` whose variable is defined. Kubernetes leaves the others unchanged too.
fn expand_variables(text: &str, environment: &BTreeMap<String, String>) -> String {
    environment.iter().fold(text.to_owned(), |text, (name, value)| text.replace(&format!("$({name})"), value))
}

/// Returns the variables of a container in the pod that has the name of `host`.
fn resolve_environment(host: &Host, container: &Value) -> BTreeMap<String, String> {
    let shared = host.folder.parent().unwrap().display();
    let mut environment = BTreeMap::new();
    if list_items(&container["envFrom"]).iter().any(|source| source["configMapRef"]["name"] == "sheaf") {
        let config_map = [
            ("STORE", format!("{shared}/store")),
            ("DATA", format!("{shared}/data")),
            ("MODEL", "hosted@latest".to_owned()),
            ("SHEAF_LOG", "info".to_owned()),
        ];
        environment.extend(config_map.map(|(name, value)| (name.to_owned(), value)));
    }
    for variable in list_items(&container["env"]) {
        let source = &variable["valueFrom"];
        let value = match source["fieldRef"]["fieldPath"].as_str().or(source["resourceFieldRef"]["resource"].as_str()) {
            None => expand_variables(variable["value"].as_str().unwrap(), &environment),
            Some("metadata.name") => host.folder.file_name().unwrap().display().to_string(),
            Some("metadata.namespace") => NAMESPACE.to_owned(),
            Some("status.podIP") => host.address.clone(),
            Some("requests.cpu") => "1".to_owned(),
            Some("requests.memory") => "1024".to_owned(),
            Some(other) => panic!("this test has no value for {other}"),
        };
        environment.insert(variable["name"].as_str().unwrap().to_owned(), value);
    }
    environment
}

/// Returns the mounts of a container. Only persistent volumes are the same in every revision of the pod.
fn resolve_mounts(host: &Host, pod: &Value, container: &Value, revision: &str) -> Vec<VolumeMount> {
    let (shared, mut mounts) = (host.folder.parent().unwrap(), Vec::new());
    for mount in list_items(&container["volumeMounts"]) {
        let name = mount["name"].as_str().unwrap();
        let volume = list_items(&pod["volumes"]).iter().find(|volume| volume["name"] == name);
        let secret = volume.and_then(|volume| volume["secret"]["secretName"].as_str());
        let source = match (volume, secret) {
            (_, Some(secret)) => shared.join("secrets").join(secret),
            (Some(_), None) => host.folder.join(revision).join(name),
            (None, None) => host.folder.join("claims").join(name),
        };
        let target = mount["mountPath"].as_str().unwrap().to_owned();
        mounts.push(VolumeMount { source, target, is_read_only: secret.is_some() || mount["readOnly"] == true });
    }
    // These directories stand in for the buckets.
    let buckets = ["store", "data"].map(|name| shared.join(name));
    mounts.extend(buckets.map(|source| VolumeMount { target: source.display().to_string(), source, is_read_only: false }));
    mounts
}

/// Runs the init containers of a workload's pod, and starts its main container.
fn start_pod<'a>(host: &'a Host, workload: &Value, revision: &str) -> SimulatedContainer<'a> {
    let pod = &workload["spec"]["template"]["spec"];
    let create = |container: &Value| {
        let environment = resolve_environment(host, container);
        let [entrypoint, arguments] = ["command", "args"]
            .map(|key| list_strings(&container[key]).iter().map(|word| expand_variables(word, &environment)).collect());
        let mounts = resolve_mounts(host, pod, container, revision);
        let spec = ContainerSpec { entrypoint, arguments, environment, working_directory: "/".to_owned(), mounts };
        SimulatedContainer::create(host, &format!("{revision}-{}", container["name"].as_str().unwrap()), spec)
    };
    for container in list_items(&pod["initContainers"]) {
        create(container).run_once();
    }
    let container = create(&pod["containers"][0]);
    container.start();
    container
}

/// Waits until all probes of a pod succeed.
fn wait_until_ready(host: &Host, container: &SimulatedContainer<'_>, workload: &Value) {
    let manifest = &workload["spec"]["template"]["spec"]["containers"][0];
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"].map(|name| &manifest[name]) {
        container.wait_for_probe(|| match probe["httpGet"]["path"].as_str() {
            // The kubelet does not verify certificates either.
            Some(path) => {
                host.run(&format!("curl -fsSk https://{}:{}{path}", host.address, manifest["ports"][0]["containerPort"]))
            }
            None => container.exec(&list_strings(&probe["exec"]["command"])),
        });
    }
}

#[test]
#[ignore = "full tier"]
fn pods_start_train_survive_a_rolling_update_and_serve() {
    let objects =
        load_yaml(&["kubernetes/base/coordinator.yaml", "kubernetes/base/worker.yaml", "kubernetes/components/serve/serve.yaml"]);
    let [coordinator, worker, server] = ["sheaf-coordinator", "sheaf-worker", "sheaf-serve"].map(|name| {
        objects.iter().find(|object| object["metadata"]["name"] == name && object["spec"]["template"].is_object()).unwrap()
    });
    let shared = tempfile::tempdir().unwrap();
    let operator = create_operator_host(shared.path());
    create_secrets(&operator);
    let replicas = coordinator["spec"]["replicas"].as_u64().unwrap() as u8;
    let hosts: Vec<Host> =
        (0..replicas).map(|ordinal| operator.add_host(&format!("sheaf-coordinator-{ordinal}"), 10 + ordinal)).collect();
    let (worker_host, server_host) = (operator.add_host("sheaf-worker-a", 2), operator.add_host("sheaf-serve-a", 3));
    let service = coordinator["spec"]["serviceName"].as_str().unwrap();
    for host in hosts.iter().chain([&worker_host]) {
        host.add_names((0..).map(|ordinal| format!("sheaf-coordinator-{ordinal}.{service}.{NAMESPACE}.svc")).zip(&hosts));
    }
    // As with `kubectl port-forward`, the operator reaches every pod, but not by the names in a follower's redirect.
    let aliases =
        ["".to_owned(), format!(".{NAMESPACE}"), format!(".{NAMESPACE}.svc")].map(|end| format!("sheaf-coordinator{end}"));
    let addresses = aliases.each_ref().map(|alias| format!("{alias}:7433")).join(",");
    operator.add_names(aliases.into_iter().zip(&hosts).chain([("sheaf-serve".to_owned(), &server_host)]));
    operator.run_ok(&format!("./sheaf context add team --addr {addresses} --tls-cert ada.pem --tls-key ada.key --tls-ca ca.pem"));

    // The worker starts first, as it may when all manifests are applied at once.
    let worker_pod = start_pod(&worker_host, worker, "first");
    let pods: Vec<_> = hosts.iter().map(|host| start_pod(host, coordinator, "first")).collect();
    for (host, pod) in hosts.iter().zip(&pods) {
        wait_until_ready(host, pod, coordinator);
        // Renewal replaces the certificate and its key.
        for option in ["--tls-cert=", "--tls-key="] {
            let file = pod.spec.arguments.iter().find_map(|argument| argument.strip_prefix(option)).unwrap();
            pod.exec(&["test", "-w", Path::new(file).parent().unwrap().to_str().unwrap()]).succeeded();
        }
    }
    wait_until_ready(&worker_host, &worker_pod, worker);
    assert_eq!(list_voters(&operator.run_ok("./sheaf cluster members list -o json").json()), [1, 2, 3]);
    let expected = operator.run_ok("./sheaf submit short.yaml --wait -o json").sha256();

    for (host, pod) in hosts.iter().zip(&pods).rev() {
        pod.stop();
        wait_until_ready(host, &start_pod(host, coordinator, "second"), coordinator);
    }
    assert!(operator.run_ok("./sheaf jobs list -o json").stdout.contains("hosted"), "the job history was lost");
    assert_eq!(operator.run_ok("./sheaf submit short.yaml --wait -o json").sha256(), expected);

    operator.run_ok(
        "./sheaf pki issue --role coordinator --name tls --host sheaf-serve; mv tls.pem tls.crt; echo 0123456789abcdef >token
         install -D -m 440 -t secrets/sheaf-serve tls.crt tls.key token",
    );
    wait_until_ready(&server_host, &start_pod(&server_host, server, "first"), server);
    let request = "curl -fsSi --cacert ca.pem -H \"Authorization: Bearer $(cat token)\" https://sheaf-serve:8080/invocations";
    let response =
        operator.run_ok(&format!(r#"{request} -d '[{{"id": 1, "amount": 3.5}}]' -H 'Content-Type: application/json'"#));
    assert!(response.stdout.contains(&expected) && response.stdout.contains("predictions"), "{response:?}");
}
