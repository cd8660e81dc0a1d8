"""The training loop of one replica, as a pure function of the update log.

A block runs in a transaction, and leaves a *record* of what it has logged and changed. Every replica merges the records
of a step or a validation in the same order, and then runs the hooks that follow it.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import torch

from .network_adapter import abbreviate
from .protocol import UserError
from .torch_hooks import call_hook, create_trainer, defines, find_lightning
from .torch_logs import (
    LogCollector,
    Logs,
    add_logs,
    compute_epoch_values,
    compute_step_values,
    find_instances,
    find_loss,
    isolate_metrics,
    merge_metric,
    separate_metrics,
    warn_about_guess,
)
from .torch_optimizer import ModuleOptimizer
from .torch_state import Change, StatePath, StateTracker, name_path
from .torch_values import UnsupportedValueError


@dataclass
class BlockRecord:
    """Everything that a block produces except for its gradient and the changes of averaged buffers."""

    rows: int
    logs: Logs
    metrics: list[Any] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)
    """They can also have the operations `add`, and `keep` for an assignment that may have added zero."""
    outputs: dict[str, float] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    checksums: str | None = None
    """Those of the replica before the block, as JSON."""


def is_numeric(value: Any) -> bool:
    """Returns whether a value is a number or an array that can be subtracted."""
    if isinstance(value, (np.ndarray, np.generic)):
        return value.dtype.kind in "if"
    return type(value) in (int, float) or (torch.is_tensor(value) and value.dtype != torch.bool)


class ModuleLoop:
    """The trainer, the optimizer and the tracked state of a module."""

    state: StateTracker

    def __init__(self, module: Any, has_trainer: bool) -> None:
        self.module = module
        self.trainer = create_trainer(module)
        self.collector = LogCollector()
        self.optimizer: ModuleOptimizer | None = None
        self.metrics: list[Any] = []
        self.epoch_logs: Logs = {}
        self.warnings: list[str] = []
        self.start_logs: Logs = {}
        for layer in module.modules():
            if (layer is module and has_trainer) or find_lightning(layer):
                layer.trainer = self.trainer
                # Unlike a bound method, a function is shared by the copies of a layer.
                vars(layer)["log"] = lambda *values, **options: self.collector.log(*values, **options)
                vars(layer)["log_dict"] = lambda *values, **options: self.collector.log_dict(*values, **options)
            # An empty container in a class would be shared with the other replicas of this process.
            for name, value in vars(type(layer)).items():
                if type(value) in (list, dict, set) and not value and not name.startswith("__"):
                    vars(layer).setdefault(name, type(value)())

    def track(self, ignored: list[Any], can_copy: Callable[[Any], bool], device: str, is_trained: bool) -> None:
        """Starts to watch the state. Everything before this call is repeated by each replica."""
        separate_metrics(self.module)
        roots = {"module": self.module}
        if self.optimizer:
            roots["optimizer"] = self.optimizer.optimizer
            roots |= {f"scheduler {index}": entry.scheduler for index, entry in enumerate(self.optimizer.schedules)}
        self.state = StateTracker(roots, ignored, can_copy, device, watches_hidden_state=not is_trained)
        self.metrics = find_instances(self.state.codec.shared, "Metric")

    @contextlib.contextmanager
    def enter(self, split: str) -> Iterator[None]:
        """Switches to the mode of a split. As in Lightning, each layer then returns to its own mode."""
        if split == "train":
            yield
            return
        modes = [(layer, layer.training) for layer in self.module.modules()]
        self.trainer.enter(split)
        try:
            with torch.no_grad():
                hook = f"on_{split}_model_eval"
                getattr(self.module, hook if defines(self.module, hook) else "eval")()
                yield
        finally:
            self.trainer.enter("train")
            for layer, mode in modes:
                layer.training = mode

    @contextlib.contextmanager
    def run_block(self, split: str, rows: int, is_recorded: bool) -> Iterator[BlockRecord]:
        """Rolls back what the enclosed code changes, and completes its record."""
        record = BlockRecord(rows, self.collector.begin(rows, split == "train"))
        should_stop = self.trainer.should_stop
        try:
            with isolate_metrics(self.metrics) as record.metrics, self.enter(split):
                yield record
        finally:
            if self.trainer.should_stop != should_stop:
                record.changes.append(Change("stop", ("trainer", "should_stop"), True))
                self.trainer.should_stop = should_stop
            modified = self.state.find_modified()
            unsupported = []
            for change in self.state.list_changes(modified) if is_recorded else []:
                try:
                    record.changes.append(change._replace(value=self._copy(change.value)))
                except UnsupportedValueError as error:
                    unsupported.append((change.path, _describe_unsupported(change.path, error)))
            self.state.roll_back(modified)
        for path, problem in unsupported:
            if self.state.read(path) is not None:
                raise problem
            record.warnings.append(f"{problem}; until then, it is unset before every block")

    def _copy(self, value: Any) -> Any:
        text, tensors = self.state.codec.encode(value)
        return self.state.codec.decode(text, {name: tensor.clone() for name, tensor in tensors.items()})

    def mark_sums(self, record: BlockRecord, repeat: Callable[[], BlockRecord]) -> None:
        """Finds the numbers that an evaluation step accumulates, by running it again on top of its own changes."""
        starts = {path: self.state.read(path) for _, path, value in record.changes if is_numeric(value)}
        # A `Counter`, for example, has no entry before the first term.
        starts = {path: 0 if start is None else start for path, start in starts.items()}
        if not (starts := {path: copy.deepcopy(start) for path, start in starts.items() if is_numeric(start)}):
            return
        for operation, path, value in record.changes:
            if path in starts:
                self.state.apply(operation, path, copy.deepcopy(value))
        ends = {path: value for _, path, value in repeat().changes}
        for index, (operation, path, value) in enumerate(record.changes):
            if (
                path in starts
                and np.shape(starts[path]) in ((), np.shape(value))
                and np.shape(ends.get(path, 0)) == np.shape(value)
            ):
                term, second = value - starts[path], ends.get(path, starts[path]) - value
                term_tensor = torch.as_tensor(term).double()
                if operation == "set" and not term_tensor.any():
                    record.changes[index] = Change("keep", path, value)
                elif torch.allclose(term_tensor, torch.as_tensor(second).double(), 1e-3, 0):
                    record.changes[index] = Change("add", path, term)

    def _merge(self, records: list[BlockRecord], is_training: bool) -> Logs:
        """Applies the records of a batch or a split, and returns their logged values."""
        logs: Logs = {}
        changes = collections.defaultdict(list)
        # The blocks are parallel, so a reset in any of them precedes the updates of all.
        for metric in [metric for record in records for metric, states in record.metrics if states is None]:
            metric.reset()
        for record in records:
            add_logs(logs, record.logs)
            self._warn(*record.warnings)
            for metric, states in record.metrics:
                if states is not None:
                    merge_metric(metric, states)
            for change in record.changes:
                changes[change.path].append(change)

        # A value is replaced only after any changes within it.
        for path in sorted(changes, key=len, reverse=True):
            is_sum = any(change.operation == "add" for change in changes[path])
            assignments = [
                change._replace(operation="set") if change.operation == "keep" else change
                for change in changes[path]
                if change.operation in ("set", "delete", "fill") or (change.operation == "keep" and not is_sum)
            ]
            for operation, _, value in changes[path]:
                if operation == "stop":
                    self.trainer.should_stop = True
                elif operation == "append":
                    self.state.apply(operation, path, value)
                elif operation == "add":
                    total = value if (start := self.state.read(path)) is None else start + value
                    self.state.apply("fill" if isinstance(self.state.read(path[:-1]), tuple) else "set", path, total)
            if assignments:
                self._assign(assignments, is_training)
        return logs

    def _assign(self, changes: list[Change], is_training: bool) -> None:
        path = changes[0].path
        if (
            not is_training
            and self.state.read(path) is None
            and isinstance(self.state.read(path[:-1]), collections.defaultdict)
            and all(type(change.value) is list for change in changes)
        ):
            changes = [Change("set", path, [item for change in changes for item in change.value])]
        first = self.state.codec.pack(changes[0].value) if len(changes) > 1 else None
        if any(self.state.codec.pack(change.value) != first for change in changes[1:]):
            advice = "set `block` to `batch_size`" if is_training else "append to a list or use a torchmetrics metric"
            self._warn(
                f"{'training' if is_training else 'evaluation'} blocks run in parallel and give `{name_path(path)}` "
                f"different values, of which the last is kept; if all of them count, {advice}"
            )
        self.state.apply(*changes[-1])

    def _warn(self, *warnings: str) -> None:
        self.warnings += [warning for warning in warnings if warning not in self.warnings]

    def run_hooks(self, *names: str) -> Logs:
        """Calls hooks that take no arguments, and returns what they log."""
        logs = self.collector.begin(1, is_training_step=False)
        for name in names:
            call_hook(self.module, name)
        return logs

    def step(self, records: list[BlockRecord], optimize: Callable[[Any], None]) -> None:
        """Completes a training step. `optimize` receives the loss, and applies the gradient."""
        logs = self._merge(records, is_training=True)
        self.trainer.logged_values |= compute_step_values(logs)
        returned = [record for record in records if record.outputs]
        rows = sum(record.rows for record in returned)
        outputs = {
            name: torch.tensor(sum(record.outputs.get(name, 0) * record.rows for record in returned) / rows)
            for name in (returned[0].outputs if returned else ())
        }

        of_hooks = self.collector.begin(sum(record.rows for record in records), is_training_step=True)
        optimize(outputs.get("loss"))
        self.trainer.global_step += 1
        if self.optimizer:
            self.optimizer.advance_schedules("step", is_plateau=False)
            if self.trainer.is_last_batch:
                self.optimizer.advance_schedules("epoch", is_plateau=False)
        call_hook(self.module, "on_train_batch_end", outputs, None, self.trainer.batch_idx)
        self.trainer.logged_values |= compute_step_values(of_hooks)
        if self.optimizer:
            self.optimizer.advance_schedules("step", is_plateau=True)
        add_logs(self.epoch_logs, logs)
        add_logs(self.epoch_logs, of_hooks)

    def end_evaluation(self, split: str, records: list[BlockRecord]) -> dict[str, float]:
        """Merges the blocks of a split, runs the hooks after them, and returns the logged values."""
        logs, self.start_logs = self.start_logs, {}
        if not records:
            return {}
        with self.enter(split):
            add_logs(logs, self._merge(records, is_training=False))
            values = self._end_loop(logs, f"on_{split}_epoch_end")
            self.run_hooks(f"on_{split}_end")
        return values

    def _end_loop(self, logs: Logs, hook: str) -> dict[str, float]:
        # The hook can read the values so far, and may reset their metrics.
        values = compute_epoch_values(logs)
        self.trainer.logged_values |= values
        values |= compute_epoch_values(of_hook := self.run_hooks(hook))
        self.trainer.logged_values |= values
        for logged in [*logs.values(), *of_hook.values()]:
            if logged.reduction == "metric":
                logged.total.reset()
        return values

    def end_epoch(self, records: list[BlockRecord], monitor: str | None) -> None:
        """Completes the validation, if there was one, and the epoch. `monitor` is that of `early_stopping`."""
        values = self.end_evaluation("validation", records)
        minimized = self.optimizer.monitor if self.optimizer else None
        if (name := find_loss(values, minimized)) and math.isfinite(values[name]):
            self.trainer.validation_loss = values[name]
        if name and name != minimized and not monitor:
            self._warn(*warn_about_guess(name))
        self._end_loop(self.epoch_logs, "on_train_epoch_end")
        self.epoch_logs = {}
        if self.optimizer and self.trainer.batch_idx == 0:
            self.optimizer.advance_schedules("epoch", is_plateau=True)

    def summarize(self, monitor: str | None) -> dict[str, Any]:
        """Returns the fields of `HookSummary`."""
        logged = {name: value for name, value in self.trainer.logged_values.items() if math.isfinite(value)}
        if monitor and monitor not in logged:
            raise UserError(
                f"`early_stopping` monitors `{monitor}`, but the module logged no finite value of that name; "
                + (f"use one of {abbreviate(logged)}" if logged else "log it with `self.log`, or remove `monitor`")
            )
        summary = {"validation_loss": self.trainer.validation_loss, "should_stop": bool(self.trainer.should_stop)}
        return summary | {"logged": logged, "warnings": self.warnings}

    def _list_optimizers(self) -> list[Any]:
        return [value for value in self.state.codec.shared if isinstance(value, torch.optim.Optimizer)]

    def check_changes(self, changes: list[Change]) -> list[Change]:
        """Returns changes if they can be stored."""
        for change in changes:
            try:
                self.state.codec.encode(change)
            except UnsupportedValueError as error:
                raise _describe_unsupported(change.path, error) from None
        return changes

    def save(self) -> tuple[str, dict[str, Any]]:
        """Returns everything that the steps and hooks have changed, except for the replica's own tensors."""
        states = [dict(optimizer.state) for optimizer in self._list_optimizers()]
        changes = self.state.save()
        flags = [tensor.requires_grad for tensor in self.module.parameters()]
        progress = [self.epoch_logs, self.warnings, self.trainer.logged_values, self.trainer.should_stop]
        try:
            return self.state.codec.encode([changes, states, flags, progress], keeps_views=True)
        except UnsupportedValueError:
            self.check_changes([*changes, Change("fill", ("optimizer", "state"), states)])
            raise

    def drop_optimizer_state(self) -> None:
        """Frees memory before `load`."""
        for optimizer in self._list_optimizers():
            optimizer.state.clear()

    def load(self, text: str, tensors: dict[str, Any]) -> None:
        """Moves forward to the state that `save` has returned."""
        changes, states, flags, progress = self.state.codec.decode(text, tensors)
        self.state.load(changes)
        for optimizer, state in zip(self._list_optimizers(), states, strict=True):
            optimizer.state.update(state)
        for tensor, flag in zip(self.module.parameters(), flags, strict=True):
            tensor.requires_grad_(flag)
        for metric in self.metrics:
            metric._computed = None
        self.epoch_logs, self.warnings, self.trainer.logged_values, self.trainer.should_stop = progress
        self.start_logs = {}


def _describe_unsupported(path: StatePath, error: UnsupportedValueError) -> UserError:
    return UserError(
        f"`{name_path(path)}` gets a {error} during training, which cannot be sent to other workers; "
        "create it in the constructor or in `setup`"
    )
