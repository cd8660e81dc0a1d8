"""Expressions that the user wrote as SQL text, as in `expr`, `selectExpr` and `filter`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._frame import Column, SortKey
from ._functions import AGGREGATES, NUMBERING_FUNCTIONS, ORDERED_AGGREGATES, RANKING_FUNCTIONS, ROW_KEY_FUNCTIONS
from ._generators import GENERATORS, generate
from ._scope import Scope
from ._steps import COLUMN_ID
from ._syntax import Node, name_column, parse
from ._text import quote, string


def translate_text(scope: Scope, text: str, *, needs_name: bool) -> list[Column]:
    """Translates an item of a select list. Spark's generated name costs a query, so it is optional."""
    item = parse("item", text).child()
    if item.has("subquery"):
        raise UnsupportedError("a subquery in the text of an expression", "use spark.sql or a join")
    node = item.child().unwrap()
    if node.kind == "star":
        columns = _expand_star(scope, node)
    elif node.kind == "call" and GENERATORS.fullmatch(node.names[0]) and len(node.children()) == 1:
        arguments = [_translate(scope, value.unwrap(), needs_name=False) for value in node.child().children()]
        columns = generate(scope, node.names[0], arguments)
    else:
        columns = [_translate(scope, node, needs_name=needs_name and not item.names)]
    return rename(columns, item.names) if item.names else columns


def rename(columns: Sequence[Column], names: Sequence[str]) -> list[Column]:
    """Gives each column an alias."""
    if len(columns) != len(names):
        raise AnalysisError(f"expected a name for each of {[column.name for column in columns]}, got {list(names)}")
    return [replace(column, name=name, qualifier=None) for column, name in zip(columns, names, strict=True)]


def bind_udfs(context: Context, tree: Node) -> None:
    """Replaces the calls of registered UDFs, and those that read the session, by those of the engine's functions."""
    for call in list(tree.find("call")):
        udf = context.udfs.get(call.names[0])
        if udf is None:
            if column := read_session(context, call.names[0]):
                # The second argument only passes the column's name to `restore_udf_names`.
                call.kind = "constant"
                call.parts = [f"coalesce({column.sql}, '{column.name}')"]
            continue
        arguments = call.child("arguments")
        if arguments.children("distinct"):
            raise UnsupportedError(f"DISTINCT in a call of the UDF `{udf.name}`", "remove the duplicates first")
        clauses = call.parts[call.parts.index(arguments) + 1 :]
        values: list[Node | str] = []
        for at, value in enumerate(arguments.children()):
            values += [", ", f"'_{at}', " if udf.is_aggregate else "", next(value.find("expression"))]
        if udf.is_aggregate:
            packed = Node("arguments", [], ["(named_struct(", *values[1:], "))"])
            values = [", ", Node("call", ["collect_list"], ["collect_list", packed, *clauses])]
            clauses = []
        call.names = [udf.declare([value.names[0] for value in arguments.children("named_argument")])]
        call.parts = [call.names[0], Node("arguments", [], ["(0", *values, ")"]), *clauses]


def read_session(context: Context, function: str) -> Column | None:
    """Returns the value of a function that names the current database or catalog."""
    if function in ("current_database", "current_schema"):
        return Column("current_schema()", string(context.engine.database), nullable=False)
    return Column("current_catalog()", "'spark_catalog'", nullable=False) if function == "current_catalog" else None


def pack(values: Sequence[str]) -> str:
    """Returns a struct of values."""
    return "named_struct({})".format(", ".join(f"'_{at}', {value}" for at, value in enumerate(values)))


def restore_udf_names(context: Context, name: str) -> str:
    """Reverses `bind_udfs` in a generated column name."""
    for udf in context.udfs.values():
        name = re.sub(rf"{udf.declare()}\(0(, )?", "\0", name).replace("\0", f"{udf.name}(")
    return re.sub(r"coalesce\(\w+, (current_(schema|catalog)\(\))\)", r"\1", name)


def has_call(tree: Node, functions: re.Pattern[str]) -> bool:
    """Returns whether a tree calls one of some functions without a window."""
    return any(functions.fullmatch(call.names[0]) and not call.children("window") for call in tree.find("call"))


def sees_ties(call: Node) -> bool:
    """Returns whether the result of a call depends on the order of the rows that tie in its window."""
    units = [frame.names[0] for window in call.children("window") for frame in window.children("window_frame")]
    [name] = call.names
    return ("rows" in units and name not in RANKING_FUNCTIONS) or bool(NUMBERING_FUNCTIONS.fullmatch(name))


