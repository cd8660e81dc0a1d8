"""Columns, filters and limits that reach a database, compared with the same queries on a copy of the table."""

import contextlib
import random
import shlex
import signal
import sqlite3
import subprocess
from pathlib import Path

import pyarrow as pa
from database_case import GATED, DatabaseCase
from program import PROGRAM

WORDS = ["''", "'a'", "'a '", "'A'", "'b'", "'B'", "'é'", "'Z'", "'a''; --'", "'10'", "'9'"]
UUIDS = ["'00000000-0000-0000-0000-00000000000a'", "'ffffffff-0000-0000-0000-000000000001'"]
NUMBERS = ["-1", "0", "2", "1.5", "0.1", "-0.0", "3000000000"]
FLOATS = ["-1", "0", "'-0'", "0.1", "2", "'NaN'", "'Infinity'"]
DAYS = ["DATE '2026-03-01'", "DATE '1969-12-31'"]
TIMES = ["TIMESTAMP '2026-03-01 00:00:00'", "TIMESTAMP '2026-03-01 08:00:00.000001'"]
# The type of each column in PostgreSQL, its values, and the literals with which it is compared.
COLUMNS = {
    "i": ("int", ["-1", "0", "2"], NUMBERS),
    "d": ("numeric(4, 2)", ["-1", "0.1", "1.5"], NUMBERS),
    "r": ("real", FLOATS, NUMBERS),
    "f": ("float8", FLOATS, NUMBERS),
    "plain": ("text", WORDS, WORDS),
    "folded": ("text COLLATE folding", WORDS, WORDS),
    "padded": ("char(8)", WORDS, WORDS),
    'a "b': ("varchar(9)", WORDS, WORDS),
    "u": ("uuid", UUIDS, [*UUIDS, UUIDS[1].upper(), "'b'"]),
    "day": ("date", DAYS, DAYS + TIMES),
    "local": ("timestamp", TIMES, DAYS + TIMES),
    "zoned": ("timestamptz", TIMES, DAYS + TIMES),
    "flag": ("bool", ["true", "false"], ["true", "false"]),
}
SQLITE_COLUMNS = {
    "i": ("INTEGER", ["-1", "0", "2"], NUMBERS),
    "f": ("REAL", ["-1", "0.1", "2"], NUMBERS),
    "untyped": ("", ["1", "2", "0.5"], NUMBERS),
    "folded": ("TEXT COLLATE NOCASE", WORDS, WORDS),
    "padded": ("TEXT COLLATE RTRIM", WORDS, WORDS),
}


def quote(name):
    return '"' + name.replace('"', '""') + '"'


def draw_table(rng, columns):
    rows = [[str(key), *(rng.choice([*values, "NULL"]) for _, values, _ in columns.values())] for key in range(60)]
    definitions = ", ".join(f"{quote(name)} {kind}" for name, (kind, _, _) in columns.items())
    values = ", ".join(f"({', '.join(row)})" for row in rows)
    return [f"CREATE TABLE awkward (id int, {definitions})", f"INSERT INTO awkward VALUES {values}"]


def draw_filter(rng, columns, depth=2):
    if depth and rng.random() < 0.4:
        operands = [draw_filter(rng, columns, depth - 1) for _ in range(2)]
        return f"{rng.choice(['', 'NOT '])}({rng.choice([' AND ', ' OR ']).join(operands)})"
    name = rng.choice(list(columns))
    a, b = rng.choices(columns[name][2], k=2)
    tests = [f"{operator} {a}" for operator in ["=", "=", "<>", "<", "<=", ">", ">="]]
    tests += [
        "IS NULL",
        f"IN ({a}, {b})",
        f"NOT IN ({a}, {b}, {a}, {b})",
        f"NOT IN ({a}, NULL)",
        f"BETWEEN {a} AND {b}",
    ]
    return f"{quote(name)} {rng.choice(tests)}"


