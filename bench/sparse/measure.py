"""Wide and sparse data: a profile of click logs beside DuckDB, and the memory of a large hashed model.

    pip install duckdb==2.0.1
    python measure.py PROGRAM [profile|wide]... [--rows N]

Prints CPU seconds of all processes and wall time. Every measurement reads Parquet and ends with its result.
`wide`, only where it is named, trains on 10,000,000 rows hashed into 2^20 columns and prints each worker's peak memory
(Linux).
"""

import argparse
import contextlib
import json
import pathlib
import resource
import subprocess
import tempfile
import time
from collections.abc import Callable

CLICKS = """version: 1
name: clicks
tables: {clicks: clicks/}
columns: {key: impression_id, target: clicked}
split: {by: random, test: 0.1}
features:
  - impute: {columns: i*, strategy: median}
  - sql: {LOGS}
  - hash: {columns: c*, size: 1048576}
train: {algorithm: logistic_regression}
evaluate: {metrics: [auc], segments: [test]}
"""


def measure(name: str, work: Callable[[], str], whose: int) -> None:
    """Prints CPU and wall time of one run, and what it found."""
    before, began = resource.getrusage(whose), time.monotonic()
    found = work()
    after = resource.getrusage(whose)
    cpu = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    print(f"{name:24} {cpu:7.2f} CPU s {time.monotonic() - began:7.2f} s  {found}", flush=True)


def worker_peaks(parent: int) -> dict[int, int]:
    """The most resident memory so far, in KiB, of each process that another has started."""
    peaks = {}
    for status in pathlib.Path("/proc").glob("[0-9]*/status"):
        # A process may end while it is looked at.
        with contextlib.suppress(OSError, KeyError):
            facts = dict(line.split(":", 1) for line in status.read_text().splitlines())
            if int(facts["PPid"]) == parent:
                peaks[int(facts["Pid"])] = int(facts["VmHWM"].split()[0])
    return peaks


def wide(program: str, folder: pathlib.Path, job: str) -> str:
    """Runs a job on two workers of 1 GiB, and gives its test AUC and their peaks."""
    (folder / "job.yaml").write_text(job)
    run = [program, "run", "job.yaml", "--quiet", "-o", "json", "--workers", "2", "--memory", "1GiB"]
    peaks: dict[int, int] = {}
    with (folder / "result.json").open("w") as out, subprocess.Popen(run, cwd=folder, stdout=out) as process:
        while process.poll() is None:
            peaks |= worker_peaks(process.pid)
            time.sleep(0.2)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, run)
    auc = json.loads((folder / "result.json").read_text())["metrics"]["test"]["auc"]
    return f"AUC {auc:.4f}, peaks of workers {sorted(peak // 1024 for peak in peaks.values())} MiB"


def make_clicks(program: str, out: pathlib.Path, rows: int) -> None:
    """Click logs of 13 numbers and 26 texts."""
    make = [program, "data", "generate", "click-logs", "--rows", str(rows), "--seed", "7", "--out", str(out), "--quiet"]
    subprocess.run(make, check=True, capture_output=True)


def main() -> None:
    """Measures what is asked for."""
    parser = argparse.ArgumentParser()
    parser.add_argument("program")
    parser.add_argument("what", nargs="*", default=["profile"])
    parser.add_argument("--rows", type=int, default=0)
    asked = parser.parse_args()
    program, folder = str(pathlib.Path(asked.program).resolve()), pathlib.Path(tempfile.mkdtemp())
    if unknown := set(asked.what) - {"profile", "wide"}:
        parser.error(f"unknown mode {', '.join(sorted(unknown))}; choose from profile, wide")
    logs = "{" + ", ".join(f"i{i}: ln(1 + i{i})" for i in range(1, 14)) + "}"
    if "wide" in asked.what:
        with tempfile.TemporaryDirectory() as own:
            make_clicks(program, pathlib.Path(own) / "clicks", asked.rows or 10_000_000)
            job = CLICKS.replace("{LOGS}", logs)
            measure("wide, sheaf", lambda: wide(program, pathlib.Path(own), job), resource.RUSAGE_CHILDREN)
    if "profile" in asked.what:
        import duckdb

        make_clicks(program, folder / "clicks", asked.rows or 500_000)
        look = [program, "data", "profile", str(folder / "clicks"), "-o", "json"]

        def columns() -> str:
            described = json.loads(subprocess.run(look, check=True, capture_output=True).stdout)
            return f"{len(described['columns'])} columns"

        measure("profile, sheaf", columns, resource.RUSAGE_CHILDREN)
        query = f"SUMMARIZE SELECT * FROM '{folder}/clicks/*.parquet'"
        measure("profile, DuckDB", lambda: f"{len(duckdb.sql(query).fetchall())} columns", resource.RUSAGE_SELF)


if __name__ == "__main__":
    main()
