"""Data and jobs for the tests of the learners `torch` and `keras`."""

import json
import os
import shutil
from unittest import mock

import numpy as np
import pandas as pd
import requests
from deep_learning import SOURCES, find_interpreter
from program import Case


def create_rows(count=600, width=4):
    """Returns rows with three classes that depend on the first two features."""
    features = np.random.default_rng(1).standard_normal((count, width), np.float32)
    rows = pd.DataFrame(features, columns=[f"x{index:02}" for index in range(width)])
    return rows.assign(id=range(count), y=np.digitize(rows.x00 + rows.x01, [-0.6, 0.6]))


def create_job(module, train=None, **sections):
    """Returns the sections of a job that reads `rows.parquet` and the code in `src`."""
    defaults = {"task": "multiclass", "epochs": 2, "batch_size": 96, "block": 16, "learning_rate": 0.01, "seed": 5}
    train = {"algorithm": module.split("_")[0], "module": module, **defaults, **(train or {})}
    return {
        "shard_rows": 64,
        "python": {"code": "src"},
        "tables": {"rows": "rows.parquet"},
        "columns": {"target": "y", "key": "id"},
        "train": {name: value for name, value in train.items() if value is not None},
        "publish": {"alias": "production"},
        **sections,
    }


class ModuleCase(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=find_interpreter()))
        shutil.copytree(SOURCES, cls.folder / "src")

    def fit(self, rows, module, train=None, workers=1, **sections):
        rows.to_parquet(self.folder / "rows.parquet", index=False)
        self.write("net", **create_job(module, train, **sections))
        return self.ask(f"run net.yaml --workers {workers} --threads 1 --report report.html")

    def read_weights(self):
        """Returns the float32 tensors of the published model."""
        (self.folder / "net.safetensors").unlink(missing_ok=True)
        self.sheaf("models export net@production --format safetensors --out net.safetensors")
        content = (self.folder / "net.safetensors").read_bytes()
        start = 8 + int.from_bytes(content[:8], "little")
        return {
            name: np.frombuffer(content[start:][slice(*entry["data_offsets"])], np.float32).reshape(entry["shape"])
            for name, entry in json.loads(content[8:start]).items()
            if name != "__metadata__"
        }

    def predict(self, to="scored"):
        shutil.rmtree(self.folder / to, ignore_errors=True)
        self.sheaf(f"predict net@production --input rows.parquet --keep id --to {to} --workers 1 --threads 1")
        return pd.read_parquet(self.folder / to).sort_values("id")

    def post(self, url, rows):
        body = json.dumps(rows.drop(columns="y", errors="ignore").to_dict("records"))
        return requests.post(f"{url}/invocations", data=body, timeout=120)

    def assert_serves_the_batch_predictions(self, url, rows, column):
        expected = self.predict()[column].tolist()
        for selected in (slice(47, 48), slice(3, 110)):
            reply = self.post(url, rows[selected])
            self.assertEqual(reply.status_code, 200, reply.text)
            self.assertEqual([row[column] for row in reply.json()["predictions"]], expected[selected])
