"""XGBoost with the histogram method."""

from pathlib import Path
from typing import Any

import numpy as np
import polars as pl
import xgboost
from datasets import CLASSES, SEED, Array

from peers.search import select_best
from peers.task import Task


def bin_rows(task: Task, x: Any, y: Array, reference: Any = None) -> Any:
    """Bins rows, with the bin boundaries of `reference` if it is given."""
    types = ["c" if index in task.categorical else "q" for index in range(x.shape[1])] if task.categorical else None
    max_bins = task.workload.train["max_bins"]
    return xgboost.QuantileDMatrix(
        x, y, ref=reference, max_bin=max_bins, nthread=task.threads, feature_types=types, enable_categorical=True
    )


def train_binned(task: Task, train: dict[str, Any], rows: Any) -> Any:
    objective: dict[str, Any] = {"objective": "binary:logistic"}
    initial_hessian = 0.25
    if task.workload.multiclass:
        objective = {"objective": "multi:softprob", "num_class": CLASSES}
        initial_hessian = 2 / CLASSES * (1 - 1 / CLASSES)
    parameters = objective | {
        "tree_method": "hist",
        "max_depth": train.get("max_depth", 0),
        "eta": train["learning_rate"],
        "max_bin": train["max_bins"],
        # XGBoost limits a leaf's Hessian sum instead of its rows.
        "min_child_weight": train["min_samples_leaf"] * initial_hessian,
        "lambda": train["l2"],
        # This is the default of Sheaf and LightGBM.
        "max_cat_threshold": 32,
        "nthread": task.threads,
        "seed": SEED,
    }
    if train["growth"] == "leaf_wise":
        parameters |= {"grow_policy": "lossguide", "max_leaves": train["max_leaves"]}
    if not task.validation:
        return xgboost.train(parameters, rows, train["trees"])
    evals = [(bin_rows(task, *task.validation, rows), "validation")]
    stopping = xgboost.callback.EarlyStopping(rounds=train["early_stopping"]["rounds"], save_best=True)
    return xgboost.train(parameters, rows, train["trees"], evals=evals, callbacks=[stopping], verbose_eval=False)


def fit(task: Task, x: Any, y: Array) -> Any:
    return train_binned(task, task.workload.train, bin_rows(task, x, y))


def score(_task: Task, model: Any, x: Any) -> Array:
    return np.asarray(model.inplace_predict(x))


def gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("c")
    return score(task, fit(task, x, y), test)


def search_gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("c")
    rows = bin_rows(task, x, y)
    best = select_best(task, x, y, lambda indices: bin_rows(task, x[indices], y[indices], rows), train_binned, score)
    return score(task, train_binned(task, best, rows), test)


def save_model(task: Task, path: Path) -> None:
    x, y, _ = task.read("c")
    path.write_bytes(fit(task, x, y).save_raw())


def predict(task: Task, path: Path, features: pl.DataFrame) -> Array:
    model = xgboost.Booster({"nthread": task.threads}, model_file=bytearray(path.read_bytes()))
    return score(task, model, features.to_numpy(order="c"))
