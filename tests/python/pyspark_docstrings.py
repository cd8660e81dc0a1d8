"""Runs the examples in PySpark's docstrings on Sheaf.

`python pyspark_docstrings.py [MODULE...]` runs those that are not yet listed in `pyspark_docstrings/MODULE.txt`, prints
why they fail, and adds the ones that pass.
"""

import contextlib
import doctest
import importlib
import os
import sys
import tempfile
import time
import warnings
from pathlib import Path

import pyspark.sql

import sheaf.spark

LISTS = Path(__file__).resolve().with_suffix("")
FLAGS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE | doctest.IGNORE_EXCEPTION_DETAIL | doctest.FAIL_FAST


def list_modules():
    return sorted(file.stem for file in LISTS.glob("*.txt"))


def read_passing(module):
    return set((LISTS / f"{module}.txt").read_text().split())


def find_docstrings(module):
    """Returns the docstrings that have an example which is not skipped."""
    tests = doctest.DocTestFinder().find(importlib.import_module(f"pyspark.sql.{module}"))
    return {
        test.name.removeprefix(f"pyspark.sql.{module}."): test
        for test in tests
        if not all(example.options.get(doctest.SKIP) for example in test.examples)
    }


def run_docstring(test):
    """Returns the report of the first failing example, or an empty string."""
    os.environ["TZ"] = "UTC"
    time.tzset()
    spark = sheaf.spark.session()
    test.globs |= {"spark": spark, "sc": spark.sparkContext, "Row": pyspark.sql.Row}
    report = []
    with warnings.catch_warnings(action="ignore"):
        doctest.DocTestRunner(verbose=False, optionflags=FLAGS).run(test, out=report.append)
    spark.stop()
    return "".join(report)


def extend_list(module):
    passing = read_passing(module)
    tests = find_docstrings(module)
    for name in sorted(tests.keys() - passing):
        if report := run_docstring(tests[name]):
            print(report, flush=True)
        else:
            passing.add(name)
    (LISTS / f"{module}.txt").write_text("".join(f"{name}\n" for name in sorted(passing)))
    print(f"{module}: {len(passing)} of {len(tests)} pass", file=sys.stderr)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), sheaf.cluster(threads=1):
        for module in sys.argv[1:] or list_modules():
            extend_list(module)
