"""The process of one peer. It prints its usage after imports, and its test metric, as one line of JSON.

python run_peer.py PEER WORKLOAD THREADS FILE                trains and evaluates
python run_peer.py PEER WORKLOAD THREADS FILE MODEL          trains and saves a model
python run_peer.py PEER WORKLOAD THREADS FILE MODEL OUTPUT   writes the model's predictions
"""

import importlib
import json
import sys
from dataclasses import asdict
from pathlib import Path
from types import ModuleType

import polars as pl
from metrics import METRICS
from peers import PEERS
from peers.task import FEATURES, Task
from processes import read_tree_usage
from workloads import WORKLOADS


def evaluate(library: ModuleType, task: Task) -> float:
    algorithm = task.workload.train["algorithm"]
    predictions = getattr(library, f"search_{algorithm}" if task.workload.tune else algorithm)(task)
    assert task.test_labels is not None
    return METRICS[task.workload.metric](task.test_labels, predictions)


def predict(library: ModuleType, task: Task, model: Path, output: Path) -> None:
    """Writes the same columns as Sheaf."""
    table = pl.scan_parquet(task.path).select("id", FEATURES).collect()
    probability = pl.Series(library.predict(task, model, table.drop("id")))
    scored = table.select("id", prediction=(probability > 0.5).cast(pl.Int8), probability=probability)
    scored.write_parquet(output, compression="snappy")


def main() -> None:
    name, workload, threads, file, *paths = sys.argv[1:]
    library = importlib.import_module(f"peers.{PEERS[name].module}")
    task = Task(WORKLOADS[workload], Path(file), int(threads), PEERS[name].options)
    metric = None
    start = read_tree_usage()
    if not paths:
        metric = evaluate(library, task)
    elif len(paths) == 1:
        library.save_model(task, Path(paths[0]))
    else:
        predict(library, task, *map(Path, paths))
    print(json.dumps(asdict(read_tree_usage() - start) | {"metric": metric}))


if __name__ == "__main__":
    main()
