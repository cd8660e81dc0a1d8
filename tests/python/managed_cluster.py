"""A base class for tests of `sheaf cluster up`, whose commands see none of the user's configuration or credentials."""

import contextlib
import json
import os
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import yaml

PROGRAM = os.environ["SHEAF_PROGRAM"]
ROOT = Path(__file__).resolve().parents[2]
EXAMPLES = ROOT / "deploy/providers"
ROWS = "x,y\n" + "".join(f"{row % 17},{row % 17 * 2 + row % 5}\n" for row in range(100))
# A busy machine must not cause elections.
PATIENT_COORDINATORS = {"arguments": ["--election-timeout=8s"]}
SMALL_WORKERS = {"max": 2, "idle": "2s", "boot_time": "2s", "threads": 1, "memory": "256MiB"}


def wait_for(condition, seconds=400):
    """Returns the first true result of a function."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.3)
    return result


def read_example(name):
    return yaml.safe_load((EXAMPLES / f"{name}.yaml").read_text())


def write_script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class ManagedClusterCase(unittest.TestCase):
    program = PROGRAM

    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder)}
        self.home = self.folder / ".config/sheaf/clusters/default"
        self.data = self.folder / "shared/data"
        self.data.mkdir(parents=True)
        (self.data / "rows.csv").write_text(ROWS)

    def run_program(self, *command, codes=(0,), **options):
        options = options or {"stdin": subprocess.DEVNULL}
        done = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, text=True, timeout=600, **options
        )
        if done.returncode not in codes:
            logs = "".join(f"\n{log}:\n{log.read_text()[-1500:]}" for log in self.folder.rglob("*.log"))
            self.fail(f"{command} exited with {done.returncode}: {done.stderr}{logs}")
        return done

    @contextlib.contextmanager
    def as_second_operator(self):
        """Runs commands with another home directory, as on another machine."""
        first = self.environment
        (self.folder / "second").mkdir(exist_ok=True)
        self.environment = first | {"HOME": str(self.folder / "second")}
        try:
            yield
        finally:
            self.environment = first

    def start_server(self, *command):
        with (self.folder / f"{Path(command[0]).name}.log").open("w") as log:
            server = subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=log, stderr=log)
        self.enterContext(server)
        self.addCleanup(server.kill)
        return server

    def sheaf(self, line, **options):
        return self.run_program(self.program, *line.split(), **options)

    def ask(self, line):
        return json.loads(self.sheaf(f"{line} -o json").stdout)

    def write_cluster_file(self, file):
        (self.folder / "cluster.yaml").write_text(file if isinstance(file, str) else yaml.safe_dump(file))
        self.addCleanup(lambda: self.home.exists() and self.sheaf("cluster down default --yes", codes=(0, 3)))

    def up(self, file, flags="", timeout="8m", **options):
        self.write_cluster_file(file)
        return self.sheaf(f"cluster up cluster.yaml --timeout {timeout} {flags}", **options)

    def interrupt_up(self, file, step, flags=""):
        """Kills `up` when it reports a step."""
        self.write_cluster_file(file)
        options = {"cwd": self.folder, "env": self.environment, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        with subprocess.Popen([self.program, "cluster", "up", *flags.split()], text=True, **options) as process:
            output = ""
            while step not in output and (line := process.stderr.readline()):
                output += line
            process.kill()
        self.assertIn(step, output)

    def add_state(self, table=None):
        """Adds a user with a token, and then the trigger `yearly`."""
        self.sheaf("roles grant ada viewer --namespace *")
        (self.folder / "token").touch(0o600)
        (self.folder / "token").write_text(self.sheaf("tokens create --user ada").stdout)
        self.write_job(table or str(self.data / "rows.csv"))
        self.run_program(self.program, "triggers", "add", "yearly", "job.yaml", "--cron", "0 0 1 1 *")

    def check_state(self, address=None):
        """Asserts that this user still sees that trigger."""
        flags = f"--api-token-file token --tls-ca {self.home}/pki/ca.pem" + (f" --addr {address}" if address else "")
        self.assertIn("yearly", self.sheaf(f"triggers list {flags}").stdout)

    def down(self):
        self.sheaf("cluster down --yes")
        self.assertEqual(list(self.home.parent.iterdir()), [])

    def wait_for_workers(self, count):
        wait_for(lambda: len(self.ask("cluster status")["workers"]) == count)

    def write_job(self, table, **keys):
        job = {"version": 1, "name": "line", "tables": {"rows": table}, "columns": {"target": "y"}}
        job |= {"train": {"algorithm": "linear_regression"}, "publish": {"model": "line"}, **keys}
        (self.folder / "job.yaml").write_text(json.dumps(job))

    def check_job(self, table=None, **keys):
        """Asserts that the cluster trains the same model as `sheaf run`."""
        self.write_job(str(self.data / "rows.csv"))
        expected = self.ask("run job.yaml --workers 1 --store reference")["model"]["sha256"]
        if table:
            self.write_job(table, **keys)
        self.assertEqual(self.ask("submit job.yaml --wait --timeout 8m")["model"]["sha256"], expected)
