"""History features of 70,000 rows from 1,000,000 events in three windows: a job of ours beside DuckDB's SQL and polars.

    pip install duckdb==2.0.1 polars==2.2.0
    python measure.py PROGRAM [--times N] [--rounds N] [--folder FOLDER]

Prints CPU seconds of all processes and wall time, the median of rounds in which each runs once, and whether all nine
features are the same. It measures twice: the features alone, which the peers keep in memory and a job as canonical
shards in its store; and the same written to Parquet files. The peers run in this process, which is started and warm. So
is the cluster of `sheaf submit`, whose time is that of client, coordinator and worker; `sheaf run` starts its own. Both
include what every job does: planning, its log and a profile of the rows.
"""

import argparse
import os
import pathlib
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import duckdb
import polars as pl

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent.parent / "tpch"))
import measuring  # noqa: E402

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
"""
WRITE = "write: {prepared: ours/}\n"


def make(folder: pathlib.Path, connection: duckdb.DuckDBPyConnection, times: int) -> None:
    """So many times ten thousand customers on seven dates, and their events of 270 days."""
    events = f"""SELECT (hash(i) % {10_000 * times})::INT AS customer_id,
        TIMESTAMP '2026-01-01' + to_seconds((hash(i * 7 + 1) % (270 * 86400))::BIGINT) AS "at",
        (hash(i * 13 + 5) % 12000) / 100.0 AS minutes FROM range({1_000_000 * times}) t(i)"""
    months = f"""SELECT c::INT AS customer_id, (DATE '2026-03-01' + to_months(m::INT))::TIMESTAMP AS as_of
        FROM range({10_000 * times}) a(c), range(7) b(m)"""
    for name, query in [("events", events), ("months", months)]:
        connection.execute(f"COPY ({query}) TO '{folder / name}.parquet' (FORMAT parquet)")


def with_duckdb(folder: pathlib.Path, connection: duckdb.DuckDBPyConnection, writes: bool) -> None:
    """A join with the latest ninety days and an aggregate for each window: its quickest form."""
    columns = []
    for days in DAYS:
        within = f"""FILTER (WHERE e."at" >= r.as_of - INTERVAL {days} DAY) AS"""
        columns += [
            f'count(e."at") {within} count_{days}',
            f"sum(e.minutes) {within} sum_{days}",
            f"max(e.minutes) {within} max_{days}",
        ]
    query = f"""SELECT r.customer_id, r.as_of, {", ".join(columns)}
        FROM '{folder}/months.parquet' r LEFT JOIN '{folder}/events.parquet' e
        ON e.customer_id = r.customer_id AND e."at" < r.as_of AND e."at" >= r.as_of - INTERVAL 90 DAY GROUP BY ALL"""
    connection.execute(
        f"COPY ({query}) TO '{folder}/duckdb.parquet'" if writes else f"CREATE OR REPLACE TABLE kept AS {query}"
    )


def with_polars(folder: pathlib.Path, writes: bool) -> None:
    """The same by a join."""
    rows, events = pl.scan_parquet(folder / "months.parquet"), pl.scan_parquet(folder / "events.parquet")
    at, as_of = pl.col("at"), pl.col("as_of")
    joined = rows.join(events, on="customer_id").filter((at < as_of) & (at >= as_of - pl.duration(days=90)))
    values = []
    for days in DAYS:
        minutes = pl.col("minutes").filter(at >= as_of - pl.duration(days=days))
        values += [
            minutes.len().alias(f"count_{days}"),
            minutes.sum().alias(f"sum_{days}"),
            minutes.max().alias(f"max_{days}"),
        ]
    known = joined.group_by("customer_id", "as_of").agg(values)
    all_rows = rows.join(known, on=["customer_id", "as_of"], how="left")
    if writes:
        all_rows.sink_parquet(folder / "polars.parquet")
    else:
        all_rows.collect(engine="streaming")


def contenders(
    folder: pathlib.Path, connection: duckdb.DuckDBPyConnection, cluster: measuring.Cluster, writes: bool
) -> dict[str, Callable[[], object]]:
    """What is measured, by its name."""
    run = [cluster.program, "run", "job.yaml", "--workers", "1", "--memory", measuring.MEMORY, "--quiet"]
    return {
        "duckdb": lambda: with_duckdb(folder, connection, writes),
        "polars": lambda: with_polars(folder, writes),
        "sheaf submit": lambda: cluster.run(["submit", str(folder / "job.yaml"), "--wait", "--quiet"]),
        "sheaf run": lambda: subprocess.run(run, cwd=folder, check=True, capture_output=True),
    }


def spent(cluster: measuring.Cluster) -> float:
    """Returns the CPU seconds so far of this process, its finished children and the cluster.

    The cluster's time comes from Linux's per-process CPU clocks.
    """
    usages = [resource.getrusage(whose) for whose in [resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN]]
    return sum(usage.ru_utime + usage.ru_stime for usage in usages) + sum(
        time.clock_gettime(~server.pid << 3 | 2) for server in cluster.servers
    )


def measure(works: dict[str, Callable[[], object]], cluster: measuring.Cluster, rounds: int) -> None:
    """Prints each one's time, and its ratio to the quicker peer's. A first round warms up."""
    times: dict[str, list[tuple[float, float]]] = {name: [] for name in works}
    for _ in range(1 + rounds):
        for name, work in works.items():
            before, began = spent(cluster), time.monotonic()
            work()
            wall = time.monotonic() - began
            # What is cleaned up afterwards counts, too.
            time.sleep(0.05)
            times[name].append((spent(cluster) - before, wall))
    cpu = {name: [cpu for cpu, _ in all[1:]] for name, all in times.items()}
    peer = min(statistics.median(cpu[name]) for name in ["duckdb", "polars"])
    for name, own in cpu.items():
        median, wall = statistics.median(own), statistics.median(wall for _, wall in times[name][1:])
        print(f"{name:12} {median:6.3f} CPU s ({min(own):.3f} to {max(own):.3f}) {wall:6.2f} s {median / peer:5.2f} x")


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
    """Measures all."""
    parser = argparse.ArgumentParser()
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument("--times", type=int, default=1, help="so many times the customers and events")
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--folder", type=pathlib.Path, help="where the data is made")
    arguments = parser.parse_args()
    program, folder = str(arguments.program.resolve()), (arguments.folder or pathlib.Path(tempfile.mkdtemp())).resolve()
    connection = duckdb.connect()
    make(folder, connection, arguments.times)
    measuring.WORKERS, measuring.THREADS, measuring.MEMORY = 1, os.cpu_count() or 1, "8GiB"
    with tempfile.TemporaryDirectory() as own:
        cluster = measuring.Cluster(program, str(folder), own, [])
        try:
            for writes in [False, True]:
                print("written to Parquet" if writes else "features alone")
                (folder / "job.yaml").write_text(JOB + WRITE * writes)
                measure(contenders(folder, connection, cluster, writes), cluster, arguments.rounds)
        finally:
            cluster.end()
    for peer in ["duckdb", "polars"]:
        print(f"rows that differ from {peer}:", different(folder, connection, peer))


if __name__ == "__main__":
    main()
