"""The exchange of rows: in memory on one worker, and through one shuffle file per task between workers."""

import re
import subprocess

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from program import PROGRAM
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, list_operators, total
from query_cluster import start_cluster

ROWS = 20_000
WINDOW = "SELECT *, row_number() OVER (PARTITION BY k ORDER BY id) AS n FROM events"
JOIN = "SELECT id, k, x, n FROM events JOIN (SELECT k, count(*) AS n FROM events GROUP BY k) USING (k)"
ENDLESS = "SELECT a.k, max(a.x + b.x * c.x) FROM events a, events b, events c GROUP BY a.k"
TABLE = "--table=events=events.parquet"


def count_shuffle_bytes(cluster):
    sizes = [path.stat().st_size for path in cluster.root.glob("**/queries/exchange/**/*.arrow")]
    assert sizes
    return sum(sizes)


class Exchange(QueryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(95)
        # Most rows have one key.
        keys = np.where(rng.random(ROWS) < 0.6, 7, rng.integers(900, size=ROWS))
        columns = {
            "id": np.arange(ROWS),
            "k": pa.array(keys, mask=rng.random(ROWS) < 0.05),
            "text": [None if n % 11 == 0 else "é" * (n % 30) for n in range(ROWS)],
            "items": [None if n % 7 == 0 else list(range(n % 3)) for n in range(ROWS)],
            "x": rng.choice([0.0, -0.0, np.nan, 1.5, np.inf], ROWS),
        }
        cls.create_table("events", columns)
        cls.create_table("numbers", {"id": np.arange(140_000), "k": rng.integers(5000, size=140_000)})

    def start_query(self, cluster, sql, *options):
        command = [PROGRAM, "sql", sql, TABLE, "-o", "arrow", *options]
        client = subprocess.Popen(command, cwd=self.folder, env=cluster.environment, stdout=subprocess.PIPE)
        self.enterContext(client)
        self.addCleanup(client.kill)
        return client

    def test_one_worker_exchanges_rows_in_memory(self):
        [stage] = self.analyze(WINDOW)
        self.assertEqual([stage["tasks"], stage["rows"], stage["spilled_bytes"]], [1, ROWS, 0])
        self.assertIn("LocalExchangeExec", list_operators([stage]))
        self.assert_matches_duckdb(f"{WINDOW} ORDER BY k NULLS LAST, id", is_ordered=True)

    def test_a_task_with_several_partitions_writes_one_block_for_each_reader(self):
        options = "--workers 2 --threads 16 --memory 4GiB --target-partitions 32"
        sql = f"SELECT *, row_number() OVER (PARTITION BY n ORDER BY id) AS m FROM ({WINDOW})"
        last = self.analyze(sql, options)[-1]
        self.assertEqual(last["tasks"], 32)
        self.assertLessEqual(int(re.search(r"blocks per partition: (\d+)", last["plan"])[1]), 10)
        self.assert_matches_duckdb(sql, options)

    def test_views_and_dictionaries_are_compact_in_a_shuffle_in_full_tier(self):
        for kind in ("Utf8View", "Dictionary(Int32, Utf8)"):
            text = "repeat('x', 95) || lpad(CAST(id AS VARCHAR), 5, '0')"
            sql = f"SELECT DISTINCT arrow_cast({text}, '{kind}') AS text FROM events"
            stages = self.analyze(sql, f"{ONE_WORKER} --target-partitions 4")
            self.assertEqual(stages[-1]["rows"], ROWS)
            self.assertLess(total(stages, "shuffled_bytes"), 1.1 * 116 * ROWS)

    def test_a_job_has_no_replicas_and_survives_its_only_worker(self):
        tables = {"events": "events.parquet"}
        self.write("job", tables=tables, prepare=JOIN, write={"prepared": "out", "mode": "overwrite"})

        def read_output():
            return pq.read_table(self.folder / "out", columns=["id", "k", "n"])

        [stage] = self.ask(f"run job.yaml {ONE_WORKER}")["query_stages"]
        expected = read_output()
        self.assertEqual([stage["replicated_bytes"], stage["rows"]], [0, self.query_duckdb(JOIN).num_rows])

        # With less memory, the query has stages, whose shuffle files are lost with the worker.
        for memory, point in [("2GiB", "task 0"), ("128MiB", "query 1")]:
            with self.subTest(point), start_cluster(self.folder, 1, 2, memory) as cluster:
                (cluster.root / "hold").write_text(point)
                job = cluster.submit("job.yaml")
                cluster.wait_until((cluster.root / "hold.reached").exists, "the query to be held")
                self.assertEqual(list(cluster.root.glob("store/**/*.arrow")), [])
                cluster.kill(cluster.workers[0])
                (cluster.root / "hold").unlink()
                cluster.add_worker("")
                stages = cluster.finish(job)["result"]["query_stages"]
                self.assertGreater(total(stages, "replicated_bytes"), 0)
                self.assertEqual(read_output(), expected)

    def test_a_long_query_shares_its_worker_and_can_be_canceled(self):
        with start_cluster(self.folder, 1, 2, "2GiB") as cluster:
            client = self.start_query(cluster, ENDLESS)
            cluster.wait_until(lambda: list(cluster.root.glob("**/exchange/*/1/0.arrow")), "the task to start")
            self.assertEqual(len(cluster.ask("jobs list --queries")[0]["stages"]), 1)
            self.assertEqual(cluster.query("SELECT 1 AS n").to_pylist(), [{"n": 1}])
            client.kill()
            cluster.wait_until(lambda: not list(cluster.root.glob("*/queries/exchange/*")), "the query to end")
            # This needs all the memory that the canceled task had.
            self.assertEqual(cluster.query("EXPLAIN ANALYZE SELECT DISTINCT k FROM events", TABLE).num_rows, 1)

    def test_a_result_waits_in_memory_as_far_as_it_fits_in_full_tier(self):
        sql = "SELECT id, repeat('x', 1200) AS text FROM events"
        for memory, is_on_disk in [("4GiB", False), ("256MiB", True)]:
            with start_cluster(self.folder, 1, 1, memory) as cluster:
                rows = pa.ipc.open_stream(self.start_query(cluster, sql).stdout)
                self.assertEqual(count_shuffle_bytes(cluster) > 1000, is_on_disk)
                self.assertEqual(rows.read_all()["id"].to_pylist(), list(range(ROWS)))

    def test_the_row_groups_of_a_result_file_keep_their_order(self):
        self.run_sql("SELECT id, k FROM numbers", "--workers 1 --threads 1 --to result.pq -o parquet")
        self.assertEqual(pq.read_metadata(self.folder / "result.pq").num_row_groups, 2)
        self.assertEqual(pq.read_table(self.folder / "result.pq"), pq.read_table(self.folder / "numbers.parquet"))

    def test_rows_beyond_the_shuffle_buffer_are_written_once(self):
        sql = "SELECT DISTINCT id, repeat('x', 988 + id % 2) AS text FROM events"
        stages = self.analyze(sql, THREE_WORKERS)
        self.assertAlmostEqual(total(stages, "shuffled_bytes") / (1000 * ROWS), 1.05, delta=0.05)
        self.assertEqual(total(stages, "spilled_bytes"), 0)

    def test_a_large_job_packs_its_shuffled_columns(self):
        rng = np.random.default_rng(115)
        rows = 100_000
        columns = {
            "id": rng.permutation(rows),
            "k": pa.array(rng.integers(5000, size=rows), mask=rng.random(rows) < 0.05),
            "price": rng.integers(100_000, size=rows) / 100,
            "day": pa.array((20_000 + rng.integers(90, size=rows)) * 86_400_000_000, pa.timestamp("us", "UTC")),
            "country": [f"country {number}" for number in rng.integers(40, size=rows)],
        }
        # The unread column makes the file large enough for compression.
        table = pa.table(columns | {"unused": [rng.bytes(170) for _ in range(rows)]})
        pq.write_table(table, self.folder / "large.parquet")
        prepare = f"SELECT {', '.join(columns)}, count(*) OVER (PARTITION BY id) AS n FROM large"
        self.write("packed", tables={"large": "large.parquet"}, prepare=prepare, write={"prepared": "packed"})
        stages = self.ask("run packed.yaml --workers 2 --threads 1 --memory 1GiB")["query_stages"]

        expected = table.select(list(columns))
        found = pq.read_table(self.folder / "packed", columns=list(columns)).cast(expected.schema)
        self.assertEqual(found.sort_by("id"), expected.sort_by("id"))
        lz4 = pa.BufferOutputStream()
        with pa.ipc.new_stream(lz4, expected.schema, options=pa.ipc.IpcWriteOptions(compression="lz4")) as writer:
            writer.write_table(expected)
        self.assertLess(stages[0]["shuffled_bytes"], 0.7 * lz4.getvalue().size)

    def test_a_query_that_runs_out_of_memory_restarts_in_stages_in_full_tier(self):
        # The planner cannot know that the build side has 160 MB.
        wide = "SELECT id, repeat(CAST(id % 10 AS VARCHAR), 8000) AS text FROM events"
        sql = f"SELECT count(*) FROM ({wide}) e JOIN numbers n ON e.id = n.id AND e.text > CAST(n.k AS VARCHAR)"
        with start_cluster(self.folder, 1, 2, "256MiB") as cluster:
            found = cluster.query(sql, TABLE, "--table=numbers=numbers.parquet")
            self.assertEqual(found[0], self.query_duckdb(sql)[0])
            self.assertIn("restarted in stages", (cluster.root / "log").read_text())

    def test_a_long_query_moves_to_workers_that_join_in_full_tier(self):
        with start_cluster(self.folder, 1, 2, "2GiB") as cluster:
            (cluster.root / "hold").write_text("task 0")
            client = self.start_query(cluster, WINDOW)
            cluster.wait_until((cluster.root / "hold.reached").exists, "the task to start")
            cluster.add_worker("")
            cluster.wait_until(lambda: len(cluster.ask("jobs list --queries")[0]["stages"]) > 1, "stages")
            (cluster.root / "hold").unlink()
            self.assertEqual(pa.ipc.open_stream(client.stdout).read_all().num_rows, ROWS)
