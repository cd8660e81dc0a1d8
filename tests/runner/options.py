"""The command line options that select and run tests."""

import argparse
import os
import sys
from pathlib import Path

from runner import Test, modules
from runner.python_tests import DEFAULT_TIMEOUT

# These variables would select fewer cases, rewrite expected results, relax a check or lose a failure's output.
RELAXING_VARIABLES = "SHEAF_FUNCTIONS SHEAF_SLT_FILE SHEAF_BLESS SHEAF_SLT_UPDATE SHEAF_GLIBC RUST_TEST_NOCAPTURE"


def parse_count(text: str) -> int:
    """Returns a positive integer."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a number of at least 1, not {text!r}")
    return int(text)


def parse_file(text: str) -> Path:
    """Returns the absolute path of an existing file. A link is kept, because a program may depend on its name."""
    if not os.path.isfile(text):
        raise argparse.ArgumentTypeError(f"{text} is not a file")
    return Path(os.path.abspath(text))


def add_run_options(parser: argparse.ArgumentParser) -> None:
    """Adds the options of every command that runs tests."""
    cores = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count()
    parser.add_argument("--list", action="store_true", help="print the selected tests instead of running them")
    parser.add_argument(
        "--jobs",
        type=parse_count,
        default=os.environ.get("RUST_TEST_THREADS") or cores,
        help="Python modules or Rust tests that run at once (default: RUST_TEST_THREADS, or the cores)",
    )
    parser.add_argument(
        "--timeout",
        type=parse_count,
        default=DEFAULT_TIMEOUT,
        metavar="SECONDS",
        help="time limit of each Python case (default: %(default)s)",
    )


def add_selection_options(parser: argparse.ArgumentParser, default_tier: str) -> None:
    """Adds the options that `select_tests` needs, and the one that reruns failures."""
    parser.add_argument("names", nargs="*", metavar="NAME", help="a module, class or test, or any part of a name")
    parser.add_argument(
        "--tier",
        choices=["default", "full", "both"],
        help=f"`full` is only what the full tier adds (default: {default_tier})",
    )
    parser.add_argument("--rerun-failed", action="store_true", help="also repeat failed tests, and still report them")


def select_tests(tests: list[Test], names: list[str], tier: str) -> list[Test]:
    """Returns the tests of a tier that have one of the names, and exits if a name matches none."""
    in_tier = [test for test in tests if tier == "both" or test.is_full_tier == (tier == "full")]
    selected = set() if names else set(in_tier)
    for name in names:
        # `test_pyspark` is a module, so it does not also select `test_pyspark_sql`.
        if any(modules.is_within(test.name, name) for test in tests):
            matches = {test for test in in_tier if modules.is_within(test.name, name)}
        else:
            matches = {test for test in in_tier if name in test.name}
        if not matches:
            sys.exit(f"no selected test has a name that contains {name!r}; see --list and --tier")
        selected |= matches
    if not selected:
        sys.exit("no test is selected; see --list and --tier")
    return [test for test in tests if test in selected]


def print_tests(tests: list[Test]) -> None:
    """Prints the tier and the name of each test."""
    for test in tests:
        print(f"{'full' if test.is_full_tier else 'default':7} {test.name}")


def require_strict_tests() -> None:
    """Makes the tests that this process starts run all their checks, and fail if they lack a tool."""
    for name in RELAXING_VARIABLES.split():
        os.environ.pop(name, None)
    os.environ["SHEAF_REQUIRE_TOOLS"] = "1"
