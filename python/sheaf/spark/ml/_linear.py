"""Linear models: Spark's penalties in Sheaf's terms, and coefficients in Spark's forms."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from pyspark.ml.linalg import DenseMatrix, DenseVector, SparseVector

from ._operator import Attributes, Operator
from ._training import Floats, Trained

CONVERGES = "Sheaf's solver runs to convergence"


def linear_settings(op: Operator, variance_ratio: float = 1.0, label_deviation: float = 1.0) -> dict[str, Any]:
    """Returns the parameters under which Sheaf's objective has Spark's optimum.

    Sheaf standardizes by the population variance, which Spark's variance exceeds by `variance_ratio`.
    """
    op.ignore("maxIter", reason=CONVERGES)
    strength, mix = op["regParam"], op.get("elasticNetParam") or 0.0
    op.check(strength >= 0 and 0 <= mix <= 1, "regParam must be at least 0, and elasticNetParam from 0 to 1")
    standardizes = op.get("standardization") is not False
    ratio = variance_ratio if standardizes else 1.0
    return {
        "l1": strength * mix * math.sqrt(ratio),
        "l2": strength * (1 - mix) * ratio / (label_deviation or 1.0),
        "fit_intercept": op["fitIntercept"],
        "standardization": standardizes,
        "tolerance": op["tol"],
    }


def to_sparse(values: Floats) -> SparseVector:
    """Returns the nonzero elements."""
    return SparseVector(len(values), np.flatnonzero(values), values[values != 0])


def compress(values: Floats) -> DenseVector | SparseVector:
    """Returns the smaller form of a vector, by Spark's rule."""
    return to_sparse(values) if 3 * np.count_nonzero(values) + 4 < 2 * len(values) else DenseVector(values)


def to_matrix(rows: Floats) -> DenseMatrix:
    """Returns a row-major matrix."""
    return DenseMatrix(rows.shape[0], rows.shape[1], rows.ravel(), True)


def factorization_settings(op: Operator, task: str) -> dict[str, Any]:
    """Returns the parameters of a factorization machine."""
    op.reject("fitIntercept", "fitLinear")
    op.ignore("stepSize", "solver", "miniBatchFraction", "tol", reason="Sheaf trains it with L-BFGS")
    learner = {"algorithm": "factorization_machine", "task": task, "rank": op["factorSize"], "epochs": op["maxIter"]}
    penalties = {"l2": op["regParam"], "factor_l2": op["regParam"]}
    return {**learner, **penalties, "init_std": op["initStd"], "standardization": False}


def describe_factorization(trained: Trained) -> Attributes:
    """Returns the terms of a factorization machine, whose stored score is `origin + unit * (…)`."""
    model = trained.parameters
    terms = trained.to_vector_order(np.reshape(model["weights"][1:], (-1, model["rank"] + 1)).T)
    return {
        "intercept": model["origin"] + model["unit"] * model["weights"][0],
        "linear": DenseVector(terms[0] * model["unit"]),
        "factors": to_matrix(terms[1:].T * math.sqrt(model["unit"])),
    }
