"""Checks that ten times the rows cost at most 11 times the CPU time, and that workers stay within `--memory`.

    pip install numpy pyarrow
    python scale_check.py PROGRAM [--rows 100000000] [--memory-mib 4096] [--trees 20]

Trains boosted trees and a logistic regression on a tenth of the rows and on all of them, as whole jobs from Parquet to
the default metrics. The table has 10 float columns and takes 4 GB in TMPDIR for 100 million rows. Needs Linux. Prints a
Markdown table, and exits with 1 if a limit is exceeded.
"""

import argparse
import contextlib
import dataclasses
import json
import pathlib
import resource
import subprocess
import sys
import tempfile
import time

from generate import draw_floats, write_table

FEATURES = 10
WORKERS = 2
MAX_CPU_RATIO = 11
BOOSTING = {
    "algorithm": "gradient_boosting",
    "task": "binary",
    "max_leaves": 31,
    "max_bins": 255,
    "learning_rate": 0.1,
    "min_samples_leaf": 20,
}


@dataclasses.dataclass(frozen=True)
class JobUsage:
    cpu_seconds: float
    wall_seconds: float
    coordinator_mib: int
    worker_mib: list[int]
    auc: float


def describe_job(table: pathlib.Path, train: dict) -> dict:
    return {
        "version": 1,
        "name": "scaling",
        "seed": 7,
        "tables": {"rows": f"{table}/"},
        "columns": {"target": "label"},
        "split": {"by": "column", "column": "part"},
        "train": train,
    }


def read_peak_memory(parent: int) -> dict[int, int]:
    """Returns the peak resident MiB so far of a process and of its children."""
    peaks = {}
    for path in pathlib.Path("/proc").glob("[0-9]*/status"):
        # A process can end while its status is read.
        with contextlib.suppress(OSError, KeyError):
            status = dict(line.split(":", 1) for line in path.read_text().splitlines())
            if parent in (int(status["Pid"]), int(status["PPid"])):
                peaks[int(status["Pid"])] = int(status["VmHWM"].split()[0]) // 1024
    return peaks


def read_child_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_job(program: pathlib.Path, folder: pathlib.Path, job: dict, memory_mib: int) -> JobUsage:
    (folder / "job.yaml").write_text(json.dumps(job))
    command = [program, "run", "job.yaml", "--store", "store", "--quiet", "-o", "json"]
    command += ["--workers", str(WORKERS), "--threads", "1", "--memory", f"{memory_mib}MiB"]
    cpu_before, began, peaks = read_child_cpu_seconds(), time.monotonic(), {}
    with (folder / "result.json").open("w") as output, subprocess.Popen(command, cwd=folder, stdout=output) as process:
        while process.poll() is None:
            peaks |= read_peak_memory(process.pid)
            time.sleep(0.1)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    cpu_seconds, wall_seconds = read_child_cpu_seconds() - cpu_before, time.monotonic() - began
    result = json.loads((folder / "result.json").read_text())
    phases = ", ".join(f"{phase['name']} {phase['seconds']:.1f} s" for phase in result["phases"])
    print(f"{job['train']['algorithm']}, {result['rows']['prepared']:,} rows: {phases}", file=sys.stderr)
    coordinator_mib = peaks.pop(process.pid)
    return JobUsage(
        cpu_seconds, wall_seconds, coordinator_mib, sorted(peaks.values()), result["metrics"]["test"]["auc"]
    )


def measure_jobs(options: argparse.Namespace, rows: int) -> dict[str, JobUsage]:
    with tempfile.TemporaryDirectory(prefix="sheaf-scaling-") as name:
        folder = pathlib.Path(name).resolve()
        table = write_table(folder / "table", draw_floats(FEATURES), rows, seed=1)
        jobs = {
            f"{options.trees} boosted trees": describe_job(table, BOOSTING | {"trees": options.trees}),
            "Logistic regression": describe_job(table, {"algorithm": "logistic_regression"}),
        }
        return {name: run_job(options.program.resolve(), folder, job, options.memory_mib) for name, job in jobs.items()}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=pathlib.Path, help="an optimized build of sheaf")
    parser.add_argument("--rows", type=int, default=100_000_000, help="rows of the larger table")
    parser.add_argument("--memory-mib", type=int, default=4096, help="--memory of each of the two workers")
    parser.add_argument("--trees", type=int, default=20, help="number of boosted trees")
    options = parser.parse_args()
    small, large = measure_jobs(options, options.rows // 10), measure_jobs(options, options.rows)

    print("| Model | Rows | CPU s | Ratio | Wall s | Peak MiB, coordinator | Peak MiB, workers | Test AUC |")
    print("|---" * 8 + "|")
    failures = []
    for name in small:
        for rows, usage in [(options.rows // 10, small[name]), (options.rows, large[name])]:
            ratio, peaks = usage.cpu_seconds / small[name].cpu_seconds, " and ".join(f"{n:,}" for n in usage.worker_mib)
            print(
                f"| {name} | {rows:,} | {usage.cpu_seconds:.1f} | {ratio:.1f} | {usage.wall_seconds:.1f} "
                f"| {usage.coordinator_mib:,} | {peaks} | {usage.auc:.4f} |"
            )
            if ratio > MAX_CPU_RATIO:
                failures.append(f"{name}: {ratio:.1f} times the CPU time, but at most {MAX_CPU_RATIO} is allowed")
            if max(usage.worker_mib) > options.memory_mib:
                failures.append(f"{name}, {rows:,} rows: a worker exceeded {options.memory_mib} MiB")
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
