"""Times statements on S3 with 30 ms of latency per request, with Sheaf, deltalake and polars, and checks the answers.

    pip install -r bench/suite/requirements.txt
    micromamba install -c conda-forge seaweedfs
    python bench/suite/object_store.py PROGRAM [WORKLOAD ...] [--rounds 3] [--scale 1]

SeaweedFS serves the bucket, behind a proxy that delays and counts the requests. Sheaf's time is that of `sheaf sql`
against a running cluster with one worker, whose store is in the same bucket. The peers run in a Python process that has
already imported them, and open the table each time. Every round has its own copy of the table, so no cache of the
cluster helps Sheaf's first run, which the ratios compare. One more round comes first, as a warm-up.
"""

import argparse
import contextlib
import importlib.metadata
import json
import multiprocessing
import os
import shlex
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import astuple, dataclass
from pathlib import Path

from measure import restrict_cores
from object_store_workloads import WORKLOADS, Workload
from processes import CORES, RunError
from report import format_table

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/python"))
from counting_proxy import CountingProxy, count_rounds
from seaweedfs import start_plain_server

LATENCY_S = 0.03
FIRST_RUN = "Sheaf, first run"
REPEATED_RUN = "Sheaf, repeated"


@dataclass(frozen=True)
class Cost:
    wall_s: float
    requests: float
    # The bodies of the requests and of the responses.
    transferred_bytes: float
    sequential_rounds: float


def observe(proxy: CountingProxy, action: Callable[..., int | None], *arguments: object) -> tuple[int | None, Cost]:
    """Returns an action's answer and cost. This includes the background requests that a cluster sends meanwhile."""
    proxy.take_requests()
    start = time.perf_counter()
    answer = action(*arguments)
    wall_s = time.perf_counter() - start

    requests = proxy.take_requests()
    transferred_bytes = sum(request.sent_bytes + request.received_bytes for request in requests)
    return answer, Cost(wall_s, len(requests), transferred_bytes, count_rounds(requests))


class Testbed:
    """The S3 server, the cluster and the peers' process, which run until `stack` is closed."""

    def __init__(self, stack: contextlib.ExitStack, program: Path) -> None:
        # These modules read the variable when they are imported.
        os.environ["SHEAF_PROGRAM"] = str(program.resolve())
        from faulty_bucket import BucketCluster
        from latency_case import LatencyCase

        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))

        class Bucket(LatencyCase):
            endpoint = stack.enter_context(start_plain_server(folder / "weed"))

        self.bucket = Bucket

        # With one proxy, the cluster's background requests would count for the peers.
        self.sheaf_proxy = stack.enter_context(CountingProxy(self.bucket.endpoint, LATENCY_S))
        self.peer_proxy = stack.enter_context(CountingProxy(self.bucket.endpoint, LATENCY_S))
        # In this process, the peers would compete with the proxy for the GIL.
        self.peer_process = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))

        # `add_worker` would give the worker one thread, while the peers use every core.
        self.cluster = stack.enter_context(BucketCluster(folder, self.sheaf_proxy.url))
        worker = self.cluster.start(f"worker --join {self.cluster.addresses[0]} --threads {CORES} --allow store")
        self.cluster.workers.append(worker)
        self.cluster.wait_until(lambda: self.cluster.describe_worker(worker), "the worker to join")

    def run_sheaf(self, statement: str, url: str) -> int | None:
        output = self.cluster.run(f"sql {shlex.quote(statement)} --table t={url} -o json").stdout
        return json.loads(output)["answer"] if statement.startswith("SELECT") else None

    def run_peer(self, peer: Callable[..., int | None], url: str) -> int | None:
        return self.peer_process.submit(peer, url, self.bucket.describe_peer(self.peer_proxy.url)).result()

    def wait_for_idle(self) -> None:
        """Lets the cluster finish the work that follows a statement, so that it does not slow down the next run."""
        self.cluster.wait_until(lambda: time.monotonic() - self.sheaf_proxy.last_arrival > 10 * LATENCY_S, "idleness")

    def measure_round(self, workload: Workload, objects: dict[str, bytes], size: int, name: str) -> dict[str, Cost]:
        """Uploads a copy of the table, and runs every system on it."""
        url = f"s3://lake/data/{name}"
        self.bucket.upload({f"data/{name}/{key}": content for key, content in objects.items()})

        costs = {}
        for number, system in enumerate([*workload.peers, FIRST_RUN, REPEATED_RUN], 1):
            self.wait_for_idle()
            if system in workload.peers:
                answer, costs[system] = observe(self.peer_proxy, self.run_peer, workload.peers[system], url)
            else:
                answer, costs[system] = observe(self.sheaf_proxy, self.run_sheaf, workload.statement, url)
            print(f"{name:10}{system:18}{costs[system].wall_s:7.3f} s", file=sys.stderr)

            if workload.read_back:
                answer = workload.read_back(url, self.bucket.describe_peer())
            expected = workload.expect(size, number)
            if answer != expected:
                raise RunError(f"the answer of {system} on {name} is {answer}; expected {expected}")
        return costs


