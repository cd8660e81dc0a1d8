"""Tables of many Parquet files: the requests to an object store, changed files, and tables with sampled footers."""

import contextlib
import hashlib
import io
import json
import os
import re
import subprocess
import threading
from collections import Counter
from urllib.parse import parse_qs, urlsplit

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from mock_server import mock_server
from program import PROGRAM, Case

FILES, ROWS = 24, 50


def encode(table):
    sink = io.BytesIO()
    pq.write_table(table, sink)
    return sink.getvalue()


def create_file(seed):
    rng = np.random.default_rng(seed)
    x = rng.normal(size=(2, ROWS))
    return encode(pa.table({"a": x[0], "b": x[1], "y": 2 * x[0] - 3 * x[1] + 1}))


class MockBucket:
    """A read-only S3 bucket `lake` with the folder `t`. `list_etag` converts an ETag to its form in a listing."""

    def __init__(self, list_etag=lambda etag: etag, before_data=lambda key: None):
        self.objects = {f"t/{index:03}.parquet": create_file(index) for index in range(FILES)}
        self.list_etag, self.before_data = list_etag, before_data
        self.heads, self.footer_reads = [], []

    def etag(self, key):
        return f'"{hashlib.sha256(self.objects[key]).hexdigest()[:32]}"'

    def list(self, prefix):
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
            if int(wanted[2]) >= last:
                self.footer_reads.append(key)
            else:
                self.before_data(key)
            first, last = int(wanted[1]), min(int(wanted[2]), last)
        body, etag = self.objects[key], self.etag(key)
        if request.headers.get("if-match", etag) != etag:
            return 412, {}, b"<Error><Code>PreconditionFailed</Code></Error>"
        headers = {"etag": etag, "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if "range" not in request.headers:
            return 200, headers, body
        return 206, {**headers, "content-range": f"bytes {first}-{last}/{len(body)}"}, body[first : last + 1]


class ObjectStoreRequests(Case):
    def run_job(self, bucket, code=0):
        """Trains on the bucket with only the given variables, so that no real credentials or endpoints are in reach."""
        self.write(
            "job", tables={"t": "s3://lake/t"}, columns={"target": "y"}, train={"algorithm": "linear_regression"}
        )
        with mock_server(bucket.respond) as (url, _):
            store = {"prefix": "s3://lake", "endpoint": url, "access_key": "k", "secret_key": "s", "allow_http": True}
            environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "SHEAF_STORES": json.dumps([store])}
            command = [PROGRAM, "run", "job.yaml", "--workers", "1", "--threads", "1", "-o", "json"]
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
