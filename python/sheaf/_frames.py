"""Frames of pandas, polars and others as Arrow tables, and back in the manner of the one that came."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import IO, Any

import pyarrow as pa


def to_table(frame: Any, what: str = "the frame") -> pa.Table:
    """Any frame as an Arrow table; a pandas index is left out.

    Takes pandas, polars, Arrow, whatever speaks Arrow's C stream, mappings of columns, lists of rows, and arrays of
    two dimensions, whose columns are then `x0`, `x1` and so on.
    """
    if isinstance(frame, pa.Table):
        table = frame
    elif isinstance(frame, pa.RecordBatch):
        table = pa.Table.from_batches([frame])
    elif _is_pandas(frame):
        if getattr(frame, "ndim", 2) == 1:
            frame = frame.to_frame()
        frame = _text_names(frame)
        _told_apart(list(frame.columns), what)
        table = pa.Table.from_pandas(frame, preserve_index=False).replace_schema_metadata(None)
    elif hasattr(frame, "__arrow_c_stream__"):
        table = pa.table(frame)
    elif isinstance(frame, Mapping):
        table = pa.table(dict(frame))
    elif isinstance(frame, (list, tuple)) and frame and isinstance(frame[0], Mapping):
        table = pa.Table.from_pylist(list(frame))
    else:
        table = _of_array(frame, what)
    _told_apart(table.column_names, what)
    return table


def _told_apart(names: list[str], what: str) -> None:
    if len(set(names)) < len(names):
        twice = sorted({name for name in names if names.count(name) > 1})
        raise ValueError(f"{what} has several columns called {', '.join(map(repr, twice))}: rename them")


def like(frame: Any, table: pa.Table) -> Any:
    """A table as what `frame` is; rows of a pandas frame keep their index."""
    if _is_pandas(frame):
        answer = table.to_pandas()
        answer.index = frame.index
        return answer
    if type(frame).__module__.partition(".")[0] == "polars":
        import polars

        return polars.from_arrow(table)
    return table


def stream(table: pa.Table) -> Callable[[IO[bytes]], None]:
    """Writes a table as an Arrow stream."""

    def write(sink: IO[bytes]) -> None:
        with pa.ipc.new_stream(sink, table.schema) as writer:
            writer.write_table(table, max_chunksize=1 << 17)

    return write


def read_stream(source: IO[bytes]) -> pa.Table:
    """Reads an Arrow stream."""
    with pa.ipc.open_stream(source) as reader:
        return reader.read_all()


def is_place(table: object) -> bool:
    """Whether a table is given by where it lies, and not as a frame."""
    return isinstance(table, str) or hasattr(table, "__fspath__")


def is_frame(value: object) -> bool:
    """Whether a value is a frame of pandas, polars or Arrow, and not a list or mapping that might be one."""
    return _is_pandas(value) or isinstance(value, pa.RecordBatch) or hasattr(value, "__arrow_c_stream__")


def _is_pandas(frame: Any) -> bool:
    return type(frame).__module__.partition(".")[0] == "pandas" and hasattr(frame, "index")


def _text_names(frame: Any) -> Any:
    if all(isinstance(name, str) for name in frame.columns):
        return frame
    return frame.set_axis([str(name) for name in frame.columns], axis=1)


def _of_array(array: Any, what: str) -> pa.Table:
    shape = getattr(array, "shape", None)
    if shape is None:
        import numpy

        array = numpy.asarray(array)
        shape = array.shape
    if len(shape) != 2:
        raise TypeError(f"{what} is no frame: give one of pandas, polars or Arrow, or an array of two dimensions")
    if hasattr(array, "toarray"):
        array = array.toarray()
    return pa.table({f"x{at}": pa.array(array[:, at]) for at in range(shape[1])})
