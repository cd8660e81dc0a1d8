"""Parts of a job's result as tables."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from ._program import SheafError


def trials(result: Mapping[str, Any]) -> pa.Table:
    """The leaderboard."""
    if "tune" not in result:
        raise SheafError("the job made no search: it has no `tune`, and one learner")
    rows = []
    for trial in result["tune"]["trials"]:
        row = {key: trial[key] for key in ("rank", "trial", "state", "algorithm")} | trial["settings"]
        for name, metric in trial["metrics"].items():
            row |= {name: metric["mean"], f"{name}_std": metric["std"]}
        rows.append(row | {"seconds": trial["seconds"], "error": trial["error"]})
    return _table(rows)


def slices(result: Mapping[str, Any]) -> pa.Table:
    """All slices; the values of a crossing stand with commas, as its columns do."""
    rows = []
    for segment, slicings in result["slices"].items():
        for column, found in slicings.items():
            for one in found:
                value = ",".join("null" if value is None else value for value in one["values"])
                rows.append(
                    {"segment": segment, "column": column, "value": value, "rows": one["rows"]} | one["metrics"]
                )
    return _table(rows)


def _table(rows: list[dict[str, Any]]) -> pa.Table:
    names = dict.fromkeys(name for row in rows for name in row)
    return pa.table({name: _column([row.get(name) for row in rows]) for name in names})


def _column(values: list[Any]) -> pa.Array:
    """Values of several types, such as `["sqrt", 0.5]`, become text."""
    try:
        return pa.array(values)
    except (pa.ArrowInvalid, pa.ArrowTypeError):
        return pa.array([value if value is None or isinstance(value, str) else json.dumps(value) for value in values])
