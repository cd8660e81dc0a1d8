"""Jobs with a Python function, for the tests on a standing cluster."""

import json

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from standing_cluster import FaultCase, write_gate

CODE = """\
import os

import fault_gate
import pyarrow.compute as pc


def square(x):
    fault_gate.wait()
    return pc.multiply(x, x)


def report_device(x):
    print(f"device <{os.environ.get('CUDA_VISIBLE_DEVICES', '')}>")
    return pc.multiply(x, x)


class Scale:
    def __init__(self, pretrained, log):
        with open(f"{pretrained}/model.bin") as file:
            self.factor, self.log = int(file.read()), log

    def __call__(self, batch: dict):
        fault_gate.wait()
        assert batch["id"].all(), "the id 0 is invalid"
        with open(self.log, "a") as file:
            print(*batch["id"], file=file)
        return {"id": batch["id"], "y": self.factor * batch["x"]}


def fail(x):
    raise ValueError("no such customer")


def crash(x):
    os._exit(3)
"""


class FunctionCase(FaultCase):
    def setUp(self):
        super().setUp()
        (self.directory / "src").mkdir()
        (self.directory / "src/steps.py").write_text(CODE)
        write_gate(self.directory / "src")
        x, noise = np.random.default_rng(1).normal(size=(2, 3000))
        rows = pa.table({"id": np.arange(len(x)), "x": x, "y": 2 * x * x - x + noise})
        pq.write_table(rows, self.directory / "rows.parquet", row_group_size=250)

    def write_job(self, name, **sections):
        """Writes a job without code. A section that is `None` is left out."""
        job = {"version": 1, "name": name, "tables": {"rows": "rows.parquet"}, "shard_rows": 250}
        job |= {"columns": {"target": "y", "key": "id"}, "train": {"algorithm": "linear_regression"}, **sections}
        path = self.directory / f"{name}.yaml"
        path.write_text(json.dumps({key: value for key, value in job.items() if value is not None}))
        return path

    def write_step_job(self, function="square", device="cpu", **sections):
        step = {"python": {"call": f"steps:{function}", "columns": "x", "returns": {"square": "float64"}}}
        return self.write_job("step", python={"code": "src", "device": device}, features=[step], **sections)

    def write_sql_job(self, function="square", device="cpu"):
        return self.write_job(
            "query",
            python={"code": "src", "device": device},
            functions={"own": {"call": f"steps:{function}", "returns": "float64"}},
            prepare="SELECT *, own(x) AS square FROM rows",
        )
