"""Parquet files."""

import base64
import datetime as dt
import decimal
import io
import struct
import uuid
from collections.abc import Callable

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pyarrow.parquet.encryption as pe

from .by_hand import (
    BYTE_ARRAY,
    DATE,
    DECIMAL,
    DOUBLE,
    ENUM,
    INT32,
    INT64,
    INT96,
    INT_8,
    JSON,
    TIME_MILLIS,
    TIMESTAMP_MILLIS,
    UINT_32,
    UTF8,
    Column,
    Fields,
    Long,
    Node,
    flat,
    parquet,
)
from .common import MOMENT, THREE, Content, makes, written

# Parquet: types


@makes("spark_times.parquet")
def spark_times() -> bytes:
    """INT96, as Spark and Impala wrote times."""
    times = pa.array([MOMENT, None, dt.datetime(1969, 12, 31, 23, 59, 59)], pa.timestamp("ns"))
    return written(pa.table({"at": times}), use_deprecated_int96_timestamps=True)


@makes("far_times.parquet")
def far_times() -> bytes:
    """INT96 beyond what 64 bits of nanoseconds hold: the last day of 9999 and the first of the year 1."""
    julian = [5373484, 1721426]
    return flat({"at": (Node("at", INT96), [struct.pack("<QI", 0, day) for day in julian])})


@makes("decimals.parquet")
def decimals() -> bytes:
    """The same amounts in 4 bytes, in 8, and in fixed bytes."""
    amounts = [decimal.Decimal("12.34"), decimal.Decimal("-0.05"), None]
    widths = {"small": pa.decimal128(9, 2), "middle": pa.decimal128(18, 2), "large": pa.decimal128(38, 2)}
    table = pa.table({name: pa.array(amounts, width) for name, width in widths.items()})
    return written(table, store_decimal_as_integer=True)


@makes("byte_decimals.parquet")
def byte_decimals() -> bytes:
    """Decimals in byte arrays of any length, as parquet-avro writes them."""
    node = Node("amount", BYTE_ARRAY, mark=DECIMAL, scale=2, precision=10)
    return flat({"amount": (node, [b"\x04\xd2", b"\xfb", b"\x00"])})


@makes("moments.parquet")
def moments() -> bytes:
    """Times of each unit, with a time zone and without."""
    units = {unit: pa.array([MOMENT], pa.timestamp(unit)) for unit in ("ms", "us", "ns")}
    zones = {
        "utc": pa.array([MOMENT], pa.timestamp("us", "UTC")),
        "berlin": pa.array([MOMENT], pa.timestamp("us", "Europe/Berlin")),
    }
    out = io.BytesIO()
    pq.write_table(pa.table(units | zones), out)
    return out.getvalue()


@makes("days.parquet")
def days() -> bytes:
    """Dates, times of day, and spans."""
    columns = {
        "day": pa.array([dt.date(2026, 1, 5), dt.date(1, 1, 1)]),
        "hour": pa.array([dt.time(10, 11, 12), dt.time(0, 0)], pa.time64("us")),
        "took": pa.array([dt.timedelta(minutes=90), None], pa.duration("s")),
    }
    out = io.BytesIO()
    pq.write_table(pa.table(columns), out)
    return out.getvalue()


@makes("whole_numbers.parquet")
def whole_numbers() -> bytes:
    """The largest of each width."""
    signed = {f"i{bits}": pa.array([2 ** (bits - 1) - 1, -(2 ** (bits - 1))], f"int{bits}") for bits in (8, 16, 32, 64)}
    unsigned = {f"u{bits}": pa.array([2**bits - 1, 0], f"uint{bits}") for bits in (8, 16, 32, 64)}
    return written(pa.table(signed | unsigned))


@makes("halves.parquet")
def halves() -> bytes:
    """Floats of 16 bits."""
    return written(pa.table({"x": pa.array([np.float16(1.5), np.float16(-2), None], pa.float16())}))


