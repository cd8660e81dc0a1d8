"""Vector columns and their attributes.

A vector column is Spark's struct. Where possible it also carries *blocks*: the numbers, one-hot indices and smaller
vectors that it consists of. Learners read the blocks, so the struct is computed only if the program looks at it.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Literal

from pyspark.ml.linalg import VectorUDT

from .._frame import Column, Frame
from ._operator import Operator
from ._sql import add_up, array, array_sum, constant_array, fail, number

MAX_NARROW_SIZE = 256
"""Up to this size, each element of a vector may get an expression of its own."""

SlotAttributes = Mapping[int, Mapping[str, Any]]
"""Spark's attributes of a vector's elements, by index: `type`, and possibly `name` and `vals`."""


@dataclass(frozen=True)
class Block:
    """Consecutive elements of a vector. The index of a one-hot block is null if all of them are zero."""

    kind: Literal["number", "one_hot", "vector"]
    sql: str
    size: int = 1
    name: str = ""

    def to_struct(self) -> str:
        """Returns the block as a vector of its own."""
        if self.kind == "one_hot":
            return f"ml_sparse({self.size}, array({self.sql}), array(1D))"
        return self.sql if self.kind == "vector" else f"ml_dense(array({self.sql}))"


def size_of(vector: str) -> str:
    """Returns the size of a vector."""
    return f"coalesce({vector}.size, size({vector}.values))"


def indices_of(vector: str) -> str:
    """Returns the indices of the values that a vector stores."""
    return f"coalesce({vector}.indices, transform({vector}.values, (stored, place) -> place))"


def with_values(vector: str, values: str) -> str:
    """Returns a vector of the same form with other stored values."""
    fields = ", ".join(f"'{name}', {vector}.{name}" for name in ("type", "size", "indices"))
    return f"if({vector} IS NULL, NULL, named_struct({fields}, 'values', {values}))"


def assemble(blocks: Sequence[Block]) -> str:
    """Concatenates blocks to a vector that is sparse or dense, whichever is smaller."""
    pieces = []
    for is_number, run in itertools.groupby(blocks, lambda block: block.kind == "number"):
        items = [block.sql if is_number else block.to_struct() for block in run]
        pieces += [f"ml_dense({array(items)})"] if is_number else items
    return f"ml_assemble({', '.join(pieces) or 'ml_dense(array())'})"


def vector_column(
    name: str, sql: str, size: int | None, blocks: Sequence[Block] = (), attributes: SlotAttributes | None = None
) -> Column:
    """Returns a vector column with Spark's metadata."""
    groups: dict[str, list[dict[str, Any]]] = {}
    for index, attribute in sorted((attributes or {}).items()):
        entry = {**attribute, "idx": index}
        groups.setdefault(entry.pop("type", "numeric"), []).append(entry)
    metadata = {} if size is None else {"ml_attr": ({"attrs": groups} if groups else {}) | {"num_attrs": size}}
    layout = tuple(replace(block, sql="") for block in blocks) or None
    return Column(name, sql, VectorUDT(), metadata, parts=tuple(block.sql for block in blocks), layout=layout)


def dense_column(name: str, elements: Sequence[str]) -> Column:
    """Returns a dense vector of expressions."""
    return vector_column(name, f"ml_dense({array(elements)})", len(elements), number_blocks(elements))


def number_blocks(elements: Sequence[str]) -> list[Block]:
    """Returns a block for each element of a narrow vector."""
    return [Block("number", sql) for sql in elements] if len(elements) <= MAX_NARROW_SIZE else []


def declared_size(column: Column) -> int | None:
    """Returns the size of a vector column according to its metadata."""
    size: int | None = column.metadata.get("ml_attr", {}).get("num_attrs")
    return size


def nominal(name: str, labels: Iterable[str]) -> dict[str, Any]:
    """Returns the metadata of a column of category indices."""
    return {"ml_attr": {"vals": list(labels), "type": "nominal", "name": name}}


def count_categories(attribute: Mapping[str, Any]) -> int | None:
    """Returns the number of categories of an attribute, if it is known."""
    if attribute.get("type") == "binary":
        return 2
    return len(attribute["vals"]) if "vals" in attribute else attribute.get("num_vals")


