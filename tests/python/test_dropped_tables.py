"""The retention of dropped managed tables: `UNDROP`, `PURGE` and expiry."""

import json
import os
import shlex
from datetime import datetime, timedelta
from unittest import mock

from directory_bucket import DirectoryBucket
from mock_server import mock_server
from program import Case
from query_cluster import start_cluster

DAY_MS = 86_400_000


class RetentionCase(Case):
    def sql(self, script, code=0):
        """Returns the rows of a script, and keeps its messages in `self.messages`."""
        done = self.cluster.run(shlex.join(["sql", script, "-o", "json"]), code)
        self.messages = " ".join(done.stderr.split())
        return [tuple(json.loads(line).values()) for line in done.stdout.splitlines()]

    def list_directories(self):
        """Returns the directories of the warehouse that have the files of a table."""
        files = (file.relative_to(self.warehouse) for file in self.warehouse.rglob("*.parquet"))
        return sorted({"/".join(file.parts[: 2 if file.parts[0].endswith(".db") else 1]) for file in files})

    def check_undrop_and_purge(self):
        self.sql("CREATE TABLE t AS SELECT 1 AS n; DROP TABLE t")
        for part in ("`default.t` are kept until", "UNDROP TABLE", "PURGE", "RETAIN DROPPED TO 0 DAYS"):
            self.assertIn(part, self.messages)
        [(database, name, dropped_at, expires_at)] = self.sql("SHOW TABLES DROPPED")
        retention = datetime.fromisoformat(expires_at) - datetime.fromisoformat(dropped_at)
        self.assertEqual((database, name, retention), ("default", "t", timedelta(days=7)))

        # The table that was dropped last returns first, and no table sees the rows of another.
        self.sql("CREATE TABLE t AS SELECT 2 AS n; UNDROP TABLE t", code=2)
        self.assertIn("UNDROP TABLE name AS new_name", self.messages)
        script = "DROP TABLE t; UNDROP TABLE t; UNDROP TABLE t AS older; INSERT INTO older VALUES (3)"
        self.assertEqual(self.sql(f"{script}; SELECT t.n, f.n AS m FROM t, older f ORDER BY m"), [(2, 1), (2, 3)])
        self.assertEqual(len(self.list_directories()), 2)

        self.assertEqual(self.sql("DROP TABLE t PURGE; SHOW TABLES DROPPED"), [])
        self.assertNotIn("kept", self.messages)
        self.assertEqual(len(self.list_directories()), 1)
        self.sql("DROP TABLE older; DROP TABLE older PURGE; UNDROP TABLE older", code=2)
        self.assertIn("no dropped table `default.older`", self.messages)
        self.assertEqual(self.list_directories(), [])

    def check_databases_and_the_setting(self):
        script = "CREATE DATABASE d; CREATE TABLE d.a AS SELECT 1 AS n; CREATE TABLE d.b AS SELECT 2 AS n"
        dropped = self.sql(f"{script}; DROP DATABASE d CASCADE; SHOW TABLES DROPPED")
        self.assertEqual([row[:2] for row in dropped], [("d", "a"), ("d", "b")])
        self.assertEqual(self.sql("CREATE DATABASE d; UNDROP TABLE d.a; FROM d.a"), [(1,)])
        self.assertEqual(self.sql("DROP DATABASE d CASCADE PURGE; SHOW TABLES DROPPED"), [])
        self.assertEqual(self.list_directories(), [])

        retain = "ALTER CATALOG SET RETAIN DROPPED TO {} DAYS"
        script = f"CREATE TABLE brief AS SELECT 1 AS n; {retain.format(0)}; DROP TABLE brief; {retain.format(7)}"
        self.assertEqual(self.sql(f"{script}; SHOW TABLES DROPPED"), [])
        self.assertEqual(self.list_directories(), [])


class LocalStore(RetentionCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster = cls.enterClassContext(start_cluster(cls.folder, 1, 1, "1GiB"))
        cls.warehouse = cls.cluster.root / "store/warehouse"

    def test_a_table_can_be_restored_until_it_is_purged(self):
        self.check_undrop_and_purge()

    def test_a_database_is_retained_unless_the_catalog_retains_nothing(self):
        self.check_databases_and_the_setting()

    def test_dropped_files_leave_their_directory_and_expire_after_a_week(self):
        self.sql("CREATE TABLE old USING parquet AS SELECT 1 AS n; DROP TABLE old")
        [directory] = self.list_directories()
        self.assertRegex(directory, r"^old-\w{26}$")

        for days, expected in [(6.9, [directory]), (0.2, [])]:
            file = max(self.warehouse.glob("_sheaf-catalog/*.json"))
            state = json.loads(file.read_text())
            state["claims"][directory]["since_ms"] -= int(days * DAY_MS)
            state.pop("file_crc32", None)
            # The new file replaces the old one at once, because the coordinator may be reading it.
            edited = self.cluster.root / "edited"
            edited.write_text(json.dumps(state))
            edited.replace(file)

            self.sheaf(f"store clean --store {self.warehouse.parent}")
            self.assertEqual(self.list_directories(), expected)
            self.assertEqual(len(self.sql("SHOW TABLES DROPPED")), len(expected))


class ObjectStore(RetentionCase):
    def sql(self, script, code=0):
        done = self.sheaf("sql --workers 1 --warehouse s3://lake/w -o json", [code], given=script.encode())
        self.messages = " ".join(done.stderr.decode().split())
        return [tuple(json.loads(line).values()) for line in done.stdout.splitlines()]

    def test_tables_are_retained_in_place_in_full_tier(self):
        self.warehouse = self.folder / "bucket/w"
        self.warehouse.parent.mkdir()
        url, _ = self.enterContext(mock_server(DirectoryBucket(self.warehouse.parent)))
        store = {"prefix": "s3://lake", "endpoint": url, "allow_http": True, "region": "us-east-1"}
        stores = json.dumps([store | {"access_key": "dummy", "secret_key": "dummy"}])
        self.enterContext(mock.patch.dict(os.environ, SHEAF_STORES=stores))

        self.check_undrop_and_purge()
        self.check_databases_and_the_setting()
