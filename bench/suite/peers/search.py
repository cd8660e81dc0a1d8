"""Cross-validated grid search, for the libraries that train on binned rows."""

import itertools
from collections.abc import Callable
from typing import Any

import numpy as np
from datasets import Array
from metrics import log_loss

from peers.task import Task


def select_best(
    task: Task,
    x: Array,
    y: Array,
    bin_subset: Callable[[Array], Any],
    train_binned: Callable[[Task, dict[str, Any], Any], Any],
    score: Callable[[Task, Any, Array], Array],
) -> dict[str, Any]:
    """Returns the `train` section with the lowest log loss. `bin_subset` takes the indices of a fold's training rows.

    This is cheaper than `lightgbm.cv` or `xgboost.cv` for each candidate: the candidates share a fold's bins, and only
    their final models are evaluated.
    """
    assert task.workload.tune
    space, folds = task.workload.tune["space"], task.workload.tune["folds"]
    names = [path.removeprefix("train.") for path in space]
    candidates = [
        task.workload.train | dict(zip(names, values, strict=True)) for values in itertools.product(*space.values())
    ]
    losses = np.zeros(len(candidates))
    for fold in range(folds):
        # The rows are in random order.
        is_held_out = np.arange(len(y)) % folds == fold
        rows, held_out = bin_subset(np.flatnonzero(~is_held_out)), x[is_held_out]
        for index, candidate in enumerate(candidates):
            positive = score(task, train_binned(task, candidate, rows), held_out)
            losses[index] += log_loss(y[is_held_out], np.column_stack([1 - positive, positive]))
    return candidates[losses.argmin()]
