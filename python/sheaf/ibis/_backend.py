"""The Ibis backend: a connection that knows its tables, and runs SQL through the `sheaf` executable."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import weakref
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import ibis
import ibis.expr.operations as ops
import pandas as pd
import pyarrow as pa
import sqlglot
from ibis.backends import CanCreateDatabase, NoUrl
from ibis.backends.sql import SQLBackend
from ibis.backends.sql.dialects import DataFusion
from ibis.common.exceptions import IbisError, TableNotFound, UnsupportedOperationError
from ibis.formats.pandas import PandasData

from .._buckets import list_buckets
from .._cluster import Cluster, select_cluster, session
from .._frames import to_table, write_parquet
from .._job import _folders, _local_paths
from .._lazy_frames import name_table
from .._program import InvalidJob, call
from .._query_frames import read_result
from .._questions import _is_query
from .._yaml import literal
from ._compiler import SheafCompiler

Location = str | os.PathLike[str]


class Backend(SQLBackend, CanCreateDatabase, NoUrl):  # type: ignore[misc]
    """An Ibis connection, as `sheaf.ibis.connect` returns it. It has the usual methods of an Ibis backend.

    Its tables are those of the cluster's catalog, and the temporary ones that `read_parquet` and its siblings define.
    """

    name = "sheaf"
    compiler = SheafCompiler()
    supports_temporary_tables = True

    def do_connect(self, on: Cluster | None = None) -> None:
        """Selects the cluster, and forgets the temporary tables.

        Parameters
        ----------
        on
            The cluster to run on. The default is the one of `set_default_cluster`, or else the local cluster.
        """
        self._cluster = on
        self._sources: dict[str, dict[str, Any] | ops.InMemoryTable] = {}
        """The temporary tables: the options of files as in a job file, or rows."""
        self._files: weakref.WeakKeyDictionary[ops.InMemoryTable, Path] = weakref.WeakKeyDictionary()

    @property
    def db_identity(self) -> str:
        # Two connections to one cluster have different temporary tables.
        return f"sheaf-{id(self)}"

    @property
    def version(self) -> str:
        return str(call(["--version"]).decode().split()[1])

    @property
    def current_database(self) -> str:
        return "default"

    def disconnect(self) -> None:
        self.reconnect()

    def read(self, path: Location, /, *, table_name: str | None = None, **options: Any) -> ibis.Table:
        """Returns a table of files in any format. `read_parquet`, `read_csv`, `read_json` and `read_delta` fix it.

        Parameters
        ----------
        path
            A file, a directory, a glob pattern or a URL.
        table_name
            The name of the table, by which a model's new rows are passed too. The default is that of the file.
        **options
            The other keys of a table in a job file, such as `csv={"delimiter": ";"}`, `schema` or `version`.
        """
        if not isinstance(path, str | os.PathLike):
            raise TypeError(f"the path must be one file, directory or glob pattern, not {path!r}")
        location = os.fspath(path)
        source = {"path": location if "://" in location else os.path.abspath(location), **options}
        if location.endswith(f".{options.get('format')}"):
            # A model would expect its new rows in a declared format too.
            del source["format"]
        others = [name for name, other in self._sources.items() if other != source]
        return self._define(table_name or name_table(source["path"], others), source)

    def read_parquet(self, path: Location, /, *, table_name: str | None = None, **options: Any) -> ibis.Table:
        return self.read(path, table_name=table_name, format="parquet", **options)

    def read_csv(self, path: Location, /, *, table_name: str | None = None, **options: Any) -> ibis.Table:
        return self.read(path, table_name=table_name, format="csv", **options)

    def read_json(self, path: Location, /, *, table_name: str | None = None, **options: Any) -> ibis.Table:
        return self.read(path, table_name=table_name, format="json", **options)

    def read_delta(self, path: Location, /, *, table_name: str | None = None, **options: Any) -> ibis.Table:
        return self.read(path, table_name=table_name, format="delta", **options)

    def _define(self, name: str, source: dict[str, Any] | ops.InMemoryTable) -> ibis.Table:
        """Adds a temporary table. One that cannot be read replaces nothing."""
        schema = self._describe(self._quote(name), {name: source})
        self._sources[name] = source
        return ops.DatabaseTable(name, schema, self).to_expr()

    def list_tables(self, *, like: str | None = None, database: str | None = None) -> list[str]:
        stored = self.raw_sql(f"SHOW TABLES IN {self._quote(database or self.current_database)}")[
            "tableName"
        ].to_pylist()
        return list(self._filter_with_like({*stored, *(() if database else self._sources)}, like))

    def list_databases(self, *, like: str | None = None, catalog: str | None = None) -> list[str]:
        _reject_catalog(catalog)
        return list(self._filter_with_like(self.raw_sql("SHOW DATABASES")[0].to_pylist(), like))

    def create_database(self, name: str, /, *, catalog: str | None = None, force: bool = False) -> None:
        _reject_catalog(catalog)
        self.raw_sql(f"CREATE DATABASE {'IF NOT EXISTS ' if force else ''}{self._quote(name)}")

    def drop_database(self, name: str, /, *, catalog: str | None = None, force: bool = False) -> None:
        _reject_catalog(catalog)
        self.raw_sql(f"DROP DATABASE {'IF EXISTS ' if force else ''}{self._quote(name)}")

    def get_schema(self, name: str, /, *, catalog: str | None = None, database: str | None = None) -> ibis.Schema:
        try:
            return self._describe(self._quote(name, (catalog, database)))
        except InvalidJob as error:
            if not catalog and name.lower() not in map(str.lower, self.list_tables(database=database)):
                raise TableNotFound(name) from error
            raise

    def _get_schema_using_query(self, query: str) -> ibis.Schema:
        return self._describe(f"({query.rstrip().rstrip(';')}\n)")

    def _describe(self, relation: str, sources: Mapping[str, Any] | None = None) -> ibis.Schema:
        rows = self._run(f"SELECT * FROM {relation} LIMIT 0", sources or {})
        return ibis.Schema.from_pyarrow(pa.schema(field.with_nullable(True) for field in rows.schema))

    def create_table(
        self,
        name: str,
        /,
        obj: Any = None,
        *,
        schema: Any = None,
        database: str | None = None,
        temp: bool = False,
        overwrite: bool = False,
    ) -> ibis.Table:
        """Creates a Delta table in the catalog, or a temporary table whose rows are held in this process.

        Parameters
        ----------
        name
            The name of the table.
        obj
            Its rows, as an Ibis table or a DataFrame.
        schema
            Its columns. It is required without `obj`.
        database
            The database of the catalog.
        temp
            Whether the table lasts only as long as this connection.
        overwrite
            Whether to replace a table of this name.
        """
        if obj is None and schema is None:
            raise ValueError("pass `obj` or `schema`, or both")
        rows = _as_table(ibis.schema(schema).to_pyarrow().empty_table() if obj is None else obj)
        rows = rows if schema is None else rows.cast(ibis.schema(schema))
        if temp and database:
            raise ValueError("a temporary table cannot have a database")
        if name in self._sources and not database and not (temp and overwrite):
            raise IbisError(f"the temporary table {name} exists; drop it, or pass temp=True and overwrite=True")
        if temp:
            is_local = isinstance(rows.op(), ops.InMemoryTable)
            return self._define(name, (rows if is_local else ibis.memtable(self.to_pyarrow(rows))).op())
        self._run_with(f"CREATE {'OR REPLACE ' if overwrite else ''}TABLE {self._quote(name, database)} AS", rows)
        return self.table(name, database=database)

    def create_view(
        self, name: str, /, obj: ibis.Table, *, database: str | None = None, overwrite: bool = False
    ) -> ibis.Table:
        if temporary := self._find_sources(self.compile(obj), _list_memtables(obj)):
            raise IbisError(f"a view cannot read the temporary table {min(temporary)}; store it with create_table")
        self._run_with(f"CREATE {'OR REPLACE ' if overwrite else ''}VIEW {self._quote(name, database)} AS", obj)
        return self.table(name, database=database)

    def insert(self, name: str, /, obj: Any, *, database: str | None = None, overwrite: bool = False) -> None:
        # Ibis would overwrite in two statements, and lose the table's rows if the second one failed.
        self._run_with(f"INSERT {'OVERWRITE' if overwrite else 'INTO'} {self._quote(name, database)} BY NAME", obj)

    def drop_table(self, name: str, /, *, database: str | None = None, force: bool = False) -> None:
        if database or self._sources.pop(name, None) is None:
            self.raw_sql(f"DROP TABLE {'IF EXISTS ' if force else ''}{self._quote(name, database)}")

    def drop_view(self, name: str, /, *, database: str | None = None, force: bool = False) -> None:
        self.raw_sql(f"DROP VIEW {'IF EXISTS ' if force else ''}{self._quote(name, database)}")

    def rename_table(self, old_name: str, new_name: str) -> None:
        self.raw_sql(f"ALTER TABLE {self._quote(old_name)} RENAME TO {self._quote(new_name)}")

    def to_pyarrow(self, expr: ibis.Expr, /, *, params: Any = None, limit: int | str | None = None) -> Any:
        return expr.__pyarrow_result__(self._fetch(expr, params, limit))

    def to_pyarrow_batches(
        self, expr: ibis.Expr, /, *, params: Any = None, limit: int | str | None = None, chunk_size: int = 1_000_000
    ) -> pa.RecordBatchReader:
        return self._fetch(expr, params, limit).to_reader(chunk_size)

    def execute(self, expr: ibis.Expr, /, *, params: Any = None, limit: int | str | None = None) -> Any:
        rows = self._fetch(expr, params, limit)
        frame = pd.DataFrame(dict(zip(rows.column_names, map(_to_series, rows.columns), strict=True)))
        return expr.__pandas_result__(PandasData.convert_table(frame, expr.as_table().schema()))

    def _fetch(self, expr: ibis.Expr, params: Any, limit: int | str | None) -> pa.Table:
        """Returns the rows of an expression, with the types that Ibis expects."""
        table = expr.as_table()
        rows = self._run(self.compile(table, params=params, limit=limit), _list_memtables(table))
        schema = table.schema().to_pyarrow()
        columns = [_convert(column, field.type) for column, field in zip(rows.columns, schema, strict=True)]
        return pa.Table.from_arrays(columns, schema=schema)

    def raw_sql(self, query: str | sqlglot.Expression) -> pa.Table:
        """Runs a statement, and returns its result as an Arrow table.

        Parameters
        ----------
        query
            A statement in the default dialect. It can read the connection's temporary tables.
        """
        return self._run(query if isinstance(query, str) else query.sql(self.dialect), {})

    @contextlib.contextmanager
    def _safe_raw_sql(self, query: str | sqlglot.Expression) -> Iterator[pa.Table]:
        yield self.raw_sql(query)

    def _transpile_sql(self, query: str, *, dialect: str | None = None) -> str:
        return query if dialect is None else sqlglot.parse_one(query, read=dialect).sql(DataFusion)

    def _get_sql_string_view_schema(self, *, name: str, table: ibis.Table, query: str) -> ibis.Schema:
        statement = f"(WITH {self._quote(name)} AS ({self.compile(table)}) SELECT * FROM ({query}\n))"
        return self._describe(statement, _list_memtables(table))

    def _register_in_memory_table(self, op: ops.InMemoryTable) -> None:
        self._sources[op.name] = op

    def _make_memtable_finalizer(self, name: str) -> None:
        """Does nothing, because a file is deleted together with its table."""

    def _quote(self, name: str, database: Any = None) -> str:
        place = self._to_sqlglot_table(database)
        table = sqlglot.table(name, db=place.db or None, catalog=place.catalog or None, quoted=True)
        return str(table.sql(self.dialect))

    def _run_with(self, head: str, rows: Any) -> None:
        """Runs a statement that ends with the query of a table."""
        table = _as_table(rows)
        self._run(f"{head} {self.compile(table)}", _list_memtables(table))

    def _find_sources(self, sql: str, extra: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the temporary tables that a statement may read."""
        words = set(re.findall(r"\w+", sql))
        return {name: source for name, source in self._sources.items() if name in words} | dict(extra)

    def _write_rows(self, table: ops.InMemoryTable) -> dict[str, Any]:
        """Returns the file of local rows. It is Parquet, so that a query sees the same types as a job."""
        if table not in self._files or not self._files[table].exists():
            file = session().make_folder() / "rows.parquet"
            weakref.finalize(table, shutil.rmtree, file.parent, ignore_errors=True)
            write_parquet(read_memtable(table), file)
            self._files[table] = file
        return {"path": str(self._files[table])}

    def _run(self, sql: str, extra: Mapping[str, Any]) -> pa.Table:
        """Runs a statement over the catalog, the temporary tables and the tables in `extra`."""
        sources = self._find_sources(sql, extra)
        tables = {name: one if isinstance(one, dict) else self._write_rows(one) for name, one in sources.items()}
        cluster = select_cluster(self._cluster)
        env = cluster.env([*_folders(tables), *list_buckets(table["path"] for table in tables.values())])
        uploads = ["--upload=on", *(f"--allow-root={path}" for path in _local_paths(tables))]

        # Only a job file can give a table all its options.
        folder = session().make_folder()
        job = {"tables": {name: escape_path(table) for name, table in tables.items()}} if tables else {}
        try:
            (folder / "job.json").write_text(json.dumps({"version": 1, "name": "ibis", "prepare": "SELECT 1", **job}))
            command = ["sql", "--output=arrow", f"--scratch-output={folder / 'result'}", f"--job={folder / 'job.json'}"]
            # Ctrl-C kills a server, which cancels a query, but not the job of a change.
            call(
                [*command, *([] if cluster.is_local else uploads), "--", sql],
                env=env,
                source_map={"names": {str(folder / "job.json"): "the connection"}},
                use_server=_is_query(sql),
            )
            return read_result(folder / "result")
        finally:
            shutil.rmtree(folder)


