"""Models of other libraries in the registry, and models beside each other."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa

from ._cluster import store
from ._frames import is_place, to_table
from ._model import Model
from ._program import call, call_json


def import_model(
    model: Any,
    name: str | None = None,
    *,
    target: str | None = None,
    classes: Iterable[Any] = (),
    columns: Iterable[str] = (),
    categories: Mapping[str, Iterable[Any]] | None = None,
) -> Model:
    """Takes a model into the registry that XGBoost, LightGBM or scikit-learn trained: the model itself, or its file.

    `target` is the column that it predicts, `classes` its classes in the order of their numbers. `columns` names what
    it was trained on, in their order, where the model does not know; `categories` the categories of columns that it
    knows by codes. A model of scikit-learn goes by ONNX, which needs `skl2onnx`.
    """
    options = [("--name", name), ("--target", target)]
    with tempfile.TemporaryDirectory(prefix="sheaf-import-") as folder:
        file = Path(model) if is_place(model) else _written(model, Path(folder))
        known = [_text(one) for one in classes] or [_text(one) for one in getattr(model, "classes_", [])]
        named = list(columns) or _names(model, file)
        options += [("--classes", ",".join(known) or None), ("--columns", ",".join(named) or None)]
        options += [("--categories", f"{key}={','.join(map(_text, of))}") for key, of in (categories or {}).items()]
        arguments = [f"{option}={value}" for option, value in options if value is not None]
        place = store()
        taken = call_json(["models", "import", str(file), *arguments, "--store", place])
    return Model(f"{taken['name']}@{taken['version']}", place)


def _text(value: Any) -> str:
    """A class or category as the program writes it."""
    if isinstance(value, str):
        return value
    plain = value.item() if hasattr(value, "item") else value
    if isinstance(plain, bool):
        return str(plain).lower()
    return str(int(plain)) if isinstance(plain, float) and plain.is_integer() else str(plain)


def _written(model: Any, folder: Path) -> Path:
    """The file that the model's own library writes."""
    booster = getattr(model, "booster_", model)
    library = type(booster).__module__.partition(".")[0]
    file = folder / f"model.{'txt' if library == 'lightgbm' else 'json'}"
    if library in ("lightgbm", "xgboost"):
        booster.save_model(str(file))
        return file
    if not hasattr(model, "get_params"):
        raise TypeError(f"{type(model).__name__} is no model of XGBoost, LightGBM or scikit-learn, and no file")
    try:
        import skl2onnx
    except ImportError:
        raise TypeError("models of scikit-learn are imported as ONNX: pip install skl2onnx") from None
    import numpy as np

    file = folder / "model.onnx"
    rows = np.zeros((1, model.n_features_in_), dtype=np.float32)
    file.write_bytes(skl2onnx.to_onnx(model, rows).SerializeToString())
    return file


def _names(model: Any, file: Path) -> list[str]:
    """Names of the columns, where the file of a model does not have them."""
    return [str(name) for name in getattr(model, "feature_names_in_", [])] if file.suffix == ".onnx" else []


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
    with tempfile.TemporaryDirectory(prefix="sheaf-compare-") as folder:
        given = {"--input": rows} if rows is not None else {f"--table={name}": table for name, table in tables.items()}
        arguments = [f"{option}={_placed(table, Path(folder))}" for option, table in given.items()]
        arguments += [f"--target={target}"] if target else []
        arguments += [f"--keep={','.join(keep)}"] if keep else []
        command = ["models", "compare", *references, *arguments, "--store", place]
        facts = call_json(command)
        return Comparison(facts, call(command).decode())


def _placed(table: Any, folder: Path) -> str:
    """Where a table lies; a frame is written there."""
    import pyarrow.parquet as pq

    if is_place(table):
        return str(table)
    file = folder / f"{len(list(folder.iterdir()))}.parquet"
    frame: pa.Table = to_table(table)
    pq.write_table(frame, file)
    return str(file)
