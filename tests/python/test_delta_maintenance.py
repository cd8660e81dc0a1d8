"""VACUUM, RESTORE, table properties and `replace_where` on data columns. deltalake reads every result."""

import datetime as dt
import json
import os
import shlex
import shutil
import struct
import time
import zlib
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from delta_changes import ChangeCase, read_rows
from delta_peer import column
from deltalake import DeltaTable, write_deltalake

FIXTURES = Path(__file__).parents[1] / "slt/files/kept"
ROWS = pa.table({"id": [1, 2, 3, 4], "part": ["a b", "x/y=%", None, "a b"], "n": [10, 20, 30, None]})
NO_RETENTION = "ALTER TABLE t SET TBLPROPERTIES (delta.deletedFileRetentionDuration = '0 hours')"


def list_files(path):
    return {file for file in path.rglob("*") if file.is_file() and path / "_delta_log" not in file.parents}


def make_old(*files):
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        if not file.exists():
            file.write_text("rows")
        os.utime(file, (time.time() - 30 * 86400,) * 2)


class Maintenance(ChangeCase):
    def create_rows(self, name):
        write_deltalake(self.folder / name, ROWS, partition_by=["part"])
        return self.folder / name

    def test_vacuum_deletes_only_the_expired_files_of_its_table(self):
        path = self.create_rows("old files")
        replaced = list_files(path)
        write_deltalake(path, ROWS, mode="overwrite")
        rows = read_rows(path)
        orphans = {path / "run-1/part-0.parquet", path / "part=z/part-0.parquet"}
        names = "notes.txt export.parquet backup/part-0.parquet run-2/_uncommitted run-2/part-0.parquet"
        names += " a=1/_delta_log/0.json a=1/part-0.parquet ../outside/part-0.parquet"
        make_old(*list_files(path), *orphans, *(path / name for name in names.split()))
        (path / "part=link").symlink_to(self.folder / "outside")
        (path / "part-running.parquet").write_text("rows")
        before = list_files(path)

        self.assertIn("168 hours", self.sql("VACUUM t RETAIN 167.5 HOURS", t=path, code=2))
        self.sql(NO_RETENTION, t=path)
        # This checkpoint has no tombstones.
        DeltaTable(path).create_checkpoint()
        self.assertEqual({Path(row["path"]) for row in self.sql("VACUUM t RETAIN 1 HOURS DRY RUN", t=path)}, orphans)
        self.assertEqual(list_files(path), before)
        self.sql("VACUUM t", t=path)
        self.assertEqual(before - list_files(path), replaced | orphans)
        self.assertEqual([(path / name).exists() for name in ("run-1", "../outside/part-0.parquet")], [False, True])
        self.assertRegex(self.sql("RESTORE t VERSION AS OF 0", t=path, code=2), "version 0 .* was deleted")
        self.assertEqual(read_rows(path), rows)

    def test_restore_rejects_the_files_that_a_running_vacuum_will_delete(self):
        path = self.create_rows("racing")
        replaced = {file: file.read_bytes() for file in list_files(path)}
        write_deltalake(path, ROWS[:1], mode="overwrite")
        self.sql(f"{NO_RETENTION}; VACUUM t", t=path)
        # This is the state before the first deletion.
        for file, content in replaced.items():
            file.parent.mkdir(exist_ok=True)
            file.write_bytes(content)
        DeltaTable(path).create_checkpoint()
        self.assertIn("VACUUM has begun", self.sql("RESTORE t VERSION AS OF 0", t=path, code=2))

        self.sql("VACUUM t", t=path)
        self.assertEqual((DeltaTable(path).version(), list_files(path) & replaced.keys()), (3, set()))
        DeltaTable(path).delete()
        self.sql("RESTORE t VERSION AS OF 1", t=path)
        self.assertEqual(read_rows(path), read_rows(path, 1))

    def test_vacuum_reads_the_tombstones_of_a_checkpoint(self):
        path = self.create_rows("short_log")
        DeltaTable(path).delete()
        write_deltalake(path, ROWS, mode="append")
        DeltaTable(path).create_checkpoint()
        for version in (0, 1):
            (path / f"_delta_log/{version:020}.json").unlink()
        make_old(*list_files(path))
        self.assertEqual(self.sql("VACUUM t DRY RUN", t=path), [])

    def test_unsafe_statements_are_rejected(self):
        self.create("unknown", [column("id", "long")], features=["icebergCompatV9"])
        self.create("mixed", [column("id", "long")], settings={"delta.deletedFileRetentionDuration": "1 hour 9 weeks"})
        shutil.rmtree(self.create_rows("plain") / "_delta_log")
        for table, statement, message in [
            ("unknown", "VACUUM t", "icebergCompatV9"),
            ("plain", "VACUUM t", "not a Delta table"),
            ("mixed", "VACUUM t", "1 hour 9 weeks"),
            ("mixed", "VACUUM t RETAIN -1 HOURS", "RETAIN number HOURS"),
            ("mixed", "ALTER TABLE t SET TBLPROPERTIES ('delta.columnMapping.mode' = 'id')", "none or name"),
            ("mixed", "ALTER TABLE t SET TBLPROPERTIES (delta.appendOnly = 'yes')", "true or false"),
        ]:
            with self.subTest(statement):
                self.assertIn(message, self.sql(statement, t=table, code=2))

    def test_other_writers_tables_are_restored_and_vacuumed_in_full_tier(self):
        for name in ("delta_deleted", "delta_parts", "delta_renamed", "delta_checkpoint", "delta_changes"):
            with self.subTest(name):
                path = shutil.copytree(FIXTURES / name, self.folder / name)
                rows = read_rows(path)
                version = DeltaTable(path).version()
                make_old(*list_files(path))
                self.sql(f"TRUNCATE t; VACUUM t; RESTORE t VERSION AS OF {version}; {NO_RETENTION}; VACUUM t", t=path)
                self.assertEqual(read_rows(path), rows)
                self.sql("TRUNCATE t; VACUUM t", t=path)
                self.assertEqual([file for file in list_files(path) if file.suffix in (".parquet", ".bin")], [])

    def test_restore_brings_back_the_columns_and_the_partitioning(self):
        path = self.create_rows("restored")
        self.sql(f'CREATE OR REPLACE TABLE delta."{path}" TBLPROPERTIES (a = 1) AS SELECT 1 AS other')
        self.assertEqual(DeltaTable(path).metadata().configuration, {"a": "1"})
        os.utime(path / f"_delta_log/{0:020}.json", (1e9, 1e9))
        self.sql("RESTORE TABLE t TO TIMESTAMP AS OF '2002-01-01'", t=path)
        self.assertEqual(read_rows(path), read_rows(path, 0))
        peer = DeltaTable(path)
        self.assertEqual((peer.metadata().configuration, next(peer.history())["operation"]), ({}, "RESTORE"))
        (detail,) = self.sql("DESCRIBE DETAIL t", t=path)
        size = sum(pa.table(peer.get_add_actions())["size_bytes"].to_pylist())
        found = [detail[name] for name in ("id", "partitionColumns", "numFiles", "sizeInBytes")]
        self.assertEqual(found, [peer.metadata().id, ["part"], len(peer.file_uris()), size])

    def test_deltalake_acts_on_the_properties(self):
        self.sql("CREATE TABLE feed TBLPROPERTIES (DELTA.APPENDONLY = TRUE, 'team' 'ml') AS SELECT 1 AS id")
        path = self.sql("DESCRIBE DETAIL feed")[0]["location"]
        self.assertRaisesRegex(Exception, "append-only", DeltaTable(path).delete)
        self.sql("ALTER TABLE feed UNSET TBLPROPERTIES (delta.appendOnly)")
        self.sql("ALTER TABLE feed SET TBLPROPERTIES (delta.enableChangeDataFeed = true); INSERT INTO feed VALUES (2)")
        peer = DeltaTable(path)
        self.assertEqual(pa.table(peer.load_cdf(starting_version=3).read_all())["id"].to_pylist(), [2])
        self.assertEqual(peer.protocol().min_writer_version, 4)
        expected = {"delta.enableChangeDataFeed": "true", "team": "ml"}
        self.assertEqual({row["key"]: row["value"] for row in self.sql("SHOW TBLPROPERTIES feed")}, expected)

    def replace(self, table, query, condition, code=0, **options):
        output = {"prepared": table, "format": "delta", "mode": "overwrite", "replace_where": condition} | options
        return self.run_job(code, tables={"t": "source"}, params={"low": 15}, prepare=query, write=output)

    def test_replace_where_rewrites_only_the_files_with_such_rows(self):
        path, twin = map(self.create_rows, ("by_value", "twin"))
        self.sql("INSERT INTO t REPLACE WHERE n < 25 VALUES (5, 'new', 1)", t=path)
        new = pa.table({"id": [5], "part": ["new"], "n": [1]})
        write_deltalake(twin, new, mode="overwrite", predicate="n < 25")
        self.assertEqual(read_rows(path), read_rows(twin))
        entry = next(DeltaTable(path).history())
        self.assertEqual((entry["operation"], entry["operationMetrics"]["numRemovedFiles"]), ("WRITE", "2"))

    def test_replace_where_follows_the_rules_of_a_write_in_full_tier(self):
        path = self.create_rows("source")
        for table, query, code, message in [
            ("source", "SELECT * FROM t WHERE id > 1", 1, "do not satisfy `replace_where`"),
            ("missing", "SELECT * FROM t", 1, "do not satisfy `replace_where`"),
            ("source", "SELECT *, 1 AS extra FROM t WHERE id = 2", 2, "extra"),
            ("source", "SELECT 1.5 AS id, 20 AS n", 2, "`id`"),
        ]:
            with self.subTest(query):
                self.assertIn(message, self.replace(table, query, "n > $low", code))
        self.assertEqual(DeltaTable(path).version(), 0)

        self.replace("missing", "SELECT * FROM t WHERE id = 2", "part > 'b' AND n > $low", partition_by=["part"])
        self.assertEqual(self.peer_reads("missing"), ROWS[1:2].to_pylist())
        self.replace("source", "SELECT id, n, 1 AS extra FROM t WHERE id = 2", "n > $low", schema_mode="merge")
        self.replace("source", "SELECT * FROM t WHERE false", "n < $low")
        expected = [{"id": 2, "part": None, "n": 20, "extra": 1}, {"id": 4, "part": "a b", "n": None, "extra": None}]
        self.assertEqual(self.peer_reads("source"), expected)


