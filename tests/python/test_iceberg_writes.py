"""Writes to the tables of a real Iceberg REST catalog, compared with pyiceberg, and vended credentials."""

import contextlib
import datetime as dt
import json
import os
import random
import shlex
import time
from decimal import Decimal
from unittest import mock

import pyarrow as pa
import pyarrow.parquet as pq
import requests
from delta_changes import hold_workers
from iceberg_peer import KEYS, IcebergCase, comparable
from iceberg_server import connect_peer, start_seaweedfs
from mock_server import mock_server
from pyiceberg.transforms import BucketTransform, DayTransform, IdentityTransform, MonthTransform, TruncateTransform

SCHEMA = pa.schema(
    {
        "id": pa.int64(),
        "word": pa.string(),
        "at": pa.timestamp("us", "UTC"),
        "amount": pa.decimal128(7, 2),
        "x": pa.float64(),
        "tags": pa.list_(pa.struct({"a": pa.int32()})),
    }
)
START = dt.datetime(1969, 12, 30, 23, 59, 59, 999_999, tzinfo=dt.UTC)
SPECS = [
    [("word", IdentityTransform())],
    [],
    [("at", DayTransform()), ("id", BucketTransform(3))],
    [("word", TruncateTransform(1)), ("amount", BucketTransform(2)), ("at", MonthTransform())],
]


def draw_rows(rng, count=12):
    def draw_row():
        row = {
            "word": rng.choice(["a", "ab", "ü/%= '"]),
            "at": START + dt.timedelta(hours=rng.randrange(60)),
            "amount": Decimal(rng.randrange(-300, 300)) / 100,
            "x": rng.choice([0.1, -2.5, float("nan")]),
        }
        # pyiceberg reads a null in place of a list of structs as an empty list.
        required = {"id": rng.randrange(-20, 20), "tags": rng.choice([[], [{"a": 1}, {"a": None}]])}
        return required | {name: value for name, value in row.items() if rng.random() < 0.85}

    return pa.Table.from_pylist([draw_row() for _ in range(count)], SCHEMA)


