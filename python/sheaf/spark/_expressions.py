"""Translates the protocol's expressions to Spark SQL."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from pyspark.sql import types as t
from pyspark.sql.connect import proto
from pyspark.sql.connect.proto import Expression
from pyspark.sql.connect.types import proto_schema_to_pyspark_data_type

from ._errors import AnalysisError, UnsupportedError
from ._frame import Column, SortKey, merge_columns
from ._functions import (
    AGGREGATES,
    ROW_KEY_FUNCTIONS,
    call_function,
)
from ._generators import GENERATORS, generate
from ._literals import to_python, translate_literal
from ._scope import Scope
from ._steps import Step, new_id
from ._syntax import parse
from ._text import quote, split_name, string
from ._text_expressions import pack, read_session, rename, translate_text
from ._types import parse_type, type_sql
from ._udfs import Udf
from ._windows import Window, format_bounds

_ML_FUNCTIONS = ("vector_to_array", "array_to_vector", "aggregate_metrics", "unwrap_udt", "array_binary_search")
_ASSOCIATIVE_GROUPS = ({"+", "-"}, {"*", "/"}, {"and"}, {"or"})
"""Operators that associate to the left with each other."""


class Translator(Scope):
    """Translates the expressions of one operator."""

    _needs_names = False
    _call_site = ""

    def outputs(self, expressions: Iterable[Expression]) -> list[Column]:
        """Translates a select list, in which an item can give several columns."""
        expressions = list(expressions)
        aliases = list(self.aliases)
        generated = {}
        outputs = []
        for at, expression in enumerate(expressions):
            key = self.frame.key
            had_draws = self.has_draws
            outputs.append(self._output(expression))
            if self.frame.key != key:
                generated[at] = had_draws
        if any(generated.values()):
            # IDs and random numbers belong to the rows that a generator returns, even if they precede it.
            self.aliases = aliases + [column for at in generated for column in outputs[at]]
            outputs = [outputs[at] if at in generated else self._output(item) for at, item in enumerate(expressions)]
        return [column for columns in outputs for column in columns]

    def _output(self, expression: Expression) -> list[Column]:
        self._needs_names = not expression.HasField("alias")
        columns = self._translate_item(expression)
        self._needs_names = False
        source = expression
        while source.HasField("cast"):
            source = source.cast.expr
        if source.HasField("unresolved_attribute"):
            return [replace(columns[0], name=split_name(source.unresolved_attribute.unparsed_identifier)[-1])]
        if not source.HasField("unresolved_star"):
            self.aliases += columns
        return columns

    def value(self, expression: Expression) -> Column:
        """Translates an expression that has one value."""
        return _only(self._translate_item(expression))

    def _translate_item(self, expression: Expression) -> list[Column]:
        """Translates a whole expression, and records where it came from for error messages."""
        self._call_site = ""
        try:
            columns = self._translate(expression)
        except AnalysisError as error:
            raise AnalysisError(error.message + self._call_site, error.condition) from error
        origins = self.frame.step.origins
        origins |= {c.sql: quote(c.name) + self._call_site for c in columns if c.sql not in self.frame.step.ids}
        return columns

    def _one(self, expression: Expression) -> Column:
        return _only(self._translate(expression))

    def _translate(self, expression: Expression) -> list[Column]:
        if not self._call_site and (site := expression.common.origin.python_origin.call_site):
            self._call_site = f"\n  at {site}"
        match expression.WhichOneof("expr_type"):
            case "alias":
                columns = rename(self._translate(expression.alias.expr), expression.alias.name)
                metadata = expression.alias.metadata
                return [replace(column, metadata=json.loads(metadata)) for column in columns] if metadata else columns
            case "unresolved_star":
                return self._star(expression.unresolved_star)
            case "unresolved_regex":
                pattern = re.compile(expression.unresolved_regex.col_name.strip("`"), re.IGNORECASE)
                return [column for column in self.frame.columns if pattern.fullmatch(column.name)]
            case "expression_string":
                return translate_text(self, expression.expression_string.expression, needs_name=self._needs_names)
            case "unresolved_function" if GENERATORS.fullmatch(expression.unresolved_function.function_name):
                call = expression.unresolved_function
                return generate(self, call.function_name, self._arguments(call.arguments))
        return [self._scalar(expression)]

    def _scalar(self, expression: Expression) -> Column:
        match form := expression.WhichOneof("expr_type"):
            case "literal":
                return translate_literal(expression.literal)
            case "unresolved_attribute":
                return self._attribute(expression.unresolved_attribute)
            case "unresolved_function" | "call_function" | "common_inline_user_defined_function":
                return self._call(expression)
            case "cast":
                return self._cast(expression.cast)
            case "window":
                return self._window(expression.window)
            case "sort_order":
                return self._one(expression.sort_order.child)
            case "unresolved_extract_value":
                return self._extract(expression.unresolved_extract_value)
            case "update_fields":
                update = expression.update_fields
                value = self._one(update.value_expression) if update.HasField("value_expression") else None
                return self._update_field(self._one(update.struct_expression), split_name(update.field_name), value)
            case "lambda_function":
                return self._lambda(expression.lambda_function, has_position=False)
            case "unresolved_named_lambda_variable":
                name = expression.unresolved_named_lambda_variable.name_parts[0]
                return Column("namedlambdavariable()", quote(f"__{name}"))
            case "subquery_expression":
                return self._subquery(expression.subquery_expression)
        raise UnsupportedError(f"the expression `{form}`")

    def _lambda(self, function: Expression.LambdaFunction, *, has_position: bool) -> Column:
        """Translates a lambda function. `has_position` says that it may take the element's position second."""
        variables = [quote(f"__{variable.name_parts[0]}") for variable in function.arguments]
        position = variables[1] if variables[1:] else quote(f"__index{len(self.lambda_positions)}")
        self.lambda_positions.append(position if has_position else "")
        body = self._one(function.function)
        self.lambda_positions.pop()
        name = f"lambdafunction({body.name}{', namedlambdavariable()' * len(variables)})"
        if position not in variables and position in body.sql:
            variables.append(position)
        return Column(name, f"({', '.join(variables)}) -> {body.sql}")

    def _attribute(self, attribute: Expression.UnresolvedAttribute) -> Column:
        parts = split_name(attribute.unparsed_identifier)
        column = self.resolve(parts, attribute.plan_id if attribute.HasField("plan_id") else None)
        return column if column.sql in self.frame.step.ids else replace(column, name=".".join(parts))

    def _star(self, star: Expression.UnresolvedStar) -> list[Column]:
        if not star.HasField("plan_id"):
            return self.expand(split_name(star.unparsed_target)[:-1])
        if star.plan_id not in self.frame.plans:
            raise AnalysisError("The `*` belongs to another DataFrame.", "CANNOT_RESOLVE_DATAFRAME_COLUMN")
        return [self.resolve([column.name], star.plan_id) for column in self.context.frames[star.plan_id].columns]

    def _arguments(self, expressions: Iterable[Expression]) -> list[Column]:
        return [column for expression in expressions for column in self._translate(expression)]

    def _call(self, expression: Expression, over: str = "") -> Column:
        """Translates a call. `over` is its OVER clause, if it has one."""
        if expression.HasField("common_inline_user_defined_function"):
            udf = expression.common_inline_user_defined_function
            return self._call_udf(Udf(self.context.engine, udf), udf.arguments, over)
        call = expression.call_function if expression.HasField("call_function") else expression.unresolved_function
        name = call.function_name.lower()
        is_distinct = expression.unresolved_function.is_distinct
        if name in self.context.udfs:
            return self._call_udf(self.context.udfs[name], call.arguments, over)
        if column := read_session(self.context, name):
            return column
        if name == "input_file_name":
            return Column("input_file_name()", self.frame.find_file_name(), nullable=False)
        if name == "spark_partition_id":
            return Column("SPARK_PARTITION_ID()", f"int({self.frame.partition or 0})", nullable=False)
        if ROW_KEY_FUNCTIONS.fullmatch(name):
            seed = to_python(call.arguments[0].literal) if call.arguments else None
            id_ = self.draw(name, seed)
            return Column(f"{name}({seed if call.arguments and name != 'uuid' else ''})", id_, nullable=False)
        self.has_aggregate |= not over and bool(AGGREGATES.fullmatch(name))
        if name == "count" and not is_distinct and _is_star(call.arguments[0]):
            arguments = [Column("1", "1")]
        else:
            arguments = self._adapt_arguments(name, call.arguments)
        if name in _ML_FUNCTIONS:
            return self.context.call_ml_function(name, arguments, self.expose())
        column = call_function(name, arguments, is_distinct=is_distinct, order="" if over else self.frame.order_by())
        return replace(column, sql=column.sql + over)

    def _adapt_arguments(self, name: str, expressions: Sequence[Expression]) -> list[Column]:
        if name in ("struct", "arrays_zip"):
            return self._name_fields(expressions, is_zip=name == "arrays_zip")
        if name in ("transform", "filter") and expressions[-1].HasField("lambda_function"):
            return [self._one(expressions[0]), self._lambda(expressions[-1].lambda_function, has_position=True)]
        arguments = self._arguments(expressions)
        if name == "from_json" and expressions[1].literal.string:
            arguments[1] = Column("schema", string(type_sql(parse_type(expressions[1].literal.string))))
        # A sum of many columns would exceed the engine's limit on nested parentheses.
        inner = expressions[0].unresolved_function.function_name if expressions else ""
        if any({name, inner} <= group for group in _ASSOCIATIVE_GROUPS):
            arguments[0] = replace(arguments[0], sql=arguments[0].sql[1:-1])
        return arguments

    def _name_fields(self, expressions: Sequence[Expression], *, is_zip: bool) -> list[Column]:
        """Names the arguments of a function like the fields of its result."""
        fields: list[Column] = []
        for expression in expressions:
            for column in self._translate(expression):
                name = str(len(fields)) if is_zip else f"col{len(fields) + 1}"
                if expression.HasField("unresolved_attribute"):
                    name = split_name(expression.unresolved_attribute.unparsed_identifier)[-1]
                elif expression.WhichOneof("expr_type") in ("alias", "unresolved_star", "expression_string"):
                    name = column.name
                fields.append(
                    replace(column, name=expression.unresolved_extract_value.extraction.literal.string or name)
                )
        return fields

    def _call_udf(self, udf: Udf, expressions: Sequence[Expression], over: str) -> Column:
        named = [item.named_argument_expression for item in expressions if item.HasField("named_argument_expression")]
        arguments = self._arguments([*expressions[: len(expressions) - len(named)], *(item.value for item in named)])
        values = [argument.sql for argument in arguments]
        if udf.is_aggregate:
            self.has_aggregate |= not over
            values = [f"collect_list({pack(values)} {'' if over else self.frame.order_by()}){over}"]
        elif over:
            raise AnalysisError(f"the UDF `{udf.name}` is not an aggregate, so it cannot have a window")
        labels = [""] * (len(arguments) - len(named)) + [f"{item.key} => " for item in named]
        names = ", ".join(label + argument.name for label, argument in zip(labels, arguments, strict=True))
        # Equal text would make two calls one column.
        constant = self.make_barrier() + ("" if udf.is_deterministic else f" + {self.context.choose_seed('udf')}")
        sql = f"{udf.declare([item.key for item in named])}({', '.join([constant, *values])})"
        return Column(f"{udf.name}({names})", sql, udf.returns)

    def _cast(self, cast: Expression.Cast) -> Column:
        value = self._one(cast.expr)
        kind = parse_type(cast.type_str) if cast.type_str else proto_schema_to_pyspark_data_type(cast.type)
        keyword = "TRY_CAST" if cast.eval_mode == cast.EVAL_MODE_TRY else "CAST"
        name = f"{keyword}({value.name} AS {kind.simpleString().upper()})"
        if kind == t.StringType() and value.type and value.type.simpleString() == "vector":
            vector = value.sql
            sparse = f"concat('(', {vector}.size, ',', string({vector}.indices), ',', string({vector}.values), ')')"
            return Column(name, f"replace(if({vector}.type = 0, {sparse}, string({vector}.values)), ' ', '')", kind)
        is_total = kind == t.StringType() or (kind == t.DoubleType() and isinstance(value.type, t.NumericType))
        return Column(
            name, f"{keyword}({value.sql} AS {type_sql(kind)})", kind, nullable=value.nullable or not is_total
        )

    def _extract(self, extract: Expression.UnresolvedExtractValue) -> Column:
        value = self._one(extract.child)
        key = self._one(extract.extraction)
        may_be_field = self._needs_names and key.type == t.StringType() and "namedlambdavariable" not in value.name
        is_field = may_be_field and not isinstance(self.type_of(value), t.MapType)
        return Column(value.name + (f".{key.name}" if is_field else f"[{key.name}]"), f"({value.sql})[{key.sql}]")

    def _update_field(self, struct: Column, path: list[str], value: Column | None) -> Column:
        name = f"update_fields({struct.name}, {f'WithField({value.name})' if value else 'dropfield()'})"
        fields = self.list_fields(struct)
        if path[1:]:
            value = self._update_field(Column(path[0], f"({struct.sql}).{quote(path[0])}"), path[1:], value)
        if value:
            fields = merge_columns(fields, [replace(value, name=path[0])])
        else:
            fields = [field for field in fields if not field.is_named(path[0])]
        return Column(name, f"CASE WHEN {struct.sql} IS NOT NULL THEN {call_function('struct', fields).sql} END")

    def _window(self, window: Expression.Window) -> Column:
        function = window.window_function
        text = function.expression_string.expression
        name = function.unresolved_function.function_name
        if text and (node := parse("item", text).unwrap()).kind == "call":
            name = node.names[0]
            text = str(node)
        if not name and not function.HasField("common_inline_user_defined_function"):
            raise AnalysisError("Call over() directly on the function.", "UNSUPPORTED_EXPR_FOR_WINDOW")

        def call(over: str) -> Column:
            if not text:
                return self._call(function, over)
            return replace(_only(translate_text(self, text + over, needs_name=False)), name=text)

        values = [self._one(order.child) for order in window.order_spec]
        order = [(sort_key(order, value), value.name) for order, value in zip(window.order_spec, values, strict=True)]
        specification = Window(self._arguments(window.partition_spec), order, format_bounds(window))
        return specification.apply(self, name or "collect_list", call)

    def _subquery(self, subquery: proto.SubqueryExpression) -> Column:
        inner = self.context.frames[subquery.plan_id].with_new_ids()
        sql = f"(SELECT {', '.join(column.sql for column in inner.columns)} FROM {inner.step.name})"
        name = "scalarsubquery()"
        if subquery.subquery_type == subquery.SUBQUERY_TYPE_EXISTS:
            name, sql = "exists()", f"EXISTS {sql}"
        elif subquery.subquery_type != subquery.SUBQUERY_TYPE_SCALAR:
            values = self._arguments(subquery.in_subquery_values)
            name = f"({values[0].name} IN (listquery()))"
            tested = f"({', '.join(value.sql for value in values)})"
            # In a select list, the dialect gives false where a filter needs null.
            sql = f"CASE WHEN {tested} IN {sql} THEN true WHEN {tested} NOT IN {sql} THEN false END"
        source = self.expose().step
        id_ = new_id()
        self.frame = replace(self.frame, step=Step((source, inner.step), {id_: sql}, inherited=source.ids))
        return Column(name, id_)


def sort_key(order: Expression.SortOrder, value: Column) -> SortKey:
    """Returns a sort key for the translated child of `order`."""
    direction = "DESC" if order.direction == order.SORT_DIRECTION_DESCENDING else "ASC"
    nulls = "LAST" if order.null_ordering == order.SORT_NULLS_LAST else "FIRST"
    return SortKey(value.sql, f"{direction} NULLS {nulls}")


def _is_star(expression: Expression) -> bool:
    return expression.HasField("unresolved_star") or expression.expression_string.expression.strip() == "*"


def _only(columns: list[Column]) -> Column:
    if len(columns) != 1:
        raise AnalysisError(f"expected one column, got {[column.name for column in columns]}")
    return columns[0]
