"""Conversion of Arrow columns to the types that a function's annotations name."""

from __future__ import annotations

import enum
import inspect
import re
from typing import Any

import pyarrow as pa

from .protocol import UserError


class InputKind(enum.Enum):
    """The form in which a parameter receives its values."""

    ARRAY = enum.auto()
    CHUNKED_ARRAY = enum.auto()
    SERIES = enum.auto()
    NUMPY = enum.auto()
    LIST = enum.auto()
    SCALAR = enum.auto()
    TABLE = enum.auto()
    BATCH = enum.auto()
    FRAME = enum.auto()
    NUMPY_DICT = enum.auto()


TABLE_KINDS = (InputKind.TABLE, InputKind.BATCH, InputKind.FRAME, InputKind.NUMPY_DICT)

# Annotations are matched as text, because they may be strings that name modules which were never imported.
_ANNOTATIONS = {
    r"((pa|pyarrow)\.(\w+\.)*)?ChunkedArray": InputKind.CHUNKED_ARRAY,
    r"((np|npt|numpy)\.(\w+\.)*)?(ndarray|NDArray)": InputKind.NUMPY,
    r"((pa|pyarrow)\.(\w+\.)*)?\w*Array": InputKind.ARRAY,
    r"((pa|pyarrow)\.(\w+\.)*)?Table": InputKind.TABLE,
    r"((pa|pyarrow)\.(\w+\.)*)?RecordBatch": InputKind.BATCH,
    r"((pd|pandas)\.(\w+\.)*)?Series": InputKind.SERIES,
    r"((pd|pandas)\.(\w+\.)*)?DataFrame": InputKind.FRAME,
    r"(\w+\.)*(dict|Dict|Mapping)": InputKind.NUMPY_DICT,
    r"(\w+\.)*(list|List|Sequence)": InputKind.LIST,
    r"str|bytes|int|float|bool|(\w+\.)?(date|datetime|time|timedelta|Decimal)": InputKind.SCALAR,
}
_ITERATOR = re.compile(r"^['\"]?(\w+\.)*(Iterator|Iterable)\[((\w+\.)*[tT]uple\[)?")


def _format_annotation(parameter: inspect.Parameter) -> str:
    annotation = parameter.annotation
    return annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)


def is_iterator(parameter: inspect.Parameter) -> bool:
    """Returns whether a parameter takes an iterator of batches, as in Spark's `Iterator[pd.Series]`."""
    return bool(_ITERATOR.match(_format_annotation(parameter)))


def find_input_kind(parameter: inspect.Parameter, default: InputKind) -> InputKind:
    """Returns the form that a parameter's annotation asks for. For an iterator, it is the form of a batch."""
    text = _format_annotation(parameter)
    name = re.split(r"[\[|,\] ]", re.sub(r"typing\.|Optional\[|Union\[|None \| |['\"]", "", _ITERATOR.sub("", text)))[0]
    if parameter.annotation is parameter.empty or name == "Any":
        return default
    for pattern, kind in _ANNOTATIONS.items():
        if re.fullmatch(pattern, name):
            return kind
    raise UserError(
        f"parameter `{parameter.name}` has the unsupported annotation `{text}`; use pa.Array, pd.Series, np.ndarray, "
        "list, pa.Table, pd.DataFrame, dict[str, np.ndarray], or the type of one value, such as str"
    )


def simplify_types(table: pa.Table) -> pa.Table:
    """Decodes dictionaries and views, which depend on where rows come from and which few pyarrow kernels accept."""
    for index, field in enumerate(table.schema):
        kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
        kind = pa.string() if pa.types.is_string_view(kind) else pa.binary() if pa.types.is_binary_view(kind) else kind
        if kind != field.type:
            table = table.set_column(index, field.name, table.column(index).cast(kind))
    return table


def needs_nullable_dtype(column: pa.ChunkedArray) -> bool:
    """Returns whether a column has nulls that its NumPy type cannot hold."""
    return bool(column.null_count and (pa.types.is_integer(column.type) or pa.types.is_boolean(column.type)))


def convert_column(column: pa.ChunkedArray, kind: InputKind) -> Any:
    """Converts a column. pandas and NumPy values are copies, so a function may modify them."""
    if kind is InputKind.CHUNKED_ARRAY:
        return column
    array = column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
    if kind is InputKind.ARRAY:
        return array
    if kind is InputKind.SERIES:
        return _to_series(array)
    return _to_numpy(array) if kind is InputKind.NUMPY else array.to_pylist()


def convert_table(table: pa.Table, kind: InputKind) -> Any:
    """Converts a table to one of `TABLE_KINDS`."""
    if kind is InputKind.TABLE:
        return table
    if kind is InputKind.NUMPY_DICT:
        return {name: convert_column(table[name], InputKind.NUMPY) for name in table.column_names}
    if kind is InputKind.BATCH:
        return table.combine_chunks().to_batches()[0]
    import pandas as pd

    frame = pd.DataFrame(dict(enumerate(convert_column(column, InputKind.SERIES) for column in table.columns)))
    frame.columns = table.column_names
    return frame


def _to_series(array: pa.Array) -> Any:
    import pandas as pd

    if needs_nullable_dtype(array):
        name = "boolean" if pa.types.is_boolean(array.type) else str(array.type).replace("u", "U").replace("i", "I")
        return array.to_pandas(types_mapper=lambda _: pd.api.types.pandas_dtype(name))
    if pa.types.is_integer(array.type) or pa.types.is_floating(array.type):
        return pd.Series(_to_numpy(array), copy=False)
    return array.to_pandas(integer_object_nulls=True).copy()


def _to_numpy(array: pa.Array) -> Any:
    if needs_nullable_dtype(array):
        try:
            array = array.cast(pa.float64())
        except pa.ArrowInvalid:
            raise UserError(
                "a column has both nulls and integers beyond 2^53, which a NumPy array cannot hold; "
                "annotate the parameter as pd.Series or pa.Array"
            ) from None
    return array.to_numpy(zero_copy_only=False, writable=True)
