"""Imports XGBoost, LightGBM and scikit-learn models into the registry, after verifying their predictions."""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from ._cluster import Cluster
from ._frames import is_frame, is_location, read_stream, stream, to_table
from ._model import Model, open_model
from ._program import InvalidJob, call, call_json
from ._registry import select_registry

if TYPE_CHECKING:
    from ._import_sources import ModelSource

# The number of the user's rows that are added to the probe rows.
_SAMPLE_ROWS = 1000


def import_model(
    model: Any,
    name: str | None = None,
    *,
    target: str | None = None,
    classes: Iterable[Any] = (),
    columns: Iterable[str] = (),
    categories: Mapping[str, Iterable[Any]] | None = None,
    missing: float | None = None,
    rows: Any = None,
    on: Cluster | None = None,
    allow_python: bool = False,
) -> Model:
    """Imports an XGBoost, LightGBM or scikit-learn model into the registry, and returns the new version.

    A model object is verified first: the original and the imported model score the same generated test rows (probe
    rows). If their predictions differ, `InvalidJob` is raised and nothing is registered. A model file cannot be
    verified in this way.

    Parameters
    ----------
    model
        The fitted model, or the file that it was saved to.
    name
        The name of the model in the registry.
    target
        The column that the model predicts.
    classes
        The class labels, in the order of their indices.
    columns
        The names of the input columns, in training order.
    categories
        For each column that the model was trained on as integer codes, the categories in code order.
    missing
        The value that an XGBoost booster was trained to treat as missing.
    rows
        A sample of the training rows, as an array or as a DataFrame with its pandas dtypes. It supplies the column
        names and categories that the object does not store, and is added to the probe rows.
    on
        The cluster whose registry to use. The default is the one of `set_default_cluster`, or else the local store.
    allow_python
        Whether scoring may run the Python code of an imported model. Set it only if you trust the model's author.
    """
    metadata: dict[str, Any] = {
        "columns": list(columns),
        "classes": list(classes),
        "categories": {column: list(values) for column, values in (categories or {}).items()},
    }
    with tempfile.TemporaryDirectory(prefix="sheaf-import-") as temporary:
        folder = Path(temporary)
        options = [f"--target={target}"] if target is not None else []
        if is_location(model):
            if rows is not None:
                raise TypeError("`rows` needs the model object; for a file, pass `columns` and `categories`")
            command = _build_command(Path(model), metadata, missing, options, folder)
        else:
            from ._import_sources import open_source

            source = open_source(model, folder, missing)
            sample = None if rows is None else _apply_sample(source, rows, metadata)
            metadata["columns"] = metadata["columns"] or source.default_columns
            metadata["classes"] = metadata["classes"] or source.classes
            command = _build_command(source.file, metadata, source.missing, options, folder)
            _check_in_scratch_store(source, command, set(metadata["categories"]), sample, folder / "store")
        registry = select_registry(on)
        report = registry.call_json([*command, *([f"--name={name}"] if name is not None else [])])
    for note in report.get("notes", []):
        print(f"note: {note}", file=sys.stderr)
    imported = open_model(f"{report['name']}@{report['version']}", registry)
    imported.allow_python = allow_python
    return imported


def _build_command(
    file: Path, metadata: dict[str, Any], missing: float | None, options: list[str], folder: Path
) -> list[str]:
    # Names go through a file, because they may contain commas and may be too many for a command line.
    text = json.dumps(metadata, default=lambda value: value.item() if hasattr(value, "item") else str(value))
    (folder / "metadata.json").write_text(text, encoding="utf-8")
    options = options if missing is None else [*options, f"--missing={float(missing)}"]
    return ["models", "import", str(file), f"--metadata={folder / 'metadata.json'}", *options]


def _apply_sample(source: ModelSource, rows: Any, metadata: dict[str, Any]) -> pa.Table:
    """Completes the metadata from the user's rows, and returns the first of them under the model's column names."""
    is_pandas = hasattr(rows, "iloc")
    head = rows.iloc[:_SAMPLE_ROWS].reset_index(drop=True) if is_pandas else rows
    # The conversion makes a sparse matrix dense, so it must get only the sample.
    table = to_table(head.tocsr()[:_SAMPLE_ROWS] if hasattr(head, "tocsr") else head).slice(0, _SAMPLE_ROWS)
    if not is_frame(rows) and table.num_columns == source.width:
        table = table.rename_columns(metadata["columns"] or source.names or table.column_names)
    columns = metadata["columns"] = metadata["columns"] or source.match_columns(table.column_names)
    absent = [column for column in columns if column not in table.column_names]
    if absent:
        raise ValueError(f"`rows` lacks the model's columns {', '.join(map(repr, absent))}")
    if len(columns) != source.width:
        raise ValueError(f"the model takes {source.width} columns, but got {len(columns)}: pass only its inputs")
    if is_pandas:
        types = {str(column): dtype for column, dtype in rows.dtypes.items()}
        categorical = {name: types[name].categories.tolist() for name in columns if types[name].name == "category"}
        metadata["categories"] = source.find_categories(categorical) | metadata["categories"]
    return table.select(columns)


def _check_in_scratch_store(
    source: ModelSource, command: list[str], given: set[str], sample: pa.Table | None, scratch: Path
) -> None:
    """Imports the model into a temporary store, and compares its predictions there with those of the object."""
    from ._import_probes import read_columns, verify_import

    location = ["--store", str(scratch)]
    source_map = {"names": {str(source.file): "the model"}}
    try:
        report = call_json(
            [*command, "--name=probe", "--probe-values", *location], source_map=source_map, use_server=True
        )
    except InvalidJob as error:
        raise source.explain_failure(str(error)) from None

    def score(rows: pa.Table) -> pa.Table:
        # The program would warn about the unseen categories in the probe rows.
        predict = ["predict", "probe@latest", "--input", "-", "--to", "-", *location]
        return call(predict, make_input=stream(rows), read=read_stream, quiet=True, use_server=True)

    verify_import(source, read_columns(report, given, source.hints), report["classes"], score, sample)
