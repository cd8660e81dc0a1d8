"""Operators that scale the elements of vectors."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass

import numpy as np
from pyspark.ml.linalg import DenseVector, VectorUDT

from .._frame import Frame
from ._lookup import look_up_each
from ._moments import compute_extremes, compute_moments, invert
from ._operator import ESTIMATORS, TRANSFORMERS, Attributes, Model, Operator, register
from ._sql import array_sum, constant_array, number
from ._training import Floats
from ._vectors import Block, Vector, declared_size, indices_of, read_vector, vector_column, with_values


def _append_scaled(op: Operator, vector: Vector, frame: Frame, sql: str, formula: str, *constants: Floats) -> Frame:
    """Adds the vector `sql`, whose blocks are a formula of an element and its constants."""
    blocks = []
    for index in range(vector.size if vector.has_columns else 0):
        scaled = formula.format(vector.element(index), *(number(values[index]) for values in constants))
        blocks.append(Block("number", scaled, name=vector.attributes.get(index, {}).get("name", "")))
    return op.append(frame, vector_column(op["outputCol"], sql, vector.size, blocks))


def _multiply(op: Operator, frame: Frame, factors: Floats) -> Frame:
    """Multiplies each element by a factor. A sparse vector stays sparse."""
    vector = read_vector(op, frame, op["inputCol"], len(factors))
    # Most elements of a hashed vector never occur in training, and share one factor.
    ((usual, _),) = Counter(factors.tolist()).most_common(1)
    others = {index: factor for index, factor in enumerate(factors.tolist()) if factor != usual}
    frame, found = look_up_each(op, vector.frame, others, indices_of(vector.sql))
    values = f"zip_with({vector.sql}.values, {found}, (x, factor) -> x * coalesce(factor, {number(usual)}))"
    return _append_scaled(op, vector, frame, with_values(vector.sql, values), "{} * {}", factors)


def _apply_formula(op: Operator, frame: Frame, form: str, formula: str, *constants: Floats) -> Frame:
    """Applies a formula to all elements, including zeros. `form` makes a vector of the resulting array."""
    vector = read_vector(op, frame, op["inputCol"], len(constants[0]))
    element = formula.format("x", *(f"get({constant_array(values)}, i)" for values in constants))
    sql = form.format(f"transform({vector.array}, (x, i) -> {element})")
    return _append_scaled(op, vector, vector.frame, sql, formula, *constants)


@dataclass
class CenteringScaler(Model):
    """The model of `StandardScaler` and of `RobustScaler`."""

    center: list[float]
    spread: list[float]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        factors = invert(self.spread) if op.get("withStd") or op.get("withScaling") else np.ones(len(self.spread))
        if op.get("withMean") or op.get("withCentering"):
            return _apply_formula(op, frame, "ml_dense({})", "({} - {}) * {}", np.array(self.center), factors)
        return _multiply(op, frame, factors)

    def attributes(self, op: Operator) -> Attributes:
        center, spread = DenseVector(self.center), DenseVector(self.spread)
        return {"mean": center, "std": spread, "median": center, "range": spread}


@register(ESTIMATORS, "StandardScaler")
def _fit_standard_scaler(op: Operator, frame: Frame) -> Model:
    moments = compute_moments(op, read_vector(op, frame, op["inputCol"]))
    return CenteringScaler(moments.mean.tolist(), np.sqrt(moments.variance).tolist())


@register(ESTIMATORS, "RobustScaler")
def _fit_robust_scaler(op: Operator, frame: Frame) -> Model:
    op.check(0 < op["lower"] < op["upper"] < 1, "lower and upper must satisfy 0 < lower < upper < 1")
    vector = read_vector(op, frame, op["inputCol"])
    frame, index, value = vector.frame.explode(vector.array)
    quantiles = f"percentile_approx({value}, array({number(op['lower'])}, 0.5D, {number(op['upper'])}))"
    rows = op.query(frame, [index, quantiles], f"WHERE NOT isnan({value}) GROUP BY 1 ORDER BY 1")
    op.check(len(rows) == vector.size, "a feature has no values other than NaN")
    return CenteringScaler([found[1] for _, found in rows], [found[2] - found[0] for _, found in rows])


@dataclass
class RangeScaler(Model):
    """The model of `MinMaxScaler` and of `MaxAbsScaler`."""

    low: list[float]
    high: list[float]

    def _magnitudes(self) -> Floats:
        return np.array([max(abs(low), abs(high)) for low, high in zip(self.low, self.high, strict=True)])

    def transform(self, op: Operator, frame: Frame) -> Frame:
        if op.name == "MaxAbsScaler":
            return _multiply(op, frame, np.array([1 / (value or 1) for value in self._magnitudes()]))
        op.check(op["min"] < op["max"], "min must be less than max")
        ranges = np.subtract(self.high, self.low)
        factors = np.array([(op["max"] - op["min"]) / width if width else 0.0 for width in ranges])
        offsets = np.where(ranges == 0, (op["min"] + op["max"]) / 2, op["min"])
        form = "ml_assemble(ml_dense({}))"
        return _apply_formula(op, frame, form, "({} - {}) * {} + {}", np.array(self.low), factors, offsets)

    def attributes(self, op: Operator) -> Attributes:
        extremes = {"originalMin": DenseVector(self.low), "originalMax": DenseVector(self.high)}
        return {**extremes, "maxAbs": DenseVector(self._magnitudes())}


@register(ESTIMATORS, "MinMaxScaler", "MaxAbsScaler")
def _fit_range_scaler(op: Operator, frame: Frame) -> Model:
    low, high = compute_extremes(op, read_vector(op, frame, op["inputCol"]))
    return RangeScaler(low.tolist(), high.tolist())


@dataclass
class InverseDocumentFrequencies(Model):
    """The model of `IDF`."""

    documents: int
    frequencies: list[int]
    weights: list[float]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        return _multiply(op, frame, np.array(self.weights))

    def attributes(self, op: Operator) -> Attributes:
        return {"idf": DenseVector(self.weights), "docFreq": self.frequencies, "numDocs": self.documents}


@register(ESTIMATORS, "IDF")
def _fit_idf(op: Operator, frame: Frame) -> Model:
    vector = read_vector(op, frame, op["inputCol"])
    (documents,) = op.aggregate(frame, ["count(*)"])
    entries, index, value = vector.entries()
    counts = [0] * vector.size
    for term, count in op.query(entries, [index, "count(*)"], f"WHERE {value} > 0 GROUP BY 1"):
        counts[term] = count
    minimum = op["minDocFreq"]
    weights = [math.log((documents + 1) / (count + 1)) if count >= minimum else 0.0 for count in counts]
    return InverseDocumentFrequencies(documents, [count if count >= minimum else 0 for count in counts], weights)


@register(TRANSFORMERS, "ElementwiseProduct")
def _multiply_elementwise(op: Operator, frame: Frame) -> Frame:
    return _multiply(op, frame, op["scalingVec"].toArray())


def normalize(frame: Frame, vector: str, p: float) -> tuple[Frame, str]:
    """Returns a vector divided by its p-norm, unless that is zero."""
    if p == math.inf:
        norm = f"array_max(transform({vector}.values, x -> abs(x)))"
    else:
        general = (f"pow(abs(x), {number(p)})", f"pow({{}}, {number(1 / p)})")
        term, root = {1.0: ("abs(x)", "{}"), 2.0: ("x * x", "sqrt({})")}.get(p, general)
        norm = root.format(array_sum(f"transform({vector}.values, x -> {term})"))
    frame, (norm,) = frame.compute([norm])
    return frame, with_values(vector, f"transform({vector}.values, x -> x / if({norm} = 0, 1D, {norm}))")


@register(TRANSFORMERS, "Normalizer")
def _normalize(op: Operator, frame: Frame) -> Frame:
    op.check(op["p"] >= 1, "p must be at least 1")
    column = op.column(frame, op["inputCol"], VectorUDT)
    frame, sql = normalize(frame, column.sql, op["p"])
    return op.append(frame, vector_column(op["outputCol"], sql, declared_size(column)))
