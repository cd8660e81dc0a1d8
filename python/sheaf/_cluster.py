"""Clusters: one of this session's own on this machine, or one that stands."""

from __future__ import annotations

import atexit
import json
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from ._program import SheafError, program


class Cluster:
    """A cluster that stands, by the name of its context (`sheaf context list`) or its address."""

    def __init__(self, context: str | None = None, *, address: str | None = None) -> None:
        if (context is None) == (address is None):
            raise ValueError("name a context or an address")
        self._name = context or address or ""
        self._env = {"SHEAF_CONTEXT": context} if context else {"SHEAF_ADDR": address or ""}

    def __repr__(self) -> str:
        return f"<sheaf cluster {self._name}>"

    is_local = False
    """Whether it reads files of this machine."""

    def env(self, folders: Iterable[Path] = ()) -> Mapping[str, str]:
        """What tells the program to talk to it. `folders`: what a job reads there."""
        return self._env


class Session(Cluster):
    """A cluster of worker processes on this machine. It starts when it is first used and ends with this process."""

    is_local = True

    def __init__(self, workers: int | None = None, memory: str | None = None, threads: int | None = None) -> None:
        self._options = [("--workers", workers), ("--memory", memory), ("--threads", threads)]
        self._store = store()
        self._folders: set[Path] = set()
        self._scratch: Path | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._env = {}
        self._lock = threading.RLock()

    def __repr__(self) -> str:
        return f"<sheaf cluster on this machine, {'running' if self._process else 'not started'}>"

    def __reduce__(self) -> tuple[Any, ...]:
        """Worker processes cannot be pickled, so an unpickled object uses the session of its own process."""
        return session, ()

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def scratch(self) -> Path:
        """A folder for frames that jobs read."""
        with self._lock:
            if self._scratch is None:
                self._scratch = Path(tempfile.mkdtemp(prefix="sheaf-python-")).resolve()
                atexit.register(self.close)
            return self._scratch

    def make_folder(self) -> Path:
        """Creates an empty folder for the files of one table.

        The names of these files must not be random: without a key, they determine the row ids and thus a random split.
        """
        return Path(tempfile.mkdtemp(prefix="table-", dir=self.scratch()))

    def env(self, folders: Iterable[Path] = ()) -> Mapping[str, str]:
        """Starts the workers if need be: they read the current folder, frames, and `folders`."""
        with self._lock:
            wanted = {self.scratch(), Path.cwd(), *(folder.resolve() for folder in folders)}
            is_read = all(any(folder.is_relative_to(known) for known in self._folders) for folder in wanted)
            if self._process is not None and (self._process.poll() is not None or not is_read):
                self._stop()
            if self._process is None:
                self._folders |= wanted
                self._start()
            return self._env

    def close(self) -> None:
        """Ends the workers, and forgets the frames that jobs have read."""
        with self._lock:
            self._stop()
            if self._scratch is not None:
                shutil.rmtree(self._scratch, ignore_errors=True)
                self._scratch = None

    def _start(self) -> None:
        folders = [folder for folder in sorted(self._folders) if folder.is_dir()]
        options = [f"{name}={value}" for name, value in self._options if value is not None]
        command = [program(), "cluster", "start", "--no-context", "--until-eof", "-o", "json", "--store", self._store]
        command += [*options, *(f"--allow={folder}" for folder in folders)]
        # Nothing of the user's other clusters is for this one.
        others = ("SHEAF_ADDR", "SHEAF_CONTEXT", "SHEAF_SECRET", "SHEAF_TLS")
        env = {name: value for name, value in os.environ.items() if not name.startswith(others)}
        process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=env, start_new_session=True
        )
        assert process.stdout is not None
        told = b""
        while not told.rstrip().endswith(b"}"):
            line = process.stdout.readline()
            if not line:
                raise SheafError(f"the workers did not start: sheaf cluster start ended with {process.wait()}")
            told += line
        said = json.loads(told)
        self._process = process
        self._env = {"SHEAF_ADDR": said["address"], "SHEAF_SECRET": said["secret"], "SHEAF_SECRET_FILE": ""}
        self._env |= {"SHEAF_TLS_CA": "", "SHEAF_TLS_CERT": "", "SHEAF_TLS_KEY": ""}

    def _stop(self) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None and process.stdout is not None
        process.stdin.close()
        try:
            process.wait(timeout=30)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()


def store() -> str:
    """Where models and results are kept: `SHEAF_STORE`, or `.sheaf` in the current folder."""
    named = os.environ.get("SHEAF_STORE") or ".sheaf"
    return named if "://" in named else os.path.abspath(named)


_own: Session | None = None


def session() -> Session:
    """This session's own cluster."""
    global _own
    if _own is None:
        _own = Session()
    return _own


def cluster(
    context: str | None = None,
    *,
    address: str | None = None,
    workers: int | None = None,
    memory: str | None = None,
    threads: int | None = None,
) -> Cluster:
    """A cluster to run jobs on.

    With a context or an address it is one that stands: `job.run(on=sheaf.cluster("prod"))`. Else it is this session's
    own, which is restarted with `workers` processes, each with the given `memory` (`"4GiB"`) and `threads`. By default,
    the workers divide the machine's cores and 70% of its memory (or of the cgroup limit) among them.
    """
    if context is not None or address is not None:
        if any(option is not None for option in (workers, memory, threads)):
            raise ValueError("workers, memory and threads are for a cluster on this machine")
        return Cluster(context, address=address)
    global _own
    if _own is not None:
        _own.close()
    _own = Session(workers, memory, threads)
    return _own
