"""Spark's format of saved operators: parameters as JSON in `metadata`, and fitted values as Parquet in `data`."""

from __future__ import annotations

import warnings
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
from pyspark.ml.linalg import DenseVector, MatrixUDT, SparseVector, VectorUDT
from pyspark.ml.param import Param

from .._errors import AnalysisError, UnsupportedError
from ._assembly import PrincipalComponents
from ._categories import OneHotEncoding, StringIndex, VectorIndex
from ._numbers import Imputation
from ._operator import Model, Operator, find_client_class
from ._scalers import CenteringScaler, InverseDocumentFrequencies, RangeScaler
from ._spark_learners import SparkCenters, SparkLinear, SparkTrees
from ._statistics import Selection
from ._terms import Vocabulary
from ._word2vec import WordVectors

_TREES = ("DecisionTree", "RandomForest", "GBT")
_NON_FINITE_PARAMETERS = ("splits", "splitsArray", "missingValue", "p", "threshold", "thresholds", "maxDF")
"""In these, the strings `NaN`, `Inf` and `-Inf` are numbers."""


def load_from_spark(
    path: Path, metadata: Mapping[str, Any], op: Operator, is_model: bool
) -> tuple[Operator, Model | None]:
    """Reads a directory that Spark 3 or 4 has written for the class of `op`."""
    version = metadata["sparkVersion"]
    if version.partition(".")[0] not in ("3", "4"):
        # Among other differences, `HashingTF` of Spark 2 has another hash function.
        raise UnsupportedError(f"loading a {op.name} of Spark {version}", "load and save it with Spark 3 or 4")
    if is_model:
        estimator = op.java_class.removesuffix("Model").replace("Classification", "Classifier")
        estimator = estimator.replace("Regression", "Regressor") if op.name.startswith(_TREES) else estimator
        op = replace(op, java_class=estimator)
    op = replace(op, uid=metadata["uid"])
    model = _read_model(op, path, metadata) if is_model else None

    # A default is set only where it has changed since, because some parameters exclude each other.
    defaults = _decode_parameters(op, metadata["defaultParamMap"])
    changed = {name: value for name, value in defaults.items() if value != op.get(name)}
    given = _decode_parameters(op, metadata["paramMap"])
    for name in sorted(metadata["paramMap"].keys() - given.keys()):
        message = f"Sheaf ignores the parameter {name} of the saved {op.name}, because this PySpark client lacks it"
        warnings.warn(f"{message}; compare the results with those of Spark {version}", stacklevel=1)
    return op.with_params(changed | given), model


def _decode_parameters(op: Operator, saved: Mapping[str, Any]) -> dict[str, Any]:
    """Decodes the parameters that PySpark has. Its classic API leaves out the others too."""
    owner = find_client_class(op.java_class)
    return {
        name: _decode(name, value) for name, value in saved.items() if isinstance(getattr(owner, name, None), Param)
    }


def _decode(name: str, value: Any) -> Any:
    if isinstance(value, list):
        return [_decode(name, item) for item in value]
    if not isinstance(value, dict):
        return float(value) if name in _NON_FINITE_PARAMETERS else value
    if "numRows" in value:
        raise UnsupportedError(f"loading the parameter {name}", "clear it before Spark saves the model")
    return (
        DenseVector(value["values"])
        if value["type"]
        else SparseVector(value["size"], value["indices"], value["values"])
    )


def _read_rows(folder: Path) -> list[dict[str, Any]]:
    """Returns the rows of a folder, with vectors as lists and matrices as lists of rows."""
    rows = [row for file in sorted(folder.glob("part-*")) for row in pq.ParquetFile(file).read().to_pylist()]
    if not rows:
        raise AnalysisError(f"The saved model has no rows in {folder}. Copy its whole directory.", "PATH_NOT_FOUND")
    return [{name: _to_lists(value) for name, value in row.items()} for row in rows]


def _has_all_parts(folder: Path) -> bool:
    """Returns whether the files of a folder are numbered without gaps, and include all that have a checksum file."""
    names = sorted(file.name for file in folder.glob("part-*"))
    summed = {file.stem.removeprefix(".") for file in folder.glob(".part-*.crc")}
    return summed.issubset(names) and all(name.startswith(f"part-{at:05}") for at, name in enumerate(names))


