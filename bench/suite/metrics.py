"""The peers' test metrics, in NumPy because scikit-learn's input validation would add to their time."""

import numpy as np
from datasets import Array


def auc(labels: Array, scores: Array) -> float:
    """Returns the area under the ROC curve. Ties count as one half."""
    negative, positive = np.sort(scores[labels == 0]), np.sort(scores[labels == 1])
    ranks = np.searchsorted(negative, positive, "left") + np.searchsorted(negative, positive, "right")
    return float(ranks.mean() / (2 * len(negative)))


def log_loss(labels: Array, probabilities: Array) -> float:
    return float(-np.log(probabilities[np.arange(len(labels)), labels]).mean(dtype=np.float64))


def sse(_labels: Array, squared_distances: Array) -> float:
    return float(squared_distances.sum(dtype=np.float64))


METRICS = {"auc": auc, "log_loss": log_loss, "sse": sse}
