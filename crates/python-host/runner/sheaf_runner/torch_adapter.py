"""The adapter for PyTorch modules. Its methods are documented in `NetworkAdapter`."""

# ruff: noqa: D102
from __future__ import annotations

import base64
import contextlib
import json
import time
import warnings
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.nn import functional

from .network_adapter import INVALID_LOSS, ChangedParametersError, NetworkAdapter, abbreviate, concatenate
from .network_batches import Batch, take_rows
from .network_safetensors import TYPE_CODES, StoredTensor, read_file
from .network_vocabulary import find_moved_rows
from .protocol import UserError
from .torch_hooks import START_HOOKS, call_hook, check_hooks, defines, find_lightning, set_up
from .torch_loader import BatchLoader, move, to_tensors
from .torch_logs import find_loss, warn_about_guess
from .torch_loop import BlockRecord, ModuleLoop, is_numeric
from .torch_optimizer import ModuleOptimizer
from .torch_pretrained import locate_frozen, read_checkpoint, read_located
from .torch_scoring import compute_output, name_outputs, plan_scoring, select_scores
from .torch_splitting import accepts_single_row, find_coupling, retry_splitting
from .torch_state import describe_shared_variables, name_path
from .torch_tensors import decode_tensors, encode_tensor, fetch, name_type, sum_bits, take_gradients, to_arrays
from .torch_updates import TorchUpdates

_FIRST_POSITION = {"current_epoch": 0, "global_step": 0, "validation_loss": None}
_MAX_COPIED_BYTES = 64 << 20
"""The largest tensor outside the averaged buffers that a block may change in place."""
_LARGE_ATTRIBUTE_BYTES = 1 << 20
_MAX_ATTRIBUTE_BYTES = 64 << 20
"""Attributes are stored as Base64 in the header of a safetensors file, which readers limit to 100 MB."""
_CLEAR_ATTRIBUTE = "if it collects outputs, clear it at the end of each epoch"
_MAX_AVERAGED_VALUE = 1e3
"""A buffer that starts above it may hold a sentinel, from which a difference would lose the new value."""


