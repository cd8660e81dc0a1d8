"""Temporary directories that their process keeps locked, so that the next one can remove those of a killed process."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import tempfile
import warnings
from collections.abc import Callable
from pathlib import Path

_LOCK = ".python-scratch-v1"
"""The name has the version of the directory's layout, so a directory with a newer one is left alone."""


class ScratchDirectory:
    """A new directory that is locked until it is released, or its process ends."""

    def __init__(self, parent: Path, prefix: str) -> None:
        self.path = Path(tempfile.mkdtemp(prefix=prefix, dir=parent)).resolve()
        self._owner = os.getpid()
        self._lock, name = tempfile.mkstemp(prefix=".", dir=self.path)
        # The file gets its name only once it is locked. Without locks, the directory never counts as abandoned.
        with contextlib.suppress(OSError):
            fcntl.flock(self._lock, fcntl.LOCK_EX)
            os.rename(name, self.path / _LOCK)

    def release(self, prepare: Callable[[Path], None] | None = None) -> None:
        """Calls `prepare`, and removes the directory. A forked child leaves that of its parent."""
        if os.getpid() == self._owner:
            _remove(self.path, self._lock, prepare)


def remove_abandoned(parent: Path, prefix: str, prepare: Callable[[Path], None] | None = None) -> None:
    """Removes this user's scratch directories whose process has ended, and calls `prepare` with each before."""
    for path in list(parent.glob(f"{prefix}*")):
        with contextlib.ExitStack() as stack:
            try:
                if path.is_symlink() or path.stat().st_uid != os.getuid():
                    continue
                lock = os.open(path / _LOCK, os.O_RDWR)
                stack.callback(os.close, lock)
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # Some mounts hide the locks of other machines. A live owner must then lose all files, and not some.
                claimed = path.rename(path.with_name(prefix + os.urandom(8).hex()))
            except OSError:
                continue  # It is in use, gone, or no scratch directory.
            stack.pop_all()
        _remove(claimed, lock, prepare)


def _remove(path: Path, lock: int, prepare: Callable[[Path], None] | None) -> None:
    """Removes the subdirectories before the lock file, so that the next process resumes an interrupted removal."""
    try:
        if prepare:
            prepare(path)
        for entry in list(path.iterdir()):
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry)
    except OSError as error:
        if path.exists():
            warnings.warn(f"failed to remove the temporary directory {path}: {error}", stacklevel=1)
        return
    finally:
        os.close(lock)
    shutil.rmtree(path, ignore_errors=True)
