"""Windows over all rows or with a hot key, and quantiles of all rows, are computed in ranges by several tasks."""

import numpy as np
import pyarrow as pa
from query_case import THREE_WORKERS, QueryCase, list_operators

ONE_TASK = "--workers 1 --threads 1"
ROWS = 150_000


class Windows(QueryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(115)
        columns = {
            "id": rng.permutation(ROWS),
            # One key has 80% of the rows.
            "k": pa.array(np.where(rng.random(ROWS) < 0.8, 7, rng.integers(0, 50, ROWS)), mask=rng.random(ROWS) < 0.01),
            "t": pa.array(
                rng.integers(0, ROWS // 3, ROWS).astype("datetime64[s]").astype("M8[us]"), mask=rng.random(ROWS) < 0.01
            ),
            "n": pa.array(rng.integers(-1000, 1000, ROWS), mask=rng.random(ROWS) < 0.1),
            "x": pa.array(rng.normal(size=ROWS) * 10.0 ** rng.integers(-3, 3, ROWS), mask=rng.random(ROWS) < 0.1),
            "tag": rng.choice(["", "a", "é", "z" * 40, None], ROWS),
        }
        cls.create_table("readings", columns)

    def assert_runs_in_ranges(self, calls, window, options=THREE_WORKERS):
        columns = ", ".join(f"{call} AS c{index}" for index, call in enumerate(calls))
        query = f"SELECT id, {columns} FROM readings WINDOW w AS ({window})"
        self.assert_matches_duckdb(query, options)
        self.assertTrue(
            self.query(query, options).sort_by("id").equals(self.query(query, ONE_TASK).sort_by("id")), query
        )
        stages = self.analyze(query, options)
        [stage] = [stage for stage in stages if "Window" in stage["plan"].replace("WindowContextExec", "")]
        self.assertIn("RangeWindowExec", stage["plan"])
        self.assertGreaterEqual(stage["tasks"], 3)
        # The context of the ranges adds few rows to the shuffle.
        self.assertLess(max(stage["rows"] for stage in stages), 1.1 * ROWS)

    def test_neighbors_and_running_aggregates_of_all_rows(self):
        calls = ["lag(tag, 3) OVER w", "lead(n, 2, -1) OVER w", "row_number() OVER w", "sum(n) OVER w", "sum(x) OVER w"]
        self.assert_runs_in_ranges(calls, "ORDER BY id DESC")

    def test_a_hot_key_is_split_in_full_tier(self):
        calls = ["lag(n) OVER w", "rank() OVER w", "count(x) OVER w", "max(tag) OVER w", "avg(x) OVER w"]
        self.assert_runs_in_ranges(calls, "PARTITION BY k ORDER BY id")

    def test_frames_in_full_tier(self):
        aggregates = ["count(*)", "count(n)", "sum(n)", "min(n)", "max(tag)", "sum(x)", "avg(n)", "var_pop(x)"]
        frames = [
            "ORDER BY id ROWS BETWEEN 200 PRECEDING AND 30 FOLLOWING",
            "ORDER BY id ROWS BETWEEN 9 PRECEDING AND 4 PRECEDING",
            "ORDER BY id ROWS BETWEEN 2 FOLLOWING AND 5 FOLLOWING",
            "ORDER BY id ROWS BETWEEN UNBOUNDED PRECEDING AND 3 PRECEDING",
            "ORDER BY id ROWS BETWEEN UNBOUNDED PRECEDING AND 3 FOLLOWING",
            "ORDER BY t NULLS FIRST",
            "ORDER BY t DESC NULLS LAST RANGE BETWEEN INTERVAL '90' SECOND PRECEDING AND CURRENT ROW",
            "ORDER BY t NULLS FIRST RANGE BETWEEN INTERVAL '1' MINUTE PRECEDING AND INTERVAL '5' SECOND PRECEDING",
            "ORDER BY id RANGE BETWEEN UNBOUNDED PRECEDING AND 50 PRECEDING",
        ]
        for frame in frames:
            for partition in ["", "PARTITION BY k"]:
                with self.subTest(frame=frame, partition=partition):
                    calls = [f"{aggregate} OVER w" for aggregate in aggregates]
                    self.assert_runs_in_ranges(calls, f"{partition} {frame}", f"{THREE_WORKERS} --target-partitions 7")

    def test_windows_that_need_whole_partitions_in_full_tier(self):
        for call in [
            "dense_rank() OVER (ORDER BY n NULLS LAST)",
            "ntile(7) OVER (PARTITION BY k ORDER BY id)",
            "first_value(n) OVER (ORDER BY id)",
            "lag(n) IGNORE NULLS OVER (ORDER BY id)",
            "lag(n, 20000) OVER (ORDER BY id)",
            "sum(n) OVER (PARTITION BY k ORDER BY id ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING)",
            "sum(n) OVER (ORDER BY id RANGE BETWEEN 5 PRECEDING AND 5 FOLLOWING)",
        ]:
            with self.subTest(call):
                query = f"SELECT id, {call} AS c FROM readings"
                self.assert_matches_duckdb(query, THREE_WORKERS, query.replace("n) IGNORE NULLS", "n IGNORE NULLS)"))

    def test_the_sums_of_copied_rows_cannot_overflow(self):
        # Each task has values of one sign, but every true sum is 0 or 2^62.
        ids = np.r_[0:140_000:2, 1:140_000:2]
        self.create_table("signs", {"id": ids, "v": (1 - 2 * (ids % 2)) * 2**62})
        for frame in ["", "ROWS 1 PRECEDING"]:
            query = f"SELECT id, sum(v) OVER (ORDER BY id {frame}) AS total FROM signs"
            self.assert_matches_duckdb(query, f"{THREE_WORKERS} --target-partitions 7")

    def test_even_keys_are_shuffled_once(self):
        stages = self.analyze("SELECT id, lag(n) OVER (PARTITION BY id % 100 ORDER BY id) FROM readings", THREE_WORKERS)
        self.assertEqual([stage["tasks"] for stage in stages], [3, 3])
        self.assertNotIn("RangeWindowExec", list_operators(stages))

    def test_a_filter_that_leaves_few_rows_or_none_in_full_tier(self):
        for condition in ["x * x > 1e4", "x * x < 0"]:
            for partition in ["", "PARTITION BY k"]:
                query = f"SELECT id, sum(n) OVER ({partition} ORDER BY id) AS c FROM readings WHERE {condition}"
                self.assert_matches_duckdb(query, THREE_WORKERS)


class Quantiles(QueryCase):
    ROWS = 1_200_001
    OPTIONS = f"{THREE_WORKERS} --target-partitions 16"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(115)
        x = pa.array(rng.lognormal(size=cls.ROWS), mask=rng.random(cls.ROWS) < 0.05)
        cls.create_table("prices", {"x": x, "n": rng.integers(0, 3, cls.ROWS) * 1.5}, row_group_size=50_000)

    def test_no_task_reads_all_values_in_full_tier(self):
        query = "SELECT median(x) FROM prices"
        self.assert_matches_duckdb(query, self.OPTIONS)
        [stage] = [stage for stage in self.analyze(query, self.OPTIONS) if "median(" in stage["plan"]]
        self.assertIn("GlobalLimitExec", stage["plan"])

    def test_ranges_give_the_bits_of_one_task_in_full_tier(self):
        percentile = "percentile_cont({}) WITHIN GROUP (ORDER BY {})".format
        for calls in [
            ["median(n)", "count(*)"],
            [percentile(0.0, "x"), percentile(1.0, "x")],
            [percentile(0.37, "x"), percentile(0.37, "x DESC"), percentile(0.5, "-x")],
            ["median(CASE WHEN x < 0 THEN x END)"],
        ]:
            query = f"SELECT {', '.join(f'{call} AS c{index}' for index, call in enumerate(calls))} FROM prices"
            with self.subTest(query):
                self.assert_matches_duckdb(query, self.OPTIONS)
                self.assertEqual(self.query(query, self.OPTIONS).to_pylist(), self.query(query, ONE_TASK).to_pylist())
