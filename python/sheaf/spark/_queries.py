"""The queries of `spark.sql`.

A plain SELECT from one view becomes DataFrame operators, so it keeps the view's row key. The engine resolves any other
query, and its rows are identified by their values. FOR FRAME makes the engine return their order as further columns;
see `crates/sql-spark/src/translate/row_order.rs`.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Iterator, Mapping
from dataclasses import replace

import pyarrow as pa
from pyspark.sql.connect.proto import Expression

from ._catalog import ENGINE_CATALOG, find_table, is_file_name, list_folders, list_sources, qualify_name, quote_name
from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._frame import Column, Frame, SortKey
from ._options import Options
from ._projections import make_single_row, qualify, select
from ._reading import read
from ._rows import offset, order_by, where
from ._steps import Step, new_id, new_name
from ._syntax import Node, observes_order, parse
from ._text import quote
from ._text_expressions import bind_calls, has_call, restore_call_names
from ._types import from_arrow_type
from ._views import FILE_FORMATS


def run_query(context: Context, text: str, views: Mapping[str, Frame]) -> Frame:
    """Translates a query. `views` are visible only to it, and have names in lower case."""
    query = parse("query", text).child()
    tables = _bind_tables(context, query, views)
    counts = _take_counts(query)
    frame = _select_from_view(context, query, tables) or _pass_to_engine(context, query, tables)
    frame = offset(frame, counts["offset"]) if "offset" in counts else frame
    return context.engine.limit(frame, counts["limit"]) if "limit" in counts else frame


def _join_name(node: Node) -> str:
    return ".".join(node.names).lower()


def _find_tables(node: Node, ctes: frozenset[str] = frozenset()) -> Iterator[Node]:
    """Yields the operands of FROM that name something other than a CTE."""
    for child in node.children():
        if child.kind == "table_name" and _join_name(child) not in ctes:
            yield node
        defined = ctes | {_join_name(child)} if child.kind == "cte" else ctes
        yield from _find_tables(child, defined if node.names == ["recursive"] else ctes)
        ctes = defined


def _bind_tables(context: Context, query: Node, views: Mapping[str, Frame]) -> dict[str, Frame]:
    """Returns the tables that a query reads as frames, by their names in it. The engine finds the others."""
    list_stored = functools.cache(context.engine.list_tables)
    tables: dict[str, Frame] = {}
    for table in list(_find_tables(query)):
        node = table.child("table_name")
        name = _join_name(node)
        written = ".".join(map(quote, node.names))
        key = qualify_name(context, written)
        is_view = name in views or name in context.views
        form = node.names[0].lower()
        is_path = len(node.names) == 2 and form in FILE_FORMATS and is_file_name(context, form, node.names[1])
        if table.children("version"):
            if is_view:
                raise AnalysisError(f"The temporary view {written} has no versions.", "UNSUPPORTED_FEATURE.TIME_TRAVEL")
            if is_path:
                node.parts = [f"{form}.{quote(context.engine.allow(node.names[1]))}"]
            elif context.engine.find_catalog_engine() is not context.engine and key in list_stored():
                raise UnsupportedError("AS OF on a cluster, with a local warehouse", "use the option versionAsOf")
            elif key in list_stored() and list_stored()[key]["type"] != "SHARED":
                node.parts = [quote_name(f"{ENGINE_CATALOG}.{key}")]
        elif is_view:
            tables[name] = views.get(name) or context.views[name]
        elif is_path:
            name = new_name("table")
            tables[name] = read(context.engine, form, node.names[1:], None, Options({}))
            context.engine.aliases[name] = written
            node.names = [name]
            node.parts = [name]
        elif key in list_stored() or key in list_folders(context) or key.removeprefix("default.") in context.views:
            tables[name] = tables.get(name) or find_table(context, written)
    return tables


def _take_counts(query: Node) -> dict[str, int]:
    """Removes LIMIT and OFFSET if they are plain numbers. A frame breaks their ties alike in every action."""
    clauses = {node: str(node.child()).strip("()L ") for node in query.children("limit", "offset")}
    if not all(map(str.isdecimal, clauses.values())):
        return {}
    query.parts = [part for part in query.parts if part not in clauses]
    return {node.kind: int(count) for node, count in clauses.items()}


def _as_expression(node: Node) -> Expression:
    return Expression(expression_string=Expression.ExpressionString(expression=str(node)))


def _sort(context: Context, frame: Frame, keys: list[Node]) -> Frame:
    """Applies ORDER BY, in which a number or ALL refers to the select list."""
    for key in reversed(keys):
        text = str(key.child()).lower().strip("() ")
        if text.isdecimal() or (text == "all" and not any(c.is_named(text) for c in frame.columns + frame.dropped)):
            ids = [column.sql for at, column in enumerate(frame.columns, 1) if text in ("all", str(at))]
            if not ids:
                raise AnalysisError(f"The select list has no column {text}.", "ORDER_BY_POS_OUT_OF_RANGE")
        else:
            computed = order_by(context, frame, [Expression.SortOrder(child=_as_expression(key.child()))])
            ids = [computed.sort[0].sql]
            frame = replace(computed, sort=frame.sort)
        frame = replace(frame, sort=(*(SortKey(id_, key.names[0]) for id_ in ids), *frame.sort))
    return frame


def _find_only_select(query: Node) -> Node | None:
    """Returns the body of a query that has at most ORDER BY besides it."""
    rest = [child for child in query.children() if child.kind != "sort_key"]
    return rest[0] if [child.kind for child in rest] == ["select"] else None


def _select_from_view(context: Context, query: Node, tables: Mapping[str, Frame]) -> Frame | None:
    body = _find_only_select(query)
    keys = query.children("sort_key")
    if not body or body.child().kind != "item" or body.children("join", "clause"):
        return None
    if query.has("subquery", "excluded") or any(has_call(key, "aggregate") for key in keys):
        return None
    if has_call(body, "generator") and has_call(body, "aggregate"):
        return None
    if body.children("table"):
        table = body.child("table")
        name = table.child()
        if table.children() != [name] or name.kind != "table_name" or table.names[1:] or _join_name(name) not in tables:
            return None
        # A column of a frame has one qualifier, so only the engine resolves `database.table.column`.
        if name.names[1:] and any(f"{_join_name(name)}." in f"{_join_name(n)}." for n in query.find("name", "star")):
            return None
        frame = qualify(tables[_join_name(name)], (table.names or name.names)[-1])
    elif has_call(body, "generator") and not body.children("filter"):
        frame = make_single_row()
    else:
        return None
    if _has_alias_in_window(body, frame):
        return None
    for condition in body.children("filter"):
        frame = where(context, frame, _as_expression(condition.child()))
    return _sort(context, select(context, frame, map(_as_expression, body.children("item"))), keys)


def _has_alias_in_window(body: Node, source: Frame) -> bool:
    """Returns whether a window reads another item of the select list, for which the engine has Spark's rules."""
    aliases = {name.lower() for item in body.children("item") for name in item.names}
    aliases -= {column.name.lower() for column in source.columns}
    windows = (call for call in body.find("call") if call.children("window"))
    return any(_join_name(name) in aliases for call in windows for name in call.find("name"))


