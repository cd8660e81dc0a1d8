"""Stands in for the package `delta-spark`. The public names and arguments are those of its documented API."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any, NoReturn

from pyspark.errors import AnalysisException
from pyspark.sql import Column, DataFrame, SparkSession, functions
from pyspark.sql.connect import dataframe, plan, proto
from pyspark.sql.types import DataType, StructField, StructType

from ._catalog import quote_name
from ._delta_statements import DeltaRequest
from ._errors import UnsupportedError
from ._options import locate
from ._syntax import enclose
from ._text import quote, split_name, string
from ._types import parse_type, type_sql

# Programs rely on `from delta.tables import *` for the names of PySpark too.
__all__ = ["DeltaMergeBuilder", "DeltaOptimizeBuilder", "DeltaTable", "DeltaTableBuilder"]
__all__ += ["configure_spark_with_delta_pip", "functions"]
__all__ += ["Column", "DataFrame", "DataType", "SparkSession", "StructField", "StructType"]

Value = str | Column
Clauses = list[str | Column]
"""Generated SQL, and the user's expressions as columns."""


def configure_spark_with_delta_pip(spark_session_builder: Any, extra_packages: Any = None) -> Any:
    """Returns the builder, because there are no JAR files to add."""
    return spark_session_builder


def _send(spark: Any, request: DeltaRequest, columns: Sequence[Any] = (), source: Any = None) -> DataFrame:
    node = proto.Project(input=None if source is None else source._plan.plan(spark.client))
    node.expressions.add().literal.string = json.dumps(asdict(request))
    node.expressions.extend(column.to_plan(spark.client) for column in columns)
    command = proto.Command()
    command.sql_command.input.extension.Pack(node)
    _, properties, _ = spark.client.execute_command(command)
    return dataframe.DataFrame(plan.CachedRelation(properties["sql_command_result"]), spark)


def _find(spark: Any, name: str) -> str:
    return str(_send(spark, DeltaRequest("FIND", name)).collect()[0][0])


def _name_path(path: str) -> str:
    return f"delta.{quote(locate(path))}"


def _to_column(value: object) -> Column:
    if not isinstance(value, str | Column):
        raise TypeError(f"expected a Column or SQL text, but got {value!r}; use lit() for a constant")
    return functions.expr(value) if isinstance(value, str) else value


def _write_condition(keyword: str, condition: Value | None) -> Clauses:
    return [] if condition is None else [keyword, _to_column(condition)]


def _read_values(values: Mapping[str, Value] | None) -> list[tuple[str, Column]]:
    if not isinstance(values, Mapping) or not values:
        raise ValueError(f"expected a dictionary of column names and their values, but got {values!r}")
    return [(quote_name(name), _to_column(value)) for name, value in values.items()]


def _write_assignments(values: Mapping[str, Value] | None) -> Clauses:
    clauses: Clauses = []
    for name, value in _read_values(values):
        clauses += ["," if clauses else "SET", name, "=", value]
    return clauses


