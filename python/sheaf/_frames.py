"""Conversion of pandas, polars and other DataFrames to Arrow tables, and of results back to the input's type."""

from __future__ import annotations

import io
import math
import numbers
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

_MAX_SMALL_ROWS = 1000
"""Up to this many rows, the fixed cost of pyarrow's general, threaded conversions exceeds that of the values."""


def name_table_file(table: str) -> str:
    """Returns the name of the Parquet file for a table. A path would lead out of the folder that is meant for it."""
    if "/" in table:
        raise ValueError(f"the table name {table!r} contains a slash; use a name such as `orders`")
    return f"{table}.parquet"


def to_table(frame: Any, description: str = "the frame", *, index: bool | Callable[[str], bool] = True) -> pa.Table:
    """Converts any frame to an Arrow table.

    Accepts pandas, polars, Arrow tables and datasets, any object with an Arrow C stream, a mapping of columns, a row
    mapping or a list of them, and a 2-D array, whose columns are named `x0`, `x1` and so on. The named levels of a
    pandas index become columns, unless `index` is false or is a function that rejects their name.
    """
    if isinstance(frame, pa.Table):
        table = frame
    elif isinstance(frame, pa.RecordBatch):
        table = pa.Table.from_batches([frame])
    elif is_pandas(frame):
        table = _from_pandas(frame, description, index)
    elif _is_lazy_polars(frame):
        table = pa.table(frame.collect())
    elif _is_arrow_dataset(frame):
        table = frame.to_table()
    elif hasattr(frame, "__arrow_c_stream__"):
        table = pa.table(frame)
    elif isinstance(frame, Mapping) and any(map(_is_single_value, frame.values())):
        # pandas marks a missing string as NaN, and one row cannot tell that its column is not a number.
        table = pa.table({name: pa.array([value], from_pandas=True) for name, value in frame.items()})
    elif isinstance(frame, Mapping):
        table = pa.table({name: _from_values(values, name, description) for name, values in frame.items()})
    elif isinstance(frame, (list, tuple)) and frame and isinstance(frame[0], Mapping):
        names = dict.fromkeys(name for row in frame for name in row)
        table = pa.table({name: _from_values([row.get(name) for row in frame], name, description) for name in names})
    else:
        table = _from_array(frame, description)
    _check_unique_names(table.schema.names, description)
    # polars stores its categories as string views, which pyarrow cannot decode.
    for at, kind in enumerate(table.schema.types):
        if pa.types.is_dictionary(kind) and pa.types.is_string_view(kind.value_type):
            column = table.column(at).cast(pa.dictionary(kind.index_type, pa.large_string(), kind.ordered))
            table = table.set_column(at, table.field(at).name, column)
    return table


def _is_single_value(value: Any) -> bool:
    return isinstance(value, (str, bytes)) or not (isinstance(value, Iterable) or hasattr(value, "__len__"))


def _is_instance(value: Any, module: str, *classes: str) -> bool:
    """Checks a value's class without importing its library, which takes long and may not be installed."""
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))


def _is_lazy_polars(frame: Any) -> bool:
    return _is_instance(frame, "polars", "LazyFrame")


def _is_arrow_dataset(frame: Any) -> bool:
    return _is_instance(frame, "pyarrow.dataset", "Dataset", "Scanner")


def _from_pandas(frame: Any, description: str, index: bool | Callable[[str], bool]) -> pa.Table:
    frame = _with_string_names(frame.to_frame() if frame.ndim == 1 else frame)
    _check_unique_names(frame.columns.tolist(), description)
    levels = [
        level
        for level, name in enumerate(frame.index.names)
        if name is not None and str(name) not in frame.columns and (index(str(name)) if callable(index) else index)
    ]
    if levels:
        frame = _with_string_names(frame.reset_index(level=levels))
    table = _from_small_pandas(frame) if len(frame) <= _MAX_SMALL_ROWS else None
    if table is not None:
        return table
    # Arrow stores periods as their ordinals and intervals as structs, which only pandas can interpret.
    converted = {name: _portable(frame[name]) for name, dtype in frame.dtypes.items() if _is_pandas_only(dtype)}
    if converted:
        frame = frame.copy(deep=False)
        for name, column in converted.items():
            frame[name] = column
    try:
        table = pa.Table.from_pandas(frame, preserve_index=False)
    except (pa.ArrowInvalid, pa.ArrowTypeError):
        table = pa.table({name: _from_values(frame[name], name, description) for name in frame.columns})
    return table.replace_schema_metadata(None)


