"""Sheaf's Python estimators behind the interface of a peer. They use the package's default local cluster."""

from typing import Any

from datasets import SEED, Array
from peers.task import Task

from sheaf.estimators import GradientBoostingClassifier, LogisticRegression

ESTIMATORS = {"gradient_boosting": GradientBoostingClassifier, "logistic_regression": LogisticRegression}


def fit(task: Task, x: Array, y: Array) -> Any:
    train = task.workload.train
    # An estimator infers the task from the labels.
    parameters = {name: value for name, value in train.items() if name not in ("algorithm", "task")}
    return ESTIMATORS[train["algorithm"]](random_state=SEED, **parameters).fit(x, y)


def score(task: Task, model: Any, x: Array) -> Array:
    return task.select_scores(model.predict_proba(x))
