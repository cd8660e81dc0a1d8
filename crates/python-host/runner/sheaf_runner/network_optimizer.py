"""The built-in optimizers: SGD, Adam and AdamW, as in crates/learn/src/networks/optimizer.rs."""

# ruff: noqa: D102
from __future__ import annotations

import json
import math
from collections.abc import Iterable
from typing import Any

import numpy as np

from .network_adapter import NetworkAdapter, ReplicaOptimizer
from .network_gradients import SparseRows, to_dense
from .network_safetensors import StoredTensor, encode_vector

_BETAS = (0.9, 0.999)
_EPSILON = 1e-8
_CLIP_EPSILON = 1e-6
"""The term that PyTorch's `clip_grad_norm_` adds to the norm."""
_SLICE = 1 << 15
"""The number of values that are updated at once, so that intermediate results stay in the processor's cache."""


class BuiltInOptimizer(ReplicaOptimizer):
    """As in PyTorch, a parameter without a gradient keeps its value, moments and step count."""

    def __init__(self, network: NetworkAdapter) -> None:
        self.network = network
        self.moments: dict[str, Any] = {}
        self.powers = [[1.0, 1.0] for _ in network.parameters]
        """Adam's decay rates to the power of each parameter's number of steps."""

    def step(self, gradients: list[Any], settings: dict[str, Any], records: Any = b"") -> None:
        if settings["weight"] <= 0:
            return
        limit = settings["max_grad_norm"]
        scale = 1.0 if limit is None else min(1.0, limit / (_compute_norm(gradients) + _CLIP_EPSILON))
        for index, gradient in enumerate(gradients):
            if gradient is not None:
                self._update(index, to_dense(gradient, self.network.sizes[index]), scale, settings)
                gradients[index] = None

    def _find_moments(self, name: str, size: int) -> Any:
        if name not in self.moments:
            self.moments[name] = np.zeros(size, np.float32)
        return self.moments[name]

    def _update(self, index: int, gradient: Any, scale: float, settings: dict[str, Any]) -> None:
        method, rate = settings["method"], settings["learning_rate"]
        decay = settings["weight_decay"] if len(self.network.parameters[index].shape) > 1 else 0
        self.powers[index] = [power * beta for power, beta in zip(self.powers[index], _BETAS, strict=True)]
        parameter = self.network.read_parameter(index)
        moments = [self._find_moments(f"{index}.{order}", len(gradient)) for order in range(1 + (method != "sgd"))]
        for start in range(0, len(gradient), _SLICE):
            weights, values, first, *second = (
                array[start : start + _SLICE] for array in (parameter, gradient, *moments)
            )
            if scale != 1:
                values *= scale
            if decay and method == "adam_w":
                weights -= rate * decay * weights
            elif decay:
                values += decay * weights
            if second:
                weights -= _compute_adam_step(values, first, second[0], rate, self.powers[index])
            else:
                first *= settings["momentum"]
                first += values
                weights -= rate * first
        self.network.write_parameter(index, parameter)

    def save(self) -> tuple[str, dict[str, StoredTensor]]:
        return json.dumps(self.powers), {name: encode_vector(self.moments[name]) for name in sorted(self.moments)}

    def load(self, state: str, tensors: Iterable[tuple[str, StoredTensor]]) -> None:
        self.powers = json.loads(state)
        self.moments = {}
        for name, tensor in tensors:
            self.moments[name] = np.frombuffer(tensor.data, np.float32).copy()


def _compute_adam_step(values: Any, first: Any, second: Any, rate: float, powers: list[float]) -> Any:
    """Updates the moments, and returns the step in the array that held the gradient."""
    first *= _BETAS[0]
    first += (1 - _BETAS[0]) * values
    values *= values
    values *= 1 - _BETAS[1]
    second *= _BETAS[1]
    second += values
    correction = math.sqrt(1 - powers[1])
    np.sqrt(second, out=values)
    values += _EPSILON * correction
    np.divide(first, values, out=values)
    values *= rate * correction / (1 - powers[0])
    return values


def _compute_norm(gradients: list[Any]) -> float:
    arrays = [
        found.values.ravel() if isinstance(found, SparseRows) else found for found in gradients if found is not None
    ]
    slices = (array[start : start + _SLICE] for array in arrays for start in range(0, len(array), _SLICE))
    return math.sqrt(math.fsum(np.square(values, dtype=np.float64).sum() for values in slices))
