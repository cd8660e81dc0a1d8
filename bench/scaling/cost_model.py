"""A cost model for one iteration of training: counted work times fitted unit costs.

Four quantities are linear in the counts of work_counts.py: the CPU time of the workers and of the coordinator, the
bytes between workers, and the bytes on the coordinator's link. The predicted time adds them up without any overlap.
"""

import dataclasses
import statistics
from collections.abc import Callable

import numpy as np
from experiments import LARGE_TREE_LEAVES, RunResult
from meter import IterationCost
from scipy.optimize import nnls
from work_counts import count_work
from workloads import BoostedTrees, Workload

UnitCosts = dict[str, float]

LOOP_SECONDS = 2.5  # MAX_LOOP_DURATION in coordinator/src/event_loop.rs
# Between two step loops, the state is pushed and the lease is renewed.
LEASE_ROUND_TRIPS = 2
CORES_PER_NETWORK_THREAD = 4  # worker/src/session/reconnect.rs
# The share of the optimizer's work per weight that runs on one thread, from a profile of the coordinator.
SERIAL_SLOT_SHARE = 0.12

QUANTITIES = {
    "worker_cpu": lambda cost: sum(cost.cpu_seconds[1:]),
    "coordinator_cpu": lambda cost: cost.cpu_seconds[0],
    "worker_bytes": lambda cost: sum(cost.sent[1:]) - cost.received[0],
    "coordinator_bytes": lambda cost: cost.received[0] + cost.sent[0],
}


@dataclasses.dataclass(frozen=True)
class ClusterHardware:
    megabits: float
    round_trip_seconds: float
    cores: int
    # In the benchmark all workers run on the same cores. Otherwise each worker has `cores` of its own.
    are_cores_shared: bool = False
    # Whether anything but the rows gains from more than one core.
    is_overhead_parallel: bool = True


@dataclasses.dataclass(frozen=True)
class PredictedTime:
    """The parts of an iteration, in seconds."""

    rows: float
    exchange_cpu: float
    coordinator_cpu: float
    transfer: float
    latency: float

    @property
    def seconds(self) -> float:
        return sum(dataclasses.astuple(self))


def price(unit_costs: UnitCosts, counts: dict[str, float]) -> float:
    return sum(cost * counts.get(name, 0) for name, cost in unit_costs.items())


@dataclasses.dataclass(frozen=True)
class CostModel:
    steps: float
    # The unit costs of each of QUANTITIES.
    costs: dict[str, UnitCosts]

    def predict_time(self, workload: Workload, workers: int, hardware: ClusterHardware) -> PredictedTime:
        counts = count_work(workload, workers, self.steps)
        cores = hardware.cores if hardware.is_overhead_parallel else 1
        if hardware.are_cores_shared:
            work, threads = counts.total, {}
        else:
            work, threads = (
                counts.busiest,
                {"messages": max(1, cores / CORES_PER_NETWORK_THREAD), "steps": 1, "orders": 1},
            )
        exchange = {unit: count / threads.get(unit, cores) for unit, count in work.items() if unit != "rows"}
        slots = counts.total.get("slots", 0) * (SERIAL_SLOT_SHARE + (1 - SERIAL_SLOT_SHARE) / cores)
        # The coordinator's link is busy while the workers wait, so its bytes add to those of the busiest worker.
        volume = price(self.costs["worker_bytes"], counts.busiest)
        volume += price(self.costs["coordinator_bytes"], counts.total)
        time = PredictedTime(
            rows=self.costs["worker_cpu"]["rows"] * work["rows"] / hardware.cores,
            exchange_cpu=price(self.costs["worker_cpu"], exchange),
            coordinator_cpu=price(self.costs["coordinator_cpu"], counts.total | {"slots": slots}),
            transfer=volume * 8 / (hardware.megabits * 1e6),
            latency=counts.round_trips * hardware.round_trip_seconds,
        )
        # A step loop waits for the coordinator only between two leases, and not for its handling of progress reports.
        leases = time.seconds / LOOP_SECONDS if isinstance(workload, BoostedTrees) else 0
        return dataclasses.replace(
            time,
            coordinator_cpu=time.coordinator_cpu + price(self.costs["coordinator_cpu"], {"leases": leases * workers}),
            latency=time.latency + leases * LEASE_ROUND_TRIPS * hardware.round_trip_seconds,
        )


