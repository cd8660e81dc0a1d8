"""The JDBC data source, which reads and writes the tables of a connection of the cluster."""

from __future__ import annotations

import re
from collections.abc import Sequence

from .._program import SheafError
from ._engine import Engine, scan, select_rows
from ._errors import AnalysisError, IllegalArgumentError, UnsupportedError
from ._frame import Column, Frame
from ._options import Options
from ._reading import _open, _open_typed
from ._types import parse_schema, type_sql

_SCHEME = "connection://"
_SETTING = "spark.sheaf.jdbc."


def read_jdbc(engine: Engine, options: Options, predicates: Sequence[str]) -> Frame:
    """Returns the rows of a table, which each action reads with its own filters, or of a query, which runs once."""
    connection = _find_connection(engine, options.get("url"))
    table = options.get("dbtable")
    query = options.get("query")
    if bool(table) == bool(query):
        raise IllegalArgumentError("the format jdbc needs exactly one of the options dbtable and query")
    # The connection has its own account, and the bounds only divide the rows among tasks.
    options.ignore("user", "password", "driver", "fetchsize")
    options.ignore("numPartitions", "partitionColumn", "lowerBound", "upperBound")
    options.ignore("pushDownPredicate", "pushDownAggregate", "pushDownLimit", "pushDownOffset", "batchsize")
    custom = options.get("customSchema")
    fields = parse_schema(custom).fields if custom else []
    options.reject_unused("jdbc")

    # As in Spark, the table and the predicates are SQL of the database, and a row is read once for each predicate.
    filters = [f" WHERE {predicate}\n" for predicate in predicates] or [""]
    is_named = not query and "(" not in table
    query = query or " UNION ALL ".join(f"SELECT * FROM {table}{where}" for where in filters)
    frame = (
        _open(engine, {"connection": connection, "query": query}) if is_named else _extract(engine, connection, query)
    )
    casts = [(column, field.dataType) for column in frame.columns for field in fields if column.is_named(field.name)]
    return frame.with_columns(*(Column(c.name, f"CAST({c.sql} AS {type_sql(kind)})", kind) for c, kind in casts))


def _extract(engine: Engine, connection: str, query: str) -> Frame:
    source = Frame(scan({"connection": connection, "query": query}, {}), (), ())
    statement = f"SELECT * FROM {source.step.sources[0]}"
    path = engine.stored_files.reserve()
    if engine.write(statement, source, {"prepared": path}):
        return _open_typed(engine, {"path": path, "format": "parquet"})
    return _open(engine, {"path": str(engine.download(statement, source)), "format": "arrow"})


def write_jdbc(engine: Engine, frame: Frame, options: Options, mode: str) -> None:
    """Adds a frame's rows to a table or replaces its rows, in one transaction. A missing table is created."""
    connection = _find_connection(engine, options.get("url"))
    # As in the database's own SQL, a name without quotes is in lower case.
    parts = re.findall(r'"([^"]+)"|([^."]+)', options.get("dbtable"))
    if not parts:
        raise IllegalArgumentError("writing the format jdbc needs the option dbtable")
    table = ".".join(quoted or plain.lower() for quoted, plain in parts)
    options.ignore(
        "user", "password", "driver", "batchsize", "numPartitions", "isolationLevel", "truncate", "stringtype"
    )
    options.reject_unused("jdbc")

    output = {"prepared": f"{_SCHEME}{connection}/{table}", "mode": "overwrite" if mode == "overwrite" else "append"}
    try:
        engine.write(
            select_rows(frame), frame, output | ({"creates_table": True} if mode in ("error", "ignore") else {})
        )
    except SheafError as error:
        if f"`{table}` already exists" not in str(error):
            raise
        if mode == "error":
            raise AnalysisError(f"The table {table} already exists.", "TABLE_OR_VIEW_ALREADY_EXISTS") from error


def _find_connection(engine: Engine, url: str) -> str:
    if url.startswith(_SCHEME):
        return url.removeprefix(_SCHEME)
    for key, value in engine.conf.items():
        if key.startswith(_SETTING) and value == url:
            return key.removeprefix(_SETTING)
    # The URL may contain a password, so the error does not show it.
    remedy = f"add the database to SHEAF_CONNECTIONS, and set {_SETTING}NAME to this URL or write {_SCHEME}NAME"
    raise UnsupportedError("a JDBC URL without a connection", remedy)
