"""Change tracking for everything that a module and its optimizer can reach through their attributes.

A tree of shallow copies finds what a call has changed. The changes of a block are rolled back, and reach all replicas
with its gradient. Those of a hook, which every replica runs, are committed. A snapshot has all committed changes.
"""

from __future__ import annotations

import collections
import contextlib
import gc
import inspect
import io
import operator
import random
import sys
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np
import torch

from .protocol import UserError
from .torch_tensors import encode_tensor, sum_bits
from .torch_values import SCALARS, ValueCodec

StatePath = tuple[Any, ...]
_SEQUENCES = (list, tuple, set, collections.deque)
_ARRAYS = (torch.Tensor, np.ndarray)
_GENERATORS: dict[type, Callable[[Any], Any]] = {
    torch.Generator: lambda generator: generator.get_state().numpy().tobytes(),
    np.random.Generator: lambda generator: repr(generator.bit_generator.state),
    np.random.RandomState: lambda generator: (generator.get_state()[1].tobytes(), generator.get_state()[2:]),
    random.Random: random.Random.getstate,
}
_REGISTRIES = ("_modules", "_parameters", "_buffers")
_DERIVED = {"_trainer", "trainer", "_flat_weights", "_flat_weight_refs", "_computed", "_forward_cache"}
_DERIVED |= {name for name in vars(torch.nn.Module()) if "hook" in name}
"""The attributes of layers that the libraries derive from other state."""
_OPAQUE_PACKAGES = {"logging", "threading", "pandas", "pathlib", "enum", "omegaconf", "tqdm", "_io"}
_OPAQUE_CLASSES = {"Dataset", "DataLoader", "LightningDataModule", "Trainer", "PreTrainedTokenizerBase"}
_WATCHED_ITEMS = 64
"""In a list that has grown beyond this length, only the last item is watched for changes within it."""
_MISSING = object()


class Change(NamedTuple):
    """An operation is `set` or `delete` for a key, `append` for a list, or `fill` for any other change in place."""

    operation: str
    path: StatePath
    value: Any


def name_path(path: StatePath) -> str:
    """Returns the dotted name under which the user knows an attribute."""
    keys = [str(key) for key in path[path[0] == "module" :]]
    return ".".join("hparams" if key == "_hparams" else key for key in keys if key not in _REGISTRIES)


def _open(value: Any) -> Any:
    """Returns the container of a value's items or attributes, or `None` if they are not state."""
    if isinstance(value, (dict, *_SEQUENCES)):
        return value
    if inspect.isroutine(value) or inspect.ismodule(value) or isinstance(value, (type, *_ARRAYS, *_GENERATORS)):
        return None
    for base in type(value).__mro__:
        if base.__name__ in _OPAQUE_CLASSES or base.__module__.partition(".")[0] in _OPAQUE_PACKAGES:
            return None
    return getattr(value, "__dict__", None)


def _describe_hidden_state(value: Any, depth: int = 3) -> Any:
    """Summarizes state that can be watched but not restored: that of generators, iterators, slots and OmegaConf."""
    kind = type(value)
    if kind in _GENERATORS:
        return _GENERATORS[kind](value)
    if kind.__module__.startswith("omegaconf."):
        return repr(value)
    is_iterator = isinstance(value, Iterator) and not isinstance(value, io.IOBase)
    has_slots = getattr(kind, "__slots__", None) and kind.__module__.partition(".")[0] not in sys.stdlib_module_names
    if not depth or not (is_iterator or has_slots):
        return None
    parts = [(_digest_scalar(part), _describe_hidden_state(part, depth - 1)) for part in gc.get_referents(value)]
    return [parts, repr(value), operator.length_hint(value)] if is_iterator else parts


def list_registered_hooks(owners: list[tuple[str, Any]]) -> set[tuple[str, int]]:
    """Returns the owner and the handle of each hook that is registered on some named layers or parameters."""
    return {
        (name or "the module", handle)
        for name, owner in owners
        for registry in ("_forward_pre_hooks", "_forward_hooks", "_backward_pre_hooks", "_backward_hooks")
        for handle in getattr(owner, registry, None) or ()
    }


