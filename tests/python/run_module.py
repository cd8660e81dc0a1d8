"""Runs one test module, and reports the duration of each case.

`SHEAF_CASE` selects the cases whose names contain its value. The durations go to standard output, and are also appended
to the file in `SHEAF_CASE_TIMES` if that is set.
"""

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


def main(module):
    selection = ["-k", pattern] if (pattern := os.environ.get("SHEAF_CASE")) else []
    runner = unittest.TextTestRunner(resultclass=TimedResult, warnings="default")
    result = unittest.main(module=None, argv=["unittest", *selection, module], testRunner=runner, exit=False).result
    if not result.wasSuccessful():
        sys.exit(1)
    if result.testsRun == 0:
        sys.exit(f"no case of {module} was run; check SHEAF_CASE")


if __name__ == "__main__":
    main(sys.argv[1])
