"""Import hooks for the libraries that would need a JVM. Importing them for every program would be too slow."""

from __future__ import annotations

import functools
import importlib
import importlib.abc
import json
import os
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, NoReturn

import pandas
import pyspark
from pyspark.sql import SparkSession, functions

from ._errors import UnsupportedError

_REPLACED = {
    "delta": "._delta_table",
    "delta.tables": "._delta_table",
    "delta.pip_utils": "._delta_table",
    "pyspark.mllib.evaluation": "._mllib_metrics",
}
"""The module of this package that supplies the names of each module."""


class _Unavailable:
    """A name of `pyspark.mllib`. Many programs import one without calling it."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, name: str) -> _Unavailable:
        if name.startswith("_"):
            raise AttributeError(name)
        return _Unavailable(f"{self._name}.{name}")

    def __call__(self, *_: Any, **__: Any) -> NoReturn:
        raise UnsupportedError(f"{self._name}, which needs a JVM", "use pyspark.ml")


def _find_term_index(self: Any, term: Any) -> int:
    terms = SparkSession.builder.getOrCreate().range(1).select(functions.array(functions.lit(term)).alias("terms"))
    counts = self.transform(terms, {self.inputCol: "terms", self.outputCol: "counts"})
    return int(counts.first().counts.indices[0])


def _patch_features(module: Any) -> None:
    module.HashingTF.indexOf = _find_term_index


def _convert_metadata(metadata: dict[str, Any]) -> dict[str, Any]:
    """Describes a pipeline, search or `OneVsRest` of the JVM as one of Python, which has the same files."""
    parameters = metadata.get("paramMap", {})
    if "stageUids" in parameters:
        parameters["language"] = "Python"
    if metadata["class"].startswith(("org.apache.spark.ml.tuning.", "org.apache.spark.ml.classification.OneVsRest")):
        metadata["class"] = metadata["class"].replace("org.apache.spark", "pyspark")
        for candidate in parameters.get("estimatorParamMaps", []):
            for setting in candidate:
                setting.update({key: json.loads(setting[key]) for key in ("value", "isJson")})
    return metadata


def _patch_persistence(module: Any) -> None:
    from .ml._object_stores import load_anywhere, save_anywhere

    save = module.RemoteMLWriter.save
    load = module.RemoteMLReader.load
    module.RemoteMLWriter.save = lambda writer, path: save_anywhere(save, writer, path)
    module.RemoteMLReader.load = lambda reader, path: load_anywhere(load, reader, path)
    if pyspark.__version__.startswith("4.0."):
        # This client would ask the JVM to read them.
        reader = importlib.import_module("pyspark.ml.util").DefaultParamsReader
        read = reader.loadMetadata
        reader.loadMetadata = staticmethod(lambda *values, **named: _convert_metadata(read(*values, **named)))


def _patch_mlflow(module: Any) -> None:
    from .mlflow import _patch_flavor

    _patch_flavor(module)


def _restore_pandas_names() -> None:
    """Lets `assertDataFrameEqual` import `pyspark.pandas`, which needs two names that pandas 3.1 has removed."""

    def reject(*_: Any) -> NoReturn:
        raise UnsupportedError("this method of pyspark.pandas with pandas 3.1", "install pandas<3.1")

    vars(pandas.tseries.frequencies).setdefault("DateOffset", pandas.DateOffset)
    vars(pandas.core.dtypes.common).setdefault("infer_dtype_from_object", reject)


_PATCHES: dict[str, Callable[[Any], None]] = {
    "pyspark.ml.feature": _patch_features,
    "pyspark.ml.connect.readwrite": _patch_persistence,
    "mlflow.spark": _patch_mlflow,
}


def _execute_and_patch(execute: Callable[[ModuleType], None], module: ModuleType) -> None:
    execute(module)
    _PATCHES[module.__name__](module)


def _has_own_delta() -> bool:
    """Returns whether `delta` is a module of the program, and neither `delta-spark` nor a folder of data."""
    spec = PathFinder.find_spec("delta")
    return bool(spec and spec.origin and not os.path.exists(os.path.join(os.path.dirname(spec.origin), "pip_utils.py")))


class _LibraryFinder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    def find_spec(self, fullname: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if fullname == "pyspark.pandas":
            _restore_pandas_names()
        if fullname in _PATCHES and (spec := PathFinder.find_spec(fullname, path)):
            loader: Any = spec.loader
            loader.exec_module = functools.partial(_execute_and_patch, loader.exec_module)
            return spec
        is_mllib = fullname.startswith("pyspark.mllib.") and fullname != "pyspark.mllib.linalg"
        if is_mllib or (fullname in _REPLACED and not _has_own_delta()):
            return ModuleSpec(fullname, self, is_package=True)
        return None

    def exec_module(self, module: ModuleType) -> None:
        if module.__name__ in _REPLACED:
            source = importlib.import_module(_REPLACED[module.__name__], __package__)
            vars(module).update({name: getattr(source, name) for name in source.__all__})
        else:
            vars(module)["__getattr__"] = _Unavailable(module.__name__).__getattr__
        if module.__name__ == "delta":
            importlib.import_module("delta.tables")


def install_library_hooks() -> None:
    """Patches the libraries that this process has imported, and those that it will import."""
    imported = [name for name in _PATCHES if name in sys.modules]
    sys.meta_path.insert(0, _LibraryFinder())
    for name in imported:
        _PATCHES[name](sys.modules[name])
