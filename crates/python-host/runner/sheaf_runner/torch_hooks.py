"""The interface of a `LightningModule`: its hooks, and its trainer.

Lightning is imported only by the user's code, so a plain `torch.nn.Module` can have the same methods.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import logging
import re
from collections.abc import Callable
from typing import Any, NoReturn

import torch

from .protocol import UserError
from .torch_logger import create_logger

_LIGHTNING_CORE = re.compile(r"(lightning\.pytorch|pytorch_lightning)\.core\.")
START_HOOKS = ("on_fit_start", "on_train_start", "on_train_epoch_start")
_EPOCH_HOOKS = (
    *("on_train_epoch_start", "on_train_epoch_end", "on_train_batch_end", "on_train_end", "on_fit_end"),
    *(
        f"on_{split}_{event}"
        for split in ("validation", "test")
        for event in ("start", "epoch_start", "epoch_end", "end")
    ),
)
_TRANSFER_HOOKS = ("on_before_batch_transfer", "transfer_batch_to_device", "on_after_batch_transfer")
_REQUIREMENTS = {
    "configure_optimizers": (
        *("on_before_zero_grad", "on_after_backward", "on_before_optimizer_step"),
        *("configure_gradient_clipping", "optimizer_step", "lr_scheduler_step"),
    ),
    "training_step": ("validation_step", "test_step", "on_train_batch_start", *_TRANSFER_HOOKS),
}
_SKIPPED_HOOKS = {
    "the job's tables provide the rows": (
        "prepare_data",
        *(f"{split}_dataloader" for split in ("train", "val", "test", "predict")),
    ),
    "it stores the module's state itself": ("on_save_checkpoint", "on_load_checkpoint", "teardown"),
    "every step starts without gradients": ("optimizer_zero_grad",),
    "it switches the mode itself": (
        *(f"on_{split}_model_{mode}" for split in ("validation", "test") for mode in ("train", "zero_grad")),
        "on_predict_model_eval",
    ),
    "rows are scored independently": tuple(
        f"on_predict_{unit}{event}" for unit in ("", "epoch_", "batch_") for event in ("start", "end")
    ),
    "Lightning 2 does not either": ("training_step_end", "validation_step_end", "test_step_end", "test_epoch_end"),
}
_FIXED_SETTINGS = {
    "accumulate_grad_batches": "`batch_size` and `block` in the job",
    "gradient_clip_val": "`max_grad_norm` in the job, or `configure_gradient_clipping`",
    "gradient_clip_algorithm": "`configure_gradient_clipping`",
    "limit_train_batches": "`max_steps` in the job",
}
_PASSIVE_CALLBACKS = re.compile("ModelCheckpoint|EarlyStopping|Monitor|ProgressBar|ModelSummary|Timer")


def find_lightning(module: Any) -> Any:
    """Returns the package whose `LightningModule` a module extends, if any."""
    matches = (_LIGHTNING_CORE.match(kind.__module__) for kind in type(module).__mro__)
    return next((importlib.import_module(match[1]) for match in matches if match), None)


@functools.cache
def _is_overridden(kind: Any, name: str) -> bool:
    return any(name in vars(base) for base in kind.__mro__ if not _LIGHTNING_CORE.match(base.__module__))


def defines(module: Any, name: str) -> bool:
    """Returns whether the user's code, and not only Lightning's base class, defines a method."""
    return (name in vars(module) or _is_overridden(module.__class__, name)) and callable(getattr(module, name))


def check_hooks(module: Any, task: str, is_local: bool) -> list[str]:
    """Rejects the hooks that cannot work, and returns notes about those that are skipped."""
    if not getattr(module, "automatic_optimization", True):
        raise UserError("`automatic_optimization = False` is not supported; return the loss from `training_step`")
    for hook, replacement in (("training_epoch_end", "train"), ("validation_epoch_end", "validation")):
        if defines(module, hook) and find_lightning(module):
            raise UserError(f"Lightning 2 has removed `{hook}`; use `on_{replacement}_epoch_end`")
    if task == "custom" and not defines(module, "training_step") and not hasattr(module, "loss"):
        raise UserError("`task: custom` has no default loss; define `training_step`, or `loss(self, output, batch)`")
    for required, hooks in _REQUIREMENTS.items():
        for hook in hooks:
            if defines(module, hook) and not defines(module, required):
                raise UserError(f"`{hook}` is called only if the module also defines `{required}`")
    for hook in _EPOCH_HOOKS:
        if is_local and defines(module, hook):
            raise UserError(f"`{hook}` needs synchronous training; remove `local_steps`")

    notes = []
    skipped = _SKIPPED_HOOKS | {"Lightning 2 has removed it": ("training_epoch_end", "validation_epoch_end")}
    for reason, names in skipped.items():
        if found := [f"`{hook}`" for hook in names if defines(module, hook)]:
            notes.append(f"Sheaf does not call {', '.join(found)}, because {reason}")
    for callback in to_list(call_hook(module, "configure_callbacks")):
        if not _PASSIVE_CALLBACKS.search(name := type(callback).__name__):
            raise UserError(f"the callback {name} is not supported; move its code to the hooks of the module")
        notes.append(f"Sheaf does not run the callback {name}; to keep the best epoch, set `early_stopping`")
    return notes


def to_list(value: Any) -> list[Any]:
    """Returns the items of a result that can be nothing, one item or several."""
    return list(value) if isinstance(value, (list, tuple)) else [] if value is None else [value]


@functools.lru_cache(256)
def _count_parameters(function: Any) -> int:
    kinds = [parameter.kind for parameter in inspect.signature(function).parameters.values()]
    variadic = inspect.Parameter.VAR_POSITIONAL
    return 255 if variadic in kinds else sum(kind < variadic for kind in kinds)


def call_hook(module: Any, name: str, *arguments: Any) -> Any:
    """Calls a hook, if the module defines it, with as many arguments as it accepts."""
    if not defines(module, name):
        return None
    hook = getattr(module, name)
    return hook(
        *arguments[: _count_parameters(hook.__func__) - 1 if inspect.ismethod(hook) else _count_parameters(hook)]
    )


def set_up(module: Any) -> list[str]:
    """Runs the hooks that may create layers, and returns warnings."""
    notes = []
    if defines(module, "setup") and (find_lightning(module) or "stage" in inspect.signature(module.setup).parameters):
        try:
            call_hook(module, "setup", "fit")
        except (OSError, RuntimeError) as error:
            # Such a module opens the files that `prepare_data` would have downloaded.
            if not defines(module, "train_dataloader"):
                raise
            notes.append(f"`setup` was cut short by {error!r}; check that the rest of it only serves the data loaders")
    if find_lightning(module) or defines(module, "training_step"):
        call_hook(module, "configure_model")
    return notes


class TrainerView:
    """The attributes of the `Trainer` that the job determines. They hide the properties of Lightning's class."""

    current_epoch = global_step = num_training_batches = estimated_stepping_batches = batch_idx = 0
    max_epochs = max_steps = global_rank = local_rank = 0
    world_size = 1
    is_global_zero = training = True
    is_last_batch = should_stop = validating = testing = sanity_checking = False
    gradient_clip_val: float | None = None
    logged_values: dict[str, float]
    stages: Any = None
    """Lightning's `RunningStage`, if this is a real `Trainer`."""

    def __setattr__(self, name: str, value: Any) -> None:
        # Lightning's constructor sets them before there are logged values.
        if name in _FIXED_SETTINGS and "logged_values" in vars(self) and value != getattr(self, name, None):
            raise UserError(f"the module cannot change `trainer.{name}`; use {_FIXED_SETTINGS[name]}")
        super().__setattr__(name, value)

    def move_to(self, position: dict[str, Any], options: dict[str, Any]) -> None:
        """Takes the fields of `TrainingPosition` and `StepOptions`."""
        vars(self).update(position)
        self.max_steps = options.get("max_steps") or self.estimated_stepping_batches
        self.max_epochs = options.get("max_epochs") or -(-self.max_steps // self.num_training_batches)
        vars(self)["gradient_clip_val"] = options.get("max_grad_norm")
        self.batch_idx = self.global_step % self.num_training_batches
        self.is_last_batch = self.batch_idx + 1 == self.num_training_batches

    def enter(self, split: str) -> None:
        """Sets the flags that name the running loop."""
        self.training, self.validating, self.testing = (split == name for name in ("train", "validation", "test"))
        if self.stages:
            vars(self)["state"].stage = self.stages("validate" if self.validating else split)

    @property
    def callback_metrics(self) -> dict[str, Any]:
        """The last logged value of each name."""
        return {name: torch.tensor(value) for name, value in self.logged_values.items()}

    logged_metrics = callback_metrics


def _reject_data(name: str) -> NoReturn:
    raise UserError(
        f"there is no `trainer.{name}`, because the job's tables provide the rows; "
        "use `trainer.num_training_batches`, `trainer.estimated_stepping_batches` or `arguments`"
    )


class _DataStub:
    """Stands for an object that holds rows. Even `hasattr` fails on it, so that the module takes no other path."""

    def __init__(self, trainer: TrainerView, name: str) -> None:
        self._trainer, self._name = trainer, name

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        _reject_data(f"{self._name}.{name}")


class _LoaderStub(_DataStub):
    """Has only a length, from which modules compute the steps of their schedules."""

    def __len__(self) -> int:
        return self._trainer.num_training_batches

    def __iter__(self) -> NoReturn:
        _reject_data(f"{self._name}.__iter__")


class _DataModuleStub(_DataStub):
    def train_dataloader(self) -> _LoaderStub:
        return _LoaderStub(self._trainer, "datamodule.train_dataloader()")


_DATA_PROPERTIES: dict[str, Callable[[Any], Any]] = {
    "datamodule": lambda trainer: _DataModuleStub(trainer, "datamodule"),
    "train_dataloader": lambda trainer: _LoaderStub(trainer, "train_dataloader"),
    "val_dataloaders": lambda _: _reject_data("val_dataloaders"),
}


def create_trainer(module: Any) -> Any:
    """Returns a real `Trainer` whose loops never run or, for a plain module, only the view."""
    trainer: Any = TrainerView()
    if package := find_lightning(module):
        loaders = {name: property(read, lambda *_: None) for name, read in _DATA_PROPERTIES.items()}
        features = dict.fromkeys(["enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False)
        # The constructor announces devices that do not apply here.
        logging.disable(logging.INFO)
        try:
            kind = type("Trainer", (TrainerView, package.Trainer), loaders)
            trainer = kind(accelerator="cpu", devices=1, logger=create_logger(package), **features)
        finally:
            logging.disable(logging.NOTSET)
        trainer.strategy.connect(module)
        trainer.state.fn = package.trainer.states.TrainerFn.FITTING
        trainer.state.status = package.trainer.states.TrainerStatus.RUNNING
        trainer.stages = package.trainer.states.RunningStage
        trainer.enter("train")
    trainer.logged_values = {}
    return trainer
