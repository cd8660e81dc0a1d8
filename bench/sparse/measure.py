"""Wide and sparse data: click logs, short texts, and a profile, beside scikit-learn and DuckDB.

    pip install scikit-learn==1.9.1 pyarrow duckdb==2.0.1
    python measure.py PROGRAM [clicks|texts|profile|wide]... [--rows N]

Prints CPU seconds of all processes, wall time and test AUC. Every measurement reads Parquet and ends with its result.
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

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

CLICKS = """version: 1
name: clicks
tables: {clicks: clicks/}
columns: {key: impression_id, target: clicked}
split: {by: random, test: 0.1}
features:
  - impute: {columns: i*, strategy: median}
  - sql: {LOGS}
  - hash: {columns: c*, size: 262144}
train: {algorithm: logistic_regression}
evaluate: {metrics: [auc], segments: [test]}
"""
TEXTS = """version: 1
name: texts
tables: {texts: texts.parquet}
columns: {key: id, target: good}
split: {by: random, test: 0.1}
features: [{tf_idf: {columns: text}}]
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


def ours(program: str, folder: pathlib.Path, job: str) -> str:
    """Runs a job and gives its test AUC."""
    (folder / "job.yaml").write_text(job)
    run = [program, "run", "job.yaml", "--quiet", "-o", "json"]
    result = json.loads(subprocess.run(run, cwd=folder, check=True, capture_output=True).stdout)
    return f"AUC {result['metrics']['test']['auc']:.4f}"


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


def fitted(x: object, y: np.ndarray) -> str:
    """A logistic regression with scikit-learn's defaults, so at most 100 steps; a tenth of the rows tests."""
    from sklearn.linear_model import LogisticRegression
    from sklearn.metrics import roc_auc_score
    from threadpoolctl import threadpool_limits

    test = np.random.default_rng(0).random(len(y)) < 0.1
    # Sparse products take one thread; those of BLAS would only add the CPU time of their waiting.
    with threadpool_limits(1):
        model = LogisticRegression().fit(x[~test], y[~test])  # type: ignore[index]
    return f"AUC {roc_auc_score(y[test], model.decision_function(x[test])):.4f}, {model.n_iter_[0]} steps"  # type: ignore[index]


def clicks_by_sklearn(folder: pathlib.Path) -> str:
    """The same features: medians, logarithms, scaling, hashing."""
    from scipy import sparse
    from sklearn.feature_extraction import FeatureHasher

    table = pq.read_table(folder / "clicks")
    counts = np.column_stack([table[f"i{i}"].to_numpy(zero_copy_only=False).astype(float) for i in range(1, 14)])
    counts = np.log1p(np.where(np.isnan(counts), np.nanmedian(counts, axis=0), counts))
    counts = (counts - counts.mean(axis=0)) / counts.std(axis=0)
    codes = [table[f"c{i}"].to_pylist() for i in range(1, 27)]
    rows = ([f"c{i + 1}={code}" for i, code in enumerate(row) if code is not None] for row in zip(*codes, strict=True))
    hashed = FeatureHasher(2**18, input_type="string").transform(rows)
    x = sparse.hstack([sparse.csr_matrix(counts), hashed]).tocsr()
    return fitted(x, table["clicked"].to_numpy(zero_copy_only=False))


def make_texts(folder: pathlib.Path, rows: int) -> None:
    """Ten words each from 50,000, the frequent ones more often; some of them are good and some are bad."""
    draw = np.random.default_rng(7)
    words = np.minimum(np.exp(draw.random((rows, 10)) * np.log(50_000)).astype(int), 49_999)
    weight = draw.normal(size=50_000) * 0.5
    good = draw.random(rows) < 1 / (1 + np.exp(-weight[words].sum(axis=1)))
    names = np.array([f"w{i}" for i in range(50_000)])
    texts = [" ".join(row) for row in names[words]]
    pq.write_table(pa.table({"id": np.arange(rows), "text": texts, "good": good}), folder / "texts.parquet")


def texts_by_sklearn(folder: pathlib.Path) -> str:
    """TF-IDF with the defaults."""
    from sklearn.feature_extraction.text import TfidfVectorizer

    table = pq.read_table(folder / "texts.parquet")
    return fitted(
        TfidfVectorizer().fit_transform(table["text"].to_pylist()), table["good"].to_numpy(zero_copy_only=False)
    )


def main() -> None:
    """Measures what is asked for."""
    parser = argparse.ArgumentParser()
    parser.add_argument("program")
    parser.add_argument("what", nargs="*", default=["clicks", "texts", "profile"])
    parser.add_argument("--rows", type=int, default=0)
    asked = parser.parse_args()
    program, folder = str(pathlib.Path(asked.program).resolve()), pathlib.Path(tempfile.mkdtemp())
    if {"clicks", "profile"} & set(asked.what):
        make_clicks(program, folder / "clicks", asked.rows or 500_000)
    logs = "{" + ", ".join(f"i{i}: ln(1 + i{i})" for i in range(1, 14)) + "}"
    if "wide" in asked.what:
        with tempfile.TemporaryDirectory() as own:
            make_clicks(program, pathlib.Path(own) / "clicks", asked.rows or 10_000_000)
            job = CLICKS.replace("{LOGS}", logs).replace("262144", str(2**20))
            measure("wide, sheaf", lambda: wide(program, pathlib.Path(own), job), resource.RUSAGE_CHILDREN)
    if "clicks" in asked.what:
        measure(
            "clicks, sheaf", lambda: ours(program, folder, CLICKS.replace("{LOGS}", logs)), resource.RUSAGE_CHILDREN
        )
        measure("clicks, scikit-learn", lambda: clicks_by_sklearn(folder), resource.RUSAGE_SELF)
    if "texts" in asked.what:
        make_texts(folder, asked.rows or 1_000_000)
        measure("texts, sheaf", lambda: ours(program, folder, TEXTS), resource.RUSAGE_CHILDREN)
        measure("texts, scikit-learn", lambda: texts_by_sklearn(folder), resource.RUSAGE_SELF)
    if "profile" in asked.what:
        import duckdb

        look = [program, "data", "profile", str(folder / "clicks"), "-o", "json"]

        def columns() -> str:
            described = json.loads(subprocess.run(look, check=True, capture_output=True).stdout)
            return f"{len(described['columns'])} columns"

        measure("profile, sheaf", columns, resource.RUSAGE_CHILDREN)
        query = f"SUMMARIZE SELECT * FROM '{folder}/clicks/*.parquet'"
        measure("profile, DuckDB", lambda: f"{len(duckdb.sql(query).fetchall())} columns", resource.RUSAGE_SELF)


if __name__ == "__main__":
    main()
