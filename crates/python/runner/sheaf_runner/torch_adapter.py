"""The adapter for PyTorch modules. Its methods are documented in `NetworkAdapter`."""

# ruff: noqa: D102
from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.nn import functional

from .network_adapter import INVALID_LOSS, NetworkAdapter, concatenate
from .network_batches import Batch
from .network_safetensors import TYPE_CODES, StoredTensor, read_file
from .network_vocabulary import find_moved_rows
from .protocol import UserError
from .torch_hooks import (
    OPTIMIZER_HOOKS,
    TrainerView,
    call_hook,
    check_hooks,
    defines,
    run_step,
    select_step_inputs,
    sum_logged_value,
)
from .torch_optimizer import ModuleOptimizer, OptimizerState
from .torch_tensors import decode_tensors, encode_tensor, name_type, sum_bits, take_gradient, to_arrays


class TorchAdapter(NetworkAdapter):
    """One instance of a `torch.nn.Module`."""

    def __init__(self, description: dict[str, Any], pretrained: Path | None, device: str) -> None:
        super().__init__(description, pretrained)
        self.device = device
        if device == "cuda":
            _configure_cuda()
        self.module = self.construct()
        torch.set_num_threads(1)
        self._check_module()
        if self.pretrained:
            self._load_pretrained()
        self.module.to(device)
        # As in Lightning, a layer that the constructor has put in evaluation mode stays in it.
        self.fixed_layers = [layer for layer in self.module.modules() if self.has_steps and not layer.training]
        self.is_training: bool | None = None
        self.set_mode(is_training=True)
        named = dict(self.module.named_parameters(remove_duplicate=False))
        for name in self.select_frozen(named, "."):
            named[name].requires_grad_(False)
        for name, tensor in named.items():
            if tensor.requires_grad and tensor.dtype != torch.float32:
                raise UserError(f"parameter `{name}` is {tensor.dtype}; convert it with `.float()`, or freeze it")
        self.parameters = [tensor for tensor in self.module.parameters() if tensor.requires_grad]
        # A forward pass may replace a buffer, so buffers are accessed through their layers.
        self.buffers: list[tuple[Any, str, Any]] = []
        self.temporary_buffers: list[tuple[Any, str, Any]] = []
        stored = self.module.state_dict()
        changing = dict(self.module.named_buffers())
        # A hook may update frozen parameters, such as those of a moving-average teacher.
        if any(defines(self.module, hook) for hook in OPTIMIZER_HOOKS) and not self.is_trained:
            changing |= {name: tensor for name, tensor in self.module.named_parameters() if not tensor.requires_grad}
        for name, tensor in changing.items():
            layer, _, attribute = name.rpartition(".")
            group = self.buffers if name in stored and not tensor.is_complex() else self.temporary_buffers
            group.append((self.module.get_submodule(layer), attribute, tensor.detach().clone()))

    def _check_module(self) -> None:
        if not isinstance(self.module, torch.nn.Module):
            raise UserError(f"`module` must create a torch.nn.Module, not a {type(self.module).__name__}")
        if not self.is_trained:
            check_hooks(self.module, self.schema.task)
            self.output_columns = getattr(self.module, "output_columns", None)
            self.has_steps = defines(self.module, "training_step")
            self.has_optimizer = defines(self.module, "configure_optimizers")
        if not self.has_steps and isinstance(getattr(self.module, "loss", None), torch.nn.modules.loss._Loss):
            raise UserError("`loss` must be a method `loss(self, output, batch)`; give the criterion another name")
        for name, tensor in self.module.state_dict().items():
            if torch.nn.parameter.is_lazy(tensor):
                raise UserError(f"`{name}` belongs to a lazy layer; set its size, such as `len(schema.features)`")
            if not torch.is_tensor(tensor) or tensor.layout != torch.strided or name_type(tensor) not in TYPE_CODES:
                raise UserError(f"`{name}` in the state_dict is not a dense tensor that safetensors can store")

    def _load_pretrained(self) -> None:
        stored: dict[str, Any] = {}
        for path in self.find_pretrained_files(".safetensors", ".pt", ".pth", ".bin"):
            if path.suffix == ".safetensors":
                stored |= decode_tensors(read_file([path.read_bytes()])[0])
            else:
                stored |= torch.load(path, map_location="cpu", weights_only=True)
        own = self.module.state_dict()
        for name in own.keys() & stored.keys():
            old, new = stored[name], own[name]
            is_resized = old.shape != new.shape and old.dim() == new.dim() and old.shape[1:] == new.shape[1:]
            if is_resized and (moved := find_moved_rows(self.exported_schema, self.schema, len(old), len(new))):
                stored[name] = new.clone()
                stored[name][list(moved.values())] = old[list(moved)].to(new.dtype)
        self.module.load_state_dict(self.select_pretrained(own, stored), strict=False)

    def set_position(self, position: dict[str, Any]) -> None:
        if self.has_steps or self.has_optimizer:
            self.module.trainer = TrainerView(position)
        if self.has_optimizer:
            # Every process calls the hook before any other, because it may also set attributes that they read.
            self.seed((self.definition["seed"] + position["global_step"]) % 2**32)
            self.optimizer = ModuleOptimizer(self.module)

    def create_optimizer(self) -> OptimizerState | None:
        return OptimizerState(self) if self.has_optimizer else None

    def check_trainable(self) -> None:
        trainable = [id(tensor) for tensor in self.module.parameters() if tensor.requires_grad]
        if (self.has_steps or self.has_optimizer) and trainable != [id(tensor) for tensor in self.parameters]:
            raise UserError("a hook changed which parameters are trainable; freeze them in the constructor instead")

    def sum_parameters(self) -> dict[str, int]:
        return {name: sum_bits(tensor) for name, tensor in self.module.named_parameters()}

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
        arrays = []
        for layer, name, initial in self.buffers:
            tensor = getattr(layer, name)
            if tensor.shape != initial.shape:
                raise UserError(f"buffer `{name}` changed its shape; register it with `persistent=False`")
            if initial.dtype != torch.float32:
                tensor = torch.where(tensor == initial, 0, tensor.double() - initial.double())
            arrays.append(tensor.numpy(force=True))
        return concatenate(arrays)

    def write_buffers(self, values: Any) -> None:
        for layer, name, initial in self.buffers:
            size, tensor = initial.numel(), getattr(layer, name)
            array, values = values[:size].reshape(initial.shape), values[size:]
            if initial.dtype == torch.float32:
                _assign(tensor, array)
            else:
                change = torch.tensor(array, device=self.device)
                tensor.detach().copy_(initial + (change if initial.is_floating_point() else change.round().long()))
        for layer, name, initial in self.temporary_buffers:
            setattr(layer, name, initial.clone())

    def read_state(self) -> dict[str, StoredTensor]:
        return {name: encode_tensor(tensor) for name, tensor in self.module.state_dict().items()}

    def write_state(self, tensors: Iterable[tuple[str, StoredTensor]]) -> None:
        self.module.load_state_dict(decode_tensors(tensors))

    def compute_gradients(self, batch: Batch) -> tuple[float, float, list[Any]]:
        for tensor in self.parameters:
            tensor.grad = None
        with torch.enable_grad():
            loss, weight = self._compute_loss(batch, is_training=True)
            if weight:
                loss.backward()
        self.check_trainable()
        return loss.item(), weight, list(map(take_gradient, self.parameters))

    def evaluate(self, batch: Batch) -> tuple[float, float]:
        with torch.no_grad():
            loss, weight = self._compute_loss(batch, is_training=False)
        return loss.item(), weight

    def predict(self, batch: Batch) -> Any:
        with torch.no_grad():
            output = self._forward(self._convert(batch), is_training=False)
            return self._select_scores(output, len(batch["features"])).numpy(force=True)

    def predict_outputs(self, batch: Batch) -> Any:
        batch = self._convert(batch)
        with torch.no_grad():
            if not defines(self.module, "predict_step"):
                return to_arrays(self._forward(batch, is_training=False))
            self.set_mode(is_training=False)
            return to_arrays(call_hook(self.module, "predict_step", self._select_inputs(batch), 0))

    def sum_metrics(self, batch: Batch) -> dict[str, tuple[float, float]]:
        batch, rows = self._convert(batch), len(batch["weight"])
        self.set_mode(is_training=False)
        with torch.no_grad():
            if self.has_steps:
                loss, logged = run_step(self.module, batch, self.decoder, is_training=False, monitor=None)
                sums = {name: sum_logged_value(name, value, rows) for name, value in logged.items()}
                return sums | {"loss": (loss.item() * rows, rows)}
            output = self._forward(batch, is_training=False)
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

    def _convert(self, batch: Batch) -> Batch:
        # Kernels round differently for different alignments, so the values are copied into PyTorch's own memory.
        def convert(values: Any) -> Any:
            if not isinstance(values, np.ndarray):
                return list(values) if isinstance(values, list) else values
            if values.dtype == object:
                return list(map(convert, values))
            return torch.tensor(values, device=self.device).contiguous()

        return {name: convert(values) for name, values in batch.items()}

    def set_mode(self, is_training: bool) -> None:
        if self.is_training != is_training:
            self.is_training = is_training
            self.module.train(is_training)
            for layer in self.fixed_layers:
                layer.training = False

    def _forward(self, batch: Batch, is_training: bool) -> Any:
        self.set_mode(is_training)
        return self.module(self._select_inputs(batch))

    def _select_inputs(self, batch: Batch) -> Any:
        inputs = self.decoder.select_inputs(batch)
        return select_step_inputs(inputs) if self.has_steps else inputs

    def _select_scores(self, output: Any, rows: int) -> Any:
        scores = output[0] if isinstance(output, tuple) else output
        if not torch.is_tensor(scores):
            raise UserError(f"`forward` must return a tensor of logits or predictions, not a {type(scores).__name__}")
        self.check_output_shape(scores.shape, rows)
        return scores.reshape(rows, self.schema.outputs).float()

    def _compute_loss(self, batch: Batch, is_training: bool) -> tuple[Any, float]:
        batch = self._convert(batch)
        if self.has_steps:
            self.set_mode(is_training)
            rows = len(batch["weight"])
            monitor = self.optimizer.monitor if self.has_optimizer else None
            return run_step(self.module, batch, self.decoder, is_training, monitor)[0] * rows, rows
        output = self._forward(batch, is_training)
        if hasattr(self.module, "loss"):
            return _sum_rows(self.module.loss(output, batch), batch["weight"], "loss")
        target = batch["target"]
        scores = self._select_scores(output, len(target))
        if self.schema.task == "multiclass":
            losses = functional.cross_entropy(scores, target, reduction="none")
        elif self.schema.task == "binary":
            losses = functional.binary_cross_entropy_with_logits(scores[:, 0], target, reduction="none")
        else:
            losses = functional.mse_loss(scores[:, 0], target, reduction="none")
        return _sum_rows(losses, batch["weight"], "loss")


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
