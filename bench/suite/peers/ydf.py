"""Yggdrasil Decision Forests (YDF) with binned features."""

from pathlib import Path
from typing import Any

import numpy as np
import polars as pl
import ydf
from datasets import SEED, Array

from peers.task import Task

ydf.verbose(0)


def to_columns(x: Array) -> dict[str, Array]:
    return {f"x{index}": column for index, column in enumerate(x.T)}


def fit(task: Task, learner: Any, x: Array, y: Array, **parameters: Any) -> Any:
    train = task.workload.train
    return learner(
        label="label",
        num_trees=train["trees"],
        # YDF counts the root as depth 1.
        max_depth=train["max_depth"] + 1,
        min_examples=train["min_samples_leaf"],
        discretize_numerical_columns=True,
        num_discretized_numerical_bins=train["max_bins"],
        num_threads=task.threads,
        random_seed=SEED,
        **parameters,
    ).train(to_columns(x) | {"label": y})


def fit_boosting(task: Task, x: Array, y: Array) -> Any:
    train = task.workload.train
    return fit(
        task,
        ydf.GradientBoostedTreesLearner,
        x,
        y,
        shrinkage=train["learning_rate"],
        l2_regularization=float(train["l2"]),
        use_hessian_gain=True,
        validation_ratio=0.0,
        early_stopping="NONE",
    )


def random_forest(task: Task) -> Array:
    x, y, test = task.read("fortran")
    model = fit(
        task,
        ydf.RandomForestLearner,
        x,
        y,
        num_candidate_attributes=round(task.workload.train["colsample_bynode"] * x.shape[1]),
        winner_take_all=False,
        compute_oob_performances=False,
    )
    return np.asarray(model.predict(to_columns(test), num_threads=task.threads))


def gradient_boosting(task: Task) -> Array:
    x, y, test = task.read("fortran")
    return np.asarray(fit_boosting(task, x, y).predict(to_columns(test), num_threads=task.threads))


def save_model(task: Task, path: Path) -> None:
    x, y, _ = task.read("fortran")
    path.write_bytes(fit_boosting(task, x, y).serialize())


def predict(task: Task, path: Path, features: pl.DataFrame) -> Array:
    model = ydf.deserialize_model(path.read_bytes())
    return np.asarray(model.predict(to_columns(features.to_numpy()), num_threads=task.threads))
