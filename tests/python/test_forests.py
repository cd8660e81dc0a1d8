"""The size of forests with many categories, the memory that `auto` needs for them, and leaves of light rows."""

import contextlib
import subprocess
import time
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
from numpy.testing import assert_allclose
from program import PROGRAM, Case, stream
from sklearn.tree import DecisionTreeClassifier, DecisionTreeRegressor


def make_products(rows, categories):
    random = np.random.default_rng(0)
    name = random.permutation(rows) % categories
    x = random.normal(size=rows)
    y = random.normal(size=categories)[name] + x + random.normal(size=rows)
    return pd.DataFrame({"name": [f"c{code}" for code in name], "x": x, "y": y})


def sum_resident_bytes(pid):
    """Returns the resident memory of a process and its descendants, or 0 for those that have ended."""
    total = 0
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        status = Path(f"/proc/{pid}/status").read_text().splitlines()
        total += sum(1024 * int(line.split()[1]) for line in status if line.startswith("VmRSS"))
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                total += sum(map(sum_resident_bytes, children.read_text().split()))
    return total


class ManyCategories(Case):
    def test_ten_extra_trees_are_as_small_as_those_of_scikit_learn(self):
        train = {"algorithm": "extra_trees", "task": "regression", "trees": 10}
        self.train("small", make_products(4000, 2000), columns={"target": "y"}, train=train)
        # A pickled `ExtraTreesRegressor(10)` of the codes takes 5.8 MB.
        self.assertLess(max(path.stat().st_size for path in self.folder.glob(".sheaf/objects/*")), 5.8e6)

    def test_auto_needs_less_than_a_gigabyte_in_full_tier(self):
        make_products(10_000, 5000).to_parquet(self.folder / "large.parquet")
        sections = {"tables": {"rows": "large.parquet"}, "columns": {"target": "y"}, "publish": {}}
        self.write("large", train={"algorithm": "auto"}, **sections)
        command = [PROGRAM, "run", "large.yaml", "--workers", "1", "--threads", "2", "--store", "large"]
        log = self.folder / "large.log"
        peak = 0
        with log.open("w") as lines, subprocess.Popen(command, cwd=self.folder, stdout=lines, stderr=lines) as job:
            while job.poll() is None:
                peak = max(peak, sum_resident_bytes(job.pid))
                if peak >= 1e9:
                    job.terminate()
                time.sleep(0.02)
        self.assertTrue(5e7 < peak < 1e9, peak)
        self.assertEqual(job.returncode, 0, log.read_text())


class LightRows(Case):
    def test_a_tree_separates_them_like_scikit_learn(self):
        x = np.arange(40) // 2
        rows = pd.DataFrame({"x": x, "y": np.select([x == 0, x == 19], [1, 2]), "w": np.where(x % 19, 1, 0.01)})
        for task, peer in (("regression", DecisionTreeRegressor()), ("multiclass", DecisionTreeClassifier())):
            with self.subTest(task):
                train = {"algorithm": "decision_tree", "task": task}
                self.train(task, rows, columns={"target": "y", "weight": "w"}, train=train)
                output = self.sheaf(f"predict {task}@latest --input - --to -", given=stream(rows)).stdout
                found = pa.ipc.open_stream(output).read_pandas()["prediction"].astype(float)
                assert_allclose(found, peer.fit(rows[["x"]], rows.y, rows.w).predict(rows[["x"]]), atol=1e-6)
