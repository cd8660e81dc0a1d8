"""`EXPLAIN`, `EXPLAIN ANALYZE`, and the stage metrics in a job's result."""

import numpy as np
import pyarrow.parquet as pq
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, total

ROWS = 40_000
# Every row is shuffled once, with two columns of eight bytes.
WINDOW = "SELECT k, lag(x) OVER (PARTITION BY k ORDER BY x) AS previous FROM events"


class StageMetrics(QueryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(1)
        columns = {"k": rng.integers(500, size=ROWS), "x": rng.integers(2**62, size=ROWS), "unused": rng.random(ROWS)}
        cls.create_table("events", columns)
        footer = pq.read_metadata(cls.folder / "events.parquet")
        groups = map(footer.row_group, range(footer.num_row_groups))
        cls.column_bytes = sum(group.column(index).total_compressed_size for group in groups for index in (0, 1))

    def test_the_bytes_follow_from_the_footer_and_the_row_width(self):
        stages = self.analyze(WINDOW, THREE_WORKERS)
        self.assertEqual(stages[-1]["rows"], ROWS)
        self.assertAlmostEqual(total(stages, "scanned_bytes") / self.column_bytes, 1, delta=0.05)
        self.assertAlmostEqual(total(stages, "shuffled_bytes") / (16 * ROWS), 1, delta=0.1)
        self.assertGreaterEqual(stages[-1]["peak_memory_bytes"] * stages[-1]["tasks"], 16 * ROWS)
        self.assertEqual([total(stages, "spilled_bytes"), total(stages, "replicated_bytes")], [0, 0])

    def test_a_short_job_has_no_replicas(self):
        prepare = "SELECT a.k, b.x FROM events a JOIN (SELECT k, max(x) AS x FROM events GROUP BY k) b USING (k)"
        self.write("job", tables={"events": "events.parquet"}, prepare=prepare, write={"prepared": "out"})
        stages = self.ask(f"run job.yaml {THREE_WORKERS}")["query_stages"]
        self.assertEqual(stages[-1]["rows"], ROWS)
        self.assertGreater(stages[0]["shuffled_bytes"], 0)
        self.assertEqual(total(stages, "replicated_bytes"), 0)
        self.assertNotIn(str(self.folder), str(stages), "the location of the store is hidden from API tokens")

    def test_a_terminal_shows_the_whole_run_despite_its_row_limit(self):
        text = self.run_sql(f"\nexplain /* slow */ analyze {WINDOW};", f"{ONE_WORKER} --dialect spark")
        self.assertIn(f"rows {ROWS}, time", text.decode())

    def test_explain_runs_nothing(self):
        [plan] = self.query("EXPLAIN SELECT CAST('a' || k AS INT) FROM events")["plan"].to_pylist()
        self.assertIn("TableScan: events", plan)
