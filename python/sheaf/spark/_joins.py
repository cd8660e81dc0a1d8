"""Joins and set operations."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from pyspark.sql.connect import proto
from pyspark.sql.types import ArrayType, DataType, StructType

from ._context import Context
from ._errors import AnalysisError, UnsupportedError
from ._expressions import Translator
from ._frame import Column, Frame, SortKey
from ._rows import distinct, number_duplicates
from ._steps import Step, new_id
from ._text import quote, string
from ._types import list_field_names, type_sql

_KINDS = {
    proto.Join.JOIN_TYPE_FULL_OUTER: "FULL",
    proto.Join.JOIN_TYPE_LEFT_OUTER: "LEFT",
    proto.Join.JOIN_TYPE_RIGHT_OUTER: "RIGHT",
    proto.Join.JOIN_TYPE_LEFT_ANTI: "LEFT ANTI",
    proto.Join.JOIN_TYPE_LEFT_SEMI: "LEFT SEMI",
}


def join(context: Context, node: proto.Join) -> Frame:
    """`join` and `crossJoin`."""
    left = context.plan(node.left)
    right = context.plan(node.right).with_new_ids()
    kind = _KINDS.get(node.join_type, "INNER")
    if kind == "FULL":
        # Two unmatched rows would have the same key if their own keys are null.
        left, [marker] = left.compute(["0L"])
        left = replace(left, key=(*left.key, SortKey(marker, is_position=True)))
    plans = _merge_plans(node, left, right)
    if node.using_columns:
        joined = _join_by_names(left, right, node.using_columns, kind)
    else:
        both = replace(left.join(right, "true"), plans=plans)
        scope = Translator(context, both)
        scope.is_join = True
        condition = scope.value(node.join_condition).sql if node.HasField("join_condition") else "true"
        if scope.frame is not both:
            raise UnsupportedError("random numbers and subqueries in a join condition", "compute them as columns first")
        joined = scope.expose(left).join(scope.expose(right), condition, kind)
    return replace(joined, plans=left.plans if kind in ("LEFT SEMI", "LEFT ANTI") else plans)


def _merge_plans(node: proto.Join, left: Frame, right: Frame) -> dict[int, tuple[Column, ...]]:
    """A DataFrame below both sides is ambiguous, unless it is itself exactly one of them."""
    plans = {plan: left.plans.get(plan, ()) + right.plans.get(plan, ()) for plan in left.plans | right.plans}
    if node.left.common.plan_id != node.right.common.plan_id:
        plans |= {node.left.common.plan_id: left.columns, node.right.common.plan_id: right.columns}
    return plans


def _join_by_names(left: Frame, right: Frame, names: Sequence[str], kind: str) -> Frame:
    pairs = [(left.column(name), right.column(name)) for name in names]
    joined = left.join(right, " AND ".join(f"{a.sql} = {b.sql}" for a, b in pairs), kind)
    if kind == "FULL":
        keys = [Column(a.name, f"coalesce({a.sql}, {b.sql})") for a, b in pairs]
    else:
        keys = [b if kind == "RIGHT" else a for a, b in pairs]
    others = [column for column in joined.columns if not any(map(column.is_named, names))]
    result = joined.select(keys + others)
    hidden = tuple(column for column in result.dropped if any(map(column.is_named, names)))
    return replace(result, join_keys=hidden + result.join_keys)


def set_operation(context: Context, node: proto.SetOperation) -> Frame:
    """`union`, `unionByName`, `intersect`, `subtract` and their variants."""
    left = context.plan(node.left_input)
    right = context.plan(node.right_input)
    if node.by_name:
        if node.allow_missing_columns:
            left, right = add_missing(left, right), add_missing(right, left)
        if len(left.columns) == len(right.columns):
            right = right.select([right.column(column.name) for column in left.columns])
            left, right = _align_structs(context, left, right, allows_missing=node.allow_missing_columns)
    if len(left.columns) != len(right.columns):
        raise AnalysisError(
            f"One input has {len(left.columns)} columns, and the other {len(right.columns)}.", "NUM_COLUMNS_MISMATCH"
        )
    if node.set_op_type != node.SET_OP_TYPE_UNION:
        return _match_rows(context, node, left, right)
    # A loop of unions becomes one, because each level would lengthen the key.
    is_nested = node.left_input.set_op.is_all and not node.allow_missing_columns and left not in context.engine.cache
    branches = [*(context.unions.get(left.step, [left]) if is_nested else [left]), right]
    both = union(branches)
    context.unions[both.step] = branches
    both = replace(both, plans=_follow_columns(left, both))
    return both if node.is_all else distinct(both)


def _match_rows(context: Context, node: proto.SetOperation, left: Frame, right: Frame) -> Frame:
    """Computes an intersection or a difference as a join, which keeps the order of the left rows."""
    types = context.engine.types(union([left, right]))
    left = _widen(left, types)
    right = _widen(right, types).with_new_ids()
    left = left if node.is_all else distinct(left)
    conditions = [f"{a.sql} <=> {b.sql}" for a, b in zip(left.columns, right.columns, strict=True)]
    if node.is_all:
        left, left_number = number_duplicates(left, left.columns)
        right, right_number = number_duplicates(right, right.columns)
        conditions.append(f"{left_number} = {right_number}")
    kind = "LEFT SEMI" if node.set_op_type == node.SET_OP_TYPE_INTERSECT else "LEFT ANTI"
    return left.join(right, " AND ".join(conditions), kind)


def _widen(frame: Frame, types: Sequence[DataType]) -> Frame:
    pairs = zip(frame.columns, types, strict=True)
    result = frame.select([replace(c, sql=f"CAST({c.sql} AS {type_sql(kind)})", type=kind) for c, kind in pairs])
    return replace(result, plans=_follow_columns(frame, result))


def _follow_columns(old: Frame, new: Frame) -> dict[int, tuple[Column, ...]]:
    """Maps `plans` by position. A column and its copy share an ID, but differ after a union, so names count too."""
    outputs = {(a.sql, a.name.lower()): b for a, b in zip(old.columns, new.columns, strict=True)}
    return {
        plan: tuple(found for column in columns if (found := outputs.get((column.sql, column.name.lower()))))
        for plan, columns in old.plans.items()
    }


def add_missing(frame: Frame, other: Frame) -> Frame:
    """Appends nulls for the columns that only the other frame has."""
    names = {column.name.lower() for column in frame.columns}
    return frame.with_columns(*(Column(c.name, "NULL") for c in other.columns if c.name.lower() not in names))


def _align_structs(context: Context, left: Frame, right: Frame, *, allows_missing: bool) -> tuple[Frame, Frame]:
    """Gives the structs of both sides the same fields, because a union matches them by position."""
    sides = [list(left.columns), list(right.columns)]
    for at, kinds in enumerate(zip(context.engine.types(left), context.engine.types(right), strict=True)):
        if list_field_names(kinds[0]) != list_field_names(kinds[1]):
            for columns, kind in zip(sides, kinds, strict=True):
                sql = _align_fields(columns[at].sql, kind, kinds, allows_missing)
                columns[at] = replace(columns[at], sql=sql, type=None, parts=(), layout=None)
    aligned = left.select(sides[0])
    return replace(aligned, plans=_follow_columns(left, aligned)), right.select(sides[1])


def _align_fields(sql: str, kind: DataType, both: tuple[DataType, ...], allows_missing: bool) -> str:
    """Converts a value of one of two types. Its structs get the fields of the first, and then those of the second."""
    match kind, both:
        case ArrayType(elementType=element), (ArrayType(elementType=left), ArrayType(elementType=right)):
            return (
                f"transform({sql}, __element -> {_align_fields('__element', element, (left, right), allows_missing)})"
            )
        case StructType(), (StructType() as first, StructType() as second):
            own, lefts, rights = ({f.name.lower(): f for f in struct} for struct in (kind, first, second))
            if not allows_missing and (missing := sorted(lefts.keys() ^ rights.keys())):
                message = f"Only one input has the struct field `{missing[0]}`. Pass allowMissingColumns=True."
                raise AnalysisError(message, "FIELD_NOT_FOUND")
            items = []
            for key in lefts | rights:
                fields = lefts.get(key) or rights[key], rights.get(key) or lefts[key]
                value = f"CAST(NULL AS {type_sql(fields[0].dataType)})"
                if key in own:
                    kinds = tuple(field.dataType for field in fields)
                    value = _align_fields(f"{sql}.{quote(key)}", own[key].dataType, kinds, allows_missing)
                items.append(f"{string(fields[0].name)}, {value}")
            return f"if({sql} IS NULL, NULL, named_struct({', '.join(items)}))"
    if all(names := list(map(list_field_names, both))) and names[0] != names[1]:
        raise UnsupportedError("unionByName of maps whose structs have different fields", "cast one of them")
    return sql


def union(frames: Sequence[Frame]) -> Frame:
    """Concatenates frames by position. The key is the number of the branch, and then the branch's own order."""
    columns = []
    for sources in zip(*(frame.columns for frame in frames), strict=True):
        first = sources[0]
        kind = first.type if all(source.type == first.type for source in sources) else None
        nullable = any(source.nullable for source in sources)
        columns.append(Column(first.name, new_id(), kind, first.metadata, nullable, first.qualifier))
    branch = SortKey(new_id(), is_position=True, is_branch=True)
    slots: dict[tuple[int, int], SortKey] = {}
    branches = []
    for number, frame in enumerate(frames):
        items = {new.sql: old.sql for new, old in zip(columns, frame.columns, strict=True)} | {branch.sql: f"{number}L"}
        for at, key in enumerate(frame.order):
            slot = slots.setdefault((at, -1 if key.is_position else number), replace(key, sql=new_id()))
            items[slot.sql] = key.sql
        branches.append(items)
    padding = {slot.sql: "NULL" for slot in slots.values()}
    steps = tuple(Step((frame.step,), padding | items) for frame, items in zip(frames, branches, strict=True))
    step = Step(steps, {}, tuple(step.name for step in steps), steps[0].ids)
    return Frame(step, tuple(columns), (branch, *(slots[at] for at in sorted(slots))))
