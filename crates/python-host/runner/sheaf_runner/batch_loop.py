"""Iterator functions, as in Spark: one call receives all batches of a process, so it loads its model only once."""

from __future__ import annotations

import ast
import inspect
import queue
import textwrap
import threading
from collections.abc import Callable, Iterator
from typing import Any


def is_batch_loop(function: Any, parameter: str) -> bool:
    """Returns whether a generator ends with a `for` loop over a parameter, and yields only in that loop.

    Such a function has finished a batch when it asks for the next one. Any other may hold results back until its input
    ends, so it must be called for each batch.
    """
    function = function if inspect.isroutine(function) else type(function).__call__
    if not inspect.isgeneratorfunction(function):
        return False
    try:
        definition = ast.parse(textwrap.dedent(inspect.getsource(function.__code__))).body[0]
    except (OSError, SyntaxError):
        return False
    loop = definition
    while isinstance(loop, (ast.FunctionDef, ast.With)):
        loop = loop.body[-1]
    uses = [node for node in ast.walk(definition) if isinstance(node, ast.Name) and node.id == parameter]
    is_plain_loop = isinstance(loop, ast.For) and uses == [loop.iter] and not loop.orelse
    return is_plain_loop and _count_yields(loop) == _count_yields(definition)


def _count_yields(tree: ast.AST) -> int:
    return sum(isinstance(node, (ast.Yield, ast.YieldFrom)) for node in ast.walk(tree))


class BatchLoop:
    """Runs a generator in a thread that waits for the next batch. It and its caller never run at the same time."""

    def __init__(self, function: Callable[[Iterator[Any]], Iterator[Any]]) -> None:
        self._function = function
        self._batches: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._pauses: queue.SimpleQueue[BaseException | None] = queue.SimpleQueue()
        self._consume: Callable[[Any], None]
        self.is_running = False

    def start(self) -> None:
        """Runs the code before the loop. This must be repeated after the generator has ended or raised an exception."""
        self.is_running = True
        threading.Thread(target=self._run, daemon=True).start()
        self._wait()

    def process(self, batch: Any, consume: Callable[[Any], None]) -> None:
        """Runs one iteration of the loop, and passes what it yields to `consume`."""
        if self.is_running:
            self._consume = consume
            self._batches.put(batch)
            self._wait()

    def _wait(self) -> None:
        if (error := self._pauses.get()) is not None:
            raise error

    def _receive_batches(self) -> Iterator[Any]:
        while True:
            self._pauses.put(None)
            yield self._batches.get()

    def _run(self) -> None:
        failure = None
        try:
            for part in self._function(self._receive_batches()):
                self._consume(part)
        except BaseException as error:
            failure = error
        self.is_running = False
        self._pauses.put(failure)
