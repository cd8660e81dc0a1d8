"""The handlers that train and score a user's network, called from crates/learn/src/networks/user_module/calls.rs.

The first payload describes the network and the others hold rows. Networks are cached, but each call names their weights
and each block sets their buffers and seeds, so no reply depends on earlier calls.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import numpy as np

from .network_adapter import ChangedParametersError
from .network_batches import Batch, take_rows
from .network_cache import construct, find_trained, hash_arrays, open_replica
from .network_failures import describe_row, name_failing_row
from .network_gradients import SparseRows, add_gradients, halve, to_dense
from .network_outputs import check_rows_are_independent, declare_columns, encode_columns, predict_columns
from .network_replica import Replica
from .network_safetensors import write_file
from .protocol import Reply, Request, UserError

_MAX_STATE_BYTES = 2040 << 20
"""The stored model must fit in one reply, and so must a gradient."""
_FRAMEWORK_BYTES = 500_000_000
_LARGE_PARAMETERS = 30_000_000
"""The size from which the job's log states the memory that a worker needs."""
_MAX_WHOLE_BATCH = 4096
"""The largest batch that becomes one block by default. It is also the largest default batch."""


def measure(request: Request) -> Reply:
    """Returns the number of trainable values, and the memory that one thread of a worker needs."""
    return Reply(_estimate_memory(Replica(construct(request))))


def initialize(request: Request) -> Reply:
    """Tries the network on some rows. Returns its layout, warnings and, for local SGD, its initial values."""
    try:
        return _try_network(request)
    except ChangedParametersError as error:
        if not error.carriable:
            raise
        # Only these parameters get the copies from which a block's changes are rolled back.
        request.arguments["conventions"] = json.dumps({"written": error.carriable})
    return _try_network(request)


def _try_network(request: Request) -> Reply:
    with open_replica(request) as replica, _read_rows(replica, request, replica.network.compute_gradients) as rows:
        network = replica.network
        if not network.parameters:
            raise UserError("the network has no trainable parameters; check `freeze`")
        count, size = _estimate_memory(replica).values()
        if count >= _LARGE_PARAMETERS:
            print(
                f"the module has {count:,} trainable parameters; a worker needs about {size / 2**30:.1f} GiB per thread"
            )
        block_rows = _plan_blocks(replica, request, rows)
        batch = _take_block(replica, rows, block_rows or request.arguments["block_rows"])
        layout: dict[str, Any] = {"whole_block_rows": block_rows, "output_columns": []}

        # A loss may accept an output that cannot be scored, which should not be found only after training.
        layout["gradient"] = _plan_gradient(replica, batch)
        if replica.start_stage("validation"):
            replica.stage = "spent"
        layout["has_ragged_inputs"] = network.plan_scoring(batch)
        inputs = network.decoder.select_inputs(batch)
        if network.schema.task == "custom":
            network.sum_metrics(batch)
            layout["output_columns"] = (
                declare_columns(network, inputs) if network.can_score else [("prediction", "float32")]
            )
        if network.can_score:
            check_rows_are_independent(network, inputs, layout["output_columns"], layout["has_ragged_inputs"])
    layout |= {"hooked_splits": network.hooked_splits, "conventions": json.dumps(network.conventions)}
    tensors = zip(network.sizes, network.parameters, strict=True)
    layout["parameters"] = [(size, len(tensor.shape) > 1) for size, tensor in tensors]
    layout |= {"fingerprint": replica.fingerprint, "has_optimizer": network.has_optimizer}
    values = (
        [] if request.arguments["log"] else [*map(network.read_parameter, range(len(network.sizes))), replica.buffers]
    )
    return Reply([layout, network.warnings], values)


def compute_gradients(request: Request) -> Reply:
    """Returns the sums of loss and weight, and the chunks of the summed gradient, which end with the records."""
    with open_replica(request) as replica, _read_rows(replica, request, replica.network.compute_gradients) as rows:
        total, sums = _sum_gradients(replica, _iterate_blocks(replica, request, rows))
    layout = request.arguments["gradient"]
    *chunks, last = replica.find_codec(layout["tables"]).encode(sums, layout["chunk_ends"])
    return Reply(total, [*chunks, b"".join([last, *replica.network.records])])


