"""ANSI mode, time zones, labels and cancellation of PySpark sessions. The module runs with each supported client."""

import datetime
import os
import signal
import subprocess
import sys
import threading
import time
import zoneinfo
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pyarrow as pa
import pyspark
from pyspark.errors import PySparkException
from pyspark.sql import functions as F
from pyspark.testing import assertDataFrameEqual
from pyspark_case import SessionCase

import sheaf
from sheaf._cluster import select_cluster
from sheaf._program import call_json

ANSI = "spark.sql.ansi.enabled"
ZONE = "spark.sql.session.timeZone"
TOKYO = zoneinfo.ZoneInfo("Asia/Tokyo")
INSTANT = datetime.datetime(2024, 1, 2, 3, tzinfo=TOKYO)


def ask_cluster(*arguments):
    return call_json(arguments, env=select_cluster(None).env())


def wait_for(find):
    deadline = time.monotonic() + 120
    while not (found := find()):
        if time.monotonic() > deadline:
            raise TimeoutError(find)
        time.sleep(0.05)
    return found


class Libraries(SessionCase):
    def test_each_client_has_the_types_and_the_helpers_of_classic_spark(self):
        self.assertIsInstance(self.spark, pyspark.sql.SparkSession)
        observation = pyspark.sql.Observation()
        rows = self.spark.range(3).observe(observation, F.sum("id").alias("total"))
        self.assertEqual(observation.get, {"total": 3})
        assertDataFrameEqual(rows, rows.orderBy(F.desc("id")))
        self.assertRaisesRegex(PySparkException, "DIFFERENT_ROWS", assertDataFrameEqual, rows, rows.limit(2))

    def test_each_client_has_foreach_and_write_to_in_full_tier(self):
        file = Path("visited").resolve()

        def visit(row):
            with file.open("a") as lines:
                lines.write(f"{row.id}\n")

        self.spark.range(25_000).foreach(visit)
        self.assertCountEqual(map(int, file.read_text().split()), range(25_000))
        self.spark.range(2).writeTo("created").create()
        self.assertEqual(self.spark.table("created").count(), 2)


