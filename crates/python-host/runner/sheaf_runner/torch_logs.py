"""The values of `self.log` and the states of torchmetrics, which blocks compute separately and replicas merge."""

from __future__ import annotations

import contextlib
import operator
import re
import sys
from collections.abc import Collection, Iterator
from typing import Any, NamedTuple

import torch

from .protocol import UserError

_REDUCTIONS: dict[str, Any] = {"mean": operator.add, "sum": operator.add, "max": max, "min": min}


class LoggedValue(NamedTuple):
    """The aggregate of the calls of `self.log` with one name. With the reduction `metric`, `total` is the object."""

    reduction: str
    total: Any
    weight: float
    on_step: bool
    on_epoch: bool

    def compute(self, name: str) -> float:
        """Returns the aggregated value."""
        if self.reduction == "metric":
            return _to_float(name, self.total.compute())
        return float(self.total / (self.weight or float("nan")) if self.reduction == "mean" else self.total)


Logs = dict[str, LoggedValue]


def _to_float(name: str, value: Any) -> float:
    try:
        return float(value.detach() if torch.is_tensor(value) else value)
    except (TypeError, ValueError, RuntimeError):
        raise UserError(f"the logged `{name}` must be a single number; reduce it, for example by `.mean()`") from None


def add_logs(totals: Logs, logs: Logs) -> None:
    """Adds the values of a block or a hook to those of a step or an epoch."""
    for name, new in logs.items():
        if (old := totals.get(name)) and old.reduction == new.reduction != "metric":
            new = new._replace(total=_REDUCTIONS[new.reduction](old.total, new.total), weight=old.weight + new.weight)
        totals[name] = new


def compute_step_values(logs: Logs) -> dict[str, float]:
    """Returns the entries of `trainer.callback_metrics` after a step."""
    return {
        key: logged.compute(name)
        for name, logged in logs.items()
        if logged.on_step and logged.reduction != "metric"
        for key in [name, f"{name}_step"][: 1 + logged.on_epoch]
    }


def compute_epoch_values(logs: Logs) -> dict[str, float]:
    """Returns the entries of `trainer.callback_metrics` for the epoch so far."""
    return {
        key: logged.compute(name)
        for name, logged in logs.items()
        if logged.on_epoch
        for key in [name, f"{name}_epoch"][: 1 + logged.on_step]
    }


def _is_total_loss(name: str) -> bool:
    return bool(re.fullmatch(r"(val[a-z]*[/_])?loss([/_]val[a-z]*)?", name))


def warn_about_guess(name: str) -> list[str]:
    """Returns a warning if the value that is taken for the validation loss may be only one of its terms."""
    if _is_total_loss(name.removesuffix("_epoch")):
        return []
    return [
        f"the validation loss is `{name}`, the only value with `loss` in its name, and early stopping follows it; "
        "if it is a penalty or another term, log the whole loss as `val_loss`, or set `monitor` in `early_stopping`"
    ]


def find_loss(names: Collection[str], monitor: str | None) -> str | None:
    """Returns the name of the logged value that is the validation loss. A scheduler minimizes `monitor`."""
    losses = [name for name in names if "loss" in name]
    totals = [name for name in losses if _is_total_loss(name)]
    candidates = [monitor, "val_loss", *(found[0] for found in (losses, totals) if len(found) == 1)]
    return next((name for name in candidates if name is not None and name in names), None)


class LogCollector:
    """Provides the module's `log` and `log_dict`."""

    def __init__(self) -> None:
        self.logs: Logs = {}
        self.rows, self.is_training_step = 1, False

    def begin(self, rows: int, is_training_step: bool) -> Logs:
        """Sets the defaults for the next calls, and returns the dict that receives their values."""
        self.logs, self.rows, self.is_training_step = {}, rows, is_training_step
        return self.logs

    def log(self, name: str, value: Any, *arguments: Any, **options: Any) -> None:
        """Has the parameters of `LightningModule.log`."""
        options.update(zip(("prog_bar", "logger", "on_step", "on_epoch", "reduce_fx"), arguments, strict=False))
        defaults = {"on_step": self.is_training_step, "on_epoch": not self.is_training_step, "batch_size": self.rows}
        options = defaults | {key: option for key, option in options.items() if option is not None}
        function = options.get("reduce_fx", "mean")
        reduction = str(getattr(function, "__name__", function)).lower().replace("avg", "mean")
        weight = float(options["batch_size"])
        if isinstance(value, torch.nn.Module):
            reduction = "metric"
        elif reduction not in _REDUCTIONS:
            raise UserError(f"the logged `{name}` has `reduce_fx={function}`; use one of {', '.join(_REDUCTIONS)}")
        else:
            value = _to_float(name, value) * (weight if reduction == "mean" else 1) if weight else 0.0
        add_logs(self.logs, {name: LoggedValue(reduction, value, weight, options["on_step"], options["on_epoch"])})

    def log_dict(self, dictionary: Any, *arguments: Any, **options: Any) -> None:
        """Has the parameters of `LightningModule.log_dict`."""
        for name, value in dictionary.items():
            self.log(name, value, *arguments, **options)


def find_instances(objects: Collection[Any], name: str) -> list[Any]:
    """Returns the instances of a class of torchmetrics, without importing it."""
    kind = getattr(sys.modules.get("torchmetrics"), name, ())
    return [value for value in objects if isinstance(value, kind)]


def separate_metrics(module: Any) -> None:
    """Turns off the compute groups of collections, which share states depending on the first batch that they see."""
    for collection in find_instances([*module.modules()], "MetricCollection"):
        vars(collection).update(_enable_compute_groups=False, _groups_checked=False, _groups={})


@contextlib.contextmanager
def isolate_metrics(metrics: list[Any]) -> Iterator[list[Any]]:
    """Gives the metrics empty states. Afterwards, the list pairs them with their updates, or `None` for a reset."""
    earlier = [{key: vars(metric)[key] for key in [*metric._defaults, "_update_count"]} for metric in metrics]
    for metric in metrics:
        empty: dict[str, Any] = {
            key: value.clone() if torch.is_tensor(value) else [] for key, value in metric._defaults.items()
        }
        # The count remains a float through updates, but `reset` assigns an integer.
        vars(metric).update(empty, _update_count=0.0, _computed=None)
    updates: list[Any] = []
    try:
        yield updates
    finally:
        for metric, states in zip(metrics, earlier, strict=True):
            if type(metric._update_count) is int:
                updates.append([metric, None])
            if metric._update_count:
                updates.append([metric, {key: vars(metric)[key] for key in metric._defaults}])
            vars(metric).update(states, _computed=None)


def merge_metric(metric: Any, states: dict[str, Any]) -> None:
    """Adds a block's states to a metric by their `dist_reduce_fx`, as if each block were a process."""
    count = metric._update_count
    for key, new in states.items():
        old, reduce = getattr(metric, key), metric._reductions[key]
        name = getattr(reduce, "__name__", None)
        if isinstance(old, list):
            old.extend(new)
            continue
        if count and reduce is None:
            new = torch.cat([old.reshape(-1, *new.shape), new[None]])
        elif count and name == "dim_zero_cat":
            new = reduce([old, new])
        elif count and name == "dim_zero_mean":
            new = (count * old + new) / (count + 1)
        elif count:
            new = reduce(torch.stack([old, new]))
        vars(metric)[key] = new
    vars(metric).update(_update_count=count + 1, _computed=None)