class Writes(IcebergCase):
    @classmethod
    def start_servers(cls):
        cls.endpoint, cls.uri = cls.enterClassContext(start_seaweedfs(cls.folder / "weed"))
        cls.lake = connect_peer(cls.endpoint, cls.uri)
        cls.lost_replies = 0
        relay, cls.requests = cls.enterClassContext(mock_server(cls.relay))
        cls.connection = {"name": "lake", "driver": "iceberg", "uri": relay, "prefix": "lake", "allow_http": True}
        cls.store = {"prefix": "s3://lake", "endpoint": cls.endpoint, "allow_http": True, "region": KEYS["region"]}
        connections = [cls.connection | {"writable": True}, cls.connection | {"name": "archive"}]
        return {"SHEAF_CONNECTIONS": json.dumps(connections), "SHEAF_STORES": json.dumps([cls.store | KEYS])}

    @classmethod
    def relay(cls, request):
        """Passes a request on, adds short-lived keys if it asks for them, and may lose the reply to a commit."""
        headers = {"content-type": "application/json"}
        reply = requests.request(request.method, cls.uri + request.path, data=request.body, headers=headers, timeout=60)
        if request.method == "POST" and cls.lost_replies:
            cls.lost_replies -= 1
            return 504, {}, b""
        body = reply.json()
        if "metadata" in body and request.headers["x-iceberg-access-delegation"] == "vended-credentials":
            keys = {"s3.access-key-id": KEYS["access_key"], "s3.secret-access-key": KEYS["secret_key"]}
            keys["s3.session-token-expires-at-ms"] = str(int(time.time() * 1000) + 500)
            body["storage-credentials"] = [{"prefix": body["metadata"]["location"], "config": keys}]
        return reply.status_code, headers, json.dumps(body).encode()

    def submit(self, name, rows, mode, **options):
        pq.write_table(rows, self.folder / "rows.parquet")
        output = {"prepared": f"connection://lake/sales.{name}", "mode": mode, **options}
        job = {"version": 1, "name": name, "tables": {"t": "rows.parquet"}, "write": output}
        (self.folder / "write.yaml").write_text(json.dumps(job))
        return self.cluster.submit("write.yaml")

    def create_twins(self, name, spec):
        tables = [catalog.create_table(f"sales.{name}", SCHEMA) for catalog in (self.lake, self.catalog)]
        for table in tables:
            with table.update_spec() as update:
                for source, transform in spec:
                    update.add_field(source, transform)
        return tables

    def assert_twins(self, table, twin, where="true"):
        def list_partitions(of):
            return sorted({str(task.file.partition) for task in of.scan().plan_files()})

        expected = comparable(twin.scan(where).to_arrow())
        self.assertEqual(comparable(table.refresh().scan(where).to_arrow()), expected, where)
        self.assertEqual(list_partitions(table), list_partitions(twin))
        self.assert_same(twin, f"connection://lake/sales.{table.name()[-1]}")

    def check_sequence(self, seed, steps):
        rng, name, spec = random.Random(seed), f"turns{seed}", SPECS[seed % len(SPECS)]
        table, twin = self.create_twins(name, spec)
        # pyiceberg replaces only partitions without a transform.
        modes = ["append", "overwrite_partitions" if spec is SPECS[0] else "append", "overwrite"]
        methods = {"append": "append", "overwrite": "overwrite", "overwrite_partitions": "dynamic_partition_overwrite"}
        for step in range(steps):
            mode = modes[step % 3]
            rows = draw_rows(rng, 2 if mode == "overwrite_partitions" else 12)
            self.cluster.finish(self.submit(name, rows, mode))
            getattr(twin, methods[mode])(rows)
            self.assert_twins(table, twin, rng.choice(["id > 3", "word = 'ab'", "amount < 0.50", "at IS NULL"]))

            rows, condition = draw_rows(rng), f"id < {rng.randrange(-20, 0)}"
            for each in (table, twin):
                each.append(rows)
                each.delete(condition)
        self.assert_twins(table, twin)

    def test_turns_with_pyiceberg(self):
        self.check_sequence(0, steps=3)

    def test_turns_on_each_partitioning_in_full_tier(self):
        for seed in range(1, 9):
            with self.subTest(seed=seed):
                self.check_sequence(seed, steps=6)

    def test_write_to_of_pyspark_in_full_tier(self):
        from pyspark.sql import functions as F

        import sheaf.spark

        self.enterContext(contextlib.chdir(self.folder))
        self.enterContext(mock.patch.dict(os.environ, self.cluster.variables))
        with sheaf.cluster(workers=1, threads=1), sheaf.spark.session() as spark:
            rows = spark.range(4).selectExpr("id", "date_add(DATE '2024-01-31', int(id)) AS day")
            rows.writeTo("lake.sales.framed").using("iceberg").partitionedBy(F.partitioning.months("day")).create()
            rows.where("id = 0").writeTo("lake.sales.framed").append()
            rows.where("id = 2").writeTo("lake.sales.framed").overwritePartitions()
        table = self.lake.load_table("sales.framed")
        self.assertEqual([field.transform for field in table.spec().fields], [MonthTransform()])
        self.assertCountEqual(table.scan().to_arrow()["id"].to_pylist(), [0, 0, 2])

    def test_statements_create_and_fill_a_table(self):
        script = "CREATE TABLE lake.sales.made PARTITIONED BY (g) AS SELECT 1 AS id, 'a' AS g; "
        script += "INSERT INTO lake.sales.made VALUES (2, 'b'); "
        script += "INSERT OVERWRITE lake.sales.made SELECT id + 1, g FROM lake.sales.made"
        self.cluster.run_sql(script)
        table = self.lake.load_table("sales.made")
        self.assertEqual(comparable(table.scan().to_arrow()), (["id", "g"], [["2", "a"], ["3", "b"]]))
        self.assertEqual([field.name for field in table.spec().fields], ["g"])
        self.assertGreater(table.inspect.entries().num_rows, 0)
        history = self.cluster.query("DESCRIBE HISTORY lake.sales.made")
        self.assertEqual(history["version"].to_pylist(), [entry.snapshot_id for entry in reversed(table.history())])

        for statement, message in [
            ("CREATE TABLE lake.sales.made AS SELECT 1 AS id", "already exists"),
            ("INSERT INTO archive.sales.made VALUES (3, 'c')", "writable"),
            ("DELETE FROM lake.sales.made", "Delta"),
        ]:
            self.assertIn(message, self.cluster.run(shlex.join(["sql", statement]), 2).stderr)

    def test_lost_replies_and_a_killed_worker_commit_once_in_full_tier(self):
        rows = draw_rows(random.Random(0))
        type(self).lost_replies = 2
        self.cluster.finish(self.submit("once", rows, "append", partition_by=["word"]))
        table = self.lake.load_table("sales.once")
        with hold_workers(self.cluster) as wait_for_task:
            job = self.submit("once", rows, "append")
            wait_for_task()
            self.cluster.kill(self.cluster.workers[-1])
            self.cluster.kill(self.cluster.coordinators[1])
            table.append(rows)
        self.cluster.start_coordinator(1)
        self.cluster.wait_until(lambda: self.cluster.run("cluster status", None).returncode == 0, "a leader")
        self.cluster.add_worker("")
        self.cluster.finish(job)
        self.assertEqual((self.lost_replies, len(table.refresh().snapshots())), (0, 3))
        self.assertEqual(comparable(table.scan().to_arrow()), comparable(pa.concat_tables([rows] * 3)))

    def test_vended_credentials_are_used_only_on_request_in_full_tier(self):
        self.lake.create_table("sales.vended", SCHEMA).append(draw_rows(random.Random(0)))
        self.assertFalse([request for request in self.requests if "x-iceberg-access-delegation" in request.headers])
        vending = self.connection | {"vended_credentials": True, "writable": True}
        variables = {
            "SHEAF_CONNECTIONS": json.dumps([vending, self.connection | {"name": "plain"}]),
            "SHEAF_STORES": json.dumps([self.store | {"credentials": "catalog"}]),
        }
        (self.folder / "vending").mkdir()
        with type(self.cluster)(self.folder / "vending", variables) as cluster:
            cluster.add_worker("")
            self.assertIn("vended_credentials", cluster.run("sql 'SELECT * FROM plain.sales.vended'", None).stderr)
            cluster.run_sql("INSERT INTO lake.sales.vended SELECT * FROM lake.sales.vended")
            time.sleep(1)
            self.assertEqual(cluster.query("SELECT * FROM lake.sales.vended").num_rows, 24)
            for file in filter(lambda path: path.is_file(), cluster.root.rglob("*")):
                self.assertNotIn(KEYS["secret_key"].encode(), file.read_bytes(), file)