def _translate(scope: Scope, node: Node, *, needs_name: bool) -> Column:
    if node.kind == "name" and (found := scope.find(node.names)):
        return found
    written = str(node)
    _bind_names(scope, node, frozenset())
    resolved = str(node)
    bind_udfs(scope.context, node)
    unordered = str(node)
    _bind_row_order(scope, node)
    sql = f"({node})"
    if not needs_name:
        return Column(written, sql)

    if str(node) == unordered:
        step = scope.expose().step
        name = scope.context.engine.describe(f"SELECT {sql} FROM {step.name}", step).names[0]
    else:
        name = name_column(resolved)
    names = {column.sql: column.name for column in scope.frame.columns}
    return Column(restore_udf_names(scope.context, COLUMN_ID.sub(lambda id_: names.get(id_[0], id_[0]), name)), sql)


def _bind_names(scope: Scope, node: Node, variables: frozenset[str]) -> None:
    """Exposes the columns that an expression names. `variables` are those of the lambdas around it."""
    if node.kind == "lambda":
        variables |= {name.lower() for name in node.names}
    elif node.kind == "star":
        # The engine's own `*` would give hidden columns.
        node.parts = [", ".join(_refer(scope, column, variables) for column in _expand_star(scope, node))]
    elif node.kind == "call" and node.names == ["count"] and list(map(str, node.child().children())) == ["*"]:
        node.child().parts = ["(*)"]
    elif node.kind == "name" and (first := node.names[0].lower()) not in variables:
        qualifiers = {"_metadata", *(column.qualifier for column in scope.frame.columns + scope.frame.join_keys)}
        if node.names[1:] and first in qualifiers and (found := scope.find(node.names[:2])):
            node.parts = [".".join([_refer(scope, found, variables), *map(quote, node.names[2:])])]
        elif found := scope.find(node.names[:1]):
            scope.names[first] = replace(found, sql=scope.compute(found.sql))
    for child in node.children():
        _bind_names(scope, child, variables)


def _refer(scope: Scope, column: Column, variables: frozenset[str]) -> str:
    """Returns the name of a column, which a struct gives to its field, or its ID if the name means something else."""
    namesakes = [other.sql for other in scope.frame.columns if other.is_named(column.name)]
    if namesakes != [column.sql] or column.name.lower() in variables:
        return column.sql
    scope.names[column.name.lower()] = column
    return quote(column.name)


def _expand_star(scope: Scope, star: Node) -> list[Column]:
    excluded = [scope.resolve(name.names) for name in star.children("excluded")]
    if any(column.sql not in scope.frame.step.ids for column in excluded):
        raise UnsupportedError("struct fields in `* EXCEPT`", "use dropFields")
    return [c for c in scope.expand(star.names) if not any(c.sql == e.sql and c.is_named(e.name) for e in excluded)]


def _bind_row_order(scope: Scope, tree: Node) -> None:
    """Gives the row key or the row order to the calls that need it."""
    scope.has_aggregate |= has_call(tree, AGGREGATES)
    in_lambdas = {call for function in tree.find("lambda") for call in function.find("call")}
    windows = []
    for call in tree.find("call"):
        [name] = call.names
        arguments = call.child("arguments")
        if call.children("window"):
            windows.append(call)
        elif ROW_KEY_FUNCTIONS.fullmatch(name):
            if call in in_lambdas:
                raise UnsupportedError(f"{name} in a lambda of SQL text", "use pyspark.sql.functions.transform")
            call.parts = [scope.draw(name, _read_seed(name, arguments))]
        elif name == "input_file_name":
            call.parts = [scope.frame.find_file_name()]
        elif name == "spark_partition_id":
            call.parts = [f"int({scope.frame.partition or 0})"]
        elif ORDERED_AGGREGATES.fullmatch(name) and not call.has("distinct", "sort_key"):
            arguments.insert(f" {scope.frame.order_by()}")
    if not scope.has_aggregate:
        for call in windows:
            _order_window(scope, call)


def _read_seed(function: str, arguments: Node) -> int | None:
    seed = ", ".join(map(str, arguments.children()))
    try:
        return int(seed.strip("() ").lower().replace("null", "0").removesuffix("l")) if seed else None
    except ValueError:
        raise AnalysisError(f"the seed of {function} must be an integer literal, not {seed}") from None


def _order_window(scope: Scope, call: Node) -> None:
    """Orders the result by a window, and breaks the window's ties if they matter."""
    window = call.child("window")
    keys = window.children("sort_key")
    scope.window_order = [SortKey(scope.compute(str(value))) for value in window.children("expression")]
    scope.window_order += [SortKey(scope.compute(str(key.child())), key.names[0]) for key in keys]
    if keys and sees_ties(call):
        keys[-1].parts.extend(f", {key}" for key in scope.frame.order)
