"""The effects of PySpark's writes on caches, other partitions and local times.

Each line of `pyspark_write_answers.jsonl` is a program: statements, and expressions with the answers of Spark 4.3.
"""

import contextlib
import glob
import os
import shutil
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.errors import AnalysisException, UnsupportedOperationException
from pyspark_case import SessionCase
from pyspark_programs import make_namespace, read_answers

PROGRAMS = read_answers(Path(__file__).with_name("pyspark_write_answers.jsonl"))
MODE = "spark.sql.sources.partitionOverwriteMode"
ZONE = "spark.sql.session.timeZone"


def describe(value):
    if not hasattr(value, "collect"):
        return str(value)
    rows = sorted(str(tuple(row)) for row in value.collect())
    return " ".join([value.schema.simpleString().removeprefix("struct"), *rows])


class WriteEffects(SessionCase):
    def values(self, rows):
        return self.spark.sql(f"SELECT * FROM VALUES {rows} t(a, p)")

    def assert_rejected(self, words):
        return self.assertRaisesRegex(UnsupportedOperationException, words)

    def assert_programs(self, *names):
        for name in names:
            self.spark.conf.unset(MODE)
            self.spark.catalog.clearCache()
            variables = make_namespace(self.spark) | {"os": os, "values": self.values, "MODE": MODE, "ZONE": ZONE}
            variables |= {"name": name, "path": os.path.abspath(name), "sql": self.spark.sql}
            variables |= {"glob": glob, "shutil": shutil, "pa": pa, "pq": pq}
            for step in PROGRAMS[name]:
                if isinstance(step, str):
                    exec(step, variables)
                else:
                    self.assertEqual(describe(eval(step[0], variables)), step[1], name)

    def test_a_write_below_or_beside_a_source_keeps_its_cache(self):
        self.assert_programs("x1", "x2")

    def test_other_writes_near_a_cache_in_full_tier(self):
        self.assert_programs("x3", "x4", "x11", "c5", "c6", "c9", "c12")

    def test_a_cached_selection_is_no_cache_of_its_source(self):
        self.assert_programs("a5")

    def test_other_plans_beside_a_cache_in_full_tier(self):
        self.assert_programs("a6", "b3", "b4", "b5", "b10")

    def test_a_cached_stored_view_follows_only_its_sources_in_full_tier(self):
        self.assert_programs("a3", "b1", "b2")

    def test_only_statements_that_change_a_table_renew_its_cache_in_full_tier(self):
        self.assert_programs("a4", "b6", "b11", "b12")

    def test_a_new_name_overwrites_the_files_at_its_path_in_full_tier(self):
        self.assert_programs("a9", "b7", "b8")
        with contextlib.chdir("b7"), self.assertRaisesRegex(AnalysisException, "holds the working directory"):
            self.spark.range(1).write.saveAsTable("here", mode="overwrite", path=".")

    def test_partitions_are_added_and_analyzed_in_full_tier(self):
        self.assert_programs("a21")
        for statement in ("ALTER TABLE a21 RECOVER PARTITIONS", "ANALYZE TABLE a21 COMPUTE STATISTICS FOR ALL COLUMNS"):
            self.assertEqual(self.spark.sql(statement).collect(), [])
        for statement in (
            "ALTER TABLE a21 ADD PARTITION (p = 'z') LOCATION 'z'",
            "ANALYZE TABLE no COMPUTE STATISTICS",
        ):
            self.assertRaises(AnalysisException, self.spark.sql, statement)

    def test_a_write_that_spark_would_apply_to_other_rows_is_rejected(self):
        writer = self.values("(1, 'x')").write
        writer.saveAsTable("hidden")
        self.values("(2, 'y')").createTempView("hidden")
        self.assertRaisesRegex(AnalysisException, "temporary view", writer.insertInto, "hidden", True)
        with self.assert_rejected("replaceWhere without Delta"):
            writer.saveAsTable("default.hidden", mode="overwrite", replaceWhere="p = 'x'")

    def test_a_table_of_text_files_is_reported_in_full_tier(self):
        Path("text.csv").write_text("a\n1\n")
        with self.assertWarnsRegex(UserWarning, "Sheaf's rules for text"):
            self.spark.sql("CREATE TABLE text USING csv OPTIONS (header true) LOCATION 'text.csv'")

    def test_an_append_to_delta_rounds_no_value_in_full_tier(self):
        self.spark.sql("SELECT 1 a, array(1) v, 1.50 m").write.saveAsTable("exact", "delta")
        for items in ("3.7D a", "array(2.5D) v", "1.555 m"):
            with self.assertRaisesRegex(AnalysisException, "DELTA_FAILED_TO_MERGE_FIELDS"):
                self.spark.sql(f"SELECT {items}").write.saveAsTable("exact", "delta", "append")
        self.spark.sql("SELECT 2Y a, 2.5 m").write.saveAsTable("exact", "delta", "append")
        self.assertEqual(self.spark.table("exact").count(), 2)

    def test_a_merge_reads_the_cache_of_its_source_in_full_tier(self):
        self.values("(1, 'old')").write.saveAsTable("merged", "delta")
        self.values("(1, 'new')").write.saveAsTable("staged", path="staged")
        self.spark.sql("CACHE TABLE staged")
        for file in glob.glob("staged/*.parquet"):
            os.remove(file)
        clauses = "WHEN MATCHED THEN UPDATE SET * WHEN NOT MATCHED BY SOURCE THEN DELETE"
        self.spark.sql(f"MERGE INTO merged t USING staged s ON t.a = s.a {clauses}")
        self.assertEqual(self.spark.table("merged").cache().collect(), [(1, "new")])

        self.values("(1, 'x')").write.saveAsTable("restored", "delta")
        self.spark.sql(f"MERGE INTO restored t USING merged VERSION AS OF 0 s ON t.a = s.a {clauses}")
        self.assertEqual(self.spark.table("restored").collect(), [(1, "old")])

    def test_a_checkpoint_does_not_freeze_its_source_in_full_tier(self):
        self.spark.range(1).write.save("followed", "delta")
        shutil.copytree("followed", "followed_copy")
        self.spark.range(1).write.save("followed_copy", "delta", "append")
        source = self.spark.read.load("followed", "delta")
        kept = source.localCheckpoint()
        shutil.copytree("followed_copy", "followed", dirs_exist_ok=True)
        self.assertEqual((source.count(), kept.count()), (2, 1))

    def test_a_write_renews_only_a_glob_that_had_matched_its_target(self):
        writer = self.spark.range(2).write
        writer.parquet("glob/a")
        cached = self.spark.read.parquet("glob/*").cache()
        self.assertEqual(cached.count(), 2)
        writer.parquet("glob/a", "append")
        self.assertEqual(cached.count(), 4)
        writer.parquet("glob/b")
        writer.parquet("glob/a", "ignore")
        self.assertEqual(cached.count(), 4)

    def test_a_dynamic_overwrite_keeps_other_partitions(self):
        self.assert_programs("w3", "w2")
        with self.assert_rejected("changing the columns"):
            self.values("(1.5, 'x')").write.saveAsTable("w2", mode="overwrite", partitionBy="p", path="w2")
        other = self.spark.newSession()
        other.sql("INSERT OVERWRITE w3 VALUES (4, 'z')")
        self.assertEqual(other.table("w3").count(), 3)

    def test_other_dynamic_overwrites_in_full_tier(self):
        self.assert_programs("w1", "x13", "x7")
        writer = self.values("(3, 'x')").write
        with self.assert_rejected("which Spark ignores"):
            writer.option("partitionOverwriteMode", "dynamic").insertInto("x13", True)
        self.values("(1, 'x'), (2, 'y')").write.save("unlisted", "delta", partitionBy="p")
        writer.saveAsTable("unlisted", "delta", "overwrite", "p", path="unlisted", partitionOverwriteMode="dynamic")
        self.assertCountEqual(self.spark.table("unlisted").collect(), [(2, "y"), (3, "x")])

    def test_a_table_keeps_local_times(self):
        self.assert_programs("x10")
        with self.assert_rejected("this form of INSERT"):
            self.spark.sql("INSERT INTO x10 (t) VALUES (DATE'2020-01-06')")

    def test_a_stored_view_rejects_local_times_in_full_tier(self):
        with self.assert_rejected("timestamp_ntz column `t` of `default.z2`"):
            self.assert_programs("z2")
        self.assertEqual(self.spark.table("z2").count(), 3)

    def test_a_view_from_utc_rejects_local_times_in_another_zone(self):
        self.spark.sql("CREATE TABLE visits AS SELECT 1 AS id, TIMESTAMP_NTZ'2020-01-01' AS t")
        for view in (
            "times AS SELECT t AS u FROM visits",
            "above AS SELECT u FROM times",
            "ids AS SELECT id FROM visits",
        ):
            self.spark.sql(f"CREATE VIEW {view}")
        self.spark.conf.set(ZONE, "Asia/Tokyo")
        with self.assert_rejected("column `t` of `default.visits`"):
            self.spark.sql("SELECT hour(u) FROM above").collect()
        self.assertEqual(self.spark.table("ids").collect(), [(1,)])

    def test_replace_where_checks_the_rows_of_a_new_table(self):
        writer = self.values("(1, 'x'), (2, NULL)").write
        with self.assertRaisesRegex(AnalysisException, "DELTA_REPLACE_WHERE_MISMATCH"):
            writer.saveAsTable("checked", "delta", "overwrite", replaceWhere="p = 'x'")
        self.assertFalse(self.spark.catalog.tableExists("checked"))
        writer.saveAsTable("checked", "delta", "overwrite", replaceWhere="a > 0")
        self.assertEqual(self.spark.table("checked").count(), 2)

    def test_a_table_has_the_overwrite_mode_of_its_latest_definition(self):
        self.assert_programs("t1", "t2")

    def test_a_negative_zero_is_cached_and_an_untyped_map_is_collected(self):
        self.assert_programs("t3", "t4")

    def test_a_write_of_another_session_renews_a_cache(self):
        self.assert_programs("t13")

    def test_unusual_partitions_and_types_in_full_tier(self):
        self.assert_programs("t8", "t11", "t12", "t16", "t19")

    def test_delta_ignores_only_a_table(self):
        os.makedirs("parent/empty")
        for count in (2, 3):
            self.spark.range(count).write.save("parent/empty", "delta", "ignore")
        self.assertEqual(self.spark.read.load("parent/empty", "delta").count(), 2)
        with self.assert_rejected("among the files"):
            self.spark.range(1).write.save("parent", "delta", "ignore")

    def test_a_table_is_saved_again_after_its_directory_was_deleted(self):
        self.spark.range(2).write.saveAsTable("deleted")
        shutil.rmtree("spark-warehouse/deleted")
        self.spark.range(3).write.saveAsTable("deleted")
        self.assertEqual(self.spark.table("deleted").count(), 3)

    def test_a_delta_table_that_is_named_by_its_path(self):
        path = os.path.abspath("lake/Named.v1")
        name = f"delta.`{path}`"
        self.values("(1, 'x'), (2, 'y')").write.save(path, "delta", partitionBy="p")
        self.values("(3, 'x')").write.saveAsTable(name, "delta", "overwrite", replaceWhere="p = 'x'")
        self.assertCountEqual(self.spark.read.load(path, "delta").cache().collect(), [(2, "y"), (3, "x")])
        self.values("(4, 'z')").write.insertInto(name)
        self.assertEqual(self.spark.read.load(path, "delta").count(), 3)
        for pattern in ("lake/*", "lake/{Named,Other}.v1"):
            with self.assert_rejected("name each table"):
                self.spark.read.parquet(pattern).count()

    def test_a_new_name_keeps_the_partitions_of_a_delta_table(self):
        rows = self.values("(1, 'x'), (2, 'y')")
        rows.write.save("kept", "delta", partitionBy="p")
        rows.write.saveAsTable("kept", "delta", "overwrite", path="kept")
        writer = self.values("(3, 'x')").write.option("partitionOverwriteMode", "dynamic")
        writer.saveAsTable("kept", "delta", "overwrite")
        with self.assert_rejected("overwriteSchema in a dynamic overwrite"):
            writer.saveAsTable("kept", "delta", "overwrite", overwriteSchema=True)
        self.assertCountEqual(self.spark.table("kept").collect(), [(2, "y"), (3, "x")])