class Settings(SessionCase):
    def test_a_frame_keeps_the_settings_of_its_definition(self):
        rows = self.spark.createDataFrame([("n/a", INSTANT)], "s string, at timestamp")
        strict = rows.select(F.col("s").cast("int"))
        self.spark.conf.set(ANSI, False)
        self.spark.conf.set(ZONE, TOKYO.key)
        lenient = rows.withColumns({"s": F.col("s").cast("int"), "local": F.hour("at")})
        self.assertRaisesRegex(PySparkException, "n/a", strict.collect)

        self.spark.conf.unset(ANSI)
        self.spark.sql(f"SET {ZONE} = UTC")
        found = lenient.select("s", "local", F.hour("at")).first()
        self.assertEqual(found, (None, INSTANT.hour, INSTANT.astimezone(datetime.UTC).hour))

    def test_literals_previews_and_pandas_have_the_local_time(self):
        self.spark.conf.set(ZONE, TOKYO.key)
        rows = self.spark.range(1).select(F.lit(INSTANT).alias("at"))
        self.assertIn(f"[{INSTANT:%F %T}]", rows.select(F.array("at"))._show_string(truncate=False))
        midnight = F.pandas_udf(lambda times: times.dt.normalize(), "timestamp")
        self.assertEqual(rows.select(midnight("at")).first()[0].astimezone(TOKYO), INSTANT.replace(hour=0))

    def test_statements_have_the_settings_but_reject_an_overflow_of_a_column(self):
        self.spark.conf.set(ANSI, False)
        self.spark.conf.set(ZONE, TOKYO.key)
        self.spark.sql("CREATE TABLE events (n INT, at TIMESTAMP) USING delta")
        self.spark.sql("INSERT INTO events SELECT CAST('x' AS INT), DATE '2024-01-02'")
        self.spark.sql("UPDATE events SET n = coalesce(CAST('x' AS BIGINT), 1) WHERE hour(at) = 0")
        for statement in ("UPDATE events SET n = 3000000000", "INSERT INTO events SELECT 3000000000, NULL"):
            self.assertRaisesRegex(PySparkException, "3000000000", self.spark.sql, statement)
        found = self.spark.table("events").select("n", F.unix_seconds("at")).collect()
        self.assertEqual(found, [(1, INSTANT.replace(hour=0).timestamp())])

    def test_a_nested_time_is_not_converted_in_utc(self):
        self.spark.conf.set(ZONE, TOKYO.key)
        self.spark.sql("CREATE TABLE visits USING delta AS SELECT array(now()) AS times")
        update = "UPDATE visits SET times = array({} '2024-01-02')"
        self.assertRaisesRegex(PySparkException, "CAST the value", self.spark.sql, update.format("DATE"))
        self.spark.sql(update.format("TIMESTAMP"))
        self.assertEqual(self.spark.table("visits").first().times[0].astimezone(TOKYO), INSTANT.replace(hour=0))

    def test_time_travel_takes_a_local_time(self):
        for count, hour in [(1, 1), (2, 5)]:
            self.spark.range(count).write.save("versions", "delta", "overwrite")
            committed = INSTANT.replace(hour=hour).timestamp()
            os.utime(f"versions/_delta_log/{count - 1:020}.json", (committed, committed))
        table = f"delta.`{Path('versions').resolve()}`"
        local = f"{INSTANT:%F %T}"
        for zone, text in [("UTC", INSTANT), ("-03:00", INSTANT), ("+09:00", local), ("JST", local)]:
            self.spark.conf.set(ZONE, zone)
            self.assertEqual(self.spark.read.load("versions", "delta", timestampAsOf=str(text)).count(), 1)
            rows = self.spark.sql(f"SELECT * FROM {table} TIMESTAMP AS OF '{text}'")
            self.spark.conf.set(ZONE, "Europe/Paris")
            self.assertEqual(rows.count(), 1)

        self.spark.conf.set(ZONE, TOKYO.key)
        self.spark.sql(f"RESTORE {table} TO TIMESTAMP AS OF '{local}'")
        self.assertEqual(self.spark.table(table).count(), 1)

    def test_a_published_pipeline_keeps_the_settings(self):
        from pyspark.ml import Pipeline
        from pyspark.ml.feature import SQLTransformer, VectorAssembler
        from pyspark.ml.regression import LinearRegression

        from sheaf.spark.ml import publish

        self.spark.conf.set(ANSI, False)
        self.spark.conf.set(ZONE, TOKYO.key)
        rows = self.spark.range(8).selectExpr("'n/a' AS s", "timestamp_seconds(id * 3600) AS at", "id + 9 AS label")
        prepare = SQLTransformer(statement="SELECT *, coalesce(int(s), hour(at)) AS h FROM __THIS__")
        stages = [prepare, VectorAssembler(inputCols=["h"], outputCol="features"), LinearRegression()]
        fitted = Pipeline(stages=stages).fit(rows)
        self.assertEqual(fitted.stages[-1].summary.numInstances, 8)
        name = publish(fitted, "hours", rows)
        # PySpark 4.0's test helpers set PYARROW_IGNORE_TIMEZONE, with which Arrow takes a local time for UTC.
        request = pa.table({"s": ["?"], "at": [INSTANT.astimezone(datetime.UTC)]})
        [found] = sheaf.model(name).predict(request)["prediction"].to_pylist()
        self.assertAlmostEqual(found, INSTANT.hour, places=3)

    def test_partitions_are_pruned_with_the_settings(self):
        self.spark.sql("SELECT 1 AS n, DATE '2024-01-02' AS day").write.partitionBy("day").parquet("days")
        hint = f"/*+ SESSION(time_zone = '{TOKYO.key}') */"
        sql = f"{hint} SELECT n FROM days WHERE day = to_date(TIMESTAMP '{INSTANT}')"
        days = Path("days").resolve()
        row = call_json(["sql", sql, "--dialect=spark", f"--table=days={days}"], env=select_cluster(None).env([days]))
        self.assertEqual(row, {"n": 1})


