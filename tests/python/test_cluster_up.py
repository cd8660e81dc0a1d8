"""`sheaf cluster up` and `down` with the provider `local`, and the validation of cluster files."""

import os
import pty
import re
import signal
import socket
import urllib.request

import yaml
from managed_cluster import ROOT, ROWS, ManagedClusterCase, read_example, wait_for
from mock_server import mock_server
from processes import read_command_lines

LOCAL = "provider: local\nworkers: {max: 1}\n"


def find_free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


class ClusterUp(ManagedClusterCase):
    def list_processes(self):
        return "\n".join(map(" ".join, read_command_lines().values()))

    def answer_down(self, answer, code):
        terminal, device = pty.openpty()
        self.addCleanup(os.close, terminal)
        self.addCleanup(os.close, device)
        os.write(terminal, answer)
        self.sheaf("cluster down cluster.yaml", stdin=device, codes=(code,))

    def test_life_of_the_cluster_in_the_operators_guide(self):
        guide = (ROOT / "docs/operations/operators-guide.md").read_text()
        file = yaml.safe_load(re.search(r"```yaml\n(.*?)```", guide, re.DOTALL)[1])
        file |= {"allow": ["shared/data"], "coordinators": {"port": find_free_port()}}
        file["workers"]["idle"] = "1s"
        self.assertIn("no such directory", self.up(file | {"allow": ["missing"]}, codes=(2,)).stderr)
        link = re.search(r"web UI: (\S+)", self.up(file).stdout)[1]
        with urllib.request.urlopen(link) as page:
            self.assertIn(b"Sheaf", page.read())
        self.wait_for_workers(0)
        usage = self.ask("usage")
        self.assertEqual((usage["namespaces"], usage["jobs"]), ([], []), "the trial job is charged to nobody")
        self.check_job()
        self.assertIn("line", self.sheaf("models list").stdout)
        wait_for(lambda: not list(self.home.glob("state/workers/*/*.pid")))

        pid = (self.home / "coordinator.pid").read_text()
        self.up(file)
        self.assertEqual((self.home / "coordinator.pid").read_text(), pid)
        self.assertIn("another `store`", self.up(file | {"store": "other"}, codes=(2,)).stderr)
        file["workers"]["min"] = 1
        self.up(file)
        self.wait_for_workers(1)
        self.assertIn("line", self.sheaf("jobs list").stdout)

        self.assertIn("--yes", self.sheaf("cluster down", codes=(2,)).stderr)
        self.answer_down(b"\n", 6)
        # The worker outlives its coordinator, and must be found without it.
        os.kill(int((self.home / "coordinator.pid").read_text()), signal.SIGKILL)
        self.assertIn(str(self.data), self.list_processes())
        self.assertIn("`sheaf cluster up FILE` starts it", self.sheaf("jobs list", codes=(5,)).stderr)
        self.answer_down(b"y\n", 0)
        self.assertNotIn(str(self.data), self.list_processes())
        self.assertRaises(OSError, urllib.request.urlopen, link)
        self.assertFalse(self.home.exists())
        self.assertNotIn("default", self.sheaf("context list").stdout)
        self.sheaf("cluster down --yes", codes=(3,))

        # A new cluster continues with the store. The same model would keep its version.
        (self.data / "rows.csv").write_text(ROWS + "1,9\n")
        self.up(file)
        self.assertEqual(self.ask("submit job.yaml --wait")["model"]["version"], 2)

    def test_aws_is_not_contacted_in_a_dry_run_or_without_credentials(self):
        with mock_server(lambda _: (403, {}, b"")) as (url, requests):
            self.environment["AWS_METADATA_ENDPOINT"] = url
            file = read_example("aws")
            file["aws"] |= {"endpoint": url, "metadata_url": url}
            # Twenty on-demand workers at 0.40, and three coordinators at 0.10.
            self.assertIn("$8.30", self.up(file, "--dry-run").stdout)
            del file["workers"]["on_demand_price_per_hour"]
            self.assertIn("unknown; set `workers.on_demand_price_per_hour`", self.up(file, "--dry-run").stdout)
            self.assertFalse((self.folder / ".config").exists())
            self.assertIn("no AWS credentials", self.up(file, codes=(2,)).stderr)
            self.assertEqual(requests, [])

    def test_a_location_with_the_keys_causes_a_warning(self):
        self.assertIn("contains the cluster's keys", self.up(LOCAL + "allow: [.]", "--dry-run").stderr)
        self.assertEqual(self.up(LOCAL + "allow: [shared]", "--dry-run").stderr, "")

    def test_invalid_files_are_rejected(self):
        for text, message in [
            ("provider: gcp\n", "line 1: `provider`: unknown variant `gcp`"),
            ("provider: local\nworkers:\n  maximum: 3\n", "line 3: `workers.maximum`: unknown field"),
            ("provider: local\nworkers: {max: 1, idle: soon}", "`workers.idle`: `soon` is not a valid duration"),
            ("provider: local\nworkers: {min: 2, max: 1}", "`workers.min` is 2"),
            ("provider: local\nworkers: {max: 1, spot: true}", "applies only to `provider: aws`"),
            ("provider: command\nworkers: {max: 1}", "set `command.launch`"),
            (LOCAL + "name: My Team", "`name` is `My Team`"),
            (LOCAL + "shutdown_after_idle: 1m", "longer than `workers.idle`"),
            ("provider: local\nworkers: {min: 1, max: 1}\nshutdown_after_idle: 1h", "requires `workers.min: 0`"),
            (LOCAL + "coordinators: {count: 3}", "must be 1"),
            (LOCAL + f"store: {self.home}/store", "a directory that `down` deletes"),
            (LOCAL + "store: shared/../.config/sheaf/clusters/default/store", "a directory that `down` deletes"),
        ]:
            with self.subTest(text):
                self.assertIn(message, self.up(text, "--dry-run", codes=(2,)).stderr)
