"""Environments that the runner builds with uv. These tests need the package index."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from test_user_code_runner import Runner, RunnerError

PROJECT = '[project]\nname = "job"\nversion = "1"\nrequires-python = ">=3.10"\ndependencies = ["six==1.16.0"]\n'


class Environments(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.folder / "pyproject.toml").write_text(PROJECT)

    def start_build(self):
        runner = self.enterContext(Runner(SHEAF_PYTHON_CACHE=str(self.folder / "cache")))
        return runner.send("environments.build", "default", bundles=[str(self.folder)])

    def test_concurrent_builds_install_the_locked_version_once(self):
        uv = shutil.which("uv", path=os.path.dirname(sys.executable)) or "uv"
        subprocess.run([uv, "lock", "--quiet", "--python", sys.executable], cwd=self.folder, check=True)
        runners = [self.start_build() for _ in range(3)]
        (interpreter,) = {runner.receive() for runner in runners}
        self.assertEqual(
            subprocess.check_output([interpreter, "-c", "import six; print(six.__version__)"]), b"1.16.0\n"
        )
        for runner in runners:
            runner.control.close()
        self.assertEqual(sum(runner.process.stderr.read().count("installing") for runner in runners), 1)

    def test_a_failed_build_is_reported_and_not_reused(self):
        (self.folder / "uv.lock").write_text("invalid")
        for _ in range(2):
            self.assertRaisesRegex(RunnerError, "(?s)`uv sync` failed.*uv.lock", self.start_build().receive)
