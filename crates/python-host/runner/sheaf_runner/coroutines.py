"""Asynchronous functions: one event loop for the process, so that a client's connections last from call to call."""

from __future__ import annotations

import asyncio
import functools
import inspect
from typing import Any

_open_loop = functools.cache(asyncio.new_event_loop)


def resolve(result: Any) -> Any:
    """Returns the value of a result that may be awaitable."""
    return _open_loop().run_until_complete(result) if inspect.isawaitable(result) else result
