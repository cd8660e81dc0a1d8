"""The work of one iteration, counted from Sheaf's communication patterns (decisions 0020 and 0034 in docs/decisions).

Nothing here is fitted. The constants mirror the Rust constants that their comments name.
"""

import dataclasses
import math

from generate import CLICK_SIZES, ROW_GROUP
from scipy.special import exp1
from workloads import BoostedTrees, HashedLogistic, Workload

MIN_SLICE_FEATURES = 2  # crates/learn-trees/src/growth/owner_routing.rs
MAX_SMALL_NODE_ROWS = 1_024  # crates/learn-trees/src/histogram/cell_layout.rs
CONCURRENT_HOLDERS = 64  # worker/src/stage/partition_owner.rs
RELAY_PIECE_BYTES = 128 << 10  # PIECE_BYTES in worker/src/exchange/relay.rs
WEIGHT_BYTES = 8
# The steps for a tree's gradients and for its leaves are small, so one worker merges them.
UNPARTITIONED_TREE_STEPS = 2
# The two sums of a histogram cell grow by up to one bit each when a worker's rows double.
CELL_BITS_PER_DOUBLING = 2
REFERENCE_WORKER_ROWS = 2 * ROW_GROUP


@dataclasses.dataclass(frozen=True)
class WorkCounts:
    """`total` is the work of the whole cluster, and `busiest` that of the busiest worker. Their keys are:

    rows        rows that are computed
    values      histogram cells or gradient sums that travel to an owner
    wide_bits   bits by which those cells are wider than with REFERENCE_WORKER_ROWS
    row_values  bins of the rows that a worker sends in place of a small node's histogram
    copies      weights that travel from a relay to another worker
    messages    messages between workers, of which the sender and the receiver each bear half
    steps       steps of a step loop times workers, each of which updates its replica
    orders      commands or requests between the coordinator and a worker, with their answers
    slots       weights of the model, which the optimizer updates (only in `total`)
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


def count_tree(tree: BoostedTrees, workers: int, steps: float) -> WorkCounts:
    """Counts a tree in a step loop. In each step, pieces travel to the owners, and their results travel back."""
    others = workers - 1
    owners = min(workers, tree.features // MIN_SLICE_FEATURES)
    histogram_steps = steps - UNPARTITIONED_TREE_STEPS
    total = {"rows": tree.rows, "steps": steps * workers}
    total["messages"] = 2 * others * (histogram_steps * owners + UNPARTITIONED_TREE_STEPS)
    busiest = {"rows": tree.rows / workers, "steps": steps, "messages": steps * others + histogram_steps * (owners - 1)}
    # The root needs a histogram, and so does one child of every split but the last. The tree is taken to be balanced.
    node_rows = [tree.rows / workers / 2 ** node.bit_length() for node in range(tree.leaves - 1)]
    small_nodes = [rows for rows in node_rows if rows <= MAX_SMALL_NODE_ROWS]
    bits = CELL_BITS_PER_DOUBLING * math.log2(tree.rows / workers / REFERENCE_WORKER_ROWS)
    for work, features in [(total, tree.features), (busiest, math.ceil(tree.features / owners))]:
        work["values"] = (len(node_rows) - len(small_nodes)) * tree.bins * features * others
        work["wide_bits"] = work["values"] * bits
        work["row_values"] = sum(small_nodes) * features * others
    return WorkCounts(total, busiest, steps if others else 0)


def count_gradient_step(model: HashedLogistic, workers: int) -> WorkCounts:
    """Counts a step that passes through the coordinator. A wide model's state is too large for a step loop."""
    total = {"rows": model.rows, "slots": model.slots}
    busiest = {"rows": model.rows / workers}
    if workers == 1 or not model.is_wide:
        return WorkCounts(total | {"orders": workers}, busiest | {"orders": 1}, 1)
    others = workers - 1
    # A worker adds its shards into one vector of integers, and keeps its own partition of that.
    values = count_used_slots(model.rows / workers, model.slots) * others / workers
    # It gets a command to compute and one to reduce, fetches the head of the broadcast, and asks for each piece.
    each = {"values": values, "orders": 3, "messages": 2 * others}
    pieces = math.ceil(model.slots * WEIGHT_BYTES / RELAY_PIECE_BYTES)
    total |= {unit: count * workers for unit, count in each.items()} | {"copies": model.slots * others}
    busiest |= each | {"copies": model.slots * others * math.ceil(pieces / workers) / pieces}
    # The round trips are for the command, the head, the relay and its own request. The way to an owner adds half of
    # one, and each further batch of holders a whole one.
    return WorkCounts(total, busiest, 3.5 + math.ceil(others / CONCURRENT_HOLDERS))


def count_work(workload: Workload, workers: int, steps: float) -> WorkCounts:
    if isinstance(workload, BoostedTrees):
        return count_tree(workload, workers, steps)
    return count_gradient_step(workload, workers)
