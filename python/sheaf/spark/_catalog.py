"""The names of a session: its temporary views, the engine's catalog, and the methods of `spark.catalog`."""

from __future__ import annotations

import fnmatch
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyspark.sql import types as t
from pyspark.sql.connect import proto

from .._program import call_json
from ._cache import TABLE_SCHEME, list_paths
from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._frame import Frame
from ._listing import refresh_files
from ._options import Options, locate
from ._reading import read, read_named
from ._settings import get_settings
from ._steps import list_lineage
from ._syntax import list_references, split_at_words
from ._text import quote, split_name
from ._types import parse_schema
from ._views import FILE_FORMATS

ENGINE_CATALOG = "sheaf_catalog"
"""A name with this qualifier is left to the engine."""


def normalize(name: str) -> str:
    """Returns a name in lower case, without quotes."""
    return ".".join(split_name(name)).lower()


def qualify_name(context: Context, name: str) -> str:
    """Returns `database.table`."""
    parts = split_name(name.lower())
    parts = parts[1:] if parts[2:] and parts[0] == "spark_catalog" else parts
    return ".".join(parts if parts[1:] else [context.engine.database, *parts])


def quote_name(name: str) -> str:
    """Quotes each part of a name."""
    return ".".join(map(quote, split_name(name)))


def list_folders(context: Context) -> dict[str, Path]:
    """Returns the folders of the local warehouse, such as Spark's tables. Queries can read them by name."""
    warehouse = locate(context.conf["spark.sql.warehouse.dir"])
    return {} if "://" in warehouse else {f"default.{path.name}": path for path in Path(warehouse).glob("[!.]*/")}


def find_table(context: Context, name: str, options: Options | None = None) -> Frame:
    """Returns a view or a table. A temporary view hides a table, unless the name has a database."""
    if normalize(name) in context.views:
        return context.views[normalize(name)]
    form, *paths = split_name(name)
    if len(paths) == 1 and form.lower() in FILE_FORMATS and is_file_name(context, form.lower(), paths[0]):
        return read(context.engine, form.lower(), paths, None, options or Options({}))
    key = qualify_name(context, name)
    table = context.engine.list_tables().get(key)
    if table and table["type"] != "VIEW":
        return read_named(context.engine, key, table, options or Options({}))
    if table:
        reject_local_times(context, [key], quote_name(key))
    if table and context.engine.find_catalog_engine() is not context.engine:
        return context.engine.from_arrow(context.engine.execute(f"SELECT * FROM {quote_name(key)}"))
    if table or key.count(".") > 1:
        source = quote_name(f"{ENGINE_CATALOG}.{key}" if table else name)
        return context.plan(proto.Relation(sql=proto.SQL(query=f"SELECT * FROM {source}")))
    if folder := list_folders(context).get(key):
        return read(context.engine, "parquet", [str(folder)], None, Options({}))
    if key.removeprefix("default.") in context.views:
        return context.views[key.removeprefix("default.")]
    raise _report_missing(name)


def reject_local_times(context: Context, keys: Sequence[str], sql: str) -> None:
    """Rejects SQL in which the engine may read a table's `timestamp_ntz` as a time in UTC, also through a view."""
    if get_settings().zone == "UTC" or not sql:
        return
    tables = context.engine.list_tables()
    reached, queries = _follow_views(context, keys, tables)
    texts = [text.lower() for text in (sql, *queries)]
    for key in reached:
        for field in parse_schema(tables[key]["narrow_columns"]) if tables[key]["narrow_columns"] else ():
            is_used = any("*" in text or _mentions(text, field.name.lower()) for text in texts)
            if is_used and t._has_type(field.dataType, t.TimestampNTZType):
                feature = f"the timestamp_ntz column `{field.name}` of `{key}` in this statement or view outside UTC"
                raise UnsupportedError(feature, "query the table or a temporary view, or store a timestamp")


def list_sources(context: Context, names: Sequence[str]) -> list[str]:
    """Returns the locations that the engine may read for the names in a query, also through stored views."""
    keys = [qualify_name(context, name.removeprefix(f"{ENGINE_CATALOG}.")) for name in names]
    reached, queries = _follow_views(context, keys, context.engine.list_tables())
    qualified = (name.partition(".") for name in (*names, *(name for sql in queries for name in list_references(sql))))
    paths = [locate(path) for form, _, path in qualified if path and form.lower() in FILE_FORMATS]
    return [TABLE_SCHEME + key for key in reached] + paths


def _follow_views(context: Context, keys: Sequence[str], tables: Mapping[str, Any]) -> tuple[list[str], list[str]]:
    """Returns the names of the catalog that others may lead to, and the queries of the views among them."""
    reached = [key for key in keys if key in tables]
    queries = []
    for key in reached:
        if tables[key]["type"] != "VIEW":
            continue
        # The last row has the view's query, but neither its dialect nor its current database.
        queries.append(context.engine.execute(f"DESCRIBE EXTENDED {quote_name(key)}")[1][-1].as_py())
        names = {name.lower().rpartition(".")[2] for name in list_references(queries[-1])}
        for new, table in tables.items():
            if new not in reached and table["name"] in names:
                reached.append(new)
    return reached, queries


def _mentions(sql: str, name: str) -> bool:
    return name in split_at_words(sql)[1::2] or quote(name) in sql or f'"{name}"' in sql


def _report_missing(name: str) -> AnalysisError:
    return AnalysisError(f"The table or view `{name}` cannot be found.", "TABLE_OR_VIEW_NOT_FOUND")