class TorchAdapter(NetworkAdapter):
    """One instance of a `torch.nn.Module`."""

    is_exact = False
    """Whether mixed precision is suspended."""

    def __init__(self, description: dict[str, Any], pretrained: Path | None, device: str) -> None:
        super().__init__(description, pretrained)
        self.device = device
        if device == "cuda":
            _configure_cuda()
        self.module = self.construct()
        self.located: dict[str, list[str]] = description.get("pretrained_tensors", {})
        """The tensors that a stored model leaves in the files of `pretrained`."""
        torch.set_num_threads(1)
        self.is_local: bool = description["is_local"]
        self.position = description["position"] or {"num_training_batches": 1, "estimated_stepping_batches": 1}
        self.attributes: str | None = description.get("attributes")
        self.is_legacy = self.is_trained and not self.options
        """Whether Sheaf 0.4 or earlier has trained the model, without calling the hooks that set it up."""
        self._inspect_module()
        self.loop = ModuleLoop(self.module, self.has_steps or self.has_optimizer)
        self.loop.trainer.move_to(self.position | _FIRST_POSITION, self.options)
        if not self.is_legacy:
            self.warnings += set_up(self.module)
        self._check_tensors()
        if self.pretrained:
            self._load_pretrained()
        self.module.to(device)
        self._start_training()
        self.loader = BatchLoader(self.module, self.decoder, self.definition.get("loader", {}), device, pretrained)
        self._track_state()
        self.shared_variables = {} if self.is_trained else describe_shared_variables(self.module)

    def _inspect_module(self) -> None:
        if not isinstance(self.module, torch.nn.Module):
            raise UserError(f"`module` must create a torch.nn.Module, not a {type(self.module).__name__}")
        self.has_optimizer = defines(self.module, "configure_optimizers")
        self.has_step_hooks = self.has_optimizer or defines(self.module, "on_train_batch_end")
        self.evaluation_step = "validation_step" if defines(self.module, "validation_step") else "training_step"
        if self.is_trained:
            return
        self.warnings += check_hooks(self.module, self.schema.task, self.is_local)
        self.output_columns = getattr(self.module, "output_columns", None)
        self.has_steps = defines(self.module, "training_step")
        if self.has_steps or not self.is_local or self.options.get("monitor"):
            self.hooked_splits = ["validation", "test"][: 1 + defines(self.module, "test_step")]

    def _start_training(self) -> None:
        """Does what Lightning does before the first batch. A stored model repeats it if it can have any effect."""
        module = self.module
        # As in Lightning, a layer that the constructor has put in evaluation mode stays in it.
        fixed_layers = [layer for layer in module.modules() if self.has_steps and not layer.training]
        if not find_lightning(module):
            module.train()
        for layer in fixed_layers:
            layer.training = False
        if fixed_layers and not self.is_trained:
            self.warnings.append(
                f"{len(fixed_layers)} layers start in evaluation mode, as those of `from_pretrained` do, and so train "
                "without dropout; call `.train()` on them in the constructor unless that is intended"
            )
        named = dict(module.named_parameters(remove_duplicate=False))
        for name in self.select_frozen(named, "."):
            named[name].requires_grad_(False)
        trainable = {id(tensor) for tensor in module.parameters() if tensor.requires_grad}

        has_effect = self.attributes or any(defines(module, hook) for hook in START_HOOKS)
        if self.options and (not self.is_trained or has_effect):
            self.loop.optimizer = ModuleOptimizer(module) if self.has_optimizer else None
            self.loop.epoch_logs = self.loop.run_hooks(*START_HOOKS)
        if self.loop.optimizer and (keys := sorted(self.loop.optimizer.ignored_keys)):
            self.warnings.append(
                f"as in Lightning, the keys {abbreviate(keys)} in the result of `configure_optimizers` have no effect; "
                'write `"lr_scheduler": {"scheduler": ..., "interval": ...}`'
            )
        named = {
            name: value for name, value in module.named_parameters() if value.requires_grad or id(value) in trainable
        }
        for name, tensor in named.items():
            if tensor.dtype != torch.float32:
                raise UserError(f"parameter `{name}` is {tensor.dtype}; convert it with `.float()`, or freeze it")
        self.parameter_names, self.parameters = [*named], [*named.values()]
        self.frozen = {name: tensor for name, tensor in module.named_parameters() if name not in named}

    def _track_state(self) -> None:
        """Divides the state into the buffers that are averaged over the blocks of a batch, and the tracked rest."""
        self.stored_shapes = {name: tensor.shape for name, tensor in self.module.state_dict().items()}
        self.buffers: dict[str, tuple[Any, str, Any, Any]] = {}
        for name, tensor in self.module.named_buffers():
            path, _, attribute = name.rpartition(".")
            layer = self.module.get_submodule(path)
            is_statistic = isinstance(layer, torch.nn.modules.batchnorm._NormBase)
            is_moderate = (
                tensor.dtype == torch.float32
                and name in self.stored_shapes
                and tensor.numel()
                and tensor.abs().max() < _MAX_AVERAGED_VALUE
            )
            is_mean = is_statistic or (is_moderate and not type(layer).__module__.startswith("torch.ao."))
            if name in self.stored_shapes and not tensor.is_complex() and (is_mean or self.is_local):
                initial = None if tensor.dtype == torch.float32 else tensor.clone()
                self.buffers[name] = (layer, attribute, tensor, initial)
        self.normalizes_batches = any(
            isinstance(layer, torch.nn.modules.batchnorm._BatchNorm) for layer in self.module.modules()
        )
        shapes = {tensor.shape for tensor in self.parameters}

        def can_copy(value: Any) -> bool:
            if isinstance(value, torch.nn.Parameter):
                # A teacher that `training_step` updates has the shapes of its student.
                return self.has_steps and (value.shape in shapes or value.numel() <= 1 << 16)
            return getattr(value, "layout", torch.strided) == torch.strided and bool(value.nbytes <= _MAX_COPIED_BYTES)

        watched = {*self.conventions.get("written", []), *([] if self.is_trained else self.frozen)}
        ignored = [tensor for name, tensor in self.module.named_parameters() if name not in watched]
        ignored += [tensor for _, _, tensor, _ in self.buffers.values()]
        self.loop.track(ignored, can_copy, self.device, self.is_trained)
        self.accept_parameters()

    def _check_tensors(self) -> None:
        if not self.has_steps and isinstance(getattr(self.module, "loss", None), torch.nn.modules.loss._Loss):
            raise UserError("`loss` must be a method `loss(self, output, batch)`; give the criterion another name")
        for name, tensor in self.module.state_dict().items():
            if torch.nn.parameter.is_lazy(tensor):
                raise UserError(f"`{name}` belongs to a lazy layer; set its size, such as `len(schema.features)`")
            if not torch.is_tensor(tensor) or tensor.layout != torch.strided or name_type(tensor) not in TYPE_CODES:
                raise UserError(f"`{name}` in the state_dict is not a dense tensor that safetensors can store")

    def _load_pretrained(self) -> None:
        stored: dict[str, Any] = {}
        paths = self.find_pretrained_files(".safetensors", ".pt", ".pth", ".bin", ".ckpt")
        if len(paths) > 1 and paths[0].suffix == ".ckpt":
            raise UserError(f"`pretrained` has the checkpoints {abbreviate([path.name for path in paths])}; name one")
        for path in paths:
            if path.suffix == ".safetensors":
                stored |= decode_tensors(read_file([path.read_bytes()])[0])
            else:
                stored |= read_checkpoint(path)
        own = self.module.state_dict()
        for name in own.keys() & stored.keys():
            old, new = stored[name], own[name]
            is_resized = old.shape != new.shape and old.dim() == new.dim() and old.shape[1:] == new.shape[1:]
            if is_resized and (moved := find_moved_rows(self.exported_schema, self.schema, len(old), len(new))):
                stored[name] = new.clone()
                stored[name][list(moved.values())] = old[list(moved)].to(new.dtype)
        self.module.load_state_dict(self.select_pretrained(own, stored), strict=False)

    def set_position(self, position: dict[str, Any]) -> None:
        self.position = position
        self.loop.trainer.move_to(position, self.options)

    def create_optimizer(self) -> TorchUpdates:
        return TorchUpdates(self)

    def _sum_parameters(self) -> dict[str, int]:
        sums = zip(self.parameter_names, self.parameters, sum_bits(self.parameters), strict=True)
        return {name: checksum + tensor.requires_grad for name, tensor, checksum in sums}

    def accept_parameters(self) -> None:
        self.checksums = self._sum_parameters() | self.loop.state.compute_checksums()

    def check_parameters(self) -> None:
        if written := [name for name, checksum in self._sum_parameters().items() if checksum != self.checksums[name]]:
            raise ChangedParametersError(written, can_carry=self.has_steps and not self.is_local)

    def _settle_tensors(self) -> None:
        """Checks the frozen parameters, and moves the values of reassigned buffers into their original tensors."""
        if thawed := [name for name, tensor in self.frozen.items() if tensor.requires_grad]:
            raise UserError(
                f"{abbreviate(thawed)} became trainable during training; "
                "leave them trainable in the constructor, and freeze them in `on_train_start` instead"
            )
        for name, (layer, attribute, tensor, _) in self.buffers.items():
            current = layer._buffers[attribute]
            if current is None or current.shape != self.stored_shapes[name]:
                raise UserError(f"buffer `{name}` changed its shape; register it with `persistent=False`")
            if current is not tensor:
                tensor.detach().copy_(current.detach())
                layer._buffers[attribute] = tensor

    @contextlib.contextmanager
    def run_hooks(self, purpose: str) -> Iterator[None]:
        """Encloses code that every replica runs, and whose changes last."""
        self.seed(zlib.crc32(f"{self.definition['seed']} {self.loop.trainer.global_step} {purpose}".encode()))
        starts = {clock: clock() for clock in (time.time, time.perf_counter, time.monotonic)}

        def is_time(value: Any) -> bool:
            is_fraction = type(value) is float and not value.is_integer()
            return is_fraction and any(start <= value <= clock() for clock, start in starts.items())

        yield
        self._settle_tensors()
        self.loop.state.commit(is_private=is_time)
        self.accept_parameters()

    @contextlib.contextmanager
    def run_block(self, split: str, batch: Batch, is_recorded: bool = False) -> Iterator[BlockRecord]:
        """Encloses code that only this replica runs, and whose changes are rolled back."""
        with self.loop.run_block(split, len(batch["features"]), is_recorded) as record:
            yield record
            self._settle_tensors()

    def start_stage(self, stage: str) -> bool:
        is_export = stage == "export"
        hooks = ["on_train_end", "on_fit_end"] if is_export else [f"on_{stage}_start", f"on_{stage}_epoch_start"]
        if not any(defines(self.module, hook) for hook in hooks) or not (
            is_export or defines(self.module, f"{stage}_step")
        ):
            return False
        with self.run_hooks(stage), self.loop.enter("train" if is_export else stage):
            self.loop.start_logs = self.loop.run_hooks(*hooks)
        return True

    def summarize(self, split: str) -> dict[str, Any]:
        summary = self.loop.summarize(self.options["monitor"] if split == "validation" else None)
        notes = self._check_shared_variables()
        for name, packed in self._pack_attributes() if split == "validation" else ():
            if len(packed) > _LARGE_ATTRIBUTE_BYTES:
                notes.append(f"`{name}` adds over 1 MiB to the model; {_CLEAR_ATTRIBUTE}")
        return summary | {"warnings": summary["warnings"] + notes}

    def _check_shared_variables(self) -> list[str]:
        variables = describe_shared_variables(self.module)
        return [
            f"the training changes {name}, of which each process has its own copy; if the loss reads it, "
            "the model depends on the number of workers, so keep it in an attribute of `self`"
            for name, summary in self.shared_variables.items()
            if variables.get(name) != summary
        ]

    def find_coupling(self, batch: Batch) -> str | None:
        return find_coupling(self, batch)

    def accepts_single_row(self, batch: Batch) -> bool:
        return accepts_single_row(self, batch)

    def plan_scoring(self, batch: Batch) -> bool:
        return plan_scoring(self, batch)

    def compare_records(self, first: bytes, second: bytes) -> None:
        codec = self.loop.state.codec
        one, two = codec.unpack(first + second)
        # A duration, for example, would make two results of the same block differ.
        unsteady = [name for name in one.logs if codec.pack(one.logs[name]) != codec.pack(two.logs.get(name))]
        self.conventions["unsteady_logs"] = unsteady
        if unsteady:
            self.warnings.append(f"the logged {abbreviate(unsteady)} cannot be reproduced, and will not be reported")
        for change, other in zip(one.changes, two.changes, strict=False):
            if codec.pack(change) != codec.pack(other):
                raise UserError(
                    f"`{name_path(change.path)}` gets different values for the same rows and seed; "
                    "do not keep times or unseeded random numbers in the module"
                )
        self.warnings += self._check_shared_variables()
        if self.is_local:
            names = self.conventions["scratch"] = [name_path(change.path) for change in one.changes]
            if names:
                self.warnings.append(f"with `local_steps`, changes of {abbreviate(names)} last only for one block")

    def seed(self, seed: int) -> None:
        super().seed(seed)
        # `torch.manual_seed` also records a stack trace for each kind of device, which is slow.
        torch.default_generator.manual_seed(seed)
        if self.device == "cuda":
            torch.cuda.manual_seed(seed)

    def find_embeddings(self) -> dict[int, bool]:
        layers = [
            layer for layer in self.module.modules() if isinstance(layer, (torch.nn.Embedding, torch.nn.EmbeddingBag))
        ]
        tables = {id(layer.weight): layer.sparse for layer in layers}
        return {index: tables[id(tensor)] for index, tensor in enumerate(self.parameters) if id(tensor) in tables}

    def read_parameter(self, index: int) -> Any:
        return self.parameters[index].numpy(force=True).ravel()

    def write_parameter(self, index: int, values: Any) -> None:
        _assign(self.parameters[index], values.reshape(self.parameters[index].shape))

    def read_buffers(self) -> Any:
        # A buffer of another type than float32 is sent as its change since construction, so a constant stays exact.
        tensors = [
            tensor if initial is None else torch.where(tensor == initial, 0, tensor.double() - initial.double()).float()
            for _, _, tensor, initial in self.buffers.values()
        ]
        return concatenate(fetch(tensors))

    def write_buffers(self, values: Any) -> None:
        if not self.buffers:
            return
        parts = torch.tensor(values, device=self.device).split([entry[2].numel() for entry in self.buffers.values()])
        for (_, _, tensor, initial), flat in zip(self.buffers.values(), parts, strict=True):
            part = flat.view(tensor.shape)
            if initial is not None:
                part = initial + (part if initial.is_floating_point() else part.round().long())
            tensor.detach().copy_(part)

    def name_buffer(self, offset: int) -> str:
        ends = np.cumsum([tensor.numel() for _, _, tensor, _ in self.buffers.values()])
        return [*self.buffers][int(np.searchsorted(ends, offset, "right"))]

    def read_state(self) -> dict[str, StoredTensor]:
        return {name: encode_tensor(tensor) for name, tensor in self.module.state_dict().items()}

    def locate_pretrained(self) -> dict[str, list[str]]:
        # The weights that Sheaf has loaded stay in the model, because its user has no code that loads them.
        if self.pretrained or not self.pretrained_folder:
            return {}
        frozen = set(map(id, self.frozen.values()))
        tensors = self.module.state_dict(keep_vars=True)
        return locate_frozen(
            {name: tensors[name] for name in tensors if id(tensors[name]) in frozen}, self.pretrained_folder
        )

    def describe_model(self) -> dict[str, str]:
        limits = {name: self.options[name] for name in ("max_epochs", "max_steps")}
        values = {"position": self.position, "options": limits, "conventions": self.conventions}
        metadata = {name: json.dumps(value, sort_keys=True) for name, value in values.items()}
        if attributes := b"".join(packed for _, packed in self._pack_attributes()):
            metadata["attributes"] = base64.b64encode(attributes).decode()
        return metadata | ({"interface": "lightning"} if self.has_steps else {})

    def _pack_attributes(self) -> list[tuple[str, bytes]]:
        """Returns the changes outside the `state_dict`, which the model needs since a forward pass can read them."""
        state, metrics = self.loop.state, set(map(id, self.loop.metrics))
        changes = [
            change
            for change in state.save()
            if change.path[0] == "module"
            and id(state.read(change.path[:-1])) not in metrics
            and self.stored_shapes.get(name_path(change.path), -1) != getattr(change.value, "shape", None)
        ]
        packed = [
            (name_path(change.path), state.codec.pack(tuple(change))) for change in self.loop.check_changes(changes)
        ]
        if sum(len(data) for _, data in packed) > _MAX_ATTRIBUTE_BYTES:
            name, data = max(packed, key=lambda entry: len(entry[1]))
            raise UserError(
                f"`{name}` has grown to {len(data) >> 20} MiB, but a model can store {_MAX_ATTRIBUTE_BYTES >> 20} MiB "
                f"outside its `state_dict`; {_CLEAR_ATTRIBUTE}, or else make it a persistent buffer"
            )
        return packed

    def write_state(self, tensors: Iterable[tuple[str, StoredTensor]]) -> None:
        if self.is_legacy:
            self.set_position(self.position)
        else:
            # Validation belongs to the last epoch, which may be the index of the last entry of a schedule.
            self.set_position(self.position | {"current_epoch": max(self.position["current_epoch"] - 1, 0)})
            self.start_stage("validation")
        for change in self.loop.state.codec.unpack(base64.b64decode(self.attributes or "")):
            self.loop.state.apply(*change)
        located = read_located(self.located, self.pretrained_folder) if self.pretrained_folder else {}
        self.module.load_state_dict(decode_tensors(tensors) | located)
        self._track_state()

    def _keep(self, record: BlockRecord) -> None:
        for name in self.conventions.get("unsteady_logs", []):
            record.logs.pop(name, None)
        record.checksums = None if self.records or self.block_index else json.dumps(self.checksums)
        self.records.append(self.loop.state.codec.pack(record))

    def train_block(self, batch: Batch, mode: Any = None) -> tuple[float, float, list[Any], BlockRecord]:
        """Also returns the block's record. With `mode`, both passes run in that context and in float32."""
        for tensor in self.parameters:
            tensor.grad = None
        with self.run_block("train", batch, is_recorded=True) as record, torch.enable_grad():
            self.is_exact = mode is not None
            try:
                with mode or contextlib.nullcontext():
                    loss, weight, record.outputs = self.compute_loss(batch, is_training=True)
            finally:
                self.is_exact = False
            # As in Lightning, a backward pass within the step does not count.
            for tensor in self.parameters:
                tensor.grad = None
            if weight:
                with mode or contextlib.nullcontext():
                    self._run_backward(loss, weight)
            self._check_metrics(record)
        return loss.item(), weight, take_gradients(self.parameters), record

    def _run_backward(self, total: Any, weight: float) -> None:
        """Computes the gradient of a sum. Gradient hooks see that of the mean, if the module has returned one."""
        mean = total / weight
        call_hook(self.module, "on_before_backward", mean)
        loss = mean if self.has_steps else total
        if defines(self.module, "backward") and find_lightning(self.module):
            self.module.backward(loss)
        else:
            loss.backward()
        for tensor in self.parameters if self.has_steps else ():
            if tensor.grad is not None:
                tensor.grad.mul_(weight)

    def _check_metrics(self, record: BlockRecord) -> None:
        if any(metric._computed is not None for metric in self.loop.metrics):
            record.warnings.append(
                "a metric's `compute()` within a step covers only that block; "
                "log the metric object, or compute it at the end of the epoch"
            )

    def compute_gradients(self, batch: Batch) -> tuple[float, float, list[Any]]:
        reason = None
        if self.has_steps and self.conventions.get("is_split") and not self.records and len(batch["features"]) > 1:
            reason = retry_splitting(self, batch)
        loss, weight, gradients, record = self.train_block(batch)
        if reason:
            record.warnings.append(f"batches were split, but in later steps {reason}; set `block` to `batch_size`")

        for name in (name_path(change.path) for change in record.changes):
            if name not in self.conventions.get("scratch", [name]):
                raise UserError(f"a step changed `{name}`, which needs synchronous training; remove `local_steps`")
        self._keep(record)
        return loss, weight, gradients

    def _retry_single_row(self, compute: Callable[[Batch], Any], batch: Batch) -> tuple[Any, int]:
        """Returns a result that starts with a loss, and how often it counts each row.

        A shard's split can have a single row, on which a step may fail, or have no finite loss.
        """
        if len(batch["features"]) > 1 or not self.has_steps:
            return compute(batch), 1
        with contextlib.suppress(Exception):
            if np.isfinite((result := compute(batch))[0]):
                return result, 1
        return compute(take_rows(batch, [0, 0])), 2

    def evaluate(self, batch: Batch, split: str) -> tuple[float, float]:
        (total, weight, record), copies = self._retry_single_row(lambda rows: self._evaluate(rows, split), batch)
        if record and copies > 1:
            record.warnings.append(
                f"`{split}_step` fails on a single row, so the only {split} row of a shard counts twice in logged "
                "values; increase `shard_rows`"
            )
        if record:
            self._keep(record)
        return total / copies, weight / copies

    def _evaluate(self, batch: Batch, split: str) -> tuple[float, float, BlockRecord | None]:
        record = None
        step, rows, loss = f"{split}_step", len(batch["features"]), None
        if defines(self.module, step):
            buffers, seed = self.read_buffers(), torch.initial_seed()

            def run() -> BlockRecord:
                self.seed(seed)
                with self.run_block(split, batch, is_recorded=True) as record:
                    result = self.run_step(batch, step)
                    self._check_metrics(record)
                    if split == "validation" and (found := self._find_logged_loss(result, record)) is not None:
                        record.outputs["loss"] = found
                return record

            record = run()
            if self.block_index:
                # A forward pass that masks or clamps its weights does the same in every block.
                record.changes = [change for change in record.changes if "_parameters" not in change.path]
            self.loop.mark_sums(record, run)
            for offset in np.flatnonzero(buffers != self.read_buffers())[:1]:
                name = self.name_buffer(offset)
                record.warnings.append(f"changes of the buffer `{name}` in `{step}` are lost; use a plain attribute")
            loss = 0.0 if split == "test" else record.outputs.get("loss")
            if loss is None and not self.options["monitor"]:
                outcome = "unknown" if "only_trains" in self.conventions else "that of `training_step`"
                record.warnings.append(
                    f"`validation_step` logs no `val_loss`, so the validation loss is {outcome}; "
                    "to stop early on another value, set `monitor` and `mode` in `early_stopping`"
                )
        total, weight = self._sum_training_loss(batch) if loss is None else (loss * rows, rows)
        return total, weight, record

    def can_evaluate(self) -> bool:
        """Returns whether a step of the module works in evaluation mode."""
        return self.evaluation_step == "validation_step" or "only_trains" not in self.conventions

    def _sum_training_loss(self, batch: Batch) -> tuple[float, float]:
        if "only_trains" in self.conventions:
            return 0, 0
        with self.run_block("validation", batch):
            total, weight, _ = self.compute_loss(batch, is_training=False)
        return total.item(), weight

    def _find_logged_loss(self, result: Any, record: BlockRecord) -> float | None:
        """Returns the value that an evaluation step has logged or returned under the name of a loss."""
        logs, optimizer = self.loop.collector.logs, self.loop.optimizer
        if name := find_loss(logs, optimizer.monitor if optimizer else None):
            return logs[name].compute(name)
        outputs = _select_numbers(result) if isinstance(result, Mapping) else {}
        # The end of the epoch warns about logged values.
        if (name := find_loss(outputs, None)) and not self.options["monitor"]:
            record.warnings += warn_about_guess(name)
        return outputs.get(name or "")

    def _score(self, batch: Batch) -> Any:
        # An earlier model may create something expensive in its first forward pass.
        with self.loop.enter("predict") if self.is_legacy else self.run_block("predict", batch):
            output = compute_output(self, batch)
        if self.is_legacy:
            self.loop.state.roll_back([node for node in self.loop.state.find_modified() if "_buffers" in node.path])
        return output

    def predict(self, batch: Batch) -> Any:
        return select_scores(self, self._score(batch), len(batch["features"])).numpy(force=True)

    def predict_outputs(self, batch: Batch) -> Any:
        return (name_outputs if self.has_steps else to_arrays)(self._score(batch))

    def sum_metrics(self, batch: Batch) -> dict[str, tuple[float, float]]:
        def compute(rows: Batch) -> tuple[float, dict[str, tuple[float, float]]]:
            sums = self._sum_metrics(rows)
            return sums["loss"][0], sums

        (_, sums), copies = self._retry_single_row(compute, batch)
        return {name: (total / copies, weight / copies) for name, (total, weight) in sums.items()}

    def _sum_metrics(self, batch: Batch) -> dict[str, tuple[float, float]]:
        if not self.can_evaluate():
            return {"loss": (0, 0)}
        if self.has_steps:
            with self.run_block("validation", batch) as record:
                result = self.run_step(batch, self.evaluation_step)
                loss = self._find_logged_loss(result, record)
            if torch.is_tensor(result) and (
                loss is None if self.is_legacy else self.evaluation_step == "training_step"
            ):
                loss = result.item()
            # A block in which no row counts, as with a masked accuracy, has the mean NaN.
            sums = {
                name: (logged.total, logged.weight)
                for name, logged in record.logs.items()
                if logged.reduction == "mean" and not np.isnan(logged.total)
            }
            return sums | {
                "loss": self._sum_training_loss(batch) if loss is None else (loss * record.rows, record.rows)
            }
        with self.run_block("validation", batch):
            output, batch = self._forward(batch, is_training=False)
            metrics = self.module.compute_metrics(output, batch) if hasattr(self.module, "compute_metrics") else {}
            metrics = {**metrics, "loss": self.module.loss(output, batch)}
            terms = {name: _sum_rows(values, batch["weight"], name) for name, values in metrics.items()}
        return {name: (float(total), weight) for name, (total, weight) in terms.items()}

    def probe_numerics(self, values: Any) -> tuple[str, list[Any]]:
        matrix = torch.tensor(values, device=self.device, requires_grad=True)
        with torch.enable_grad():
            hidden = functional.gelu(functional.layer_norm(matrix @ matrix, [96])).softmax(1) @ matrix.tanh()
            images = functional.conv2d(hidden.view(4, 16, 12, 12), matrix.view(64, 16, 3, 3))
            images.square().sum().backward()
        processor = torch.cuda.get_device_name() if self.device == "cuda" else torch.backends.cpu.get_cpu_capability()
        return f"PyTorch {torch.__version__} on {processor}", [images.numpy(force=True), matrix.grad.numpy(force=True)]

    def autocast(self) -> Any:
        """Returns the context of a forward pass."""
        is_mixed = self.definition.get("uses_bfloat16") and not self.is_exact
        return torch.autocast(self.device, torch.bfloat16) if is_mixed else contextlib.nullcontext()

    def load_inputs(self, batch: Batch, is_training: bool) -> Any:
        """Returns the argument of `forward`."""
        if self.has_steps or self.loader.is_configured:
            return self.loader.load_inputs(batch, is_training)
        return move(to_tensors(self.decoder.select_inputs(batch)), self.device)

    def _forward(self, batch: Batch, is_training: bool) -> tuple[Any, Batch]:
        """Returns the output of a module without `training_step`, and the batch for its loss."""
        tensors = move(to_tensors(batch), self.device)
        inputs = (
            self.load_inputs(batch, is_training) if self.loader.is_configured else self.decoder.select_inputs(tensors)
        )
        with self.autocast():
            return self.module(inputs), tensors

    def run_step(self, batch: Batch, name: str, is_training: bool = False) -> Any:
        """Calls a step with the hooks around it, and returns its result."""
        if "weight" in batch and (batch["weight"] != 1).any():
            raise UserError(
                "`training_step` returns a mean, so row and class weights cannot apply; remove them from the job"
            )
        loaded = self.loader.load(batch, is_training)
        index = self.loop.trainer.batch_idx if is_training else self.block_index
        split = "train" if name == "training_step" else name.removesuffix("_step")
        if call_hook(self.module, f"on_{split}_batch_start", loaded, index, 0) == -1:
            raise UserError("`on_train_batch_start` cannot end an epoch; return `None` from `training_step` instead")
        with warnings.catch_warnings(), self.autocast():
            # Broadcasting predictions of the shape [rows, 1] against the targets would silently learn their mean.
            warnings.filterwarnings("error" if len(batch["features"]) > 1 else "ignore", "Using a target size")
            result = call_hook(self.module, name, loaded, index)
        if split != "train":
            call_hook(self.module, f"on_{split}_batch_end", result, loaded, index, 0)
        return result

    def compute_loss(self, batch: Batch, is_training: bool) -> tuple[Any, float, dict[str, float]]:
        """Within a block, returns the sums of the training loss and its weight, and the step's outputs."""
        if not self.has_steps:
            total, weight = self._sum_losses(*self._forward(batch, is_training))
            return total, weight, {"loss": total.item() / weight} if weight else {}
        if (result := self.run_step(batch, "training_step", is_training)) is None:
            return torch.zeros(()), 0, {}
        outputs = result if isinstance(result, Mapping) else {"loss": result}
        if not torch.is_tensor(outputs.get("loss")) or outputs["loss"].numel() != 1:
            raise UserError("`training_step` must return the mean loss as a tensor with one value")
        rows = len(batch["features"])
        return outputs["loss"].float() * rows, rows, _select_numbers(outputs)

    def _sum_losses(self, output: Any, batch: Batch) -> tuple[Any, float]:
        if hasattr(self.module, "loss"):
            with self.autocast():
                return _sum_rows(self.module.loss(output, batch), batch["weight"], "loss")
        target = batch["target"]
        scores = select_scores(self, output, len(target))
        if self.schema.task == "multiclass":
            losses = functional.cross_entropy(scores, target, reduction="none")
        elif self.schema.task == "binary":
            losses = functional.binary_cross_entropy_with_logits(scores[:, 0], target, reduction="none")
        else:
            losses = functional.mse_loss(scores[:, 0], target, reduction="none")
        return _sum_rows(losses, batch["weight"], "loss")


