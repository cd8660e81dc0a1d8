"""Test results, in a file of JSON lines that is appended to as each test finishes.

A result counts while the sources of its test are unchanged, on any machine and at any commit.
"""

import contextlib
import fcntl
import json
import os
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, astuple, dataclass
from pathlib import Path
from typing import BinaryIO, Literal

from runner import ROOT, Test
from runner.sources import Sources, read_modification_time, select

DIRECTORY = ROOT / "test-results"
# The end of a failure's output is stored, up to this many characters.
MAX_OUTPUT = 20_000

Outcome = Literal["passed", "failed", "skipped"]


@dataclass(frozen=True)
class Result:
    """One run of one test."""

    test: str
    outcome: Outcome
    seconds: float
    # The hash of the test's sources.
    sources: str
    # The kind of a release build, or the identity of any other executable.
    build: str
    finished_at: float
    output: str


@dataclass(frozen=True)
class RustListing:
    """The Rust tests, which only a machine that has built them can list."""

    rust_tests: tuple[Test, ...]
    sources: str
    finished_at: float


Record = Result | RustListing


def encode(record: Record) -> bytes:
    """Returns the line of a record."""
    fields = asdict(record)
    if isinstance(record, RustListing):
        fields["rust_tests"] = [astuple(test) for test in record.rust_tests]
    return f"{json.dumps(fields)}\n".encode()


def decode(content: bytes) -> list[Record]:
    """Returns the records of a file in the order of time, without a last line that a kill has left incomplete."""
    records: list[Record] = []
    for line in content.split(b"\n")[:-1]:
        fields = json.loads(line)
        if "rust_tests" in fields:
            fields["rust_tests"] = tuple(Test(*values) for values in fields["rust_tests"])
            records.append(RustListing(**fields))
        else:
            records.append(Result(**fields))
    return sorted(records, key=lambda record: record.finished_at)


class ResultFile:
    """A file of records, which several runs can share."""

    def __init__(self, path: Path) -> None:
        self.path = path.resolve()

    @contextlib.contextmanager
    def lock(self) -> Iterator[BinaryIO]:
        """Opens the file for appending, after its last complete line."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("a+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            size = file.seek(0, os.SEEK_END)
            if size and os.pread(file.fileno(), 1, size - 1) != b"\n":
                file.truncate(self.path.read_bytes().rfind(b"\n") + 1)
            yield file

    def read(self) -> list[Record]:
        """Returns all records."""
        with self.lock():
            return decode(self.path.read_bytes())

    def add(self, records: Iterable[Record]) -> None:
        """Appends records."""
        with self.lock() as file:
            file.write(b"".join(map(encode, records)))

    def drop_builds(self, is_obsolete: Callable[[str], bool]) -> None:
        """Removes the results of some builds."""
        with self.lock() as file:
            records = decode(self.path.read_bytes())
            kept = [record for record in records if not (isinstance(record, Result) and is_obsolete(record.build))]
            if len(kept) < len(records):
                file.truncate(0)
                file.write(b"".join(map(encode, kept)))

    def merge(self, other: Path) -> None:
        """Adds the records of another file that this one lacks."""
        known = set(self.read())
        self.add(record for record in decode(other.read_bytes()) if record not in known)


class TestRun:
    """The results that count for one build and the current sources."""

    def __init__(self, file: ResultFile, sources: Sources, build: str, executables: Iterable[Path] = ()) -> None:
        self.file = file
        self.sources = sources
        self.build = build
        self.executable_times = {path: read_modification_time(path) for path in executables}
        # The rest of the product was compiled before the run, but the tests import this from the checkout.
        self.package = select(sources.product, ["*.py"])
        self.history: dict[str, list[Result]] = {}
        self.shows_output = False

    def resume(self, tests: list[Test], accepts_any_sources: bool = False) -> None:
        """Loads the stored results of tests."""
        by_name = {test.name: test for test in tests}
        for record in self.file.read():
            if isinstance(record, Result) and record.build == self.build and record.test in by_name:
                is_current = record.sources == self.sources.find_key(by_name[record.test])
                if is_current or accepts_any_sources:
                    self.history.setdefault(record.test, []).append(record)

    def find_outcome(self, test: Test) -> Outcome | None:
        """Returns the latest outcome of a test."""
        return self.history[test.name][-1].outcome if test.name in self.history else None

    def list_due(self, tests: list[Test], reruns_failed: bool) -> list[Test]:
        """Returns the tests that still have to run."""
        final = ["passed"] if reruns_failed else ["passed", "failed"]
        return [test for test in tests if self.find_outcome(test) not in final]

    def record(self, test: Test, outcome: Outcome, seconds: float, output: str) -> None:
        """Stores and prints a result. The output of a skipped test is the reason."""
        if outcome == "skipped" and os.environ.get("SHEAF_REQUIRE_TOOLS") == "1":
            outcome = "failed"
            output = f"SHEAF_REQUIRE_TOOLS=1 forbids skipping this test: {output}"
        shown = output if outcome != "passed" or self.shows_output else ""
        label = outcome if outcome == "passed" else outcome.upper()
        print(f"{label:7} {seconds:7.1f} s  {test.name}\n{shown}".rstrip(), flush=True)

        key = self.sources.find_key(test)
        has_same_build = all(read_modification_time(path) == at for path, at in self.executable_times.items())
        if not (has_same_build and self.sources.is_unchanged(self.sources.find_inputs(test) | self.package)):
            print("        its files have changed during the run, so a later run will repeat it", flush=True)
            key = "changed"

        stored = "" if outcome == "passed" else output[-MAX_OUTPUT:]
        result = Result(test.name, outcome, round(seconds, 2), key, self.build, time.time(), stored)
        self.file.add([result])
        self.history.setdefault(test.name, []).append(result)

    def summarize(self, tests: list[Test]) -> bool:
        """Prints the tests that have ever failed and the counts, and returns whether none has failed or is missing."""
        print(f"\nresults in {self.file.path}")
        recovered = 0
        for test in tests:
            outcome = self.find_outcome(test)
            if outcome in ("failed", "skipped"):
                print(outcome.upper(), test.name)
            elif any(result.outcome == "failed" for result in self.history.get(test.name, [])):
                print("FAILED EARLIER", test.name)
                recovered += 1

        counts = Counter(map(self.find_outcome, tests))
        line = f"{counts['passed']} passed" + (f" ({recovered} after failing earlier)" if recovered else "")
        line += f", {counts['failed']} failed"
        line += f", {counts['skipped']} skipped" if counts["skipped"] else ""
        line += f", {counts[None]} not run" if counts[None] else ""
        print(line, flush=True)
        return not counts["failed"] and not counts[None]
