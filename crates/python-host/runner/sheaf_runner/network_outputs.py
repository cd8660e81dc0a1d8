"""The output columns of the task `custom`, and the check that a network's outputs for a row depend on no other row."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from .network_adapter import NetworkAdapter
from .network_batches import Batch, take_rows
from .protocol import UserError

_KINDS = {"bool": "b", "int32": "biu", "int64": "biu", "float32": "biuf", "float64": "biuf", "utf8": "U"}
"""The types of single values, with the NumPy kinds of the values that each accepts."""
_ROUNDING = 1e-3
"""The difference between two outputs that counts as rounding, relative to the largest output."""
_TILE_ROWS = 48

Columns = Sequence[Sequence[str]]
"""The name and the type of each column."""


def declare_columns(network: NetworkAdapter, batch: Batch) -> Columns:
    """Returns the module's `output_columns` or, without them, the columns that its tensors imply."""
    declared = network.output_columns
    if declared is None:
        outputs = _name_outputs(network.predict_outputs(take_rows(batch, [0, 0])), "prediction")
        declared = {name: _infer_type(name, values) for name, values in outputs.items()}
    if (
        not isinstance(declared, Mapping)
        or not declared
        or not all(isinstance(name, str) and name for name in declared)
    ):
        raise UserError('`output_columns` must be a dict of names and types, such as {"embedding": "list(float32)"}')
    for name, kind in declared.items():
        if not isinstance(kind, str) or _split_type(kind)[1] not in _KINDS:
            raise UserError(f"the output column `{name}` has the type {kind!r}; use {', '.join(_KINDS)} or list(TYPE)")
    return list(declared.items())


def _name_outputs(output: Any, default_name: str) -> Mapping[str, Any]:
    if isinstance(output, tuple):
        raise UserError("the module returned a tuple; define `predict_step`, and return a dict of the output columns")
    return output if isinstance(output, Mapping) else {default_name: output}


def _infer_type(name: str, values: Any) -> str:
    if not isinstance(values, np.ndarray):
        raise UserError(f"the output `{name}` is not a tensor, so declare its type in the module's `output_columns`")
    return "list(" * (values.ndim - 1) + str(values.dtype.name) + ")" * (values.ndim - 1)


def _split_type(kind: str) -> tuple[int, str]:
    """Returns the number of nested lists in a type, and the type of their values."""
    depth = 0
    while match := re.fullmatch(r"list\((.*)\)", kind):
        depth, kind = depth + 1, match[1]
    return depth, kind


def _to_python(values: Any, depth: int, kind: str) -> Any:
    """Converts arrays to nested lists. Raises `TypeError` unless they have this depth and type."""
    if values is None:
        return None
    if depth and isinstance(values, (list, tuple)):
        return [_to_python(value, depth - 1, kind) for value in values]
    array = np.asarray(values)
    if array.ndim != depth or (array.size and array.dtype.kind not in _KINDS[kind]):
        raise TypeError(f"{array.dtype.name} values of the shape {[*array.shape]}")
    if array.dtype.kind == "f" and not np.isfinite(array).all():
        raise TypeError("NaN or infinity")
    if kind == "utf8":
        return str(values) if isinstance(values, str) else array.tolist()
    # Arrow checks the range of integers.
    return (array if kind.startswith("int") and array.dtype.kind != "b" else array.astype(kind)).tolist()


def predict_columns(network: NetworkAdapter, batch: Batch, columns: Columns) -> list[tuple[Any, ...]]:
    """Returns the values of the columns for each row."""
    rows = len(batch["features"])
    outputs = _name_outputs(network.predict_outputs(batch), columns[0][0])
    lists = []
    for name, kind in columns:
        if outputs.get(name) is None:
            raise UserError(f"the module must return a dict with the key `{name}`, which `output_columns` declares")
        depth, item = _split_type(kind)
        try:
            lists.append(_to_python(outputs[name], depth + 1, item))
        except TypeError as error:
            raise UserError(f"the output `{name}` needs one {kind} for each of {rows} rows, but has {error}") from None
        if len(lists[-1]) != rows:
            raise UserError(f"the output `{name}` has {len(lists[-1])} values for {rows} rows; return one per row")
    return list(zip(*lists, strict=True))


def encode_columns(records: list[Any], columns: Columns) -> Any:
    """Returns rows as an Arrow stream. A row that is `None` has only nulls."""
    # A conda build of PyTorch needs its own libstdc++, which must be loaded before PyArrow loads the system's.
    import pyarrow as pa

    from .arrow_io import write_table

    arrays = {}
    for index, (name, kind) in enumerate(columns):
        depth, item = _split_type(kind)
        data_type = pa.type_for_alias(item)
        for _ in range(depth):
            data_type = pa.list_(data_type)
        arrays[name] = pa.array([record and record[index] for record in records], data_type)
    return write_table(pa.table(arrays))


def check_rows_are_independent(network: NetworkAdapter, batch: Batch, columns: Columns, is_ragged: bool) -> None:
    """Scores a block twice, the second time with half of its rows in other positions, and compares the outputs."""

    def predict(rows: Batch) -> Any:
        if network.conventions.get("is_random"):
            network.seed(0)
        return predict_columns(network, rows, columns) if columns else network.predict(rows).tolist()

    if columns or (is_ragged and network.definition.get("loader")):
        # Labels must match exactly, so the block gets a shape that scoring uses.
        batch = take_rows(batch, np.resize(np.arange(len(batch["features"])), 1 if is_ragged else _TILE_ROWS))
    count = len(batch["features"])
    rows = np.resize(np.arange((count + 1) // 2)[::-1], count)
    outputs = predict(batch)
    before: list[float] = []
    after: list[float] = []
    labels = _remove_floats([outputs[row] for row in rows], before)
    slack = _ROUNDING * np.abs(before).max(initial=1e-2, where=np.isfinite(before))
    if labels != _remove_floats(predict(take_rows(batch, rows)), after) or not np.allclose(
        before, after, 0, slack, True
    ):
        raise UserError(
            "a row's prediction depends on chance or on the other rows of its batch; draw random numbers only if "
            "`self.training` is set, and check that recurrent and attention layers have `batch_first=True`"
            + ("; a random `transform` needs an `eval_transform`" if network.definition.get("loader") else "")
        )


def _remove_floats(value: Any, floats: list[float]) -> Any:
    """Moves the floats of nested lists to `floats`, and returns what remains."""
    if isinstance(value, float):
        floats.append(value)
        return float
    return [_remove_floats(item, floats) for item in value] if isinstance(value, (list, tuple)) else value
