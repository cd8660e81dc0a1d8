"""Checksums that compare large results in one pass, in any row order, and with a tolerance for rounding."""

import math
from dataclasses import dataclass

import duckdb
from processes import RunError


@dataclass(frozen=True)
class Answer:
    types: list[str]
    # For a table, the first number is the row count.
    numbers: list[float]
    tolerance: float = 1e-9

    def check(self, expected: "Answer") -> None:
        for found, wanted in zip(self.numbers, expected.numbers, strict=True):
            if not (
                found == wanted if isinstance(wanted, int) else math.isclose(found, wanted, rel_tol=self.tolerance)
            ):
                raise RunError(f"the answer {self.numbers}, whereas DuckDB has {expected.numbers}")


def summarize(rows: duckdb.DuckDBPyRelation, expected: Answer | None = None) -> Answer:
    """Hashes each row's exact columns, and sums each other column with weights from that hash.

    The weights reveal a value that is in the wrong row. Columns are matched with the expected ones by position.
    """
    own_types = list(map(str, rows.types))
    types = expected.types if expected else own_types
    if len(types) != len(own_types):
        raise RunError(f"the columns {rows.columns}, whereas DuckDB has {len(types)}")
    exact, inexact, sums = ["0"], [], ["count(*)", "sum(h)"]
    for position, name in enumerate(types, 1):
        if name.startswith(("DOUBLE", "FLOAT", "DECIMAL")):
            inexact.append(f"#{position}::DOUBLE AS c{position}")
            sums += [f"count(c{position})", f"fsum(c{position} * (1 + h % 1000))"]
        else:
            exact.append(f"#{position}::{name}")
    hashed = rows.project(", ".join([f"hash({', '.join(exact)}) AS h", *inexact]))
    [numbers] = hashed.aggregate(", ".join(f"coalesce({value}, 0)" for value in sums)).fetchall()
    # Engines round the products and quotients of decimals to different scales.
    return Answer(types, list(numbers), 1e-4 if any("DECIMAL" in name for name in own_types) else 1e-9)
