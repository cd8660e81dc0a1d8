"""Questions to data: SQL and profiles."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._cluster import Cluster, session
from ._frames import is_place, read_stream
from ._job import _absolute, _folder, discard_frame, keep
from ._program import call, call_json
from ._results import Facts


def sql(
    statement: str, /, *, on: Cluster | None = None, params: Mapping[str, Any] | None = None, **tables: Any
) -> pa.Table:
    """Answers a SELECT over frames, files, folders and URLs: `sheaf.sql("SELECT count(*) FROM t", t=frame)`.

    `params` are bound as `$name`, never spliced.
    """
    place = on or session()
    names, folders, frames = _places(tables)
    if frames and not place.is_local:
        raise ValueError(f"{place!r} cannot read the frame `{frames[0]}`: write it to storage that it reads")
    try:
        options = [f"--set={name}={value}" for name, value in (params or {}).items()]
        command = ["sql", statement, "-o", "arrow", *names, *options]
        return call(command, env=place.env(folders), read=read_stream)
    finally:
        _forget(frames)


class Profile:
    """What stands in every column. Printed, it is what `sheaf data profile` shows; `facts` is the same for programs."""

    def __init__(self, facts: dict[str, Any], text: str) -> None:
        self.facts = Facts(facts)
        self._text = text

    def __repr__(self) -> str:
        return self._text


def profile(what: Any, *, target: str | None = None, **tables: Any) -> Profile:
    """Describes every column of a frame, of data by its path, or of a SELECT over `tables`.

    With a `target` it says what the others tell of it, and warns of those that know the answer.
    """
    frame = None if is_place(what) else keep(what, "profile")
    names, folders, frames = _places(tables)
    try:
        subject = str(frame) if frame else os.fspath(what)
        roots = [f"--allow-root={folder}" for folder in {*folders, *([frame.parent] if frame else [])}]
        options = [f"--target={target}"] if target else []
        command = ["data", "profile", subject, *names, *options, *roots]
        return Profile(call_json(command), call(command).decode())
    finally:
        _forget(frames + ([str(frame)] if frame else []))


def _places(tables: Mapping[str, Any]) -> tuple[list[str], list[Path], list[str]]:
    """Options that name tables, folders that they lie in, and files that were made for frames."""
    options, folders, frames = [], [], []
    for name, table in tables.items():
        if is_place(table):
            place = _absolute(os.fspath(table))
        else:
            place = str(keep(table, name))
            frames.append(place)
        if "://" not in place:
            folders.append(_folder(place))
        options.append(f"--table={name}={place}")
    return options, folders, frames


def _forget(files: list[str]) -> None:
    for file in files:
        discard_frame(Path(file))
