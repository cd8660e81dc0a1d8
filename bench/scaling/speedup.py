"""Measures the speed-up on many workers, with CPU cgroups as slow machines. bench/scaling/README.md has the method.

    python bench/scaling/speedup.py PROGRAM [WORKLOAD ...] [--baseline PROGRAM] [--results FILE]
    python bench/scaling/speedup.py PROGRAM --workers 16 --megabits 100 --round-trip-ms 1
    python bench/scaling/speedup.py PROGRAM --workers 16,32,64 --unlimited
    python bench/scaling/speedup.py --results FILE    # only prints the tables

Needs Linux, root, `ip` and `tc` from iproute2, and an idle machine. The exit code is 1 if a run failed, or if a model
or an output depends on the number of workers.
"""

import argparse
import contextlib
import importlib.metadata
import itertools
import math
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "suite"))

from cgroups import CpuQuota, create_cgroups
from janitor import create_temporary_directory, remove_on_exit
from namespaces import LoopbackNetwork
from results import BASELINE, SHEAF
from speedup_report import render_results
from speedup_results import PEER_TITLES, SpeedupResults, SpeedupRun, SpeedupSettings
from speedup_runs import RunInputs, measure_run
from speedup_workloads import WORKLOADS

# The kernel's limits for the quota and the period of a cgroup.
MIN_QUOTA_MS = 1
MAX_PERIOD_MS = 1000
# The addresses of the virtual network, less the coordinator's.
MAX_WORKERS = 253


