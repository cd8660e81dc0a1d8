"""The scikit-learn interface of the learners. `fit` runs a job, and the other methods score with its model."""

from __future__ import annotations

import copy
import shutil
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from ._artifact import linear_terms
from ._cluster import session
from ._inputs import SPARSE_COLUMN, Array, FeatureLayout, FeatureMatrix, read_matrix, read_target, read_weights
from ._job import Job, Run
from ._model import EmbeddedModel, Model
from ._parameters import Parameterized
from ._program import InvalidJob
from ._sklearn import ClusterMixin, NotFittedError
from ._versions import VersionedPickle
from ._yaml import literal

_GLMS = ("generalized_linear_model", "linear_regression", "logistic_regression")
_LINEAR = (*_GLMS, "huber_regression", "linear_svm", "quantile_regression")
_FORESTS = ("decision_tree", "extra_trees", "random_forest")

_DENSE_DEFAULTS = {"l2": 0, "standardization": True, "tolerance": 1e-9}
"""The defaults of the `_GLMS` for dense columns. A sparse `X` must give the same model as a dense one."""

_VALIDATION_FRACTION = 0.1
"""The fraction of the rows that early stopping holds out if there is no `eval_set`."""

_CALIBRATION_FRACTION = 0.2
"""The fraction of the rows that is held out for prediction intervals if there is no `eval_set`."""

_DEFAULT_CLUSTERS = 8


class InvalidFit(InvalidJob, ValueError):
    """Sheaf rejected the parameters or the data of an estimator. scikit-learn expects a `ValueError`."""


@dataclass(frozen=True)
class _Samples:
    """The validated arguments of `fit`, or its `eval_set`."""

    matrix: FeatureMatrix
    target: Array | None = None
    weights: Array | None = None


