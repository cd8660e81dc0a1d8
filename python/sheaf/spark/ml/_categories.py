"""Indexers and encoders of categorical features."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pyspark.sql.types import DoubleType, IntegerType, NumericType, StringType

from .._frame import Column, Frame
from ._lookup import look_up
from ._operator import ESTIMATORS, HELPERS, TRANSFORMERS, Attributes, Model, Operator, register
from ._sql import constant_array, constant_lookup, fail, number, require
from ._vectors import Block, count_categories, indices_of, nominal, read_vector, vector_column, with_values


@dataclass
class StringIndex(Model):
    """The model of `StringIndexer`, with the labels of each column."""

    labels: list[list[str]]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        mode = op.choice("handleInvalid", "error", "skip", "keep")
        outputs = []
        for (name, output), labels in zip(op.column_pairs(), self.labels, strict=True):
            # As in Spark, a missing column is skipped, so that a pipeline can score rows without a label.
            if not any(column.is_named(name.strip("`")) for column in frame.columns):
                continue
            text = f"string({op.column(frame, name).sql})"
            frame, index = look_up(op, frame, {label: float(i) for i, label in enumerate(labels)}, text)
            if mode == "skip":
                frame = frame.filter(f"{index} IS NOT NULL")
            else:
                error = fail(f"Unseen label in {name}: {{}}. Set handleInvalid of StringIndexer to keep or skip.", text)
                index = f"coalesce({index}, {number(len(labels)) if mode == 'keep' else error})"
            metadata = nominal(output, [*labels, "__unknown"] if mode == "keep" else labels)
            outputs.append(Column(output, index, DoubleType(), metadata, nullable=False))
        return op.append(frame, *outputs)

    def attributes(self, op: Operator) -> Attributes:
        return {"labelsArray": self.labels} | ({"labels": self.labels[0]} if len(self.labels) == 1 else {})


def order_labels(op: Operator, frame: Frame, names: list[str], parameter: str) -> list[list[str]]:
    """Returns the distinct strings of each column, in the order that a parameter selects."""
    order = op.choice(parameter, "frequencyDesc", "frequencyAsc", "alphabetDesc", "alphabetAsc")
    result = []
    for name in names:
        text = f"string({op.column(frame, name).sql})"
        rows = [row for row in op.query(frame, [text, "count(*)"], "GROUP BY 1") if row[0] is not None]
        rows.sort(reverse=order == "alphabetDesc")
        if order.startswith("frequency"):
            rows.sort(key=lambda row: row[1], reverse=order == "frequencyDesc")
        result.append([label for label, _ in rows])
    return result


@register(ESTIMATORS, "StringIndexer")
def _fit_string_indexer(op: Operator, frame: Frame) -> Model:
    names = [op.column(frame, name, StringType, NumericType).name for name, _ in op.column_pairs()]
    return StringIndex(order_labels(op, frame, names, "stringOrderType"))


@register(HELPERS, "stringIndexerModelFromLabelsArray")
def _index_from_label_lists(op: Operator, uid: str, labels: list[list[str]]) -> tuple[Operator, Model]:
    return Operator(op.session, "org.apache.spark.ml.feature.StringIndexer", uid), StringIndex(labels)


@register(HELPERS, "stringIndexerModelFromLabels")
def _index_from_labels(op: Operator, uid: str, labels: list[str]) -> tuple[Operator, Model]:
    return _index_from_label_lists(op, uid, [labels])


@register(TRANSFORMERS, "IndexToString")
def _index_to_string(op: Operator, frame: Frame) -> Frame:
    column = op.column(frame, op["inputCol"], NumericType)
    labels = op.get("labels") or column.metadata.get("ml_attr", {}).get("vals")
    op.check(labels, f"the column {column.name} has no labels in its metadata; set the parameter labels")
    frame, label = look_up(op, frame, dict(enumerate(labels)), f"int({column.sql})")
    error = fail("IndexToString: unseen index {}", column.sql)
    sql = f"if({label} IS NULL AND {column.sql} IS NOT NULL, {error}, {label})"
    return op.append(frame, Column(op["outputCol"], sql, StringType()))


def _require_index(op: Operator, frame: Frame, name: str) -> str:
    value = op.double(frame, name)
    condition = f"{value} IS NULL OR ({value} >= 0 AND {value} % 1 = 0)"
    return require(condition, value, f"{op.name}: the column {name} must hold indices, but contains {{}}")


@dataclass
class OneHotEncoding(Model):
    """The model of `OneHotEncoder`, with the number of categories of each column."""

    sizes: list[int]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        keeps_invalid = op.choice("handleInvalid", "error", "keep") == "keep"
        outputs = []
        for (name, output), count in zip(op.column_pairs(), self.sizes, strict=True):
            value = op.double(frame, name)
            size = count + keeps_invalid - op["dropLast"]
            error = fail(f"Unseen value in {name}: {{}}. Set handleInvalid of OneHotEncoder to keep.", value)
            invalid = f"if({value} IS NULL, {error}, {count})" if keeps_invalid else error
            frame, (index,) = frame.compute([f"int(if({value} >= 0 AND {value} < {count}, {value}, {invalid}))"])
            block = Block("one_hot", f"nullif({index}, {size})", size, output)
            labels = op.column(frame, name).metadata.get("ml_attr", {}).get("vals") or map(str, range(count))
            names = [*labels, "invalidValues"][:size]
            attributes = {i: {"type": "binary", "name": label} for i, label in enumerate(names)}
            outputs.append(vector_column(output, block.to_struct(), size, [block], attributes))
        return op.append(frame, *outputs)

    def attributes(self, op: Operator) -> Attributes:
        return {"categorySizes": self.sizes}


@register(ESTIMATORS, "OneHotEncoder")
def _fit_one_hot_encoder(op: Operator, frame: Frame) -> Model:
    names = [name for name, _ in op.column_pairs()]
    sizes = {name: count_categories(op.column(frame, name).metadata.get("ml_attr", {})) or 0 for name in names}
    if unknown := [name for name in names if not sizes[name]]:
        maxima = op.aggregate(frame, [f"max({_require_index(op, frame, name)})" for name in unknown])
        sizes |= {name: int(maximum or 0) + 1 for name, maximum in zip(unknown, maxima, strict=True)}
    return OneHotEncoding([sizes[name] for name in names])


@dataclass
class TargetEncoding(Model):
    """The model of `TargetEncoder`: each column's categories, with their rows and mean label. Null is -1."""

    statistics: list[list[Any]]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        for (name, output), groups in zip(op.column_pairs(), self.statistics, strict=True):
            overall = sum(rows * mean for _, rows, mean in groups) / sum(rows for _, rows, _ in groups)
            encodings = {}
            for category, rows, mean in groups:
                share = rows / (rows + op["smoothing"])
                encodings[category] = share * mean + (1 - share) * overall
            value = op.double(frame, name)
            frame, found = look_up(op, frame, encodings, f"if({value} < 0, NULL, coalesce({value}, -1D))")
            error = fail(f"Unseen value in {name}: {{}}. Set handleInvalid of TargetEncoder to keep.", value)
            fallback = number(overall) if op.choice("handleInvalid", "error", "keep") == "keep" else error
            frame = op.append(frame, Column(output, f"coalesce({found}, {fallback})", DoubleType()))
        return frame


