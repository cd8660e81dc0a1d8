"""Stages adapt to measured sizes: Bloom filters, hot keys, build sides and range-partitioned sorts."""

import re
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from query_case import ONE_WORKER, THREE_WORKERS, QueryCase, list_operators

# A hash table may take about 3 MiB.
SMALL_WORKERS = f"{THREE_WORKERS} --memory 64MiB"
# The reference for signed NaNs and zeros, which DuckDB orders differently.
ONE_TASK = "--workers 1 --threads 1"
TOTALS = "count(*) AS n, sum(e.id) AS ids, sum(e.x) AS xs, count(e.k) AS keys, sum(u.a + u.b + u.c) AS total"
SKEWED_JOIN = f"SELECT {TOTALS} FROM events e JOIN users u ON e.k = u.k"
# The estimate of this filter is 100% of the rows.
FEW_USERS = "(SELECT * FROM users WHERE a > 0)"


def find_stages(stages, pattern):
    return [stage for stage in stages if re.search(pattern, stage["plan"])]


class JoinCase(QueryCase):
    @classmethod
    def create_events(cls, events, users):
        """60% of the events have one key. Both tables have null keys, and keys that the other lacks."""
        rng = np.random.default_rng(95)
        keys = np.where(rng.random(events) < 0.6, 7, rng.integers(-100, users, events))
        keys = pa.array(keys, mask=rng.random(events) < 0.01)
        cls.create_table("events", {"id": np.arange(events), "k": keys, "x": rng.integers(0, 2**40, events)})
        ids = np.arange(users)
        columns = {"k": pa.array(ids, mask=ids == 50), "a": np.where(ids % 50 == 0, ids, 0), "b": ids % 9, "c": -ids}
        cls.create_table("users", columns)


