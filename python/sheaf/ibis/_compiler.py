"""The compiler from Ibis's operations to the default dialect.

It is Ibis's compiler for DataFusion, except for the operations for which that one calls Python functions of its own
backend, has no rule, or gives other values than Ibis's default backend, DuckDB.
"""

from __future__ import annotations

import functools
import math
import operator
import string
from typing import Any, ClassVar

import ibis.expr.datatypes as dt
import ibis.expr.operations as ops
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import NULL, STAR, SQLGlotCompiler
from ibis.backends.sql.compilers.datafusion import DataFusionCompiler
from ibis.backends.sql.rewrites import Select, lower_sample
from ibis.common.exceptions import UnsupportedOperationError
from ibis.common.patterns import replace
from ibis.expr.operations.udf import InputType

from ._dialect import Functions, Sheaf, Types
from ._row_order import lift_order, needs_order

Sql = Any
"""A node of SQLGlot's syntax tree, or a Python value that stands for a literal."""

TABLES = (ops.DatabaseTable, ops.InMemoryTable, ops.UnboundTable)
"""The relations that a query reads by their name."""

_DATE_PARTS = {
    ops.ExtractHour: "hour",
    ops.ExtractMinute: "minute",
    ops.ExtractSecond: "second",
    ops.ExtractIsoYear: "isoyear",
}
_URL_PARTS = {
    ops.ExtractProtocol: "PROTOCOL",
    ops.ExtractAuthority: "AUTHORITY",
    ops.ExtractUserInfo: "USERINFO",
    ops.ExtractHost: "HOST",
    ops.ExtractFile: "FILE",
    ops.ExtractPath: "PATH",
    ops.ExtractQuery: "QUERY",
    ops.ExtractFragment: "REF",
}
_NEEDS_PARENTHESES = (sge.Not, sge.Is, sge.In, sge.Between, sge.Like, sge.ILike, sge.Escape, sge.NullSafeEQ)
"""Ibis would write these as operands without parentheses, and so change their meaning."""


@replace(ops.DropColumns)  # type: ignore[untyped-decorator]
def _drop_by_selecting(_: ops.DropColumns, **__: Any) -> ops.Project:
    return ops.Project(_.parent, _.values)


