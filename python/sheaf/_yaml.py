"""Job files as people write them: YAML of mappings, lists, texts, numbers and truth values."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

_PLAIN = re.compile(r"[A-Za-z_$/.][\w $/.@+()*=<>-]*(?<! )")
"""Texts that need no quotes, unless they are words with a meaning of their own."""

_WORDS = {"true", "false", "yes", "no", "on", "off", "null", "none", "y", "n", ".nan", ".inf"}

_WIDTH = 100


def write(value: Mapping[str, Any]) -> str:
    """A job as text."""
    return "".join(_block(value, 0))


def literal(value: Any) -> Any:
    """Escapes a string so that a job does not read `$name` in it as a parameter."""
    return value.replace("$", "$$") if isinstance(value, str) else value


def _block(value: Mapping[str, Any], depth: int) -> list[str]:
    lines = []
    for name, held in value.items():
        lines.append(f"{'  ' * depth}{_scalar(str(name))}:{_held(held, depth)}")
    return lines


def _held(value: Any, depth: int) -> str:
    """What stands behind a colon or a dash, to the end of its last line."""
    indent = "  " * (depth + 1)
    if isinstance(value, str) and "\n" in value and not value.startswith((" ", "\n")) and "\t" not in value:
        keep = "" if value.endswith("\n") else "-"
        lines = value.removesuffix("\n").split("\n")
        if lines[-1]:
            return f" |{keep}\n" + "".join(f"{indent}{line}\n" if line else "\n" for line in lines)
    flow = _flow(value)
    if len(indent) + len(flow) <= _WIDTH or not isinstance(value, (Mapping, Sequence)) or isinstance(value, str):
        return f" {flow}\n"
    if isinstance(value, Mapping):
        return "\n" + "".join(_block(value, depth + 1))
    return "\n" + "".join(f"{indent}-{_held(item, depth + 1)}" for item in value)


def _flow(value: Any) -> str:
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_scalar(str(name))}: {_flow(held)}" for name, held in value.items()) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(_flow(item) for item in value) + "]"
    return _scalar(value)


def _scalar(value: Any) -> str:
    if isinstance(value, str):
        plain = _PLAIN.fullmatch(value) and value.lower() not in _WORDS
        return value if plain else json.dumps(value, ensure_ascii=False)
    if value is None or isinstance(value, (bool, int, float)):
        return json.dumps(value)
    if hasattr(value, "tolist"):  # A NumPy scalar or array.
        return _flow(value.tolist())
    if hasattr(value, "isoformat"):
        return json.dumps(value.isoformat())
    raise TypeError(f"{value!r} cannot stand in a job file")
