"""`observe`. The metrics are a query of their own, which precedes the first action because a write may change them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pyspark.sql.connect.client import SparkConnectClient
from pyspark.sql.connect.observation import Observation


def _attach(attach: Callable[..., Any], observation: Any, frame: Any, *metrics: Any) -> Any:
    observed = attach(observation, frame, *metrics)
    observation._totals = frame.agg(*metrics)
    return observed


def _measure(observation: Any) -> Any:
    if observation._result == {}:
        observation._result = observation._totals.collect()[0].asDict()
    return observation


def _execute(
    execute: Callable[..., Any], client: Any, request: Any, observations: Mapping[str, Any], *args: Any, **kwargs: Any
) -> Any:
    for observation in observations.values():
        _measure(observation)
    return execute(client, request, observations, *args, **kwargs)


OBSERVATION_WRAPPERS: list[tuple[type, str, Callable[..., Any]]] = [
    (Observation, "_on", _attach),
    # The client does not pass its observations with every request, for example not with a fit.
    (Observation, "__getattribute__", lambda get, self, name: get(_measure(self) if name == "get" else self, name)),
    (SparkConnectClient, "_execute_and_fetch_as_iterator", _execute),
]
