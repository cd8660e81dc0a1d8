"""Compares the CPU time of the 99 TPC-DS queries on two clusters with DataFusion's, and the results with DuckDB's.

    pip install datafusion==55.0.0 duckdb pyarrow
    python bench/tpcds/measure.py target/release/sheaf [--scale 1] [--rounds 3] [--queries 21 39]

Sheaf's time is that of the coordinator, the workers and the client. DataFusion runs in this process, with as many
partitions as the first cluster has threads. Each time is a median. The exit code is 1 if a result differs.
"""

import argparse
import os
import statistics
import sys
from pathlib import Path

import datafusion

HERE = Path(__file__).resolve().parent
SHAPES = {"sheaf": (2, 1, "2GiB"), "low memory": (3, 4, "256MiB")}


def read_cpu_seconds(cluster):
    """Returns the CPU time of this process, of its finished children and of the cluster, if any."""
    return sum(os.times()[:4]) + (sum(cluster.read_cpu_seconds()) if cluster else 0)


def measure(rounds, cluster, run, *arguments):
    seconds = []
    for _ in range(rounds):
        before = read_cpu_seconds(cluster)
        result = run(*arguments)
        seconds.append(read_cpu_seconds(cluster) - before)
    return statistics.median(seconds), result


def print_times(times):
    print(f"{'CPU s':6}" + "".join(f"{name:>12}" for name in [*times, "sheaf / DF", "low / sheaf"]))
    rows = {f"q{number}": [system[number] for system in times.values()] for number in times["sheaf"]}
    rows["all"] = [sum(system.values()) for system in times.values()]
    for name, (peer, sheaf, low) in rows.items():
        # The clock ticks every 10 ms.
        ratios = [sheaf / max(peer, 0.01), low / max(sheaf, 0.01)]
        print(f"{name:6}" + "".join(f"{value:12.2f}" for value in [peer, sheaf, low, *ratios]))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--scale", default="1")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--queries", type=int, nargs="+", default=range(1, 100))
    parser.add_argument("--data", type=Path, default=HERE / ".work", help="keeps the tools and the tables")
    options = parser.parse_args()
    # The tests' helpers read the program's path when they are imported.
    os.environ["SHEAF_PROGRAM"] = str(options.program.resolve())
    sys.path.insert(0, str(HERE.parents[1] / "tests/python"))
    import tpcds
    from query_cluster import start_cluster

    tables, queries = tpcds.prepare(options.data.resolve(), options.scale)
    context = datafusion.SessionContext(datafusion.SessionConfig().with_target_partitions(2))
    for name, path in tables.items():
        context.register_parquet(name, str(path))
    times, expected, differences = {name: {} for name in ["datafusion", *SHAPES]}, {}, []
    with tpcds.connect_duckdb(tables) as peer:
        for number in options.queries:
            query = queries[number]
            expected[number] = peer.sql(query).fetchall()
            times["datafusion"][number], _ = measure(
                options.rounds, None, lambda sql: context.sql(sql).collect(), query
            )
    for name, shape in SHAPES.items():
        with start_cluster(options.data.resolve(), *shape) as cluster:
            for number in options.queries:
                query = [queries[number], *tpcds.list_table_flags(tables, queries[number])]
                times[name][number], result = measure(options.rounds, cluster, cluster.query, *query)
                if difference := tpcds.find_difference(result, expected[number]):
                    differences.append(f"q{number} ({name}): {difference}")
    print_times(times)
    sys.exit("\n".join(differences) or 0)


if __name__ == "__main__":
    main()
