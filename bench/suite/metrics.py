"""The peers' test metrics, in NumPy because scikit-learn's input validation would add to their time."""

import numpy as np
from datasets import Array

TOP_K = 10
PERCENTILE = 90


def auc(labels: Array, scores: Array) -> float:
    """Returns the area under the ROC curve. Ties count as one half."""
    negative, positive = np.sort(scores[labels == 0]), np.sort(scores[labels == 1])
    ranks = np.searchsorted(negative, positive, "left") + np.searchsorted(negative, positive, "right")
    return float(ranks.mean() / (2 * len(negative)))


def log_loss(labels: Array, probabilities: Array) -> float:
    return float(-np.log(probabilities[np.arange(len(labels)), labels]).mean(dtype=np.float64))


def sse(_labels: Array, squared_distances: Array) -> float:
    return float(squared_distances.sum(dtype=np.float64))


def rmse(labels: Array, predictions: Array) -> float:
    return float(np.sqrt(np.square(labels - predictions).mean(dtype=np.float64)))


def mae(labels: Array, predictions: Array) -> float:
    return float(np.abs(labels - predictions).mean(dtype=np.float64))


def quantile_loss(labels: Array, predictions: Array) -> float:
    residuals = labels - predictions
    return float((residuals * (PERCENTILE / 100 - (residuals < 0))).mean(dtype=np.float64))


def log_likelihood(_labels: Array, log_densities: Array) -> float:
    return float(log_densities.mean(dtype=np.float64))


def perplexity(word_counts: Array, bounds: Array) -> float:
    """Returns the perplexity, given each document's length and the variational bound on its log-likelihood."""
    return float(np.exp(-bounds.sum() / word_counts.sum()))


def poisson_deviance(counts: Array, means: Array) -> float:
    return float(2 * (counts * np.log(np.maximum(counts, 1) / means) - counts + means).mean(dtype=np.float64))


def ndcg(relevant_counts: Array, hits: Array) -> float:
    """Returns the mean NDCG, given each user's number of relevant items and which recommendations are among them."""
    gains = 1 / np.log2(np.arange(TOP_K) + 2)
    return float((hits @ gains / gains.cumsum()[np.minimum(relevant_counts, TOP_K) - 1]).mean())


METRICS = {
    "auc": auc,
    "log_loss": log_loss,
    "sse": sse,
    "rmse": rmse,
    "mae": mae,
    f"quantile_loss@{PERCENTILE}": quantile_loss,
    "log_likelihood": log_likelihood,
    "perplexity": perplexity,
    "poisson_deviance": poisson_deviance,
    f"ndcg@{TOP_K}": ndcg,
}