def get_cost(run: RunResult) -> IterationCost:
    return run.costs[0]


def count_run(run: RunResult) -> dict[str, float]:
    """Returns the total work of an iteration, with the measured leases and seconds of all members of a step loop."""
    cost = get_cost(run)
    in_loop = {"leases": cost.rounds * run.workers, "loop_seconds": cost.seconds * run.workers}
    return count_work(run.workload, run.workers, cost.steps).total | in_loop


def fit_unit_costs(
    runs: list[RunResult],
    quantity: str,
    unknown: list[str],
    find_known: Callable[[RunResult], UnitCosts] = lambda _: {},
) -> UnitCosts:
    """Fits the unknown costs to the part of a quantity that the known ones leave, by non-negative least squares."""
    counts = [count_run(run) for run in runs]
    measured = np.array([QUANTITIES[quantity](get_cost(run)) for run in runs])
    remainder = measured - [price(find_known(run), work) for run, work in zip(runs, counts, strict=True)]
    # Dividing by the measurement minimizes relative errors, and scaling the columns keeps the problem well conditioned.
    design = np.array([[work[name] for name in unknown] for work in counts]) / measured[:, None]
    scales = design.max(axis=0)
    solution = nnls(design / scales, remainder / measured)[0] / scales
    return dict(zip(unknown, solution.tolist(), strict=True))


def fit_row_cost(runs: list[RunResult]) -> UnitCosts:
    """Returns the slope of a single worker's CPU time over the rows, which excludes its fixed costs."""
    points = [(run.workload.rows, QUANTITIES["worker_cpu"](get_cost(run))) for run in runs if run.workers == 1]
    return {"rows": statistics.linear_regression(*zip(*points, strict=True)).slope}


def fit_trees(calibration: list[RunResult]) -> dict[int, CostModel]:
    """Returns a model for each number of leaves. They differ only in their steps and their cost per row."""
    sizes = sorted({run.workload.leaves for run in calibration})
    by_leaves = {leaves: [run for run in calibration if run.workload.leaves == leaves] for leaves in sizes}
    row_costs = {leaves: fit_row_cost(runs) for leaves, runs in by_leaves.items()}
    # The nodes of large trees have too few rows here for dense histograms.
    dense = [run for run in calibration if run.workers > 1 and run.workload.leaves < LARGE_TREE_LEAVES]
    sent = ["values", "row_values", "messages"]
    cpu = fit_unit_costs(dense, "worker_cpu", [*sent, "steps"], lambda run: row_costs[run.workload.leaves])
    bit_cost = {"wide_bits": 1 / 8}
    shared = {
        "coordinator_cpu": fit_unit_costs(dense, "coordinator_cpu", ["leases", "loop_seconds"]),
        "worker_bytes": bit_cost | fit_unit_costs(dense, "worker_bytes", sent, lambda _: bit_cost),
        # It receives only progress reports, and the state after each lease.
        "coordinator_bytes": {},
    }
    models = {}
    for leaves, runs in by_leaves.items():
        steps = statistics.mean(get_cost(run).steps for run in runs if run.workers > 1)
        models[leaves] = CostModel(steps, shared | {"worker_cpu": cpu | row_costs[leaves]})
    return models


def fit_hashed(calibration: list[RunResult], trees: CostModel) -> CostModel:
    """Megabytes of gradients hide the costs of messages and orders, so those come from trees and narrow models."""
    costs = {quantity: {} for quantity in QUANTITIES}
    for quantity in ("worker_cpu", "worker_bytes"):
        costs[quantity]["messages"] = trees.costs[quantity]["messages"]
    costs["worker_cpu"] |= fit_row_cost(calibration)
    narrow = [run for run in calibration if not run.workload.is_wide]
    wide = [run for run in calibration if run.workload.is_wide and run.workers > 1]

    def fit(quantity: str, runs: list[RunResult], unknown: list[str]) -> None:
        costs[quantity] |= fit_unit_costs(runs, quantity, unknown, lambda _: costs[quantity])

    fit("worker_cpu", narrow, ["orders"])
    fit("coordinator_cpu", narrow, ["orders"])
    fit("worker_cpu", wide, ["values", "copies"])
    fit("coordinator_cpu", wide, ["slots"])
    fit("worker_bytes", wide, ["values", "copies"])
    fit("coordinator_bytes", wide, ["slots"])
    return CostModel(steps=1, costs=costs)
