"""The runs of the network benchmark, and the separate runs that fit and test the cost model.

The calibration has other data and other numbers of workers than the tests, and its links are not shaped or delayed.
"""

import contextlib
import dataclasses
import pathlib
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from delay import delay_links, measure_round_trip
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
# The smallest table of whole row groups whose histograms are partitioned among owners.
TINY_ROWS = 3 * ROW_GROUP
NARROW_SLOTS = 256
NARROW_WINDOWS = [MeasuredWindow(3, 23)]
LINK_DELAY_MS = 20


@dataclasses.dataclass(frozen=True)
class RunResult:
    system: str
    workload: Workload
    workers: int
    windows: list[MeasuredWindow]
    costs: list[IterationCost]
    auc: float
    # It is measured only if the links are delayed.
    round_trip_seconds: float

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
    delay_ms: float = 0,
) -> RunResult:
    """Calls `train` with the meter of a new network."""
    began = time.monotonic()
    with contextlib.closing(VirtualNetwork(workers)) as network, contextlib.ExitStack() as cleanup:
        if delay_ms:
            delay_links(network, delay_ms, cleanup)
        round_trip = measure_round_trip(network) if delay_ms else 0
        meter = IterationMeter(network, windows)
        auc = train(meter)
    print(f"{system}, {workers} workers, {workload}: {time.monotonic() - began:.0f} s", file=sys.stderr)
    return RunResult(system, workload, workers, windows, meter.compute_costs(), auc, round_trip)


def measure_sheaf(
    program: str, workload: Workload, workers: int, windows: list[MeasuredWindow], seed: int, delay_ms: float = 0
) -> RunResult:
    with generate_table(workload, seed) as table:
        return measure_run(
            "Sheaf", lambda meter: train_sheaf(program, workload, table, meter), workload, workers, windows, delay_ms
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


def size_tiny_trees(workers: int, leaves: int = BENCHMARK_TREES.leaves) -> BoostedTrees:
    return BoostedTrees(TINY_ROWS, leaves, shard_rows=TINY_ROWS // workers)


def size_narrow_model(workers: int) -> HashedLogistic:
    """Returns a model whose steps consist of little more than a round through the coordinator."""
    return HashedLogistic(workers * 256, NARROW_SLOTS, shard_rows=256)


def validate_overhead(program: str) -> list[RunResult]:
    """With many workers and tiny shards, messages take most of the CPU time."""
    runs = [(size_tiny_trees(64), [MeasuredWindow(1, 5)]), (size_narrow_model(64), NARROW_WINDOWS)]
    return [measure_sheaf(program, workload, 64, windows, BENCHMARK_SEED) for workload, windows in runs]


def validate_latency(program: str) -> list[RunResult]:
    runs = [(size_tiny_trees(4), [MeasuredWindow(2, 12)]), (size_narrow_model(4), NARROW_WINDOWS)]
    return [measure_sheaf(program, workload, 4, windows, BENCHMARK_SEED, LINK_DELAY_MS) for workload, windows in runs]


def calibrate_trees(program: str) -> list[RunResult]:
    small, medium, large = SMALL_TREE_LEAVES, BENCHMARK_TREES.leaves, LARGE_TREE_LEAVES
    # The columns are workers, row groups and leaves.
    shapes = [
        # Two table sizes on one worker give the cost per row.
        *[(1, groups, leaves) for leaves in (small, medium, large) for groups in (6, 24)],
        # Small trees send fewer bytes per message, which separates the two costs.
        *[(5, 10, medium), (10, 20, medium), (6, 6, small), (12, 12, small)],
        # This gives the number of steps of a large tree.
        (5, 20, large),
    ]
    runs = [(BoostedTrees(groups * ROW_GROUP, leaves), workers) for workers, groups, leaves in shapes]
    # With tiny shards, the messages outweigh the rows, and small nodes travel as rows.
    runs += [(size_tiny_trees(workers, leaves), workers) for workers in (3, 24) for leaves in (small, medium)]
    return [measure_sheaf(program, *run, [MeasuredWindow(2, 8)], CALIBRATION_SEED) for run in runs]


def calibrate_hashed(program: str) -> list[RunResult]:
    # The update costs the most once the history of L-BFGS is full.
    late = [MeasuredWindow(12, 15)]
    # With three shards a worker sends sums for more buckets, which separates their cost from that of the broadcast.
    shapes = [(1, 2), (1, 12), (5, 5), (5, 15), (8, 8)]
    runs = [(HashedLogistic(groups * ROW_GROUP), workers, late) for workers, groups in shapes]
    runs += [(size_narrow_model(workers), workers, NARROW_WINDOWS) for workers in (12, 24)]
    return [measure_sheaf(program, *run, CALIBRATION_SEED) for run in runs]


PARTS = {
    "peers": benchmark_peers,
    "trees": benchmark_trees,
    "hashed": benchmark_hashed,
    "overhead": validate_overhead,
    "latency": validate_latency,
    "fit-trees": calibrate_trees,
    "fit-hashed": calibrate_hashed,
}
