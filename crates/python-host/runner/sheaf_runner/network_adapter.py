"""The base class of the adapters that give PyTorch modules and Keras models one interface, in terms of NumPy arrays."""

from __future__ import annotations

import fnmatch
import functools
import inspect
import math
import random
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from .network_batches import Batch, BatchDecoder
from .network_safetensors import StoredTensor
from .network_vocabulary import check_exported_schema, read_exported_schema
from .protocol import UserError, load_object

INVALID_LOSS = "`loss` must return one loss per row, or the pair (sum of the losses, sum of their weights), not a mean"


class ChangedParametersError(UserError):
    """A step has changed parameters. A new replica can carry the changes of those in `carriable`."""

    def __init__(self, names: list[str], can_carry: bool) -> None:
        super().__init__(
            f"the module changed the parameters {abbreviate(names)}, which other workers would not see; "
            "update or freeze them in `on_train_batch_end`, and do not use `max_norm` in an embedding"
        )
        self.carriable = names if can_carry else []


class ReplicaOptimizer(ABC):
    """Applies the updates of the log. They depend only on the network, their content and what `save` returns."""

    @abstractmethod
    def step(self, gradients: list[Any], settings: dict[str, Any], records: Any = b"") -> None:
        """Applies and consumes the mean gradients of a batch. `settings` has the fields of `UpdateSettings`."""

    @abstractmethod
    def save(self) -> tuple[str, dict[str, StoredTensor]]:
        """Returns the plain values of the state, and its tensors. Equal states give equal bytes."""

    @abstractmethod
    def load(self, state: str, tensors: Iterable[tuple[str, StoredTensor]]) -> None:
        """Takes a later state. To save memory, it drops its own tensors before it reads the new ones."""


