"""The module's own optimizer and learning rate schedulers, with the hooks around them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import torch

from .network_adapter import abbreviate
from .protocol import UserError
from .torch_hooks import call_hook, defines, find_lightning, to_list


class _Schedule(NamedTuple):
    """A scheduler with the keys of Lightning's `lr_scheduler` configuration."""

    scheduler: Any
    interval: str = "epoch"
    frequency: int = 1
    monitor: str | None = None
    reduce_on_plateau: bool = False
    name: str | None = None
    strict: bool = True


def _parse_schedule(entry: Any, monitor: str | None, ignored_keys: set[str]) -> _Schedule:
    settings = {"monitor": monitor, **(entry if isinstance(entry, Mapping) else {"scheduler": entry})}
    if "scheduler" not in settings:
        raise UserError(f"the scheduler's configuration needs the key `scheduler`, but has {abbreviate(entry)}")
    ignored_keys |= settings.keys() - _Schedule._fields
    schedule = _Schedule(**{key: value for key, value in settings.items() if key in _Schedule._fields})
    if schedule.interval not in ("epoch", "step"):
        raise UserError(f"the scheduler's `interval` must be 'epoch' or 'step', not {schedule.interval!r}")
    if schedule.reduce_on_plateau or isinstance(schedule.scheduler, torch.optim.lr_scheduler.ReduceLROnPlateau):
        follows_loss = schedule.interval == "epoch" and getattr(schedule.scheduler, "mode", "min") == "min"
        if not schedule.monitor and not follows_loss:
            raise UserError(
                "this plateau scheduler cannot follow the validation loss; name a logged value in `monitor`"
            )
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
    """The result of `configure_optimizers`, which each replica calls once."""

    def __init__(self, module: Any) -> None:
        self.module = module
        configured = to_list(module.configure_optimizers())
        schedules, monitor = [], None
        self.ignored_keys: set[str] = set()
        """The keys of the result that Lightning ignores too."""
        if len(configured) == 2 and isinstance(configured[0], (list, tuple)):
            configured, schedules = list(configured[0]), to_list(configured[1])
        elif len(configured) == 1 and isinstance(settings := configured[0], Mapping):
            self.ignored_keys |= settings.keys() - {"optimizer", "lr_scheduler", "monitor"}
            configured, schedules = [settings.get("optimizer")], to_list(settings.get("lr_scheduler"))
            monitor = settings.get("monitor")
        if len(configured) != 1 or not isinstance(configured[0], torch.optim.Optimizer):
            raise UserError("`configure_optimizers` must return one optimizer; use parameter groups instead of several")
        if isinstance(configured[0], torch.optim.LBFGS):
            raise UserError(
                "LBFGS computes the loss several times per step, which is not supported; use another optimizer"
            )
        self.optimizer = configured[0]
        self.schedules = [_parse_schedule(entry, monitor, self.ignored_keys) for entry in schedules]
        minimizing = [entry for entry in self.schedules if getattr(entry.scheduler, "mode", "min") == "min"]
        self.monitor = next((schedule.monitor for schedule in minimizing if schedule.monitor), None)
        module.trainer.optimizers = [self.optimizer]
        if package := find_lightning(module):
            configs = [package.utilities.types.LRSchedulerConfig(**entry._asdict()) for entry in self.schedules]
            module.trainer.strategy.lr_scheduler_configs = configs

    def step(self, set_gradients: Callable[[], None], loss: Any) -> None:
        """Takes a step. As in Lightning, the gradients appear when the optimizer calls its closure."""
        module, trainer, calls = self.module, self.module.trainer, 0

        def closure() -> Any:
            nonlocal calls
            calls += 1
            if calls == 1:
                call_hook(module, "on_before_zero_grad", self.optimizer)
                set_gradients()
                if loss is not None:
                    call_hook(module, "on_after_backward")
                call_hook(module, "on_before_optimizer_step", self.optimizer)
                self._finish_gradients()
            return loss

        if defines(module, "optimizer_step"):
            call_hook(module, "optimizer_step", trainer.current_epoch, trainer.batch_idx, self.optimizer, closure)
        else:
            closure()
            self.optimizer.step()
        if calls != 1:
            raise UserError(f"`optimizer_step` ran its closure {calls} times, but a step has one gradient; run it once")

    def _finish_gradients(self) -> None:
        limit = self.module.trainer.gradient_clip_val
        parameters = [tensor for group in self.optimizer.param_groups for tensor in group["params"]]
        if defines(self.module, "configure_gradient_clipping"):
            call_hook(self.module, "configure_gradient_clipping", self.optimizer, limit, None)
        elif limit is not None:
            torch.nn.utils.clip_grad_norm_(list(map(_expose_sparse_values, parameters)), limit)
        if isinstance(self.optimizer, torch.optim.SparseAdam):
            for tensor in parameters:
                tensor.grad = None if tensor.grad is None else tensor.grad.to_sparse(1)

    def advance_schedules(self, interval: str, is_plateau: bool) -> None:
        """Steps the schedulers of one kind that are due."""
        trainer = self.module.trainer
        completed = 1 + (trainer.batch_idx if interval == "step" else trainer.current_epoch)
        for schedule in self.schedules:
            if (schedule.interval, schedule.reduce_on_plateau) != (
                interval,
                is_plateau,
            ) or completed % schedule.frequency:
                continue
            value = trainer.logged_values.get(schedule.monitor) if schedule.monitor else trainer.validation_loss
            if is_plateau and value is None:
                if not schedule.strict:
                    continue
                raise UserError(
                    f"the scheduler monitors `{schedule.monitor or 'val_loss'}`, but the module has logged "
                    f"{abbreviate(trainer.logged_values) or 'nothing'}; log it, or add `split: {{validation: 0.1}}`"
                )
            if defines(self.module, "lr_scheduler_step"):
                call_hook(self.module, "lr_scheduler_step", schedule.scheduler, value if is_plateau else None)
            else:
                schedule.scheduler.step(*([value] if is_plateau else []))
