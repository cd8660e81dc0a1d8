"""Runs a task on one engine, and prints its usage after the imports: python -m queries ENGINE TASK_JSON"""

import importlib
import json
import sys
from dataclasses import asdict

from processes import read_tree_usage

from queries.task import Task

task = Task(**json.loads(sys.argv[2]))
engine = importlib.import_module(f"queries.{sys.argv[1]}")
if task.workload.kind == "train" and sys.argv[1] != "spark":
    for module in ("metrics", "sklearn.linear_model"):
        importlib.import_module(module)

start = read_tree_usage()
numbers = engine.run(task)
print(json.dumps([asdict(read_tree_usage() - start), numbers]))
