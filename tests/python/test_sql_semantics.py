"""Row values, ANY, signed zeros and intervals from columns, and queries that could exhaust a worker's memory."""

import operator
import random
import resource
import statistics
import subprocess

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from program import PROGRAM
from test_file_formats import FormatCase

COMPARISONS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


def compare_rows(left, symbol, right):
    """Compares two rows as the SQL standard defines it. DuckDB compares them as structs."""
    pairs = list(zip(left, right, strict=True))
    if symbol in ("=", "<>"):
        differs = any(None not in pair and pair[0] != pair[1] for pair in pairs)
        return None if not differs and None in left + right else differs == (symbol == "<>")
    a, b = next((pair for pair in pairs if None in pair or pair[0] != pair[1]), (0, 0))
    return None if None in (a, b) else COMPARISONS[symbol](a, b)


class SqlSemantics(FormatCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        draw = random.Random(70).choice
        cls.rows = [
            {"id": row, "x": draw([-0.3, 0.2, -1.0, 2.0, None]), "xs": draw([None, [], [1], [2, None], [0, 2]])}
            | {name: draw([None, 0, 1, 1, 2]) for name in "abcd"}
            for row in range(200)
        ]
        pq.write_table(pa.Table.from_pylist(cls.rows), cls.folder / "t.parquet", row_group_size=50)

    def select(self, items, rest="FROM t"):
        names = ", ".join(f"{item} AS c{index}" for index, item in enumerate(items))
        return [tuple(row.values()) for row in self.query(f"SELECT {names} {rest} ORDER BY 1", "t.parquet")[0]]

    def fail_with(self, statement):
        done = subprocess.run(
            [PROGRAM, "sql", statement, "--table", "t=t.parquet", "--workers", "1"],
            cwd=self.folder,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        self.assertIn(done.returncode, (1, 2, 3), done.stderr)
        self.assertNotRegex(done.stderr, r"Span\(|Error\(")
        return done.stderr

    def test_row_values_are_compared_field_by_field(self):
        symbols = ["=", "<>", *COMPARISONS]
        items = [f"(a, b, 1) {symbol} (c, d, a)" for symbol in symbols] + ["(a, b) NOT IN ((1, 2), (c, d))"]
        expected = []
        for row in self.rows:
            a, b, c, d = (row[name] for name in "abcd")
            differences = [compare_rows((a, b), "<>", other) for other in ((1, 2), (c, d))]
            is_absent = False if False in differences else None if None in differences else True
            expected.append((row["id"], *(compare_rows((a, b, 1), symbol, (c, d, a)) for symbol in symbols), is_absent))
        self.assertEqual(self.select(["id", *items]), expected)
        found = self.select(["id"], "FROM t WHERE (a, b) IN ((1, 2), (c, d))")
        self.assertEqual(found, [(row[0],) for row in expected if row[-1] is False])

    def test_any_ranks_and_joins_match_duckdb(self):
        table = f"'{self.folder}/t.parquet'"
        items = ["id", "dense_rank() OVER (ORDER BY round(x))", "count(*) OVER (ORDER BY round(x) DESC NULLS LAST)"]
        items += [f"CASE WHEN xs IS NOT NULL THEN a {symbol} ANY(xs) END" for symbol in ("=", "<>", "<", ">=")]
        self.assertEqual(
            self.select(items), duckdb.sql(f"SELECT {', '.join(items)} FROM {table} ORDER BY 1").fetchall()
        )
        peer = duckdb.sql(f"SELECT count(*) FROM {table} AS l JOIN {table} AS r ON l.a = r.c AND l.b = r.d").fetchall()
        self.assertEqual(self.select(["count(*)"], "FROM t AS l JOIN t AS r ON (l.a, l.b) = (r.c, r.d)"), peer)

    def test_a_date_does_not_lose_the_hours_of_an_interval_column(self):
        rest = "FROM (SELECT max(a) * INTERVAL '{}' AS wait FROM t)"
        self.assertEqual(self.select(["day(DATE '2025-01-01' + wait)"], rest.format("24 hours")), [(3,)])
        self.assertIn("lose its hours", self.fail_with(f"SELECT DATE '2025-01-01' - wait {rest.format('1 hour')}"))

    def test_fields_of_list_elements_and_plain_messages(self):
        self.assertEqual(self.select(["items[2].q"], "FROM (SELECT [{'q': 1}, {'q': 5}] AS items)"), [(5,)])
        self.assertIn("unnest(s)", self.fail_with("SELECT s.* FROM (SELECT {'q': 1} AS s)"))
        self.assertIn("check the spelling", self.error("sql SELECT(nothing) --workers 1"))
        self.assertIn("zero", self.fail_with("SELECT 10 / a FROM t ORDER BY a"))
        self.assertIn("INTERVAL '1 hour'", self.fail_with("SELECT INTERVAL (a) HOUR FROM t"))

    def test_the_frequency_of_a_percentile_is_not_truncated(self):
        rest = "FROM (VALUES (1, 1.0), (5, 3.0)) AS v(x, w)"
        self.assertEqual(
            self.select(["percentile(x, 0.25, w)"], rest),
            [(statistics.quantiles([1, 5, 5, 5], method="inclusive")[0],)],
        )
        self.assertIn("be an integer", self.fail_with(f"SELECT percentile(x, 0.25, w / 2) {rest}"))

    def test_the_spark_dialect_warns_about_sorted_lists_and_matches_commuted_keys(self):
        words = "FROM (SELECT explode(array('b', 'a')) AS word)"
        for item, is_warned in (("collect_list(word)", True), ("sort_array(collect_list(word))", False)):
            warnings = self.query(f"SET dialect = spark; SELECT {item} {words}", "t.parquet")[1]
            self.assertEqual("collect_list sorts" in warnings, is_warned)
        query = "SELECT count(p) AS n FROM (SELECT id * 2 AS p FROM t GROUP BY GROUPING SETS ((id * 2), (2 * id)))"
        self.assertEqual(self.query(f"SET dialect = spark; {query}", "t.parquet")[0], [{"n": 400}])

    def test_generated_lists_and_strings_are_limited(self):
        for call in ("array_repeat(a, 3000000000)", "range(id * 100000000)", "repeat('ab', id * 100000000)"):
            self.assertIn("would generate", self.fail_with(f"SELECT {call} FROM t"))

    def test_unnest_beside_large_values_needs_little_memory(self):
        lists = [list(range(length)) for length in [20_000, 0, 3, *[400] * 2000]] + [None]
        pq.write_table(pa.table({"xs": lists}), self.folder / "lists.parquet")
        query = "SELECT count(*) AS n, sum(xs[i] + x) AS total FROM t"
        query += " LEFT JOIN unnest(xs) WITH ORDINALITY AS u(x, i) ON true"
        expected = {"n": sum(len(xs or [0]) for xs in lists), "total": 2 * sum(sum(xs or []) for xs in lists)}
        self.assertEqual(self.query(query, "lists.parquet")[0], [expected])
        # Copying the first list for each of its elements would take 3 GiB.
        self.assertLess(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss, 1 << 20)
