"""Classification and regression metrics with Spark's definitions, which evaluators and summaries share."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property

from .._frame import Column, Frame
from ._operator import Operator
from ._sql import number


def _share(part: float, total: float) -> float:
    return part / total if total else 0.0


def divide(numerator: float, denominator: float) -> float:
    """Divides as Java does, without an error for zero."""
    return numerator / denominator if denominator else numerator * math.inf


def variance_ratio(weight: float, squared_weight: float) -> float:
    """Returns Bessel's correction, from the sum of the weights and that of their squares."""
    return weight**2 / (weight**2 - squared_weight) if weight**2 > squared_weight else 1.0


def f_measure(precision: float, recall: float, beta: float = 1.0) -> float:
    """Returns the weighted harmonic mean of precision and recall."""
    return _share((1 + beta**2) * precision * recall, beta**2 * precision + recall)


def area_under(curve: list[tuple[float, float]]) -> float:
    """Integrates by the trapezoidal rule."""
    return math.fsum((x2 - x1) * (y1 + y2) / 2 for (x1, y1), (x2, y2) in itertools.pairwise(curve))


@dataclass
class Curves:
    """The ROC and precision-recall curves of a score. As in Spark, `bins` merges neighboring scores."""

    op: Operator
    frame: Frame
    score: str
    bins: int = 1000

    @cached_property
    def points(self) -> list[tuple[float, float, float, float]]:
        """The threshold, false positive rate, recall and precision of each point."""
        inputs = [self.score, self.op.present(self.frame, "labelCol"), self.op.weight(self.frame)]
        frame, (score, label, weight) = self.frame.compute(inputs)
        sums = [Column(test, f"sum(if({label} {test} 0.5D, {weight}, 0D))") for test in (">", "<=")]
        frame = frame.aggregate([Column("score", score)], sums)
        score, positive, negative = (column.sql for column in frame.columns)
        width = f"greatest(count(*) OVER () DIV {self.bins}, 1)" if self.bins else "1"
        frame, (group,) = frame.compute([f"(row_number() OVER (ORDER BY {score} DESC) - 1) DIV {width}"])
        items = [f"min({score})", f"sum({positive})", f"sum({negative})"]
        rows = self.op.query(frame, items, f"GROUP BY {group} ORDER BY 1 DESC")
        self.op.check(rows, "the DataFrame has no rows")
        true, false = (list(itertools.accumulate(row[index] for row in rows)) for index in (1, 2))
        return [
            (row[0], _share(fp, false[-1]), _share(tp, true[-1]), tp / (tp + fp) if tp + fp else 1.0)
            for row, tp, fp in zip(rows, true, false, strict=True)
        ]

    def roc(self) -> list[tuple[float, float]]:
        """Returns the recall by false positive rate."""
        return [(0.0, 0.0), *((rate, recall) for _, rate, recall, _ in self.points), (1.0, 1.0)]

    def pr(self) -> list[tuple[float, float]]:
        """Returns the precision by recall."""
        return [(0.0, self.points[0][3]), *((recall, precision) for _, _, recall, precision in self.points)]


LABEL_METRICS = ("truePositiveRate", "falsePositiveRate", "precision", "recall", "fMeasure")
WEIGHTED_METRICS = {f"weighted{name[0].upper()}{name[1:]}": name for name in LABEL_METRICS}


class Confusion:
    """The margins and the diagonal of a confusion matrix."""

    def __init__(self, op: Operator, frame: Frame) -> None:
        self.actual: dict[float, float] = defaultdict(float)
        self.predicted: dict[float, float] = defaultdict(float)
        self.correct: dict[float, float] = defaultdict(float)
        frame, pair = frame.compute([op.present(frame, "labelCol"), op.present(frame, "predictionCol")])
        for label, found, weight in op.query(frame, [*pair, f"sum({op.weight(frame)})"], "GROUP BY 1, 2 ORDER BY 1, 2"):
            self.actual[label] += weight
            self.predicted[found] += weight
            self.correct[label] += weight if label == found else 0
        self.total = sum(self.actual.values())
        op.check(self.total, "the DataFrame has no rows")
        self.accuracy = sum(self.correct.values()) / self.total

    def by_label(self, metric: str, beta: float = 1.0) -> dict[float, float]:
        """Returns one of `LABEL_METRICS` for each label that occurs, in ascending order."""
        formulas: dict[str, Callable[[float, float, float], float]] = {
            "precision": lambda correct, actual, predicted: _share(correct, predicted),
            "recall": lambda correct, actual, predicted: divide(correct, actual),
            "falsePositiveRate": lambda correct, actual, predicted: divide(predicted - correct, self.total - actual),
            "fMeasure": lambda correct, actual, predicted: _share(
                (1 + beta**2) * correct, beta**2 * actual + predicted
            ),
        }
        formula = formulas["recall" if metric == "truePositiveRate" else metric]
        return {label: formula(self.correct[label], rows, self.predicted[label]) for label, rows in self.actual.items()}

    def weighted(self, metric: str, beta: float = 1.0) -> float:
        """Returns the mean of a metric over the labels, weighted by their rows."""
        return sum(value * self.actual[label] / self.total for label, value in self.by_label(metric, beta).items())


def measure_regression(op: Operator, frame: Frame, through_origin: bool) -> dict[str, float]:
    """Returns the metrics of `RegressionEvaluator`, and also `rows` and their total `weight`."""
    inputs = [op.present(frame, "labelCol"), op.present(frame, "predictionCol"), op.weight(frame)]
    frame, (y, f, w) = frame.compute(inputs)
    rows, weight, squares, total = op.aggregate(frame, ["count(*)", f"sum({w})", f"sum({w} * {w})", f"sum({w} * {y})"])
    mean = number(divide(total, weight))
    differences = [f"{y} - {f}", y if through_origin else f"{y} - {mean}", f"{f} - {mean}"]
    sums = op.aggregate(frame, [f"sum({w} * abs({y} - {f}))", *(f"sum({w} * ({d}) * ({d}))" for d in differences)])
    mae, mse, variance, explained = (divide(value, weight) for value in sums)
    if op.get("weightCol") and not through_origin:
        # Spark multiplies the sample variance by the total weight less one, which cancels only for unit weights.
        variance *= variance_ratio(weight, squares) * divide(weight - 1, weight)
    metrics = {"rmse": math.sqrt(mse), "mse": mse, "r2": 1 - divide(mse, variance), "mae": mae, "var": explained}
    return {**metrics, "rows": rows, "weight": weight}
