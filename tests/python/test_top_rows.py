"""Top rows per key, sorts and ASOF joins: their rows, the winners of ties, and the work that they take."""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait
from decimal import Decimal
from pathlib import Path

import numpy as np
import pyarrow as pa
from program import PROGRAM
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, list_operators, total
from standing_cluster import StandingCluster

ROWS = 6000
KEYS = 40
SMALL_MEMORY = "--workers 1 --threads 1 --memory 96MiB --target-partitions 1"
STRINGS = ["", "\0", "a", "a\0", "abcdefg", "abcdefg\0", "abcdefgh", "abcdefgi", "é", "x" * 30, "x" * 30 + "y"]
TIE_BREAKERS = "x, s, big, d, b, xs, id"


def make_events(seed, rows):
    """Every column but `id` has nulls and ties, and one key has most of the rows."""
    rng = np.random.default_rng(seed)

    def choose(values):
        return pa.array(values).take(pa.array(rng.integers(len(values), size=rows), mask=rng.random(rows) < 0.1))

    return {
        "k": choose([*range(KEYS - 1), *[7] * 60]),
        "t": choose(range(-6, 6)),
        "x": choose([-np.inf, -1.5, 0.0, 1.0, 1 + 2**-52, np.inf, np.nan]),
        "s": choose(STRINGS),
        "big": choose([-(2**63), -1, 0, 1, 2**40, 2**40 + 1, 2**63 - 1]),
        "d": choose([Decimal(text) for text in ["-1e25", "-0.01", "0.01", "1e25"]]),
        "b": choose([True, False]),
        "xs": choose([[], [1], [1, 2], [2]]),
        "id": rng.permutation(rows),
    }


