"""Connections that are stored in the cluster. The secrets are the paths of SQLite files, which only workers get."""

import contextlib
import json
import shlex
from pathlib import Path
from unittest import mock

from database_case import write_sqlite
from elastic_cluster import ElasticCase, ElasticCluster
from query_cluster import QueryCluster
from team_case import TeamCase

# This is a part of every secret.
CANARY = "hunter2"


class ConnectionCluster(QueryCluster):
    def start(self, line):
        fixed = {"name": "fixed", "driver": "sqlite", "uri": str(self.directory / "fixed.db"), "namespaces": ["red"]}
        variables = {"SHEAF_CONNECTIONS": json.dumps([fixed])}
        if line.startswith("worker"):
            variables["SHEAF_SECRETS"] = str(self.directory / "secrets")
        with mock.patch.dict(self.environment, variables):
            return super().start(line)


class ConnectionCase(TeamCase):
    @classmethod
    def create_cluster(cls):
        for value, name in enumerate(["fixed", f"{CANARY}-1", f"{CANARY}-2"]):
            write_sqlite(cls.folder / f"{name}.db", f"CREATE TABLE one AS SELECT {value} AS a")
        return ConnectionCluster(cls.folder)

    def tearDown(self):
        # The cluster's directory has its log, its Raft state and its store.
        backup = self.cluster.root / f"{self._testMethodName}.backup"
        self.cluster.run(f"cluster backup {backup}")
        for file in filter(Path.is_file, self.cluster.root.rglob("*")):
            # The cluster may be removing the temporary files of a job.
            with contextlib.suppress(FileNotFoundError):
                self.assertFalse(CANARY.encode() in file.read_bytes(), file)

    def add(self, name, secret):
        self.cluster.run(f"connections add {name} --driver sqlite --uri '${{secret:{secret}}}' --namespace red")

    def read(self, name):
        [(value,)] = self.sql("red", f"SELECT a FROM {name}.one")
        return value


class SecretDirectory(ConnectionCase):
    def set_secret(self, name, database):
        (self.folder / "secrets").mkdir(exist_ok=True)
        (self.folder / "secrets" / name).write_text(f"{self.folder}/{CANARY}-{database}.db\n")

    def test_a_connection_is_added_rotated_and_removed_without_a_restart(self):
        table = "--table=t=connection://crm/one"
        self.assert_fails("red", "FROM t", "not configured for this namespace", table)
        self.set_secret("first", 1)
        self.add("crm", "first")
        [listed] = (entry for entry in self.cluster.ask("connections list") if entry["name"] == "crm")
        self.assertEqual((listed["uri"], listed["namespaces"]), ("${secret:first}", ["red"]))

        self.assertEqual([self.read("crm"), self.read("fixed")], [1, 0])
        self.assertEqual(self.sql("red", "CREATE TABLE copy AS FROM crm.one; FROM copy"), [(1,)])
        self.assertEqual(
            self.cluster.run("data head connection://crm/one --namespace red -o csv").stdout.split(), ["a", "1"]
        )
        self.assertNotIn(CANARY, str(self.sql("red", "EXPLAIN SELECT a FROM crm.one")))
        for namespace in ("blue", "default"):
            self.assert_fails(namespace, "FROM t", "not configured for this namespace", table)

        self.set_secret("first", 2)
        self.assertEqual(self.read("crm"), 2)
        self.set_secret("second", 1)
        self.add("crm", "second")
        self.assertEqual(self.read("crm"), 1)

        self.cluster.run("connections remove crm")
        self.assert_fails("red", "FROM t", "not configured for this namespace", table)
        self.cluster.run("connections remove crm", code=3)
        actions = [row["action"] for row in self.cluster.ask("audit") if row["object"] == "crm"]
        self.assertEqual(actions, ["connection_put", "connection_put", "connection_removed"])

    def test_errors_name_the_fix_and_no_secret(self):
        add = "connections add other --driver postgresql"
        for option in [
            f"--uri postgresql://sheaf:{CANARY}@127.0.0.1/crm",
            f"--settings {shlex.quote(json.dumps({'options': {'password': CANARY}}))}",
        ]:
            self.assertNotIn(CANARY, self.assert_command_fails(f"{add} {option}", r"write \$\{secret:NAME\}"))
        self.assert_command_fails(f"{add} --uri '${{secret:../x}}'", "malformed")
        self.assert_command_fails("connections add fixed --driver sqlite --uri x.db", "SHEAF_CONNECTIONS")

        self.add("broken", "broken")
        self.assert_fails("red", "FROM broken.one", "cannot read the secret `broken`")
        self.set_secret("broken", "absent")
        self.assertNotIn(CANARY, self.assert_fails("red", "FROM broken.one", "unable to open"))

    def test_roles_limit_who_changes_a_connection_and_who_sends_it_sql(self):
        self.set_secret("sales", 1)
        self.add("sales", "sales")
        admin = self.add_user("ada", "admin", "red")
        for command in ("list", "remove sales", "add sales --driver sqlite --uri x.db"):
            self.cluster.run(f"connections {command} {admin}", code=4)

        analyst = self.add_user("ana", "analyst", "red")
        self.assertEqual(self.sql("red", "FROM sales.one", analyst), [(1,)])
        address = "connection://sales?query=SELECT 7 AS a"
        self.assertEqual(self.sql("red", "FROM t", f"--table=t={address}", admin), [(7,)])
        self.assert_fails("red", "FROM t", "needs the role editor", f"--table=t={address}", analyst)
        # The coordinator makes a table of this name only after it has checked the role.
        self.assert_fails("red", f'FROM parquet."{address}"', "editor|connection", analyst)


class SecretProgram(ConnectionCase):
    def test_a_program_gives_the_secrets_and_a_new_leader_has_the_connection(self):
        program = self.folder / "secrets"
        program.write_text(f'#!/bin/sh\n[ "$1" != unknown ] && echo "{self.folder}/{CANARY}-$1.db"\n')
        program.chmod(0o700)
        self.add("crm", "2")
        self.add("broken", "unknown")

        cluster = self.cluster
        cluster.kill(cluster.coordinators[1])
        cluster.start_coordinator(1)
        cluster.wait_until(lambda: cluster.run("cluster status", code=None).returncode == 0, "a leader")
        cluster.wait_until(lambda: cluster.describe_worker(cluster.workers[0]), "the worker to return")
        self.assertEqual(self.read("crm"), 2)
        self.assert_fails("red", "FROM broken.one", "the program ended with")


class LaunchingCluster(ElasticCluster):
    def start(self, line):
        with mock.patch.dict(self.environment, SHEAF_SECRETS=str(self.directory / "secrets")):
            return super().start(line)


class LaunchedWorkers(ElasticCase):
    def test_a_launched_worker_has_the_secrets_of_its_coordinator(self):
        write_sqlite(self.directory / "crm.db", "CREATE TABLE one AS SELECT 7 AS a")
        (self.directory / "secrets").mkdir()
        (self.directory / "secrets/crm").write_text(str(self.directory / "crm.db"))
        workers = {"max": 1, "threads": 1, "memory": "1GiB"}
        with LaunchingCluster(self.directory, provider="local", workers=workers) as cluster:
            cluster.run("connections add crm --driver sqlite --uri '${secret:crm}'")
            self.assertEqual(cluster.run("sql 'SELECT a FROM crm.one' -o csv").stdout.split(), ["a", "7"])
