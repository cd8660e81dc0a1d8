"""A stand-in for the kubelet, which runs the pods of a real API server on simulated hosts.

When run as a script, it mocks `kubectl port-forward`, which needs a real kubelet.
"""

import base64
import itertools
import re
import shutil
import socket
import sys
import time

from managed_cluster import PROGRAM
from simulated_hosts import SCRIPTS, SimulatedHost, relay

API_PORT = 6443


def find_member_address(pod_name):
    return f"172.31.1.{int(pod_name.rsplit('-', 1)[1]) + 1}"


def expand_variables(text, variables):
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", text)


class MockKubelet:
    """`call(method, path, body)` sends a request within the namespace. A claim is a directory in `folder`."""

    def __init__(self, folder, call):
        self.folder = folder
        self.call = call
        self.containers = {}
        self.numbers = itertools.count(1)

    def update(self):
        pods = {pod["metadata"]["uid"]: pod for pod in self.call("GET", "pods")["items"]}
        for uid in self.containers.keys() - pods.keys():
            self.containers.pop(uid)[0].destroy()
        for uid, pod in pods.items():
            if pod["spec"]["containers"][0]["name"] == "sheaf":
                if uid not in self.containers:
                    self.containers[uid] = self.start(pod)
                self.report_status(pod, *self.containers[uid])

    def report_status(self, pod, host, process):
        phase = {None: "Running", 0: "Succeeded"}.get(process.poll(), "Failed")
        if phase == pod["status"]["phase"]:
            return
        probe = pod["spec"]["containers"][0].get("readinessProbe")
        if phase == "Running" and probe and host.start(*probe["exec"]["command"]).wait() != 0:
            return
        # `minReadySeconds` counts from the time of the transition.
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(phase == "Running"), "lastTransitionTime": now}
        status = {"phase": phase, "conditions": [ready]}
        self.call("PATCH", f"pods/{pod['metadata']['name']}/status", {"status": status})

    def create_volume(self, pod, volume, host):
        if claim := volume.get("persistentVolumeClaim"):
            return self.folder / claim["claimName"], "rw"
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
        root = host.folder / "root"
        assert host.start(SCRIPTS / "container.sh", root, PROGRAM, *mounts).wait() == 0
        # The only variable without a value refers to the pod's name.
        variables = {item["name"]: item.get("value", name) for item in container["env"]}
        variables |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        command = [expand_variables(word, variables) for word in container["command"] + container["args"]]
        return host, host.start("chroot", root, "env", "--unset=TMPDIR", *map("=".join, variables.items()), *command)


if __name__ == "__main__":
    local_port, pod_port = map(int, sys.argv[-1].split(":"))
    relay(socket.create_server(("127.0.0.1", local_port)), (find_member_address(sys.argv[-2]), pod_port))
