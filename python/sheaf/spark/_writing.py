"""Output. Every write is a job of the engine. The local cluster writes what a remote one cannot reach."""

from __future__ import annotations

import os
import re
import tempfile
import warnings
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from pyspark.sql import types as t

from .._cluster import session
from ._config import AUTO_MERGE, OVERWRITE_MODE, USER_METADATA
from ._directories import check_removable, commit_directory
from ._engine import FILES_MARKER, Engine, select_rows
from ._errors import AnalysisError, IllegalArgumentError, PathExistsError, UnsupportedError
from ._frame import SINGLE_PARTITION, Column, Frame
from ._listing import exists, list_files
from ._options import Options
from ._reading import read
from ._settings import get_settings
from ._steps import new_name
from ._text_formats import format_lines
from ._types import job_type

_PARQUET_CODECS = ("none", "uncompressed", "snappy", "gzip", "zstd", "lz4", "lz4_raw")
_DATA_FILE = re.compile(r".*\.(parquet|pq|orc|avro|csv|tsv|json|jsonl|ndjson|txt)(\.(gz|bz2|zst|xz))?", re.IGNORECASE)


@dataclass
class Target:
    """Where and how a frame is written."""

    location: str
    form: str
    mode: str
    """`append`, `overwrite`, `ignore` or `error`."""
    partition_by: Sequence[str]
    options: Options
    text: dict[str, str] | None = None
    """`write.text` of a job file, once the rows are lines."""


def write(engine: Engine, frame: Frame, target: Target) -> bool:
    """Writes a frame. Returns `False` if the mode `ignore` has left the target as it is."""
    if target.form not in ("parquet", "delta", "csv", "json", "text"):
        raise UnsupportedError(f"writing the format {target.form}", "use parquet, delta, csv, json or text")
    if len({column.name.lower() for column in frame.columns}) < len(frame.columns):
        raise AnalysisError("Cannot write two columns of the same name. Rename or drop one.", "COLUMN_ALREADY_EXISTS")
    _check_partitions(engine, frame, target)
    if target.form == "parquet":
        frame = _format_partitions(engine, frame, target)
    elif target.form == "delta":
        report_local_times(engine, frame)
    else:
        frame, target = _convert_to_lines(engine, frame, target)
    settings = _describe_mode(engine, target) | _describe_files(engine, frame, target)
    target.options.reject_unused(target.form)
    is_remote = _is_remote(engine, target.location)
    if target.mode in ("error", "ignore") and _is_taken(engine, target):
        if target.mode == "ignore":
            return False
        raise PathExistsError(target.location)

    output: dict[str, Any] = {"prepared": target.location, "ordered": True, **settings}
    output |= {"text": target.text} if target.text else {"format": target.form}
    if target.partition_by:
        output["partition_by"] = [frame.column(name).name for name in target.partition_by]
    if target.form != "delta":
        output |= {"replaces_any_files": True, "spark": _describe_directory(frame, target)}
    if not is_remote:
        directory = Path(target.location).resolve()
        if target.mode == "overwrite":
            check_removable(directory)
        if not engine.cluster.is_local:
            frame = engine.copy_rows(frame)
            engine = engine.on_local_cluster()
        if target.mode == "overwrite" and directory.is_file():
            _replace_file(engine, frame, output, directory)
            return True
        directory.parent.mkdir(parents=True, exist_ok=True)
        engine.cluster.env([directory.parent])
        output["prepared"] = str(directory)
    if output["mode"] != "overwrite" and output.get("file_types") and (is_remote or os.path.exists(target.location)):
        output["file_types"] = _match_stored_types(engine, output["prepared"], output["file_types"])
    engine.write(select_rows(frame), frame, output)
    return True


def has_path(engine: Engine, location: str) -> bool:
    """Returns whether a location exists, on the cluster that would write it."""
    return exists(engine, location) if _is_remote(engine, location) else os.path.exists(location)


def _is_taken(engine: Engine, target: Target) -> bool:
    """A Delta table can be created in an empty directory. Other files there are no table for `ignore` to keep."""
    if not has_path(engine, target.location):
        return False
    if target.form != "delta" or has_path(engine, f"{target.location.rstrip('/')}/_delta_log"):
        return True
    if os.path.isdir(target.location) and not os.listdir(target.location):
        return False
    if target.mode == "ignore":
        raise UnsupportedError(f"creating a Delta table among the files at {target.location}", "use an empty directory")
    return True


def _replace_file(engine: Engine, frame: Frame, output: dict[str, Any], file: Path) -> None:
    """Exchanges a data file for a finished directory. The engine needs a directory for its lock."""
    if file.stat().st_size and not _DATA_FILE.fullmatch(file.name):
        raise AnalysisError(f"Cannot overwrite {file}, which is not a data file. Remove it, or choose another path.")
    with tempfile.TemporaryDirectory(dir=session().scratch()) as scratch:
        staged = Path(scratch, "output")
        engine.write(select_rows(frame), frame, output | {"prepared": str(staged)})
        commit_directory(staged, file, "overwrite")