def list_added(path, version):
    lines = (path / f"_delta_log/{version:020}.json").read_text().splitlines()
    return [action["add"] for action in map(json.loads, lines) if "add" in action]


class StructStatistics(ChangeCase):
    """Checkpoints that have statistics only in `stats_parsed`, as Databricks writes them."""

    def create(self, name, files, **properties):
        properties |= {"delta.checkpoint.writeStatsAsJson": "false", "delta.checkpoint.writeStatsAsStruct": "true"}
        for first in range(0, 3 * files, 3):
            ids = range(first, first + 3)
            times = pa.array([n * 10**9 + 1 for n in ids], pa.timestamp("us", "UTC"))
            rows = pa.table({"id": ids, "s": [f"{n:03}" for n in ids], "at": times})
            write_deltalake(self.folder / name, rows, mode="append", configuration=None if first else properties)
        return self.folder / name

    def test_queries_and_merges_skip_files(self):
        path = self.create("skipping", 20)
        DeltaTable(path).create_checkpoint()
        for version in range(1, 20):
            (path / list_added(path, version)[0]["path"]).unlink()
        for where in ["id = 2", "s = '002'", "\"at\" = '1970-01-01 00:33:20.000001'"]:
            self.assertEqual(self.sql(f"SELECT id FROM t WHERE {where}", t=path), [{"id": 2}])
        pq.write_table(pa.table({"id": [1]}), self.folder / "keys.parquet")
        self.sql("MERGE INTO t USING k ON t.id = k.id WHEN MATCHED THEN DELETE", t=path, k="keys.parquet")
        # The checkpoint outlives the property.
        DeltaTable(path).alter.set_table_properties({"delta.checkpoint.writeStatsAsJson": "true"})
        self.assertEqual(self.sql("SELECT id FROM t WHERE id < 3 ORDER BY id", t=path), [{"id": 0}, {"id": 2}])

    def test_restore_keeps_the_statistics_of_a_file_with_deleted_rows(self):
        path = self.create("restored", 1, **{"delta.enableDeletionVectors": "true"})
        [file] = list_added(path, 0)
        # A portable Roaring bitmap that has the second row.
        bitmap = struct.pack("<iqiiiHHiH", 1681511377, 1, 0, 12346, 1, 0, 0, 16, 1)
        (path / "rows.bin").write_bytes(struct.pack(f">bi{len(bitmap)}sI", 1, len(bitmap), bitmap, zlib.crc32(bitmap)))
        vector = {"storageType": "p", "pathOrInlineDv": (path / "rows.bin").resolve().as_uri(), "offset": 1}
        vector |= {"sizeInBytes": len(bitmap), "cardinality": 1}
        wide = json.dumps(json.loads(file["stats"]) | {"tightBounds": False})
        actions = [{"remove": {"path": file["path"], "dataChange": True}}]
        actions += [{"add": file | {"deletionVector": vector, "stats": wide}}]
        (path / f"_delta_log/{1:020}.json").write_text("\n".join(map(json.dumps, actions)))
        DeltaTable(path).create_checkpoint()

        self.sql("DELETE FROM t WHERE id = 2; RESTORE t VERSION AS OF 1", t=path)
        restored = json.loads(list_added(path, 3)[0]["stats"])
        self.assertEqual((restored["numRecords"], restored["maxValues"]["id"], restored["tightBounds"]), (3, 2, False))
        self.assertEqual(self.sql("SELECT sum(id) AS n FROM t", t=path), [{"n": 2}])


