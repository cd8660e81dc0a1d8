"""Rejected and failed changes of a cluster from `sheaf cluster up`, and the loss of its only coordinator."""

import contextlib
import json
import os
import re
import shutil
import signal
import time
import urllib.request

from local_cluster_case import LocalClusterCase
from managed_cluster import wait_for
from mock_server import mock_server


@contextlib.contextmanager
def pausing(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


class ClusterChanges(LocalClusterCase):
    def test_a_bad_change_leaves_the_old_cluster_running(self):
        self.up(self.file, "--no-trial")
        self.add_state()
        coordinator = self.find_processes("coordinator")
        self.workers["max"] = 2
        self.assertIn("workers.max: 1 -> 2", self.up(self.file, "--dry-run").stdout)
        secrets = {"setup": ["echo hunter2"], "python": {"packages": ["--index-url=https://ada:hunter2@127.0.0.1"]}}
        webhook = self.coordinators | {"arguments": ["--alerts", "https://127.0.0.1/hunter2"]}
        output = self.up(self.file | {"workers": self.workers | secrets, "coordinators": webhook}, "--dry-run").stdout
        self.assertEqual((output.count("(hidden)"), output.count("hunter2")), (3, 0))
        for flag, message in [("--keep-jobs=90d", "deletes unpublished models"), ("--keep-job-models", "30 days")]:
            change = {"coordinators": self.coordinators | {"arguments": [flag]}}
            self.assertIn(message, self.up(self.file | change, "--dry-run").stdout)
        for change, message in [
            ({"coordinators": {"port": 1024}}, "--restore=sheaf-default-"),
            ({"coordinators": self.coordinators | {"arguments": ["--keep-job=1d"]}}, "'--keep-job'"),
            ({"coordinators": self.coordinators | {"arguments": ["--state=other"]}}, "multiple times"),
            ({"coordinators": self.coordinators | {"extra_hosts": ["a:1"]}}, "without ports"),
            ({"workers": self.workers | {"arguments": ["--allow-pyton"]}}, "'--allow-python'"),
            ({"workers": self.workers | {"environment": {"A B": "c"}}}, "not a variable name"),
            ({"workers": self.workers | {"environment": {"ACCOUNT": 7}}}, "in quotes"),
            ({"workers": self.workers | {"monthly_spending_limit": None}}, "has no value"),
            ({"workers": self.workers | {"python": None}}, "has no value"),
            ({"allow": ["missing"]}, "no such directory"),
            ({"ui": {"url": "http://127.0.0.1"}}, "set `ui.url`"),
        ]:
            self.assertIn(message, self.up(self.file | change, codes=(2,)).stderr)
        self.assertEqual(self.find_processes("coordinator"), coordinator)

        # These mistakes show only when a coordinator or a worker starts.
        for change, code, message in [
            ({"coordinators": self.coordinators | {"environment": {"SHEAF_STORES": "["}}}, 2, "SHEAF_STORES"),
            (
                {"workers": self.workers | {"setup": ["echo mirror $((6 * 7)) is down; false hunter2"]}},
                1,
                "mirror 42 is down",
            ),
        ]:
            errors = self.up(self.file | change, codes=(code,)).stderr
            self.assertIn(message, errors)
            self.assertNotIn("hunter2", errors)
            self.assertIn("was rolled back", errors)
            self.assertEqual(self.read_maximum(), 1)
        self.check_state()
        self.down()

    def test_credentials_and_connections_are_rotated_and_kept(self):
        url, requests = self.enterContext(mock_server(lambda _: (403, {}, b"")))
        store = {"AWS_ENDPOINT_URL": url, "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1"}
        other_shell = self.environment | store | {"AWS_METADATA_ENDPOINT": url}
        keys = {"AWS_ACCESS_KEY_ID": "first", "AWS_SECRET_ACCESS_KEY": "hunter2", "AWS_SESSION_TOKEN": "hunter2"}
        connections = json.dumps([{"name": "crm", "driver": "absent", "uri": "hunter2"}])
        self.file["allow"].append("s3://lake/data")
        self.workers["min"] = 1

        def apply(variables, flags="--no-trial", **options):
            self.environment = other_shell | variables
            done = self.up(self.file, flags, **options)
            self.environment = other_shell
            self.assertNotIn("hunter", done.stdout + done.stderr)
            return done.stdout + done.stderr

        def check_access(key):
            """Asserts that a worker has the connection and this key, without a session token."""
            self.assertIn("driver `absent`", self.sheaf("data head connection://crm/t --remote", codes=(1,)).stderr)
            requests.clear()
            self.sheaf("data head s3://lake/data/t.csv --remote", codes=(1, 2, 3, 4))
            used = {re.search(r"Credential=(\w+)", item.headers["Authorization"])[1] for item in requests}
            self.assertEqual((used, {item.headers["X-Amz-Security-Token"] for item in requests}), ({key}, {None}))

        apply(keys | {"SHEAF_CONNECTIONS": connections})
        coordinator = self.find_processes("coordinator")
        self.assertRegex(apply({}), "(?s)settings: none.*keeps .*SHEAF_CONNECTIONS")
        self.assertEqual(self.find_processes("coordinator"), coordinator)

        # Sheaf 0.5 recorded nothing about the variables.
        record = json.loads((self.home / "cluster.json").read_text())
        del record["rollout"]["applied"]["external"]
        (self.home / "cluster.json").write_text(json.dumps(record))
        output = apply({"AWS_ACCESS_KEY_ID": "second", "AWS_SECRET_ACCESS_KEY": "hunter3"})
        self.assertIn("$AWS_ACCESS_KEY_ID: (hidden) -> (hidden)", output)
        self.assertIn("$AWS_SESSION_TOKEN: (hidden) -> unset", output)
        self.assertIn("was rolled back", apply({"SHEAF_CONNECTIONS": "["}, codes=(2,)))
        check_access("second")
        self.assertNotIn(
            "hunter", (self.home / "cluster.json").read_text() + (self.home / "autoscale.yaml").read_text()
        )

        (self.folder / ".aws").mkdir()
        (self.folder / ".aws/credentials").touch()
        output = apply({"SHEAF_CONNECTIONS": ""}, "--dry-run")
        self.assertRegex(output, r"(?s)\$SHEAF_CONNECTIONS: \(hidden\) -> unset.*\.aws/credentials: modified")
        self.kill_coordinator()
        self.assertRegex(apply({}, "--dry-run"), "warning: this shell lacks .*SHEAF_CONNECTIONS")
        self.down()

    def read_backup_metric(self, name):
        with urllib.request.urlopen(f"http://{(self.folder / 'admin').read_text().strip()}/metrics") as response:
            return int(re.search(rf"\nsheaf_backup_{name} (\d+)", response.read().decode())[1])

    def check_failed_backup(self, backups):
        wait_for(lambda: self.read_backup_metric("timestamp_seconds"))
        coordinator = int((self.home / "coordinator.pid").read_text())
        with pausing(coordinator):
            moved = backups.rename(self.folder / "moved")
            backups.touch()
        wait_for(lambda: self.read_backup_metric("failing"))
        failed_at = time.time()
        self.assertLessEqual(self.read_backup_metric("timestamp_seconds"), failed_at)
        with pausing(coordinator):
            backups.unlink()
            moved.rename(backups)
        wait_for(lambda: self.read_backup_metric("timestamp_seconds") > failed_at)
        self.assertEqual(self.read_backup_metric("failing"), 0)

    def test_a_chosen_backup_is_restored(self):
        self.coordinators["arguments"] = ["--backup-every=1s"]
        cluster = re.search(r"ID is (\S+)", self.up(self.file, "--no-trial").stderr)[1]
        backups = self.folder / ".sheaf/backups" / cluster
        self.sheaf("roles grant grace viewer --namespace *")
        chosen = wait_for(lambda: [path for path in backups.glob("*.backup") if b"grace" in path.read_bytes()])[0]
        self.sheaf("roles grant linus viewer --namespace *")
        flags = f"--no-trial --restore={cluster} --backup"
        self.assertIn("the cluster is running", self.up(self.file, f"{flags} {chosen.stem}", codes=(2,)).stderr)
        self.down()

        self.assertIn("has no backup 999", self.up(self.file, f"{flags} 999", codes=(2,)).stderr)
        self.up(self.file, f"{flags} {chosen.stem}")
        roles = self.sheaf("roles list").stdout
        self.assertEqual(("grace" in roles, "linus" in roles), (True, False))
        self.down()

    def test_a_lost_state_is_restored_and_never_replaced_by_an_empty_one(self):
        self.coordinators["arguments"] = ["--backup-every=1s", "--admin=127.0.0.1:0", "--admin-file=admin"]
        cluster = re.search(r"ID is (\S+)", self.up(self.file).stderr)[1]
        backups = self.folder / ".sheaf/backups" / cluster
        self.check_failed_backup(backups)
        self.add_state()
        wait_for(lambda: b"yearly" in max(backups.glob("*.backup")).read_bytes())
        self.kill_coordinator()
        shutil.rmtree(self.home / "state")
        self.assertIn("sheaf cluster up --restore", self.up(self.file, codes=(2,)).stderr)

        shutil.copytree(backups, backups.with_name("predecessor"))
        self.assertIn("has its own backups", self.up(self.file, "--restore=predecessor", codes=(2,)).stderr)

        damaged = backups / "99999999.backup"
        damaged.write_bytes(max(backups.glob("*.backup")).read_bytes()[:-1])
        self.assertIn(damaged.name, self.up(self.file, "--restore", codes=(2,)).stderr)
        damaged.unlink()
        self.up(self.file, "--restore")
        self.check_state()

        self.sheaf("roles grant grace viewer --namespace *")
        self.assertIn("nothing is restored", self.up(self.file, "--restore").stderr)
        self.assertIn("did not answer", self.up(self.file, "--restore", timeout="0s", codes=(2,)).stderr)
        self.assertIn("still exists", self.up(self.file | {"name": "twin"}, f"--restore={cluster}", codes=(2,)).stderr)
        shutil.rmtree(self.home.with_name("twin"))
        self.kill_coordinator()
        self.up(self.file)
        self.assertIn("grace", self.sheaf("roles list").stdout)
        self.down()
