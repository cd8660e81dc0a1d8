"""Recorded durations, in the committed file `tests/durations.json`.

They are the seconds that the release check took on two cores. The file has an entry for each test of the full tier,
and one for each suite of the default tier, whose thousands of tests are short.
"""

import json
from collections.abc import Callable, Hashable, Iterable

from runner import PYTHON_PREFIX, ROOT, Test
from runner.results import TestRun

FILE = ROOT / "tests/durations.json"
# The estimates for tests that have no entry.
FULL_TIER_SECONDS = 15.0
PYTHON_SECONDS = 2.0
RUST_SECONDS = 0.3


def group_tests(tests: Iterable[Test], find_key: Callable[[Test], Hashable]) -> list[list[Test]]:
    """Returns the tests that have the same key, in the order of their first test."""
    groups: dict[Hashable, list[Test]] = {}
    for test in tests:
        groups.setdefault(find_key(test), []).append(test)
    return list(groups.values())


def find_entry(test: Test) -> str:
    """Returns the name of the entry that covers a test."""
    return test.name if test.is_full_tier else test.suite


class Durations:
    """The entries of the file."""

    def __init__(self) -> None:
        self.seconds: dict[str, float] = json.loads(FILE.read_text())

    def estimate(self, tests: list[Test]) -> float:
        """Returns the seconds that tests take one after another."""
        total = 0.0
        for group in group_tests(tests, find_entry):
            first = group[0]
            each = FULL_TIER_SECONDS if first.is_full_tier else PYTHON_SECONDS if first.is_python else RUST_SECONDS
            total += self.seconds.get(find_entry(first), each * len(group))
        return total

    def refresh(self, tests: list[Test], run: TestRun) -> int:
        """Writes the entries whose tests have all passed, and returns their number. Other entries keep their value."""
        measured = {}
        for group in group_tests(tests, find_entry):
            if all(run.find_outcome(test) == "passed" for test in group):
                measured[find_entry(group[0])] = round(sum(run.history[test.name][-1].seconds for test in group), 1)

        # Entries of deleted tests are dropped, but those of Rust tests only if the Rust tests were listed.
        existing = set(map(find_entry, tests))
        if all(test.is_python for test in tests):
            existing |= set(self.list_rust_entries())
        self.seconds = {name: seconds for name, seconds in (self.seconds | measured).items() if name in existing}
        FILE.write_text(json.dumps(self.seconds, indent=0, sort_keys=True) + "\n")
        return len(measured)

    def list_rust_entries(self) -> list[str]:
        """Returns the names of the entries that cover Rust tests."""
        return [name for name in self.seconds if not name.startswith(PYTHON_PREFIX)]
