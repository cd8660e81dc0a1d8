"""The scripts for Google Cloud and Azure, with stand-ins for their CLIs. The boot script runs on simulated hosts."""

import hashlib
import itertools
import json
import shutil
import sys
import tarfile

from managed_cluster import (
    EXAMPLES,
    PROGRAM,
    ROOT,
    SMALL_WORKERS,
    ManagedClusterCase,
    read_example,
    wait_for,
    write_script,
)
from simulated_hosts import HUB_ADDRESS, SCRIPTS, SimulatedHost, isolate_this_process, repeating

METADATA_PORTS = itertools.count(8169)
ADDRESSES = (f"172.31.2.{number}" for number in itertools.count(1))


def setUpModule():
    isolate_this_process(needs_real_root=True)


class CloudScripts(ManagedClusterCase):
    def setUp(self):
        super().setUp()
        self.cloud = self.folder / "cloud"
        self.cloud.mkdir()
        for name in ("gcloud", "az"):
            write_script(
                self.folder / name, f'exec {sys.executable} {ROOT}/tests/python/mock_vm_cli.py ~/cloud {name} "$@"'
            )
        self.environment["PATH"] = f"{self.folder}:{self.environment['PATH']}"
        self.metadata_port = next(METADATA_PORTS)
        (self.cloud / "calm").touch()
        self.start_server(sys.executable, SCRIPTS / "metadata.py", str(self.metadata_port), self.cloud)
        self.hosts = {}
        self.enterContext(repeating(self.update_hosts))

    def update_hosts(self):
        machines = {path.stem: path for path in self.cloud.glob("sheaf-*.vm")}
        for name in self.hosts.keys() - machines.keys():
            self.hosts.pop(name).destroy()
        for name in machines.keys() - self.hosts.keys():
            script = json.loads(machines[name].read_text())["script"]
            self.hosts[name] = SimulatedHost(self.cloud / name, next(ADDRESSES), self.metadata_port)
            self.hosts[name].start("sh", "-c", script)

    def list_resources(self):
        return sorted(path.name for path in self.cloud.iterdir() if path.suffix in (".vm", ".nic"))

    def adapt_example(self, name):
        for script in (f"{name}.sh", "boot-script.sh"):
            shutil.copy(EXAMPLES / script, self.folder)
        # A development build is too large to copy for each machine.
        write_script(self.cloud / "sheaf", f'exec {PROGRAM} "$@"')
        bundle = self.cloud / "bundle"
        with tarfile.open(bundle, "w:gz") as archive:
            archive.add(self.cloud / "sheaf", "./sheaf")
            archive.add(ROOT / "deploy/vm/sheaf-spot-watch", "./sheaf-spot-watch")
        file = read_example(name) | {"store": "Ada's $store", "allow": [str(self.data)]}
        file["coordinators"]["host"] = HUB_ADDRESS
        file["workers"] |= SMALL_WORKERS | {"max": 1, "idle": "1h", "environment": {"GREETING": "it's $HOME"}}
        file["command"]["environment"] |= {
            "VM_FETCH_BUNDLE": f"cat '{bundle}'",
            "VM_BUNDLE_SHA256": hashlib.sha256(bundle.read_bytes()).hexdigest(),
            "VM_METADATA_URL": f"http://127.0.0.1:{self.metadata_port}",
        }
        return file

    def check_cloud(self, name, refusal):
        for kind in ("vm", "nic"):
            foreign = {"name": "other", "tags": {"sheaf-cluster": "another", "sheaf-launch": "w-1"}}
            (self.cloud / f"other.{kind}").write_text(json.dumps(foreign))
        before = self.list_resources()
        file = self.adapt_example(name)
        (self.cloud / "offline").touch()
        self.assertIn("please log in", self.up(file, codes=(1,)).stderr)

        (self.cloud / "offline").rename(self.cloud / "full")
        self.assertRegex(self.up(file, codes=(1,)).stderr, f"(?s)no capacity: .*{refusal}")
        self.down()
        self.assertEqual(self.list_resources(), before)
        (self.cloud / "full").unlink()

        file["workers"] |= {"min": 1, "setup": ['echo "$GREETING"; false']}
        self.up(file, "--no-trial")
        launch = wait_for(lambda: self.ask("cluster status")["autoscaler"]["failed_launch"])
        self.assertEqual(launch["provider_status"], "the boot script exited with code 1")
        self.assertIn("\nit's $HOME\n", launch["log_tail"])

        file["workers"] |= {"min": 0, "setup": ["true"]}
        self.up(file)
        self.check_job()
        [host] = self.hosts.values()
        if name == "gcp":
            # A shutdown stops the units, and must not continue before the worker has left.
            self.assertEqual(host.start("systemctl", "stop", "sheaf-drain.service").wait(), 0)
            self.assertEqual(host.start("sh", "-c", "! grep -qszx '[-]-launch' /proc/[0-9]*/cmdline").wait(), 0)
        else:
            (self.cloud / "notice").touch()
        wait_for(lambda: "sheaf-boot: exited with code 0" in (host.folder / "console.log").read_text())
        self.down()
        self.assertEqual(self.list_resources(), before)

    def test_google_cloud(self):
        self.check_cloud("gcp", "ZONE_RESOURCE_POOL_EXHAUSTED")

    def test_azure(self):
        self.check_cloud("azure", "the quota is exceeded")
