"""Small faults of a standing cluster: broken requests to the store, a worker's full disk, and a slow trigger."""

import collections
import contextlib
import json
import os
import random
import subprocess
import threading
import time
import unittest
from pathlib import Path

import duckdb
import pandas as pd
from deltalake import DeltaTable
from faulty_bucket import LOSE_REPLY, RESET, BucketCluster, FaultyServer
from program import PROGRAM
from python_cluster_case import FunctionCase

JOIN = "SELECT a.id, a.x, b.y FROM rows a JOIN rows b ON a.id = b.id AND a.x = b.x"
SORT = "SELECT max(n) FROM (SELECT row_number() OVER (ORDER BY repeat(i::VARCHAR, 200)) AS n FROM range(20000) t(i))"
GROUPS = "SELECT id, max(x) AS x, max(y) AS y FROM rows GROUP BY id"


class BucketCase(FunctionCase):
    def setUp(self):
        super().setUp()
        self.bucket = self.directory / "bucket"
        self.server = self.enterContext(FaultyServer(self.bucket))
        self.rows = pd.read_parquet(self.directory / "rows.parquet")

    def start_cluster(self, options="", **variables):
        cluster = self.enterContext(BucketCluster(self.directory, self.server, options, **variables))
        cluster.add_worker()
        return cluster

    def write_output_job(self, name, prepare=None, **write):
        write = {"prepared": f"s3://lake/data/{name}", **write}
        return self.write_job(name, prepare=prepare, write=write, train=None, columns=None)

    def assert_rows(self, found):
        pd.testing.assert_frame_equal(found[["id", "x", "y"]].sort_values("id", ignore_index=True), self.rows)