def _select_numbers(outputs: Mapping[str, Any]) -> dict[str, float]:
    numbers = {name: value for name, value in outputs.items() if is_numeric(value) and set(np.shape(value)) <= {1}}
    return {name: float(value.item() if hasattr(value, "item") else value) for name, value in numbers.items()}


def _sum_rows(values: Any, weight: Any, name: str) -> tuple[Any, float]:
    """Returns the numerator and the denominator of a loss or metric, which is that pair or has one value per row."""
    if isinstance(values, tuple) and len(values) == 2:
        return values[0], float(values[1])
    if not torch.is_tensor(values) or values.shape != weight.shape:
        invalid_metric = f"the metric `{name}` must have one value per row, or be a pair (sum, count), not a mean"
        raise UserError(INVALID_LOSS if name == "loss" else invalid_metric)
    return (values * weight).sum(), weight.sum().item()


def _configure_cuda() -> None:
    if not torch.cuda.is_available():
        raise UserError(f"`device: cuda` is set, but PyTorch {torch.__version__} finds no GPU; install a CUDA build")
    torch.use_deterministic_algorithms(True)
    torch.backends.cudnn.benchmark = False
    torch.backends.cudnn.allow_tf32 = False
    torch.backends.cuda.matmul.allow_tf32 = False


def _assign(tensor: Any, array: Any) -> None:
    if tensor.is_cpu:
        np.copyto(tensor.detach().numpy(), array)
    else:
        tensor.detach().copy_(torch.tensor(array))
