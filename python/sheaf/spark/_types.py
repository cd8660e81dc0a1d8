"""Conversions between Spark's types, Arrow's types and DDL."""

from __future__ import annotations

import json

import pyarrow as pa
from pyspark.sql import types as t

from ._errors import ParseError, UnsupportedError
from ._text import Token, quote, to_text, tokenize, word_at
from ._worker import find_spark_type

_SIMPLE_TYPES: dict[str, t.DataType] = {
    name: kind
    for names, kind in {
        "boolean": t.BooleanType(),
        "tinyint byte": t.ByteType(),
        "smallint short": t.ShortType(),
        "int integer": t.IntegerType(),
        "bigint long": t.LongType(),
        "float real": t.FloatType(),
        "double": t.DoubleType(),
        "string varchar": t.StringType(),
        "binary": t.BinaryType(),
        "date": t.DateType(),
        "timestamp timestamp_ltz": t.TimestampType(),
        "timestamp_ntz": t.TimestampNTZType(),
        "void": t.NullType(),
    }.items()
    for name in names.split()
}
_JOB_TYPES = {
    "boolean": "bool",
    "tinyint": "int8",
    "smallint": "int16",
    "int": "int32",
    "bigint": "int64",
    "float": "float32",
    "double": "float64",
    "string": "utf8",
    "timestamp": "timestamp_us_utc",
    "timestamp_ntz": "timestamp_us",
}


def from_arrow_type(kind: pa.DataType) -> t.DataType:
    """Returns the Spark type of a column of the engine."""
    if pa.types.is_interval(kind):
        raise UnsupportedError("a column of intervals with months", "add the interval to a date in the same expression")
    return find_spark_type(kind)


def type_sql(kind: t.DataType) -> str:
    """Returns a type as it is written in a cast."""
    match kind:
        case t.UserDefinedType():
            return type_sql(kind.sqlType())
        case t.ArrayType():
            return f"array<{type_sql(kind.elementType)}>"
        case t.MapType():
            return f"map<{type_sql(kind.keyType)}, {type_sql(kind.valueType)}>"
        case t.StructType():
            return f"struct<{', '.join(f'{quote(field.name)}: {type_sql(field.dataType)}' for field in kind)}>"
    if kind not in _SIMPLE_TYPES.values() and not isinstance(kind, t.DecimalType | t.DayTimeIntervalType):
        raise UnsupportedError(f"the type {kind.simpleString()}")
    return kind.simpleString()


def list_field_names(kind: t.DataType) -> list[str]:
    """Returns the names of the struct fields at all levels of a type, in lower case."""
    return [token.word for token in tokenize(type_sql(kind)) if token.text.startswith("`")]


def job_type(kind: t.DataType) -> str:
    """Returns a type as it is written in the `returns` of a job file."""
    match kind:
        case t.UserDefinedType():
            return job_type(kind.sqlType())
        case t.ArrayType():
            return f"list({job_type(kind.elementType)})"
        case t.MapType():
            return f"map({job_type(kind.keyType)}, {job_type(kind.valueType)})"
        case t.StructType():
            fields = ('"{}" {}'.format(field.name.replace('"', '""'), job_type(field.dataType)) for field in kind)
            return f"struct({', '.join(fields)})"
    return _JOB_TYPES.get(type_sql(kind), type_sql(kind))


def parse_type(text: str) -> t.DataType:
    """Parses a type or a list of fields, in DDL or JSON."""
    if text.lstrip().startswith(("{", '"')):
        return t._parse_datatype_json_value(json.loads(text))
    tokens = tokenize(text)
    try:
        kind = _take_type(tokens) if word_at(tokens, 1) in ("", "<", "(") else _take_fields(tokens)
        if tokens:
            raise ValueError(to_text(tokens))
    except (IndexError, ValueError) as error:
        raise ParseError(f"[PARSE_SYNTAX_ERROR] Invalid type or schema: {text}") from error
    return kind


def parse_schema(text: str) -> t.StructType:
    """Parses a schema. Another type becomes the only column, `value`."""
    kind = parse_type(text)
    return kind if isinstance(kind, t.StructType) else t.StructType().add("value", kind)


def _accept(tokens: list[Token], *words: str) -> bool:
    is_next = tuple(token.word for token in tokens[: len(words)]) == words
    if is_next:
        del tokens[: len(words)]
    return is_next


def _take_fields(tokens: list[Token]) -> t.StructType:
    schema = t.StructType()
    while not schema.fields or _accept(tokens, ","):
        name = tokens.pop(0).name
        _accept(tokens, ":")
        kind = _take_type(tokens)
        nullable = not _accept(tokens, "not", "null")
        schema.add(name, kind, nullable, {"comment": tokens.pop(0).text[1:-1]} if _accept(tokens, "comment") else None)
    return schema


def _take_type(tokens: list[Token]) -> t.DataType:
    name = tokens.pop(0).word
    if name in ("array", "map", "struct") and _accept(tokens, "<"):
        kind = _take_fields(tokens) if name == "struct" else _take_type(tokens)
        if name == "map" and not _accept(tokens, ","):
            raise ValueError(name)
        if name != "struct":
            kind = t.MapType(kind, _take_type(tokens)) if name == "map" else t.ArrayType(kind)
        if not _accept(tokens, ">"):
            raise ValueError(name)
        return kind
    sizes = [int(size.text) for size in tokens.pop(0).children[::2]] if word_at(tokens, 0) == "(" else []
    if name in ("decimal", "dec", "numeric"):
        return t.DecimalType(*sizes)
    if name not in _SIMPLE_TYPES:
        raise UnsupportedError(f"the type {name}")
    return _SIMPLE_TYPES[name]