class NetworkAdapter(ABC):
    """One instance of a user's network."""

    parameters: list[Any]
    """The trainable tensors. A tied parameter appears once."""

    def __init__(self, description: dict[str, Any], pretrained: Path | None) -> None:
        self.definition, self.pretrained = description["definition"], pretrained
        self.pretrained_folder = pretrained
        self.is_trained = description["trained_schema"] is not None
        """Whether the network is constructed for scoring, so that a stored model provides all weights."""
        self.exported_schema = description["trained_schema"] if self.is_trained else read_exported_schema(pretrained)
        self.decoder = BatchDecoder(description, self.exported_schema.get("categories", {}))
        self.schema = self.decoder.schema
        self.has_steps: bool = description["has_steps"]
        """Whether the module has `training_step`, which changes what `forward` receives. A stored model records it."""
        self.has_optimizer = False
        self.has_step_hooks = False
        """Whether the user's code runs in an optimizer step."""
        self.options: dict[str, Any] = description["options"]
        """The fields of `StepOptions`."""
        self.conventions: dict[str, Any] = description["conventions"]
        """What trying the network has revealed. All replicas and the stored model receive it."""
        self.hooked_splits: list[str] = []
        self.normalizes_batches = False
        self.can_score = True
        self.records: list[bytes] = []
        """The records of the blocks of the current call."""
        self.block_index = 0
        """The position of an evaluated block in its shard."""
        self.warnings: list[str] = []
        self.output_columns: Any = None
        """The types by name that a module of the task `custom` declares, if it does."""

    @functools.cached_property
    def sizes(self) -> list[int]:
        """The number of values in each trainable tensor."""
        return [math.prod(tensor.shape) for tensor in self.parameters]

    def construct(self) -> Any:
        """Calls the user's class or function. `self.pretrained` is cleared unless the adapter must load it."""
        factory, arguments = load_object(self.definition["module"]), dict(self.definition["arguments"])
        signature = inspect.signature(factory.__init__ if inspect.isclass(factory) else factory)
        if self.pretrained and "pretrained" in signature.parameters:
            arguments["pretrained"], self.pretrained = str(self.pretrained), None
        if self.is_trained:
            self.pretrained = None
        # The import may have drawn random numbers, but only the first time.
        self.seed(self.definition["seed"] % 2**32)
        if "schema" in signature.parameters:
            return factory(schema=self.schema, **arguments)
        has_steps = self.has_steps if self.is_trained else hasattr(factory, "training_step")
        parameters = list(signature.parameters)[inspect.isclass(factory) :]
        if (has_steps and inspect.isclass(factory)) or not parameters or parameters[0] in arguments:
            return factory(**arguments)
        return factory(self.schema, **arguments)

    def set_position(self, position: dict[str, Any]) -> None:  # noqa: B027
        """Tells the network its epoch and step."""

    def create_optimizer(self) -> ReplicaOptimizer | None:
        """Returns the replacement of the built-in optimizer, if there is one."""
        return None

    def find_coupling(self, batch: Batch) -> str | None:
        """Returns the way in which the rows of a training batch affect each other, if they do."""
        return "the network uses batch normalization" if self.normalizes_batches else None

    def accepts_single_row(self, batch: Batch) -> bool:
        """Returns whether the network can train on a block that has only the first row of a batch."""
        return True

    def plan_scoring(self, batch: Batch) -> bool:
        """Finds out how the network predicts, and returns whether it must score one row at a time."""
        return any(values.dtype == object for values in self.decoder.select_inputs(batch).values())

    def compare_records(self, first: bytes, second: bytes) -> None:  # noqa: B027
        """Receives the records of two runs of the same block."""

    def start_stage(self, stage: str) -> bool:
        """Runs the hooks before `validation`, `export` or `test`, and returns whether there were any."""
        return False

    def locate_pretrained(self) -> dict[str, list[str]]:
        """Returns the tensors of `read_state` that need not be stored, each with its file and name in `pretrained`."""
        return {}

    def describe_model(self) -> dict[str, str]:
        """Returns the metadata that `write_state` needs."""
        return {}

    def summarize(self, split: str) -> dict[str, Any]:
        """Returns the fields of `HookSummary` after the end of an epoch or of the test."""
        raise NotImplementedError

    def name_buffer(self, offset: int) -> str:
        """Returns the name of the buffer at an offset of `read_buffers`."""
        return f"at offset {offset}"

    def predict_outputs(self, batch: Batch) -> Any:
        """For the task `custom`, returns the outputs in evaluation mode, with arrays in place of tensors."""
        raise NotImplementedError

    def sum_metrics(self, batch: Batch) -> dict[str, tuple[float, float]]:
        """For the task `custom`, returns the numerator and the denominator of `loss` and of each other metric."""
        raise NotImplementedError

    def seed(self, seed: int) -> None:
        """Seeds every random number generator that the network may use."""
        random.seed(seed)
        np.random.seed(seed)

    def select_frozen(self, names: Collection[str], separator: str) -> list[str]:
        """Returns the names that match a pattern of `freeze`, or are below a name that does."""
        frozen = []
        for pattern in self.definition["freeze"]:
            matches = [name for name in names if fnmatch.fnmatchcase(name + separator, f"{pattern}{separator}*")]
            if not matches:
                raise UserError(f"`freeze: {pattern}` matches nothing; the names are {abbreviate(names)}")
            frozen += matches
        return frozen

    def find_pretrained_files(self, *suffixes: str) -> list[Path]:
        """Returns the pretrained files with the first of the suffixes that any has."""
        assert self.pretrained
        for suffix in suffixes:
            if paths := sorted(self.pretrained.glob(f"*{suffix}")):
                return paths
        raise UserError(
            f"`pretrained` has no {' or '.join(suffixes)} file; "
            "to load it yourself, give the constructor a parameter `pretrained`"
        )

    def select_pretrained(self, own: dict[str, Any], stored: dict[str, Any]) -> dict[str, Any]:
        """Returns the pretrained tensors whose name and shape fit, and warns about the others."""
        check_exported_schema(self.exported_schema, self.schema)
        fitting = {name: stored[name] for name in own if name in stored and [*stored[name].shape] == [*own[name].shape]}
        if not fitting:
            raise UserError(
                f"no tensor of `pretrained` ({abbreviate(stored)}) has the name and shape of one in the network "
                f"({abbreviate(own)}); to load it yourself, give the constructor a parameter `pretrained`"
            )
        if missing := [name for name in own if name not in fitting]:
            self.warnings.append(f"`pretrained` has no tensor of the same name and shape for {abbreviate(missing)}")
        return fitting

    def check_output_shape(self, shape: Sequence[int | None], rows: int | None) -> None:
        """Checks that there are `schema.outputs` values per row."""
        outputs = self.schema.outputs
        if [*shape] != [rows, outputs] and ([*shape] != [rows] or outputs > 1):
            raise UserError(
                f"the network returned the shape {[*shape]}, but `task: {self.schema.task}` needs {[rows, outputs]}; "
                "give the last layer `schema.outputs` units"
            )

    def check_parameters(self) -> None:  # noqa: B027
        """Rejects a change of the parameters since the last update."""

    def accept_parameters(self) -> None:  # noqa: B027
        """Notes that an update has changed the parameters."""

    @abstractmethod
    def find_embeddings(self) -> dict[int, bool]:
        """Returns the index of each trainable embedding table, and whether its layer asks for sparse gradients."""

    @abstractmethod
    def read_parameter(self, index: int) -> Any:
        """Returns a trainable tensor as a flat, writable array, which may be a view."""

    @abstractmethod
    def write_parameter(self, index: int, values: Any) -> None:
        """Sets a trainable tensor from a flat array."""

    @abstractmethod
    def read_buffers(self) -> Any:
        """Returns the state that a forward pass updates, as one float32 vector."""

    @abstractmethod
    def write_buffers(self, values: Any) -> None:
        """Sets the state that `read_buffers` returns."""

    @abstractmethod
    def read_state(self) -> dict[str, StoredTensor]:
        """Returns all tensors of a model."""

    @abstractmethod
    def write_state(self, tensors: Iterable[tuple[str, StoredTensor]]) -> None:
        """Sets the tensors that `read_state` returns."""

    @abstractmethod
    def compute_gradients(self, batch: Batch) -> tuple[float, float, list[Any]]:
        """Returns the sums of loss and weight in training mode, and each gradient as in `network_gradients`."""

    @abstractmethod
    def evaluate(self, batch: Batch, split: str) -> tuple[float, float]:
        """Returns the sums of loss and weight in evaluation mode."""

    @abstractmethod
    def predict(self, batch: Batch) -> Any:
        """Returns the matrix of outputs in evaluation mode."""

    @abstractmethod
    def probe_numerics(self, values: Any) -> tuple[str, list[Any]]:
        """Returns a description of the platform, and the results of common kernels on a 96 × 96 matrix."""


def abbreviate(names: Collection[str]) -> str:
    """Lists the first few names."""
    return ", ".join(list(names)[:8]) + (f" and {len(names) - 8} more" if len(names) > 8 else "")


def concatenate(arrays: Sequence[Any]) -> Any:
    """Returns the values of any number of arrays as one float32 vector."""
    return np.concatenate([np.empty(0), *arrays], axis=None, dtype=np.float32)
