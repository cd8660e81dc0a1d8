"""The runs of the network benchmark, and the separate runs to which the cost model is fitted.

The calibration has other data and other numbers of workers than the benchmark, and its links are not shaped.
"""

import contextlib
import dataclasses
import pathlib
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from generate import ROW_GROUP, read_floats
from meter import IterationCost, IterationMeter, MeasuredWindow
from namespaces import VirtualNetwork
from run_sheaf import train_sheaf
from workloads import BoostedTrees, HashedLogistic, Workload, parse_workload

BENCHMARK_SEED, CALIBRATION_SEED = 1, 2
BENCHMARK_WORKERS = [4, 16]
BENCHMARK_TREES = BoostedTrees(rows=32 * ROW_GROUP)
BENCHMARK_HASHED = HashedLogistic(rows=16 * ROW_GROUP)
# The links are slow enough to limit training, although all workers share the cores of one machine.
TREE_WINDOWS = [MeasuredWindow(2, 5, megabits=10), MeasuredWindow(6, 9)]
HASHED_WINDOWS = [MeasuredWindow(3, 5, megabits=100), MeasuredWindow(6, 7)]
SMALL_TREE_LEAVES, LARGE_TREE_LEAVES = 8, 255


@dataclasses.dataclass(frozen=True)
class RunResult:
    system: str
    workload: Workload
    workers: int
    windows: list[MeasuredWindow]
    costs: list[IterationCost]
    auc: float

    @staticmethod
    def parse(fields: dict) -> "RunResult":
        """Reverses `dataclasses.asdict`."""
        nested = {
            "workload": parse_workload(fields["workload"]),
            "windows": [MeasuredWindow(**window) for window in fields["windows"]],
            "costs": [IterationCost(**cost) for cost in fields["costs"]],
        }
        return RunResult(**fields | nested)


@contextlib.contextmanager
def generate_table(workload: Workload, seed: int) -> Iterator[pathlib.Path]:
    with tempfile.TemporaryDirectory(prefix="sheaf-scaling-") as folder:
        yield workload.write_table(pathlib.Path(folder).resolve() / "table", seed)


def measure_run(
    system: str,
    train: Callable[[IterationMeter], float],
    workload: Workload,
    workers: int,
    windows: list[MeasuredWindow],
) -> RunResult:
    """Calls `train` with the meter of a new network."""
    began = time.monotonic()
    with contextlib.closing(VirtualNetwork(workers)) as network:
        meter = IterationMeter(network, windows)
        auc = train(meter)
    print(f"{system}, {workers} workers, {workload}: {time.monotonic() - began:.0f} s", file=sys.stderr)
    return RunResult(system, workload, workers, windows, meter.compute_costs(), auc)


def measure_sheaf(
    program: str, workload: Workload, workers: int, windows: list[MeasuredWindow], seed: int
) -> RunResult:
    with generate_table(workload, seed) as table:
        return measure_run(
            "Sheaf", lambda meter: train_sheaf(program, workload, table, meter), workload, workers, windows
        )


def benchmark_trees(program: str) -> list[RunResult]:
    return [measure_sheaf(program, BENCHMARK_TREES, count, TREE_WINDOWS, BENCHMARK_SEED) for count in BENCHMARK_WORKERS]


def benchmark_hashed(program: str) -> list[RunResult]:
    return [
        measure_sheaf(program, BENCHMARK_HASHED, count, HASHED_WINDOWS, BENCHMARK_SEED) for count in BENCHMARK_WORKERS
    ]


def benchmark_peers(_program: str) -> list[RunResult]:
    # The other parts do not need the peers to be installed.
    from run_peers import PEERS, VERSIONS, train_peer

    with generate_table(BENCHMARK_TREES, BENCHMARK_SEED) as folder:
        table = read_floats(folder)

    def measure_peer(name: str, workers: int) -> RunResult:
        def train(meter: IterationMeter) -> float:
            return train_peer(name, BENCHMARK_TREES, table, meter)

        return measure_run(f"{name} {VERSIONS[name]}", train, BENCHMARK_TREES, workers, TREE_WINDOWS)

    return [measure_peer(name, workers) for workers in BENCHMARK_WORKERS for name in PEERS]


def calibrate_trees(program: str) -> list[RunResult]:
    small, medium, large = SMALL_TREE_LEAVES, BENCHMARK_TREES.leaves, LARGE_TREE_LEAVES
    # The columns are workers, row groups and leaves.
    shapes = [
        # Two table sizes on one worker give the cost per row.
        *[(1, groups, leaves) for leaves in (small, medium, large) for groups in (6, 24)],
        # Small trees send fewer bytes per request, which separates the two costs.
        *[(5, 10, medium), (10, 20, medium), (6, 6, small), (12, 12, small)],
        # This gives the number of rounds of a large tree.
        (5, 20, large),
    ]
    windows = [MeasuredWindow(2, 8)]
    return [
        measure_sheaf(program, BoostedTrees(groups * ROW_GROUP, leaves), workers, windows, CALIBRATION_SEED)
        for workers, groups, leaves in shapes
    ]


def calibrate_hashed(program: str) -> list[RunResult]:
    # The coordinator's update costs the most once the history of L-BFGS is full, so one worker measures late steps.
    early, late = [MeasuredWindow(2, 5)], [MeasuredWindow(12, 15)]
    # With three shards a worker sends sums for more buckets, which separates their cost from that of the broadcast.
    shapes = [(1, 2, late), (1, 12, late), (5, 5, early), (5, 15, early), (8, 8, early)]
    return [
        measure_sheaf(program, HashedLogistic(groups * ROW_GROUP), workers, windows, CALIBRATION_SEED)
        for workers, groups, windows in shapes
    ]


PARTS = {
    "peers": benchmark_peers,
    "trees": benchmark_trees,
    "hashed": benchmark_hashed,
    "fit-trees": calibrate_trees,
    "fit-hashed": calibrate_hashed,
}
