"""A cluster whose store and tables are on a real S3 server, behind a proxy that counts and delays its requests."""

import contextlib
import functools
import http.client
import io
import json
import re
import shlex
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote, urlsplit

import pyarrow as pa
import pyarrow.parquet as pq
from counting_proxy import CountingProxy
from faulty_bucket import BucketCluster
from program import Case
from seaweedfs import start_plain_server
from standing_cluster import wait_for

DELAY = 0.03


def encode(columns, **options):
    sink = io.BytesIO()
    pq.write_table(pa.table(columns), sink, **options)
    return sink.getvalue()


@functools.cache
def start_shared_server():
    """The classes of a module share one server, which takes long to start."""
    directory = Path(unittest.enterModuleContext(tempfile.TemporaryDirectory()))
    return unittest.enterModuleContext(start_plain_server(directory / "weed"))


class LatencyCase(Case):
    options = "--poll-every 1h"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.endpoint = start_shared_server()
        cls.proxy = cls.enterClassContext(CountingProxy(cls.endpoint, DELAY, waits_for_silence=True))
        cls.cluster = cls.enterClassContext(BucketCluster(cls.folder, cls.proxy.url, cls.options))
        cls.cluster.add_worker("--allow s3://lake/data")

    @classmethod
    def send(cls, method, objects):
        """Sends a request for each key, with its value as the body and without the proxy. Returns the responses."""
        local = threading.local()

        def send_one(key):
            if not hasattr(local, "connection"):
                local.connection = http.client.HTTPConnection(urlsplit(cls.endpoint).netloc)
                stack.callback(local.connection.close)
            local.connection.request(method, f"/lake/{quote(key)}", objects[key])
            response = local.connection.getresponse()
            assert response.status < 300, (key, response.status)
            return response.read()

        with contextlib.ExitStack() as stack, ThreadPoolExecutor(8) as pool:
            return list(pool.map(send_one, objects))

    @classmethod
    def upload(cls, objects):
        cls.send("PUT", objects)

    @classmethod
    def describe_peer(cls, endpoint=None):
        """Returns the storage options of deltalake and polars."""
        keys = {"aws_access_key_id": "a", "aws_secret_access_key": "b", "aws_region": "us-east-1"}
        return keys | {"aws_endpoint_url": endpoint or cls.endpoint, "aws_allow_http": "true"}

    def wait_for_silence(self):
        wait_for(lambda: time.monotonic() - self.proxy.last_arrival > 10 * DELAY, "the cluster to be idle")

    def take_requests(self):
        """Leaves out the requests that depend only on time: probes, and copies of a running job's state."""
        periodic = re.compile(r"^/lake/store/(created-once|jobs/\w+/(logs|activity)/|backups/)")
        return [request for request in self.proxy.take_requests() if not periodic.match(request.target)]

    def watch(self, line):
        """Runs a command, and returns its output and the requests that it has waited for."""
        self.wait_for_silence()
        self.proxy.take_requests()
        return self.cluster.run(line).stdout, self.take_requests()

    def watch_sql(self, statement, options=""):
        output, requests = self.watch(f"sql {shlex.quote(statement)} {options} -o json")
        return [json.loads(line) for line in output.splitlines()], requests

    def watch_cleanup(self):
        """Returns the requests that follow the last command."""
        self.wait_for_silence()
        return self.take_requests()
