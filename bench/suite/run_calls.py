"""The process that times small calls from Python, to Sheaf's package or to a peer. It prints one line of JSON.

    python run_calls.py SYSTEM WORKLOAD THREADS FILE CALLS

The imports, the reading of the file and a first call are not timed, so the figures are those of a running session.
"""

import importlib
import json
import sys
from dataclasses import asdict
from pathlib import Path

import numpy as np
from metrics import METRICS
from peers import PEERS
from peers.task import Task
from processes import read_tree_usage
from results import SHEAF, sum_job_counts
from workloads import WORKLOADS


def main() -> None:
    system, name, threads, file, calls = sys.argv[1:]
    library = importlib.import_module("sheaf_estimators" if system == SHEAF else f"peers.{PEERS[system].module}")
    task = Task(WORKLOADS[name], Path(file), int(threads), {} if system == SHEAF else PEERS[system].options)
    x, y, test = task.read("c")
    model = library.fit(task, x, y)
    counts: dict[str, int] = {}
    if task.workload.times_training:
        start = read_tree_usage()
        models = [library.fit(task, x, y) for _ in range(int(calls))]
        usage = read_tree_usage() - start
        scores = library.score(task, models[-1], test)
        if system == SHEAF:
            counts = sum_job_counts([fitted.run_.result for fitted in models])
    else:
        library.score(task, model, x[:1])
        start = read_tree_usage()
        timed = [library.score(task, model, test[row : row + 1]) for row in range(int(calls))]
        usage = read_tree_usage() - start
        # The metric covers the results of the timed calls, and the other test rows.
        scores = np.concatenate([*timed, library.score(task, model, test[len(timed) :])])
    assert task.test_labels is not None
    metric = METRICS[task.workload.metric](task.test_labels, scores)
    print(json.dumps(asdict(usage) | counts | {"metric": metric}))


if __name__ == "__main__":
    main()
