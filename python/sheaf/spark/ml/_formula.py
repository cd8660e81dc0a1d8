"""`RFormula`, which is composed of the indexer, the encoder, interactions and the assembler."""

from __future__ import annotations

import itertools
import re
from dataclasses import dataclass, replace
from typing import Any

from pyspark.ml.linalg import VectorUDT
from pyspark.sql.types import BooleanType, DoubleType, NumericType, StringType

from .._errors import UnsupportedError
from .._frame import Column, Frame
from ._assembly import assemble_columns, interact
from ._categories import OneHotEncoding, StringIndex, order_labels
from ._operator import ESTIMATORS, Attributes, Model, Operator, register


@dataclass
class Formula(Model):
    """The model of `RFormula`. A term is a list of the columns that interact."""

    label: str
    terms: list[list[str]]
    has_intercept: bool
    categories: dict[str, list[str]]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        def stage(name: str, **params: Any) -> Operator:
            params.setdefault("handleInvalid", op["handleInvalid"])
            return replace(op, java_class=f"org.apache.spark.ml.feature.{name}", params=params)

        def rename_output(rows: Frame, name: str) -> Frame:
            return rows.with_columns(replace(rows.columns[-1], name=name))

        rows = frame
        has_label = any(column.is_named(self.label) for column in frame.columns)
        for name, labels in self.categories.items():
            if has_label or name != self.label:
                indexer = stage("StringIndexer", inputCol=name, outputCol=f"{name} index")
                rows = rename_output(StringIndex([labels]).transform(indexer, rows), name)
        for term in filter(lambda term: len(term) > 1, self.terms):
            rows = interact(stage("Interaction", inputCols=term, outputCol=":".join(term)), rows)
        names = [":".join(term) for term in self.terms]
        for position, name in enumerate(filter(self.categories.__contains__, names)):
            # Without an intercept, the first factor keeps its reference level.
            options = {"dropLast": self.has_intercept or position > 0, "handleInvalid": "error"}
            encoder = stage("OneHotEncoder", inputCol=name, outputCol=f"{name} vector", **options)
            size = len(rows.column(name).metadata["ml_attr"]["vals"])
            rows = rename_output(OneHotEncoding([size]).transform(encoder, rows), name)
        rows = assemble_columns(stage("VectorAssembler", inputCols=names, outputCol=op["featuresCol"]), rows)
        outputs = [rows.columns[-1]]
        has_output = any(column.is_named(op["labelCol"]) for column in frame.columns)
        if has_label and (self.label in self.categories or not has_output):
            label = rows.column(self.label)
            outputs.append(Column(op["labelCol"], f"double({label.sql})", DoubleType(), label.metadata))
        return op.append(replace(frame, step=rows.step), *outputs)

    def attributes(self, op: Operator) -> Attributes:
        terms = ",".join(term[0] if len(term) == 1 else f"{{{','.join(term)}}}" for term in self.terms)
        intercept = str(self.has_intercept).lower()
        text = f"ResolvedRFormula(label={self.label}, terms=[{terms}], hasIntercept={intercept})"
        return {"resolvedFormulaString": text}


def _expand_term(text: str, others: list[str]) -> list[list[str]]:
    """Expands `*`, `:` and the dot, which stands for each of `others`."""
    terms: list[list[str]] = []
    for factor in text.split("*"):
        choices = [others if name == "." else [name] for name in factor.split(":")]
        own = [list(names) for names in itertools.product(*choices)]
        terms += own + [left + right for left in terms for right in own]
    return [list(dict.fromkeys(term)) for term in terms]


@register(ESTIMATORS, "RFormula")
def _fit_formula(op: Operator, frame: Frame) -> Model:
    match = re.fullmatch(r"([\w.]*)~([-+*:.\w]+)", "".join(op["formula"].split()))
    if not match:
        raise UnsupportedError(f"the formula {op['formula']!r}", "use only names, 0, 1 and the operators ~ + - : * .")
    label = match[1]
    columns = [op.column(frame, column.name) for column in frame.columns if column.name != label]
    others = [c.name for c in columns if isinstance(c.type, NumericType | StringType | BooleanType | VectorUDT)]
    terms: dict[frozenset[str], list[str]] = {}
    has_intercept = True
    for sign, text in re.findall(r"([-+]?)([^-+]+)", match[2]):
        if text in ("0", "1"):
            has_intercept = (text == "1") != (sign == "-")
            continue
        for term in _expand_term(text, others):
            if sign == "-":
                terms.pop(frozenset(term), None)
            else:
                terms.setdefault(frozenset(term), term)
    strings = sorted({name for term in terms for name in term if isinstance(op.column(frame, name).type, StringType)})
    categories = dict(zip(strings, order_labels(op, frame, strings, "stringIndexerOrderType"), strict=True))
    has_label = len(columns) < len(frame.columns)
    if has_label and (op["forceIndexLabel"] or isinstance(op.column(frame, label).type, StringType)):
        (categories[label],) = order_labels(op.with_params({"order": "frequencyDesc"}), frame, [label], "order")
    return Formula(label, list(terms.values()), has_intercept, categories)
