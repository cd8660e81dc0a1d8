"""Describes the preprocessing of a fitted scikit-learn pipeline as steps on single columns.

`crates/model-interop/src/import/sklearn.rs` reads the description.
"""

from __future__ import annotations

import warnings
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
from scipy import sparse
from sklearn import preprocessing
from sklearn.compose import ColumnTransformer
from sklearn.feature_selection import SelectorMixin
from sklearn.impute import MissingIndicator, SimpleImputer
from sklearn.pipeline import FeatureUnion, Pipeline

from ._import_probes import InputHints, plain_value, value_text

_SCALERS = (preprocessing.StandardScaler, preprocessing.RobustScaler, preprocessing.MaxAbsScaler)
_ENCODERS = tuple(
    getattr(preprocessing, name)
    for name in ("OneHotEncoder", "OrdinalEncoder", "TargetEncoder")
    if hasattr(preprocessing, name)
)
# The number of categories that an encoder transforms at once, which bounds the size of a dense result.
_BATCH_ROWS = 1024


class UnsupportedStep(Exception):
    """A pipeline step cannot be exported. The message names the step."""


@dataclass(frozen=True)
class FeatureSpec:
    """A column inside a pipeline: the input that it comes from, and the steps that were applied to it."""

    input: int
    steps: tuple[Any, ...] = ()
    suffix: str | None = None

    def then(self, step: Any, suffix: str | None = None) -> FeatureSpec:
        return replace(self, steps=(*self.steps, step), suffix=suffix or self.suffix)


@dataclass
class FeatureMatrix:
    """The columns between two steps. Scalers and XGBoost treat a sparse matrix differently from a dense one."""

    features: list[FeatureSpec]
    is_sparse: bool = False


@dataclass
class EncoderOutput:
    """One output column of an encoder. All outputs for one input column share the list `categories`."""

    categories: list[Any]
    numbers: Any
    unseen: float | None
    missing: float | None
    strict: bool


