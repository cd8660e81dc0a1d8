"""Operators that build vectors from columns and from other vectors."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
from pyspark.ml.linalg import DenseMatrix, DenseVector, VectorUDT
from pyspark.sql.types import BooleanType, NumericType

from .._frame import Frame
from ._moments import compute_covariance
from ._operator import ESTIMATORS, TRANSFORMERS, Attributes, Model, Operator, register
from ._sql import NAN, array, array_sum, constant_array, constant_lookup, fail, number
from ._vectors import (
    Block,
    Vector,
    assemble,
    count_categories,
    declared_size,
    dense_column,
    indices_of,
    measure_size,
    number_blocks,
    read_vector,
    require_size,
    size_of,
    vector_column,
)


def _read_assembled_vector(op: Operator, frame: Frame, name: str, mode: str) -> Vector:
    """Reads an input vector. In the mode `keep`, a null becomes a vector of NaN."""
    column = op.column(frame, name)
    if mode != "keep" or column.layout:
        return read_vector(op, frame, name)
    size = measure_size(op, frame, column)
    missing = f"ml_dense(array_repeat({NAN}, if({column.sql} IS NULL, {size}, 0)))"
    vector = read_vector(op, frame.with_columns(replace(column, sql=f"coalesce({column.sql}, {missing})")), name, size)
    return replace(vector, frame=replace(frame, step=vector.frame.step))


@register(TRANSFORMERS, "VectorAssembler")
def assemble_columns(op: Operator, frame: Frame) -> Frame:
    """Concatenates numbers and vectors."""
    mode = op.choice("handleInvalid", "error", "skip", "keep")
    columns = [op.column(frame, name, NumericType, BooleanType, VectorUDT) for name in op["inputCols"]]
    if mode == "skip":
        values = [f"{c.sql}.type" if isinstance(c.type, VectorUDT) else c.sql for c in columns if not c.layout]
        # NaN is greater than every number.
        greatest = ", ".join(["0D", "0D", *(f"coalesce(double({value}), {NAN})" for value in values)])
        frame = frame.filter(f"NOT isnan(greatest({greatest}))")
    blocks: list[Block] = []
    attributes: dict[int, Any] = {}
    size = 0
    for column in columns:
        if isinstance(column.type, VectorUDT):
            vector = _read_assembled_vector(op, frame, column.name, mode)
            frame = vector.frame
            blocks += vector.blocks
            # Names for all elements of a hashed vector would make every schema megabytes long.
            for index in vector.attributes or range(vector.size if vector.size <= 10_000 else 0):
                own = vector.attributes.get(index, {})
                attributes[size + index] = {**own, "name": f"{column.name}_{own.get('name', index)}"}
            size += vector.size
        else:
            error = fail(
                f"VectorAssembler: {column.name} contains {{}}. Set handleInvalid to keep or skip.", column.sql
            )
            value = f"double({column.sql})"
            if mode == "error":
                value = f"if({value} IS NULL OR isnan({value}), {error}, {value})"
            elif mode == "keep":
                value = f"coalesce({value}, {NAN})"
            blocks.append(Block("number", value, name=column.name))
            attributes[size] = {**column.metadata.get("ml_attr", {}), "name": column.name}
            size += 1
    return op.append(frame, vector_column(op["outputCol"], assemble(blocks), size, blocks, attributes))


@register(TRANSFORMERS, "VectorSizeHint")
def _hint_size(op: Operator, frame: Frame) -> Frame:
    mode = op.choice("handleInvalid", "error", "skip", "optimistic")
    column = op.column(frame, op["inputCol"], VectorUDT)
    size = op["size"]
    op.check(declared_size(column) in (None, size), f"{column.name} already has the size {declared_size(column)}")
    if mode == "skip":
        frame = frame.filter(f"{size_of(column.sql)} = {size}")
    metadata = {"ml_attr": {**column.metadata.get("ml_attr", {}), "num_attrs": size}}
    sql = require_size(op, column, size) if mode == "error" else column.sql
    return frame.with_columns(replace(column, sql=sql, metadata=metadata))


def select_elements(op: Operator, vector: Vector, indices: Sequence[int]) -> Frame:
    """Adds a vector of some elements, which is sparse where the input is."""
    positions = {index: position for position, index in enumerate(indices)}
    moved = f"transform({indices_of(vector.sql)}, i -> {constant_lookup(positions, 'i')})"
    frame, (sparse,) = vector.frame.compute([f"ml_sparse({len(indices)}, {moved}, {vector.sql}.values)"])
    sql = f"if({vector.sql}.type = 0, {sparse}, ml_dense(ml_to_array({sparse})))"
    blocks = number_blocks([vector.element(index) for index in indices]) if vector.has_columns else []
    attributes = {positions[index]: own for index, own in vector.attributes.items() if index in positions}
    return op.append(frame, vector_column(op["outputCol"], sql, len(indices), blocks, attributes))


@register(TRANSFORMERS, "VectorSlicer")
def _slice(op: Operator, frame: Frame) -> Frame:
    vector = read_vector(op, frame, op["inputCol"])
    named = {attribute.get("name"): index for index, attribute in vector.attributes.items()}
    for name in op["names"]:
        op.check(name in named, f"{op['inputCol']} has no feature named {name}")
    indices = [*op["indices"], *(named[name] for name in op["names"])]
    is_valid = indices and len(set(indices)) == len(indices) and all(0 <= index < vector.size for index in indices)
    op.check(is_valid, f"needs distinct indices from 0 to {vector.size - 1}, but got {indices}")
    return select_elements(op, vector, indices)


def _expand_categories(op: Operator, frame: Frame, name: str) -> tuple[Frame, list[Block]]:
    """Returns the blocks of a column, with each nominal value one-hot encoded."""

    def encode(value: str, attribute: Any) -> Block:
        count = count_categories(attribute) if attribute.get("type") == "nominal" else None
        return Block("one_hot", f"int({value})", count) if count else Block("number", f"double({value})")

    column = op.column(frame, name, NumericType, BooleanType, VectorUDT)
    if not isinstance(column.type, VectorUDT):
        return frame, [encode(column.sql, column.metadata.get("ml_attr", {}))]
    vector = read_vector(op, frame, name)
    if all(attribute["type"] != "nominal" for attribute in vector.attributes.values()):
        return vector.frame, list(vector.blocks)
    return vector.frame, [encode(x, vector.attributes.get(index, {})) for index, x in enumerate(vector.elements())]


@register(TRANSFORMERS, "Interaction")
def interact(op: Operator, frame: Frame) -> Frame:
    """Multiplies every combination of one element from each column."""
    indices, values, size = "array(0)", "array(1D)", 1
    for name in op["inputCols"]:
        frame, blocks = _expand_categories(op, frame, name)
        width = sum(block.size for block in blocks)
        frame, (factor,) = frame.compute([assemble(blocks)])
        indices = f"flatten(transform({indices}, a -> transform({indices_of(factor)}, b -> a * {width} + b)))"
        values = f"flatten(transform({values}, a -> transform({factor}.values, b -> a * b)))"
        size *= width
    return op.append(
        frame, vector_column(op["outputCol"], f"ml_assemble(ml_sparse({size}, {indices}, {values}))", size)
    )


def _list_monomials(size: int, degree: int) -> Iterator[tuple[int, ...]]:
    """Yields the factors of each monomial up to a degree, in Spark's order, starting with the constant."""
    yield ()
    for last in range(size if degree else 0):
        for power in range(1, degree + 1):
            yield from ((last,) * power + rest for rest in _list_monomials(last, degree - power))


