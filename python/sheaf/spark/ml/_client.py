"""Corrections to PySpark's client, which runs in the same process as this server."""

from __future__ import annotations

import functools
import inspect
from collections import deque
from collections.abc import Callable
from typing import Any

from pyspark.ml import clustering, feature, recommendation, regression, util
from pyspark.sql import Column, functions
from pyspark.sql.internal import InternalFunction

RELEASED_MODELS: deque[str] = deque()
"""The references of the models that the client has dropped."""

_RELATION_METHODS = {
    clustering.LDAModel: "describeTopics",
    feature._LSHModel: "approxNearestNeighbors approxSimilarityJoin",
    feature.Word2VecModel: "findSynonyms",
    recommendation.ALSModel: "recommendForAllUsers recommendForAllItems recommendForUserSubset recommendForItemSubset",
    regression.GeneralizedLinearRegressionSummary: "residuals",
}
"""Over Spark Connect, these methods silently drop their keyword arguments."""


def _pass_positionally(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        return method(*inspect.signature(method).bind(*args, **kwargs).args)

    return call


def _find_argmax(arr: Column) -> Column:
    """Replaces a fold of `OneVsRest` whose state changes its field names, which the engine rejects."""
    numbers = functions.filter(arr, lambda score: ~score.isNaN())
    return functions.coalesce(functions.array_position(arr, functions.array_max(numbers)), functions.lit(0)) - 1


def _compute_cost(model: Any, dataset: Any) -> Any:
    return model._call_java("computeCost", dataset)


@functools.cache
def patch_client() -> None:
    """Applies the corrections, once."""
    for owner, names in _RELATION_METHODS.items():
        for name in names.split():
            setattr(owner, name, _pass_positionally(getattr(owner, name)))
    InternalFunction.array_argmax = _find_argmax  # type: ignore[method-assign]
    # Spark 3 removed this method, but many programs still call it.
    clustering.KMeansModel.computeCost = _compute_cost  # type: ignore[attr-defined]
    # A model's finalizer would send a request. That deadlocks if the garbage collector runs it inside another one.
    util.del_remote_cache = RELEASED_MODELS.append  # type: ignore[assignment]
