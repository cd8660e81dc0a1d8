"""Reads the fitted parameters of a model from the file that `sheaf models export --format sheaf` writes."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from ._versions import check_format

_EXPORT_FORMAT = 1
_MODEL_FORMAT = 2


@dataclass(frozen=True)
class LinearTerms:
    """The terms of a linear model on the scale of its input, with one row for each score."""

    names: list[str]
    coefficients: list[list[float]]
    intercepts: list[float]
    is_sparse: bool


def read_export(exported: bytes) -> dict[str, Any]:
    """Returns the model's record and documents."""
    packed: dict[str, Any] = json.loads(exported)
    check_format("the exported model", packed["sheaf_model"], _EXPORT_FORMAT)
    return packed


def read_artifact(exported: bytes) -> dict[str, Any]:
    """Returns the stored feature pipeline and model."""
    packed = read_export(exported)
    artifact: dict[str, Any] = json.loads(packed["documents"][packed["record"]["artifact"]])
    check_format("the model", artifact.get("format_version", 1), _MODEL_FORMAT)
    return artifact


def linear_terms(artifact: dict[str, Any]) -> LinearTerms:
    """Returns all terms of a linear model of any task. For a wide model, the registry lists only the largest."""
    names: list[str] = []
    shifts: list[float] = []
    scales: list[float] = []
    is_sparse = False
    for feature in artifact["pipeline"]["schema"]["features"]:
        name, ((kind, details),) = feature["name"], feature["kind"].items()
        if kind == "numeric":
            own = [name]
        elif kind == "sparse":
            own = [f"{name}[{index}]" for index in range(details["width"])]
        else:
            own = [f"{name}={category}" for category in details["names"]]
        is_sparse |= kind == "sparse"
        names += own
        shifts += [details.get("shift", 0.0)] * len(own)
        scales += [details.get("scale", 1.0)] * len(own)

    model = artifact["model"]
    if "conformal" in model:
        model = model["conformal"]["model"]
    if "softmax" in model:
        stored = list(zip(model["softmax"]["intercepts"], model["softmax"]["coefficients"], strict=True))
    else:
        members = model["one_vs_rest"]["members"] if "one_vs_rest" in model else [model]
        stored = [(member["linear"]["intercept"], member["linear"]["coefficients"]) for member in members]

    # The stored coefficients apply to `(x - shift) * scale`.
    coefficients, intercepts = [], []
    for intercept, row in stored:
        coefficients.append([value * scale for value, scale in zip(row, scales, strict=True)])
        for value, shift in zip(coefficients[-1], shifts, strict=True):
            intercept -= value * shift
        intercepts.append(intercept)
    return LinearTerms(names, coefficients, intercepts, is_sparse)
