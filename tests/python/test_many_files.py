"""Tables of many Parquet files: the requests to an object store, changed files, sampled footers, paged file lists."""

import contextlib
import hashlib
import io
import itertools
import json
import os
import re
import secrets
import subprocess
import threading
import time
import urllib.request
from collections import Counter
from urllib.parse import parse_qs, urlsplit

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import write_deltalake
from mock_server import mock_server
from program import PROGRAM, Case

FILES, ROWS = 24, 50


def encode(table):
    sink = io.BytesIO()
    pq.write_table(table, sink)
    return sink.getvalue()


def create_file(seed, padding=1 << 20):
    """Returns a Parquet file. The padding before its footer makes it too large to be read whole."""
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(2, ROWS))
    content = encode(pa.table({"a": x[0], "b": x[1], "y": 2 * x[0] - 3 * x[1] + 1}))
    footer = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
    return content[:footer] + bytes(padding) + content[footer:]


class MockBucket:
    """A read-only S3 bucket `lake` with the folder `t`. `list_etag` converts an ETag to its form in a listing."""

    def __init__(self, list_etag=lambda etag: etag, before_data=lambda key: None):
        self.objects = {f"t/{index:03}.parquet": create_file(index) for index in range(FILES)}
        self.list_etag, self.before_data = list_etag, before_data
        self.heads, self.footer_reads, self.listings = [], [], []

    def etag(self, key):
        return f'"{hashlib.sha256(self.objects[key]).hexdigest()[:32]}"'

    def list(self, prefix):
        self.listings.append(prefix)

        def entry(key):
            etag = self.list_etag(self.etag(key))
            size, time = len(self.objects[key]), "2026-01-01T00:00:00.250Z"
            fields = f"<Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified>"
            return f"<Contents>{fields}{f'<ETag>{etag}</ETag>' if etag else ''}</Contents>"

        entries = "".join(entry(key) for key in self.objects if key.startswith(prefix))
        return 200, {}, f"<ListBucketResult>{entries}</ListBucketResult>".encode()

    def respond(self, request):
        url = urlsplit(request.path)
        if "list-type" in url.query:
            return self.list(parse_qs(url.query).get("prefix", [""])[0])
        key = url.path.removeprefix("/lake/")
        if key not in self.objects:
            return 404, {}, b""
        first, last = 0, len(self.objects[key]) - 1
        if request.method == "HEAD":
            self.heads.append(key)
        elif wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", request.headers.get("range", "")):
            # A small file is read whole: first for its footer, and then for its data.
            if int(wanted[2]) < last or (int(wanted[1]) == 0 and key in self.footer_reads):
                self.before_data(key)
            if int(wanted[2]) >= last:
                self.footer_reads.append(key)
            first, last = int(wanted[1]), min(int(wanted[2]), last)
        body, etag = self.objects[key], self.etag(key)
        if request.headers.get("if-match", etag) != etag:
            return 412, {}, b"<Error><Code>PreconditionFailed</Code></Error>"
        headers = {"etag": etag, "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if "range" not in request.headers:
            return 200, headers, body
        return 206, {**headers, "content-range": f"bytes {first}-{last}/{len(body)}"}, body[first : last + 1]


class ObjectStoreRequests(Case):
    def run_job(self, bucket, code=0, workers=1, **sections):
        """Trains on the bucket with only the given variables, so that no real credentials or endpoints are in reach."""
        train = {"algorithm": "linear_regression"}
        self.write("job", tables={"t": "s3://lake/t"}, columns={"target": "y"}, train=train, **sections)
        with mock_server(bucket.respond) as (url, _):
            store = {"prefix": "s3://lake", "endpoint": url, "access_key": "k", "secret_key": "s", "allow_http": True}
            environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "SHEAF_STORES": json.dumps([store])}
            command = [PROGRAM, "run", "job.yaml", "--workers", str(workers), "--threads", "1", "-o", "json"]
            done = subprocess.run(
                command, env=environment, cwd=self.folder, capture_output=True, text=True, timeout=120
            )
        self.assertEqual(done.returncode, code, done.stderr)
        return done

    def fingerprint(self, bucket):
        return json.loads(self.run_job(bucket).stdout)["data"]

    def test_files_are_pinned_from_the_listing_and_footers_are_read_once_per_process(self):
        bucket = MockBucket()
        expected = self.fingerprint(bucket)
        # The other listings look for the log of a table that contains this one.
        self.assertCountEqual(bucket.listings, ["t/", "_delta_log/", "metadata/", ".hoodie/", "_spark_metadata/"])
        self.assertEqual(set(bucket.heads), {min(bucket.objects), max(bucket.objects)})
        self.assertEqual(
            Counter(bucket.footer_reads), dict.fromkeys(bucket.objects, 2), "the coordinator and the worker"
        )

        listings = {
            "unquoted": (lambda etag: etag.strip('"'), 2),
            "missing": (lambda _: None, FILES),
            "different": (lambda _: '"other"', FILES),
        }
        for name, (list_etag, files_with_head) in listings.items():
            with self.subTest(etags=name):
                bucket = MockBucket(list_etag)
                self.assertEqual(self.fingerprint(bucket), expected)
                self.assertEqual(len(set(bucket.heads)), files_with_head)

    def test_a_small_file_is_requested_once_per_process(self):
        data_reads = []
        bucket = MockBucket(before_data=data_reads.append)
        bucket.objects = {key: create_file(index, padding=0) for index, key in enumerate(bucket.objects)}
        self.run_job(bucket)
        self.assertEqual(Counter(bucket.footer_reads), dict.fromkeys(bucket.objects, 2))
        self.assertCountEqual(data_reads, bucket.objects)

    def test_three_workers_request_each_of_many_small_files_at_most_twice_in_full_tier(self):
        parquet = {f"t/{index:03}.parquet": create_file(index, padding=0) for index in range(200)}
        csv = {
            key.replace(".parquet", ".csv"): pq.read_table(io.BytesIO(content)).to_pandas().to_csv(index=False).encode()
            for key, content in parquet.items()
        }
        for objects, shard_rows in itertools.product([parquet, csv], [730, 65_536]):
            with self.subTest(first=min(objects), shard_rows=shard_rows):
                bucket = MockBucket()
                bucket.objects = objects
                # A random split of rows without a key takes a pass that hashes them.
                self.run_job(bucket, workers=3, shard_rows=shard_rows, split={"by": "random", "test": 0.2})
                requests = Counter(bucket.footer_reads)
                self.assertEqual(set(requests), set(objects))
                self.assertEqual([key for key, count in requests.items() if count > 2], [])

    def create_delta_bucket(self, name, **options):
        """Returns a bucket whose folder `t` is a Delta table of nine files, and the keys of those files."""
        bucket, table = MockBucket(**options), self.folder / name
        for seed in range(9):
            write_deltalake(table, pq.read_table(io.BytesIO(create_file(seed))), mode="append")
        files = sorted(path for path in table.rglob("*") if path.is_file())
        bucket.objects = {f"t/{path.relative_to(table)}": path.read_bytes() for path in files}
        return bucket, [key for key in bucket.objects if key.endswith(".parquet")]

    def test_the_files_of_a_delta_table_are_pinned_from_the_listing(self):
        bucket, keys = self.create_delta_bucket("pinned")
        expected = self.fingerprint(bucket)
        self.assertEqual(set(bucket.heads) & set(keys), {keys[0], keys[-1]})

        # A listing lacks the files that were committed after it.
        bucket.heads, bucket.list_etag = [], lambda etag: None if etag == bucket.etag(keys[2]) else etag
        self.assertEqual(self.fingerprint(bucket), expected)
        self.assertEqual(set(bucket.heads) & set(keys), {keys[0], keys[2], keys[-1]})

    def test_a_changed_file_of_a_delta_table_fails_the_job_even_with_the_size_in_the_log(self):
        def replace(key):
            if key == keys[3]:
                bucket.objects[key] = original[:20] + bytes([original[20] ^ 1]) + original[21:]

        bucket, keys = self.create_delta_bucket("changed", before_data=replace)
        original = bucket.objects[keys[3]]
        done = self.run_job(bucket, code=1)
        self.assertIn(f"input changed: s3://lake/{keys[3]}", done.stdout + done.stderr)

    def test_one_thread_fetches_several_files_at_once(self):
        arrived, overlapped = threading.Event(), []

        def hold_first_file(key):
            if key == "t/005.parquet":
                arrived.set()
            if key == "t/000.parquet" and not overlapped:
                overlapped.append(arrived.wait(30))

        self.run_job(MockBucket(before_data=hold_first_file))
        self.assertEqual(overlapped, [True])

    def test_a_file_that_changes_after_its_footer_is_cached_fails_the_job(self):
        def replace(_):
            bucket.objects["t/020.parquet"] = create_file(99)

        bucket = MockBucket(before_data=replace)
        done = self.run_job(bucket, code=1)
        self.assertRegex(done.stdout + done.stderr, r"input changed: s3://lake/t/020\.parquet")