def compute_dense_gradients(request: Request) -> Reply:
    """For local SGD, returns the sums of loss and weight, of each gradient, and of the buffers' changes."""
    with open_replica(request) as replica, _read_rows(replica, request, replica.network.compute_gradients) as rows:
        total, sums = _sum_gradients(replica, _iterate_blocks(replica, request, rows))
    dense = [b"" if gradient is None else gradient for gradient in map(to_dense, sums, replica.network.sizes)]
    return Reply(total, [*dense, sums[-1]])


def write_snapshot(request: Request) -> Reply:
    """Stores the weights and the optimizer's state."""
    with open_replica(request) as replica:
        replica.write_snapshot(request)
    return Reply()


def evaluate(request: Request) -> Reply:
    """Returns the sums of loss and weight of validation or test rows, and their records."""
    total, split = np.zeros(2), request.arguments["split"]
    with (
        open_replica(request, split) as replica,
        _read_rows(replica, request, lambda block: replica.network.evaluate(block, split)) as rows,
    ):
        for index, batch in enumerate(_iterate_blocks(replica, request, rows), request.arguments["first_block"]):
            replica.network.block_index = index
            total += replica.network.evaluate(batch, split)
        replica.network.block_index = 0
    return Reply(_check_loss(total), replica.network.records)


def summarize(request: Request) -> Reply:
    """Ends an epoch or the test with the records of all blocks. Returns a `HookSummary`, and the epoch's update."""
    arguments, is_test = request.arguments, request.arguments["split"] == "test"
    chunk = bytes(4) + request.payloads[1]
    with open_replica(request, "test" if is_test else "train") as replica:
        settings = {"kind": "test_end" if is_test else "epoch_end", "position": arguments["position"]}
        replica.apply(arguments["gradient"], settings, iter([memoryview(chunk)]))
        if is_test or not arguments["log"]:
            replica.stage = "spent"
    return Reply(replica.network.summarize(arguments["split"]), [] if replica.stage == "spent" else [chunk])


def export(request: Request) -> Reply:
    """Returns the parts of a safetensors file with the weights, and with the description that `predict` needs."""
    with open_replica(request, "export") as replica:
        network = replica.network
        network.write_buffers(replica.buffers)
    if not all(np.isfinite(network.read_parameter(index)).all() for index in range(len(network.sizes))):
        raise UserError("training diverged (a weight is not finite); decrease `learning_rate`")
    metadata = {"sheaf": bytes(request.payloads[0]).decode(), "schema": json.dumps(vars(network.schema))}
    metadata |= network.describe_model()
    if located := network.locate_pretrained():
        metadata["pretrained_tensors"] = json.dumps(located)
    tensors = {name: tensor for name, tensor in network.read_state().items() if name not in located}
    return Reply(payloads=write_file(tensors, metadata))


def predict(request: Request) -> Reply:
    """Returns the scores, or the output columns as an Arrow stream. A row with a missing number gets NaN or nulls."""
    replica = find_trained(request)
    network, columns = replica.network, request.arguments["output_columns"]
    if not (count := sum(rows for rows, _ in request.arguments["blocks"])):
        return Reply()
    batch, missing = network.decoder.decode(request.payloads[1:], count)
    complete = np.flatnonzero(~np.any([np.zeros(count, bool), *missing.values()], axis=0))
    scores = np.full((count, network.schema.outputs), np.nan, np.float32)
    records: list[Any] = [None] * count

    def predict_block(block: Batch) -> Any:
        return predict_columns(network, block, columns) if columns else network.predict(block)

    for start in range(0, len(complete), block_rows := request.arguments["block_rows"]):
        rows = complete[start : start + block_rows]
        network.seed(0)
        network.write_buffers(replica.buffers)
        with name_failing_row(request, network, batch, predict_block, rows):
            # Kernels round differently for different shapes, so the rows are repeated until they fill a block.
            outputs = predict_block(take_rows(batch, np.resize(rows, block_rows)))
        if columns:
            for row, record in zip(rows, outputs, strict=False):
                records[row] = record
        else:
            scores[rows] = outputs[: len(rows)]
            if not np.isfinite(scores[rows]).all():
                raise UserError("the network returned NaN or infinity for a row whose features are finite")
    return Reply(payloads=[encode_columns(records, columns) if columns else scores.ravel()])


