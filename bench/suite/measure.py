"""Compares Sheaf with the fastest single-machine libraries. docs/benchmarks.md describes the method.

    pip install -r bench/suite/requirements.txt
    python bench/suite/measure.py PROGRAM [WORKLOAD ...] --results results.json
    python bench/suite/measure.py PROGRAM [WORKLOAD ...] --baseline OLD_PROGRAM --systems sheaf
    python bench/suite/measure.py --results results.json

Without PROGRAM, the tables are rendered from the results file. The exit code is 1 if they contain a failed system.
"""

import argparse
import importlib.metadata
import os
import platform
import re
import subprocess
import sys
from pathlib import Path

import jobs
import report
import systems
from peers import PEERS
from processes import CORES, RunError
from results import BASELINE, SHEAF, Outcome, Results, load
from systems import Build
from workloads import WORKLOADS


def parse_arguments() -> argparse.Namespace:
    known_systems = [SHEAF, *PEERS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", nargs="?", type=Path, help="the path of Sheaf's executable")
    parser.add_argument("workloads", nargs="*", help=f"default: {' '.join(WORKLOADS)}")
    parser.add_argument("--baseline", type=Path, help="a second executable of Sheaf, to compare the first one with")
    parser.add_argument("--baseline-python", type=Path, help="the directory `python` of the baseline's checkout")
    parser.add_argument("--data", type=Path, default=Path(__file__).with_name(".work"), help="the data directory")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5; 0 only writes the data and job files")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the number of rows or calls")
    parser.add_argument("--systems", default=",".join(known_systems), help="default: %(default)s")
    parser.add_argument("--results", type=Path, help="a JSON file to update; entries that are not measured are kept")
    arguments = parser.parse_intermixed_args()
    arguments.systems = arguments.systems.split(",")
    for given, known in ((arguments.workloads, list(WORKLOADS)), (arguments.systems, known_systems)):
        for name in set(given) - set(known):
            parser.error(f'unknown name "{name}"; choose from {", ".join(known)}')
    for program in (arguments.program, arguments.baseline):
        if program and not program.is_file():
            parser.error(f"{program} is not a file; give the path of Sheaf's executable")
    if arguments.baseline and not arguments.program:
        parser.error("give the program to compare with --baseline")
    if arguments.baseline:
        # By default, the baseline is taken to be CHECKOUT/target/PROFILE/sheaf.
        arguments.baseline_python = arguments.baseline_python or arguments.baseline.resolve().parent / "../../python"
        selected = [WORKLOADS[name] for name in arguments.workloads or WORKLOADS]
        needs_package = any(workload.calls or workload.is_pyspark for workload in selected)
        if needs_package and not (arguments.baseline_python / "sheaf/__init__.py").is_file():
            parser.error(
                f"{arguments.baseline_python.resolve()} does not contain the baseline's Python package; "
                "set --baseline-python to the directory `python` of its checkout, or leave out the workloads py*"
            )
    if not arguments.program and not (arguments.results and arguments.results.exists()):
        parser.error("give a program to measure, or an existing --results file to render")
    return arguments


def describe_hardware() -> str:
    info = Path("/proc/cpuinfo").read_text()
    model = re.search(r"model name\s*: (.*)", info)
    simd = "AVX-512" if "avx512f" in info else "AVX2" if "avx2" in info else platform.machine()
    return f"{len(os.sched_getaffinity(0))} cores, {model[1] if model else 'unknown processor'} ({simd})"


def list_builds(arguments: argparse.Namespace) -> list[Build]:
    python = Path(__file__).resolve().parents[2] / "python"
    builds = [Build(SHEAF, arguments.program.resolve(), python)] if SHEAF in arguments.systems else []
    if arguments.baseline:
        builds.append(Build(BASELINE, arguments.baseline.resolve(), arguments.baseline_python.resolve()))
    return builds


def find_version(system: Build | str) -> str:
    if isinstance(system, Build):
        return subprocess.check_output([system.program, "--version"], text=True).strip()
    package = PEERS[system].package
    try:
        return f"{package} {importlib.metadata.version(package)}"
    except importlib.metadata.PackageNotFoundError:
        return f"{package} not installed"


def measure_workload(builds: list[Build], job: jobs.Job, selected: list[str], rounds: int) -> dict[str, Outcome]:
    """Runs the systems in turn in each round, so that a change in the machine's speed affects all of them."""
    contenders: dict[str, Build | str] = {build.name: build for build in builds}
    contenders |= {peer: peer for peer in WORKLOADS[job.name].peers if peer in selected}
    outcomes = {name: Outcome(find_version(system)) for name, system in contenders.items()}
    for _ in range(rounds):
        for name, outcome in outcomes.items():
            if outcome.error:
                continue
            try:
                last = systems.measure(contenders[name], job)
                outcome.rounds.append(last)
                status = f"{last.cpu_s:6.2f} CPU s {last.wall_s:6.2f} s {last.pss_mib:5.0f} MiB  {last.metric:.6g}"
            except RunError as error:
                outcome.error = status = f"failed with {error}"
            print(f"{job.name:20}{name:19}{status}", file=sys.stderr)
    return outcomes


def restrict_cores() -> None:
    """Sets the affinity, which child processes inherit, so that a larger machine also measures two cores."""
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:CORES])


def open_results(arguments: argparse.Namespace) -> Results:
    """Restricts the cores, and returns the results to add to."""
    restrict_cores()
    path, hardware = arguments.results, describe_hardware()
    results = load(path) if path and path.exists() else Results(hardware, arguments.scale)
    if (results.hardware, results.scale) != (hardware, arguments.scale):
        sys.exit(f"{path} was measured at scale {results.scale} on {results.hardware}; use another results file")
    return results


def measure_all(arguments: argparse.Namespace) -> Results:
    results = open_results(arguments)
    for name in arguments.workloads or WORKLOADS:
        job = jobs.prepare(name, arguments.data.resolve(), arguments.scale)
        if arguments.rounds > 0:
            outcomes = measure_workload(list_builds(arguments), job, arguments.systems, arguments.rounds)
            results.workloads.setdefault(name, {}).update(outcomes)
            if arguments.results:
                results.save(arguments.results)
    return results


def main() -> None:
    arguments = parse_arguments()
    results = measure_all(arguments) if arguments.program else load(arguments.results)
    if not results.workloads:
        return
    renderers = [report.render_summary, report.render_torch, report.render_details, report.render_comparison]
    print("\n\n".join(filter(None, (render(results) for render in renderers))))
    if any(outcome.error for outcomes in results.workloads.values() for outcome in outcomes.values()):
        sys.exit(1)


if __name__ == "__main__":
    main()
