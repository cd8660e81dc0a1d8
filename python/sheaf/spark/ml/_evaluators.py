"""The evaluators of `pyspark.ml.evaluation`, as aggregate queries."""

from __future__ import annotations

import numpy as np
from pyspark.ml.linalg import VectorUDT
from pyspark.sql.types import ArrayType

from .._frame import Frame
from ._metrics import LABEL_METRICS, WEIGHTED_METRICS, Confusion, Curves, area_under, divide, measure_regression
from ._operator import EVALUATORS, Operator, register
from ._scalers import normalize
from ._sql import NAN, array, array_sum, constant_lookup, number
from ._training import read_features
from ._vectors import read_vector, vector_column


def read_score(op: Operator, frame: Frame, parameter: str) -> str:
    """Returns the score of the positive class, from a number or a vector."""
    column = op.column(frame, op[parameter])
    if not isinstance(column.type, VectorUDT):
        return op.present(frame, parameter)
    has_numbers = [block.kind for block in column.layout or ()][:2] == ["number", "number"]
    return column.parts[1] if has_numbers else f"ml_to_array({column.sql})[1]"


@register(EVALUATORS, "BinaryClassificationEvaluator")
def _evaluate_binary(op: Operator, frame: Frame) -> float:
    metric = op.choice("metricName", "areaUnderROC", "areaUnderPR")
    curves = Curves(op, frame, read_score(op, frame, "rawPredictionCol"), op["numBins"])
    return area_under(curves.roc() if metric == "areaUnderROC" else curves.pr())


@register(EVALUATORS, "RegressionEvaluator")
def _evaluate_regression(op: Operator, frame: Frame) -> float:
    metric = op.choice("metricName", "rmse", "mse", "r2", "mae", "var")
    return measure_regression(op, frame, op["throughOrigin"])[metric]


def _average(op: Operator, frame: Frame, value: str) -> float:
    return divide(*op.aggregate(frame, [f"sum({op.weight(frame)} * ({value}))", f"sum({op.weight(frame)})"]))


@register(EVALUATORS, "MulticlassClassificationEvaluator")
def _evaluate_multiclass(op: Operator, frame: Frame) -> float:
    by_label = {f"{name}ByLabel": name for name in LABEL_METRICS}
    metric = op.choice("metricName", "f1", "accuracy", "hammingLoss", "logLoss", *WEIGHTED_METRICS, *by_label)
    if metric == "logLoss":
        column = op.column(frame, op["probabilityCol"], VectorUDT, ArrayType)
        probabilities = f"ml_to_array({column.sql})" if isinstance(column.type, VectorUDT) else column.sql
        own = f"{probabilities}[int({op.present(frame, 'labelCol')})]"
        return _average(op, frame, f"-ln(least(greatest({own}, {number(op['eps'])}), {number(1 - op['eps'])}))")
    confusion = Confusion(op, frame)
    if metric in by_label:
        op.check(op["metricLabel"] in confusion.actual, f"no row has the label {op['metricLabel']}")
        return confusion.by_label(by_label[metric], op["beta"])[op["metricLabel"]]
    if metric in WEIGHTED_METRICS:
        return confusion.weighted(WEIGHTED_METRICS[metric], op["beta"])
    if metric == "f1":
        return confusion.weighted("fMeasure")
    return confusion.accuracy if metric == "accuracy" else 1 - confusion.accuracy


def _read_lists(op: Operator, frame: Frame) -> list[str]:
    return [op.column(frame, op[parameter], ArrayType).sql for parameter in ("predictionCol", "labelCol")]


