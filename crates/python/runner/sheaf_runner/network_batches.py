"""The schema that a user's network is constructed with, and the decoding of the rows that it receives."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

NULL_LENGTH = 0xFFFF_FFFF
LABEL_KEYS = ("target", "weight")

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
        self.raw_columns = {column["name"]: column["is_text"] for column in description["definition"]["raw_columns"]}
        kinds = {feature["name"]: feature["kind"] for feature in description["schema"]["features"]}
        # A raw column is stored as a categorical feature without categories.
        coded = {name: kind["slots"]["names"] for name, kind in kinds.items() if "slots" in kind}
        categories = {name: values for name, values in coded.items() if name not in self.raw_columns}
        self.is_category = np.array([name in categories for name in coded], bool)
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

    def decode(self, payloads: Sequence[memoryview], rows: int) -> Batch:
        """Returns all rows of a request."""
        features, codes, labels, *raw = payloads
        indices = np.frombuffer(codes, np.uint32).reshape(rows, len(self.is_category))[:, self.is_category]
        batch = {
            "features": np.frombuffer(features, np.float32).reshape(rows, len(self.schema.features)),
            "categories": np.minimum(indices, self.unknown_indices),
        }
        for column, index_map in self.index_maps.items():
            batch["categories"][:, column] = index_map[batch["categories"][:, column]]
        if len(labels):
            target, batch["weight"] = np.frombuffer(labels, np.float32).reshape(rows, 2).T
            batch["target"] = target.astype(np.int64) if self.schema.task == "multiclass" else target
        for (name, is_text), lengths, data in zip(self.raw_columns.items(), raw[::2], raw[1::2], strict=True):
            batch[name], end = np.full(rows, None, object), 0
            for row, length in enumerate(np.frombuffer(lengths, np.uint32).tolist()):
                if length != NULL_LENGTH:
                    value, end = bytes(data[end : end + length]), end + length
                    batch[name][row] = value.decode() if is_text else value
        return batch


def take_rows(batch: Batch, rows: Any) -> Batch:
    """Returns the rows that a slice or an array of indices selects."""
    return {name: values[rows] for name, values in batch.items()}


def select_inputs(batch: Batch) -> Batch:
    """Returns a batch without its labels, which a forward pass must not read."""
    return {name: values for name, values in batch.items() if name not in LABEL_KEYS}