@makes("old_marks.parquet")
def old_marks() -> bytes:
    """Types by their old marks alone: an enum, JSON, an unsigned and a short number, a date and two times."""
    number = struct.Struct("<i").pack
    return flat(
        {
            "colour": (Node("colour", BYTE_ARRAY, mark=ENUM), [b"red", b"blue"]),
            "note": (Node("note", BYTE_ARRAY, mark=JSON), [b'{"a":1}', b"[]"]),
            "large": (Node("large", INT32, mark=UINT_32), [number(-1), number(7)]),
            "short": (Node("short", INT32, mark=INT_8), [number(-1), number(7)]),
            "day": (Node("day", INT32, mark=DATE), [number(20458), number(-1)]),
            "hour": (Node("hour", INT32, mark=TIME_MILLIS), [number(36672000), number(0)]),
            "at": (Node("at", INT64, mark=TIMESTAMP_MILLIS), [struct.pack("<q", 1767607872123), struct.pack("<q", -1)]),
        }
    )


# Parquet: nested values


@makes("nested.parquet")
def nested() -> bytes:
    """Records, lists and maps in each other."""
    columns = {
        "id": [1, 2, 3],
        "user": [{"name": "Ann", "home": {"city": "Ulm"}}, {"name": "Bob", "home": None}, None],
        "tags": [["a", "b"], [], None],
        "bought": [[{"sku": "x", "n": 2}, {"sku": "y", "n": 1}], [], None],
        "grid": [[[1, 2], [3]], [[]], None],
    }
    stock = pa.array([[("red", 1), ("blue", 2)], [], None], pa.map_(pa.string(), pa.int64()))
    return written(pa.table(columns).append_column("stock", stock))


# Parquet: how pages are laid out


def _codec(name: str, page: str) -> Callable[[], bytes]:
    return lambda: written(THREE, compression=name, data_page_version=page)


for _name, _page in {
    "none": "1.0",
    "snappy": "1.0",
    "gzip": "2.0",
    "brotli": "1.0",
    "zstd": "2.0",
    "lz4": "2.0",
}.items():
    makes(f"packed_{_name}.parquet")(_codec(_name, _page))


@makes("encodings.parquet")
def encodings() -> bytes:
    """The newer encodings, in pages of the second version."""
    rows = range(100)
    table = pa.table(
        {
            "delta": [n * n for n in rows],
            "front": [f"station {n // 10}/{n}" for n in rows],
            "lengths": ["x" * (n % 7) for n in rows],
            "split": [n / 8 for n in rows],
            "split_whole": pa.array([n * 1000 for n in rows], pa.int32()),
            "runs": [n % 3 == 0 for n in rows],
        }
    )
    how = {
        "delta": "DELTA_BINARY_PACKED",
        "front": "DELTA_BYTE_ARRAY",
        "lengths": "DELTA_LENGTH_BYTE_ARRAY",
        "split": "BYTE_STREAM_SPLIT",
        "split_whole": "BYTE_STREAM_SPLIT",
        "runs": "RLE",
    }
    return written(table, use_dictionary=False, column_encoding=how, data_page_version="2.0", compression="zstd")


@makes("fall_back.parquet")
def fall_back() -> bytes:
    """A dictionary that became too large: the first pages name its entries, the others hold plain values."""
    table = pa.table({"code": [f"code {n * 7919 % 400}" for n in range(500)]})
    return written(table, dictionary_pagesize_limit=1000, data_page_size=500, write_batch_size=50, compression="zstd")


@makes("row_groups.parquet")
def row_groups() -> bytes:
    """Row groups of two rows, and one without rows."""
    out = io.BytesIO()
    with pq.ParquetWriter(out, THREE.schema, store_schema=False) as writer:
        writer.write_table(THREE, row_group_size=2)
        writer.write_table(THREE.slice(0, 0))
        writer.write_table(THREE.slice(2))
    return out.getvalue()


@makes("indexed.parquet")
def indexed() -> bytes:
    """Bloom filters, an index of pages and checksums."""
    table = pa.table({"id": range(0, 200, 2), "city": [f"city {n % 20}" for n in range(100)]})
    blooms = {"id": {"ndv": 100, "fpp": 0.1}, "city": {"ndv": 20, "fpp": 0.1}}
    return written(
        table, write_page_index=True, write_page_checksum=True, max_rows_per_page=10, bloom_filter_options=blooms
    )