def report_local_times(engine: Engine, frame: Frame) -> None:
    """Warns of the `timestamp_ntz` columns that a new Delta table would show at another time of day."""
    if get_settings().zone == "UTC":
        return
    for field in engine.schema(frame):
        if "timestamp_ntz" in field.dataType.simpleString():
            message = f"a Delta table that Sheaf creates stores the timestamp_ntz of `{field.name}` as a time in UTC"
            warnings.warn(f"{message}; cast it to timestamp to keep its time of day in this zone", stacklevel=1)


def _match_stored_types(engine: Engine, location: str, types: dict[str, str]) -> dict[str, str]:
    """Keeps the wider types that a job file or release 0.4.0 has given a directory, so that it stays readable."""
    widened = {name: re.sub(r"^list\(int\d+\)$", "list(int64)", kind) for name, kind in types.items()}
    widened = {name: re.sub(r'\btimestamp_us\b(?!")', "timestamp_us_utc", kind) for name, kind in widened.items()}
    if widened == types or not exists(engine, location):
        return types
    options = Options({"recursiveFileLookup": "true", "pathGlobFilter": "part-*.parquet"})
    [listing] = list_files(engine, [location], options)
    if not listing.largest_size:
        return types

    sample = read(engine, "parquet", [f"{listing.directory}/{listing.files['_path'][0]}"], None, Options({}))
    stored = {column.name: job_type(column.type) for column in sample.columns if column.type and column.name in types}
    return types | {name: kind for name, kind in stored.items() if kind == widened[name]}


def _describe_files(engine: Engine, frame: Frame, target: Target) -> dict[str, Any]:
    """Returns the keys of a job's `write` section for the size, the compression and the types of the files."""
    limit = target.options.get("maxRecordsPerFile", engine.conf["spark.sql.files.maxRecordsPerFile"])
    if not limit.removeprefix("-").isdecimal():
        raise IllegalArgumentError(f"maxRecordsPerFile must be an integer, not {limit}")
    files: dict[str, Any] = {"max_rows": int(limit)} if int(limit) > 0 else {}
    if not target.text:
        codec = target.options.get("compression", engine.conf["spark.sql.parquet.compression.codec"]).lower()
        if codec not in _PARQUET_CODECS:
            raise UnsupportedError(f"the compression {codec}", f"use one of {', '.join(_PARQUET_CODECS)}")
        files["codec"] = codec.replace("none", "uncompressed")
    if target.form != "parquet":
        return {"files": files}

    keys = {name.lower() for name in target.partition_by}
    schema = t.StructType([field for field in engine.schema(frame) if field.name.lower() not in keys])
    if any(isinstance(field.dataType, t.UserDefinedType) for field in schema):
        files["spark_schema"] = t.StructType([t.StructField(field.name, field.dataType) for field in schema]).json()
    types = {field.name: job_type(field.dataType) for field in schema if _is_widened(field.dataType)}
    return {"files": files, "file_types": types}


def _is_widened(kind: t.DataType, *, is_column: bool = True) -> bool:
    """Returns whether the engine may otherwise store another type: 64-bit elements, a time zone or nanoseconds."""
    match kind:
        case t.ArrayType(elementType=element):
            return (is_column and isinstance(element, t.IntegralType)) or _is_widened(element, is_column=False)
        case t.MapType():
            return any(_is_widened(child, is_column=False) for child in (kind.keyType, kind.valueType))
        case t.StructType():
            return any(_is_widened(field.dataType, is_column=False) for field in kind)
    return isinstance(kind, t.TimestampType | t.TimestampNTZType)


def _check_partitions(engine: Engine, frame: Frame, target: Target) -> None:
    """Rejects the partition columns that Spark rejects."""
    keys = [frame.column(name) for name in target.partition_by]
    if keys and all(column in keys for column in frame.columns):
        raise AnalysisError("Cannot partition by all columns. Leave one out.", "ALL_PARTITION_COLUMNS_NOT_ALLOWED")
    for key, kind in zip(keys, engine.types(frame, keys), strict=True):
        if isinstance(kind, t.ArrayType | t.MapType | t.StructType):
            message = f"Cannot partition by `{key.name}` of the type {kind.simpleString()}. Cast it to a string."
            raise AnalysisError(message, "INVALID_PARTITION_COLUMN_DATA_TYPE")


