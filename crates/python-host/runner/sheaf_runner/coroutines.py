"""Asynchronous functions: one event loop for the process, so that a client's connections last from call to call."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from .protocol import ContextError

MAX_CONCURRENT_ROWS = 16
"""The number of rows for which one process awaits a function at a time."""

_open_loop = functools.cache(asyncio.new_event_loop)


def resolve(result: Any) -> Any:
    """Returns the value of a result that may be awaitable."""
    return _open_loop().run_until_complete(result) if inspect.isawaitable(result) else result


def describe_input(values: Iterable[Any]) -> ContextError:
    """Returns the context of an exception for one row."""
    return ContextError(f"for the input {', '.join(f'{value!r:.80}' for value in values)}")


def map_concurrently(function: Callable[..., Awaitable[Any]], rows: list[tuple[Any, ...]]) -> list[Any]:
    """Returns the result for each row. After an exception, no further row starts."""
    results: list[Any] = [None] * len(rows)
    pending = list(enumerate(rows))[::-1]
    failures: dict[int, Exception] = {}

    async def work() -> None:
        while pending and not failures:
            index, values = pending.pop()
            try:
                results[index] = await function(*values)
            except Exception as error:
                failures[index] = error

    async def run() -> None:
        await asyncio.gather(*(work() for _ in range(MAX_CONCURRENT_ROWS)))

    resolve(run())
    if failures:
        raise describe_input(rows[min(failures)]) from failures[min(failures)]
    return results
