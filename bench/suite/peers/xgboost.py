"""XGBoost with the histogram method."""

from pathlib import Path
from typing import Any

import numpy as np
import polars as pl
import xgboost
from datasets import CLASSES, SEED, Array

from peers.task import Task


def fit(task: Task, x: Any, y: Array) -> Any:
    train = task.workload.train
    objective: dict[str, Any] = {"objective": "binary:logistic"}
    initial_hessian = 0.25
    if task.workload.multiclass:
        objective = {"objective": "multi:softprob", "num_class": CLASSES}
        initial_hessian = 2 / CLASSES * (1 - 1 / CLASSES)
    parameters = objective | {
        "tree_method": "hist",
        "max_depth": train["max_depth"],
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
    types = ["c"] * x.shape[1] if task.workload.features == "categorical" else None
    rows = xgboost.QuantileDMatrix(
        x, y, max_bin=train["max_bins"], nthread=task.threads, feature_types=types, enable_categorical=True
    )
    return xgboost.train(parameters, rows, train["trees"])


def gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("c")
    return np.asarray(fit(task, x, y).inplace_predict(test))


def save_model(task: Task, path: Path) -> None:
    x, y, _ = task.read("c")
    path.write_bytes(fit(task, x, y).save_raw())


def predict(task: Task, path: Path, features: pl.DataFrame) -> Array:
    model = xgboost.Booster({"nthread": task.threads}, model_file=bytearray(path.read_bytes()))
    return np.asarray(model.inplace_predict(features.to_numpy(order="c")))
