"""Distributed training on shaped links beside LightGBM and XGBoost, a cost model, and its projection.

    pip install numpy pyarrow scipy scikit-learn lightgbm==4.7.0 xgboost-cpu==3.2.0
    python measure.py PROGRAM [--results FILE] [--parts PART,...]

Needs Linux, `ip` and `tc` from iproute2, an idle machine, and root or `unshare --map-root-user --net`. Prints the
comparison, and the Markdown tables of README.md and docs/operations/scaling.md.

The parts are `peers` and `trees` (the benchmark), `fit-trees` and `fit-hashed` (the calibration of the cost model), and
`hashed`, `overhead` and `latency` (further tests of that model). Parts that are not measured come from the
results file, and `--parts none` only prints it.
"""

import argparse
import dataclasses
import json
import os
import pathlib
import signal
import sys

import report
from cost_model import fit_hashed, fit_trees
from experiments import BENCHMARK_HASHED, BENCHMARK_TREES, LARGE_TREE_LEAVES, PARTS, RunResult
from workloads import BoostedTrees, HashedLogistic


def print_report(results: dict[str, list[RunResult]], cores: int) -> None:
    trees, peers = results.get("trees", []), results.get("peers", [])
    sections = {}
    if trees or peers:
        sections["Benchmark"] = report.format_benchmark(trees + peers, cores)
    if trees and peers:
        sections["Ratios"] = report.format_ratios(trees, peers)
    if "fit-trees" in results:
        by_leaves = fit_trees(results["fit-trees"])
        sizes = [BENCHMARK_TREES.leaves, LARGE_TREE_LEAVES]
        models = [(dataclasses.replace(BENCHMARK_TREES, leaves=size), by_leaves[size]) for size in sizes]
        tests = [run for part in ("trees", "hashed", "overhead", "latency") for run in results.get(part, [])]
        predicted = [(run, by_leaves[run.workload.leaves]) for run in tests if isinstance(run.workload, BoostedTrees)]
        if "fit-hashed" in results:
            hashed = fit_hashed(results["fit-hashed"], by_leaves[BENCHMARK_TREES.leaves])
            models.append((BENCHMARK_HASHED, hashed))
            predicted += [(run, hashed) for run in tests if isinstance(run.workload, HashedLogistic)]
        sections["Unit costs"] = report.format_unit_costs(models)
        sections["Errors of the cost model"] = report.format_errors(predicted, cores)
        sections["Projection"] = report.format_projection(models)
    print("\n\n".join(f"## {title}\n\n{table}" for title, table in sections.items()))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=pathlib.Path, help="an optimized build of sheaf")
    parser.add_argument("--results", type=pathlib.Path, help="a JSON file that keeps the measurements of every part")
    parser.add_argument("--parts", default=",".join(PARTS), help="the parts to measure (default: %(default)s)")
    options = parser.parse_args()
    parts = [] if options.parts == "none" else options.parts.split(",")
    if unknown := [part for part in parts if part not in PARTS]:
        parser.error(f"unknown part {unknown[0]!r}; choose from {', '.join(PARTS)}")
    if not options.program.is_file():
        parser.error(f"{options.program} is not a file; give the path of the sheaf program")

    stored = json.loads(options.results.read_text()) if options.results and options.results.exists() else {}
    for part in parts:
        stored[part] = [dataclasses.asdict(run) for run in PARTS[part](str(options.program.resolve()))]
        if options.results:
            options.results.write_text(json.dumps(stored))
    results = {part: [RunResult.parse(run) for run in runs] for part, runs in stored.items()}
    print_report(results, len(os.sched_getaffinity(0)))


if __name__ == "__main__":
    # Unwinding removes the temporary files.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    main()
