"""The MLflow signature of a model: the names and types of its input and output columns."""

from __future__ import annotations

import json
from typing import Any

import pyarrow as pa

from ._model import Model


def takes_prepared_rows(model: Model) -> bool:
    """Returns whether MLflow passes prepared rows. It passes one frame, which cannot replace several tables."""
    return len(model._file_tables) != 1 or model._table() is None


def infer_signature(model: Model) -> dict[str, str]:
    """Returns the `signature` entry of an MLmodel file."""
    features = dict(model._artifact["pipeline"]["inputs"])
    columns = features
    if not takes_prepared_rows(model):
        # MLflow drops the columns that a signature does not list, so it lists all that the SQL may read.
        table = next(table for table in model.record["tables"] if table["name"] == model._table())
        columns = {column["name"]: column["type"] for column in table["columns"]}

    # pandas holds integers as floats when some are missing, and codes as categories. MLflow's `long` rejects both.
    profile = (model.record.get("profile") or {}).get("columns") or []
    loose = {column["name"] for column in profile if column.get("missing")}
    loose |= set(model.record["job"]["columns"].get("categorical") or [])
    inputs = [_column(name, kind, name in features, name in loose) for name, kind in columns.items()]

    scored = model.scores(pa.table({name: pa.nulls(0) for name in features}))
    outputs = [_column(field.name, str(field.type), True, False) for field in scored.schema]
    return {"inputs": json.dumps(inputs), "outputs": json.dumps(outputs)}


def _column(name: str, kind: str, is_required: bool, is_loose: bool) -> dict[str, Any]:
    """Describes a column whose type is named as in a model's record or in Arrow."""
    if kind in ("utf8", "string"):
        declared = "string"
    elif kind in ("float32", "float64", "double"):
        declared = "double"
    elif kind == "bool" and not is_loose:
        declared = "boolean"
    elif kind.startswith(("int", "uint")) and kind != "uint64" and not is_loose:
        declared = "long"
    else:
        # This includes times: MLflow's `datetime` rejects time zones.
        declared = "any"
    return {"type": declared, "name": name, "required": is_required}