class PagedFileLists(Case):
    """A table of 300 files, which makes three pages. Every tenth file has two row groups, and one has no rows."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (cls.folder / "t").mkdir()
        rng, tables = np.random.default_rng(1), []
        for index in range(300):
            x = rng.normal(size=0 if index == 128 else 4)
            tables.append(pa.table({"x": x, "y": 3 * x + rng.normal(size=len(x))}))
            pq.write_table(tables[-1], cls.folder / f"t/{index:03}.parquet", row_group_size=4 if index % 10 else 3)
        cls.rows = pa.concat_tables(tables).to_pandas()

    def wait_for(self, condition):
        deadline = time.monotonic() + 120
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.02)

    def submit_to_one_worker(self, job):
        """Runs a job on a standalone cluster, and returns the bytes of the documents that the worker fetched."""
        environment = {"HOME": str(self.folder), "SHEAF_SECRET": secrets.token_hex(32)}
        address, admin = self.folder / "address", self.folder / "admin"
        (self.folder / "store").mkdir()
        with contextlib.ExitStack() as stack:

            def start(line):
                command = [PROGRAM, *line.split(), "--allow", self.folder]
                quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
                process = subprocess.Popen(command, env=environment, cwd=self.folder, **quiet)
                stack.callback(process.wait)
                stack.callback(process.kill)

            ports = "--listen 127.0.0.1:0 --address-file address --admin 127.0.0.1:0 --admin-file admin"
            start(f"coordinator --state state --store store {ports}")
            self.wait_for(lambda: address.exists() and admin.exists())
            start(f"worker --join {address.read_text()} --threads 1 --memory 512MiB --spill .")
            command = [PROGRAM, "submit", job, "--addr", address.read_text().strip(), "--wait"]
            done = subprocess.run(command, env=environment, cwd=self.folder, capture_output=True, timeout=300)
            self.assertEqual(done.returncode, 0, done.stderr)
            self.wait_for(lambda: not list(self.folder.glob("store/jobs/*/running.json")))
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://{admin.read_text().strip()}/metrics") as page:
                return float(re.search(r"^sheaf_document_bytes_sent_total (\S+)", page.read().decode(), re.M)[1])

    def test_all_stages_share_the_pages_and_none_is_stored(self):
        self.write(
            "fit",
            tables={"t": "t"},
            prepare="SELECT * FROM t WHERE x > -1",
            shard_rows=100,
            columns={"target": "y"},
            train={"algorithm": "linear_regression"},
            write={"prepared": "kept"},
            publish={"model": "line"},
        )
        fetched = self.submit_to_one_worker("fit.yaml")
        kept = self.rows[self.rows.x > -1]
        self.assertEqual(pq.read_table(self.folder / "kept").to_pydict(), kept.to_dict("list"))

        # Each file has one entry of about 150 bytes besides its location. The job has at least four stages.
        list_bytes = 300 * (150 + len(str(self.folder / "t/000.parquet")))
        self.assertTrue(0.5 * list_bytes < fetched < 1.9 * list_bytes, (fetched, list_bytes))
        documents = [path.read_text() for path in (self.folder / "store/objects").iterdir()]
        self.assertFalse([text for text in documents if text.startswith(('[{"path":', '{"paged":'))])

        self.sheaf("store clean --store store --min-age 1ms")
        self.sheaf("predict line@latest --store store --input t/007.parquet --to scores")
        expected = np.polyval(np.polyfit(kept.x, kept.y, 1), self.rows.x[28:32])
        np.testing.assert_allclose(pq.read_table(self.folder / "scores")["prediction"], expected, atol=1e-4)

    def test_a_selective_filter_reads_all_pages(self):
        self.write("few", tables={"t": "t"}, prepare="SELECT * FROM t WHERE x > 1.5", write={"prepared": "few"})
        self.ask("run few.yaml --workers 2 --threads 1")
        self.assertCountEqual(pq.read_table(self.folder / "few")["y"].to_pylist(), self.rows.y[self.rows.x > 1.5])


class SampledFooters(Case):
    def test_counts_and_filters_are_exact_when_only_some_footers_are_kept(self):
        # The bounds of the long strings make the footers take 38 MB, more than the 16 MiB that planning keeps.
        (self.folder / "t").mkdir()
        for index in range(24):
            ids = np.arange(index * 100, index * 100 + 100)
            # The extreme values and the nulls are in a file with an odd index, which the sample skips.
            x = pa.array(ids * (1000 if index == 7 else 1), mask=(ids % 3 == 0) & (index == 7))
            table = pa.table({"id": ids, "x": x, **{f"c{column}": ["z" * 4000] * 100 for column in range(20)}})
            pq.write_table(table, self.folder / "t" / f"{index:02}.parquet", row_group_size=10)
        columns = {column["name"]: column for column in self.ask("data schema t")["columns"]}
        self.assertEqual((columns["x"]["nulls"], columns["id"]["nulls"]), (33, 0))
        queries = ["SELECT count(*) AS n FROM t", "SELECT count(*) AS n, max(x) AS most FROM t WHERE x > 100000"]
        with contextlib.closing(duckdb.connect()) as peer:
            peer.execute(f"CREATE VIEW t AS FROM '{self.folder}/t/*.parquet'")
            for query in queries:
                command = [PROGRAM, "sql", query, "--table", "t=t", "--workers", "1", "-o", "json"]
                done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=120, check=True)
                self.assertEqual(tuple(json.loads(done.stdout).values()), peer.execute(query).fetchone())
