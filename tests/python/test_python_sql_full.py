"""Python tables with many groups, folders with many files, and the example with a model per group."""

import shutil
import zlib
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow.parquet as pq
from python_sql_case import PythonSqlCase, group_table

ROOT = Path(__file__).resolve().parents[2]


class LargeInputs(PythonSqlCase):
    def test_ten_thousand_groups_equal_pandas(self):
        rows = self.write_rows("t", 200_000, 3400)
        shapes = ["--workers 1 --threads 1", "--workers 2 --threads 2 --memory 512MiB", "--workers 3 --threads 1"]
        first, *others = (self.prepare(shape, tables={"t": "t", "g": group_table(order="at")}) for shape in shapes)
        self.assertGreater(len(first), 10_000)
        self.assert_equals_groupby(first, rows, "at")
        for other in others:
            pd.testing.assert_frame_equal(first, other, check_exact=True)

    def test_more_files_than_fit_in_memory(self):
        random, expected = np.random.default_rng(2), {}
        for label in range(100):
            (self.folder / f"files/label={label}").mkdir(parents=True)
            for number in range(1000):
                path, content = f"label={label}/{number}.bin", random.bytes(3000)
                (self.folder / "files" / path).write_bytes(content)
                expected[path] = zlib.crc32(content)
        self.write("files", tables={"t": {"path": "files", "format": "files"}}, write={"prepared": "copied"})
        self.sheaf("run files.yaml --workers 2 --threads 1 --memory 128MiB")
        rows = (row for file in (self.folder / "copied").glob("*.parquet") for row in pq.read_table(file).to_pylist())
        self.assertCountEqual([(row["path"], zlib.crc32(row["bytes"])) for row in rows], expected.items())

    def test_the_example(self):
        shutil.copytree(ROOT / "examples/machine-wear", self.folder, dirs_exist_ok=True, ignore=lambda *_: [".sheaf"])
        self.sheaf("run job.yaml --workers 2")
        # `machines` only supplies the label, so the readings determine which machines are scored.
        readings = pd.read_parquet(self.folder / "data/readings.parquet")
        readings[readings.machine_id.isin([1, 2])].to_parquet(self.folder / "new.parquet", index=False)
        tables = "--table machines=data/machines.parquet --table readings=new.parquet"
        self.sheaf(f"predict machine-wear@latest {tables} --to risk")
        self.assertCountEqual(self.read("risk").machine_id, [1, 2])
