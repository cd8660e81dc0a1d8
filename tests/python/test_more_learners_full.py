"""The learners of `test_more_learners` on public tables and awkward data, and factorization machines against Spark.

The tables ship with scikit-learn and statsmodels, whose descriptions (`DESCR` and `SOURCE`) credit their authors.
"""

import os
import sys
from unittest import mock

import numpy as np
import pandas as pd
import statsmodels.datasets
from numpy.testing import assert_allclose
from pyspark.ml.classification import FMClassifier
from pyspark.ml.feature import VectorAssembler
from pyspark.ml.regression import FMRegressor
from pyspark.sql import SparkSession
from sklearn import datasets
from sklearn.linear_model import HuberRegressor, QuantileRegressor
from sklearn.metrics import log_loss
from sklearn.model_selection import KFold
from sklearn.svm import SVC
from sklearn.utils import compute_sample_weight
from test_more_learners import (
    BAYES,
    FM,
    HUBER,
    ISOTONIC,
    MODEL_TYPES,
    QUANTILE,
    SQUARED_SVM,
    SVM,
    ConvexProblem,
    LearnerCase,
    fit_naive_bayes,
    generate,
    generate_texts,
    list_jobs,
    select_features,
    to_arrays,
)


def load_public(name, size=1_500):
    """Returns a sample of at most `size` rows, with the features `x0`, `x1` and so on."""
    if hasattr(datasets, f"load_{name}"):
        x, y = getattr(datasets, f"load_{name}")(return_X_y=True)
    else:
        data = getattr(statsmodels.datasets, name).load_pandas()
        x, y = data.exog, data.endog
    rows = pd.DataFrame(np.array(x, float)).add_prefix("x").assign(y=np.array(y))
    return rows.sample(min(size, len(rows)), random_state=0, ignore_index=True)


def load_classes(name, label="y", size=1_500):
    rows = load_public(name, size)
    return rows.assign(y=rows.eval(label).astype(int))


REGRESSION = {
    "diabetes, correlated columns": load_public("diabetes"),
    "Longley, nearly collinear": load_public("longley"),
    "stack loss, outliers": load_public("stackloss"),
    "Engel, heteroscedastic": load_public("engel"),
    "credit cards, heavy tail": load_public("ccard"),
    "RAND visits, heavy tail and ties": load_public("randhie"),
    "affairs, mostly zeros": load_public("fair"),
}
BINARY = {
    "breast cancer, nearly collinear": load_classes("breast_cancer"),
    "iris, separated": load_classes("iris", "y == 0"),
    "wine, separated": load_classes("wine", "y == 1"),
    "digits, constant columns": load_classes("digits", "y == 8", 600),
    "affairs, rare class": load_classes("fair", "y > 7"),
    "election, overlapping classes": load_classes("anes96", "y > 3"),
}
MULTICLASS = {
    "iris, one class separated": load_classes("iris"),
    "wine, separated": load_classes("wine"),
    "digits, constant columns": load_classes("digits", size=300),
    "election, seven classes": load_classes("anes96"),
    "RAND visits, rare class": load_classes("randhie", "1 * (y > 0) + 1 * (y > 20)"),
}


class PublicTables(LearnerCase):
    def test_naive_bayes_matches_scikit_learn(self):
        for name, rows in [*BINARY.items(), *MULTICLASS.items()]:
            for model_type in MODEL_TYPES:
                with self.subTest(name, model_type=model_type):
                    options = {"binarize": 2.5} if model_type == "bernoulli" else {}
                    self.assert_matches_naive_bayes(rows.clip(lower=0), model_type=model_type, **options)

    def test_svm_is_optimal(self):
        for name, rows in BINARY.items():
            for train in (SVM, SQUARED_SVM, SVM | {"standardization": False}, SVM | {"l1": 0.01, "l2": 0}):
                with self.subTest(name, **train):
                    self.assert_optimal(rows, train)

    def test_multiclass_svm_is_optimal(self):
        for name, rows in MULTICLASS.items():
            with self.subTest(name):
                self.assert_each_class_is_optimal(rows, SVM | {"task": "multiclass"}, SVM)

    def test_huber_regression_is_optimal(self):
        for name, rows in REGRESSION.items():
            for options in ({}, {"epsilon": 2, "l2": 0.01}, {"l1": 0.05}):
                with self.subTest(name, **options):
                    self.assert_optimal(rows, HUBER | options)

    def test_quantile_regression_is_optimal(self):
        for name, rows in REGRESSION.items():
            for options in ({}, {"quantile": 0.95}, {"quantile": 0.25, "l1": 0.01, "standardization": False}):
                with self.subTest(name, **options):
                    self.assert_optimal(rows, QUANTILE | options)

    def test_one_vs_rest_matches_scikit_learn(self):
        for name, rows in MULTICLASS.items():
            with self.subTest(name):
                self.assert_matches_one_vs_rest(rows, 0.01)

    def test_isotonic_regression_matches_scikit_learn(self):
        for name, rows in REGRESSION.items():
            correlations = select_features(rows).corrwith(rows["y"])
            best = correlations.abs().idxmax()
            with self.subTest(name):
                self.assert_matches_isotonic(rows[[best, "y"]], bool(correlations[best] > 0))


