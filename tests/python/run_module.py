"""Runs cases of one test module for `tests/runner`: `python -m run_module MODULE CLASS.METHOD...`.

Between the tests' own output, it writes events as lines of JSON: first all cases that the module has, and then the
result of each selected case. A case that lacks a tool raises `SkipTest`.
"""

import atexit
import faulthandler
import gc
import importlib
import json
import os
import signal
import sys
import time
import unittest
import warnings
from collections.abc import Iterator
from typing import Any

EVENT_PREFIX = "\x1esheaf-test-event "


def shorten(case_id: str) -> str:
    return ".".join(case_id.split(".")[-2:])


def flatten(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for member in suite:
        yield from flatten(member) if isinstance(member, unittest.TestSuite) else [member]


class EventWriter(unittest.TestResult):
    def __init__(self) -> None:
        super().__init__()
        # The full names of the selected cases. The cases themselves would keep their attributes alive.
        self.ids: list[str] = []
        # Tests redirect the standard output.
        self.descriptor = os.dup(sys.stdout.fileno())
        # The first case of a module or class includes the time of its imports and its setup.
        self.last_end = time.monotonic()

    def write(self, **event: object) -> None:
        sys.stdout.flush()
        sys.stderr.flush()
        os.write(self.descriptor, f"{EVENT_PREFIX}{json.dumps(event)}\n".encode())

    def report(self, ids: list[str]) -> None:
        """Reports the failures and skips since the last call as the result of these cases."""
        failures = [f"{case}\n{traceback}" for case, traceback in self.errors + self.failures]
        failures += [f"{case} has passed unexpectedly" for case in self.unexpectedSuccesses]
        skips = [reason for _, reason in self.skipped]
        outcome = "failed" if failures else "skipped" if skips else "passed"
        for entries in (self.errors, self.failures, self.unexpectedSuccesses, self.skipped):
            entries.clear()

        for case_id in ids:
            seconds = time.monotonic() - self.last_end
            self.last_end += seconds
            self.write(case=shorten(case_id), outcome=outcome, seconds=seconds, message="\n".join(failures or skips))

    def report_fixture(self, source: object) -> None:
        """Makes the outcome of a failed or skipped `setUpClass (module.Class)`, or the like, that of all its cases."""
        if not isinstance(source, unittest.TestCase):
            scope = str(source).partition("(")[2].rstrip(")")
            self.report([case_id for case_id in self.ids if case_id.startswith(f"{scope}.")])

    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        self.report([test.id()])

    def addError(self, test: unittest.TestCase, err: Any) -> None:
        super().addError(test, err)
        self.report_fixture(test)

    def addSkip(self, test: unittest.TestCase, reason: str) -> None:
        super().addSkip(test, reason)
        self.report_fixture(test)


def main(module: str, *selected: str) -> None:
    # The runner sends this signal after a timeout.
    faulthandler.register(signal.SIGUSR1)
    writer = EventWriter()

    # Importing the peers creates millions of objects that stay alive, which the collector would keep traversing.
    gc.disable()
    suite = unittest.defaultTestLoader.loadTestsFromModule(importlib.import_module(module))
    gc.freeze()
    gc.enable()

    writer.write(found=[shorten(case.id()) for case in flatten(suite)])
    suite = unittest.TestSuite(case for case in flatten(suite) if shorten(case.id()) in selected)
    writer.ids = [case.id() for case in flatten(suite)]
    warnings.simplefilter("default")
    suite.run(writer)


if __name__ == "__main__":
    main(*sys.argv[1:])

    # Skip the interpreter's teardown. PySpark's `SparkSession.__del__` runs after gRPC's threads have stopped, and
    # waits forever if a call was still in flight.
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(0)
