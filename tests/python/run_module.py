"""Runs one test module, and reports the duration of each case.

A case whose name ends in `_in_full_tier` runs only with `--full-tier`, and the others only without it. `SHEAF_CASE`
instead selects the cases of both tiers whose names contain its value. The durations go to standard output, and are also
appended to the file in `SHEAF_CASE_TIMES` if that is set.

A case that lacks a tool raises `SkipTest`. The Rust test shows the resulting `SKIPPED` line, or fails on it.
"""

import gc
import os
import sys
import time
import unittest


class TimedResult(unittest.TextTestResult):
    def startTestRun(self):
        self.last_end = time.monotonic()
        super().startTestRun()

    def stopTest(self, test):
        super().stopTest(test)
        # The first case of a class includes the time of its `setUpClass`.
        start, self.last_end = self.last_end, time.monotonic()
        line = f"{self.last_end - start:.1f} s {test.id()}"
        print(line, flush=True)
        if path := os.environ.get("SHEAF_CASE_TIMES"):
            with open(path, "a") as times:
                print(line, file=times)


class TierLoader(unittest.TestLoader):
    def __init__(self, is_full_tier):
        super().__init__()
        self.is_full_tier = is_full_tier

    def getTestCaseNames(self, case_class):
        names = super().getTestCaseNames(case_class)
        if pattern := os.environ.get("SHEAF_CASE"):
            return [name for name in names if pattern in f"{case_class.__name__}.{name}"]
        return [name for name in names if name.endswith("_in_full_tier") == self.is_full_tier]


def main(module, *options):
    # Importing the peers creates millions of objects that stay alive, which the collector would keep traversing.
    gc.disable()
    cases = TierLoader("--full-tier" in options).loadTestsFromName(module)
    gc.freeze()
    gc.enable()
    result = unittest.TextTestRunner(resultclass=TimedResult, warnings="default").run(cases)
    for case, reason in result.skipped:
        print(f"SKIPPED {case.id()}: {reason}", file=sys.stderr)
    if not result.wasSuccessful():
        sys.exit(1)
    if result.testsRun == 0 and not result.skipped:
        sys.exit(f"no case of {module} was run; check SHEAF_CASE")


if __name__ == "__main__":
    main(*sys.argv[1:])
