"""An Ibis table as a job's `prepare`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import ibis
import ibis.expr.operations as ops
from ibis.common.exceptions import OperationNotDefinedError, UnsupportedOperationError

from .._lazy_frames import name_table, reject_frame, reject_statistic
from ._backend import Backend, escape_path, read_memtable
from ._compiler import TABLES
from ._row_order import needs_order


def compile_expression(expr: Any, tables: Mapping[str, Any]) -> tuple[str, dict[str, Any]]:
    """Returns the query of an expression, and the tables that it adds to the job's `tables` or replaces in them."""
    if not isinstance(expr, ibis.Table):
        raise reject_frame(f"it is an Ibis {type(expr).__name__}, not a table", "pass it to a table's select or mutate")

    # The transformation begins at the Ibis tables that the job names, whatever has computed them.
    named = {_restore_caches(table.op()): name for name, table in tables.items() if isinstance(table, ibis.Table)}
    inputs = {name: _find_rows(op) for op, name in named.items()}
    root = _restore_caches(expr.op())
    for op in root.find(TABLES, filter=lambda node: node not in named, ordered=True):
        named[op] = _add_input(op, tables, inputs)

    # A table may have more columns than its expression, and they must not become features.
    scans = {op: ibis.table(op.schema, name).select(op.schema.names).op() for op, name in named.items()}
    root = root.replace(scans)
    _check_operations(root)
    try:
        return Backend().compile(root.to_expr(), pretty=True), inputs
    except (OperationNotDefinedError, UnsupportedOperationError) as error:
        raise reject_frame(f"Sheaf cannot run it: {error}", "use another operation, or SQL") from error


def _restore_caches(root: ops.Relation) -> ops.Relation:
    """Replaces the rows that `cache()` has stored by the expression that computed them."""
    entries = {op: op.source._cache_name_to_entry.get(op.name) for op in root.find(ops.DatabaseTable)}
    return root.replace({op: _restore_caches(entry.orig_op) for op, entry in entries.items() if entry})


def _find_rows(op: ops.Relation) -> Any:
    """Returns the entry of `tables` for a relation. It is computed and copied, unless Sheaf can read it in place."""
    if isinstance(op, ops.InMemoryTable):
        return read_memtable(op)
    if isinstance(op, ops.DatabaseTable) and isinstance(op.source, Backend):
        place = [part for part in (op.namespace.catalog, op.namespace.database) if part]
        source = None if place else op.source._sources.get(op.name)
        if source is None:
            return {"path": f"table://{'.'.join([*place, op.name])}"}
        return escape_path(source) if isinstance(source, dict) else read_memtable(source)
    return op.to_expr().to_pyarrow()


def _add_input(op: ops.PhysicalTable, tables: Mapping[str, Any], inputs: dict[str, Any]) -> str:
    """Returns the name of a table in the job, and adds its rows to `inputs` unless the job has them."""
    is_memtable = isinstance(op, ops.InMemoryTable)
    if op.name in tables:
        return str(op.name)
    if isinstance(op, ops.UnboundTable):
        raise reject_frame(f"its table `{op.name}` has no rows", f"pass them, as in tables={{{op.name!r}: frame}}")
    if not (is_memtable or isinstance(op.source, Backend)):
        raise reject_frame(
            f"its table `{op.name}` belongs to the backend {op.source.name}",
            "open it with sheaf.ibis.connect(), or copy its rows by naming it, as in tables={'orders': table}",
        )
    # The name that Ibis gives to a memtable is random.
    name = name_table("" if is_memtable else op.name, [*tables, *inputs])
    inputs[name] = _find_rows(op)
    return name


def _check_operations(root: ops.Relation) -> None:
    """Rejects what would mean something else, or nothing, when the model scores new rows."""
    if root.find((ops.SQLQueryResult, ops.SQLStringView)):
        raise reject_frame("Ibis does not know the tables that its SQL text reads", "declare a view in `tables`")
    if root.find(ops.ScalarParameter):
        raise reject_frame("it has an ibis.param, which has no value", "use a literal")
    windows = root.find(ops.WindowFunction)
    has_statistic = any(not (window.group_by or window.order_by or needs_order(window)) for window in windows)
    if has_statistic or any(not aggregate.groups for aggregate in root.find(ops.Aggregate)):
        raise reject_statistic("float(t.x.mean().execute())")
