#!/usr/bin/env python3
"""Runs the tests in tests/python and python/tests against an executable, and records each case with its duration."""

import argparse
import os
import sys
from pathlib import Path

from runner import TARGET_DIRECTORY, options, results
from runner.cleanup import supervise_processes
from runner.discovery import list_python_tests
from runner.python_tests import run_python_tests
from runner.sources import Sources


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    options.add_selection_options(parser, "both with a NAME, otherwise default")
    options.add_run_options(parser)
    parser.add_argument(
        "--program",
        default=os.environ.get("SHEAF_TEST_PROGRAM") or TARGET_DIRECTORY / "debug/sheaf",
        help="the executable (default: SHEAF_TEST_PROGRAM, or that of `cargo build`)",
    )
    parser.add_argument("--resume", action="store_true", help="leave out the cases that have a result")
    parser.add_argument("--show-output", action="store_true", help="also print the output of passed cases")
    parser.add_argument("--results", type=Path, default=results.DIRECTORY / "python.jsonl", metavar="FILE")
    return parser.parse_args()


def main() -> bool:
    arguments = parse_arguments()
    tier = arguments.tier or ("both" if arguments.names else "default")
    tests = options.select_tests(list_python_tests(), arguments.names, tier)
    if arguments.list:
        options.print_tests(tests)
        return True

    program = Path(os.path.abspath(arguments.program))
    if not (program.is_file() and os.access(program, os.X_OK)):
        sys.exit(f"{program} is not an executable; build it, or name another with --program")
    # Nothing says which sources this executable was built from, so its results count for no other. Dropping those of
    # its earlier builds keeps the file small.
    build = f"{program} at {program.stat().st_mtime_ns}"
    file = results.ResultFile(arguments.results)
    file.drop_builds(lambda other: other != build and other.startswith(f"{program} at "))

    run = results.TestRun(file, Sources(), build, [program])
    run.shows_output = arguments.show_output
    if arguments.resume or arguments.rerun_failed:
        run.resume(tests)
    try:
        with supervise_processes():
            due = run.list_due(tests, arguments.rerun_failed)
            run_python_tests(due, run, program, arguments.jobs, arguments.timeout)
    finally:
        has_passed = run.summarize(tests)
    return has_passed


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
