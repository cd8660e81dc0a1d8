"""Writes Parquet files value by value: with traits that old writers left and that pyarrow writes no more."""

import struct
from dataclasses import dataclass, field

BOOLEAN, INT32, INT64, INT96, FLOAT, DOUBLE, BYTE_ARRAY, FIXED = range(8)
REQUIRED, OPTIONAL, REPEATED = range(3)
UTF8, MAP, MAP_KEY_VALUE, LIST, ENUM, DECIMAL, DATE, TIME_MILLIS, TIME_MICROS, TIMESTAMP_MILLIS, TIMESTAMP_MICROS = (
    range(11)
)
UINT_8, UINT_16, UINT_32, UINT_64, INT_8, INT_16, INT_32, INT_64, JSON, BSON, INTERVAL = range(11, 22)
PLAIN, RLE = 0, 3


class Long(int):
    """A number that Thrift writes as i64."""


class Fields(dict[int, object]):
    """A struct of Thrift: values by their numbers; those that are None are left out."""


def thrift(value: object) -> tuple[int, bytes]:
    """Type and bytes of a value in Thrift's compact protocol."""
    match value:
        case bool():
            return (1 if value else 2), b""
        case int():
            return (6 if isinstance(value, Long) else 5), varint(value << 1 ^ value >> 63)
        case str():
            return thrift(value.encode())
        case bytes():
            return 8, varint(len(value)) + value
        case list():
            items = [thrift(item) for item in value]
            return 9, bytes([0xF0 | items[0][0]]) + varint(len(items)) + b"".join(data for _, data in items)
        case Fields():
            out = b""
            for number, item in sorted(value.items()):
                if item is not None:
                    kind, data = thrift(item)
                    out += bytes([kind]) + varint(number << 1) + data
            return 12, out + b"\0"
    raise TypeError(value)


def varint(value: int) -> bytes:
    out = b""
    while value > 127:
        out += bytes([value & 127 | 128])
        value >>= 7
    return out + bytes([value])


@dataclass
class Node:
    """An element of the schema."""

    name: str
    kind: int | None = None
    repetition: int = REQUIRED
    mark: int | None = None
    length: int | None = None
    scale: int | None = None
    precision: int | None = None
    children: list["Node"] = field(default_factory=list)

    def elements(self) -> list[Fields]:
        own = {1: self.kind, 2: self.length, 3: self.repetition, 4: self.name, 5: len(self.children) or None}
        own |= {6: self.mark, 7: self.scale, 8: self.precision}
        return [Fields(own), *(element for child in self.children for element in child.elements())]


@dataclass
class Column:
    """One column chunk: a page of plain values."""

    path: list[str]
    kind: int
    values: list[bytes]
    definition: list[int] | None = None
    repetition: list[int] | None = None
    statistics: Fields | None = None

    def page(self) -> tuple[bytes, int]:
        """The page with its header, and how many entries it has."""
        count = len(self.definition or self.values)
        data = b"".join(levels(of) for of in (self.repetition, self.definition) if of is not None)
        if self.kind == BYTE_ARRAY:
            data += b"".join(struct.pack("<I", len(value)) + value for value in self.values)
        else:
            data += b"".join(self.values)
        inner = Fields({1: count, 2: PLAIN, 3: RLE, 4: RLE})
        return thrift(Fields({1: 0, 2: len(data), 3: len(data), 5: inner}))[1] + data, count


def levels(of: list[int]) -> bytes:
    """Levels as runs of one."""
    runs = b"".join(bytes([1 << 1, level]) for level in of)
    return struct.pack("<I", len(runs)) + runs


def parquet(rows: int, nodes: list[Node], columns: list[Column]) -> bytes:
    """A file of one row group."""
    out, chunks = b"PAR1", []
    for column in columns:
        (page, count), at = column.page(), Long(len(out))
        about = {1: column.kind, 2: [PLAIN, RLE], 3: column.path, 4: 0, 5: Long(count)}
        about |= {6: Long(len(page)), 7: Long(len(page)), 9: at, 12: column.statistics}
        chunks.append(Fields({2: at, 3: Fields(about)}))
        out += page
    schema = Node("schema", children=nodes).elements()
    schema[0].pop(3)
    group = Fields({1: chunks, 2: Long(len(out) - 4), 3: Long(rows)})
    footer = thrift(Fields({1: 1, 2: schema, 3: Long(rows), 4: [group], 6: "by hand"}))[1]
    return out + footer + struct.pack("<I", len(footer)) + b"PAR1"


def flat(columns: dict[str, tuple[Node, list[bytes]]]) -> bytes:
    """A file of required columns."""
    nodes = [node for node, _ in columns.values()]
    chunks = [Column([name], node.kind or 0, values) for name, (node, values) in columns.items()]
    return parquet(len(chunks[0].values), nodes, chunks)