@dataclass(eq=False)
class DeltaTable:
    """A Delta table, by its path or its name in the catalog."""

    _spark: Any
    _name: str
    _alias: str
    _plans: list[int] = field(default_factory=list)

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"Sheaf does not support DeltaTable.{name}; use the package deltalake for it")

    @classmethod
    def forName(cls, sparkSession: Any, tableOrViewName: str) -> DeltaTable:
        if not (name := _find(sparkSession, tableOrViewName)):
            raise AnalysisException(f"[DELTA_MISSING_DELTA_TABLE] {tableOrViewName} is not a Delta table.")
        last = split_name(name)[-1]
        return cls(sparkSession, name, "delta_table" if "/" in last else last)

    @classmethod
    def forPath(cls, sparkSession: Any, path: str, hadoopConf: Mapping[str, str] | None = None) -> DeltaTable:
        if hadoopConf:
            raise UnsupportedError("hadoopConf", "configure the object store in SHEAF_STORES")
        return cls.forName(sparkSession, _name_path(path))

    @classmethod
    def isDeltaTable(cls, sparkSession: Any, identifier: str) -> bool:
        return bool(_find(sparkSession, _name_path(identifier)))

    @classmethod
    def convertToDelta(cls, *_: Any, **__: Any) -> NoReturn:
        raise UnsupportedError("DeltaTable.convertToDelta", "write the rows to a new table with format('delta')")

    @classmethod
    def create(cls, sparkSession: Any = None) -> DeltaTableBuilder:
        return DeltaTableBuilder(sparkSession, "CREATE TABLE")

    @classmethod
    def createIfNotExists(cls, sparkSession: Any = None) -> DeltaTableBuilder:
        return DeltaTableBuilder(sparkSession, "CREATE TABLE IF NOT EXISTS")

    @classmethod
    def createOrReplace(cls, sparkSession: Any = None) -> DeltaTableBuilder:
        return DeltaTableBuilder(sparkSession, "CREATE OR REPLACE TABLE")

    def _run(self, verb: Any, clauses: Clauses, source: DataFrame | None = None) -> DataFrame:
        texts = [clause if isinstance(clause, str) else None for clause in clauses]
        columns = [clause for clause in clauses if not isinstance(clause, str)]
        return _send(self._spark, DeltaRequest(verb, self._name, self._alias, self._plans, texts), columns, source)

    def toDF(self) -> Any:
        last = split_name(self._name)[-1]
        rows = self._spark.read.load(last, "delta") if "/" in last else self._spark.read.table(self._name)
        frame = rows.alias(self._alias)
        self._plans.append(frame._plan._plan_id)
        return frame

    def alias(self, aliasName: str) -> DeltaTable:
        return replace(self, _alias=aliasName)

    def delete(self, condition: Value | None = None) -> None:
        self._run("DELETE FROM", _write_condition("WHERE", condition))

    def update(self, condition: Value | None = None, set: Mapping[str, Value] | None = None) -> None:
        self._run("UPDATE", _write_assignments(set) + _write_condition("WHERE", condition))

    def merge(self, source: DataFrame, condition: Value) -> DeltaMergeBuilder:
        return DeltaMergeBuilder(self, source, _to_column(condition))

    def history(self, limit: int | None = None) -> Any:
        return self._spark.sql(f"DESCRIBE HISTORY {self._name}" + ("" if limit is None else f" LIMIT {int(limit)}"))

    def optimize(self) -> DeltaOptimizeBuilder:
        return DeltaOptimizeBuilder(self)

    def detail(self) -> Any:
        return self._spark.sql(f"DESCRIBE DETAIL {self._name}")

    def vacuum(self, retentionHours: float | None = None) -> Any:
        retention = "" if retentionHours is None else f" RETAIN {retentionHours:f} HOURS"
        return self._spark.sql(f"VACUUM {self._name}{retention}")

    def restoreToVersion(self, version: int) -> Any:
        return self._spark.sql(f"RESTORE TABLE {self._name} TO VERSION AS OF {int(version)}")

    def restoreToTimestamp(self, timestamp: str) -> Any:
        return self._spark.sql(f"RESTORE TABLE {self._name} TO TIMESTAMP AS OF {string(str(timestamp))}")


_MATCHED = "WHEN MATCHED"
_SOURCE_ONLY = "WHEN NOT MATCHED"
_TARGET_ONLY = "WHEN NOT MATCHED BY SOURCE"


@dataclass(frozen=True, eq=False)
class DeltaMergeBuilder:
    """A merge. Each method returns a new builder."""

    _table: DeltaTable
    _source: DataFrame
    _condition: Column
    _clauses: Mapping[str, Clauses] = field(default_factory=lambda: {_MATCHED: [], _SOURCE_ONLY: [], _TARGET_ONLY: []})
    """The clauses of each kind. SQL needs the kinds in this order."""
    _verb: str = "MERGE INTO"

    def _add(self, kind: str, condition: Value | None, *action: str | Column) -> DeltaMergeBuilder:
        clauses: Clauses = [*self._clauses[kind], kind, *_write_condition("AND", condition), "THEN", *action]
        return replace(self, _clauses={**self._clauses, kind: clauses})

    def whenMatchedUpdate(
        self, condition: Value | None = None, set: Mapping[str, Value] | None = None
    ) -> DeltaMergeBuilder:
        return self._add(_MATCHED, condition, "UPDATE", *_write_assignments(set))

    def whenMatchedUpdateAll(self, condition: Value | None = None) -> DeltaMergeBuilder:
        return self._add(_MATCHED, condition, "UPDATE SET *")

    def whenMatchedDelete(self, condition: Value | None = None) -> DeltaMergeBuilder:
        return self._add(_MATCHED, condition, "DELETE")

    def whenNotMatchedInsert(
        self, condition: Value | None = None, values: Mapping[str, Value] | None = None
    ) -> DeltaMergeBuilder:
        pairs = _read_values(values)
        row: Clauses = []
        for _, value in pairs:
            row += ["," if row else "(", value]
        return self._add(_SOURCE_ONLY, condition, f"INSERT ({', '.join(name for name, _ in pairs)}) VALUES", *row, ")")

    def whenNotMatchedInsertAll(self, condition: Value | None = None) -> DeltaMergeBuilder:
        return self._add(_SOURCE_ONLY, condition, "INSERT *")

    def whenNotMatchedBySourceUpdate(
        self, condition: Value | None = None, set: Mapping[str, Value] | None = None
    ) -> DeltaMergeBuilder:
        return self._add(_TARGET_ONLY, condition, "UPDATE", *_write_assignments(set))

    def whenNotMatchedBySourceDelete(self, condition: Value | None = None) -> DeltaMergeBuilder:
        return self._add(_TARGET_ONLY, condition, "DELETE")

    def withSchemaEvolution(self) -> DeltaMergeBuilder:
        return replace(self, _verb="MERGE WITH SCHEMA EVOLUTION INTO")

    def execute(self) -> DataFrame:
        clauses = [part for clauses in self._clauses.values() for part in clauses]
        return self._table._run(self._verb, ["ON", self._condition, *clauses], self._source).drop("num_removed_files")


