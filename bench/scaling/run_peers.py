"""Trains with LightGBM's data-parallel learner or XGBoost's collective on a virtual network.

The libraries are imported and the table is read once. Each worker is a forked process with a contiguous share of the
training rows and one thread.
"""

import contextlib
import dataclasses
import functools
import multiprocessing
import os
import queue
import signal
import time
from collections.abc import Callable

import lightgbm
import numpy as np
import xgboost
from meter import IterationMeter
from namespaces import VirtualHost, VirtualNetwork, die_with_parent
from sklearn.metrics import roc_auc_score
from workloads import LEARNING_RATE, MIN_LEAF_ROWS, BoostedTrees
from xgboost.tracker import RabitTracker

PORT = 12400
TIMEOUT_SECONDS = 600
FORK = multiprocessing.get_context("fork")

Predictor = Callable[[np.ndarray], np.ndarray]


@dataclasses.dataclass(frozen=True)
class WorkerTask:
    workload: BoostedTrees
    trees: int
    network: VirtualNetwork
    rank: int
    features: np.ndarray
    labels: np.ndarray
    report_tree: Callable[[int], None]


def fit_lightgbm(task: WorkerTask) -> Predictor:
    # `use_quantized_grad` would halve the histograms, but in data-parallel mode LightGBM 4.7.0 then fails a check or
    # trains a model with an AUC near 0.5.
    parameters = {
        "objective": "binary",
        "num_leaves": task.workload.leaves,
        "max_bin": task.workload.bins,
        "learning_rate": LEARNING_RATE,
        "min_data_in_leaf": MIN_LEAF_ROWS,
        "tree_learner": "data",
        "pre_partition": True,
        "machines": ",".join(f"{host.address}:{PORT}" for host in task.network.workers),
        "num_machines": len(task.network.workers),
        "local_listen_port": PORT,
        "force_row_wise": True,
        # The default of 200,000 rows on every worker only makes loading slower.
        "bin_construct_sample_cnt": 50_000,
        "num_threads": 1,
        "verbosity": -1,
    }
    data = lightgbm.Dataset(task.features, task.labels, params=parameters)
    booster = lightgbm.Booster(parameters, data)
    for tree in range(1, task.trees + 1):
        booster.update()
        task.report_tree(tree)
    return functools.partial(booster.predict, num_threads=1)


def fit_xgboost(task: WorkerTask) -> Predictor:
    parameters = {
        "objective": "binary:logistic",
        "tree_method": "hist",
        "grow_policy": "lossguide",
        "max_depth": 0,
        "max_leaves": task.workload.leaves,
        "max_bin": task.workload.bins,
        "eta": LEARNING_RATE,
        "lambda": 0,
        # XGBoost limits a leaf by its hessian, which is at most 1/4 per row.
        "min_child_weight": MIN_LEAF_ROWS / 4,
        "nthread": 1,
    }
    tracker = {"dmlc_tracker_uri": task.network.coordinator.address, "dmlc_tracker_port": PORT}
    with xgboost.config_context(verbosity=0), xgboost.collective.CommunicatorContext(**tracker):
        data = xgboost.QuantileDMatrix(task.features, task.labels, max_bin=task.workload.bins, nthread=1)
        booster = xgboost.Booster(parameters, [data])
        for tree in range(1, task.trees + 1):
            booster.update(data, tree - 1)
            task.report_tree(tree)
    return booster.inplace_predict


PEERS = {"LightGBM": fit_lightgbm, "XGBoost": fit_xgboost}
VERSIONS = {"LightGBM": lightgbm.__version__, "XGBoost": xgboost.__version__}


def fork_on(host: VirtualHost, cleanup: contextlib.ExitStack, work: Callable[[], None]) -> multiprocessing.Process:
    """Starts a process that lives until `cleanup` ends it, so that its CPU clock stays readable."""

    def run() -> None:
        die_with_parent()
        # Both libraries log their connections to standard output at any verbosity. Errors go to standard error.
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
        work()
        signal.pause()

    process = FORK.Process(target=run)
    with host.enter():
        process.start()
    cleanup.callback(process.join)
    cleanup.callback(process.kill)
    return process


def train_peer(name: str, workload: BoostedTrees, table: tuple[np.ndarray, ...], meter: IterationMeter) -> float:
    """Trains a model while `meter` records its trees, and returns the test AUC."""
    (features, labels, is_training), network, events = table, meter.network, FORK.Queue()

    def run_tracker() -> None:
        if name != "XGBoost":
            events.put(("ready", None))
            return
        tracker = RabitTracker(len(network.workers), network.coordinator.address, PORT)
        tracker.start()
        events.put(("ready", None))
        tracker.wait_for()

    def run_worker(rank: int) -> None:
        def report_tree(tree: int) -> None:
            if rank == 0:
                events.put(("tree", tree))

        rows = np.array_split(np.flatnonzero(is_training), len(network.workers))[rank]
        task = WorkerTask(workload, meter.iterations, network, rank, features[rows], labels[rows], report_tree)
        predict = PEERS[name](task)
        if rank == 0:
            events.put(("auc", roc_auc_score(labels[~is_training], predict(features[~is_training]))))
        # Freeing LightGBM's booster would close connections that other workers may still read from.
        signal.pause()

    with contextlib.ExitStack() as cleanup:
        processes = [fork_on(network.coordinator, cleanup, run_tracker)]
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline and all(process.is_alive() for process in processes):
            try:
                kind, value = events.get(timeout=1)
            except queue.Empty:
                continue
            if kind == "ready":
                for rank, host in enumerate(network.workers):
                    processes.append(fork_on(host, cleanup, functools.partial(run_worker, rank)))
            elif kind == "tree":
                meter.record(value, [process.pid for process in processes])
            else:
                return float(value)
        raise RuntimeError(f"{name} failed or timed out; exit codes: {[process.exitcode for process in processes]}")
