"""A minimal YAML writer for job files. It supports mappings, lists, strings, numbers and booleans."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping, Sequence
from typing import Any

_PLAIN = re.compile(r"[A-Za-z_$/.][\w $/.@+()*=<>-]*(?<! )")
"""Matches strings that need no quotes, unless they are reserved words."""

_RESERVED_WORDS = {"true", "false", "yes", "no", "on", "off", "null", "none", "y", "n", ".nan", ".inf"}

_WIDTH = 100


def write(value: Mapping[str, Any]) -> str:
    """Returns a job as YAML text."""
    return "".join(_block(value, 0))


def literal(value: Any) -> Any:
    """Escapes a string so that a job does not read `$name` in it as a parameter."""
    return value.replace("$", "$$") if isinstance(value, str) else value


def _block(value: Mapping[str, Any], depth: int) -> list[str]:
    lines = []
    for name, child in value.items():
        lines.append(f"{'  ' * depth}{_scalar(str(name))}:{_block_value(child, depth)}")
    return lines


def _block_value(value: Any, depth: int) -> str:
    """Formats the value that follows a colon or a dash, including its final newline."""
    indent = "  " * (depth + 1)
    if isinstance(value, str) and "\n" in value and not value.startswith((" ", "\n")) and "\t" not in value:
        chomping = "" if value.endswith("\n") else "-"
        lines = value.removesuffix("\n").split("\n")
        if lines[-1]:
            return f" |{chomping}\n" + "".join(f"{indent}{line}\n" if line else "\n" for line in lines)
    flow = _flow(value)
    if len(indent) + len(flow) <= _WIDTH or not isinstance(value, (Mapping, Sequence)) or isinstance(value, str):
        return f" {flow}\n"
    if isinstance(value, Mapping):
        return "\n" + "".join(_block(value, depth + 1))
    return "\n" + "".join(f"{indent}-{_block_value(item, depth + 1)}" for item in value)


def _flow(value: Any) -> str:
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_scalar(str(name))}: {_flow(child)}" for name, child in value.items()) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(_flow(item) for item in value) + "]"
    return _scalar(value)


def _scalar(value: Any) -> str:
    if isinstance(value, os.PathLike):
        value = os.fspath(value)
    if isinstance(value, str):
        plain = _PLAIN.fullmatch(value) and value.lower() not in _RESERVED_WORDS
        return value if plain else json.dumps(value, ensure_ascii=False)
    if value is None or isinstance(value, (bool, int, float)):
        return json.dumps(value)
    if hasattr(value, "tolist"):  # A NumPy scalar or array.
        return _flow(value.tolist())
    if hasattr(value, "isoformat"):
        return json.dumps(value.isoformat())
    raise TypeError(f"cannot write {value!r} to a job file: unsupported type {type(value).__name__}")
