"""The limits of a function's calls: the rate that the host allows, and retries with exponential backoff."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, TypeVar

from .protocol import Request, UserError

FAULTS = (UserError, MemoryError, ImportError)
"""The exceptions that are faults of the code or of the machine, not of a row."""

_DEFAULT_CONCURRENCY = 16
_FIRST_BACKOFF_SECONDS = 0.5
_MAX_BACKOFF_SECONDS = 30.0
_JITTER = random.SystemRandom()
"""A generator of its own, because the default one is seeded for the user's function."""

_Result = TypeVar("_Result")


class CallLimits:
    """Makes the calls of one request."""

    def __init__(self, request: Request) -> None:
        self._call_host = request.call_host
        self._interval: float | None = request.arguments.get("interval")
        self._retries: int = request.arguments.get("retries") or 0
        self.concurrency: int = request.arguments.get("concurrency") or _DEFAULT_CONCURRENCY
        self._queue: asyncio.Lock | None = None

    def wrap(self, function: Callable[..., _Result]) -> Callable[..., _Result]:
        """Returns a function that waits for its turn, and tries again after an exception."""

        def call(*arguments: Any) -> _Result:
            for attempt in itertools.count():
                for seconds in self._list_waits():
                    time.sleep(seconds)
                try:
                    return function(*arguments)
                except Exception as error:
                    backoff = self._choose_backoff(attempt, error)
                time.sleep(backoff)
            raise AssertionError

        return call if self._interval or self._retries else function

    async def call_async(self, function: Callable[..., Awaitable[Any]], arguments: tuple[Any, ...]) -> Any:
        """Awaits a function within the same limits."""
        for attempt in itertools.count():
            # A process reserves one turn at a time, so that it cannot use many late ones at once.
            self._queue = self._queue or asyncio.Lock()
            async with self._queue:
                for seconds in self._list_waits():
                    await asyncio.sleep(seconds)
            try:
                return await function(*arguments)
            except Exception as error:
                backoff = self._choose_backoff(attempt, error)
            await asyncio.sleep(backoff)

    def _list_waits(self) -> Iterator[float]:
        """Yields the times to sleep, after which it is this caller's turn."""
        while self._interval:
            turn = json.loads(bytes(self._call_host({"kind": "reserve_turn", "interval": self._interval})[0]))
            yield turn["wait"]
            if turn["is_granted"]:
                return

    def _choose_backoff(self, attempt: int, error: Exception) -> float:
        """Returns the time until the next attempt, or raises the error if there is none."""
        if attempt >= self._retries or isinstance(error, FAULTS):
            raise error
        return min(_FIRST_BACKOFF_SECONDS * 2.0**attempt, _MAX_BACKOFF_SECONDS) * _JITTER.uniform(0.5, 1.0)
