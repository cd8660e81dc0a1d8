"""Continued training: keeps the meaning that the indices of categories and classes have in exported weights."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from .network_batches import Schema
from .protocol import UserError

_MAX_HEADER_BYTES = 100_000_000
"""The limit of the safetensors format."""


def read_exported_schema(pretrained: Path | None) -> dict[str, Any]:
    """Returns the fields of the `Schema` with which Sheaf exported the weights, or nothing if it did not."""
    for path in sorted(pretrained.glob("*.safetensors")) if pretrained else []:
        with path.open("rb") as file:
            size = int.from_bytes(file.read(8), "little")
            header = file.read(min(size, _MAX_HEADER_BYTES))
        if b'"sheaf"' in header and "sheaf" in (metadata := json.loads(header).get("__metadata__", {})):
            return dict(json.loads(metadata["schema"]))
    return {}


def check_exported_schema(exported: dict[str, Any], schema: Schema) -> None:
    """Rejects weights that have the right shapes, but whose positions stand for other columns or classes."""
    for field, title in (("features", "features"), ("categories", "categorical columns"), ("classes", "classes")):
        old, new = list(exported.get(field, schema[field])), list(schema[field])
        if len(old) == len(new) and old != new:
            was, now = next(pair for pair in zip(old, new, strict=True) if pair[0] != pair[1])
            raise UserError(
                f"`pretrained` was trained with other {title}: it has `{was}` where this job has `{now}`; "
                f"use the same {title}, or give the constructor a parameter `pretrained` and load the weights yourself"
            )


def find_moved_rows(exported: dict[str, Any], schema: Schema, old_rows: int, rows: int) -> dict[int, int] | None:
    """Returns the new position of each row, if a tensor of these lengths has one row per category or class."""
    for name, values in schema.categories.items():
        old = exported.get("categories", {}).get(name, [])
        # New categories are appended, and the last row stands for missing and unknown values.
        if (old_rows, rows) == (len(old) + 1, len(values) + 1):
            return {index: index for index in range(len(old))} | {len(old): len(values)}
    old = exported.get("classes", [])
    if (old_rows, rows) == (len(old), len(schema.classes)):
        return {index: schema.classes.index(name) for index, name in enumerate(old) if name in schema.classes} or None
    return None
