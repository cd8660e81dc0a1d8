"""Conversion of PyTorch tensors, gradients and the nested state of optimizers, without pickles."""

from __future__ import annotations

import collections
import json
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np
import torch

from .network_gradients import SparseRows
from .network_safetensors import StoredTensor
from .protocol import UserError


def name_type(tensor: Any) -> str:
    """Returns the name of a tensor's type, such as `float32`."""
    return str(tensor.dtype).removeprefix("torch.")


def _view_bytes(tensor: Any) -> Any:
    return tensor.as_strided([tensor.numel()], [1]).view(torch.uint8).numpy()


def encode_tensor(tensor: Any) -> StoredTensor:
    """Returns a view of a tensor's bytes."""
    return StoredTensor(name_type(tensor), [*tensor.shape], _view_bytes(tensor.detach().cpu().contiguous()))


def decode_tensors(stored: Iterable[tuple[str, StoredTensor]]) -> dict[str, Any]:
    """Copies stored tensors into PyTorch's memory."""
    tensors = {}
    for name, (dtype, shape, data) in stored:
        tensors[name] = torch.empty(shape, dtype=getattr(torch, dtype))
        _view_bytes(tensors[name])[:] = np.frombuffer(data, np.uint8)
    return tensors


def sum_bits(tensor: Any) -> int:
    """Returns a checksum. A write through `.data` does not change a tensor's version, so the bits are summed."""
    flat = tensor.detach().reshape(-1).contiguous()
    data = flat.as_strided([flat.numel()], [1]).view(torch.uint8)
    start = min(len(data), -data.storage_offset() % 8)
    end = len(data) - (len(data) - start) % 8
    words = data[start:end].view(torch.int64).sum().item() if end > start else 0
    return hash((words, *data[:start].tolist(), *data[end:].tolist()) if end - start < len(data) else words)


def to_arrays(value: Any) -> Any:
    """Replaces the tensors in nested dicts, lists and tuples with NumPy arrays."""
    if torch.is_tensor(value):
        return (value.float() if value.dtype in (torch.float16, torch.bfloat16) else value).numpy(force=True)
    if isinstance(value, Mapping):
        return {key: to_arrays(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return (tuple if isinstance(value, tuple) else list)(map(to_arrays, value))
    return value


def take_gradient(tensor: Any) -> Any:
    """Removes a parameter's gradient, and returns it in a form of `network_gradients`."""
    gradient, tensor.grad = tensor.grad, None
    if gradient is not None and gradient.is_sparse and gradient.sparse_dim() == 1 < gradient.dim():
        gradient = gradient.coalesce()
        return SparseRows(gradient.indices()[0].numpy(force=True), gradient.values().flatten(1).numpy(force=True))
    return None if gradient is None else gradient.to_dense().numpy(force=True).ravel()


def set_gradient(tensor: Any, gradient: Any) -> None:
    """Gives a parameter a gradient that `take_gradient` could have returned."""
    if isinstance(gradient, SparseRows):
        indices, values = (torch.tensor(array, device=tensor.device) for array in gradient)
        values = values.view(-1, *tensor.shape[1:])
        tensor.grad = torch.sparse_coo_tensor(indices[None], values, tensor.shape, check_invariants=True).coalesce()
    else:
        tensor.grad = None if gradient is None else torch.tensor(gradient, device=tensor.device).view(tensor.shape)


def encode_state(state: Any, others: Iterable[Any]) -> tuple[str, dict[str, Any]]:
    """Splits nested containers into JSON and tensors. Equal states give equal results.

    The tensors are as if read from a file: dense, contiguous, and sharing no memory with each other or with `others`.
    """
    tensors: dict[str, Any] = {}
    used = {tensor.untyped_storage().data_ptr() for tensor in others}

    def encode(value: Any) -> Any:
        if torch.is_tensor(value):
            name, tensor = str(len(tensors)), value.detach().to_dense().contiguous()
            address = tensor.untyped_storage().data_ptr()
            tensors[name] = tensor.clone() if address in used or tensor.storage_offset() else tensor
            used.add(address)
            return {"tensor": name}
        if isinstance(value, dict):
            kind = "counter" if isinstance(value, collections.Counter) else "dict"
            return {kind: [[encode(key), encode(item)] for key, item in value.items()]}
        if isinstance(value, (list, tuple)):
            items = [encode(item) for item in value]
            return {"tuple": items} if isinstance(value, tuple) else items
        if isinstance(value, np.generic):
            return value.item()
        if value is not None and not isinstance(value, (str, int, float)):
            raise UserError(
                f"the `state_dict` of the optimizer or scheduler has a {type(value).__name__}; "
                "let it return only tensors, numbers, strings, lists and dicts"
            )
        return value

    return json.dumps(encode(state)), tensors


def decode_state(text: str, tensors: dict[str, Any]) -> Any:
    """Returns the state that `encode_state` has split."""
    decoders: dict[str, Any] = {
        "tensor": tensors.get,
        "counter": lambda items: collections.Counter(dict(items)),
        "dict": dict,
        "tuple": tuple,
    }

    def decode(tagged: dict[str, Any]) -> Any:
        [(kind, value)] = tagged.items()
        return decoders[kind](value)

    return json.loads(text, object_hook=decode)