@dataclass
class StepExporter:
    """Follows the input columns through the transformers of a pipeline."""

    # The type of each input that is not a number.
    types: dict[int, str] = field(default_factory=dict)
    hints: dict[int, InputHints] = field(default_factory=dict)

    def apply(self, step: Any, matrix: FeatureMatrix) -> FeatureMatrix:
        """Returns the output columns of a fitted transformer that is applied to `matrix`."""
        if step is None or isinstance(step, str):
            return FeatureMatrix([]) if step == "drop" else matrix
        if isinstance(step, Pipeline):
            for _, inner in step.steps:
                matrix = self.apply(inner, matrix)
            return matrix
        if isinstance(step, ColumnTransformer):
            return self._apply_column_transformer(step, matrix)
        if isinstance(step, FeatureUnion):
            parts = [_weigh(step, name, self.apply(inner, matrix)) for name, inner in step.transformer_list]
            return FeatureMatrix([one for part in parts for one in part.features], any(p.is_sparse for p in parts))
        if isinstance(step, _ENCODERS):
            return self._apply_encoder(step, matrix.features)
        if isinstance(step, preprocessing.FunctionTransformer) and step.func is None:
            return matrix
        if isinstance(step, SelectorMixin):
            return replace(matrix, features=[matrix.features[at] for at in step.get_support(indices=True)])
        if isinstance(step, SimpleImputer):
            return replace(matrix, features=self._apply_imputer(step, matrix.features))
        if isinstance(step, MissingIndicator):
            return replace(matrix, features=self._apply_indicator(step, matrix.features))
        if isinstance(step, (*_SCALERS, preprocessing.MinMaxScaler)):
            return replace(matrix, features=_apply_scaler(step, matrix))
        raise UnsupportedStep(type(step).__name__)

    def declare_categories(self, feature: FeatureSpec, categories: Any) -> list[Any]:
        """Records the type of an input from its categories, and returns those that are not missing values."""
        present = [plain_value(value) for value in categories if not _is_missing(value)]
        hints = self._declare_type(feature, present)
        if hints is None:
            # A computed column holds numbers, even if scikit-learn has booleans there.
            present = [int(value) if isinstance(value, bool) else value for value in present]
        elif present:
            hints.example = present[0]
        # scikit-learn treats None and NaN as two categories, and Sheaf has one missing value.
        missing = [value for value in categories if _is_missing(value)]
        if hints and missing and not feature.steps:
            hints.missing_marker = missing[-1]
        return present

    def _declare_type(self, feature: FeatureSpec, values: list[Any]) -> InputHints | None:
        """Records the type of an input whose values reach a step unchanged, and returns its hints in that case."""
        kinds = {type(value) for value in values}
        if not (kinds <= {int, float} or kinds in ({str}, {bool})):
            raise UnsupportedStep(f"categories of type {' and '.join(sorted(kind.__name__ for kind in kinds))}")
        if not all(isinstance(step, dict) and "fill" in step for step in feature.steps):
            return None
        if kinds in ({str}, {bool}):
            self.types[feature.input] = "utf8" if kinds == {str} else "bool"
        elif kinds == {int} and max(map(abs, values)) > 2**53:
            self.types[feature.input] = "int64"
        return self.hints.setdefault(feature.input, InputHints())

    def _apply_column_transformer(self, step: Any, matrix: FeatureMatrix) -> FeatureMatrix:
        features = []
        for name, inner, _ in step.transformers_:
            selected = [matrix.features[at] for at in step._transformer_to_input_indices[name]]
            if selected:
                features += _weigh(step, name, self.apply(inner, replace(matrix, features=selected))).features
        return FeatureMatrix(features, bool(step.sparse_output_))

    def _mark_missing(self, step: Any, feature: FeatureSpec) -> FeatureSpec:
        """Turns what an imputer treats as missing into missing values."""
        marker = plain_value(step.missing_values)
        hints = self.hints.setdefault(feature.input, InputHints())
        if _is_missing(marker):
            if marker is None and not feature.steps:
                hints.missing_marker = None
            return feature
        if not isinstance(marker, (int, float)):
            raise UnsupportedStep(f"{type(step).__name__}(missing_values={marker!r})")
        hints.special_values.append(marker)
        return feature.then({"missing_value": marker})

    def _apply_indicator(self, step: Any, features: list[FeatureSpec]) -> list[FeatureSpec]:
        return [self._mark_missing(step, features[at]).then("missing_indicator", "_missing") for at in step.features_]

    def _apply_imputer(self, step: Any, features: list[FeatureSpec]) -> list[FeatureSpec]:
        filled = []
        for feature, value in zip(features, step.statistics_, strict=True):
            # The imputer drops a column that had no values in training.
            if _is_missing(value):
                continue
            fill_type = np.dtype(getattr(step, "_fill_dtype", object))
            value = plain_value(fill_type.type(value) if fill_type.kind == "f" else value)
            hints = self._declare_type(feature, [value])
            if hints:
                hints.example = value
            filled.append(self._mark_missing(step, feature).then({"fill": value}))
        return filled + (self._apply_indicator(step.indicator_, features) if step.add_indicator else [])

    def _apply_encoder(self, step: Any, features: list[FeatureSpec]) -> FeatureMatrix:
        """Reads the encoder's tables off its own `transform`, which covers dropped and infrequent categories."""
        is_one_hot = isinstance(step, preprocessing.OneHotEncoder)
        encoded: list[FeatureSpec] = []
        for column, feature in enumerate(features):
            categories = self.declare_categories(feature, step.categories_[column])
            outputs = slice(len(encoded), len(encoded) + _count_outputs(step, column))
            marker = next((value for value in step.categories_[column][::-1] if _is_missing(value)), np.nan)
            known = _encode(step, column, categories, outputs) if categories else None
            unseen = _try_encode(step, column, _make_unseen(categories), outputs)
            missing = _try_encode(step, column, marker, outputs)
            for at in range(outputs.stop - outputs.start):
                numbers = sparse.csc_matrix((0, 1)) if known is None else known[:, [at]]
                output = EncoderOutput(categories, numbers, _pick(unseen, at), _pick(missing, at), unseen is None)
                suffix = f"_{at}" if outputs.stop - outputs.start > 1 else None
                if is_one_hot:
                    ones = [value_text(categories[row]) for row in numbers.nonzero()[0]]
                    suffix = f"={ones[0]}" if len(ones) == 1 else "=infrequent" if ones else "_missing"
                encoded.append(feature.then(output, suffix))
        return FeatureMatrix(encoded, is_one_hot and bool(getattr(step, "sparse_output", True)))


