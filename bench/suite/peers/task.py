"""A peer's input: its settings, and the rows as polars reads them."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import numpy as np
import polars as pl
from datasets import Array
from scipy import sparse
from workloads import Workload

Order = Literal["c", "fortran"]
FEATURES = pl.col(r"^x\d+$")


@dataclass
class Task:
    workload: Workload
    path: Path
    threads: int
    options: dict[str, Any]
    test_labels: Array | None = None

    def read(self, order: Order) -> tuple[Any, Array, Any]:
        """Returns the training features, training labels and test features, and sets `test_labels`."""
        table = read_table(self.path)
        is_train = table["part"] == "train"
        mask = is_train.to_numpy()
        labels = table["label"].to_numpy() if "label" in table else np.zeros(len(table), dtype=np.int8)
        self.test_labels = labels[~mask]
        table = table.select(FEATURES)
        if self.workload.features == "sparse":
            matrix = to_csr(table)
            return matrix[mask], labels[mask], matrix[~mask]
        # Each column is freed as soon as it is split, which lowers the peak memory.
        test = table.filter(~is_train)
        train = pl.DataFrame([table.drop_in_place(name).filter(is_train) for name in table.columns])
        return train.to_numpy(order=order), labels[mask], test.to_numpy(order=order)

    def read_frames(self) -> tuple[pl.DataFrame, pl.DataFrame]:
        """Returns the training rows and the test rows, and sets `test_labels`."""
        table = read_table(self.path)
        is_train = table.drop_in_place("part") == "train"
        test = table.filter(~is_train)
        self.test_labels = test["label"].to_numpy()
        return pl.DataFrame([table.drop_in_place(name).filter(is_train) for name in table.columns]), test

    def select_scores(self, probabilities: Array) -> Array:
        """Returns the probabilities of all classes, or of the positive class of a binary task."""
        return probabilities if self.workload.multiclass else probabilities[:, 1]


def read_table(path: Path) -> pl.DataFrame:
    """Reads a file with polars, which needs about half the CPU time of DuckDB for both formats."""
    if path.suffix == ".csv":
        features = pl.scan_csv(path).select(FEATURES).collect_schema()
        return pl.read_csv(path, schema_overrides=dict.fromkeys(features, pl.Float32))
    return pl.read_parquet(path)


def to_csr(indicators: pl.DataFrame) -> Any:
    rows = [(column != 0).arg_true().to_numpy() for column in indicators]
    offsets = np.cumsum([0, *map(len, rows)])
    ones = np.ones(offsets[-1], dtype=np.float32)
    return sparse.csc_matrix((ones, np.concatenate(rows), offsets), shape=indicators.shape).tocsr()
