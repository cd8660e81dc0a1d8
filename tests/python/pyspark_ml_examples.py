"""Runs the example programs and the docstrings of `pyspark.ml`, which ship in the package `pyspark`."""

import contextlib
import doctest
import importlib
import io
import itertools
import json
import math
import re
import runpy
import sys
import tempfile
from pathlib import Path
from unittest import mock

import pyspark
from pyspark.sql import Row, SparkSession
from pyspark_ml_cases import start_spark

PACKAGE = Path(pyspark.__file__).parent
LISTS = Path(__file__).with_name("pyspark_ml")
NUMBER = re.compile(r"-?\d+\.?\d*(?:[eE][-+]?\d+)?")


def read_list(name):
    return (LISTS / f"{name}.txt").read_text().split()


def run_example(name):
    """Returns what an example prints. The current directory must have the package's `data`."""
    with contextlib.redirect_stdout(io.StringIO()) as output:
        runpy.run_path(str(PACKAGE / f"examples/src/main/python/ml/{name}.py"), run_name="__main__")
    return output.getvalue()


def split_output(text):
    """Returns each line without its numbers and padding, and the numbers. Rows of a table may have any order."""
    text = re.sub(r"_[0-9a-f]{12}\b|\+[-+]+\+", "", text)
    # The last digits decide where `show` truncates a cell, so only the cell's first number counts.
    text = re.sub(r"(\|\[-?\d+\.\d+)[^|]*\.\.\.(?=\|)", r"\1", text)
    lines = [("".join(NUMBER.sub("#", line).split()), NUMBER.findall(line)) for line in text.splitlines()]
    groups = itertools.groupby(lines, lambda line: line[0].startswith("|"))
    return [line for is_table, group in groups for line in (sorted if is_table else list)(group)]


def find_difference(actual, expected):
    """Returns the first pair of lines whose words differ, or whose numbers differ by more than 0.1%."""
    for ours, theirs in itertools.zip_longest(split_output(actual), split_output(expected), fillvalue=(None, [])):
        pairs = zip(ours[1], theirs[1], strict=False)
        if ours[0] != theirs[0] or not all(
            math.isclose(float(a), float(b), rel_tol=1e-3, abs_tol=1e-9) for a, b in pairs
        ):
            return ours, theirs
    return None


def find_docstrings():
    modules = [importlib.import_module(f"pyspark.ml.{name}") for name in ("feature", "evaluation")]
    tests = [test for module in modules for test in doctest.DocTestFinder().find(module) if test.examples]
    return {test.name.removeprefix("pyspark.ml."): test for test in tests}


def run_docstring(spark, test):
    """Returns the report of the first failing example, or an empty string. The globals are those of Spark's own run."""
    labels = spark.createDataFrame([Row(id=index, label=label) for index, label in enumerate("abcaac")])
    report = []
    with tempfile.TemporaryDirectory(dir=Path.cwd()) as folder:
        test.globs |= {"spark": spark, "sc": spark.sparkContext, "Row": Row, "temp_path": folder, "stringIndDf": labels}
        doctest.DocTestRunner(verbose=False, optionflags=doctest.ELLIPSIS | doctest.FAIL_FAST).run(
            test, out=report.append
        )
    return "".join(report)


if __name__ == "__main__":
    # Prints the output of the named examples on Spark, as JSON.
    start_spark()
    with contextlib.chdir(PACKAGE), mock.patch.object(SparkSession, "stop"):
        print(json.dumps({example: run_example(example) for example in sys.argv[1:]}))
