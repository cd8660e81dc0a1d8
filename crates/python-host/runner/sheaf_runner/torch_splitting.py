"""Detection of modules whose objective changes if a batch is split into blocks.

The gradient of some rows is compared with the sum over two unequal parts. Randomness that this file does not suppress
also makes them differ, which errs on the side of whole batches.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch

from .network_batches import Batch, take_rows
from .network_gradients import SparseRows, add_gradients
from .torch_loader import SAMPLES
from .torch_state import name_path

_GRADIENT_ROUNDING = 1e-3
_LOSS_ROUNDING = 1e-4
_NOISE = {"rand", "rand_like", "randn", "randn_like", "normal_", "uniform_"}
_NOT_A_MEAN = "the loss of a batch is not the mean over its parts, as with a summed, masked or contrastive loss"


class _WithoutNoise(torch.overrides.TorchFunctionMode):  # type: ignore[misc]
    """Replaces common random operations with constants, and notices those that couple rows on some data."""

    def __init__(self, returns_mean: bool) -> None:
        super().__init__()
        self.returns_mean = returns_mean
        self.reason: str | None = None
        self.has_noise = False
        self.is_in_backward = False

    def _run_backward(self, function: Any, types: Any, args: Any, options: Any) -> Any:
        """Keeps this mode active, because activation checkpointing repeats a part of the forward pass."""
        was_in_backward, self.is_in_backward = self.is_in_backward, True
        try:
            with self:
                return torch.overrides.redispatch_function(function, types, args, options)
        finally:
            self.is_in_backward = was_in_backward

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name, options = getattr(function, "__name__", ""), kwargs or {}
        if name == "backward" and hasattr(torch.overrides, "redispatch_function"):
            return self._run_backward(function, types, args, options)
        if self.is_in_backward and not torch.is_grad_enabled():
            # This is a gradient hook, whose noise would be added once per block.
            return function(*args, **options)
        if "dropout" in name and args:
            return args[0]
        if name == "batch_norm" and options.get("training"):
            self.reason = "the module uses batch normalization"
        if name in ("cross_entropy", "nll_loss") and self.returns_mean and options.get("reduction") == "mean":
            ignores = options.get("ignore_index", -100) != -100 or bool((args[1] == -100).any())
            if ignores or options.get("weight") is not None:
                self.reason = "the loss has class weights or ignores some targets"
        result = function(*args, **(options | {"dropout_p": 0.0} if "dropout_p" in options else options))
        if name in _NOISE:
            result.detach().fill_(0.5)
            self.has_noise = True
        if name in ("bernoulli", "bernoulli_"):
            # The outcome is that of `rand() < p`.
            default = 0.5 if name == "bernoulli_" else options.get("input", args[0] if args else None)
            probability = options.get("p", args[1] if len(args) > 1 else default)
            result.detach().copy_(torch.as_tensor(probability) > 0.5)
            self.has_noise = True
        return result


@contextlib.contextmanager
def _without_fused_dropout(network: Any) -> Iterator[None]:
    """Lets recurrent and attention layers skip their dropout, which they do not call as a function."""

    def switch(layer: Any, *_: Any) -> None:
        layer.dropout, rates[layer] = rates[layer], layer.dropout

    kinds = (torch.nn.RNNBase, torch.nn.MultiheadAttention)
    rates = {layer: 0.0 for layer in network.module.modules() if isinstance(layer, kinds)}
    with contextlib.ExitStack() as stack:
        for layer in rates:
            stack.enter_context(layer.register_forward_pre_hook(switch))
            # Activation checkpointing leaves a layer with an exception once it has recomputed enough.
            stack.enter_context(layer.register_forward_hook(switch, always_call=True))
        yield


def _sum_squares(gradient: Any) -> float:
    values = gradient.values if isinstance(gradient, SparseRows) else gradient
    return 0.0 if values is None else float(np.vdot(values, values))


def accepts_single_row(network: Any, batch: Batch) -> bool:
    """Returns whether a `TorchAdapter` can train on one row, whose dimension `squeeze()` removes."""
    buffers = network.read_buffers()
    try:
        network.train_block(take_rows(batch, slice(1)))
    except Exception:
        return False
    finally:
        network.write_buffers(buffers)
    return True


def retry_splitting(network: Any, batch: Batch) -> str | None:
    """Repeats `find_coupling` at growing intervals and at the end, because a term of the loss can start late."""
    trainer = network.loop.trainer
    step, epoch = trainer.global_step, trainer.current_epoch
    is_due_epoch = trainer.batch_idx == 0 and (epoch.bit_count() == 1 or epoch + 1 == trainer.max_epochs)
    is_due_step = (epoch == 0 and step.bit_count() == 1) or step + 1 == trainer.estimated_stepping_batches
    if not step or not (is_due_epoch or is_due_step):
        return None
    seed = torch.initial_seed()
    reason = find_coupling(network, batch)
    network.seed(seed)
    return reason


def find_coupling(network: Any, batch: Batch) -> str | None:
    """Returns the way in which the rows of a batch affect each other in a `TorchAdapter`, if they do."""
    buffers, rows = network.read_buffers(), len(batch["features"])
    if rows < 2:
        return "the first shard has too few rows to try splitting a batch"
    if network.loader.uses_samples:
        batch = batch | {SAMPLES: network.loader.transform_rows(batch, is_training=True)}
    mode = _WithoutNoise(network.has_steps)

    def run(part: slice, seed: int = 0) -> tuple[Any, list[Any], list[Any], Any]:
        network.seed(seed)
        try:
            with _without_fused_dropout(network):
                loss, weight, gradients, record = network.train_block(take_rows(batch, part), mode)
            return np.array([loss, weight]), gradients, record.changes, network.read_buffers()
        finally:
            network.write_buffers(buffers)

    try:
        total, gradients, changes, updated = run(slice(rows))
    except Exception as error:
        # The trial has changed the program. If the error is the module's own, the first real step raises it again.
        return f"a trial without random numbers fails with {error!r:.200}"
    if mode.reason:
        return mode.reason
    size = sum(map(_sum_squares, gradients))
    if mode.has_noise and not size and not network.loop.trainer.global_step:
        return "the loss seems to have a random mask"
    for gradient in gradients:
        if gradient is not None:
            (gradient.values if isinstance(gradient, SparseRows) else gradient)[...] *= -1

    remainder, pack = total.copy(), network.loop.state.codec.pack
    for part in (slice((rows + 1) // 3), slice((rows + 1) // 3, rows)):
        try:
            terms, summands, other_changes, other_buffers = run(part)
        except Exception as error:
            # The short last block of an epoch has a part of one row, which `accepts_single_row` has covered.
            is_covered = rows < 5 and network.loop.trainer.global_step
            return None if is_covered else f"a part of a batch fails with {error!r}"
        common = set(map(pack, changes)) & set(map(pack, other_changes))
        for change in changes + other_changes:
            if change.operation == "append" or pack(change) not in common:
                return f"`{name_path(change.path)}` depends on the batch"
        if len(differing := np.flatnonzero(updated != other_buffers)):
            return f"the buffer `{network.name_buffer(differing[0])}` depends on the batch"
        remainder -= terms
        for index, count in enumerate(network.sizes):
            gradients[index], summands[index] = add_gradients(gradients[index], summands[index], count), None

    has_equal_loss = total[1] > 0 and (abs(remainder) <= _LOSS_ROUNDING * abs(total)).all()
    has_equal_gradient = math.sqrt(sum(map(_sum_squares, gradients))) <= _GRADIENT_ROUNDING * math.sqrt(size)
    if has_equal_loss and has_equal_gradient:
        return None
    with contextlib.suppress(Exception):
        if not np.allclose(run(slice(rows), seed=1)[0], total, rtol=_LOSS_ROUNDING, atol=0, equal_nan=True):
            return "the module draws random numbers that hide whether the rows of a batch affect each other"
    return _NOT_A_MEAN
