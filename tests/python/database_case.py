"""A test case with a cluster that has connections to a real PostgreSQL server and to SQLite."""

import contextlib
import json
import os
import shlex
import sqlite3
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import adbc_driver_postgresql.dbapi
import adbc_driver_sqlite
import pyarrow as pa
from postgresql_server import PASSWORD, Relay, start_postgresql
from program import PROGRAM
from standing_cluster import StandingCluster

SETUP = """
CREATE TYPE mood AS ENUM ('calm')
CREATE TYPE pair AS (a int, b date)
CREATE DOMAIN price AS numeric(5, 1)
CREATE SEQUENCE runs
CREATE TABLE "user" AS SELECT 7 AS id
CREATE TABLE accounts AS SELECT i AS id, sin(i) AS x, (cos(i) + sin(i))::numeric(12, 2) y FROM generate_series(1, 300) i
"""
TRAINING = {"columns": {"target": "y"}, "split": {"test": 0.3}, "train": {"algorithm": "linear_regression"}}
# The last row waits for the lock that `blocked_extraction` holds.
GATED = "SELECT * FROM accounts WHERE CASE WHEN id = 300 THEN pg_advisory_lock_shared(1)::text = '' ELSE true END"

# The macros of `warehouse_driver.c` for each connection.
WAREHOUSES = {
    "bigquery11": {"NAME": "ADBC BigQuery Driver - Go", "VERSION": "v1.11.0", "NO_EMPTY_SCHEMA": 1},
    "bigquery12": {"NAME": "ADBC Driver Foundry Driver for BigQuery", "VERSION": "v1.12.0"},
    "snowflake6": {"NAME": "ADBC Snowflake Driver - Go", "VERSION": "v1.6.0", "TEXT_ONLY": 1},
    "snowflake11": {"NAME": "ADBC Snowflake Driver - Go", "VERSION": "v1.11.0", "TEXT_ONLY": 1, "KNOWS_PRECISION": 1},
    "terse": {"NAME": "Terse Driver", "VERSION": "v3", "NO_EMPTY_SCHEMA": 1},
}


def compile_warehouse(name, duckdb):
    """Returns the connection of a stand-in for a warehouse."""
    library = Path(f"lib{name}.so").resolve()
    macros = {
        "NO_EMPTY_SCHEMA": 0,
        "TEXT_ONLY": 0,
        "KNOWS_PRECISION": 0,
        "MARKER": f"{library}.ran",
        **WAREHOUSES[name],
    }
    definitions = [f"-D{key}={json.dumps(value)}" for key, value in macros.items()]
    source = Path(__file__).with_name("warehouse_driver.c")
    linking = [duckdb, f"-Wl,-rpath,{duckdb.parent}", "-o", library]
    subprocess.run(["cc", "-shared", "-fPIC", *definitions, source, *linking], check=True)
    return {"name": name, "driver": str(library), "options": {"path": ":memory:"}}


def write_sqlite(file, script):
    with contextlib.closing(sqlite3.connect(file)) as database:
        database.executescript(script)


class DatabaseCluster(StandingCluster):
    """Only the workers get the addresses of the databases."""

    def start(self, line):
        connections = json.loads(os.environ["SHEAF_CONNECTIONS"])
        if line.startswith("coordinator"):
            connections = [connection | {"uri": ""} for connection in connections]
        with mock.patch.dict(self.environment, SHEAF_CONNECTIONS=json.dumps(connections)):
            return super().start(line)


