"""Operators that change the columns of a frame."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from pyspark.sql import types as t
from pyspark.sql.connect import proto
from pyspark.sql.connect.types import proto_schema_to_pyspark_data_type

from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._expressions import Translator
from ._frame import Column, Frame, SortKey, merge_columns
from ._literals import translate_literal
from ._steps import Step, find_ids, new_id
from ._text import split_name, string
from ._text_expressions import rename
from ._types import type_sql


def make_single_row() -> Frame:
    """Returns a frame with one row and no columns."""
    key = SortKey(new_id(), is_position=True)
    return Frame(Step((), {key.sql: "id"}, ("range(1)",)), (), (key,))


def select(context: Context, frame: Frame, expressions: Iterable[proto.Expression]) -> Frame:
    """Evaluates a select list."""
    scope = Translator(context, frame)
    return _finish(scope, scope.outputs(expressions))


def _finish(scope: Translator, columns: Sequence[Column]) -> Frame:
    if scope.has_aggregate:
        if plain := [column.name for column in columns if column.sql in scope.frame.step.ids]:
            raise AnalysisError(f"The columns {plain} are not aggregated. Use groupBy or a window.", "MISSING_GROUP_BY")
        return scope.expose().aggregate([], columns)
    # Spark returns the rows in the order of the last window.
    sort = tuple(replace(key, sql=scope.compute(key.sql)) for key in scope.window_order if find_ids([key.sql]))
    return replace(scope.expose().select(columns), sort=sort + scope.frame.sort)


def project(context: Context, node: proto.Project) -> Frame:
    """`select` and `selectExpr`."""
    return select(context, context.plan(node.input) if node.HasField("input") else make_single_row(), node.expressions)


def with_columns(context: Context, node: proto.WithColumns) -> Frame:
    """`withColumn` and `withColumns`."""
    scope = Translator(context, context.plan(node.input))
    columns = scope.outputs(proto.Expression(alias=alias) for alias in node.aliases)
    return _finish(scope, merge_columns(scope.frame.columns, columns))


def with_columns_renamed(context: Context, node: proto.WithColumnsRenamed) -> Frame:
    """`withColumnRenamed`."""
    frame = context.plan(node.input)
    columns = list(frame.columns)
    for change in node.renames:
        columns = [rename([c], [change.new_col_name])[0] if c.is_named(change.col_name) else c for c in columns]
    return frame.select(columns)


def to_df(context: Context, node: proto.ToDF) -> Frame:
    """`toDF`."""
    frame = context.plan(node.input)
    return frame.select(rename(frame.columns, node.column_names))


def to_schema(context: Context, node: proto.ToSchema) -> Frame:
    """`to`."""
    frame = context.plan(node.input)
    schema = proto_schema_to_pyspark_data_type(node.schema)
    assert isinstance(schema, t.StructType)
    columns = []
    for field in schema:
        is_missing = field.nullable and not any(column.is_named(field.name) for column in frame.columns)
        source = Column(field.name, "NULL", field.dataType) if is_missing else frame.column(field.name)
        target = type_sql(field.dataType)
        if "struct<" in target and type_sql(context.engine.types(frame, [source])[0]) != target:
            raise UnsupportedError(f"changing the fields of `{field.name}` with to()", "use withField")
        metadata = {**source.metadata, **field.metadata}
        columns.append(Column(field.name, f"CAST({source.sql} AS {target})", field.dataType, metadata, source.nullable))
    return frame.select(columns)


def drop(context: Context, node: proto.Drop) -> Frame:
    """`drop`, which ignores unknown columns."""
    scope = Translator(context, context.plan(node.input))
    columns = [column for column in scope.frame.columns if not any(map(column.is_named, node.column_names))]
    for attribute in (expression.unresolved_attribute for expression in node.columns):
        plan = attribute.plan_id if attribute.HasField("plan_id") else None
        if found := scope.find(split_name(attribute.unparsed_identifier), plan):
            columns = [column for column in columns if column.sql != found.sql or not column.is_named(found.name)]
    return scope.frame.select(columns)


def qualify(frame: Frame, alias: str) -> Frame:
    """Gives a frame an alias."""
    columns = tuple(replace(column, qualifier=alias.lower()) for column in frame.columns)
    return replace(frame, columns=columns, dropped=(), join_keys=())


def unpivot(context: Context, node: proto.Unpivot) -> Frame:
    """`unpivot` and `melt`."""
    scope = Translator(context, context.plan(node.input))
    ids = scope.outputs(node.ids)
    others = [column for column in scope.frame.columns if not any(column.is_named(id_.name) for id_ in ids)]
    values = scope.outputs(node.values.values) if node.HasField("values") else others
    if not values:
        raise AnalysisError("unpivot needs at least one column of values.", "UNPIVOT_REQUIRES_VALUE_COLUMNS")
    pairs = ", ".join(f"named_struct('name', {string(value.name)}, 'value', {value.sql})" for value in values)
    scope.frame, _, pair = scope.expose().explode(f"array({pairs})")
    name = Column(node.variable_column_name, f"{pair}.name", nullable=False)
    return scope.expose().select([*ids, name, Column(node.value_column_name, f"{pair}.value")])


def list_typed(context: Context, frame: Frame, names: Sequence[str]) -> list[tuple[Column, t.DataType]]:
    """Returns the columns of a `subset` argument with their types. No names select all columns."""
    scope = Translator(context, frame)
    columns = [scope.resolve(split_name(name)) for name in names] or frame.columns
    return list(zip(columns, context.engine.types(frame, columns), strict=True))


def nan_to_null(column: Column, kind: t.DataType) -> str:
    """Returns SQL for a column in which NaN counts as missing."""
    is_float = isinstance(kind, t.FloatType | t.DoubleType)
    return f"if(isnan({column.sql}), NULL, {column.sql})" if is_float else column.sql


def _is_same_family(left: t.DataType | None, right: t.DataType) -> bool:
    return left == right or (isinstance(left, t.NumericType) and isinstance(right, t.NumericType))


def _change(frame: Frame, changes: dict[tuple[str, str], Column]) -> Frame:
    """Replaces columns by their ID and their name in lower case."""
    return frame.select([replace(changes.get((c.sql, c.name.lower()), c), name=c.name) for c in frame.columns])


def fill_na(context: Context, node: proto.NAFill) -> Frame:
    """`fillna`. A single value fills only the columns of its kind."""
    frame = context.plan(node.input)
    values = [translate_literal(value) for value in node.values]
    changes = {}
    for at, (column, kind) in enumerate(list_typed(context, frame, node.cols)):
        if len(values) > 1 or _is_same_family(values[0].type, kind):
            sql = f"coalesce({nan_to_null(column, kind)}, CAST({values[at % len(values)].sql} AS {type_sql(kind)}))"
            changes[column.sql, column.name.lower()] = Column(column.name, sql, kind, nullable=False)
    return _change(frame, changes)


def replace_values(context: Context, node: proto.NAReplace) -> Frame:
    """`replace`."""
    frame = context.plan(node.input)
    pairs = [(translate_literal(pair.old_value), translate_literal(pair.new_value)) for pair in node.replacements]
    changes = {}
    for column, kind in list_typed(context, frame, node.cols):
        if pairs and _is_same_family(pairs[0][0].type, kind):
            cases = " ".join(f"WHEN {old.sql} THEN CAST({new.sql} AS {type_sql(kind)})" for old, new in pairs)
            sql = f"CASE {column.sql} {cases} ELSE {column.sql} END"
            changes[column.sql, column.name.lower()] = Column(column.name, sql, kind)
    return _change(frame, changes)
