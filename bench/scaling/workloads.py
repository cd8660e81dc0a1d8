"""The models that the scaling benchmarks train. An iteration is one tree, or one gradient step of the hashed model."""

import dataclasses
import pathlib

from generate import CLICK_COLUMNS, ROW_GROUP, draw_clicks, draw_floats, write_table

LEARNING_RATE = 0.1
MIN_LEAF_ROWS = 20
MIN_WIDE_SLOTS = 65_536


def describe_job(table: pathlib.Path, train: dict) -> dict:
    return {
        "version": 1,
        "name": "scaling",
        "seed": 7,
        "tables": {"rows": f"{table}/"},
        "columns": {"target": "label"},
        "split": {"by": "column", "column": "part"},
        "train": train,
    }


@dataclasses.dataclass(frozen=True)
class BoostedTrees:
    """Leaf-wise gradient boosting for two classes."""

    rows: int
    leaves: int = 31
    features: int = 28
    bins: int = 255
    shard_rows: int = ROW_GROUP

    def write_table(self, folder: pathlib.Path, seed: int) -> pathlib.Path:
        return write_table(folder, draw_floats(self.features), self.rows, seed, self.shard_rows)

    def describe_job(self, table: pathlib.Path, iterations: int) -> dict:
        train = {
            "algorithm": "gradient_boosting",
            "task": "binary",
            "trees": iterations,
            "max_leaves": self.leaves,
            "max_bins": self.bins,
            "learning_rate": LEARNING_RATE,
            "min_samples_leaf": MIN_LEAF_ROWS,
        }
        return describe_job(table, train)


@dataclasses.dataclass(frozen=True)
class HashedLogistic:
    """Logistic regression by L-BFGS on hashed identifiers."""

    rows: int
    slots: int = 1 << 20
    shard_rows: int = ROW_GROUP

    @property
    def is_wide(self) -> bool:
        """Whether the workers merge the gradients, instead of the coordinator."""
        return self.slots >= MIN_WIDE_SLOTS

    def write_table(self, folder: pathlib.Path, seed: int) -> pathlib.Path:
        return write_table(folder, draw_clicks, self.rows, seed, self.shard_rows)

    def describe_job(self, table: pathlib.Path, iterations: int) -> dict:
        train = {"algorithm": "logistic_regression", "solver": "lbfgs", "max_iterations": iterations, "tolerance": 0}
        columns = [f"c{index:02}" for index in range(CLICK_COLUMNS)]
        return describe_job(table, train) | {"features": [{"hash": {"columns": columns, "size": self.slots}}]}


Workload = BoostedTrees | HashedLogistic


def parse_workload(fields: dict) -> Workload:
    """Reverses `dataclasses.asdict`."""
    return HashedLogistic(**fields) if "slots" in fields else BoostedTrees(**fields)
