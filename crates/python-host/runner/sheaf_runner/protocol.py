"""The interface of handlers, which have the form `def name(request: Request) -> Reply`.

A handler may cache objects in module globals, but its reply must be a pure function of its request.
"""

from __future__ import annotations

import contextlib
import importlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any


def _reject_callback(message: Any, *payloads: Any) -> list[memoryview]:
    raise RuntimeError(f"the request has no host that could answer {message}")


@dataclass
class Request:
    """The input of a handler."""

    arguments: Any = None
    payloads: list[memoryview] = field(default_factory=list)
    bundles: list[Path] = field(default_factory=list)
    code: Path | None = None
    device: str = "cpu"
    call_host: Callable[..., list[memoryview]] = _reject_callback
    """Sends a JSON value and any payloads to the caller's `UserCodeCallback`, and returns its answer."""


@dataclass
class Reply:
    """The output of a handler: a JSON value without NaN or infinity, and C-contiguous buffers."""

    result: Any = None
    payloads: Sequence[Any] = ()


class UserError(Exception):
    """An error that is reported by its message, without a traceback."""


class ContextError(Exception):
    """Adds a line to the report of the exception that caused it."""


@contextlib.contextmanager
def error_context(line: str) -> Iterator[None]:
    """Adds a line to the report of any exception in the block."""
    try:
        yield
    except Exception as error:
        raise ContextError(line) from error


def load_object(reference: str) -> Any:
    """Imports and returns the object that `module:name` refers to."""
    module_name, _, name = reference.partition(":")
    if not module_name or not name:
        raise UserError(f"invalid reference `{reference}`; write it as `module:name`")
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if not f"{module_name}.".startswith(f"{error.name}."):
            raise
        file = module_name.replace(".", "/") + ".py"
        raise UserError(f"module `{module_name}` not found; set `python.code` to the folder that has {file}") from None
    found: Any = module
    for attribute in name.split("."):
        if not hasattr(found, attribute):
            origin = getattr(module, "__file__", None) or "not a file of `python.code`"
            raise UserError(f"module `{module_name}` ({origin}) does not define `{name}`")
        found = getattr(found, attribute)
    return found
