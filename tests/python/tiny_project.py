"""A tiny project with the real test tools, for testing them. Its only Python environment is the current one."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPIED = [
    ".ci/rotating_tests.py",
    "deploy/check_release.py",
    "deploy/wheel.sh",
    "tests/python/fork_server.py",
    "tests/python/run_module.py",
    "tests/run_python.py",
]
ENVIRONMENTS = """
import pathlib, sys
CONDA_PACKAGES = OLDER_CLIENTS = {}
class SetupError(Exception): pass
def ensure_environment(target, name):
    if name == "broken":
        raise SetupError("no such package")
    return pathlib.Path(sys.executable)
"""
EMPTY_TABLE = "\nENVIRONMENTS = {DEFAULT_ENVIRONMENT: []}\nFULL_TIER = NEED_PREVIOUS_RELEASE = []\nREPEATED = {}\n"
# The process leaves the group and drops the environment. Its ID appears in `target/pid`.
HANG = "setsid env -i sleep 600 & echo $! >$ROOT/target/new; mv $ROOT/target/new $ROOT/target/pid; wait"


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except (FileNotFoundError, ProcessLookupError):
        return False


def create_module(members, preamble=""):
    """Returns a module with the class `Cases`, whose members are lines of Python."""
    body = "".join(f"    {member}\n" for member in members)
    return f"import os, subprocess, unittest\n{preamble}\nclass Cases(unittest.TestCase):\n{body}"


class ProjectCase(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.root = self.folder / "first"
        self.write({name: (ROOT / name).read_text() for name in COPIED})
        shutil.copytree(ROOT / "tests/runner", self.root / "tests/runner")
        self.replace("tests/python/fork_server.py", "PRELOADED = [", "PRELOADED = [] and [")
        self.append("tests/runner/modules.py", EMPTY_TABLE)
        self.write({".gitignore": "target\ntest-results\n__pycache__\n", "target/script": ""})
        self.write({"tests/python_environments.py": ENVIRONMENTS, "tests/durations.json": "{}"})
        self.env = {name: value for name, value in os.environ.items() if name.startswith(("HOME", "RUSTUP_", "TEST_"))}
        self.env |= {"PATH": os.environ["PATH"], "CARGO_TARGET_DIR": "target", "GIT_CONFIG_GLOBAL": os.devnull}

    def write(self, files):
        for name, text in files.items():
            path = self.root / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            path.chmod(0o755)

    def read(self, name):
        return (self.root / name).read_text()

    def append(self, name, text):
        self.write({name: self.read(name) + text})

    def replace(self, name, old, new):
        self.assertIn(old, self.read(name))
        self.write({name: self.read(name).replace(old, new)})

    def start(self, line):
        command = [sys.executable, *line.split()]
        environment = self.env | {"ROOT": str(self.root)}
        with (self.folder / "output").open("w") as output:
            process = subprocess.Popen(command, cwd=self.root, env=environment, stdout=output, stderr=output)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        return process

    def check(self, line, status, *expected):
        """Runs a script of the project, checks its exit status and its output, and returns the output."""
        found = self.start(line).wait(300)
        output = (self.folder / "output").read_text()
        self.assertEqual(found, status, output)
        for text in expected:
            self.assertIn(text, output)
        return output

    def wait_until(self, condition):
        deadline = time.monotonic() + 300
        while not condition():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.01)

    def read_results(self, name):
        path = self.root / "test-results" / name
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [record for record in map(json.loads, lines) if "test" in record]

    def take_pid(self):
        """Returns the ID of the process that `HANG` has started."""
        path = self.root / "target/pid"
        self.wait_until(path.exists)
        pid = int(path.read_text())
        path.unlink()
        return pid

    def interrupt(self, line, number, status, is_ready):
        """Sends a signal to a script whose test hangs, and checks that the test's processes end."""
        process = self.start(line)
        pid = self.take_pid()
        self.wait_until(is_ready)
        self.assertTrue(is_running(pid))
        process.send_signal(number)
        self.assertEqual(process.wait(300), status)
        self.wait_until(lambda: not is_running(pid))
