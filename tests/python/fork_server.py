"""Runs test modules in forks of one process, which has already imported the libraries that most of them need.

`python -m fork_server SOCKET` prints a line once it listens, and ends when its standard input is closed. A request is
a JSON list of a directory and the arguments of `run_module`. The reply is the output, followed by the exit code.
"""

import gc
import importlib
import json
import os
import select
import socket
import sys

import run_module

PRELOADED = ["pandas", "pyarrow.parquet", "scipy.stats", "sklearn.ensemble", "sklearn.linear_model"]


def accept_requests(path):
    """Returns the connection of each request in a process of its own."""
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        print("listening", flush=True)
        while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
            connection, _ = listener.accept()
            if os.fork() == 0:
                return connection
            connection.close()
    os.unlink(path)
    sys.exit()


def answer(connection):
    with connection.makefile() as request:
        directory, *arguments = json.loads(request.readline())
    if pid := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        connection.sendall(f"\nexit code {code}".encode())
        os._exit(0)
    with connection, open(os.devnull) as empty:
        for descriptor, source in enumerate([empty, connection, connection]):
            os.dup2(source.fileno(), descriptor)
    os.chdir(directory)
    run_module.main(*arguments)


if __name__ == "__main__":
    gc.disable()
    for name in PRELOADED:
        importlib.import_module(name)
    answer(accept_requests(sys.argv[1]))
