"""LightGBM. With 2^depth leaves, its leaf-wise growth gives the same trees as depth-wise growth."""

from pathlib import Path
from typing import Any

import lightgbm
import numpy as np
import polars as pl
from datasets import CLASSES, SEED, Array

from peers.search import select_best
from peers.task import Task


def translate(task: Task, train: dict[str, Any]) -> dict[str, Any]:
    parameters = {
        "objective": train["task"],
        "num_class": CLASSES if task.workload.multiclass else 1,
        "max_depth": train.get("max_depth", -1),
        "num_leaves": train.get("max_leaves") or 2 ** train["max_depth"],
        "learning_rate": train["learning_rate"],
        "max_bin": train["max_bins"],
        "min_data_in_leaf": train["min_samples_leaf"],
        "lambda_l2": train["l2"],
        "num_threads": task.threads,
        "seed": SEED,
        "verbosity": -1,
    }
    if "early_stopping" in train:
        parameters["early_stopping_round"] = train["early_stopping"]["rounds"]
    return parameters | task.options


def train_binned(task: Task, train: dict[str, Any], rows: Any) -> Any:
    validation = [rows.create_valid(*task.validation)] if task.validation else None
    # `keep_training_booster` avoids serializing the model and parsing it again.
    return lightgbm.train(translate(task, train), rows, train["trees"], validation, keep_training_booster=True)


def fit(task: Task, x: Any, y: Array) -> Any:
    return train_binned(task, task.workload.train, lightgbm.Dataset(x, y, categorical_feature=task.categorical))


def score(task: Task, model: Any, x: Any) -> Array:
    return np.asarray(model.predict(x, num_threads=task.threads))


def gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("fortran")
    return score(task, fit(task, x, y), test)


def search_gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("fortran")
    # As in `lightgbm.cv`, the folds use the bins of all training rows.
    rows = lightgbm.Dataset(x, y, params=translate(task, task.workload.train))
    best = select_best(task, x, y, rows.subset, train_binned, score)
    return score(task, train_binned(task, best, rows), test)


def save_model(task: Task, path: Path) -> None:
    x, y, _ = task.read("fortran")
    fit(task, x, y).save_model(path)


def predict(task: Task, path: Path, features: pl.DataFrame) -> Array:
    return score(task, lightgbm.Booster(model_file=path), features.to_numpy())