def _pass_to_engine(context: Context, query: Node, tables: Mapping[str, Frame]) -> Frame:
    keys = query.children("sort_key")
    if _is_plain_values(query) and not any(name.names[1:] for name in query.find("name")):
        values = _scan_query(context, query.child("select"), tables)
        frame = context.engine.from_arrow(context.engine.collect(values), context.engine.schema(values))
        return _sort(context, frame, keys)

    # A random sort key needs the identity of the result's rows, so a constant holds its place until that is known.
    random = {at: replace(key) for at, key in enumerate(keys) if has_call(key, "row_key")}
    for at in random:
        keys[at].parts = [Node("expression", [], ["true"])]
    frame = _scan_query(context, query, tables)
    # Maps cannot be compared.
    identity = [f"string({c.sql})" if c.type and "map<" in c.type.simpleString() else c.sql for c in frame.columns]
    identity += [frame.sort[at].sql for at, key in enumerate(keys) if at not in random and _is_extra(key, query, frame)]
    frame, ids = frame.compute(identity)
    order = ", ".join(map(str, frame.sort)) or ids[0]
    frame, [copy] = frame.compute([f"row_number() OVER (PARTITION BY {', '.join(ids)} ORDER BY {order})"])
    frame = replace(frame, key=(*(SortKey(id_, is_value=True) for id_ in ids), SortKey(copy, is_position=True)))

    sort = list(frame.sort)
    for at, key in reversed(random.items()):
        frame = _sort(context, frame, [key])
        sort[at] = frame.sort[0]
    return replace(frame, sort=tuple(sort))


