"""Asynchronous functions: one event loop for the process, so that a client's connections last from call to call."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Callable
from typing import Any

_open_loop = functools.cache(asyncio.new_event_loop)


def resolve(result: Any) -> Any:
    """Returns the value of a result that may be awaitable. An asynchronous generator becomes an iterator."""
    if inspect.isasyncgen(result):
        result = _collect(result)
    return _open_loop().run_until_complete(result) if inspect.isawaitable(result) else result


def call_in_loop(function: Callable[[], Any]) -> Any:
    """Calls an ordinary function while the event loop is running."""

    async def call() -> Any:
        return function()

    return resolve(call())


async def _collect(parts: AsyncIterator[Any]) -> Any:
    return iter([part async for part in parts])
