"""Strict conversion of a function's result to its declared types. Only floats are rounded."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from .protocol import UserError


def _is_from(value: Any, package: str) -> bool:
    """Returns whether a package defines the type of a value, without importing the package."""
    return type(value).__module__.partition(".")[0] == package


def is_column(value: Any) -> bool:
    """Returns whether a value is a sequence of values."""
    return isinstance(value, (list, tuple, range, pa.Array, pa.ChunkedArray)) or getattr(value, "ndim", 0) > 0


def find_named_columns(result: Any) -> dict[str, Any] | None:
    """Returns the columns of a result that names them, or `None`."""
    if isinstance(result, Mapping):
        return dict(result)
    if isinstance(result, pa.StructArray):
        pairs = list(zip((field.name for field in result.type), result.flatten(), strict=True))
    elif isinstance(result, (pa.Table, pa.RecordBatch)):
        pairs = list(zip(result.schema.names, result.columns, strict=True))
    elif _is_from(result, "pandas") and getattr(result, "ndim", 0) == 2:
        pairs = list(result.items())
    elif isinstance(result, list) and (first := next((row for row in result if row is not None), None)) is not None:
        if not isinstance(first, Mapping):
            return None
        if any(row is not None and (not isinstance(row, Mapping) or row.keys() != first.keys()) for row in result):
            raise UserError(f"every returned row must be a dict with the same keys as the first: {list(first)}")
        pairs = [(name, [None if row is None else row[name] for row in result]) for name in first]
    else:
        return None
    if len(dict(pairs)) != len(pairs):
        raise UserError(f"the result has duplicate column names: {[name for name, _ in pairs]}")
    return dict(pairs)


def find_row_columns(result: Any, schema: pa.Schema) -> dict[str, Any]:
    """Returns the columns of a row function's result. Unnamed ones are matched to the schema by position."""
    if (named := find_named_columns(result)) is not None:
        return named
    if len(schema) == 1:
        return {schema.names[0]: result}
    if _is_from(result, "numpy") and result.ndim == 2:
        result = tuple(result.T)
    elif isinstance(result, list):
        rows = [(None,) * len(schema) if row is None else row for row in result]
        if all(isinstance(row, tuple) and len(row) == len(schema) for row in rows):
            result = tuple(zip(*rows, strict=True))
    if not isinstance(result, tuple) or len(result) != len(schema):
        raise UserError(f"`returns` declares the columns {schema.names}; return exactly these as a dict or a DataFrame")
    return dict(zip(schema.names, result, strict=True))


def _is_series(value: Any) -> bool:
    return _is_from(value, "pandas") and hasattr(value, "iloc") and value.ndim == 1


def restore_input_order(values: Any) -> Any:
    """Sorts a Series whose index is a permutation of the input's, so that each value returns to its row."""
    if not _is_series(values) or values.index.is_monotonic_increasing or values.index.dtype.kind not in "iu":
        return values
    index = values.index
    is_permutation = index.is_unique and index.min() == 0 and index.max() == len(index) - 1
    return values.sort_index() if is_permutation else values


def align_series(columns: dict[str, Any]) -> dict[str, Any]:
    """Gives all Series of a result the order of the first one's index, as the DataFrame constructor matches them."""
    series = {name: values for name, values in columns.items() if _is_series(values)}
    first, aligned = next(iter(series), ""), dict(columns)
    for name, values in series.items():
        index = series[first].index
        if len(values) != len(index) or values.index.equals(index):
            continue
        if not (index.is_unique and values.index.is_unique and index.isin(values.index).all()):
            raise UserError(
                f"the results `{first}` and `{name}` have different indexes; "
                "to match their values by position, return them with `.to_numpy()`"
            )
        aligned[name] = values.reindex(index)
    return aligned


def convert_columns(columns: Mapping[str, Any], schema: pa.Schema, rows: int) -> pa.Table:
    """Returns the columns as a table with this schema and number of rows."""
    if columns.keys() != set(schema.names):
        raise UserError(f"the result has the columns {list(columns)}, but `returns` declares {schema.names}")
    arrays = []
    for field in schema:
        values = columns[field.name]
        if not is_column(values):
            raise UserError(
                f"the result `{field.name}` is a {type(values).__name__}, not one value per row; to be called for each "
                "row, annotate the parameters with types such as str or float"
            )
        if len(values) != rows:
            raise UserError(f"the result `{field.name}` has {len(values)} values for {rows} rows")
        try:
            arrays.append(_cast(_to_arrow(values, field.type), field.type))
        except (pa.ArrowException, OverflowError, TypeError, ValueError) as error:
            raise UserError(
                f"the result `{field.name}` does not have the declared type {_name_type(field.type)}: {error}; "
                "convert the values, or change `returns`"
            ) from None
    return pa.Table.from_arrays(arrays, schema=schema)


def _name_type(kind: pa.DataType) -> str:
    return {"double": "float64", "float": "float32", "string": "utf8"}.get(str(kind), str(kind))


def _to_arrow(values: Any, target: pa.DataType) -> pa.Array:
    """Converts values to the type that they have. Given a type, pyarrow would truncate 1.5 to 1."""
    if _is_from(values, "torch"):
        values = values.detach().cpu().numpy()
    if _is_from(values, "numpy") and values.ndim > 1:
        flat = pa.array(values.ravel(), from_pandas=True)
        return pa.FixedSizeListArray.from_arrays(flat, len(flat) // len(values))
    if not isinstance(values, (pa.Array, pa.ChunkedArray)):
        # pandas and NumPy receive nulls as NaN, so their NaN becomes null again.
        is_nan_null = _is_from(values, "pandas") or _is_from(values, "numpy")
        try:
            values = pa.array(values, from_pandas=is_nan_null)
        except OverflowError:
            if target != pa.uint64() or not all(value is None or isinstance(value, int) for value in values):
                raise
            values = pa.array(values, target)
    return values.combine_chunks() if isinstance(values, pa.ChunkedArray) else values


def _find_family(kind: pa.DataType) -> object:
    """Returns a value that is equal for types which differ only in range, precision or layout."""
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind):
        return "number"
    if pa.types.is_timestamp(kind):
        return "timestamp", kind.tz is None
    if pa.types.is_date(kind):
        return "date"
    name = str(kind).partition("[")[0].partition("<")[0]
    return name.removeprefix("large_").removeprefix("fixed_size_").removesuffix("_view")


def _cast(array: pa.Array, target: pa.DataType) -> pa.Array:
    if array.type == target:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), target)
    if pa.types.is_dictionary(array.type):
        return _cast(array.dictionary_decode(), target)
    family = _find_family(target)
    if _find_family(array.type) != family and not (pa.types.is_boolean(array.type) and family == "number"):
        raise TypeError(f"it is {_name_type(array.type)}")
    if family == "list":
        _cast(array.flatten(), target.value_type)
    if pa.types.is_floating(array.type) and pa.types.is_integer(target):
        exact_bits = {16: 11, 32: 24, 64: 53}[array.type.bit_width]
        if pc.max(pc.abs(array.cast(pa.float64()))).as_py() >= 2**exact_bits:
            raise ValueError(f"it has floats of 2^{exact_bits} or more, which may be rounded integers")
    result = array.cast(target)
    is_narrowed = pa.types.is_float64(array.type) and pa.types.is_float32(target)
    if is_narrowed and not pc.is_inf(result).equals(pc.is_inf(array)):
        raise ValueError("a value is out of range")
    return result