@dataclass(frozen=True)
class Vector:
    """A vector column of a known size. Its expressions are valid in `frame` and in frames derived from that."""

    frame: Frame
    sql: str
    size: int
    blocks: Sequence[Block]
    arrays: Mapping[str, str]
    """The IDs of the dense arrays of the vector and of its vector blocks."""
    attributes: SlotAttributes

    @cached_property
    def offsets(self) -> list[int]:
        """The index at which each block starts."""
        return [0, *itertools.accumulate(block.size for block in self.blocks)][:-1]

    @property
    def array(self) -> str:
        """All elements as an array."""
        return self.arrays[self.sql]

    @property
    def has_columns(self) -> bool:
        """Whether it is cheaper to work on each element than on the struct."""
        return self.size <= MAX_NARROW_SIZE and all(block.kind != "vector" for block in self.blocks)

    def find_block(self, index: int) -> tuple[Block, int]:
        """Returns the block of an element, and the element's position in it."""
        found = bisect.bisect_right(self.offsets, index) - 1
        return self.blocks[found], index - self.offsets[found]

    def element(self, index: int) -> str:
        """Returns one element."""
        block, position = self.find_block(index)
        if block.kind == "one_hot":
            return f"double({block.sql} <=> {position})"
        return block.sql if block.kind == "number" else f"{self.arrays[block.sql]}[{position}]"

    def elements(self) -> list[str]:
        """Returns all elements."""
        return [self.element(index) for index in range(self.size)]

    def slice(self, offset: int, size: int) -> str:
        """Returns consecutive elements as a vector."""
        block, position = self.find_block(offset)
        if position == 0 and block.size == size:
            return block.to_struct()
        if size == self.size:
            return self.sql
        shifted = f"if(i >= {offset} AND i < {offset + size}, i - {offset}, NULL)"
        return f"ml_sparse({size}, transform({indices_of(self.sql)}, i -> {shifted}), {self.sql}.values)"

    def dot(self, factors: Iterable[float]) -> str:
        """Returns the dot product with constants."""
        if self.has_columns and self.size <= 32:
            return add_up([f"{x} * {number(factor)}" for x, factor in zip(self.elements(), factors, strict=True)])
        product = f"(i, x) -> x * get({constant_array(factors)}, i)"
        return array_sum(f"zip_with({indices_of(self.sql)}, {self.sql}.values, {product})")

    def entries(self) -> tuple[Frame, str, str]:
        """Returns a row for each stored value, with the IDs of its index and of the value."""
        pairs = f"zip_with({indices_of(self.sql)}, {self.sql}.values, (i, x) -> named_struct('i', i, 'x', x))"
        frame, _, entry = self.frame.explode(pairs)
        frame, (index, value) = frame.compute([f"{entry}.i", f"{entry}.x"])
        return frame, index, value


def measure_size(op: Operator, frame: Frame, column: Column) -> int:
    """Returns the size of a vector column, from its metadata or else from any row."""
    size = declared_size(column)
    if size is not None:
        return size
    rows = op.query(frame, [size_of(column.sql)], f"WHERE {column.sql} IS NOT NULL LIMIT 1")
    op.check(rows, f"the column {column.name} has no vectors, so their size is unknown; add a VectorSizeHint")
    return int(rows[0][0])


def require_size(op: Operator, column: Column, size: int) -> str:
    """Returns a vector, and fails the query if it is null or has another size."""
    message = f"{op.name}: the vectors in {column.name} must have the size {size}, but one has the size {{}}"
    return f"if({size_of(column.sql)} = {size}, {column.sql}, {fail(message, size_of(column.sql))})"


def read_vector(op: Operator, frame: Frame, name: str, size: int | None = None) -> Vector:
    """Returns a vector column. `size` is the size that a model expects."""
    column = op.column(frame, name, VectorUDT)
    size = measure_size(op, frame, column) if size is None else size
    declared = declared_size(column)
    op.check(declared in (None, size), f"the vectors in {name} must have the size {size}, but have {declared}")
    if column.layout:
        sql = column.sql
        blocks = [replace(block, sql=part) for block, part in zip(column.layout, column.parts, strict=True)]
    else:
        frame, (sql,) = frame.compute([require_size(op, column, size)])
        blocks = [Block("vector", sql, size, name)]
    structs = [sql, *(block.sql for block in blocks if block.kind == "vector")]
    frame, arrays = frame.compute(f"ml_to_array({struct})" for struct in structs)
    groups = column.metadata.get("ml_attr", {}).get("attrs", {})
    attributes = {entry["idx"]: {**entry, "type": kind} for kind, entries in groups.items() for entry in entries}
    return Vector(frame, sql, size, blocks, dict(zip(structs, arrays, strict=True)), attributes)
