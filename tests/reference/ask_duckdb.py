"""Answer statements in DuckDB, for `tests/src/queries/duckdb.rs`.

Each line of standard input is `{"folder": …, "sql": …}`: every folder below `folder` is
a table of that name, its Parquet files. Each line of standard output is
`{"columns": [[name, type], …], "rows": [[text or null, …], …]}` or `{"error": …}`.
"""

import datetime
import decimal
import json
import pathlib
import sys

import duckdb

# As PostgreSQL and DataFusion have it: nulls are larger than all values, and a whole
# number divided by one is one.
SETTINGS = {
    "threads": "1",
    "default_null_order": "'nulls_last_on_asc_first_on_desc'",
    "integer_division": "true",
}

# What it says of a subquery that is no value, and the setting for it.
SEVERAL_ROWS = "More than one row returned by a subquery"
ONE_ROW = "scalar_subquery_error_on_multiple_rows"


def opened(folder: str) -> duckdb.DuckDBPyConnection:
    """Read the tables of a folder into memory."""
    database = duckdb.connect()
    for name, value in SETTINGS.items():
        database.execute(f"SET {name} = {value}")
    database.execute("CREATE MACRO get_json_object(document, path) AS json_extract_string(document, path)")
    for table in sorted(pathlib.Path(folder).iterdir()):
        files = str(table / "*.parquet").replace("'", "''")
        database.execute(f"CREATE TABLE {table.name} AS FROM read_parquet('{files}')")
    return database


def text(value: object) -> str | None:
    """Write a value as it is compared; numbers without zeroes that say nothing."""
    match value:
        case None:
            return None
        case bool():
            return "true" if value else "false"
        case decimal.Decimal():
            return f"{value.normalize():f}"
        case datetime.datetime() | datetime.date():
            return value.isoformat()
        case _:
            return str(value)


def answer(database: duckdb.DuckDBPyConnection, sql: str) -> dict[str, object]:
    """Give the rows of a statement, or why there are none.

    Whether a subquery of several rows is an error where no row needs its value is open:
    then the rows are what counts, with any of its values.
    """
    found = asked(database, sql)
    if SEVERAL_ROWS not in str(found.get("error")):
        return found
    database.execute(f"SET {ONE_ROW} = false")
    found = asked(database, sql)
    database.execute(f"SET {ONE_ROW} = true")
    return found


def asked(database: duckdb.DuckDBPyConnection, sql: str) -> dict[str, object]:
    """Give what DuckDB says with its settings as they are."""
    try:
        result = database.execute(sql)
        columns = [[column[0], str(column[1])] for column in result.description]
        return {
            "columns": columns,
            "rows": [[text(value) for value in row] for row in result.fetchall()],
        }
    except duckdb.Error as error:
        return {"error": str(error)}


def main() -> None:
    """Answer until standard input ends."""
    folder, database = "", duckdb.connect()
    for line in sys.stdin:
        question: dict[str, str] = json.loads(line)
        if question["folder"] != folder:
            database.close()
            folder, database = question["folder"], opened(question["folder"])
        print(json.dumps(answer(database, question["sql"])), flush=True)


if __name__ == "__main__":
    main()