def sum_metrics(request: Request) -> Reply:
    """Returns the numerator and the denominator of each metric of a trained network."""
    replica = find_trained(request)
    totals: dict[str, Any] = {}
    with _read_rows(replica, request, replica.network.sum_metrics) as rows:
        for batch in _iterate_blocks(replica, request, rows):
            for name, sums in replica.network.sum_metrics(batch).items():
                if not np.isfinite(sums).all():
                    raise UserError(f"the metric `{name}` is not finite for a block; leave it out if no row counts")
                totals[name] = np.add(totals.get(name, 0.0), sums).tolist()
    return Reply(totals)


def _estimate_memory(replica: Replica) -> dict[str, int]:
    count = sum(replica.network.sizes)
    sizes = {name: len(tensor.data) for name, tensor in replica.network.read_state().items()}
    stored = state = sum(sizes.values())
    if state > _MAX_STATE_BYTES:
        stored -= sum(sizes[name] for name in replica.network.locate_pretrained())
    if stored > _MAX_STATE_BYTES:
        raise UserError(
            f"the module's tensors take {stored >> 20} MiB, but the limit is {_MAX_STATE_BYTES >> 20} MiB; "
            "use a smaller module, or let a PyTorch constructor load the frozen layers from safetensors files in its "
            "parameter `pretrained`"
        )
    # The subprocess has two moments and two gradients of each value, and the worker has two more gradients.
    return {"parameters": count, "bytes_per_thread": _FRAMEWORK_BYTES + state + 24 * (count + len(replica.buffers))}


def _take_block(replica: Replica, batch: Batch, rows: int) -> Batch:
    """Returns the first rows. With `drop_last`, the module may rely on their number, so they are repeated."""
    count = len(batch["features"])
    return take_rows(batch, np.arange(rows if replica.network.options["drop_last"] else min(rows, count)) % count)


def _plan_blocks(replica: Replica, request: Request, batch: Batch) -> int | None:
    """Returns the size of the blocks if it matters, so that they must not be cut."""
    network, arguments = replica.network, request.arguments
    batch_size: int = arguments["batch_size"]
    block_rows: int = arguments["block_rows"]
    if block_rows == batch_size:
        return block_rows
    can_grow = not network.options["block"] and arguments["log"] and batch_size <= _MAX_WHOLE_BATCH
    reason = network.find_coupling(_take_block(replica, batch, batch_size if can_grow else max(block_rows, 2)))
    if reason is None:
        network.conventions["is_split"] = True
        # A block that ends with its shard can have a single row.
        return block_rows if network.options["block"] or not network.accepts_single_row(batch) else None
    if can_grow:
        network.warnings.append(
            f"each batch runs as one block on one core, because {reason}; set `block: {batch_size}` to confirm this, "
            "or a smaller `block` to train in parallel as DistributedDataParallel does"
        )
        return batch_size
    network.warnings.append(
        f"blocks of {block_rows} rows give another model than whole batches, because {reason}; "
        f"to keep batches whole, set `block: {batch_size}`" + ("" if arguments["log"] else " and remove `local_steps`")
    )
    return block_rows


