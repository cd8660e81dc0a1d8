"""Access to a model registry: either directly in a store, or through an existing cluster."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from ._cluster import Cluster, select_cluster
from ._cluster import store as default_store
from ._program import call, call_json

_COMMANDS_WITH_CODE = (["predict"], ["monitor"], ["models", "compare"], ["models", "reproduce"])


@dataclass(frozen=True)
class RegistryHandle:
    """The registry of `cluster` or, without one, the registry in `store`."""

    store: str
    cluster: Cluster | None = None
    allow_python: bool = field(default=False, compare=False)
    """Whether the code of imported models may run."""

    def call(self, args: Sequence[str], **options: Any) -> Any:
        """Runs a `sheaf` command against this registry."""
        return call(self._add_options(args), env=self.cluster.env() if self.cluster else None, **options)

    def call_json(self, args: Sequence[str], **options: Any) -> Any:
        """Runs a `sheaf` command against this registry, and returns its JSON output."""
        return call_json(self._add_options(args), env=self.cluster.env() if self.cluster else None, **options)

    def _add_options(self, args: Sequence[str]) -> list[str]:
        if self.allow_python and any(list(args[: len(command)]) == command for command in _COMMANDS_WITH_CODE):
            args = [*args, "--allow-python"]
        return [*args, "--remote"] if self.cluster else [*args, "--store", self.store]


def select_registry(on: Cluster | None = None) -> RegistryHandle:
    """Returns the registry of `on`, or of the default cluster. The local cluster's is the one in the default store."""
    cluster = select_cluster(on)
    return RegistryHandle(default_store()) if cluster.is_local else RegistryHandle("", cluster)
