"""The jobs of learner_traffic.py, and their seeded tables.

Everything that determines the size of a model (features, distinct values, event times, users, items and vertices) has
a fixed range, which the default number of rows already covers.
"""

import dataclasses
from collections.abc import Callable

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.random import Generator

WEIGHTS = np.array([1, -0.7, 0.4, 0.2], dtype=np.float32)
ITERATIONS = 5
USERS, ITEMS, VERTICES = 2_000, 500, 2_000


def draw_points(random: Generator, rows: int) -> dict:
    return {f"x{index}": random.standard_normal(rows, dtype=np.float32) for index in range(len(WEIGHTS))}


def draw_regression(random: Generator, rows: int) -> dict:
    columns = draw_points(random, rows)
    return columns | {"label": WEIGHTS @ np.array(list(columns.values())) + random.logistic(size=rows)}


def draw_binary(random: Generator, rows: int) -> dict:
    columns = draw_regression(random, rows)
    return columns | {"label": (columns["label"] > 0).astype(np.int8)}


def draw_multiclass(random: Generator, rows: int) -> dict:
    columns = draw_regression(random, rows)
    return columns | {"label": np.digitize(columns["label"], [-1, 1]).astype(np.int8)}


def draw_monotone(random: Generator, rows: int) -> dict:
    x = random.integers(256, size=rows) / 256
    return {"x0": x, "label": x + random.normal(0, 0.1, rows)}


def draw_survival(random: Generator, rows: int) -> dict:
    columns = draw_regression(random, rows)
    event, censoring = np.ceil(30 * np.exp(columns["label"] / 2)), random.integers(1, 101, rows)
    return columns | {"label": np.minimum(event, censoring), "event": event <= censoring}


def draw_counts(random: Generator, rows: int) -> dict:
    topic = random.integers(2, size=rows)
    return {f"x{term}": random.poisson(np.where(topic == term % 2, 3, 0.1)).astype(np.int32) for term in range(6)}


def draw_ratings(random: Generator, rows: int) -> dict:
    user, item = random.integers(USERS, size=rows), random.integers(ITEMS, size=rows)
    return {"user": user, "item": item, "label": 3 + np.sin(user) * np.cos(item) + random.normal(0, 0.5, rows)}


def draw_edges(random: Generator, rows: int) -> dict:
    """Draws a graph in which nine of ten edges join two even or two odd vertices."""
    source = random.integers(VERTICES, size=rows)
    distance = 2 * random.integers(1, VERTICES // 2, rows) + (random.random(rows) < 0.1)
    return {"source": source, "destination": (source + distance) % VERTICES}


def draw_transactions(random: Generator, rows: int, separator: str) -> dict:
    """Draws two of four frequent items and two of many rare items for each row.

    The frequent patterns are the same at every size, while the number of distinct rows grows.
    """
    frequent, rare = random.integers(4, size=(2, rows)), random.integers(4, ITEMS, (2, rows))
    items = [pa.array(column).cast(pa.string()) for column in (*frequent, *rare)]
    return {"items": pc.binary_join_element_wise(*items, separator)}


def draw_baskets(random: Generator, rows: int) -> dict:
    return draw_transactions(random, rows, ",")


def draw_sequences(random: Generator, rows: int) -> dict:
    return draw_transactions(random, rows, ";")


@dataclasses.dataclass(frozen=True)
class LearnerJob:
    draw: Callable[[Generator, int], dict]
    # The `columns` section of the job file, and the `train` section without `algorithm`.
    columns: dict
    train: dict


TARGET = {"target": "label"}
SURVIVAL = TARGET | {"event": "event"}
FEW_ITERATIONS = {"max_iterations": ITERATIONS}

LEARNERS = {
    "als": LearnerJob(draw_ratings, TARGET | {"user": "user", "item": "item"}, {"rank": 4, "epochs": ITERATIONS}),
    "generalized_linear_model": LearnerJob(
        draw_binary, TARGET, FEW_ITERATIONS | {"family": "binomial", "link": "probit"}
    ),
    "naive_bayes": LearnerJob(draw_multiclass, TARGET, {"task": "multiclass", "model_type": "gaussian"}),
    "linear_svm": LearnerJob(draw_binary, TARGET, FEW_ITERATIONS),
    "one_vs_rest": LearnerJob(
        draw_multiclass, TARGET, {"classifier": {"algorithm": "logistic_regression"} | FEW_ITERATIONS}
    ),
    "huber_regression": LearnerJob(draw_regression, TARGET, FEW_ITERATIONS),
    "quantile_regression": LearnerJob(draw_regression, TARGET, FEW_ITERATIONS),
    "isotonic_regression": LearnerJob(draw_monotone, TARGET, {}),
    "factorization_machine": LearnerJob(
        draw_regression, TARGET, {"task": "regression", "rank": 4, "epochs": ITERATIONS}
    ),
    "aft": LearnerJob(draw_survival, SURVIVAL, FEW_ITERATIONS),
    "cox": LearnerJob(draw_survival, SURVIVAL, FEW_ITERATIONS),
    "gaussian_mixture": LearnerJob(draw_points, {}, FEW_ITERATIONS | {"k": 3, "tolerance": 0}),
    "bisecting_kmeans": LearnerJob(draw_points, {}, FEW_ITERATIONS | {"k": 4}),
    "lda": LearnerJob(draw_counts, {}, {"k": 2, "epochs": 2}),
    "fp_growth": LearnerJob(draw_baskets, {"items": "items"}, {"min_support": 0.03}),
    "prefix_span": LearnerJob(draw_sequences, {"items": "items"}, {"min_support": 0.03}),
    "power_iteration_clustering": LearnerJob(
        draw_edges, {"source": "source", "destination": "destination"}, FEW_ITERATIONS | {"k": 2}
    ),
    # Trees are left out of the search, because they grow with the rows.
    "auto": LearnerJob(draw_regression, TARGET, {"algorithms": ["linear"], "trials": 2}),
}
