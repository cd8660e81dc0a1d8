"""Workers infer the schemas of large inputs, with the results and errors of a sequential read."""

import contextlib
import json
import os
import secrets
import subprocess
import threading
import time
import urllib.request

import deltalake
import pyarrow as pa
import pyarrow.parquet as pq
from mock_server import mock_server
from program import PROGRAM, Case
from test_many_files import MockBucket

# Long rows make a file of two 4 MiB ranges that is quick to parse.
ROWS, PADDING = 2200, "x" * 2000
# The smallest number of files that workers read whatever their size.
FILES = 65


def wait_for(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


class Cluster(contextlib.ExitStack):
    """A coordinator on loopback and the workers that a test adds. They get no variables but those given here."""

    def __init__(self, folder, **variables):
        super().__init__()
        self.folder, self.home = folder, folder / secrets.token_hex(4)
        self.home.mkdir()
        self.environment = {"HOME": str(self.home), "SHEAF_SECRET": secrets.token_hex(32), **variables}

    def start(self, *arguments):
        process = subprocess.Popen(
            [PROGRAM, *arguments], env=self.environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def start_coordinator(self):
        address, admin = self.home / "address", self.home / "admin"
        (self.home / "store").mkdir()
        self.start(
            *("coordinator", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--allow", self.folder),
            *("--state", self.home / "state", "--store", self.home / "store"),
            *("--address-file", address, "--admin-file", admin),
        )
        wait_for(lambda: address.exists() and admin.exists())
        self.address, self.admin = address.read_text().strip(), admin.read_text().strip()

    def add_worker(self, allowed=None):
        before = self.metric("workers")
        options = ["--threads", "1", "--memory", "512MiB", "--spill", self.home, "--allow", allowed or self.folder]
        worker = self.start("worker", "--join", self.address, *options)
        wait_for(lambda: self.metric("workers") > before)
        return worker

    def metric(self, name):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.admin}/metrics") as page:
            values = dict(line.rsplit(" ", 1) for line in page.read().decode().splitlines())
        return float(values[f"sheaf_schema_inference_{name}"])

    def tasks(self, outcome):
        return self.metric(f'tasks_total{{outcome="{outcome}"}}')

    def command(self, table, query, *options):
        return [PROGRAM, "sql", query, "--table", f"t={table}", "--addr", self.address, *options]

    def sql(self, table, query, *options):
        command = self.command(table, query, *options)
        return subprocess.run(command, env=self.environment, cwd=self.folder, capture_output=True, timeout=300)


def create_csv(last_value="1", note=PADDING):
    lines = [f"{row},{row if row < ROWS - 1 else last_value},{note}\n" for row in range(ROWS)]
    return "id,value,note\n" + "".join(lines)


def create_avro(rows):
    """Encodes rows of an integer and a string as an Avro container with 10 rows per block."""

    def long(number):
        number, encoded = number << 1, b""
        while number > 127:
            number, encoded = number >> 7, encoded + bytes([number & 127 | 128])
        return encoded + bytes([number])

    def sized(data):
        return long(len(data)) + data

    fields = [{"name": "id", "type": "long"}, {"name": "note", "type": "string"}]
    schema, marker = json.dumps({"type": "record", "name": "row", "fields": fields}), bytes(range(16))
    parts = [b"Obj\x01" + long(1) + sized(b"avro.schema") + sized(schema.encode()) + long(0)]
    for start in range(0, len(rows), 10):
        block = rows[start : start + 10]
        parts.append(long(len(block)) + sized(b"".join(long(key) + sized(note.encode()) for key, note in block)))
    return marker.join(parts) + marker


class ClusterCase(Case):
    """A cluster of two workers, and checks of the tables that it opens."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.cluster = cls.enterClassContext(Cluster(cls.folder))
        cls.cluster.start_coordinator()
        cls.cluster.add_worker()
        cls.cluster.add_worker()

    def check(self, name, content, types, tasks, rows=ROWS):
        """Checks a table's types and row count, and the number of tasks that inferred them."""
        if content is not None:
            (self.folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        tasks_before, bytes_before = self.cluster.tasks("completed"), self.cluster.metric("bytes_total")
        done = self.cluster.sql(name, "SELECT *, (SELECT count(*) FROM t) AS n FROM t LIMIT 1", "-o", "arrow")
        self.assertEqual(done.returncode, 0, done.stderr)
        result = pa.ipc.open_stream(done.stdout).read_all()
        self.assertEqual([(field.name, str(field.type)) for field in result.schema][:-1], list(types.items()))
        self.assertEqual(result["n"].to_pylist(), [rows])
        self.assertEqual(self.cluster.tasks("completed") - tasks_before, tasks)
        self.assertEqual(self.cluster.tasks("local"), 0)
        if content is not None and tasks:
            self.assertGreaterEqual(self.cluster.metric("bytes_total") - bytes_before, len(content))

    def check_error(self, name, content, expected):
        (self.folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
        done = self.cluster.sql(name, "SELECT * FROM t", "--explain")
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(expected, done.stderr.decode())
        self.assertEqual(self.cluster.tasks("local"), 0)


class InferenceOnWorkers(ClusterCase):
    def test_a_csv_file_with_quoted_line_breaks_is_read_in_ranges(self):
        # The tasks detect the dialect, count the columns, and read two ranges.
        types = {"id": "int64", "value": "double", "note": "string"}
        lines = '"' + "1,2,a line that looks like a record\n" * 56 + '"'
        self.check("quoted.csv", create_csv("0.5", lines), types, tasks=4)

    def test_a_small_file_is_read_by_the_coordinator(self):
        self.check("small.csv", "id\n1\n2\n", {"id": "int64"}, tasks=0, rows=2)

    def test_a_large_parquet_footer_is_read_by_a_worker(self):
        # The statistics of 600 row groups with long strings take more than 1 MiB, and the file has more than 16 MiB.
        rows = 9_000
        table = pa.table({"id": range(rows), "note": [f"{row:05}{PADDING}" for row in range(rows)]})
        path = self.folder / "groups.parquet"
        pq.write_table(table, path, row_group_size=15, compression="none", use_dictionary=False)
        self.assertGreater(pq.read_metadata(path).serialized_size, 1 << 20)
        self.check(path.name, None, {"id": "int64", "note": "string"}, tasks=1, rows=rows)
        # These rows are in the seventh row group, which the optimizer's sample leaves out.
        done = self.cluster.sql(path.name, "SELECT sum(id) AS s FROM t WHERE id BETWEEN 90 AND 104", "-o", "arrow")
        self.assertEqual(pa.ipc.open_stream(done.stdout).read_all()["s"].to_pylist(), [sum(range(90, 105))])

    def test_an_avro_file_is_read_in_ranges(self):
        avro = create_avro([(row, PADDING) for row in range(ROWS)])
        self.check("rows.avro", avro, {"id": "int64", "note": "string"}, tasks=2)

    def test_a_truncated_avro_file_is_an_error(self):
        for name, rows in {"short.avro": 30, "long.avro": ROWS}.items():
            avro = create_avro([(row, PADDING) for row in range(rows)])
            self.check_error(name, avro[:-100], "the last block is incomplete")

    def test_the_footers_of_many_files_are_read_in_batches(self):
        (self.folder / "parts").mkdir()
        for index in range(70):
            columns = {"id": pa.array([index], pa.int64() if index == 33 else pa.int32())}
            pq.write_table(pa.table(columns), self.folder / "parts" / f"{index:02}.parquet")
        self.check("parts", None, {"id": "int64"}, tasks=3, rows=70)
        self.check_error("parts/40.parquet", "no footer here", "40.parquet: not a readable Parquet file")
        done = self.cluster.sql("parts", "SELECT * FROM t", "--explain")
        self.assertIn(b"40.parquet: not a readable Parquet file", done.stderr)

        deltalake.write_deltalake(self.folder / "lake", pa.table({"id": range(70), "p": range(70)}), partition_by="p")
        self.check("lake", None, {"id": "int64", "p": "int64"}, tasks=3, rows=70)


class UnavailableWorkers(Case):
    def test_the_coordinator_reads_what_no_worker_may_read(self):
        (self.folder / "elsewhere").mkdir()
        for table in ("first", "second"):
            (self.folder / table).mkdir()
            for index in range(FILES):
                (self.folder / table / f"{index}.csv").write_text(f"id,x\n{index},0.5\n")
        with Cluster(self.folder) as cluster:
            cluster.start_coordinator()
            cluster.add_worker(self.folder / "elsewhere")
            self.assertEqual(cluster.sql("first", "SELECT * FROM t", "--explain").returncode, 0)
            # One task detects the dialects of each batch of 32 files, and another reads their records.
            self.assertEqual((cluster.tasks("failed"), cluster.tasks("local")), (6, 6))
            self.assertEqual(cluster.metric("bytes_total"), 0)

            cluster.add_worker()
            self.assertEqual(cluster.sql("second", "SELECT * FROM t", "--explain").returncode, 0)
            self.assertEqual((cluster.tasks("completed"), cluster.tasks("local")), (6, 6))

    def test_the_task_of_a_lost_worker_goes_to_another(self):
        is_reading, is_killed = threading.Event(), threading.Event()

        def hold(_):
            is_reading.set()
            is_killed.wait(120)

        bucket = MockBucket(before_data=hold)
        bucket.objects = {f"t/{index}.csv": f"id,value\n{index},0.5\n".encode() for index in range(FILES)}
        with mock_server(bucket.respond) as (url, _):
            store = {"prefix": "s3://lake", "endpoint": url, "access_key": "k", "secret_key": "s", "allow_http": True}
            with Cluster(self.folder, SHEAF_STORES=json.dumps([store]), PATH=os.environ["PATH"]) as cluster:
                cluster.start_coordinator()
                first = cluster.add_worker()
                command = cluster.command("s3://lake/t", "SELECT count(*) AS n FROM t", "-o", "json")
                query = subprocess.Popen(command, env=cluster.environment, stdout=subprocess.PIPE)
                cluster.callback(query.kill)
                self.assertTrue(is_reading.wait(120))
                cluster.add_worker()
                first.kill()
                first.wait()
                is_killed.set()
                self.assertEqual(json.loads(query.communicate(timeout=300)[0]), {"n": FILES})
                self.assertGreater(cluster.tasks("lost"), 0)
                self.assertEqual(cluster.tasks("local"), 0)
