"""A stand-in for the scheduler, the volume provisioner and the kubelet, which runs pods on simulated hosts.

When run as a script, it mocks `kubectl port-forward`, which needs a real kubelet.
"""

import base64
import contextlib
import itertools
import os
import re
import shutil
import signal
import socket
import ssl
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from managed_cluster import PROGRAM, read_example
from simulated_hosts import SCRIPTS, SimulatedHost, relay, start_thread

API_PORT = 6443
KUBELET_PORT = 10250
NODE = {
    "metadata": {"name": "node", "labels": {"pool": "spot"}},
    "status": {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": KUBELET_PORT}},
    },
}


def find_member_address(pod_name):
    return f"172.31.1.{int(pod_name.rsplit('-', 1)[1]) + 1}"


def expand_variables(text, variables):
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", text)


class MockContainer:
    def __init__(self, name, host, command):
        self.name = name
        self.host = host
        self.command = command
        self.process = host.start(*command)
        self.restarts = 0
        self.is_ready = False
        self.is_stopping = False

    def read_log(self):
        return (self.host.folder / "console.log").read_text()[-2048:]

    def send_signal(self, number):
        pid = self.process.pid
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), number)

    def advance(self, spec):
        """Returns the pod's phase and the container's status. After one restart, the back-off lasts forever."""
        code = self.process.poll()
        if code is None:
            probe = spec["containers"][0].get("readinessProbe", {"exec": {"command": ["true"]}})["exec"]["command"]
            self.is_ready = (
                self.is_ready or self.host.start("sh", "-c", '"$@" >/dev/null 2>&1', "sh", *probe).wait() == 0
            )
            return "Running", {"state": {"running": {}}, "ready": self.is_ready}
        end = {"exitCode": code if code >= 0 else 128 - code, "reason": "Completed"}
        if code:
            end |= {"reason": "Error", "message": self.read_log()}
        if spec["restartPolicy"] == "Never":
            return "Failed" if code else "Succeeded", {"state": {"terminated": end}}
        if self.restarts:
            waiting = {"reason": "CrashLoopBackOff"}
            return "Running", {"state": {"waiting": waiting}, "lastState": {"terminated": end}, "restartCount": 1}
        self.restarts += 1
        self.is_ready = False
        self.process = self.host.start(*self.command)
        return "Running", {"state": {"terminated": end}}


