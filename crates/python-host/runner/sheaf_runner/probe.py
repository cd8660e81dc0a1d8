"""Detection of training/serving skew: a row's result must depend neither on its batch nor on chance."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from .protocol import UserError

PROBE_ROWS = 61
"""The size of a probe. It is odd, so that kernels also take their path for a remainder."""
_TOLERANCE = 1e-4
"""The relative difference that counts as rounding. Matrix products in float32 vary with the shape of the batch."""


def check_rows_are_independent(
    apply: Callable[[pa.Table], pa.Table], rows: pa.Table, result: pa.Table, is_exact: bool
) -> None:
    """Repeats a call on the first and the last rows of a batch, and raises an error if their results change.

    `is_exact` also rejects rounding differences, for callers whose batches depend on the cluster.
    """
    count = max(1, min(PROBE_ROWS, len(rows) // 2))
    first, start = apply(rows.slice(0, count)), len(rows) - count
    if difference := _find_difference(first, apply(rows.slice(0, count)), 0.0):
        raise UserError(
            f"the function is not deterministic: {difference} for the same input; "
            "derive random numbers from the row's values, and do not use the clock or keep state between calls. "
            "A SQL function that samples its answers needs `deterministic: false`"
        )
    before = pa.concat_tables([result.slice(0, count), result.slice(start)])
    after = pa.concat_tables([first, apply(rows.slice(start))])
    if difference := _find_difference(before, after, _TOLERANCE):
        raise UserError(
            f"a row's result depends on the other rows of its batch: {difference} in a smaller batch; "
            "compute statistics over rows in SQL, in a feature step such as `standardize`, or in a group function"
        )
    if is_exact and (difference := _find_difference(before, after, 0.0)):
        raise UserError(
            f"the rounding of a row's result depends on its batch: {difference} in a smaller batch; "
            "annotate the parameters as scalars, or use a Python table or feature step"
        )


def check_nulls_are_isolated(
    apply: Callable[[pa.Table], pa.Table], rows: pa.Table, result: pa.Table, nullable: Sequence[int]
) -> bool:
    """Repeats a call without the rows that have nulls in these columns, and raises an error if the results change.

    Returns whether there were any such rows to compare.
    """
    is_complete = functools.reduce(pc.and_, (rows.column(index).is_valid() for index in nullable))
    before = result.filter(is_complete).slice(0, PROBE_ROWS)
    if not len(before):
        return False
    if difference := _find_difference(before, apply(rows.filter(is_complete).slice(0, PROBE_ROWS)), _TOLERANCE):
        raise UserError(
            f"a row's result depends on the other rows of its batch: {difference} without the rows that have a null; "
            "a null changes the dtype of integers and booleans, so convert the column to one dtype first, "
            "or annotate the parameter as pa.Array"
        )
    return True


def check_group_is_deterministic(first: pa.Table | None, second: pa.Table | None) -> None:
    """Raises an error if two calls for the same group, with the same seeds, have different results."""
    counts = [0 if table is None else len(table) for table in (first, second)]
    difference = None if counts[0] == counts[1] else f"it returned {counts[0]} rows and then {counts[1]}"
    if difference := difference or (first and _find_difference(first, second, 0.0)):
        raise UserError(
            f"the function is not deterministic: {difference} for the same rows; draw random numbers from the default "
            "generator of `random`, NumPy or PyTorch, or seed your own from the key, and keep no state between calls. "
            "A table without `by` that samples its answers needs `deterministic: false`"
        )


def _find_difference(left: pa.Table, right: pa.Table, tolerance: float) -> str | None:
    for name in left.column_names:
        if left[name].equals(right[name]):
            continue
        before, after = _flatten(left[name].to_pylist()), _flatten(right[name].to_pylist())
        if len(before) != len(after):
            return f"`{name}` had {len(before)} values and then {len(after)}"
        # A sum near zero has the rounding error of its terms, whose size the median estimates.
        sizes = sorted(abs(value) for value in before if isinstance(value, float) and math.isfinite(value) and value)
        slack = tolerance * sizes[len(sizes) // 2] if sizes else 0.0
        for a, b in zip(before, after, strict=True):
            if isinstance(a, float) and isinstance(b, float):
                is_equal = math.isclose(a, b, rel_tol=tolerance, abs_tol=slack) or (math.isnan(a) and math.isnan(b))
            else:
                is_equal = a == b
            if not is_equal:
                return f"`{name}` was {a!r:.80} and then {b!r:.80}"
    return None


def _flatten(value: Any) -> list[Any]:
    if not isinstance(value, (list, tuple, dict)):
        return [value]
    return [item for part in (value.values() if isinstance(value, dict) else value) for item in _flatten(part)]
