"""Locality-sensitive hashing: `MinHashLSH` and `BucketedRandomProjectionLSH`."""

from __future__ import annotations

import functools
import math
import random
from dataclasses import dataclass, replace
from typing import Any

from pyspark.ml.linalg import VectorUDT
from pyspark.sql.types import ArrayType, DoubleType, StructField, StructType

from .._frame import Column, Frame, SortKey
from .._text import string
from ._operator import ESTIMATORS, Attributes, Model, Operator, register
from ._sql import array, array_sum, number, require
from ._vectors import indices_of, read_vector

_PRIME = 2038074743


def _to_set(vector: str) -> str:
    return f"array_compact(zip_with({indices_of(vector)}, {vector}.values, (i, x) -> if(x != 0, i, NULL)))"


def _measure_distance(op: Operator, left: str, right: str) -> str:
    if op.name == "MinHashLSH":
        sets = f"{_to_set(left)}, {_to_set(right)}"
        return f"1 - size(array_intersect({sets})) / size(array_union({sets}))"
    return f"sqrt({array_sum(f'zip_with(ml_to_array({left}), ml_to_array({right}), (a, b) -> (a - b) * (a - b))')})"


def _to_struct(op: Operator, name: str, frame: Frame) -> Column:
    types = op.session.engine.types(frame)
    fields = [StructField(column.name, kind) for column, kind in zip(frame.columns, types, strict=True)]
    items = ", ".join(f"{string(column.name)}, {column.sql}" for column in frame.columns)
    return Column(name, f"named_struct({items})", StructType(fields))


@dataclass
class HashFunctions(Model):
    """The coefficients of each hash table's function: a linear congruence or a direction."""

    coefficients: list[list[float]]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        if op.name == "MinHashLSH":
            frame, (members,) = frame.compute([_to_set(op.column(frame, op["inputCol"], VectorUDT).sql)])
            members = require(f"size({members}) > 0", members, "MinHashLSH needs a nonzero element, but got {}")
            functions = [f"((1L + i) * {int(a)}L + {int(b)}L) % {_PRIME}L" for a, b in self.coefficients]
            hashes = [f"array_min(transform({members}, i -> {function}))" for function in functions]
        else:
            vector = read_vector(op, frame, op["inputCol"], len(self.coefficients[0]))
            frame = vector.frame
            hashes = [f"floor({vector.dot(own)} / {number(op['bucketLength'])})" for own in self.coefficients]
        sql = array(f"ml_dense(array({value}))" for value in hashes)
        return op.append(frame, Column(op["outputCol"], sql, ArrayType(VectorUDT())))

    def _list_buckets(self, op: Operator, frame: Frame) -> tuple[Frame, str, str]:
        """Returns a row for each hash table, with the row's hashes and the number of the table."""
        if not any(column.is_named(op["outputCol"]) for column in frame.columns):
            frame = self.transform(op, frame)
        frame = frame.with_new_ids()
        frame, (hashes,) = frame.compute([f"transform({frame.column(op['outputCol']).sql}, h -> h.values[0])"])
        exploded, table, _ = frame.explode(hashes)
        return replace(exploded, key=frame.key), hashes, table

    def _pair(self, op: Operator, left: Frame, right: Frame) -> tuple[Frame, Frame, Frame, str]:
        """Returns both sides, the pairs that share a bucket, and their distance."""
        left, own, table = self._list_buckets(op, left)
        right, other, other_table = self._list_buckets(op, right)
        pairs = left.join(right, f"{table} = {other_table} AND {own}[{table}] = {other}[{other_table}]")
        # A pair counts only in the first table in which it collides.
        pairs = pairs.filter(f"array_position(zip_with({own}, {other}, (a, b) -> a = b), true) = {table} + 1")
        distance = _measure_distance(op, left.column(op["inputCol"]).sql, right.column(op["inputCol"]).sql)
        pairs, (distance,) = pairs.compute([distance])
        return left, right, pairs, distance

    def _join(self, op: Operator, left: Frame, right: Frame, threshold: float, name: str = "distCol") -> Frame:
        left, right, pairs, distance = self._pair(op, left, right)
        sides = [_to_struct(op, "datasetA", left), _to_struct(op, "datasetB", right)]
        return pairs.filter(f"{distance} < {number(threshold)}").select([*sides, Column(name, distance, DoubleType())])

    def _find_neighbors(self, op: Operator, frame: Frame, key: Any, count: int, name: str = "distCol") -> Frame:
        left, _, pairs, distance = self._pair(op, frame, op.create_frame([[key]], **{op["inputCol"]: VectorUDT()}))
        pairs = pairs.select([*left.columns, Column(name, distance, DoubleType())])
        return replace(pairs, sort=(SortKey(distance),)).limit(count)

    def attributes(self, op: Operator) -> Attributes:
        return {
            "approxSimilarityJoin": functools.partial(self._join, op),
            "approxNearestNeighbors": functools.partial(self._find_neighbors, op),
        }


@register(ESTIMATORS, "MinHashLSH", "BucketedRandomProjectionLSH")
def _draw_hash_functions(op: Operator, frame: Frame) -> Model:
    generator = random.Random(op["seed"])
    tables = range(op["numHashTables"])
    op.check(tables, "numHashTables must be at least 1")
    if op.name == "MinHashLSH":
        return HashFunctions([[generator.randrange(1, _PRIME), generator.randrange(_PRIME)] for _ in tables])
    size = read_vector(op, frame, op["inputCol"]).size
    directions = [[generator.gauss(0, 1) for _ in range(size)] for _ in tables]
    norms = [math.hypot(*direction) for direction in directions]
    return HashFunctions([[x / norm for x in direction] for direction, norm in zip(directions, norms, strict=True)])
