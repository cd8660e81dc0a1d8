"""Error tolerance for batch inference: a row for which a function raises an exception is returned with the message."""

from __future__ import annotations

import re
from collections.abc import Callable

import pyarrow as pa

from .call_limits import FAULTS

_MAX_MESSAGE_CHARS = 1000


def isolate_failed_rows(
    apply: Callable[[int, int], pa.Table | None], rows: pa.Table, schema: pa.Schema, start: int, end: int
) -> pa.Table:
    """Applies a function to a range of rows, and halves the range until each exception belongs to one row.

    The last column of `schema` receives the messages, and the function returns the others.
    """
    try:
        result = apply(start, end)
    except FAULTS:
        raise
    except Exception as error:
        if end - start == 1:
            return describe_failure(rows.slice(start, 1), schema, error)
    else:
        return schema.empty_table() if result is None else mark_succeeded(result, schema)
    middle = (start + end) // 2
    return pa.concat_tables(
        isolate_failed_rows(apply, rows, schema, *half) for half in ((start, middle), (middle, end))
    )


def mark_succeeded(result: pa.Table, schema: pa.Schema) -> pa.Table:
    """Appends the column of messages to rows that have none."""
    return pa.Table.from_arrays([*result.columns, pa.nulls(len(result), pa.string())], schema=schema)


def describe_failure(row: pa.Table, schema: pa.Schema, error: Exception) -> pa.Table:
    """Returns the result of a failed row."""

    def copy_input(field: pa.Field) -> pa.Array:
        kind = row.schema.field(field.name).type if field.name in row.column_names else pa.null()
        fits = kind == field.type or (pa.types.is_integer(kind) and pa.types.is_integer(field.type))
        return row[field.name].cast(field.type) if fits else pa.nulls(1, field.type)

    # The address of an object differs between processes.
    message = re.sub(r" at 0x[0-9a-f]+", "", f"{type(error).__name__}: {error}")[:_MAX_MESSAGE_CHARS]
    messages = pa.array([message.encode(errors="replace").decode()])
    return pa.Table.from_arrays([*map(copy_input, list(schema)[:-1]), messages], schema=schema)
