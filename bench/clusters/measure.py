"""Whole jobs from Parquet beside scikit-learn, over the rows of crates/learn/examples/clusters_speed.rs.

    pip install scikit-learn pyarrow
    python measure.py PROGRAM kmeans [ROWS]      k = 20 over 1,000,000 x 20, one start, means of five seeds
    python measure.py PROGRAM softmax [ROWS]     six classes over 500,000 x 28
    python measure.py PROGRAM folds [ROWS]       five folds of a logistic regression beside one fit, 1,000,000 x 28

Prints CPU seconds of all processes, wall time and the loss of the training rows. scikit-learn is a process of its own
on one thread (peer_job.py); its start and imports are printed apart, and ratios are given without and with it.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

PEER = pathlib.Path(__file__).resolve().with_name("peer_job.py")
SEEDS = range(1, 6)


class Figures(NamedTuple):
    cpu: float
    wall: float
    loss: float
    imports: float = 0.0


def number(i: np.ndarray, j: int) -> np.ndarray:
    """Fixed numbers in [-1, 1)."""
    x = (i.astype(np.uint64) + np.uint64(1)) * np.uint64(0x9E3779B97F4A7C15)
    x ^= np.uint64((j + 1) * 0xD1B54A32D192ED03 % 2**64)
    x ^= x >> np.uint64(31)
    x *= np.uint64(0x94D049BB133111EB)
    x ^= x >> np.uint64(29)
    return np.asarray((x >> np.uint64(11)) / 2.0**52 - 1)


def write(rows: int, columns: int, classes: int = 0) -> None:
    """Rows around thirty places, with noise that makes them meet."""
    row, table = np.arange(rows), {}
    place = (number(row, 1000) * 15 + 15).astype(int)
    for j in range(columns):
        noise = sum(number(row, 2000 + 3 * j + k) for k in range(3))
        table[f"x{j}"] = (2 * number(place, j) + noise).astype(np.float32)
    if classes:
        scores = sum(np.outer(number(np.arange(classes), j), table[f"x{j}"]) for j in range(4))
        table["label"] = np.argmax(scores + np.array([number(row, 3000 + c) for c in range(classes)]), axis=0)
    pq.write_table(pa.table(table), "rows.parquet", row_group_size=131_072, use_dictionary=False)


def timed(command: list[str], **environment: str) -> tuple[float, float, Any]:
    cpu, began = sum(os.times()[2:4]), time.monotonic()
    output = subprocess.check_output(command, env=os.environ | environment)
    return sum(os.times()[2:4]) - cpu, time.monotonic() - began, json.loads(output)


def ours(program: str, metric: str, **sections: Any) -> Figures:
    """A job with a store of its own, so that it finds nothing of the one before."""
    job = {"version": 1, "name": "bench", "tables": {"rows": "rows.parquet"}, "evaluate": {"metrics": [metric]}}
    pathlib.Path("job.json").write_text(json.dumps(job | sections))
    with tempfile.TemporaryDirectory(dir=".") as store:
        cpu, wall, result = timed(
            [program, "run", "job.json", "--store", store, "--workers", "1", "--quiet", "-o", "json"]
        )
    return Figures(cpu, wall, result["metrics"]["train"][metric])


def theirs(work: str, seed: int = 0) -> Figures:
    command = [sys.executable, str(PEER), "rows.parquet", work, str(seed)]
    cpu, wall, result = timed(command, OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1", MKL_NUM_THREADS="1")
    return Figures(cpu - result["imports"], wall, result["loss"], result["imports"])


def compare(runs: dict[str, list[Figures]]) -> None:
    """Means of both, and the first by the second."""
    first, second = means = [Figures(*np.mean(figures, axis=0)) for figures in runs.values()]
    for name, mean in zip(runs, means, strict=True):
        print(f"{name:14} {mean.cpu:7.2f} CPU s {mean.wall:7.2f} s   loss {mean.loss:.7g}")
    print(f"ratio of CPU {first.cpu / second.cpu:.2f}, of losses {first.loss / second.loss:.4f}")
    if second.imports:
        print(f"with {second.imports:.2f} CPU s of imports {first.cpu / (second.cpu + second.imports):.2f}")


def kmeans(program: str, rows: int = 1_000_000) -> None:
    write(rows, 20)
    own = [ours(program, "sse", seed=seed, train={"algorithm": "kmeans", "k": 20, "starts": 1}) for seed in SEEDS]
    compare({"sheaf": own, "scikit-learn": [theirs("kmeans", seed) for seed in SEEDS]})


def softmax(program: str, rows: int = 500_000) -> None:
    write(rows, 28, 6)
    train = {"algorithm": "logistic_regression", "task": "multiclass", "l2": 1e-6, "standardization": False}
    own = ours(program, "log_loss", columns={"target": "label"}, train=train | {"tolerance": 1e-4})
    compare({"sheaf": [own], "scikit-learn": [theirs("softmax")]})


def folds(program: str, rows: int = 1_000_000) -> None:
    write(rows, 28, 2)
    sections = {"columns": {"target": "label"}, "train": {"algorithm": "logistic_regression", "l2": 1e-6}}
    one = ours(program, "log_loss", **sections)
    compare({"five folds": [ours(program, "log_loss", split={"folds": 5}, **sections)], "one fit": [one]})


def main() -> None:
    program, work = os.path.abspath(sys.argv[1]), {"kmeans": kmeans, "softmax": softmax, "folds": folds}[sys.argv[2]]
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        work(program, *map(int, sys.argv[3:4]))


if __name__ == "__main__":
    main()
