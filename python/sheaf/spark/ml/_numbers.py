"""Binning and imputation of numeric columns."""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass

from pyspark.ml.linalg import VectorUDT
from pyspark.sql.types import DoubleType, NumericType

from .._frame import Column, Frame
from ._operator import ESTIMATORS, TRANSFORMERS, Attributes, Model, Operator, register
from ._sql import array, fail, number
from ._vectors import declared_size, nominal, vector_column, with_values


@register(TRANSFORMERS, "Binarizer")
def _binarize(op: Operator, frame: Frame) -> Frame:
    outputs = []
    for (name, output), threshold in zip(op.column_pairs(), op.per_column("threshold", "thresholds"), strict=True):
        column = op.column(frame, name, NumericType, VectorUDT)
        test = f"if({{0}} > {number(threshold)} AND NOT isnan({{0}}), 1D, 0D)"
        if isinstance(column.type, VectorUDT):
            vector = column.sql if threshold >= 0 else f"ml_dense(ml_to_array({column.sql}))"
            binary = with_values(vector, f"transform({vector}.values, x -> {test.format('x')})")
            outputs.append(vector_column(output, f"ml_assemble({binary})", declared_size(column)))
        else:
            metadata = {"ml_attr": {"type": "binary", "name": output}}
            outputs.append(Column(output, test.format(column.sql), DoubleType(), metadata))
    return op.append(frame, *outputs)


def _search_bucket(value: str, splits: list[float], low: int, high: int) -> str:
    """Returns a binary search among the buckets from `low` up to, but excluding, `high`."""
    if high - low == 1:
        return number(low)
    middle = (low + high) // 2
    below, above = _search_bucket(value, splits, low, middle), _search_bucket(value, splits, middle, high)
    return f"if({value} < {number(splits[middle])}, {below}, {above})"


@register(TRANSFORMERS, "Bucketizer")
def _bucketize(op: Operator, frame: Frame) -> Frame:
    mode = op.choice("handleInvalid", "error", "skip", "keep")
    outputs = []
    for (name, output), splits in zip(op.column_pairs(), op.per_column("splits", "splitsArray"), strict=True):
        buckets = list(itertools.pairwise(splits))
        op.check(len(buckets) > 1 and all(a < b for a, b in buckets), f"needs 3 or more increasing splits: {splits}")
        value = op.double(frame, name)
        if mode == "skip":
            frame = frame.filter(f"{value} IS NOT NULL AND NOT isnan({value})")
        invalid = fail(f"Bucketizer: {name} contains {{}}. Set handleInvalid to keep or skip.", value)
        outside = fail(f"Bucketizer: {name} contains {{}}, which is outside [{splits[0]}, {splits[-1]}]", value)
        sql = (
            f"CASE WHEN isnan({value}) THEN {number(len(buckets)) if mode == 'keep' else invalid} "
            f"WHEN {value} < {number(splits[0])} OR {value} > {number(splits[-1])} THEN {outside} "
            f"WHEN {value} IS NOT NULL THEN {_search_bucket(value, splits, 0, len(buckets))} END"
        )
        labels = [f"{low}, {high}".replace("inf", "Infinity") for low, high in buckets]
        outputs.append(Column(output, sql, DoubleType(), nominal(output, labels)))
    return op.append(frame, *outputs)


@dataclass
class QuantileSplits(Model):
    """The result of `QuantileDiscretizer`, from which the client makes a `Bucketizer`."""

    splits: list[list[float]]

    def attributes(self, op: Operator) -> Attributes:
        return {"getSplits": self.splits[0], "getSplitsArray": self.splits}


@register(ESTIMATORS, "QuantileDiscretizer")
def _fit_quantile_discretizer(op: Operator, frame: Frame) -> Model:
    items = []
    for (name, _), buckets in zip(op.column_pairs(), op.per_column("numBuckets", "numBucketsArray"), strict=True):
        op.check(buckets >= 2, "numBuckets must be at least 2")
        probabilities = array(number(index / buckets) for index in range(1, buckets))
        items.append(f"percentile_approx(nanvl({op.double(frame, name)}, NULL), {probabilities})")
    quantiles = op.aggregate(frame, items)
    op.check(all(quantiles), "an input column has only null and NaN")
    return QuantileSplits([sorted({-math.inf, *own, math.inf}) for own in quantiles])


@dataclass
class Imputation(Model):
    """The model of `Imputer`, with the replacement for each input column."""

    surrogates: dict[str, float]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        outputs = []
        for name, output in op.column_pairs():
            op.check(name in self.surrogates, f"the model was not fitted on the column {name}")
            kind = op.column(frame, name).type
            assert kind is not None
            value = op.double(frame, name)
            is_missing = f"{value} IS NULL OR {value} = {number(op['missingValue'])}"
            filled = f"if({is_missing}, {number(self.surrogates[name])}, {value})"
            outputs.append(Column(output, f"CAST({filled} AS {kind.simpleString()})", kind))
        return frame.with_columns(*outputs)

    def attributes(self, op: Operator) -> Attributes:
        types = dict.fromkeys(self.surrogates, DoubleType())
        return {"surrogateDF": lambda: op.create_frame([list(self.surrogates.values())], **types)}


@register(ESTIMATORS, "Imputer")
def _fit_imputer(op: Operator, frame: Frame) -> Model:
    statistics = {"mean": "avg({})", "median": "percentile_approx({}, 0.5D)", "mode": "mode({})"}
    statistic = statistics[op.choice("strategy", *statistics)]
    names = [name for name, _ in op.column_pairs()]
    values = [f"nanvl(nullif({op.double(frame, name)}, {number(op['missingValue'])}), NULL)" for name in names]
    surrogates = dict(zip(names, op.aggregate(frame, map(statistic.format, values)), strict=True))
    for name, surrogate in surrogates.items():
        op.check(surrogate is not None, f"all values of {name} are null, NaN or missingValue")
    return Imputation(surrogates)