def _from_values(values: Any, name: str, description: str) -> Any:
    """Converts one column. If it mixes numbers and strings, all become strings, as they would in a CSV file."""
    if isinstance(values, (pa.Array, pa.ChunkedArray)):
        return values
    try:
        return pa.array(values)
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        is_missing = (
            values.isna().tolist()
            if is_pandas(values)
            else [x is None or (isinstance(x, float) and math.isnan(x)) for x in values]
        )
        present = [value for value, missing in zip(values, is_missing, strict=True) if not missing]
        if not all(isinstance(value, (str, numbers.Number)) for value in present) or not any(
            isinstance(value, str) for value in present
        ):
            kinds = ", ".join(sorted({type(value).__name__ for value in present}))
            problem = (
                f"the column {name!r} of {description} has values of the types {kinds}, which Arrow rejects ({error})"
            )
            raise type(error)(f"{problem}; convert them to one type") from error
        strings = [None if missing else str(value) for value, missing in zip(values, is_missing, strict=True)]
        return pa.array(strings, pa.string())


def _from_small_pandas(frame: Any) -> pa.Table | None:
    """Converts a frame of ordinary columns without the pandas metadata, which takes milliseconds to compute.

    Returns `None` for any other frame. `Table.from_pandas` then converts it, or explains the problem.
    """
    # The public ways to read a column build a Series, which costs more than converting a few values.
    if not hasattr(frame, "_iter_column_arrays") or frame.columns.empty:
        return None
    columns = []
    for at, values in enumerate(frame._iter_column_arrays()):
        if type(values).__name__ != "ndarray":
            if _is_pandas_only(values.dtype) or values.dtype.name.startswith("Sparse"):
                return None
            values = values if hasattr(values, "__arrow_array__") else frame.iloc[:, at]
        try:
            columns.append(pa.array(values, from_pandas=True))
        except pa.ArrowException:
            return None
    return pa.Table.from_arrays(columns, names=frame.columns.tolist())


def _is_pandas_only(dtype: Any) -> bool:
    values = dtype.categories.dtype if dtype.name == "category" else dtype
    return str(values.name).startswith(("period[", "interval"))


def _portable(column: Any) -> Any:
    """Converts periods to the timestamp at which they start, and intervals and categories of both to their labels."""
    if column.dtype.name.startswith("period["):
        return column.dt.start_time
    return column.astype("category").cat.rename_categories(str)


def category_columns(table: pa.Table) -> dict[str, pa.DataType]:
    """Returns the value type of each categorical column. Ordered categories of numbers are treated as numbers."""
    found = {}
    for field in table.schema:
        if pa.types.is_dictionary(field.type):
            values = field.type.value_type
            if not (field.type.ordered and (pa.types.is_integer(values) or pa.types.is_floating(values))):
                found[field.name] = values
    return found


def is_text(kind: pa.DataType) -> bool:
    """Returns whether an Arrow type is one of the string types."""
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind) or pa.types.is_string_view(kind))


def _check_unique_names(names: list[str], description: str) -> None:
    if len(set(names)) < len(names):
        duplicates = sorted({name for name in names if names.count(name) > 1})
        raise ValueError(f"{description} has duplicate column names: {', '.join(map(repr, duplicates))}; rename them")


def convert_like(frame: Any, table: pa.Table) -> Any:
    """Converts `table` to the DataFrame type of `frame`. A pandas result gets the index of `frame`."""
    if is_pandas(frame):
        result = table.to_pandas(use_threads=table.num_rows > _MAX_SMALL_ROWS)
        result.index = frame.index
        return result
    if type(frame).__module__.partition(".")[0] == "polars":
        import polars

        return polars.from_arrow(table)
    return table


def match_keys(rows: pa.Table, table: pa.Table, key: list[str]) -> pa.ChunkedArray | None:
    """Returns the position in `table` of each of `rows`, or `None` if the key does not match them one to one."""
    if not key or not set(key) <= set(table.column_names) & set(rows.column_names):
        return None
    try:
        keys = table.select(key).cast(rows.select(key).schema)
        codes = _encode_values(pa.concat_tables([rows.select(key), keys]))
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return None  # `prepare` has made another column of this name, or its values cannot be compared.

    def numbered(columns: pa.Table, name: str) -> pa.Table:
        return columns.append_column(name, pa.array(range(columns.num_rows), pa.int64()))

    ours, theirs = numbered(codes.slice(0, rows.num_rows), "row"), numbered(codes.slice(rows.num_rows), "position")
    pairs = ours.join(theirs, codes.column_names, join_type="inner")
    sizes = {rows.num_rows, pairs.num_rows, len(pairs["row"].unique()), len(pairs["position"].unique())}
    return pairs.sort_by("row")["position"] if len(sizes) == 1 else None


