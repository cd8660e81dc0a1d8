"""Data sources. Sheaf's own CSV and JSON inference differs from Spark's, so both are read as text and converted."""

from __future__ import annotations

import glob
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pyarrow.parquet as pq
from pyspark.sql import types as t

from ._engine import Engine, scan
from ._errors import AnalysisError, UnsupportedError
from ._frame import Column, Frame, SortKey
from ._joins import union
from ._json_schema import infer_json_schema
from ._options import Options, locate
from ._steps import new_id
from ._text import quote, string
from ._types import from_arrow_type, list_field_names, type_sql

_POSITION = "sheaf_row_position"
_INFERRED_TYPES = (t.IntegerType(), t.LongType(), t.DecimalType(38), t.DoubleType(), t.DateType(), t.TimestampType())
_ISO_DATE = r"^\d{4}-\d\d-\d\d$"


def read(engine: Engine, form: str, paths: Sequence[str], schema: t.StructType | None, options: Options) -> Frame:
    """Returns the rows of files."""
    options.ignore("mergeSchema", "samplingRatio", "maxColumns", "maxCharsPerColumn", "compression")
    if not paths:
        raise UnsupportedError(f"the format {form} without a path")
    tables = [{"path": _find(engine, path), "format": form} for path in paths]
    if form == "csv":
        frame = _read_csv(engine, tables, schema, options)
    elif form == "json":
        frame = _read_json(engine, tables, schema, options)
    elif form == "text":
        frame = _read_text(engine, tables, is_whole=options.flag("wholetext"))
    elif form in ("parquet", "orc", "avro", "delta"):
        frame = _concatenate([_restore_vectors(_open(engine, table), table) for table in tables])
        frame = frame.select([_conform(frame, field) for field in schema]) if schema else frame
    else:
        raise UnsupportedError(f"the format {form}", "use parquet, csv, json, text, orc, avro, delta or libsvm")
    options.reject_unused(form)
    return replace(frame, dropped=())


def _find(engine: Engine, path: str) -> str:
    location = locate(path)
    if engine.cluster.is_local and "://" not in location and not (os.path.exists(location) or glob.glob(location)):
        raise AnalysisError(f"[PATH_NOT_FOUND] Path does not exist: {location}.")
    return location


def _open(engine: Engine, table: Mapping[str, Any]) -> Frame:
    """Returns a table as the engine reads it."""
    probe = scan(table, {})
    schema = engine.describe(f"SELECT * FROM {probe.sources[0]}", probe)
    columns = tuple(Column(field.name, new_id(), from_arrow_type(field.type)) for field in schema)
    return _scan_columns(table, columns)


def _restore_vectors(frame: Frame, table: Mapping[str, str]) -> Frame:
    """The engine reads Spark's vectors as dense arrays. The schema of a local Parquet file shows which they are."""
    arrays = [column for column in frame.columns if column.type == t.ArrayType(t.DoubleType())]
    if not arrays or table["format"] not in ("parquet", "delta"):
        return frame
    paths = [*glob.glob(table["path"]), *glob.glob(f"{table['path']}/**/part-*.parquet", recursive=True)]
    file = min((path for path in paths if path.endswith(".parquet") and os.path.isfile(path)), default=None)
    structs = {field.name: field.type for field in (pq.read_schema(file) if file else ()) if field.type.num_fields > 1}
    vectors = [column for column in arrays if column.name in structs]
    return frame.with_columns(
        *(Column(c.name, f"ml_dense({c.sql})", from_arrow_type(structs[c.name])) for c in vectors)
    )


def _scan_columns(table: Mapping[str, Any], columns: tuple[Column, ...]) -> Frame:
    items = {column.sql: quote(column.name) for column in columns}
    if table["format"] == "files":
        return Frame(scan(table, items), columns, (SortKey(columns[0].sql),))
    key = SortKey(new_id(), is_position=True)
    return Frame(scan({**table, "row_position": _POSITION}, items | {key.sql: _POSITION}), columns, (key,))


def _concatenate(frames: list[Frame]) -> Frame:
    names = [column.name for column in frames[0].columns]
    return (
        union([frame.select([frame.column(name) for name in names]) for frame in frames]) if frames[1:] else frames[0]
    )


def _conform(frame: Frame, field: t.StructField) -> Column:
    found = next((column for column in frame.columns if column.is_named(field.name)), Column("", "NULL"))
    if found.type and list_field_names(found.type) != list_field_names(field.dataType):
        raise UnsupportedError(f"reading `{field.name}` with other fields than the files have", "omit the schema")
    return Column(field.name, f"CAST({found.sql} AS {type_sql(field.dataType)})", field.dataType, field.metadata)


def _read_text(engine: Engine, tables: list[dict[str, str]], *, is_whole: bool) -> Frame:
    """Returns a row for each line or file, with the text first and then the partition columns."""
    frame = _concatenate([_open(engine, table | {"format": "files" if is_whole else "text"}) for table in tables])
    if not is_whole:
        return frame
    path, _, content, *partitions = frame.columns
    frame = frame.filter(f"NOT {path.sql} RLIKE '(^|/)_[^=/]*$'")
    return frame.select([Column("value", f"string({content.sql})", t.StringType()), *partitions])


