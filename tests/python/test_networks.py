"""Synchronous training and local SGD of neural networks, compared with each other and with scikit-learn."""

import shutil
import warnings

import numpy as np
import pandas as pd
from program import Case
from sklearn.exceptions import ConvergenceWarning
from sklearn.metrics import roc_auc_score
from sklearn.neural_network import MLPClassifier

ROWS = 40_000
FEATURES = [f"x{j}" for j in range(6)]
NETWORK = {"algorithm": "mlp", "task": "binary", "hidden": [32], "epochs": 4, "batch_size": 512, "learning_rate": 0.02}


def sample(rows, seed):
    """Returns rows whose label is mostly a nonlinear function of the features."""
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((len(FEATURES), rows))
    score = 0.3 * x[4] + x[0] * x[1] + np.sin(2 * x[2]) + np.abs(x[3]) - 0.8
    label = (score + rng.logistic(size=rows) > 0).astype(int)
    return pd.DataFrame({"id": np.arange(rows), **dict(zip(FEATURES, x, strict=True)), "y": label})


class Networks(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.rows, cls.held_out = sample(ROWS, 1), sample(10_000, 2)
        # The order of the file must not matter, although each replica trains on a contiguous part of the shards.
        cls.rows.sort_values("y").to_parquet(cls.folder / "rows.parquet", index=False)
        cls.rows.head(3_000).to_parquet(cls.folder / "few.parquet", index=False)
        cls.held_out.to_parquet(cls.folder / "held_out.parquet", index=False)

    def fit(self, table, shard_rows, cluster="--workers 1 --threads 1", **params):
        self.write(
            "network",
            seed=5,
            shard_rows=shard_rows,
            tables={"rows": f"{table}.parquet"},
            columns={"target": "y", "key": "id"},
            train=NETWORK | params,
            evaluate={"metrics": ["log_loss"]},
            publish={"alias": "production"},
        )
        return self.ask(f"run network.yaml {cluster}")

    def auc(self, **params):
        self.fit("rows", 2_048, **params)
        self.sheaf("predict network@production --input held_out.parquet --keep y --to scored --workers 1 --threads 1")
        scored = pd.read_parquet(self.folder / "scored")
        shutil.rmtree(self.folder / "scored")
        return roc_auc_score(scored["y"], scored["probability"])

    def test_local_sgd_is_as_accurate_as_synchronous_training_and_scikit_learn(self):
        peer = MLPClassifier([32], alpha=0, batch_size=512, learning_rate_init=0.02, max_iter=4, random_state=0)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", ConvergenceWarning)
            peer.fit(self.rows[FEATURES], self.rows["y"])
        expected = roc_auc_score(self.held_out["y"], peer.predict_proba(self.held_out[FEATURES])[:, 1])
        synchronous = self.auc()
        self.assertAlmostEqual(synchronous, expected, delta=0.01)
        for params in ({"local_steps": 20}, {"local_steps": 4, "replicas": 4}):
            with self.subTest(**params):
                local = self.auc(**params)
                self.assertAlmostEqual(local, synchronous, delta=0.01)
                self.assertAlmostEqual(local, expected, delta=0.01)

    def test_the_model_does_not_depend_on_the_cluster(self):
        crowded = "--workers 3 --threads 2 --paranoid"
        for params in ({"local_steps": 3, "replicas": 5, "dropout": 0.1}, {}):
            with self.subTest(**params):
                one = self.fit("few", 256, epochs=2, **params)
                three = self.fit("few", 256, crowded, epochs=2, **params)
                self.assertEqual(three["model"]["sha256"], one["model"]["sha256"])

    def test_replicas_that_cannot_be_used_give_a_warning(self):
        for params, expected in (
            ({"replicas": 8}, "`replicas: 8` has no effect in synchronous training"),
            ({"replicas": 8, "local_steps": 2}, "`replicas: 8` was reduced to 1"),
        ):
            self.assertIn(expected, "\n".join(self.fit("few", 4_096, epochs=1, **params)["warnings"]))
