"""The generated tables of the preprocessing workloads."""

import re
import subprocess
import sys
from pathlib import Path

import duckdb

ROWS = 5_000_000
# `draw(i, stream, n)` is a pseudorandom integer below n, and `spread(i, n)` is the i-th of n times in 90 days.
MACROS = """
CREATE MACRO draw(i, stream, n) AS (hash(i * 64 + stream) % n::UBIGINT)::BIGINT;
CREATE MACRO spread(i, n) AS TIMESTAMP '2026-01-01' + to_microseconds(i * (7776000000000 // n));
"""
EVENTS = """
    SELECT i AS id, spread(i, {rows}) AS ts, draw(i, 1, {users}) AS user_id, draw(i, 2, {items}) AS item_id,
        if(draw(i, 3, 10) < 6, 0, draw(i, 4, {items})) AS hot_id, 1 + draw(i, 5, 20) AS qty,
        draw(i, 6, 100000) / 100 AS amount, (draw(i, 7, 1500) < amount + 10 * qty)::INT AS label,
        ['phone', 'tablet', 'desktop', 'tv', 'watch'][1 + draw(i, 8, 5)] AS device, 'C' || draw(i, 9, 40) AS country
    FROM range({rows}) t(i)"""
TABLES = {
    "events.parquet": EVENTS,
    "raw_events.csv": EVENTS,
    "items.parquet": """
        SELECT i AS item_id, 'category ' || draw(i, 10, 300) AS category, draw(i, 11, 50000) / 100 AS price
        FROM range({items}) t(i)""",
    "balances.parquet": """
        SELECT draw(i, 12, {users}) AS user_id, spread(i, {rows} // 5) AS since, draw(i, 13, 100000) / 100 AS balance
        FROM range({rows} // 5) t(i)""",
    "snapshots.parquet": """
        SELECT i // 2 AS user_id, TIMESTAMP '2026-03-01' + to_days(30 * (i % 2)) AS as_of
        FROM range(2 * {users}) t(i)""",
    "logs.parquet": """
        SELECT i AS id, concat(' User', draw(i, 1, {users}), '@Mail', draw(i, 14, 50), '.example ') AS email,
            concat('https://shop.example/c', draw(i, 15, 300), '/item/', draw(i, 2, {items}), '?ref=mail') AS url,
            concat('{{"page":"/p/', draw(i, 16, 1000), '","tags":["new","sale"],"ms":', draw(i, 17, 5000),
                ',"client":{{"os":"os', draw(i, 18, 6), '","v":12}}}}') AS payload
        FROM range({rows}) t(i)""",
}


def write_table(path: Path, query: str) -> Path:
    """Writes a query's rows, unless the file exists."""
    if not path.exists():
        partial = path.with_stem("partial")
        with duckdb.connect() as connection:
            connection.execute(f"{MACROS} COPY ({query}) TO '{partial}'")
        partial.rename(path)
    return path


def generate_tpch(directory: Path, scale: float) -> list[Path]:
    if not directory.exists():
        partial = directory.with_name("partial")
        options = ["--scale-factor", str(scale), "--output-dir", str(partial), "--overwrite", "--quiet"]
        subprocess.run([Path(sys.executable).with_name("tpcgen-cli"), "tpch", "parquet", *options], check=True)
        partial.rename(directory)
    return sorted(directory.glob("*.parquet"))


def is_read_by(path: Path, sql: str) -> bool:
    return path.stem in re.findall(r"\w+", sql)


def generate(directory: Path, scale: float, sql: str) -> list[Path]:
    """Returns the files of the tables that a query reads."""
    rows = round(ROWS * scale)
    return [
        write_table(directory / file, query.format(rows=rows, users=rows // 25, items=rows * 2 // 5))
        for file, query in TABLES.items()
        if is_read_by(Path(file), sql)
    ]
