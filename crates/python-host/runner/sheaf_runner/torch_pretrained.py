"""The files of `pretrained` as PyTorch tensors: Lightning checkpoints, and the frozen weights that a model refers to.

The folder is stored with the model. A frozen parameter whose values are in one of its safetensors files is therefore
recorded as the names of that file and tensor, and is read from there for scoring.
"""

from __future__ import annotations

import collections
import json
import mmap
import pickle
import types
from pathlib import Path
from typing import Any

import numpy as np
import torch

from .network_safetensors import TYPE_NAMES
from .protocol import UserError
from .torch_tensors import encode_tensor

_TENSOR_GLOBALS = {
    ("collections", "OrderedDict"),
    ("torch._utils", "_rebuild_tensor_v2"),
    ("torch._utils", "_rebuild_parameter"),
}
_SAMPLE_VALUES = 64
"""The number of values that are compared before two whole tensors are."""


class _SkippedObject(dict[Any, Any]):
    """Stands for any object in a checkpoint that is not a tensor, such as a hyperparameter."""

    def __init__(self, *_: Any, **__: Any) -> None:
        super().__init__()

    def _ignore(self, *_: Any) -> None:
        pass

    __call__ = __setstate__ = append = extend = add = _ignore
    __hash__ = object.__hash__  # type: ignore[assignment]


class _TensorUnpickler(pickle.Unpickler):
    """Imports and calls nothing but the constructors of tensors."""

    def find_class(self, module: str, name: str) -> Any:
        return super().find_class(module, name) if (module, name) in _TENSOR_GLOBALS else _SkippedObject


def read_checkpoint(path: Path) -> dict[str, Any]:
    """Returns the tensors of a saved `state_dict` or of a Lightning checkpoint, without running code from the file."""
    try:
        loaded = torch.load(path, map_location="cpu", weights_only=True)
    except pickle.UnpicklingError:
        # PyTorch rejects the whole file for one object among the hyperparameters.
        reader = types.SimpleNamespace(
            __name__="pickle", Unpickler=_TensorUnpickler, load=lambda file, **_: _TensorUnpickler(file).load()
        )
        loaded = torch.load(path, map_location="cpu", weights_only=False, pickle_module=reader)
    state = loaded.get("state_dict", loaded) if isinstance(loaded, dict) else {}
    tensors = {name: value for name, value in state.items() if torch.is_tensor(value)}
    if not tensors:
        raise UserError(
            f"`{path.name}` in `pretrained` is neither a `state_dict` nor a Lightning checkpoint; "
            "to load it yourself, give the constructor a parameter `pretrained`"
        )
    return tensors


def _map_tensors(path: Path) -> dict[str, Any]:
    """Returns the tensors of a safetensors file as views of a private memory map."""
    with path.open("rb") as file:
        content = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    data_start = 8 + int.from_bytes(content[:8], "little")
    tensors = {}
    for name, entry in json.loads(bytes(content[8:data_start])).items():
        if name != "__metadata__" and entry["dtype"] in TYPE_NAMES and all(entry["shape"]):
            start, end = entry["data_offsets"]
            dtype = getattr(torch, TYPE_NAMES[entry["dtype"]])
            tensors[name] = torch.frombuffer(content[data_start:][start:end], dtype=dtype).view(entry["shape"])
    return tensors


def _have_same_bits(stored: Any, own: Any) -> bool:
    """Returns whether a stored tensor becomes exactly the module's own when it is converted to that type."""
    return np.array_equal(encode_tensor(stored.to(own.dtype)).data, encode_tensor(own).data)


def locate_frozen(frozen: dict[str, Any], folder: Path) -> dict[str, list[str]]:
    """Returns the file and the name of a stored tensor for each of the parameters that equals one."""
    candidates = collections.defaultdict(list)
    for path in sorted(folder.rglob("*.safetensors")) if frozen else []:
        try:
            tensors = _map_tensors(path)
        except (ValueError, KeyError, RuntimeError):
            continue  # The constructor cannot have loaded this file, which may be a Git LFS pointer.
        for key, stored in tensors.items():
            candidates[stored.shape].append(([path.relative_to(folder).as_posix(), key], stored))

    locations = {}
    for name, parameter in frozen.items():
        own = parameter.detach().flatten()
        sample = slice(None, None, max(len(own) // _SAMPLE_VALUES, 1))
        for location, stored in candidates[parameter.shape]:
            if _have_same_bits(stored.flatten()[sample], own[sample]) and _have_same_bits(stored.flatten(), own):
                locations[name] = location
                break
    return locations


def read_located(locations: dict[str, list[str]], folder: Path) -> dict[str, Any]:
    """Returns the tensors that `locate_frozen` has found."""
    files = {file: _map_tensors(folder / file) for file in {file for file, _ in locations.values()}}
    return {name: files[file][key] for name, (file, key) in locations.items()}
