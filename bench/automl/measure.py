"""Compares `algorithm: auto` with FLAML at equal CPU time, on twenty small public tables.

    pip install -r bench/automl/requirements.txt
    python bench/automl/measure.py PROGRAM [TABLE ...] [--results DIR]
    python bench/automl/measure.py --results DIR

Needs Python 3.11. A run skips what the results directory already has, and retries what failed. Without PROGRAM, it only
prints the saved results. The exit code is 1 if a system failed.
"""

import argparse
import hashlib
import importlib.metadata
import json
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import report
from report import Outcome, TableResult
from tables import SEED, TABLES

ONE_THREAD = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
MIN_PROBABILITY = 1e-15
RESULT_FILE = "result.json"


class RunError(Exception):
    """A system failed, or its predictions are invalid."""


def run(folder: Path, *command: str | Path) -> tuple[float, str]:
    """Returns the CPU time of a command and of all descendants that it waited for, and its output."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, cwd=folder, env=os.environ | ONE_THREAD, capture_output=True, text=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode:
        raise RunError(f"exit code {done.returncode}: {(done.stderr or done.stdout).strip()[-2000:]}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, done.stdout


def compute_losses(labels: np.ndarray, predictions: np.ndarray) -> list[float]:
    """Returns each row's squared error, or its log loss if `predictions` has one column for each class."""
    if len(predictions) != len(labels) or not np.isfinite(predictions).all():
        raise RunError(f"not all of the {len(labels)} test rows have a finite prediction")
    if predictions.ndim == 1:
        return np.square(labels - predictions).tolist()
    return (-np.log(np.maximum(predictions[np.arange(len(labels)), labels], MIN_PROBABILITY))).tolist()


def describe_program(program: Path, overrides: list[str]) -> str:
    """Returns the version with a checksum, so that the report shows if a resumed run mixed builds or settings."""
    version = subprocess.check_output([program, "--version"], text=True).strip()
    with program.open("rb") as file:
        checksum = hashlib.file_digest(file, "sha256").hexdigest()[:8]
    return f"{version} ({', '.join([f'SHA-256 {checksum}', *overrides])})"


def measure_sheaf(program: Path, overrides: list[str], folder: Path, labels: np.ndarray) -> Outcome:
    table = TABLES[folder.name]
    job = {
        "version": 1,
        "name": "automl",
        "seed": SEED,
        "tables": {"rows": "train.parquet"},
        "columns": {"target": "label"},
        "train": {"algorithm": "auto", "task": table.task, "metric": table.metric},
        "publish": {"model": "automl"},
    }
    (folder / "job.json").write_text(json.dumps(job, indent=2) + "\n")
    for stale in ("store", "scored"):
        shutil.rmtree(folder / stale, ignore_errors=True)
    options = ["--store", "store", "--threads", "1", "--quiet", "-o", "json"]
    settings = [f"--set={override}" for override in overrides]
    cpu_s, output = run(folder, program, "run", "job.json", "--workers", "1", *options, *settings)
    (folder / "sheaf.json").write_text(output)

    files = ["--input", "test.parquet", "--keep", "row", "--to", "scored"]
    run(folder, program, "predict", "automl@latest", "--local", *files, *options)
    scored = pd.concat(map(pd.read_parquet, folder.glob("scored/*.parquet"))).sort_values("row")
    if table.task == "regression":
        predictions = scored["prediction"]
    elif table.task == "binary":
        predictions = np.column_stack([1 - scored["probability"], scored["probability"]])
    else:
        predictions = scored[[f"probability_{label}" for label in range(labels.max() + 1)]]
    losses = compute_losses(labels, np.asarray(predictions, dtype=float))
    return Outcome(describe_program(program, overrides), cpu_s, losses)


def measure_flaml(budget_s: float, folder: Path, labels: np.ndarray) -> Outcome:
    run(folder, sys.executable, Path(__file__).resolve().with_name("peer_flaml.py"), folder.name, str(budget_s))
    result = json.loads((folder / "flaml.json").read_text())
    losses = compute_losses(labels, np.array(result["predictions"]))
    return Outcome(f"FLAML {importlib.metadata.version('flaml')}", result["cpu_s"], losses)


def measure_table(program: Path, overrides: list[str], folder: Path) -> None:
    """Runs the systems that have no saved outcome in `folder`, which is named after the table."""
    train, test = TABLES[folder.name].split()
    labels, path = test.pop("label").to_numpy(), folder / RESULT_FILE
    result = report.load(path) if path.exists() else TableResult(len(train) + len(test), test.shape[1])
    folder.mkdir(parents=True, exist_ok=True)
    train.to_parquet(folder / "train.parquet", index=False)
    test.assign(row=np.arange(len(test))).to_parquet(folder / "test.parquet", index=False)
    systems = {
        "Sheaf": lambda: measure_sheaf(program, overrides, folder, labels),
        "FLAML": lambda: measure_flaml(result.outcomes["Sheaf"].cpu_s, folder, labels),
    }
    result.failed_system = None
    for system, measure in systems.items():
        if system in result.outcomes or result.failed_system:
            continue
        try:
            result.outcomes[system] = measure()
            status = f"{result.outcomes[system].cpu_s:.1f} CPU s"
        except RunError as error:
            result.failed_system, status = system, f"failed: {error}"
        result.save(path)
        print(f"{folder.name:12}{system:7}{status}", file=sys.stderr)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", nargs="?", type=Path, help="the path of Sheaf's executable")
    parser.add_argument("tables", nargs="*", help=f"default: {' '.join(TABLES)}")
    parser.add_argument("--results", type=Path, default=Path(__file__).with_name(".work"), help="the results directory")
    parser.add_argument("--set", action="append", default=[], help="overrides a job setting, such as train.trials=4")
    arguments = parser.parse_intermixed_args()
    for name in set(arguments.tables) - set(TABLES):
        parser.error(f'unknown table "{name}"; choose from {", ".join(TABLES)}')
    if arguments.program:
        if not arguments.program.is_file():
            parser.error(f"{arguments.program} is not a file; give the path of Sheaf's executable")
        for name in arguments.tables or TABLES:
            measure_table(arguments.program.resolve(), arguments.set, arguments.results / name)

    results = {name: report.load(path) for name in TABLES if (path := arguments.results / name / RESULT_FILE).exists()}
    if not results:
        parser.error(f"{arguments.results} has no results; give a program to measure")
    print(report.render(results))
    if any(result.failed_system for result in results.values()):
        sys.exit(1)


if __name__ == "__main__":
    main()
