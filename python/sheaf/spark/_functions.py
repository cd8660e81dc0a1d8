"""Calls of built-in functions: their SQL, the names of their columns, and whether they can be null."""

from __future__ import annotations

import re
from collections.abc import Sequence

from ._frame import Column, Frame
from ._text import quote, string

AGGREGATES = re.compile(
    r"any|any_value|approx_\w+|array_agg|(try_)?(avg|sum)|bit_(and|or|xor)|bool_\w+|collect_\w+|corr|count(_if)?|"
    r"covar_\w+|every|(first|last)(_value)?|kurtosis|listagg|(max|min)(_by)?|mean|median|mode|percentile\w*|product|"
    r"regr_\w+|skewness|some|std|stddev\w*|string_agg|var_\w+|variance|aggregate_metrics"
)
ORDERED_AGGREGATES = re.compile("array_agg|collect_list|(first|last)(_value)?")
NUMBERING_FUNCTIONS = re.compile("row_number|ntile|lag|lead")
RANKING_FUNCTIONS = ("rank", "dense_rank", "percent_rank", "cume_dist")
SEEDED_FUNCTIONS = ("rand", "random", "randn", "uuid")
ROW_KEY_FUNCTIONS = re.compile("rand|random|randn|uuid|monotonically_increasing_id|distributed_sequence_id")

_OPERATORS = {name: name for name in ("+", "-", "*", "/", "%", "<", "<=", ">", ">=", "=", "<=>", "&", "|", "^")}
_OPERATORS |= {"==": "=", "and": "AND", "or": "OR"}
_SYNTAX = {
    "!=": "(NOT ({} = {}))",
    "not": "(NOT {})",
    "!": "(NOT {})",
    "isnull": "({} IS NULL)",
    "isnotnull": "({} IS NOT NULL)",
    "positive": "(+ {})",
}
_NAMES = {
    "~": "~{}",
    "mean": "avg({})",
    "dateadd": "date_add({}, {})",
    "like": "{} LIKE {}",
    "extract": "extract({} FROM {})",
    "array_agg": "collect_list({})",
}
_UPPER_CASE = re.compile(
    "a?(cos|sin|tan)h?|atan2|cbrt|ceil|cot|csc|degrees|(dense_|percent_)?rank|e|exp|expm1|floor|hypot|log(10|1p|2)?|"
    "pi|power|radians|sec|signum|sqrt|rlike|regexp|regexp_like"
)
_DEFAULT_ARGUMENTS = {
    (name, count): default
    for names, count, default in [
        ("round bround", 1, "0"),
        ("substr substring", 2, "2147483647"),
        ("regexp_replace", 3, "1"),
        ("regexp_extract_all locate position", 2, "1"),
        ("regexp_instr", 2, "0"),
        ("lag lead", 2, "NULL"),
        ("listagg string_agg", 1, "NULL"),
        ("replace", 2, ""),
        ("from_unixtime unix_timestamp to_unix_timestamp", 1, "yyyy-MM-dd HH:mm:ss"),
    ]
    for name in names.split()
}
_ONE_NAMED_ARGUMENT = re.compile("(first|last)(_value)?|any_value|approx_count_distinct|(from|to)_(json|csv)|mode")
_NEVER_NULL = re.compile(
    r"count(_if)?|approx_count_distinct|collect_\w+|isnull|isnotnull|isnan|<=>|array|map|(named_)?struct|hash|xxhash64|"
    r"row_number|(dense_|percent_)?rank|ntile|cume_dist|current_\w+"
)
_NULL_ONLY_FOR_NULL = re.compile(r"[-+*<>=!&|^]+|and|or|not|negative|abs|concat|upper|lower|length")


def call_function(name: str, arguments: Sequence[Column], *, is_distinct: bool = False, order: str = "") -> Column:
    """Returns a call of a function or an operator. `order` is the ORDER BY clause for an aggregate that needs one."""
    values = [argument.sql for argument in arguments]
    names = [argument.name for argument in arguments]
    prefix = "DISTINCT " if is_distinct else ""
    if name == "struct":
        sql = f"named_struct({', '.join(f'{string(argument.name)}, {argument.sql}' for argument in arguments)})"
    elif name == "arrays_zip":
        # The engine would name the fields after column IDs. For other expressions, it numbers them.
        fields = ", ".join(f"{string(field)}, __zipped.`{at}`" for at, field in enumerate(names))
        arrays = ", ".join(f"coalesce({value}, NULL)" for value in values)
        sql = f"transform(arrays_zip({arrays}), __zipped -> named_struct({fields}))"
    else:
        sql = _format_syntax(name, values) or _format_call(name, values, prefix, order)
    return Column(
        _format_syntax(name, names) or _name_call(name, names, prefix), sql, nullable=_is_nullable(name, arguments)
    )


