"""The role `analyst`, and the grants through which `blue` reads the tables of `red`. Each test has its own database."""

import sys
from unittest import mock

import pyarrow.parquet as pq
from team_case import TeamCase, write_rows

OUTSIDE = "outside the allowed"
ROWS = 100
SPARK_PROGRAM = """
from pyspark.sql import SparkSession

spark = SparkSession.builder.getOrCreate()
print(spark.table("red.s.t").count(), spark.read.option("versionAsOf", 0).table("red.s.t").count())
print(spark.table("red.s.v").count(), spark.sql("SELECT * FROM red.s.v JOIN red.s.t USING (id)").count())
print(spark.sql("SELECT * FROM red.s.t VERSION AS OF 0").count())
"""


class SharingCase(TeamCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        write_rows(cls.folder / "red/rows.parquet", ROWS)

    def create_table(self, database, script=""):
        """Creates the Delta table `t` of `red`, runs a script in its database, and returns the table's directory."""
        create = f"CREATE DATABASE {database}; USE {database}; CREATE TABLE t AS FROM source"
        self.sql("red", f"{create}; {script}", "--table=source=red/rows.parquet")
        directory = self.cluster.root / f"store/namespaces/red/warehouse/{database}.db/t"
        self.assertTrue((directory / "_delta_log").is_dir())
        return directory

    def count(self, table, *options):
        [(count,)] = self.sql("blue", f"SELECT count(*) FROM {table}", *options)
        return count

    def assert_hidden(self, table):
        self.assert_fails("blue", f"SELECT * FROM {table}", "(?i)not.found|unknown table")


class Roles(SharingCase):
    def test_an_analyst_runs_only_statements_that_change_nothing(self):
        self.create_table("a", "CREATE VIEW v AS SELECT id FROM t")
        analyst = self.add_user("ana", "analyst", "red")
        script = "USE a; CREATE TEMP VIEW few AS SELECT id FROM v WHERE id < 2; SELECT max(id) FROM few"
        self.assertEqual(self.sql("red", script, analyst), [(1,)])
        self.assertEqual(self.sql("red", "SELECT count(*) FROM f", "--table=f=red/rows.parquet", analyst), [(ROWS,)])
        for statement in [
            "EXPLAIN SELECT * FROM a.t",
            "SHOW DATABASES",
            "SHOW ALL TABLES",
            "SHOW COLUMNS IN a.v",
            "DESCRIBE a.t",
            "DESCRIBE DETAIL a.t",
            "DESCRIBE HISTORY a.t",
        ]:
            self.assertTrue(self.sql("red", statement, analyst), statement)
        for statement in ["SHOW GRANTS", "SHOW TABLES DROPPED", "VACUUM a.t DRY RUN"]:
            self.assertEqual(self.sql("red", statement, analyst), [], statement)

        for statement in [
            "CREATE DATABASE b",
            "CREATE TABLE a.u (id INT)",
            "CREATE OR REPLACE TABLE a.t AS SELECT 1 AS id",
            "CREATE VIEW a.w AS SELECT * FROM a.t",
            "CREATE MODEL m OPTIONS (model_type = 'kmeans', k = 2) AS SELECT x FROM a.t",
            "INSERT INTO a.t VALUES (1, 1, 1)",
            "TRUNCATE TABLE a.t",
            "UPDATE a.t SET x = 0",
            "DELETE FROM a.t",
            "MERGE INTO a.t USING (SELECT 1 AS k) s ON id = k WHEN MATCHED THEN DELETE",
            "OPTIMIZE a.t",
            "VACUUM a.t",
            "RESTORE a.t VERSION AS OF 0",
            "ALTER TABLE a.t SET TBLPROPERTIES (owner = 'ana')",
            "ALTER CATALOG SET RETAIN DROPPED TO 0 DAYS",
            "DROP VIEW a.v",
            "DROP TABLE a.t PURGE",
            "DROP DATABASE a CASCADE",
            "UNDROP TABLE a.t",
        ]:
            self.assert_fails("red", statement, "needs the role editor", analyst)
        self.assertEqual(len(self.sql("red", "DESCRIBE HISTORY a.t")), 1)
        self.assert_fails("blue", "SELECT 1", "needs the role analyst", analyst)
        self.assert_fails("red", "SELECT 1", "needs the role analyst", self.add_user("vera", "viewer", "red"))

    def test_an_analyst_runs_no_code_and_no_job(self):
        analyst = self.add_user("abe", "analyst", "red")
        self.cluster.run("namespaces update red --allow-python")
        (self.folder / "src").mkdir()
        (self.folder / "src/udfs.py").write_text("def same(values):\n    return values\n")
        functions = {"same": {"call": "udfs:same", "returns": "float64"}}
        sections = {"python": {"code": "src"}, "tables": {"t": "red/rows.parquet"}, "functions": functions}
        self.write("code", **sections, prepare="SELECT same(x) AS x FROM t", write={"prepared": "red/out"})

        self.assert_fails("red", "SELECT same(x) FROM t", "needs the role editor", "--job=code.yaml", analyst)
        self.assert_fails(
            "red", "FROM t", "needs the role editor", "--table=t=connection://crm?query=SELECT 1", analyst
        )
        job = self.write_training("denied", "red/rows.parquet")
        self.assert_command_fails(f"submit {job} --namespace red {analyst}", "needs the role editor")

    def test_only_an_admin_of_the_owner_grants_and_revokes(self):
        self.create_table("g")
        grant, revoke = "GRANT SELECT ON g.t TO blue", "REVOKE SELECT ON g.t FROM blue"
        editor, admin = self.add_user("eve", "editor", "red"), self.add_user("ada", "admin", "red")
        reader = self.add_user("bea", "analyst", "blue")
        for statement in (grant, revoke):
            self.assert_fails("red", statement, "needs the role admin", editor)
        self.assert_fails("red", "GRANT SELECT ON g.t TO bea", "not another created namespace", admin)
        self.assert_fails("red", "GRANT SELECT ON g.absent TO blue", "not in the catalog", admin)

        self.sql("red", grant, admin)
        self.assertEqual(self.sql("blue", "SHOW GRANTS", reader), [("red", "g.t", "blue", "SELECT", "ada")])
        self.assertEqual(self.count("red.g.t", reader), ROWS)
        # The reader cannot pass the grant on.
        self.cluster.run("namespaces create green")
        self.assert_fails("blue", "GRANT SELECT ON red.g.t TO green", "not in the catalog")
        self.assert_fails("green", "FROM red.g.t", "(?i)not.found|unknown table")
        self.sql("red", revoke, admin)
        self.assert_hidden("red.g.t")


class Grants(SharingCase):
    def test_tables_of_each_format_are_read_by_name_only(self):
        (self.folder / "red/csv").mkdir()
        for name in ("1.csv", "2.csv", "private.txt"):
            (self.folder / "red/csv" / name).write_text("id,name\n1,a\n")
        directory = self.create_table(
            "f",
            """CREATE TABLE p USING parquet AS SELECT id FROM t WHERE id < 10; DELETE FROM t WHERE id >= 50;
            CREATE TABLE c USING csv OPTIONS (header true) LOCATION 'red/csv/*.csv'""",
        )
        self.assert_hidden("red.f.t")
        self.sql("red", "USE f; " + "; ".join(f"GRANT SELECT ON TABLE {name} TO blue" for name in "tpc"))

        self.assertEqual([self.count(f"red.f.{name}") for name in "tpc"], [50, 10, 2])
        self.assertEqual(self.count("red.f.t VERSION AS OF 0"), ROWS)
        self.assertEqual(self.count("s", "--table=s=table://red.f.p"), 10)
        self.assertEqual([row[0] for row in self.sql("blue", "DESCRIBE red.f.t")], ["id", "x", "y"])
        listed = [row[1:5] for row in self.sql("blue", "SHOW ALL TABLES") if row[0] == "red.f"]
        formats = [("c", "csv"), ("p", "parquet"), ("t", "delta")]
        self.assertEqual(listed, [(name, "SHARED", form, None) for name, form in formats])
        self.assertEqual([row[:4] for row in self.sql("red", "SHOW GRANTS ON f.p")], [("red", "f.p", "blue", "SELECT")])

        for table, path in [("t", directory), ("c", "red/csv/1.csv"), ("c", "red/csv/private.txt")]:
            self.assert_fails("blue", f"SELECT count(*) FROM red.f.{table}, files", OUTSIDE, f"--table=files={path}")

    def test_a_view_hides_the_other_rows_and_columns_of_its_table(self):
        directory = self.create_table("v", "CREATE VIEW few AS SELECT id FROM t WHERE id < 2")
        self.sql("red", "GRANT SELECT ON VIEW v.few TO blue")
        self.assertCountEqual(self.sql("blue", "FROM red.v.few"), [(0,), (1,)])
        self.assert_fails("blue", "SELECT y FROM red.v.few", r"\by\b")

        # The query that reads the view can reach the files, but only the view may use that.
        for prefix in ("", "red.v.few a, "):
            self.assert_hidden(f"{prefix}red.v.t")
            for table in (f'delta."{directory}"', f'parquet."{directory}"', f'delta."{directory}" VERSION AS OF 0'):
                self.assert_fails("blue", f"SELECT count(*) FROM {prefix}{table}", OUTSIDE)
            self.assert_fails("blue", f"SELECT count(*) FROM {prefix}files", OUTSIDE, f"--table=files={directory}")
        self.assert_hidden("red.v.few a, sheaf_catalog.v.t")
        self.assert_fails("blue", "FROM red.v.few VERSION AS OF 0", "has no versions")
        self.assert_fails("blue", f'DESCRIBE HISTORY delta."{directory}"', OUTSIDE)
        # A query gets those tables of a job file that its text mentions.
        tables = {"few": "table://red.v.few", "files": str(directory)}
        self.write("history", tables=tables, prepare="FROM few", write={"prepared": "blue/history"})
        self.assert_fails("blue", "DESCRIBE HISTORY files -- few", OUTSIDE, "--job=history.yaml")

        # A table of the reader does not replace the one that the view reads.
        self.assertEqual(
            self.sql("blue", "CREATE TEMP VIEW v.t AS SELECT -1 AS id; SELECT min(id) FROM red.v.few"), [(0,)]
        )

    def test_a_database_is_shared_with_its_later_objects_until_it_is_dropped(self):
        self.create_table("d", "GRANT SELECT ON DATABASE d TO blue; CREATE VIEW later AS SELECT id FROM t")
        self.assertEqual([self.count(f"red.d.{name}") for name in ("t", "later")], [ROWS, ROWS])
        revoked = self.cluster.run("sql 'REVOKE SELECT ON d.t FROM blue' --namespace red")
        self.assertIn("can still read `d.t`", " ".join(revoked.stderr.split()))

        self.sql("red", "GRANT SELECT ON d.t TO blue; DROP DATABASE d CASCADE; CREATE DATABASE d; UNDROP TABLE d.t")
        self.assertEqual(self.sql("red", "SHOW GRANTS ON d.t"), [])
        self.assert_hidden("red.d.t")

    def test_the_reader_builds_on_a_shared_table_but_cannot_change_it(self):
        directory = self.create_table("w", "GRANT SELECT ON t TO blue")
        script = """CREATE VIEW own_view AS SELECT id FROM red.w.t WHERE id < 3; CREATE TABLE own AS FROM own_view;
            INSERT INTO own SELECT id FROM red.w.t WHERE id = 9; FROM own"""
        self.assertCountEqual(self.sql("blue", script), [(0,), (1,), (2,), (9,)])
        files = sorted(directory.rglob("*"))

        for statement in [
            "INSERT INTO red.w.t VALUES (1, 1, 1)",
            "TRUNCATE TABLE red.w.t",
            "UPDATE red.w.t SET x = 0",
            "DELETE FROM red.w.t",
            "MERGE INTO red.w.t a USING own ON a.id = own.id WHEN MATCHED THEN DELETE",
            "OPTIMIZE red.w.t",
            "VACUUM red.w.t",
            "RESTORE red.w.t VERSION AS OF 0",
            "ALTER TABLE red.w.t SET TBLPROPERTIES (owner = 'blue')",
            "CREATE OR REPLACE TABLE red.w.t AS SELECT 1 AS id",
            "DROP TABLE red.w.t PURGE",
        ]:
            self.assert_fails("blue", statement, "a grant allows only reading")
        for statement in [
            f'INSERT INTO delta."{directory}" SELECT * FROM red.w.t',
            f'MERGE INTO delta."{directory}" a USING red.w.t b ON a.id = b.id WHEN MATCHED THEN DELETE',
            f"CREATE TABLE inside LOCATION '{directory}/inside' AS FROM red.w.t",
        ]:
            self.assert_fails("blue", statement, OUTSIDE)
        for target, message in [
            ("table://red.w.t", "not found"),
            (directory, OUTSIDE),
            (directory / "inside", OUTSIDE),
        ]:
            self.write(
                "copy", prepare="FROM red.w.t", write={"prepared": str(target), "mode": "append", "format": "delta"}
            )
            self.assert_command_fails("submit copy.yaml --namespace blue --wait", message)
        self.assertEqual(sorted(directory.rglob("*")), files)

        self.sql("red", "DROP TABLE w.t; CREATE VIEW w.t AS SELECT 1 AS id")
        self.assert_hidden("red.w.t")
        self.assert_fails("blue", "FROM own_view", "not in the catalog")

    def test_a_reader_trains_the_owners_model_and_scores_new_rows(self):
        self.create_table(
            "m",
            "CREATE VIEW v AS SELECT * FROM t WHERE id < 80; GRANT SELECT ON t TO blue; GRANT SELECT ON v TO blue",
        )
        hashes = {}
        for name in "vt":
            hashes[name] = self.fit("red", self.write_training(f"on_{name}", f"table://m.{name}"))
            self.assertEqual(self.fit("blue", self.write_training(f"on_{name}", f"table://red.m.{name}")), hashes[name])
        self.assertNotEqual(hashes["t"], hashes["v"])

        self.sql("red", "INSERT INTO m.t VALUES (1000, 0, 0)")
        self.assertTrue(self.cluster.ask("models reproduce on_t@1 --namespace blue")["same"])
        self.write("daily", model="on_t@1", predict={"to": "blue/scores"})
        self.cluster.finish(self.cluster.submit("daily.yaml", "--namespace blue"))
        self.assertEqual(len(pq.read_table(self.folder / "blue/scores")), ROWS + 1)

        self.sql("red", "REVOKE SELECT ON m.t FROM blue")
        self.write("daily", model="on_t@1", predict={"to": "blue/more"})
        self.assert_command_fails("submit daily.yaml --namespace blue --wait", OUTSIDE)

    def test_pyspark_reads_shared_tables_and_views(self):
        script = "CREATE VIEW v AS SELECT id FROM t WHERE id < 2; DELETE FROM t WHERE id >= 50"
        self.create_table("s", f"{script}; GRANT SELECT ON DATABASE s TO blue")
        (self.folder / "program.py").write_text(SPARK_PROGRAM)
        with mock.patch.dict(self.cluster.environment, PYSPARK_DRIVER_PYTHON=sys.executable):
            done = self.cluster.run(f"spark-submit --addr {self.cluster.addresses[0]} --namespace blue program.py")
        self.assertEqual(done.stdout.split(), ["50", str(ROWS), "2", "2", str(ROWS)])

    def test_a_name_that_a_connection_has_too_is_ambiguous(self):
        self.create_table("c", "GRANT SELECT ON t TO blue")
        self.cluster.run("connections add red --driver sqlite --uri red.db --namespace blue")
        self.addCleanup(self.cluster.run, "connections remove red")
        self.assert_fails("blue", "FROM red.c.t", "both a shared table and a table of a connection")
        self.assertEqual(self.count("s", "--table=s=table://red.c.t"), ROWS)

    def test_a_revocation_ends_running_work_and_its_retries(self):
        cluster = self.cluster
        self.create_table("r", "GRANT SELECT ON t TO blue")
        message = "the grant on `red.r.t` was revoked"
        with self.hold("query 0", "train 1") as reached, self.start_sql("blue", "SELECT sum(x) FROM red.r.t") as query:
            cluster.wait_until(reached.exists, "the query to start")
            job = cluster.submit(self.write_training("revoked", "table://red.r.t"), "--namespace blue")
            cluster.wait_until(lambda: cluster.show(job)["phase"], "the job to start")

            self.sql("red", "REVOKE SELECT ON r.t FROM blue")
            self.assertIn(message, " ".join(query.communicate(timeout=120)[1].split()))
            self.assertNotEqual(query.returncode, 0)
            self.assertIn(message, cluster.finish(job, "failed")["error"])
        self.assert_command_fails(f"jobs retry {job}", message)

        self.sql("red", "GRANT SELECT ON r.t TO blue")
        cluster.finish(cluster.ask(f"jobs retry {job}")["job"])

    def test_the_owners_audit_log_has_grants_reads_and_foreign_writes(self):
        create = "CREATE DATABASE audited; CREATE TABLE audited.t LOCATION 'common/t' AS SELECT 1 AS id"
        self.sql("red", f"{create}; GRANT SELECT ON audited.t TO blue")
        editor = self.add_user("ben", "editor", "blue")
        self.assertEqual(self.count("red.audited.t", editor), 1)
        self.sql("blue", "CREATE TABLE audit_copy AS FROM red.audited.t", editor)
        self.sql("blue", 'INSERT INTO delta."common/t" VALUES (2)', editor)
        self.sql("red", "REVOKE SELECT ON audited.t FROM blue")

        records = [
            row for row in self.cluster.ask("audit --namespace red --limit 1000") if "audited.t" in row["object"]
        ]
        grants = [(row["action"], row["detail"]) for row in records if row["object"] == "audited.t"]
        self.assertEqual(grants, [("table_granted", "blue"), ("table_revoked", "blue")])
        # The object starts with the ID of the query or job.
        foreign = [(row["action"], row["object"].split(" ", 1)[1]) for row in records if row["user"] == "ben"]
        read = ("table_read", "audited.t by namespace blue")
        self.assertEqual(foreign, [read, read, ("table_changed", "WRITE audited.t by namespace blue")])
