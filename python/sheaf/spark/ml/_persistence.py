"""Saving and loading of operators and models.

The directory has Spark's `metadata`, which the client reads to load a pipeline. A model also has its fields in
`data/model.json` and, if a job trained it, a portable copy of the trained model in `data/model.sheaf`.
"""

from __future__ import annotations

import dataclasses
import json
import re
import tempfile
from pathlib import Path
from typing import Any

import pyspark
from pyspark.ml.linalg import DenseVector, Vector

from ..._artifact import read_export
from ..._model import Model as StoredModel
from ..._model import _import_file
from ..._program import NotFound
from ..._registry import select_registry
from ..._versions import check_format
from .._directories import commit_directory, remove_directory
from .._errors import AnalysisError, SparkError, UnsupportedError
from ._operator import Model, Operator
from ._saved_kinds import SAVED_KINDS
from ._spark_format import load_from_spark
from ._training import Input, Trained

_FORMAT = 1


def name_model_class(op: Operator) -> str:
    """Returns the Java class of an estimator's models."""
    if op.name == "LDA":
        return op.java_class.replace("LDA", "DistributedLDAModel" if op["optimizer"] == "em" else "LocalLDAModel")
    return op.java_class.replace("Classifier", "Classification").replace("Regressor", "Regression") + "Model"


def _to_local(location: str) -> Path:
    path = re.sub("^file:(//)?", "", location)
    if re.match(r"\w+:/", path):
        raise UnsupportedError(f"saved models at {location}", "use a local path, or a URL such as s3://bucket/model")
    return Path(path).absolute()


def _is_saved(path: Path) -> bool:
    """Returns whether a directory has the metadata of an operator. A dataset can be named `metadata` too."""
    files = [file for file in path.glob("metadata/part-*") if file.is_file()]
    if len(files) != 1:
        return False
    with files[0].open("rb") as file:
        try:
            metadata = json.loads(file.readline())
        except ValueError:
            return False
    return isinstance(metadata, dict) and {"class", "uid", "paramMap"} <= metadata.keys()


def _check_replaceable(path: Path) -> None:
    if path.exists() and (not path.is_dir() or (any(path.iterdir()) and not _is_saved(path))):
        raise SparkError(f"{path} is not a saved model, so it is not overwritten; remove it or choose another path")


def remove_saved(location: str) -> None:
    """Removes a saved operator or model, but no other files."""
    path = _to_local(location)
    _check_replaceable(path)
    if path.exists():
        remove_directory(path)


def _encode_parameter(value: Any) -> Any:
    if not isinstance(value, Vector):
        raise UnsupportedError(f"saving a parameter of the type {type(value).__name__}")
    return {"type": 1, "values": value.toArray().tolist()}


def _write_model(folder: Path, op: Operator, model: Model) -> None:
    folder.mkdir()
    kind, keys = next((kind, keys) for kind, (owner, keys) in SAVED_KINDS.items() if owner is type(model))
    fields = {key: getattr(model, field.name) for key, field in zip(keys, dataclasses.fields(model), strict=True)}
    if trained := fields.get("trained"):
        (folder / "model.sheaf").write_bytes(trained.stored._exported())
        fields["trained"] = {"inputs": trained.inputs, "size": trained.size, "training": trained.training}
    content = {"estimator": op.java_class, "kind": kind, "fields": fields}
    (folder / "model.json").write_text(json.dumps(content))


def save(location: str, op: Operator, model: Model | None, overwrite: bool) -> None:
    """Writes a directory under a temporary name, and then renames it."""
    path = _to_local(location)
    if path.exists() and not overwrite:
        raise SparkError(f"Path {location} already exists. To overwrite it, use write().overwrite().save(path).")
    java_class = name_model_class(op) if model else op.java_class
    metadata = {"class": java_class, "uid": op.uid, "paramMap": op.params, "defaultParamMap": {}}
    versions = {"sparkVersion": pyspark.__version__, "sheafFormat": _FORMAT}
    with tempfile.TemporaryDirectory(dir=op.session.engine.folder) as folder:
        staged = Path(folder, "model")
        (staged / "metadata").mkdir(parents=True)
        (staged / "metadata/part-00000").write_text(json.dumps(metadata | versions, default=_encode_parameter) + "\n")
        if model:
            _write_model(staged / "data", op, model)
        _check_replaceable(path)
        commit_directory(staged, path, "overwrite" if overwrite else "error")


def _find_or_import(op: Operator, exported: bytes) -> StoredModel:
    """Returns the model from the job that trained it. Where that job is unknown, the model is imported."""
    record = read_export(exported)["record"]
    cluster = op.session.engine.cluster
    stored = StoredModel(record["job_id"], on=cluster)
    try:
        is_present = stored.record["sha256"] == record["sha256"]
    except NotFound:
        is_present = False
    return (
        stored if is_present else _import_file(exported, select_registry(cluster), f"pyspark-{record['sha256'][:16]}")
    )


def load(location: str, wanted: Operator, is_model: bool) -> tuple[Operator, Model | None]:
    """Reads what `save` or Spark has written, which must be of the class of `wanted`."""
    path = _to_local(location)
    files = sorted(path.glob("metadata/part-*"))
    if not files:
        raise AnalysisError(f"Path does not exist: {path / 'metadata'}.", "PATH_NOT_FOUND")
    metadata = json.loads(files[0].read_text("utf-8"))
    if "sheafFormat" not in metadata and metadata["class"] == wanted.java_class:
        return load_from_spark(path, metadata, wanted, is_model)
    check_format(f"the PySpark model {location}", metadata.get("sheafFormat", _FORMAT), _FORMAT)
    wanted.check(metadata["class"] == wanted.java_class, f"{location} holds a {metadata['class']}")
    params = {name: DenseVector(x["values"]) if isinstance(x, dict) else x for name, x in metadata["paramMap"].items()}
    op = dataclasses.replace(wanted, uid=metadata["uid"], params=params)
    if not is_model:
        return op, None
    content = json.loads((path / "data/model.json").read_text())
    if content["kind"] not in SAVED_KINDS:
        raise UnsupportedError(f"the kind of model `{content['kind']}` in {location}", "upgrade Sheaf")
    owner, keys = SAVED_KINDS[content["kind"]]
    fields = content["fields"]
    if saved := fields.get("trained"):
        stored = _find_or_import(op, (path / "data/model.sheaf").read_bytes())
        fields["trained"] = Trained(
            stored, [Input(*column) for column in saved["inputs"]], saved["size"], saved["training"]
        )
    pairs = zip(keys, dataclasses.fields(owner), strict=True)
    model = owner(**{field.name: fields[key] for key, field in pairs if key in fields})
    return dataclasses.replace(op, java_class=content["estimator"]), model
