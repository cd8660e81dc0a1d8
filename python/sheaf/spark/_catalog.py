"""The catalog: temporary views, and tables, which are Parquet directories in the warehouse on this machine."""

from __future__ import annotations

import fnmatch
import re
import warnings
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyspark.sql.connect import proto

from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._frame import Frame
from ._options import Options, locate
from ._reading import read
from ._tables import check_table_format, is_table, remove_table
from ._text import split_name


def normalize(name: str) -> str:
    """Returns the name of a table in lower case, without quotes and the default database."""
    return ".".join(split_name(name)).lower().removeprefix("spark_catalog.").removeprefix("default.")


def _find_warehouse(context: Context, *, pin: bool = False) -> Path:
    """Once a table has been used, a change of the working directory must not lead to another one of that name."""
    setting = context.conf["spark.sql.warehouse.dir"]
    location = context.warehouses.get(setting) or locate(setting)
    if "://" in location:
        raise UnsupportedError(f"the warehouse {location}", "use a local directory")
    if pin:
        context.warehouses[setting] = location
    return Path(location)


def locate_table(context: Context, name: str) -> Path:
    """Returns the directory of a table."""
    *namespace, table = split_name(name.lower())
    if namespace not in ([], ["default"], ["spark_catalog", "default"]) or not re.fullmatch(r"\w+", table):
        raise UnsupportedError(f"the table name {name}", "use letters, digits and underscores, without a database")
    return _find_warehouse(context, pin=True) / table


def _list_folders(context: Context) -> dict[str, Path]:
    return {path.name: path for path in sorted(_find_warehouse(context).glob("[!.]*/"))}


def list_tables(context: Context) -> dict[str, bool]:
    """Returns the names of the tables and views, and whether each is a view."""
    tables = {name: False for name, path in _list_folders(context).items() if is_table(path)}
    return tables | dict.fromkeys(sorted(context.views), True)


def list_readable(context: Context) -> set[str]:
    """Returns the names that a query can read. They include all folders in the warehouse, such as Spark's tables."""
    is_local = "://" not in locate(context.conf["spark.sql.warehouse.dir"])
    return {*(_list_folders(context) if is_local else ()), *context.views}


def _is_view(context: Context, name: str) -> bool:
    """A view hides a table, unless the name has a database."""
    key = normalize(name)
    return key in context.views and not (split_name(name)[1:] and "." not in key and key in _list_folders(context))


def find_table(context: Context, name: str) -> Frame:
    """Returns a view or a table."""
    if _is_view(context, name):
        return context.views[normalize(name)]
    if normalize(name) not in _list_folders(context):
        raise AnalysisError(f"[TABLE_OR_VIEW_NOT_FOUND] The table or view `{name}` cannot be found.")
    directory = locate_table(context, name)
    check_table_format(directory)
    return read(context.engine, "parquet", [str(directory)], None, Options({}))


def create_view(context: Context, name: str, frame: Frame, *, is_global: bool, may_replace: bool) -> None:
    """Registers a temporary view."""
    key = ("global_temp." if is_global else "") + normalize(name)
    if key in context.views and not may_replace:
        raise AnalysisError(f"[TEMP_TABLE_OR_VIEW_ALREADY_EXISTS] The temporary view `{name}` already exists.")
    context.views[key] = frame


def drop(context: Context, name: str, *, is_view: bool, must_exist: bool = False) -> bool:
    """Drops a view, or a table with its files, and returns whether it existed."""
    if _is_view(context, name):
        del context.views[normalize(name)]
        return True
    if not is_view and normalize(name) in _list_folders(context):
        directory = locate_table(context, name)
        if is_table(directory):
            remove_table(directory)
            return True
        warnings.warn(f"DROP TABLE leaves {directory}, because Sheaf did not create it as a table", stacklevel=1)
    if must_exist:
        raise AnalysisError(f"[TABLE_OR_VIEW_NOT_FOUND] The table or view `{name}` cannot be found.")
    return False


def answer(context: Context, request: proto.Catalog) -> pa.Table:
    """Runs a method of `spark.catalog`. The client reads the columns by position."""
    method = str(request.WhichOneof("cat_type"))
    result = _call(context, method, getattr(request, method))
    rows = result if isinstance(result, list) else [(result,)]
    return pa.table({f"value{at}": column for at, column in enumerate(zip(*rows, strict=True))} or {"value": ()})


def _call(context: Context, method: str, node: Any) -> Any:
    match method:
        case "current_database":
            return "default"
        case "current_catalog":
            return "spark_catalog"
        case "database_exists":
            return normalize(node.db_name) == "default"
        case "list_databases":
            row = ("default", "spark_catalog", "default database", _find_warehouse(context).as_uri())
            return [row] if _matches("default", node.pattern) else []
        case "list_tables":
            return _describe_tables(context, node.db_name, node.pattern)
        case "table_exists":
            return normalize(f"{node.db_name}.{node.table_name}") in list_tables(context)
        case "list_columns":
            schema = context.engine.schema(find_table(context, node.table_name))
            return [(f.name, None, f.dataType.simpleString(), f.nullable, False, False, False) for f in schema]
        case "drop_temp_view":
            return drop(context, node.view_name, is_view=True)
        case "drop_global_temp_view":
            return drop(context, f"global_temp.{node.view_name}", is_view=True)
        case "is_cached":
            return find_table(context, node.table_name) in context.storage_levels
        case "cache_table":
            context.cache(find_table(context, node.table_name))
        case "uncache_table":
            context.uncache(find_table(context, node.table_name))
        case "clear_cache":
            for frame in list(context.storage_levels):
                context.uncache(frame)
        case "refresh_table" | "refresh_by_path":
            pass  # Every query lists the files again.
        case _:
            raise UnsupportedError(f"the catalog operation `{method}`")
    return []


def _matches(name: str, pattern: str) -> bool:
    return any(fnmatch.fnmatchcase(name, choice) for choice in (pattern.lower() or "*").split("|"))


def _describe_tables(context: Context, database: str, pattern: str) -> list[tuple[Any, ...]]:
    rows = []
    for key, is_view in list_tables(context).items():
        *namespace, name = key.split(".")
        if namespace in ([], [database]) and _matches(name, pattern):
            place = (None, namespace) if is_view else ("spark_catalog", ["default"])
            rows.append((name, *place, None, "TEMPORARY" if is_view else "MANAGED", is_view))
    return rows
