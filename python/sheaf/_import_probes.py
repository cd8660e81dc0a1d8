"""Checks an import: scores probe rows with the imported model and the original object, and compares the predictions.

The rows hold values on both sides of split thresholds, every category, missing values and unseen categories.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

import numpy as np
import pyarrow as pa

from ._program import InvalidJob

_MIN_ROWS = 256
# Wide models get fewer values for each numeric column, so that the rows have about this many cells.
_MAX_CELLS = 4_000_000
# The fraction of a column's cells that are missing, or unseen, in the rows that test these.
_REPLACED_SHARE = 0.25
_ARROW_TYPES = {"utf8": pa.string(), "bool": pa.bool_(), "int64": pa.int64(), "uint64": pa.uint64()}

ProbeRows = list[Any]
"""One array for each input column: float64 with NaN for missing values, or objects with None."""


@dataclass
class InputHints:
    """What only the original object knows about one of its inputs."""

    # A value that the object accepts, for a column that the imported model does not read.
    example: Any = 0.0
    # What the object expects in place of a missing category.
    missing_marker: Any = float("nan")
    # Numbers that it treats specially.
    special_values: list[float] = field(default_factory=list)


@dataclass
class ProbeColumn:
    """An input of the imported model."""

    name: str
    # None if the imported model does not read the column.
    type: str | None
    categories: list[Any]
    thresholds: list[float]
    typical: list[float]
    is_pandas_category: bool
    # Whether the user named the categories, so that the original object takes their codes.
    is_given: bool
    hints: InputHints


class OriginalModel(Protocol):
    """The object that is imported."""

    # The largest relative difference that is attributed to rounding.
    tolerance: float
    # Whether its file keeps the thresholds exactly, so that values next to them can be compared.
    has_exact_thresholds: bool

    def predict(self, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        """Returns the prediction, or the probability of each class, for each row."""

    def predict_class(self, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        """Returns the index of each row's class, or None if the object does not predict classes."""


def plain_value(value: Any) -> Any:
    """Turns a NumPy scalar into the Python value."""
    return value.item() if isinstance(value, np.generic) else value


def value_text(value: Any) -> str:
    """Returns a class or category formatted as the `sheaf` command prints it."""
    plain = plain_value(value)
    if isinstance(plain, bool):
        return str(plain).lower()
    return str(int(plain)) if isinstance(plain, float) and plain.is_integer() else str(plain)


def read_columns(report: dict[str, Any], given: set[str], hints: dict[int, InputHints]) -> list[ProbeColumn]:
    """Reads the inputs from the output of `models import --probe-values`."""
    types = dict(report["columns"])
    parsers: dict[str, Callable[[str], Any]] = {"utf8": str, "bool": "true".__eq__, "float64": float}
    columns = []
    for at, name in enumerate(report["matrix_columns"]):
        values = report["probe_values"].get(name, {})
        categories = [parsers.get(types[name], int)(text) for text in values.get("categories", [])]
        numbers = values.get("thresholds", []), values.get("typical", [])
        flags = values.get("is_pandas_category", False), name in given and name in types
        columns.append(ProbeColumn(name, types.get(name), categories, *numbers, *flags, hints.get(at, InputHints())))
    return columns


def verify_import(
    original: OriginalModel,
    columns: list[ProbeColumn],
    classes: list[str],
    score: Callable[[pa.Table], pa.Table],
    sample: pa.Table | None,
) -> None:
    """Raises InvalidJob unless `score` predicts what the original does, for the probe rows and the user's sample."""
    with warnings.catch_warnings():
        # Libraries warn about unseen categories, overflows and absent column names, all of which are intended here.
        warnings.simplefilter("ignore")
        rows = _build_rows(original, columns)
        if sample is not None:
            rows = _concatenate([rows, [_read_sample(column, sample) for column in columns]])
        try:
            expected = np.asarray(original.predict(columns, rows), dtype=np.float64)
            expected_classes = original.predict_class(columns, rows) if classes else None
        except (TypeError, ValueError) as error:
            message = f"the import cannot be checked, because the model rejects the probe rows: {error}"
            raise InvalidJob(f"{message}\n  hint: import its file instead, and compare the predictions") from error
    used = [(column, values) for column, values in zip(columns, rows, strict=True) if column.type]
    arrays = [pa.array(values, _ARROW_TYPES.get(column.type or ""), from_pandas=True) for column, values in used]
    scored = score(pa.table(arrays, names=[column.name for column, _ in used]))
    names = [name for name in scored.column_names if name.startswith("probability")] or ["prediction"]
    found = np.column_stack([scored[name].to_numpy() for name in names])
    expected = expected.reshape(len(found), -1)
    if found.shape[1] > expected.shape[1] == 1:
        # XGBoost's `multi:softmax` predicts only the class.
        expected_classes, expected = expected[:, 0], found
    elif found.shape[1] == 1:
        expected = expected[:, -1:]
    finite = np.abs(expected[np.isfinite(expected)])
    # Sums that nearly cancel have the rounding error of their terms, so small predictions get an absolute tolerance.
    scale = 1.0 if classes else float(np.median(finite)) if finite.size else 0.0
    differs = ~np.isclose(found, expected, original.tolerance, original.tolerance * scale, equal_nan=True).all(axis=1)
    _reject_differences(differs, expected.squeeze().tolist(), found.squeeze().tolist(), used)
    if expected_classes is not None:
        # The class of a row whose two highest probabilities are equal up to rounding is not compared.
        ranked = np.sort(found if found.shape[1] > 1 else np.hstack([1 - found, found]), axis=1)
        is_clear = ranked[:, -1] - ranked[:, -2] > 4 * original.tolerance
        theirs = [classes[int(number)] for number in expected_classes]
        ours = [value_text(label) for label in scored["prediction"].to_pylist()]
        _reject_differences(is_clear & (np.array(theirs) != np.array(ours)), theirs, ours, used)


