"""The shuffle of a query's last join, window or grouping also serves the writers of a large output."""

import shutil

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, list_operators
from query_cluster import start_cluster

EVENTS = 150_000
ITEMS = 140_000
JOIN = "SELECT e.id, e.x, i.name FROM events e JOIN items i ON e.k = i.k"
WINDOW = "SELECT id, lag(x) OVER (PARTITION BY tag, k ORDER BY id) AS previous FROM events"
GROUPING = "SELECT tag, k, count(*) AS n, max(x) AS x FROM events GROUP BY k, tag"
# The items exceed the size of a broadcast on these workers.
SMALL_WORKERS = f"{THREE_WORKERS} --memory 160MiB"


class OutputShuffle(QueryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(115)
        keys = rng.integers(-100, ITEMS, EVENTS)
        events = {
            "id": np.arange(EVENTS),
            "k": pa.array(keys, mask=rng.random(EVENTS) < 0.01),
            "hot": np.where(rng.random(EVENTS) < 0.6, 7, keys),
            "tag": rng.choice(["", "é", "a tag of more than twelve bytes", None], EVENTS),
            "x": rng.integers(1000, size=EVENTS),
            # No query reads this column, which makes the table too large for a single task.
            "unused": pa.FixedSizeBinaryArray.from_buffers(
                pa.binary(230), EVENTS, [None, pa.py_buffer(rng.bytes(230 * EVENTS))]
            ).cast(pa.binary()),
        }
        cls.create_table("events", events)
        names = [rng.bytes(30).hex() for _ in range(ITEMS)]
        cls.create_table("items", {"k": rng.permutation(ITEMS), "name": names})

    def write_job(self, sql):
        shutil.rmtree(self.folder / "out", ignore_errors=True)
        tables = {name: f"{name}.parquet" for name in ["events", "items"] if name in sql}
        self.write("job", tables=tables, prepare=sql, write={"prepared": "out"})

    def read_files(self):
        return {path.name: path.read_bytes() for path in self.folder.glob("out/*.parquet")}

    def run_job(self, sql, options):
        """Returns the stages and the files."""
        self.write_job(sql)
        return self.ask(f"run job.yaml {options}")["query_stages"], self.read_files()

    def check_job(self, sql, other_clusters):
        """Compares the output with DuckDB and between clusters, and returns the stages on small workers."""
        stages, files = self.run_job(sql, SMALL_WORKERS)
        expected = self.query_duckdb(sql)
        found = pq.read_table(self.folder / "out").cast(expected.schema)
        order = [(name, "ascending") for name in expected.column_names]
        self.assertTrue(found.sort_by(order).equals(expected.sort_by(order)), sql)
        self.assertEqual(stages[-1]["rows"], expected.num_rows)
        for options in other_clusters:
            self.assertTrue(self.run_job(sql, options)[1] == files, f"{sql} with {options}")
        return stages

    def assert_shuffled_once(self, stages, rows):
        self.assertEqual(sum(stage["rows"] for stage in stages[:-1]), rows, stages)

    def test_a_join_shuffles_each_row_once_and_any_strategy_gives_the_same_files_in_full_tier(self):
        stages = self.check_job(JOIN, [ONE_WORKER, f"{THREE_WORKERS} --low-memory-queries on"])
        self.assert_shuffled_once(stages, EVENTS + ITEMS)

    def test_a_window_shuffles_each_row_once(self):
        self.assert_shuffled_once(self.check_job(WINDOW, [ONE_WORKER]), EVENTS)

    def test_a_grouping_shuffles_each_row_once_in_full_tier(self):
        stages = self.check_job(GROUPING, [ONE_WORKER, "--workers 1 --threads 1", "--workers 2 --threads 8"])
        self.assertEqual(len(stages), 2)

    def test_a_hot_key_is_spread_over_the_writers_in_full_tier(self):
        stages = self.check_job(JOIN.replace("e.k", "e.hot"), [ONE_WORKER])
        self.assertNotIn("HashJoinExec", list_operators(stages[-1:]))

    def test_other_joins_and_windows_in_full_tier(self):
        for sql in [
            JOIN.replace("JOIN", "LEFT JOIN"),
            JOIN.replace("JOIN", "RIGHT JOIN"),
            JOIN.replace("JOIN", "FULL JOIN"),
            f"{JOIN} AND i.name < '8' WHERE e.x + length(i.name) > 500",
            f"{JOIN} WHERE e.x = i.k % 1000",
            f"{JOIN} WHERE e.id = i.k",
            f"{JOIN} WHERE e.id < 5",
            "SELECT k, id, name FROM items JOIN events USING (k)",
            "SELECT id FROM events e LEFT JOIN items i ON e.k = i.k WHERE i.k IS NULL",
            "SELECT a.id, b.id AS other FROM events a JOIN events b ON b.tag = a.tag AND a.k = b.k",
            "SELECT id, name, sum(x) OVER (PARTITION BY e.k) AS total FROM events e JOIN items i ON e.k = i.k",
            "SELECT id, rank() OVER (PARTITION BY k ORDER BY x) AS r, max(x) OVER (PARTITION BY id) AS m FROM events",
            "SELECT id FROM events QUALIFY row_number() OVER (PARTITION BY k ORDER BY id) = 1",
        ]:
            with self.subTest(sql):
                self.check_job(sql, [ONE_WORKER, "--workers 2 --threads 8"])

    def test_a_lost_worker_changes_no_file_in_full_tier(self):
        _, expected = self.run_job(JOIN, ONE_WORKER)
        # The first point is in the query that counts the keys, and the second before the writers.
        for point in ["query 1", "query 2"]:
            with self.subTest(point), start_cluster(self.folder, 3, 1, "160MiB") as cluster:
                self.write_job(JOIN)
                (cluster.root / "hold").write_text(point)
                job = cluster.submit("job.yaml")
                cluster.wait_until((cluster.root / "hold.reached").exists, "the query to be held")
                cluster.kill(cluster.workers[0])
                (cluster.root / "hold").unlink()
                cluster.finish(job)
                self.assertTrue(self.read_files() == expected)
