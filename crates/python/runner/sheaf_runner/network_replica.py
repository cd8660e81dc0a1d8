"""A subprocess's replica of the weights and the optimizer's state, which follows the update log.

The log and the messages that read it are defined in crates/learn/src/networks/user_module.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from typing import Any

import numpy as np

from .network_adapter import NetworkAdapter
from .network_gradients import GradientCodec, to_dense
from .network_optimizer import BuiltInOptimizer
from .network_safetensors import cut_into_chunks, encode_vector, read_file, write_file
from .protocol import Request

_SNAPSHOT_CHUNK_BYTES = 16 << 20


def read_chunks(request: Request, message: str) -> Iterator[memoryview]:
    """Asks the host for one chunk after another."""
    for index in itertools.count():
        if not (answer := request.call_host({message: index})):
            return
        yield answer[0]


class Replica:
    """A network after some steps. A forward pass changes the network's own buffers, so their values are kept here."""

    def __init__(self, network: NetworkAdapter) -> None:
        self.network = network
        self.buffers = network.read_buffers()
        self.optimizer = network.create_optimizer() or BuiltInOptimizer(network)
        self.step = 0
        self.fingerprint: list[str] = []

    def create_codec(self, tables: list[int]) -> GradientCodec:
        """Returns the codec that sends the gradients of some parameters as rows."""
        return GradientCodec([tuple(tensor.shape) for tensor in self.network.parameters], len(self.buffers), tables)

    def load_weights(self, request: Request) -> None:
        """Takes the parameters and buffers of local SGD from the host."""
        values = np.frombuffer(b"".join(read_chunks(request, "read_weights")), np.float32)
        for index, size in enumerate(self.network.sizes):
            self.network.write_parameter(index, values[:size])
            values = values[size:]
        self.buffers = values
        self.step += 1

    def follow_log(self, request: Request) -> None:
        """Moves to the end of the request's log. Without a snapshot, the replica must not be ahead of it."""
        snapshot, end = request.arguments["log"]
        if not snapshot <= self.step <= end:
            self._load_snapshot(request)
            self.step = snapshot
        while self.step < end:
            payloads = request.call_host({"read_updates": self.step})
            stride = 1 + len(request.arguments["gradient"]["chunk_ends"])
            for start in range(0, len(payloads), stride):
                self._apply(request, json.loads(bytes(payloads[start])), payloads[start + 1 : start + stride])
                self.step += 1

    def _apply(self, request: Request, settings: dict[str, Any], inline: list[memoryview]) -> None:
        layout = request.arguments["gradient"]
        chunks = (
            chunk or request.call_host({"read_gradient": [self.step, index]})[0] for index, chunk in enumerate(inline)
        )
        gradients = self.create_codec(layout["tables"]).decode(chunks, settings["weight"] or 1, settings["rows"])
        if (changes := gradients.pop()) is not None:
            self.buffers = self.buffers + changes
        if not self.network.has_optimizer:
            self.optimizer.step(gradients, settings)
            return
        for index in set(layout["tables"]) - set(layout["sparse"]):
            gradients[index] = to_dense(gradients[index], self.network.sizes[index])
        # The hooks around the step can read and change the buffers.
        self.network.write_buffers(self.buffers)
        self.optimizer.step(gradients, settings)
        self.buffers = self.network.read_buffers()

    def write_snapshot(self, request: Request) -> None:
        """Stores everything that later steps depend on, as the chunks of a safetensors file."""
        state, saved = self.optimizer.save()
        tensors = {f"optimizer/{name}": tensor for name, tensor in saved.items()}
        for index in range(len(self.network.parameters)):
            tensors[f"parameter/{index}"] = encode_vector(self.network.read_parameter(index))
        tensors["buffers"] = encode_vector(self.buffers)
        file = write_file(tensors, {"optimizer": state})
        for index, chunk in enumerate(cut_into_chunks(file, _SNAPSHOT_CHUNK_BYTES)):
            request.call_host({"write_snapshot": index}, chunk)

    def _load_snapshot(self, request: Request) -> None:
        tensors, metadata = read_file(read_chunks(request, "read_snapshot"))
        self.optimizer.reset(metadata["optimizer"])
        for key, tensor in tensors:
            kind, _, name = key.partition("/")
            if kind == "optimizer":
                self.optimizer.load_tensor(name, tensor)
            elif kind == "parameter":
                self.network.write_parameter(int(name), np.frombuffer(tensor.data, np.float32))
            else:
                self.buffers = np.frombuffer(tensor.data, np.float32)