@register(EVALUATORS, "MultilabelClassificationEvaluator")
def _evaluate_multilabel(op: Operator, frame: Frame) -> float:
    predicted, actual = _read_lists(op, frame)
    p, a, both = f"size({predicted})", f"size({actual})", f"size(array_intersect({predicted}, {actual}))"
    has_p, has_a = (f"int(array_contains({labels}, {number(op['metricLabel'])}))" for labels in (predicted, actual))
    formulas = {
        "subsetAccuracy": f"avg(int({predicted} = {actual}))",
        "accuracy": f"avg(coalesce(try_divide({both}, {p} + {a} - {both}), {NAN}))",
        "hammingLoss": f"avg({p} + {a} - 2 * {both}) / size(array_distinct(flatten(collect_set({actual}))))",
        "precision": f"avg(coalesce(try_divide({both}, {p}), 0D))",
        "recall": f"avg(coalesce(try_divide({both}, {a}), {NAN}))",
        "f1Measure": f"avg(coalesce(try_divide(2 * {both}, {p} + {a}), {NAN}))",
        "precisionByLabel": f"sum({has_p} * {has_a}) / greatest(sum({has_p}), 1)",
        "recallByLabel": f"sum({has_p} * {has_a}) / greatest(sum({has_a}), 1)",
        "f1MeasureByLabel": f"2 * sum({has_p} * {has_a}) / greatest(sum({has_p} + {has_a}), 1)",
        "microPrecision": f"coalesce(try_divide(sum({both}), sum({p})), {NAN})",
        "microRecall": f"coalesce(try_divide(sum({both}), sum({a})), {NAN})",
        "microF1Measure": f"coalesce(try_divide(2 * sum({both}), sum({p} + {a})), {NAN})",
    }
    return float(op.aggregate(frame, [formulas[op.choice("metricName", *formulas)]])[0])


@register(EVALUATORS, "RankingEvaluator")
def _evaluate_ranking(op: Operator, frame: Frame) -> float:
    names = ("meanAveragePrecision", "meanAveragePrecisionAtK", "precisionAtK", "ndcgAtK", "recallAtK")
    metric = op.choice("metricName", *names)
    predicted, actual = _read_lists(op, frame)
    k = op["k"]
    op.check(k > 0, "k must be positive")
    top = predicted if metric == "meanAveragePrecision" else f"slice({predicted}, 1, {k})"
    ranks = f"array_compact(transform({top}, (item, i) -> if(array_contains({actual}, item), i + 1, NULL)))"
    frame, (hits, relevant) = frame.compute([ranks, f"greatest(size(array_distinct({actual})), 1)"])
    precisions = array_sum(f"transform({hits}, (place, i) -> (i + 1) / place)")
    gain = array_sum("transform({}, place -> 1 / ln(place + 1))")
    formulas = {
        "meanAveragePrecision": f"{precisions} / {relevant}",
        "meanAveragePrecisionAtK": f"{precisions} / least({relevant}, {k})",
        "precisionAtK": f"size({hits}) / {k}",
        "ndcgAtK": f"{gain.format(hits)} / {gain.format(f'sequence(1, least({relevant}, {k}))')}",
        "recallAtK": f"size({hits}) / {relevant}",
    }
    return _average(op, frame, formulas[metric])


@register(EVALUATORS, "ClusteringEvaluator")
def _evaluate_silhouette(op: Operator, frame: Frame) -> float:
    """Computes the silhouette in linear time: a row's mean squared distance to a cluster follows from its moments."""
    op.choice("metricName", "silhouette")
    vector = read_features(op, frame)
    if op.choice("distanceMeasure", "squaredEuclidean", "cosine") == "cosine":
        # Between unit vectors, the squared distance is twice the cosine distance.
        frame, unit = normalize(vector.frame, vector.sql, 2)
        vector = read_vector(op, frame.with_columns(vector_column(op.uid, unit, vector.size)), op.uid)
    cluster, weight = op.present(frame, "predictionCol"), op.weight(frame)
    frame, (norm,) = vector.frame.compute([array_sum(f"transform({vector.sql}.values, x -> x * x)")])
    groups = op.query(frame, [cluster, f"sum({weight})", f"sum({weight} * {norm})"], "GROUP BY 1 ORDER BY 1")
    op.check(len(groups) > 1, "the number of clusters must be greater than one")
    sums = {found: np.zeros(vector.size) for found, _, _ in groups}
    entries, index, value = vector.entries()
    for found, element, total in op.query(entries, [cluster, index, f"sum({weight} * {value})"], "GROUP BY 1, 2"):
        sums[found][element] = total
    means = array(f"{norm} + {number(squares / w)} - 2 * {vector.dot(sums[c] / w)}" for c, w, squares in groups)
    position = constant_lookup({group[0]: index for index, group in enumerate(groups)}, cluster)
    size = constant_lookup({found: total for found, total, _ in groups}, cluster)
    frame, (means, position, size) = frame.compute([means, f"int({position})", size])
    own = f"try_divide({means}[{position}] * {size}, {size} - {weight})"
    frame, (a, b) = frame.compute([own, f"array_min(filter({means}, (x, i) -> i != {position}))"])
    return _average(op, frame, f"coalesce(try_divide({b} - {a}, greatest({a}, {b})), 0D)")