def _to_lists(value: Any) -> Any:
    if not isinstance(value, dict) or "values" not in value:
        return value
    kind: Any = MatrixUDT() if "numRows" in value else VectorUDT()
    return kind.deserialize(tuple(value.values())).toArray().tolist()


def _read_model(op: Operator, path: Path, metadata: Mapping[str, Any]) -> Model:
    if op.name.startswith(_TREES):
        return _read_trees(op, path, metadata)

    def read(*names: str) -> list[Any]:
        row = _read_rows(path / "data")[0]
        return [row[name] for name in names]

    match op.name:
        case "StringIndexer":
            return StringIndex(*read("labelsArray"))
        case "OneHotEncoder":
            return OneHotEncoding(*read("categorySizes"))
        case "VectorIndexer":
            size, maps = read("numFeatures", "categoryMaps")
            values = {index: [value for value, _ in sorted(codes, key=lambda pair: pair[1])] for index, codes in maps}
            return VectorIndex([values.get(index, []) for index in range(size)])
        case "Imputer":
            return Imputation(_read_rows(path / "data")[0])
        case "StandardScaler":
            return CenteringScaler(*read("mean", "std"))
        case "RobustScaler":
            return CenteringScaler(*read("median", "range"))
        case "MinMaxScaler":
            return RangeScaler(*read("originalMin", "originalMax"))
        case "MaxAbsScaler":
            return RangeScaler(*read("maxAbs", "maxAbs"))
        case "IDF":
            return InverseDocumentFrequencies(*read("numDocs", "docFreq", "idf"))
        case "CountVectorizer":
            return Vocabulary(*read("vocabulary"))
        case "Word2Vec":
            op.check(_has_all_parts(path / "data"), f"{path} lacks some words; copy its whole directory")
            rows = _read_rows(path / "data")
            return WordVectors([row["word"] for row in rows], [row["vector"] for row in rows])
        case "PCA":
            matrix, explained = read("pc", "explainedVariance")
            return PrincipalComponents([list(column) for column in zip(*matrix, strict=True)], explained)
        case "ChiSqSelector" | "UnivariateFeatureSelector" | "VarianceThresholdSelector":
            return Selection(None, *read("selectedFeatures"))
        case "LogisticRegression":
            return SparkLinear(*read("numFeatures", "coefficientMatrix", "interceptVector"))
        case "LinearSVC" | "LinearRegression" | "GeneralizedLinearRegression":
            coefficients, intercept = read("coefficients", "intercept")
            return SparkLinear(len(coefficients), [coefficients], [intercept])
        case "NaiveBayes" if metadata["paramMap"].get("modelType", "multinomial") == "multinomial":
            theta, priors = read("theta", "pi")
            return SparkLinear(len(theta[0]), theta, priors)
        case "KMeans":
            centers = {row["clusterIdx"]: row["clusterCenter"] for row in _read_rows(path / "data")}
            return SparkCenters(len(centers[0]), [centers[index] for index in range(len(centers))])
    raise UnsupportedError(f"loading this {metadata['class']}, which Spark has saved", "fit the model again")


def _read_trees(op: Operator, path: Path, metadata: Mapping[str, Any]) -> Model:
    weights = {0: 1.0}
    if not op.name.startswith("DecisionTree"):
        weights = {tree: weight for tree, _, weight in (row.values() for row in _read_rows(path / "treesMetadata"))}
    nodes = defaultdict(list)
    for row in _read_rows(path / "data"):
        nodes[row.get("treeID", 0)].append(row.get("nodeData", row))
    trees = [sorted(nodes[tree], key=lambda node: node["id"]) for tree in range(metadata.get("numTrees", 1))]

    # The nodes are spread over several files.
    is_complete = all(
        [node["id"] for node in tree] == list(range(1 + 2 * sum(node["leftChild"] >= 0 for node in tree)))
        for tree in trees
    )
    op.check(is_complete and len(weights) == len(trees), f"{path} lacks some nodes; copy its whole directory")
    return SparkTrees(metadata["numFeatures"], trees, [weights[tree] for tree in range(len(trees))])
