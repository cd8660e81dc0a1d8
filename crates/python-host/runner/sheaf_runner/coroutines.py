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


def construct(constructor: Callable[[], Any]) -> Any:
    """Calls a constructor. If it needs a running event loop, as aiohttp's client does, calls it again in one."""

    async def construct_in_loop() -> Any:
        return constructor()

    try:
        return constructor()
    except RuntimeError as error:
        if "no running event loop" not in str(error):
            raise
    return resolve(construct_in_loop())


async def _collect(parts: AsyncIterator[Any]) -> Any:
    return iter([part async for part in parts])