class Estimator(VersionedPickle, Parameterized):
    """The base class of all estimators. Parameters that are `None` take Sheaf's default.

    Each `fit` runs a job on the default cluster, and returns the estimator.

    Attributes
    ----------
    model_ : Model
        The fitted model, which `model_.publish(name)` adds to the registry.
    run_ : Run
        The training job. `run_.metrics.validation` has the validation metrics, if there was a validation set.
    n_iter_ : int
        The number of iterations. After early stopping, it is the number of rounds that were kept.
    n_features_in_ : int
        The number of columns of `X`.
    feature_names_in_ : ndarray
        The column names of `X`, if it had names.
    """

    algorithm: ClassVar[str]
    """The name of the learner in job files."""

    says_task: ClassVar[bool]
    """The former name of `has_task_parameter`. The generated classes set it."""

    kind: ClassVar[str | None] = None

    _takes_text: ClassVar[bool]
    _takes_missing: ClassVar[bool]
    _takes_sparse: ClassVar[bool] = True

    model_: Model
    run_: Run

    @property
    def has_task_parameter(self) -> bool:
        """Whether the learner has a `task` parameter, which `fit` sets from the estimator type and from `y`."""
        return self.says_task

    @property
    def _takes_counts(self) -> bool:
        """Whether the learner rejects negative features."""
        return False

    def __sklearn_is_fitted__(self) -> bool:
        return "model_" in vars(self)

    def __sklearn_tags__(self) -> Any:
        from sklearn.utils import ClassifierTags, InputTags, RegressorTags, Tags, TargetTags

        has_steps = bool(getattr(self, "features", None))
        return Tags(
            estimator_type=self.kind,
            target_tags=TargetTags(required=self.kind in ("classifier", "regressor")),
            classifier_tags=ClassifierTags() if self.kind == "classifier" else None,
            regressor_tags=RegressorTags() if self.kind == "regressor" else None,
            input_tags=InputTags(
                sparse=self._takes_sparse,
                allow_nan=self._takes_missing or has_steps,
                positive_only=self._takes_counts and not has_steps,
            ),
        )

    @property
    def _estimator_type(self) -> str | None:
        """The estimator type for scikit-learn before version 1.6."""
        return self.kind

    def __getstate__(self) -> dict[str, Any]:
        """Embeds the model, so that the pickle does not depend on the local store."""
        state = super().__getstate__()
        if "model_" in state:
            state["model_"] = EmbeddedModel(self.model_._exported())
            state["run_"] = copy.copy(self.run_)
            state["run_"]._model = state["model_"]
        return state

    def _check_fitted(self) -> None:
        if not self.__sklearn_is_fitted__():
            raise NotFittedError(f"this {type(self).__name__} is not fitted yet; call fit() first")

    def _to_learner(self, find_classification_task: Callable[[], str]) -> tuple[dict[str, Any], int | None]:
        """Returns the `train` section of a job, and the job's seed if the learner has no seed of its own."""
        params = self._resolve_params()
        seed = None if "seed" in self._names() else params.pop("seed", None)
        learner = {"algorithm": self.algorithm}
        if self.has_task_parameter:
            learner["task"] = find_classification_task() if self.kind == "classifier" else "regression"
        if isinstance(params.get("class_weight"), Mapping):
            params["class_weight"] = {_label_text(label): weight for label, weight in params["class_weight"].items()}
        return learner | params, seed

    def _read_samples(self, X: Any, y: Any, sample_weight: Any) -> _Samples:
        owner, matrix = type(self).__name__, read_matrix(X)
        rows = matrix.shape[0]
        if rows == 0:
            raise ValueError(f"X has 0 samples, but {owner} needs at least 1")
        target = read_target(y, rows, owner) if self.kind in ("classifier", "regressor") else None
        return _Samples(matrix, target, read_weights(sample_weight, rows))

    def _read_eval_set(self, eval_set: Any) -> _Samples | None:
        if eval_set is None:
            return None
        pairs = eval_set if isinstance(eval_set, list) else [eval_set]
        if len(pairs) != 1 or not isinstance(pairs[0], (tuple, list)) or len(pairs[0]) != 2:
            raise ValueError("eval_set must hold exactly one validation set: eval_set=[(X_valid, y_valid)]")
        return self._read_samples(pairs[0][0], pairs[0][1], None)

    def _fit(
        self,
        train: _Samples,
        valid: _Samples | None,
        params: dict[str, Any],
        positive: Any = None,
        interval_level: float | None = None,
    ) -> None:
        """Runs the training job. `params` are resolved parameters, and include the feature steps and the seed."""
        steps = params.pop("features", None)
        if train.matrix.is_sparse and not self._takes_sparse:
            raise TypeError(f"{type(self).__name__} does not support a sparse X; pass X.toarray() instead")
        if self._takes_counts and not steps and train.matrix.has_negative_values():
            raise ValueError(f"Negative values in data passed to {self!r}, which needs counts or frequencies")
        layout = FeatureLayout.infer(
            train.matrix,
            has_constraints=bool(params.get("monotone") or params.get("interactions")),
            takes_missing=self._takes_missing,
            has_steps=bool(steps),
        )
        if layout.is_sparse:
            steps = [{"sparse_vector": {"columns": SPARSE_COLUMN, "size": len(layout.names)}}]
            params = _DENSE_DEFAULTS | params if self.algorithm in _GLMS else params
        elif layout.categories and not steps and not self._takes_text:
            steps = [{"one_hot": "*"}]

        target, weight, segment = (_unused_name(name, layout) for name in ("target", "sample_weight", "segment"))
        columns = {
            "target": None if train.target is None else target,
            "weight": None if train.weights is None else weight,
            "positive": literal(positive),
            "categorical": [literal(name) for name, kind in layout.categories.items() if kind == pa.int64()] or None,
        }
        split: dict[str, Any] | None = None
        if valid is not None:
            split = {"by": "column", "column": segment}
        elif interval_level:
            split = {"by": "random", "test": 0, "validation": _CALIBRATION_FRACTION}
        elif params.get("early_stopping"):
            by = "stratified" if self.kind == "classifier" else "random"
            split = {"by": by, "test": 0, "validation": _VALIDATION_FRACTION}
        sections = {
            "seed": params.get("seed") if "seed" in self._names() else params.pop("seed", None),
            "columns": _without_none(columns),
            "split": split,
            "features": steps or None,
            "train": {"algorithm": self.algorithm, **params},
            "evaluate": None if interval_level is None else {"prediction_intervals": interval_level},
        }

        def blocks() -> Iterator[pa.Table]:
            for name, samples in _without_none({"train": train, "validation": valid}).items():
                rows = samples.matrix.shape[0]
                weights = np.ones(rows) if samples.weights is None else samples.weights
                roles = {
                    target: samples.target,
                    weight: None if train.weights is None else weights,
                    segment: None if valid is None else np.full(rows, name),
                }
                # Dense and sparse rows are split into the same blocks, so that they get the same row ids.
                step = layout.block_rows(samples.matrix)
                for block in _with_columns(layout.blocks(samples.matrix, type(self).__name__), _without_none(roles)):
                    yield from (block.slice(start, step) for start in range(0, block.num_rows, step))

        self.run_ = self._run(blocks(), _without_none(sections))
        self.model_, self._layout = self.run_.model, layout
        self.n_features_in_ = len(layout.names)
        self.n_iter_ = int(self.run_.result["training"]["iterations"])
        vars(self).pop("feature_names_in_", None)
        if layout.has_names:
            self.feature_names_in_ = np.asarray(layout.names, dtype=object)

    def _run(self, blocks: Iterator[pa.Table], sections: Mapping[str, Any]) -> Run:
        folder = session().make_folder()
        try:
            _write_blocks(blocks, folder)
            job = Job({"name": self.algorithm}, tables={"rows": folder}, **sections)
            job._caller = f"{type(self).__name__}(...)"
            job._path_names[str(folder)] = "X"
            run = job.run(quiet=True)
            if run._result is None:
                # Ctrl-C has detached from the job, but the caller of `fit` has no way to reattach.
                run.cancel()
                raise KeyboardInterrupt
            return run
        except InvalidJob as error:
            raise InvalidFit(str(error)) from None
        finally:
            shutil.rmtree(folder, ignore_errors=True)

    def _scores(self, X: Any, margins: bool = False) -> pa.Table:
        self._check_fitted()
        blocks = self._layout.blocks(read_matrix(X), type(self).__name__)
        scored = pa.concat_tables([self.model_.scores(block, margins=margins) for block in blocks])
        if scored.column(0).null_count:
            row = scored.column(0).is_null().index(True).as_py()
            raise ValueError(f"row {row} of X has a NaN that no step in `features` imputes, so it has no prediction")
        return scored

    def _linear_terms(self, attribute: str) -> tuple[list[str], Array, Array]:
        """Returns the names of the terms, the coefficients with one row for each score, and the intercepts."""
        if self.algorithm not in _LINEAR:
            raise AttributeError(f"{type(self).__name__} has no {attribute}; only linear models have one")
        self._check_fitted()
        terms = linear_terms(self.model_._artifact)
        coefficients, intercepts = np.asarray(terms.coefficients), np.asarray(terms.intercepts)
        if terms.is_sparse:
            return self._layout.names if self._layout.is_sparse else terms.names, coefficients, intercepts
        names = self._layout.names if sorted(terms.names) == sorted(self._layout.names) else sorted(terms.names)
        position = {name: at for at, name in enumerate(terms.names)}
        return names, coefficients[:, [position[name] for name in names]], intercepts

    @property
    def coef_(self) -> Array:
        """The coefficients of a linear model: `(n_features,)`, or `(n_classes, n_features)` for 3 or more classes.

        For two classes, scikit-learn's `LogisticRegression` has the shape `(1, n_features)` instead.
        """
        coefficients = self._linear_terms("coef_")[1]
        return np.asarray(coefficients[0] if len(coefficients) == 1 else coefficients)

    @property
    def coef_names_(self) -> Array:
        """The feature name of each coefficient: the columns of `X`, or the outputs of the feature steps."""
        return np.asarray(self._linear_terms("coef_names_")[0], dtype=object)

    @property
    def intercept_(self) -> Any:
        """The intercept of a linear model: a float, or `(n_classes,)` for three or more classes.

        For two classes, scikit-learn's `LogisticRegression` has the shape `(1,)` instead.
        """
        intercepts = self._linear_terms("intercept_")[2]
        return float(intercepts[0]) if len(intercepts) == 1 else intercepts

    @property
    def feature_importances_(self) -> Array:
        """Each column's fraction of the total split gain of a decision tree, a forest or gradient boosting."""
        if self.algorithm not in (*_FORESTS, "gradient_boosting"):
            raise AttributeError(f"{type(self).__name__} has no feature_importances_; only supervised trees have them")
        self._check_fitted()
        gains = {name: one["gain"] for name, one in self.model_.record["importances"].items()}
        names = self._layout.model_names
        derived = sorted(set(gains) - set(names))
        if derived:
            raise AttributeError(f"the feature {derived[0]!r} is not a column of X; use model_.importances instead")
        values = np.asarray([gains.get(name, 0.0) for name in names])
        return np.asarray(values / values.sum()) if values.any() else values