def _is_same(old: Any, new: Any) -> bool:
    if type(old) is tuple is type(new):
        return len(old) == len(new) and all(map(_is_same, old, new))
    return old is new or (type(old) is type(new) and type(old) in SCALARS and old == new)


def _read_bytes(array: Any) -> Any:
    return (array if isinstance(array, np.ndarray) else encode_tensor(array).data).tobytes()


def _fill(target: Any, content: Any) -> None:
    if isinstance(target, np.ndarray):
        target[...] = content
    elif not torch.is_tensor(target):
        target.clear()
        (target.update if isinstance(target, (dict, set)) else target.extend)(content)
    elif (target.shape, target.dtype) == (content.shape, content.dtype):
        target.detach().copy_(content)
    else:
        target.data = content.clone()


def describe_shared_variables(module: Any) -> dict[str, Any]:
    """Summarizes the globals, class attributes and closures of a module's own code, which the tracker leaves out."""
    variables: dict[str, Any] = {}
    for kind in dict.fromkeys(kind for layer in module.modules() for kind in type(layer).__mro__):
        source = sys.modules.get(kind.__module__)
        if "-packages" not in (getattr(source, "__file__", None) or "-packages"):
            variables |= {f"{kind.__module__}.{name}": value for name, value in vars(source).items()}
            variables |= {f"{kind.__name__}.{name}": value for name, value in vars(kind).items()}
    for function in [value for value in [*variables.values(), *vars(module).values()] if inspect.isfunction(value)]:
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            with contextlib.suppress(ValueError):  # The variable is not assigned yet.
                variables[f"{function.__name__}.{name}"] = cell.cell_contents

    def summarize(value: Any) -> Any:
        if isinstance(value, (dict, *_SEQUENCES)):
            return [*map(_digest_scalar, value.values() if isinstance(value, dict) else value)]
        return sum_bits([value]) if isinstance(value, _ARRAYS) else _digest_scalar(value)

    return {name: summarize(value) for name, value in variables.items() if not name.endswith("__")}


class _Node:
    """A value, and its content at the last commit."""

    def __init__(self, value: Any, path: StatePath) -> None:
        self.value, self.path, self.container = value, path, _open(value)
        self.saved: Any = None
        self.checksum = self.version = 0
        self.children: dict[Any, _Node] = {}

    def is_derived(self, key: Any) -> bool:
        if isinstance(self.value, torch.nn.Module):
            # Weight normalization, spectral normalization and pruning compute a weight before each forward pass.
            return key in _DERIVED or f"{key}_orig" in self.value._parameters or f"{key}_g" in self.value._parameters
        return isinstance(self.value, torch.optim.Optimizer) and key == "state"

    def list_changes(self) -> list[Change]:
        live, saved = self.container, self.saved
        if live is None:
            return [Change("fill", self.path, self.value.detach() if torch.is_tensor(self.value) else self.value)]
        if isinstance(live, dict):
            keys = [key for key in live if not _is_same(saved.get(key, _MISSING), live[key])]
            changes = [Change("set", (*self.path, key), live[key]) for key in keys]
            changes += [Change("delete", (*self.path, key), None) for key in saved if key not in live]
            return [change for change in changes if not self.is_derived(change.path[-1])]
        if isinstance(live, set):
            return [Change("fill", self.path, live)] if live != set(saved) else []
        if len(live) >= len(saved) and (all(map(operator.is_, saved, live)) or all(map(_is_same, saved, live))):
            return [Change("append", self.path, list(live)[len(saved) :])] if len(live) > len(saved) else []
        return [Change("fill", self.path, list(live))]

    def digest(self) -> int:
        if self.container is None:
            return self.checksum
        items = [*self.saved.values()] if isinstance(self.saved, dict) else self.saved
        items = items if isinstance(self.container, (dict, set)) else items[-_WATCHED_ITEMS:]
        return len(self.saved) + sum(map(_digest_scalar, items)) + sum(map(_Node.digest, self.children.values()))