@dataclass(frozen=True, eq=False)
class DeltaOptimizeBuilder:
    """A compaction."""

    _table: DeltaTable
    _conditions: list[str] = field(default_factory=list)

    def where(self, partitionFilter: str) -> DeltaOptimizeBuilder:
        self._conditions.append(enclose(partitionFilter))
        return self

    def executeCompaction(self) -> Any:
        return self._execute("")

    def executeZOrderBy(self, *cols: Any) -> Any:
        names = cols[0] if len(cols) == 1 and isinstance(cols[0], list | tuple) else cols
        return self._execute(f" ZORDER BY ({', '.join(names)})")

    def _execute(self, order: str) -> Any:
        where = f" WHERE {' AND '.join(self._conditions)}" if self._conditions else ""
        return self._table._spark.sql(f"OPTIMIZE {self._table._name}{where}{order}")


class DeltaTableBuilder:
    """The definition of an empty table."""

    def __init__(self, spark: Any, verb: str) -> None:
        self._spark = spark or SparkSession.active()
        self._verb = verb
        self._name = ""
        self._location = ""
        self._comment = ""
        self._fields: list[StructField] = []
        self._partition_by: list[str] = []
        self._properties: list[str] = []

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"Sheaf does not support DeltaTableBuilder.{name}; remove the call")

    def tableName(self, identifier: str) -> DeltaTableBuilder:
        if "/" in (last := split_name(identifier)[-1]):
            return self.location(last)
        self._name = quote_name(identifier)
        return self

    def location(self, location: str) -> DeltaTableBuilder:
        self._location = locate(location)
        return self

    def comment(self, comment: str) -> DeltaTableBuilder:
        self._comment = comment
        return self

    def addColumn(
        self,
        colName: str,
        dataType: str | DataType,
        nullable: bool = True,
        generatedAlwaysAs: Any = None,
        generatedByDefaultAs: Any = None,
        comment: str | None = None,
    ) -> DeltaTableBuilder:
        if generatedAlwaysAs or generatedByDefaultAs:
            raise UnsupportedError(f"the generated column {colName}", "compute it before each write")
        kind = parse_type(dataType) if isinstance(dataType, str) else dataType
        return self.addColumns([StructField(colName, kind, nullable, {"comment": comment} if comment else {})])

    def addColumns(self, cols: StructType | Sequence[StructField]) -> DeltaTableBuilder:
        self._fields.extend(cols)
        return self

    def partitionedBy(self, *cols: Any) -> DeltaTableBuilder:
        self._partition_by = list(cols[0] if cols and not isinstance(cols[0], str) else cols)
        return self

    def property(self, key: str, value: str) -> DeltaTableBuilder:
        self._properties.append(f"{string(key)} = {string(value)}")
        return self

    def execute(self) -> DeltaTable:
        if not self._name and not self._location:
            raise ValueError("a new Delta table needs a name or a location; call tableName() or location()")
        name = self._name or _name_path(self._location)
        words = [self._verb, name]
        words += [f"({', '.join(map(_declare_column, self._fields))})"] if self._fields else []
        words += ["USING delta"]
        words += [f"PARTITIONED BY ({', '.join(map(quote, self._partition_by))})"] if self._partition_by else []
        words += [f"LOCATION {string(self._location)}"] if self._name and self._location else []
        words += [f"COMMENT {string(self._comment)}"] if self._comment else []
        words += [f"TBLPROPERTIES ({', '.join(self._properties)})"] if self._properties else []
        self._spark.sql(" ".join(words))
        return DeltaTable.forName(self._spark, name)


def _declare_column(column: StructField) -> str:
    comment = f" COMMENT {string(column.metadata['comment'])}" if "comment" in column.metadata else ""
    return f"{quote(column.name)} {type_sql(column.dataType)}{'' if column.nullable else ' NOT NULL'}{comment}"