class Classifier(Estimator):
    """The base class of classifiers.

    Attributes
    ----------
    classes_ : ndarray
        The distinct labels of `y`, in sorted order.
    """

    kind = "classifier"
    classes_: Array

    def fit(self, X: Any, y: Any, sample_weight: Any = None, eval_set: Any = None) -> Any:
        """Fits the classifier.

        Parameters
        ----------
        X
            The training rows, as a DataFrame, a 2-D array or a SciPy sparse matrix.
        y
            The class label of each row.
        sample_weight
            The non-negative weight of each row.
        eval_set
            One validation set, `[(X_valid, y_valid)]`, for early stopping and validation metrics.
        """
        params = self._resolve_params()
        train, valid = self._read_samples(X, y, sample_weight), self._read_eval_set(eval_set)
        classes = _find_classes(train)
        labels = _portable_labels(classes)
        if self.has_task_parameter:
            params["task"] = "binary" if len(classes) == 2 else "multiclass"
        if isinstance(params.get("class_weight"), Mapping):
            params["class_weight"] = _weights_by_label(params["class_weight"], classes, labels)

        def relabel(samples: _Samples) -> _Samples:
            assert samples.target is not None
            unknown = ~np.isin(samples.target, classes)
            if unknown.any():
                raise ValueError(f"eval_set has the class {samples.target[unknown].tolist()[0]!r}, which is not in y")
            return _Samples(samples.matrix, labels[np.searchsorted(classes, samples.target)], samples.weights)

        # `one_vs_rest` has no binary task, and trains a multiclass model even for two classes.
        positive = labels.tolist()[1] if params.get("task") == "binary" else None
        self._fit(relabel(train), valid and relabel(valid), params, positive)
        self.classes_, self._labels = classes, labels
        return self

    def _by_class(self, scored: pa.Table, prefix: str) -> Array:
        return np.column_stack([_numbers(scored, f"{prefix}_{_label_text(one)}") for one in self._labels.tolist()])

    def predict_proba(self, X: Any) -> Array:
        """Returns the probability of each class, in the order of `classes_`.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        scored = self._scores(X)
        if "probability" not in scored.column_names:
            return self._by_class(scored, "probability")
        positive = _numbers(scored, "probability")
        return np.column_stack([1 - positive, positive])

    def predict_log_proba(self, X: Any) -> Array:
        """Returns the logarithm of `predict_proba`.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        with np.errstate(divide="ignore"):
            return np.asarray(np.log(self.predict_proba(X)))

    def decision_function(self, X: Any) -> Array:
        """Returns the raw scores: `(n_samples,)` for two classes, where positive favors `classes_[1]`.

        For more classes the shape is `(n_samples, n_classes)`. The scores are logits, or the margins of an SVM.
        Single trees, forests and AutoML average probabilities and return those, minus 0.5 for two classes.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        if self.algorithm in (*_FORESTS, "auto"):
            probabilities = self.predict_proba(X)
            return probabilities[:, 1] - 0.5 if len(self.classes_) == 2 else probabilities
        scored = self._scores(X, margins=True)
        if "margin" in scored.column_names:
            return _numbers(scored, "margin")
        margins = self._by_class(scored, "margin")
        return (margins[:, 1] - margins[:, 0]) / 2 if len(self.classes_) == 2 else margins

    def predict(self, X: Any) -> Array:
        """Returns the most probable class of each row.

        A tie goes to the first class, as in scikit-learn. `Model.predict` and `sheaf serve` return the positive class
        instead.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        scores = self.decision_function(X)
        return np.asarray(self.classes_[(scores > 0).astype(np.intp) if scores.ndim == 1 else scores.argmax(axis=1)])

    def score(self, X: Any, y: Any, sample_weight: Any = None) -> float:
        """Returns the accuracy.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        y
            The true label of each row.
        sample_weight
            The weight of each row in the score.
        """
        predicted = self.predict(X)
        return float(np.average(predicted == read_target(y, len(predicted), "score"), weights=sample_weight))


