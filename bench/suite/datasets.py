"""Seeded synthetic datasets.

A table has the features `x0`, `x1` and so on, the split column `part`, and `label` unless it is unsupervised.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import polars as pl
import pyarrow.parquet as pq
from numpy.random import Generator
from numpy.typing import NDArray

Array = NDArray[Any]
SEED = 7
CLASSES = 10
MIN_ROWS = 2_000
MAX_ROW_GROUP = 131_072


@dataclass(frozen=True)
class Dataset:
    generator: Callable[[Generator, int], pl.DataFrame]
    train_rows: int
    format: str = "parquet"

    def count_rows(self, scale: float) -> int:
        """Returns the number of all rows. Every tenth one is a test row."""
        return max(MIN_ROWS, round(self.train_rows * scale)) * 10 // 9

    def file_name(self, scale: float) -> str:
        return f"{self.generator.__name__}-{self.count_rows(scale)}.{self.format}"

    def generate(self, directory: Path, scale: float) -> None:
        """Writes the file atomically, unless it exists."""
        path, rows = directory / self.file_name(scale), self.count_rows(scale)
        if path.exists():
            return
        part = pl.when(pl.int_range(rows) % 10 == 9).then(pl.lit("test")).otherwise(pl.lit("train"))
        table = self.generator(np.random.default_rng(SEED), rows).with_columns(part=part)
        partial = path.with_suffix(".partial")
        if self.format == "csv":
            table.write_csv(partial)
        else:
            discrete = [name for name, dtype in table.schema.items() if not dtype.is_float() and name != "id"]
            pq.write_table(table.to_arrow(), partial, row_group_size=MAX_ROW_GROUP, use_dictionary=discrete)
        partial.rename(path)


def to_frame(columns: Array) -> pl.DataFrame:
    return pl.DataFrame({f"x{index}": column for index, column in enumerate(columns)})


def sample_labels(random: Generator, log_odds: Array) -> pl.Series:
    return pl.Series((random.logistic(size=len(log_odds)) < log_odds).astype(np.int8))


def dense(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 28 floats that, like those of the HIGGS data, are partly correlated and partly skewed."""
    # The weights are drawn first, so that tables of all sizes have the same distribution.
    weights = random.normal(0, 0.25, 28).astype(np.float32)
    x = random.standard_normal((28, rows), dtype=np.float32)
    x[21:] = 0.52 * (x[:7] + x[7:14] + x[14:21]) + 0.43 * x[21:]
    x[::3] = np.exp(0.5 * x[::3])
    log_odds = weights @ x + 0.5 * x[1] * x[2] + 0.5 * np.sin(2 * x[4])
    return to_frame(x).with_columns(label=sample_labels(random, log_odds))


def keyed(random: Generator, rows: int) -> pl.DataFrame:
    """Returns the rows of `dense` with the key `id`."""
    return dense(random, rows).with_columns(id=pl.int_range(rows))


def wide(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 500 floats, of which 23 are informative."""
    weights = random.normal(0, 0.4, 20)
    x = random.standard_normal((500, rows), dtype=np.float32)
    log_odds = weights @ x[:20] + x[20] * x[21] + np.sin(2 * x[22])
    return to_frame(x).with_columns(label=sample_labels(random, log_odds))


def sample_categories(random: Generator, rows: int, columns: int, cardinality: int) -> tuple[Array, pl.Series]:
    """Returns category codes with power-law frequencies, and labels."""
    effects = random.normal(0, 0.35, (columns, cardinality))
    frequency = np.arange(1, cardinality + 1) ** -0.6
    codes = random.choice(cardinality, (columns, rows), p=frequency / frequency.sum()).astype(np.int32)
    return codes, sample_labels(random, np.take_along_axis(effects, codes, axis=1).sum(axis=0))


def categories(random: Generator, rows: int) -> pl.DataFrame:
    """Returns ten columns with the integer codes of 1,000 categories each."""
    codes, labels = sample_categories(random, rows, 10, 1_000)
    return to_frame(codes).with_columns(label=labels)


def one_hot(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 500 indicator columns for ten variables with 50 categories each, so 2% of the values are 1."""
    codes, labels = sample_categories(random, rows, 10, 50)
    indicators = np.array([column == code for column in codes for code in range(50)], dtype=np.int8)
    return to_frame(indicators).with_columns(label=labels)


def multiclass(random: Generator, rows: int) -> pl.DataFrame:
    """Returns the features of `dense` with ten classes."""
    weights = random.normal(0, 0.25, (CLASSES, 28))
    features = dense(random, rows).drop("label")
    x = features.to_numpy().T
    scores = weights @ x + 0.3 * x[:CLASSES] * x[CLASSES : 2 * CLASSES] + random.gumbel(size=(CLASSES, rows))
    return features.with_columns(label=pl.Series(scores.argmax(axis=0).astype(np.int8)))


def blobs(random: Generator, rows: int) -> pl.DataFrame:
    """Returns 32 floats around 100 centers. The clusters overlap, so that k-means does not converge early."""
    centers = random.normal(0, 0.7, (32, 100)).astype(np.float32)
    return to_frame(centers[:, random.integers(100, size=rows)] + random.standard_normal((32, rows), dtype=np.float32))