def create_view(
    context: Context, name: str, frame: Frame, *, is_global: bool, may_replace: bool, text: str = ""
) -> None:
    """Registers a temporary view. `text` is its query, if SQL has defined it."""
    key = ("global_temp." if is_global else "") + normalize(name)
    if key in context.views and not may_replace:
        raise AnalysisError(f"The temporary view `{name}` already exists.", "TEMP_TABLE_OR_VIEW_ALREADY_EXISTS")
    context.views.define(key, frame, text)


def refresh(context: Context, name: str) -> None:
    """Lists the files of a table or view again, and renews the caches that read them."""
    steps = list_lineage(find_table(context, name).step)
    refresh_files(context.engine, steps)
    context.engine.report_change(*(path for step in steps for path in list_paths(step)))


def refresh_path(context: Context, path: str) -> None:
    """Renews the caches that read files under a path."""
    context.engine.report_change(locate(path))


def is_file_name(context: Context, form: str, name: str) -> bool:
    """Returns whether a name such as csv.`sales` is a path. A database of the format's name comes first."""
    return "/" in name or "." in name or form not in _list_databases(context)


def use_database(context: Context, name: str) -> None:
    """Sets the database of the names that have none."""
    context.engine.database = _describe_database(context, name)[0]


def list_partition_columns(context: Context, name: str) -> list[str]:
    """Returns the columns by which a table of the catalog is partitioned."""
    names: list[str] = context.engine.execute(f"DESCRIBE TABLE {quote_name(name)}")[0].to_pylist()
    return names[names.index("# col_name") + 1 :] if "# col_name" in names else []


def answer(context: Context, request: proto.Catalog) -> pa.Table:
    """Runs a method of `spark.catalog`. The client reads the columns by position."""
    method = str(request.WhichOneof("cat_type"))
    result = _call(context, method, getattr(request, method))
    rows = result if isinstance(result, list) else [(result,)]
    return pa.table({f"value{at}": column for at, column in enumerate(zip(*rows, strict=True))} or {"value": ()})


def _call(context: Context, method: str, node: Any) -> Any:
    name = ".".join(filter(None, (getattr(node, key, "") for key in ("db_name", "table_name"))))
    match method:
        case "current_database":
            return context.engine.database
        case "set_current_database":
            use_database(context, name)
        case "current_catalog":
            return "spark_catalog"
        case "database_exists":
            return normalize(name).removeprefix("spark_catalog.") in _list_databases(context)
        case "get_database":
            return [_describe_database(context, name)]
        case "list_databases":
            names = _list_databases(context)
            return [_describe_database(context, quote(name)) for name in names if matches(name, node.pattern)]
        case "list_tables":
            database = (
                name if name == "global_temp" else _describe_database(context, name or context.engine.database)[0]
            )
            rows = _describe_tables(context).values()
            return [row for row in rows if row[2] in ([], [database]) and matches(row[0], node.pattern)]
        case "table_exists" | "get_table":
            tables = _describe_tables(context)
            row = tables.get(normalize(name)) or tables.get(qualify_name(context, name))
            if method == "get_table" and not row:
                raise _report_missing(name)
            return [row] if method == "get_table" else bool(row)
        case "list_columns":
            schema = context.engine.schema(find_table(context, name))
            is_stored = normalize(name) not in context.views and qualify_name(context, name) in _describe_tables(
                context
            )
            keys = list_partition_columns(context, name) if is_stored else []
            return [(f.name, None, f.dataType.simpleString(), f.nullable, f.name in keys, False, False) for f in schema]
        case "list_functions":
            functions = call_json(["sql", "--functions", "--dialect=spark"])
            about = {alias: entry["about"] for entry in functions for alias in (entry["name"], *entry["also"])}
            about |= dict.fromkeys(context.udfs, "N/A.")
            return [(key, None, None, about[key], "", True) for key in sorted(about) if matches(key, node.pattern)]
        case "drop_temp_view" | "drop_global_temp_view":
            key = ("global_temp." if "global" in method else "") + normalize(node.view_name)
            if exists := key in context.views:
                del context.views[key]
            return exists
        case "is_cached":
            return context.engine.cache.find_level(find_table(context, name)) is not None
        case "cache_table":
            context.cache(find_table(context, name))
        case "uncache_table":
            context.uncache(find_table(context, name))
        case "clear_cache":
            context.engine.cache.clear()
        case "refresh_table" | "recover_partitions":
            refresh(context, name)
        case "refresh_by_path":
            refresh_path(context, node.path)
        case _:
            raise UnsupportedError(f"the catalog operation `{method}`", "use spark.sql")
    return []


def matches(name: str, pattern: str) -> bool:
    """Returns whether a name fits a pattern such as `a*|b*`."""
    return any(fnmatch.fnmatchcase(name, choice) for choice in (pattern.lower() or "*").split("|"))


def _list_databases(context: Context) -> Sequence[str]:
    return list(context.engine.execute("SHOW DATABASES")[0].to_pylist())


def _describe_database(context: Context, name: str) -> tuple[str, ...]:
    name = normalize(name).removeprefix("spark_catalog.")
    _, comment, location = context.engine.execute(f"DESCRIBE DATABASE {quote(name)}")[1].to_pylist()
    return name, "spark_catalog", comment, location if "://" in location else Path(location).as_uri()


def _describe_tables(context: Context) -> dict[str, tuple[Any, ...]]:
    rows: dict[str, tuple[Any, ...]] = {
        key: (table["name"], "spark_catalog", [table["database"]], table["comment"], table["type"], False)
        for key, table in context.engine.list_tables().items()
    }
    for key in sorted(context.views):
        *namespace, name = key.split(".")
        rows[key] = (name, None, namespace, None, "TEMPORARY", True)
    return rows
