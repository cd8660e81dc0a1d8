"""History features of 70,000 rows from 1,000,000 events in three windows: a job of ours beside DuckDB's SQL and polars.

    pip install duckdb==2.0.1 polars==2.2.0
    python measure.py PROGRAM [FOLDER]

Prints CPU seconds of all processes and wall time, the best of three runs, and whether all nine features are the same.
All three read and write the same rows. The peers run in this process, which is started and warm. Our time includes starting a
coordinator and a worker, and what every job does: canonical shards and a profile of the rows.
"""

import pathlib
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import duckdb
import polars as pl

DAYS = [7, 30, 90]
JOB = """version: 1
name: history
tables:
  months: {path: months.parquet, time: as_of}
  events: {path: events.parquet, time: at}
history:
  rows: months
  by: customer_id
  windows: [7d, 30d, 90d]
  events: {count: true, sum: minutes, max: minutes}
write: {prepared: ours/}
"""


def make(folder: pathlib.Path, connection: duckdb.DuckDBPyConnection) -> None:
    """Ten thousand customers on seven dates, and their events of 270 days."""
    events = """SELECT (hash(i) % 10000)::INT AS customer_id,
        TIMESTAMP '2026-01-01' + to_seconds((hash(i * 7 + 1) % (270 * 86400))::BIGINT) AS "at",
        (hash(i * 13 + 5) % 12000) / 100.0 AS minutes FROM range(1000000) t(i)"""
    months = """SELECT c::INT AS customer_id, (DATE '2026-03-01' + to_months(m::INT))::TIMESTAMP AS as_of
        FROM range(10000) a(c), range(7) b(m)"""
    for name, query in [("events", events), ("months", months)]:
        connection.execute(f"COPY ({query}) TO '{folder / name}.parquet' (FORMAT parquet)")


def with_duckdb(folder: pathlib.Path, connection: duckdb.DuckDBPyConnection) -> None:
    """A join with the latest ninety days and an aggregate for each window: its quickest form."""
    columns = []
    for days in DAYS:
        within = f"""FILTER (WHERE e."at" >= r.as_of - INTERVAL {days} DAY) AS"""
        columns += [f'count(e."at") {within} count_{days}', f"sum(e.minutes) {within} sum_{days}", f"max(e.minutes) {within} max_{days}"]
    query = f"""SELECT r.customer_id, r.as_of, {", ".join(columns)} FROM '{folder}/months.parquet' r LEFT JOIN '{folder}/events.parquet' e
        ON e.customer_id = r.customer_id AND e."at" < r.as_of AND e."at" >= r.as_of - INTERVAL 90 DAY GROUP BY ALL"""
    connection.execute(f"COPY ({query}) TO '{folder}/duckdb.parquet' (FORMAT parquet)")


def with_polars(folder: pathlib.Path) -> None:
    """The same by a join."""
    rows, events = pl.scan_parquet(folder / "months.parquet"), pl.scan_parquet(folder / "events.parquet")
    at, as_of = pl.col("at"), pl.col("as_of")
    joined = rows.join(events, on="customer_id").filter((at < as_of) & (at >= as_of - pl.duration(days=90)))
    values = []
    for days in DAYS:
        minutes = pl.col("minutes").filter(at >= as_of - pl.duration(days=days))
        values += [minutes.len().alias(f"count_{days}"), minutes.sum().alias(f"sum_{days}"), minutes.max().alias(f"max_{days}")]
    known = joined.group_by("customer_id", "as_of").agg(values)
    rows.join(known, on=["customer_id", "as_of"], how="left").sink_parquet(folder / "polars.parquet")


def measure(name: str, work: Callable[[], object], whose: int) -> None:
    """Prints the best of three runs."""
    best = (float("inf"), 0.0)
    for _ in range(3):
        before, began = resource.getrusage(whose), time.monotonic()
        work()
        after = resource.getrusage(whose)
        cpu = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        best = min(best, (cpu, time.monotonic() - began))
    print(f"{name:8} {best[0]:6.2f} CPU s {best[1]:6.2f} s")


def different(folder: pathlib.Path, connection: duckdb.DuckDBPyConnection, peer: str) -> int:
    """Rows that one side lacks or has otherwise. Counts and sums of no events are null for some and 0 for others."""
    conditions = ["o.as_of IS NULL", "p.as_of IS NULL"]
    for days in DAYS:
        conditions += [
            f"o.events_count_{days}d IS DISTINCT FROM coalesce(p.count_{days}, 0)",
            f"abs(coalesce(o.events_sum_minutes_{days}d, 0) - coalesce(p.sum_{days}, 0)) > 1e-6",
            f"o.events_max_minutes_{days}d IS DISTINCT FROM p.max_{days}",
        ]
    query = f"""SELECT count(*) FROM read_parquet('{folder}/ours/*.parquet') o FULL JOIN '{folder}/{peer}.parquet' p
        ON o.customer_id = p.customer_id AND o.as_of = p.as_of WHERE {" OR ".join(conditions)}"""
    return int(connection.execute(query).fetchall()[0][0])


def main() -> None:
    """Measures all three."""
    program = str(pathlib.Path(sys.argv[1]).resolve())
    folder = pathlib.Path(sys.argv[2] if len(sys.argv) > 2 else tempfile.mkdtemp())
    connection = duckdb.connect()
    make(folder, connection)
    (folder / "job.yaml").write_text(JOB)
    run = [program, "run", "job.yaml", "--workers", "1", "--quiet"]
    measure("duckdb", lambda: with_duckdb(folder, connection), resource.RUSAGE_SELF)
    measure("polars", lambda: with_polars(folder), resource.RUSAGE_SELF)
    measure("sheaf", lambda: subprocess.run(run, cwd=folder, check=True, capture_output=True), resource.RUSAGE_CHILDREN)
    for peer in ["duckdb", "polars"]:
        print(f"rows that differ from {peer}:", different(folder, connection, peer))


if __name__ == "__main__":
    main()
