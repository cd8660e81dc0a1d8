"""The counterpart of a `Dataset` and a `DataLoader`: turns decoded rows into the batches that a module expects."""

from __future__ import annotations

import functools
import inspect
import io
import math
from collections.abc import MutableMapping
from pathlib import Path
from typing import Any

import numpy as np
import torch

from .network_batches import Batch, BatchDecoder
from .protocol import UserError, load_object
from .torch_hooks import call_hook, defines

SAMPLES = ""
"""The key of a batch's transformed inputs, if they are fixed in advance. No column has this name."""


def to_tensors(values: Any) -> Any:
    """Copies arrays into PyTorch's own memory, because kernels round differently for different alignments."""
    if isinstance(values, dict):
        return {name: to_tensors(column) for name, column in values.items() if name != SAMPLES}
    if not isinstance(values, np.ndarray):
        return list(values) if isinstance(values, list) else values
    return list(map(to_tensors, values)) if values.dtype == object else torch.tensor(values).contiguous()


def move(value: Any, device: str) -> Any:
    """Moves the tensors of a batch to a device."""
    if device == "cpu":
        return value
    if callable(getattr(value, "to", None)):
        return value.to(device)
    if isinstance(value, MutableMapping):
        value.update({key: move(item, device) for key, item in value.items()})
    elif isinstance(value, (list, tuple)):
        return getattr(value, "_make", type(value))([move(item, device) for item in value])
    return value


def _load_function(reference: str | None, pretrained: Path | None) -> Any:
    """Returns a function or an instance of a class. Either may have a parameter for the folder of `pretrained`."""
    function: Any = reference and load_object(reference)
    if reference and not callable(function):
        raise UserError(f"`{reference}` is a {type(function).__name__}; name a function or another callable")
    is_class = inspect.isclass(function)
    code = function.__init__ if is_class else function
    if pretrained and inspect.isfunction(code) and "pretrained" in inspect.signature(code).parameters:
        function = functools.partial(function, pretrained=str(pretrained))
    return function() if is_class else function


def _open_image(value: Any) -> Any:
    """Decodes the formats that torchvision's `ImageFolder` reads, and returns any other value unchanged."""
    signatures = (b"\xff\xd8\xff", b"\x89PNG", b"BM", b"GIF8", b"II*\0", b"MM\0*", b"P5", b"P6")
    if not isinstance(value, bytes) or not (value.startswith(signatures) or value[8:12] == b"WEBP"):
        return value
    from PIL import Image, UnidentifiedImageError

    try:
        return Image.open(io.BytesIO(value)).convert("RGB")
    except UnidentifiedImageError:
        return value


class BatchLoader:
    """Builds the batches of one module. `settings` has the fields of `ModuleLoader`, if the job sets any."""

    def __init__(
        self, module: Any, decoder: BatchDecoder, settings: dict[str, Any], device: str, pretrained: Path | None
    ) -> None:
        self.module, self.decoder, self.device = module, decoder, device
        self.is_configured = bool(settings)
        self.shape = settings.get("input_shape")
        self.transform = _load_function(settings.get("transform"), pretrained)
        self.eval_transform = _load_function(settings.get("eval_transform"), pretrained) or self.transform
        self.collate = _load_function(settings.get("collate_fn"), pretrained)
        self.uses_samples = bool(self.eval_transform or self.collate)

    def _select_inputs(self, batch: Batch) -> Any:
        """Returns the only input of a batch, or the dict of all of them."""
        inputs = to_tensors(self.decoder.select_inputs(batch))
        if not self.is_configured:
            return inputs if len(inputs) > 2 or inputs["categories"].shape[1] else inputs["features"]
        inputs = {name: values for name, values in inputs.items() if batch[name].size}
        if self.shape is not None:
            name = next(iter(inputs)) if len(inputs) == 1 else "features"
            inputs[name] = self._reshape(name, inputs.get(name, [None]))
        return inputs if len(inputs) > 1 else next(iter(inputs.values()))

    def _reshape(self, name: str, rows: Any) -> Any:
        assert self.shape is not None
        for row in rows if isinstance(rows, list) else rows[:1]:
            if (count := row.numel() if torch.is_tensor(row) else 0) != math.prod(self.shape):
                raise UserError(
                    f"`input_shape: {self.shape}` needs {math.prod(self.shape)} numbers, but a row of `{name}` has "
                    f"{count}; correct the shape, or build the input with `transform` or `collate_fn`"
                )
        return (torch.stack(rows) if isinstance(rows, list) else rows).reshape(-1, *self.shape)

    def transform_rows(self, batch: Batch, is_training: bool) -> Any:
        """Returns an array with the transformed input of each row."""
        transform = self.transform if is_training else self.eval_transform
        samples = np.empty(len(batch["features"]), object)
        for index, row in enumerate(_split_rows(self._select_inputs(batch))):
            row = (
                {name: _open_image(value) for name, value in row.items()} if isinstance(row, dict) else _open_image(row)
            )
            samples[index] = transform(row) if transform else row
        return samples

    def load(self, batch: Batch, is_training: bool, has_targets: bool = True) -> Any:
        """Returns `(x, y)`, with a dict for several targets, or only `x`, or what `collate_fn` makes."""
        targets = {name: to_tensors(batch[name]) for name in self.decoder.targets if has_targets}
        y = targets if len(targets) > 1 else next(iter(targets.values()), None)
        if self.uses_samples:
            rows = list(batch[SAMPLES] if SAMPLES in batch else self.transform_rows(batch, is_training))
            samples = list(zip(rows, _split_rows(y), strict=True)) if targets else rows
            loaded = (self.collate or torch.utils.data.default_collate)(samples)
        else:
            y = (
                torch.utils.data.default_collate(_split_rows(y))
                if self.is_configured and isinstance(y, (list, dict))
                else y
            )
            loaded = (self._select_inputs(batch), y) if targets else self._select_inputs(batch)

        if defines(self.module, "on_before_batch_transfer"):
            loaded = call_hook(self.module, "on_before_batch_transfer", loaded, 0)
        if defines(self.module, "transfer_batch_to_device"):
            loaded = call_hook(self.module, "transfer_batch_to_device", loaded, torch.device(self.device), 0)
        else:
            loaded = move(loaded, self.device)
        if defines(self.module, "on_after_batch_transfer"):
            loaded = call_hook(self.module, "on_after_batch_transfer", loaded, 0)
        return loaded

    def load_inputs(self, batch: Batch, is_training: bool) -> Any:
        """Returns the `x` of a batch, which needs no targets unless the user's code builds it."""
        has_targets = all(name in batch for name in self.decoder.targets)
        loaded = self.load(batch, is_training, has_targets)
        return loaded[0] if has_targets and self.decoder.targets and isinstance(loaded, (list, tuple)) else loaded


def _split_rows(columns: Any) -> list[Any]:
    if isinstance(columns, dict):
        return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]
    return list(columns)