def _plan_gradient(replica: Replica, batch: Batch) -> dict[str, Any]:
    """Computes the gradient of a block twice, and returns the fields of `GradientLayout`."""

    def compute() -> list[Any]:
        replica.network.seed(0)
        sums = _sum_gradients(replica, [batch])[1]
        replica.network.check_parameters()
        replica.network.write_buffers(replica.buffers)
        return sums

    sums = compute()
    embeddings = replica.network.find_embeddings()
    sparse = [
        index
        for index, gradient in enumerate(sums)
        if isinstance(gradient, SparseRows) or (gradient is None and embeddings.get(index))
    ]
    codec = replica.find_codec(tables := sorted({*sparse, *embeddings}))
    layout: dict[str, Any] = codec.plan_chunks(sums) | {"tables": tables, "sparse": sparse}
    first = hash_arrays(codec.encode(sums, layout["chunk_ends"]))
    if first != hash_arrays(codec.encode(compute(), layout["chunk_ends"])):
        raise UserError(
            "the network gave different gradients for the same rows and seed; draw random numbers from the "
            "framework's default generator, and keep state that changes in the module"
        )
    if replica.network.records:
        replica.network.compare_records(*replica.network.records)
        layout["bytes"] += len(replica.network.records[0])
    return layout


def _sum_gradients(replica: Replica, blocks: Iterable[Batch]) -> tuple[list[float], list[Any]]:
    """Returns the sums of loss and weight, of each gradient, and of the buffers' changes times the number of rows."""
    network, buffers = replica.network, replica.buffers
    total, changes = np.zeros(2), np.zeros_like(buffers)
    sums: list[Any] = [None] * len(network.parameters)
    for batch in blocks:
        rows = len(batch["features"])
        if rows == 1 and network.normalizes_batches:
            # The last batch can have a single row, which batch normalization rejects. Two copies count half each.
            loss, weight, gradients = network.compute_gradients(take_rows(batch, [0, 0]))
            loss, weight, gradients = loss / 2, weight / 2, list(map(halve, gradients))
        else:
            loss, weight, gradients = network.compute_gradients(batch)
        total += loss, weight
        for index, size in enumerate(network.sizes):
            sums[index] = add_gradients(sums[index], gradients[index], size)
            gradients[index] = None
        if len(buffers):
            # A constant buffer may hold infinities, as an attention mask does.
            updated = network.read_buffers()
            changes += rows * np.subtract(updated, buffers, out=np.zeros_like(buffers), where=updated != buffers)
    checked = _check_loss(total)
    for offset in np.flatnonzero(~np.isfinite(changes))[:1]:
        raise UserError(
            f"the buffer `{network.name_buffer(offset)}` changed to or from a value that is not finite, so it cannot "
            "be averaged; keep it finite, or make it float64 and train without `local_steps`"
        )
    return checked, [*sums, changes]


def _check_loss(total: Any) -> Any:
    if not np.isfinite(total).all():
        raise UserError(
            "the loss is not finite; decrease `learning_rate`, or add a `standardize` step; "
            "if the loss leaves out rows, a larger `block` makes it less likely that none remains"
        )
    if total[1] < 0:
        raise UserError("`loss` returned a negative sum of weights")
    return total.tolist()


@contextlib.contextmanager
def _read_rows(replica: Replica, request: Request, compute: Callable[[Batch], Any]) -> Iterator[Batch]:
    """Provides the labeled rows of a request. After an exception, `compute` is tried on them to find a damaged one."""
    count = sum(rows for rows, _ in request.arguments["blocks"])
    batch, missing = replica.network.decoder.decode(request.payloads[1:], count)
    for subject, mask in missing.items():
        row = describe_row(request, mask.argmax()) or "a row"
        raise UserError(f"{subject} is missing or infinite in {row}; add an `impute` step, or fill it in `prepare`")
    with name_failing_row(request, replica.network, batch, compute):
        yield batch


def _iterate_blocks(replica: Replica, request: Request, batch: Batch) -> Iterator[Batch]:
    """Yields the rows of each block, after setting its seed and buffers."""
    start = 0
    for rows, seed in request.arguments["blocks"]:
        replica.network.seed(seed)
        replica.network.write_buffers(replica.buffers)
        yield take_rows(batch, slice(start, start + rows))
        start += rows
