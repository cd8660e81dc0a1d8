"""The adapter for PyTorch modules. Its methods are documented in `NetworkAdapter`."""

# ruff: noqa: D102
from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch.nn import functional

from .network_adapter import INVALID_LOSS, NetworkAdapter, concatenate
from .network_batches import Batch, select_inputs
from .network_safetensors import TYPE_CODES, StoredTensor, read_file
from .network_vocabulary import find_moved_rows
from .protocol import UserError
from .torch_hooks import OPTIMIZER_HOOKS, TrainerView, check_hooks, defines, run_step, select_step_inputs
from .torch_optimizer import ModuleOptimizer
from .torch_tensors import decode_tensors, encode_tensor, name_type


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
        self._set_mode(is_training=True)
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
            self.warnings += check_hooks(self.module)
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
                stored |= decode_tensors(read_file(memoryview(path.read_bytes()))[0])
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

    def optimize(self, state: memoryview, gradients: list[Any], max_grad_norm: float | None) -> bytes:
        self._set_mode(is_training=True)
        for tensor, values in zip(self.parameters, gradients, strict=True):
            tensor.grad = torch.tensor(values, device=self.device).view(tensor.shape) if len(values) else None
        new_state = self.optimizer.step(state, max_grad_norm)
        self._check_trainable()
        return new_state

    def _check_trainable(self) -> None:
        trainable = [id(tensor) for tensor in self.module.parameters() if tensor.requires_grad]
        if (self.has_steps or self.has_optimizer) and trainable != [id(tensor) for tensor in self.parameters]:
            raise UserError("a hook changed which parameters are trainable; freeze them in the constructor instead")

    def sum_parameters(self) -> dict[str, int]:
        # A write through `.data` does not change a tensor's version, so the bits are summed.
        integers = {1: torch.int8, 2: torch.int16, 4: torch.int32}
        return {
            name: tensor.detach().reshape(-1).view(integers.get(tensor.element_size(), torch.int64)).sum().item()
            for name, tensor in self.module.named_parameters()
        }

    def seed(self, seed: int) -> None:
        super().seed(seed)
        # `torch.manual_seed` also records a stack trace for each kind of device, which is slow.
        torch.default_generator.manual_seed(seed)
        if self.device == "cuda":
            torch.cuda.manual_seed(seed)

    def read_parameters(self) -> list[Any]:
        return [tensor.numpy(force=True).flatten() for tensor in self.parameters]

    def write_parameters(self, values: Any) -> Any:
        for tensor in self.parameters:
            size = tensor.numel()
            _assign(tensor, values[:size].reshape(tensor.shape))
            values = values[size:]
        return values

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

    def write_state(self, tensors: dict[str, StoredTensor]) -> None:
        self.module.load_state_dict(decode_tensors(tensors))

    def compute_gradients(self, batch: Batch) -> tuple[float, float, list[Any]]:
        for tensor in self.parameters:
            tensor.grad = None
        with torch.enable_grad():
            loss, weight = self._compute_loss(batch, is_training=True)
            if weight:
                loss.backward()
        self._check_trainable()
        unused = np.empty(0, np.float32)
        gradients = [tensor.grad for tensor in self.parameters]
        arrays = [unused if tensor is None else tensor.to_dense().numpy(force=True).ravel() for tensor in gradients]
        return loss.item(), weight, arrays

    def evaluate(self, batch: Batch) -> tuple[float, float]:
        with torch.no_grad():
            loss, weight = self._compute_loss(batch, is_training=False)
        return loss.item(), weight

    def predict(self, batch: Batch) -> Any:
        with torch.no_grad():
            output = self._forward(self._convert(batch), is_training=False)
            return self._select_scores(output, len(batch["features"])).numpy(force=True)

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
        return {
            name: values.tolist() if values.dtype == object else torch.tensor(values, device=self.device).contiguous()
            for name, values in batch.items()
        }

    def _set_mode(self, is_training: bool) -> None:
        if self.is_training != is_training:
            self.is_training = is_training
            self.module.train(is_training)
            for layer in self.fixed_layers:
                layer.training = False

    def _forward(self, batch: Batch, is_training: bool) -> Any:
        self._set_mode(is_training)
        return self.module(select_step_inputs(batch) if self.has_steps else select_inputs(batch))

    def _select_scores(self, output: Any, rows: int) -> Any:
        scores = output[0] if isinstance(output, tuple) else output
        if not torch.is_tensor(scores):
            raise UserError(f"`forward` must return a tensor of logits or predictions, not a {type(scores).__name__}")
        self.check_output_shape(scores.shape, rows)
        return scores.reshape(rows, self.schema.outputs).float()

    def _compute_loss(self, batch: Batch, is_training: bool) -> tuple[Any, float]:
        batch = self._convert(batch)
        if self.has_steps:
            self._set_mode(is_training)
            rows = len(batch["target"])
            monitor = self.optimizer.monitor if self.has_optimizer else None
            return run_step(self.module, batch, is_training, monitor) * rows, rows
        output, target, weight = self._forward(batch, is_training), batch["target"], batch["weight"]
        if hasattr(self.module, "loss"):
            losses = self.module.loss(output, batch)
            if isinstance(losses, tuple) and len(losses) == 2:
                return losses[0], float(losses[1])
            if not torch.is_tensor(losses) or losses.shape != weight.shape:
                raise UserError(INVALID_LOSS)
        else:
            scores = self._select_scores(output, len(target))
            if self.schema.task == "multiclass":
                losses = functional.cross_entropy(scores, target, reduction="none")
            elif self.schema.task == "binary":
                losses = functional.binary_cross_entropy_with_logits(scores[:, 0], target, reduction="none")
            else:
                losses = functional.mse_loss(scores[:, 0], target, reduction="none")
        return (losses * weight).sum(), weight.sum().item()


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
