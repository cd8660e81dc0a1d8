"""The seeded Parquet table of scale_check.py. It is written in pieces, so that it need not fit into memory."""

import pathlib
from collections.abc import Callable

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

# One shard of Sheaf's default size.
ROW_GROUP = 65_536

RowGenerator = Callable[[np.random.Generator], tuple[dict[str, np.ndarray], np.ndarray]]


def draw_floats(features: int) -> RowGenerator:
    """Returns a generator of normal features, with log odds that are partly linear and partly not."""
    weights = np.random.default_rng(0).normal(0, 0.25, features).astype(np.float32)

    def draw(random: np.random.Generator) -> tuple[dict[str, np.ndarray], np.ndarray]:
        x = random.standard_normal((features, ROW_GROUP), dtype=np.float32)
        log_odds = np.einsum("j,ji->i", weights, x) + 0.5 * x[0] * x[1] + 0.5 * np.sin(2 * x[2])
        return {f"x{index:02}": column for index, column in enumerate(x)}, log_odds

    return draw


def write_table(folder: pathlib.Path, draw: RowGenerator, rows: int, seed: int) -> pathlib.Path:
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
        pq.write_table(table, path, row_group_size=ROW_GROUP, compression="none", use_dictionary=["part"])
    return folder
