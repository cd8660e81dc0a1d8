"""What PySpark programs may delete: tables, partitions and staged files, and the settings that decide it.

The expected tables, errors and settings are those of `spark-submit` of classic Spark 4.3.
"""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import unittest
import warnings
from pathlib import Path
from unittest import mock

import pyarrow as pa
import pyarrow.parquet as pq
import pyspark
from program import PROGRAM
from pyspark.errors import AnalysisException, PySparkException, UnsupportedOperationException
from pyspark.ml.linalg import Vectors
from pyspark.sql import SparkSession
from pyspark.sql.functions import udf
from pyspark_case import SessionCase
from query_cluster import start_cluster

import sheaf
from sheaf.spark import _directories
from sheaf.spark._deployment import read_properties
from sheaf.spark._errors import PathExistsError

MODE = "spark.sql.sources.partitionOverwriteMode"


def put(name, text=""):
    path = Path(name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


class Tables(SessionCase):
    def setUp(self):
        super().setUp()
        self.warehouse = Path(self._testMethodName)
        self.spark.conf.set("spark.sql.warehouse.dir", str(self.warehouse))
        self.rows = self.spark.range(2).coalesce(1)

    def test_a_folder_that_is_no_table_is_never_changed(self):
        put(self.warehouse / "sales/2024.csv", "a\n1\n")
        self.rows.write.parquet(str(self.warehouse / "output"))
        before = sorted(self.warehouse.rglob("*"))
        for name in ("sales", "output"):
            self.assertFalse(self.spark.catalog.tableExists(name))
            with self.assertWarnsRegex(UserWarning, "DROP TABLE leaves"):
                self.spark.sql(f"DROP TABLE IF EXISTS {name}")
                self.assertRaisesRegex(AnalysisException, "NOT_FOUND", self.spark.sql, f"DROP TABLE {name}")
            for mode in ("overwrite", "append", "ignore", "error"):
                with self.assertRaisesRegex(AnalysisException, "LOCATION_ALREADY_EXISTS"):
                    self.rows.write.saveAsTable(name, mode=mode)
            with self.assertRaisesRegex(AnalysisException, "LOCATION_ALREADY_EXISTS"):
                self.spark.sql(f"CREATE TABLE IF NOT EXISTS {name} AS SELECT 1")
        self.assertEqual(sorted(self.warehouse.rglob("*")), before)

    def test_drop_removes_only_the_table_that_it_names(self):
        (self.warehouse / "t").mkdir(parents=True)
        for mode in ("error", "overwrite", "append"):
            self.rows.write.saveAsTable("t", mode=mode)
        self.rows.createTempView("t")
        self.assertEqual(self.spark.table("default.t").count(), 4)
        for name in ("spark_catalog.t", "default.`default.t`"):
            self.assertRaises(PySparkException, self.spark.sql, f"DROP TABLE {name}")
        other = put("elsewhere" / self.warehouse / "t/part-00000.parquet")
        with contextlib.chdir("elsewhere"):
            self.spark.sql("DROP TABLE default.t PURGE")
        self.assertEqual(os.listdir(self.warehouse), ["_sheaf-catalog"])
        self.assertTrue(other.exists())
        self.assertEqual(self.spark.table("t").count(), 2)

    def test_a_table_without_a_marker_works_and_is_archived_before_it_is_removed(self):
        for name in "ab":
            put(self.warehouse / name / "_SUCCESS")
            pq.write_table(pa.table({"id": [7]}), self.warehouse / name / "part-00000.parquet")
        self.rows.write.saveAsTable("a", mode="append")
        self.assertEqual(self.spark.table("a").collect(), [(7,), (0,), (1,)])
        with self.assertWarnsRegex(UserWarning, "its files are kept"):
            self.spark.sql("DROP TABLE a")
            for _ in range(2):
                self.rows.write.saveAsTable("b", mode="overwrite")
        self.assertEqual([table.name for table in self.spark.catalog.listTables()], ["b"])
        for name, path in zip("ab", sorted(self.warehouse.glob(".*")), strict=True):
            self.assertTrue(path.name.startswith(f".{name}-"))
            self.assertEqual(pq.read_table(path / "part-00000.parquet.kept")[0].to_pylist(), [7])

    def test_a_partition_of_an_old_table_keeps_its_leading_zero(self):
        put(self.warehouse / "t/_SUCCESS")
        pq.write_table(pa.table({"id": [7]}), put(self.warehouse / "t/zip=01067/part-00000.parquet"))
        self.assertEqual(self.spark.table("t").collect(), [(7, "01067")])

    def test_an_old_table_that_arrives_later_takes_strings_in_its_partitions(self):
        self.spark.sql("CREATE DATABASE earlier")
        put(self.warehouse / "t/_SUCCESS")
        pq.write_table(pa.table({"id": [7]}), put(self.warehouse / "t/zip=10115/part-00000.parquet"))
        self.spark.sql("SELECT '01067' AS zip, 8L AS id").write.saveAsTable("t", mode="append")
        self.assertCountEqual(self.spark.table("t").collect(), [(7, "10115"), (8, "01067")])

    def test_a_table_is_dropped_by_removing_its_folder_but_not_as_a_view(self):
        self.rows.createTempView("source")
        self.spark.sql("CREATE TABLE t AS TABLE source")
        self.spark.sql("DROP VIEW IF EXISTS t")
        self.assertEqual(self.spark.table("t").count(), 2)
        shutil.rmtree(self.warehouse / "t")
        self.assertFalse(self.spark.catalog.tableExists("t"))

    def test_a_table_has_success_and_keeps_negative_zero(self):
        for mode in ("overwrite", "append"):
            self.spark.createDataFrame([(-0.0,)], "x double").write.saveAsTable("t", mode=mode)
        files = [path for path in self.warehouse.glob("t/**/*") if path.is_file()]
        self.assertIn(self.warehouse / "t/_SUCCESS", files)
        self.assertEqual({path.suffix for path in files if path.stat().st_size}, {".parquet"})
        self.assertEqual(str(pq.read_table(self.warehouse / "t")["x"].to_pylist()), "[-0.0, -0.0]")

    def test_an_overwrite_of_its_own_input_loses_no_append_in_full_tier(self):
        self.rows.write.parquet("raced")
        late = str(Path("raced/part-late.parquet").resolve())

        def append(value):
            pq.write_table(pa.table({"id": [9]}), late)
            return value

        rows = self.spark.read.parquet("raced").select(udf(append, "long")("id").alias("id"))
        self.assertRaisesRegex(PySparkException, "conflict with another", rows.write.parquet, "raced", "overwrite")
        self.assertCountEqual(pq.read_table("raced")["id"].to_pylist(), [0, 1, 9])

    def test_a_table_keeps_the_types_of_its_frame(self):
        rows = self.spark.createDataFrame([(Vectors.dense(0.5),)], ["v"])
        rows = rows.selectExpr("v", "array(1) AS a", "TIMESTAMP_NTZ'2026-05-01' AS n")
        for _ in range(2):
            rows.write.saveAsTable("t", mode="append")
        stored = self.spark.table("t")
        self.assertEqual((stored.dtypes, stored.collect()), (rows.dtypes, rows.collect() * 2))

    def test_a_remote_cluster_leaves_the_tables_in_a_local_warehouse_in_full_tier(self):
        put(self.warehouse / "t/_SUCCESS")
        pq.write_table(pa.table({"id": [7]}), self.warehouse / "t/part-00000.parquet")
        self.spark.stop()
        remote = self.enterContext(start_cluster(put("lake/empty").parent.resolve(), 1, 1, "1GiB"))
        self.enterContext(mock.patch.dict(os.environ, SHEAF_SECRET=remote.environment["SHEAF_SECRET"]))
        spark = self.enterContext(sheaf.spark.session(sheaf.cluster(address=remote.addresses)))
        spark.range(5, 6).write.saveAsTable("t")

        spark.conf.set("spark.sql.warehouse.dir", str(self.warehouse))
        old = spark.table("t")
        spark.range(2).write.saveAsTable("t", mode="append")
        self.assertEqual(old.collect(), [(7,), (0,), (1,)])
        spark.sql("CREATE TABLE z PARTITIONED BY (zip) AS SELECT max(id) AS id, '01067' AS zip FROM t")
        self.assertEqual(spark.sql("SELECT * FROM z").collect(), [(7, "01067")])
        with self.assertWarnsRegex(UserWarning, "its files are kept"):
            spark.sql("DROP TABLE t")
        self.assertRaises(AnalysisException, lambda: spark.sql("SELECT * FROM t").collect())
        self.assertEqual(remote.query("FROM t")[0].to_pylist(), [5])

    def test_a_newer_catalog_is_rejected_by_name(self):
        put(self.warehouse / "_sheaf-catalog/000000001.json", '{"format_version": 2}')
        for action in (self.spark.table, self.rows.write.mode("overwrite").saveAsTable):
            self.assertRaisesRegex(PySparkException, "catalog.* format version 2", action, "t")
        self.assertRaisesRegex(PySparkException, "format version 2", self.spark.sql, "DROP TABLE t")
        self.assertEqual(os.listdir(self.warehouse), ["_sheaf-catalog"])

    def test_the_default_warehouse_is_sparks_until_the_store_has_a_catalog(self):
        self.spark.conf.unset("spark.sql.warehouse.dir")
        self.rows.write.saveAsTable("t")
        self.assertEqual(self.spark.read.parquet("spark-warehouse/t").collect(), [(0,), (1,)])
        shutil.rmtree("spark-warehouse")

        sheaf.sql("CREATE DATABASE shop")
        self.rows.write.saveAsTable("t", "delta")
        self.spark.range(1, 3).createTempView("predictions")
        merge = "MERGE INTO t USING predictions ON t.id = predictions.id WHEN NOT MATCHED THEN INSERT *"
        self.assertEqual(self.spark.sql(merge).first().num_inserted_rows, 1)
        self.assertEqual(sheaf.sql("SELECT id FROM t ORDER BY id")[0].to_pylist(), [0, 1, 2])
        self.assertEqual(self.spark.read.option("versionAsOf", 0).table("t").count(), 2)
        self.assertEqual(self.spark.sql("SELECT * FROM t EXCEPT SELECT * FROM t VERSION AS OF 0").collect(), [(2,)])

    def test_an_append_keeps_the_partitioning(self):
        rows = self.spark.sql("SELECT 1 AS id, 'a' AS p, 'b' AS q")
        rows.write.saveAsTable("flat")
        rows.write.saveAsTable("t", partitionBy=["p", "q"])
        for name, columns in [("flat", ["p"]), ("t", ["p"]), ("t", ["q", "p"])]:
            with self.assertRaisesRegex(AnalysisException, "partition columns"):
                rows.write.saveAsTable(name, mode="append", partitionBy=columns)
        # Spark also rejects an append without partitionBy, but release 0.4.0 accepted it.
        for columns in (None, ["P", "q"]):
            rows.write.saveAsTable("t", mode="append", partitionBy=columns)
        self.assertEqual([file.parent.name for file in self.warehouse.glob("t/**/*.parquet")], ["q=b"] * 3)
        self.assertEqual(self.spark.table("t").collect(), [(1, "a", "b")] * 3)

    def test_the_working_directory_is_not_an_output(self):
        notes = put("project/notes.txt")
        with contextlib.chdir("project"), self.assertRaisesRegex(AnalysisException, "the working directory"):
            self.rows.write.parquet("./", mode="overwrite")
        self.assertTrue(notes.exists())


SCRIPT = """
import os
import units
from pyspark.sql import SparkSession, functions as F

SparkSession.builder.config("spark.t.builder", "builder").getOrCreate().stop()
spark = SparkSession.builder.getOrCreate()
print(*(spark.conf.get(f"spark.t.{name}", "none") for name in ("builder", "defaults", "file", "both")))
print(spark.range(1).select(F.udf(units.read)("id")).first()[0])
"""


class Settings(SessionCase):
    def assert_partitions_stay(self, spark, **options):
        old = put("out/p=a/part-0.parquet")
        replaced = put("out/p=b/old.parquet")
        spark.sql("SELECT 1 AS id, 'b' AS p").write.options(**options).parquet("out", "overwrite", "p")
        self.assertEqual((old.exists(), replaced.exists(), len(list(replaced.parent.iterdir()))), (True, False, 1))

    def test_a_failed_dynamic_overwrite_replaces_no_partition(self):
        def write(query):
            self.spark.sql(query).write.option("partitionOverwriteMode", "dynamic").parquet("days", "overwrite", "p")

        write("SELECT * FROM VALUES (1, 'a'), (2, 'b') AS t(id, p)")
        # The directory of the last partition cannot be created.
        Path("days/p=c").symlink_to("absent")
        query = "SELECT * FROM VALUES (3, 'a'), (4, 'c') AS t(id, p)"
        self.assertRaisesRegex(PySparkException, "p=c", write, query)
        Path("days/p=c").unlink()
        # The link has prevented the rollback too, so the next commit makes that.
        write("SELECT 5 AS id, 'b' AS p")
        self.assertCountEqual(pq.read_table("days")["id"].to_pylist(), [1, 5])
        put("days/p=a/_SUCCESS")
        write(query)
        self.assertCountEqual(pq.read_table("days")["id"].to_pylist(), [3, 4, 5])
        self.assertEqual(list(Path("days").rglob("*.json")), [])

    def test_the_options_of_a_delta_writer_replace_partitions_and_columns(self):
        def write(query, **options):
            self.spark.sql(query).write.save("lake", "delta", "overwrite", **options)
            return sorted(map(tuple, self.spark.read.load("lake", "delta").collect()))

        write("SELECT * FROM VALUES (1, 'a'), (2, '$b') AS t(id, p)", partitionBy="p")
        rows = write("SELECT 3 AS id, 'a' AS p, true AS new", partitionOverwriteMode="dynamic", mergeSchema=True)
        self.assertEqual(rows, [(2, "$b", None), (3, "a", True)])
        self.assertEqual(write("SELECT 4 AS id, 'a' AS p LIMIT 0", replaceWhere="p = '$b'"), [(3, "a", True)])
        self.assertEqual(write("SELECT 'x' AS id", overwriteSchema=True), [("x",)])

    def test_dynamic_overwrite_from_the_environment_is_not_dropped(self):
        file = put("home/conf/spark-defaults.conf", f"{MODE} dynamic\n")
        self.spark.stop()
        for name, value in [
            ("SPARK_CONF_DIR", "home/conf"),
            ("SPARK_HOME", "home"),
            ("SPARK_SUBMIT_OPTS", f"-Xmx1g -D{MODE}=dynamic"),
            ("PYSPARK_SUBMIT_ARGS", f"--master local --conf {MODE}=dynamic pyspark-shell"),
            ("PYSPARK_SUBMIT_ARGS", f"--properties-file {file} pyspark-shell"),
            ("PYSPARK_SUBMIT_ARGS", f"--driver-java-options '-D{MODE}=dynamic' pyspark-shell"),
        ]:
            # As under the launcher, a session exists before the script changes its environment.
            with self.subTest(value), SparkSession.builder.getOrCreate(), mock.patch.dict(os.environ, {name: value}):
                self.assert_partitions_stay(SparkSession.builder.getOrCreate())
                self.assert_partitions_stay(SparkSession.builder.getOrCreate().newSession())

    def test_dynamic_overwrite_from_the_program_is_not_dropped(self):
        self.assert_partitions_stay(self.spark, partitionOverwriteMode="dynamic")
        refused = SparkSession.builder.config("spark.sql.caseSensitive", "true").config(MODE, "dynamic")
        for change in (
            lambda: self.spark.conf.set(MODE, "dynamic"),
            lambda: self.spark.sql(f"SET {MODE} = dynamic"),
            lambda: pyspark.SparkContext(conf=pyspark.SparkConf().set(MODE, "dynamic")),
            lambda: self.assertRaises(UnsupportedOperationException, refused.getOrCreate),
            lambda: SparkSession(pyspark.SparkContext(), options={MODE: "dynamic"}),
        ):
            self.spark.conf.unset(MODE)
            change()
            self.assert_partitions_stay(self.spark)

    def test_a_new_session_has_the_settings_of_the_builder_which_an_option_overrides(self):
        sibling = SparkSession.builder.config(MODE, "dynamic").getOrCreate().newSession()
        self.assert_partitions_stay(sibling)
        writer = sibling.sql("SELECT 1 AS id, 'b' AS p").write.option("partitionOverwriteMode", "static")
        writer.parquet("out", "overwrite", "p")
        self.assertEqual([path.name for path in Path("out").glob("p=*")], ["p=b"])

    def test_ignored_settings_give_a_warning_unless_they_are_harmless(self):
        put("shared/spark-defaults.conf", "spark.sql.session.timeZone Asia/Edo\nspark.sql.warehouse.dir hdfs:///w")
        with warnings.catch_warnings(record=True) as caught, mock.patch.dict(os.environ, SPARK_CONF_DIR="shared"):
            warnings.simplefilter("always", UserWarning)
            SparkSession.builder.getOrCreate()
            for key in ("sql.adaptive.enabled", "executor.memory", "shop.stage", "hadoop.fs.s3a.secret.key"):
                self.spark.conf.set(f"spark.{key}", "hidden")
        zone, key = (str(warning.message) for warning in caught if warning.category is UserWarning)
        self.assertRegex(zone, "timeZone.*shared/spark-defaults.conf")
        self.assertRegex(key, "^(?!.*hidden).*s3a.secret.key")
        self.assertEqual(self.spark.sql("SELECT 1").collect(), [(1,)])

    def test_properties_are_parsed_as_in_spark(self):
        lines = ["# comment \\", "spark.a   one two  ", "  spark.b=x=y # z", "! other", "spark.c : a,\\", "    b"]
        lines += [r"spark.d C:\\d\u00e9\tü", "spark.e", "other.key 1"]
        expected = {"spark.a": "one two", "spark.b": "x=y # z", "spark.c": "a,b", "spark.d": "C:\\dé\tü", "spark.e": ""}
        self.assertEqual(read_properties(put("a.conf", "\r\n".join(lines))), expected)

    def test_the_command_line_outlives_the_first_session_and_reaches_a_udf(self):
        put("job/main.py", SCRIPT)
        put("job/lib/units.py", "import os\ndef read(_): return os.environ.get('UNIT')")
        put("job/spark-defaults.conf", "spark.t.defaults defaults")
        put("job/own.conf", "spark.t.file file\nspark.t.both file\nspark.executorEnv.UNIT kg")
        options = "--workers 1 --conf spark.t.both=conf --properties-file own.conf --py-files lib/units.py main.py"
        env = os.environ | {"PYSPARK_DRIVER_PYTHON": sys.executable, "SPARK_CONF_DIR": "."}
        output = subprocess.check_output([PROGRAM, "spark-submit", *options.split()], cwd="job", env=env, text=True)
        self.assertEqual(output, "none none file conf\nkg\n")


class LocalCommits(unittest.TestCase):
    def setUp(self):
        self.target = Path(self.enterContext(tempfile.TemporaryDirectory()), "out")
        self.commit("error", "b")

    def commit(self, mode, *files):
        with tempfile.TemporaryDirectory() as folder:
            for file in files:
                put(Path(folder, "source", file))
            _directories.commit_directory(Path(folder, "source"), self.target, mode)

    def list_files(self, pattern="*"):
        return sorted(path.name for path in self.target.parent.rglob(pattern) if path.is_file())

    @contextlib.contextmanager
    def die_after(self, function, replacement):
        """Ends a commit as a kill does, which releases the lock and removes nothing."""

        def die(*arguments):
            replacement(*arguments)
            raise SystemExit

        release = mock.patch.object(_directories.ScratchDirectory, "release", lambda own, _: os.close(own._lock))
        with release, mock.patch.object(_directories, function, die), self.assertRaises(SystemExit):
            yield

    def test_only_overwrite_replaces_the_output_of_a_faster_writer(self):
        self.assertRaises(PathExistsError, self.commit, "error", "c")
        self.assertEqual(self.list_files(), ["b"])
        self.commit("overwrite", "c")
        self.assertEqual(self.list_files(), ["c"])

    def test_replaced_files_leave_with_the_exchange(self):
        self.commit("overwrite", "old.parquet")
        with self.die_after("_exchange", _directories._exchange):
            self.commit("overwrite", "new.parquet")
        self.assertEqual(self.list_files("*.parquet"), ["new.parquet"])

    def test_files_from_another_mount_are_no_data_and_are_removed_after_a_kill(self):
        self.enterContext(mock.patch.object(_directories, "_can_rename", return_value=False))
        with self.die_after("sync", _directories.sync):
            self.commit("overwrite", "p=1/part-0.parquet")
        self.assertEqual(self.list_files("part-*"), ["part-0.parquet.staged"])
        self.commit("overwrite", "p=1/part-0.parquet")
        self.assertEqual(self.list_files("part-*"), ["part-0.parquet"])
        self.assertEqual(os.listdir(self.target.parent), ["out"])

    def test_an_output_is_restored_after_a_kill_between_two_renames(self):
        self.enterContext(mock.patch.object(_directories, "_exchange", return_value=False))
        rename_all = _directories._rename_all
        with self.die_after("_rename_all", lambda moves: rename_all(moves[:1])):
            self.commit("overwrite", "c")
        self.assertRaises(PathExistsError, self.commit, "error", "d")
        self.assertEqual(os.listdir(self.target), ["b"])
        self.commit("overwrite", "c")
        self.assertEqual(self.list_files(), ["c"])

    def test_the_staging_of_a_live_run_and_a_folder_of_a_similar_name_stay(self):
        put(self.target.parent / ".sheaf-staging-notes/a/mine")
        with _directories._open_staging(self.target) as staging:
            live = put(staging / "new/file")
            self.commit("overwrite", "c")
            self.assertTrue(live.exists())
        self.assertEqual(self.list_files(), ["c", "mine"])