class Clusterer(ClusterMixin, Estimator):
    """The base class of clustering estimators.

    Attributes
    ----------
    labels_ : ndarray
        The cluster of each training row.
    inertia_ : float
        The weighted sum of the squared distances of the training rows to their cluster centers.
    """

    kind = "clusterer"

    def fit(self, X: Any, y: Any = None, sample_weight: Any = None) -> Any:
        """Finds clusters among the rows of `X`.

        Parameters
        ----------
        X
            The training rows, as a DataFrame, a 2-D array or a SciPy sparse matrix.
        y
            Ignored; it exists for compatibility with scikit-learn.
        sample_weight
            The non-negative weight of each row.
        """
        params = self._resolve_params()
        train = self._read_samples(X, None, sample_weight)
        if "k" not in params:
            params["k"] = train.matrix.count_distinct_rows(limit=_DEFAULT_CLUSTERS)
        if isinstance(params["k"], int) and train.matrix.shape[0] < params["k"]:
            raise ValueError(f"X has too few rows for {params['k']} clusters: n_samples={train.matrix.shape[0]}")
        self._fit(train, None, params)
        self.labels_ = self.predict(X)
        self.inertia_ = float(self.run_.metrics["train"]["sse"])
        return self

    @property
    def cluster_centers_(self) -> Array:
        """The cluster centers, `(n_clusters, n_features)`. Columns changed by feature steps are sorted by name."""
        self._check_fitted()
        if self._layout.is_sparse:
            model = self.model_._artifact["model"]
            if "clusters" in model:
                return np.asarray(model["clusters"]["centres"])
            leaves = self.model_.table("tree").select(["cluster", "node"]).drop_null().sort_by("cluster")
            return np.asarray([model["hierarchy"]["nodes"][node]["center"] for node in leaves["node"].to_pylist()])
        centres = self.model_.record["centres"]
        names = self._layout.names if sorted(centres[0]) == sorted(self._layout.names) else sorted(centres[0])
        return np.asarray([[centre[name] for name in names] for centre in centres])

    def predict(self, X: Any) -> Array:
        """Returns the cluster of each row.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return _numbers(self._scores(X), "cluster")

    def fit_predict(self, X: Any, y: Any = None, sample_weight: Any = None) -> Array:
        """Fits the model and returns the cluster of each row.

        Parameters
        ----------
        X
            The training rows, as a DataFrame, a 2-D array or a SciPy sparse matrix.
        y
            Ignored; it exists for compatibility with scikit-learn.
        sample_weight
            The non-negative weight of each row.
        """
        return np.asarray(self.fit(X, sample_weight=sample_weight).labels_)


class OutlierDetector(Estimator):
    """The base class of outlier (anomaly) detectors."""

    kind = "outlier_detector"

    def fit(self, X: Any, y: Any = None, sample_weight: Any = None) -> Any:
        """Fits the model.

        Parameters
        ----------
        X
            The training rows, as a DataFrame, a 2-D array or a SciPy sparse matrix.
        y
            Ignored; it exists for compatibility with scikit-learn.
        sample_weight
            The weights of the rows, which must all be equal because rows are sampled uniformly.
        """
        params = self._resolve_params()
        train = self._read_samples(X, None, sample_weight)
        if train.matrix.shape[0] < 2:
            raise ValueError(f"X has 1 sample, but {type(self).__name__} needs at least 2")
        if train.weights is not None and (train.weights != train.weights[0]).any():
            raise ValueError(f"{type(self).__name__} does not support an unequal sample_weight; resample X instead")
        self._fit(_Samples(train.matrix), None, params)
        return self

    @property
    def offset_(self) -> float:
        """The value of `score_samples` below which a row is an anomaly: -0.5, unless `contamination` is set."""
        self._check_fitted()
        threshold = self.model_._artifact["model"]["isolation"].get("threshold")
        return -0.5 if threshold is None else -float(threshold)

    def score_samples(self, X: Any) -> Array:
        """Returns the negated anomaly score: the lower it is, the more anomalous the row.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return -_numbers(self._scores(X), "prediction")

    def decision_function(self, X: Any) -> Array:
        """Returns `score_samples` minus `offset_`, which is negative for anomalies.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return self.score_samples(X) - self.offset_

    def predict(self, X: Any) -> Array:
        """Returns -1 for anomalies and 1 for the other rows.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return np.where(self.decision_function(X) < 0, -1, 1)

    def fit_predict(self, X: Any, y: Any = None, sample_weight: Any = None) -> Array:
        """Fits the model and returns `predict(X)`.

        Parameters
        ----------
        X
            The training rows, as a DataFrame, a 2-D array or a SciPy sparse matrix.
        y
            Ignored; it exists for compatibility with scikit-learn.
        sample_weight
            The weights of the rows, which must all be equal because rows are sampled uniformly.
        """
        return np.asarray(self.fit(X, sample_weight=sample_weight).predict(X))