class MockKubelet:
    """`call(method, path, body)` sends a request within the namespace. A volume is a directory in `folder`."""

    def __init__(self, folder, call):
        self.folder = folder
        self.call = call
        self.images = {read_example("kubernetes")["kubernetes"]["image"]: PROGRAM}
        self.containers = {}
        self.statuses = {}
        self.volumes = {}
        self.numbers = itertools.count(1)

    def find_container(self, pod_name):
        return next(container for container in list(self.containers.values()) if container.name == pod_name)

    @contextlib.contextmanager
    def running(self):
        """Serves the containers' logs to the API server, and removes the containers at the end."""
        kubelet = self

        class LogHandler(BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response_only(200)
                log = kubelet.find_container(self.path.split("/")[3]).read_log().encode()
                self.send_header("Content-Length", str(len(log)))
                self.end_headers()
                self.wfile.write(log)

        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.folder / "api.pem", self.folder / "api.key")
        with HTTPServer(("127.0.0.1", KUBELET_PORT), LogHandler) as server:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
            start_thread(server.serve_forever)
            yield self
            server.shutdown()
        for container in self.containers.values():
            container.host.destroy()

    def update(self):
        pods = {pod["metadata"]["uid"]: pod for pod in self.call("GET", "pods")["items"]}
        for uid in self.containers.keys() - pods.keys():
            self.containers.pop(uid).host.destroy()
        if any("nodeName" not in pod["spec"] for pod in pods.values()):
            self.bind_claims()
        for uid, pod in pods.items():
            path = f"pods/{pod['metadata']['name']}"
            if "deletionTimestamp" in pod["metadata"]:
                self.stop(uid, path)
            elif pod["spec"]["containers"][0]["name"] == "sheaf":
                status = self.run(uid, pod) if "nodeName" in pod["spec"] else self.schedule(pod, path)
                if status and status != self.statuses.get(uid):
                    self.statuses[uid] = status
                    self.call("PATCH", f"{path}/status", {"metadata": {"uid": uid}, "status": status})

    def bind_claims(self):
        self.volumes = {"shared": self.folder / "shared"}
        for claim in self.call("GET", "persistentvolumeclaims")["items"]:
            metadata = claim["metadata"]
            if claim["spec"].get("storageClassName") in (None, "fast") and "deletionTimestamp" not in metadata:
                self.volumes[metadata["name"]] = self.folder / metadata["uid"]
                if claim["status"]["phase"] == "Pending":
                    self.call(
                        "PATCH", f"persistentvolumeclaims/{metadata['name']}/status", {"status": {"phase": "Bound"}}
                    )

    def schedule(self, pod, path):
        claims = [volume.get("persistentVolumeClaim") for volume in pod["spec"]["volumes"]]
        if any(claim and claim["claimName"] not in self.volumes for claim in claims):
            message = "0/1 nodes are available: pod has unbound immediate PersistentVolumeClaims."
        elif not pod["spec"].get("nodeSelector", {}).items() <= NODE["metadata"]["labels"].items():
            message = "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector."
        else:
            metadata = {key: pod["metadata"][key] for key in ("name", "uid")}
            self.call("POST", f"{path}/binding", {"metadata": metadata, "target": {"name": "node"}})
            return None
        return {
            "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}]
        }

    def run(self, uid, pod):
        image = pod["spec"]["containers"][0]["image"]
        if image in self.images:
            if uid not in self.containers:
                self.containers[uid] = self.start(pod)
            phase, status = self.containers[uid].advance(pod["spec"])
        else:
            phase = "Pending"
            status = {
                "state": {"waiting": {"reason": "ImagePullBackOff", "message": f'Back-off pulling image "{image}"'}}
            }
        # `minReadySeconds` counts from the time of the transition.
        since = pod["metadata"]["creationTimestamp"]
        ready = {"type": "Ready", "status": str(status.get("ready", False)), "lastTransitionTime": since}
        # A failing pull looks as if it had been retried for a long time.
        started = since if image in self.images else "2020-01-01T00:00:00Z"
        containers = [{"name": "sheaf", **status}]
        return {"phase": phase, "startTime": started, "conditions": [ready], "containerStatuses": containers}

    def stop(self, uid, path):
        container = self.containers.get(uid)
        if not container or container.process.poll() is not None:
            self.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
        elif not container.is_stopping:
            container.is_stopping = True
            container.send_signal(signal.SIGTERM)

    def create_volume(self, pod, volume, host):
        if claim := volume.get("persistentVolumeClaim"):
            return self.volumes[claim["claimName"]], "rw"
        path = host.folder / volume["name"]
        path.mkdir()
        if secret := volume.get("secret"):
            for name, value in self.call("GET", f"secrets/{secret['secretName']}")["data"].items():
                (path / name).write_bytes(base64.b64decode(value))
                (path / name).chmod(secret["defaultMode"])
        elif "projected" in volume:
            token = self.call("POST", f"serviceaccounts/{pod['spec']['serviceAccountName']}/token", {"spec": {}})
            (path / "token").write_text(token["status"]["token"])
            shutil.copy(self.folder / "ca.pem", path / "ca.crt")
        return path, "rw" if "emptyDir" in volume else "ro"

    def start(self, pod):
        name = pod["metadata"]["name"]
        [container] = pod["spec"]["containers"]
        number = next(self.numbers)
        address = find_member_address(name) if "subdomain" in pod["spec"] else f"172.31.2.{number}"
        host = SimulatedHost(self.folder / f"pod-{number}", address, API_PORT)
        with (host.folder / "etc/hosts").open("a") as hosts:
            for service, ordinal in itertools.product(self.call("GET", "services")["items"], range(3)):
                domain = "{name}.{namespace}.svc".format(**service["metadata"])
                member = f"{service['metadata']['name']}-{ordinal}"
                print(find_member_address(member), f"{member}.{domain}", file=hosts)
        volumes = {volume["name"]: self.create_volume(pod, volume, host) for volume in pod["spec"]["volumes"]}
        mounts = []
        for mount in container["volumeMounts"]:
            path, mode = volumes[mount["name"]]
            mounts += [path, mount["mountPath"], mode]
        # The test's own Python stands in for that of the image.
        for prefix in {sys.prefix, sys.base_prefix} - {"/usr", "/usr/local"}:
            mounts += [prefix, prefix, "ro"]
        root = host.folder / "root"
        assert host.start(SCRIPTS / "container.sh", root, self.images[container["image"]], *mounts).wait() == 0
        # The only variable without a value refers to the pod's name.
        variables = {item["name"]: expand_variables(item.get("value", name), {}) for item in container["env"]}
        variables |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        command = [expand_variables(word, variables) for word in container["command"] + container["args"]]
        environment = ["env", "--unset=TMPDIR", *map("=".join, variables.items())]
        return MockContainer(name, host, ["chroot", root, *environment, *command])


if __name__ == "__main__":
    local_port, pod_port = map(int, sys.argv[-1].split(":"))
    listener = socket.create_server(("127.0.0.1", local_port))
    print(f"Forwarding from 127.0.0.1:{local_port} -> {pod_port}", flush=True)
    relay(listener, (find_member_address(sys.argv[-2]), pod_port))
