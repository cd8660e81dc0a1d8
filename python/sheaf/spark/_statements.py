"""The statements of `spark.sql`: their parameters, and those that use the session's catalog or settings."""

from __future__ import annotations

import re
from collections.abc import Mapping

import pyarrow as pa
from pyspark.sql.connect import proto

from ._catalog import create_view, drop, find_table, list_tables, locate_table
from ._config import set_options
from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._expressions import Translator
from ._frame import Frame
from ._options import Options
from ._projections import make_single_row
from ._queries import run_query
from ._text import to_text, tokenize, walk, word_at
from ._writing import Target, write

_NAME = r"((?:\w|\.|`[^`]+`)+)"


def bind_parameters(context: Context, node: proto.SQL) -> str:
    """Returns a statement with literals in place of `?` and `:name`."""
    scope = Translator(context, make_single_row())
    positional = list(node.pos_arguments)
    tokens = tokenize(node.query)
    for level, at in walk(tokens):
        if level[at].text == "?":
            if not positional:
                raise AnalysisError("[UNBOUND_SQL_PARAMETER] The statement has more `?` than arguments.")
            level[at].text = f" {scope.value(positional.pop(0)).sql} "
        elif level[at].text == ":" and word_at(level, at + 1) and level[at + 1].text in node.named_arguments:
            # Directly after an operand, the colon starts a JSON path.
            if at and not level[at].space and (level[at - 1].name or level[at - 1].text in ("(", "]")):
                continue
            level[at].text = f" {scope.value(node.named_arguments[level.pop(at + 1).text]).sql} "
    return to_text(tokens)


def run_statement(context: Context, text: str, views: Mapping[str, Frame]) -> Frame:
    """Runs a command, or translates a query."""
    text = to_text(tokenize(text)).rstrip("; ")

    def match(pattern: str) -> re.Match[str] | None:
        return re.fullmatch(pattern, text, re.IGNORECASE | re.DOTALL)

    if match(r"(\(|(select|with|values|table|from)\b).*"):
        return run_query(context, tokenize(text), views)
    result: dict[str, object] = {}
    if found := match(rf"create (or replace )?(global )?temp(?:orary)? view {_NAME} as\b(.*)"):
        frame = run_query(context, tokenize(found[4]), views)
        create_view(context, found[3], frame, is_global=bool(found[2]), may_replace=bool(found[1]))
    elif found := match(rf"create table (if not exists )?{_NAME} (?:using parquet )?as\b(.*)"):
        mode = "ignore" if found[1] else "error"
        target = Target(str(locate_table(context, found[2])), "parquet", mode, (), Options({}), is_table=True)
        write(context.engine, run_query(context, tokenize(found[3]), views), target)
    elif found := match(rf"drop (?:(view)|table) (if exists )?{_NAME}"):
        drop(context, found[3], is_view=bool(found[1]), must_exist=not found[2])
    elif found := match(rf"(un)?cache (?:lazy )?table {_NAME}"):
        (context.uncache if found[1] else context.cache)(find_table(context, found[2]))
    elif found := match(r"set ([\w.]+) ?= ?(.*)"):
        set_options(context.conf, {found[1]: found[2]})
        result = {"key": [found[1]], "value": [found[2]]}
    elif found := match(rf"desc(?:ribe)? (?:table )?{_NAME}"):
        schema = context.engine.schema(find_table(context, found[1]))
        comments = pa.array([field.metadata.get("comment") for field in schema], pa.string())
        result = {
            "col_name": schema.names,
            "data_type": [f.dataType.simpleString() for f in schema],
            "comment": comments,
        }
    elif match("show tables"):
        tables = list_tables(context)
        namespaces = ["" if is_view else "default" for is_view in tables.values()]
        result = {"namespace": namespaces, "tableName": list(tables), "isTemporary": list(tables.values())}
    else:
        raise UnsupportedError(f"the statement `{text[:60]}`")
    return context.engine.from_arrow(pa.table(result))
