"""Adapters for XGBoost, LightGBM and scikit-learn models, which save a model to a file and score probe rows with it."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import numpy as np

from ._import_probes import InputHints, ProbeColumn, ProbeRows
from ._program import InvalidJob

# Relative tolerances for libraries that compute with 32-bit and with 64-bit floats.
_FLOAT32_TOLERANCE = 1e-5
_FLOAT64_TOLERANCE = 1e-7


class ModelSource:
    """A model object with the file that the program imports."""

    tolerance = _FLOAT64_TOLERANCE
    has_exact_thresholds = True

    def __init__(self, model: Any, file: Path, width: int, names: list[str] | None) -> None:
        self.model = model
        self.file = file
        self.width = width
        # The column names that the object was trained with, if it knows them.
        self.names = names
        # The column names to import it with, if its file has none.
        self.default_columns: list[str] = []
        self.classes = list(getattr(model, "classes_", []))
        self.missing: float | None = None
        self.hints: dict[int, InputHints] = {}

    def match_columns(self, available: list[str]) -> list[str]:
        """Returns the names of the model's inputs among the columns of sample rows."""
        return self.names or available

    def find_categories(self, categorical: dict[str, list[Any]]) -> dict[str, list[Any]]:
        """Returns the categories that the file lacks, given those of the pandas categoricals in sample rows."""
        return {}

    def explain_failure(self, cause: str) -> InvalidJob:
        """Returns the error for a model whose file the program rejects."""
        return InvalidJob(cause)

    def predict(self, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        return self._call("predict_proba" if self.classes else "predict", columns, rows)

    def predict_class(self, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        if not self.classes:
            return None
        numbers = {label: number for number, label in enumerate(self.classes)}
        labels = self._call("predict", columns, rows)
        # With `multi:softprob` and two classes, XGBoost's `predict` gives an indicator for each class.
        return np.argmax(labels, axis=1) if np.ndim(labels) == 2 else [numbers[label] for label in labels]

    def _call(self, method: str, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        """Calls a method of the object with the rows in a form that it takes."""
        raise NotImplementedError


class LightGBMSource(ModelSource):
    def __init__(self, model: Any, folder: Path) -> None:
        self._booster = getattr(model, "booster_", model)
        names = self._booster.feature_name()
        is_named = names != [f"Column_{at}" for at in range(len(names))]
        super().__init__(model, folder / "model.txt", len(names), names if is_named else None)
        self._booster.save_model(str(self.file))

    def match_columns(self, available: list[str]) -> list[str]:
        # LightGBM replaces the spaces in column names by underscores.
        original = {name.replace(" ", "_"): name for name in available}
        return [name if name in available else original.get(name, name) for name in self.names or available]

    def find_categories(self, categorical: dict[str, list[Any]]) -> dict[str, list[Any]]:
        lists = self._booster.pandas_categorical or []
        return dict(zip(categorical, lists, strict=True)) if len(lists) == len(categorical) else {}

    def _call(self, method: str, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        if _needs_frame(columns):
            return getattr(self.model, method)(_make_frame(columns, rows, self._booster.feature_name()))
        return getattr(self.model, method)(_make_code_matrix(columns, rows))


class XGBoostSource(ModelSource):
    tolerance = _FLOAT32_TOLERANCE

    def __init__(self, model: Any, folder: Path, missing: float | None) -> None:
        self._is_estimator = hasattr(model, "get_booster")
        self._booster = model.get_booster() if self._is_estimator else model
        names = self._booster.feature_names
        super().__init__(model, folder / "model.json", self._booster.num_features(), names and list(names))
        if not self._is_estimator and model.attr("scikit_learn") is not None:
            # A booster predicts with all its trees, even if it was loaded from the file of an estimator.
            model = model.copy()
            model.set_attr(scikit_learn=None)
        model.save_model(str(self.file))
        self._extra_missing = missing
        self._predicts_margins = _predicts_margins(self.model)
        if self._predicts_margins:
            self.classes = []
        own = getattr(model, "missing", None)
        self.missing = missing if missing is not None else None if own is None or np.isnan(own) else float(own)
        special = [self.missing] if self.missing is not None and np.isfinite(self.missing) else []
        self.hints = {at: InputHints(special_values=special) for at in range(self.width)}

    def find_categories(self, categorical: dict[str, list[Any]]) -> dict[str, list[Any]]:
        # Versions before 3.1 store no categories, and later ones garble those that are not ASCII.
        has_stored = re.search(rb'"enc":\s*\[\s*\{', self.file.read_bytes()) is not None
        return {
            name: values
            for name, values in categorical.items()
            if not has_stored or not all(str(value).isascii() for value in values)
        }

    def _call(self, method: str, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        import xgboost

        def call(data: Any) -> Any:
            if self._is_estimator:
                options = {"output_margin": True} if self._predicts_margins else {}
                return getattr(self.model, method)(data, validate_features=False, **options)
            types = self._booster.feature_types if isinstance(data, np.ndarray) else None
            matrix = xgboost.DMatrix(data, feature_types=types, enable_categorical=True)
            return self.model.predict(matrix, validate_features=False)

        if _needs_frame(columns) and self._extra_missing is None:
            try:
                return call(_make_frame(columns, rows, self.names or [column.name for column in columns]))
            except xgboost.core.XGBoostError:
                pass  # XGBoost takes unseen categories, and integer categories of another width, only as codes.
        matrix = _make_code_matrix(columns, rows)
        if self._extra_missing is not None:
            matrix[matrix.astype(np.float32) == np.float32(self._extra_missing)] = np.nan
        return call(matrix)


class SklearnSource(ModelSource):
    # The step that Sheaf cannot import directly, in which case the model is converted with skl2onnx.
    _unsupported_step: str | None = None

    def __init__(self, model: Any, folder: Path) -> None:
        from sklearn.utils.validation import check_is_fitted

        from ._sklearn_export import describe_model, split_pipeline
        from ._sklearn_steps import UnsupportedStep

        transformers, estimator = split_pipeline(model)
        check_is_fitted(estimator)
        first = next((step for step in transformers if hasattr(step, "n_features_in_")), estimator)
        if not hasattr(first, "n_features_in_"):
            raise InvalidJob(f"{type(first).__name__} cannot be imported because it has no `n_features_in_` attribute")
        names = [str(name) for name in getattr(first, "feature_names_in_", [])] or None
        super().__init__(model, folder / "model.json", first.n_features_in_, names)
        self.default_columns = names or (["X"] if self.width == 1 else [f"x{at}" for at in range(self.width)])
        self._predicts_margins = _predicts_margins(estimator)
        if self._predicts_margins:
            self.classes = []
        if hasattr(estimator, "get_booster"):
            self.tolerance = _FLOAT32_TOLERANCE
        try:
            description, self.hints = describe_model(model, self.default_columns, folder)
            self.file.write_text(json.dumps(description, allow_nan=False), encoding="utf-8")
        except UnsupportedStep as step:
            self._unsupported_step = str(step)
            self._write_onnx(folder / "model.onnx")

    def explain_failure(self, cause: str) -> InvalidJob:
        if self._unsupported_step is None:
            return InvalidJob(cause)
        first_line = cause.strip().partition("\n")[0][:300]
        return InvalidJob(
            f"{self._unsupported_step} cannot be imported\n"
            "  hint: trees, forests, boosting and linear models can be imported, after scalers, imputers, encoders "
            "and column selectors; apply other steps in SQL, and import the rest\n"
            f"  note: converting the model to ONNX did not help: {first_line}"
        )

    def _write_onnx(self, file: Path) -> None:
        try:
            import skl2onnx
        except ImportError:
            raise self.explain_failure("skl2onnx is not installed") from None
        try:
            graph = skl2onnx.to_onnx(self.model, np.zeros((1, self.width), dtype=np.float32))
        except Exception as error:  # The converters of skl2onnx raise exceptions of many types.
            raise self.explain_failure(str(error)) from error
        file.write_bytes(graph.SerializeToString())
        self.file, self.tolerance, self.has_exact_thresholds = file, 10 * _FLOAT32_TOLERANCE, False

    def _call(self, method: str, columns: list[ProbeColumn], rows: ProbeRows) -> Any:
        options = {"output_margin": True} if self._predicts_margins else {}
        if self.names or _needs_frame(columns):
            return getattr(self.model, method)(_make_frame(columns, rows, self.names or range(self.width)), **options)
        values = [_make_library_values(column, values) for column, values in zip(columns, rows, strict=True)]
        return getattr(self.model, method)(np.column_stack(values), **options)


def open_source(model: Any, folder: Path, missing: float | None) -> ModelSource:
    """Writes the file of a model object into `folder`."""
    libraries = {kind.__module__.partition(".")[0] for kind in type(model).__mro__}
    if "xgboost" in libraries:
        return XGBoostSource(model, folder, missing)
    if missing is not None:
        raise TypeError(f"`missing` applies only to XGBoost models, not to {type(model).__name__}")
    if "lightgbm" in libraries:
        return LightGBMSource(model, folder)
    if hasattr(model, "get_params"):
        return SklearnSource(model, folder)
    raise TypeError(f"expected an XGBoost, LightGBM or scikit-learn model or a file path, got {type(model).__name__}")


def _predicts_margins(estimator: Any) -> bool:
    """Returns whether an XGBoost estimator returns raw scores instead of probabilities."""
    return bool(getattr(estimator, "objective", None) == "binary:logitraw")


def _needs_frame(columns: list[ProbeColumn]) -> bool:
    """Returns whether the library can map the categories to codes itself, which checks the import's mapping."""
    return any(column.is_pandas_category for column in columns) and not any(column.is_given for column in columns)


def _make_codes(column: ProbeColumn, values: Any) -> Any:
    codes = {category: code for code, category in enumerate(column.categories)}
    return np.array([np.nan if value is None or value != value else codes.get(value, len(codes)) for value in values])


def _make_code_matrix(columns: list[ProbeColumn], rows: ProbeRows) -> Any:
    arrays = [
        _make_codes(column, values) if column.is_given or column.is_pandas_category else values
        for column, values in zip(columns, rows, strict=True)
    ]
    return np.column_stack([array.astype(np.float64) for array in arrays])


def _make_library_values(column: ProbeColumn, values: Any) -> Any:
    if column.is_given:
        return _make_codes(column, values).astype(np.float64)
    if values.dtype != object:
        return values
    return np.array([column.hints.missing_marker if value is None else value for value in values], dtype=object)


def _make_frame(columns: list[ProbeColumn], rows: ProbeRows, names: Any) -> Any:
    import pandas as pd

    data = {}
    for name, column, values in zip(names, columns, rows, strict=True):
        values = _make_library_values(column, values)
        if column.is_pandas_category:
            categories = list(dict.fromkeys([*column.categories, *values[~pd.isna(values)].tolist()]))
            data[name] = pd.Series(pd.Categorical(values, categories))
        elif column.type == "int64" and all(value != value or abs(value) <= 2**53 for value in values):
            data[name] = pd.Series(values.astype(np.float64))
        else:
            data[name] = pd.Series(values, dtype=values.dtype)
    return pd.DataFrame(data)
