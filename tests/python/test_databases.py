"""Tables of a real PostgreSQL server and of SQLite: types, parameters, extracts, secrets and namespaces."""

import contextlib
import json
import os
import shlex
import sqlite3
import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from unittest import mock

import pyarrow as pa
from database_case import WAREHOUSES, DatabaseCase, write_sqlite
from postgresql_server import PASSWORD

import sheaf

UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
EXACT = {
    "true": (pa.bool_(), True),
    "'-32768'::int2": (pa.int16(), -32768),
    "2147483647": (pa.int32(), 2**31 - 1),
    "9223372036854775807": (pa.int64(), 2**63 - 1),
    "4000000000::oid": (pa.int64(), 4_000_000_000),
    "'-0'::real": (pa.float32(), -0.0),
    "'NaN'::float8": (pa.float64(), float("nan")),
    "'-9999999999.99'::numeric(12, 2)": (pa.decimal128(12, 2), Decimal("-9999999999.99")),
    f"{'9' * 38}::numeric(50)": (pa.decimal128(38, 0), Decimal("9" * 38)),
    "1200::numeric(2, -2)": (pa.decimal128(4, 0), Decimal(1200)),
    "0.00012::numeric(2, 5)": (pa.decimal128(5, 5), Decimal("0.00012")),
    "-1.0 / 4": (pa.decimal128(38, 18), Decimal("-0.25")),
    "1.5::price": (pa.decimal128(5, 1), Decimal("1.5")),
    "'01067'::varchar(9)": (pa.string(), "01067"),
    "'é'::char(3)": (pa.string(), "é"),
    "''::text": (pa.string(), ""),
    "'a'::name": (pa.string(), "a"),
    "'a'::refcursor": (pa.string(), "a"),
    "'a'::\"char\"": (pa.string(), "a"),
    "'calm'::mood": (pa.string(), "calm"),
    "'[1,  2]'::json": (pa.string(), "[1,  2]"),
    "'[1,  2]'::jsonb": (pa.string(), "[1, 2]"),
    f"'{UUID}'::uuid": (pa.string(), UUID),
    "'24:00'::time": (pa.string(), "24:00:00"),
    r"'\x00ff'::bytea": (pa.binary(), b"\0\xff"),
    "'text'::bytea": (pa.binary(), b"text"),
    "'0001-01-01'::date": (pa.date32(), date.min),
    "'9999-12-31 23:59:59.999999'::timestamp": (pa.timestamp("us"), datetime.max),
    "'2026-01-01 02:00+02'::timestamptz": (pa.timestamp("us", "UTC"), datetime(2026, 1, 1, tzinfo=UTC)),
    "ARRAY[9007199254740993, NULL]": (pa.list_(pa.int64()), [2**53 + 1, None]),
    "ARRAY[0.1::float8]": (pa.list_(pa.float64()), [0.1]),
    "ARRAY[0.1]": (pa.list_(pa.decimal128(38, 18)), [Decimal("0.1")]),
    "'{}'::text[]": (pa.list_(pa.string()), []),
    f"ARRAY['{UUID}'::uuid]": (pa.list_(pa.string()), [UUID]),
}
REJECTED = {
    "1::money": "type `money`",
    "ARRAY[interval '1 day']": "type `interval[]`",
    "int4range(1, 2)": "type `int4range`",
    "(1, NULL)::pair": "type `pair`",
    "'infinity'::date": "`infinity`",
    "ARRAY['-infinity'::timestamptz]": "`infinity`",
    "'NaN'::numeric(5, 2)": "`numeric` value NaN",
    "1.0 / 3": "`numeric` value 0.333",
    "1e20": "`numeric` value 1000",
    "ARRAY[[1], [2]]": "several dimensions",
}


