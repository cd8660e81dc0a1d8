"""Upgrades of clusters that the previous release has created. `SHEAF_TEST_OLD_PROGRAM` is its executable."""

import json
import os
import re
import shutil
import signal
from pathlib import Path

from kubernetes_case import KINDS, KubernetesCase
from local_cluster_case import LocalClusterCase
from managed_cluster import PROGRAM, wait_for
from simulated_hosts import isolate_this_process

OLD_PROGRAM = str(Path(os.environ["SHEAF_TEST_OLD_PROGRAM"]).resolve())
setUpModule = isolate_this_process


def write_training_job(case, table, trees, **sections):
    job = {"version": 1, "name": "trees", "tables": {"rows": table}, "columns": {"target": "y"}}
    job |= {"train": {"algorithm": "gbdt", "task": "regression", "trees": trees}, "publish": {"model": "trees"}}
    (case.folder / "trees.yaml").write_text(json.dumps(job | sections))


def check_restarted_job(case, job, trees):
    """Asserts that a job tells of its restart, and has the model that this release trains alone."""
    result = case.ask(f"jobs watch {job}")
    case.assertIn("restarted from the beginning", " ".join(result["warnings"]))
    write_training_job(case, str(case.data / "rows.csv"), trees)
    expected = case.ask("run trees.yaml --workers 1 --store reference")
    case.assertEqual(result["model"]["sha256"], expected["model"]["sha256"])


class LocalUpgrade(LocalClusterCase):
    def test_a_failed_upgrade_returns_to_the_replaced_executable(self):
        self.program = shutil.copy(OLD_PROGRAM, self.folder / "sheaf")
        self.workers["min"] = 1
        self.up(self.file)
        self.add_state()
        self.wait_for_workers(1)
        old_version = self.ask("cluster status")["version"]
        self.program.unlink()
        self.program = PROGRAM

        broken = self.file | {"workers": self.workers | {"setup": ["false"]}}
        self.assertIn("was rolled back", self.up(broken, codes=(1,)).stderr)
        self.assertEqual(self.ask("cluster status")["version"], old_version)
        self.check_state()
        self.run_program(OLD_PROGRAM, "submit", "job.yaml", "--wait")

        # Only a cluster that Sheaf 0.4 created has no default retention.
        self.assertEqual("retention" not in self.up(self.file).stdout, old_version.startswith("0.4."))
        self.assertIn(self.ask("cluster status")["version"], self.sheaf("--version").stdout)
        self.assertEqual(len(list(self.home.glob("programs/*"))), 1)
        self.check_state()
        self.down()

    def test_a_restarted_job_appends_its_rows_once(self):
        for point in ["after-decision", "within train"]:
            self.program = OLD_PROGRAM
            self.environment["SHEAF_CRASH_AT"] = point
            # The trial job would reach the point first.
            self.up(self.file, "--no-trial")
            del self.environment["SHEAF_CRASH_AT"]
            output = self.data / point.replace(" ", "-")
            write = {"prepared": str(output), "mode": "append"}
            write_training_job(self, str(self.data / "rows.csv"), 3, write=write)
            job = self.sheaf("submit trees.yaml").stdout.strip()
            wait_for(lambda: not self.find_processes("coordinator"))

            self.program = PROGRAM
            self.up(self.file)
            check_restarted_job(self, job, 3)
            count = self.run_program(PROGRAM, "sql", "SELECT count(*) FROM t", f"--table=t={output}", "--workers=1")
            self.assertRegex(count.stdout, r"\b100\b")
            self.down()


class ReplicatedUpgrade(KubernetesCase):
    def test_three_coordinators_keep_their_state_and_their_running_job(self):
        before = self.kubectl(f"get {KINDS} --output=name")
        file = self.build_file()
        file["workers"] |= {"max": 1, "idle": "5m"}
        self.kubelet.images["old"] = self.program = OLD_PROGRAM
        container = file["kubernetes"]["container"] | {
            "env": [{"name": "SHEAF_HOLD_FILE", "value": "/shared/data/hold"}]
        }
        self.up(file | {"kubernetes": file["kubernetes"] | {"image": "old", "container": container}})
        self.add_state("/shared/data/rows.csv")
        write_training_job(self, "/shared/data/rows.csv", 300)
        (self.data / "hold").write_text("train 5")
        job = self.sheaf("submit trees.yaml").stdout.strip()
        wait_for((self.data / "hold.reached").exists)

        # From here on, the job stays in its training because no further worker of the old release is scheduled.
        schedule = self.kubelet.schedule
        self.kubelet.schedule = lambda pod, path: pod["spec"]["containers"][0]["image"] != "old" and schedule(pod, path)
        self.kubelet.find_container(self.list_workers()[0]["metadata"]["name"]).send_signal(signal.SIGKILL)
        (self.data / "hold").unlink()
        self.assertEqual(self.ask(f"jobs show {job}")["state"], "running")
        group = self.ask("cluster members list")

        self.program = PROGRAM
        order = re.findall(r"restarting coordinator (\d)", self.up(file).stderr)
        self.assertEqual((sorted(order), int(order[-1])), (["1", "2", "3"], group["leader"]))
        self.assertEqual(self.ask("cluster members list")["cluster_id"], group["cluster_id"])
        self.check_state()
        check_restarted_job(self, job, 300)
        images = {pod["spec"]["containers"][0]["image"] for pod in self.call("GET", "pods")["items"]}
        self.assertEqual(images, {file["kubernetes"]["image"]})
        self.down()
        self.assertEqual(self.kubectl(f"get {KINDS} --output=name"), before)
