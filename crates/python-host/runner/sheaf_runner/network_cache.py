"""The cache of networks. A training call that fails removes its network, which it may have left half updated."""

from __future__ import annotations

import contextlib
import gc
import hashlib
import importlib
import json
import sys
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np

from .network_adapter import NetworkAdapter
from .network_replica import Replica, read_chunks
from .network_safetensors import read_file
from .protocol import Request, UserError, load_object

_MAX_NETWORKS = 4
"""The number of networks in training, which is that of a search's concurrent trials, and also of trained ones."""
_LARGE_VALUES = 10_000_000

replicas: dict[str, Replica] = {}
"""The networks, from the least to the most recently used."""


@contextlib.contextmanager
def open_replica(request: Request, stage: str = "train") -> Iterator[Replica]:
    """Provides the network of a training stage, with the weights that the request names."""
    arguments = request.arguments
    is_first_call = arguments["fingerprint"] is None
    replica = replicas.pop(arguments["key"], None)
    # After a failure, the training can return to an earlier step, which takes a new network.
    _, end = arguments["log"] or (0, np.inf)
    if replica is None or is_first_call or not replica.can_reach(end, stage):
        del replica
        replica = Replica(construct(request))
        replica.fingerprint = _take_fingerprint(replica.network)
    if not is_first_call:
        _check_fingerprint(replica.fingerprint, arguments["fingerprint"])
        (replica.follow_log if arguments["log"] else replica.load_weights)(request)
    replica.network.set_position(arguments["position"])
    replica.start_stage(stage)
    replica.network.records = []
    yield replica
    replica.network.check_parameters()
    replicas[arguments["key"]] = replica


def find_trained(request: Request) -> Replica:
    """Returns the network of a stored model."""
    replica = replicas.pop(request.arguments["key"], None)
    if replica is None:
        tensors, metadata = read_file(read_chunks(request, "read_weights"))
        network = construct(request, metadata)
        network.write_state(tensors)
        replica = Replica(network)
    return replicas.setdefault(request.arguments["key"], replica)


def construct(request: Request, metadata: dict[str, str] | None = None) -> NetworkAdapter:
    """Makes room for the network of a training or, with its metadata, of a stored model, and constructs it."""
    _make_room(is_trained=metadata is not None)
    if metadata is None:
        arguments = request.arguments
        description = json.loads(bytes(request.payloads[0])) | {
            "trained_schema": None,
            "has_steps": False,
            "position": arguments["position"],
            "options": arguments["options"] or {},
            "conventions": json.loads(arguments["conventions"] or "{}"),
            "is_local": bool(arguments["position"]) and not arguments["log"],
        }
    else:
        description = json.loads(metadata["sheaf"]) | {
            "trained_schema": json.loads(metadata.get("schema", "{}")),
            "has_steps": "interface" in metadata,
            "attributes": metadata.get("attributes"),
            "is_local": False,
            **{key: json.loads(metadata.get(key, "{}")) for key in ("position", "options", "conventions")},
            "pretrained_tensors": json.loads(metadata.get("pretrained_tensors", "{}")),
        }
    pretrained = next(iter(request.bundles), None)
    # An environment needs only the framework that it uses.
    if description["definition"]["framework"] == "torch":
        if "torch" not in sys.modules:
            _import_permanently("torch", description["definition"]["module"])
        from .torch_adapter import TorchAdapter

        return TorchAdapter(description, pretrained, request.device)
    from .keras_adapter import KerasAdapter

    return KerasAdapter(description, pretrained, request.device)


def _import_permanently(framework: str, reference: str) -> None:
    """Imports a framework and the user's code, and spares the garbage collector from visiting their many objects."""
    gc.disable()
    try:
        importlib.import_module(framework)
        load_object(reference)
        # A network of another framework must remain collectable.
        if not replicas:
            gc.freeze()
    finally:
        gc.enable()


def _make_room(is_trained: bool) -> None:
    expired = [key for key, other in replicas.items() if other.network.is_trained == is_trained][: 1 - _MAX_NETWORKS]
    if is_trained:
        # A new model is the only sign that a training has ended. One that continues recovers from its log.
        sizes = {key: sum(other.network.sizes) for key, other in replicas.items() if not other.network.is_trained}
        expired += [key for key, size in sizes.items() if size >= _LARGE_VALUES]
    for key in expired:
        del replicas[key]
    gc.collect()


def _take_fingerprint(network: NetworkAdapter) -> list[str]:
    platform, results = network.probe_numerics(np.random.RandomState(0).uniform(-1, 1, (96, 96)).astype(np.float32))
    state = (tensor.data for tensor in network.read_state().values())
    return [f"{platform}, probe {hash_arrays(results)}", hash_arrays(state)]


def _check_fingerprint(own: list[str], expected: list[str]) -> None:
    """Checks that this process computes what the first one of the job did."""
    if own[0] != expected[0]:
        raise UserError(
            f"this worker ({own[0]}) computes different results than the one that started the "
            f"training ({expected[0]}); use workers with the same packages and instruction set"
        )
    if own[1] != expected[1]:
        raise UserError(
            "the network has different initial weights each time it is constructed; "
            "draw random numbers from the framework's default generator"
        )


def hash_arrays(arrays: Iterable[Any]) -> str:
    """Returns a short hash of the bytes of some arrays."""
    digest = hashlib.sha256()
    for array in arrays:
        digest.update(np.ascontiguousarray(array).data)
    return digest.hexdigest()[:16]