class TopRows(QueryCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.create_table("events", make_events(1, ROWS), row_group_size=1000)
        cls.create_table("prices", make_events(2, ROWS // 2), row_group_size=1000)

    def test_ties_for_the_top_rows_are_broken_by_the_other_columns(self):
        for keys, condition in [("PARTITION BY k", "= 1"), ("PARTITION BY x, k % 3, xs", "< 2"), ("", "<= 9")]:
            sql = f"SELECT * FROM events QUALIFY row_number() OVER ({keys} ORDER BY t DESC NULLS LAST{{}}) {condition}"
            self.assert_matches_duckdb(sql.format(""), THREE_WORKERS, sql.format(f", k, {TIE_BREAKERS}"))

    def test_first_rank_by_each_type_and_direction(self):
        selects = (
            f"SELECT id FROM events QUALIFY rank() OVER (PARTITION BY k, s ORDER BY {key} {direction}) = 1"
            for key in ["id", "big", "x", "x::REAL", "t::TINYINT"]
            for direction in ["NULLS FIRST", "DESC NULLS LAST"]
        )
        self.assert_matches_duckdb(" UNION ALL ".join(selects))

    def test_ranks_keep_their_peers(self):
        over = "OVER (PARTITION BY k ORDER BY t, s)"
        cases = [
            (f"rank() {over}", "n = 1"),
            (f"rank() {over}", "n BETWEEN 2 AND 4 AND b"),
            (f"dense_rank() {over}", "3 >= n"),
            (f"rank() {over}", "n = 1 OR b"),
            (f"rank() {over}", "n < 1"),
            (f"count(*) {over} AS c, rank() {over}", "n < 3 AND c > 1"),
        ]
        selects = (f"SELECT id, n FROM (SELECT *, {call} AS n FROM events) e WHERE {test}" for call, test in cases)
        self.assert_matches_duckdb(" UNION ALL ".join(selects))

    def test_only_top_rows_are_shuffled_and_the_best_row_needs_no_sort(self):
        sql = "SELECT * FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY t) AS n FROM events) e WHERE n <= {}"
        distinct_on = "SELECT max(id) FROM (SELECT DISTINCT ON (k) k, id FROM events ORDER BY k, t) e"
        for query, limit, dialect in [(sql, 1, "--dialect spark"), (sql, 3, ""), (distinct_on, 1, "")]:
            stages = self.analyze(query.format(limit), f"{THREE_WORKERS} {dialect}")
            self.assertLessEqual(stages[0]["rows"], limit * KEYS * stages[0]["tasks"])
            self.assertIn("TopRowsExec", list_operators(stages[:1]))
            self.assertEqual("SortExec" in list_operators(stages), limit > 1)

    def test_distinct_on_returns_the_keys_in_order(self):
        sql = "SELECT DISTINCT ON (s, k > 9) x, big, id + 1 FROM events ORDER BY s DESC NULLS LAST, k > 9, t"
        self.assert_matches_duckdb(sql, duckdb_sql=f"{sql}, x, big, id", is_ordered=True)

    def test_sorts_of_each_type_and_direction(self):
        keys = ["x", "s", "big", "d", "b", "xs", "x::REAL", "t::TINYINT"]
        orders = [f"{a} DESC NULLS LAST, {b} NULLS FIRST, id" for a, b in zip(keys, [*keys[1:], "x"], strict=True)]
        numbers = (f"row_number() OVER (ORDER BY {order}) AS n{index}" for index, order in enumerate(orders))
        self.assert_matches_duckdb(f"SELECT id, {', '.join(numbers)} FROM events")

    def test_asof_join_takes_all_values_from_the_first_of_tied_rows(self):
        first = f"(SELECT DISTINCT ON (k, t) * FROM prices ORDER BY k, t, {TIE_BREAKERS})"
        for kind, operator, options in [("", ">=", ONE_WORKER), ("LEFT", "<", THREE_WORKERS)]:
            sql = f"SELECT e.id AS e, p.* FROM events e ASOF {kind} JOIN {{}} p ON e.k = p.k AND e.t {operator} p.t"
            self.assert_matches_duckdb(sql.format("prices"), options, sql.format(first))

    def test_asof_join_takes_one_shuffle_one_sort_and_no_join(self):
        stages = self.analyze("SELECT e.*, p.s AS price FROM events e ASOF JOIN prices p USING (k, t)", THREE_WORKERS)
        operators = list_operators(stages)
        self.assertEqual(sum(stage["shuffled_bytes"] > 0 for stage in stages), 1)
        self.assertEqual((operators.count("SortExec"), operators.count("AsofExec")), (1, 1))
        self.assertEqual([name for name in operators if "Join" in name], [])

    def test_ties_in_a_wide_table_are_broken_by_its_columns(self):
        rng = np.random.default_rng(3)
        columns = {f"c{i}": pa.array(rng.integers(2, size=60), mask=rng.random(60) < 0.2) for i in range(300)}
        self.create_table("wide", columns)
        for limit in [1, 2]:
            sql = f"SELECT * FROM wide QUALIFY row_number() OVER (PARTITION BY c0 ORDER BY {{}}) <= {limit}"
            self.assert_matches_duckdb(sql.format("c1"), duckdb_sql=sql.format(", ".join(columns)))

    def test_long_rows_spill(self):
        rng = np.random.default_rng(4)
        notes = pa.DictionaryArray.from_arrays(rng.integers(3, size=ROWS), ["n" * 6000 + end for end in "abc"])
        columns = {"id": rng.permutation(ROWS), "t": rng.integers(50, size=ROWS), "note": notes}
        self.create_table("notes", columns, row_group_size=3000, store_schema=False)
        for rows in [
            "SELECT id, t AS n, note FROM notes QUALIFY row_number() OVER (PARTITION BY id % 5500 ORDER BY t, id) = 1",
            "SELECT id, row_number() OVER (ORDER BY t, note DESC, id) AS n, note FROM notes",
            "SELECT a.id, b.id AS n, a.note FROM notes a ASOF JOIN notes b ON a.t % 9 = b.t % 9 AND a.id > b.id",
        ]:
            sql = f"SELECT id, n, ends_with(note, 'a') FROM ({rows}) r"
            self.assert_matches_duckdb(sql, SMALL_MEMORY)
            stages = self.analyze(sql, SMALL_MEMORY)
            self.assertGreater(total(stages, "spilled_bytes"), 0, sql)
            self.assertLessEqual(max(stage["peak_memory_bytes"] for stage in stages), 48 << 20, sql)

    def test_nearly_unique_keys_in_full_tier(self):
        rng = np.random.default_rng(5)
        self.create_table("clicks", {"id": rng.integers(10**7, size=700_000), "t": rng.permutation(700_000)})
        rows = "SELECT * FROM clicks QUALIFY row_number() OVER (PARTITION BY id ORDER BY t) = 1"
        self.assert_matches_duckdb(f"SELECT count(*), sum(id), sum(t) FROM ({rows}) r", "--workers 1 --threads 1")

    def test_thousands_of_columns_keep_the_memory_limit_in_full_tier(self):
        """The sort has too many runs to merge them at once."""
        rng = np.random.default_rng(6)
        table = pa.table({"t": rng.permutation(3000), **{f"c{i}": rng.random(3000) for i in range(5000)}})
        self.create_table("sensors", table, row_group_size=500, use_dictionary=False)
        cluster = self.enterContext(StandingCluster(self.folder))
        worker = cluster.start(f"worker --join {cluster.addresses[0]} --threads 2 --memory 256MiB --allow store")
        self.addCleanup(cluster.kill, worker)
        cluster.wait_until(lambda: cluster.describe_worker(worker), "the worker to join")

        for window, times in [
            ("(PARTITION BY t % 700 ORDER BY t) = 1", range(700)),
            ("(ORDER BY t) % 50 = 1", range(0, 3000, 50)),
        ]:
            sql = f"SELECT * FROM sensors QUALIFY row_number() OVER {window}"
            command = [PROGRAM, "sql", sql, "--table=sensors=sensors.parquet", "--target-partitions=1", "-o", "arrow"]
            peak_kib = 0
            with ThreadPoolExecutor(1) as client:
                output = client.submit(subprocess.check_output, command, cwd=self.folder, env=cluster.environment)
                while wait([output], timeout=0.02).not_done:
                    status = Path(f"/proc/{worker.pid}/status").read_text()
                    peak_kib = max(peak_kib, int(re.search(r"RssAnon:\s+(\d+)", status)[1]))
            self.assertLessEqual(peak_kib, 256 << 10, sql)
            found = pa.ipc.open_stream(output.result()).read_all()
            self.assertTrue(found.sort_by("t").equals(table.sort_by("t").take(list(times))), sql)