class StoreFaults(BucketCase):
    def run_writes(self, cluster, name):
        """Trains a model, and appends the rows to a directory and to a Delta table. Returns the model's hash."""
        files = [
            self.write_job(name, prepare=GROUPS, publish={"model": name, "alias": "production"}),
            self.write_output_job(f"{name}-files", mode="append"),
            self.write_output_job(f"{name}-delta", mode="append", format="delta"),
        ]
        summaries = [cluster.finish(job) for job in [cluster.submit(file) for file in files]]
        self.assert_rows(pd.read_parquet(self.bucket / f"data/{name}-files"))
        table = DeltaTable(self.bucket / f"data/{name}-delta")
        self.assert_rows(pd.concat(map(pd.read_parquet, table.file_uris())))
        self.assertEqual(table.version(), 0)
        self.assertEqual([file.name for file in self.bucket.glob(f"store/models/{name}/0*")], ["000001.json"])
        return summaries[0]["result"]["model"]["sha256"]

    def reset_writes_after(self, is_first, seconds):
        """Resets all writes for some time after a request. Reads, and so the coordinator's probes, still succeed."""
        ends = []

        def choose_fault(request):
            if not ends and is_first(request):
                ends.append(time.monotonic() + seconds)
            return RESET if request.method in ("PUT", "POST") and ends and time.monotonic() < ends[0] else None

        self.server.choose_fault = choose_fault
        return ends

    def test_every_write_survives_a_reset_and_a_lost_reply(self):
        cluster = self.start_cluster()
        expected = self.run_writes(cluster, "healthy")
        pending = collections.defaultdict(lambda: [RESET, LOSE_REPLY])

        def choose_fault(request):
            faults = (
                pending[request.method, request.path, request.body] if request.method not in ("GET", "HEAD") else []
            )
            return faults.pop(0) if faults else None

        self.server.choose_fault = choose_fault
        self.assertEqual(self.run_writes(cluster, "faulty"), expected)
        broken = " ".join(f"{method} {path}" for method, path, _ in list(pending))
        for kind in ("/objects/", "/models/faulty/", "/commits/", "?uploads", "partNumber=", "/_delta_log/", "?delete"):
            self.assertIn(kind, broken)
        self.assertNotIn("is resumed", cluster.read_log())

    def test_a_conditional_write_is_repeated_through_five_seconds_of_resets(self):
        cluster = self.start_cluster()
        ends = self.reset_writes_after(lambda request: request.path.endswith("/running.json"), seconds=5)
        cluster.finish(cluster.submit(self.write_job("short")))
        self.assertTrue(ends)
        self.assertNotIn("is resumed", cluster.read_log())

    def test_a_local_run_outlasts_an_outage_of_thirty_seconds_in_full_tier(self):
        outages = []

        def choose_fault(request):
            if not outages and request.path.endswith("/running.json"):
                outages.append(time.monotonic())
                self.server.refuse_connections(30)

        self.server.choose_fault = choose_fault
        variables = BucketCluster(self.directory, self.server).variables
        command = [PROGRAM, "run", self.write_job("local"), "--workers=1", "--store=s3://lake/store"]
        done = subprocess.run(command, cwd=self.directory, env=os.environ | variables, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertGreater(time.monotonic() - outages[0], 30)

    def test_a_configured_deadline_covers_the_first_connection_in_full_tier(self):
        variables = BucketCluster(self.directory, self.server, SHEAF_STORE_RETRY_SECONDS="60").variables
        self.server.refuse_connections(12)
        command = [PROGRAM, "models", "list", "--store=s3://lake/store"]
        done = subprocess.run(command, cwd=self.directory, env=os.environ | variables, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stderr)

    def test_jobs_resume_after_an_outage_that_exceeds_the_retries(self):
        self.check_resumption([["/commits/", "/models/", "partNumber=", "/_delta_log/"]], seed=1, longest=3)

    def test_jobs_resume_after_long_outages_in_full_tier(self):
        places = ["/running.json", "/prepared/", "/commits/", "/models/", "?uploads", "/locks/", "/_delta_log/"]
        self.check_resumption([[place] for place in places], seed=2, longest=20)

    def check_resumption(self, runs, seed, longest):
        """Each run has some places. From the first write to one of them, all writes to it fail for a random time."""
        cluster = self.start_cluster(SHEAF_STORE_RETRY_SECONDS="0")
        expected = self.run_writes(cluster, "healthy")
        generator = random.Random(seed)
        durations, ends = {}, {}

        def choose_fault(request):
            for place, seconds in list(durations.items()):
                is_affected = request.method in ("PUT", "POST") and place in request.path
                if is_affected and time.monotonic() < ends.setdefault(place, time.monotonic() + seconds):
                    return RESET
            return None

        self.server.choose_fault = choose_fault
        for number, places in enumerate(runs):
            durations |= {place: generator.uniform(1, longest) for place in places}
            self.assertEqual(self.run_writes(cluster, f"faulty{number}"), expected)
        self.assertEqual(set(ends), set(durations))
        self.assertIn("is resumed", cluster.read_log())

    def test_a_write_that_never_succeeds_fails_its_job_in_full_tier(self):
        cluster = self.start_cluster(SHEAF_STORE_RETRY_SECONDS="0")
        self.server.choose_fault = lambda request: RESET if request.path.endswith("/running.json") else None
        error = cluster.finish(cluster.submit(self.write_job("stuck")), "failed")["error"]
        self.assertRegex(error, "failed to write s3://lake/store/jobs/.*the store was unavailable")


class FullDisks(BucketCase):
    def setUp(self):
        super().setUp()
        if subprocess.run(["unshare", "-rm", "mount", "-t", "tmpfs", "probe", "/tmp"], check=False).returncode:
            raise unittest.SkipTest("this test needs `unshare`, and root or unprivileged user namespaces")
        self.disk = self.directory / "disk"
        self.disk.mkdir()

    @contextlib.contextmanager
    def full_worker(self, cluster, memory="2GiB", free_bytes=0):
        """Adds a worker whose spill and temporary directory are on a full disk, and yields a reader of its log."""
        script = f'mount -t tmpfs -o size=1m none {self.disk} && TMPDIR={self.disk} exec "$0" "$@"'
        arguments = f"worker --join {cluster.addresses[0]} --threads 1 --memory {memory} --spill {self.disk} "
        arguments += f"--allow-python --allow {self.directory} --allow s3://lake/store --allow s3://lake/data"
        log = self.directory / "full.log"
        with log.open("w") as lines:
            command = ["unshare", "-rm", "sh", "-c", script, PROGRAM, *arguments.split()]
            worker = subprocess.Popen(command, env=cluster.environment, stdout=lines, stderr=lines)
        cluster.workers.append(worker)
        cluster.wait_until(lambda: cluster.describe_worker(worker), "a worker to join")

        with Path(f"/proc/{worker.pid}/root{self.disk}/filler").open("wb", buffering=0) as filler:
            filler.truncate(filler.write(bytes(1 << 20)) - free_bytes)
        yield log.read_text
        cluster.kill(worker)

    def test_each_kind_of_work_survives_one_full_disk_in_full_tier(self):
        cluster = self.start_cluster("--speculation off")
        cached = self.write_job("cached")
        models = {file: self.train(cluster, file) for file in (cached, self.write_step_job(), self.write_sql_job())}

        def query():
            sql = "SELECT id % 3 AS k, count(*) AS n FROM rows GROUP BY k ORDER BY k"
            found = cluster.run(f"sql '{sql}' --table rows=rows.parquet --target-partitions 4 -o csv").stdout
            self.assertEqual(found, duckdb.query_df(self.rows, "rows", sql).df().to_csv(index=False))

        def write(name, prepare=None, **options):
            cluster.finish(cluster.submit(self.write_output_job(name, prepare, **options)))
            self.assert_rows(pd.read_parquet(self.bucket / "data" / name))

        def train(file):
            self.assertEqual(self.train(cluster, file), models[file])

        _, step, function = models
        partitioned = "SELECT *, id % 8 AS part FROM rows"
        cases = {
            "a query's shuffle": (query, {}),
            "a job's shuffle": (lambda: write("joined", JOIN), {}),
            "output staging": (lambda: write("staged", partitioned, partition_by=["part"]), {}),
            "the shard cache": (lambda: train(cached), {"memory": "16KiB"}),
            "Python in a stage": (lambda: train(step), {}),
            "Python in a query": (lambda: train(function), {}),
        }
        for name, (work, options) in cases.items():
            with self.subTest(name), self.full_worker(cluster, **options) as read_log:
                # The healthy worker may take all tasks of a run.
                for _ in range(10):
                    work()
                    if "No space left on device" in read_log():
                        break
                self.assertRegex(read_log(), f"{self.disk}.*No space left on device")

    def train(self, cluster, file):
        return cluster.finish(cluster.submit(file))["result"]["model"]["sha256"]

    def test_the_error_names_the_worker_and_the_directory_if_all_disks_are_full(self):
        cluster = self.enterContext(BucketCluster(self.directory, self.server))
        # The sort's result would fit, but its spill files do not.
        with self.full_worker(cluster, memory="16MiB", free_bytes=64 << 10):
            errors = [cluster.run(f'sql "{SORT}"', code=1).stderr]
        with self.full_worker(cluster), self.full_worker(cluster):
            errors.append(cluster.finish(cluster.submit(self.write_output_job("joined", JOIN)), "failed")["error"])
        for error in errors:
            self.assertRegex(error, rf"worker \d+: failed to write .* in {self.disk}/.*: No space left on device")
            self.assertNotRegex(error, r'["{}]')


class SlowTriggers(BucketCase):
    def test_slow_triggers_show_errors_and_delay_nothing_else(self):
        cluster = self.start_cluster("--poll-every 200ms")
        (self.bucket / "data/locked").mkdir(parents=True)
        self.rows.to_parquet(self.bucket / "data/locked/rows.parquet")
        checks = {"train": None, "columns": None, "checks": [{"not_null": "id"}]}
        quick = self.write_job("quick", **checks)
        locked = self.write_job("locked", tables={"rows": "s3://lake/data/locked/"}, **checks)
        for name in ("listing", "removed"):
            cluster.run(f"triggers add {name} {quick} --on-files s3://lake/data/inbox --deadline 1s")

        released, has_stalled_add = threading.Event(), threading.Event()
        self.addCleanup(released.set)

        def stall(request):
            if "added" in request.path:
                has_stalled_add.set()
            if any(name in request.path for name in ("inbox", "locked", "added")):
                released.wait()

        def show(name):
            return cluster.ask(f"triggers show {name}")

        self.server.choose_fault = stall
        every_second = f"--cron '* * * * * *' --only-latest --from {time.strftime('%FT%TZ', time.gmtime())}"
        cluster.run(f"triggers add validation {locked} {every_second} --deadline 2s")
        adding = threading.Thread(
            target=cluster.run, args=[f"triggers add new {quick} --on-files s3://lake/data/added"]
        )
        adding.start()
        cluster.wait_until(has_stalled_add.is_set, "the new trigger's listing")
        error = cluster.wait_until(lambda: show("listing")["error"], "the error of the listing")
        self.assertIn("listing s3://lake/data/inbox timed out after 1 s", error)
        error = cluster.wait_until(lambda: show("validation")["error"], "the error of the validation")
        self.assertIn("validating the job `locked` timed out after 2 s", error)

        cluster.run(f"triggers add tick {quick} {every_second}")
        cluster.wait_until(lambda: "succeeded" in json.dumps(show("tick")["firings"]), "another trigger's job")
        for name in ("tick", "removed"):
            cluster.run(f"triggers remove {name}")

        released.set()
        adding.join()
        cluster.wait_until(lambda: show("listing")["error"] is None, "the listing to succeed")
        cluster.wait_until(lambda: any(firing["job"] for firing in show("validation")["firings"]), "the held job")
        self.assertEqual(
            [trigger["name"] for trigger in cluster.ask("triggers list")], ["listing", "new", "validation"]
        )
