"""The training and test rows of a table, which are the same for every system."""

import hashlib
import re
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import numpy as np
import pandas as pd
from numpy.typing import NDArray
from tables import Table, Task

Floats = NDArray[np.float64]
TEST_FRACTION = 0.3
# Smaller classes are dropped, so that both parts have every class.
MIN_CLASS_ROWS = 5


@dataclass(frozen=True)
class Split:
    """The features are floats or strings, with missing values. The target is `label`, with classes numbered from 0."""

    task: Task
    train: pd.DataFrame
    test: pd.DataFrame
    # The group of each training row, if the test rows belong to other groups.
    groups: NDArray[np.int64] | None = None
    # The feature that orders the rows, if the test rows are the latest.
    time: str = ""

    @property
    def metric(self) -> str:
        return "rmse" if self.task == "regression" else "log_loss"

    @property
    def categorical(self) -> list[str]:
        return list(self.train.select_dtypes(exclude="number"))

    @cached_property
    def checksum(self) -> str:
        digest = hashlib.sha256(repr((self.task, list(self.train), len(self.train))).encode())
        for frame in (self.train, self.test):
            digest.update(pd.util.hash_pandas_object(frame, index=False).to_numpy().tobytes())
        return digest.hexdigest()


def load_split(table: Table, data: Path, seed: int) -> Split:
    """Reads a table and splits its rows by its groups, by its time, or at random and stratified by class."""
    frame = table.source.read(data).drop(columns=table.drop.split()).dropna(subset=table.target)
    if table.task == "regression":
        labels = frame.pop(table.target).astype(float)
    else:
        frame = frame[frame.groupby(table.target).transform("size") >= MIN_CLASS_ROWS]
        labels = pd.factorize(frame.pop(table.target), sort=True)[0]
    strings = [*frame.select_dtypes(exclude=["number", "bool"]), *table.codes.split()]
    frame = frame.astype(dict.fromkeys(frame, "float64") | dict.fromkeys(strings, "str"))
    frame = frame.rename(columns=lambda name: re.sub(r"\W", "_", name).lower()).copy().assign(label=labels)

    frame = frame.sample(frac=1, random_state=seed, ignore_index=True)
    strata = frame.groupby(np.zeros(len(frame)) if table.task == "regression" else "label")
    is_test = strata.cumcount() < (strata.transform("size") * TEST_FRACTION).round()
    groups = None
    if table.group:
        numbers = pd.factorize(frame.pop(table.group))[0]
        is_test = np.random.default_rng(seed).permutation(numbers.max() + 1)[numbers] < TEST_FRACTION * numbers.max()
        groups = numbers[~is_test]
    elif table.time:
        is_test = frame[table.time] > frame[table.time].quantile(1 - TEST_FRACTION)

    train = frame[~is_test]
    if table.copies > 1:
        rarest = train[train["label"] == train["label"].value_counts().idxmin()]
        train = pd.concat([train, *[rarest] * (table.copies - 1)])
    return Split(table.task, train.reset_index(drop=True), frame[is_test].reset_index(drop=True), groups, table.time)