class Joins(JoinCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.create_events(120_000, 100_000)

    def test_a_hot_key_is_split(self):
        self.assert_matches_duckdb(SKEWED_JOIN, SMALL_WORKERS)
        [join] = find_stages(self.analyze(SKEWED_JOIN, SMALL_WORKERS), "HashJoinExec")
        self.assertGreater(join["tasks"], 3)

    def test_a_hot_key_that_cannot_be_split_is_probed_in_full_tier(self):
        [join] = find_stages(self.analyze(SKEWED_JOIN.replace("JOIN", "FULL JOIN"), SMALL_WORKERS), "HashJoinExec")
        self.assertEqual(join["tasks"], 3)
        # The events are smaller in total, but the users are the build side.
        self.assertIn("on=[(k@0, k@1)]", join["plan"])

    def test_the_filtered_side_reduces_the_shuffle_of_the_other(self):
        query = f"SELECT {TOTALS} FROM events e JOIN {FEW_USERS} u ON e.k IS NOT DISTINCT FROM u.k"
        self.assert_matches_duckdb(query, SMALL_WORKERS)
        [scan] = find_stages(self.analyze(query, SMALL_WORKERS), "DataSourceExec: id")
        self.assertLess(scan["rows"], 3000)

    def test_every_kind_of_join_in_full_tier(self):
        queries = [
            f"SELECT {TOTALS} FROM events e {kind} JOIN {users} u ON e.k = u.k AND e.id % 9 <> u.b"
            for kind in ("LEFT", "RIGHT", "FULL")
            for users in ("users", FEW_USERS)
        ]
        for exists in ("EXISTS", "NOT EXISTS", "k = 9 OR EXISTS"):
            match = "WHERE e.k = u.k AND u.a + u.b + u.c < e.id + e.x % 2"
            queries += [
                f"SELECT count(*), sum(id) FROM events e WHERE {exists} (SELECT 1 FROM {FEW_USERS} u {match})",
                f"SELECT count(*), sum(c) FROM users u WHERE {exists} (SELECT 1 FROM events e {match})",
            ]
        queries += [
            f"{SKEWED_JOIN} GROUP BY e.k HAVING count(*) > 3",
            f"{SKEWED_JOIN} GROUP BY u.b",
            f"{SKEWED_JOIN} LEFT JOIN users v ON v.k = e.k WHERE coalesce(v.a + v.b + v.c, 0) < e.id",
            f"{SKEWED_JOIN} UNION ALL SELECT {TOTALS} FROM events e JOIN {FEW_USERS} u ON e.k = u.k",
            "SELECT * FROM events JOIN users USING (k)",
            "SELECT * FROM events JOIN users USING (k) ORDER BY x LIMIT 100",
            f"{SKEWED_JOIN} WHERE u.a BETWEEN 1 AND 99000 AND u.b + u.c > 0",
            f"SELECT {TOTALS} FROM events e JOIN {FEW_USERS} u ON 'k' || e.k = 'k' || u.k AND e.k * 0e0 = u.c * 0e0",
        ]
        for query in queries:
            with self.subTest(query):
                self.assert_matches_duckdb(query, SMALL_WORKERS)

    def test_broadcasts_follow_the_memory(self):
        # Both sides are estimated at more than 10 MiB.
        query = "WITH w AS (SELECT k, 'a' || a AS a, 'b' || b AS b, 'c' || c AS c, 'k' || k AS d FROM users) "
        query += "SELECT * FROM w JOIN w AS v USING (k)"
        for memory, mode in [("2GiB", b"mode=CollectLeft"), ("256MiB", b"mode=Partitioned")]:
            self.assertIn(mode, self.run_sql(query, f"{ONE_WORKER} --memory {memory} --explain"))

    def test_only_the_join_sorts_if_its_measured_sides_are_too_large_in_full_tier(self):
        keys = {"events": "id", "users": "k"}
        sides = [f"(SELECT {key} AS k, repeat('x', 300) || k AS s FROM {name})" for name, key in keys.items()]
        query = f"SELECT count(*), count(a.s < b.s) FROM {sides[0]} a FULL JOIN {sides[1]} b ON a.k = b.k"
        self.assertNotIn(b"SortMergeJoin", self.run_sql(query, f"{SMALL_WORKERS} --explain"))
        self.assertIn("SortMergeJoinExec", list_operators(self.analyze(query, SMALL_WORKERS)))
        self.assert_matches_duckdb(query, SMALL_WORKERS)


class LargeJoin(JoinCase):
    def test_long_strings_count_toward_the_build_side(self):
        self.create_table("notes", {"id": range(5000), "note": [f"{row:4000}" for row in range(5000)]})
        query = "SELECT * FROM notes a JOIN notes b USING (id)"
        plan = self.run_sql(query, f"{ONE_WORKER} --memory 64MiB --explain").decode()
        self.assertIn("HashJoinExec: mode=Partitioned", plan)
        # The notes take 20 MB.
        self.assertIn("Hash([id@0], 7)", plan)

    def test_partitions_are_added_until_the_build_side_fits_in_full_tier(self):
        self.create_events(1_500_000, 600_000)
        operators = list_operators(self.analyze(SKEWED_JOIN, f"{ONE_WORKER} --memory 256MiB"))
        self.assertIn("HashJoinExec", operators)
        self.assertEqual([name for name in operators if "Sort" in name], [])


class Sorts(QueryCase):
    ROWS = 105_000

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(95)
        x = rng.choice([np.nan, -np.nan, 0.0, -0.0, np.inf, -1.5, 2.5], cls.ROWS)
        columns = {
            "id": rng.permutation(cls.ROWS),
            "x": pa.array(x, mask=rng.random(cls.ROWS) < 0.2),
            "tag": rng.choice(["", "a", "é", None], cls.ROWS),
            "noise": rng.random(cls.ROWS),
        }
        cls.create_table("readings", columns)

    def assert_no_task_has_all_rows(self, stages):
        self.assertEqual({stage["tasks"] for stage in stages}, {3}, stages)
        self.assertNotIn("SortPreservingMergeExec", list_operators(stages))

    def test_order_by_is_divided_into_ranges(self):
        query = "SELECT id FROM readings ORDER BY x DESC NULLS FIRST"
        self.assertTrue(self.query(query, THREE_WORKERS).equals(self.query(query, ONE_TASK)))
        self.assert_no_task_has_all_rows(self.analyze(query, THREE_WORKERS))

    def test_an_ordered_write_numbers_its_rows_in_ranges(self):
        query = "SELECT id FROM readings ORDER BY tag NULLS FIRST, id DESC"
        output = {"prepared": "out", "ordered": True}
        self.write("ordered", tables={"readings": "readings.parquet"}, prepare=query, write=output)
        self.assert_no_task_has_all_rows(self.ask(f"run ordered.yaml {THREE_WORKERS}")["query_stages"])
        found = pa.concat_tables(map(pq.read_table, sorted(self.folder.glob("out/*.parquet"))))
        self.assertTrue(found["id"].equals(self.query_duckdb(query)["id"]))

    def test_few_groups_are_merged_and_sorted_by_one_task(self):
        query = "SELECT id % 50 AS k, count(*) FROM readings GROUP BY 1 ORDER BY 1"
        self.assert_matches_duckdb(query, THREE_WORKERS, is_ordered=True)
        self.assertEqual([stage["tasks"] for stage in self.analyze(query, THREE_WORKERS)], [3, 1])

    def test_other_orders_in_full_tier(self):
        for query in [
            "SELECT id, tag FROM readings ORDER BY tag DESC NULLS LAST, noise > 0.5, -id",
            "SELECT tag FROM readings ORDER BY tag",
            "SELECT id FROM readings ORDER BY id % 2, [id % 7, id]",
            "SELECT tag, count(*) FROM readings GROUP BY tag ORDER BY tag",
            "SELECT id FROM readings ORDER BY id OFFSET 5",
            "SELECT id, row_number() OVER (ORDER BY id DESC) AS n FROM readings ORDER BY n",
        ]:
            with self.subTest(query):
                self.assert_matches_duckdb(query, f"{THREE_WORKERS} --target-partitions 11", is_ordered=True)

    def test_tiles_and_distributions_are_computed_in_ranges(self):
        # There are fewer tiles than rows, with and without a remainder, and more tiles than rows.
        tiles = ", ".join(f"ntile({count}) OVER w AS tiles_{count}" for count in [1, 11, 1000, 200_000])
        peers = "percent_rank() OVER w AS share, cume_dist() OVER w AS below, rank() OVER w AS place"
        for calls, order in [(tiles, "tag DESC NULLS LAST, id"), (peers, "id % 1009 DESC")]:
            query = f"SELECT id, {calls} FROM readings WINDOW w AS (ORDER BY {order})"
            with self.subTest(query):
                found = self.query(query, THREE_WORKERS).sort_by("id")
                self.assertEqual(found.to_pydict(), self.query_duckdb(query).sort_by("id").to_pydict())
                self.assert_no_task_has_all_rows(self.analyze(query, THREE_WORKERS))

    def test_peers_have_one_rank_in_full_tier(self):
        query = "SELECT id, rank() OVER (ORDER BY x DESC NULLS LAST) AS r FROM readings"
        found, expected = (self.query(query, options).sort_by("id") for options in (THREE_WORKERS, ONE_TASK))
        self.assertTrue(found.equals(expected))
        self.assert_no_task_has_all_rows(self.analyze(query, THREE_WORKERS))


class TpcH(QueryCase):
    """The columns of queries 9 and 18, with the proportions of TPC-H at scale factor 0.1."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rng = np.random.default_rng(95)
        parts, orders = np.arange(20_000), np.arange(150_000)
        offers = {"ps_partkey": parts.repeat(4), "ps_suppkey": np.arange(80_000) % 1000}
        keys = orders.repeat(rng.integers(1, 8, len(orders)))
        cls.lines = len(keys)
        chosen = rng.integers(0, 80_000, cls.lines)
        tables = {
            "nation": {"n_nationkey": range(25), "n_name": [f"nation {key}" for key in range(25)]},
            "supplier": {"s_suppkey": range(1000), "s_nationkey": rng.integers(0, 25, 1000)},
            "customer": {"c_custkey": range(15_000), "c_name": [f"customer {key}" for key in range(15_000)]},
            "part": {"p_partkey": parts, "p_name": np.where(parts % 19 == 0, "green", "red")},
            "partsupp": {**offers, "ps_supplycost": rng.random(80_000)},
            "orders": {
                "o_orderkey": orders,
                "o_custkey": rng.integers(0, 15_000, len(orders)),
                "o_orderdate": (orders % 2000).astype("datetime64[D]"),
                "o_totalprice": rng.random(len(orders)),
            },
            "lineitem": {
                "l_orderkey": keys,
                "l_partkey": offers["ps_partkey"][chosen],
                "l_suppkey": offers["ps_suppkey"][chosen],
                "l_quantity": rng.integers(1, 51, cls.lines).astype(float),
                "l_extendedprice": rng.random(cls.lines),
                "l_discount": rng.integers(0, 10, cls.lines) / 100,
            },
        }
        for name, columns in tables.items():
            cls.create_table(name, columns)

    def run_query(self, number, options):
        text = (Path(__file__).parents[1] / f"tests/tpch/q{number:02}.sql").read_text()
        query = re.sub("--.*", "", text).strip()
        self.assert_matches_duckdb(query, options, is_ordered=True)
        return self.analyze(query, options)

    def test_query_18_shuffles_few_lines_for_its_join_in_full_tier(self):
        scans = find_stages(self.run_query(18, SMALL_WORKERS), "DataSourceExec: l_")
        # The other scan computes the subquery.
        [scan] = find_stages(scans, "HashJoinExec|Bloom filter")
        self.assertLess(scan["rows"], self.lines / 10)

    def test_query_9_has_at_most_eight_stages(self):
        stages = self.run_query(9, f"{THREE_WORKERS} --memory 2GiB --target-partitions 16")
        self.assertLessEqual(len(stages), 8, [stage["plan"] for stage in stages])

    def test_query_9_hashes_no_unfiltered_large_table_in_full_tier(self):
        [stage] = self.run_query(9, f"{ONE_WORKER} --memory 2GiB")
        self.assertIn("on=[(l_orderkey", stage["plan"])
        self.assertRegex(stage["plan"], r"RightSemi, on=\[\(p_partkey@\d, ps_partkey")
        stages = self.run_query(9, SMALL_WORKERS)
        for prefix, rows in [("o_", 150_000), ("ps_", 80_000)]:
            [scan] = find_stages(stages, f"DataSourceExec: {prefix}")
            self.assertLess(scan["rows"], rows / 4, prefix)
