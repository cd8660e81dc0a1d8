"""The module's own optimizer and learning rate schedulers, as a pure function of their state and a gradient."""

# ruff: noqa: D102
from __future__ import annotations

import warnings
from collections.abc import Mapping
from typing import Any, NamedTuple

import torch

from .network_adapter import ReplicaOptimizer
from .network_safetensors import StoredTensor
from .protocol import UserError
from .torch_hooks import call_hook, defines
from .torch_tensors import decode_state, decode_tensors, encode_state, encode_tensor, set_gradient


class _Schedule(NamedTuple):
    """A scheduler with the keys of Lightning's `lr_scheduler` configuration."""

    scheduler: Any
    interval: str = "epoch"
    frequency: int = 1
    monitor: str | None = None
    reduce_on_plateau: bool = False
    name: str | None = None
    strict: bool = True


def _to_list(value: Any) -> list[Any]:
    return list(value) if isinstance(value, (list, tuple)) else [] if value is None else [value]


def _parse_schedule(entry: Any, monitor: str | None) -> _Schedule:
    settings = {"monitor": monitor, **(entry if isinstance(entry, Mapping) else {"scheduler": entry})}
    if unknown := settings.keys() - _Schedule._fields:
        raise UserError(f"the scheduler's configuration has the unknown keys {sorted(unknown)}")
    schedule = _Schedule(**settings)
    if schedule.interval not in ("epoch", "step"):
        raise UserError(f"the scheduler's `interval` must be 'epoch' or 'step', not {schedule.interval!r}")
    if schedule.reduce_on_plateau or isinstance(schedule.scheduler, torch.optim.lr_scheduler.ReduceLROnPlateau):
        if schedule.interval != "epoch" or getattr(schedule.scheduler, "mode", "min") != "min":
            raise UserError("a plateau scheduler follows the validation loss; use mode='min' and the interval 'epoch'")
        return schedule._replace(reduce_on_plateau=True)
    return schedule._replace(monitor=None)


def _expose_sparse_values(tensor: Any) -> Any:
    """Returns a tensor whose gradient is a view of the values of a sparse one, which PyTorch cannot clip."""
    if tensor.grad is None or not tensor.grad.is_sparse:
        return tensor
    tensor.grad = tensor.grad.coalesce()
    proxy = torch.empty_like(tensor.grad.values())
    proxy.grad = tensor.grad.values()
    return proxy


class ModuleOptimizer:
    """The result of one call of `configure_optimizers`. It takes one step, so only its `state_dict` lasts."""

    def __init__(self, module: Any) -> None:
        self.module = module
        configured = _to_list(module.configure_optimizers())
        schedules, monitor = [], None
        if len(configured) == 2 and isinstance(configured[0], (list, tuple)):
            configured, schedules = list(configured[0]), _to_list(configured[1])
        elif len(configured) == 1 and isinstance(settings := configured[0], Mapping):
            if unknown := settings.keys() - {"optimizer", "lr_scheduler", "monitor"}:
                raise UserError(f"`configure_optimizers` returned the unknown keys {sorted(unknown)}")
            configured, schedules = [settings.get("optimizer")], _to_list(settings.get("lr_scheduler"))
            monitor = settings.get("monitor")
        if len(configured) != 1 or not isinstance(configured[0], torch.optim.Optimizer):
            raise UserError("`configure_optimizers` must return one optimizer; use parameter groups instead of several")
        if isinstance(configured[0], torch.optim.LBFGS):
            raise UserError(
                "LBFGS computes the loss several times per step, which is not supported; use another optimizer"
            )
        self.optimizer = configured[0]
        self.schedules = [_parse_schedule(entry, monitor) for entry in schedules]
        self.monitor = next((schedule.monitor for schedule in self.schedules if schedule.monitor), None)

    def step(self, state: list[Any], max_grad_norm: float | None) -> list[Any]:
        """Applies the parameters' gradients, and returns the new state. The first state is empty."""
        trainer = self.module.trainer
        owners = [self.optimizer, *(schedule.scheduler for schedule in self.schedules)]
        if state:
            for owner, saved in zip(owners, state, strict=True):
                owner.load_state_dict(saved)
        # An epoch's schedulers run at the start of the next one, when its validation loss is known.
        if trainer.batch_idx == 0 and trainer.current_epoch > 0:
            self._advance_schedules("epoch", trainer.current_epoch)
        if defines(self.module, "on_before_optimizer_step"):
            call_hook(self.module, "on_before_optimizer_step", self.optimizer)
        parameters = [tensor for group in self.optimizer.param_groups for tensor in group["params"]]
        if max_grad_norm is not None:
            torch.nn.utils.clip_grad_norm_(list(map(_expose_sparse_values, parameters)), max_grad_norm)
        if isinstance(self.optimizer, torch.optim.SparseAdam):
            for tensor in parameters:
                tensor.grad = None if tensor.grad is None else tensor.grad.to_sparse(1)
        self.optimizer.step()
        self._advance_schedules("step", trainer.batch_idx + 1)
        trainer.global_step += 1
        if defines(self.module, "on_train_batch_end"):
            call_hook(self.module, "on_train_batch_end", None, None, trainer.batch_idx)
        # The constructor supplies a scheduler's functions again.
        return [{key: value for key, value in owner.state_dict().items() if not callable(value)} for owner in owners]

    def _advance_schedules(self, interval: str, completed: int) -> None:
        for schedule in self.schedules:
            if schedule.interval != interval or completed % schedule.frequency:
                continue
            loss = self.module.trainer.validation_loss
            if schedule.reduce_on_plateau and loss is None:
                raise UserError("a plateau scheduler needs validation rows; add `split: {validation: 0.1}`")
            with warnings.catch_warnings():
                # A new optimizer object does not know about the steps that its state has taken.
                warnings.filterwarnings("ignore", "Detected call of `lr_scheduler.step")
                schedule.scheduler.step(*([loss] if schedule.reduce_on_plateau else []))


class OptimizerState(ReplicaOptimizer):
    """The state between the steps of a `TorchAdapter`'s optimizer.

    Every step restores it into a new optimizer, so a replica that has loaded a snapshot computes what the others do.
    """

    def __init__(self, network: Any) -> None:
        self.network = network
        self.text = "[]"
        self.tensors: dict[str, Any] = {}

    def step(self, gradients: list[Any], settings: dict[str, Any]) -> None:
        network = self.network
        network.set_mode(is_training=True)
        network.set_position(settings["position"])
        for index, tensor in enumerate(network.parameters):
            set_gradient(tensor, gradients[index])
            gradients[index] = None
        state = network.optimizer.step(decode_state(self.text, self.tensors), settings["max_grad_norm"])
        network.check_trainable()
        network.module.zero_grad()
        self.text, self.tensors = encode_state(state, network.parameters)

    def save(self) -> tuple[str, dict[str, StoredTensor]]:
        return self.text, {name: encode_tensor(self.tensors[name]) for name in sorted(self.tensors)}

    def reset(self, state: str) -> None:
        self.text = state
        self.tensors = {}

    def load_tensor(self, name: str, tensor: StoredTensor) -> None:
        self.tensors |= decode_tensors([(name, tensor)])