class DatabaseCase(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory())).resolve()
        cls.enterClassContext(contextlib.chdir(cls.folder))
        uri = cls.enterClassContext(start_postgresql())
        cls.relay = cls.enterClassContext(Relay(uri))
        cls.database = cls.enterClassContext(adbc_driver_postgresql.dbapi.connect(uri, autocommit=True))
        for statement in SETUP.strip().splitlines():
            cls.execute(statement)

        cls.file = cls.folder / "a#b.db"
        write_sqlite(cls.file, "CREATE TABLE one AS SELECT 1 AS a")
        for alias, package in [("pg", adbc_driver_postgresql), ("file", adbc_driver_sqlite)]:
            library = Path(package.__file__).with_name(f"lib{package.__name__}.so")
            Path(f"{alias}.toml").write_text(f"[Driver]\nshared = '{library}'")
        library = next(Path(sys.prefix, "lib").glob("libduckdb.*"))
        Path("duck.toml").write_text(f"[Driver]\nshared = '{library}'\nentrypoint = 'duckdb_adbc_init'")
        connections = [
            {"name": "crm", "driver": "postgresql", "uri": uri},
            {"name": "sink", "driver": "postgresql", "uri": uri, "writable": True},
            {"name": "relayed", "driver": "postgresql", "uri": cls.relay.uri, "writable": True},
            {"name": "notes", "driver": "sqlite", "uri": str(cls.file), "writable": True},
            {"name": "private", "driver": "postgresql", "uri": uri, "namespaces": ["red"]},
            {"name": "wrong", "driver": "postgresql", "uri": uri.replace(PASSWORD, f"{PASSWORD}2")},
            {"name": "malformed", "driver": "postgresql", "uri": uri.replace(PASSWORD, f"{PASSWORD}%zz")},
            {"name": "typo", "driver": "postgresql", "uri": uri, "namespace": "red"},
            {"name": "flat", "driver": "postgresql", "options": PASSWORD},
            {"name": "missing", "driver": "flightsql", "uri": uri},
            {"name": "lite", "driver": "sqlite", "uri": str(cls.file)},
            {"name": "absent", "driver": "sqlite", "uri": str(cls.folder / "absent.db")},
            {"name": "pg", "driver": "pg", "uri": uri},
            {"name": "file", "driver": "file", "uri": str(cls.file)},
            {"name": "other", "driver": "duck", "options": {"path": ":memory:"}},
            *(compile_warehouse(name, library) for name in WAREHOUSES),
        ]
        variables = {"SHEAF_CONNECTIONS": json.dumps(connections), "SHEAF_WORKER_PYTHON": sys.executable}
        variables |= {"ADBC_DRIVER_PATH": str(cls.folder), "SHEAF_CONFIG_DIR": str(cls.folder / "config")}
        cls.enterClassContext(mock.patch.dict(os.environ, variables))
        cls.cluster = cls.enterClassContext(DatabaseCluster(cls.folder))
        cls.cluster.add_worker("")

    def tearDown(self):
        for file in filter(Path.is_file, self.cluster.root.rglob("*")):
            # The cluster may be removing the temporary files of a job.
            with contextlib.suppress(FileNotFoundError):
                self.assertFalse(PASSWORD.encode() in file.read_bytes(), file)

    @classmethod
    def execute(cls, statement):
        with cls.database.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchall()

    def query(self, connection, query, options="", code=0):
        table = shlex.quote(f"t=connection://{connection}?query={query}")
        return self.cluster.run(f"sql 'SELECT * FROM t' --table {table} --to rows.arrows {options}", code)

    def read(self, connection, query, options=""):
        self.query(connection, query, options)
        return pa.ipc.open_stream(Path("rows.arrows").read_bytes()).read_all()

    def assert_rejected(self, connection, query, *words, options=""):
        done = self.query(connection, query, options, code=None)
        self.assertNotEqual(done.returncode, 0, query)
        self.assertNotIn(PASSWORD, done.stderr)
        for word in words:
            self.assertIn(word, done.stderr)

    def write_job(self, name, **table):
        job = {"version": 1, "name": name, "tables": {"t": {"connection": "crm", **table}}, "publish": {}, **TRAINING}
        Path(f"{name}.yaml").write_text(json.dumps(job))
        return f"{name}.yaml"

    def run_locally(self, line, code=0):
        done = subprocess.run([PROGRAM, *shlex.split(line)], capture_output=True, text=True, timeout=300)
        self.assertEqual(done.returncode, code, done.stderr)
        return done

    def wait_for_query(self, *earlier):
        """Returns the process ID of the server's next session that waits for the lock."""

        def list_sessions():
            return [pid for (pid,) in self.execute("SELECT pid FROM pg_locks WHERE NOT granted") if pid not in earlier]

        return self.cluster.wait_until(list_sessions, "the query")[0]

    @contextlib.contextmanager
    def blocked_extraction(self, file=None):
        """Yields a job whose query is running. Its submission would block too if it read the rows."""
        self.execute("SELECT pg_advisory_lock(1)::text")
        try:
            job = self.cluster.submit(file or self.write_job("gated", query=GATED))
            self.wait_for_query()
            yield job
        finally:
            self.execute("SELECT pg_advisory_unlock(1)")
