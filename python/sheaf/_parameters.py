"""Parameter handling for estimators: `get_params`, `set_params`, and the aliases that job files accept."""

from __future__ import annotations

import inspect
import numbers
import re
from collections.abc import Mapping
from typing import Any, ClassVar

from ._sklearn import BaseEstimator

_SET_BY_FIT = ("algorithm", "task", "target", "weight")
"""Keys of the `train` section that follow from the estimator's class and the arguments of `fit`."""

_PATIENCE = 10
"""The rounds without improvement that `early_stopping=True` waits for."""


def _fold(name: str) -> str:
    """Removes case and punctuation, as the reader of job files does: `numTrees` matches `num_trees`."""
    return re.sub(r"[^a-z0-9]", "", name.lower())


class Parameterized(BaseEstimator):
    """Stores parameters under the names that the caller used, and resolves them when the estimator is fitted."""

    _aliases: ClassVar[Mapping[str, str]] = {}
    """Maps the parameter names of other libraries to Sheaf's names."""

    _extra: tuple[str, ...] = ()
    """The keywords that the constructor received outside its signature."""

    def _store(self, aliases: Mapping[str, Any]) -> None:
        self._extra = tuple(aliases)
        vars(self).update(aliases)

    @classmethod
    def _names(cls) -> list[str]:
        return [name for name, one in inspect.signature(cls).parameters.items() if one.kind is not one.VAR_KEYWORD]

    @classmethod
    def _spellings(cls) -> dict[str, str]:
        """Returns the parameter for each folded name and alias."""
        own = {name: name for name in cls._names()}
        return {_fold(name): canonical for name, canonical in {**cls._aliases, **own}.items()}

    def get_params(self, deep: bool = True) -> dict[str, Any]:
        """Returns the parameters, and any aliases that have been set.

        Parameters
        ----------
        deep
            Ignored, because no parameter is itself an estimator.
        """
        spellings = self._spellings()
        # Fitted attributes end with an underscore, and private ones start with one.
        aliases = [name for name in vars(self) if name == name.strip("_") and _fold(name) in spellings]
        return {name: getattr(self, name) for name in (*self._names(), *self._extra, *aliases)}

    def set_params(self, **params: Any) -> Any:
        """Sets parameters, and returns the estimator.

        Parameters
        ----------
        **params
            The new values, by parameter name or alias.
        """
        spellings = self._spellings()
        for name in params:
            if name not in self._extra and (name != name.strip("_") or _fold(name) not in spellings):
                valid = ", ".join(self._names())
                raise ValueError(f"{type(self).__name__} has no parameter {name!r}; valid parameters: {valid}")
        for name, value in params.items():
            setattr(self, name, value)
        return self

    def __repr__(self) -> str:
        given = [f"{name}={value!r}" for name, value in self.get_params().items() if value is not None]
        return f"{type(self).__name__}({', '.join(given)})"

    def _resolve_params(self) -> dict[str, Any]:
        """Returns the parameters that are set, under Sheaf's names. Unknown names are left for the job to reject."""
        owner, spellings = type(self).__name__, self._spellings()
        params: dict[str, Any] = {}
        written: dict[str, str] = {}
        for name, value in self.get_params().items():
            if value is None:
                continue
            if _fold(name) in _SET_BY_FIT:
                raise ValueError(f"{owner} has no parameter {name!r}; it is set automatically by fit()")
            canonical = spellings.get(_fold(name), name)
            if canonical in params:
                raise ValueError(f"{written[canonical]!r} and {name!r} are the same parameter of {owner}; set only one")
            params[canonical], written[canonical] = value, name

        # Meta-estimators seed their members through `random_state`, so it takes precedence over `seed`.
        if "random_state" in params:
            state = params.pop("random_state")
            params["seed"] = int(state.randint(2**31 - 1)) if hasattr(state, "randint") else state
        stopping = params.get("early_stopping")
        if stopping is True:
            params["early_stopping"] = {"rounds": _PATIENCE}
        elif isinstance(stopping, numbers.Integral) and stopping:
            params["early_stopping"] = {"rounds": stopping}
        return params
