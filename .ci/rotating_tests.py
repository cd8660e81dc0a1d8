#!/usr/bin/env python3
"""Runs a part of the full tier, of about ten minutes, against the development build.

The hash of the sources chooses the part, so each change runs another one, and the same sources run the same one.
"""

import argparse
import math
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from runner import Test, modules, options, parts, results
from runner.cleanup import supervise_processes
from runner.discovery import list_python_tests
from runner.durations import Durations, group_tests
from runner.python_tests import run_python_tests
from runner.rust_tests import RustTests
from runner.sources import END_TO_END_DIRECTORY, Sources

PART_SECONDS = 10 * 60
MAX_UNIT_SECONDS = 5 * 60
# The development executable is about this much slower than the one with which the durations were recorded.
SLOWDOWN = 10

# `.ci/run` does not install what the tests need whose names contain one of these texts.
EXCLUDED_NAMES = [
    # Real root, and Slurm or debootstrap.
    "test_aws_boot_full.",
    "test_cloud_scripts_full.",
    "test_command_provider_full.",
    "test_power_failure_full.",
    # uv.
    "test_shipped_code_full.",
    "test_user_code_full.",
    # A wheel, and the servers of object stores.
    " wheel::",
    "::real_servers::",
]
# Nor does it install the environment of the tests that import this module.
DEEP_LEARNING = "tests/python/deep_learning.py"


def has_tools(test: Test, sources: Sources) -> bool:
    """Returns whether `.ci/run` installs everything that a test needs."""
    is_excluded = any(text in test.name for text in EXCLUDED_NAMES) or modules.needs_previous_release(test.name)
    return not is_excluded and not (test.is_python and DEEP_LEARNING in sources.find_inputs(test))


def list_parts(tests: list[Test], sources: Sources) -> list[parts.Part]:
    """Splits the tests of the full tier that CI can run, and that are known to be short."""
    durations = Durations()
    full_tier = sorted((test for test in tests if test.is_full_tier), key=lambda test: test.name)
    units = []
    # A class stays together, because the duration of its first case includes the setup of all.
    for group in group_tests(full_tier, lambda test: test.name.rpartition(".")[0] if test.is_python else test.name):
        runs_executable = group[0].is_python or group[0].path.startswith(f"{END_TO_END_DIRECTORY}/")
        seconds = durations.estimate(group) * (SLOWDOWN if runs_executable else 1)
        is_runnable = all(test.name in durations.seconds and has_tools(test, sources) for test in group)
        if is_runnable and seconds <= MAX_UNIT_SECONDS:
            units.append(parts.Unit(group, seconds, seconds))
    if not units:
        sys.exit("no test of the full tier has a short recorded duration; run `deploy/check_release.py durations`")

    count = math.ceil(sum(unit.seconds for unit in units) / (parts.CORES * PART_SECONDS))
    return parts.balance(units, max(count, 1))


def main() -> bool:
    """Runs the part, and returns whether it has passed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--part", type=options.parse_count, metavar="I", help="run this part instead")
    options.add_run_options(parser)
    arguments = parser.parse_args()
    options.require_strict_tests()
    os.environ.pop("SHEAF_TEST_PROGRAM", None)

    sources = Sources()
    rust = RustTests()
    all_parts = list_parts(rust.tests + list_python_tests(), sources)
    number = arguments.part or int(sources.hash_with_product("*.py", "*.rs"), 16) % len(all_parts) + 1
    if number > len(all_parts):
        parser.error(f"--part must be at most {len(all_parts)}, not {number}")
    tests = all_parts[number - 1].tests
    rotating = sum(len(part.tests) for part in all_parts)
    print(f"part {number} of {len(all_parts)} has {len(tests)} of the {rotating} tests that rotate")
    print(f"to repeat it, run: .ci/rotating_tests.py --part {number}", flush=True)
    if arguments.list:
        options.print_tests(tests)
        return True

    program = rust.executables["sheaf-under-test"]
    file = results.ResultFile(results.DIRECTORY / "rotating.jsonl")
    run = results.TestRun(file, sources, "development", [program])
    rust.run(tests, run, arguments.jobs)
    run_python_tests([test for test in tests if test.is_python], run, program, arguments.jobs, arguments.timeout)
    return run.summarize(tests)


if __name__ == "__main__":
    with supervise_processes():
        sys.exit(0 if main() else 1)
