"""The process table, read from `/proc` so that the tests need no `ps`."""

import contextlib
import os
from pathlib import Path


def read_process_files(name):
    contents = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        # A process can exit at any time.
        with contextlib.suppress(OSError):
            contents[int(pid)] = Path("/proc", pid, name).read_text(errors="replace")
    return contents


def read_command_lines():
    """Returns the arguments of each process by its ID."""
    return {pid: text.split("\0") for pid, text in read_process_files("cmdline").items()}


def read_parents():
    """Returns the parent of each process by its ID."""
    return {pid: int(text.rpartition(")")[2].split()[1]) for pid, text in read_process_files("stat").items()}
