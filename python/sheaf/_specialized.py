"""Base classes of the estimators whose inputs, methods or fitted attributes are specific to one learner."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa

from ._estimator import Classifier, Estimator, _numbers, _Samples
from ._inputs import Array
from ._regressor import Regressor
from ._sklearn import TransformerMixin


class BayesClassifier(Classifier):
    """The base class of naive Bayes, whose valid inputs depend on its `model_type`."""

    model_type: str | None

    @property
    def _takes_counts(self) -> bool:
        return self.model_type in (None, "multinomial", "complement")

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        tags.classifier_tags.poor_score = self.model_type != "gaussian"
        return tags


class UnivariateRegressor(Regressor):
    """The base class of regressors with exactly one feature. `X` may also be a 1-D array."""

    def __sklearn_tags__(self) -> Any:
        tags = super().__sklearn_tags__()
        tags.input_tags.one_d_array, tags.input_tags.two_d_array = True, False
        return tags

    def _read_samples(self, X: Any, y: Any, sample_weight: Any) -> _Samples:
        return super()._read_samples(_as_column(X), y, sample_weight)

    def _scores(self, X: Any, margins: bool = False) -> pa.Table:
        return super()._scores(_as_column(X), margins)


class Mixture(Estimator):
    """The base class of mixture models. The fitted covariances are in `model_.table("covariances")`."""

    kind = "density_estimator"
    _takes_sparse = False

    def fit(self, X: Any, y: Any = None, sample_weight: Any = None) -> Any:
        """Fits the components to the rows of `X`.

        Parameters
        ----------
        X
            The training rows, as a DataFrame or a dense 2-D array.
        y
            Ignored; it exists for compatibility with scikit-learn.
        sample_weight
            The non-negative weight of each row.
        """
        self._fit(self._read_samples(X, None, sample_weight), None, {"k": 1} | self._resolve_params())
        return self

    @property
    def weights_(self) -> Array:
        """The weight of each component."""
        self._check_fitted()
        return _numbers(self.model_.table("components"), "weight")

    @property
    def means_(self) -> Array:
        """The means, `(n_components, n_features)`. Columns changed by feature steps are sorted by name."""
        return _pivot(self, "means", "component", "feature", "mean")

    def predict(self, X: Any) -> Array:
        """Returns the most probable component of each row.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return _numbers(self._scores(X), "cluster")

    def fit_predict(self, X: Any, y: Any = None, sample_weight: Any = None) -> Array:
        """Fits the model and returns `predict(X)`.

        Parameters
        ----------
        X
            The training rows, as a DataFrame or a dense 2-D array.
        y
            Ignored; it exists for compatibility with scikit-learn.
        sample_weight
            The non-negative weight of each row.
        """
        return np.asarray(self.fit(X, sample_weight=sample_weight).predict(X))

    def predict_proba(self, X: Any) -> Array:
        """Returns the posterior probability of each component, `(n_samples, n_components)`.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return _stack_columns(self._scores(X), "probability_")

    def score_samples(self, X: Any) -> Array:
        """Returns the log-likelihood of each row.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return _numbers(self._scores(X), "log_likelihood")

    def score(self, X: Any, y: Any = None) -> float:
        """Returns the mean log-likelihood.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        y
            Ignored; it exists for compatibility with scikit-learn.
        """
        return float(self.score_samples(X).mean())


class TopicModel(TransformerMixin, Estimator):
    """The base class of topic models, which transform term counts into topic proportions."""

    @property
    def _takes_counts(self) -> bool:
        return True

    def fit(self, X: Any, y: Any = None) -> Any:
        """Finds topics in the documents.

        Parameters
        ----------
        X
            The term counts, with a row for each document and a column for each term.
        y
            Ignored; it exists for compatibility with scikit-learn.
        """
        self._fit(self._read_samples(X, None, None), None, self._resolve_params())
        return self

    @property
    def components_(self) -> Array:
        """The pseudocounts of the terms, `(n_topics, n_features)`. Terms from feature steps are sorted by name."""
        return _pivot(self, "topic_terms", "topic", "term", "weight")

    def transform(self, X: Any) -> Array:
        """Returns the topic proportions of each document, `(n_samples, n_topics)`.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return _stack_columns(self._scores(X), "topic_")

    def fit_transform(self, X: Any, y: Any = None) -> Array:
        """Fits the model and returns `transform(X)`.

        Parameters
        ----------
        X
            The term counts, with a row for each document and a column for each term.
        y
            Ignored; it exists for compatibility with scikit-learn.
        """
        return np.asarray(self.fit(X).transform(X))

    def predict(self, X: Any) -> Array:
        """Returns the main topic of each document.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return np.asarray(self.transform(X).argmax(axis=1))


def _as_column(X: Any) -> Any:
    """Converts a 1-D array, series or list of numbers to a matrix with one column."""
    is_records = isinstance(X, (list, tuple)) and len(X) > 0 and isinstance(X[0], Mapping)
    return np.asarray(X)[:, None] if not is_records and len(np.shape(X)) == 1 else X


def _stack_columns(scored: pa.Table, prefix: str) -> Array:
    return np.column_stack([_numbers(scored, name) for name in scored.column_names if name.startswith(prefix)])


def _pivot(estimator: Estimator, name: str, index: str, feature: str, value: str) -> Array:
    """Converts a model table to a matrix with a row for each `index` and a column for each `feature`."""
    estimator._check_fitted()
    table = estimator.model_.table(name)
    rows, features = _numbers(table, index), table[feature].to_pylist()
    names = estimator._layout.model_names
    position = {one: at for at, one in enumerate(names if set(features) == set(names) else sorted(set(features)))}
    matrix = np.zeros((rows.max() + 1, len(position)))
    matrix[rows, [position[one] for one in features]] = _numbers(table, value)
    return matrix
