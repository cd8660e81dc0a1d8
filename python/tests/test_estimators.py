"""Sheaf's estimators, used with and compared with scikit-learn's."""

from __future__ import annotations

import copy
import os
import pickle
import subprocess
import sys
import tempfile
import tracemalloc
import unittest
from pathlib import Path
from unittest import mock

import lightgbm
import numpy as np
import pandas as pd
import polars
from package_case import Case
from scipy import sparse
from sklearn import cluster, isotonic, linear_model, mixture, multiclass, naive_bayes, svm, tree
from sklearn.base import clone
from sklearn.datasets import load_diabetes, load_iris
from sklearn.exceptions import NotFittedError
from sklearn.feature_selection import SelectFromModel
from sklearn.model_selection import GridSearchCV, cross_val_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import sheaf
from sheaf import _inputs, estimators


class Estimators(Case):
    def test_the_generated_module_is_up_to_date(self) -> None:
        script = Path(__file__).parents[1] / "make_estimators.py"
        done = subprocess.run([sys.executable, str(script), "--check"], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)

    def test_parameters_follow_the_scikit_learn_api(self) -> None:
        for name in estimators.__all__:
            with self.subTest(name):
                one = getattr(estimators, name)()
                self.assertEqual(clone(one).get_params(), one.get_params())
                with self.assertRaisesRegex(ValueError, "has no parameter 'nonsense'"):
                    one.set_params(nonsense=1)
                with self.assertRaises(NotFittedError):
                    one.predict([[1.0]])

    def test_least_squares_match_scikit_learn(self) -> None:
        rows, target = load_diabetes(return_X_y=True, as_frame=True)
        weights = np.linspace(1, 3, len(target))
        ours = estimators.LinearRegression().fit(rows, target, sample_weight=weights)
        theirs = linear_model.LinearRegression().fit(rows, target, sample_weight=weights)
        np.testing.assert_allclose(ours.coef_, theirs.coef_, rtol=1e-9)
        np.testing.assert_allclose(ours.predict(rows), theirs.predict(rows), rtol=1e-9)
        self.assertAlmostEqual(ours.score(rows, target), theirs.score(rows, target), places=12)
        self.assertEqual(list(ours.feature_names_in_), list(rows.columns))

    def test_poisson_regression_matches_scikit_learn(self) -> None:
        rows, target = load_diabetes(return_X_y=True)
        weights = np.linspace(1, 3, len(target))
        ours = estimators.GeneralizedLinearRegressor(family="poisson", l2=0.1, standardization=False)
        theirs = linear_model.PoissonRegressor(alpha=0.1, solver="newton-cholesky", tol=1e-12)
        for model in (ours, theirs):
            model.fit(rows, target, sample_weight=weights)
        np.testing.assert_allclose([ours.intercept_, *ours.coef_], [theirs.intercept_, *theirs.coef_], rtol=1e-6)
        np.testing.assert_allclose(ours.predict(rows), theirs.predict(rows), rtol=1e-6)

    def test_estimators_work_in_pipelines_and_grid_searches_in_full_tier(self) -> None:
        rows, target = load_iris(return_X_y=True)
        names = np.array(["setosa", "versicolor", "virginica"])[target]
        model = make_pipeline(StandardScaler(), estimators.LogisticRegression(l2=0.01))
        self.assertGreater(cross_val_score(model, rows, names, cv=3).min(), 0.85)
        search = GridSearchCV(estimators.DecisionTreeClassifier(), {"max_depth": [1, 3]}, cv=2).fit(rows, names)
        self.assertEqual(search.best_params_, {"max_depth": 3})
        self.assertEqual(search.predict_proba(rows[:2]).shape, (2, 3))
        two = estimators.LogisticRegression().fit(rows[50:], names[50:])
        self.assertEqual(set(two.predict(rows[50:])), {"versicolor", "virginica"})
        with self.assertRaisesRegex(ValueError, "expecting 4 features"):
            two.predict(rows[:, :2])
        with self.assertRaisesRegex(ValueError, "continuous"):
            estimators.LogisticRegression().fit(rows, rows[:, 0])
        with self.assertRaisesRegex(ValueError, "no value in row 1"):
            estimators.LinearRegression().fit(rows[:3], [1, None, 2])

    def test_unsupervised_estimators(self) -> None:
        rows, _ = load_iris(return_X_y=True)
        found = estimators.KMeans(k=3, seed=1).fit_predict(rows)
        self.assertEqual(sorted(np.bincount(found).tolist())[0] > 30, True)
        odd = np.vstack([rows, [[50.0, 50.0, 50.0, 50.0]]])
        detector = estimators.IsolationForest(contamination=0.01, seed=1).fit(odd)
        self.assertEqual(detector.predict(odd)[-1], -1)
        self.assertEqual(int(np.argmin(detector.score_samples(odd))), len(rows))


