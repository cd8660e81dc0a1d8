"""The interface of a `LightningModule`: its hooks, its logged values and its view of the trainer.

Lightning is never imported here, so a plain `torch.nn.Module` can have the same methods.
"""

from __future__ import annotations

import inspect
import warnings
from collections.abc import Mapping
from typing import Any, NamedTuple

import torch

from .network_batches import Batch, BatchDecoder
from .protocol import UserError

_PACKAGES = ("lightning", "pytorch_lightning")
OPTIMIZER_HOOKS = ("on_before_optimizer_step", "on_train_batch_end")
_CALLED_HOOKS = {"training_step", "validation_step", "configure_optimizers", *OPTIMIZER_HOOKS}


class LoggedValue(NamedTuple):
    """The arguments of a call of `self.log`."""

    value: Any
    options: dict[str, Any]


class TrainerView:
    """The attributes of Lightning's `Trainer` that describe the position in the training."""

    def __init__(self, position: dict[str, Any]) -> None:
        vars(self).update(position)
        self.max_steps = position["estimated_stepping_batches"]
        self.max_epochs = -(-self.max_steps // position["num_training_batches"])
        self.batch_idx = position["global_step"] % position["num_training_batches"]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        raise UserError(f"`trainer.{name}` is not supported; the trainer has only {', '.join(vars(self))}")


def _is_from_lightning(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in _PACKAGES


def defines(module: Any, name: str) -> bool:
    """Returns whether the user's code, and not only Lightning's base class, defines a method."""
    classes = type(module).__mro__
    return name in vars(module) or any(name in vars(kind) for kind in classes if not _is_from_lightning(kind))


def check_hooks(module: Any, task: str) -> None:
    """Rejects the hooks that Lightning would call and Sheaf does not."""
    called = _CALLED_HOOKS | ({"predict_step"} if task == "custom" else set())
    bases = [kind for kind in type(module).__mro__ if _is_from_lightning(kind)]
    names = {name for kind in bases for name, value in vars(kind).items() if inspect.isfunction(value)}
    names |= {"training_epoch_end", "validation_epoch_end"} if bases else set()
    names -= {*dir(torch.nn.Module), *called, "freeze", "unfreeze"}
    if rejected := sorted(name for name in names if not name.startswith("_") and defines(module, name)):
        raise UserError(
            f"Sheaf would not call the module's {', '.join(rejected)}; "
            f"remove that code, or move it to the constructor, the job file, or one of {', '.join(sorted(called))}"
            + ("; `predict_step` needs `task: custom`" if "predict_step" in rejected else "")
        )
    if not getattr(module, "automatic_optimization", True):
        raise UserError("`automatic_optimization = False` is not supported; return the loss from `training_step`")
    requirements = dict.fromkeys(OPTIMIZER_HOOKS, "configure_optimizers") | {"validation_step": "training_step"}
    for hook, required in requirements.items():
        if defines(module, hook) and not defines(module, required):
            raise UserError(f"`{hook}` is called only if the module also defines `{required}`")
    if task == "custom" and not defines(module, "training_step") and not hasattr(module, "loss"):
        raise UserError("`task: custom` has no default loss; define `training_step`, or `loss(self, output, batch)`")


def call_hook(module: Any, name: str, *arguments: Any) -> Any:
    """Calls a hook with the arguments that it accepts, and checks that it keeps no state in plain attributes."""

    def read_attributes() -> dict[str, Any]:
        return {key: repr(value) for key, value in vars(module).items() if isinstance(value, (int, float))}

    hook = getattr(module, name)
    parameters = inspect.signature(hook).parameters.values()
    takes_all = any(parameter.kind is parameter.VAR_POSITIONAL for parameter in parameters)
    before = read_attributes()
    result = hook(*(arguments if takes_all else arguments[: len(parameters)]))
    if changed := [key for key, value in read_attributes().items() if before.get(key) != value]:
        raise UserError(
            f"`{name}` changed the attribute `{changed[0]}`, which other workers would not see; "
            "keep it in a buffer, or derive it from `self.trainer.global_step`"
        )
    return result


def select_step_inputs(inputs: Batch) -> Any:
    """Returns the `x` of a step: the matrix of features, or the dict of all inputs if there are others."""
    return inputs if len(inputs) > 2 or inputs["categories"].shape[1] else inputs["features"]


def _build_step_batch(batch: Batch, decoder: BatchDecoder) -> Any:
    """Returns `(x, y)`, where `y` is a dict if there are several targets, or only `x` if there is none."""
    inputs = select_step_inputs(decoder.select_inputs(batch))
    targets = {name: batch[name] for name in decoder.targets}
    return (inputs, targets if len(targets) > 1 else targets[decoder.targets[0]]) if targets else inputs


def run_step(
    module: Any, batch: Batch, decoder: BatchDecoder, is_training: bool, monitor: str | None
) -> tuple[Any, dict[str, LoggedValue]]:
    """Returns the mean loss of a block, and the logged values. `monitor` names the one that a scheduler follows."""
    if not bool((batch["weight"] == 1).all()):
        raise UserError(
            "`training_step` returns a mean, so row and class weights cannot apply; remove them from the job"
        )
    name = "validation_step" if not is_training and defines(module, "validation_step") else "training_step"
    logged: dict[str, LoggedValue] = {}

    def log_dict(dictionary: Any, *_: Any, **options: Any) -> None:
        logged.update({key: LoggedValue(value, options) for key, value in dictionary.items()})

    module.log = lambda name, value, *_, **options: log_dict({name: value}, **options)
    module.log_dict = log_dict
    with warnings.catch_warnings():
        # Broadcasting predictions of the shape [rows, 1] against the targets would silently learn their mean.
        warnings.filterwarnings("error", "Using a target size")
        result = call_hook(module, name, _build_step_batch(batch, decoder), module.trainer.batch_idx)
    loss: Any = result.get("loss") if isinstance(result, Mapping) else result
    if not is_training:
        if monitor and (monitor not in logged or name != "validation_step"):
            raise UserError(f"the scheduler monitors `{monitor}`, which `validation_step` does not log")
        names = [key for key in logged if "loss" in key]
        key = monitor or (names[0] if len(names) == 1 else "val_loss")
        loss = logged[key].value if key in logged else loss
        loss = torch.tensor(loss) if isinstance(loss, float) else loss
    if not torch.is_tensor(loss) or loss.numel() != 1:
        alternative = "" if is_training else ", or log it as `val_loss`"
        raise UserError(f"`{name}` must return the mean loss as a tensor with one value{alternative}")
    return loss, logged


def sum_logged_value(name: str, logged: LoggedValue, rows: int) -> tuple[float, float]:
    """Returns a block's terms of the mean by which Lightning aggregates a logged value over an epoch."""
    if isinstance(logged.value, torch.nn.Module) or logged.options.get("reduce_fx", "mean") not in ("mean", torch.mean):
        raise UserError(f"the logged `{name}` cannot be averaged over blocks; log a number, without `reduce_fx`")
    weight = float(rows if logged.options.get("batch_size") is None else logged.options["batch_size"])
    return float(logged.value) * weight if weight else 0.0, weight
