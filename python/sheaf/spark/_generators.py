"""Generators such as `explode`. Each adds the position of its rows to the row key."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from dataclasses import replace

from pyspark.sql import types as t

from ._errors import AnalysisError
from ._frame import Column, SortKey
from ._scope import Scope
from ._steps import Step, new_id

GENERATORS = re.compile("((pos)?explode|inline)(_outer)?|stack|json_tuple|window")


def generate(scope: Scope, name: str, arguments: Sequence[Column]) -> list[Column]:
    """Applies a generator to the input of an operator, and returns its columns."""
    values = [argument.sql for argument in arguments]
    if name == "json_tuple":
        return _split_json(scope, values)
    if name == "window":
        return [_assign_time_windows(scope, values)]
    collection = _stack(values) if name == "stack" else arguments[0]
    kind = scope.type_of(collection)
    if not isinstance(kind, t.ArrayType | t.MapType):
        raise AnalysisError(f"{name} needs an array or a map, but {collection.name} is {kind.simpleString()}")
    array = f"map_entries({collection.sql})" if isinstance(kind, t.MapType) else collection.sql
    is_outer = name.endswith("_outer")
    scope.frame, position, element = scope.expose().explode(array, outer=is_outer)
    if isinstance(kind, t.MapType):
        columns = [Column("key", f"{element}.key", nullable=is_outer), Column("value", f"{element}.value")]
    else:
        column = Column("col", element, kind.elementType, nullable=is_outer or kind.containsNull)
        columns = [column] if "explode" in name else scope.list_fields(column)
    return [Column("pos", position, nullable=is_outer), *columns] if name.startswith("pos") else columns


def _stack(values: list[str]) -> Column:
    count = values[0].strip("()")
    if not count.isdigit() or int(count) == 0:
        raise AnalysisError("the first argument of stack must be a positive integer")
    width = math.ceil(len(values[1:]) / int(count))
    cells = iter(values[1:])
    rows = [", ".join(f"'col{at}', {next(cells, 'NULL')}" for at in range(width)) for _ in range(int(count))]
    return Column("stack", f"array({', '.join(f'named_struct({row})' for row in rows)})")


def _split_json(scope: Scope, values: list[str]) -> list[Column]:
    items = {new_id(): f"__field{at}" for at in range(len(values) - 1)}
    clause = f"LATERAL VIEW json_tuple({', '.join(values)}) __view AS {', '.join(items.values())}"
    scope.frame = replace(scope.frame, step=scope.expose().step.restrict(clause, items))
    return [Column(f"c{at}", id_) for at, id_ in enumerate(items)]


def _assign_time_windows(scope: Scope, values: list[str]) -> Column:
    # The call changes the number of rows, so it must not be pruned.
    source = scope.expose().step
    step = Step((source,), inherited=source.ids, names=(("__window", f"window({', '.join(values)})"),))
    window = new_id()
    key = (*scope.frame.key, SortKey(window))
    scope.frame = replace(scope.frame, step=step.project({window: "__window"}), key=key)
    return Column("window", window, nullable=False)
