"""Spark's parsing of irregular CSV files: each line is a row, whatever its quotes and its number of fields."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from pyspark.sql.types import StringType

from ._engine import Engine
from ._errors import AnalysisError
from ._frame import Column, Frame
from ._text import string


def name_columns(header: Sequence[str]) -> list[str]:
    """Appends the position to empty and repeated names."""
    counts = Counter(name.lower() for name in header)
    return [name if name and counts[name.lower()] == 1 else f"{name or '_c'}{at}" for at, name in enumerate(header)]


def _split_fields(line: str, dialect: Mapping[str, Any]) -> str:
    """Returns an array of fields. One with a stray quote is kept as it is written, up to the next delimiter."""
    delimiter, quote, escape = (f"\\x{{{ord(dialect.get(key, chr(0))):x}}}" for key in ("delimiter", "quote", "escape"))
    content = f"(?:[^{quote}{escape}]|{escape}{quote if escape == quote else '.'})*"
    field = string(f"(?s)({quote}{content}{quote}[^{delimiter}]*|{quote}.*|[^{delimiter}]*){delimiter}")
    quoted = string(f"(?s)^{quote}({content})(?:{quote} *)?$")
    unquoted = (
        f"regexp_replace(regexp_extract(x, {quoted}, 1), {string(f'{escape}([{quote}{escape}])')}, {string('$1')})"
    )
    fields = f"regexp_extract_all(concat({line}, {string(dialect['delimiter'])}), {field}, 1)"
    return f"transform({fields}, x -> if(x RLIKE {quoted}, {unquoted}, nullif(x, '')))"


def parse_lines(engine: Engine, lines: Frame, dialect: Mapping[str, Any], width: int) -> tuple[Frame, str]:
    """Splits the first column into `width` fields, or for 0 into as many as the first line has.

    Also returns SQL for the number of fields that each line really has.
    """
    line, *partitions = lines.columns
    lines = lines.filter(f"{line.sql} RLIKE r'\\S'")
    if "comment" in dialect:
        lines = lines.filter(f"NOT startswith({line.sql}, {string(dialect['comment'])})")
    split = _split_fields(line.sql, dialect)
    first = engine.collect(lines.limit(1).select([Column("line", line.sql), Column("fields", split)])).to_pylist()
    if not first and not width:
        raise AnalysisError("[UNABLE_TO_INFER_SCHEMA] The CSV files are empty. Pass a schema.")
    header = [""] * (width or len(first[0]["fields"]))
    if dialect["header"] and first:
        header = header if width else [name or "" for name in first[0]["fields"]]
        lines = lines.filter(f"{line.sql} != {string(first[0]['line'])}")
    lines, [fields] = lines.compute([split])
    columns = [
        Column(name, f"nullif(get({fields}, {at}), {string(dialect.get('null', ''))})", StringType())
        for at, name in enumerate(name_columns(header))
    ]
    return lines.select([*columns, *partitions]), f"size({fields})"
