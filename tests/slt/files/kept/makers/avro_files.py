"""Avro and Arrow files."""

import datetime as dt
import decimal
import io
import uuid
from collections.abc import Callable, Mapping, Sequence

import fastavro
import pyarrow as pa

from .common import MOMENT, THREE, Content, makes


def avro(fields: Mapping[str, object], rows: Sequence[object], codec: str = "null") -> bytes:
    schema: dict[str, object] = {
        "type": "record",
        "name": "Row",
        "fields": [{"name": name, "type": kind} for name, kind in fields.items()],
    }
    return avro_of(schema, rows, codec)


def avro_of(schema: str | dict[str, object], rows: Sequence[object], codec: str = "null", every: int = 16000) -> bytes:
    out = io.BytesIO()
    fastavro.writer(out, schema, rows, codec=codec, sync_marker=b"sixteen bytes ok", sync_interval=every)
    return out.getvalue()


def logical(kind: object, name: str, **more: object) -> dict[str, object]:
    return {**(kind if isinstance(kind, dict) else {"type": kind}), "logicalType": name, **more}


WEATHER = {"station": "string", "time": "long", "temp": ["null", "int"]}
RECORDS: list[dict[str, object]] = [
    {"station": "Ulm", "time": 1767607872, "temp": -3},
    {"station": "", "time": -1, "temp": None},
]


def _avro_codec(name: str) -> Callable[[], bytes]:
    return lambda: avro(WEATHER, RECORDS, name)


for _name in ("null", "deflate", "snappy", "bzip2", "zstandard", "xz"):
    makes(f"avro_{_name}.avro")(_avro_codec(_name))


@makes("plain_types.avro")
def plain_types() -> bytes:
    """Every plain type, an enum, bytes, and null before and after the other type of a union."""
    fields = {
        "yes": "boolean",
        "i": "int",
        "l": "long",
        "f": "float",
        "d": "double",
        "s": "string",
        "b": "bytes",
        "suit": {"type": "enum", "name": "Suit", "symbols": ["CLUBS", "HEARTS"]},
        "after": ["string", "null"],
        "nothing": "null",
    }
    first = {
        "yes": True,
        "i": -(2**31),
        "l": 2**63 - 1,
        "f": 0.5,
        "d": 0.1,
        "s": "größe",
        "b": b"abc",
        "suit": "HEARTS",
        "after": "x",
    }
    second = {"yes": False, "i": 0, "l": -1, "f": -1.25, "d": 1e300, "s": "", "b": b"", "suit": "CLUBS", "after": None}
    return avro(fields, [first, second])


@makes("logical_types.avro")
def logical_types() -> bytes:
    """Dates, times and decimals."""
    fields = {
        "day": logical("int", "date"),
        "ms": logical("long", "timestamp-millis"),
        "us": ["null", logical("long", "timestamp-micros")],
        "here": logical("long", "local-timestamp-millis"),
        "price": logical("bytes", "decimal", precision=10, scale=2),
        "fixed_price": logical({"type": "fixed", "size": 6, "name": "Price"}, "decimal", precision=12, scale=3),
    }
    utc = MOMENT.replace(tzinfo=dt.UTC)
    prices = {"price": decimal.Decimal("-12.34"), "fixed_price": decimal.Decimal("1.005")}
    rows = [
        {"day": dt.date(2026, 1, 5), "ms": utc, "us": utc, "here": MOMENT} | prices,
        {"day": dt.date(1969, 12, 31), "ms": 0, "us": None, "here": -1} | prices,
    ]
    return avro(fields, rows)


@makes("rare_types.avro")
def rare_types() -> bytes:
    """A UUID, a time of day, fixed bytes, and a unit of time that a reader need not know."""
    fields = {
        "id": logical("string", "uuid"),
        "hour": logical("int", "time-millis"),
        "raw": {"type": "fixed", "size": 4, "name": "Raw"},
        "odd": logical("long", "fortnights"),
    }
    return avro(fields, [{"id": uuid.UUID(int=1), "hour": dt.time(10, 11, 12), "raw": b"abcd", "odd": 3}])


@makes("several_types.avro")
def several_types() -> bytes:
    """A union of more than null and one other type."""
    return avro(
        {"id": "long", "x": ["null", "long", "string"]},
        [{"id": 1, "x": 5}, {"id": 2, "x": "five"}, {"id": 3, "x": None}],
    )


@makes("nested.avro")
def avro_nested() -> bytes:
    """Records in records, lists, maps, and a named type that is used twice."""
    place = {
        "type": "record",
        "name": "Place",
        "namespace": "org.example",
        "fields": [{"name": "city", "type": ["null", "string"]}],
    }
    tags = {"type": "array", "items": "string"}
    stock = {"type": "map", "values": "long"}
    fields = {"id": "long", "home": place, "work": ["null", "org.example.Place"], "tags": tags, "stock": stock}
    first = {"id": 1, "home": {"city": "Ulm"}, "work": {"city": None}, "tags": ["a", "b"], "stock": {"red": 1}}
    return avro(fields, [first, {"id": 2, "home": {"city": None}, "work": None, "tags": [], "stock": {}}])


@makes("words.avro")
def words() -> bytes:
    """Values that are no records."""
    return avro_of("string", ["a", "b"])


@makes("blocks.avro")
def blocks() -> bytes:
    """Many short blocks."""
    rows = [{"station": f"s{n % 10}", "time": n, "temp": n % 7 or None} for n in range(200)]
    schema: dict[str, object] = {
        "type": "record",
        "name": "Row",
        "fields": [{"name": name, "type": kind} for name, kind in WEATHER.items()],
    }
    return avro_of(schema, rows, "deflate", 100)


@makes("grown")
def grown() -> Content:
    """Two files: the second has another column, and larger numbers."""
    first = avro({"id": "int", "x": "float"}, [{"id": 1, "x": 0.5}])
    return {
        "1.avro": first,
        "2.avro": avro(
            {"id": "long", "x": "double", "note": ["null", "string"]}, [{"id": 2**40, "x": 0.1, "note": "new"}]
        ),
    }


# Arrow


@makes("stream.arrows")
def stream() -> bytes:
    """A stream of two batches, with a dictionary."""
    table = pa.table({"id": [1, 2, 3], "city": pa.array(["Ulm", None, "Ulm"]).dictionary_encode()})
    out = io.BytesIO()
    with pa.ipc.new_stream(out, table.schema) as writer:
        writer.write_table(table, max_chunksize=2)
    return out.getvalue()


@makes("packed.feather")
def packed_feather() -> bytes:
    """Feather as pandas writes it, packed with LZ4, with large and short texts and lists of views."""
    table = THREE.set_column(1, "city", THREE["city"].cast(pa.large_string())).append_column(
        "mark", pa.array(["a", "b", None], pa.string_view())
    )
    out = io.BytesIO()
    with pa.ipc.new_file(out, table.schema, options=pa.ipc.IpcWriteOptions(compression="lz4")) as writer:
        writer.write_table(table)
    return out.getvalue()


@makes("two_numbers.avro")
def two_numbers() -> bytes:
    """A union of a whole number and a fraction."""
    return avro(
        {"id": "long", "x": ["null", "long", "double"]}, [{"id": 1, "x": 5}, {"id": 2, "x": 0.5}, {"id": 3, "x": None}]
    )


@makes("no_records.avro")
def no_records() -> bytes:
    """A schema without records."""
    return avro(WEATHER, [])
