"""Parts of equal duration. They depend only on the sources, so every machine computes the same ones.

A part of the release check has either Rust tests or Python cases, so that few parts build the Rust tests, and the
others need no list of them. One part has all cases that need the previous release.
"""

from dataclasses import dataclass, field

from runner import Test, modules
from runner.durations import Durations, find_entry, group_tests

CORES = 2
MAX_PART_SECONDS = 45 * 60
# A fresh machine with two cores of a 2 GHz Xeon needs about this long before it can start a test.
RUST_BUILD_SECONDS = 27 * 60
PREVIOUS_RELEASE_SECONDS = 19 * 60
ENVIRONMENTS_SECONDS = 5 * 60


@dataclass
class Unit:
    """Tests that stay in one part."""

    tests: list[Test]
    # The sum of their durations, and the duration of the longest sequence that cannot run in parallel.
    seconds: float
    serial_seconds: float
    setup_seconds: float = 0


@dataclass
class Part:
    """Units that run on one machine."""

    setup_seconds: float
    tests: list[Test] = field(default_factory=list)
    units: int = 0
    total_seconds: float = 0
    serial_seconds: float = 0

    @property
    def seconds(self) -> float:
        """The estimated duration, with the builds."""
        return self.setup_seconds + max(self.total_seconds / CORES, self.serial_seconds)

    @property
    def is_too_long(self) -> bool:
        """Whether the part exceeds the limit, although it could be split."""
        return self.seconds > MAX_PART_SECONDS and self.units > 1


def balance(units: list[Unit], count: int, setup_seconds: float = 0) -> list[Part]:
    """Assigns each unit to the part with the least work so far, the longest unit first."""
    parts = [Part(setup_seconds) for _ in range(count)]
    for unit in sorted(units, key=lambda unit: unit.setup_seconds + unit.seconds / CORES, reverse=True):
        part = min(parts, key=lambda part: part.setup_seconds + part.total_seconds / CORES)
        part.tests += unit.tests
        part.units += 1
        part.setup_seconds += unit.setup_seconds
        part.total_seconds += unit.seconds
        part.serial_seconds = max(part.serial_seconds, unit.serial_seconds)
    return parts


def list_python_units(tests: list[Test], durations: Durations) -> list[Unit]:
    """Returns a unit for each module and tier, whose cases share their setup, and one for the upgrades."""
    units = []
    upgrades = Unit([], 0, 0, PREVIOUS_RELEASE_SECONDS)
    for batch in group_tests(tests, lambda t: (t.suite, t.is_full_tier, modules.needs_previous_release(t.name))):
        seconds = durations.estimate(batch)
        if modules.needs_previous_release(batch[0].name):
            upgrades.tests += batch
            upgrades.seconds += seconds
            upgrades.serial_seconds = max(upgrades.serial_seconds, seconds)
        else:
            units.append(Unit(batch, seconds, seconds))
    return [*units, upgrades] if upgrades.tests else units


def split_rust_tests(tests: list[Test], count: int, durations: Durations) -> list[Part]:
    """Returns the Rust parts of the release check."""
    groups = group_tests(sorted(tests, key=lambda test: test.name), find_entry)
    seconds = [durations.estimate(group) for group in groups]
    units = [Unit(group, total, total / min(len(group), CORES)) for group, total in zip(groups, seconds, strict=True)]
    return balance(units, count, RUST_BUILD_SECONDS)


@dataclass
class Plan:
    """The parts of the release check. The Rust parts come first, and have only an estimate until they are built."""

    rust: list[Part]
    python: list[Part]

    @property
    def parts(self) -> list[Part]:
        """All parts, in the order of their numbers."""
        return self.rust + self.python


def plan_release_check(python_tests: list[Test], durations: Durations, count: int | None = None) -> Plan:
    """Returns `count` parts, or else as few as the time limit allows. If `count` is too small, there are more."""
    # A suite of the default tier runs in parallel, and a test of the full tier is far shorter than a part.
    rust_units = [Unit([], durations.seconds[name], 0) for name in durations.list_rust_entries()]
    python_units = list_python_units(python_tests, durations)

    plan = Plan(balance(rust_units, 1, RUST_BUILD_SECONDS), balance(python_units, 1, ENVIRONMENTS_SECONDS))
    while True:
        too_long = [part for part in plan.parts if part.is_too_long]
        if not too_long and len(plan.parts) >= (count or 0):
            return plan
        # The language of the longest part gets another one, unless that part is a single unit.
        longest = max(too_long or plan.parts, key=lambda part: (part.units > 1, part.seconds))
        if any(part is longest for part in plan.rust):
            plan.rust = balance(rust_units, len(plan.rust) + 1, RUST_BUILD_SECONDS)
        else:
            plan.python = balance(python_units, len(plan.python) + 1, ENVIRONMENTS_SECONDS)
