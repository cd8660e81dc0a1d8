"""Short-circuit evaluation, outer table names and unsigned positions, compared with DuckDB."""

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case
from query_cluster import start_cluster

# DataFusion skips rows by itself if a guard passes few, so most rows pass.
T = pa.table(
    {
        "id": [1, 2, 3, 4, 5, 6],
        "clicks": [0, 30, 100, 8, 4, None],
        "views": [0, 10, 100, 2, None, 1],
        "code": ["x", "1", "20", "3", None, "0"],
        "items": [[0, 5], [1], [2, 3, 4], [7, 8], [9], [5, 0, 1]],
    }
)
U = pa.table({"id": [1, 2, 2, 9], "a": [5, 6, 7, 8], "t": list("wxyz"), "s": [{"id": n} for n in (4, 2, 1, 9)]})
TABLES = ("--table", "t=t.parquet", "--table", "u=u.parquet")


class Expressions(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.peer = duckdb.connect()
        # DuckDB has no guards outside filters. A null in place of its error gives the same truth values.
        cls.peer.execute("SET error_on_division_by_zero = false; SET lambda_syntax = 'ENABLE_SINGLE_ARROW'")
        for name, rows in [("t", T), ("u", U)]:
            pq.write_table(rows, cls.folder / f"{name}.parquet")
            cls.peer.register(name, rows)
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 1, 1, "1GiB"))

    def assert_same(self, *queries, in_spark=True):
        for query in queries:
            expected = self.peer.sql(query.replace(" / ", " // ")).fetchall()
            for options in [(), ("--dialect", "spark")][: 1 + in_spark]:
                with self.subTest(query=query, options=options):
                    rows = self.cluster.query(query, *TABLES, *options)
                    self.assertCountEqual(zip(*(column.to_pylist() for column in rows), strict=True), expected)

    def test_earlier_operands_guard_later_ones(self):
        self.assert_same(
            "SELECT id FROM t WHERE views > 0 AND 100 * clicks / views > 150",
            "SELECT id FROM (SELECT * FROM t WHERE views <> 0) v WHERE clicks % views = 0",
            "SELECT id FROM t WHERE abs(views) + 1 > 1 AND clicks / views > 1 AND clicks / views < 4",
            "SELECT id FROM (SELECT * FROM t WHERE code NOT LIKE 'x%') v WHERE CAST(code AS INT) BETWEEN 1 AND 5",
            "SELECT id FROM t WHERE views > -1 AND views > 0 AND clicks / views BETWEEN 2 AND 3",
            "SELECT id FROM t WHERE views = 0 OR clicks / views > 1",
            "SELECT id FROM t WHERE code <> 'x' AND CAST(code AS INT) > 0 AND 60 / CAST(code AS INT) > 3",
            "SELECT id FROM t WHERE views < 50 AND views * 100000000000000000 > 0",
            "SELECT t.id FROM t JOIN u ON t.id <> u.id AND 840 / (t.id - u.id) > 300",
            "SELECT id, views > 0 AND clicks / views > 1, NOT (views = 0 OR clicks / views > 3) FROM t",
            "SELECT sum(CASE WHEN views > 0 AND clicks / views > 1 THEN id END), "
            "count(*) FILTER (WHERE views > 0 AND clicks / views > 3) FROM t",
            "SELECT views > 0 AND clicks / views > 1 AS k, count(*) FROM t GROUP BY 1",
            "SELECT id, count(*) OVER (PARTITION BY views > 0 AND clicks / views > 1) FROM t",
            "SELECT id, filter(items, x -> x > 0 AND 2520 / x > 600) FROM t",
        )

    def test_a_row_that_passes_the_guard_still_fails(self):
        with self.assertRaisesRegex(AssertionError, "by zero"):
            self.cluster.query("SELECT id FROM t WHERE views >= 0 AND clicks / views > 1", *TABLES)

    def test_a_select_list_is_computed_only_for_the_remaining_rows(self):
        pq.write_table(pa.table({"n": [2, 0], "a": [1, 1], "b": [5, 5]}), self.folder / "narrowed.parquet")
        for source in ["g WHERE n > 0", "(SELECT * FROM g ORDER BY n DESC LIMIT 1)"]:
            rows = self.cluster.query(f"SELECT n, (a + b) / n AS v FROM {source}", "--table", "g=narrowed.parquet")
            self.assertEqual(rows.to_pylist(), [{"n": 2, "v": 3}])

    def test_a_guard_still_prunes_row_groups(self):
        # The first row group is damaged, so it cannot be read.
        path = self.folder / "groups.parquet"
        pq.write_table(pa.table({"v": [0, 0, 0, 0, 2, 5]}), path, row_group_size=3)
        path.write_bytes(b"PAR1" + b"\xff" * 20 + path.read_bytes()[24:])
        rows = self.cluster.query("SELECT v FROM g WHERE v > 0 AND 10 / v > 2", "--table", "g=groups.parquet")
        self.assertEqual(rows.to_pylist(), [{"v": 2}])

    def test_guards_apply_to_rows_that_are_read_in_place(self):
        prepare = "SELECT id, clicks FROM t WHERE views > 0 AND clicks / views > 0"
        train = {"algorithm": "linear_regression", "target": "clicks"}
        self.write("guarded", tables={"t": "t.parquet"}, prepare=prepare, train=train)
        self.assertEqual(self.ask("run guarded.yaml --workers 1")["rows"]["train"], 3)

    def test_a_column_of_a_subquery_does_not_hide_an_outer_table(self):
        self.assert_same(
            "SELECT a.* FROM t a WHERE EXISTS (SELECT 1 FROM u WHERE u.id = a.id AND a > 5) ORDER BY a.id",
            "SELECT t.id, (SELECT max(t) FROM u WHERE u.id = t.id) FROM t",
            "SELECT id FROM t n WHERE id IN (SELECT n FROM (SELECT id AS n FROM u) v WHERE n < n.views)",
            "SELECT a.id, v.b FROM t a, LATERAL (SELECT a AS b FROM u WHERE u.id = a.id) v",
            "SELECT id FROM t a JOIN u USING (id) WHERE EXISTS (SELECT 1 FROM u v WHERE v.id = a.id) "
            "AND a.id IN (SELECT a.id FROM u a WHERE a.a > 5)",
            # A struct keeps the fields that it has.
            "SELECT id FROM t s WHERE EXISTS (SELECT 1 FROM u WHERE s.id = 2 AND u.id = views)",
        )

    def test_unsigned_results_are_positions_and_counts(self):
        self.assert_same(
            "SELECT items[n], items[n - 1], items[2:n], array_slice(items, 2, n), array_extract(items, n), "
            "substr('abcd', n), left('abcd', n), repeat('a', n - 1), split_part('a,b', ',', n), range(n - 1) "
            "FROM (SELECT items, array_length(items) AS n FROM t) v",
            "SELECT items[row_number() OVER (ORDER BY id)], items[array_position(items, 5)] FROM t",
            in_spark=False,
        )
        last = self.cluster.query("SELECT items[cardinality(items)] AS v FROM t ORDER BY id", *TABLES)
        self.assertEqual(last["v"].to_pylist(), [items[-1] for items in T["items"].to_pylist()])