class FactorizationMachines(LearnerCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1"))
        settings = {"spark.ui.enabled": "false", "spark.sql.shuffle.partitions": "1"}
        cls.spark = cls.enterClassContext(SparkSession.builder.master("local[1]").config(map=settings).getOrCreate())

    def to_spark(self, rows):
        path = self.folder / f"spark{next(self.numbers)}.parquet"
        rows.to_parquet(path, index=False)
        assembler = VectorAssembler(inputCols=list(select_features(rows)), outputCol="features")
        return assembler.transform(self.spark.read.parquet(str(path)))

    def predict_with_spark(self, task, train, test):
        learner = (FMClassifier if task == "binary" else FMRegressor)(labelCol="y", stepSize=0.02, seed=1)
        scored = learner.fit(self.to_spark(train)).transform(self.to_spark(test)).collect()
        return np.array([row.probability[1] if task == "binary" else row.prediction for row in scored])

    def compare_on_fold(self, task, train, test):
        """Returns the squared errors of Sheaf and of Spark."""
        scored = self.predict(self.fit(train, FM | {"task": task}), test)
        ours = scored["probability" if task == "binary" else "prediction"].to_numpy()
        return (ours - test["y"]) ** 2, (self.predict_with_spark(task, train, test) - test["y"]) ** 2

    def test_held_out_squared_error_is_within_two_standard_errors_of_spark(self):
        for task, tables in (("regression", REGRESSION), ("binary", BINARY)):
            for name, rows in tables.items():
                # Spark's gradient descent needs standardized columns.
                scaled = (rows - rows.mean()) / rows.std().replace(0, 1)
                scaled = scaled.assign(y=rows["y"]) if task == "binary" else scaled
                with self.subTest(name):
                    # Every row is held out once. With a single split of a small table, a few rows decide the result.
                    folds = KFold(3, shuffle=True, random_state=1).split(scaled)
                    errors = [
                        self.compare_on_fold(task, scaled.iloc[train], scaled.iloc[test]) for train, test in folds
                    ]
                    ours, theirs = map(pd.concat, zip(*errors, strict=True))
                    message = f"Sheaf has {ours.mean():.4g} and Spark has {theirs.mean():.4g}"
                    self.assertLessEqual((ours - theirs).mean(), 2 * (ours - theirs).sem(), message)


class GeneratedData(LearnerCase):
    def test_options_keep_the_optimum(self):
        for seed, (train, classes) in enumerate([(SVM, 2), (SQUARED_SVM, 2), (HUBER, 0), (QUANTILE, 0)]):
            for options in ({"fit_intercept": False}, {"l1": 0.03, "l2": 0.1}):
                with self.subTest(train | options):
                    self.assert_optimal(generate(seed, classes), train | options)
            # L-BFGS minimizes a smoothed hinge or pinball loss.
            tolerance = 1e-3 if train in (SVM, QUANTILE) else 1e-6
            for rows in (generate(seed, classes), generate_texts(seed)):
                with self.subTest(train, solver="lbfgs", text="text" in rows):
                    self.assert_optimal(rows, train | {"solver": "lbfgs", "l2": 0.05, "tolerance": 1e-9}, tolerance)

    def test_awkward_columns_keep_the_optimum(self):
        for train, classes in [(SVM, 2), (HUBER, 0), (QUANTILE, 0)]:
            changes = ["a = a + 1e6", "a = a * 1e-9", "a = exp(4 * a)", "d = a", "w = w ** 6"]
            changes += ["y = 1 * (a > 0)", "y = 1 * (a > 2)"] if classes else ["y = y * 1e9", "y = y / 1e9", "y = y**5"]
            for change in changes:
                with self.subTest(change, **train):
                    self.assert_optimal(generate(20, classes).eval(change), train)
            with self.subTest("more columns than rows", **train):
                wide = pd.DataFrame(np.random.default_rng(21).normal(size=(20, 40))).add_prefix("x")
                self.assert_optimal(generate(21, classes, 20).join(wide), train | {"l2": 0.5})

    def test_targets_without_noise_are_fitted_exactly(self):
        for train in (HUBER, QUANTILE):
            for formula in ("y = 7.0", "y = 1 + 2 * a"):
                with self.subTest(formula, **train):
                    rows = generate(22).eval(formula)
                    assert_allclose(self.predict(self.fit(rows, train), rows)["prediction"], rows["y"], 0, 1e-6)

    def test_parameters_translate_from_scikit_learn(self):
        for train, classes, peer in [
            (SVM | {"l2": 1 / (0.5 * 200)}, 2, SVC(kernel="linear", C=0.5, tol=1e-9)),
            (HUBER | {"l2": 4 / 200}, 0, HuberRegressor(alpha=4, tol=1e-9)),
            (QUANTILE | {"l1": 0.05}, 0, QuantileRegressor(alpha=0.05)),
        ]:
            with self.subTest(train):
                rows, train = generate(23, classes)[["a", "c", "d", "y"]], train | {"standardization": False}
                problem = ConvexProblem(rows, train)
                peer.fit(problem.x, problem.y)
                expected = problem.evaluate(peer.coef_.ravel(), peer.intercept_)
                assert_allclose(problem.evaluate(*problem.solve()), expected, 1e-6)
                assert_allclose(problem.evaluate(*self.read_coefficients(self.fit(rows, train), rows)), expected, 1e-6)

    def test_balanced_class_weights_equal_row_weights(self):
        rows = generate(24, 2).drop(columns="w")
        expected, _ = ConvexProblem(
            rows.assign(w=compute_sample_weight("balanced", rows["y"])), SVM | {"standardization": False}
        ).solve()
        result = self.fit(rows, SVM | {"class_weight": "balanced", "standardization": False})
        assert_allclose(self.read_coefficients(result, rows)[0], expected, 0, 1e-6)

    def test_naive_bayes_priors_and_a_class_with_one_row(self):
        rows = generate(25, 3).abs()
        rows.loc[0, ["y", "w"]] = 3, 1
        for options in ({"prior": "smoothed"}, {"prior": "uniform"}, {"model_type": "gaussian", "var_smoothing": 0.01}):
            with self.subTest(options):
                self.assert_matches_naive_bayes(rows, **options)

    def test_one_vs_rest_on_word_counts_matches_scikit_learn(self):
        self.assert_matches_one_vs_rest(generate_texts(26, 3), 0.05, tolerance=1e-9)

    def test_isotonic_regression_on_awkward_columns(self):
        rows = generate(27)[["a", "y", "w"]]
        for change in ("a = 1.0", "y = -a", "y = a", "a = a + 1e9", "a = exp(5 * a)"):
            with self.subTest(change):
                self.assert_matches_isotonic(rows.eval(change))
        self.assertIn("max_bins", str(self.fit(rows, ISOTONIC | {"max_bins": 16})["warnings"]))

    def test_multiclass_factorization_machine_learns_pairs_of_words(self):
        """The class is the sum of two numbers modulo 3, which no linear model of the words can predict."""
        pairs = np.random.default_rng(28).integers(6, size=(600, 2))
        rows = pd.DataFrame({"text": [f"left{a} right{b}" for a, b in pairs], "y": pairs.sum(axis=1) % 3})
        result = self.fit(rows[:500], FM | {"task": "multiclass"})
        self.assertEqual(self.predict(result, rows[500:])["prediction"].tolist(), rows["y"][500:].tolist())

    def test_naive_bayes_tuning_trials_match_scikit_learn(self):
        rows, held, found = self.tune(generate(29, 2).abs(), BAYES, "log_loss", "train.smoothing", [0.1, 30.0])
        for smoothing, loss in found.items():
            expected = fit_naive_bayes(rows, {"smoothing": smoothing}).predict_proba(to_arrays(held)[0])
            self.assertAlmostEqual(loss, log_loss(held["y"], expected, sample_weight=held["w"]), 6)

    def test_huber_tuning_trials_match_clarabel(self):
        rows, held, found = self.tune(generate(30), HUBER, "mae", "train.l2", [0.01, 1.0])
        x, y, weights = to_arrays(held)
        for l2, error in found.items():
            coefficients, intercept = ConvexProblem(rows, HUBER | {"l2": l2}).solve()
            assert_allclose(error, np.average(np.abs(x @ coefficients + intercept - y), weights=weights), 1e-6)

    def test_models_are_independent_of_the_workers(self):
        for rows, train in list_jobs():
            with self.subTest(train):
                self.assert_independent_of_workers(rows, train)