def blobs(classes: int, rows: int = 150) -> tuple[np.ndarray, np.ndarray]:
    """Returns overlapping classes in four columns of different scales."""
    random = np.random.default_rng(classes)
    codes = random.integers(0, classes, rows)
    return (random.normal(size=(classes, 4))[codes] + random.normal(size=(rows, 4))) * [1, 2, 0.5, 3], codes


def logistic_pair(rows: int, weight_sum: float | None = None, **shared) -> tuple:
    """Returns Sheaf's and scikit-learn's logistic regression with the same penalty, `C=1`."""
    ours = estimators.LogisticRegression(l2=1 / (weight_sum or rows), standardization=False, **shared)
    return ours, linear_model.LogisticRegression(tol=1e-10, max_iter=5000, **shared)


class Classifiers(Case):
    def test_class_weights_are_keyed_by_label(self) -> None:
        cases = [([5, -3], {5: 4}), ([False, True], {False: 3}), ([2, 10, 1], {1: 0.2, 10: 6})]
        cases += [(["spam", "$ham", "Ünsure"], {"spam": 5, "$ham": 2}), ([2.0, 1.0], {2: 7})]
        for labels, weights in cases:
            with self.subTest(labels):
                rows, codes = blobs(len(labels))
                target = np.array(labels)[codes]
                ours, theirs = logistic_pair(0, sum(weights.get(label, 1) for label in target), class_weight=weights)
                ours.fit(rows, target), theirs.fit(rows, target)
                np.testing.assert_array_equal(ours.classes_, theirs.classes_, strict=True)
                np.testing.assert_allclose(ours.predict_proba(rows), theirs.predict_proba(rows), atol=1e-5)
        with self.assertRaisesRegex(ValueError, r"the key 0, but the classes of y are \[1, 2\]"):
            estimators.LogisticRegression(class_weight={0: 2}).fit(rows, codes + 1)

    def test_coefficients_and_decision_function_in_full_tier(self) -> None:
        for classes in (2, 3):
            rows, codes = blobs(classes)
            frame = pd.DataFrame(rows, columns=["z", "intercept", "a", "m"])
            ours, theirs = (one.fit(frame, codes) for one in logistic_pair(len(rows)))
            # Two classes have one row of coefficients, which is a vector here.
            np.testing.assert_allclose(ours.coef_, theirs.coef_.squeeze(), atol=1e-5, strict=True)
            np.testing.assert_allclose(ours.intercept_, theirs.intercept_.squeeze(), atol=1e-5)
            # Far from the training rows, the probabilities round to 0 and 1.
            far = frame * 100
            np.testing.assert_allclose(ours.decision_function(far), theirs.decision_function(far), atol=0.02)
            np.testing.assert_array_equal(ours.predict(rows), theirs.predict(frame))
            np.testing.assert_array_equal(ours.predict(frame[["a", "m", "z", "intercept"]]), theirs.predict(frame))

    def test_a_pickle_needs_neither_the_store_nor_the_session_in_full_tier(self) -> None:
        rows, codes = blobs(3)
        fitted = make_pipeline(StandardScaler(), estimators.RandomForestClassifier(trees=3)).fit(rows, codes)
        expected = fitted.predict_proba(rows)
        np.testing.assert_array_equal(copy.deepcopy(copy.deepcopy(fitted)).predict_proba(rows), expected)
        stored = pickle.dumps((fitted, rows))
        os.rename(".sheaf", "moved")
        self.addCleanup(os.rename, "moved", ".sheaf")
        script = "import pickle, sys; m, x = pickle.load(sys.stdin.buffer); print(m.predict_proba(x).tobytes().hex())"
        env = os.environ | {"PYTHONPATH": str(Path(estimators.__file__).parents[1])}
        with tempfile.TemporaryDirectory() as elsewhere:
            output = subprocess.check_output([sys.executable, "-c", script], input=stored, cwd=elsewhere, env=env)
            self.assertEqual(os.listdir(elsewhere), [])
        self.assertEqual(output.decode().strip(), expected.tobytes().hex())


