"""Bisection of a call that has failed, to name the row on which the user's network fails."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from .network_adapter import ChangedParametersError, NetworkAdapter
from .network_batches import Batch, take_rows
from .protocol import ContextError, Request


def describe_row(request: Request, row: int) -> str | None:
    """Returns a phrase with the key of a request's row, if the host knows it."""
    answer = request.call_host({"describe_row": int(row)})
    return f"the row with {bytes(answer[0]).decode()}" if answer else None


@contextlib.contextmanager
def name_failing_row(
    request: Request, network: NetworkAdapter, batch: Batch, compute: Callable[[Batch], Any], rows: Any = None
) -> Iterator[None]:
    """Adds a row to the report of an exception, if `compute` raises the same kind for that row and not for all.

    `rows` has the positions in the request that the enclosed code uses, by default all of them.
    """
    try:
        yield
    except ChangedParametersError:
        raise
    except Exception as error:
        rows = np.arange(len(batch["features"])) if rows is None else rows
        block_rows: int = request.arguments["block_rows"]
        kind = _find_kind(error)

        def try_rows(selected: Any) -> type | None:
            for start in range(0, len(selected), block_rows):
                block = selected[start : start + block_rows]
                # Batch normalization needs two rows, and with `drop_last` the module may rely on their number.
                count = block_rows if network.options.get("drop_last") else max(len(block), min(block_rows, 2))
                try:
                    compute(take_rows(batch, np.resize(block, count)))
                except Exception as other:
                    return _find_kind(other)
            return None

        # A model server, for example, knows no keys, so a search would only delay its answer.
        if describe_row(request, rows[0]) and (row := _bisect(rows, try_rows, kind)) is not None:
            raise ContextError(f"in {describe_row(request, row) or 'a single row'}") from error
        raise


def _find_kind(error: BaseException) -> type:
    return _find_kind(error.__cause__) if isinstance(error, ContextError) and error.__cause__ else type(error)


def _bisect(rows: Any, try_rows: Callable[[Any], type | None], kind: type) -> int | None:
    """Returns the first row that fails by itself. If the last one does too, the fault is probably not in the data."""
    suspects = rows
    while len(suspects) > 1:
        left, right = np.array_split(suspects, 2)
        suspects = left if try_rows(left) is kind else right
    is_first_of_many = len(rows) > 1 and suspects[0] == rows[0]
    if try_rows(suspects) is not kind or (is_first_of_many and try_rows(rows[-1:]) is kind):
        return None
    return int(suspects[0])
