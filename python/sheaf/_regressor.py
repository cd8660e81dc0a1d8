"""The scikit-learn interface of the regression learners."""

from __future__ import annotations

from typing import Any

import numpy as np

from ._estimator import Estimator, _numbers, _Samples
from ._inputs import Array, read_target


class Regressor(Estimator):
    """The base class of regressors."""

    kind = "regressor"

    def fit(
        self, X: Any, y: Any, sample_weight: Any = None, eval_set: Any = None, prediction_intervals: float | None = None
    ) -> Any:
        """Fits the regressor.

        Parameters
        ----------
        X
            The training rows, as a DataFrame, a 2-D array or a SciPy sparse matrix.
        y
            The target value of each row.
        sample_weight
            The non-negative weight of each row.
        eval_set
            One validation set, `[(X_valid, y_valid)]`, for early stopping and validation metrics.
        prediction_intervals
            The level of the intervals of `predict_interval`, such as 0.9. They are calibrated on `eval_set`, or else on
            a fifth of the rows, which is then not used for training.
        """
        params = self._resolve_params() | ({"task": "regression"} if self.has_task_parameter else {})
        train, valid = self._read_samples(X, y, sample_weight), self._read_eval_set(eval_set)

        def as_floats(samples: _Samples) -> _Samples:
            return _Samples(samples.matrix, np.asarray(samples.target, dtype=np.float64), samples.weights)

        self._fit(as_floats(train), valid and as_floats(valid), params, interval_level=prediction_intervals)
        return self

    def predict(self, X: Any) -> Array:
        """Returns the prediction for each row.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        return _numbers(self._scores(X), "prediction")

    def predict_interval(self, X: Any) -> Array:
        """Returns the lower and the upper bound of each row's prediction interval, with the shape `(n_samples, 2)`.

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        """
        scored = self._scores(X)
        if "prediction_lower" not in scored.column_names:
            raise ValueError(f"this {type(self).__name__} has no intervals; call fit(X, y, prediction_intervals=0.9)")
        return np.column_stack([_numbers(scored, "prediction_lower"), _numbers(scored, "prediction_upper")])

    def score(self, X: Any, y: Any, sample_weight: Any = None) -> float:
        """Returns the coefficient of determination, R².

        Parameters
        ----------
        X
            The rows to score, with the columns that `fit` received.
        y
            The true target value of each row.
        sample_weight
            The weight of each row in the score.
        """
        predicted = self.predict(X)
        truth = read_target(y, len(predicted), "score").astype(np.float64)
        mean = np.average(truth, weights=sample_weight)
        residual = np.average((truth - predicted) ** 2, weights=sample_weight)
        variance = np.average((truth - mean) ** 2, weights=sample_weight)
        return float(1 - residual / variance) if variance > 0 else float(residual == 0)
