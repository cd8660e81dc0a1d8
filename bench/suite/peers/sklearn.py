"""scikit-learn. oneDAL reuses the functions that take an estimator class."""

from typing import Any

import numpy as np
import polars as pl
import sklearn
from datasets import RATING_FACTORS, SEED, Array
from sklearn.cluster import KMeans, kmeans_plusplus
from sklearn.ensemble import HistGradientBoostingClassifier
from sklearn.linear_model import LogisticRegression, PoissonRegressor

from peers.task import FEATURES, Task

KMEANS_INIT_ROWS = 16_384

sklearn.set_config(assume_finite=True)


def logistic_regression(task: Task, estimator: Any = LogisticRegression) -> Array:
    train = task.workload.train
    x, y, test = task.read("fortran" if estimator is LogisticRegression else "c")
    # oneDAL falls back to scikit-learn if C is infinite, whereas a huge C makes a multiclass Hessian singular.
    no_penalty = np.inf if estimator is LogisticRegression else 1e12
    inverse_penalty = 1 / (train["l2"] * len(y)) if train["l2"] else no_penalty
    model = estimator(C=inverse_penalty, tol=train["tolerance"], max_iter=train["max_iterations"], **task.options)
    return task.select_scores(model.fit(x, y).predict_proba(test))


def kmeans(task: Task, estimator: Any = KMeans) -> Array:
    train = task.workload.train
    x, _, test = task.read("c")
    # The rows are in random order, so the first ones are a sample. The default, k-means++ on all rows, is slower.
    centers, _ = kmeans_plusplus(x[:KMEANS_INIT_ROWS], train["k"], random_state=SEED)
    model = estimator(
        train["k"], init=centers, n_init=1, max_iter=train["max_iterations"], tol=train["tolerance"], copy_x=False
    ).fit(x)
    return np.asarray(np.square(test - model.cluster_centers_[model.predict(test)]).sum(axis=1))


def gradient_boosting(task: Task) -> Array:
    train = task.workload.train
    x, y, test = task.read("fortran")
    model = HistGradientBoostingClassifier(
        max_iter=train["trees"],
        max_depth=train["max_depth"],
        max_leaf_nodes=None,
        learning_rate=train["learning_rate"],
        max_bins=train["max_bins"],
        min_samples_leaf=train["min_samples_leaf"],
        l2_regularization=train["l2"],
        early_stopping=False,
        random_state=SEED,
    )
    return task.select_scores(model.fit(x, y).predict_proba(test))


def encode_policies(rows: pl.DataFrame) -> Array:
    """Returns a dense design matrix, from which the Hessian is computed faster than from a sparse one."""
    indicators = {
        f"{name}={code}": pl.col(name) == code for name, levels in RATING_FACTORS.items() for code in range(1, levels)
    }
    columns = rows.select(FEATURES, **indicators)
    matrix = np.empty(columns.shape, dtype=np.float32, order="F")
    for index, column in enumerate(columns):
        matrix[:, index] = column.to_numpy()
    return matrix


def generalized_linear_model(task: Task) -> Array:
    train = task.workload.train
    rows, test = task.read_frames()
    model = PoissonRegressor(
        alpha=train["l2"], tol=train["tolerance"], max_iter=train["max_iterations"], **task.options
    )
    # scikit-learn has no offset. Rates that are weighted by the exposure give the same coefficients.
    exposure = np.exp(rows["log_exposure"].to_numpy())
    model.fit(encode_policies(rows), rows["label"].to_numpy() / exposure, sample_weight=exposure)
    return np.asarray(model.predict(encode_policies(test)) * np.exp(test["log_exposure"].to_numpy()))
