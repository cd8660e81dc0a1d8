"""The base class of the tests that use the Python package, and helpers that wait for its processes."""

import os
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

import sheaf


class Case(unittest.TestCase):
    """Gives each test class a temporary directory and a cluster."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="sheaf-test-")))
        cls.enterClassContext(mock.patch.dict(os.environ, {"SHEAF_CONFIG_DIR": str(cls.folder / "config")}))
        home = Path.cwd()
        os.chdir(cls.folder)
        cls.addClassCleanup(os.chdir, home)
        cluster = sheaf.cluster(workers=2, threads=1, memory="512MiB")
        cls.addClassCleanup(cluster.close)


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError:
        return False


def until(condition, what: str) -> None:
    """Waits up to a minute for a condition to become true."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > 60:
            raise AssertionError(f"waited a minute for {what}")
        time.sleep(0.05)
