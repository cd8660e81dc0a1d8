"""Means, variances, extremes and covariances of the elements of a vector column."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from ._operator import Operator
from ._sql import constant_array, number
from ._training import Floats, Trained, train
from ._vectors import Block, Vector

_MAX_PAIRWISE_SIZE = 16
"""Up to this size, each covariance is an aggregate of its own."""


@dataclass
class Moments:
    """The number of rows, and the mean and the sample variance of each element."""

    rows: int
    mean: Floats
    variance: Floats


def _aggregate_stored(op: Operator, vector: Vector, *templates: str) -> tuple[int, Floats, Floats]:
    """Returns the number of rows, how many of them store each element, and the aggregates of the stored values."""
    if vector.has_columns:
        frame, elements = vector.frame.compute(vector.elements())
        rows, *values = op.aggregate(frame, ["count(*)", *(t.format(x) for t in templates for x in elements)])
        return rows, np.full(vector.size, float(rows)), np.array(values, float).reshape(len(templates), -1)
    (rows,) = op.aggregate(vector.frame, ["count(*)"])
    frame, index, value = vector.entries()
    table = np.zeros((1 + len(templates), vector.size))
    for found, *values in op.query(frame, [index, "count(*)", *(t.format(value) for t in templates)], "GROUP BY 1"):
        table[:, found] = values
    return rows, table[0], table[1:]


def compute_moments(op: Operator, vector: Vector) -> Moments:
    """Returns the moments of the elements, including the zeros that sparse vectors omit."""
    rows, stored, (mean, variance) = _aggregate_stored(op, vector, "avg({})", "var_pop({})")
    share = stored / rows
    return Moments(rows, mean * share, stored * (variance + mean**2 * (1 - share)) / max(rows - 1, 1))


def compute_extremes(op: Operator, vector: Vector) -> tuple[Floats, Floats]:
    """Returns the minimum and the maximum of each element, ignoring NaN."""
    rows, stored, (low, high) = _aggregate_stored(op, vector, "min({})", "max(nanvl({}, NULL))")
    return np.where(stored < rows, np.fmin(low, 0), low), np.where(stored < rows, np.fmax(high, 0), high)


def compute_covariance(op: Operator, vector: Vector, weight: str = "1D") -> tuple[Floats, Floats]:
    """Returns the weighted means and the population covariance matrix."""
    if vector.size > _MAX_PAIRWISE_SIZE:
        return _fit_gaussian(op, vector, weight)
    frame, (weight, *elements) = vector.frame.compute([weight, *vector.elements()])
    averages = [f"if(min({x}) = max({x}), min({x}), sum({weight} * {x}) / sum({weight}))" for x in elements]
    total, *means = op.aggregate(frame, [f"sum({weight})", *averages])
    frame, centered = frame.compute(f"{x} - {number(mean)}" for x, mean in zip(elements, means, strict=True))
    products = [f"sum({weight} * {x} * {y})" for row, x in enumerate(centered) for y in centered[row:]]
    return np.array(means), _to_symmetric(np.array(op.aggregate(frame, products)) / total, vector.size)


def _fit_gaussian(op: Operator, vector: Vector, weight: str) -> tuple[Floats, Floats]:
    """Fits a mixture of one Gaussian to standardized elements. A known ridge keeps its covariance invertible."""
    moments = compute_moments(op, vector)
    deviation = np.sqrt(moments.variance)
    standardized = f"(x - get({constant_array(moments.mean)}, i)) * get({constant_array(invert(deviation))}, i)"
    frame, (sql,) = vector.frame.compute([f"ml_dense(transform({vector.array}, (x, i) -> {standardized}))"])
    scaled = replace(vector, frame=frame, sql=sql, blocks=[Block("vector", sql, vector.size)])
    learner = {"algorithm": "gaussian_mixture", "k": 1, "regularization": 1, "max_iterations": 1}
    ((mean, covariance),) = read_gaussians(train(op, scaled, "dense", learner, weight=weight))
    return moments.mean + deviation * mean, (covariance - np.eye(vector.size)) * np.outer(deviation, deviation)


def read_gaussians(trained: Trained) -> list[tuple[Floats, Floats]]:
    """Returns the mean and the covariance matrix of each component of a mixture."""
    reorder = trained.to_vector_order
    return [
        (reorder(component["mean"]), reorder(reorder(_to_symmetric(component["covariance"], trained.size)).T))
        for component in trained.parameters["components"]
    ]


def _to_symmetric(upper_triangle: Floats, size: int) -> Floats:
    """Returns a symmetric matrix from the rows of its upper triangle."""
    matrix = np.zeros((size, size))
    matrix[np.triu_indices(size)] = upper_triangle
    return matrix + np.triu(matrix, 1).T


def invert(values: Floats | list[float]) -> Floats:
    """Returns the reciprocals, with zero for zero."""
    return np.array([1 / value if value else 0.0 for value in values])
