"""LightGBM. With 2^depth leaves, its leaf-wise growth gives the same trees as depth-wise growth."""

from pathlib import Path
from typing import Any

import lightgbm
import numpy as np
import polars as pl
from datasets import CLASSES, SEED, Array

from peers.task import Task


def fit(task: Task, x: Any, y: Array) -> Any:
    train = task.workload.train
    parameters = {
        "objective": train["task"],
        "num_class": CLASSES if task.workload.multiclass else 1,
        "max_depth": train["max_depth"],
        "num_leaves": 2 ** train["max_depth"],
        "learning_rate": train["learning_rate"],
        "max_bin": train["max_bins"],
        "min_data_in_leaf": train["min_samples_leaf"],
        "lambda_l2": train["l2"],
        "num_threads": task.threads,
        "seed": SEED,
        "verbosity": -1,
    }
    categorical = list(range(x.shape[1])) if task.workload.features == "categorical" else []
    rows = lightgbm.Dataset(x, y, categorical_feature=categorical)
    # `keep_training_booster` avoids serializing the model and parsing it again.
    return lightgbm.train(parameters | task.options, rows, train["trees"], keep_training_booster=True)


def gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("fortran")
    return np.asarray(fit(task, x, y).predict(test, num_threads=task.threads))


def save_model(task: Task, path: Path) -> None:
    x, y, _ = task.read("fortran")
    fit(task, x, y).save_model(path)


def predict(task: Task, path: Path, features: pl.DataFrame) -> Array:
    return np.asarray(lightgbm.Booster(model_file=path).predict(features.to_numpy(), num_threads=task.threads))
