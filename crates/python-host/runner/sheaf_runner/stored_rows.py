"""Results that are stored by row: the parts of an unfinished batch, and the results that outlive a job.

The host stores them (`services.rs`), but does not read them.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import time
from collections.abc import Callable, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from .arrow_io import read_table, write_table
from .failed_rows import mark_succeeded
from .protocol import ContextError, Request, UserError

SAVE_INTERVAL_SECONDS = 1.0

Positions = Sequence[int]
"""Rows of a request, in ascending order unless they are the result of concurrent calls."""


def take_rows(table: pa.Table, positions: Positions) -> pa.Table:
    """Returns some rows of a table, without copying it if they are all of them."""
    return table if list(positions) == list(range(len(table))) else table.take(pa.array(positions, pa.int64()))


class RowError(ContextError):
    """The failure of one row of a batch, with the results of the rows that have finished."""

    def __init__(self, line: str, positions: Positions, table: pa.Table) -> None:
        super().__init__(line)
        self.positions, self.table = positions, table


class RowResults:
    """The results of a request's rows, which arrive in any order. The first one for a row counts."""

    def __init__(self, schema: pa.Schema) -> None:
        self._tables = [schema.empty_table()]
        self._count = 0
        self._places: dict[int, int] = {}

    def add(self, positions: Positions, table: pa.Table) -> None:
        """Adds a result for each of these rows."""
        for place, position in enumerate(positions, self._count):
            self._places.setdefault(position, place)
        self._tables.append(table)
        self._count += len(table)

    def list_missing(self, positions: Positions) -> list[int]:
        """Returns those rows that have no result yet."""
        return [position for position in positions if position not in self._places]

    def collect(self, positions: Positions) -> pa.Table:
        """Returns the results of these rows."""
        return take_rows(pa.concat_tables(self._tables), [self._places[position] for position in positions])


class PartSaver:
    """Converts the values of single rows, and saves them about once a second if the job stores the call."""

    def __init__(
        self, request: Request, results: RowResults, convert: Callable[[Positions, list[Any]], pa.Table]
    ) -> None:
        self._call_host = request.call_host if request.arguments.get("is_stored") else None
        self._results, self._convert = results, convert
        self._values: dict[int, Any] = {}
        self._saved_at = time.monotonic()
        for payload in self._call_host({"kind": "read_parts"}) if self._call_host else ():
            part = read_table(payload)
            results.add(part.column(0).to_pylist(), part.remove_column(0))

    def add(self, position: int, value: Any) -> None:
        """Adds the value that the function has returned for a row."""
        self._values[position] = value
        if self._call_host and time.monotonic() - self._saved_at >= SAVE_INTERVAL_SECONDS:
            self.flush(saves=True)

    def flush(self, saves: bool) -> None:
        """Moves the values to the results. A finished batch is stored whole, and needs no last part."""
        values, self._values = self._values, {}
        if not values:
            return
        table = self._convert(list(values), list(values.values()))
        self._results.add(list(values), table)
        if saves and self._call_host:
            part = table.add_column(0, "__position", pa.array(values, pa.int64()))
            self._call_host({"kind": "save_part"}, write_table(part))
            self._saved_at = time.monotonic()


def reuse_kept_rows(
    request: Request, rows: pa.Table, schema: pa.Schema, compute: Callable[[pa.Table, Positions], pa.Table]
) -> pa.Table:
    """Returns the result of `compute` for all rows. With `keep_results`, it computes only the new ones, and keeps them.

    The last column of `rows` then has their hashes.
    """
    function = request.arguments.get("kept")
    if function is None:
        return compute(rows, range(len(rows)))
    hashes: list[bytes] = rows.columns[-1].to_pylist()
    rows = rows.remove_column(rows.num_columns - 1)
    # Equal rows are computed once.
    first_rows: dict[bytes, int] = {}
    for position, key in enumerate(hashes):
        first_rows.setdefault(key, position)

    # Kept results have no column of errors, so they serve a table with and without `max_error_fraction`.
    keeps_errors = request.arguments.get("keeps_errors")

    def keep(positions: Positions, table: pa.Table) -> None:
        # A failed row is tried again by the next job.
        errors = table.columns[-1].to_pylist() if keeps_errors else [None] * len(table)
        table = table.remove_column(table.num_columns - 1) if keeps_errors else table
        if succeeded := [index for index, error in enumerate(errors) if error is None]:
            keys = b"".join(hashes[positions[index]] for index in succeeded)
            request.call_host({"kind": "keep", "function": function}, keys, write_table(take_rows(table, succeeded)))

    results = RowResults(schema)
    segments = request.call_host({"kind": "find_kept", "function": function}, b"".join(first_rows))
    for segment in json.loads(bytes(segments[0])):
        if payloads := request.call_host({"kind": "read_kept", "function": function, "segment": segment}):
            size = len(hashes[0])
            kept = [bytes(payloads[0][start : start + size]) for start in range(0, len(payloads[0]), size)]
            found = [index for index, key in enumerate(kept) if key in first_rows]
            table = take_rows(read_table(payloads[1]), found)
            table = mark_succeeded(table, schema) if keeps_errors else table
            results.add([first_rows[kept[index]] for index in found], table)

    if new := results.list_missing(list(first_rows.values())):
        try:
            table = compute(rows, new)
        except RowError as error:
            keep(error.positions, error.table)
            raise
        results.add(new, table)
        keep(new, table)
    return results.collect([first_rows[key] for key in hashes])


def check_rows_are_aligned(rows: pa.Table, result: pa.Table) -> None:
    """Raises an error if the result of a batch visibly lacks one row for each input row, in the same order."""
    rule = "with `keep_results`, return one row for each row of the batch, in the same order"
    if len(result) != len(rows):
        raise UserError(f"the function returned {len(result)} rows for {len(rows)}; {rule}")
    unchanged: set[str] = set()
    reordered: list[str] = []
    for name, source in itertools.product(result.column_names, rows.column_names):
        after = result[name]
        # Two columns are unrelated if their types do not convert, and cannot be keys if they cannot be sorted.
        with contextlib.suppress(pa.ArrowException):
            before = rows[source].cast(after.type)
            is_unique = len(pc.unique(before)) == len(before)
            if before.equals(after):
                unchanged.add(source)
            elif (name == source or is_unique) and _sort(before).equals(_sort(after)):
                reordered.append(source)

    # A result can be a permutation of a column by chance. A key that is unchanged proves the order.
    if reordered and len(set(zip(*(rows[name].to_pylist() for name in unchanged), strict=True))) < len(rows):
        raise UserError(f"the function returned the values of `{reordered[0]}` in another order; {rule}, with its key")


def _sort(column: pa.ChunkedArray) -> pa.ChunkedArray:
    return column.take(pc.sort_indices(column))
