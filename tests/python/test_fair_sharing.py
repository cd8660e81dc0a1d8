"""One namespace cannot stop another: fair shares of a busy worker, and the limits on time and memory."""

import re
from pathlib import Path

from team_case import TeamCase, write_rows

# This compares twenty billion pairs of rows, so it ends only when it is stopped.
LONG_JOIN = "SELECT count(*) AS n FROM t a JOIN t b ON a.id % 2 = b.id % 2 AND a.x * b.x > a.y + b.y"
LARGE_TABLE = "--table=t=red/large.parquet"
JOB_SLOTS = 4


class LoadCase(TeamCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        write_rows(cls.folder / "red/large.parquet", 200_000)
        write_rows(cls.folder / "blue/small.parquet", 200)

    def read_memory(self, field):
        """Returns the coordinator's `VmRSS` or `VmHWM` in bytes."""
        status = Path(f"/proc/{self.cluster.coordinators[1].pid}/status").read_text()
        return int(re.search(rf"{field}:\s+(\d+) kB", status)[1]) << 10


class Saturation(LoadCase):
    def is_joining(self):
        queries = self.cluster.ask("jobs list --queries")
        joins = [query for query in queries if "JOIN" in query["sql"] and query["state"] == "running"]
        return any(query["stages"] and not query["waiting"] for query in joins)

    def test_short_work_finishes_while_another_namespace_fills_the_cluster(self):
        cluster = self.cluster
        small = self.write_training("small", "blue/small.parquet")
        idle_hash = self.fit("blue", small)
        self.sql("blue", "CREATE TABLE events (id BIGINT)")

        write_rows(self.folder / "red/medium.parquet", 50_000)
        long = self.write_training("long", "red/medium.parquet", trees=10_000, learning_rate=0.0001)
        jobs = [cluster.submit(long, "--namespace red") for _ in range(JOB_SLOTS)]
        for job in jobs:
            self.addCleanup(cluster.run, f"jobs cancel {job}", code=None)
        for job in jobs:
            cluster.wait_until(lambda job=job: cluster.show(job)["phase"] == "train", "a long job to train")

        with self.start_sql("red", LONG_JOIN, LARGE_TABLE) as join:
            cluster.wait_until(self.is_joining, "the join to start")
            self.assertEqual(self.sql("blue", "SELECT 1"), [(1,)])
            self.assertEqual(self.sql("blue", "INSERT INTO events VALUES (7); FROM events"), [(7,)])
            # Another name keeps the job from reusing anything of the first model.
            self.assertEqual(self.fit("blue", self.write_training("again", "blue/small.parquet")), idle_hash)

            self.assertIsNone(join.poll())
            self.assertEqual([cluster.show(job)["state"] for job in jobs], ["running"] * JOB_SLOTS)


class Limits(LoadCase):
    def test_the_time_limit_ends_queries_and_statements_of_its_namespace(self):
        self.assertEqual(self.cluster.ask("namespaces update red --max-query-time 2s")["max_query_seconds"], 2)
        self.assert_fails("red", LONG_JOIN, "run for 2 s, which is the limit of namespace red", LARGE_TABLE)
        # On a slow machine, the time is over before the statement has become a job.
        self.assert_fails("red", f"CREATE TABLE pairs AS {LONG_JOIN}", "deadline passed|run for 2 s", LARGE_TABLE)
        self.assertEqual(self.sql("blue", "SELECT 1"), [(1,)])

        self.assertIsNone(self.cluster.ask("namespaces update red --max-query-time unlimited")["max_query_seconds"])
        self.assertEqual(self.sql("red", "SELECT count(*) FROM t", LARGE_TABLE), [(200_000,)])
        self.assertEqual(self.sql("red", "SHOW TABLES"), [])

    def test_the_coordinator_computes_no_huge_constant(self):
        query = "SELECT octet_length(repeat('0123456789', {})) AS n"
        self.assertEqual(self.sql("blue", query.format(1)), [(10,)])
        peak = self.read_memory("VmHWM")

        self.assert_fails("blue", "SELECT repeat('x', 2000000000)", "`repeat` would generate 1907 MiB")
        self.assert_fails("blue", "SELECT sequence(1, 2000000000)", "elements", "--dialect=spark")
        self.assertEqual(self.sql("blue", query.format(20_000_000)), [(200_000_000,)])
        self.assertLess(self.read_memory("VmHWM") - peak, 150_000_000)


class MemoryLimit(LoadCase):
    def test_the_query_that_fills_the_coordinator_fails_alone_in_full_tier(self):
        cluster = self.cluster
        query = "SELECT count(*) FROM t WHERE starts_with(repeat('x', {}), CAST(id AS VARCHAR))"
        self.assertEqual(self.sql("red", query.format(1), LARGE_TABLE), [(0,)])

        # The size of an idle coordinator depends on the build.
        cluster.options = f"--memory {(self.read_memory('VmRSS') >> 20) + 30}MiB"
        cluster.kill(cluster.coordinators[1])
        cluster.start_coordinator(1)
        cluster.wait_until(lambda: cluster.run("cluster status", code=None).returncode == 0, "a leader")
        cluster.wait_until(lambda: cluster.describe_worker(cluster.workers[0]), "the worker to return")
        self.assertEqual(self.sql("red", query.format(1), LARGE_TABLE), [(0,)])

        # The plan keeps its constant while it is held. The time limit only ends a test that has failed.
        cluster.run("namespaces update red --max-query-time 2m")
        with self.hold("query 0"):
            self.assert_fails("red", query.format(60_000_000), "coordinator has reached its memory limit", LARGE_TABLE)
        self.assertEqual(self.sql("blue", "SELECT 1"), [(1,)])
