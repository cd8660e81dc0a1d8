"""oneDAL, through scikit-learn-intelex and its daal4py interface."""

import pickle
from functools import partial
from pathlib import Path
from typing import Any

import daal4py
import numpy as np
import polars as pl
from datasets import CLASSES, SEED, Array
from sklearnex.cluster import KMeans
from sklearnex.ensemble import RandomForestClassifier
from sklearnex.linear_model import LogisticRegression

from peers import sklearn
from peers.task import Task


def logistic_regression(task: Task) -> Array:
    daal4py.daalinit(task.threads)
    return sklearn.logistic_regression(task, partial(LogisticRegression, n_jobs=task.threads))


def kmeans(task: Task) -> Array:
    daal4py.daalinit(task.threads)
    return sklearn.kmeans(task, partial(KMeans, n_jobs=task.threads))


def random_forest(task: Task) -> Array:
    train = task.workload.train
    x, y, test = task.read("c")
    model = RandomForestClassifier(
        n_estimators=train["trees"],
        max_depth=train["max_depth"],
        max_features=round(train["colsample_bynode"] * x.shape[1]),
        min_samples_leaf=train["min_samples_leaf"],
        max_bins=train["max_bins"],
        n_jobs=task.threads,
        random_state=SEED,
    )
    return task.select_scores(model.fit(x, y).predict_proba(test))


def fit(task: Task, x: Array, y: Array) -> Any:
    train = task.workload.train
    daal4py.daalinit(task.threads)
    algorithm = daal4py.gbt_classification_training(
        nClasses=CLASSES if task.workload.multiclass else 2,
        fptype="float",
        maxIterations=train["trees"],
        maxTreeDepth=train["max_depth"],
        shrinkage=train["learning_rate"],
        maxBins=train["max_bins"],
        minObservationsInLeafNode=train["min_samples_leaf"],
        lambda_=train["l2"],
    )
    return algorithm.compute(x, y.astype(np.float32)[:, None]).model


def score(task: Task, model: Any, x: Array) -> Array:
    algorithm = daal4py.gbt_classification_prediction(
        nClasses=CLASSES if task.workload.multiclass else 2,
        fptype="float",
        resultsToEvaluate="computeClassProbabilities",
    )
    return task.select_scores(algorithm.compute(x, model).probabilities)


def gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("c")
    return score(task, fit(task, x, y), test)


def save_model(task: Task, path: Path) -> None:
    x, y, _ = task.read("c")
    path.write_bytes(pickle.dumps(fit(task, x, y)))


def predict(task: Task, path: Path, features: pl.DataFrame) -> Array:
    daal4py.daalinit(task.threads)
    return score(task, pickle.loads(path.read_bytes()), features.to_numpy(order="c"))
