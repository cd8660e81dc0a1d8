"""Trees, k-means, networks and isolation forests on sparse matrices, compared with peers and with dense data."""

from __future__ import annotations

import pickle

import lightgbm
import numpy as np
import pandas as pd
import program
import requests
from package_case import Case
from scipy import sparse
from sklearn import cluster, ensemble, metrics, tree
from sklearn.base import clone

import sheaf
from sheaf import estimators


def small_matrix(seed: int, rows: int = 400, columns: int = 70) -> tuple[np.ndarray, np.ndarray]:
    """Returns a mostly zero array with values of both signs, and a target that depends on its first six columns."""
    random = np.random.default_rng(seed)
    density = np.where(np.arange(columns) < 6, 0.8, 0.1)
    dense = (random.normal(size=(rows, columns)) * (random.random((rows, columns)) < density)).astype(np.float32)
    return dense, dense[:, :6] @ np.array([3, -2, 2, 1, -1, 1]) + random.normal(0, 0.3, rows)


def documents(seed: int, rows: int, columns: int, topics: int, words: int = 50) -> tuple[sparse.csr_array, np.ndarray]:
    """Returns unit-length rows of Zipf-distributed words, and their topics. A fifth of the words show the topic."""
    random = np.random.default_rng(seed)
    topic = random.integers(0, topics, rows)
    ranks = (columns ** random.random((rows, words))).astype(np.int32) - 1
    ranks[:, : words // 5] = 100 + 20 * topic[:, None] + random.integers(0, 20, (rows, words // 5))
    slots = np.random.default_rng(0).permutation(columns).astype(np.int32)[ranks.ravel()]
    offsets = np.arange(rows + 1, dtype=np.int32) * words
    matrix = sparse.csr_array((np.log(ranks.ravel() + 2.0), slots, offsets), shape=(rows, columns))
    matrix.sum_duplicates()
    matrix.data /= np.repeat(np.sqrt(matrix.multiply(matrix).sum(axis=1)), np.diff(matrix.indptr))
    return matrix.astype(np.float32), topic


def as_frame(dense: np.ndarray) -> pd.DataFrame:
    """Names the columns so that their alphabetical order, which decides ties and sampling, is that of the array."""
    return pd.DataFrame(dense, columns=[f"x{at:03}" for at in range(dense.shape[1])])


def as_strings(matrix: sparse.csr_array) -> list[str]:
    ends = zip(matrix.indptr[:-1], matrix.indptr[1:], strict=True)
    return [" ".join(f"{matrix.indices[at]}:{float(matrix.data[at])}" for at in range(*row)) for row in ends]


class DenseComparison(Case):
    def assert_same(self, estimator, dense, target=None, method="predict", atol=1e-9, **options) -> None:
        expected = clone(estimator).fit(as_frame(dense), target, **options)
        found = estimator.fit(sparse.csr_array(dense), target, **options)
        new, _ = small_matrix(99, 100)
        new[::7, 1] = np.nan if np.isnan(dense).any() else 0
        ours, theirs = getattr(found, method)(sparse.csr_array(new)), getattr(expected, method)(as_frame(new))
        np.testing.assert_allclose(ours, theirs, rtol=0, atol=atol)
        if hasattr(expected, "feature_importances_"):
            np.testing.assert_allclose(found.feature_importances_, expected.feature_importances_, atol=1e-9)


class SameAsDense(DenseComparison):
    def test_isolation_forest(self) -> None:
        forest = estimators.IsolationForest(trees=6, contamination=0.1, max_features=0.5)
        self.assert_same(forest, small_matrix(4)[0], method="decision_function")

    def test_network(self) -> None:
        network = estimators.MLPRegressor(hidden=[8, 4], activation="tanh", epochs=2, learning_rate=0.01)
        self.assert_same(network, *small_matrix(5), atol=1e-3)


class SameAsPeers(Case):
    def test_decision_tree(self) -> None:
        dense, target = small_matrix(6, rows=250)
        rows = sparse.csr_array(dense)
        ours = estimators.DecisionTreeRegressor(max_depth=4, min_samples_leaf=10).fit(rows, target)
        theirs = tree.DecisionTreeRegressor(max_depth=4, min_samples_leaf=10, random_state=0).fit(rows, target)
        np.testing.assert_allclose(ours.predict(rows), theirs.predict(rows), atol=1e-9)
        np.testing.assert_allclose(ours.feature_importances_, theirs.feature_importances_, atol=1e-3)

    def test_boosting(self) -> None:
        dense, target = small_matrix(7)
        rows = sparse.csr_matrix(np.round(dense * 4))
        ours = estimators.GradientBoostingRegressor(trees=4, learning_rate=0.1, max_leaves=8).fit(rows, target)
        theirs = lightgbm.LGBMRegressor(n_estimators=4, num_leaves=8, min_data_in_bin=1, n_jobs=1, verbose=-1)
        np.testing.assert_allclose(ours.predict(rows), theirs.fit(rows, target).predict(rows), atol=1e-5)

    def test_kmeans(self) -> None:
        rows, topic = documents(8, 300, 2_000, 3)
        ours = estimators.KMeans(k=3, starts=3, tolerance=0).fit(rows)
        theirs = cluster.KMeans(3, init=ours.cluster_centers_, n_init=1).fit(rows.astype(np.float64))
        np.testing.assert_array_equal(ours.labels_, theirs.labels_)
        np.testing.assert_allclose(ours.cluster_centers_, theirs.cluster_centers_, atol=1e-9)
        self.assertAlmostEqual(ours.inertia_, theirs.inertia_, places=6)
        self.assertGreater(metrics.adjusted_rand_score(topic, ours.labels_), 0.9)
        silhouette = metrics.silhouette_score(rows.toarray().astype(np.float64), ours.labels_, metric="sqeuclidean")
        self.assertAlmostEqual(ours.run_.metrics["train"]["silhouette"], silhouette, places=6)

    def test_forest_with_column_sampling_in_full_tier(self) -> None:
        (rows, topic), (new, truth) = documents(9, 400, 3_000, 3), documents(10, 500, 3_000, 3)
        ours = estimators.RandomForestClassifier(trees=10).fit(rows, topic)
        theirs = ensemble.RandomForestClassifier(10, random_state=0).fit(rows, topic)
        self.assertGreater(ours.score(new, truth), theirs.score(new, truth) - 0.05)
        np.testing.assert_array_equal(pickle.loads(pickle.dumps(ours)).predict_proba(new), ours.predict_proba(new))
        with self.assertRaisesRegex(sheaf.SheafError, "exports support only dense inputs"):
            ours.model_.export("forest.onnx")
        with self.assertRaisesRegex(sheaf.SheafError, "contributions are not available for trees over sparse"):
            ours.model_.predict(new, explain=True)


class Jobs(program.Case):
    def test_workers_files_and_requests_agree(self) -> None:
        rows, topic = documents(12, 600, 500, 2)
        frame = pd.DataFrame({"id": np.arange(600), "x": as_strings(rows), "topic": topic})
        sections = {
            "shard_rows": 128,
            "columns": {"target": "topic", "key": "id"},
            "features": [{"sparse_vector": {"columns": "x", "size": 500}}],
            "train": {"algorithm": "gradient_boosting", "task": "binary", "trees": 3, "colsample_bytree": 0.5},
        }
        one = self.train("words", frame, **sections)
        self.assertEqual(self.ask("run words.yaml --workers 3")["model"]["sha256"], one["model"]["sha256"])
        self.sheaf("predict words --input words.parquet --to scored")
        scored = pd.read_parquet(self.folder / "scored").sort_values("id")["probability"].to_numpy()
        self.assertGreater(metrics.roc_auc_score(topic, scored), 0.9)
        with self.served("words") as url:
            body = {"dataframe_records": frame[["x"]].head(20).to_dict("records")}
            answer = requests.post(f"{url}/models/words/invocations", json=body, timeout=120).json()
        np.testing.assert_array_equal([row["probability"] for row in answer["predictions"]], scored[:20])

        frame.assign(length=1.5).to_parquet(self.folder / "words.parquet")
        self.assertGreater(self.ask("run words.yaml --workers 1")["metrics"]["train"]["auc"], 0.9)
