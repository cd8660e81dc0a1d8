"""Environments that workers build from `uv.lock`. uv downloads the packages from the configured index."""

import os
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pyarrow as pa
from test_shipped_code import TABLE, ShippedCodeCase

PROJECT = f"""\
[project]
name = "shapes"
version = "0"
requires-python = "=={sys.version_info.major}.{sys.version_info.minor}.*"
dependencies = ["pyarrow=={pa.__version__}"]
"""


class LockedEnvironment(ShippedCodeCase):
    def test_workers_without_packages_install_the_lock_file_once(self):
        os.environ["PATH"] += os.pathsep + str(Path(sys.executable).parent)
        self.assertTrue(shutil.which("uv"), "install uv with `pip install uv`")
        self.write_file("pyproject.toml", PROJECT)
        subprocess.run(["uv", "lock", "--no-cache", "--python", sys.executable], cwd=self.folder, check=True)
        venv.create(self.folder / "bare", symlinks=True)
        cache = self.folder / "cache"
        os.environ.update(SHEAF_WORKER_PYTHON=str(self.folder / "bare/bin/python"), SHEAF_PYTHON_CACHE=str(cache))
        self.assert_fails("run m.yaml --workers 1", "pyarrow", code=1)

        trained = self.ask("run m.yaml --workers 3 --set python.lock=uv.lock")["model"]["sha256"]
        (marker,) = cache.glob("*/complete")
        installed_at = marker.stat().st_mtime_ns
        self.assertEqual(self.run_job("--set python.lock=uv.lock"), trained)
        self.assertEqual(marker.stat().st_mtime_ns, installed_at)
        packages = self.ask("models show m")["python"]["packages"]
        self.assertEqual(packages["pyarrow"], pa.__version__)
        self.assertNotIn("pandas", packages)

        # Another machine has only the exported file.
        self.sheaf("models export m --format sheaf --out m.sheaf")
        for directory in [marker.parent, self.folder / "src", self.folder / ".sheaf"]:
            shutil.rmtree(directory)
        (self.folder / "uv.lock").unlink()
        self.sheaf("models import m.sheaf")
        self.clean()
        self.assert_scores(f"predict m {TABLE} --to scores --allow-python")
        self.assertTrue(self.ask("models reproduce m --workers 1 --allow-python")["same"])
