"""Comparisons of casts with literals, which DataFusion's optimizer rewrites. DuckDB gives the expected rows."""

from decimal import Decimal

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case

SECONDS = [-86_400, -21, -20, 0, 19, 20, 21, 300, 86_400, 86_401, None]
OPERATORS = ["=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM", "IS NOT DISTINCT FROM"]
EXACT, AFTER, BEFORE = "'1970-01-01 00:00:20'", "'1970-01-01 00:00:20.0005'", "'1969-12-31 23:59:39.9995'"
# DuckDB cannot cast a number to a timestamp, and it rounds where Sheaf truncates.
IN_DUCKDB = {"CAST(n AS TIMESTAMP)": "make_timestamp(n * 1000000)", "CAST(x AS BIGINT)": "trunc(x)"}


def comparisons(value):
    conditions = [f"{value} {operator} {time}" for operator in OPERATORS for time in (EXACT, AFTER, BEFORE)]
    conditions += [f"{AFTER} <= {value}", f"{value} BETWEEN {BEFORE} AND {AFTER}", f"{value} >= TIMESTAMP {AFTER}"]
    many = f"{AFTER}, {BEFORE}, '1970-01-01 00:00:21.5', '1970-01-01 00:00:19.5'"
    for times in [AFTER, many, f"{many}, '1970-01-01 00:00:21'", f"{many}, NULL"]:
        conditions += [f"{value} IN ({times})", f"{value} NOT IN ({times})"]
    return conditions


class CastComparisons(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()

        def column(convert, kind):
            return pa.array([None if second is None else convert(second) for second in SECONDS], kind)

        rows = {
            "id": range(len(SECONDS)),
            "n": SECONDS,
            "s": column(int, pa.timestamp("s")),
            "ms": column(lambda second: second * 1000, pa.timestamp("ms", "UTC")),
            "us": column(lambda second: second * 10**6 + second % 2 * 500, pa.timestamp("us")),
            "d": column(lambda second: second // 86_400, pa.date32()),
            "x": column(lambda second: second + Decimal("0.26"), pa.decimal128(10, 2)),
        }
        # With one row in each row group, wrong pruning loses rows.
        pq.write_table(pa.table(rows), cls.folder / "t.parquet", row_group_size=1)
        cls.duck = duckdb.connect()
        cls.duck.sql("SET TimeZone = 'UTC'")
        cls.duck.read_parquet(str(cls.folder / "t.parquet")).create_view("t")

    def query(self, statement, options="-o arrow"):
        return self.sheaf(f"sql - --table t=t.parquet --workers 1 {options}", given=statement.encode()).stdout

    def compare(self, statement):
        found = pa.ipc.open_stream(self.query(statement)).read_all().to_pydict()
        for ours, theirs in IN_DUCKDB.items():
            statement = statement.replace(ours, theirs)
        expected = pa.table(self.duck.sql(statement).arrow()).to_pydict()
        self.assertEqual(list(found), list(expected))
        self.assertEqual({name: values for name, values in found.items() if values != expected[name]}, {})

    def compare_values(self, conditions):
        items = [f'({condition}) AS "{number}: {condition.lower()}"' for number, condition in enumerate(conditions)]
        self.compare(f"SELECT {', '.join(items)} FROM t ORDER BY id")

    def test_literals_finer_than_the_column(self):
        for value in ["CAST(n AS TIMESTAMP)", "s", "ms"]:
            with self.subTest(value):
                self.compare_values(comparisons(value))

    def test_dates_and_other_casts(self):
        conditions = [f"d {operator} TIMESTAMP {AFTER}" for operator in OPERATORS]
        conditions += [f"s {operator} DATE '1970-01-02'" for operator in OPERATORS]
        conditions += ["d < ms", "s < us", f"CAST(d AS TIMESTAMP) >= {AFTER}", "CAST(s AS DATE) = DATE '1970-01-01'"]
        conditions += ["CAST(x AS BIGINT) = 20", "CAST(x AS BIGINT) > 20", "CAST(x AS BIGINT) IN (19, 20, 21, 22)"]
        conditions += ["CAST(x AS DECIMAL(10, 1)) = CAST('20.3' AS DECIMAL(10, 1))", "TRY_CAST(n AS TINYINT) > 5"]
        conditions += ["(s AT TIME ZONE 'Europe/Berlin') >= TIMESTAMPTZ '1970-01-01 00:00:20+00:00'"]
        self.compare_values(conditions)

    def test_filters(self):
        conditions = [f"CAST(n AS TIMESTAMP) >= {AFTER}", f"ms < {AFTER}", f"s <> {AFTER}", f"ms > {BEFORE}"]
        conditions += ["CAST(x AS BIGINT) = 20", f"fine > {BEFORE} AND fine < {AFTER}"]
        table = "(SELECT *, CAST(s AS TIMESTAMP) AS fine FROM t)"
        branches = [f"SELECT {k} AS k, id FROM {table} WHERE {condition}" for k, condition in enumerate(conditions)]
        self.compare(" UNION ALL ".join(branches) + " ORDER BY k, id")

    def test_correlation_by_timestamps_of_different_units(self):
        self.compare("SELECT (SELECT max(u.id) FROM t AS u WHERE u.ms = t.us) AS same FROM t ORDER BY id")

    def test_casts_as_keys(self):
        self.compare(
            "SELECT CAST(x AS BIGINT) AS k, sum(TRY_CAST(t.n AS TINYINT)) > 0 AS s, "
            "rank() OVER (ORDER BY CAST(x AS BIGINT)) > 2 AS r FROM t JOIN (SELECT ms, n FROM t) AS u "
            "ON u.ms = t.us AND u.n = CAST(x AS BIGINT) GROUP BY CAST(x AS BIGINT) ORDER BY CAST(x AS BIGINT)"
        )

    def test_filters_on_timestamps_still_prune(self):
        plan = self.query(f"SELECT id FROM t WHERE ms >= {AFTER}", "--explain").decode()
        self.assertRegex(plan, r"pruning_predicate=.*ms_max@\d+ > 20000")
