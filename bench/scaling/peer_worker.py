"""One process of data-parallel LightGBM, or of XGBoost's collective. speedup.py starts one on each machine.

The process imports its library, creates NAME.ready, and waits for SIGUSR1. A worker then reads a contiguous share of
the table, trains, and writes the labels and scores of its test rows to NAME.npy. It runs until it is killed, so that
its CPU clock stays readable and its connections stay open for the others.
"""

import argparse
import importlib
import json
import os
import select
import signal
from pathlib import Path
from typing import Any, NoReturn

import numpy as np
import polars as pl
from datasets import SEED, Array


def read_share(table: Path, rank: int, workers: int) -> tuple[pl.DataFrame, pl.DataFrame]:
    """Returns the training rows and the test rows of a worker."""
    rows = pl.scan_parquet(table).select(pl.len()).collect().item()
    first = rows * rank // workers
    end = rows * (rank + 1) // workers
    share = pl.scan_parquet(table).slice(first, end - first).collect()
    return share.filter(part="train"), share.filter(part="test")


def select_features(rows: pl.DataFrame) -> Array:
    return np.asarray(rows.drop("label", "part").to_numpy())


def finish(name: str, test: pl.DataFrame, scores: Array) -> NoReturn:
    partial = Path(f"{name}.partial.npy")
    np.save(partial, np.vstack([test["label"].to_numpy(), scores]))
    partial.rename(f"{name}.npy")
    while True:
        signal.pause()


def train_lightgbm(options: argparse.Namespace, training: pl.DataFrame, test: pl.DataFrame) -> NoReturn:
    import lightgbm

    train = options.train
    parameters: dict[str, Any] = {
        "objective": "binary",
        "num_leaves": train["max_leaves"],
        "max_bin": train["max_bins"],
        "learning_rate": train["learning_rate"],
        "min_data_in_leaf": train["min_samples_leaf"],
        "lambda_l2": train["l2"],
        # Otherwise each worker chooses a layout by timing both, which a CPU quota makes random.
        "force_row_wise": True,
        "num_threads": 1,
        "seed": SEED,
        "verbosity": -1,
    }
    if len(options.workers) > 1:
        parameters |= {
            "tree_learner": "data",
            "pre_partition": True,
            "machines": ",".join(options.workers),
            "num_machines": len(options.workers),
            "local_listen_port": int(options.workers[options.rank].partition(":")[2]),
        }

    data = lightgbm.Dataset(select_features(training), training["label"].to_numpy(), params=parameters)
    booster = lightgbm.Booster(parameters, data)
    for _ in range(train["trees"]):
        booster.update()
    finish(options.name, test, np.asarray(booster.predict(select_features(test), num_threads=1)))


def train_xgboost(options: argparse.Namespace, training: pl.DataFrame, test: pl.DataFrame) -> NoReturn:
    import xgboost

    train = options.train
    parameters = {
        "objective": "binary:logistic",
        "tree_method": "hist",
        "grow_policy": "lossguide",
        "max_depth": 0,
        "max_leaves": train["max_leaves"],
        "max_bin": train["max_bins"],
        "eta": train["learning_rate"],
        "lambda": train["l2"],
        # XGBoost limits a leaf by its Hessian sum, which is at most 1/4 per row.
        "min_child_weight": train["min_samples_leaf"] / 4,
        "nthread": 1,
        "seed": SEED,
    }

    host, _, port = options.tracker.partition(":")
    with xgboost.collective.CommunicatorContext(dmlc_tracker_uri=host, dmlc_tracker_port=int(port)):
        labels = training["label"].to_numpy()
        data = xgboost.QuantileDMatrix(select_features(training), labels, max_bin=train["max_bins"], nthread=1)
        booster = xgboost.train(parameters, data, train["trees"])
        finish(options.name, test, booster.inplace_predict(select_features(test)))


def start_xgboost_tracker(options: argparse.Namespace) -> Any:
    from xgboost.tracker import RabitTracker

    host, _, port = options.tracker.partition(":")
    tracker = RabitTracker(len(options.workers), host, int(port))
    tracker.start()
    return tracker


TRAINERS = {"lightgbm": train_lightgbm, "xgboost": train_xgboost}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("library", choices=TRAINERS)
    parser.add_argument("table", type=Path)
    parser.add_argument("--name", required=True)
    parser.add_argument("--train", type=json.loads, required=True, help="the `train` section of Sheaf's job")
    parser.add_argument("--workers", type=lambda text: text.split(","), required=True, help="HOST:PORT,...")
    parser.add_argument("--tracker", required=True, help="HOST:PORT of XGBoost's tracker")
    parser.add_argument("--rank", type=int, help="without a rank, this process is the tracker")
    options = parser.parse_args()
    importlib.import_module(options.library)
    ready = Path(f"{options.name}.ready")

    if options.rank is None:
        tracker = start_xgboost_tracker(options)
        ready.touch()
        tracker.wait_for()
        return

    # Any thread can receive the signal, so its handler wakes this one through a pipe.
    wakeup, notifier = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(notifier)
    signal.signal(signal.SIGUSR1, lambda *_: None)
    ready.touch()
    select.select([wakeup], [], [])

    TRAINERS[options.library](options, *read_share(options.table, options.rank, len(options.workers)))


if __name__ == "__main__":
    main()
