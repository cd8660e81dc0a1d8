"""Scripts, qualified names, subqueries and long chains of SELECTs. DuckDB and NumPy compute the expected values."""

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case
from query_cluster import start_cluster

SUBQUERIES = [
    "SELECT id, (SELECT x FROM t b WHERE b.k = a.k ORDER BY b.id DESC LIMIT 1) AS c FROM t a",
    "SELECT id, (SELECT x FROM t b WHERE b.k = a.k AND b.id < a.id ORDER BY b.id DESC LIMIT 1) AS c FROM t a",
    "SELECT id, (SELECT b.id FROM t b WHERE b.k = a.k ORDER BY b.id LIMIT 1 OFFSET 1) AS c FROM t a",
    "SELECT id, (SELECT coalesce(x, -1) FROM t b WHERE b.k = a.id ORDER BY b.id LIMIT 1) AS c FROM t a",
    "SELECT id FROM t a WHERE id IN (SELECT id FROM t b WHERE b.k = a.k ORDER BY id DESC LIMIT 2)",
    "SELECT a.id, c.id AS other FROM t a, LATERAL (SELECT id FROM t b WHERE b.k = a.k ORDER BY id LIMIT 2) c",
    "SELECT id FROM t a WHERE EXISTS (SELECT 1 FROM t b WHERE b.k = a.id LIMIT 1)",
    "SELECT a.id, b.x FROM t a LEFT JOIN t b ON a.k = b.id AND b.id IN (SELECT x FROM t WHERE x > 1)",
    "SELECT id, k, n FROM t JOIN (SELECT k, count(*) AS n FROM t GROUP BY k) USING (k)",
    "SELECT * FROM (SELECT id, x FROM t) FULL JOIN (SELECT id + 1 AS id, k FROM t) USING (id)",
    "SELECT id FROM t SEMI JOIN (SELECT k FROM t WHERE id < 3) USING (k)",
    "SELECT k, array_agg(id ORDER BY id DESC) AS ids, first_value(x ORDER BY id) AS x FROM t GROUP BY k",
]


