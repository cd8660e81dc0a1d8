"""A large output, or that of one task, is uploaded to S3 once, and has the same bytes as in a local directory."""

import os
import subprocess

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from faulty_bucket import BucketCluster, FaultyServer
from program import PROGRAM
from query_case import QueryCase

GROUPS = "SELECT id, max(blob) AS blob FROM t GROUP BY id"


class OutputUploads(QueryCase):
    def setUp(self):
        super().setUp()
        self.bucket = self.folder / f"bucket-{self._testMethodName}"
        self.server = self.enterContext(FaultyServer(self.bucket))
        self.sizes = []
        self.server.choose_fault = lambda request: self.sizes.append(len(request.body))

    def create_rows(self, megabytes, **columns):
        random = np.random.default_rng(115)
        rows = megabytes * 1000
        columns |= {"id": np.arange(rows), "blob": [random.bytes(1000) for _ in range(rows)]}
        self.create_table("rows", columns, row_group_size=2000)

    def read_files(self, directory):
        return [path.read_bytes() for path in sorted(directory.rglob("part-*"))]

    def upload(self, name, prepare, **write):
        """Writes the rows to a directory and to the bucket. Returns the uploaded bytes per byte of the output."""
        variables = os.environ | BucketCluster(self.folder, self.server).variables
        self.sizes.clear()
        for output, options in [(name, []), (f"s3://lake/data/{name}", ["--store=s3://lake/store"])]:
            self.write(name, tables={"t": "rows.parquet"}, prepare=prepare, write={"prepared": output, **write})
            command = [PROGRAM, "run", f"{name}.yaml", "--workers=2", *options]
            done = subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, 0, done.stderr)

        files = self.read_files(self.bucket / "data" / name)
        self.assertTrue(files == self.read_files(self.folder / name), name)
        return sum(self.sizes) / sum(map(len, files))

    def test_a_large_output_is_uploaded_once_in_full_tier(self):
        self.create_rows(60)
        self.assertLess(self.upload("groups", GROUPS), 1.1)
        found = pq.read_table(self.bucket / "data/groups").sort_by("id")
        self.assertTrue(found.equals(pq.read_table(self.folder / "rows.parquet").cast(found.schema)))

    def test_the_output_of_one_task_is_uploaded_once_without_copies(self):
        self.create_rows(2)
        self.server.bucket.allows_copies = False
        self.assertLess(self.upload("small", "SELECT * FROM t"), 1.1)
        found = pq.read_table(self.bucket / "data/small").sort_by("id")
        self.assertTrue(found.equals(pq.read_table(self.folder / "rows.parquet").cast(found.schema)))

    def test_refused_copies_give_the_same_files_in_full_tier(self):
        self.create_rows(60)
        self.server.bucket.allows_copies = False
        self.assertGreater(self.upload("refused", GROUPS), 1.9)

    def test_several_files_and_other_layouts_in_full_tier(self):
        self.create_rows(300)
        self.assertLess(self.upload("files", GROUPS), 1.1)
        self.assertEqual(len(self.read_files(self.bucket / "data/files")), 3)
        self.assertLess(self.upload("copied", "SELECT * FROM t"), 1.1)
        self.assertLess(self.upload("table", GROUPS, format="delta"), 1.1)
        self.upload("partitions", "SELECT *, id % 11 = 0 AS part FROM t", partition_by=["part"])

    def test_one_precise_timestamp_widens_copied_row_groups_in_full_tier(self):
        times = np.arange(60_000) * 1000
        times[7] += 1
        self.create_rows(60, at=pa.array(times, pa.timestamp("ns")))
        self.upload("times", "SELECT id, max(blob) AS blob, max(at) AS at FROM t GROUP BY id")
        found = pq.read_table(self.bucket / "data/times").sort_by("id")["at"]
        np.testing.assert_array_equal(found.cast(pa.int64()), times)
