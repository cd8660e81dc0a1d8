"""Name resolution: the columns that the expressions of one operator refer to."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from pyspark.sql import types as t

from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._frame import Column, Frame, SortKey, pick_column, unresolved_column
from ._functions import call_with_row_key
from ._listing import look_up_file
from ._steps import Step
from ._text import quote


class Scope:
    """The input of an operator. Translating an expression may add hidden columns to it, or rows for a generator."""

    def __init__(self, context: Context, frame: Frame, *, sees_dropped: bool = False) -> None:
        self.context = context
        self.frame = frame
        self.names: dict[str, Column] = {}
        """The columns that SQL text may mention, by their name in lower case."""
        self.aliases: list[Column] = []
        """The earlier items of the select list."""
        self.has_aggregate = False
        self.is_join = False
        self.window_order: list[SortKey] = []
        self.has_draws = False
        self.lambda_positions: list[str] = []
        """The variable for the element's position in each enclosing lambda function, or nothing if it has none."""
        self._sees_dropped = sees_dropped

    def expose(self, frame: Frame | None = None) -> Frame:
        """Returns the input, or one side of it, with the names that SQL text needs. Only the next step sees them."""
        frame = frame or self.frame
        names = tuple((column.name, column.sql) for column in self.names.values() if column.sql in frame.step.ids)
        return replace(frame, step=Step((frame.step,), inherited=frame.step.ids, names=names)) if names else frame

    def compute(self, sql: str) -> str:
        """Adds a hidden column to the input, and returns its ID."""
        if sql in self.frame.step.ids:
            return sql
        self.frame, [id_] = self.expose().compute([sql])
        return id_

    def draw(self, function: str, seed: int | None) -> str:
        """Returns the value of one of `ROW_KEY_FUNCTIONS`, which is a column ID outside lambda functions."""
        seed = self.context.choose_seed(function) if seed is None else seed
        self.has_draws = True
        if not self.lambda_positions:
            self.frame = replace(self.frame, draws=self.frame.draws | {(seed, self.frame.filters)})
            return self.compute(call_with_row_key(function, seed, self.frame))
        if function.endswith("_id") or not all(self.lambda_positions):
            raise UnsupportedError(f"{function} in this lambda function", "explode the array first")
        key = (*self.frame.key, *map(SortKey, self.lambda_positions))
        return call_with_row_key(function, seed, replace(self.frame, key=key))

    def make_barrier(self) -> str:
        """Returns a constant that the optimizer cannot move a condition below, so that other filters run first."""
        # A projection needs none, because no filter is moved below the Python call that it tests.
        if self.has_aggregate or self.is_join or not self._sees_dropped:
            return "0"
        frame, _, constant = self.frame.explode("array(0)")
        self.frame = replace(self.frame, step=replace(frame.step, is_filter=True))
        return constant

    def type_of(self, column: Column) -> t.DataType:
        """Returns the type of an expression."""
        return self.context.engine.types(self.expose(), [column])[0]

    def find(self, parts: Sequence[str], plan: int | None = None) -> Column | None:
        """Resolves a name, which may start with a qualifier and end with fields. `plan` is the `df` of `df.name`."""
        dropped = self.frame.dropped if self._sees_dropped else ()
        if plan is not None or len(parts) > 1:
            dropped += self.frame.join_keys
        if plan is not None:
            plan = plan if plan in self.frame.plans else self._find_ancestor(parts[0], plan)
            available = {column.sql for column in (*self.frame.columns, *dropped)}
            found = _match(parts, [column for column in self.frame.plans.get(plan, ()) if column.sql in available])
            current = (column for column in self.frame.columns if found and column.sql == found.sql)
            return found and replace(
                next(current, replace(found, nullable=True, parts=(), layout=None)), name=parts[-1]
            )
        levels = [self.frame.columns, self.aliases, *([column] for column in dropped)]
        return next(filter(None, (_match(parts, columns) for columns in levels)), None) or self._find_metadata(parts)

    def _find_metadata(self, parts: Sequence[str]) -> Column | None:
        """Resolves a field of the hidden column `_metadata` of files."""
        if parts[0].lower() != "_metadata" or not self.frame.step.file_names:
            return None
        url = self.frame.find_file_name()
        match ".".join(parts[1:]).lower():
            case "file_path":
                sql = f"replace({url}, 'file:///', 'file:/')"
            case "file_name":
                sql = f"substring_index({url}, '/', -1)"
            case "file_size":
                sql = look_up_file(self.context.engine, self.frame, "_size")
            case "file_modification_time":
                sql = f"timestamp_millis({look_up_file(self.context.engine, self.frame, '_modified_ns')} DIV 1000000)"
            case _:
                fix = "select its field file_path, file_name, file_size or file_modification_time"
                raise UnsupportedError(f"the column {'.'.join(parts)}", fix)
        return Column(parts[1], sql, nullable=False)

    def _find_ancestor(self, name: str, plan: int) -> int:
        """Returns the latest plan from which both the input and another frame have a column, or else `plan`."""
        other = self.context.find_frame(plan)
        if other is None:
            return plan
        ids = {column.sql for column in other.columns if column.is_named(name)}
        shared = other.plans.keys() & self.frame.plans.keys()
        sources = (at for at in shared if any(c.sql in ids and c.is_named(name) for c in other.plans[at]))
        return max(sources, default=plan)

    def resolve(self, parts: Sequence[str], plan: int | None = None) -> Column:
        """Resolves a name that must exist."""
        if found := self.find(parts, plan):
            return found
        if plan is not None and self.find(parts):
            raise AnalysisError(
                f"The column {quote('.'.join(parts))} belongs to another DataFrame. "
                "Refer to it by its name, with col().",
                "CANNOT_RESOLVE_DATAFRAME_COLUMN",
            )
        raise unresolved_column(".".join(parts), self.frame.columns)

    def expand(self, target: Sequence[str]) -> list[Column]:
        """Returns the columns of `*`, `alias.*` or `struct.*`."""
        if not target:
            return list(self.frame.columns)
        qualifier = ".".join(target).lower()
        if columns := [column for column in self.frame.columns if column.qualifier == qualifier]:
            return [column for column in self.frame.join_keys if column.qualifier == qualifier] + columns
        return self.list_fields(self.resolve(target))

    def list_fields(self, struct: Column) -> list[Column]:
        """Returns the fields of a struct."""
        kind = self.type_of(struct)
        if not isinstance(kind, t.StructType):
            raise AnalysisError(f"{quote(struct.name)} must be a struct, but has the type {kind.simpleString()}")
        return [Column(field.name, f"({struct.sql}).{quote(field.name)}", field.dataType) for field in kind]


def _match(parts: Sequence[str], columns: Sequence[Column]) -> Column | None:
    qualified = [c for c in columns if c.qualifier == parts[0].lower() and c.is_named(parts[1])] if parts[1:] else []
    found = pick_column(".".join(parts), qualified or [column for column in columns if column.is_named(parts[0])])
    fields = parts[2 if qualified else 1 :]
    if found and fields:
        return Column(parts[-1], ".".join([found.sql, *map(quote, fields)]))
    return found and replace(found, name=parts[-1])