def _digest_scalar(value: Any) -> int:
    return zlib.crc32(repr(value).encode()) if type(value) in SCALARS or isinstance(value, np.generic) else 0


class StateTracker:
    """Watches the values in `roots`, except for the `ignored` tensors. `can_copy` selects the arrays to back up."""

    def __init__(
        self,
        roots: dict[str, Any],
        ignored: Collection[Any],
        can_copy: Callable[[Any], bool],
        device: str,
        watches_hidden_state: bool,
    ) -> None:
        self.watches_hidden_state = watches_hidden_state
        self.can_copy = can_copy
        self.committed: dict[StatePath, str] = {}
        """The operation that restores each changed path."""
        self.root = _Node(roots, ())

        # A breadth-first search gives each object its shortest name.
        seen = set(map(id, ignored))
        shared = [*roots["module"].parameters()]
        queue = collections.deque([self.root])
        while queue:
            node = queue.popleft()
            for key, value in self._save(node, is_initial=True):
                if id(value) not in seen:
                    seen.add(id(value))
                    node.children[key] = _Node(value, (*node.path, key))
                    queue.append(node.children[key])
                    shared += [] if isinstance(value, (dict, *_SEQUENCES, *_ARRAYS)) else [value]
        self.codec = ValueCodec(shared, device)
        self.known = {*map(id, ignored), *self.codec.indices}

    def _save(self, node: _Node, is_initial: bool = False) -> list[tuple[Any, Any]]:
        """Copies the content of a node, and returns the keys and values that need nodes of their own."""
        value, live = node.value, node.container
        if isinstance(value, _ARRAYS):
            [node.checksum], node.version = sum_bits([value]), getattr(value, "_version", 0)
            node.saved = None
            if self.can_copy(value):
                node.saved = value.copy() if isinstance(value, np.ndarray) else value.detach().clone()
        elif live is None and self.watches_hidden_state:
            node.saved = _describe_hidden_state(value)
        if live is None:
            return []
        node.saved = dict(live) if isinstance(live, dict) else list(live)
        items: Iterable[tuple[Any, Any]] = live.items() if isinstance(live, dict) else enumerate(live)
        if not is_initial and not isinstance(live, dict) and len(live) > _WATCHED_ITEMS:
            items = [(len(live) - 1, node.saved[-1])]
        items = [] if isinstance(live, set) else items
        return [(key, item) for key, item in items if type(item) not in SCALARS and not node.is_derived(key)]

    def _refresh(self, node: _Node, ancestors: tuple[int, ...] = ()) -> None:
        earlier, saved, node.children = node.children, node.saved, {}
        for key, value in self._save(node):
            is_alias = isinstance(saved, dict) and saved.get(key) is value
            if key in earlier and earlier[key].value is value:
                node.children[key] = earlier[key]
            elif not is_alias and id(value) not in self.known and id(value) not in ancestors:
                node.children[key] = _Node(value, (*node.path, key))
                self._refresh(node.children[key], (*ancestors, id(node.value)))

    def find_modified(self) -> list[_Node]:
        """Returns the nodes whose content differs from their copy, with parents before their children."""
        modified, arrays, nodes = [], [], [self.root]
        for node in nodes:
            live, saved = node.container, node.saved
            if live is None:
                if isinstance(node.value, _ARRAYS):
                    arrays.append(node)
                elif saved is not None and saved != _describe_hidden_state(node.value):
                    if type(node.value) not in _GENERATORS:
                        raise UserError(
                            f"the {type(node.value).__name__} `{name_path(node.path)}` changes during training, and "
                            "cannot be sent to other workers; keep its state in plain attributes"
                        )
                    raise UserError(
                        f"the generator `{name_path(node.path)}` would differ between workers; "
                        "draw random numbers from the default generator of PyTorch, NumPy or `random`"
                    )
            elif live or saved:
                is_equal = len(live) == len(saved) and all(map(operator.is_, live, saved))
                if not is_equal or (type(saved) is dict and not all(map(operator.is_, live.values(), saved.values()))):
                    modified.append(node)
                nodes += node.children.values()
        for node, checksum in zip(arrays, sum_bits([node.value for node in arrays]), strict=True):
            # A permutation keeps the sum, but a write that has not changed anything also increases the version.
            is_written = node.saved is not None and node.version != getattr(node.value, "_version", -1)
            if checksum != node.checksum or (is_written and _read_bytes(node.value) != _read_bytes(node.saved)):
                modified.append(node)
            node.version = getattr(node.value, "_version", 0)
        return modified

    def list_changes(self, modified: list[_Node]) -> list[Change]:
        """Returns the changes of some nodes, without those within a value that was replaced."""
        changes: list[Change] = []
        replaced: set[StatePath] = set()
        for change in (change for node in modified for change in node.list_changes()):
            if not any(change.path[: length + 1] in replaced for length in range(len(change.path))):
                changes.append(change)
                replaced |= set() if change.operation == "append" else {change.path}
        return changes

    def roll_back(self, modified: list[_Node]) -> None:
        """Restores the content that some nodes had at the last commit."""
        for node in modified:
            if node.saved is None:
                kind = "parameters" if isinstance(node.value, torch.nn.Parameter) else "large tensor"
                raise UserError(
                    f"the module changed the {kind} {name_path(node.path)} in a step, which other workers would not "
                    "see; update it in `on_train_batch_end`, or register it as a float32 buffer"
                )
            _fill(node.value if node.container is None else node.container, node.saved)
            node.version = getattr(node.value, "_version", 0) if node.container is None else 0

    def commit(self, is_private: Callable[[Any], bool] = lambda _: False) -> None:
        """Accepts all changes since the last commit. Private values stay out of snapshots and checksums."""
        modified = self.find_modified()
        for operation, path, value in self.list_changes(modified):
            if is_private(value):
                self.committed.pop(path, None)
            else:
                self._mark(operation, path)
        for node in modified:
            self._refresh(node)

    def _mark(self, operation: str, path: StatePath) -> None:
        if any(path[:length] in self.committed for length in range(len(path))):
            return
        if path not in self.committed:
            self.committed = {other: kind for other, kind in self.committed.items() if other[: len(path)] != path}
        self.committed[path] = operation if operation in ("set", "delete") else self.committed.get(path, "fill")

    def read(self, path: StatePath) -> Any:
        """Returns the value at a path, or `None` if its last key is missing."""
        value = self.root.value
        for key in path:
            container: Any = value if isinstance(value, (dict, *_SEQUENCES)) else vars(value)
            value = container.get(key) if isinstance(container, dict) else container[key]
        return value

    def apply(self, operation: str, path: StatePath, value: Any) -> None:
        """Makes a change, which the next commit accepts."""
        if operation == "append":
            self.read(path).extend(value)
        elif operation == "fill":
            _fill(self.read(path), value)
        elif operation == "set":
            _open(self.read(path[:-1]))[path[-1]] = value
        else:
            _open(self.read(path[:-1])).pop(path[-1], None)

    def save(self) -> list[Change]:
        """Returns the changes that lead from any earlier commit to the last one."""
        changes = []
        for path, operation in self.committed.items():
            value = self.read(path)
            changes.append(
                Change(operation, path, value.data if operation == "fill" and torch.is_tensor(value) else value)
            )
        return changes

    def load(self, changes: list[Change]) -> None:
        """Applies and commits the result of `save`."""
        for change in changes:
            self.apply(*change)
        self.commit()
        self.committed = {path: operation for operation, path, _ in changes}

    def compute_checksums(self) -> dict[str, int]:
        """Returns a checksum of each attribute that has ever changed."""
        checksums = {}
        for path in self.committed:
            node: _Node | None = self.root
            for key in path:
                node = node and node.children.get(key)
            checksums[name_path(path)] = (_digest_scalar(self.read(path)) + (node.digest() if node else 0)) % 2**64
        return checksums
