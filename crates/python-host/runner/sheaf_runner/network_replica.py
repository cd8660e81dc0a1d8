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
from .network_gradients import GradientCodec, split_records, to_dense
from .network_optimizer import BuiltInOptimizer
from .network_safetensors import StoredTensor, cut_into_chunks, encode_vector, read_file, write_file
from .protocol import Request

_SNAPSHOT_CHUNK_BYTES = 16 << 20
_LAST_STAGES = ["export", "test"]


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
        self.codecs: dict[tuple[int, ...], GradientCodec] = {}
        self.step = 0
        self.fingerprint: list[str] = []
        self.stage = "train"
        """The stage whose hooks have run since the last update, or `spent` if the replica has left the log."""

    def can_reach(self, step: float, stage: str) -> bool:
        """Returns whether a stage after some updates is still ahead. Hooks cannot be undone."""
        if self.stage in _LAST_STAGES:
            return step == self.step and stage in (self.stage, "test")
        return self.stage != "spent" and self.step <= step

    def start_stage(self, stage: str) -> bool:
        """Runs the hooks that lead to a stage, and returns whether there were any."""
        if stage in (self.stage, "train"):
            return False
        if stage == "test":
            self.start_stage("export")
        self.network.write_buffers(self.buffers)
        has_hooks = self.network.start_stage(stage)
        self.buffers = self.network.read_buffers()
        self.stage = stage if has_hooks else self.stage
        return has_hooks

    def find_codec(self, tables: list[int]) -> GradientCodec:
        """Returns the codec that sends the gradients of some parameters as rows."""
        if (key := tuple(tables)) not in self.codecs:
            shapes = [tuple(tensor.shape) for tensor in self.network.parameters]
            self.codecs[key] = GradientCodec(shapes, len(self.buffers), tables)
        return self.codecs[key]

    def load_weights(self, request: Request) -> None:
        """Takes the parameters and buffers of local SGD from the host."""
        values = np.frombuffer(b"".join(read_chunks(request, "read_weights")), np.float32)
        for index, size in enumerate(self.network.sizes):
            self.network.write_parameter(index, values[:size])
            values = values[size:]
        self.buffers = values
        self.network.accept_parameters()
        self.step += 1

    def follow_log(self, request: Request) -> None:
        """Moves forward to the end of the request's log."""
        snapshot, end = request.arguments["log"]
        if self.step < snapshot:
            self._load_snapshot(request)
            self.step, self.stage = snapshot, "train"
        counts = {"step": len(request.arguments["gradient"]["chunk_ends"]), "epoch_start": 0, "epoch_end": 1}
        while self.step < end:
            payloads = iter(request.call_host({"read_updates": self.step}))
            for header in payloads:
                settings = json.loads(bytes(header))
                inline = enumerate(itertools.islice(payloads, counts[settings["kind"]]))
                chunks = (
                    chunk or request.call_host({"read_gradient": [self.step, index]})[0] for index, chunk in inline
                )
                self.apply(request.arguments["gradient"], settings, chunks)

    def apply(self, layout: dict[str, Any], settings: dict[str, Any], chunks: Iterator[memoryview]) -> None:
        """Applies the next update."""
        records = bytearray()

        def take_records(chunk: memoryview) -> memoryview:
            runs, rest = split_records(chunk)
            records.extend(rest)
            return runs

        runs, gradients = map(take_records, chunks), []
        if settings["kind"] == "step":
            gradients = self.find_codec(layout["tables"]).decode(runs, settings["weight"] or 1, settings["rows"])
            if (changes := gradients.pop()) is not None:
                self.buffers = self.buffers + changes
            for index in set(layout["tables"]) - set(layout["sparse"]) if self.network.has_optimizer else ():
                gradients[index] = to_dense(gradients[index], self.network.sizes[index])
        elif list(runs) and records and settings["kind"] == "epoch_end":
            self.network.set_position(settings["position"])
            self.start_stage("validation")

        # The hooks around the step can read and change the buffers.
        has_hooks = self.network.has_step_hooks if settings["kind"] == "step" else self.network.hooked_splits
        if has_hooks:
            self.network.write_buffers(self.buffers)
        self.optimizer.step(gradients, settings, records)
        if has_hooks:
            self.buffers = self.network.read_buffers()
        self.step, self.stage = self.step + 1, "train"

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
        self.optimizer.load(metadata["optimizer"], self._take_weights(tensors))
        self.network.accept_parameters()

    def _take_weights(self, tensors: Iterator[tuple[str, StoredTensor]]) -> Iterator[tuple[str, StoredTensor]]:
        """Sets the parameters and buffers of a snapshot, and yields its other tensors."""
        for key, tensor in tensors:
            kind, _, name = key.partition("/")
            if kind == "optimizer":
                yield name, tensor
            elif kind == "parameter":
                self.network.write_parameter(int(name), np.frombuffer(tensor.data, np.float32))
            else:
                self.buffers = np.frombuffer(tensor.data, np.float32)
