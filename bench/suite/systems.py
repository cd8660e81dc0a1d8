"""One round of one system, Sheaf or a peer, on one workload."""

import json
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

import polars as pl
import processes
from jobs import Job
from metrics import METRICS
from processes import CORES, RunError, Usage
from results import SHEAF, Round
from workloads import WORKLOADS

THREAD_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "POLARS_MAX_THREADS")


def run_sheaf(program: Path, file: Path, store: Path) -> tuple[Usage, Any]:
    options = ["--store", str(store), "--workers", str(CORES), "--threads", "1", "--quiet", "-o", "json"]
    usage, output = processes.run([str(program), "run", str(file), *options])
    return usage, json.loads(output)


def run_peer(peer: str, job: Job, threads: int, *paths: Path) -> tuple[Usage, Any]:
    script = Path(__file__).with_name("run_peer.py")
    command = [sys.executable, str(script), peer, job.name, str(threads), *map(str, paths)]
    usage, output = processes.run(command, dict.fromkeys(THREAD_VARIABLES, str(threads)))
    result = json.loads(output.splitlines()[-1])
    return Usage(result["cpu_s"], result["wall_s"], usage.pss_mib), result["metric"]


def train_once(program: Path, system: str, job: Job) -> Path:
    """Returns the cached model for batch prediction: a store for Sheaf, and a file for a peer."""
    path = job.model_path(system)
    if not path.exists():
        with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
            partial = Path(scratch) / "model"
            if system == SHEAF:
                run_sheaf(program, job.training_file, partial)
            else:
                run_peer(system, job, CORES, job.training_input, partial)
            partial.rename(path)
    return path


def evaluate_output(job: Job, output: Path) -> float:
    """Checks that every row was scored, and returns the metric of the written predictions."""
    expected, scored = pl.read_parquet(job.input, columns=["id", "label"]), pl.read_parquet(output).sort("id")
    if not scored["id"].equals(expected["id"]):
        raise RunError(f"the keys of the {len(scored)} predictions differ from those of the {len(expected)} input rows")
    return METRICS[WORKLOADS[job.name].metric](expected["label"].to_numpy(), scored["probability"].to_numpy())


def measure_sheaf(program: Path, job: Job, store: Path) -> Round:
    workload = WORKLOADS[job.name]
    if workload.predict:
        shutil.copytree(train_once(program, SHEAF, job), store)
        shutil.rmtree(job.output, ignore_errors=True)
    usage, result = run_sheaf(program, job.file, store)
    if workload.predict:
        metric = evaluate_output(job, job.output / "*.parquet")
    else:
        metric = result["metrics"]["test"][workload.metric]
    return Round(usage.cpu_s, usage.wall_s, usage.pss_mib, metric)


def measure_peer(program: Path, peer: str, job: Job, output: Path) -> Round:
    paths = [train_once(program, peer, job), output] if WORKLOADS[job.name].predict else []
    serial, metric = run_peer(peer, job, 1, job.input, *paths)
    parallel, _ = run_peer(peer, job, CORES, job.input, *paths)
    if paths:
        metric = evaluate_output(job, output)
    return Round(serial.cpu_s, parallel.wall_s, min(serial.pss_mib, parallel.pss_mib), metric)


def measure(program: Path, system: str, job: Job) -> Round:
    # Warm the page cache, so that the first system does not pay for the disk.
    with job.input.open("rb") as file:
        while file.read(1 << 20):
            pass
    with tempfile.TemporaryDirectory(dir=job.file.parent) as scratch:
        if system == SHEAF:
            return measure_sheaf(program, job, Path(scratch) / "store")
        return measure_peer(program, system, job, Path(scratch) / "scored.parquet")