def parse_positive(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 0 < float(text) < math.inf:
            return float(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")


def parse_workers(text: str) -> list[int]:
    counts = text.split(",")
    if not all(count.isdecimal() and 1 <= int(count) <= MAX_WORKERS for count in counts):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of numbers from 1 to {MAX_WORKERS}, such as 1,4,16")
    return sorted(set(map(int, counts)))


def build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", nargs="?", type=Path, help="an optimized build of sheaf")
    parser.add_argument("workloads", nargs="*", help=f"default: {' '.join(WORKLOADS)}")
    parser.add_argument("--baseline", type=Path, help="a second executable of Sheaf, to compare the first one with")
    parser.add_argument("--peers", default="lightgbm", help="any of lightgbm,xgboost, or none (default: lightgbm)")
    parser.add_argument("--workers", type=parse_workers, default="1,4,16", help="default: %(default)s")
    parser.add_argument("--scale", type=parse_positive, default=1.0, help="multiplies the rows (default: 1)")
    parser.add_argument("--rounds", type=int, default=1, help="the tables show the median round (default: 1)")
    parser.add_argument("--timeout", type=parse_positive, default=3600, help="seconds per run (default: 3600)")
    parser.add_argument("--data", type=Path, help="a directory that keeps the tables (default: they are deleted)")
    parser.add_argument("--results", type=Path, help="a JSON file, which is overwritten after each run")

    machines = parser.add_argument_group("machines")
    machines.add_argument("--quota-ms", type=parse_positive, default=2.0, help="CPU time per period (default: 2)")
    machines.add_argument("--period-ms", type=parse_positive, default=20.0, help="default: 20")
    machines.add_argument(
        "--memory", default="4GiB", help="the memory limit of each of Sheaf's workers (default: 4GiB)"
    )
    limits = machines.add_mutually_exclusive_group()
    limits.add_argument("--unlimited", action="store_true", help="uses no cgroups, and reports no times or speed-ups")
    limits.add_argument(
        "--limit-one-worker", action="store_true", help="also runs one worker under the quota, to check the method"
    )

    network = parser.add_argument_group("network", "By default, all machines share a loopback device.")
    network.add_argument("--separate-hosts", action="store_true", help="gives each machine a link, and Sheaf TLS")
    network.add_argument("--megabits", type=parse_positive, help="limits each link; implies --separate-hosts")
    network.add_argument("--round-trip-ms", type=parse_positive, help="adds latency; implies --separate-hosts")
    return parser


def parse_options() -> argparse.Namespace:
    parser = build_parser()
    options = parser.parse_intermixed_args()
    if options.program is None:
        if not (options.results and options.results.is_file()):
            parser.error("give the path of the sheaf program, or --results with an existing file")
        return options

    options.workloads = list(dict.fromkeys(options.workloads or WORKLOADS))
    options.peers = [] if options.peers == "none" else list(dict.fromkeys(options.peers.split(",")))
    for names, known in [(options.workloads, WORKLOADS.keys()), (options.peers, PEER_TITLES.keys())]:
        if unknown := [name for name in names if name not in known]:
            parser.error(f"unknown name {unknown[0]!r}; choose from {', '.join(known)}")
    if not any(WORKLOADS[name].has_peers for name in options.workloads):
        options.peers = []

    given = {SHEAF: options.program, BASELINE: options.baseline}
    options.programs = {system: path.resolve() for system, path in given.items() if path}
    for path in options.programs.values():
        if not (path.is_file() and os.access(path, os.X_OK)):
            parser.error(f"{path} is not an executable file; give the path of the sheaf program")

    if options.rounds < 1:
        parser.error(f"--rounds is {options.rounds}, but must be at least 1")
    if options.results and not options.results.parent.is_dir():
        parser.error(f"the directory of {options.results} does not exist; create it first")
    if options.quota_ms < MIN_QUOTA_MS or not options.quota_ms <= options.period_ms <= MAX_PERIOD_MS:
        given_quota = f"{options.quota_ms:g} ms in every {options.period_ms:g}"
        parser.error(f"the quota is {given_quota}, but needs {MIN_QUOTA_MS} ≤ quota ≤ period ≤ {MAX_PERIOD_MS}")
    return options


def build_settings(options: argparse.Namespace) -> SpeedupSettings:
    return SpeedupSettings(
        scale=options.scale,
        quota=None if options.unlimited else CpuQuota(options.quota_ms, options.period_ms),
        memory=options.memory,
        has_separate_hosts=bool(options.separate_hosts or options.megabits or options.round_trip_ms),
        megabits=options.megabits,
        round_trip_ms=options.round_trip_ms,
        cores=len(os.sched_getaffinity(0)),
    )


def check_machine(settings: SpeedupSettings, workers: int) -> None:
    """Exits before any table is generated if this machine cannot emulate the cluster."""
    if settings.quota and (needed := (workers + 1) * settings.quota.cores) > settings.cores:
        sys.exit(
            f"{workers} workers and a coordinator need {needed:.2f} cores, but there are {settings.cores}; "
            "raise --period-ms, or use --unlimited"
        )
    try:
        LoopbackNetwork(workers).close()
        if settings.quota:
            with contextlib.ExitStack() as cleanup:
                create_cgroups(["check"], cleanup)
    except OSError as error:
        sys.exit(str(error))


def read_versions(options: argparse.Namespace) -> dict[str, str]:
    versions = {}
    for system, program in options.programs.items():
        versions[system] = subprocess.check_output([program, "--version"], text=True).strip().removeprefix("sheaf ")
    for peer in options.peers:
        distributions = importlib.metadata.packages_distributions().get(peer)
        if not distributions:
            sys.exit(f"{peer} is not installed; install it, or use --peers none")
        versions[peer] = importlib.metadata.version(distributions[0])
    return versions


@contextlib.contextmanager
def open_data_directory(options: argparse.Namespace) -> Iterator[Path]:
    if options.data is None:
        with create_temporary_directory(Path(tempfile.gettempdir())) as directory:
            yield directory
        return

    directory = options.data.resolve() / f"speedup-{options.scale:g}"
    directory.mkdir(parents=True, exist_ok=True)
    # The generators write under a name with this word, and rename what is complete.
    with remove_on_exit(directory, "*partial*"):
        yield directory


def plan_runs(workload: str, options: argparse.Namespace) -> list[SpeedupRun]:
    """The systems take turns, so that a change of the machine's speed affects all of them."""
    systems = [*options.programs, *(options.peers if WORKLOADS[workload].has_peers else [])]
    sizes = [count for count in options.workers if count > 1]
    if options.limit_one_worker:
        sizes.insert(0, 1)

    runs = [SpeedupRun(workload, system, workers=1, is_reference=True) for system in systems]
    runs += [
        SpeedupRun(workload, system, size, is_reference=False) for size, system in itertools.product(sizes, systems)
    ]
    return [run for _ in range(options.rounds) for run in runs]


def measure_workloads(options: argparse.Namespace) -> SpeedupResults:
    settings = build_settings(options)
    check_machine(settings, max(options.workers))
    results = SpeedupResults(settings, read_versions(options))

    for name in options.workloads:
        with open_data_directory(options) as directory:
            tables = WORKLOADS[name].generate_tables(directory, options.scale)
            inputs = RunInputs(settings, options.programs, tables, options.timeout)
            for planned in plan_runs(name, options):
                run = measure_run(planned, inputs)
                progress = f"{run.outcome.usage.wall_seconds:.1f} s" if run.outcome else run.error
                print(f"{run.name}: {progress}", file=sys.stderr)
                results.runs.append(run)
                if options.results:
                    results.save(options.results)
    return results


def main() -> int:
    options = parse_options()
    results = measure_workloads(options) if options.program else SpeedupResults.load(options.results)
    print(render_results(results))
    return 1 if results.list_failures() else 0


if __name__ == "__main__":
    # Unwinding ends the processes, and waits until their files and cgroups are removed.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # Under `nohup`, SIGHUP must stay ignored.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda received, _: sys.exit(128 + received))
    sys.exit(main())
