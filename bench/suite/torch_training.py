"""One round of PyTorch training, on two of Sheaf's workers or two processes of DistributedDataParallel (DDP).

Each system runs for one epoch and for several. The difference is the cost of training alone; the total also has
start-up and, for Sheaf, profiling and evaluation. The metric is that of the training rows.
"""

import json
import sys
from dataclasses import asdict, replace
from pathlib import Path

import numpy as np
import polars as pl
import processes
from jobs import TORCH_CODE, Job
from processes import CORES
from results import Round, sum_job_counts
from workloads import WORKLOADS

SHEAF_ENVIRONMENT = {"SHEAF_WORKER_PYTHON": sys.executable, "SHEAF_PYTHON_ISA": "native"}
# DDP gets the thread and allocator settings of Sheaf's subprocesses.
DDP_ENVIRONMENT = {
    "OMP_NUM_THREADS": "1",
    "MALLOC_TRIM_THRESHOLD_": "268435456",
    "MALLOC_MMAP_THRESHOLD_": "33554432",
    "GLOO_SOCKET_IFNAME": "lo",
}


def add_epoch_times(full: Round, first_epoch: processes.Usage, epochs: int) -> Round:
    return replace(
        full,
        epoch_cpu_s=(full.cpu_s - first_epoch.cpu_s) / (epochs - 1),
        epoch_wall_s=(full.wall_s - first_epoch.wall_s) / (epochs - 1),
    )


def measure_sheaf(program: Path, job: Job, scratch: Path) -> Round:
    def run(epochs: int) -> tuple[processes.Usage, float, str]:
        command = [str(program), "run", str(job.file), "--set", f"train.epochs={epochs}", "--quiet", "-o", "json"]
        command += ["--store", str(scratch / f"store-{epochs}"), "--workers", str(CORES), "--threads", "1"]
        return processes.run_group([command], job.file.parent, SHEAF_ENVIRONMENT)

    workload = WORKLOADS[job.name]
    first_epoch, _, _ = run(1)
    usage, pss_mib, output = run(workload.train["epochs"])
    result = json.loads(output)
    metric = result["metrics"]["train"][workload.metric]
    full = Round(pss_mib=pss_mib, metric=metric, **asdict(usage), **sum_job_counts([result]))
    return add_epoch_times(full, first_epoch, workload.train["epochs"])


def measure_ddp(job: Job, scratch: Path) -> Round:
    train = WORKLOADS[job.name].train
    rows = pl.read_parquet(job.input)
    np.save(scratch / "features.npy", rows.drop("label").to_numpy(order="c"))
    np.save(scratch / "target.npy", rows["label"].to_numpy())
    # The copy beside the job has no neighbors that are named like libraries.
    script = [sys.executable, str(job.file.with_name(TORCH_CODE.name))]

    def run(epochs: int) -> tuple[processes.Usage, float, str]:
        commands = [[*script, json.dumps(train | {"epochs": epochs}), str(rank)] for rank in range(CORES)]
        return processes.run_group(commands, scratch, DDP_ENVIRONMENT)

    first_epoch, _, _ = run(1)
    usage, pss_mib, _ = run(train["epochs"])
    _, _, loss = processes.run_group([[*script, json.dumps(train)]], scratch, DDP_ENVIRONMENT)
    return add_epoch_times(Round(pss_mib=pss_mib, metric=float(loss), **asdict(usage)), first_epoch, train["epochs"])
