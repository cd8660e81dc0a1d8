"""Tree models whose per-shard state does not fit in a worker's memory."""

import json

import numpy as np
import pandas as pd
from program import Case

WARNING = "per-shard state does not fit in memory and is spilled to disk"


class Spilling(Case):
    def test_spilling_is_reported_and_does_not_change_the_model(self):
        rng = np.random.default_rng(1)
        rows = pd.DataFrame(rng.normal(size=(3000, 10)).astype("float32")).add_prefix("x")
        rows["y"] = (rows.x0 * rows.x1 + rng.normal(size=len(rows)) > 0).astype("int8")
        self.compare_memory_limits(rows)

    def test_bundled_indicators_are_spilled_too(self):
        rng = np.random.default_rng(2)
        rows = pd.DataFrame((rng.random((3000, 40)) < 0.04).astype("int8")).add_prefix("x")
        rows["x7"] = rng.random(len(rows)).round(1)
        rows["y"] = (rows.sum(axis=1) + rng.normal(size=len(rows)) > 2).astype("int8")
        self.compare_memory_limits(rows)

    def compare_memory_limits(self, rows):
        rows.to_parquet(self.folder / "rows.parquet", index=False)
        learners = [
            {"algorithm": "gradient_boosting", "task": "binary", "trees": 3, "max_leaves": 8, "subsample": 0.8},
            {"algorithm": "random_forest", "task": "binary", "trees": 3, "max_depth": 4},
        ]
        for train in learners:
            with self.subTest(train["algorithm"]):
                sections = {"columns": {"target": "y"}, "split": {"by": "random", "test": 0.2}, "train": train}
                self.write("job", tables={"rows": "rows.parquet"}, shard_rows=512, **sections)
                ample, scarce = (
                    self.sheaf(f"run job.yaml --workers 1 --memory {memory} -o json") for memory in ("1GiB", "128KiB")
                )
                self.assertEqual([run.stderr.decode().count(WARNING) for run in (ample, scarce)], [0, 1])
                expected, found = (json.loads(run.stdout) for run in (ample, scarce))
                self.assertEqual(found["model"]["sha256"], expected["model"]["sha256"])
                self.assertEqual(found["metrics"], expected["metrics"])
