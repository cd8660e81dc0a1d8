"""Output. The workers write Parquet and Delta; text formats are streamed to this machine."""

from __future__ import annotations

import contextlib
import gzip
import itertools
import os
import re
import shutil
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.sql import types as t

from .._program import InvalidJob, NotFound
from ._engine import Engine, scan
from ._errors import AnalysisError, UnsupportedError
from ._frame import Column, Frame, SortKey
from ._functions import call_function
from ._options import Options
from ._text import quote, string


@dataclass
class Target:
    """Where and how a frame is written."""

    location: str
    form: str
    mode: str
    """`append`, `overwrite`, `ignore` or `error`."""
    partition_by: Sequence[str]
    options: Options


def write(engine: Engine, frame: Frame, target: Target) -> None:
    """Writes a frame."""
    if target.form not in ("parquet", "delta", "csv", "json", "text"):
        raise UnsupportedError(f"writing the format {target.form}", "use parquet, delta, csv, json or text")
    if len({column.name.lower() for column in frame.columns}) < len(frame.columns):
        raise AnalysisError("[COLUMN_ALREADY_EXISTS] Cannot write two columns of the same name. Rename or drop one.")
    is_remote = _is_remote(engine, target.location)
    is_binary = target.form in ("parquet", "delta")
    if is_binary:
        target.options.ignore("compression", "maxRecordsPerFile")
        target.options.reject_unused(target.form)
    elif is_remote:
        raise UnsupportedError(f"writing {target.form} to {target.location}", "write Parquet, or use a local path")
    if target.mode in ("error", "ignore") and (
        _has_files(engine, target) if is_remote else os.path.exists(target.location)
    ):
        if target.mode == "ignore":
            return
        raise AnalysisError(f"[PATH_ALREADY_EXISTS] Path {target.location} already exists. Use mode('overwrite').")
    if is_remote or target.form == "delta":
        if not _write_by_job(engine, frame, target) and target.mode != "append":
            raise UnsupportedError(f"writing a frame without rows to {target.location}", "check isEmpty() first")
        return
    with tempfile.TemporaryDirectory(dir=engine.folder) as folder:
        staged = Path(folder, "output")
        if not is_binary:
            _write_lines(engine, frame, target, staged)
        elif not engine.cluster.is_local:
            _download_parquet(engine, frame, target, staged)
        elif not _write_by_job(engine, frame, replace(target, location=str(staged), mode="error")):
            staged.mkdir(exist_ok=True)
            if not target.partition_by:
                pq.write_table(engine.collect(frame, 0), staged / "part-00000.parquet")
        _publish(staged, Path(target.location), is_append=target.mode == "append")


def _is_remote(engine: Engine, location: str) -> bool:
    roots = [] if engine.cluster.is_local else engine.cluster_roots
    return "://" in location or any(Path(location).is_relative_to(root) for root in roots)


def _has_files(engine: Engine, target: Target) -> bool:
    step = scan({"path": target.location, "format": "files"}, {})
    try:
        engine.describe(f"SELECT path FROM {step.sources[0]}", step)
    except (NotFound, InvalidJob) as error:
        if isinstance(error, NotFound) or "no data files found" in str(error):
            return False
        raise
    return True


def _select(frame: Frame, columns: Sequence[Column]) -> str:
    items = ", ".join(f"{column.sql} AS {quote(column.name)}" for column in columns)
    return f"SELECT {items} FROM {frame.step.name} {frame.order_by()}"


def _write_by_job(engine: Engine, frame: Frame, target: Target) -> bool:
    """Returns whether there were rows to write."""
    output: dict[str, Any] = {"prepared": target.location, "format": target.form, "ordered": True}
    if target.partition_by:
        output["partition_by"] = [frame.column(name).name for name in target.partition_by]
    if target.mode == "append" or (target.mode, target.form) == ("overwrite", "delta"):
        output["mode"] = target.mode
    if engine.cluster.is_local and "://" not in target.location:
        Path(target.location).parent.mkdir(parents=True, exist_ok=True)
        engine.cluster.env([Path(target.location).parent])
    return engine.write(_select(frame, frame.columns), frame, output)


def _publish(staged: Path, directory: Path, *, is_append: bool) -> None:
    """Moves finished files into place. Earlier output is removed only after the new files are on its file system."""
    (staged / "_sheaf.json").unlink(missing_ok=True)
    (staged / "_SUCCESS").touch()
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".sheaf-", dir=directory.parent) as folder:
        staged = Path(shutil.move(staged, folder))
        if is_append and directory.exists():
            # The number keeps the rows in the order of the writes, and the UUID separates concurrent ones.
            prefix = f"part-{sum(1 for _ in directory.rglob('part-*')):05}-{uuid.uuid4().hex}"
            for file in sorted(staged.rglob("part-*.*")):
                parent = directory / file.parent.relative_to(staged)
                parent.mkdir(parents=True, exist_ok=True)
                file.rename(parent / file.name.replace("part", prefix, 1))
            return
        if directory.exists():
            directory.rename(Path(folder, "replaced"))
        staged.rename(directory)


