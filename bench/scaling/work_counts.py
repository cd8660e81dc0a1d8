"""The work of one iteration, counted from Sheaf's communication pattern (docs/decisions/0020-reduce-scatter.md).

Nothing here is fitted. The constants mirror the Rust constants that their comments name.
"""

import dataclasses
import math

from generate import CLICK_SIZES, ROW_GROUP
from scipy.special import exp1
from workloads import BoostedTrees, HashedLogistic, Workload

MIN_SLICE_FEATURES = 2  # crates/trees/src/owner_routing.rs
CONCURRENT_HOLDERS = 64  # worker/src/partition_owner.rs
RELAY_PIECE_BYTES = 256 << 10  # PIECE_BYTES in worker/src/exchange/relay.rs
WEIGHT_BYTES = 8
# The rounds for a tree's gradients and for its leaves are small, so the coordinator merges them.
DIRECT_TREE_ROUNDS = 2
# The two sums of a histogram cell grow by up to one bit each when a worker's rows double.
CELL_BITS_PER_DOUBLING = 2
REFERENCE_WORKER_ROWS = 2 * ROW_GROUP


@dataclasses.dataclass(frozen=True)
class WorkCounts:
    """`total` is the work of the whole cluster, and `busiest` that of the busiest worker. Their keys are:

    rows       rows that are computed
    values     histogram cells or gradient sums that travel to an owner
    wide_bits  bits by which those cells are wider than with REFERENCE_WORKER_ROWS
    copies     weights that travel from a relay to another worker
    requests   requests of an owner to a holder
    orders     rounds times workers
    slots      weights of the model, which pass through the coordinator (only in `total`)
    """

    total: dict[str, float]
    busiest: dict[str, float]
    round_trips: float


def count_used_slots(rows: float, slots: int) -> float:
    """Returns the expected number of hash buckets that occur in these rows. The others have no gradient sum to send."""
    identifiers = 0.0
    for size in CLICK_SIZES:
        # Identifier k occurs rate / k times on average. This is the integral of 1 - exp(-rate / k) from 0 to `size`.
        rate = rows / math.log(size)
        identifiers += -size * math.expm1(-rate / size) + rate * exp1(rate / size)
    return -slots * math.expm1(-identifiers / slots)


def count_common(rows: int, workers: int, owners: int, rounds: float, direct_rounds: int = 0) -> WorkCounts:
    exchanges = rounds - direct_rounds if workers > 1 else 0
    total = {"rows": rows, "orders": rounds * workers, "requests": exchanges * owners * (workers - 1)}
    busiest = {"rows": rows / workers, "orders": rounds, "requests": exchanges * (workers - 1)}
    # An exchange adds the way from a holder to an owner, and a round trip for each further batch of holders.
    return WorkCounts(total, busiest, rounds + exchanges * (math.ceil((workers - 1) / CONCURRENT_HOLDERS) - 0.5))


def count_tree(tree: BoostedTrees, workers: int, rounds: float) -> WorkCounts:
    owners = min(workers, tree.features // MIN_SLICE_FEATURES)
    counts = count_common(tree.rows, workers, owners, rounds, DIRECT_TREE_ROUNDS)
    # The root needs a histogram, and so does the smaller child of every split but the last.
    cells = (tree.leaves - 1) * tree.features * tree.bins
    bits = CELL_BITS_PER_DOUBLING * math.log2(tree.rows / workers / REFERENCE_WORKER_ROWS)
    largest_slice = math.ceil(tree.features / owners) / tree.features
    for work, share in [(counts.total, 1), (counts.busiest, largest_slice)]:
        work["values"] = cells * (workers - 1) * share
        work["wide_bits"] = work["values"] * bits
    return counts


def count_gradient_step(model: HashedLogistic, workers: int, rounds: float) -> WorkCounts:
    counts = count_common(model.rows, workers, workers, rounds)
    others = workers - 1
    # A worker adds its shards into one vector of integers, and keeps its own partition of that.
    values = count_used_slots(model.rows / workers, model.slots) * others / workers
    pieces = math.ceil(model.slots * WEIGHT_BYTES / RELAY_PIECE_BYTES)
    counts.total.update(values=values * workers, copies=model.slots * others, slots=model.slots)
    counts.busiest.update(values=values, copies=model.slots * others * math.ceil(pieces / workers) / pieces)
    # A worker fetches the head of the broadcast, and then the pieces from relays, which ask the coordinator.
    return dataclasses.replace(counts, round_trips=counts.round_trips + 3)


def count_work(workload: Workload, workers: int, rounds: float) -> WorkCounts:
    if isinstance(workload, BoostedTrees):
        return count_tree(workload, workers, rounds)
    return count_gradient_step(workload, workers, rounds)