def _without_none(values: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}


def _numbers(scored: pa.Table, column: str) -> Array:
    """Returns a column as a writable array."""
    return np.array(scored[column].to_numpy())


def _unused_name(name: str, layout: FeatureLayout) -> str:
    while name in layout.names:
        name += "_"
    return name


def _with_columns(blocks: Iterator[pa.Table], columns: Mapping[str, Array]) -> Iterator[pa.Table]:
    start = 0
    for block in blocks:
        for name, values in columns.items():
            block = block.append_column(name, pa.array(values[start : start + block.num_rows]))
        start += block.num_rows
        yield block


def _write_blocks(blocks: Iterator[pa.Table], folder: Path) -> None:
    """Writes one Parquet file per block. A single writer would buffer about 1 KB per column and block until closed."""
    schema = None
    for number, block in enumerate(blocks):
        schema = block.schema if schema is None else schema
        try:
            typed = block if block.schema == schema else block.cast(schema)
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
            raise ValueError(f"the columns of eval_set must have the types that they have in X: {error}") from None
        pq.write_table(typed, folder / f"part-{number:08}.parquet")


def _find_classes(train: _Samples) -> Array:
    assert train.target is not None
    classes: Array = np.unique(train.target)
    if any(isinstance(label, float) and not label.is_integer() for label in classes.tolist()):
        raise ValueError("Unknown label type: continuous. y has non-integer values; use a regressor instead")
    weighted = classes if train.weights is None else np.unique(train.target[train.weights > 0])
    if len(weighted) < 2:
        raise ValueError(f"y needs at least two classes with a positive weight, but has one class: {weighted.tolist()}")
    return classes


