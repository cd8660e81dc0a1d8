"""The coordinator's bytes and CPU time per round, for each learner at N and 10 N rows with a model of fixed size.

    pip install numpy pyarrow
    python learner_traffic.py PROGRAM [LEARNER ...] [--results FILE]

Needs Linux, `ip` from iproute2, an idle machine, and root or `unshare --map-root-user --net`. Prints Markdown tables
for the training phase and for the whole job. The exit code is 1 if a job failed or left a worker without shards.
"""

import argparse
import contextlib
import dataclasses
import json
import math
import pathlib
import re
import select
import signal
import sys
import textwrap
import time

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from learner_jobs import LEARNERS
from machines import MachineGroup, read_cpu_seconds
from namespaces import VirtualNetwork
from run_sheaf import SheafCluster

SEED = 7
GROWTH = 10
# At N rows. With a power of two, each worker would send exactly one block, which is rare in practice.
SHARDS_PER_WORKER = 3
POLL_SECONDS = 0.0005
IDLE_SECONDS = 5
TRAINING_PHASES = ("tune", "train")
JOB_DEADLINE = "10m"
# Workers that share a few cores look like stragglers to each other, and checkpoints would fall into some jobs only.
COORDINATOR_OPTIONS = ["--speculation", "off", "--worker-timeout", "60s", "--checkpoint-every", "1h"]
WORKER_MEMORY = "4GiB"
PHASE_LINE = re.compile(r"phase (started|finished)")


@dataclasses.dataclass(frozen=True)
class CoordinatorLoad:
    """Totals over a part of a job. The bytes are those of the coordinator's link, with all headers."""

    seconds: float
    received: float
    sent: float
    cpu_seconds: float
    rounds: int
    blocks: int


def read_counters(cluster: SheafCluster) -> np.ndarray:
    """Returns the counters for the first four fields of `CoordinatorLoad`."""
    received, sent = cluster.network.coordinator.count_bytes()
    return np.array([time.monotonic(), received, sent, read_cpu_seconds(cluster.machines.servers["coordinator"].pid)])


def summarize(counters: np.ndarray, stages: list[dict]) -> CoordinatorLoad:
    rounds = sum(stage["steps"]["count"] for stage in stages)
    return CoordinatorLoad(*counters.tolist(), rounds, sum(sum(stage["blocks"].values()) for stage in stages))


def run_job(cluster: SheafCluster, job: dict) -> dict[str, CoordinatorLoad]:
    """Runs a job, and samples the counters whenever the coordinator logs the start or end of a phase."""
    (cluster.home / "job.yaml").write_text(json.dumps(job))
    submit = ["submit", "job.yaml", "--wait", "--quiet", "--deadline", JOB_DEADLINE, "-o", "json"]
    samples, pending = {"started": [], "finished": []}, ""
    with (cluster.home / "coordinator.log").open() as log:
        log.read()
        before = read_counters(cluster)
        client = cluster.spawn("client", [*submit, *cluster.client_options])
        is_done = False
        while not is_done:
            # The client writes nothing until the job has ended.
            is_done = bool(select.select([client.stdout], [], [], POLL_SECONDS)[0])
            *lines, pending = (pending + log.read()).split("\n")
            for found in filter(None, map(PHASE_LINE.search, lines)):
                samples[found[1]].append(read_counters(cluster))
        total = read_counters(cluster) - before
    output = client.communicate()[0]
    if client.returncode:
        raise RuntimeError((cluster.machines.read_log("client") or output).strip()[-2000:])

    result = json.loads(output)
    stages = [stage for stage in result["work"] if stage["phase"] in TRAINING_PHASES]
    active = {worker for stage in stages for worker, shards in stage["shards"].items() if shards}
    if len(active) != len(cluster.network.workers):
        raise RuntimeError(f"only {len(active)} of {len(cluster.network.workers)} workers trained; use more rows")
    phases = zip(result["phases"], samples["started"], samples["finished"], strict=True)
    training = sum(end - start for phase, start, end in phases if phase["name"] in TRAINING_PHASES)
    return {"Training phase": summarize(training, stages), "Whole job": summarize(total, result["work"])}


def measure_learner(cluster: SheafCluster, name: str, options: argparse.Namespace) -> dict[str, list[dict]]:
    """Returns the loads at N and 10 N rows, for each part of the job."""
    learner, rows, runs = LEARNERS[name], options.rows, []
    # The first job is a warm-up. Otherwise, one-time costs would count at N rows and hide some growth.
    for number, factor in enumerate([1, 1, GROWTH]):
        shard_rows = math.ceil(rows / options.shards / len(cluster.network.workers))
        shard_rows *= factor if options.fixed_shards else 1
        # Each job reads a new file, so that none benefits from a cache.
        path = cluster.home / "data" / f"{name}-{number}.parquet"
        table = pa.table(learner.draw(np.random.default_rng(SEED), rows * factor))
        pq.write_table(table, path, row_group_size=shard_rows, compression="none", use_dictionary=False)
        job = {"version": 1, "name": "traffic", "seed": SEED, "shard_rows": shard_rows, "tables": {"rows": str(path)}}
        runs.append(run_job(cluster, job | {"columns": learner.columns, "train": {"algorithm": name} | learner.train}))
        path.unlink()
    return {part: [dataclasses.asdict(run[part]) for run in runs[1:]] for part in runs[0]}


