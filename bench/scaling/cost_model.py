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
from workloads import Workload

UnitCosts = dict[str, float]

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
    rounds: float
    # The unit costs of each of QUANTITIES.
    costs: dict[str, UnitCosts]

    def predict_time(self, workload: Workload, workers: int, hardware: ClusterHardware) -> PredictedTime:
        counts = count_work(workload, workers, self.rounds)
        on_cores = counts.total if hardware.are_cores_shared else counts.busiest
        row_cpu = self.costs["worker_cpu"]["rows"] * on_cores["rows"]
        # The coordinator's link is busy while the workers wait, so its bytes add to those of the busiest worker.
        volume = price(self.costs["worker_bytes"], counts.busiest) + price(
            self.costs["coordinator_bytes"], counts.total
        )
        return PredictedTime(
            rows=row_cpu / hardware.cores,
            exchange_cpu=(price(self.costs["worker_cpu"], on_cores) - row_cpu) / hardware.cores,
            coordinator_cpu=price(self.costs["coordinator_cpu"], counts.total),
            transfer=volume * 8 / (hardware.megabits * 1e6),
            latency=counts.round_trips * hardware.round_trip_seconds,
        )


def get_cost(run: RunResult) -> IterationCost:
    return run.costs[0]


def fit_unit_costs(
    runs: list[RunResult],
    quantity: str,
    unknown: list[str],
    find_known: Callable[[RunResult], UnitCosts] = lambda _: {},
) -> UnitCosts:
    """Fits the unknown costs to the part of a quantity that the known ones leave, by non-negative least squares."""
    counts = [count_work(run.workload, run.workers, get_cost(run).rounds).total for run in runs]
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
    """Returns a model for each number of leaves. They differ only in their rounds and their cost per row."""
    sizes = sorted({run.workload.leaves for run in calibration})
    by_leaves = {leaves: [run for run in calibration if run.workload.leaves == leaves] for leaves in sizes}
    row_costs = {leaves: fit_row_cost(runs) for leaves, runs in by_leaves.items()}
    # The nodes of large trees have too few rows here for dense histograms.
    dense = [run for run in calibration if run.workers > 1 and run.workload.leaves < LARGE_TREE_LEAVES]
    cpu = fit_unit_costs(
        dense, "worker_cpu", ["values", "requests", "orders"], lambda run: row_costs[run.workload.leaves]
    )
    bit_cost = {"wide_bits": 1 / 8}
    shared = {
        "coordinator_cpu": fit_unit_costs(dense, "coordinator_cpu", ["orders"]),
        "worker_bytes": bit_cost | fit_unit_costs(dense, "worker_bytes", ["values", "requests"], lambda _: bit_cost),
        "coordinator_bytes": fit_unit_costs(dense, "coordinator_bytes", ["orders", "requests"]),
    }
    models = {}
    for leaves, runs in by_leaves.items():
        rounds = statistics.mean(get_cost(run).rounds for run in runs if run.workers > 1)
        models[leaves] = CostModel(rounds, shared | {"worker_cpu": cpu | row_costs[leaves]})
    return models


def fit_hashed(calibration: list[RunResult], trees: CostModel) -> CostModel:
    """Megabytes of gradients hide the costs of requests and orders, so those come from the model of trees."""
    known = {
        quantity: {name: cost for name, cost in costs.items() if name in ("requests", "orders")}
        for quantity, costs in trees.costs.items()
    }
    known["worker_cpu"] |= fit_row_cost(calibration)
    single = [run for run in calibration if run.workers == 1]
    exchanged = [run for run in calibration if run.workers > 1]

    def fit(quantity: str, runs: list[RunResult], unknown: list[str]) -> UnitCosts:
        return known[quantity] | fit_unit_costs(runs, quantity, unknown, lambda _: known[quantity])

    costs = {
        "worker_cpu": fit("worker_cpu", exchanged, ["values", "copies"]),
        "coordinator_cpu": fit("coordinator_cpu", single, ["slots"]),
        "worker_bytes": fit("worker_bytes", exchanged, ["values", "copies"]),
        "coordinator_bytes": fit("coordinator_bytes", exchanged, ["slots"]),
    }
    return CostModel(rounds=1, costs=costs)