def _portable_labels(classes: Array) -> Array:
    """Returns the labels that the model is trained on, in the order of `classes`.

    Strings, booleans and integers are used unchanged, so that a published model predicts the same labels as the
    estimator. Other classes, such as dates, are replaced by their index.
    """
    values = classes.tolist()
    if all(isinstance(value, str) for value in values):
        return classes.astype(object)
    if all(isinstance(value, bool) for value in values):
        return classes.astype(bool)
    if classes.dtype.kind in "iufO" and all(isinstance(value, (int, float)) and abs(value) < 2**63 for value in values):
        return classes.astype(np.int64)
    return np.arange(len(classes))


def _label_text(label: Any) -> str:
    return str(label).lower() if isinstance(label, bool) else str(label)


def _weights_by_label(weights: Mapping[Any, Any], classes: Array, labels: Array) -> dict[str, Any]:
    """Rewrites the keys of `class_weight` to the names that the model has for the classes."""
    names = [_label_text(label) for label in labels.tolist()]
    known = dict(zip(map(_label_text, classes.tolist()), names, strict=True)) | dict(zip(classes, names, strict=True))
    for key in weights:
        if key not in known:
            raise ValueError(f"class_weight has the key {key!r}, but the classes of y are {classes.tolist()}")
    return {known[key]: weight for key, weight in weights.items()}