class SheafCompiler(DataFusionCompiler):  # type: ignore[misc]
    """Has a method for each operation, which receives the SQL of its arguments."""

    dialect = Sheaf
    type_mapper = Types
    supports_qualify = True
    rewrites = (_drop_by_selecting, *DataFusionCompiler.rewrites)
    post_rewrites = (lift_order, *DataFusionCompiler.post_rewrites)

    UNSUPPORTED_OPS = (ops.RandomScalar, ops.RandomUUID, ops.JSONGetItem, ops.ElementWiseVectorizedUDF)
    LOWERED_OPS: ClassVar = {ops.Sample: lower_sample(), ops.StringSlice: None}
    SIMPLE_OPS: ClassVar = {
        ops.Arbitrary: "any_value",
        ops.ArrayAll: "array_min",
        ops.ArrayAny: "array_max",
        ops.ArrayContains: "array_has",
        ops.ArrayMax: "array_max",
        ops.ArrayMin: "array_min",
        ops.DateFromYMD: "make_date",
        ops.Hash: "xxhash64",
        ops.Log10: "log10",
        ops.Map: "map_from_arrays",
        ops.MapContains: "map_contains_key",
        ops.Mode: "mode",
        ops.MultiQuantile: "percentile",
        ops.ApproxMultiQuantile: "percentile",
        ops.ApproxQuantile: "percentile",
        ops.RegexSearch: "regexp_like",
        ops.RegexSplit: "split",
        ops.Sign: "signum",
        ops.StringToDate: "to_date",
        ops.StringToTime: "to_time",
        ops.StringToTimestamp: "to_timestamp_micros",
        ops.TimeFromHMS: "make_time",
        ops.TimestampRange: "range",
        ops.TypeOf: "arrow_typeof",
        ops.Unnest: "unnest",
    }

    def __init__(self) -> None:
        super().__init__()
        self.f = Functions(dialect=Sheaf)

    def translate(self, op: ops.Relation, *, params: Any) -> Sql:
        query = super().translate(op, params=params)
        # Ibis names its common table expressions t0, t1 and so on, which would hide tables of these names.
        if hidden := {cte.alias for cte in query.ctes} & {table.name for table in op.find(TABLES)}:
            raise UnsupportedOperationError(f"a subquery has the name of the table {min(hidden)}; rename the table")
        return query

    def visit_node(self, op: ops.Node, **arguments: Sql) -> Sql:
        sql = super().visit_node(op, **arguments)
        return sge.paren(sql, copy=False) if isinstance(sql, _NEEDS_PARENTHESES) else sql

    # Literals and casts

    def visit_Literal(self, op: ops.Literal, *, value: Any, dtype: dt.DataType) -> Sql:
        if value is None and dtype.is_map():
            return self.if_(False, self.f.map(*(self._empty(kind) for kind in (dtype.key_type, dtype.value_type))))
        return super().visit_Literal(op, value=value, dtype=dtype)

    def visit_NonNullLiteral(self, op: ops.Literal, *, value: Any, dtype: dt.DataType) -> Sql:
        def convert(item: Any, kind: dt.DataType) -> Sql:
            return self.visit_Literal(ops.Literal(item, kind), value=item, dtype=kind)

        if dtype.is_floating():
            is_plain = dtype.is_float64() and math.isfinite(value)
            return sge.convert(value) if is_plain else self.cast(str(value), dtype)
        if dtype.is_decimal():
            return self.cast(f"{value:f}", dtype)
        if dtype.is_date() or dtype.is_time() or dtype.is_timestamp():
            return self.cast(value.isoformat(), dtype)
        if dtype.is_interval():
            months = 3 if dtype.unit.short == "Q" else 0
            return self._make_interval(value * (months or 1), "month" if months else dtype.unit.singular)
        if dtype.is_binary():
            return self.f.decode(value.hex(), "hex")
        if dtype.is_array() and not value and not dtype.value_type.is_null():
            return self._empty(dtype.value_type)
        if dtype.is_struct():
            values = [convert(item, kind) for item, kind in zip(value.values(), dtype.types, strict=True)]
            return self.visit_StructColumn(op, names=dtype.names, values=values)
        return sge.convert(str(value)) if dtype.is_uuid() else None

    def _empty(self, element: dt.DataType) -> Sql:
        return self.cast(self.f.array(), dt.Array(element))

    def _make_interval(self, count: int, unit: str) -> Sql:
        return sge.Interval(this=sge.convert(str(count)), unit=sge.Var(this=unit.upper()))

    def visit_Cast(self, op: ops.Cast, *, arg: Sql, to: dt.DataType) -> Sql:
        source = op.arg.dtype
        if to.is_interval() and source.is_integer():
            return self.visit_IntervalFromInteger(op, arg=arg, unit=to.unit)
        if source.is_interval() and to.is_numeric():
            # The engine would give the number in the unit in which it holds the interval.
            if source.unit.short != "D":
                raise UnsupportedOperationError("an interval cannot be cast to a number; use `delta`, which has a unit")
            arg = self.f.date_part("day", arg)
        elif source.is_timestamp() and to.is_numeric():
            arg = self.f.date_part("epoch", arg) if not to.is_integer() else self.visit_ExtractEpochSeconds(op, arg=arg)
        elif to.is_timestamp() and source.is_numeric():
            # The engine would read the number in the unit of the type.
            arg = sge.Cast(this=arg, to=sge.DataType.build("TIMESTAMP"))
        elif to.is_integer() and (source.is_floating() or source.is_decimal()):
            arg = self.f.bround(arg) if source.is_floating() else self.f.round(arg)
        return self.cast(arg, to)

    def visit_TryCast(self, op: ops.TryCast, *, arg: Sql, to: dt.DataType) -> Sql:
        cast = self.visit_Cast(op, arg=arg, to=to)
        return sge.TryCast(**cast.args) if isinstance(cast, sge.Cast) else cast

    # Numbers

    def visit_Divide(self, op: ops.Divide, *, left: Sql, right: Sql) -> Sql:
        return self.binop(sge.Div, self.cast(left, dt.float64), right)

    def visit_FloorDivide(self, op: ops.FloorDivide, *, left: Sql, right: Sql) -> Sql:
        return self.cast(self.f.floor(self.visit_Divide(op, left=left, right=right)), op.dtype)

    def visit_Power(self, op: ops.Power, *, left: Sql, right: Sql) -> Sql:
        return self.f.power(left, right)

    def visit_Xor(self, op: ops.Xor, *, left: Sql, right: Sql) -> Sql:
        return self.binop(sge.NEQ, left, right)

    def visit_BitwiseNot(self, op: ops.BitwiseNot, *, arg: Sql) -> Sql:
        return self.binop(sge.BitwiseXor, arg, sge.convert(-1))

    def visit_IsInf(self, op: ops.IsInf, *, arg: Sql) -> Sql:
        return self.f.abs(arg).eq(self.POS_INF)

    def visit_IsNan(self, op: ops.IsNan, *, arg: Sql) -> Sql:
        return self.f.isnan(arg)

    # Strings

    def visit_Strip(self, op: ops.Strip, *, arg: Sql) -> Sql:
        return self.f.btrim(arg, self._whitespace())

    def visit_LStrip(self, op: ops.LStrip, *, arg: Sql) -> Sql:
        return self.f.ltrim(arg, self._whitespace())

    def visit_RStrip(self, op: ops.RStrip, *, arg: Sql) -> Sql:
        return self.f.rtrim(arg, self._whitespace())

    def _whitespace(self) -> Sql:
        """Returns the characters in a form that keeps a job file readable."""
        return self.f.concat(*(self.f.chr(ord(character)) for character in string.whitespace))

    def visit_StringSlice(self, op: ops.StringSlice, *, arg: Sql, start: Sql, end: Sql) -> Sql:
        length = self.f.character_length(arg)
        first = self._resolve_index(start, length, 0)
        return self.f.substr(arg, first + 1, self.f.greatest(self._resolve_index(end, length, length) - first, 0))

    def _resolve_index(self, index: Sql, length: Sql, default: Sql) -> Sql:
        """Returns the bound of a slice as a position from the start, by Python's rules."""
        if index is None:
            return sge.convert(default)
        if index.is_int and index.to_py() >= 0:
            return index
        return self.f.coalesce(self.if_(index < 0, self.f.greatest(length + index, 0), index), default)

    def visit_StringFind(self, op: ops.StringFind, **arguments: Sql) -> Sql:
        return SQLGlotCompiler.visit_StringFind(self, op, **arguments)

    def visit_StringConcat(self, op: ops.StringConcat, *, arg: Sql) -> Sql:
        return sge.paren(functools.reduce(functools.partial(self.binop, sge.DPipe), arg), copy=False)

    def visit_LPad(self, op: ops.Value, *, arg: Sql, length: Sql, pad: Sql) -> Sql:
        function = "lpad" if isinstance(op, ops.LPad) else "rpad"
        return self.f[function](arg, self.f.greatest(self.f.character_length(arg), length), pad)

    visit_RPad = visit_LPad

    def visit_StringSplit(self, op: ops.StringSplit, *, arg: Sql, delimiter: Sql) -> Sql:
        return self.if_(arg.eq(""), self.f.array(""), self.f.string_to_array(arg, delimiter))

    def visit_StringSQLLike(self, op: Any, *, arg: Sql, pattern: Sql, escape: str | None) -> Sql:
        # In the engine, a backslash always escapes.
        if escape not in (None, "\\"):
            raise UnsupportedOperationError(f"the escape character of a pattern must be a backslash, not {escape!r}")
        pattern = pattern if escape else self.f.replace(pattern, "\\", "\\\\")
        return arg.ilike(pattern) if isinstance(op, ops.StringSQLILike) else arg.like(pattern)

    visit_StringSQLILike = visit_StringSQLLike

    def visit_RegexExtract(self, op: ops.RegexExtract, *, arg: Sql, pattern: Sql, index: Sql) -> Sql:
        groups = self.f.regexp_match(arg, self.f.concat("(", pattern, ")"))
        return self.if_(arg.is_(NULL), NULL, self.f.coalesce(self.f.array_element(groups, index + 1), ""))

    def visit_FindInSet(self, op: ops.FindInSet, *, needle: Sql, values: Sql) -> Sql:
        return self.visit_ArrayPosition(op, arg=self.f.array(*values), other=needle)

    def visit_HexDigest(self, op: ops.HexDigest, *, arg: Sql, how: str) -> Sql:
        return self.f.sha1(arg) if how == "sha1" else self.f.encode(self.f.digest(arg, how), "hex")

    def visit_HashBytes(self, op: ops.HashBytes, *, arg: Sql, how: str) -> Sql:
        return self.f.decode(self.visit_HexDigest(op, arg=arg, how=how), "hex")

    def visit_ExtractHost(self, op: ops.Value, *, arg: Sql, key: Sql = None) -> Sql:
        return self.f.parse_url(arg, _URL_PARTS[type(op)], *([] if key is None else [key]))

    visit_ExtractProtocol = visit_ExtractAuthority = visit_ExtractUserInfo = visit_ExtractFile = visit_ExtractHost
    visit_ExtractPath = visit_ExtractQuery = visit_ExtractFragment = visit_ExtractHost

    # Dates and times

    def visit_ExtractHour(self, op: ops.Value, *, arg: Sql) -> Sql:
        return self.f.date_part(_DATE_PARTS[type(op)], arg)

    visit_ExtractMinute = visit_ExtractSecond = visit_ExtractIsoYear = visit_ExtractHour

    def visit_ExtractMillisecond(self, op: ops.Value, *, arg: Sql) -> Sql:
        return self.f.date_part("millisecond", arg) % 1000

    def visit_ExtractMicrosecond(self, op: ops.Value, *, arg: Sql) -> Sql:
        return self.f.date_part("microsecond", arg) % 1_000_000

    def visit_ExtractEpochSeconds(self, op: ops.Value, *, arg: Sql) -> Sql:
        return self.cast(self.f.floor(self.f.date_part("epoch", arg)), dt.int64)

    def visit_Date(self, op: ops.Date, *, arg: Sql) -> Sql:
        return self.cast(arg, dt.date)

    def visit_TimestampNow(self, op: ops.TimestampNow) -> Sql:
        return self.cast(self.f.now(), op.dtype)

    def visit_TimestampTruncate(self, op: ops.Value, *, arg: Sql, unit: Any) -> Sql:
        truncated = self.f.date_trunc(unit.singular, arg)
        return self.cast(truncated, dt.date) if op.dtype.is_date() else truncated

    def visit_TimestampBucket(self, op: ops.TimestampBucket, *, arg: Sql, interval: Sql, offset: Sql) -> Sql:
        epoch = self.cast("1970-01-01", op.arg.dtype)
        return self.f.date_bin(interval, arg, epoch if offset is None else epoch + offset)

    def visit_TimestampDelta(self, op: ops.Value, *, part: Sql, left: Sql, right: Sql) -> Sql:
        return self.f.date_diff(part, right, left)

    visit_DateDelta = visit_TimestampDelta

    def visit_DateDiff(self, op: ops.DateDiff, *, left: Sql, right: Sql) -> Sql:
        return self.f.date_diff("day", right, left) * self._make_interval(1, "day")

    def visit_TimestampFromYMDHMS(self, op: ops.Value, *, year: Sql, month: Sql, day: Sql, **time: Sql) -> Sql:
        seconds = self.cast(time["hours"], dt.int64) * 3600 + self.cast(time["minutes"], dt.int64) * 60
        midnight = self.cast(self.f.make_date(year, month, day), op.dtype)
        return midnight + (seconds + time["seconds"]) * self._make_interval(1, "second")

    def visit_IntervalFromInteger(self, op: ops.Value, *, arg: Sql, unit: Any) -> Sql:
        one = self.visit_NonNullLiteral(op, value=1, dtype=dt.Interval(unit))
        return self.binop(sge.Mul, arg, one)

    # Aggregates and windows

    def visit_Median(self, op: ops.Median, *, arg: Sql, where: Sql) -> Sql:
        return self.visit_Quantile(op, arg=arg, quantile=0.5, where=where)

    visit_ApproxMedian = visit_Median

    def visit_Quantile(self, op: ops.Value, *, arg: Sql, quantile: Sql, where: Sql) -> Sql:
        return self.agg["percentile" if op.arg.dtype.is_numeric() else "percentile_approx"](arg, quantile, where=where)

    def visit_Variance(self, op: ops.Value, **arguments: Sql) -> Sql:
        return self.visit_VarianceStandardDevCovariance(op, **arguments)

    visit_StandardDev = visit_Variance

    def visit_CountDistinctStar(self, op: ops.CountDistinctStar, *, arg: Sql, where: Sql) -> Sql:
        row = self.f.struct(*(sge.column(name, quoted=True) for name in op.arg.schema))
        return self.agg.count(sge.Distinct(expressions=[row]), where=where)

    def visit_ArrayCollect(self, op: ops.ArrayCollect, *, arg: Sql, distinct: bool, **options: Sql) -> Sql:
        options["order_by"] = options["order_by"] or (sge.Ordered(this=arg),)
        values = super().visit_ArrayCollect(op, arg=arg, distinct=False, **options)
        return self.f.array_distinct(values) if distinct else values

    def visit_GroupConcat(self, op: ops.GroupConcat, *, arg: Sql, sep: Sql, where: Sql, order_by: Sql) -> Sql:
        order = order_by or (sge.Ordered(this=arg),)
        return self.agg.string_agg(self.cast(arg, dt.string), sep, where=where, order_by=order)

    def visit_ArgMin(self, op: ops.Value, *, arg: Sql, key: Sql, where: Sql) -> Sql:
        return self.agg["min_by" if isinstance(op, ops.ArgMin) else "max_by"](arg, key, where=where)

    visit_ArgMax = visit_ArgMin

    def visit_WindowFunction(self, op: ops.WindowFunction, **arguments: Sql) -> Sql:
        if needs_order(op) and not op.order_by:
            raise UnsupportedOperationError(
                f"{op.func.name} needs an order in this window; pass `order_by`, or sort first"
            )
        window = super().visit_WindowFunction(op, **arguments)
        # These are unsigned in the engine, so that Ibis's subtraction of one would give a decimal.
        return self.cast(window, dt.int64) if isinstance(op.func, ops.RankBase | ops.NTile) else window

    # Lists and maps

    def visit_ArrayLength(self, op: ops.ArrayLength, *, arg: Sql) -> Sql:
        return self.cast(self.f.array_size(arg), dt.int64)

    def visit_IntegerRange(self, op: ops.IntegerRange, *, start: Sql, stop: Sql, step: Sql) -> Sql:
        return self.f.range(start, self.if_(step.eq(0), start, stop), self.if_(step.eq(0), 1, step))

    def visit_ArrayIndex(self, op: ops.ArrayIndex, *, arg: Sql, index: Sql) -> Sql:
        return self.f.array_element(arg, self.if_(index >= 0, index + 1, index))

    def visit_ArraySlice(self, op: ops.ArraySlice, *, arg: Sql, start: Sql, stop: Sql) -> Sql:
        length = self.f.array_size(arg)
        first = self._resolve_index(start, length, 0)
        return self.f.slice(arg, first + 1, self.f.greatest(self._resolve_index(stop, length, length) - first, 0))

    def visit_ArrayPosition(self, op: ops.Value, *, arg: Sql, other: Sql) -> Sql:
        position = self.f.coalesce(self.cast(self.f.array_position(arg, other), dt.int64), 0)
        return self.if_(arg.is_(NULL).or_(other.is_(NULL)), NULL, position)

    def visit_ArraySort(self, op: ops.ArraySort, *, arg: Sql) -> Sql:
        return self.f.spark_array_sort(arg)

    def visit_ArrayMap(self, op: ops.Value, *, arg: Sql, body: Sql, param: Sql, index: Sql) -> Sql:
        function = sge.Lambda(this=body, expressions=[param] if index is None else [param, index])
        return self.f["transform" if isinstance(op, ops.ArrayMap) else "filter"](arg, function)

    visit_ArrayFilter = visit_ArrayMap

    def visit_ArraySum(self, op: ops.Value, *, arg: Sql) -> Sql:
        total, value = sge.to_identifier("__total"), sge.to_identifier("__value")
        values = self.f.array_compact(arg)
        add = sge.Lambda(this=total + value, expressions=[total, value])
        result = self.f.aggregate(self.cast(values, dt.Array(op.dtype)), self.cast(0, op.dtype), add)
        count = self.f.array_size(values)
        return self.if_(count > 0, result / count if isinstance(op, ops.ArrayMean) else result)

    visit_ArrayMean = visit_ArraySum

    def visit_ArrayZip(self, op: ops.ArrayZip, *, arg: Sql) -> Sql:
        item = sge.to_identifier("__item")
        fields = [self.f.get_field(item, str(at)) for at in range(len(arg))]
        row = self.visit_StructColumn(op, names=op.dtype.value_type.names, values=fields)
        return self.f.transform(self.f.spark_arrays_zip(*arg), sge.Lambda(this=row, expressions=[item]))

    def visit_ArrayStringJoin(self, op: ops.ArrayStringJoin, *, sep: Sql, arg: Sql) -> Sql:
        return self.if_(self.f.array_size(arg) > 0, self.f.array_to_string(arg, sep))

    def visit_MapGet(self, op: ops.MapGet, *, arg: Sql, key: Sql, default: Sql) -> Sql:
        return self.if_(arg.is_(NULL), NULL, self.f.coalesce(self.f.try_element_at(arg, key), default))

    def visit_MapLength(self, op: ops.MapLength, *, arg: Sql) -> Sql:
        return self.f.array_size(self.f.map_keys(arg))

    def visit_MapMerge(self, op: ops.MapMerge, *, left: Sql, right: Sql) -> Sql:
        key, value = sge.to_identifier("__key"), sge.to_identifier("__value")
        is_kept = sge.Lambda(this=sge.not_(self.f.map_contains_key(right, key)), expressions=[key, value])
        return self.f.map_concat(self.f.map_filter(left, is_kept), right)

    def visit_StructField(self, op: ops.StructField, *, arg: Sql, field: str) -> Sql:
        return self.f.get_field(arg, field)

    # Tables

    def visit_Select(self, op: Select, *, parent: Sql, selections: Sql, **clauses: Sql) -> Sql:
        select = super().visit_Select(op, parent=parent, selections=selections, **clauses)
        # A star would also select the columns that a table has gained, or that its declared schema omits.
        return select.select(*self._cleanup_names(selections), append=False, copy=False) if selections else select

    def visit_Aggregate(self, op: ops.Aggregate, **arguments: Sql) -> Sql:
        return SQLGlotCompiler.visit_Aggregate(self, op, **arguments)

    def visit_JoinLink(self, op: ops.JoinLink, *, how: str, table: Sql, predicates: Sql) -> Sql:
        if how in ("any_left", "any_inner", "positional"):
            raise UnsupportedOperationError(f"a join of the kind {how} depends on the order of the rows")
        if how == "asof":
            return sge.Join(this=table, method="ASOF", side="LEFT", on=functools.reduce(operator.and_, predicates))
        return super().visit_JoinLink(op, how=how, table=table, predicates=predicates)

    def visit_TableUnnest(
        self, op: ops.TableUnnest, *, parent: Sql, column: Sql, column_name: str, offset: str | None, keep_empty: bool
    ) -> Sql:
        values = {name: sge.column(name, parent.alias_or_name, quoted=True) for name in op.parent.schema}
        values[column_name] = sge.column("__element")
        if offset is not None:
            values[offset] = self.cast(sge.column("__number"), dt.int64) - 1
        alias = sge.TableAlias(this="__list", columns=["__element", "__number"])
        elements = sge.Unnest(expressions=[column], alias=alias, offset=True)
        join = (
            sge.Join(this=elements, side="LEFT", on=sge.true()) if keep_empty else sge.Join(this=elements, kind="CROSS")
        )
        return sge.select(*self._cleanup_names(values), copy=False).from_(parent, copy=False).join(join, copy=False)

    def visit_SQLStringView(self, op: ops.Relation, *, query: str, **_: Sql) -> Sql:
        # SQLGlot cannot parse all of the dialect, and would indent the lines of a string.
        return sge.select(STAR).from_(sge.Subquery(this=sge.Var(this=query.rstrip().rstrip(";") + "\n")), copy=False)

    def visit_SQLQueryResult(self, op: ops.SQLQueryResult, *, query: str, **_: Sql) -> Sql:
        return self.visit_SQLStringView(op, query=query).subquery(copy=False)

    def visit_ScalarUDF(self, op: ops.ScalarUDF, **arguments: Sql) -> Sql:
        if op.__input_type__ != InputType.BUILTIN:
            raise UnsupportedOperationError(
                f"`{op.__func_name__}` is a Python UDF of Ibis; declare it with ibis.udf.scalar.builtin instead, and "
                "pass the function in the job's `functions`"
            )
        return self.f[op.__func_name__](*arguments.values())
