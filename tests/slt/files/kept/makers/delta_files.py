"""Delta tables, by their logs."""

import json
import struct
import uuid
from collections.abc import Mapping, Sequence

import pyarrow as pa

from .common import Content, makes, written


def field(name: str, kind: str, **metadata: object) -> dict[str, object]:
    return {"name": name, "type": kind, "nullable": True, "metadata": metadata}


def meta(fields: list[dict[str, object]], *parts: str, **configuration: str) -> dict[str, object]:
    schema = json.dumps({"type": "struct", "fields": fields})
    about = {"id": str(uuid.UUID(int=7)), "format": {"provider": "parquet", "options": {}}, "schemaString": schema}
    return {"metaData": about | {"partitionColumns": parts, "configuration": configuration, "createdTime": 0}}


def protocol(*features: str) -> dict[str, object]:
    """Without features a table of the first version."""
    if not features:
        return {"protocol": {"minReaderVersion": 1, "minWriterVersion": 2}}
    return {
        "protocol": {
            "minReaderVersion": 3,
            "minWriterVersion": 7,
            "readerFeatures": [*features],
            "writerFeatures": [*features],
        }
    }


def add(path: str, data: bytes, parts: Mapping[str, str | None] | None = None, **more: object) -> dict[str, object]:
    return {
        "add": {"path": path, "partitionValues": parts or {}, "size": len(data), "modificationTime": 0}
        | {"dataChange": True, **more}
    }


def remove(path: str) -> dict[str, object]:
    return {"remove": {"path": path, "deletionTimestamp": 0, "dataChange": True}}


def delta(commits: Mapping[int, Sequence[object]], files: dict[str, bytes]) -> Content:
    """A table by its commits and files."""
    log = {
        f"_delta_log/{version:020}.json": "".join(json.dumps(action) + "\n" for action in actions)
        for version, actions in commits.items()
    }
    return files | {path: text.encode() for path, text in log.items()}


ID, CITY = field("id", "long"), field("city", "string")


def numbers(*values: int, **more: list[object]) -> bytes:
    return written(pa.table({"id": pa.array(values, pa.int64()), **more}))


@makes("delta_versions")
def delta_versions() -> Content:
    """Appended to, then a file replaced, then a column added; one file was never committed."""
    one, two, three, stray = numbers(1, 2), numbers(3), numbers(4, city=["Ulm"]), numbers(99)
    commits: dict[int, list[object]] = {
        0: [{"commitInfo": {"operation": "WRITE"}}, protocol(), meta([ID]), add("1.parquet", one)],
        1: [add("2.parquet", two)],
        2: [remove("1.parquet"), meta([ID, CITY]), add("3.parquet", three)],
    }
    return delta(commits, {"1.parquet": one, "2.parquet": two, "3.parquet": three, "stray.parquet": stray})


@makes("delta_parts")
def delta_parts() -> Content:
    """Partitions by a date, a number and a text with letters that paths write otherwise; the last has none."""
    fields = [ID, field("day", "date"), field("shop", "integer"), field("town", "string")]
    values: list[dict[str, str | None]] = [
        {"day": "2026-01-05", "shop": "7", "town": "a b/ü=%"},
        {"day": "0001-01-01", "shop": "-1", "town": "007"},
        dict.fromkeys(("day", "shop", "town")),
    ]
    files = {f"town=a%20b%2F{n}/{n}.parquet": numbers(n) for n in range(3)}
    adds = [
        add(path.replace("%", "%25"), data, parts) for (path, data), parts in zip(files.items(), values, strict=True)
    ]
    return delta({0: [protocol(), meta(fields, "day", "shop", "town"), *adds]}, files)


@makes("delta_part_types")
def delta_part_types() -> Content:
    """Partitions by a truth value, a decimal, a fraction and times."""
    kinds = {"yes": "boolean", "price": "decimal(10,2)", "share": "double", "at": "timestamp", "here": "timestamp_ntz"}
    fields, data = [ID, *(field(name, kind) for name, kind in kinds.items())], numbers(1)
    values = {
        "yes": "true",
        "price": "12.30",
        "share": "0.5",
        "at": "2026-01-05T10:11:12.123456Z",
        "here": "2026-01-05 10:11:12",
    }
    return delta(
        {0: [protocol("timestampNtz"), meta(fields, *kinds), add("1.parquet", data, values)]}, {"1.parquet": data}
    )


