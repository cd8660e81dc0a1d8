"""VACUUM, RESTORE, table properties and `replace_where` on data columns. deltalake reads every result."""

import os
import shutil
import time
from pathlib import Path

import pyarrow as pa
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
            ("mixed", "ALTER TABLE t SET TBLPROPERTIES ('delta.columnMapping.mode' = 'name')", "not supported"),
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
