"""Window functions: values across batches and spills, the operators that run, and the plans of `OVER ()`."""

import numpy as np
import pyarrow as pa
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, list_operators, total

# Batches have 1,024 rows with this little memory.
SMALL = "--workers 1 --threads 1 --memory 96MiB"
AGGREGATES = ["count(s)", "count(DISTINCT s)", "sum(n)", "sum(DISTINCT n)", "min(s)", "max(odd)", "min(id)", "avg(x)"]
STATISTICS = [
    "stddev(x)",
    "covar_pop(x, n)",
    "median(x)",
    "quantile_cont(x, 0.3)",
    "max_by(id, -id)",
    "regr_count(x, n)",
]
VALUES = [
    "first_value(s)",
    "last_value(s)",
    "nth_value(n, 3)",
    "first_value(rare IGNORE NULLS)",
    "last_value(rare IGNORE NULLS)",
]
ROW_FRAMES = [
    "6 PRECEDING AND 2 FOLLOWING",
    "CURRENT ROW AND UNBOUNDED FOLLOWING",
    "UNBOUNDED PRECEDING AND 2 PRECEDING",
    "UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING",
    "2100 PRECEDING AND 1 PRECEDING",
    "1100 FOLLOWING AND 1101 FOLLOWING",
]
PEER_WINDOWS = [
    "PARTITION BY k ORDER BY n DESC NULLS FIRST RANGE BETWEEN 3 PRECEDING AND 2 FOLLOWING",
    "PARTITION BY k ORDER BY x RANGE BETWEEN 0.5 PRECEDING AND 0.25 FOLLOWING",
    "PARTITION BY k ORDER BY rare, s",
    "ORDER BY k RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
    "ORDER BY day RANGE BETWEEN INTERVAL '1 month' PRECEDING AND CURRENT ROW",
    "PARTITION BY k ORDER BY s GROUPS BETWEEN 2 PRECEDING AND 1 FOLLOWING",
]


def select_over(calls, window, table="events"):
    return f"SELECT id, {', '.join(f'{call} OVER ({window}) AS c{i}' for i, call in enumerate(calls))} FROM {table}"