def _reject_differences(differs: Any, expected: Any, found: Any, used: list[tuple[ProbeColumn, Any]]) -> None:
    if not differs.any():
        return
    at = int(np.argmax(differs))
    cells = [f"{column.name}={plain_value(values[at])!r}" for column, values in used[:12]]
    row = ", ".join(cells + ["…"] * (len(used) > len(cells)))
    raise InvalidJob(
        f"the imported model differs from the original on {differs.sum()} of {len(differs)} probe rows, so it was not "
        f"registered: for {row} the original predicts {expected[at]} and the import {found[at]}\n"
        "  hint: the model has a step, option or method that the import does not reproduce; remove it and train "
        "again, or keep scoring the model with its own library"
    )


def _make_array(column: ProbeColumn, values: Any) -> Any:
    is_numeric = column.type == "float64" or (column.type is None and isinstance(column.hints.example, float))
    return np.array(values, dtype=np.float64 if is_numeric else object)


def _read_sample(column: ProbeColumn, sample: pa.Table) -> Any:
    if column.type is None:
        return _make_array(column, [column.hints.example] * sample.num_rows)
    values = [None if value != value else value for value in sample[column.name].to_pylist()]
    if column.type in ("int64", "uint64"):
        values = [int(value) if isinstance(value, float) and value.is_integer() else value for value in values]
    return _make_array(column, values)


def _concatenate(groups: list[ProbeRows]) -> ProbeRows:
    return [np.concatenate(parts) for parts in zip(*groups, strict=True)]


def _list_values(column: ProbeColumn, is_exact: bool, limit: int, random: Any) -> Any:
    """Returns the values that a column takes in the rows without missing values and unseen categories."""
    if column.type is None:
        return [column.hints.example]
    if column.categories or column.type != "float64":
        return column.categories or {"utf8": [""], "bool": [False, True]}.get(column.type, [0])
    special = [0.0, *column.hints.special_values]
    # Thresholds at infinity only separate missing values, and LightGBM reads values next to 0 as 0.
    thresholds = np.array([0.0 if abs(x) < 1e-30 else x for x in column.thresholds if abs(x) < 1e37])
    if not thresholds.size:
        low, high = min(column.typical, default=-1.0), max(column.typical, default=1.0)
        return [*special, *((low + high) / 2 + (high - low) / 2 * random.normal(size=16))]
    margin = 1 + np.abs(thresholds).max() / 4
    bounds = np.concatenate([[thresholds[0] - margin], thresholds, [thresholds[-1] + margin]])
    values = ((bounds[1:] + bounds[:-1]) / 2)[np.diff(bounds) > 1e-4 * np.abs(bounds[1:])]
    if is_exact:
        for exact in (thresholds[thresholds != 0], thresholds[thresholds != 0].astype(np.float32)):
            values = np.concatenate([values, exact, np.nextafter(exact, np.inf), np.nextafter(exact, -np.inf)])
    return [*(special if is_exact else special[1:]), *random.permutation(np.unique(values))[:limit]]


def _make_unseen(column: ProbeColumn) -> Any:
    # XGBoost 3.2 mistakes an unseen category for the next known one in sort order, unless it sorts last.
    return max(column.categories) + ("?" if column.type == "utf8" else 1)


def _build_rows(original: OriginalModel, columns: list[ProbeColumn]) -> ProbeRows:
    random = np.random.default_rng(0)
    limit = max(_MIN_ROWS, _MAX_CELLS // len(columns))
    choices = [_make_array(one, _list_values(one, original.has_exact_thresholds, limit, random)) for one in columns]
    count = max(_MIN_ROWS, *map(len, choices))
    # Each value appears at least once, in a random combination with those of the other columns.
    complete = [values[random.permutation(count) % len(values)] for values in choices]
    missing = {at: None for at, column in enumerate(columns) if column.type}
    unseen = {
        at: _make_unseen(column)
        for at, column in enumerate(columns)
        if column.categories and column.type != "bool" and not column.is_given
    }
    groups = [complete]
    for replacements in (missing, unseen):
        accepted = _select_accepted(original, columns, complete, replacements)
        if accepted:
            group = [values[:_MIN_ROWS].copy() for values in complete]
            for at, value in accepted.items():
                group[at][random.random(_MIN_ROWS) < _REPLACED_SHARE] = value
            groups.append(group)
    return _concatenate(groups)


def _select_accepted(
    original: OriginalModel, columns: list[ProbeColumn], rows: ProbeRows, replacements: dict[int, Any]
) -> dict[int, Any]:
    """Returns the replacements that the original has a prediction for. A linear model rejects missing values."""

    def is_accepted(some: dict[int, Any]) -> bool:
        row = [values[:2].copy() for values in rows]
        for at, value in some.items():
            row[at][0] = value
        try:
            original.predict(columns, row)
        except (TypeError, ValueError):
            return False
        return True

    if not replacements or is_accepted(replacements):
        return replacements
    # Columns with the same preprocessing behave the same, so testing a sample of them is enough for a wide model.
    step = len(replacements) // _MIN_ROWS + 1
    return {at: value for at, value in list(replacements.items())[::step] if is_accepted({at: value})}
