"""Functions of single values, which are called once for each row."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from .call_limits import FAULTS, CallLimits
from .coroutines import resolve
from .failed_rows import describe_failure, mark_succeeded
from .protocol import Request, UserError
from .results import convert_columns
from .stored_rows import SAVE_INTERVAL_SECONDS, PartSaver, Positions, RowError, RowResults, take_rows


@dataclass
class RowFunction:
    """A function of single values, and the conversion of its results."""

    call: Callable[..., Any]
    is_async: bool
    columns: list[int]
    """The input column of each argument."""
    convert: Callable[[Callable[[str], pa.ChunkedArray], list[Any]], pa.Table]
    """Converts some rows' results, given a function that returns a column of those rows."""


def call_for_rows(
    request: Request, function: RowFunction, rows: pa.Table, positions: Positions, schema: pa.Schema
) -> pa.Table:
    """Returns the results of some rows. It calls the function only for those that no earlier attempt has saved.

    After an exception, no further row starts, unless the last column of `schema` is to receive its message.
    """
    keeps_errors = request.arguments.get("keeps_errors")

    def convert(converted: Positions, values: list[Any]) -> pa.Table:
        table = function.convert(lambda name: take_rows(rows.select([name]), converted)[name], values)
        return mark_succeeded(table, schema) if keeps_errors else table

    results = RowResults(schema)
    saver = PartSaver(request, results, convert)
    missing = results.list_missing(positions)
    columns = take_rows(rows.select(function.columns), missing).columns
    inputs = dict(zip(missing, zip(*(column.to_pylist() for column in columns), strict=True), strict=True))
    failures: dict[int, Exception] = {}
    tolerated: list[int] = []

    def fail(position: int, error: Exception) -> None:
        if keeps_errors and not isinstance(error, FAULTS):
            results.add([position], describe_failure(rows.slice(position, 1), schema, error))
            tolerated.append(position)
        else:
            failures[position] = error

    limits = CallLimits(request)
    pending = iter(inputs.items())

    async def work() -> None:
        while not failures and (item := next(pending, None)):
            try:
                value = await limits.call_async(function.call, item[1])
            except Exception as error:
                fail(item[0], error)
            else:
                saver.add(item[0], value)

    async def work_concurrently() -> None:
        workers = {asyncio.ensure_future(work()) for _ in range(min(limits.concurrency, len(inputs)))}
        try:
            # Finished rows are also saved while the others wait for a slow answer or a retry.
            while workers:
                ended, workers = await asyncio.wait(
                    workers, timeout=SAVE_INTERVAL_SECONDS, return_when=asyncio.FIRST_EXCEPTION
                )
                await asyncio.gather(*ended)
                if workers:
                    saver.flush(saves=True)
        finally:
            # The event loop outlives this request.
            for worker in workers:
                worker.cancel()

    if function.is_async:
        resolve(work_concurrently())
    else:
        call = limits.wrap(function.call)
        for position, values in pending:
            try:
                value = call(*values)
            except Exception as error:
                fail(position, error)
                if failures:
                    break
            else:
                saver.add(position, value)

    saver.flush(saves=bool(failures or tolerated))
    if failures:
        first = min(failures)
        described = ", ".join(f"{value!r:.80}" for value in inputs[first])
        # The positions of a probe, which is not stored, are not those of the batch.
        stored = positions if request.arguments.get("is_stored") else []
        finished = sorted(set(stored).difference(results.list_missing(stored)))
        raise RowError(f"for the input {described}", finished, results.collect(finished)) from failures[first]
    return results.collect(positions)


def convert_records(
    declared: pa.Schema, input_names: list[str], read_input: Callable[[str], pa.ChunkedArray], values: list[Any]
) -> pa.Table:
    """Converts the results of a table's function for single rows. A column that they leave out is that of the input."""
    new_names = [name for name in declared.names if name not in input_names]

    def to_record(value: Any) -> Mapping[str, Any]:
        if value is None:
            return dict.fromkeys(new_names)
        if len(new_names) == 1 and not isinstance(value, Mapping):
            return {new_names[0]: value}
        if not isinstance(value, Mapping) or not set(new_names) <= value.keys() <= set(declared.names):
            raise UserError(
                f"the function returned {value!r:.80} for a row; return a dict with the keys {new_names}, "
                "and none that `returns` does not declare"
            )
        return value

    records = list(map(to_record, values))
    columns: dict[str, Any] = {}
    for name in declared.names:
        returned = sum(name in record for record in records)
        if returned == len(records):
            columns[name] = [record[name] for record in records]
        elif returned == 0:
            columns[name] = read_input(name)
        else:
            pairs = zip(records, read_input(name).to_pylist(), strict=True)
            columns[name] = [record.get(name, original) for record, original in pairs]
    return convert_columns(columns, declared, len(records))