class LocalTimes(ChangeCase):
    TIME = dt.datetime(2026, 5, 1, 10)
    ROWS = pa.table({"id": [1], "local": [TIME], "utc": [TIME.replace(tzinfo=dt.UTC)], "nested": [{"times": [TIME]}]})
    MERGE = "MERGE WITH SCHEMA EVOLUTION INTO t USING s ON t.id = s.id WHEN NOT MATCHED THEN INSERT *"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        write_deltalake(cls.folder / "source", cls.ROWS)

    def is_warned(self, statement, path, source="source"):
        tables = [f"--table=s={self.folder / source}", *[f"--table=t={path}"] * path.exists()]
        line = shlex.join(["sql", statement.replace("PATH", f"delta.`{path}`"), "--dialect", "spark", *tables])
        return "timestamp_ntz" in self.cluster.run(line).stderr

    def assert_like_source(self, path):
        self.assertEqual(DeltaTable(path).schema().to_json(), DeltaTable(self.folder / "source").schema().to_json())
        self.assertIn("timestampNtz", DeltaTable(path).protocol().reader_features)
        self.assertIn(self.ROWS.to_pylist()[0], DeltaTable(path).to_pyarrow_table(engine="datafusion").to_pylist())

    def test_a_new_table_has_the_types_that_deltalake_gives_it(self):
        for statement in ["CREATE TABLE PATH AS SELECT * FROM s", "CREATE OR REPLACE TABLE PATH AS SELECT * FROM s"]:
            self.assertFalse(self.is_warned(statement, self.folder / "copy"))
            self.assert_like_source(self.folder / "copy")
        columns = "id BIGINT, local TIMESTAMP_NTZ, utc TIMESTAMP, nested STRUCT<times: ARRAY<TIMESTAMP_NTZ>>"
        script = f"CREATE TABLE PATH ({columns}); INSERT INTO PATH SELECT * FROM s"
        self.assertFalse(self.is_warned(script, self.folder / "declared"))
        self.assert_like_source(self.folder / "declared")

    def test_an_existing_table_needs_the_feature(self):
        insert = "INSERT WITH SCHEMA EVOLUTION INTO t BY NAME SELECT * FROM s"
        for number, statement in enumerate([self.MERGE, insert, "CREATE OR REPLACE TABLE PATH AS SELECT * FROM s"]):
            plain, upgraded = (self.folder / f"{name}{number}" for name in ("plain", "upgraded"))
            for path in (plain, upgraded):
                write_deltalake(path, pa.table({"id": [7]}))
            self.assertTrue(self.is_warned(statement, plain), statement)
            self.assertEqual(DeltaTable(plain).protocol().min_reader_version, 1)
            self.assertIn(
                self.TIME.replace(tzinfo=dt.UTC),
                DeltaTable(plain).to_pyarrow_table(engine="datafusion")["local"].to_pylist(),
            )

            self.sql("ALTER TABLE t SET TBLPROPERTIES ('delta.feature.timestampNtz' = 'supported')", t=upgraded)
            self.assertFalse(self.is_warned(statement, upgraded), statement)
            self.assert_like_source(upgraded)
        self.assertFalse(self.is_warned(insert, plain), "no column is new")

    def test_times_of_plain_files_stay_in_utc(self):
        pq.write_table(self.ROWS.select(["local"]), self.folder / "spark.parquet", use_deprecated_int96_timestamps=True)
        self.assertTrue(self.is_warned("CREATE TABLE PATH AS SELECT * FROM s", self.folder / "int96", "spark.parquet"))
        self.assertEqual(DeltaTable(self.folder / "int96").schema().fields[0].type.type, "timestamp")
