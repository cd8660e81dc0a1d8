"""One round of one system, Sheaf or a peer, on one workload."""

import json
import os
import shutil
import sys
import tempfile
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import polars as pl
import processes
import torch_training
from jobs import Job
from metrics import METRICS
from processes import CORES, RunError
from results import SHEAF, Round, sum_job_counts
from workloads import WORKLOADS

THREAD_VARIABLES = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "POLARS_MAX_THREADS")


@dataclass(frozen=True)
class Build:
    """One of the builds of Sheaf that are measured."""

    name: str
    program: Path
    # The directory that contains the Python package of the same version.
    python: Path


def run_sheaf(build: Build, file: Path, store: Path) -> tuple[dict[str, Any], Any]:
    """Returns the fields of a `Round` apart from the metric, and the job result."""
    options = ["--store", str(store), "--workers", str(CORES), "--threads", "1", "--quiet", "-o", "json"]
    usage, pss_mib, output = processes.run([str(build.program), "run", str(file), *options])
    result = json.loads(output)
    return asdict(usage) | {"pss_mib": pss_mib} | sum_job_counts([result]), result


def run_script(script: str, arguments: list[object], environment: dict[str, str]) -> Round:
    """Runs a script that measures itself, apart from its memory."""
    command = [sys.executable, str(Path(__file__).with_name(script)), *map(str, arguments)]
    _, pss_mib, output = processes.run(command, environment)
    return Round(pss_mib=pss_mib, **json.loads(output.splitlines()[-1]))


def run_peer(peer: str, job: Job, threads: int, *paths: Path) -> Round:
    arguments, environment = [peer, job.name, threads, *paths], dict.fromkeys(THREAD_VARIABLES, str(threads))
    if job.calls:
        return run_script("run_calls.py", [*arguments, job.calls], environment)
    return run_script("run_pyspark.py" if WORKLOADS[job.name].is_pyspark else "run_peer.py", arguments, environment)


def train_once(system: Build | str, job: Job) -> Path:
    """Returns the cached model for batch prediction: a store for Sheaf, and a file for a peer."""
    path = job.model_path(system.name if isinstance(system, Build) else system)
    if not path.exists():
        with tempfile.TemporaryDirectory(dir=path.parent) as scratch:
            partial = Path(scratch) / "model"
            if isinstance(system, Build):
                run_sheaf(system, job.training_file, partial)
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


def measure_sheaf(build: Build, job: Job, store: Path) -> Round:
    workload = WORKLOADS[job.name]
    if workload.is_torch:
        return torch_training.measure_sheaf(build.program, job, store.parent)
    if job.calls or workload.is_pyspark:
        search_path = os.pathsep.join(filter(None, [str(build.python), os.environ.get("PYTHONPATH")]))
        environment = {"PYTHONPATH": search_path, "SHEAF_PROGRAM": str(build.program), "SHEAF_STORE": str(store)}
        if workload.is_pyspark:
            return run_script("run_pyspark.py", [SHEAF, job.name, CORES, job.input], environment)
        return run_script("run_calls.py", [SHEAF, job.name, CORES, job.input, job.calls], environment)
    if workload.predict:
        shutil.copytree(train_once(build, job), store)
        shutil.rmtree(job.output, ignore_errors=True)
    measures, result = run_sheaf(build, job.file, store)
    if workload.predict:
        metric = evaluate_output(job, job.output / "*.parquet")
    else:
        metric = result["metrics"]["test"][workload.metric]
    return Round(metric=metric, **measures)


def measure_peer(peer: str, job: Job, output: Path) -> Round:
    if WORKLOADS[job.name].is_torch:
        return torch_training.measure_ddp(job, output.parent)
    paths = [train_once(peer, job), output] if WORKLOADS[job.name].predict else []
    serial = run_peer(peer, job, 1, job.input, *paths)
    parallel = run_peer(peer, job, CORES, job.input, *paths)
    metric = evaluate_output(job, output) if paths else serial.metric
    return replace(serial, wall_s=parallel.wall_s, pss_mib=min(serial.pss_mib, parallel.pss_mib), metric=metric)


def warm_page_cache(paths: list[Path]) -> None:
    """Reads files, so that the first system does not pay for the disk."""
    for path in paths:
        with path.open("rb") as file:
            while file.read(1 << 20):
                pass


def measure(system: Build | str, job: Job) -> Round:
    """Runs a build of Sheaf, or the peer of that name."""
    warm_page_cache(job.list_input_files())
    with tempfile.TemporaryDirectory(dir=job.file.parent) as scratch:
        if isinstance(system, Build):
            return measure_sheaf(system, job, Path(scratch) / "store")
        return measure_peer(system, job, Path(scratch) / "scored.parquet")