@contextlib.contextmanager
def _stream(engine: Engine, frame: Frame, columns: Sequence[Column]) -> Iterator[pa.RecordBatchReader]:
    file = engine.download(_select(frame, columns), frame)
    try:
        with pa.OSFile(str(file)) as source:
            yield pa.ipc.open_stream(source)
    finally:
        file.unlink()


def _download_parquet(engine: Engine, frame: Frame, target: Target, staged: Path) -> None:
    if target.partition_by:
        raise UnsupportedError(
            "partitionBy from a remote cluster to this machine", "write to a location of the cluster"
        )
    staged.mkdir()
    with (
        _stream(engine, frame, frame.columns) as batches,
        pq.ParquetWriter(staged / "part-00000.parquet", batches.schema) as writer,
    ):
        for batch in batches:
            writer.write_batch(batch)


def _write_lines(engine: Engine, frame: Frame, target: Target, staged: Path) -> None:
    keys = [frame.column(name) for name in target.partition_by]
    data = replace(frame, columns=tuple(column for column in frame.columns if column not in keys))
    line, header = _format_lines(engine, data, target)
    compression = target.options.get("compression", "none").lower()
    if compression not in ("none", "uncompressed", "gzip"):
        raise UnsupportedError(f"the compression {compression}", "use gzip")
    target.options.reject_unused(target.form)
    name = f"part-00000.{target.form.replace('text', 'txt')}{'.gz' if compression == 'gzip' else ''}"

    def append(folder: Path, lines: Iterator[str]) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        first = [] if (folder / name).exists() else header
        with gzip.open(folder / name, "ab") if compression == "gzip" else (folder / name).open("ab") as file:
            file.writelines(f"{text}\n".encode() for text in itertools.chain(first, lines))

    staged.mkdir()
    if not keys:
        append(staged, iter(()))
    frame = replace(frame, sort=(*(SortKey(key.sql) for key in keys), *frame.sort))
    columns = [Column("line", line), *(Column(f"key{at}", f"string({key.sql})") for at, key in enumerate(keys))]
    with _stream(engine, frame, columns) as batches:
        rows = (row for batch in batches for row in zip(*batch.to_pydict().values(), strict=True))
        for values, group in itertools.groupby(rows, lambda row: row[1:]):
            parts = (f"{_escape_path(key.name)}={_escape_path(value)}" for key, value in zip(keys, values, strict=True))
            append(staged.joinpath(*parts), (row[0] for row in group))


def _escape_path(text: str | None) -> str:
    escaped = re.sub(r"""[\x00-\x1f"#%'*/:=?\\\x7f{\[\]^]""", lambda found: f"%{ord(found[0]):02X}", text or "")
    return escaped or "__HIVE_DEFAULT_PARTITION__"


def _format_lines(engine: Engine, frame: Frame, target: Target) -> tuple[str, list[str]]:
    """Returns SQL for the line of a row, and the lines that begin each file."""
    if target.form == "json":
        return f"to_json({call_function('struct', frame.columns).sql})", []
    types = engine.types(frame)
    if target.form == "text":
        if types != [t.StringType()]:
            raise AnalysisError("the format text needs exactly one column, of strings")
        return f"coalesce({frame.columns[0].sql}, '')", []
    line = _format_csv(frame.columns, types, target.options)
    if not target.options.flag("header"):
        return line, []
    names = [Column(column.name, string(column.name)) for column in frame.columns]
    header = _format_csv(names, [t.StringType()] * len(names), target.options)
    return line, engine.query(f"SELECT {header} AS header")[0].to_pylist()


def _format_csv(columns: Sequence[Column], types: Sequence[t.DataType], options: Options) -> str:
    mark = options.get("quote", '"')
    escape = options.get("escape", "\\")
    patterns = {
        "date": options.get("dateFormat", "yyyy-MM-dd"),
        "timestamp": options.get("timestampFormat", "yyyy-MM-dd'T'HH:mm:ss.SSSXXX"),
        "timestamp_ntz": options.get("timestampNTZFormat", "yyyy-MM-dd'T'HH:mm:ss.SSS"),
    }
    fields = []
    for column, kind in zip(columns, types, strict=True):
        if not isinstance(kind, t.AtomicType):
            raise AnalysisError(f"CSV cannot hold the column `{column.name}` of the type {kind.simpleString()}")
        pattern = patterns.get(kind.simpleString())
        text = f"date_format({column.sql}, {string(pattern)})" if pattern else f"string({column.sql})"
        text = f"ltrim({text})" if options.flag("ignoreLeadingWhiteSpace", default=True) else text
        text = f"rtrim({text})" if options.flag("ignoreTrailingWhiteSpace", default=True) else text
        escaped = text if escape == mark else f"replace({text}, {string(escape)}, {string(escape * 2)})"
        quoted = f"concat({string(mark)}, replace({escaped}, {string(mark)}, {string(escape + mark)}), {string(mark)})"
        tests = " OR ".join(f"contains({text}, {string(x)})" for x in (options.delimiter(), mark, "\n", "\r"))
        field = quoted if options.flag("quoteAll") else f"if({text} = '' OR {tests}, {quoted}, {text})"
        fields.append(f"coalesce({field}, {string(options.get('nullValue'))})")
    return f"concat_ws({string(options.delimiter())}, {', '.join(fields)})"