class Pushdown(DatabaseCase):
    def sql(self, statement, *options):
        Path("rows.arrows").unlink(missing_ok=True)
        self.cluster.run(shlex.join(["sql", statement, *options, "--to", "rows.arrows"]))
        return pa.ipc.open_stream(Path("rows.arrows").read_bytes()).read_all().to_pylist()

    def compare_filters(self, connection, columns, count):
        rng = random.Random(count)
        self.cluster.run(f"sql 'SELECT * FROM {connection}.awkward' --to {connection}.arrows")
        filters = [draw_filter(rng, columns) for _ in range(count)]
        for start in range(0, count, 10):
            # Each table gets one filter, because those of several scans would be united.
            queries = [f"SELECT {n} AS n, id FROM t{n} WHERE {filters[n]}" for n in range(start, start + 10)]
            queries += [f"SELECT -1, count(*) FROM (SELECT id FROM l WHERE {filters[start]} ORDER BY id LIMIT 3)"]
            found = []
            for path in [f"connection://{connection}/awkward", f"{connection}.arrows"]:
                tables = [f"--table={name}={path}" for name in ["l", *(f"t{n}" for n in range(start, start + 10))]]
                found.append({(row["n"], row["id"]) for row in self.sql(" UNION ALL ".join(queries), *tables)})
            self.assertEqual({filters[n] for n, _ in found[0] ^ found[1]}, set())
            limited = self.sql(f"SELECT id FROM {connection}.awkward WHERE {filters[start]} LIMIT 3")
            matching = {key for n, key in found[1] if n == start}
            self.assertEqual(len({row["id"] for row in limited} & matching), min(3, len(matching)), filters[start])

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.execute("CREATE COLLATION folding (provider = icu, locale = 'und-u-ks-level1', deterministic = false)")
        for statement in draw_table(random.Random(0), COLUMNS):
            cls.execute(statement)
        with contextlib.closing(sqlite3.connect(cls.file)) as database:
            database.executescript(";".join(draw_table(random.Random(0), SQLITE_COLUMNS)))

    def test_random_filters_give_the_rows_of_a_copy(self):
        self.compare_filters("crm", COLUMNS, 20)
        self.compare_filters("lite", SQLITE_COLUMNS, 10)

    def test_many_random_filters_in_full_tier(self):
        self.compare_filters("crm", COLUMNS, 400)
        self.compare_filters("lite", SQLITE_COLUMNS, 150)

    def test_lookups_and_limits_transfer_little(self):
        self.execute("CREATE TABLE big AS SELECT i AS id, md5(i::text) AS code FROM generate_series(1, 1000000) i")
        code = "e4da3b7fbbce2345d7772b0674a318d5"
        for statement, expected in [
            ("SELECT code FROM relayed.public.big WHERE id = 5", [{"code": code}]),
            (f"SELECT id FROM relayed.big WHERE code = '{code}' AND id % 2 = 1", [{"id": 5}]),
            ("SELECT 1 AS one FROM relayed.big WHERE id > 7 LIMIT 2", [{"one": 1}] * 2),
        ]:
            before = self.relay.received_bytes
            self.assertEqual(self.sql(statement), expected)
            self.assertLess(self.relay.received_bytes - before, 1_000_000, statement)

    def test_only_the_columns_that_are_read_must_be_supported(self):
        self.execute("CREATE TABLE users AS SELECT 1 AS id, '::1'::inet AS address, 1 / 3.0 AS third")
        self.assertEqual(self.sql("SELECT id FROM crm.users"), [{"id": 1}])
        failed = self.cluster.run("sql 'SELECT id FROM crm.users WHERE address IS NOT NULL'", None)
        self.assertIn("column `address` has the unsupported type `inet`", failed.stderr)

    def test_an_interrupt_cancels_the_query_on_the_server(self):
        self.execute("SELECT pg_advisory_lock(1)::text")
        self.addCleanup(self.execute, "SELECT pg_advisory_unlock(1)")
        command = [PROGRAM, "sql", "SELECT * FROM t", f"--table=t=connection://crm?query={GATED}"]
        for environment in [self.cluster.environment, None]:
            with subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL) as client:
                self.wait_for_query()
                client.send_signal(signal.SIGINT)
            self.cluster.wait_until(lambda: not self.execute("SELECT 1 FROM pg_locks WHERE NOT granted"), "the cancel")
