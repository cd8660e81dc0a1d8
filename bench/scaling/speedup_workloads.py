"""The workloads of speedup.py. Their tables, queries and hyperparameters come from bench/suite."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import datasets
from queries import tables
from queries.workloads import JOIN, ROLLING, TRAIN
from queries.workloads import WORKLOADS as SUITE_QUERIES
from workloads import KMEANS, LEAF_WISE_BOOSTING, LOGISTIC

# The sizes at scale 1. A tenth of the dense table's five million rows are test rows.
EVENTS = 20_000_000
TPCH_SCALE_FACTOR = 4
DENSE_TABLE = datasets.Dataset(datasets.dense, train_rows=4_500_000)

# The outer query uses every aggregate but returns few rows, so that the client does not limit the speed-up.
MANY_GROUPS = f"""
    SELECT n, count(*) AS items, sum(units) AS units, sum(total) AS total, avg(mean) AS mean,
        avg(deviation) AS deviation
    FROM ({SUITE_QUERIES["many-groups"].sql}) per_item GROUP BY n ORDER BY n"""
SPLIT = {"by": "column", "column": "part"}


@dataclass(frozen=True)
class SpeedupWorkload:
    title: str
    # Without a query, the input is the dense table.
    sql: str | None = None
    # The other sections of the job file. Without any, `sql` runs as an ad-hoc query.
    sections: dict[str, Any] = field(default_factory=dict)
    reads_tpch: bool = False
    has_peers: bool = False

    def generate_tables(self, directory: Path, scale: float) -> dict[str, Path]:
        """Writes the tables that are missing, and returns the file of each table that the workload reads."""
        if self.sql is None:
            DENSE_TABLE.generate(directory, scale)
            return {"rows": directory / DENSE_TABLE.file_name(scale)}
        if self.reads_tpch:
            paths = tables.generate_tpch(directory / "tpch", scale * TPCH_SCALE_FACTOR)
        else:
            paths = tables.generate(directory, scale * EVENTS / tables.ROWS, self.sql)
        return {path.stem: path for path in paths if tables.is_read_by(path, self.sql)}

    def describe_job(self, inputs: dict[str, Path], output: Path) -> dict[str, Any]:
        paths = {name: str(path) for name, path in inputs.items()}
        job = {"version": 1, "name": "speedup", "seed": datasets.SEED, "tables": paths} | self.sections
        if self.sql:
            job["prepare"] = self.sql
        if "write" in self.sections:
            job["write"] = self.sections["write"] | {"prepared": str(output)}
        return job


def describe_classifier(train: dict[str, Any]) -> dict[str, Any]:
    evaluate = {"metrics": ["auc"], "splits": ["test"]}
    return {"columns": {"target": "label"}, "split": SPLIT, "train": train, "evaluate": evaluate}


CLUSTERING = {
    "columns": {"ignore": ["label"]},
    "split": SPLIT,
    "train": KMEANS | {"max_iterations": 300},
    "evaluate": {"metrics": ["sse"], "splits": ["test"]},
}

WORKLOADS = {
    "boosting": SpeedupWorkload("Boosting", sections=describe_classifier(LEAF_WISE_BOOSTING), has_peers=True),
    "join": SpeedupWorkload("Join that writes", JOIN, {"write": {}}),
    "rolling": SpeedupWorkload("Rolling features", ROLLING, {"write": {}}),
    "pipeline": SpeedupWorkload("Pipeline with training", TRAIN, describe_classifier(LOGISTIC)),
    "kmeans": SpeedupWorkload("k-means", sections=CLUSTERING),
    "logistic": SpeedupWorkload("Logistic regression", sections=describe_classifier(LOGISTIC)),
    "partition": SpeedupWorkload(
        "CSV to partitions", SUITE_QUERIES["partition"].sql, {"write": {"partition_by": ["country"]}}
    ),
    "many-groups": SpeedupWorkload("Many groups", MANY_GROUPS),
    "tpch-9": SpeedupWorkload("TPC-H 9", SUITE_QUERIES["tpch-9"].sql, reads_tpch=True),
}