class Programs(SessionCase):
    def block_in_udf(self, name):
        """Returns a frame that waits while a file is empty, and that file, which its UDF creates."""
        started = Path(name).resolve()
        self.addCleanup(started.write_text, "continue")

        def block(value):
            if value == 12345:
                started.touch()
                while started.exists() and not started.read_text():
                    time.sleep(0.05)
            return value

        return self.spark.range(12345, 12346).select(F.udf(block, "long")("id").alias("id")), started

    def test_usage_has_the_line_of_each_action(self):
        self.spark.conf.set("spark.app.name", "daily report")
        line = sys._getframe().f_lineno
        self.spark.range(1000).write.parquet("numbers")
        self.spark.read.parquet("numbers").groupBy(F.col("id") % 3).count().collect()

        def list_actions():
            programs = [program for program in ask_cluster("usage")["programs"] if program["name"] == "daily report"]
            return {entry["action"] for program in programs for entry in program["actions"]}

        file = Path(__file__).name
        wait_for(lambda: f"collect at {file}:{line + 2}" in list_actions())
        self.assertIn(f"parquet at {file}:{line + 1}", list_actions())
        names = [job["name"] for job in ask_cluster("jobs", "list")]
        self.assertIn(f"daily report: parquet at {file}:{line + 1}", names)

    def test_ctrl_c_cancels_a_write(self):
        rows, started = self.block_in_udf("writing")
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        threading.Thread(target=lambda: wait_for(started.exists) and os.kill(os.getpid(), signal.SIGINT)).start()
        self.assertRaises(KeyboardInterrupt, rows.write.parquet, "unwritten")
        wait_for(lambda: ask_cluster("jobs", "list", "--state=cancelled"))

        started.write_text("continue")
        self.assertEqual(self.spark.range(3).count(), 3)
        self.assertFalse(Path("unwritten/_SUCCESS").exists())

    def test_only_the_queries_with_a_tag_are_cancelled(self):
        rows, started = self.block_in_udf("querying")
        pool = ThreadPoolExecutor(1)
        pool.submit(self.spark.addTag, "slow")
        result = pool.submit(rows.collect)
        wait_for(started.exists)
        self.assertEqual(self.spark.interruptTag("other"), [])
        self.assertEqual(len(self.spark.interruptTag("slow")), 1)
        self.assertRaisesRegex(PySparkException, "cancelled", result.result)

    def test_an_action_that_waits_for_a_cache_is_cancelled(self):
        rows, started = self.block_in_udf("caching")
        first = ThreadPoolExecutor(1).submit(rows.cache().collect)
        wait_for(started.exists)
        pool = ThreadPoolExecutor(1)
        pool.submit(self.spark.addTag, "waiting")
        second = pool.submit(rows.collect)
        wait_for(lambda: self.spark.interruptTag("waiting"))
        self.assertRaisesRegex(PySparkException, "cancelled", second.result, timeout=120)
        started.write_text("continue")
        self.assertEqual(first.result(), [(12345,)])


class Clients(SessionCase):
    def test_the_calls_that_differ_between_clients(self):
        from pyspark.ml.feature import StringIndexer

        # Rows above this size are sent as an artifact.
        self.spark.conf.set("spark.sql.session.localRelationCacheThreshold", 1)
        context = pyspark.SQLContext(self.spark.sparkContext)
        context.registerDataFrameAsTable(context.createDataFrame([("a", [1])], "s string, v array<int>"), "letters")
        self.assertEqual(context.tableNames(), ["letters"])
        self.assertEqual(context.newSession().tableNames(), [])
        self.assertEqual(StringIndexer(inputCol="s", outputCol="i").fit(context.table("letters")).labels, ["a"])

    def test_another_version_gets_the_command_that_replaces_it(self):
        Path("old/pyspark/jars").mkdir(parents=True)
        Path("old/pyspark/__init__.py").touch()
        Path("old/pyspark/version.py").write_text("__version__ = '3.5.1'")
        script = f"import sys; sys.path[:0] = {['old', *sys.path]}; import sheaf.spark"
        error = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True).stderr
        self.assertRegex(error, r"3\.5\.1 is installed; run .* pip install 'pyspark\[connect\]>=4.0,<4.4'\n$")
