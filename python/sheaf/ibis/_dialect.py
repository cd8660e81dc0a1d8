"""Sheaf's default dialect for SQLGlot, with which Ibis writes SQL.

Ibis's dialect for DataFusion derives from PostgreSQL's, whose rewrites change what the engine computes: TRY_CAST
becomes CAST, and `round` gets a decimal. This one writes every function and type as it is named.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import ibis.expr.datatypes as dt
import sqlglot
import sqlglot.expressions as sge
from ibis.backends.sql.compilers.base import FuncGen
from ibis.common.exceptions import UnsupportedBackendType

_TYPE_NAMES = {
    dt.Boolean: "BOOLEAN",
    dt.Int8: "TINYINT",
    dt.Int16: "SMALLINT",
    dt.Int32: "INT",
    dt.Int64: "BIGINT",
    dt.UInt8: "UTINYINT",
    dt.UInt16: "USMALLINT",
    dt.UInt32: "INT UNSIGNED",
    dt.UInt64: "UBIGINT",
    dt.Float32: "REAL",
    dt.Float64: "DOUBLE",
    dt.String: "VARCHAR",
    dt.UUID: "VARCHAR",
    dt.INET: "VARCHAR",
    dt.MACADDR: "VARCHAR",
    dt.Binary: "BYTEA",
    dt.Date: "DATE",
    dt.Time: "TIME",
    dt.Interval: "INTERVAL",
}


class Sheaf(sqlglot.Dialect):  # type: ignore[misc]
    """The settings in which the dialect differs from SQLGlot's own."""

    NULL_ORDERING = "nulls_are_large"
    NORMALIZE_FUNCTIONS = False

    class Generator(sqlglot.Generator):  # type: ignore[misc]
        """Writes the dialect."""

        SINGLE_STRING_INTERVAL = True
        TABLESAMPLE_SEED_KEYWORD = "REPEATABLE"
        TABLESAMPLE_SIZE_IS_PERCENT = True


class Functions(FuncGen):  # type: ignore[misc]
    """Builds calls such as `f.abs(x)`, which SQLGlot does not interpret."""

    anon: Any

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return self.anon[name]  # type: ignore[no-any-return]

    def array(self, *elements: Any) -> Any:
        """Returns a list."""
        return self.anon.make_array(*elements)

    def concat(self, *texts: Any) -> Any:
        """Returns the concatenation of strings, without those that are null."""
        return self.anon.concat(*texts)

    def map(self, keys: Any, values: Any) -> Any:
        """Returns a map."""
        return self.anon.map_from_arrays(keys, values)


class Types:
    """The names of Ibis's types in a cast."""

    @staticmethod
    def from_ibis(dtype: dt.DataType) -> Any:
        """Returns a type for SQLGlot."""
        return sge.DataType(this=sge.DataType.Type.USERDEFINED, kind=_name_type(dtype))


def _name_type(dtype: dt.DataType) -> str:
    match dtype:
        case dt.Decimal(precision=precision, scale=scale):
            # An unspecified decimal is what Ibis converts it to in Arrow.
            return f"DECIMAL({precision or 38}, {9 if scale is None else scale})"
        case dt.Timestamp(timezone=zone, scale=scale):
            digits = 6 if scale is None else -(-scale // 3) * 3
            return f"TIMESTAMP({digits}){' WITH TIME ZONE' if zone else ''}"
        case dt.Array(value_type=element):
            return f"{_name_type(element)}[]"
        case dt.Struct(fields=fields):
            items = (f"{sge.to_identifier(name, quoted=True)} {_name_type(kind)}" for name, kind in fields.items())
            return f"STRUCT<{', '.join(items)}>"
    if type(dtype) not in _TYPE_NAMES:
        raise UnsupportedBackendType(f"Sheaf cannot cast to the type {dtype}")
    return _TYPE_NAMES[type(dtype)]