def has_duplicates(columns: pa.Table) -> bool:
    """Returns whether two rows are equal in all their columns that are not lists or structs."""
    flat = columns.select([field.name for field in columns.schema if not pa.types.is_nested(field.type)])
    if not flat.num_columns:
        return bool(columns.num_rows > 1)
    codes = _encode_values(flat)
    return bool(codes.group_by(codes.column_names).aggregate([]).num_rows < columns.num_rows)


def _encode_values(table: pa.Table) -> pa.Table:
    """Replaces the values of each column by integer codes. Null gets a code too, since a join would not match it."""
    codes = {}
    for at, column in enumerate(table.columns):
        values = column.cast(column.type.value_type) if pa.types.is_dictionary(column.type) else column
        codes[f"key{at}"] = pc.index_in(values, value_set=values.unique())
    return pa.table(codes)


class _BufferSink(io.RawIOBase):
    """A file that collects the buffers that are written to it, without copying them."""

    def __init__(self) -> None:
        self.buffers: list[Any] = []

    def writable(self) -> bool:
        return True

    def write(self, buffer: Any) -> int:
        self.buffers.append(buffer)
        return len(buffer)


def stream(table: pa.Table) -> Callable[[], Iterator[Any]]:
    """Returns a function that yields the table as the buffers of an Arrow IPC stream."""

    def serialize() -> Iterator[Any]:
        # Copying a few rows is faster than collecting their buffers.
        if table.num_rows <= _MAX_SMALL_ROWS:
            copy = pa.BufferOutputStream()
            with pa.ipc.new_stream(copy, table.schema) as writer:
                writer.write_table(table)
            yield copy.getvalue()
            return
        sink = _BufferSink()
        with pa.ipc.new_stream(sink, table.schema) as writer:
            for batch in table.to_batches(max_chunksize=1 << 17):
                writer.write_batch(batch)
                yield from sink.buffers
                sink.buffers.clear()
        yield from sink.buffers

    return serialize


def write_parquet(table: pa.Table, file: Path) -> None:
    """Writes a table to a Parquet file. Its layout and size affect the models that are trained on it."""
    import pyarrow.parquet as pq

    if table.num_columns == 0:
        raise ValueError(f"cannot write {file.name}: the frame has no columns")
    pq.write_table(table, file)


def read_stream(source: bytes | pa.NativeFile) -> pa.Table:
    """Reads an Arrow stream."""
    with pa.ipc.open_stream(source) as reader:
        return reader.read_all()


def is_location(table: object) -> bool:
    """Returns whether a table is given as a path or URL rather than as a DataFrame."""
    return isinstance(table, str) or hasattr(table, "__fspath__")


def move_versions_to_names(tables: Mapping[str, Any]) -> dict[str, Any]:
    """Replaces each table such as `{"path": path, "version": 3}` by its path, under the name that `--table` takes."""
    named = {}
    for name, table in tables.items():
        if not (isinstance(table, Mapping) and is_location(table.get("path"))):
            named[name] = table
        elif table.keys() in ({"path", "version"}, {"path", "as_of"}):
            version = table.get("version", table.get("as_of"))
            named[name if version is None else f"{name}@{version}"] = table["path"]
        else:
            raise ValueError(f"the table {name} must have `path` and either `version` or `as_of`, not {list(table)}")
    return named


def is_frame(value: object) -> bool:
    """Returns whether a value is a pandas, polars or Arrow frame, lazy or not. Lists and mappings do not count."""
    is_arrow = isinstance(value, pa.RecordBatch) or hasattr(value, "__arrow_c_stream__")
    return is_arrow or is_pandas(value) or _is_lazy_polars(value) or _is_arrow_dataset(value)


def is_pandas(frame: Any) -> bool:
    """Returns whether a value is a pandas frame or series, or an instance of a subclass."""
    return any(base.__module__.partition(".")[0] == "pandas" for base in type(frame).__mro__) and hasattr(frame, "iloc")


def _with_string_names(frame: Any) -> Any:
    if all(isinstance(name, str) for name in frame.columns.tolist()):
        return frame
    return frame.set_axis([str(name) for name in frame.columns], axis=1)


def _from_array(array: Any, description: str) -> pa.Table:
    shape = getattr(array, "shape", None)
    if shape is None:
        import numpy

        array = numpy.asarray(array)
        shape = array.shape
    if len(shape) != 2:
        raise TypeError(
            f"{description} must be a pandas, polars or Arrow frame or a 2-D array, but it has the shape {shape}"
        )
    if hasattr(array, "toarray"):
        array = array.toarray()
    return pa.table({f"x{at}": pa.array(array[:, at]) for at in range(shape[1])})
