"""Helpers for the tests of Python functions and tables in SQL. pandas computes the expected rows."""

import itertools
import os
import sys
from unittest import mock

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from program import Case

CODE = """
import math
import zlib

import pandas as pd
import pyarrow as pa


def square(x: float):
    return None if x is None else x * x


def root(x: float):
    return math.sqrt(x)


def logged(row: int, *, log):
    with open(log, "a") as lines:
        print(row, file=lines)
    return row % 7


def centered(x: pd.Series):
    return x - x.mean()


def checksum(content: bytes):
    return zlib.crc32(content)


def summarize(rows: pd.DataFrame):
    return {"n": len(rows), "total": rows["x"].sum(), "sequence": zlib.crc32(str(list(rows["id"])).encode())}


def describe_batch(rows: pa.Table):
    return {"id": rows["id"], "head": rows["id"][0]}
"""
PLAIN = {}
exec(CODE, PLAIN)
SUMMARY = {"n": "int64", "total": "float64", "sequence": "int64"}
NAMES = (f"job{number}" for number in itertools.count())


def declare(**types):
    return {name: {"call": f"udfs:{name}", "returns": kind} for name, kind in types.items()}


def group_table(**keys):
    returns = {"k": "float64", "tag": "utf8", **SUMMARY}
    return {"python": "udfs:summarize", "from": "t", "by": ["k", "tag"], "returns": returns, **keys}


class PythonSqlCase(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=sys.executable))
        (cls.folder / "src").mkdir()
        (cls.folder / "src/udfs.py").write_text(CODE)

    @classmethod
    def write_rows(cls, name, count, keys):
        """Writes three files whose keys include null, both NaNs and both zeros."""
        random = np.random.default_rng(3)
        k = random.integers(0, keys, count).astype(float)
        k[::41], k[1::41], k[2::41] = np.nan, -np.nan, -0.0
        x = random.normal(size=count)
        columns = {
            "id": random.permutation(count),
            "k": pa.array(k, mask=random.random(count) < 0.02),
            "tag": random.choice(["a", "", None], count),
            "at": random.permutation(count),
            "x": pa.array(x, mask=random.random(count) < 0.1),
            "z": x,
            "y": 3 * x * x + 1,
        }
        table = pa.table(columns)
        (cls.folder / name).mkdir()
        for part in range(3):
            pq.write_table(table.take(np.arange(part, count, 3)), cls.folder / name / f"{part}.parquet")
        return table.to_pandas()

    def write_job(self, **sections):
        name = next(NAMES)
        self.write(name, **{"python": {"code": "src"}, "tables": {"t": "t"}, "write": {"prepared": name}, **sections})
        return name

    def prepare(self, shape="--workers 1", **sections):
        name = self.write_job(**sections)
        self.sheaf(f"run {name}.yaml {shape}")
        return self.read(name)

    def read(self, name):
        return pa.concat_tables(map(pq.read_table, sorted((self.folder / name).glob("*.parquet")))).to_pandas()

    def failure(self, command="run --workers 1", **sections):
        done = self.sheaf(f"{command} {self.write_job(**sections)}.yaml", codes=range(1, 10))
        return (done.stdout + done.stderr).decode()

    def assert_equals_groupby(self, found, rows, order):
        groups = rows.sort_values(order).groupby(["k", "tag"], dropna=False)[["id", "x"]]
        expected = groups.apply(lambda group: pd.Series(PLAIN["summarize"](group))).reset_index()
        found, expected = (
            frame.fillna({"tag": "null"}).sort_values(["k", "tag"], ignore_index=True) for frame in (found, expected)
        )
        pd.testing.assert_frame_equal(found, expected, check_dtype=False, check_exact=True)
