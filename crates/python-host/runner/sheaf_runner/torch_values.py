"""Serialization of the values in attributes and optimizers as JSON and tensors, without pickles."""

from __future__ import annotations

import collections
import functools
import json
import struct
import sys
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch

from .network_safetensors import TYPE_CODES, read_file, write_file
from .torch_tensors import decode_tensors, encode_tensor, name_type

SCALARS = frozenset({type(None), bool, int, float, str})


class UnsupportedValueError(Exception):
    """A value cannot be serialized. The argument is the name of its type."""


def _find_class(module: str, name: str) -> Any:
    return functools.reduce(lambda owner, key: getattr(owner, key, None), name.split("."), sys.modules.get(module))


def _is_plain_object(value: Any) -> bool:
    """Returns whether an object consists of nothing but its attributes."""
    bases = type(value).__mro__[:-1]
    return hasattr(value, "__dict__") and not any("__new__" in vars(b) or vars(b).get("__slots__") for b in bases)


def _describe_view(tensor: Any) -> Any:
    return tensor.data_ptr(), tensor.shape, tensor.stride(), tensor.dtype


class ValueCodec:
    """Equal values give equal bytes. The `shared` objects, which every replica has, are stored as their indices."""

    def __init__(self, shared: list[Any], device: str) -> None:
        self.shared, self.device = shared, device
        self.indices = {id(value): index for index, value in enumerate(shared)}

    def encode(self, root: Any, keeps_views: bool = False) -> tuple[str, dict[str, Any]]:
        """Splits a value into JSON and tensors. With `keeps_views`, equal views of memory still share it afterwards."""
        tensors: dict[str, Any] = {}
        parameters = (
            [value for value in self.shared if torch.is_tensor(value) and value.requires_grad] if keeps_views else []
        )
        views = {_describe_view(tensor): {"data": [self.indices[id(tensor)]]} for tensor in parameters}

        def encode_dense(tensor: Any) -> Any:
            if keeps_views and _describe_view(tensor) in views:
                return views[_describe_view(tensor)]
            # Kernels round differently for different memory layouts, so the order of the dimensions is kept.
            order = list(range(tensor.dim()))
            if not tensor.is_contiguous():
                order.sort(key=lambda dimension: -tensor.stride(dimension))
            name = str(len(tensors))
            tensors[name] = tensor.detach().permute(order)
            tagged: Any = {"tensor": [name, order, tensor.is_cpu]}
            views[_describe_view(tensor)] = tagged
            return tagged

        def encode(value: Any) -> Any:
            if type(value) in SCALARS:
                return value
            if id(value) in self.indices:
                return {"shared": [self.indices[id(value)]]}
            if type(value) is list:
                return list(map(encode, value))
            if type(value) is torch.Tensor and value.layout == torch.strided and name_type(value) in TYPE_CODES:
                return encode_dense(value)
            kind, *parts = _split(value)
            return {kind: list(map(encode, parts))}

        try:
            return json.dumps(encode(root), separators=(",", ":")), tensors
        except RecursionError:
            raise UnsupportedValueError("cycle of references") from None

    def decode(self, text: str, tensors: dict[str, Any]) -> Any:
        """Returns the value that `encode` has split."""

        def decode_dense(name: str, order: list[int], is_cpu: bool) -> Any:
            tensors[name] = tensors[name] if is_cpu else tensors[name].to(self.device)
            return tensors[name].permute([order.index(dimension) for dimension in range(len(order))]).detach()

        builders: dict[str, Any] = _BUILDERS | {
            "shared": self.shared.__getitem__,
            "data": lambda index: self.shared[index].detach(),
            "tensor": decode_dense,
        }

        def build(tagged: dict[str, Any]) -> Any:
            [(kind, parts)] = tagged.items()
            return builders[kind](*parts)

        return json.loads(text, object_hook=build)

    def pack(self, value: Any) -> bytes:
        """Returns a value as a safetensors file that is preceded by its length."""
        text, tensors = self.encode(value)
        parts = write_file({name: encode_tensor(tensor) for name, tensor in tensors.items()}, {"value": text})
        return b"".join([struct.pack("<Q", sum(map(len, parts))), *parts])

    def unpack(self, data: Any) -> Iterator[Any]:
        """Yields the values in a concatenation of results of `pack`."""
        rest = memoryview(data)
        while rest:
            end = 8 + struct.unpack_from("<Q", rest)[0]
            tensors, metadata = read_file([rest[8:end]])
            yield self.decode(metadata["value"], decode_tensors(tensors))
            rest = rest[end:]


def _split(value: Any) -> tuple[Any, ...]:
    """Returns a key of `_BUILDERS`, and the arguments from which it builds the value."""
    kind = type(value)
    if kind is tuple:
        return "tuple", *value
    if kind is dict:
        return "dict", *map(list, value.items())
    if kind is collections.defaultdict:
        return "defaultdict", value.default_factory, dict(value)
    if kind is collections.deque:
        return "deque", list(value), value.maxlen
    if kind is set:
        return "set", sorted(value, key=repr)
    if kind is bytes:
        return "bytes", value.hex()
    if kind in (torch.Size, torch.device, torch.dtype):
        return kind.__name__, list(value) if kind is torch.Size else str(value)
    if isinstance(value, dict):
        return "mapping", kind, dict(value), getattr(value, "__dict__", {})
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return "namedtuple", kind, list(value)
    if isinstance(value, (np.ndarray, np.generic)) and value.dtype.kind in "biufcSU":
        data = torch.tensor(np.frombuffer(value.tobytes(), np.uint8))
        return "array", data, value.dtype.str, list(value.shape) if isinstance(value, np.ndarray) else None
    if kind is torch.Tensor and value.is_sparse:
        return "sparse", value._indices(), value._values(), value.shape, value.is_coalesced()
    if isinstance(value, type) and _find_class(value.__module__, value.__qualname__) is value:
        return "class", value.__module__, value.__qualname__
    if _is_plain_object(value):
        return "object", kind, vars(value)
    raise UnsupportedValueError(kind.__name__)


def _build_object(kind: Any, attributes: dict[str, Any]) -> Any:
    value = object.__new__(kind)
    vars(value).update(attributes)
    return value


def _build_mapping(kind: Any, items: dict[Any, Any], attributes: dict[str, Any]) -> Any:
    base: Any = collections.OrderedDict if issubclass(kind, collections.OrderedDict) else dict
    value = base.__new__(kind)
    getattr(value, "__dict__", {}).update(attributes)
    base.update(value, items)
    return value


def _build_array(data: Any, dtype: str, shape: list[int] | None) -> Any:
    values = np.frombuffer(data.numpy(), dtype)
    return values[0] if shape is None else values.reshape(shape)


_BUILDERS: dict[str, Any] = {
    "tuple": lambda *items: items,
    "dict": lambda *items: dict(items),
    "defaultdict": collections.defaultdict,
    "deque": collections.deque,
    "set": set,
    "bytes": bytes.fromhex,
    "Size": torch.Size,
    "device": lambda name: torch.device(name if torch.cuda.is_available() else "cpu"),
    "dtype": lambda name: getattr(torch, name.removeprefix("torch.")),
    "mapping": _build_mapping,
    "namedtuple": tuple.__new__,
    "array": _build_array,
    "sparse": lambda *parts: torch.sparse_coo_tensor(*parts[:3], is_coalesced=parts[3], check_invariants=True),
    "class": _find_class,
    "object": _build_object,
}
