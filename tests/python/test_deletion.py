"""What Sheaf deletes and overwrites: the files of killed runs, other people's files, and records of other releases.

Sheaf 0.4.0 wrote the files in `released_records`, in which `FOLDER` stands for its directory.
"""

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path

import pyarrow.parquet as pq
from managed_cluster import PROGRAM, ManagedClusterCase, wait_for
from test_cluster_up import find_free_port

RELEASED = Path(__file__).with_name("released_records")
RUN = "run job.yaml --workers 1 --threads 1"
CLEAN = "store clean --store .sheaf --min-age 1ms"
OLD_JOB = "01HZZZZZZZ0000000000000000"
NEWER = '{"format_version": 2}'


class Deletion(ManagedClusterCase):
    def write(self, name, text):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def copy_released(self, record, name):
        return self.write(name, (RELEASED / record).read_text().replace("FOLDER", str(self.folder)))

    def write_copy_job(self, to, **options):
        job = {"version": 1, "name": "rated", "tables": {"t": "shared/data/rows.csv"}}
        self.write("job.yaml", json.dumps(job | {"write": {"prepared": to} | options}))

    def kill_before_commit(self):
        environment = self.environment | {"SHEAF_CRASH_AT": "after-decision"}
        options = {"cwd": self.folder, "env": environment, "stderr": subprocess.DEVNULL, "start_new_session": True}
        with subprocess.Popen([PROGRAM, *RUN.split()], **options) as run:
            self.assertEqual(run.wait(), -signal.SIGABRT)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(run.pid, signal.SIGKILL)

    def find(self, directory, pattern):
        """Like DuckDB and Polars, `rglob` enters hidden directories."""
        return [path for path in (self.folder / directory).rglob(pattern) if path.is_file()]

    def assert_rejected_as_newer(self, file, command):
        file.write_text(NEWER)
        error = " ".join(self.sheaf(command, codes=(1, 2)).stderr.split())
        self.assertIn(f"{file.name} has format version 2", error)
        self.assertEqual(file.read_text(), NEWER)

    def test_a_killed_run_leaves_no_rows_for_other_readers(self):
        kinds = {"replaced": {}, "appended": {"mode": "append", "partition_by": ["x"]}, "delta": {"format": "delta"}}
        for name, options in kinds.items():
            with self.subTest(name):
                self.write_copy_job(f"{name}/day=1", **options)
                self.kill_before_commit()
                self.assertTrue(self.find(name, "*.staged"))
                self.assertEqual(self.find(name, "*.parquet*") + self.find(name, "part-*"), [])
                self.sheaf(RUN)
                rows = self.find(name, "*.parquet")
                self.assertEqual(sum(pq.read_metadata(file).num_rows for file in rows), 100)
                self.assertCountEqual(self.find(name, "*"), rows + self.find(name, "*.json"))

    def test_cleaning_ends_a_killed_run_and_removes_its_files(self):
        self.write_copy_job("out/day=1")
        self.kill_before_commit()
        self.sheaf(f"{CLEAN} --dry-run")
        self.assertTrue(self.find("out", "*.staged"))
        self.assertIsNone(self.ask(CLEAN)["held_by"])
        self.assertEqual(self.find("out", "*"), [])
        self.assertIn("its process was killed", self.find(".sheaf", "log.jsonl")[0].read_text())

    def test_an_overwrite_replaces_only_what_a_readable_marker_lists(self):
        self.write_copy_job("out")
        marker = self.copy_released("marker.json", "out/_sheaf.json")
        rows = self.write("out/part-00000.parquet", "old")
        self.write("out/_SUCCESS", "")
        for name in ["notes.txt", "day=2/part-00000.parquet", ".git/HEAD"]:
            foreign = self.write(f"out/{name}", "mine")
            self.assertIn(name, self.sheaf(RUN, codes=(2,)).stderr)
            foreign.unlink()
        staged = self.write(f".out.{OLD_JOB}.tmp/1/files/part-00000.parquet", "of a job that may resume")
        os.utime(staged.parent, (0, 0))
        self.assertIn(f".out.{OLD_JOB}.tmp has uncommitted files", self.sheaf(RUN).stderr)
        self.assertEqual((pq.read_metadata(rows).num_rows, staged.exists()), (100, True))

        for record in [marker, *self.find(".sheaf/jobs", "*.json")]:
            self.assertEqual(json.loads(record.read_text())["format_version"], 1, record)
        plan = self.write(f"out/_temporary/{OLD_JOB}/commit.json", "")
        for record in [plan, marker]:
            for mode in ["append", "overwrite"]:
                self.write_copy_job("out", mode=mode)
                self.assert_rejected_as_newer(record, RUN)
            record.unlink()

    def test_cleaning_reads_released_records_and_stops_at_newer_ones(self):
        for name in ["needs.json", "running.json"]:
            record = self.write(f".sheaf/jobs/{OLD_JOB}/{name}", "")
            self.assert_rejected_as_newer(record, f"{CLEAN} --abandoned {OLD_JOB}")
            self.copy_released(name, record)
        foreign = self.write(".sheaf/jobs/import-orders/job.yaml", "mine")
        os.utime(foreign, (0, 0))
        self.assertEqual(self.ask(f"{CLEAN} --keep-jobs 1ms")["held_by"], OLD_JOB)
        self.assertTrue(foreign.exists())

    def test_down_reads_a_released_record_and_rejects_a_newer_one(self):
        record = self.write(".config/sheaf/clusters/team/cluster.json", "")
        self.assert_rejected_as_newer(record, "cluster down team --yes")
        self.copy_released("cluster.json", record)
        self.sheaf("cluster down team --yes")
        self.assertFalse(record.exists())

    def test_commands_keep_files_of_another_kind(self):
        self.assertIn("is not a backup", self.sheaf("cluster backup shared/data/rows.csv", codes=(2,)).stderr)
        os.mkfifo(self.folder / "pipe.csv")
        self.assertIn("not a regular file", self.sheaf("sql VALUES(1) --to pipe.csv", codes=(2,)).stderr)
        self.sheaf("data generate card-fraud --rows 10 --out generated")
        (marker, *_) = self.find("generated", "_sheaf_generated.json")
        self.assert_rejected_as_newer(marker, "data generate card-fraud --rows 10 --out generated")

        self.write("demo/card-fraud/job.yaml", "edited")
        # The store is a file, so the demo ends before it trains.
        self.sheaf("demo card-fraud --rows 10 --dir demo --store shared/data/rows.csv", codes=(1,))
        self.assertEqual((self.folder / "demo/card-fraud/job.1.yaml").read_text(), "edited")

    def test_the_next_query_removes_the_file_of_a_killed_one(self):
        self.write("out/.sheaf-file-killed/owner", "")
        self.write("out/.sheaf-file-killed/content", "half")
        self.sheaf("sql VALUES(1) --workers 1 --to out/a.csv")
        self.assertEqual([file.name for file in self.find("out", "*")], ["a.csv"])

    def start_cluster(self, **workers):
        file = {"provider": "local", "store": str(self.folder / ".sheaf"), "allow": [str(self.folder / "shared")]}
        file |= {"coordinators": {"port": find_free_port()}, "workers": {"max": 1, "threads": 1} | workers}
        self.up(file, "--no-trial")
        self.write_copy_job("shared/out/day=1")
        return file

    def test_down_needs_the_clusters_own_file_and_cancels_its_jobs(self):
        # No worker can start, so the job waits.
        file = self.start_cluster(setup=["false"])
        job = self.sheaf("submit job.yaml").stdout.strip()
        wait_for(lambda: self.find(".sheaf", "running.json"))
        for change in [{"store": "other"}, {"workers": {"max": 2}}]:
            self.write("trial/cluster.yaml", json.dumps(file | change))
            self.assertIn("does not describe", self.sheaf("cluster down trial/cluster.yaml --yes", codes=(2,)).stderr)
        self.run_program("sh", "-c", 'cd trial && "$0" cluster down --yes', PROGRAM, codes=(2,))

        self.write("cluster.yaml", json.dumps(file | {"workers": {"max": 2}}))
        self.assertIn(job, self.sheaf("cluster down cluster.yaml --yes").stdout)
        self.assertIn("job cancelled", (self.folder / f".sheaf/jobs/{job}/log.jsonl").read_text())
        self.assertIsNone(self.ask(CLEAN)["held_by"])

    def test_down_needs_the_same_settings_if_the_record_names_no_file(self):
        file = self.start_cluster()
        record = json.loads((self.home / "cluster.json").read_text())
        del record["source"]
        (self.home / "cluster.json").write_text(json.dumps(record))
        self.write("trial.yaml", json.dumps(file | {"workers": {"max": 2}}))
        refused = self.sheaf("cluster down trial.yaml --yes", codes=(2,))
        self.assertIn(f"run `sheaf cluster down {self.home.name}`", refused.stderr)
        self.sheaf("cluster down cluster.yaml --yes")

    def test_down_ends_only_its_own_jobs_without_a_coordinator(self):
        self.start_cluster()
        # `up` passes no crash point on, so its coordinator is replaced by one that has it.
        pid = int((self.home / "coordinator.pid").read_text())
        command = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
        os.kill(pid, signal.SIGKILL)
        self.run_program("flock", self.home / "coordinator.pid", "true")
        coordinator = self.start_server("env", "SHEAF_CRASH_AT=after-decision", *command)
        wait_for(lambda: "listening on" in (self.folder / "env.log").read_text(), seconds=120)
        job = self.sheaf("submit job.yaml").stdout.strip()
        self.assertEqual(coordinator.wait(timeout=300), -signal.SIGABRT)
        self.sheaf(CLEAN)
        self.assertTrue(self.find("shared/out", "*.staged"), "the job can still resume")

        self.copy_released("needs.json", f".sheaf/jobs/{OLD_JOB}/needs.json")
        other = self.write(f".sheaf/jobs/{OLD_JOB}/running.json", '{"durable": true, "cluster": "other"}')
        self.assertIn(f"ended job {job}", self.sheaf("cluster down --yes").stdout)
        self.assertEqual(self.find("shared/out", "*") + self.find(".sheaf", "running.json"), [other])
