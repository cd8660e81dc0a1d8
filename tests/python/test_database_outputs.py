"""Jobs that write to PostgreSQL and SQLite, in one transaction that takes effect once."""

import contextlib
import datetime as dt
import json
import shlex
import sqlite3
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from database_case import DatabaseCase

import sheaf.spark


class Outputs(DatabaseCase):
    def submit(self, destination, prepare, mode="append", **tables):
        job = {
            "version": 1,
            "name": "load",
            "prepare": prepare,
            "write": {"prepared": f"connection://{destination}", "mode": mode},
        }
        Path("load.yaml").write_text(json.dumps(job | ({"tables": tables} if tables else {})))
        return "load.yaml"

    def load(self, *arguments, **tables):
        self.cluster.finish(self.cluster.submit(self.submit(*arguments, **tables)))

    def assert_refused(self, message, *arguments):
        done = self.cluster.run(f"submit {self.submit(*arguments)} --watch", None)
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(message, " ".join(done.stderr.split()))

    def test_values_arrive_exactly_in_a_new_table(self):
        moment = dt.datetime(1969, 12, 31, 23, 59, 58, 123456)
        rows = pa.table(
            {
                "id": [1, 2],
                'a "b"; --': ["ü'\\", None],
                "x": [0.1, float("-inf")],
                "amount": pa.array(["-12345678901234567890.10", None]).cast(pa.decimal128(30, 2)),
                "flag": [True, None],
                "raw": [b"\xff\x00", b""],
                "day": [moment.date(), None],
                "zoned": pa.array([moment, None], pa.timestamp("us", "UTC")),
                "tags": [["a", None], []],
            }
        )
        pq.write_table(rows, "typed.parquet")
        self.load("sink/public.typed", "SELECT * FROM t", t="typed.parquet")
        with self.database.cursor() as cursor:
            cursor.execute("SELECT * FROM typed ORDER BY id")
            found = cursor.fetch_arrow_table().to_pylist()
        self.assertEqual(found, [row | {"amount": row["amount"] and str(row["amount"])} for row in rows.to_pylist()])

    def test_rows_are_appended_and_replaced_by_column_name(self):
        self.execute("CREATE TABLE scores (n serial, mood mood, score real CHECK (score < 9), id bigint PRIMARY KEY)")
        self.load("sink/scores", "SELECT 1 AS id, 0.5 AS score, 'calm' AS mood")
        self.cluster.run(shlex.join(["sql", "INSERT INTO sink.public.scores (id, score) VALUES (2, 1)"]))
        expected = [(1, 0.5, "calm"), (2, 1.0, None)]
        query = "SELECT id, score, mood::text FROM scores ORDER BY id"
        self.assertEqual(self.execute(query), expected)

        self.assert_refused("scores_score_check", "sink/scores", "SELECT 3 AS id, 10 AS score", "overwrite")
        self.assert_refused("has no column `other`", "sink/scores", "SELECT 3 AS other")
        self.assert_refused("holds integers", "sink/scores", "SELECT 3.5 AS id")
        self.assert_refused("longer than the 63 bytes", f"sink/{'n' * 64}", "SELECT 3 AS id")
        self.load(f"sink/{'n' * 63}", "SELECT 3 AS id")
        self.assert_refused('"writable": true', "crm/scores", "SELECT 3 AS id")
        self.assertEqual(self.execute(query), expected)
        self.load("sink/scores", "SELECT id + 1 AS id, score FROM t", "overwrite", t="connection://crm/scores")
        self.assertEqual(self.execute(query), [(2, 0.5, None), (3, 1.0, None)])

    def test_sqlite(self):
        for mode in ["append", "append", "overwrite", "append"]:
            self.load("notes/times", "SELECT 1 AS id, TIMESTAMP '2026-03-01 08:00:00' AS at, 0.5e0 AS x", mode)
        with contextlib.closing(sqlite3.connect(self.file)) as database:
            self.assertEqual(database.execute("SELECT * FROM times").fetchall(), [(1, "2026-03-01 08:00:00", 0.5)] * 2)
        self.assert_refused("NaN", "notes/times", "SELECT 'NaN'::DOUBLE AS x")

    def test_insert_does_not_convert_to_the_types_that_sqlite_rows_suggest(self):
        with contextlib.closing(sqlite3.connect(self.file, isolation_level=None)) as database:
            database.execute("CREATE TABLE prices (amount decimal(10, 2), ok boolean, at datetime, n bigint, free)")
            database.execute("INSERT INTO prices (amount) VALUES (5.00)")
            values = "19.99, true, TIMESTAMP '2020-01-01 10:00:00', 1, 0.5"
            for dialect in ["default", "spark"]:
                self.cluster.run(
                    shlex.join(["sql", "--dialect", dialect, f"INSERT INTO notes.main.prices VALUES ({values})"])
                )
            found = database.execute("SELECT * FROM prices WHERE ok").fetchall()
        self.assertEqual(found, [(19.99, 1, "2020-01-01 10:00:00", 1, 0.5)] * 2)
        self.assert_refused("holds numbers", "notes/prices", "SELECT 'abc' AS n")

    def test_sqlite_changes_no_text_or_decimal_to_another_number(self):
        with contextlib.closing(sqlite3.connect(self.file, isolation_level=None)) as database:
            database.execute("CREATE TABLE codes (code uuid, amount decimal(30, 2))")
            self.assert_refused("the value `00123`", "notes/codes", "SELECT '00123' AS code")
            amount = "CAST('{}' AS DECIMAL(30, 2)) AS amount".format
            self.assert_refused("the value `12345678901234.56`", "notes/codes", f"SELECT {amount(12345678901234.56)}")
            self.load("notes/codes", f"SELECT 'nan' AS code, {amount(1234567890123.45)}")
            self.assertEqual(database.execute("SELECT * FROM codes").fetchall(), [("nan", 1234567890123.45)])

    def test_postgresql_changes_no_value_and_no_other_table_silently(self):
        self.execute("CREATE DOMAIN whole AS int")
        self.execute("CREATE DOMAIN age AS whole")
        self.execute(
            "CREATE TABLE strict (id int PRIMARY KEY, ns int[], age age, b bit(3), day date, x numeric,"
            " wait interval DEFAULT '1 day')"
        )
        self.assert_refused("holds integers", "sink/strict", "SELECT 1 AS id, [1.5, 2.5] AS ns")
        self.assert_refused("holds integers", "sink/strict", "SELECT 1 AS id, 1.5 AS age")
        self.assert_refused("holds dates", "sink/strict", "SELECT 1 AS id, TIMESTAMP '2020-01-01 22:00:00' AS day")
        statement = "INSERT INTO sink.public.strict (id, b, x) VALUES (1, '101', CAST('1e-20' AS DOUBLE))"
        self.cluster.run(shlex.join(["sql", statement]))
        self.assertEqual(self.execute("SELECT b::text, x = 1e-20, wait::text FROM strict"), [("101", True, "1 day")])

        self.execute("CREATE TABLE child (id int REFERENCES strict ON DELETE CASCADE)")
        self.assert_refused("would change `child`", "sink/strict", "SELECT 1 AS id", "overwrite")

    def test_postgresql_keeps_the_digits_of_floats_and_the_rows_behind_partitions_and_views(self):
        for statement in [
            "CREATE DOMAIN count AS int",
            "CREATE TABLE parted (id int PRIMARY KEY, x numeric, ns count[], t time, c name) PARTITION BY RANGE (id)",
            "CREATE TABLE part PARTITION OF parted FOR VALUES FROM (0) TO (9)",
            "CREATE VIEW shown AS SELECT * FROM parted",
        ]:
            self.execute(statement)
        self.load("sink/parted", "SELECT 1 AS id, CAST(1234567 AS REAL) AS x, [1, 2] AS ns", "overwrite")
        self.assertEqual(self.execute("SELECT x::text, ns::text FROM parted"), [("1234567", "{1,2}")])
        self.assert_refused("holds integers", "sink/parted", "SELECT 2 AS id, [1.5] AS ns")
        self.assert_refused("holds times of day", "sink/parted", "SELECT 2 AS id, TIMESTAMP '2020-01-01 22:00:00' AS t")
        self.assert_refused("cuts off long text", "sink/parted", "SELECT 2 AS id, 'a' AS c")
        self.execute("CREATE TABLE detail (id int REFERENCES part ON DELETE CASCADE)")
        self.assert_refused("would change `detail`", "sink/parted", "SELECT 1 AS id", "overwrite")
        self.assert_refused("behind this view", "sink/shown", "SELECT 1 AS id", "overwrite")

    def test_a_lost_reply_to_the_commit_adds_the_rows_once(self):
        self.relay.lost_commits = 1
        self.load("relayed/once", "SELECT 1 AS id")
        self.assertEqual((self.relay.lost_commits, self.execute("SELECT * FROM once")), (0, [(1,)]))

    def test_a_killed_worker_and_a_killed_coordinator_add_the_rows_once_in_full_tier(self):
        self.execute("CREATE TABLE gated (id int CHECK (pg_advisory_lock_shared(1)::text = ''))")
        with self.blocked_extraction(self.submit("sink/gated", "SELECT * FROM range(1000) t(id)")) as job:
            first = self.wait_for_query()
            self.cluster.kill(self.cluster.workers[-1])
            self.cluster.add_worker("")
            self.wait_for_query(first)
            self.cluster.kill(self.cluster.coordinators[1])
        self.cluster.start_coordinator(1)
        self.cluster.wait_until(lambda: self.cluster.run("cluster status", None).returncode == 0, "a leader")
        self.cluster.finish(job)
        self.assertEqual(self.execute("SELECT count(*), count(DISTINCT id) FROM gated"), [(1000, 1000)])

    def test_predictions_in_full_tier(self):
        self.run_locally(f"run {self.write_job('scorer', table='accounts')} --workers 1")
        self.run_locally(
            "predict scorer@1 --table t=connection://crm/accounts --keep id "
            "--to connection://sink/guesses --mode append"
        )
        self.assertEqual(self.execute("SELECT count(DISTINCT id), count(prediction) FROM guesses"), [(300, 300)])

    def test_pyspark_in_full_tier(self):
        self.enterContext(sheaf.cluster(threads=1))
        spark = self.enterContext(sheaf.spark.session())
        self.execute("CREATE TABLE wide AS SELECT i AS id, md5(i::text) AS code FROM generate_series(1, 100000) i")
        wide = spark.read.jdbc("connection://relayed", "wide")
        before = self.relay.received_bytes
        self.assertEqual([row.id for row in wide.where("id = 5").collect()], [5])
        self.assertLess(self.relay.received_bytes - before, 1_000_000)

        writer = wide.where(wide.id < 3).select("id").write
        writer.jdbc("connection://sink", "Picked")
        writer.jdbc("connection://sink", "picked", mode="ignore")
        writer.jdbc("connection://sink", "picked", mode="append")
        with self.assertRaisesRegex(Exception, "already exists"):
            writer.jdbc("connection://sink", "picked", mode="error")
        self.assertEqual(self.execute("SELECT id FROM picked ORDER BY id"), [(1,), (1,), (2,), (2,)])
