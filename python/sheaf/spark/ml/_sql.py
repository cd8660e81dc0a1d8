"""SQL expressions for fitted constants and for checks of values."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from .._text import string

NAN = "double('nan')"


def number(value: float) -> str:
    """Returns a DOUBLE literal."""
    return f"({float(value)!r}D)" if math.isfinite(value) else f"double('{float(value)}')"


def constant_array(values: Iterable[Any]) -> str:
    """Returns an array of strings or of doubles, which counts as one term of a query however long it is."""
    values = list(values)
    if not values:
        return "array()"
    if isinstance(values[0], str):
        return f"from_json({string(json.dumps(values, ensure_ascii=False))}, 'array<string>')"
    return f"CAST(split('{','.join(repr(float(value)) for value in values)}', ',') AS ARRAY<DOUBLE>)"


def constant_lookup(mapping: Mapping[Any, Any], key: str) -> str:
    """Returns the value for a key, or null."""
    if not mapping:
        return "double(NULL)"
    return f"try_element_at(map_from_arrays({constant_array(mapping)}, {constant_array(mapping.values())}), {key})"


def fail(message: str, value: str) -> str:
    """Returns an expression that fails the query. `value` takes the place of the last `{}` in the message."""
    before, _, after = message.rpartition("{}")
    return f"raise_error(concat({string(before)}, coalesce(string({value}), 'NULL'), {string(after)}))"


def require(condition: str, value: str, message: str) -> str:
    """Returns `value`, and fails for a row in which the condition is not true."""
    return f"if({condition}, {value}, {fail(message, value)})"


def add_up(terms: Sequence[str]) -> str:
    """Returns a sum as a balanced tree, which stays below the limit on nested operators."""
    if len(terms) <= 8:
        return f"({' + '.join(terms) or '0D'})"
    return f"({add_up(terms[: len(terms) // 2])} + {add_up(terms[len(terms) // 2 :])})"


def array_sum(values: str) -> str:
    """Returns the sum of an array."""
    return f"aggregate({values}, 0D, (total, term) -> total + term)"


def array(items: Iterable[str]) -> str:
    """Returns an array of expressions."""
    return f"array({', '.join(items)})"


def argmax(items: Sequence[str]) -> str:
    """Returns the position of the first largest item, as a DOUBLE."""
    if len(items) == 2:
        return f"if({items[1]} > {items[0]}, 1D, 0D)"
    return f"double(array_position({array(items)}, array_max({array(items)})) - 1)"


def log_gamma(x: str) -> str:
    """Returns ln Γ(x) for a positive x, by Stirling's series at x + 8. The error is below 1e-9."""
    z = f"({x} + 8D)"
    series = f"(1 / 12D - (1 / 360D - 1 / (1260 * {z} * {z})) / ({z} * {z})) / {z}"
    shift = " * ".join(f"({x} + {step}D)" for step in range(8))
    return f"(({z} - 0.5D) * ln({z}) - {z} + {number(math.log(2 * math.pi) / 2)} + {series} - ln({shift}))"


def digamma(x: str) -> str:
    """Returns the derivative of `log_gamma`."""
    z = f"({x} + 8D)"
    series = f"(1 / 12D - (1 / 120D - 1 / (252 * {z} * {z})) / ({z} * {z})) / ({z} * {z})"
    return f"(ln({z}) - 0.5D / {z} - {series} - {add_up([f'1 / ({x} + {step}D)' for step in range(8)])})"
