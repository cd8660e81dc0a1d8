"""The base classes of the generated sections, steps, checks and learners.

Each is the dict that a job file has in its place, so it may be used wherever such a dict is. The classes only add typed
constructors, and leave validation to the `sheaf` command.
"""

from __future__ import annotations

import keyword
from collections.abc import Mapping
from typing import Any, ClassVar, Protocol


class LazyFrame(Protocol):
    """A query that is written as a frame, such as a PySpark DataFrame or an Ibis table."""

    @property
    def columns(self) -> Any:
        """The names of the columns."""


class Section(dict[str, Any]):
    """A mapping in a job file."""

    def _set(self, arguments: Mapping[str, Any], **fixed: Any) -> None:
        """Stores the settings that the class implies, and the constructor's `locals()`."""
        self.update(fixed | _to_settings(arguments))


class Learner(Section):
    """An entry of `train`: an algorithm and its hyperparameters."""


class _ListItem(dict[str, Any]):
    """A mapping whose main key is its kind, as in `{impute: {columns: age}, id: ages}`."""

    _outer_keys: ClassVar[tuple[str, ...]]
    """The keys that stand next to the kind, and not in its arguments."""

    def _set(self, kind: str, arguments: Mapping[str, Any]) -> None:
        settings = _to_settings(arguments)
        outer = {key: settings.pop(key) for key in self._outer_keys if key in settings}
        # The arguments of `sql` and `rename` are column names, and could be `id`.
        self.update({kind: settings.get("by_column", settings)} | outer)


class Step(_ListItem):
    """An entry of `features`."""

    _outer_keys = ("id",)


class Check(_ListItem):
    """An entry of `checks`."""

    _outer_keys = ("name", "severity", "table", "where")


def _to_settings(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the arguments that are not `None`, under their keys: `from_` is `from`."""
    return {
        name[:-1] if name.endswith("_") and keyword.iskeyword(name[:-1]) else name: value
        for name, value in arguments.items()
        if name != "self" and value is not None
    }
