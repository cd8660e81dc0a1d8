"""The base classes and exceptions of scikit-learn, with replacements for environments that do not have it."""

from __future__ import annotations

import importlib.util
from typing import TYPE_CHECKING

__all__ = ["BaseEstimator", "ClusterMixin", "DataConversionWarning", "NotFittedError", "TransformerMixin"]

if not TYPE_CHECKING and importlib.util.find_spec("sklearn") is not None:
    from sklearn.base import BaseEstimator, ClusterMixin, TransformerMixin
    from sklearn.exceptions import DataConversionWarning, NotFittedError
else:

    class BaseEstimator:
        """The base class of all estimators."""

    class ClusterMixin:
        """Marks a clustering estimator."""

    class TransformerMixin:
        """Marks an estimator that has `transform`."""

    class DataConversionWarning(UserWarning):
        """An input was converted to another shape."""

    class NotFittedError(ValueError, AttributeError):
        """An estimator was used before `fit`."""