def describe_idle_load(cluster: SheafCluster) -> str:
    before = read_counters(cluster)
    time.sleep(IDLE_SECONDS)
    change = read_counters(cluster) - before
    _, received, sent, cpu_seconds = change / change[0]
    return (
        f"The figures include the load of an idle cluster, which per second is {received / 1e3:.1f} kB in, "
        f"{sent / 1e3:.1f} kB out and {cpu_seconds * 1e3:.1f} ms of CPU time."
    )


def format_row(name: str, small: CoordinatorLoad, large: CoordinatorLoad) -> str:
    cells = [f"`{name}`", f"{small.rounds} → {large.rounds}", f"{small.seconds:.2f} → {large.seconds:.2f}"]
    cells.append(f"{small.blocks / small.rounds:.0f} → {large.blocks / large.rounds:.0f}")
    for field, unit in [("received", 1e3), ("sent", 1e3), ("cpu_seconds", 1e-3)]:
        first, second = (getattr(load, field) / load.rounds / unit for load in (small, large))
        cells.append(f"{first:,.1f} → {second:,.1f}" + (f" ({second / first:.2f}×)" if first else ""))
    return f"| {' | '.join(cells)} |"


def print_tables(learners: dict) -> None:
    for part in ("Training phase", "Whole job"):
        print(f"\n## {part}\n")
        print(
            "| Learner | Rounds | Wall s | Blocks per round | kB in per round | kB out per round | CPU ms per round |"
        )
        print("|---" * 7 + "|")
        for name in filter(learners.__contains__, LEARNERS):
            if parts := learners[name]:
                print(format_row(name, *(CoordinatorLoad(**load) for load in parts[part])))
            else:
                print(f"| `{name}` | **failed** |" + " |" * 5)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=pathlib.Path, help="an optimized build of sheaf")
    parser.add_argument("learners", nargs="*", help=f"default: {' '.join(LEARNERS)}")
    parser.add_argument("--workers", type=int, default=16, help="default: %(default)s")
    parser.add_argument("--rows", type=int, default=240_000, help="N (default: %(default)s)")
    parser.add_argument("--shards", type=int, default=SHARDS_PER_WORKER, help="per worker at N (default: %(default)s)")
    parser.add_argument("--fixed-shards", action="store_true", help="uses larger shards at 10 N rows instead of more")
    parser.add_argument("--results", type=pathlib.Path, help="a JSON file to update; other learners are kept")
    options = parser.parse_intermixed_args()
    if unknown := [name for name in options.learners if name not in LEARNERS]:
        parser.error(f"unknown learner {unknown[0]!r}; choose from {', '.join(LEARNERS)}")
    if not options.program.is_file():
        parser.error(f"{options.program} is not a file; give the path of the sheaf program")
    return options


def main() -> None:
    options = parse_options()
    setup = f"{options.workers} workers, {options.rows:,} → {GROWTH * options.rows:,} rows, "
    setup += "the same number of shards" if options.fixed_shards else "shards of the same size"
    setup += f", from {options.shards} per worker"
    path = options.results
    stored = json.loads(path.read_text()) if path and path.exists() else {"setup": setup, "learners": {}}
    if stored["setup"] != setup:
        sys.exit(f"{path} was measured with {stored['setup']}; use another results file")

    with contextlib.ExitStack() as cleanup:
        network = cleanup.enter_context(contextlib.closing(VirtualNetwork(options.workers)))
        cluster = SheafCluster(options.program.resolve(), MachineGroup(network, cleanup))
        (cluster.home / "data").mkdir()
        cluster.start([cluster.home / "data"], WORKER_MEMORY, COORDINATOR_OPTIONS)
        for name in options.learners or LEARNERS:
            start = time.monotonic()
            try:
                stored["learners"][name] = measure_learner(cluster, name, options)
                print(f"{name}: {time.monotonic() - start:.1f} s", file=sys.stderr)
            except RuntimeError as error:
                stored["learners"][name] = None
                print(f"{name} failed: {error}", file=sys.stderr)
            if path:
                path.write_text(json.dumps(stored, indent=2) + "\n")
        print(textwrap.fill(f"Setup: {setup}. {describe_idle_load(cluster)}", 120))
    print_tables(stored["learners"])
    if not all(stored["learners"].values()):
        sys.exit(1)


if __name__ == "__main__":
    # Unwinding ends the cluster and removes the temporary files.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    main()