def _read_json(engine: Engine, tables: list[dict[str, str]], schema: t.StructType | None, options: Options) -> Frame:
    frame = _read_text(engine, tables, is_whole=options.flag("multiLine"))
    text, *partitions = frame.columns
    frame = frame.filter(f"{text.sql} RLIKE r'\\S'")
    schema = schema or infer_json_schema(engine, frame, text.sql)
    fields = [field for field in schema if not any(column.is_named(field.name) for column in partitions)]
    # A document is a record or an array of records. A malformed one gives a row of nulls.
    records = f"from_json({text.sql}, {string(type_sql(t.ArrayType(t.StructType(fields))))})"
    frame, _, record = frame.explode(f"coalesce({records}, array(NULL))")
    return frame.select([*(Column(f.name, f"{record}.{quote(f.name)}", f.dataType) for f in fields), *partitions])


def _read_csv(engine: Engine, tables: list[dict[str, str]], schema: t.StructType | None, options: Options) -> Frame:
    dialect = {
        "header": options.flag("header"),
        "delimiter": options.delimiter(),
        "quote": options.get("quote", '"'),
        "escape": options.get("escape", "\\"),
        "comment": options.get("comment"),
        "encoding": options.get("encoding", options.get("charset")),
        "null": options.get("nullValue"),
    }
    dialect = {name: value for name, value in dialect.items() if value != ""}
    frame = _concatenate([_open_as_strings(engine, {**table, "csv": dialect}) for table in tables])
    for option, function in (("ignoreLeadingWhiteSpace", "ltrim"), ("ignoreTrailingWhiteSpace", "rtrim")):
        if options.flag(option):
            strip = str.lstrip if function == "ltrim" else str.rstrip
            frame = frame.select([Column(strip(c.name), f"nullif({function}({c.sql}), '')") for c in frame.columns])
    options.ignore("multiLine", "dateFormat", "timestampFormat")
    if schema is None:
        is_inferred = options.flag("inferSchema")
        types = _infer_types(engine, frame, options) if is_inferred else [t.StringType()] * len(frame.columns)
        schema = t.StructType([t.StructField(c.name, kind) for c, kind in zip(frame.columns, types, strict=True)])
    texts = [column.sql for column in frame.columns] + ["string(NULL)"] * len(schema)
    columns = [
        Column(field.name, _parse(text, field.dataType, options), field.dataType, field.metadata)
        for text, field in zip(texts, schema, strict=False)
    ]
    is_valid = " AND ".join(f"({x} IS NULL OR {c.sql} IS NOT NULL)" for x, c in zip(texts, columns, strict=False))
    match options.get("mode", "PERMISSIVE").upper():
        case "DROPMALFORMED":
            frame = frame.filter(is_valid)
        case "FAILFAST":
            message = f"concat('malformed CSV record: ', concat_ws(',', {', '.join(texts)}))"
            frame = frame.filter(f"CASE WHEN {is_valid} THEN true ELSE boolean(raise_error({message})) END")
    return frame.select(columns)


def _open_as_strings(engine: Engine, table: dict[str, Any]) -> Frame:
    columns = tuple(replace(column, type=t.StringType()) for column in _open(engine, table).columns)
    frame = _scan_columns(table | {"schema": {column.name: "utf8" for column in columns}}, columns)
    # The engine and Spark give different names to columns without one.
    return frame.select(
        [replace(c, name=f"_c{at}") if c.name == f"column_{at + 1}" else c for at, c in enumerate(columns)]
    )


def _parse(text: str, kind: t.DataType, options: Options) -> str:
    """Returns SQL that converts a CSV field, or gives null. Spark's reader is stricter than its casts."""
    cast = f"try_cast({text} AS {type_sql(kind)})"
    match kind:
        case t.IntegralType():
            return f"if({text} = trim({text}), {cast}, NULL)"
        case t.BooleanType():
            return f"CASE lower({text}) WHEN 'true' THEN true WHEN 'false' THEN false END"
        case t.DateType() if pattern := options.get("dateFormat"):
            return f"date(try_to_timestamp({text}, {string(pattern)}))"
        case t.TimestampType() if pattern := options.get("timestampFormat"):
            return f"try_to_timestamp({text}, {string(pattern)})"
    return cast


def _infer_types(engine: Engine, frame: Frame, options: Options) -> list[t.DataType]:
    """Finds the first type that fits each value, and then the type of each column."""
    candidates = [*_INFERRED_TYPES, t.BooleanType(), t.StringType()]

    def classify(text: str) -> str:
        tests = [f"{_parse(text, kind, options)} IS NOT NULL" for kind in candidates]
        tests[2] = f"length({text}) > 18 AND {text} RLIKE r'^[-+]?\\d{{19,38}}$'"
        tests[4] += "" if options.get("dateFormat") else f" AND {text} RLIKE {string(_ISO_DATE)}"
        return f"bit_or(CASE {' '.join(f'WHEN {test} THEN {1 << at}' for at, test in enumerate(tests))} END)"

    masks = engine.collect(frame.aggregate([], [Column(c.name, classify(c.sql)) for c in frame.columns]))
    types: list[t.DataType] = []
    for mask in masks.columns:
        seen = [kind for at, kind in enumerate(candidates) if (mask[0].as_py() or 0) >> at & 1]
        families = (t.NumericType, (t.DateType, t.TimestampType), t.BooleanType)
        is_uniform = seen and any(all(isinstance(kind, family) for kind in seen) for family in families)
        types.append(seen[-1] if is_uniform else t.StringType())
    return types