class SqlScripts(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rows = [{"id": i, "k": i % 4 if i % 7 else None, "x": i * 5 % 11 if i % 3 else None} for i in range(30)]
        cls.rows = pa.Table.from_pylist(rows)
        (cls.folder / "store").mkdir()
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 2, 1, "1GiB"))
        pq.write_table(cls.rows, cls.folder / "store/t.parquet")
        duckdb.register("t", cls.rows)

    def query(self, sql, dialect="spark", name="t"):
        result = self.cluster.query(sql, f"--table={name}=store/t.parquet", f"--dialect={dialect}")
        return [tuple(row.values()) for row in result.to_pylist()]

    def assert_matches(self, sql, peer_sql, **options):
        for dialect in ["default", "spark"]:
            with self.subTest(sql=sql, dialect=dialect):
                self.assertCountEqual(self.query(sql, dialect, **options), duckdb.sql(peer_sql).fetchall())

    def test_subqueries_and_ordered_aggregates(self):
        for sql in SUBQUERIES:
            self.assert_matches(sql, sql.replace("first_value", "first"))

    def test_distinct_and_aggregates_with_a_limit(self):
        floats = "(SELECT CASE WHEN x > 5 THEN CAST('NaN' AS DOUBLE) ELSE x END AS f, k FROM t) AS s"
        for sql in [
            f"SELECT count(*) FROM (SELECT DISTINCT f FROM {floats} ORDER BY f LIMIT 100) AS u",
            f"SELECT DISTINCT f FROM {floats} WHERE f IS NOT NULL ORDER BY f LIMIT 2",
            f"SELECT k FROM {floats} GROUP BY k ORDER BY min(f) DESC, k NULLS LAST LIMIT 2",
        ]:
            self.assert_matches(sql, sql)
        sql = "SELECT DISTINCT k, sum(x) OVER (PARTITION BY k) FROM t LIMIT 10"
        self.assert_matches(sql, sql)

    def test_lag_and_lead_take_any_default(self):
        calls = ["lag(x, 1, x)", "lead(x, 2, id * 10)", "lag(x, -1, k)", "lag(x, 0, id)", "lag(x, 9, -id)"]
        items = [f"{call} OVER w" for call in calls]
        items += [f"{call} IGNORE NULLS OVER w" for call in ["lag(x, 1, id)", "lead(x, 2, k + 1)"]]
        columns = ", ".join(f"{item} AS c{index}" for index, item in enumerate(items))
        sql = f"SELECT id, {columns} FROM t WINDOW w AS (PARTITION BY k ORDER BY id)"
        self.assert_matches(sql, sql.replace(") IGNORE NULLS", " IGNORE NULLS)"))
        sql = "SELECT id, sum(x) - lag(sum(x), 1, sum(x)) OVER (ORDER BY id) FROM t GROUP BY id"
        self.assert_matches(sql, sql)
        with self.assertRaisesRegex(AssertionError, "`lag` needs a constant number, but has `.*k`"):
            self.query("SELECT lag(x, k) OVER (ORDER BY id) FROM t", "default")

    def test_subqueries_on_both_sides_of_a_full_join(self):
        join = "SELECT a.id, b.x FROM t a FULL JOIN t b ON a.k = b.id AND "
        subqueries = "a.id > (SELECT avg(id) FROM t) AND EXISTS (SELECT 1 FROM t c WHERE c.k = b.id + 1)"
        self.assert_matches(join + subqueries, join + "a.id > 14.5 AND b.id < 3")

    def test_session_windows(self):
        # A gap of exactly 10 seconds continues a session. The row at 18 seconds would connect two.
        sessions = self.query("""
            SELECT k, unix_seconds(session_window.start), unix_seconds(session_window(time, '10 seconds').end), count(*)
            FROM (SELECT k, s, timestamp_seconds(s) AS time
                  FROM VALUES (1, 0), (1, 0), (1, 10), (1, 18), (1, 21), (1, 21), (1, NULL), (NULL, 15) AS v(k, s)) e
            WHERE NOT e.s <=> 18 GROUP BY e.k, session_window(time, '10 seconds')""")
        self.assertCountEqual(sessions, [(1, 0, 20, 3), (1, 21, 31, 2), (None, 15, 25, 1)])

    def test_views_see_the_latest_definitions(self):
        script = """
            USE sales; -- a comment; with a semicolon
            CREATE TEMPORARY VIEW few AS SELECT * FROM orders WHERE id < 3;
            CREATE TEMP VIEW total AS SELECT sum(id) AS n, ';' AS mark FROM few;
            CREATE OR REPLACE TEMP VIEW few AS SELECT orders.id FROM sales.orders WHERE id < 5;
            DROP VIEW IF EXISTS absent;
            SELECT * FROM total;"""
        self.assert_matches(script, "SELECT 10, ';'", name="sales.orders")

    def test_describe_and_show_tables(self):
        view = "CREATE TEMP VIEW v AS SELECT id, array(x / 2) AS `it's` FROM Sales.Orders;"
        columns = self.query(view + "DESCRIBE V", name="sales.orders")
        self.assertEqual(columns, [("id", "bigint", None), ("it's", "array<double>", None)])
        tables = self.query(view + "SHOW TABLES", name="sales.orders")
        self.assertEqual(tables, [("sales", "orders", False), ("", "v", True)])

    def test_invalid_scripts(self):
        for script, message in [
            ("CREATE TEMP VIEW v AS SELECT absent FROM t; SELECT 1", "absent"),
            ("CREATE TEMP VIEW t AS SELECT 1; SELECT 1", "already exists"),
            ("CREATE TEMP VIEW gone AS SELECT 1; DROP VIEW gone; SELECT * FROM gone", "gone"),
            ("USE absent; SELECT 1", "database `absent` not found"),
        ]:
            with self.subTest(script), self.assertRaisesRegex(AssertionError, message):
                self.query(script)

    def test_a_column_is_recoded_200_times(self):
        steps, expected = ["s0 AS (SELECT id, id AS v FROM t)"], np.arange(30)
        for i in range(200):
            steps.append(f"s{i + 1} AS (SELECT id, CASE WHEN v > {i} THEN v - 7 ELSE v + id END AS v FROM s{i})")
            expected = np.where(expected > i, expected - 7, expected + np.arange(30))
        rows = self.query(f"WITH {', '.join(steps)} SELECT id, v FROM s200 ORDER BY id")
        self.assertEqual(rows, list(enumerate(expected)))