def _is_extra(key: Node, query: Node, result: Frame) -> bool:
    """Returns whether a sort key is part of the identity of a row. A change to this rule changes random splits."""
    bodies = query.children("select")
    if len(bodies) != 1 or not bodies[0].children("table") or not bodies[0].children("item"):
        return False
    value = key.child().unwrap()
    outputs = {"all", *(column.name.lower() for column in result.columns)}
    if str(value).isdecimal() or (value.kind == "name" and _join_name(value) in outputs):
        return False
    aliases = {name.lower() for item in bodies[0].children("item") for name in item.names}
    return has_call(value, "aggregate") or aliases.isdisjoint(n.names[0].lower() for n in value.find("name", "call"))


def _is_plain_values(query: Node) -> bool:
    """Returns whether a query is `VALUES …` or `SELECT * FROM VALUES …`."""
    body = _find_only_select(query)
    if not body or body.has("subquery", "join", "filter", "clause", "distinct", "sample", "table_name", "limit"):
        return False
    return len(list(body.find("values"))) == 1 and list(map(str, body.find("item"))) in ([], ["*"])


def _scan_query(context: Context, query: Node, tables: Mapping[str, Frame]) -> Frame:
    """Returns the rows of a query with their order, but without a key."""
    bind_calls(context, query)
    views = []
    for name, table in tables.items():
        items = ", ".join(f"{column.sql} AS {quote(column.name)}" for column in table.columns)
        order = table.order_by() if table.sort or observes_order(str(query)) else ""
        views.append(f"{quote(name)} AS (SELECT {items} FROM {table.step.name} {order})")
    sql = f"{'WITH ' if views else ''}{', '.join(views)} SELECT * FROM ({query}) FOR FRAME"

    steps = tuple(table.step for table in tables.values())
    sources = {column.sql: column for table in tables.values() for column in table.columns}
    may_add_nulls = query.has("join") or len(list(query.find("select"))) > 1
    aliases: dict[str, str] = {}
    labels = {}
    columns = []
    sort = []
    for field in context.engine.describe(sql, *steps, is_own_sql=True):
        label = json.loads(field.name)
        id_ = new_id()
        aliases[id_] = f"__item{label['position']}"
        if label["order"]:
            sort.append(SortKey(id_, label["order"]))
            labels[field.name] = "(order)"
        else:
            name = labels[field.name] = restore_call_names(context, label["name"])
            # Arrow does not tell the units of an interval.
            kind = None if pa.types.is_duration(field.type) else from_arrow_type(field.type)
            source = sources.get(label["origin"]) or Column(name, id_)
            columns.append(Column(name, id_, kind, source.metadata, source.nullable or may_add_nulls))
    step = Step(steps, aliases, (f"({sql}) AS __query({', '.join(aliases.values())})",), labels=labels)
    names = (node.child("table_name") for node in _find_tables(query))
    if unbound := [".".join(name.names) for name in names if _join_name(name) not in tables]:
        step.catalog_paths = tuple(list_sources(context, unbound))
        step.source_types = tuple(column.type for column in columns)
    return Frame(step, tuple(columns), (), tuple(sort), filters=sum(table.filters for table in tables.values()))
