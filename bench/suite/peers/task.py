"""A peer's input: its settings, and the rows as polars reads them."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import numpy as np
import polars as pl
from datasets import Array, locate_lookup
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
    # `read` also sets the positions of the categorical features, and the features and labels for early stopping.
    categorical: list[int] = field(default_factory=list)
    validation: tuple[Array, Array] | None = None

    def read(self, order: Order) -> tuple[Any, Array, Any]:
        """Returns the training features, training labels and test features, and sets `test_labels`."""
        table = self.read_joined() if self.workload.dataset.lookup else read_table(self.path)
        if "early_stopping" in self.workload.train:
            held_out, table = table.filter(part="validation"), table.remove(part="validation")
            self.validation = held_out.select(FEATURES).to_numpy(order=order), held_out["label"].to_numpy()
        is_train = table["part"] == "train"
        mask = is_train.to_numpy()
        labels = table["label"].to_numpy() if "label" in table else np.zeros(len(table), dtype=np.int8)
        self.test_labels = labels[~mask]
        table = table.select(FEATURES)
        if self.workload.features == "categorical":
            self.categorical = list(range(table.width))
        if self.workload.features == "sparse":
            matrix = to_csr(table)
            return matrix[mask], labels[mask], matrix[~mask]
        # Each column is freed as soon as it is split, which lowers the peak memory.
        test = table.filter(~is_train)
        train = pl.DataFrame([table.drop_in_place(name).filter(is_train) for name in table.columns])
        return train.to_numpy(order=order), labels[mask], test.to_numpy(order=order)

    def read_joined(self) -> pl.DataFrame:
        """Returns the rows with the columns of the lookup table, and with codes instead of string features."""
        rows, lookup = read_table(self.path), read_table(locate_lookup(self.path))
        strings = [name for table in (rows, lookup) for name in list_string_features(table)]
        # Encoding first saves encoding the lookup table's strings once for every row.
        rows, lookup = (
            table.with_columns(to_codes(table[name]).cast(pl.Float32) for name in list_string_features(table))
            for table in (rows, lookup)
        )
        joined = rows.join(lookup, on=lookup.columns[0])
        self.categorical = [index for index, name in enumerate(joined.select(FEATURES).columns) if name in strings]
        return joined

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
    """Reads a file or directory with polars, which needs about half the CPU time of DuckDB for both formats."""
    if path.is_dir():
        return read_directory(path)
    if path.suffix == ".csv":
        features = pl.scan_csv(path).select(FEATURES).collect_schema()
        return pl.read_csv(path, schema_overrides=dict.fromkeys(features, pl.Float32))
    return pl.read_parquet(path)


def read_directory(path: Path) -> pl.DataFrame:
    """Reads files that have the schema of the first one. The values of partition directories are not needed."""
    files = sorted(path.rglob("*.*"))
    if files[0].suffix == ".csv":
        # For small files, this takes a third of the time of `scan_csv`.
        lines = b"".join(file.read_bytes().partition(b"\n")[2] for file in files)
        return pl.read_csv(lines, has_header=False, schema=read_table(files[0]).schema)
    return pl.scan_parquet(files).collect().rechunk()


def list_string_features(table: pl.DataFrame) -> list[str]:
    return [name for name, dtype in table.select(FEATURES).schema.items() if dtype == pl.String]


def to_codes(strings: pl.Series) -> pl.Series:
    """Numbers the distinct strings from 0. By default, polars would share one numbering among all columns."""
    return strings.cast(pl.Categorical(pl.Categories.random())).to_physical()


def to_csr(indicators: pl.DataFrame) -> Any:
    rows = [(column != 0).arg_true().to_numpy() for column in indicators]
    offsets = np.cumsum([0, *map(len, rows)])
    ones = np.ones(offsets[-1], dtype=np.float32)
    return sparse.csc_matrix((ones, np.concatenate(rows), offsets), shape=indicators.shape).tocsr()