class SpecializedEstimators(Case):
    def test_naive_bayes_on_sparse_counts(self) -> None:
        counts, codes = sparse.csr_array(np.random.default_rng(1).poisson(0.3, (90, 70))), np.arange(90) % 3
        ours, theirs = (
            kind(alpha=0.5).fit(counts, codes) for kind in (estimators.NaiveBayes, naive_bayes.MultinomialNB)
        )
        np.testing.assert_allclose(ours.predict_proba(counts), theirs.predict_proba(counts), atol=1e-9)
        with self.assertRaisesRegex(ValueError, "Negative values"):
            ours.fit(-counts, codes)

    def test_one_vs_rest_and_svms_with_two_and_three_classes(self) -> None:
        for classes in (2, 3):
            rows, codes = blobs(classes)
            ours = estimators.OneVsRestClassifier(classifier={"l2": 1 / len(rows), "standardization": False})
            theirs = multiclass.OneVsRestClassifier(logistic_pair(len(rows))[1])
            ours.fit(rows, codes), theirs.fit(rows, codes)
            np.testing.assert_allclose(ours.predict_proba(rows), theirs.predict_proba(rows), atol=1e-5)
            np.testing.assert_allclose(ours.decision_function(rows), theirs.decision_function(rows), atol=1e-4)
            ours = estimators.LinearSVC(loss="squared_hinge", fit_intercept=False, standardization=False)
            theirs = svm.LinearSVC(fit_intercept=False, tol=1e-12).fit(rows, codes)
            np.testing.assert_allclose(ours.fit(rows, codes).coef_, theirs.coef_.squeeze(), atol=1e-5)

    def test_class_weights_of_an_svm_match_scikit_learn(self) -> None:
        shared = {"loss": "squared_hinge", "fit_intercept": False, "class_weight": {0: 4, 1: 0.5}}
        for classes, is_weighted in [(2, False), (3, False), (3, True)]:
            rows, codes = blobs(classes)
            weights = 1.0 + np.arange(len(rows)) % 3 if is_weighted else None
            ours = estimators.LinearSVC(standardization=False, **shared).fit(rows, codes, sample_weight=weights)
            theirs = svm.LinearSVC(tol=1e-12, **shared).fit(rows, codes, sample_weight=weights)
            np.testing.assert_allclose(ours.coef_, theirs.coef_.squeeze(), atol=1e-5)

    def test_isotonic_regression_takes_a_vector(self) -> None:
        values = np.arange(60) / 4
        target = values + np.random.default_rng(2).normal(size=60)
        ours = estimators.IsotonicRegression().fit(pd.Series(values), target)
        theirs = isotonic.IsotonicRegression(out_of_bounds="clip").fit(values, target)
        np.testing.assert_allclose(ours.predict(values + 0.125), theirs.predict(values + 0.125), atol=1e-9)

    def test_a_gaussian_mixture_matches_scikit_learn(self) -> None:
        rows, codes = blobs(2)
        frame = pd.DataFrame(rows + 20 * codes[:, None], columns=["z", "b", "a", "m"])
        ours = estimators.GaussianMixture(n_components=2).fit(frame)
        theirs = mixture.GaussianMixture(2, random_state=0).fit(frame)
        own, other = ours.predict_proba(frame).argmax(axis=1), theirs.predict(frame)
        np.testing.assert_allclose(ours.means_[own], theirs.means_[other], atol=1e-6)
        np.testing.assert_allclose(ours.weights_[own], theirs.weights_[other], atol=1e-6)
        np.testing.assert_allclose(ours.score_samples(frame), theirs.score_samples(frame), atol=1e-5)

    def test_topics_and_centers_follow_the_columns_of_a_sparse_matrix(self) -> None:
        # Even and odd documents have disjoint vocabularies.
        dense = np.random.default_rng(3).poisson(2, (41, 70)) * (np.arange(41)[:, None] % 2 == np.arange(70) // 35)
        counts, halves = sparse.csr_array(dense), (dense[::2], dense[1::2])
        topics = estimators.LatentDirichletAllocation(n_components=2)
        order = topics.fit_transform(counts)[:2].argmax(axis=1)
        np.testing.assert_allclose(topics.components_[order], [half.sum(axis=0) + 0.5 for half in halves], atol=0.1)
        clusters = estimators.BisectingKMeans(n_clusters=2).fit(counts)
        centers = clusters.cluster_centers_[clusters.labels_[:2]]
        np.testing.assert_allclose(centers, [half.mean(axis=0) for half in halves], atol=1e-9)

    def test_automl_takes_strings_and_missing_values(self) -> None:
        frame = pd.DataFrame({"color": ["red", "blue"] * 30, "size": [1, 2, np.nan] * 20})
        labels = ["warm", "cold"] * 30
        fitted = estimators.AutoClassifier(trials=2, algorithms=["linear"]).fit(frame, labels, eval_set=(frame, labels))
        self.assertEqual(pickle.loads(pickle.dumps(fitted)).predict(frame).tolist(), labels)


class LearnersWithoutEstimators(Case):
    def train(self, rows: dict, columns: dict, **train) -> sheaf.Model:
        return sheaf.Job(tables={"rows": pd.DataFrame(rows)}, columns=columns, train=train).run(quiet=True).model

    def test_patterns_and_their_tables(self) -> None:
        rows, columns = {"basket": ["a,b", "a,b", "a", "c"]}, {"items": "basket"}
        model = self.train(rows, columns, algorithm="fp_growth")
        self.assertEqual(model.tables(), ["itemsets", "rules"])
        rule = {"antecedent": ["b"], "consequent": "a", "confidence": 1, "lift": 4 / 3, "support": 0.5}
        self.assertEqual(model.table("rules").to_pylist(), [rule])
        self.assertEqual(model.predict(polars.DataFrame({"basket": ["b"]})).rows(), [("a", 1)])
        with self.assertRaisesRegex(sheaf.NotFound, "itemsets, rules"):
            model.table("topics")
        empty = self.train(rows, columns, algorithm="fp_growth", min_support=0.7).table("rules")
        self.assertEqual(empty.to_pydict(), {column: [] for column in rule})
        model = self.train({"basket": ["a;b", "a;b", "c"]}, columns, algorithm="prefix_span")
        self.assertIn([["a"], ["b"]], model.table("sequences")["sequence"].to_pylist())
        self.assertEqual(model.predict({"basket": ["a;d;b"]})["prediction"].to_pylist(), ["a;b"])

    def test_survival_models_need_neither_the_time_nor_the_event_to_predict(self) -> None:
        dose = np.arange(80) % 4
        rows = {"dose": dose, "days": np.random.default_rng(4).exponential(np.exp(dose)), "died": np.arange(80) % 5 > 0}
        for algorithm in ("aft", "cox"):
            model = self.train(rows, {"target": "days", "event": "died"}, algorithm=algorithm)
            risk = model.predict(pd.DataFrame({"dose": [3, 0]}, index=["high", "low"]))["prediction"]
            self.assertGreater(risk["low"], risk["high"])

    def test_graph_clusters_are_null_for_an_unknown_vertex(self) -> None:
        triangles = {"a": [1, 2, 3, 4, 5, 6], "b": [2, 3, 1, 5, 6, 4]}
        model = self.train(triangles, {"source": "a", "destination": "b"}, algorithm="power_iteration_clustering", k=2)
        found = model.predict({"a": [1, 3, 5, 9], "b": [2, 1, 6, 1]})["prediction"].to_pylist()
        self.assertIn(found, ([0, 0, 1, None], [1, 1, 0, None]))


class Inputs(Case):
    def test_a_wide_sparse_matrix_stays_sparse(self) -> None:
        random = np.random.default_rng(5)
        rows = sparse.random_array((600, 50_000), density=4e-4, format="csr", dtype=np.float32, rng=random)
        target = random.integers(0, 2, 600)
        ours, theirs = logistic_pair(600)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        probabilities = ours.fit(rows, target).predict_proba(rows.tocoo())
        # The dense matrix has 120 MB.
        self.assertLess(tracemalloc.get_traced_memory()[1], 30e6)
        tracemalloc.stop()
        theirs.fit(rows.astype(np.float64), target)
        np.testing.assert_allclose(probabilities, theirs.predict_proba(rows), atol=1e-5)
        np.testing.assert_allclose(ours.coef_, theirs.coef_[0], atol=1e-5)
        np.testing.assert_allclose(ours.model_.predict(rows)["probability"], theirs.predict_proba(rows)[:, 1], 0, 1e-5)
        with self.assertRaisesRegex(ValueError, "50000 sparse columns, but `features`, `monotone` and"):
            estimators.RandomForestClassifier(monotone={"x3": 1}).fit(rows, target)

    def test_sparse_and_dense_rows_give_the_same_model(self) -> None:
        random = np.random.default_rng(6)
        dense = random.poisson(0.3, (300, 70))
        target = dense @ random.normal(size=70) + random.normal(size=300)
        for estimator in (estimators.LinearRegression(l2=0.1), estimators.GradientBoostingRegressor(trees=3)):
            expected = clone(estimator).fit(dense, target).predict(dense)
            fitted = estimator.fit(sparse.csc_matrix(dense), target)
            np.testing.assert_allclose(fitted.predict(sparse.csr_array(dense)), expected, atol=1e-6)
            np.testing.assert_allclose(fitted.predict(dense), expected, atol=1e-6)

    def test_the_blocks_of_a_matrix_do_not_change_the_model(self) -> None:
        random = np.random.default_rng(10)
        dense = random.poisson(0.5, (200, 5)).astype(float)
        target = dense @ random.normal(size=5) + random.normal(size=200)

        def fit(rows, **params):
            boosted = estimators.GradientBoostingRegressor(trees=2, subsample=0.7, **params)
            return boosted.fit(rows, target).model_.record["sha256"]

        whole = fit(dense)
        with mock.patch.object(_inputs, "_BLOCK_CELLS", 80):
            self.assertEqual(fit(sparse.csr_array(dense)), whole)
            self.assertEqual(fit(sparse.csr_array(dense), early_stopping=True), fit(dense, early_stopping=True))

    def test_categories_as_in_lightgbm(self) -> None:
        random = np.random.default_rng(7)
        codes = random.integers(0, 9, 1800)
        target = np.isin(codes, [0, 4, 7]) * 2.0
        for values in (codes * 11, codes / 4):
            frame = pd.DataFrame({"$shop": pd.Categorical(values), "noise": random.random(1800)})
            shared = {"n_estimators": 1, "num_leaves": 2, "learning_rate": 1}
            expected = lightgbm.LGBMRegressor(**shared, verbose=-1, n_jobs=1).fit(frame, target).predict(frame)
            boosted = estimators.GradientBoostingRegressor(**shared).fit(frame, target)
            np.testing.assert_allclose(boosted.predict(frame), expected, atol=0.05)
            np.testing.assert_allclose(boosted.predict(frame.to_numpy(float)), expected, atol=0.05)
        np.testing.assert_allclose(estimators.LinearRegression().fit(frame, target).predict(frame), target, atol=1e-6)
        named = polars.DataFrame({"shop": polars.Series(codes.astype(str), dtype=polars.Categorical)})
        np.testing.assert_allclose(estimators.LinearRegression().fit(named, target).predict(named), target, atol=1e-6)

    def test_a_model_of_integers_scores_fractions(self) -> None:
        fitted = estimators.LinearRegression().fit([[1], [2], [4]], [3, 5, 9])
        np.testing.assert_allclose(fitted.predict([[0.5]]), [2])


class Parameters(Case):
    def test_early_stopping_as_in_lightgbm(self) -> None:
        random = np.random.default_rng(8)
        rows = random.integers(0, 20, (500, 3)).astype(float)
        target = rows[:, 0] + random.normal(0, 6, 500)
        train, valid = (rows[:300], target[:300]), [(rows[300:], target[300:])]
        shared = {"n_estimators": 60, "num_leaves": 8, "learning_rate": 0.3}
        theirs = lightgbm.LGBMRegressor(**shared, verbose=-1, n_jobs=1)
        theirs.fit(
            *train, eval_X=rows[300:], eval_y=target[300:], callbacks=[lightgbm.early_stopping(3, verbose=False)]
        )
        ours = estimators.GradientBoostingRegressor(**shared, early_stopping=3).fit(*train, eval_set=valid)
        self.assertEqual(ours.n_iter_, theirs.best_iteration_)
        np.testing.assert_allclose(ours.predict(train[0]), theirs.predict(train[0]), atol=1e-3)
        self.assertLess(ours.set_params(early_stopping=True).fit(*train).n_iter_, 60)
        with self.assertRaisesRegex(ValueError, "eval_set has the class 2"):
            estimators.MLPClassifier().fit(rows[:2], [0, 1], eval_set=(rows[:2], [1, 2]))

    def test_the_rows_that_early_stopping_holds_out_depend_only_on_the_seed(self) -> None:
        rows, codes = blobs(2)
        boosted = estimators.GradientBoostingClassifier(trees=2, early_stopping=True)
        first, again, other = (
            boosted.set_params(random_state=seed).fit(rows, codes).model_.record["sha256"] for seed in (1, 1, 2)
        )
        self.assertEqual(first, again)
        self.assertNotEqual(first, other)

    def test_aliases(self) -> None:
        rows, codes = blobs(2)
        forest = estimators.RandomForestClassifier
        hashes = [
            clone(one).fit(rows, codes).model_.record["sha256"]
            for one in (
                forest(trees=2, max_depth=3, seed=4),
                forest(numTrees=2, random_state=4).set_params(maxDepth=3),
                forest(n_estimators=2, max_depth=3, random_state=5),
            )
        ]
        self.assertEqual(hashes[0], hashes[1])
        self.assertNotEqual(hashes[0], hashes[2])
        with self.assertRaisesRegex(ValueError, "'trees' and 'n_estimators' are the same parameter"):
            forest(trees=2, n_estimators=3).fit(rows, codes)
        with self.assertRaisesRegex(ValueError, r"(?s)`C` is not a parameter.*--> LogisticRegression.*`l2: 1/"):
            estimators.LogisticRegression(C=2).fit(rows, codes)

    def test_feature_importances_and_centres(self) -> None:
        random = np.random.default_rng(9)
        frame = pd.DataFrame(random.integers(0, 10, (300, 4)), columns=["d", "c", "b", "a"])
        target = 3 * frame.c - 2 * frame.a + random.normal(size=300)
        ours = estimators.DecisionTreeRegressor(max_depth=3).fit(frame, target)
        theirs = tree.DecisionTreeRegressor(max_depth=3, random_state=0).fit(frame, target)
        np.testing.assert_allclose(ours.feature_importances_, theirs.feature_importances_, atol=1e-5)
        self.assertEqual(SelectFromModel(ours, prefit=True).get_support().tolist(), [False, True, False, True])
        frame["c"] += np.arange(300) % 2 * 50
        ours, theirs = estimators.KMeans(n_clusters=2).fit(frame), cluster.KMeans(2, random_state=0).fit(frame)
        np.testing.assert_allclose(ours.cluster_centers_[ours.labels_], theirs.cluster_centers_[theirs.labels_], 1e-6)
        self.assertAlmostEqual(ours.inertia_ / theirs.inertia_, 1, places=6)


if __name__ == "__main__":
    unittest.main()
