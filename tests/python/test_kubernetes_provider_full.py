"""The provider `kubernetes` against a real API server and controller manager, with RBAC and Pod Security admission."""

import contextlib
import json
import subprocess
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
from simulated_hosts import HUB_ADDRESS, isolate_this_process, repeating

TOOLS = Path(sys.prefix) / "kubernetes/bin"
URL = f"https://127.0.0.1:{mock_kubelet.API_PORT}"
KINDS = "all,pvc,pdb,secrets,configmaps,roles,rolebindings,serviceaccounts,controllerrevisions"
ETCD_FLAGS = """--unsafe-no-fsync --listen-peer-urls=http://127.0.0.1:2380
    --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379"""
SERVER_FLAGS = f"""--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address={HUB_ADDRESS}
    --tls-cert-file=api.pem --tls-private-key-file=api.key --token-auth-file=tokens.csv --authorization-mode=RBAC
    --service-account-key-file=api.pem --service-account-signing-key-file=api.key --service-account-issuer={URL}"""
MANAGER_FLAGS = """--kubeconfig=kubeconfig --leader-elect=false --secure-port=0
    --controllers=statefulset,garbagecollector,serviceaccount,pvc-protection,resourcequota"""


def setUpModule():
    if not TOOLS.exists():
        create = ["micromamba", "create", "--yes", "--override-channels", "--channel", "conda-forge", "--prefix"]
        subprocess.run([*create, TOOLS.parent, "kubernetes-server=1.34", "kubernetes-client=1.34", "etcd"], check=True)
    isolate_this_process()


class KubernetesProvider(ManagedClusterCase):
    def setUp(self):
        super().setUp()
        self.start_control_plane()
        self.kubectl("create namespace sheaf")
        self.kubectl("label namespace sheaf pod-security.kubernetes.io/enforce=restricted")
        wait_for(lambda: self.call("GET", "serviceaccounts")["items"])
        forward = f'SHEAF_PROGRAM={PROGRAM} exec {sys.executable} -B {mock_kubelet.__file__} "$@"'
        write_script(
            self.folder / "kubectl", f'case "$*" in *port-forward*) {forward};; esac\nexec {TOOLS}/kubectl "$@"'
        )
        self.environment["PATH"] = f"{self.folder}:{self.environment['PATH']}"
        self.enterContext(repeating(mock_kubelet.MockKubelet(self.folder, self.call).update))

    def start_control_plane(self):
        self.sheaf("pki init")
        self.sheaf("pki issue --role coordinator --name api --host 127.0.0.1")
        (self.folder / "tokens.csv").write_text("dummy,admin,1,system:masters\n")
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

    def build_file(self):
        file = read_example("kubernetes") | {"store": "/shared/store", "allow": ["/shared/data"]}
        file["workers"] |= SMALL_WORKERS
        file["coordinators"] |= PATIENT_COORDINATORS
        file["kubernetes"]["container"] = {"volumeMounts": [{"name": "shared", "mountPath": "/shared"}]}
        file["kubernetes"]["pod"] = {"volumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": "shared"}}]}
        return file

    def test_an_idle_cluster_stops_and_up_starts_it_again(self):
        file = self.build_file() | {"shutdown_after_idle": "50s"}
        file["coordinators"]["count"] = 1
        self.up(file)
        self.sheaf("roles grant ada viewer --namespace *")
        wait_for(lambda: not self.call("GET", "pods")["items"])
        self.up(file)
        self.assertIn("ada", self.sheaf("roles list").stdout)
        self.down()

    def test_a_job_starts_a_pod_and_down_leaves_nothing(self):
        self.create_foreign_pod()
        before = self.kubectl(f"get {KINDS} --output=name")
        file = self.build_file()
        file["kubernetes"]["worker_pod"] = {"nodeSelecter": {"pool": "spot"}}
        self.assertIn('unknown field "spec.nodeSelecter"', self.up(file, codes=(1,)).stderr)
        file["kubernetes"]["worker_pod"] = {"nodeSelector": {"pool": "spot"}}
        self.up(file)
        self.assertEqual(self.list_workers(), [])
        self.check_job("/shared/data/rows.csv")
        wait_for(lambda: not self.list_workers())

        # The quota admits the foreign pod, the coordinators and one of two workers.
        self.kubectl("create quota pods --hard=pods=5")
        file["workers"]["min"] = 2
        self.up(file)
        refusal = "no capacity: Kubernetes answered 403"
        wait_for(lambda: any(refusal in log.read_text() for log in self.folder.glob("pod-*/console.log")))
        self.kubectl("delete quota pods")
        self.wait_for_workers(2)
        self.assertEqual(self.list_workers()[0]["spec"]["nodeSelector"], {"pool": "spot"})
        self.assertIn("line", self.sheaf("jobs list").stdout)
        self.down()
        self.assertEqual(self.kubectl(f"get {KINDS} --output=name"), before)
        self.assertTrue((self.folder / "shared/store/models").exists())
