"""Conversion of PyTorch tensors and gradients, with few transfers from a device."""

from __future__ import annotations

import ctypes
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np
import torch

from .network_gradients import SparseRows
from .network_safetensors import StoredTensor


def name_type(tensor: Any) -> str:
    """Returns the name of a tensor's type, such as `float32`."""
    return str(tensor.dtype).removeprefix("torch.")


def _view_bytes(tensor: Any) -> Any:
    # Unlike `numpy()`, this leaves the tensor resizable.
    return np.from_dlpack(tensor.as_strided([tensor.numel()], [1]).view(torch.uint8))


def encode_tensor(tensor: Any) -> StoredTensor:
    """Returns a view of a tensor's bytes."""
    return StoredTensor(name_type(tensor), [*tensor.shape], _view_bytes(tensor.detach().cpu().contiguous()))


def decode_tensors(stored: Iterable[tuple[str, StoredTensor]]) -> dict[str, Any]:
    """Copies stored tensors into PyTorch's memory."""
    tensors = {}
    for name, (dtype, shape, data) in stored:
        tensors[name] = torch.empty(shape, dtype=getattr(torch, dtype))
        if len(data) != tensors[name].nbytes:
            raise ValueError(f"the stored tensor `{name}` has {len(data)} bytes, which does not match its shape")
        ctypes.memmove(tensors[name].data_ptr(), bytes(data), len(data))
    return tensors


def _sum_words(tensor: Any) -> Any:
    if torch.is_tensor(tensor):
        is_fixed, tensor = isinstance(tensor, torch.nn.Parameter), tensor.detach()
        if tensor.layout != torch.strided:
            tensor = tensor._values() if tensor.is_sparse else tensor.values()
        if not tensor.is_cpu or tensor.dtype != torch.float32:
            flat = tensor.contiguous().as_strided([tensor.numel()], [1])
            tensor = flat.view({1: torch.uint8, 2: torch.int16}.get(flat.element_size(), torch.int32))
        if not tensor.is_cpu:
            return tensor.sum()
        tensor = tensor.numpy() if is_fixed else np.from_dlpack(tensor)
    if tensor.dtype.hasobject:
        return 0
    data = tensor.ravel().view(np.uint8)
    end = len(data) & -8
    return int(np.add.reduce(data[:end].view(np.uint64))) ^ int.from_bytes(data[end:].tobytes(), "little")


def sum_bits(tensors: Iterable[Any]) -> list[int]:
    """Returns checksums of tensors or arrays. A write through `.data` keeps the version, so the bits are summed."""
    sums = list(map(_sum_words, tensors))
    pending = [total for total in sums if not isinstance(total, int)]
    fetched = iter(torch.stack(pending).tolist() if pending else [])
    return [total if isinstance(total, int) else next(fetched) for total in sums]


def fetch_together(tensors: list[Any]) -> list[Any]:
    """Returns tensors as flat arrays, in one transfer."""
    joined = torch.cat([tensor.detach().reshape(-1) for tensor in tensors]).cpu()
    return [part.numpy() for part in joined.split([tensor.numel() for tensor in tensors])]


def fetch(tensors: list[Any]) -> list[Any]:
    """Returns float32 tensors as flat arrays, which on the CPU may be views."""
    is_on_host = all(tensor.is_cpu for tensor in tensors)
    return [tensor.detach().numpy().ravel() for tensor in tensors] if is_on_host else fetch_together(tensors)


def to_arrays(value: Any) -> Any:
    """Replaces the tensors in nested dicts, lists and tuples with NumPy arrays."""
    if torch.is_tensor(value):
        return (value.float() if value.dtype in (torch.float16, torch.bfloat16) else value).numpy(force=True)
    if isinstance(value, Mapping):
        return {key: to_arrays(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return (tuple if isinstance(value, tuple) else list)(map(to_arrays, value))
    return value


def take_gradients(parameters: list[Any]) -> list[Any]:
    """Removes the gradients of parameters, and returns them in the forms of `network_gradients`."""
    gradients: list[Any] = [None] * len(parameters)
    dense = {}
    for index, tensor in enumerate(parameters):
        gradient, tensor.grad = tensor.grad, None
        if gradient is not None and gradient.is_sparse and gradient.sparse_dim() == 1 < gradient.dim():
            rows = gradient.coalesce()
            gradients[index] = SparseRows(
                rows.indices()[0].numpy(force=True), rows.values().flatten(1).numpy(force=True)
            )
        elif gradient is not None:
            dense[index] = gradient.to_dense()
    for index, array in zip(dense, fetch([*dense.values()]), strict=True):
        gradients[index] = array
    return gradients


def set_gradient(tensor: Any, gradient: Any) -> None:
    """Gives a parameter a gradient that `take_gradients` could have returned."""
    if isinstance(gradient, SparseRows):
        indices, values = (torch.tensor(array, device=tensor.device) for array in gradient)
        values = values.view(-1, *tensor.shape[1:])
        tensor.grad = torch.sparse_coo_tensor(indices[None], values, tensor.shape, check_invariants=True).coalesce()
    else:
        tensor.grad = None if gradient is None else torch.tensor(gradient, device=tensor.device).view(tensor.shape)