def call_with_row_key(name: str, seed: int, frame: Frame) -> str:
    """Returns SQL for one of `ROW_KEY_FUNCTIONS`."""
    if name.endswith("_id"):
        return f"(row_number() OVER ({frame.order_by()}) - 1L)"
    if name == "randn":
        # The Box-Muller transform.
        return f"(sqrt(-2 * ln(1 - {frame.random(seed)})) * cos(2 * pi() * {frame.random(~seed)}))"
    if name == "uuid":
        digest = f"md5(concat_ws(' ', {frame.random(seed)}, {frame.random(~seed)}))"
        return f"regexp_replace({digest}, '^(.{{8}})(.{{4}}).(...).(...)', {string('$1-$2-4$3-8$4-')})"
    return frame.random(seed)


def _format_syntax(name: str, values: list[str]) -> str | None:
    """Formats the calls whose column is named like their SQL."""
    if name in _OPERATORS and len(values) == 2:
        return f"({values[0]} {_OPERATORS[name]} {values[1]})"
    if name == "in":
        return f"({values[0]} IN ({', '.join(values[1:])}))" if values[1:] else "false"
    if name == "when":
        branches = " ".join(f"WHEN {when} THEN {then}" for when, then in zip(values[::2], values[1::2], strict=False))
        return f"CASE {branches}{f' ELSE {values[-1]}' if len(values) % 2 else ''} END"
    return _SYNTAX[name].format(*values) if name in _SYNTAX else None


def _format_call(name: str, values: list[str], prefix: str, order: str) -> str:
    arguments = prefix + ", ".join(values)
    match name:
        case "~":
            return f"(~{arguments})"
        case "extract":
            name = "date_part"
        case "timestampadd" | "timestampdiff" if re.fullmatch(r"'\w+'", values[0]):
            arguments = ", ".join([values[0][1:-1], *values[1:]])
        case "like" | "ilike" if len(values) == 3:
            return f"({values[0]} {name} {values[1]} ESCAPE {values[2]})"
        case "any_value" if order:
            name = "first"
        case "listagg" | "string_agg" if order and not prefix:
            return f"{name}({arguments}) WITHIN GROUP ({order})"
        case "product" if order:
            factors = f"collect_list(double({arguments}) {order})"
            return f"aggregate({factors}, double(NULL), (product, x) -> coalesce(product, 1D) * x)"
        case "window_time":
            return f"({arguments}.end - INTERVAL 1 MICROSECOND)"
    if order and ORDERED_AGGREGATES.fullmatch(name) and not prefix:
        arguments += f" {order}"
    return f"{name if name.isidentifier() else quote(name)}({arguments})"


def _name_call(name: str, names: list[str], prefix: str) -> str:
    if name in _NAMES and _NAMES[name].count("{}") <= len(names):
        return _NAMES[name].format(*names)
    if (name, len(names)) in _DEFAULT_ARGUMENTS:
        names = [*names, _DEFAULT_ARGUMENTS[name, len(names)]]
    if name in ("trim", "ltrim", "rtrim") and len(names) == 2:
        side = {"trim": "BOTH", "ltrim": "LEADING", "rtrim": "TRAILING"}[name]
        return f"TRIM({side} {names[0]} FROM {names[1]})"
    is_upper = _UPPER_CASE.fullmatch(name) and not (name in ("ceil", "floor") and names[1:])
    shown = names[:1] if _ONE_NAMED_ARGUMENT.fullmatch(name) else names
    return f"{name.upper() if is_upper else name}({prefix}{', '.join(shown)})"


def _is_nullable(name: str, arguments: Sequence[Column]) -> bool:
    nullable = [argument.nullable for argument in arguments]
    if name == "coalesce":
        return all(nullable)
    if name == "when":
        return len(nullable) % 2 == 0 or any([*nullable[1::2], nullable[-1]])
    return not _NEVER_NULL.fullmatch(name) and (any(nullable) or not _NULL_ONLY_FOR_NULL.fullmatch(name))
