"""Commits of local directories that this process has staged."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

from ._errors import PathExistsError

_AT_FDCWD = -100
_EXCHANGE = 2
"""Both `RENAME_EXCHANGE` of Linux and `RENAME_SWAP` of macOS."""


@contextlib.contextmanager
def stage_directory(target: Path, mode: str) -> Iterator[Path]:
    """Yields a path at which to create a directory, and then moves that to `target`.

    If the target has files by then, the modes `overwrite` and `append` apply, and any other raises `PathExistsError`.
    """
    target = target.resolve()
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".sheaf-", dir=target.parent) as folder:
        staged = Path(folder, "staged")
        yield staged
        for path in [*staged.rglob("*"), staged]:
            _sync(path)
        try:
            staged.rename(target)
        except OSError as error:
            if error.errno not in (errno.EEXIST, errno.ENOTEMPTY, errno.ENOTDIR):
                raise
            if mode not in ("overwrite", "append"):
                raise PathExistsError(target) from error
            (_replace if mode == "overwrite" else _append)(staged, target)
        _sync(target.parent)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _exchange(first: Path, second: Path) -> bool:
    """Swaps two paths in one step, and returns whether that was possible. It is not on NFS, for example."""
    libc = ctypes.CDLL(None)
    if hasattr(libc, "renameat2"):
        return not libc.renameat2(_AT_FDCWD, bytes(first), _AT_FDCWD, bytes(second), _EXCHANGE)
    return hasattr(libc, "renamex_np") and not libc.renamex_np(bytes(first), bytes(second), _EXCHANGE)


def _rename_all(moves: list[tuple[Path, Path]]) -> None:
    """Renames files, and reverts that if one fails."""
    with contextlib.ExitStack() as undo:
        for source, destination in moves:
            destination.parent.mkdir(parents=True, exist_ok=True)
            undo.callback(source.rename(destination).rename, source)
            _sync(destination.parent)
        undo.pop_all()


def _replace(staged: Path, target: Path) -> None:
    if not _exchange(staged, target):
        _rename_all([(target, staged.with_name("replaced")), (staged, target)])


def _append(staged: Path, target: Path) -> None:
    # The number keeps the rows in the order of the writes, and the UUID separates concurrent ones.
    prefix = f"part-{sum(1 for _ in target.rglob('part-*')):05}-{uuid.uuid4().hex}"
    files = sorted(file.relative_to(staged) for file in staged.rglob("part-*") if file.is_file())
    _rename_all([(staged / file, target / file.with_name(file.name.replace("part", prefix, 1))) for file in files])