def _format_partitions(engine: Engine, frame: Frame, target: Target) -> Frame:
    """Prints the partition columns of the types that the engine does not put in the names of directories."""
    keys = [frame.column(name) for name in target.partition_by]
    pairs = zip(keys, engine.types(frame, keys), strict=True)
    others = (key for key, kind in pairs if isinstance(kind, t.FractionalType | t.TimestampType | t.TimestampNTZType))
    return frame.with_columns(*(Column(key.name, f"string({key.sql})") for key in others))


def _describe_mode(engine: Engine, target: Target) -> dict[str, Any]:
    """Returns the keys of a job's `write` section that say what happens to existing rows and columns."""
    partitions = target.options.get("partitionOverwriteMode", engine.conf[OVERWRITE_MODE]).lower()
    if partitions not in ("static", "dynamic"):
        raise IllegalArgumentError(f"partitionOverwriteMode must be static or dynamic, not {partitions}")
    is_delta = target.form == "delta"
    settings = _describe_commit(engine, target.options) if is_delta else {}
    replaces_schema = is_delta and target.options.flag("overwriteSchema")
    if is_delta and target.mode in ("error", "ignore"):
        settings["creates_table"] = True
    if target.mode != "overwrite":
        return settings | {"mode": "append" if is_delta or target.mode == "append" else "overwrite"}

    if replaces_schema:
        settings["schema_mode"] = "overwrite"
    if is_delta and (condition := target.options.get("replaceWhere")):
        # As in Spark, the condition takes precedence over the session's setting, but contradicts the writer's option.
        settings["replace_where"] = condition
        partitions = target.options.get("partitionOverwriteMode").lower()
    # A Delta table can have partitions without `partitionBy`.
    if partitions == "dynamic" and (is_delta or target.partition_by):
        return {**settings, "mode": "overwrite_partitions"}
    return settings | {"mode": "overwrite"}


def _describe_commit(engine: Engine, options: Options) -> dict[str, Any]:
    """Returns the keys of a job's `write` section for those options of Delta that apply in every mode."""
    options.ignore("optimizeWrite")
    merges_schema = options.flag("mergeSchema", default=engine.conf[AUTO_MERGE].lower() == "true")
    return label_commit(engine, options) | ({"schema_mode": "merge"} if merges_schema else {})


def label_commit(engine: Engine, options: Options) -> dict[str, Any]:
    """Returns the user's metadata and transaction for a commit to a Delta table."""
    settings: dict[str, Any] = {}
    if text := options.get("userMetadata", engine.conf[USER_METADATA]):
        settings["user_metadata"] = text

    application = options.get("txnAppId")
    version = options.get("txnVersion")
    if application and version.isdecimal():
        settings["transaction"] = {"app_id": application, "version": int(version)}
    elif application or version:
        raise IllegalArgumentError("an idempotent write needs both txnAppId and a txnVersion of at least 0")
    return settings


def _describe_directory(frame: Frame, target: Target) -> dict[str, bool]:
    """Returns the key `spark` of a job's `write` section."""
    # An existing directory without the mark may be a table of release 0.4.0, and remains one.
    is_new = not os.path.exists(target.location) or os.path.exists(os.path.join(target.location, FILES_MARKER))
    return {
        "must_be_new": target.mode in ("error", "ignore"),
        "is_single_file": frame.partition == SINGLE_PARTITION,
        "is_no_table": is_new and target.form == "parquet" and "://" not in target.location,
    }


def _convert_to_lines(engine: Engine, frame: Frame, target: Target) -> tuple[Frame, Target]:
    """Returns the line and the partition columns of each row."""
    keys = [frame.column(name) for name in target.partition_by]
    data = replace(frame, columns=tuple(column for column in frame.columns if column not in keys))
    data, line, header = format_lines(engine, data, target.form, target.options)
    # Spark writes no empty line. A partition must keep its rows, or a dynamic overwrite would not replace it.
    if target.form == "csv" and len(frame.columns) == 1:
        data = data.filter(f"{line} <> ''")
    if target.options.values.get("linesep") == "\r\n":
        target.options.ignore("lineSep")
        line = f"concat({line}, char(13))"
        header = header and f"{header}\r"
    compression = target.options.get("compression", target.options.get("codec", "none")).lower()
    compression = compression.removeprefix("org.apache.hadoop.io.compress.").removesuffix("codec")
    if compression not in ("none", "uncompressed", "gzip"):
        raise UnsupportedError(f"the compression {compression}", "use gzip")
    text = {"extension": target.form.replace("text", "txt") + (".gz" if compression == "gzip" else "")}
    lines = data.select([Column(new_name("line"), line), *(Column(key.name, f"string({key.sql})") for key in keys)])
    return lines, replace(target, text=text | ({"header": header} if header else {}))


def _is_remote(engine: Engine, location: str) -> bool:
    roots = [] if engine.cluster.is_local else engine.cluster_roots
    return "://" in location or any(Path(location).is_relative_to(root) for root in roots)
