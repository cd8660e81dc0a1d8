"""Has the engine resolve an operator against its input, and appends the steps that it returns.

`crates/sql-spark/src/frame` has the rules for names, types, aggregates, windows and generators. It needs no cluster.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from pyspark.sql import types as t
from pyspark.sql.connect.proto import Expression

from ._context import Context
from ._errors import AnalysisError
from ._expressions import Encoder, Node
from ._frame import Column, Frame, Grouping, SortKey, merge_columns
from ._listing import list_file_metadata
from ._settings import get_settings
from ._steps import IDS, Step, find_ids
from ._syntax import analyze
from ._text_expressions import restore_call_names

_ROW_OPERATORS = ("filter", "sort")
"""The operators that can name dropped columns, and add aggregates to an aggregation below them."""
_MISSING = ("UNRESOLVED_COLUMN.WITH_SUGGESTION", "CANNOT_RESOLVE_DATAFRAME_COLUMN", "FIELD_NOT_FOUND")


class Resolver(Encoder):
    """Resolves the expressions of one operator."""

    def __init__(self, context: Context, frame: Frame) -> None:
        super().__init__(context, frame)
        self._hidden: list[Column] = []
        """Further columns, which have their IDs as names."""
        self._window_order: list[SortKey] = []

    def run(self, operator: str, argument: object) -> tuple[Frame, list[Column]]:
        """Returns the input with the steps that an `Operator` of the protocol needs, and its expressions over that."""
        engine = self.context.engine
        frame = replace(self.frame, grouping=self.frame.grouping if operator in _ROW_OPERATORS else None)
        text = json.dumps(self.nodes)
        sources: list[Column] = []
        request = {
            "operator": {operator: argument},
            "hint": get_settings().to_hint(),
            "nodes": self.nodes,
            "input": self._describe(frame, sources, text, frame.dropped if operator in _ROW_OPERATORS else ()),
            "aggregation": frame.grouping and (self._describe(frame.grouping.input, sources), frame.grouping.state),
            "tables": {inner.step.name: engine.encode_types(c.sql for c in inner.columns) for inner in self.subqueries},
            "functions": engine.list_result_types(text),
        }
        with IDS.lock:
            response = analyze(request | {"next_id": IDS.next})
            IDS.next = response["next_id"]

        if response["aggregation"]:
            frame = self._aggregate(frame, response["aggregation"])
        frame = self._append(frame, response)
        frame = replace(frame, draws=frame.draws | {(seed, frame.filters) for seed in response["draws"]})
        self._window_order = [SortKey(**key) for key in response["window_order"] if find_ids([key["sql"]])]
        return frame, [self._decode(column, sources) for column in response["columns"]]

    def project(self, operator: str, argument: object, *, keeps_columns: bool = False) -> Frame:
        """Applies an operator whose expressions are the new columns, or with `keeps_columns` change them."""
        frame, columns = self.run(operator, argument)
        if keeps_columns:
            columns = merge_columns(self.frame.columns, columns)
            if frame.grouping and (plain := [column.name for column in columns if column in self.frame.columns]):
                message = f"The columns {plain} are not aggregated. Use groupBy or a window."
                raise AnalysisError(message, "MISSING_GROUP_BY")
        # Spark returns the rows in the order of the last window.
        frame, ids = frame.compute(key.sql for key in self._window_order)
        sort = tuple(replace(key, sql=id_) for key, id_ in zip(self._window_order, ids, strict=True))
        return replace(frame.select(columns), sort=sort + frame.sort)

    def _describe(self, frame: Frame, sources: list[Column], text: str = "", dropped: Sequence[Column] = ()) -> Any:
        """Returns an `Input` of the protocol, and adds its columns to `sources`. `text` has the expressions."""
        metadata = list_file_metadata(self.context.engine, frame, text.lower())
        lists = {
            "columns": frame.columns,
            "dropped": [*self._hidden, *dropped],
            "qualified": frame.join_keys + metadata,
        }
        described: dict[str, Any] = {key: [] for key in lists}
        for key, columns in lists.items():
            for column, kind in zip(columns, self.context.engine.types(frame, columns), strict=True):
                names = {"index": len(sources), "name": column.name, "qualifier": column.qualifier, "sql": column.sql}
                described[key].append(names | {"type": kind.jsonValue(), "nullable": column.nullable})
                sources.append(column)
        for key, keys in (("key", frame.key), ("sort", frame.sort)):
            described[key] = [{"sql": part.sql, "direction": part.direction} for part in keys]
        file_name = frame.find_file_name() if len(frame.step.file_names) == 1 else None
        return described | {"filters": frame.filters, "file_name": file_name, "partition": frame.partition}

    def _append(self, frame: Frame, additions: dict[str, Any]) -> Frame:
        step = frame.step
        for added in additions["steps"]:
            items = dict(added["items"])
            if added["clause"]:
                step = step.restrict(added["clause"], items, is_filter=added["is_barrier"])
            else:
                subqueries = (inner.step for inner in self.subqueries if inner.step.name in str(items))
                step = Step((step, *subqueries), items, inherited=step.ids)
        return replace(frame, step=step, key=(*frame.key, *(SortKey(**key) for key in additions["key"])))

    def _aggregate(self, frame: Frame, added: dict[str, Any]) -> Frame:
        """Aggregates a frame, or builds the aggregation below it again with further aggregates."""
        state = added["state"]
        source = self._append(frame.grouping.input if frame.grouping else frame, added)
        clause = f"{source.step.name} {state['clause']}".strip()
        is_global = state["has_sets"] or not state["groups"]
        step = Step((source.step,), dict(state["items"]), (clause,), is_aggregate=is_global)
        grouping = Grouping(source, step, state)
        if not frame.grouping:
            plans = source.remap_plans({group["input"]: group["output"] for group in state["groups"]})
            return Frame(step, (), (), plans=plans, filters=frame.filters, draws=frame.draws, grouping=grouping)

        step.settings = frame.grouping.step.settings
        later = [frame.step]
        while later[-1] is not frame.grouping.step:
            later.append(later[-1].inputs[0])
        for old in reversed(later[:-1]):
            step = old.move_above(step)
        return replace(frame, step=step, grouping=grouping)

    def _decode(self, found: dict[str, Any], sources: Sequence[Column]) -> Column:
        name = restore_call_names(self.context, found["name"])
        if found["source"] is None:
            column = Column(name, found["sql"], found["type"] and t._parse_datatype_json_value(found["type"]))
        else:
            column = sources[found["source"]]
            if column.sql != found["sql"] or found["nullable"] > column.nullable:
                column = replace(column, sql=found["sql"], parts=(), layout=None)
        metadata = json.loads(found["metadata"]) if found["metadata"] else column.metadata
        qualifier = None if found["is_renamed"] else column.qualifier
        return replace(column, name=name, nullable=found["nullable"], metadata=metadata, qualifier=qualifier)

    def _encode_call(self, name: str, arguments: Sequence[Expression], is_distinct: bool) -> Node:
        if name != "aggregate_metrics":
            return super()._encode_call(name, arguments, is_distinct)
        # The aggregates of `Summarizer` depend on the size of the vectors, which may take a query.
        frame, [metrics, *values] = resolve(self.context, self.frame, arguments)
        self.frame, ids = frame.compute(value.sql for value in values)
        self._hidden += [Column(id_, id_, value.type) for id_, value in zip(ids, values, strict=True)]
        vector, weight = (replace(value, sql=id_) for id_, value in zip(ids, values, strict=True))
        summary = self.context.summarize(self.frame, metrics, vector, weight)
        described = {"name": summary.name, "type": summary.type and summary.type.jsonValue(), "nullable": True}
        return {"template": {"pieces": ["", ""], "args": [self.add({"text": summary.sql})], **described}}


def resolve(
    context: Context, frame: Frame, expressions: Iterable[Expression | Node], operator: str = "values"
) -> tuple[Frame, list[Column]]:
    """Returns a frame with the steps that a list of expressions needs, and their columns over it."""
    resolver = Resolver(context, frame)
    return resolver.run(operator, resolver.add_all(expressions))


def find_column(context: Context, frame: Frame, attribute: Expression) -> Column | None:
    """Resolves a column that need not exist."""
    try:
        return resolve(context, frame, [attribute])[1][0]
    except AnalysisError as error:
        if error.condition in _MISSING:
            return None
        raise
