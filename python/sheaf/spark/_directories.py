"""Commits from this process's temporary directory: saved models, and outputs that replace a plain file.

DuckDB and polars also read hidden directories. Files that have to wait beside an output therefore get a suffix, in a
locked staging directory that the next commit there removes if its process has died.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import shutil
import uuid
import warnings
from collections.abc import Iterator
from pathlib import Path

from .._cluster import session, store
from .._scratch import ScratchDirectory, remove_abandoned
from ._errors import AnalysisError, PathExistsError

_PREFIX = ".sheaf-staging-"
_SUFFIX = ".staged"
_AT_FDCWD = -100
_EXCHANGE = 2
"""Both `RENAME_EXCHANGE` of Linux and `RENAME_SWAP` of macOS."""


def commit_directory(source: Path, target: Path, mode: str) -> None:
    """Moves a directory to `target`. The caller removes the parent of `source`, which may receive the replaced files.

    If the target has files, any mode but `overwrite` raises `PathExistsError`.
    """
    target = target.resolve()
    if mode == "overwrite":
        check_removable(target)
    target.parent.mkdir(parents=True, exist_ok=True)
    files = _list_files(source)
    with _open_staging(target) as staging:
        staged, suffix = source, ""
        if not _can_rename(source.parent, staging):
            staged, suffix = staging / "new", _SUFFIX
            shutil.copytree(source, staged, copy_function=lambda old, new: shutil.copy2(old, new + _SUFFIX))
        for path in [*staged.rglob("*"), staged]:
            sync(path)

        if suffix:
            _rename_all([(staged / f"{file}{suffix}", staged / file) for file in files])
        try:
            staged.rename(target)
        except OSError as error:
            if error.errno not in (errno.EEXIST, errno.ENOTEMPTY, errno.ENOTDIR):
                raise
            if mode != "overwrite":
                raise PathExistsError(target) from error
            _replace(staged, target, staging)
        sync(target.parent)


def remove_directory(target: Path) -> None:
    """Removes a directory in one step, so that a killed process leaves no part of it. Of a link, only the link goes."""
    check_removable(target.resolve())
    with _open_staging(target) as staging:
        target.rename(staging / "old")
        sync(target.parent)


def check_removable(target: Path) -> None:
    """Rejects a path that cannot be meant as an output, such as one that was built from an empty variable."""
    needed = {"the working directory": ".", "the temporary directory": str(session().scratch()), "the store": store()}
    for name, path in needed.items():
        if "://" not in path and Path(path).resolve().is_relative_to(target):
            raise AnalysisError(f"Cannot replace or remove {target}, because it holds {name}. Use a subdirectory.")


@contextlib.contextmanager
def _open_staging(target: Path) -> Iterator[Path]:
    """Yields a staging directory, after removing those of dead runs that wrote the target, a sibling or a child."""
    for directory in (target.parent, target):
        remove_abandoned(directory, _PREFIX, _prepare_removal)
        # Release 0.4.0 took no lock, so nothing shows whether its run is dead.
        for path in directory.glob(".sheaf-????????/staged"):
            warnings.warn(f"other tools may read the staged files in {path}; remove it if no run uses it", stacklevel=1)
    staging = ScratchDirectory(target.parent, _PREFIX)
    try:
        yield staging.path
    finally:
        staging.release(_prepare_removal)


def _prepare_removal(staging: Path) -> None:
    """Restores an output whose replacement was interrupted, and hides the other files, which take longer to delete."""
    for backup in list(staging.glob("backup/*")):
        if not os.path.lexists(staging.parent / backup.name):
            backup.rename(staging.parent / backup.name)
            sync(staging.parent)
    if (staging / "backup").exists():
        (staging / "backup").rename(staging / "old")
    for file in _list_files(staging):
        if file.parts[1:] and file.suffix != _SUFFIX:
            (staging / file).rename(staging / file.with_name(uuid.uuid4().hex + _SUFFIX))


def _list_files(directory: Path) -> list[Path]:
    """Returns relative paths, and does not follow links."""
    return sorted(
        Path(parent, name).relative_to(directory) for parent, _, names in os.walk(directory) for name in names
    )


def _can_rename(source: Path, destination: Path) -> bool:
    """Returns whether two directories are on the same mount, which their device numbers do not tell."""
    (destination / "probe").touch()
    try:
        (destination / "probe").rename(source / "probe")
    except OSError:
        return False
    return True


def sync(path: Path) -> None:
    """Flushes a file or a directory to the disk."""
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
        for directory in {destination.parent for _, destination in moves}:
            sync(directory)
        undo.pop_all()


def _replace(staged: Path, target: Path, staging: Path) -> None:
    if not _exchange(staged, target):
        _rename_all([(target, staging / "backup" / target.name), (staged, target)])
