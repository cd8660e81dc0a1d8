"""The results of jobs as Python objects: mappings, tables and HTML pages."""

from __future__ import annotations

import json
import os
from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._display import render_table
from ._program import SheafError


class AttributeDict(dict[str, Any]):
    """A dict whose keys can also be read as attributes, as in `run.metrics.test.auc`."""

    def __getattr__(self, name: str) -> Any:
        try:
            value = self[name]
        except KeyError:
            known = ", ".join(self) or "none"
            raise AttributeError(f"no key `{name}`; available keys: {known}") from None
        return AttributeDict(value) if isinstance(value, dict) else value

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *self]


Facts = AttributeDict
"""The former name of `AttributeDict`, which existing pickles refer to."""


class TableDict(dict[str, Any], ABC):
    """A dict that a notebook displays as a table, and that converts to a DataFrame."""

    @abstractmethod
    def _list_rows(self) -> list[dict[str, Any]]: ...

    def to_arrow(self) -> pa.Table:
        """Returns the table as an Arrow table."""
        return _table(self._list_rows())

    def to_pandas(self) -> Any:
        """Returns the table as a pandas DataFrame."""
        return self.to_arrow().to_pandas()

    def to_polars(self) -> Any:
        """Returns the table as a polars DataFrame."""
        import polars

        return polars.from_arrow(self.to_arrow())

    def _repr_html_(self) -> str | None:
        return render_table(self.to_arrow()) if self else None


class Metrics(TableDict, AttributeDict):
    """The metrics of each split or model. As a table, it has one row for each metric."""

    def _list_rows(self) -> list[dict[str, Any]]:
        columns = [split for split in ("train", "validation", "test") if split in self]
        columns += [name for name in self if name not in columns]
        metrics = dict.fromkeys(metric for name in columns for metric in self[name])
        return [{"metric": metric} | {name: self[name].get(metric) for name in columns} for metric in metrics]


class Importances(TableDict):
    """The `gain`, `splits` and `cover` of each feature."""

    def _list_rows(self) -> list[dict[str, Any]]:
        return [{"feature": feature, "gain": importance["gain"]} | importance for feature, importance in self.items()]


class Coefficients(TableDict):
    """The coefficient of each feature."""

    def _list_rows(self) -> list[dict[str, Any]]:
        return [{"feature": feature, "coefficient": coefficient} for feature, coefficient in self.items()]


class SavedPage(str):
    """The HTML of a page that was written to a file. A prompt or notebook shows a summary instead of the markup."""

    def __repr__(self) -> str:
        return f"<HTML page of {len(self):,} characters, saved to a file>"


def save_page(page: str, path: str | os.PathLike[str] | None) -> str:
    """Writes an HTML page to `path`, if there is one, and returns the page."""
    if path is None:
        return page
    Path(path).write_text(page, encoding="utf-8")
    return SavedPage(page)


def trials(result: Mapping[str, Any]) -> pa.Table:
    """Returns the leaderboard of a hyperparameter search, with one row for each trial."""
    if "tune" not in result:
        raise SheafError("the job ran no hyperparameter search; add a `tune` section or list several learners")
    rows = []
    for trial in result["tune"]["trials"]:
        row = {key: trial[key] for key in ("rank", "trial", "state", "algorithm")} | trial["settings"]
        for name, metric in trial["metrics"].items():
            row |= {name: metric["mean"], f"{name}_std": metric["std"]}
        rows.append(row | {"seconds": trial["seconds"], "error": trial["error"]})
    return _table(rows)


def slices(result: Mapping[str, Any]) -> pa.Table:
    """Returns the metrics of all slices. For a slice over several columns, names and values are joined by commas."""
    rows = []
    for segment, slicings in result["slices"].items():
        for column, found in slicings.items():
            for one in found:
                value = ",".join("null" if value is None else value for value in one["values"])
                rows.append(
                    {"segment": segment, "column": column, "value": value, "rows": one["rows"]} | one["metrics"]
                )
    return _table(rows)


def _table(rows: list[dict[str, Any]]) -> pa.Table:
    names = dict.fromkeys(name for row in rows for name in row)
    return pa.table({name: _column([row.get(name) for row in rows]) for name in names})


def _column(values: list[Any]) -> pa.Array:
    """Builds an Arrow array. Values of mixed types, such as `["sqrt", 0.5]`, are converted to strings."""
    try:
        return pa.array(values)
    except (pa.ArrowInvalid, pa.ArrowTypeError):
        return pa.array([value if value is None or isinstance(value, str) else json.dumps(value) for value in values])