class Windows(QueryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        random = np.random.default_rng(5)
        rows = 4500

        def with_nulls(values, share=0.1):
            return pa.array(values, mask=random.random(rows) < share)

        columns = {
            "id": np.arange(rows),
            "k": with_nulls(np.where(random.random(rows) < 0.8, 100, random.integers(0, 200, rows)), 0.02),
            "n": with_nulls(random.integers(-40, 40, rows)),
            "x": with_nulls(random.integers(-4000, 4000, rows) / 16),
            "odd": with_nulls(random.choice([np.nan, np.inf, -0.0, -1.5], rows, p=[0.01, 0.04, 0.15, 0.8])),
            "s": with_nulls(random.integers(0, 1500, rows).astype(str)),
            "rare": with_nulls(random.integers(0, 99, rows), 0.995),
            "day": with_nulls(random.integers(0, 400, rows).astype("datetime64[D]")),
        }
        cls.create_table("events", columns, row_group_size=500)
        (cls.folder / "parts.parquet").mkdir()
        for part in range(3):
            cls.create_table(f"parts.parquet/{part}", pa.table(columns).slice(part * 1500, 1500))

    def check_frames(self, row_frames, peer_windows):
        for frame in row_frames:
            window = f"PARTITION BY k ORDER BY id ROWS BETWEEN {frame}"
            self.assert_matches_duckdb(select_over(AGGREGATES + STATISTICS + VALUES, window), SMALL)
        for window in peer_windows:
            self.assert_matches_duckdb(select_over(AGGREGATES, window), SMALL)

    def test_frames_match_duckdb(self):
        self.check_frames(ROW_FRAMES[:3], PEER_WINDOWS[:2])

    def test_other_frames_match_duckdb_in_full_tier(self):
        self.check_frames(ROW_FRAMES[3:], PEER_WINDOWS[2:])

    def test_prefix_sums_alternate_with_incremental_sums(self):
        # One page has an infinity, and another has integers whose prefix sums would overflow.
        x = "CASE WHEN id = 1500 THEN CAST('inf' AS DOUBLE) ELSE x END"
        n = f"CASE id WHEN 2600 THEN {2**62} WHEN 2700 THEN {-(2**62)} ELSE n END"
        for window in ["ORDER BY id ROWS BETWEEN 30 PRECEDING AND 2 FOLLOWING", "PARTITION BY block ORDER BY id"]:
            # The subquery avoids the upstream case `common_partition_key_with_and_without_alias`.
            rows = f"(SELECT *, id >> 9 AS block, {x} AS y, {n} AS m FROM events) r"
            self.assert_matches_duckdb(select_over(["sum(y)", "avg(y)", "sum(m)", "count(n)"], window, rows), SMALL)

    def test_ranks_and_offsets_match_duckdb(self):
        ranks = ["rank()", "dense_rank()", "percent_rank()", "cume_dist()"]
        self.assert_matches_duckdb(select_over(ranks, "PARTITION BY k ORDER BY rare"), SMALL)
        calls = ["row_number()", "ntile(7)", "lag(s)", "lag(n, 2500, -1)", "lead(s, 2, '')", "lead(n, -1)", "lag([n])"]
        calls += ["lag(rare, 2 IGNORE NULLS)", "lead(n, 2 IGNORE NULLS)", "lag(n, 0, 9 IGNORE NULLS)"]
        self.assert_matches_duckdb(select_over(calls, "PARTITION BY k ORDER BY id DESC"), SMALL)

    def test_sliding_frames_match_grouped_aggregates(self):
        calls = ["mode(n)", "percentile(x, 0.3)", "median(DISTINCT n)", "approx_count_distinct(s)", "spearman(x, n)"]
        rows = "(SELECT * FROM events WHERE id < 100)"
        found = self.query(select_over(calls, "ORDER BY id ROWS 9 PRECEDING", rows) + " ORDER BY id")
        frames = f"{rows} a JOIN (SELECT id AS i FROM {rows}) b ON id BETWEEN i - 9 AND i"
        expected = self.query(f"SELECT i, {', '.join(calls)} FROM {frames} GROUP BY i ORDER BY i")
        self.assertEqual(found.to_pydict(), expected.rename_columns(found.column_names).to_pydict())

    def check_against_join(self, table, window, condition):
        calls = ["count(id)", "sum(id)", "min(id)", "max(id)", "median(id * 1e0)", "avg(id * 1e0)"]
        frames = f"(SELECT id AS i, v AS own FROM {table}) a LEFT JOIN {table} ON {condition}"
        expected = f"SELECT i, {', '.join(calls)} FROM {frames} OR (v IS NULL AND own IS NULL) GROUP BY i"
        self.assert_matches_duckdb(select_over(calls, window, table), duckdb_sql=expected)

    def test_frames_of_months_move_back_at_the_end_of_a_month(self):
        times = np.datetime64("2026-01-25", "us") + np.arange(300) * np.timedelta64(6, "h")
        self.create_table("hours", {"id": range(300), "v": times})
        month = "INTERVAL '1 month'"
        for order, frame, condition in [
            ("v", f"{month} PRECEDING AND CURRENT ROW", f"v BETWEEN own - {month} AND own"),
            ("v", f"UNBOUNDED PRECEDING AND {month} FOLLOWING", f"v <= own + {month}"),
            ("v DESC", f"{month} PRECEDING AND {month} FOLLOWING", f"v BETWEEN own - {month} AND own + {month}"),
        ]:
            self.check_against_join("hours", f"ORDER BY {order} RANGE BETWEEN {frame}", condition)

    def test_frames_can_reach_beyond_the_range_of_their_type(self):
        self.create_table("bytes", {"id": range(8), "v": pa.array([0, 1, 2, 3, 7, 254, 255, None], pa.uint8())})
        for order, frame, condition in [
            ("v NULLS FIRST", "5 PRECEDING AND 2 PRECEDING", "own::INT - v BETWEEN 2 AND 5"),
            ("v NULLS LAST", "1 FOLLOWING AND 5 FOLLOWING", "v::INT - own BETWEEN 1 AND 5"),
            ("v DESC NULLS LAST", "2 FOLLOWING AND 5 FOLLOWING", "own::INT - v BETWEEN 2 AND 5"),
        ]:
            self.check_against_join("bytes", f"ORDER BY {order} RANGE BETWEEN {frame}", condition)

    def test_equivalent_calls_are_computed_once(self):
        sql = select_over(["min(n)", "any_value(n)"], "PARTITION BY k")
        self.assert_matches_duckdb(sql, duckdb_sql=sql.replace("any_value", "min"))

    def test_rolling_features_use_only_the_vectorized_operator(self):
        calls = ["avg(x)", "stddev(x)", "lag(x)", "lead(x)", "rank()", "ntile(4)"]
        sql = select_over(calls, "PARTITION BY k ORDER BY day ROWS 6 PRECEDING")
        for options in (ONE_WORKER, THREE_WORKERS):
            operators = set(list_operators(self.analyze(sql, options)))
            self.assertEqual(operators & {"SlidingExec", "BoundedWindowAggExec", "WindowAggExec"}, {"SlidingExec"})

    def test_global_aggregates_neither_sort_nor_gather_rows(self):
        sql = select_over(["avg(x)", "count(*)", "max(s) FILTER (WHERE n > 3)"], "", "parts")
        self.assert_matches_duckdb(sql, THREE_WORKERS)
        self.assert_matches_duckdb(f"{sql} WHERE n % 50 = 45")
        stages = self.analyze(sql, THREE_WORKERS)
        self.assertEqual(
            [name for name in list_operators(stages) if "Sort" in name or "Sliding" in name or "Window" in name], []
        )
        self.assertLess(total(stages, "shuffled_bytes"), 4500 * 8)
        self.assertEqual([(stage["tasks"], stage["rows"]) for stage in stages], [(3, 3), (1, 1), (3, 4500)])

    def test_nested_global_aggregates_copy_a_bounded_number_of_scans(self):
        sql = "SELECT id, n FROM events"
        for _ in range(8):
            sql = f"SELECT id, max(n) OVER () - n + 1 AS n FROM ({sql})"
        self.assert_matches_duckdb(sql)
        self.assertIn(list_operators(self.analyze(sql)).count("DataSourceExec"), range(2, 17))

    def test_a_partition_larger_than_the_memory_spills_in_full_tier(self):
        ids = np.arange(40_000)
        notes = [f"{number:05}" * 200 for number in np.random.default_rng(1).integers(0, 30_000, len(ids))]
        self.create_table("notes", {"id": ids, "note": notes}, row_group_size=1000)
        calls = ["count(DISTINCT note)", "min(note)", "min_by(id, note || id)", "lead(note, 20000)", "ntile(9)"]
        sql = select_over(calls, "ORDER BY id ROWS BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING", "notes")
        self.assert_matches_duckdb(f"SELECT id, c0, left(c1, 5), c2, left(c3, 5), c4 FROM ({sql})", SMALL)

        with self.assertRaisesRegex(AssertionError, "`collect_list` needs more than"):
            self.query("SELECT collect_list(note) OVER (PARTITION BY id < 0) FROM notes", SMALL)
