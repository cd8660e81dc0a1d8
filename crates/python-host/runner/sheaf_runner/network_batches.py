"""The schema that a user's network is constructed with, and the decoding of the rows that it receives."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from .protocol import UserError

NULL_LENGTH = 0xFFFF_FFFF
_LIST_MARK = b"\xff"
"""The first byte of a list; see `encode_lists` in crates/data-features/src/features/distinct.rs."""
_BOOLEANS = {b"true": 1, b"false": 0}

Batch = dict[str, Any]


@dataclass(frozen=True)
class Schema:
    """The inputs and outputs of a network. Its fields can also be read as `schema["features"]`."""

    task: str
    features: list[str]
    """The names of the columns of `batch["features"]`."""
    categories: dict[str, list[str]]
    """The values of each column of `batch["categories"]`. The index after the last one means missing or unknown."""
    classes: list[str]
    outputs: int
    """The number of values that the network returns per row."""

    def __getitem__(self, name: str) -> Any:
        return vars(self)[name]


class BatchDecoder:
    """Decodes the payloads of `ModuleCaller::encode_rows` into NumPy arrays."""

    def __init__(self, description: dict[str, Any], known_categories: dict[str, list[str]]) -> None:
        """The values in `known_categories` keep their indices, and the other values of their columns follow them."""
        task, classes = description["definition"]["task"], description["schema"]["classes"]
        self.raw_columns = {column["name"]: column for column in description["definition"]["raw_columns"]}
        raw_targets = [name for name, column in self.raw_columns.items() if column.get("is_target")]
        self.targets = raw_targets if task == "custom" else ["target"]
        kinds = {feature["name"]: feature["kind"] for feature in description["schema"]["features"]}
        # A raw column is stored as a categorical feature without categories.
        coded = {name: kind["slots"]["names"] for name, kind in kinds.items() if "slots" in kind}
        categories = {name: values for name, values in coded.items() if name not in self.raw_columns}
        self.unknown_indices = np.array([len(values) for values in categories.values()], np.int64)
        self.index_maps: dict[int, Any] = {}
        for column, (name, values) in enumerate(categories.items()):
            merged = {
                value: index for index, value in enumerate(dict.fromkeys(known_categories.get(name, []) + values))
            }
            if list(merged) != values:
                self.index_maps[column] = np.array([*(merged[value] for value in values), len(merged)], np.int64)
                categories[name] = list(merged)
        features = [name for name in kinds if name not in coded]
        self.schema = Schema(task, features, categories, classes, len(classes) if task == "multiclass" else 1)

    def decode(self, payloads: Sequence[memoryview], rows: int) -> tuple[Batch, dict[str, Any]]:
        """Returns all rows of a request and, for each column that lacks a number, the mask of those rows."""
        features, codes, labels, *raw = payloads
        indices: Any = np.frombuffer(codes, np.uint32).reshape(rows, len(codes) // 4 // rows)
        # The raw columns come first.
        indices = indices[:, indices.shape[1] - len(self.unknown_indices) :]
        batch = {
            "features": np.frombuffer(features, np.float32).reshape(rows, len(self.schema.features)),
            "categories": np.minimum(indices, self.unknown_indices),
        }
        for column, index_map in self.index_maps.items():
            batch["categories"][:, column] = index_map[batch["categories"][:, column]]
        if len(labels):
            target, batch["weight"] = np.frombuffer(labels, np.float32).reshape(rows, 2).T
            if self.schema.task != "custom":
                batch["target"] = target.astype(np.int64) if self.schema.task == "multiclass" else target
        is_finite = np.isfinite(batch["features"])
        names = self.schema.features
        missing = {
            f"feature `{names[index]}`": ~is_finite[:, index] for index in np.flatnonzero(~is_finite.all(axis=0))
        }
        columns = [column for name, column in self.raw_columns.items() if len(labels) or name not in self.targets]
        for raw_column, lengths, data in zip(columns, raw[::2], raw[1::2], strict=True):
            name = raw_column["name"]
            batch[name], is_missing = _decode_column(raw_column, _split_values(lengths, data))
            if is_missing.any():
                missing[f"a number of column `{name}`"] = is_missing
        return batch, missing

    def select_inputs(self, batch: Batch) -> Batch:
        """Returns a batch without its targets and weights, which a forward pass must not read."""
        return {name: values for name, values in batch.items() if name != "weight" and name not in self.targets}


def _split_values(lengths: memoryview, data: memoryview) -> list[bytes | None]:
    values: list[bytes | None] = []
    end = 0
    for length in np.frombuffer(lengths, np.uint32).tolist():
        values.append(None if length == NULL_LENGTH else bytes(data[end : (end := end + length)]))
    return values


def _decode_column(column: dict[str, Any], values: list[bytes | None]) -> tuple[Any, Any]:
    """Returns an array of numbers, or else of objects, and the mask of the rows with a missing number."""
    kind = column.get("number_type")
    if kind and not any(value and value.startswith(_LIST_MARK) for value in values):
        parse = int if kind == "int64" else float
        numbers = np.array([parse(_BOOLEANS.get(value, value)) if value else 0 for value in values], kind)
        return numbers, ~np.isfinite(numbers) | [value is None for value in values]
    objects: Any = np.full(len(values), None, object)
    for row, value in enumerate(values):
        if value is not None and kind:
            objects[row] = _decode_numbers(column["name"], np.frombuffer(value[1:], np.float64), kind)
        elif value is not None and column["is_text"]:
            objects[row] = json.loads(value[1:]) if value.startswith(_LIST_MARK) else value.decode()
        else:
            objects[row] = value
    return objects, np.array([bool(kind) and value is None for value in objects])


def _decode_numbers(name: str, numbers: Any, kind: str) -> Any:
    if not np.isfinite(numbers).all():
        return None
    # A list has passed through 64-bit floats, which may have rounded a larger integer.
    if kind == "int64" and len(invalid := numbers[(numbers != np.rint(numbers)) | (np.abs(numbers) >= 2**53)]):
        raise UserError(
            f"a list in `{name}` has the value {invalid[0]}, which is not an integer below 2^53; "
            "convert it in `prepare`, or name the column in `float_columns`"
        )
    return numbers.astype(kind)


def take_rows(batch: Batch, rows: Any) -> Batch:
    """Returns the rows that a slice or an array of indices selects."""
    return {name: values[rows] for name, values in batch.items()}
