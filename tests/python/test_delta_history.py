"""The expiry of a Delta log, the versions that models need, and the transactions that checkpoints keep."""

import json
import os
import shlex
import time

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from delta_changes import ChangeCase, read_rows
from delta_history import list_log_versions, write_history
from deltalake import CommitProperties, DeltaTable, Transaction, write_deltalake

NO_FILE_RETENTION = "delta.deletedFileRetentionDuration = '0 hours'"
NO_LOG_RETENTION = "delta.logRetentionDuration = '0 hours'"


def list_transactions(path):
    checkpoint = max((path / "_delta_log").glob("*.checkpoint.parquet"))
    return [row["appId"] for row in pq.read_table(checkpoint)["txn"].to_pylist() if row]


class History(ChangeCase):
    def set_properties(self, path, *properties):
        self.sql(f"ALTER TABLE t SET TBLPROPERTIES ({', '.join(properties)})", t=path)

    def vacuum(self, path, option=""):
        """Returns the warnings."""
        return " ".join(self.cluster.run(shlex.join(["sql", f"VACUUM t {option}", f"--table=t={path}"])).stderr.split())

    def write_versions(self, name, count):
        """Each version replaces all rows, and every fifth has a checkpoint."""
        path = self.folder / name
        for version in range(count):
            x = np.random.default_rng(version).normal(size=50)
            write_deltalake(path, pa.table({"x": x, "y": (version + 1) * x}), mode="overwrite")
            if version % 5 == 4:
                DeltaTable(path).create_checkpoint()
        return path

    def train(self, path, version):
        tables = {"t": {"path": str(path), "version": version}}
        sections = {"columns": {"target": "y"}, "train": {"algorithm": "linear_regression"}}
        self.run_job(tables=tables, publish={"model": path.name}, **sections)

    def reproduce(self, model, code=0):
        return self.cluster.run(f"models reproduce {model} --store {self.cluster.root / 'store'}", code)

    def test_the_log_expires_only_on_request_and_keeps_the_retention_period(self):
        path = self.write_versions("aging", 23)
        rows = {version: read_rows(path, version) for version in (12, 22)}
        for file in (path / "_delta_log").glob("0*"):
            if int(file.name[:20]) <= 12:
                os.utime(file, (time.time() - 90 * 86400,) * 2)
        self.vacuum(path)
        self.set_properties(path, "delta.logRetentionDuration = '30 days'", "delta.enableExpiredLogCleanup = false")
        self.vacuum(path)
        self.sql("ALTER TABLE t UNSET TBLPROPERTIES (delta.enableExpiredLogCleanup)", t=path)
        listed = [row["path"].rsplit("/", 1)[1] for row in self.sql("VACUUM t DRY RUN", t=path)]
        self.assertEqual(list_log_versions(path), list(range(25)))
        self.assertCountEqual(listed, [f"{4:020}.checkpoint.parquet", *(f"{version:020}.json" for version in range(9))])

        self.vacuum(path)
        # Version 12 was current when the period began, and its checkpoint is that of version 9.
        self.assertEqual(list_log_versions(path), list(range(9, 25)))
        self.assertEqual((read_rows(path, 12), read_rows(path)), (rows[12], rows[22]))
        self.assertEqual(self.sql("SELECT max(y / x) AS n FROM t VERSION AS OF 9", t=path)[0]["n"] // 1, 10)
        self.assertRegex(self.sql("SELECT * FROM t VERSION AS OF 8", t=path, code=2), "version 8 .* expired")
        self.assertEqual(self.sql("DESCRIBE HISTORY t", t=path)[-1]["version"], 9)
        self.sql("INSERT INTO t VALUES (1, 2)", t=path)
        self.assertEqual(len(read_rows(path)), 51)

    def test_vacuum_names_the_models_whose_versions_it_removes(self):
        path = self.write_versions("losing", 12)
        for version in (2, 11):
            self.train(path, version)
        self.set_properties(path, NO_FILE_RETENTION)
        self.assertRegex(
            self.vacuum(path, "DRY RUN"), r"would remove version 2 .* losing@1; .*sheaf\.keepModelVersions"
        )
        self.reproduce("losing@1")
        warnings = self.vacuum(path)
        self.assertRegex(warnings, "has removed version 2 .* losing@1")
        self.assertNotIn("losing@2", warnings)
        self.assertIn("version 2", self.reproduce("losing@1", code=None).stderr)
        self.assertNotIn("losing@", self.vacuum(path))

    def test_a_property_keeps_the_version_of_a_model_and_not_those_around_it(self):
        path = self.write_versions("keeping", 17)
        self.train(path, 7)
        kept_rows = read_rows(path, 7)
        self.set_properties(path, NO_FILE_RETENTION, NO_LOG_RETENTION, "sheaf.keepModelVersions = true")
        self.assertNotIn("keeping@", self.vacuum(path))
        self.assertEqual((len(list(path.glob("*.parquet"))), list_log_versions(path)[0]), (2, 4))
        for version in (6, 8):
            self.assertIn(f"version {version}", self.sql(f"SELECT * FROM t VERSION AS OF {version}", t=path, code=2))
        self.reproduce("keeping@1")
        self.assertEqual(read_rows(path, 7), kept_rows)

        self.assertIn(
            "true or false", self.sql("ALTER TABLE t SET TBLPROPERTIES (sheaf.keepModelVersions = 'y')", t=path, code=2)
        )
        self.set_properties(path, "sheaf.keepModelVersions = false")
        self.assertIn("keeping@1", self.vacuum(path))
        self.assertEqual(len(list(path.glob("*.parquet"))), 1)
        self.assertGreaterEqual(list_log_versions(path)[0], 14)

    def test_vacuum_removes_no_more_of_the_log_than_its_dry_run_although_it_writes_a_checkpoint(self):
        path = self.write_versions("dry", 2)
        self.train(path, 1)
        self.set_properties(path, NO_FILE_RETENTION, NO_LOG_RETENTION, "delta.checkpointInterval = 3")
        self.assertNotIn("dry@1", self.vacuum(path, "DRY RUN") + self.vacuum(path))
        self.assertEqual(list_log_versions(path), [0, 1, 2, 3])

    def test_the_log_keeps_the_tombstone_of_a_file_that_only_it_identifies(self):
        path = self.write_versions("renamed", 1)
        (file,) = path.glob("*.parquet")
        commit = path / f"_delta_log/{0:020}.json"
        commit.write_text(commit.read_text().replace(file.name, "20260101_export.parquet"))
        renamed = file.rename(path / "20260101_export.parquet")
        self.set_properties(path, NO_LOG_RETENTION, "delta.checkpointInterval = 1")
        self.sql("INSERT OVERWRITE t VALUES (1, 2); INSERT INTO t VALUES (3, 4); VACUUM t", t=path)
        self.set_properties(path, NO_FILE_RETENTION)
        self.sql("INSERT INTO t VALUES (5, 6); VACUUM t", t=path)
        self.assertFalse(renamed.exists())
        self.assertGreaterEqual(list_log_versions(path)[0], 5)

    def test_an_unreadable_model_stops_vacuum_only_if_the_table_keeps_versions(self):
        path = self.write_versions("unknown", 2)
        record = self.cluster.root / "store/models/damaged/000001.json"
        record.parent.mkdir(parents=True)
        record.write_text("{")
        self.addCleanup(record.unlink)
        self.assertRegex(self.vacuum(path), "cannot tell which models .*damaged")
        self.set_properties(path, "sheaf.keepModelVersions = true")
        self.assertIn("registry cannot be read", self.sql("VACUUM t", t=path, code=2))
        typo = "ALTER TABLE t SET TBLPROPERTIES (sheaf.keepModelVersion = true)"
        self.assertIn("not supported", self.sql(typo, t=path, code=2))

    def test_a_checkpoint_keeps_1000_jobs_and_all_applications(self):
        path = self.folder / "busy"
        write_deltalake(path, pa.table({"id": [0], "v": [0.0]}))
        own = CommitProperties(app_transactions=[Transaction("sheaf-nightly", 5), Transaction("stream", 9)])
        write_deltalake(path, pa.table({"id": [1], "v": [0.0]}), mode="append", commit_properties=own)
        write_history(path, 1100, stored=0)
        self.set_properties(path, "delta.checkpointInterval = 1")
        self.set_properties(path, "owner = 'a team'")
        transactions = list_transactions(path)
        self.assertEqual(len(transactions), 1000 + 2 + 2)
        self.assertEqual([DeltaTable(path).transaction_version(name) for name in ("sheaf-nightly", "stream")], [5, 9])
        hint = json.loads((path / "_delta_log/_last_checkpoint").read_text())
        self.assertEqual(
            hint["size"], pq.read_metadata(max((path / "_delta_log").glob("*.checkpoint.parquet"))).num_rows
        )
