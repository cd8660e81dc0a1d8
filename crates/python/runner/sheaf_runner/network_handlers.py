"""The handlers that train and score a user's network, called from crates/learn/src/networks/user_module/calls.rs.

The first payload describes the network and the others hold rows. The shared payload has the weights. Networks are
cached, but each call sets their weights and each block their buffers and seeds, so no reply depends on earlier calls.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np

from .network_adapter import NetworkAdapter, abbreviate, concatenate
from .network_batches import Batch, take_rows
from .network_safetensors import read_file, write_file
from .protocol import Reply, Request, UserError

MAX_CACHED_NETWORKS = 4
_ROUNDING = 1e-3
"""The difference between two outputs that counts as rounding, relative to the largest output."""

_networks: dict[object, NetworkAdapter] = {}


def initialize(request: Request) -> Reply:
    """Tries the network on one block, and returns its layout, warnings and initial values."""
    network = _find_training_network(request)
    if not network.parameters:
        raise UserError("the network has no trainable parameters; check `freeze`")
    weights = concatenate(network.initial_values)
    first, second = (_hash(_sum_gradients(network, request, weights).payloads) for _ in range(2))
    if first != second:
        raise UserError(
            "the network gave different gradients for the same rows and seed; draw random numbers from the "
            "framework's default generator, and keep state that changes in buffers"
        )
    # A custom loss may accept an output that cannot be scored, which should not be found only after training.
    for batch in _iterate_blocks(network, request):
        _check_rows_are_independent(network, batch)
    parameters = [(math.prod(tensor.shape), len(tensor.shape) > 1) for tensor in network.parameters]
    layout = {"parameters": parameters, "fingerprint": network.fingerprint, "has_optimizer": network.has_optimizer}
    return Reply([layout, network.warnings], network.initial_values)


def compute_gradients(request: Request) -> Reply:
    """Returns the sums of loss and weight, of each gradient, and of the buffers' changes times the number of rows."""
    return _sum_gradients(_find_training_network(request), request, _read_weights(request))


def optimize(request: Request) -> Reply:
    """Runs the network's own optimizer. Returns its state, each parameter and the buffers."""
    network = _find_training_network(request)
    network.write_buffers(network.write_parameters(_read_weights(request)))
    weight, max_grad_norm = request.arguments["gradient_scaling"]
    _, state, *sums = request.payloads
    gradients = [np.frombuffer(values, np.float32) / np.float32(weight or 1) for values in sums]
    new_state = network.optimize(state, gradients, max_grad_norm)
    return Reply(payloads=[new_state, *network.read_parameters(), network.read_buffers()])


def evaluate(request: Request) -> Reply:
    """Returns the sums of loss and weight of validation rows."""
    network, total = _find_training_network(request), np.zeros(2)
    buffers = network.write_parameters(_read_weights(request))
    for batch in _iterate_blocks(network, request):
        for column in np.flatnonzero(~np.isfinite(batch["features"]).all(axis=0)):
            name = network.schema.features[column]
            raise UserError(f"feature `{name}` is missing or infinite in a validation row; add an `impute` step")
        network.write_buffers(buffers)
        total += network.evaluate(batch)
    return Reply(_check_loss(total))


def export(request: Request) -> Reply:
    """Returns a safetensors file with all weights, and with the description that `predict` needs."""
    network = _find_training_network(request)
    network.write_buffers(network.write_parameters(_read_weights(request)))
    metadata = {"sheaf": bytes(request.payloads[0]).decode(), "schema": json.dumps(vars(network.schema))}
    metadata |= {"interface": "lightning"} if network.has_steps else {}
    return Reply(payloads=[write_file(network.read_state(), metadata)])


def predict(request: Request) -> Reply:
    """Returns the outputs of each block. As with other models, a row with a missing feature gets NaN."""

    def load() -> NetworkAdapter:
        assert request.shared is not None
        tensors, metadata = read_file(request.shared)
        network = _construct(
            metadata["sheaf"], request, json.loads(metadata.get("schema", "{}")), "interface" in metadata
        )
        network.write_state(tensors)
        network.initial_values = [network.read_buffers()]
        return network

    network, outputs = _find_cached(request.shared_key, load), []
    for batch in _iterate_blocks(network, request):
        output = np.full((len(batch["features"]), network.schema.outputs), np.nan, np.float32)
        rows = np.flatnonzero(np.isfinite(batch["features"]).all(axis=1))
        if len(rows):
            network.write_buffers(network.initial_values[-1])
            # Kernels round differently for different shapes, so the rows are repeated until they fill a block.
            padded = take_rows(batch, np.resize(rows, request.arguments["block_rows"]))
            output[rows] = network.predict(padded)[: len(rows)]
            if not np.isfinite(output[rows]).all():
                raise UserError("the network returned NaN or infinity for a row whose features are finite")
        outputs.append(output.ravel())
    return Reply(payloads=outputs)


