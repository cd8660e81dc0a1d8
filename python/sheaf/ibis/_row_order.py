"""Row order: lets the operations after `order_by` see its order.

Ibis leaves an ORDER BY in a subquery, where DuckDB usually keeps it. In a distributed engine it has no effect.
"""

from __future__ import annotations

from typing import Any

import ibis.expr.operations as ops
from ibis.backends.sql.rewrites import FirstValue, LastValue, Select
from ibis.common.patterns import InstanceOf, NoMatch, replace

_ORDERED_AGGREGATES = (ops.First, ops.Last, ops.ArrayCollect, ops.GroupConcat)
_POSITIONAL_FUNCTIONS = (ops.RowNumber, ops.Lag, ops.Lead, ops.NthValue, FirstValue, LastValue, *_ORDERED_AGGREGATES)


def needs_order(window: ops.WindowFunction) -> bool:
    """Returns whether a window's result depends on the order of its rows."""
    return window.start is not None or window.end is not None or isinstance(window.func, _POSITIONAL_FUNCTIONS)


def _expose_keys(relation: ops.Relation) -> tuple[ops.Relation, tuple[ops.SortKey, ...]]:
    """Returns a relation with a hidden column for each of its sort keys, and the keys over these columns."""
    is_limit = isinstance(relation, ops.Limit)
    select = relation.parent if is_limit else relation
    if not isinstance(select, Select) or not select.sort_keys:
        return relation, ()
    keys = {f"__order_{at}": key for at, key in enumerate(select.sort_keys, len(select.selections))}
    selections = {**select.selections, **{name: key.arg for name, key in keys.items()}}
    if select.distinct and not set(selections.values()) <= set(select.selections.values()):
        return relation, ()
    exposed = select.copy(selections=selections, sort_keys=select.sort_keys if is_limit else ())
    exposed = relation.copy(parent=exposed) if is_limit else exposed
    return exposed, tuple(key.copy(arg=ops.Field(exposed, name)) for name, key in keys.items())


@replace(InstanceOf((Select, ops.Aggregate, ops.Limit)))  # type: ignore[untyped-decorator]
def lift_order(_: ops.Relation, **__: Any) -> Any:
    """Passes the order of a subquery on to the query that reads it, and to its windows and aggregates without one."""
    if isinstance(_, ops.Limit):
        # Ibis adds a limit to the SELECT below it, unless that has one already.
        if not isinstance(_.parent, ops.Limit):
            return NoMatch
        parent, keys = _expose_keys(_.parent)
        columns = {name: ops.Field(parent, name) for name in _.schema}
        return _.copy(parent=Select(parent, columns, sort_keys=keys)) if keys else NoMatch

    parent, keys = _expose_keys(_.parent)
    if not keys:
        return NoMatch
    outer = _.replace({_.parent: parent})
    kind = ops.WindowFunction if isinstance(outer, Select) else _ORDERED_AGGREGATES
    calls = [call for call in outer.find_below(kind, filter=ops.Value) if not call.order_by]
    ordered = {call: call.copy(order_by=keys) for call in calls if kind is _ORDERED_AGGREGATES or needs_order(call)}
    outer = outer.replace(ordered)
    return outer.copy(sort_keys=outer.sort_keys + keys) if isinstance(outer, Select) and not outer.distinct else outer
