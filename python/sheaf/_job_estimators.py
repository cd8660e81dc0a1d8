"""Estimators in the `train` section of a job, which stand for their learner and its parameters."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any

from ._program import InvalidJob
from ._yaml import literal

_MODEL_SECTIONS = ("features", "train", "tune", "evaluate", "monitor", "publish", "predict", "write", "checks")
"""The sections that do not affect the prepared rows."""

Profiler = Callable[[Mapping[str, Any], Mapping[str, Any]], Any]
"""Returns the profile of the prepared rows of a job, given its sections and overrides."""


def replace_estimators(document: dict[str, Any], changes: Mapping[str, Any], profile: Profiler) -> dict[str, Any]:
    """Returns a job with the equivalent learner in place of each estimator."""
    train = document.get("train")
    is_list = isinstance(train, (list, tuple))
    entries: list[Any] = list(train or ()) if is_list else [train]
    if not any(hasattr(entry, "fit") for entry in entries):
        return document

    document = dict(document)
    find_task = functools.cache(lambda: _find_classification_task(document, changes, profile))
    for at, entry in enumerate(entries):
        if not hasattr(entry, "fit"):
            continue
        if isinstance(entry, type) or not hasattr(entry, "_to_learner"):
            raise TypeError(
                f"`train` takes an instance of a class in sheaf.estimators or sheaf.learners, not {entry!r}"
            )
        entries[at], seed = entry._to_learner(find_task)
        if seed is not None and document.get("seed") not in (None, seed):
            raise InvalidJob(f"{entry!r} sets the seed of the job, which is already {document['seed']}; set only one")
        if seed is not None:
            document["seed"] = seed
    return document | {"train": entries if is_list else entries[0]}


def _find_classification_task(document: Mapping[str, Any], changes: Mapping[str, Any], profile: Profiler) -> str:
    """Chooses the task by the number of classes, as `fit` does."""
    columns = document.get("columns") or {}
    target, positive = (changes.get(f"columns.{role}", columns.get(role)) for role in ("target", "positive"))
    if positive is not None:
        return "binary"
    if target is None:
        raise InvalidJob('a classifier needs a target; name it, as in columns=Columns(target="churned")')

    sections = {name: section for name, section in document.items() if name not in _MODEL_SECTIONS}
    overrides = {path: value for path, value in changes.items() if _name_section(path) not in _MODEL_SECTIONS}
    # `split` is valid only with a learner, and this one needs no task.
    profiles = profile(sections | {"train": {"algorithm": "auto"}}, overrides)["columns"]

    counts = {literal(column["name"]): column["distinct"] for column in profiles}
    name = target if target in counts else next((name for name in counts if name.lower() == target.lower()), None)
    if name is None:
        raise InvalidJob(f"cannot count the classes of `{target}`; use a class of sheaf.learners, and set its `task`")
    return "multiclass" if counts[name] > 2 else "binary"


def _name_section(path: str) -> str:
    return path.partition(".")[0].partition("[")[0]