@register(TRANSFORMERS, "PolynomialExpansion")
def _expand_polynomial(op: Operator, frame: Frame) -> Frame:
    vector = read_vector(op, frame, op["inputCol"])
    size = math.comb(vector.size + op["degree"], op["degree"]) - 1
    op.check(0 < size <= 3000, f"the result would have {size} elements, and Sheaf supports 1 to 3000")
    frame, elements = vector.frame.compute(vector.elements())
    products = [" * ".join(elements[i] for i in factors) for factors in _list_monomials(vector.size, op["degree"])][1:]
    frame, (values,) = frame.compute([array(products)])
    sparse = f"ml_sparse({size}, transform({values}, (x, i) -> if(x != 0, i, NULL)), {values})"
    sql = f"if({vector.sql}.type = 0, {sparse}, ml_dense({values}))"
    return op.append(frame, vector_column(op["outputCol"], sql, size, number_blocks(products)))


@register(TRANSFORMERS, "DCT")
def _transform_cosines(op: Operator, frame: Frame) -> Frame:
    vector = read_vector(op, frame, op["inputCol"])
    size = vector.size
    op.check(size <= 64, f"the vectors have {size} elements, and Sheaf supports at most 64")
    frequency, time = ("i", "k") if op["inverse"] else ("k", "i")
    scale = f"get({constant_array(math.sqrt((2 if k else 1) / size) for k in range(size))}, {frequency})"
    term = f"x * {scale} * cos({number(math.pi / size)} * ({time} + 0.5D) * {frequency})"
    element = array_sum(f"transform({vector.array}, (x, i) -> {term})")
    sql = f"ml_dense(transform(sequence(0, {size - 1}), k -> {element}))"
    return op.append(vector.frame, vector_column(op["outputCol"], sql, size))


@dataclass
class PrincipalComponents(Model):
    """The model of `PCA`. As in Spark, the scores are not centered."""

    components: list[list[float]]
    explained: list[float]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        vector = read_vector(op, frame, op["inputCol"], len(self.components[0]))
        frame, scores = vector.frame.compute(map(vector.dot, self.components))
        return op.append(frame, dense_column(op["outputCol"], scores))

    def attributes(self, op: Operator) -> Attributes:
        matrix = DenseMatrix(len(self.components[0]), len(self.components), np.ravel(self.components))
        return {"pc": matrix, "explainedVariance": DenseVector(self.explained)}


@register(ESTIMATORS, "PCA")
def _fit_pca(op: Operator, frame: Frame) -> Model:
    vector = read_vector(op, frame, op["inputCol"])
    op.check(0 < op["k"] <= vector.size, f"k must be from 1 to the size of the vectors, which is {vector.size}")
    # Spark calls the same LAPACK routine, which decides the signs.
    directions, variances, _ = np.linalg.svd(compute_covariance(op, vector)[1])
    return PrincipalComponents(directions.T[: op["k"]].tolist(), (variances / variances.sum())[: op["k"]].tolist())


@register(TRANSFORMERS, "SQLTransformer")
def _run_sql(op: Operator, frame: Frame) -> Frame:
    return op.session.sql(op["statement"], views={"__THIS__": frame})