def describe_features(features: list[FeatureSpec]) -> list[dict[str, Any]]:
    """Returns the JSON form of the features."""
    listed: set[int] = set()

    def describe(step: Any) -> Any:
        if not isinstance(step, EncoderOutput):
            return step
        # Only one output for each encoded column lists all categories, so one-hot tables grow linearly.
        is_complete = id(step.categories) not in listed
        listed.add(id(step.categories))
        numbers = step.numbers.toarray().ravel()
        unseen = 0.0 if step.strict and not is_complete else step.unseen
        rows = range(len(numbers)) if is_complete or unseen is None else np.flatnonzero(numbers != unseen).tolist()
        pairs = [(step.categories[row], float(numbers[row])) for row in rows]
        strict = step.strict and is_complete
        return {"table": {"numbers": pairs, "unseen": unseen, "missing": step.missing, "strict": strict}}

    return [{"input": one.input, "suffix": one.suffix, "steps": list(map(describe, one.steps))} for one in features]


def _is_missing(value: Any) -> bool:
    return value is None or type(value).__name__ == "NAType" or bool(value != value)


def _scale(feature: FeatureSpec, shift: Any = 0.0, factor: Any = 1.0, divides: bool = False) -> FeatureSpec:
    if not (np.isfinite(shift) and np.isfinite(factor)):
        raise UnsupportedStep("a scaler for a column that had no values in training")
    return feature.then({"scale": {"shift": float(shift), "factor": float(factor), "divides": divides}})


def _weigh(step: Any, name: str, matrix: FeatureMatrix) -> FeatureMatrix:
    weight = (step.transformer_weights or {}).get(name)
    if weight is None:
        return matrix
    return replace(matrix, features=[_scale(feature, factor=weight) for feature in matrix.features])


def _apply_scaler(step: Any, matrix: FeatureMatrix) -> list[FeatureSpec]:
    """Reproduces the scaler's operations in the same order, because a rounding difference can change a tree's path."""
    if getattr(step, "clip", False):
        raise UnsupportedStep(f"{type(step).__name__}(clip=True)")
    count = len(matrix.features)
    if isinstance(step, preprocessing.MinMaxScaler):
        columns = zip(matrix.features, step.scale_, step.min_, strict=True)
        return [_scale(_scale(feature, factor=factor), shift=-offset) for feature, factor, offset in columns]
    shifts = step.mean_ if getattr(step, "with_mean", False) else getattr(step, "center_", None)
    factors = np.ones(count) if step.scale_ is None else 1.0 / step.scale_ if matrix.is_sparse else step.scale_
    columns = zip(matrix.features, np.zeros(count) if shifts is None else shifts, factors, strict=True)
    return [_scale(feature, shift, factor, divides=not matrix.is_sparse) for feature, shift, factor in columns]


def _count_outputs(encoder: Any, column: int) -> int:
    if isinstance(encoder, preprocessing.OneHotEncoder):
        return int(encoder._n_features_outs[column])
    return len(encoder.classes_) if getattr(encoder, "target_type_", None) == "multiclass" else 1


def _make_unseen(categories: list[Any]) -> Any:
    if categories and not isinstance(categories[0], str):
        return max(categories) * 2 + 2 if max(categories) >= 0 else 0
    return max(categories, default="", key=len) + "?"


def _encode(encoder: Any, column: int, values: list[Any], outputs: slice) -> Any:
    """Returns some of the encoder's outputs for these values of one column, as a sparse matrix."""
    blocks = []
    for start in range(0, len(values), _BATCH_ROWS):
        batch = values[start : start + _BATCH_ROWS]
        rows = np.empty((len(batch), len(encoder.categories_)), dtype=object)
        rows[:] = [categories[0] for categories in encoder.categories_]
        rows[:, column] = batch
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            result = encoder.transform(rows)
        result = result if sparse.issparse(result) else np.asarray(result, dtype=np.float64)
        blocks.append(sparse.csr_matrix(result)[:, outputs])
    return sparse.vstack(blocks).tocsc()


def _try_encode(encoder: Any, column: int, value: Any, outputs: slice) -> Any:
    """Returns the outputs for one value, or None if the encoder rejects it."""
    try:
        return _encode(encoder, column, [value], outputs).toarray()[0]
    except ValueError:
        return None


def _pick(outputs: Any, at: int) -> float | None:
    return None if outputs is None or np.isnan(outputs[at]) else float(outputs[at])
