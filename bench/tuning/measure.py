"""Searches over rows of ../logistic/make_higgs.py beside scikit-learn, and Optuna with LightGBM.

    pip install scikit-learn lightgbm optuna pyarrow
    python measure.py PROGRAM penalties [ROWS]     5 folds x 20 penalties of a logistic regression
    python measure.py PROGRAM trees [ROWS]         30 trials of boosted trees by validation rows

Prints CPU seconds of all processes and wall time from Parquet to the winner trained again, and its AUC of the same test
rows, which is not timed. All run on one thread, where they waste least, unless a line says otherwise.
"""

import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import lightgbm
import numpy as np
import optuna
import pyarrow.parquet as pq
from sklearn.linear_model import LogisticRegressionCV
from sklearn.metrics import log_loss, roc_auc_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from threadpoolctl import threadpool_limits

Rows = tuple[np.ndarray, np.ndarray]
# A model that has been found; it gives its test AUC.
Found = Callable[[], float]
TRIALS = 30
# Our name, LightGBM's, and the ends of a logarithmic range.
SPACE: list[tuple[str, str, Any, Any]] = [
    ("learning_rate", "learning_rate", 0.03, 0.3),
    ("max_leaves", "num_leaves", 8, 128),
    ("min_samples_leaf", "min_data_in_leaf", 10, 300),
    ("l2", "lambda_l2", 0.1, 100.0),
]


def read(name: str) -> Rows:
    table = pq.read_table(f"{name}.parquet")
    return np.column_stack(table.drop_columns("label").columns), table["label"].to_numpy()


def tested(score: Callable[[np.ndarray], np.ndarray]) -> float:
    x, y = read("test")
    return float(roc_auc_score(y, score(x)))


def ours(program: str, **sections: Any) -> Found:
    def run(job: dict[str, Any]) -> Any:
        pathlib.Path("job.json").write_text(json.dumps({"version": 1, "name": "bench", **job}))
        return json.loads(
            subprocess.check_output(
                [program, "run", "job.json", "--workers", "1", "--threads", "1", "--quiet", "-o", "json"]
            )
        )

    trained = run({"tables": {"rows": "train.parquet"}, "columns": {"target": "label"}, **sections})
    test = {"model": trained["job"], "tables": {"rows": "test.parquet"}, "evaluate": {"metrics": ["auc"]}}
    return lambda: float(run(test)["metrics"]["test"]["auc"])


def with_sklearn(inverses: np.ndarray, tolerance: float, threads: int = 1) -> Found:
    search = LogisticRegressionCV(
        Cs=inverses, cv=5, scoring="neg_log_loss", tol=tolerance, l1_ratios=(0,), use_legacy_attributes=False
    )
    with threadpool_limits(threads):
        model = make_pipeline(StandardScaler(), search).fit(*read("train"))
    return partial(tested, model.decision_function)


def with_optuna() -> Found:
    x, y = read("train")
    held_out = np.arange(len(y)) % 5 == 0
    fixed = {"objective": "binary", "num_threads": 1, "verbose": -1, "feature_pre_filter": False}
    binned = lightgbm.Dataset(x[~held_out], y[~held_out], params=fixed)

    def loss(trial: optuna.Trial) -> float:
        drawn = {
            name: (trial.suggest_int if isinstance(low, int) else trial.suggest_float)(name, low, high, log=True)
            for _, name, low, high in SPACE
        }
        return float(log_loss(y[held_out], lightgbm.train(fixed | drawn, binned).predict(x[held_out], num_threads=1)))

    optuna.logging.set_verbosity(optuna.logging.WARNING)
    study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=0))
    study.optimize(loss, n_trials=TRIALS)
    model = lightgbm.train(fixed | study.best_params, lightgbm.Dataset(x, y))
    return partial(tested, partial(model.predict, num_threads=1))


def measure(works: dict[str, Callable[[], Found]], rounds: int = 1) -> None:
    """Runs all in turn, and prints the medians of their rounds."""
    runs: dict[str, list[tuple[float, float]]] = {name: [] for name in works}
    for name in list(works) * rounds:
        cpu, began = sum(os.times()[:4]), time.monotonic()
        found = works[name]()
        runs[name].append((sum(os.times()[:4]) - cpu, time.monotonic() - began))
        if len(runs[name]) == rounds:
            cpus, walls = zip(*runs[name], strict=True)
            times = (
                f"{statistics.median(cpus):7.2f} CPU s ({min(cpus):.2f} to {max(cpus):.2f}) "
                f"{statistics.median(walls):7.1f} s"
            )
            print(f"{name:28} {times}   AUC {found():.5f}", flush=True)


def penalties(program: str, rows: int) -> None:
    """scikit-learn's own grid of C, which is 1 / (l2 x rows of a fit)."""
    inverses, train = np.logspace(-4, 4, 20), {"algorithm": "logistic_regression"}
    tune = {"folds": 5, "metric": "log_loss", "space": {"train.l2": list(1 / (inverses * 0.8 * rows))}}
    # scikit-learn ranks no training rows.
    job = partial(ours, program, train=train, evaluate={"metrics": ["log_loss"]})
    works: dict[str, Callable[[], Found]] = {
        "one job": job,
        "search": partial(job, tune=tune),
        "scikit-learn": partial(with_sklearn, inverses, 1e-4),
        "scikit-learn, all cores": partial(with_sklearn, inverses, 1e-4, os.cpu_count() or 1),
    }
    measure(works, rounds=3)
    measure({"scikit-learn, tol=1e-8": partial(with_sklearn, inverses, 1e-8)})


def trees(program: str, _rows: int) -> None:
    space = {f"train.{name}": {"log": [low, high]} for name, _, low, high in SPACE}
    sections = {
        "split": {"validation": 0.2},
        "train": {"algorithm": "gradient_boosting", "objective": "binary", "trees": 100},
    }
    for search in ("tpe", "halving"):
        tune = {"search": search, "trials": TRIALS, "metric": "log_loss", "space": space}
        measure({search: partial(ours, program, tune=tune, **sections)})
    measure({"Optuna and LightGBM": with_optuna})


def main() -> None:
    program, maker = (
        os.path.abspath(sys.argv[1]),
        pathlib.Path(__file__).resolve().parents[1] / "logistic/make_higgs.py",
    )
    work, usual = {"penalties": (penalties, 1_440_000), "trees": (trees, 1_440_000)}[sys.argv[2]]
    rows = int(sys.argv[3]) if len(sys.argv) > 3 else usual
    with tempfile.TemporaryDirectory() as folder, threadpool_limits(1):
        os.chdir(folder)
        subprocess.run([sys.executable, str(maker), "all", str(rows + rows // 4)], check=True)
        for part in ("train", "test"):
            table = pq.read_table("all", filters=[("part", "=", part)]).drop_columns("part")
            pq.write_table(table, f"{part}.parquet", row_group_size=131_072, use_dictionary=False)
        work(program, rows)


if __name__ == "__main__":
    main()