@makes("no_rows.parquet")
def no_rows() -> bytes:
    """Columns without rows."""
    return written(THREE.slice(0, 0))


@makes("old_bounds.parquet")
def old_bounds() -> bytes:
    """Smallest and largest values as parquet-mr 1.8 compared them: bytes with a sign, unsigned numbers with one."""
    number = struct.Struct("<i").pack
    names, sizes = [b"a", "é".encode(), b"z"], [number(1), number(-2), number(7)]
    columns = [
        Column(["name"], BYTE_ARRAY, names, statistics=Fields({1: b"z", 2: "é".encode(), 3: Long(0)})),
        Column(["size"], INT32, sizes, statistics=Fields({1: number(7), 2: number(-2), 3: Long(0)})),
    ]
    return parquet(3, [Node("name", BYTE_ARRAY, mark=UTF8), Node("size", INT32, mark=UINT_32)], columns)


@makes("nan_bounds.parquet")
def nan_bounds() -> bytes:
    """NaN as the largest value, as Arrow 0.8 wrote it, and as both bounds."""
    number = struct.Struct("<d").pack
    values, nan = [number(1.0), number(float("nan")), number(3.0)], number(float("nan"))
    columns = [
        Column(["x"], DOUBLE, values, statistics=Fields({1: nan, 2: number(1.0), 3: Long(0), 5: nan, 6: number(1.0)})),
        Column(["y"], DOUBLE, values, statistics=Fields({1: nan, 2: nan, 3: Long(0), 5: nan, 6: nan})),
    ]
    return parquet(3, [Node("x", DOUBLE), Node("y", DOUBLE)], columns)


@makes("cut_bounds.parquet")
def cut_bounds() -> bytes:
    """Smallest and largest texts that are cut off after three bytes, and say so."""
    bounds = Fields({3: Long(0), 5: b"moo", 6: b"app", 7: False, 8: False})
    column = Column(["name"], BYTE_ARRAY, [b"apple", b"money"], statistics=bounds)
    return parquet(2, [Node("name", BYTE_ARRAY, mark=UTF8)], [column])


@makes("names.parquet")
def names() -> bytes:
    """Names with dots, blanks, capitals and letters beyond ASCII."""
    return written(pa.table({"a.b": [1], "Unit Price": [2], "größe": [3], "select": [4], "ID": [5], "id": [6]}))


class _Keys(pe.KmsClient):
    """Keeps keys in the open."""

    def wrap_key(self, key_bytes: bytes, master_key_identifier: str) -> bytes:
        return base64.b64encode(key_bytes)

    def unwrap_key(self, wrapped_key: bytes, master_key_identifier: str) -> bytes:
        return base64.b64decode(wrapped_key)


def _secret(**how: object) -> bytes:
    factory = pe.CryptoFactory(lambda _: _Keys())
    settings = pe.EncryptionConfiguration(footer_key="footer", column_keys={"column": ["price"]}, **how)
    return written(THREE, encryption_properties=factory.file_encryption_properties(pe.KmsConnectionConfig(), settings))


@makes("secret.parquet")
def secret() -> bytes:
    """Encrypted as a whole."""
    return _secret()


@makes("secret_column.parquet")
def secret_column() -> bytes:
    """One column is encrypted, the footer is signed and open."""
    return _secret(plaintext_footer=True)


@makes("grown_parquet")
def grown_parquet() -> Content:
    """A folder for each year: the second file has its columns in another order, one more, and longer numbers."""
    first = written(pa.table({"id": pa.array([1], pa.int32()), "x": [1]}))
    return {
        "year=2025/a.parquet": first,
        "year=2026/a.parquet": written(pa.table({"note": ["new"], "x": [0.5], "id": [2**40]})),
    }


@makes("ids.parquet")
def ids() -> bytes:
    """UUIDs, and bytes of a fixed length."""
    keys = pa.array([uuid.UUID(int=1).bytes, None], pa.uuid())
    return written(pa.table({"id": keys, "hash": pa.array([b"abcd", b"\x00\xff\x00\xff"], pa.binary(4))}))


@makes("twice.parquet")
def twice() -> bytes:
    """Two columns of one name."""
    return written(pa.table([pa.array([1]), pa.array(["x"])], names=["a", "a"]))
