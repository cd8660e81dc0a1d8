"""Conversion between PyTorch tensors and safetensors, also for the nested state of optimizers, without pickles."""

from __future__ import annotations

import collections
import json
from typing import Any

import numpy as np
import torch

from .network_safetensors import StoredTensor, read_file, write_file
from .protocol import UserError


def name_type(tensor: Any) -> str:
    """Returns the name of a tensor's type, such as `float32`."""
    return str(tensor.dtype).removeprefix("torch.")


def _view_bytes(tensor: Any) -> Any:
    return tensor.as_strided([tensor.numel()], [1]).view(torch.uint8).numpy()


def encode_tensor(tensor: Any) -> StoredTensor:
    """Returns a view of a tensor's bytes."""
    return StoredTensor(name_type(tensor), [*tensor.shape], _view_bytes(tensor.detach().cpu().contiguous()))


def decode_tensors(stored: dict[str, StoredTensor]) -> dict[str, Any]:
    """Copies stored tensors into PyTorch's memory."""
    tensors = {}
    for name, (dtype, shape, data) in stored.items():
        tensors[name] = torch.empty(shape, dtype=getattr(torch, dtype))
        _view_bytes(tensors[name])[:] = np.frombuffer(data, np.uint8)
    return tensors


def encode_state(state: Any) -> bytes:
    """Serializes containers of tensors and plain values. Equal states give equal bytes."""
    tensors: dict[str, StoredTensor] = {}

    def encode(value: Any) -> Any:
        if torch.is_tensor(value):
            name = str(len(tensors))
            tensors[name] = encode_tensor(value.to_dense())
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

    return write_file(tensors, {"state": json.dumps(encode(state))})


def decode_state(content: memoryview) -> Any:
    """Returns the state that `encode_state` has serialized."""
    stored, metadata = read_file(content)
    decoders: dict[str, Any] = {
        "tensor": decode_tensors(stored).get,
        "counter": lambda items: collections.Counter(dict(items)),
        "dict": dict,
        "tuple": tuple,
    }

    def decode(tagged: dict[str, Any]) -> Any:
        [(kind, value)] = tagged.items()
        return decoders[kind](value)

    return json.loads(metadata["state"], object_hook=decode)
