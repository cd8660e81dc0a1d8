"""`FPGrowth` and `PrefixSpan`. Items reach the learners in hexadecimal, so that they may contain any separator."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pyspark.sql.types import ArrayType, AtomicType, DataType, DoubleType, LongType, StringType

from .._frame import Column, Frame
from ._lookup import attach, distinct_values
from ._operator import ESTIMATORS, HELPERS, Attributes, Model, Operator, register
from ._training import Trained, run_training

_STRINGS = ArrayType(StringType())
_MIN_SUPPORT = 1e-300
"""Spark accepts a support of zero, which means one occurrence."""


def _encode(items: str) -> str:
    return f"array_join(transform({items}, item -> concat('x', hex(string(item)))), ',')"


def _decode(items: list[str]) -> list[str]:
    return [bytes.fromhex(item[1:]).decode() for item in items]


def _check_itemset(op: Operator, kind: DataType | None) -> str:
    """Returns the SQL type of an itemset."""
    is_valid = isinstance(kind, ArrayType) and isinstance(kind.elementType, AtomicType)
    op.check(is_valid, "an itemset must be an array of strings or numbers")
    assert kind is not None
    return kind.simpleString()


def _cast(frame: Frame, kind: str, *names: str) -> Frame:
    return frame.with_columns(*(Column(name, f"CAST({frame.column(name).sql} AS {kind})") for name in names))


def _mine(op: Operator, frame: Frame, column: Column, text: str, **learner: Any) -> Trained:
    frame = frame.filter(f"{column.sql} IS NOT NULL")
    return run_training(op, frame, {"items": text}, columns={"items": "items"}, train=learner)


@dataclass
class Itemsets(Model):
    """The model of `FPGrowth`: the frequent itemsets with their counts, and the number of transactions."""

    itemsets: list[tuple[list[str], int]]
    transactions: int
    sql_type: str

    def _list_itemsets(self, op: Operator) -> Frame:
        return _cast(op.create_frame(self.itemsets, items=_STRINGS, freq=LongType()), self.sql_type, "items")

    def _list_rules(self, op: Operator) -> Frame:
        counts = {tuple(items): count for items, count in self.itemsets}
        minimum = op["minConfidence"]
        rules = []
        for items, count in self.itemsets:
            for item in items:
                others = [other for other in items if other != item]
                if others and (confidence := count / counts[tuple(others)]) >= minimum:
                    lift = confidence / (counts[item,] / self.transactions)
                    rules.append((others, [item], confidence, lift, count / self.transactions))
        measures = dict.fromkeys(("confidence", "lift", "support"), DoubleType())
        frame = op.create_frame(rules, antecedent=_STRINGS, consequent=_STRINGS, **measures)
        return _cast(frame, self.sql_type, "antecedent", "consequent")

    def transform(self, op: Operator, frame: Frame) -> Frame:
        items = op.column(frame, op["itemsCol"], ArrayType).sql
        rules = self._list_rules(op)
        antecedent, consequent = rules.columns[0].sql, f"{rules.columns[1].sql}[0]"
        baskets, basket = distinct_values(frame, items)
        baskets, _, item = baskets.explode(basket)
        applies = f"size(array_except({antecedent}, {basket})) = 0 AND NOT array_contains({basket}, {consequent})"
        matches = baskets.join(rules, f"{item} = {antecedent}[0]").filter(applies)
        suggestions = matches.aggregate([Column("basket", basket)], [Column("items", f"collect_set({consequent})")])
        frame, found = attach(frame, items, suggestions)
        return op.append(frame, Column(op["predictionCol"], f"coalesce({found}, array())"))

    def attributes(self, op: Operator) -> Attributes:
        return {"freqItemsets": lambda: self._list_itemsets(op), "associationRules": lambda: self._list_rules(op)}


@register(ESTIMATORS, "FPGrowth")
def _fit_fp_growth(op: Operator, frame: Frame) -> Model:
    column = op.column(frame, op["itemsCol"])
    sql_type = _check_itemset(op, column.type)
    support = op["minSupport"] or _MIN_SUPPORT
    trained = _mine(
        op, frame, column, _encode(column.sql), algorithm="fp_growth", min_support=support, min_confidence=1
    )
    rows = trained.stored.table("itemsets").to_pylist()
    # As in Spark, an itemset starts with its rarest item.
    ranks = {row["items"][0]: (-row["count"], row["items"][0]) for row in rows if len(row["items"]) == 1}
    for row in rows:
        row["items"].sort(key=ranks.__getitem__, reverse=True)
    rows.sort(key=lambda row: [ranks[item] for item in row["items"]])
    (transactions,) = op.aggregate(frame, [f"count({column.sql})"])
    return Itemsets([(_decode(row["items"]), row["count"]) for row in rows], transactions, sql_type)


@register(HELPERS, "prefixSpanFindFrequentSequentialPatterns")
def _find_sequences(op: Operator, frame: Frame, support: float, length: int, _memory_limit: int, name: str) -> Frame:
    column = op.column(frame, name, ArrayType)
    assert isinstance(column.type, ArrayType)
    sql_type = f"array<{_check_itemset(op, column.type.elementType)}>"
    text = f"array_join(transform({column.sql}, items -> {_encode('items')}), ';')"
    trained = _mine(
        op, frame, column, text, algorithm="prefix_span", min_support=support or _MIN_SUPPORT, max_length=length
    )
    rows = [
        (list(map(_decode, row["sequence"])), row["count"]) for row in trained.stored.table("sequences").to_pylist()
    ]
    return _cast(op.create_frame(rows, sequence=ArrayType(_STRINGS), freq=LongType()), sql_type, "sequence")
