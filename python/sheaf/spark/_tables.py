"""Ownership of table directories. A marker tells a table from other Parquet output, and from the user's folders.

Markers are empty and have their format version in their name, because polars rejects a directory with any other file.
"""

from __future__ import annotations

import os
import re
import tarfile
import uuid
import warnings
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import unquote

from .._versions import check_format
from ._directories import remove_directory, sync
from ._errors import AnalysisError

_FORMAT = 1
_TABLE_MARKER = f".sheaf-table-v{_FORMAT}"
_FILES_MARKER = f".sheaf-files-v{_FORMAT}"
"""`crates/output` knows both names, so that a cluster may overwrite a directory that has one."""

_UNMARKED_FILE = re.compile(r"_SUCCESS|_sheaf[\w-]*\.json|([^/]+=[^/]*/)*part(-[\w-]+)?-\d{5,}\.parquet")
"""The files in a table of release 0.4.0, which wrote no marker."""


def _list_versions(directory: Path, kind: str) -> list[int]:
    names = (path.name.rpartition("-v")[2] for path in directory.glob(f".sheaf-{kind}-v*"))
    return [int(name) for name in names if name.isdecimal()]


def _is_unmarked_output(directory: Path) -> bool:
    """Returns whether a directory looks like a table of release 0.4.0. So does that release's other Parquet output."""
    if _list_versions(directory, "*"):
        return False
    commits = (b' of job pyspark"' in path.read_bytes() for path in directory.glob("_sheaf*.json"))
    if not os.path.exists(directory / "_SUCCESS") and not any(commits):
        return False
    files = (path for path in directory.rglob("[!.]*") if not path.is_dir())
    return all(_UNMARKED_FILE.fullmatch(str(path.relative_to(directory))) for path in files)


def is_table(directory: Path) -> bool:
    """Returns whether a directory holds a table."""
    return bool(_list_versions(directory, "table")) or _is_unmarked_output(directory)


def check_table_format(directory: Path) -> None:
    """Rejects a table from a newer release."""
    check_format(f"the table {directory}", max(_list_versions(directory, "table"), default=_FORMAT), _FORMAT)


def check_table_location(directory: Path) -> None:
    """Fails unless a path is free, an empty directory or a table."""
    check_table_format(directory)
    if directory.is_file() or (directory.exists() and any(directory.iterdir()) and not is_table(directory)):
        raise AnalysisError(
            f"[LOCATION_ALREADY_EXISTS] Cannot write the table `{directory.name}`, because {directory} exists and is "
            f"not a table. Choose another name, or make it a table by creating the empty file {_TABLE_MARKER} in it."
        )


def match_partitioning(directory: Path, requested: Sequence[str]) -> Sequence[str]:
    """Returns the partition columns for an append to a table, and fails if others are requested."""
    # Release 0.4.0 could append files to the root of a partitioned table, so the directories come first.
    file = next(directory.glob("*=*/**/*.parquet"), None) or next(directory.glob("*.parquet"), None)
    if file is None:
        return requested
    existing = [unquote(part.partition("=")[0]) for part in file.parent.relative_to(directory).parts if "=" in part]
    if requested and [name.lower() for name in requested] != [name.lower() for name in existing]:
        raise AnalysisError(
            f"Cannot append to the table `{directory.name}` with the partition columns [{', '.join(requested)}], "
            f"because it has [{', '.join(existing)}]. Remove partitionBy, or overwrite the table."
        )
    return existing


def prepare_write(directory: Path, mode: str, *, as_table: bool) -> str | None:
    """Checks a directory just before Parquet files are committed to it, and returns the marker that they need."""
    (check_table_location if as_table else check_table_format)(directory)
    if not _is_unmarked_output(directory):
        return _TABLE_MARKER if as_table or is_table(directory) else _FILES_MARKER
    if as_table and mode == "overwrite":
        _archive(directory)
        return _TABLE_MARKER
    return None


def remove_table(directory: Path) -> None:
    """Deletes the files of a table."""
    check_table_format(directory)
    if _is_unmarked_output(directory):
        _archive(directory)
    remove_directory(directory)


def _archive(directory: Path) -> None:
    """Keeps the files of what may not have been a table, in a form that no reader takes for data."""
    path = directory.with_name(f".{directory.name}-{uuid.uuid4().hex[:8]}.tar")
    try:
        with tarfile.open(path, "x") as archive:
            archive.add(directory.resolve(), directory.name)
        sync(path)
        sync(path.parent)
    except OSError:
        path.unlink(missing_ok=True)
        raise
    warnings.warn(
        f"{directory} has no record of being a table, so its files are kept in {path}; delete that if it was one",
        stacklevel=1,
    )
