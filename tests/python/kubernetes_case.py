"""A base class for tests against a real Kubernetes API server and controller manager."""

import contextlib
import json
import sys
from pathlib import Path

import mock_kubelet
import requests
from managed_cluster import (
    PATIENT_COORDINATORS,
    PROGRAM,
    SMALL_WORKERS,
    ManagedClusterCase,
    read_example,
    wait_for,
    write_script,
)
from simulated_hosts import HUB_ADDRESS, repeating

TOOLS = Path(sys.prefix) / "bin"
URL = f"https://127.0.0.1:{mock_kubelet.API_PORT}"
KINDS = "all,pvc,pdb,secrets,configmaps,roles,rolebindings,serviceaccounts,controllerrevisions"
ETCD_FLAGS = """--unsafe-no-fsync --listen-peer-urls=http://127.0.0.1:2380
    --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379"""
SERVER_FLAGS = f"""--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address={HUB_ADDRESS}
    --tls-cert-file=api.pem --tls-private-key-file=api.key --token-auth-file=tokens.csv --authorization-mode=RBAC
    --service-account-key-file=api.pem --service-account-signing-key-file=api.key --service-account-issuer={URL}"""
MANAGER_FLAGS = """--kubeconfig=kubeconfig --leader-elect=false --secure-port=0
    --controllers=statefulset,garbagecollector,serviceaccount,pvc-protection,resourcequota,clusterrole-aggregation"""
# Sheaf's `kubectl` is only an administrator of the namespace. While the file `seen` exists, it kills its caller after
# each change that it has not made before.
KUBECTL = f"""case "$*" in
  *port-forward*) SHEAF_PROGRAM={PROGRAM} exec {sys.executable} -B {mock_kubelet.__file__} "$@" ;;
esac
{TOOLS}/kubectl --token=operator "$@" || exit
case "$*" in *" get "* | *" config "* | *--dry-run*) exit ;; esac
if [ -e ~/seen ] && ! grep -qxFe "$*" ~/seen; then echo "$*" >>~/seen; kill -KILL $PPID; fi"""


class KubernetesCase(ManagedClusterCase):
    def setUp(self):
        super().setUp()
        self.start_control_plane()
        self.kubectl("create namespace sheaf")
        self.kubectl("label namespace sheaf pod-security.kubernetes.io/enforce=restricted")
        wait_for(lambda: self.call("GET", "serviceaccounts")["items"])
        self.kubectl("create rolebinding operator --clusterrole=admin --user=operator")
        wait_for(lambda: "pods/log" in self.kubectl("get clusterrole admin --output=json"))
        write_script(self.folder / "kubectl", KUBECTL)
        self.environment["PATH"] = f"{self.folder}:{self.environment['PATH']}"
        self.session.post(f"{URL}/api/v1/nodes", json=mock_kubelet.NODE).raise_for_status()
        self.kubelet = self.enterContext(mock_kubelet.MockKubelet(self.folder, self.call).running())
        self.enterContext(repeating(self.kubelet.update))

    def start_control_plane(self):
        self.sheaf("pki init")
        self.sheaf("pki issue --role coordinator --name api --host 127.0.0.1")
        (self.folder / "tokens.csv").write_text("dummy,admin,1,system:masters\noperator,operator,2\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": URL, "certificate-authority": "ca.pem"}}],
            "users": [{"name": "test", "user": {"token": "dummy"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.folder / "kubeconfig").write_text(json.dumps(config))
        self.environment["KUBECONFIG"] = str(self.folder / "kubeconfig")
        self.session = self.enterContext(requests.Session())
        self.session.verify = str(self.folder / "ca.pem")
        self.session.headers["Authorization"] = "Bearer dummy"
        self.start_server(TOOLS / "etcd", *ETCD_FLAGS.split())
        server = self.start_server(TOOLS / "kube-apiserver", *SERVER_FLAGS.split())

        def is_ready():
            assert server.poll() is None, (self.folder / "kube-apiserver.log").read_text()[-2000:]
            with contextlib.suppress(requests.ConnectionError):
                return self.session.get(f"{URL}/readyz").ok

        wait_for(is_ready)
        self.start_server(TOOLS / "kube-controller-manager", *MANAGER_FLAGS.split())

    def call(self, method, path, body=None):
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        return self.session.request(method, f"{URL}/api/v1/namespaces/sheaf/{path}", json=body, headers=headers).json()

    def kubectl(self, line):
        return self.run_program(TOOLS / "kubectl", "--namespace=sheaf", *line.split()).stdout

    def list_workers(self):
        return self.call("GET", "pods?labelSelector=sheaf-launch,sheaf-cluster!=another")["items"]

    def create_foreign_pod(self):
        security = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}, "runAsNonRoot": True}
        security["seccompProfile"] = {"type": "RuntimeDefault"}
        metadata = {"name": "foreign", "labels": {"sheaf-cluster": "another", "sheaf-launch": "w-1"}}
        spec = {"containers": [{"name": "other", "image": "other", "securityContext": security}]}
        self.assertEqual(self.call("POST", "pods", {"metadata": metadata, "spec": spec})["kind"], "Pod")

    def build_file(self, count=3):
        file = read_example("kubernetes") | {"store": "/shared/store", "allow": ["/shared/data"]}
        file["workers"] |= SMALL_WORKERS
        file["coordinators"] |= PATIENT_COORDINATORS | {"count": count}
        file["kubernetes"]["container"] = {"volumeMounts": [{"name": "shared", "mountPath": "/shared"}]}
        file["kubernetes"]["pod"] = {"volumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}}]}
        return file
