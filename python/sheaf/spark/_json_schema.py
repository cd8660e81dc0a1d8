"""Spark's schema inference for JSON. The workers blank out all values, so only the distinct shapes are fetched."""

from __future__ import annotations

import json
import re
from typing import Any

from pyspark.sql import types as t

from ._engine import Engine
from ._errors import AnalysisError, UnsupportedError
from ._frame import Frame
from ._text import string

_CONTENT = r'(?:[^"\\]|\\.)*'
_LONG = r"-?(?:[1-8]\d{18}|9[01]\d{17}|\d{1,18})"
_MAX_SHAPES = 1_000_000


def infer_json_schema(engine: Engine, frame: Frame, text: str) -> t.StructType:
    """Returns the schema of the documents in a column."""
    strings = string(f'("{_CONTENT}"\\s*:)|("){_CONTENT}(")')
    # This turns an integer into `#`, or into several if it exceeds 64 bits. It also puts one after each string.
    numbers = string(f'("{_CONTENT}")|{_LONG}')
    shape = f"regexp_replace(regexp_replace({text}, {strings}, '$1$2$3'), {numbers}, '$1#')"
    shapes = engine.query(f"SELECT DISTINCT {shape} AS shape FROM {frame.step.name} LIMIT {_MAX_SHAPES}", frame)
    if len(shapes) == _MAX_SHAPES:
        raise UnsupportedError("inferring the schema of JSON records with a million different shapes", "pass a schema")
    records = []
    for blanked in shapes[0].to_pylist():
        try:
            document = json.loads(re.sub(f'("{_CONTENT}")#|#', lambda found: found[1] or "1", blanked))
        except ValueError as error:
            raise UnsupportedError("malformed JSON records", "set multiLine if a record has several lines") from error
        records += document if isinstance(document, list) else [document]
    schema = _infer(records)
    if not isinstance(schema, t.StructType):
        raise AnalysisError("[UNABLE_TO_INFER_SCHEMA] The files do not consist of JSON objects. Pass a schema.")
    return schema


def _infer(values: list[Any]) -> t.DataType | None:
    """Returns the common type of blanked values, or `None` for objects without fields, which Spark leaves out."""
    values = [value for value in values if value is not None]
    classes = set(map(type, values))
    if classes == {dict}:
        types = {name: _infer([value.get(name) for value in values]) for name in sorted(set().union(*values))}
        return t.StructType([t.StructField(name, kind) for name, kind in types.items() if kind]) or None
    if classes == {list}:
        element = _infer([item for value in values for item in value])
        return element and t.ArrayType(element)
    if classes == {int}:
        return t.LongType() if max(values) == 1 else t.DecimalType(38)
    if classes in ({float}, {int, float}):
        return t.DoubleType()
    return t.BooleanType() if classes == {bool} else t.StringType()