def measure_workload(testbed: Testbed, name: str, size: int, rounds: int) -> dict[str, Cost]:
    """Returns the median cost of each system."""
    workload = WORKLOADS[name]
    objects = workload.generate(size)
    testbed.measure_round(workload, objects, size, f"{name}-0")

    samples = defaultdict(list)
    for number in range(1, rounds + 1):
        for system, cost in testbed.measure_round(workload, objects, size, f"{name}-{number}").items():
            samples[system].append(astuple(cost))
    return {system: Cost(*map(statistics.median, zip(*costs, strict=True))) for system, costs in samples.items()}


def format_rows(workload: Workload, size: int, medians: dict[str, Cost]) -> list[list[str]]:
    peers = sorted(workload.peers, key=lambda peer: medians[peer].wall_s)
    rows: list[list[str]] = []
    for system in (FIRST_RUN, REPEATED_RUN, *peers):
        cost = medians[system]
        ratio = f"{cost.wall_s / medians[peers[0]].wall_s:.2f}"
        label = f"{system} {importlib.metadata.version(system)}" if system in peers else system
        first_cells = [workload.title.format(size), label, f"**{ratio}**"] if not rows else ["", label, ratio]
        counts = (cost.requests, cost.transferred_bytes / 1024, cost.sequential_rounds)
        rows.append([*first_cells, f"{cost.wall_s:.3f}", *(f"{count:,.0f}" for count in counts)])
    return rows


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the path of Sheaf's executable")
    parser.add_argument("workloads", nargs="*", help=f"default: {' '.join(WORKLOADS)}")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the number of versions or files")
    arguments = parser.parse_intermixed_args()
    if not arguments.program.is_file():
        parser.error(f"{arguments.program} is not a file; give the path of Sheaf's executable")
    if arguments.rounds < 1 or arguments.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    for name in set(arguments.workloads) - set(WORKLOADS):
        parser.error(f'unknown workload "{name}"; choose from {", ".join(WORKLOADS)}')
    return arguments


def main() -> None:
    arguments = parse_arguments()
    restrict_cores()

    rows = []
    with contextlib.ExitStack() as stack:
        testbed = Testbed(stack, arguments.program)
        for name in dict.fromkeys(arguments.workloads or WORKLOADS):
            size = max(1, round(WORKLOADS[name].size * arguments.scale))
            rows += format_rows(WORKLOADS[name], size, measure_workload(testbed, name, size, arguments.rounds))

    print(f"Latency: {LATENCY_S * 1000:.0f} ms per request. Repetitions: {arguments.rounds}.\n")
    print(format_table(["Workload", "System", "Wall ratio", "Wall s", "Requests", "KiB", "Sequential rounds"], rows))


if __name__ == "__main__":
    main()
