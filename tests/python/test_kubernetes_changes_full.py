"""Changes, interruptions and failures of a cluster on a real Kubernetes API server."""

import copy
import json
import os
import re
import signal
import socket
import ssl
import sys

import requests
from kubernetes_case import KINDS, KubernetesCase
from managed_cluster import PROGRAM, wait_for
from mock_kubelet import find_member_address
from simulated_hosts import isolate_this_process

setUpModule = isolate_this_process

TEXT = "it's $(POD_NAME) $$ `x`"
FUNCTION = f"""import os, pathlib

def check(x):
    assert os.environ["GREETING"] == pathlib.Path("/tmp/greeting").read_text() == {TEXT!r}
    return x
"""


def change(file, **sections):
    return file | {name: file.get(name, {}) | keys for name, keys in sections.items()}


class KubernetesChanges(KubernetesCase):
    def setUp(self):
        super().setUp()
        self.before = self.list_objects()

    def list_objects(self):
        return self.kubectl(f"get {KINDS} --output=name")

    def list_coordinators(self):
        return self.call("GET", "pods?labelSelector=!sheaf-launch")["items"]

    def identify_coordinators(self):
        return {pod["metadata"]["uid"] for pod in self.list_coordinators()}

    def add_user(self):
        self.sheaf("roles grant ada viewer --namespace *")

    def check_state_and_remove(self):
        self.assertIn("ada", self.sheaf("roles list").stdout)
        self.down()
        self.assertEqual(self.list_objects(), self.before)

    def test_a_second_operator_takes_over_from_a_killed_one(self):
        file = self.build_file(count=1)
        self.up(file, "--no-trial")
        self.add_user()
        coordinators = self.identify_coordinators()
        self.interrupt_up(file, "the cluster's ID", "--no-trial")
        # Both operators forward the same local port.
        os.killpg(int((self.home / "port-forward-0.pid").read_text()), signal.SIGTERM)
        with self.as_second_operator():
            self.assertIn("has the cluster's lease", self.up(file, "--no-trial").stderr)
            self.assertEqual(self.identify_coordinators(), coordinators)
            self.assertIn("ada", self.sheaf("roles list").stdout)
            self.sheaf("cluster down --yes")
        self.assertEqual(self.list_objects(), self.before)

    def test_each_kind_of_setting_changes_in_place(self):
        original = change(self.build_file(count=1), workers={"min": 1, "max": 1})
        self.up(original)
        self.add_user()
        [first] = self.list_workers()
        coordinators = self.identify_coordinators()
        self.up(original)
        for keys, message in [
            ({"labels": {"team": "a b"}}, "metadata.labels: Invalid value"),
            ({"labels": {"sheaf-launch": "a"}}, "remove it from `kubernetes.labels`"),
            ({"coordinator_pod": {"hostNetwork": True}}, "violates PodSecurity"),
            ({"service_account": "lake"}, 'serviceaccount "lake" not found'),
            ({"storage_class": "fast"}, "already have volumes"),
            ({"ui_service": {"spec": {"type": "Balancer"}}}, 'Unsupported value: "Balancer"'),
        ]:
            invalid = change(original, kubernetes=keys, ui={"url": "https://ui.example.net"})
            self.assertIn(message, self.up(invalid, codes=(1, 2)).stderr)
        self.assertEqual(self.identify_coordinators(), coordinators)

        self.up(change(original, workers={"max": 3}))
        self.assertEqual(self.ask("cluster status")["autoscaler"]["max_workers"], 3)
        self.assertIn(first["metadata"]["uid"], [pod["metadata"]["uid"] for pod in self.list_workers()])

        self.kubectl("create serviceaccount lake")
        self.kubelet.images["sheaf:next"] = PROGRAM
        gpu = {"name": "sheaf", "resources": {"limits": {"nvidia.com/gpu": 1}}}
        file = change(
            original,
            workers={
                "memory": "512MiB",
                "environment": {"GREETING": TEXT},
                "setup": ['printf %s "$GREETING" >/tmp/greeting'],
                "python": {"interpreter": sys.executable},
            },
            coordinators={"extra_hosts": ["grpc.example.net"], "environment": {"NOTE": TEXT}},
            ui={"url": "https://ui.example.net"},
            kubernetes={
                "image": "sheaf:next",
                "service_account": "lake",
                "labels": {"azure.workload.identity/use": "true"},
                "annotations": {"note": TEXT},
                "worker_pod": {"containers": [gpu]},
                "coordinator_pod": {"containers": [{"name": "sheaf", "resources": {"limits": {"memory": "6Gi"}}}]},
                "ui_service": {"spec": {"type": "LoadBalancer"}},
            },
        )
        (self.folder / "shared/more").mkdir()
        self.up(file | {"allow": ["/shared/data", "/shared/more"]})
        [worker], [coordinator] = self.list_workers(), self.list_coordinators()
        for pod, limits in ((worker, {"memory": "640Mi", "nvidia.com/gpu": "1"}), (coordinator, {"memory": "6Gi"})):
            [container] = pod["spec"]["containers"]
            self.assertEqual((container["image"], container["resources"]["limits"]), ("sheaf:next", limits))
            self.assertIn("/shared/more", " ".join(container["args"]))
            self.assertEqual(pod["metadata"]["labels"]["azure.workload.identity/use"], "true")
            self.assertEqual(pod["metadata"]["annotations"]["note"], TEXT)
        self.assertIn(f"NOTE={TEXT}", self.kubelet.find_container(coordinator["metadata"]["name"]).command)
        self.assertNotIn("serviceaccount/sheaf-", self.list_objects())
        self.check_python_job()
        self.check_team_access(coordinator["metadata"])

        self.up(original)
        self.assertNotIn("-ui\n", self.list_objects())
        self.assertNotIn("note", self.list_coordinators()[0]["metadata"]["annotations"])
        self.kubectl("delete serviceaccount lake")
        self.check_state_and_remove()

    def test_a_rotated_secret_and_limits_on_disk(self):
        def read_disk_request():
            [worker] = self.list_workers()
            return worker["spec"]["containers"][0]["resources"]["requests"].get("ephemeral-storage")

        container = {"envFrom": [{"secretRef": {"name": "keys"}}]}
        file = change(self.build_file(count=1), workers={"min": 1, "max": 1})
        file["kubernetes"]["container"] |= container
        self.kubectl("create secret generic keys --from-literal=KEY=hunter2")
        self.up(file)
        coordinators = self.identify_coordinators()
        self.assertIn("settings: none", self.up(file).stdout)
        self.assertEqual((self.identify_coordinators(), read_disk_request()), (coordinators, "10Gi"))

        # The new worker is launched under a limit that does not allow the default request.
        limits = [{"type": "Container", "max": {"ephemeral-storage": "2Gi"}}]
        self.call("POST", "limitranges", {"metadata": {"name": "disk"}, "spec": {"limits": limits}})
        self.call("PATCH", "secrets/keys", {"stringData": {"KEY": "hunter3"}})
        self.assertIn("secret/keys: modified", self.up(file).stdout)
        self.assertNotEqual(self.identify_coordinators(), coordinators)
        self.assertEqual(read_disk_request(), "2Gi")

        own = {"containers": [{"name": "sheaf", "resources": {"limits": {"ephemeral-storage": "1Gi"}}}]}
        self.up(change(file, kubernetes={"worker_pod": own}))
        self.assertEqual(read_disk_request(), "1Gi")
        self.down()

    def check_python_job(self):
        (self.folder / "src").mkdir()
        (self.folder / "src/setting.py").write_text(FUNCTION)
        self.write_job("/shared/data/rows.csv")
        job = json.loads((self.folder / "job.yaml").read_text()) | {"python": {"code": "src/"}}
        job["features"] = [{"python": {"call": "setting:check", "columns": "x", "returns": {"z": "int64"}}}]
        (self.folder / "job.yaml").write_text(json.dumps(job))
        self.sheaf("namespaces create default --allow-python --allow /shared/data")
        self.sheaf("submit job.yaml --wait --timeout 8m")

    def check_team_access(self, pod):
        service = self.call("GET", f"services/{pod['labels']['sheaf-cluster']}-ui")["spec"]
        [port] = service["ports"]
        self.assertEqual((service["type"], port["port"]), ("LoadBalancer", 443))
        self.assertLessEqual(service["selector"].items(), pod["labels"].items())
        tls = ssl.create_default_context(cafile=self.home / "pki/ca.pem")
        token = self.ask("tokens create --user ada")["token"]
        for host, status in (("ui.example.net", b"200"), ("grpc.example.net", b"403")):
            connection = socket.create_connection((find_member_address(pod["name"]), port["targetPort"]))
            with tls.wrap_socket(connection, server_hostname=host) as stream:
                stream.sendall(
                    f"GET /api/v1/jobs HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {token}\r\n\r\n".encode()
                )
                self.assertEqual(stream.recv(100).split()[1], status)

    def test_typos_neither_wedge_a_new_group_nor_stop_a_running_one(self):
        file = self.build_file()
        settings = {"storage_class": "fats", "ui_service": {"spec": {"type": "LoadBalancer"}}}
        done = self.up(change(file, kubernetes=settings, ui={"url": "https://ui.test"}), timeout="15s", codes=(5,))
        self.assertIn("add `sessionAffinity: None`", done.stderr)
        self.assertIn("unbound immediate PersistentVolumeClaims", done.stderr)
        misspelled = change(file, kubernetes={"image": "shaef"})
        self.assertIn("ImagePullBackOff", self.up(misspelled, codes=(2,)).stderr)
        self.up(file)
        self.add_user()

        for broken, reason in ((misspelled, "ImagePullBackOff"), (file | {"allow": ["/shared/dtaa"]}, "/shared/dtaa")):
            coordinators = self.identify_coordinators()
            done = self.up(broken, codes=(2,))
            self.assertIn(reason, done.stderr)
            self.assertIn("was rolled back", done.stderr)
            self.assertEqual(len(coordinators & self.identify_coordinators()), 2)

        # One member of three gets its state back from the others.
        self.lose_volume()
        self.up(file)
        self.check_state_and_remove()

    def interrupt_each_step(self, file, flags=""):
        """Repeats `up`, which is killed after each new change that `kubectl` makes, until it succeeds."""
        seen = self.folder / "seen"
        seen.touch()
        self.assertIn(0, (self.up(file, flags, codes=(0, -signal.SIGKILL)).returncode for _ in range(10)))
        commands = seen.read_text()
        seen.unlink()
        return commands

    def test_an_interrupted_up_converges(self):
        file = self.build_file()
        self.assertIn("apply", self.interrupt_each_step(file))
        self.add_user()
        claims = self.call("GET", "persistentvolumeclaims")["items"]
        self.kubelet.images["sheaf:next"] = PROGRAM
        commands = self.interrupt_each_step(change(file, kubernetes={"image": "sheaf:next"}))
        self.assertEqual(commands.count("delete pod"), 3)
        self.assertEqual(
            [pod["spec"]["containers"][0]["image"] for pod in self.list_coordinators()], ["sheaf:next"] * 3
        )
        self.assertEqual(self.call("GET", "persistentvolumeclaims")["items"], claims)
        self.check_state_and_remove()

    def delete_objects(self, selection):
        """Waits for the UIDs, because `kubectl` can mistake a successor of the same name for the deleted object."""

        def identify(selection):
            return set(re.findall(r'"uid": "(.+?)"', self.kubectl(f"get {selection} --output=json")))

        deleted = identify(selection) - identify("statefulsets")
        self.kubectl(f"delete {selection} --force --grace-period=0 --wait=false")
        wait_for(lambda: not deleted & identify("pods,pvc"))

    def lose_volume(self):
        name = self.list_coordinators()[0]["metadata"]["name"]
        self.delete_objects(f"pvc/state-{name} pod/{name}")

    def test_the_only_coordinator_loses_its_pod_and_then_its_volume(self):
        file = copy.deepcopy(self.build_file(count=1))
        file["coordinators"]["arguments"].append("--backup-every=1s")
        self.up(file)
        self.add_user()
        self.delete_objects("pods --selector=!sheaf-launch")
        self.up(file)
        self.assertIn("ada", self.sheaf("roles list").stdout)

        backups = self.folder / "shared/store/backups"
        earlier = set(backups.glob("*/[!.]*"))
        self.sheaf("roles grant bo viewer --namespace *")
        wait_for(lambda: set(backups.glob("*/[!.]*")) - earlier)
        self.lose_volume()
        # Kubernetes replaces the volume by itself, and the coordinator refuses to start on the empty one.
        wait_for(lambda: "CrashLoopBackOff" in json.dumps(self.list_coordinators()))
        self.assertIn("up --restore", self.up(file, codes=(2,)).stderr)
        self.interrupt_each_step(file, "--restore")
        self.check_job("/shared/data/rows.csv")
        self.check_state_and_remove()

    def test_a_failed_launch_shows_the_status_and_the_log_of_its_pod(self):
        file = change(self.build_file(count=1), workers={"max": 1})
        self.up(file)
        self.add_user()
        done = self.up(change(file, workers={"setup": ["echo no $((6 * 7)); false"]}), codes=(1,))
        for text in ("exited with code 1", "no 42", "was rolled back"):
            self.assertIn(text, done.stderr)

        done = self.up(change(file, kubernetes={"worker_pod": {"nodeSelector": {"pool": "gpu"}}}), "--no-trial")
        self.write_job("/shared/data/rows.csv")
        job = self.sheaf("submit job.yaml").stdout.strip()
        reason = "Unschedulable: 0/1 nodes are available"
        wait_for(lambda: reason in self.sheaf(f"jobs show {job}").stdout)
        self.assertIn(reason, self.sheaf("cluster status").stdout)
        url, secret = done.stdout.split()[-1].split("/#secret=")
        token = requests.post(f"{url}/api/v1/session", json={"secret": secret}).json()["token"]
        page = requests.get(f"{url}/api/v1/cluster/machines", headers={"Authorization": f"Bearer {token}"}).json()
        self.assertIn(reason, page["launches"]["items"][0]["provider_status"])

        # The log of a container that still runs comes from its kubelet.
        hanging = {"setup": ["echo at $((6 * 7)); sleep 600"], "join_timeout": "20s"}
        self.up(change(file, workers=hanging), "--no-trial")
        wait_for(lambda: "at 42" in self.sheaf("cluster status").stdout)
        self.check_state_and_remove()
