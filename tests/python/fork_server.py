"""Runs test modules in forks of one process, which has already imported the libraries that most of them need.

It answers each line of JSON on its standard input with a number, and ends when that input is closed:

* `{"arguments": [...], "directory": ..., "output": ..., "marker": ...}` starts `run_module`, and returns its ID.
* `{"poll": ID}` returns the exit status of that process, or `null` while it runs.
"""

import gc
import importlib
import json
import os
import sys
from typing import Any

import run_module

PRELOADED = ["pandas", "pyarrow.parquet", "scipy.stats", "sklearn.ensemble", "sklearn.linear_model"]


def serve() -> Any:
    """Returns each request to start a module in a process of its own."""
    for line in sys.stdin:
        request = json.loads(line)
        if "poll" in request:
            has_ended, status = os.waitpid(request["poll"], os.WNOHANG)
            reply = os.waitstatus_to_exitcode(status) if has_ended else None
        elif (reply := os.fork()) == 0:
            return request
        print(json.dumps(reply), flush=True)
    sys.exit()


def start_module(arguments: list[str], directory: str, output: str, marker: str) -> None:
    os.setsid()
    os.environ[marker] = "1"
    os.chdir(directory)
    with open(os.devnull) as empty, open(output, "a") as file:
        for descriptor, source in enumerate([empty, file, file]):
            os.dup2(source.fileno(), descriptor)
    run_module.main(*arguments)


if __name__ == "__main__":
    gc.disable()
    for name in PRELOADED:
        importlib.import_module(name)
    start_module(**serve())