@register(ESTIMATORS, "TargetEncoder")
def _fit_target_encoder(op: Operator, frame: Frame) -> Model:
    label = op.double(frame, op["labelCol"])
    frame = frame.filter(f"{label} IS NOT NULL AND NOT isnan({label})")
    if op.choice("targetType", "binary", "continuous") == "binary":
        label = require(f"{label} IN (0, 1)", label, "TargetEncoder: a binary label must be 0 or 1, but one is {}")
    categories = [f"coalesce({_require_index(op, frame, name)}, -1D)" for name, _ in op.column_pairs()]
    statistics = [op.query(frame, [sql, "count(*)", f"avg({label})"], "GROUP BY 1 ORDER BY 1") for sql in categories]
    op.check(all(statistics), "no row has a label")
    return TargetEncoding(statistics)


@dataclass
class VectorIndex(Model):
    """The model of `VectorIndexer`, with each element's categories in order. A continuous element has none."""

    categories: list[list[float]]

    def _encode(self, index: str, value: str, mode: str) -> str:
        """Returns the code of an element. In the mode `skip`, an unseen value gives null."""
        # An element and one of the distinct values of all elements together make one numeric key.
        values = {x: rank for rank, x in enumerate(sorted({x for own in self.categories for x in own}))}
        codes = {i * len(values) + values[x]: code for i, x, code in self._list_codes()}
        code = constant_lookup(codes, f"{index} * {number(len(values))} + {constant_lookup(values, value)}")
        count = f"get({constant_array(map(len, self.categories))}, {index})"
        error = fail("Unseen value {}. Set handleInvalid of VectorIndexer to keep or skip.", value)
        fallback = {"error": error, "keep": count, "skip": "NULL"}[mode]
        return f"if({count} = 0, {value}, coalesce({code}, {fallback}))"

    def _list_codes(self) -> list[tuple[int, float, int]]:
        return [(i, x, code) for i, own in enumerate(self.categories) for code, x in enumerate(own)]

    def transform(self, op: Operator, frame: Frame) -> Frame:
        mode = op.choice("handleInvalid", "error", "skip", "keep")
        vector = read_vector(op, frame, op["inputCol"], len(self.categories))
        encoded = f"zip_with({indices_of(vector.sql)}, {vector.sql}.values, (i, x) -> {self._encode('i', 'x', mode)})"
        frame, (values,) = vector.frame.compute([encoded])
        if mode == "skip":
            frame = frame.filter(f"forall({values}, x -> x IS NOT NULL)")
        attributes = {}
        for index, own in enumerate(self.categories):
            labels = [*map(str, own), *(["__unknown"] if mode == "keep" else [])]
            kind = {"type": "binary" if len(labels) == 2 else "nominal", "vals": labels} if own else {}
            attributes[index] = {**vector.attributes.get(index, {}), **kind}
        sql = with_values(vector.sql, values)
        return op.append(frame, vector_column(op["outputCol"], sql, vector.size, attributes=attributes))

    def attributes(self, op: Operator) -> Attributes:
        types = {"featureIndex": IntegerType(), "originalValue": DoubleType(), "categoryIndex": IntegerType()}
        return {
            "numFeatures": len(self.categories),
            "categoryMapsDF": lambda: op.create_frame(self._list_codes(), **types),
        }


@register(ESTIMATORS, "VectorIndexer")
def _fit_vector_indexer(op: Operator, frame: Frame) -> Model:
    vector = read_vector(op, frame, op["inputCol"])
    (rows,) = op.aggregate(frame, ["count(*)"])
    entries, index, value = vector.entries()
    limit = op["maxCategories"]
    clauses = f"GROUP BY 1, 2 QUALIFY row_number() OVER (PARTITION BY {index} ORDER BY {value}) <= {limit + 1}"
    counts: list[dict[float, int]] = [{} for _ in range(vector.size)]
    for element, found, count in op.query(entries.filter(f"{value} != 0"), [index, value, "count(*)"], clauses):
        counts[element][found] = count
    # Zero always gets the code 0, which keeps a sparse vector sparse.
    categories = [([0.0] if sum(own.values()) < rows else []) + sorted(own) for own in counts]
    return VectorIndex([own if len(own) <= limit else [] for own in categories])