@makes("delta_checkpoint")
def delta_checkpoint() -> Content:
    """The first commits are gone; a checkpoint has what they said, and one commit follows."""
    one, two, three = numbers(1), numbers(2), numbers(3)
    texts = pa.map_(pa.string(), pa.string())
    shape = pa.struct(
        {
            "path": pa.string(),
            "partitionValues": texts,
            "size": pa.int64(),
            "modificationTime": pa.int64(),
            "dataChange": pa.bool_(),
        }
    )
    form = pa.struct({"provider": pa.string(), "options": texts})
    about = {
        "id": pa.string(),
        "format": form,
        "schemaString": pa.string(),
        "partitionColumns": pa.list_(pa.string()),
        "configuration": texts,
    }
    terms = pa.struct({"minReaderVersion": pa.int32(), "minWriterVersion": pa.int32()})
    schema = pa.schema({"protocol": terms, "metaData": pa.struct(about | {"createdTime": pa.int64()}), "add": shape})
    actions = [protocol(), meta([ID]), add("1.parquet", one), add("2.parquet", two)]
    name = f"_delta_log/{1:020}.checkpoint.parquet"
    files = {
        name: written(pa.Table.from_pylist(actions, schema)),
        "_delta_log/_last_checkpoint": b'{"version":1,"size":4}',
    }
    return delta(
        {2: [remove("1.parquet"), add("3.parquet", three)]},
        files | {"1.parquet": one, "2.parquet": two, "3.parquet": three},
    )


@makes("delta_renamed")
def delta_renamed() -> Content:
    """Renamed columns: the files keep the old names and the log has the new. A dropped column stays in the file."""
    marks = [{"delta.columnMapping.id": n, "delta.columnMapping.physicalName": f"col-{n}"} for n in (1, 2)]
    fields = [field("Order ID", "long", **marks[0]), field("town", "string", **marks[1])]
    data = written(pa.table({"col-1": [1, 2], "col-2": ["Ulm", "Bonn"], "col-3": [0, 0]}))
    configuration = {"delta.columnMapping.mode": "name", "delta.columnMapping.maxColumnId": "3"}
    return delta(
        {0: [protocol("columnMapping"), meta(fields, **configuration), add("1.parquet", data)]}, {"1.parquet": data}
    )


@makes("delta_deleted")
def delta_deleted() -> Content:
    """Rows 0 and 3 of five are deleted by a vector that stands in the log itself."""
    data = numbers(10, 11, 12, 13, 14)
    bitmap = struct.pack("<IIHHIHH", 12346, 1, 0, 1, 16, 0, 3)
    vector = struct.pack("<IQI", 1681511377, 1, 0) + bitmap
    vector += bytes(-len(vector) % 4)
    about = {"storageType": "i", "pathOrInlineDv": z85(vector), "sizeInBytes": len(vector), "cardinality": 2}
    commits = {
        0: [protocol("deletionVectors"), meta([ID], **{"delta.enableDeletionVectors": "true"}), add("1.parquet", data)]
    }
    commits[1] = [remove("1.parquet"), add("1.parquet", data, deletionVector=about)]
    return delta(commits, {"1.parquet": data})


def z85(data: bytes) -> str:
    """Base 85 with the letters of ZeroMQ."""
    letters = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
    numbers = struct.unpack(f">{len(data) // 4}I", data)
    return "".join(letters[number // 85**place % 85] for number in numbers for place in (4, 3, 2, 1, 0))


@makes("delta_widened")
def delta_widened() -> Content:
    """A column that was made longer: its first file has 32 bits."""
    one, two = written(pa.table({"id": pa.array([1], pa.int32())})), numbers(2**40)
    commits = {0: [protocol("typeWidening"), meta([ID]), add("1.parquet", one), add("2.parquet", two)]}
    return delta(commits, {"1.parquet": one, "2.parquet": two})


@makes("delta_changes")
def delta_changes() -> Content:
    """A table that also keeps what changed: files that are no rows of it."""
    data, change = numbers(1), numbers(1, _change_type=["insert"])
    commits = {0: [protocol(), meta([ID], **{"delta.enableChangeDataFeed": "true"}), add("1.parquet", data)]}
    commits[0] += [
        {"cdc": {"path": "_change_data/c.parquet", "partitionValues": {}, "size": len(change), "dataChange": False}}
    ]
    return delta(commits, {"1.parquet": data, "_change_data/c.parquet": change})


@makes("delta_clustered")
def delta_clustered() -> Content:
    """Writer-only features, a streaming transaction marker and a compacted file, as Databricks leaves them."""
    terms = {
        "minReaderVersion": 1,
        "minWriterVersion": 7,
        "writerFeatures": ["clustering", "domainMetadata", "rowTracking"],
    }
    mark = {
        "domainMetadata": {
            "domain": "delta.clustering",
            "configuration": '{"clusteringColumns":[["id"]]}',
            "removed": False,
        }
    }
    one, two = numbers(1, 2), numbers(2, 1)
    commits: dict[int, list[object]] = {
        0: [{"protocol": terms}, meta([ID]), mark, {"txn": {"appId": "stream", "version": 4}}, add("1.parquet", one)],
        1: [remove("1.parquet"), add("2.parquet", two, dataChange=False, clusteringProvider="liquid")],
    }
    return delta(commits, {"1.parquet": one, "2.parquet": two})


@makes("delta_lost")
def delta_lost() -> Content:
    """A file that the log names is gone."""
    return delta({0: [protocol(), meta([ID]), add("1.parquet", numbers(1))]}, {})


@makes("delta_empty")
def delta_empty() -> Content:
    """A table without files."""
    return delta({0: [protocol(), meta([ID, CITY])]}, {})
