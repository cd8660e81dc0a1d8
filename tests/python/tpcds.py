"""TPC-DS data and queries, and the comparison of results with DuckDB. The tests and `bench/suite` share it.

The queries belong to the TPC, so they are not in this repository. They come from DuckDB's `tpcds` extension, whose
signature DuckDB verifies. It needs an older DuckDB than the tests use, so the tools get a directory of their own.
"""

import decimal
import json
import math
import re
import subprocess
import sys

import duckdb

TOOLS = ["tpcgen-cli==4.0.0", "duckdb==1.5.5", "duckdb-extension-tpcds==1.5.5"]
LIST_QUERIES = """
import duckdb, json, sys
duckdb.load_extension(sys.argv[1])
print(json.dumps(duckdb.sql("FROM tpcds_queries()").fetchall()))
"""


def prepare(directory, scale):
    """Returns the Parquet file of each table and the text of each query. Tools and data are kept in `directory`."""
    tools, data = directory / "tools", directory / f"scale-{scale}"
    if not tools.exists():
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--target", tools, *TOOLS], check=True)
    if not data.exists():
        partial = directory / "partial"
        options = ["--scale-factor", str(scale), "--output-dir", partial, "--overwrite", "--quiet"]
        subprocess.run([tools / "bin/tpcgen-cli", "tpcds", "parquet", *options], check=True)
        partial.rename(data)
    extension = next(tools.rglob("tpcds.duckdb_extension"))
    queries = dict(json.loads(subprocess.check_output([sys.executable, "-c", LIST_QUERIES, extension], cwd=tools)))
    # Names are case-sensitive in the default dialect, and this query spells one alias in two ways.
    queries[49] = queries[49].replace("CATALOG", "catalog")
    # DuckDB rounds a tie such as 3 / 40 down, because it is not exact as a float. Six digits avoid such ties.
    queries[78], count = re.subn(r",\s*2\) ratio", ", 6) ratio", queries[78])
    assert count == 1, queries[78]
    return {path.stem: path for path in sorted(data.glob("*.parquet"))}, queries


def list_table_flags(tables, query):
    return [f"--table={name}={path}" for name, path in tables.items() if name in query]


def connect_duckdb(tables):
    """Returns a connection that divides integers and sorts nulls as Sheaf's default dialect does."""
    settings = {"integer_division": True, "default_null_order": "nulls_last_on_asc_first_on_desc", "threads": 1}
    connection = duckdb.connect(config=settings)
    for name, path in tables.items():
        connection.read_parquet(str(path)).create_view(name)
    return connection


def is_same_value(actual, expected):
    if isinstance(expected, float) and actual is not None:
        # DuckDB divides decimals as floats. Sheaf truncates the quotient to a decimal, which a query may then scale.
        tolerance = 1e-4 if isinstance(actual, decimal.Decimal) else 1e-6
        return math.isclose(actual, expected, rel_tol=1e-6, abs_tol=tolerance)
    return actual == expected


def find_difference(result, expected):
    """Compares an Arrow table with DuckDB's rows in any order, since some ORDER BY clauses leave ties."""
    rows, remaining = list(zip(*(column.to_pylist() for column in result.columns), strict=True)), list(expected)
    for row in rows:
        matches = (other for other in remaining if len(other) == len(row) and all(map(is_same_value, row, other)))
        if (match := next(matches, None)) is None:
            return f"unexpected row {row}; DuckDB's next row is {remaining[:1]}"
        remaining.remove(match)
    return f"{len(remaining)} missing rows, such as {remaining[0]}" if remaining else None