def _check_rows_are_independent(network: NetworkAdapter, batch: Batch) -> None:
    """Scores a block twice, the second time with half of its rows in other positions, and compares the outputs."""
    count = len(batch["features"])
    rows = np.resize(np.arange((count + 1) // 2)[::-1], count)
    before, after = network.predict(batch)[rows], network.predict(take_rows(batch, rows))
    slack = _ROUNDING * np.abs(before[np.isfinite(before)]).max(initial=1e-2)
    if not np.allclose(before, after, rtol=0, atol=slack, equal_nan=True):
        raise UserError(
            "a row's prediction depends on chance or on the other rows of its batch; draw random numbers only if "
            "`self.training` is set, and check that recurrent and attention layers have `batch_first=True`"
        )


def _sum_gradients(network: NetworkAdapter, request: Request, weights: Any) -> Reply:
    buffers = network.write_parameters(weights)
    network.write_buffers(buffers)
    checksums = network.sum_parameters()
    total, changes = np.zeros(2), np.zeros_like(buffers)
    sums = [np.empty(0, np.float32)] * len(network.parameters)
    for batch in _iterate_blocks(network, request):
        rows = len(batch["features"])
        network.write_buffers(buffers)
        if rows == 1 < request.arguments["block_rows"]:
            # The last shard can have a single row, which batch normalization rejects. Two copies count half each.
            loss, weight, gradients = network.compute_gradients(take_rows(batch, [0, 0]))
            loss, weight, gradients = loss / 2, weight / 2, [gradient / 2 for gradient in gradients]
        else:
            loss, weight, gradients = network.compute_gradients(batch)
        total += loss, weight
        for index, gradient in enumerate(gradients):
            if len(gradient):
                sums[index] = sums[index] + gradient if len(sums[index]) else gradient
        if len(buffers):
            # A constant buffer may hold infinities, as an attention mask does.
            updated = network.read_buffers()
            changes += rows * np.subtract(updated, buffers, out=np.zeros_like(buffers), where=updated != buffers)
    if written := [name for name, checksum in network.sum_parameters().items() if checksum != checksums[name]]:
        # The cached network no longer has the weights that it was constructed with.
        _networks.clear()
        raise UserError(
            f"the forward pass changed the parameters {abbreviate(written)}, which other workers would not see; "
            "update a moving average in `on_train_batch_end`, and do not use `max_norm` in an embedding"
        )
    return Reply(_check_loss(total), [*sums, changes])


def _check_loss(total: Any) -> Any:
    if not np.isfinite(total).all():
        raise UserError("the loss is not finite; decrease `learning_rate`, or add a `standardize` step")
    if total[1] < 0:
        raise UserError("`loss` returned a negative sum of weights")
    return total.tolist()


def _read_weights(request: Request) -> Any:
    assert request.shared is not None
    return np.frombuffer(request.shared, np.float32)


def _iterate_blocks(network: NetworkAdapter, request: Request) -> Iterator[Batch]:
    """Yields the rows of each block, after setting its seed."""
    blocks, start = request.arguments["blocks"], 0
    batch = network.decoder.decode(request.payloads[1:], sum(rows for rows, _ in blocks)) if blocks else {}
    for rows, seed in blocks:
        network.seed(seed)
        yield take_rows(batch, slice(start, start + rows))
        start += rows


def _find_training_network(request: Request) -> NetworkAdapter:
    """Returns the network, after checking that this process computes what the first one of the job did."""
    description = bytes(request.payloads[0])

    def create() -> NetworkAdapter:
        network = _construct(description.decode(), request)
        network.initial_values = [*network.read_parameters(), network.read_buffers()]
        platform, results = network.probe_numerics(np.random.RandomState(0).uniform(-1, 1, (96, 96)).astype(np.float32))
        state = (tensor.data for tensor in network.read_state().values())
        network.fingerprint = [f"{platform}, probe {_hash(results)}", _hash(state)]
        return network

    network = _find_cached(description, create)
    numerics, initial_state = request.arguments["fingerprint"] or network.fingerprint
    if numerics != network.fingerprint[0]:
        raise UserError(
            f"this worker ({network.fingerprint[0]}) computes different results than the one that started the "
            f"training ({numerics}); use workers with the same packages and instruction set"
        )
    if initial_state != network.fingerprint[1]:
        raise UserError(
            "the network has different initial weights each time it is constructed; "
            "draw random numbers from the framework's default generator"
        )
    network.set_position(request.arguments["position"])
    return network


def _find_cached(key: object, create: Callable[[], NetworkAdapter]) -> NetworkAdapter:
    network = _networks.pop(key, None)
    if len(_networks) >= MAX_CACHED_NETWORKS:
        del _networks[next(iter(_networks))]
    return _networks.setdefault(key, network or create())


def _construct(text: str, request: Request, trained_schema: object = None, has_steps: bool = False) -> NetworkAdapter:
    description = json.loads(text) | {"trained_schema": trained_schema, "has_steps": has_steps}
    pretrained = next(iter(request.bundles), None)
    # An environment needs only the framework that it uses.
    if description["definition"]["framework"] == "torch":
        from .torch_adapter import TorchAdapter

        return TorchAdapter(description, pretrained, request.device)
    from .keras_adapter import KerasAdapter

    return KerasAdapter(description, pretrained, request.device)


def _hash(arrays: Iterable[Any]) -> str:
    digest = hashlib.sha256()
    for array in arrays:
        digest.update(np.ascontiguousarray(array).data)
    return digest.hexdigest()[:16]
