"""Runs Sheaf or a peer on a split, and caches the loss of each test row."""

import hashlib
import importlib.metadata
import json
import os
import resource
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import numpy as np
import pandas as pd
from sources import compute_checksum
from splits import Floats, Split

PEER_PACKAGES = {"catboost": "catboost", "lightgbm": "lightgbm", "xgboost": "xgboost-cpu", "flaml": "flaml"}
MIN_PROBABILITY = 1e-15


class RunError(Exception):
    """A system failed, or its predictions are invalid."""


@dataclass(frozen=True)
class Outcome:
    # The log loss or squared error of each test row.
    losses: Floats
    cpu_s: float


@dataclass(frozen=True)
class Sheaf:
    program: Path
    algorithm: str
    settings: tuple[str, ...] = ()

    @cached_property
    def description(self) -> str:
        version = subprocess.check_output([self.program, "--version"], text=True).strip()
        return " ".join([version, f"(SHA-256 {compute_checksum(self.program)[:12]})", self.algorithm, *self.settings])

    def call(self, folder: Path, *arguments: str) -> float:
        """Runs a command, and returns the CPU time of all its processes."""
        command = [str(self.program), *arguments, "--store=store", "--threads=1", "--quiet"]
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        if done.returncode:
            raise RunError(f"exit code {done.returncode} in {folder}: {(done.stderr or done.stdout).strip()[-2000:]}")
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    def run(self, split: Split, folder: Path) -> tuple[Floats, float]:
        """Returns the test predictions and the CPU time of the job. Leaves the job file and its store in `folder`."""
        metric = {"metric": split.metric} if self.algorithm == "auto" else {}
        job = {
            "version": 1,
            "name": "quality",
            "tables": {"rows": "train.parquet"},
            "columns": {"target": "label"},
            "train": {"algorithm": self.algorithm, "task": split.task, **metric},
            "publish": {"model": "quality"},
        }
        rows = split.train
        if split.groups is not None:
            rows = rows.assign(row_group=split.groups)
            job["columns"] = {"target": "label", "group": "row_group"}
        elif split.time:
            # A split by time needs a test period, which is a copy of one training row.
            days = pd.to_datetime(rows[split.time].rank(method="dense"), unit="D")
            rows = pd.concat([rows.assign(row_time=days), rows[:1].assign(row_time=pd.Timestamp("2100-01-02"))])
            job["columns"] = {"target": "label", "time": "row_time"}
            job["split"] = {"by": "time", "test": "2100-01-01"}
        (folder / "job.json").write_text(json.dumps(job, indent=2) + "\n")
        rows.to_parquet(folder / "train.parquet", index=False)
        split.test.drop(columns="label").reset_index(names="row").to_parquet(folder / "test.parquet", index=False)
        cpu_s = self.call(folder, "run", "job.json", "--workers=1", *(f"--set={item}" for item in self.settings))
        self.call(folder, "predict", "quality@latest", "--local", "--input=test.parquet", "--keep=row", "--to=scored")
        scored = pd.concat(map(pd.read_parquet, folder.glob("scored/*.parquet"))).sort_values("row")
        if split.task == "regression":
            predictions = scored["prediction"]
        elif split.task == "binary":
            predictions = np.column_stack([1 - scored["probability"], scored["probability"]])
        else:
            predictions = scored[[f"probability_{label}" for label in range(split.train["label"].nunique())]]
        return np.asarray(predictions, dtype=float), cpu_s


@dataclass(frozen=True)
class Peer:
    name: str
    budget_s: float | None = None

    @property
    def description(self) -> str:
        budget = f" for {self.budget_s} s" if self.budget_s else ""
        return f"{self.name} {importlib.metadata.version(PEER_PACKAGES[self.name])}{budget}"

    def run(self, split: Split) -> tuple[Floats, float]:
        # The libraries take seconds to import, and are not needed once their outcomes are cached.
        from peers import run_peer

        try:
            return run_peer(self.name, split, self.budget_s)
        except Exception as error:
            raise RunError(repr(error)) from error


def compute_losses(split: Split, predictions: Floats) -> Floats:
    labels = split.test["label"].to_numpy()
    if not np.isfinite(predictions).all() or len(predictions) != len(labels):
        raise RunError(f"not all of the {len(labels)} test rows have a finite prediction")
    if split.task == "regression":
        return np.asarray(np.square(labels - predictions))
    return np.asarray(-np.log(np.maximum(predictions[np.arange(len(labels)), labels], MIN_PROBABILITY)))


def measure(system: Sheaf | Peer, split: Split, cache: Path) -> Outcome:
    """Runs a system, unless the directory `cache` has its outcome for the same rows, version and settings."""
    key = hashlib.sha256(f"{split.checksum} {system.description}".encode()).hexdigest()[:16]
    path = cache / f"{key}.npz"
    if not path.exists():
        cache.mkdir(parents=True, exist_ok=True)
        if isinstance(system, Sheaf):
            # After a failure the directory stays, so that the job can be rerun manually.
            folder = Path(tempfile.mkdtemp(prefix="job-", dir=cache))
            predictions, cpu_s = system.run(split, folder)
            shutil.rmtree(folder)
        else:
            predictions, cpu_s = system.run(split)
        partial = cache / f"partial-{os.getpid()}.npz"
        np.savez(partial, losses=compute_losses(split, predictions), cpu_s=cpu_s, system=system.description)
        partial.replace(path)
    with np.load(path) as stored:
        return Outcome(stored["losses"], float(stored["cpu_s"]))
