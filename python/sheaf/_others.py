"""Models of other libraries in the registry, and models beside each other."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._cluster import store
from ._frames import is_place, to_table
from ._import import import_model
from ._model import Model
from ._program import NotFound, call, call_json

__all__ = ["Comparison", "compare", "import_model"]


class Comparison:
    """Models over the same rows. Printed, it is what `sheaf models compare` shows; `facts` is the same for programs."""

    def __init__(self, facts: dict[str, Any], text: str) -> None:
        self.facts = facts
        self._text = text

    def __repr__(self) -> str:
        return self._text

    @property
    def metrics(self) -> dict[str, dict[str, float]]:
        """The metrics of each model by its reference; empty where the rows do not say what came true."""
        return {model["reference"]: model["metrics"] or {} for model in self.facts["models"]}

    @property
    def tests(self) -> dict[str, dict[str, Any]]:
        """Of each model but the first, by metric: its `difference` to that, `interval`, `p_value` and `verdict`."""
        return {other["model"]: other["tests"] or {} for other in self.facts["differences"]}


def compare(
    models: Sequence[Model | str],
    rows: Any = None,
    *,
    target: str | None = None,
    keep: Iterable[str] = (),
    **tables: Any,
) -> Comparison:
    """Measures models over the same rows, and finds those where they are furthest apart.

    `rows` are prepared rows; tables by their names are prepared by each model's own job. Frames, files and folders will
    do.
    """
    if (rows is None) == (not tables):
        raise TypeError("give prepared rows, or tables by their names")
    references = [model.reference if isinstance(model, Model) else model for model in models]
    place = next((model.store for model in models if isinstance(model, Model)), None) or store()
    for model in models:
        if isinstance(model, Model):
            _check_in_store(model, place)
    with tempfile.TemporaryDirectory(prefix="sheaf-compare-") as folder:
        given = {"--input": rows} if rows is not None else {f"--table={name}": table for name, table in tables.items()}
        arguments = [f"{option}={_placed(table, Path(folder))}" for option, table in given.items()]
        arguments += [f"--target={target}"] if target else []
        arguments += [f"--keep={','.join(keep)}"] if keep else []
        command = ["models", "compare", *references, *arguments, "--store", place]
        facts = call_json(command)
        return Comparison(facts, call(command).decode())


def _check_in_store(model: Model, place: str) -> None:
    """Raises an error unless the reference of a model names the same model in the store `place`."""
    if model.store == place:
        return
    with contextlib.suppress(NotFound):
        if Model(model.reference, place).record["sha256"] == model.record["sha256"]:
            return
    raise ValueError(
        f"{model!r} is not in the same store as the first model, as happens after unpickling; "
        'add each model to the registry with publish("NAME"), and compare what that returns'
    )


def _placed(table: Any, folder: Path) -> str:
    """Where a table lies; a frame is written there."""
    import pyarrow.parquet as pq

    if is_place(table):
        return str(table)
    file = folder / f"{len(list(folder.iterdir()))}.parquet"
    frame: pa.Table = to_table(table)
    pq.write_table(frame, file)
    return str(file)
