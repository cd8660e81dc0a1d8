"""Every kind of change to a cluster on this machine, interruptions of `sheaf cluster up`, and restores."""

import json
import os
import re
import shutil
import ssl
import sys
import urllib.request
import zipfile

import pyarrow.parquet as pq
from local_cluster_case import LocalClusterCase
from managed_cluster import PROGRAM, wait_for, write_script
from test_cluster_up import find_free_port

FUNCTION = """import os, greeting, pyarrow as pa
def greet(values):
    return pa.array([greeting.WORD + os.environ["GUEST"]] * len(values))
"""
PROVIDER = """action=$1; shift
case $action in
  launch) setsid sh -c "$SHEAF_WORKER_SETUP"'exec "$@"' sh "$PROGRAM" "$@" >>workers.log 2>&1 &
    echo $! >"machines/$SHEAF_LAUNCH_ID" ;;
  list) for id in $(ls machines); do
    if grep -qs "$id" "/proc/$(cat "machines/$id")/cmdline"; then echo "$id"; fi; done ;;
  terminate) if "$0" list | grep -qx "$SHEAF_LAUNCH_ID"; then kill "$(cat "machines/$SHEAF_LAUNCH_ID")"; fi ;;
esac"""


class ClusterChanges(LocalClusterCase):
    def write_package(self):
        """Returns a wheel that needs no index. The test's own interpreter lends it NumPy and PyArrow."""
        path = self.folder / "greeting-1-py3-none-any.whl"
        libraries = os.path.dirname(sys.modules["pyarrow"].__path__[0])
        with zipfile.ZipFile(path, "w") as wheel:
            wheel.writestr("greeting.py", "WORD = 'hello '")
            wheel.writestr("greeting.pth", libraries)
            wheel.writestr("greeting-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: greeting\nVersion: 1\n")
            wheel.writestr("greeting-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
            wheel.writestr("greeting-1.dist-info/RECORD", "")
        self.environment |= {"PYTHONPATH": libraries, "PIP_NO_INDEX": "1"}
        return str(path)

    def test_each_kind_of_setting_changes_in_place(self):
        self.workers["min"] = 1
        self.up(self.file)
        self.add_state()
        worker = self.find_processes("worker")

        port = find_free_port()
        self.workers["max"] = 2
        self.coordinators |= {"extra_hosts": ["localhost"], "arguments": ["--admin=127.0.0.1:0", "--admin-file=admin"]}
        self.file["ui"] = {"url": f"https://127.0.0.1:{port}", "port": port}
        self.up(self.file)
        self.assertEqual(self.read_maximum(), 2)
        self.assertIn(worker[0], self.find_processes("worker"))
        self.sheaf(f"health --admin {(self.folder / 'admin').read_text()}")
        self.check_state(f"localhost:{self.coordinators['port']}")
        tls = ssl.create_default_context(cafile=self.home / "pki/ca.pem")
        with urllib.request.urlopen(self.file["ui"]["url"], context=tls) as page:
            self.assertIn(b"Sheaf", page.read())

        guest = 'it\'s "$HOME" `id`'
        (self.folder / "more").mkdir()
        self.file["allow"].append("more")
        self.workers |= {"threads": 2, "environment": {"GUEST": guest}, "setup": ['printf %s "$GUEST" >~/guest']}
        self.workers |= {"max": 1, "python": {"interpreter": sys.executable, "packages": [self.write_package()]}}
        self.assertIn("workers.environment.GUEST: unset -> (hidden)", self.up(self.file).stdout)
        self.assertEqual((self.folder / "guest").read_text(), guest)
        self.assertEqual([worker["threads"] for worker in self.ask("cluster status")["workers"]], [2])
        (self.folder / "src").mkdir()
        (self.folder / "src/work.py").write_text(FUNCTION)
        job = {"version": 1, "name": "greet", "python": {"code": "src/"}, "tables": {"t": "shared/data/rows.csv"}}
        job |= {"functions": {"greet": {"call": "work:greet", "returns": "utf8"}}}
        job |= {"prepare": "SELECT greet(x) AS text FROM t", "write": {"prepared": "more/out"}}
        (self.folder / "greet.yaml").write_text(json.dumps(job))
        self.sheaf("submit greet.yaml --wait")
        self.assertEqual(pq.read_table(self.folder / "more/out")["text"].to_pylist(), [f"hello {guest}"] * 100)
        self.down()

    def test_up_waits_for_each_batch_and_a_rollback_keeps_the_old_workers(self):
        self.workers |= {"min": 3, "max": 3}
        self.up(self.file)
        self.wait_for_workers(3)
        old = set(self.find_processes("worker"))
        output = self.up(self.file | {"workers": self.workers | {"setup": ["echo no $((6 * 7)); false"]}}, codes=(1,))
        self.assertRegex(output.stderr, "(?s)was rolled back.*no 42")
        self.assertEqual(len(old & set(self.find_processes("worker"))), 2)

        self.wait_for_workers(3)
        self.workers["threads"] = 2
        self.assertIn("to be replaced: 1", self.up(self.file).stderr)
        ready = [worker for worker in self.ask("cluster status")["workers"] if worker["state"] != "draining"]
        self.assertEqual({worker["threads"] for worker in ready}, {2})
        self.down()

    def test_up_converges_after_a_kill_at_each_step(self):
        steps = ["starting coordinator", "waiting for", "running a trial job"]
        for step in ["the cluster's ID", *steps]:
            self.interrupt_up(self.file, step)
        self.assertIn("committed a table", self.up(self.file).stdout)
        self.add_state()
        for step in ["the cluster's ID", *steps]:
            self.workers["max"] += 1
            self.interrupt_up(self.file, step)
            self.up(self.file)
            self.assertEqual(self.read_maximum(), self.workers["max"])

        # The settings that worked are still known after a bad change was interrupted.
        broken = self.file | {"workers": self.workers | {"max": 9, "setup": ["false"]}}
        for step in ["running a trial job", "rolling back"]:
            self.interrupt_up(broken, step)
        self.assertIn("was rolled back", self.up(broken, codes=(1,)).stderr)
        self.assertEqual(self.read_maximum(), self.workers["max"])

        for step in ["restoring", *steps]:
            self.kill_coordinator()
            shutil.rmtree(self.home / "state")
            self.interrupt_up(self.file, step, "--restore")
            self.up(self.file, "--restore")
            self.check_state()
        self.assertEqual(len(self.find_processes("coordinator")), 1)
        # If an hour ends during the test, its last backup remains too.
        hours = [path.stat().st_mtime // 3600 for path in sorted(self.folder.glob(".sheaf/backups/*/*.backup"))]
        self.assertEqual(len(hours), 10 + len(set(hours[:-10]) - set(hours[-10:])))
        self.down()

    def test_a_removed_cluster_is_restored_and_retention_keeps_its_model(self):
        self.up(self.file)
        self.add_state()
        job = json.loads((self.folder / "job.yaml").read_text())
        del job["publish"]
        (self.folder / "job.yaml").write_text(json.dumps(job))
        result = self.ask("submit job.yaml --wait")
        flag = re.search(r"--restore=[\w-]+", self.sheaf("cluster down --yes").stdout)[0]
        for path in self.folder.glob(".sheaf/**/*"):
            os.utime(path, (1e9, 1e9))

        self.assertIn("--restore=ID", self.up(self.file, "--restore", codes=(2,)).stderr)
        self.assertIn(flag.split("=")[1], self.up(self.file, "--restore=other", codes=(2,)).stderr)
        # The coordinator of an interrupted `up` restores the backup and serves, so a repetition must not restore again.
        self.interrupt_up(self.file, "waiting for", flag)
        wait_for(lambda: self.sheaf("roles grant grace viewer --namespace *", codes=(0, 5)).returncode == 0)
        self.up(self.file, f"{flag} --no-trial")
        self.assertIn("grace", self.sheaf("roles list").stdout)
        self.check_state()
        wait_for(lambda: "store cleaned" in (self.home / "coordinator.log").read_text())
        self.assertEqual([path.name for path in self.folder.glob(".sheaf/jobs/*")], [result["job"]])
        self.sheaf(f"models export {result['job']} --store .sheaf --format sheaf --out model.sheaf")
        self.down()

    def test_restore_prefers_a_disk_that_works(self):
        self.coordinators["arguments"] = ["--backup-every=1h"]
        self.up(self.file, "--no-trial")
        self.add_state()
        self.kill_coordinator()
        self.assertIn("nothing is restored", self.up(self.file, "--restore").stderr)
        self.check_state()

        wait_for(lambda: any(b"yearly" in path.read_bytes() for path in self.folder.glob(".sheaf/backups/*/*.backup")))
        self.kill_coordinator()
        (self.home / "state/log.redb").write_text("damaged")
        self.up(self.file, "--restore --no-trial")
        self.check_state()
        self.assertEqual([log.read_text() for log in self.home.glob("state/before-restore-*/log.redb")], ["damaged"])

    def test_the_setup_uses_the_current_files_beside_the_cluster_file(self):
        project = self.folder / "it's $mine"
        project.mkdir()
        write_script(project / "setup.sh", "touch prepared")
        self.workers["setup"] = ["./setup.sh"]
        self.workers["python"] = {"interpreter": sys.executable, "packages": ["-r", "requirements.txt"]}
        self.addCleanup(self.down)
        for threads, requirements in [(1, ""), (2, self.write_package())]:
            self.workers["threads"] = threads
            (project / "requirements.txt").write_text(requirements)
            (project / "cluster.yaml").write_text(json.dumps(self.file | {"allow": []}))
            self.run_program(PROGRAM, "cluster", "up", project / "cluster.yaml")
        self.assertTrue((project / "prepared").exists())
        self.assertTrue(list(self.folder.glob(".cache/sheaf/python/*/lib/*/site-packages/greeting.py")))

    def test_a_skipped_trial_stays_due_and_keeps_the_spending_limit(self):
        self.workers["price_per_hour"] = 3600
        self.up(self.file, "--no-trial")
        # The trial's own worker reaches the limit.
        limited = self.file | {"workers": self.workers | {"monthly_spending_limit": 1, "setup": ["sleep 600"]}}
        for _ in range(2):
            self.assertIn("skipped, because the cluster has reached its spending limit", self.up(limited).stderr)
        self.assertEqual(self.ask("cluster status")["autoscaler"]["monthly_spending_limit"], 1)
        self.up(self.file, "--no-trial")
        self.assertIn("committed a table", self.up(self.file).stdout)
        self.assertNotIn("trial job", self.up(self.file).stderr)

    def test_a_change_reaches_the_workers_of_commands(self):
        (self.folder / "machines").mkdir()
        write_script(self.folder / "provider", PROVIDER)
        commands = {action: ["./provider", action] for action in ["launch", "list", "terminate"]}
        self.file |= {"provider": "command", "store": "store"}
        self.file["command"] = commands | {"environment": {"PROGRAM": PROGRAM}, "timeout": "10s"}
        self.coordinators["host"] = "127.0.0.1"
        self.up(self.file)
        self.add_state()
        self.workers |= {"threads": 2, "setup": ["touch ~/prepared"]}
        self.up(self.file)
        self.assertEqual([worker["threads"] for worker in self.ask("cluster status")["workers"]], [2])
        self.assertTrue((self.folder / "prepared").exists())
        self.check_state()
        self.down()

    def test_three_coordinators_restore_one_group(self):
        self.environment["SHEAF_SECRET"] = "dummy" * 8
        addresses = {node: f"127.0.0.1:{find_free_port()}" for node in (1, 2, 3)}
        peers = ",".join(f"{node}={address}" for node, address in addresses.items())
        self.environment |= {"SHEAF_ADDR": ",".join(addresses.values()), "SHEAF_PEERS": peers}

        def start(node, *flags):
            line = f"coordinator --store=store --backup-name=team --node-id={node} --listen={addresses[node]}"
            return self.start_server(PROGRAM, *line.split(), f"--state=state-{node}", *flags)

        def lose(servers):
            for node, server in servers.items():
                server.kill()
                server.wait()
                shutil.rmtree(self.folder / f"state-{node}")

        def wait_for_group():
            def has_caught_up():
                output = self.sheaf("cluster members list -o json", codes=(0, 5)).stdout
                members = json.loads(output or "{}").get("members", [])
                return [(member["reachable"], member["lag"] or 0) for member in members] == [(True, 0)] * 3

            wait_for(has_caught_up)

        servers = {node: start(node, "--backup-every=1s") for node in addresses}
        wait_for_group()
        self.sheaf("roles grant grace viewer --namespace *")
        wait_for(lambda: any(b"grace" in path.read_bytes() for path in self.folder.glob("store/backups/*/*.backup")))
        lose(servers)
        # An empty group refuses to serve.
        servers = {node: start(node) for node in addresses}
        wait_for(lambda: any(server.poll() for server in servers.values()))
        for server in servers.values():
            server.kill()
            server.wait()

        restore = "--restore=team@01K00000000000000000000000"
        servers = {node: start(node, restore) for node in addresses}
        wait_for_group()
        self.sheaf("roles grant linus viewer --namespace *")
        # A member that loses its disk later must rejoin, and not restore again.
        lose({1: servers[1]})
        start(1, restore)
        wait_for_group()
        self.assertNotIn("restored a backup", (self.folder / "sheaf.log").read_text())
        self.sheaf("cluster members transfer 1")
        self.assertRegex(self.sheaf("roles list").stdout, r"(?s)grace.*linus")
