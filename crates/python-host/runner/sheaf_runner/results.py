"""Strict conversion of a function's result to its declared types. Only floats are rounded."""

from __future__ import annotations

import itertools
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


def convert_rows(result: Any, schema: pa.Schema, rows: int, is_indexed: bool) -> pa.Table:
    """Converts the result of a row function. With `is_indexed`, a pandas index says which row a value belongs to."""
    kind = schema.types[0]
    if len(schema) > 1 or not (pa.types.is_struct(kind) or pa.types.is_map(kind)):
        columns = _find_row_columns(result, schema)
    elif pa.types.is_struct(kind) and not isinstance(result, (list, pa.Array)) and find_named_columns(result):
        fields = convert_columns(_restore_order(find_named_columns(result) or {}, is_indexed), pa.schema(kind), rows)
        columns = {schema.names[0]: fields.to_struct_array()}
    else:
        columns = {schema.names[0]: result}
    return convert_columns(_restore_order(columns, is_indexed), schema, rows)


def _restore_order(columns: dict[str, Any], is_indexed: bool) -> dict[str, Any]:
    return {name: _sort_by_index(values) for name, values in columns.items()} if is_indexed else columns


def _find_row_columns(result: Any, schema: pa.Schema) -> dict[str, Any]:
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


def _sort_by_index(values: Any) -> Any:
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
        # An array has as many levels of lists as its type, which takes any further axes together.
        is_nested = values.ndim > 2 and pa.types.is_list(target) and pa.types.is_list(target.value_type)
        if is_nested:
            flat = _to_arrow(values.reshape(-1, *values.shape[2:]), target.value_type)
        else:
            flat = pa.array(values.ravel(), from_pandas=True)
        return pa.FixedSizeListArray.from_arrays(flat, len(flat) // len(values))
    if not isinstance(values, (pa.Array, pa.ChunkedArray)):
        if _has_named_parts(target):
            return _build_nested(values, target)
        # pandas and NumPy receive nulls as NaN, so their NaN becomes null again.
        is_nan_null = _is_from(values, "pandas") or _is_from(values, "numpy")
        try:
            values = pa.array(values, from_pandas=is_nan_null)
        except OverflowError:
            if target != pa.uint64() or not all(value is None or isinstance(value, int) for value in values):
                raise
            values = pa.array(values, target)
    return values.combine_chunks() if isinstance(values, pa.ChunkedArray) else values


def _has_named_parts(kind: pa.DataType) -> bool:
    """Returns whether a type has a struct or a map, which cannot be inferred from Python values."""
    if pa.types.is_list(kind):
        return _has_named_parts(kind.value_type)
    return bool(pa.types.is_struct(kind) or pa.types.is_map(kind))


def _build_nested(values: Any, target: pa.DataType) -> pa.Array:
    """Builds structs, maps or lists from their parts, so that each part is converted strictly."""

    def convert(parts: list[Any], kind: pa.DataType) -> pa.Array:
        return _cast(_to_arrow(parts, kind), kind)

    is_null = list(values.isna()) if _is_series(values) else [value is None for value in values]
    rows = [None if null else _list_parts(value, target) for value, null in zip(values, is_null, strict=True)]
    if pa.types.is_struct(target):
        columns = [convert([row and row[index] for row in rows], field.type) for index, field in enumerate(target)]
        return pa.StructArray.from_arrays(columns, fields=list(target), mask=pa.array(is_null, pa.bool_()))
    parts = [part for row in rows for part in row or ()]
    starts = itertools.accumulate((len(row or ()) for row in rows), initial=0)
    # A null offset marks a null row.
    offsets = pa.array([None if null else at for at, null in zip(starts, [*is_null, False], strict=True)], pa.int32())
    if pa.types.is_list(target):
        return pa.ListArray.from_arrays(offsets, convert(parts, target.value_type))
    keys = convert([key for key, _ in parts], target.key_type)
    return pa.MapArray.from_arrays(offsets, keys, convert([item for _, item in parts], target.item_type))


def _list_parts(value: Any, target: pa.DataType) -> list[Any]:
    """Returns the fields of a struct, the entries of a map or the elements of a list."""
    if not is_column(value) and (pa.types.is_list(target) or not isinstance(value, Mapping)):
        raise TypeError(f"a value is a {type(value).__name__}")
    if pa.types.is_struct(target):
        names = [field.name for field in target]
        fields = value._asdict() if hasattr(value, "_asdict") else value
        if len(fields) != len(names) or (isinstance(fields, Mapping) and fields.keys() != set(names)):
            raise ValueError(f"{value!r:.80} has other fields")
        return [fields[name] for name in names] if isinstance(fields, Mapping) else list(fields)
    if pa.types.is_map(target):
        entries = dict(value)
        if None in entries or len(entries) != len(value):
            raise ValueError(f"{value!r:.80} has a null or duplicate key")
        return list(entries.items())
    return list(value)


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
    if family == "struct":
        children = dict(zip((field.name for field in array.type), array.flatten(), strict=True))
        if children.keys() != {field.name for field in target}:
            raise TypeError(f"it has the fields {list(children)}")
        columns = [_cast(children[field.name], field.type) for field in target]
        return pa.StructArray.from_arrays(columns, fields=list(target), mask=array.is_null())
    if family == "map":
        _cast(array.keys, target.key_type)
        _cast(array.items, target.item_type)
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
