"""Model comparison, and the import of models from other libraries."""

from __future__ import annotations

import contextlib
import dataclasses
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._cluster import Cluster
from ._frames import is_location, to_table
from ._import import import_model
from ._model import Model, open_model
from ._program import NotFound
from ._registry import RegistryHandle, select_registry
from ._results import Metrics

__all__ = ["Comparison", "compare", "import_model"]


class Comparison:
    """The result of `compare`. It prints like `sheaf models compare`.

    Parameters
    ----------
    facts
        The data, which is kept in the attribute `details`.
    text
        The text that the object prints as.
    """

    def __init__(self, facts: dict[str, Any], text: str) -> None:
        self.details = facts
        """The printed data as a dict."""
        self.facts = self.details
        """The former name of `details`."""
        self._text = text

    def __repr__(self) -> str:
        return self._text

    @property
    def metrics(self) -> Metrics:
        """The metrics of each model, keyed by its reference. They are empty if the rows have no labels."""
        return Metrics({model["reference"]: model["metrics"] or {} for model in self.details["models"]})

    @property
    def tests(self) -> dict[str, dict[str, Any]]:
        """The significance tests of each other model against the first, keyed by model and then by metric.

        Each test has a `difference`, a confidence `interval`, a `p_value` and a `verdict`.
        """
        return {other["model"]: other["tests"] or {} for other in self.details["differences"]}


def compare(
    models: Sequence[Model | str],
    rows: Any = None,
    *,
    target: str | None = None,
    keep: Iterable[str] = (),
    on: Cluster | None = None,
    **tables: Any,
) -> Comparison:
    """Evaluates models on the same rows, and finds the rows on which their predictions differ most.

    Labeled rows that one of the models was trained on are left out. A warning says so, or why it was not possible; it
    is printed, and kept in `details["warnings"]`.

    Parameters
    ----------
    models
        The models or their references. The first is the baseline.
    rows
        A DataFrame or path with prepared rows, which are passed to the models without running any SQL.
    target
        The column that holds the labels. The default is the models' target column, if the rows have it.
    keep
        Input columns to show with the rows that differ most.
    on
        The cluster that has the models and evaluates them. The default follows the first `Model` object, if any.
    **tables
        DataFrames or paths by table name, instead of `rows`. Each model prepares them with the SQL of its own job.
    """
    if (rows is None) == (not tables):
        raise TypeError("pass either prepared rows or tables as keyword arguments, but not both")
    references = [model.reference if isinstance(model, Model) else model for model in models]
    first = next((model for model in models if isinstance(model, Model)), None)
    registry = first._registry if first and on is None else select_registry(on)
    for model in models:
        if isinstance(model, Model):
            _check_in_registry(model, registry)
    # The permission applies to the whole command, so every model must have it.
    is_trusted = all(isinstance(model, Model) and model.allow_python for model in models)
    registry = dataclasses.replace(registry, allow_python=is_trusted)
    with tempfile.TemporaryDirectory(prefix="sheaf-compare-") as folder:
        given = {"--input": rows} if rows is not None else {f"--table={name}": table for name, table in tables.items()}
        arguments = [f"{option}={_table_location(table, Path(folder))}" for option, table in given.items()]
        arguments += [f"--target={target}"] if target else []
        arguments += [f"--keep={','.join(keep)}"] if keep else []
        command = ["models", "compare", *references, *arguments]
        facts = registry.call_json(command)
        return Comparison(facts, registry.call(command, quiet=True).decode())


def _check_in_registry(model: Model, registry: RegistryHandle) -> None:
    """Raises an error unless the reference of a model names the same model in `registry`."""
    if model._registry == registry:
        return
    with contextlib.suppress(NotFound):
        if open_model(model.reference, registry).record["sha256"] == model.record["sha256"]:
            return
    raise ValueError(
        f"{model!r} is not in the same store as the first model, as happens after unpickling; "
        'add each model to the registry with publish("NAME"), and compare the returned models'
    )


def _table_location(table: Any, folder: Path) -> str:
    """Returns the path or URL of a table. A DataFrame is first written to `folder`."""
    import pyarrow.parquet as pq

    if is_location(table):
        return str(table)
    file = folder / f"{len(list(folder.iterdir()))}.parquet"
    frame: pa.Table = to_table(table)
    pq.write_table(frame, file)
    return str(file)