class Databases(DatabaseCase):
    def test_postgresql_types_arrive_exactly(self):
        items = ", ".join(f"{sql} AS v{at}" for at, sql in enumerate(EXACT))
        rows = self.read("crm", f"SELECT v.* FROM generate_series(1, 2) i LEFT JOIN (SELECT {items}) v ON i = 1")
        for column, (sql, (kind, value)) in zip(rows.sort_by("v0").columns, EXACT.items(), strict=True):
            with self.subTest(sql):
                self.assertEqual(column.type, kind)
                self.assertEqual(repr(column.to_pylist()), repr(pa.array([value, None], kind).to_pylist()))

    def test_other_postgresql_types_and_values_are_rejected_by_name(self):
        for sql, reason in REJECTED.items():
            self.assert_rejected("crm", f"SELECT 1 AS a, {sql} AS v", "column `v`", reason)
        self.assertEqual(list(self.cluster.root.glob("store/extracts/*")), [])

    def test_sqlite_types_depend_on_all_values(self):
        write_sqlite(
            self.file,
            """CREATE TABLE late (amount NUMERIC, code TEXT, data BLOB, big INT, unset REAL);
            WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) INSERT INTO late (amount) SELECT i FROM n;
            INSERT INTO late VALUES (3000.5, '01067', x'ff', 9007199254740993, NULL)""",
        )
        rows = self.read("lite", "SELECT * FROM late").sort_by("amount")
        self.assertEqual(rows.schema.types, [pa.float64(), pa.string(), pa.binary(), pa.int64(), pa.float64()])
        with contextlib.closing(sqlite3.connect(self.file)) as database:
            expected = database.execute("SELECT * FROM late ORDER BY amount").fetchall()
        self.assertEqual([tuple(row.values()) for row in rows.to_pylist()], expected)
        self.assert_rejected("lite", "SELECT coalesce(code, amount) AS v FROM late", "`v`", "(integer, text)")
        self.assert_rejected("lite", "SELECT coalesce(big, 0.5) AS v FROM late", "`v`", "(large integer, real)")
        union = "SELECT unset AS v FROM late UNION ALL SELECT big FROM late"
        self.assert_rejected("lite", union, "`v`", "(large integer, real)")
        self.assert_rejected("lite", "SELECT CAST(data AS text) AS v FROM late", "`v`", "UTF")

    def test_a_sqlite_schema_needs_all_rows_only_if_they_can_change_it(self):
        numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000) SELECT {} AS v FROM n"
        fails_late = numbers.format("CAST(json(iif(i < 3000, i, '?')) AS int)")
        self.assert_rejected("lite", fails_late, "malformed JSON")
        for query, value in [(fails_late, "1"), (numbers.format("iif(i < 3000, i, 0.5)"), "1.0")]:
            job = self.write_job("first", connection="lite", query=query)
            self.assertEqual(self.run_locally(f"data head {job} -n 1 -o csv").stdout.split(), ["v", value])
        self.assert_rejected("lite", "SELECT CAST(1 AS int) AS v UNION ALL SELECT 'a'", "(integer, text)")
        write_sqlite(self.file, "CREATE TABLE loose (v INT); INSERT INTO loose VALUES (0.5)")
        self.assert_rejected("lite", "SELECT v FROM loose", "(integer, real)", "AS real")

    def test_drivers_are_recognized_under_other_names(self):
        self.assert_rejected("pg", "SELECT 1::money", "type `money`")
        self.assert_rejected("file", "SELECT 1 UNION ALL SELECT 'a'", "(integer, text)")

    def test_parameters_stay_values(self):
        text = r"it's \'; $n ? --"
        options = f"--set {shlex.quote(f's={text}')} --set n=-3 --set day=2026-03-01 --set at=2026-03-01T02:00:00+02:00"
        query = "SELECT $s AS s, '$n;' AS quoted, 1-$n AS n, $day AS day, $at AS at; -- $unknown"
        for connection, day, at in [
            ("crm", date(2026, 3, 1), datetime(2026, 3, 1, tzinfo=UTC)),
            ("lite", "2026-03-01", "2026-03-01 00:00:00"),
            ("other", date(2026, 3, 1), datetime(2026, 3, 1)),
        ]:
            expected = {"s": text, "quoted": "$n;", "n": 4, "day": day, "at": at}
            self.assertEqual(self.read(connection, query, options).to_pylist(), [expected])
        self.assertEqual(self.read("crm", "SELECT id % $n FROM accounts GROUP BY id % $n", options).num_rows, 3)
        rows = self.read("crm", "SELECT round(2.00 * $v) AS a$b, $zip AS zip", "--set v=1.25 --set zip=01067")
        self.assertEqual(rows.to_pylist(), [{"a$b": 3, "zip": "01067"}])

    def test_a_padded_parameter_matches_as_a_literal_does(self):
        for condition in [
            "'ab'::char(5) = {}",
            "'ab'::text = {}",
            "'ab  '::varchar = {}",
            "ARRAY['ab  '] @> ARRAY[{}]",
        ]:
            [(expected,)] = self.execute("SELECT " + condition.format("'ab  '"))
            rows = self.read("crm", f"SELECT {condition.format('$code')} AS found", "--set 'code=ab  '")
            self.assertEqual(rows.to_pylist(), [{"found": expected}], condition)

    def test_jobs_read_a_driver_that_omits_the_columns_of_an_empty_result(self):
        query = "SELECT i AS x, 2 * i AS y FROM range(50) t(i)"
        for connection in ["bigquery11", "terse"]:
            job = self.write_job(connection, connection=connection, query=query)
            self.cluster.run(f"submit {job}")
            driver = WAREHOUSES[connection]
            self.assert_rejected(connection, f"{query} WHERE i < 0", "no rows", driver["NAME"], driver["VERSION"])
        empty = self.read("bigquery12", f"{query} WHERE i < 0")
        self.assertEqual((empty.column_names, empty.num_rows), (["x", "y"], 0))

    def test_times_and_datetimes_of_other_drivers(self):
        query = "SELECT TIME '10:20:30' AS t, TIMESTAMP '9999-12-31' AS datetime, '2026-03-01'::TIMESTAMP_S AS s"
        expected = {"t": "10:20:30", "datetime": datetime(9999, 12, 31), "s": datetime(2026, 3, 1)}
        for connection in ["bigquery11", "other"]:
            self.assertEqual(self.read(connection, query).to_pylist(), [expected])

    def test_a_broken_download_from_bigquery_is_repeated(self):
        for connection, batches in [("bigquery11", 2), ("bigquery12", 0)]:
            rows = self.read(connection, f"SELECT /* break after {batches} once */ i FROM range(9000) t(i)")
            self.assertEqual(sorted(rows["i"].to_pylist()), list(range(9000)))

    def test_a_large_result_from_bigquery_with_parameters(self):
        self.assertEqual(
            self.read("bigquery11", "SELECT i FROM range(9000) t(i) WHERE i >= $n", "--set n=1").num_rows, 8999
        )

    def test_snowflake_takes_dates_and_changes_no_timestamp(self):
        options = "--set day=2026-03-01 --set at=2026-03-01T02:00:00+02:00"
        rows = self.read("snowflake11", "SELECT $day AS day, $at AS at", options)
        self.assertEqual(rows.to_pylist(), [{"day": date(2026, 3, 1), "at": "2026-03-01T00:00:00+00:00"}])

        query = "SELECT CAST('{}' AS TIMESTAMP({})) AS valid_to"
        self.assertEqual(self.read("snowflake11", query.format("2026-03-01", 9)).num_rows, 1)
        self.assert_rejected("snowflake11", query.format("9999-12-31", 9), "9999-12-31")
        self.assert_rejected("snowflake6", query.format("9999-12-31", 9), "`valid_to`", "Snowflake", "v1.6.0")
        rows = self.read("snowflake6", query.format("9999-12-31", 6))
        self.assertEqual(rows.to_pylist(), [{"valid_to": datetime(9999, 12, 31)}])

    def test_queries_only_read(self):
        self.assertIn("can only be read", self.cluster.run("sql 'DROP TABLE IF EXISTS crm.public.accounts'", 2).stderr)
        self.assert_rejected("crm", "SELECT nextval('runs')", "read-only")
        self.assert_rejected("crm", "COMMIT; DELETE FROM accounts", "more than one statement")
        self.assert_rejected("lite", "DELETE FROM one RETURNING a", "syntax error")
        self.assert_rejected("absent", "SELECT 1", "unable to open")
        self.assertFalse(Path("absent.db").exists())

    def test_errors_name_the_fix_and_no_secret(self):
        self.assertIn("has a dot", self.cluster.run("""sql 'FROM crm."public.accounts"'""", 2).stderr)
        self.assert_rejected("missing", "SELECT 1", f"{sys.executable} -m pip install adbc-driver-flightsql")
        self.assert_rejected("wrong", "SELECT 1", "password authentication failed")
        self.assert_rejected("malformed", "SELECT 1", "percent-encoded", "***")
        self.assert_rejected("flat", "SELECT 1", "`options` must be a JSON object")
        self.assert_rejected("typo", "SELECT 1", "unknown field `namespace`")
        self.assert_rejected("crm", "SELECT 1 AS a, 2 AS a", "duplicate column name `a`")
        self.assertIn("export a sample", self.run_locally("init connection://crm/user --target id", code=2).stderr)
        with mock.patch.dict(os.environ, SHEAF_CONNECTIONS=json.dumps([PASSWORD])):
            error = self.run_locally("data head connection://crm/user", code=2).stderr
        self.assertIn("SHEAF_CONNECTIONS is invalid", error)
        self.assertNotIn(PASSWORD, error)

    def test_connections_are_limited_to_namespaces(self):
        self.assert_rejected("private", "SELECT 1", "create this namespace", options="--namespace red")
        self.cluster.run(f"namespaces create red --allow {self.folder}")
        self.assertEqual(self.read("private", "SELECT 1", "--namespace red").num_rows, 1)
        preview = self.cluster.run("data head connection://private/user --namespace red -o csv")
        self.assertEqual(preview.stdout.split(), ["id", "7"])
        for connection, namespace in [("private", "default"), ("crm", "red")]:
            job = self.write_job("denied", connection=connection, table="accounts")
            for line in (f"submit {job}", f"data head {job}", f"sql 'SELECT * FROM t' --job {job}"):
                error = self.cluster.run(f"{line} --namespace {namespace}", code=2).stderr
                self.assertIn(f"connection `{connection}`: not configured for this namespace", error)

    def test_reordered_rows_leave_the_model_unchanged(self):
        files = [self.write_job(key, query=f"SELECT * FROM accounts ORDER BY {key}") for key in ("id", "x")]
        first, second = (self.cluster.ask(f"submit {file} --wait") for file in files)
        self.assertEqual(first["model"]["sha256"], second["model"]["sha256"])
        self.assertEqual(first["extracts"][0]["content_hash"], second["extracts"][0]["content_hash"])

    def test_an_empty_result_differs_from_a_late_error(self):
        self.assert_rejected("crm", "SELECT 1 / (i - 9000) FROM generate_series(1, 9000) i", "division by zero")
        self.assertEqual(self.read("crm", "SELECT id FROM accounts WHERE false").shape, (0, 1))

    def test_python(self):
        table = {"connection": "crm", "query": "SELECT id FROM accounts WHERE id / 2 = $n"}
        with sheaf.cluster(threads=1):
            user = {"connection": "crm", "table": "user"}
            rows = sheaf.sql("SELECT id FROM t JOIN u USING (id)", t=table, u=user, params={"n": 3})
            self.assertEqual(rows.to_pydict(), {"id": [7]})
            job = sheaf.Job(name="ids", tables={"t": table}, params={"n": 3})
            self.assertEqual(sorted(job.prepared()["id"].to_pylist()), [6, 7])
