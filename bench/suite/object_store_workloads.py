"""The tables, statements and peers of object_store.py. A table is a mapping from relative paths to their contents."""

import io
import json
import tempfile
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, Schema, convert_to_deltalake, write_deltalake

FILE_ROWS = 100
CHECKPOINT_INTERVAL = 10
SCHEMA = pa.schema({"id": pa.int64(), "amount": pa.float64()})

# Takes the URL of a table and the storage options.
TableFunction = Callable[[str, dict[str, str]], int | None]


@dataclass(frozen=True)
class Workload:
    title: str
    # The number of versions or files.
    size: int
    generate: Callable[[int], dict[str, bytes]]
    statement: str
    # The keys are the names of the packages.
    peers: dict[str, TableFunction]
    # Takes the size and the number of runs on the table so far, and returns the answer.
    expect: Callable[[int, int], int]
    # Reads the answer from the table after a write. It is not timed.
    read_back: TableFunction | None = None


def generate_files(count: int, file_rows: int = FILE_ROWS) -> dict[str, bytes]:
    files = {}
    for number in range(count):
        ids = range(number * file_rows, (number + 1) * file_rows)
        sink = io.BytesIO()
        pq.write_table(pa.table({"id": ids, "amount": [key / 2 for key in ids]}, SCHEMA), sink)
        files[f"part-{number:05}.parquet"] = sink.getvalue()
    return files


def read_log(table: Path) -> dict[str, bytes]:
    return {f"_delta_log/{file.name}": file.read_bytes() for file in (table / "_delta_log").iterdir()}


def generate_delta_table(count: int) -> dict[str, bytes]:
    """Returns a table with one commit of `count` files."""
    files = generate_files(count)
    with tempfile.TemporaryDirectory() as folder:
        for name, content in files.items():
            Path(folder, name).write_bytes(content)
        convert_to_deltalake(folder)
        return files | read_log(Path(folder))


def encode_commit(version: int, file: str, size: int) -> str:
    """Returns a commit that appends a file of one row."""
    now = int(time.time() * 1000)
    actions: list[object] = [
        {"commitInfo": {"timestamp": now, "operation": "WRITE", "operationParameters": {"mode": "Append"}}}
    ]
    if version == 0:
        metadata = {
            "id": str(uuid.uuid4()),
            "format": {"provider": "parquet", "options": {}},
            "schemaString": Schema.from_arrow(SCHEMA).to_json(),
            "partitionColumns": [],
            "configuration": {"delta.checkpointInterval": str(CHECKPOINT_INTERVAL)},
            "createdTime": now,
        }
        actions += [{"protocol": {"minReaderVersion": 1, "minWriterVersion": 2}}, {"metaData": metadata}]

    row = {"id": version, "amount": version / 2}
    stats = json.dumps({"numRecords": 1, "minValues": row, "maxValues": row, "nullCount": dict.fromkeys(row, 0)})
    add = {"path": file, "partitionValues": {}, "size": size, "modificationTime": now, "dataChange": True}
    actions.append({"add": add | {"stats": stats}})
    return "".join(f"{json.dumps(action)}\n" for action in actions)


def generate_delta_history(versions: int) -> dict[str, bytes]:
    """Returns a table that has had an append per version, with only the last of its checkpoints.

    The latest version has that checkpoint, so the next few commits, which are timed, write none in any system.
    """
    latest = versions - versions % CHECKPOINT_INTERVAL
    files = generate_files(latest + 1, file_rows=1)
    with tempfile.TemporaryDirectory() as folder:
        log = Path(folder, "_delta_log")
        log.mkdir()
        for version, (name, content) in enumerate(files.items()):
            (log / f"{version:020}.json").write_text(encode_commit(version, name, len(content)))
        DeltaTable(folder).create_checkpoint()
        return files | read_log(Path(folder))


def append_with_deltalake(url: str, options: dict[str, str]) -> None:
    write_deltalake(url, pa.table({"id": [-1], "amount": [0.5]}, SCHEMA), mode="append", storage_options=options)


def count_appended_rows(url: str, options: dict[str, str]) -> int:
    return pl.scan_delta(url, storage_options=options).filter(id=-1, amount=0.5).collect().height


def count_with_deltalake(url: str, options: dict[str, str]) -> int:
    return DeltaTable(url, storage_options=options).count()


def count_with_polars(url: str, options: dict[str, str]) -> int:
    return int(pl.scan_delta(url, storage_options=options).select(pl.len()).collect().item())


def sum_with_polars(url: str, options: dict[str, str]) -> int:
    return int(pl.scan_parquet(f"{url}/*.parquet", storage_options=options).select(pl.sum("id")).collect().item())


WORKLOADS = {
    "insert": Workload(
        "`INSERT` of one row, Delta table of {:,} versions",
        5_000,
        generate_delta_history,
        "INSERT INTO t VALUES (-1, 0.5)",
        {"deltalake": append_with_deltalake},
        expect=lambda _, runs: runs,
        read_back=count_appended_rows,
    ),
    "count": Workload(
        "`count(*)`, Delta table of {:,} files",
        300,
        generate_delta_table,
        "SELECT count(*) AS answer FROM t",
        {"deltalake": count_with_deltalake, "polars": count_with_polars},
        expect=lambda files, _: files * FILE_ROWS,
    ),
    "sum": Workload(
        "`sum`, {:,} small Parquet files",
        2_000,
        generate_files,
        "SELECT sum(id) AS answer FROM t",
        {"polars": sum_with_polars},
        expect=lambda files, _: sum(range(files * FILE_ROWS)),
    ),
}
