"""Seeded Parquet tables for the scaling benchmarks. The columns `label` and `part` (train or test) come last."""

import pathlib
from collections.abc import Callable

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

# One shard of Sheaf's default size.
ROW_GROUP = 65_536
CLICK_COLUMNS = 13
CLICK_SIZES = [10 ** (2 + index % 6) for index in range(CLICK_COLUMNS)]

RowGenerator = Callable[[np.random.Generator], tuple[dict[str, np.ndarray], np.ndarray]]


def draw_floats(features: int) -> RowGenerator:
    """Returns a generator of normal features, with log odds that are partly linear and partly not."""
    weights = np.random.default_rng(0).normal(0, 0.25, features).astype(np.float32)

    def draw(random: np.random.Generator) -> tuple[dict[str, np.ndarray], np.ndarray]:
        x = random.standard_normal((features, ROW_GROUP), dtype=np.float32)
        log_odds = np.einsum("j,ji->i", weights, x) + 0.5 * x[0] * x[1] + 0.5 * np.sin(2 * x[2])
        return {f"x{index:02}": column for index, column in enumerate(x)}, log_odds

    return draw


def draw_clicks(random: np.random.Generator) -> tuple[dict[str, np.ndarray], np.ndarray]:
    """Draws log-uniform identifiers, with 100 to 10 million values per column."""
    columns = {f"c{i:02}": (size ** random.random(ROW_GROUP)).astype(np.int32) for i, size in enumerate(CLICK_SIZES)}
    return columns, 0.4 * sum(np.sin(1.7 * column) for column in columns.values())


def write_table(folder: pathlib.Path, draw: RowGenerator, rows: int, seed: int, row_group: int) -> pathlib.Path:
    """Writes uncompressed files of up to 2^20 rows, and returns their folder. Every 16th row is a test row."""
    folder.mkdir(parents=True)
    random = np.random.default_rng(seed)
    part = pa.array(np.where(np.arange(ROW_GROUP) % 16 == 15, "test", "train"))
    for first in range(0, rows, 16 * ROW_GROUP):
        groups = []
        for start in range(first, min(rows, first + 16 * ROW_GROUP), ROW_GROUP):
            columns, log_odds = draw(random)
            label = random.random(ROW_GROUP, dtype=np.float32) * (1 + np.exp(-log_odds)) < 1
            groups.append(pa.table(columns | {"label": label, "part": part}).slice(0, rows - start))
        path, table = folder / f"{first:012}.parquet", pa.concat_tables(groups)
        pq.write_table(table, path, row_group_size=row_group, compression="none", use_dictionary=["part"])
    return folder


def read_floats(folder: pathlib.Path) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Returns the features, the labels, and a mask of the training rows."""
    table = pq.read_table(folder)
    features = np.column_stack([column.to_numpy() for column in table.columns[:-2]])
    return features, table["label"].to_numpy(), table["part"].to_numpy() == "train"
