"""Temporary views. That of a DataFrame keeps its plan, whereas that of SQL text follows the names that it reads."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, MutableMapping
from dataclasses import dataclass

from pyspark.sql.types import StructType

from .._program import InvalidJob
from ._cache import is_same_frame
from ._engine import Engine
from ._errors import AnalysisError
from ._frame import Column, Frame
from ._settings import SqlSettings, get_settings
from ._syntax import Node, parse
from ._types import can_upcast, type_sql

FILE_FORMATS = ("parquet", "csv", "json", "text", "orc", "delta")
"""The qualifiers that make the name of a table a path."""


@dataclass
class _View:
    frame: Frame
    text: str
    """The query, or nothing for a DataFrame."""
    schema: StructType | None
    """The columns that the query had at first."""
    database: str
    settings: SqlSettings
    visible: frozenset[str]
    """The other views that existed at its creation. A later one does not hide a table from it."""
    is_volatile: bool
    """Whether each use draws new UUIDs, or lists a path again."""
    is_stale: bool = False


class Views(MutableMapping[str, Frame]):
    """The temporary views of a session, by their name in lower case."""

    def __init__(self, engine: Engine, run_query: Callable[[str, SqlSettings], Frame]) -> None:
        self._engine = engine
        self._run_query = run_query
        self._views: dict[str, _View] = {}
        self._thread = threading.local()

    def define(self, name: str, frame: Frame, text: str = "") -> None:
        """Creates or replaces a view. `text` is the query of which `frame` is the current result."""
        previous = self._views.get(name)
        schema = self._engine.schema(frame) if text else None
        database = self._engine.database
        is_volatile = bool(text) and self._is_volatile(parse("query", text))
        self._views[name] = _View(frame, text, schema, database, get_settings(), frozenset(self._views), is_volatile)
        if previous is None:
            return
        self.invalidate()
        try:
            # A view that reads itself is not found, because it is hidden from its own query.
            current = self[name]
        except Exception as error:
            self._views[name] = previous
            self.invalidate()
            if isinstance(error, AnalysisError | InvalidJob):
                raise AnalysisError(
                    f"The view `{name}` reads itself. Choose another name.", "RECURSIVE_VIEW"
                ) from error
            raise
        if not is_same_frame(previous.frame, current):
            self._engine.cache.remove(previous.frame)

    def invalidate(self) -> None:
        """Makes the views of SQL text look up their tables and functions again."""
        for view in list(self._views.values()):
            view.is_stale = bool(view.text)

    def __getitem__(self, name: str) -> Frame:
        if name not in self:
            raise KeyError(name)
        view = self._views[name]
        is_stale = view.is_stale or (view.is_volatile and view.frame not in self._engine.cache)
        if is_stale and view.schema:
            view.frame = self._conform(name, self._resolve(name, view), view.schema)
            view.is_stale = False
        return view.frame

    def __setitem__(self, name: str, frame: Frame) -> None:
        self.define(name, frame)

    def __delitem__(self, name: str) -> None:
        self._engine.cache.remove(self._views.pop(name).frame)
        self.invalidate()

    def __contains__(self, name: object) -> bool:
        if name not in self._views or name in (stack := self._stack):
            return False
        return not stack or name in self._views[stack[-1]].visible

    def __iter__(self) -> Iterator[str]:
        return iter([name for name in list(self._views) if name in self])

    def __len__(self) -> int:
        return sum(1 for _ in self)

    @property
    def _stack(self) -> list[str]:
        """The views whose queries this thread is translating, with the innermost last."""
        stack: list[str] = vars(self._thread).setdefault("stack", [])
        return stack

    def _is_volatile(self, query: Node) -> bool:
        tables = [[part.lower() for part in node.names] for node in query.find("table_name")]
        views = filter(None, (self._views.get(".".join(parts)) for parts in tables))
        return (
            any(call.names[0] == "uuid" for call in query.find("call"))
            or any(len(parts) == 2 and parts[0] in FILE_FORMATS for parts in tables)
            or any(view.is_volatile for view in views)
        )

    def _conform(self, name: str, frame: Frame, schema: StructType) -> Frame:
        """Gives the current result of a query the columns of its view."""
        if schema.names != [column.name for column in frame.columns]:
            frame = frame.select(list(map(frame.column, schema.names)))
        for column, kind, field in zip(frame.columns, self._engine.types(frame), schema, strict=True):
            found = kind.simpleString()
            wanted = field.dataType.simpleString()
            if not can_upcast(kind, field.dataType):
                raise AnalysisError(
                    f"The column `{field.name}` of the view `{name}` is {wanted}, but its "
                    f"query now gives {found}. Create the view again.",
                    "CANNOT_UP_CAST_DATATYPE",
                )
            if found != wanted:
                frame = frame.with_columns(Column(field.name, f"CAST({column.sql} AS {type_sql(field.dataType)})"))
        return frame

    def _resolve(self, name: str, view: _View) -> Frame:
        self._stack.append(name)
        try:
            with self._engine.enter_database(view.database):
                return self._run_query(view.text, view.settings)
        finally:
            self._stack.pop()
