"""The batches of Python tables and stored functions: full, in file order, and the same on any cluster."""

import io
import itertools
import os
import re
import zlib
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image
from python_sql_case import PythonSqlCase
from standing_cluster import FaultCase, StandingCluster, list_descendants

SHAPES = ["--workers 1 --threads 1", "--workers 3 --threads 1"]
CODE = """
import io

import numpy as np
import pyarrow as pa


def label(rows: pa.Table):
    return {"id": rows["id"], "head": rows["id"][0], "place": range(len(rows))}


def head(ids: pa.Array):
    return [ids[0].as_py()] * len(ids)


def number_files(rows: dict):
    return {"id": [int(path.split(".")[0]) for path in rows["path"]]}


def classify(rows: dict):
    from PIL import Image

    images = (np.asarray(Image.open(io.BytesIO(content))) for content in rows["bytes"])
    colors = [image[::10, ::10].mean(axis=(0, 1)).argmax() for image in images]
    return {"path": rows["path"], "color": colors, "batch_rows": len(colors)}
"""


def label_table(source, **keys):
    return {
        "python": "batches:label",
        "from": source,
        "returns": dict.fromkeys(["id", "head", "place"], "int64"),
        **keys,
    }


class Batches(PythonSqlCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (cls.folder / "src/batches.py").write_text(CODE)
        (cls.folder / "t").mkdir()
        for part, (start, end) in enumerate(itertools.pairwise([0, 10, 510, 1000])):
            pq.write_table(pa.table({"id": range(start, end)}), cls.folder / f"t/{part}.parquet", row_group_size=100)

    def list_batches(self, tables, shapes=SHAPES, **sections):
        """Returns the IDs of each batch, which must be the same on all clusters."""
        found = []
        for shape in shapes:
            rows = self.prepare(shape, tables=tables, **sections).sort_values(["head", "place"])
            found.append([list(ids) for _, ids in rows.groupby("head").id])
            self.assertEqual(found[-1], found[0])
        return found[0]

    def explain(self, tables):
        line = f"sql --job {self.write_job(tables=tables)}.yaml --workers 2 --threads 1"
        return self.sheaf(line, given=b"EXPLAIN SELECT * FROM b").stdout.decode()

    def assert_are_full(self, batches, ids, rows):
        self.assertEqual(batches, [list(ids[start : start + rows]) for start in range(0, len(ids), rows)])

    def test_a_filtered_scan_has_full_batches_in_file_order(self):
        tables = {"t": "t", "v": {"sql": "SELECT id + 1 AS id FROM t WHERE id % 3 > 0"}}
        batches = self.list_batches(tables | {"b": label_table("v", batch_size=64)})
        self.assert_are_full(batches, [id + 1 for id in range(1000) if id % 3], 64)

    def test_a_join_has_full_batches_in_full_tier(self):
        tables = {"t": "t", "v": {"sql": "SELECT a.id FROM t a JOIN t b ON a.id = 999 - b.id"}}
        batches = self.list_batches(tables | {"b": label_table("v", batch_size=64)})
        self.assertEqual(sorted(map(len, batches)), [40] + 15 * [64])
        self.assertCountEqual(itertools.chain(*batches), range(1000))

    def test_a_stored_function_has_the_same_batches_in_full_tier(self):
        functions = {"head": {"call": "batches:head", "returns": "int64", "batch_size": 64, "deterministic": False}}
        query = "SELECT id, head(id) AS head, id AS place FROM {}"
        self.assert_are_full(
            self.list_batches({"t": "t"}, functions=functions, prepare=query.format("t")), range(1000), 64
        )
        batches = self.list_batches(
            {"t": "t"}, functions=functions, prepare=query.format("(SELECT DISTINCT id FROM t)")
        )
        self.assertEqual(sorted(map(len, batches)), [40] + 15 * [64])

    def test_large_files_are_read_in_ranges_without_a_shuffle_in_full_tier(self):
        random = np.random.default_rng(0)
        rows = pd.DataFrame({"id": range(4000), "text": [random.bytes(6000).hex() for _ in range(4000)]})
        rows.to_parquet(self.folder / "large.parquet", row_group_size=500, compression=None)
        rows.to_csv(self.folder / "large.csv", index=False)
        for file in ["large.parquet", "large.csv"]:
            with self.subTest(file):
                tables = {"t": file, "b": label_table("t", batch_size=64, buckets=2)}
                batches = self.list_batches(tables)
                self.assertEqual(list(itertools.chain(*batches)), list(range(4000)))
                self.assertEqual(sum(len(batch) < 64 for batch in batches), 2)
                self.assertNotRegex(self.explain(tables), "Repartition|SortExec")

    def test_two_tables_over_a_folder_need_no_shuffle_in_full_tier(self):
        (self.folder / "files").mkdir()
        for number in range(300):
            (self.folder / f"files/{number:03}.bin").write_bytes(b"x")
        decoded = {"python": "batches:number_files", "from": "t", "returns": {"id": "int64"}, "batch_size": 32}
        tables = {"t": {"path": "files", "format": "files"}, "v": decoded, "b": label_table("v", batch_size=16)}
        self.assert_are_full(self.list_batches(tables), range(300), 16)
        self.assertNotRegex(self.explain(tables), "Repartition|SortExec")


def read_peak_bytes(pid):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) << 10


def read_written_bytes(pid):
    return int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text(), re.MULTILINE)[1])


class Images(FaultCase):
    def test_a_folder_of_ten_times_the_memory_limit_in_full_tier(self):
        limit, random, contents = 512 << 20, np.random.default_rng(0), []
        for color in range(3):
            pixels = random.integers(0, 128, (300, 300, 3), np.uint8)
            pixels[:, :, color] += 100
            Image.fromarray(pixels).save(content := io.BytesIO(), "BMP")
            contents.append(content.getvalue())
            (self.directory / f"{color}.bmp").write_bytes(contents[-1])
        # Links take no space of their own.
        count = 10 * limit // min(map(len, contents)) + 1
        colors = {f"{number:05}.bmp": zlib.crc32(str(number).encode()) % 3 for number in range(count)}
        (self.directory / "photos").mkdir()
        for name, color in colors.items():
            os.link(self.directory / f"{color}.bmp", self.directory / "photos" / name)
        (self.directory / "src").mkdir()
        (self.directory / "src/batches.py").write_text(CODE)
        (self.directory / "job.yaml").write_text("""
            version: 1
            name: colors
            python: {code: src}
            tables:
              photos: {path: photos, format: files}
              colors:
                python: batches:classify
                from: photos
                batch_size: 64
                returns: {path: utf8, color: int64, batch_rows: int64}
            write: {prepared: out}
        """)

        with StandingCluster(self.directory) as cluster:
            worker = cluster.start(
                f"worker --join {cluster.addresses[0]} --threads 1 --memory 512MiB --allow-python --allow store"
            )
            cluster.workers.append(worker)
            cluster.finish(cluster.submit("job.yaml"))
            peak_bytes = sum(map(read_peak_bytes, {worker.pid} | list_descendants(worker.pid)))
            written_bytes = read_written_bytes(worker.pid)
        print(f"{count} images, {peak_bytes >> 20} MiB of memory, {written_bytes >> 20} MiB written")
        self.assertLess(peak_bytes, limit)
        self.assertLess(written_bytes, limit / 10)
        found = pd.read_parquet(self.directory / "out")
        self.assertEqual(dict(zip(found.path, found.color, strict=True)), colors)
        self.assertLessEqual(set(found.batch_rows), {64, count % 64})