def escape_path(table: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a table for a job file, which would read `$name` in a path as a parameter."""
    return {**table, "path": literal(table["path"])}


def read_memtable(table: ops.InMemoryTable) -> pa.Table:
    """Returns the rows of `ibis.memtable`, with its declared types."""
    rows = table.data.to_pyarrow(table.schema).replace_schema_metadata()
    return rows if ibis.Schema.from_pyarrow(rows.schema) == table.schema else rows.cast(table.schema.to_pyarrow())


def _as_table(rows: Any) -> ibis.Table:
    return rows if isinstance(rows, ibis.Table) else ibis.memtable(to_table(rows, index=False))


def _list_memtables(table: ibis.Table) -> dict[str, ops.InMemoryTable]:
    return {op.name: op for op in table.op().find(ops.InMemoryTable)}


def _reject_catalog(catalog: str | None) -> None:
    if catalog is not None:
        raise UnsupportedOperationError(f"Sheaf has only one catalog; remove catalog={catalog!r}")


def _to_series(column: pa.ChunkedArray) -> Any:
    # pyarrow would turn lists into NumPy arrays, and their integers into floats if one is null.
    return pd.Series(column.to_pylist(), dtype=object) if pa.types.is_nested(column.type) else column.to_pandas()


def _convert(column: pa.ChunkedArray, kind: pa.DataType) -> pa.ChunkedArray:
    """Casts a column of a result. An integer that does not fit is an error."""
    if pa.types.is_null(kind):
        return pa.chunked_array([pa.nulls(len(column))])
    if pa.types.is_interval(column.type) and pa.types.is_duration(kind):
        # pyarrow has no such cast. Ibis declares a duration only for an interval without months.
        nanoseconds = [one and one.days * 86_400 * 10**9 + one.nanoseconds for one in column.to_pylist()]
        column = pa.chunked_array([nanoseconds], pa.duration("ns"))
    return column.cast(kind, safe=not (pa.types.is_floating(kind) or pa.types.is_temporal(kind)))
