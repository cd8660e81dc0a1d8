"""Runs the backend tests in Ibis's wheel against `sheaf.ibis`, and counts the results by file.

Usage: python bench/ibis_suite.py DATA [--part I/N] [PYTEST_OPTION...]

DATA is a checkout of the repository ibis-project/testing-data. The tests also need pytest, pytest-mock,
pytest-snapshot, hypothesis, filelock and duckdb. No test is marked as an expected failure for Sheaf.
"""

import argparse
import collections
import contextlib
import sys
import tempfile
import types
import zlib
from pathlib import Path

import ibis
import ibis.backends
import pytest

import sheaf
import sheaf.ibis

TESTS = Path(ibis.backends.__file__).with_name("tests")
OMITTED = {"test_examples.py", "tpc"}
"""The first downloads its data, and the second needs large tables."""


def register_backend(data):
    """Makes Sheaf look like a backend in Ibis's own source tree."""
    names = ibis.backends._get_backend_names() | {"sheaf"}
    ibis.backends._get_backend_names = lambda exclude=(): names.difference(exclude)
    ibis.sheaf = sys.modules["ibis.backends.sheaf"] = sheaf.ibis

    from ibis.backends.tests import base
    from ibis.backends.tests import data as frames

    class TestConf(base.BackendTest):
        deps = ()
        stateful = False
        supports_map = True
        force_sort = True  # As for the other distributed backends, rows have no order of their own.
        name = staticmethod(lambda: "sheaf")
        connect = staticmethod(lambda **_: sheaf.ibis.connect())

        def _load_data(self, **_):
            for name in ("functional_alltypes", "diamonds", "batting", "awards_players", "astronauts"):
                self.connection.read_parquet(data / f"parquet/{name}.parquet", table_name=name)
            maps = {"idx": [1, 2], "kv": [{"a": 1, "b": 2, "c": 3}, {"d": 4, "e": 5, "f": 6}]}
            tables = {"array_types": frames.array_types, "struct": frames.struct_types, "json_t": frames.json_types}
            tables |= {"win": frames.win, "topk": frames.topk}
            tables["map"] = ibis.memtable(maps, schema={"idx": "int64", "kv": "map<string, int64>"})
            for name, rows in tables.items():
                self.connection.create_table(name, rows, temp=True)

    module = sys.modules["ibis.backends.sheaf.tests.conftest"] = types.ModuleType("conftest")
    module.TestConf = TestConf


class Plugin:
    def __init__(self, data, part):
        self.data = data
        self.part, self.parts = map(int, part.split("/"))
        self.outcomes = {}

    @pytest.fixture(scope="session")
    def worker_id(self):
        return "master"

    def pytest_fixture_setup(self, fixturedef):
        if fixturedef.argname == "data_dir":
            fixturedef.func = lambda: self.data

    def pytest_collection_modifyitems(self, items):
        # A snapshot is the SQL text of another backend.
        items[:] = [
            item
            for item in items
            if OMITTED.isdisjoint(item.path.parts)
            and "snapshot" not in item.fixturenames
            and zlib.crc32(item.name.encode()) % self.parts == self.part
        ]

    def pytest_runtest_logreport(self, report):
        if report.when == "call" or not report.passed:
            self.outcomes.setdefault(report.nodeid, report.outcome)

    def print_counts(self):
        counts = collections.defaultdict(collections.Counter)
        for name, outcome in self.outcomes.items():
            for group in (Path(name.partition("::")[0]).name, "total"):
                counts[group][outcome] += 1
        for group, count in sorted(counts.items()):
            print(f"{group:32} {count['passed']:5} passed {count['failed']:5} failed {count['skipped']:5} skipped")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=lambda path: Path(path).resolve())
    parser.add_argument("--part", default="0/1", help="run only the tests whose name has this hash")
    arguments, options = parser.parse_known_args()
    register_backend(arguments.data)
    plugin = Plugin(arguments.data, arguments.part)
    options += ["-m", "sheaf", "-p", "no:cacheprovider", "-W", "ignore", f"--rootdir={TESTS.parents[2]}"]
    options += [f"--confcutdir={TESTS.parents[1]}"]
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), sheaf.cluster(threads=1) as cluster:
        # The cluster would restart for each new directory.
        cluster.env([arguments.data, Path(tempfile.gettempdir())])
        pytest.main([str(TESTS), *options], [plugin])
    plugin.print_counts()


if __name__ == "__main__":
    main()
