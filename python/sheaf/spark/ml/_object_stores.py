"""Saved models in object stores.

PySpark saves a pipeline stage by stage, and an object store cannot rename a directory. The client therefore saves to a
temporary directory, whose files become the rows of one Parquet table, the *archive*. A job commits that as a whole.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.ml.util import invoke_helper_attr

from .._engine import Engine, scan, select_rows
from .._errors import AnalysisError, SparkError
from .._frame import Frame
from .._listing import exists
from .._options import locate
from ._operator import HELPERS, Operator, register

_ARCHIVE = "sheaf-archive-v1"
_CHUNK_BYTES = 1 << 20
_UPLOAD_METHOD = "sheafUpload"
_DOWNLOAD_METHOD = "sheafDownload"


def save_anywhere(save: Callable[..., None], writer: Any, path: str) -> None:
    """Wraps the client's `save`."""
    if "://" not in locate(path):
        save(writer, path)
        return
    with tempfile.TemporaryDirectory(prefix="sheaf-model-") as folder:
        save(writer, f"{folder}/model")
        invoke_helper_attr(_UPLOAD_METHOD, f"{folder}/model", locate(path).rstrip("/"), writer.shouldOverwrite)


def load_anywhere(load: Callable[..., Any], reader: Any, path: str) -> Any:
    """Wraps the client's `load`. A local directory can be a copy from an object store."""
    location = locate(path).rstrip("/")
    if "://" not in location and not os.path.isdir(f"{location}/{_ARCHIVE}"):
        return load(reader, path)
    with tempfile.TemporaryDirectory(prefix="sheaf-model-") as folder:
        if "://" in location:
            invoke_helper_attr(_DOWNLOAD_METHOD, location, folder)
        else:
            shutil.copytree(f"{location}/{_ARCHIVE}", f"{folder}/{_ARCHIVE}")
        _unpack(Path(folder), location)
        return load(reader, folder)


def _select_files(engine: Engine, location: str, columns: str, clauses: str = "") -> list[dict[str, Any]]:
    """Selects from the files of a directory, which may be missing."""
    files = Frame(scan({"path": location, "format": "files", "spark": {"lookup": "everything"}}, {}), (), ())
    rows = f"SELECT _path AS path, _bytes AS bytes FROM {files.step.sources[0]} WHERE _size > 0"
    return list(engine.query(f"SELECT {columns} FROM ({rows}) {clauses}", files).to_pylist())


@register(HELPERS, _UPLOAD_METHOD)
def _upload(op: Operator, folder: str, location: str, overwrite: bool) -> bool:
    engine = op.session.engine
    if not overwrite and exists(engine, location):
        raise SparkError(f"Path {location} already exists. To overwrite it, use write().overwrite().save(path).")
    if overwrite and _select_files(engine, location, "path", f"WHERE NOT startswith(path, '{_ARCHIVE}/') LIMIT 1"):
        raise SparkError(f"{location} has files that Sheaf did not save; remove them or choose another path")

    rows: list[dict[str, Any]] = []
    for file in sorted(filter(Path.is_file, Path(folder).rglob("*"))):
        content = file.read_bytes()
        for start in range(0, len(content), _CHUNK_BYTES):
            chunk = content[start : start + _CHUNK_BYTES]
            rows.append({"number": len(rows), "name": file.relative_to(folder).as_posix(), "content": chunk})
    frame = engine.from_arrow(pa.Table.from_pylist([row | {"total": len(rows)} for row in rows]))
    output = {"prepared": f"{location}/{_ARCHIVE}", "mode": "overwrite", "replaces_any_files": True, "ordered": True}
    # With one file, a reader never mixes the rows of two models.
    engine.write(select_rows(frame), frame, output | {"spark": {"must_be_new": not overwrite, "is_single_file": True}})
    return True


@register(HELPERS, _DOWNLOAD_METHOD)
def _download(op: Operator, location: str, folder: str) -> bool:
    engine = op.session.engine
    is_model = f"WHERE startswith(path, '{_ARCHIVE}/') OR startswith(path, 'metadata/part-') LIMIT 1"
    if not _select_files(engine, location, "path", is_model):
        raise AnalysisError(f"There is no saved model at {location}.", "PATH_NOT_FOUND")
    for row in _select_files(engine, location, "path, bytes", "WHERE contains(path, '/part-')"):
        _append(Path(folder), row["path"], row["bytes"])
    return True


def _unpack(folder: Path, location: str) -> None:
    """Extracts the archive, if there is one. A model that Spark has saved has none."""
    rows = [row for file in folder.glob(f"{_ARCHIVE}/*.parquet") for row in pq.ParquetFile(file).read().to_pylist()]
    for number, row in enumerate(sorted(rows, key=lambda row: row["number"])):
        if (row["number"], row["total"]) != (number, len(rows)):
            raise SparkError(f"the model at {location} is incomplete or is being replaced; load or save it again")
        _append(folder, row["name"], row["content"])


def _append(folder: Path, name: str, content: bytes) -> None:
    file = (folder / name).resolve()
    if not file.is_relative_to(folder.resolve()):
        raise SparkError(f"the saved model is corrupt, because its file {name} is outside its directory; save it again")
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("ab") as stream:
        stream.write(content)
