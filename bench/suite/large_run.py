"""Runs one large job on three workers, kills one of them, and checks the output against DuckDB.

    python bench/suite/large_run.py PROGRAM 20_000_000 200_000_000

The job deduplicates events, joins them with their users, adds rolling features, writes them by day and trains a
linear model. CPU time covers all processes. Peak disk is the drop in the file system's free space, which includes
unlinked spill files but not the input, so nothing else should write there.
"""

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import processes
from queries.answers import summarize
from queries.duckdb import register_tables
from queries.tables import write_table
from report import format_table

WORKERS = 3
MIN_FREE_BYTES = 2**30
# Every twentieth row corrects the amount of the event before it.
EVENTS = """
    SELECT draw(event, 1, {users})::INT AS user_id, spread(event, {rows}) AS ts, (i - event)::TINYINT AS revision,
        draw(i, 2, 100)::TINYINT AS amount, draw(i, 3, 150) < amount AS label
    FROM (SELECT i, i - (i % 20 = 19)::INT AS event FROM range({rows}) t(i))"""
USERS = "SELECT i::INT AS user_id, (18 + draw(i, 4, 60))::TINYINT AS age FROM range({users}) t(i)"
PREPARE = """
    SELECT user_id, amount, age, label, CAST(sum(amount) OVER week AS SMALLINT) AS weekly_amount,
        CAST(count(*) OVER week AS SMALLINT) AS weekly_events, CAST(ts AS DATE) AS day
    FROM (SELECT *, row_number() OVER (PARTITION BY user_id, ts ORDER BY revision DESC) AS n FROM events) ranked
    JOIN users USING (user_id) WHERE n = 1
    WINDOW week AS (PARTITION BY user_id ORDER BY ts RANGE BETWEEN INTERVAL '7' DAY PRECEDING AND CURRENT ROW)"""
JOB = {
    "version": 1,
    "name": "large-run",
    "prepare": PREPARE,
    "write": {"prepared": "output", "partition_by": ["day"]},
    "columns": {"target": "label", "ignore": ["user_id", "day"]},
    "split": {"test": 0.1},
    "train": {"algorithm": "logistic_regression", "tolerance": 1e-4},
    "evaluate": {"metrics": ["auc"], "splits": ["test"]},
}


@dataclass
class Peaks:
    worker_kib: int = 0
    disk_bytes: int = 0


def supervise(scratch: Path, done: threading.Event) -> Peaks:
    """Samples the job, and kills a worker at the hold point. Interrupts the job before it fills the disk."""
    peaks, initially_free = Peaks(), shutil.disk_usage(scratch).free
    while not done.wait(0.1):
        # The tree consists of this process, `sheaf run` and the workers.
        tree = processes.list_tree(os.getpid())
        workers, free = tree[2:], shutil.disk_usage(scratch).free
        peaks.worker_kib = max(
            [peaks.worker_kib, *(processes.sum_fields([pid], "status", "VmHWM:") for pid in workers)]
        )
        peaks.disk_bytes = max(peaks.disk_bytes, initially_free - free)
        if workers and free < MIN_FREE_BYTES:
            print(f"the disk is almost full after {peaks.disk_bytes:,} bytes; use fewer rows", file=sys.stderr)
            os.kill(tree[1], signal.SIGINT)
            break
        if (scratch / "hold.reached").exists() and (scratch / "hold").exists():
            # The worker that has written the most loses the most shuffle files.
            os.kill(max(workers, key=lambda pid: processes.sum_fields([pid], "io", "wchar:")), signal.SIGKILL)
            (scratch / "hold").unlink()
    return peaks


def measure(rows: int, scratch: Path, arguments: argparse.Namespace) -> dict[str, str]:
    tables = {
        name: str(write_table(scratch / f"{name}.parquet", query.format(rows=rows, users=rows // 100)))
        for name, query in {"events": EVENTS, "users": USERS}.items()
    }
    (scratch / "job.json").write_text(json.dumps(JOB | {"tables": tables}))
    (scratch / "hold").write_text(arguments.kill_at)
    command = [str(arguments.program.resolve()), "run", f"{scratch}/job.json", "--store", f"{scratch}/store"]
    command += ["--workers", str(WORKERS), "--threads", "1", "--memory", arguments.memory, "-o", "json"]

    done = threading.Event()
    with ThreadPoolExecutor(1) as supervisor:
        peaks = supervisor.submit(supervise, scratch, done)
        try:
            environment = {"TMPDIR": str(scratch), "SHEAF_HOLD_FILE": f"{scratch}/hold"}
            usage, pss_mib, output = processes.run(command, environment)
        finally:
            done.set()
    scratch.with_name(f"large-run-{rows}.json").write_text(output)
    if (scratch / "hold").exists():
        sys.exit(f'no worker was killed, because the job never reached "{arguments.kill_at}"; change --kill-at')

    files = list((scratch / "output").rglob("*.parquet"))
    figures = {
        "Events": f"{rows:,}",
        "CPU s": f"{usage.cpu_s:.1f}",
        "CPU µs per event": f"{usage.cpu_s / rows * 1e6:.2f}",
        "Wall s": f"{usage.wall_s:.1f}",
        "Peak RSS of a worker, MiB": f"{peaks.result().worker_kib / 1024:,.0f}",
        "Peak PSS of all processes, MiB": f"{pss_mib:,.0f}",
        "Peak disk, MiB": f"{peaks.result().disk_bytes / 2**20:,.0f}",
        "MiB written": f"{usage.bytes_written / 2**20:,.0f}",
        "Output, MiB": f"{sum(file.stat().st_size for file in files) / 2**20:,.0f}",
        "Files": f"{len(files):,}",
        "Test AUC": f"{json.loads(output)['metrics']['test']['auc']:.4f}",
    }
    print(f"checking the output of {figures}", file=sys.stderr)
    shutil.rmtree(scratch / "store")
    connection = register_tables(tables)
    connection.execute("SET memory_limit = '8GiB'")
    expected = summarize(connection.sql(PREPARE))
    summarize(connection.read_parquet(list(map(str, files)), hive_partitioning=True), expected).check(expected)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the path of Sheaf's executable")
    parser.add_argument("rows", type=int, nargs="+", help="the number of events in each run")
    parser.add_argument("--data", type=Path, default=Path(__file__).with_name(".work"), help="keeps the job results")
    parser.add_argument("--memory", default="1GiB", help="per worker; default: %(default)s")
    parser.add_argument("--kill-at", default="query 2", help="a hold point; default: `query 2`, after two query stages")
    arguments = parser.parse_args()
    arguments.data.mkdir(parents=True, exist_ok=True)
    runs = []
    for rows in arguments.rows:
        with tempfile.TemporaryDirectory(dir=arguments.data.resolve()) as scratch:
            runs.append(measure(rows, Path(scratch), arguments))
    header, *lines = ([name, *(run[name] for run in runs)] for name in runs[0])
    print(format_table(header, lines))


if __name__ == "__main__":
    main()
