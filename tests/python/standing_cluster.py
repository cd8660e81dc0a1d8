"""A cluster of real coordinator and worker processes, and fault injection for jobs that run Python code.

The job's code calls `fault_gate.wait()`, which blocks while the gate is closed. A fault is injected only once a call is
blocked there, so it always hits a running job, however fast the machine is.
"""

import contextlib
import json
import os
import secrets
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from program import PROGRAM

WORKER_COUNTS = {"one_worker": 1, "two_workers": 2, "three_workers": 3}
FAULTS = ("killed_worker", "killed_subprocess", "joining_worker", "coordinator_failover")
ALL_SCENARIOS = (*WORKER_COUNTS, *FAULTS)

GATE = """\
import itertools
import os
import time
from pathlib import Path

calls = itertools.count()


def wait():
    gate = os.environ.get("FAULT_GATE")
    if gate and next(calls) >= {after_calls} and Path(gate, "closed").exists():
        Path(gate, str(os.getpid())).touch()
        while Path(gate, "closed").exists():
            time.sleep(0.02)
"""


def write_gate(code_directory, after_calls=0):
    """Writes the module `fault_gate`, which never blocks the first `after_calls` calls of a subprocess."""
    Path(code_directory, "fault_gate.py").write_text(GATE.format(after_calls=after_calls))


def wait_for(condition, description, seconds=600):
    start = time.monotonic()
    while not (found := condition()):
        waited = time.monotonic() - start
        assert waited < seconds, f"timed out waiting for {description}"
        # Most conditions start a process, which competes for the CPU with the job that they wait for.
        time.sleep(min(0.1 + waited / 4, 0.5))
    return found


def list_descendants(pid):
    children = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                children += map(int, (thread / "children").read_text().split())
    return set(children).union(*map(list_descendants, children))


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def find_free_addresses(count):
    """Members must know each other's ports before they start. On 127.0.0.1, another test could take one meanwhile."""
    host = f"127.{os.getpid() >> 8 & 255 or 1}.{os.getpid() & 255}.1"
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server((host, 0))) for _ in range(count)]
        return [f"{host}:{listener.getsockname()[1]}" for listener in listeners]


class StandingCluster:
    """A context manager for a cluster that may access `directory`. It asserts that no subprocess outlives it."""

    def __init__(self, directory, interpreter=sys.executable, coordinators=1, options="", checkpoint_every="100ms"):
        """With the default checkpoint interval, workers run no step loops."""
        self.options = options
        self.checkpoint_every = checkpoint_every
        self.directory, self.interpreter, self.addresses = directory, interpreter, find_free_addresses(coordinators)
        self.coordinators, self.workers, self.subprocesses = {}, [], set()

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self.root = Path(stack.enter_context(tempfile.TemporaryDirectory())).resolve()
            stack.callback(self.stop)
            self.gate = self.root / "gate"
            self.gate.mkdir()
            self.environment = {name: value for name, value in os.environ.items() if not name.startswith("SHEAF_")} | {
                "SHEAF_ADDR": ",".join(self.addresses),
                "SHEAF_CONFIG_DIR": str(self.root / "config"),
                "SHEAF_HOLD_FILE": str(self.root / "hold"),
                "SHEAF_SECRET": secrets.token_hex(32),
                "SHEAF_WORKER_PYTHON": str(self.interpreter),
                "SHEAF_PYTHON_VARIABLES": "FAULT_GATE",
                "FAULT_GATE": str(self.gate),
                "TMPDIR": str(self.root),
            }
            for node in range(1, len(self.addresses) + 1):
                self.start_coordinator(node)
            self.wait_until(lambda: self.run("cluster status", code=None).returncode == 0, "a leader")
            self.cleanup = stack.pop_all()
        return self

    def __exit__(self, kind, error, traceback):
        if error:
            error.add_note((self.root / "log").read_text()[-8000:])
        self.cleanup.close()

    def start_coordinator(self, node):
        peers = ",".join(f"{peer}={address}" for peer, address in enumerate(self.addresses, 1))
        self.coordinators[node] = self.start(
            f"coordinator --node-id {node} --peers {peers} --listen {self.addresses[node - 1]} --state state-{node} "
            f"--store store --checkpoint-every {self.checkpoint_every} --worker-timeout 60s {self.options}"
        )

    def start(self, line):
        command = [PROGRAM, *line.split(), "--allow", str(self.directory)]
        with (self.root / "log").open("a") as log:
            return subprocess.Popen(command, cwd=self.root, env=self.environment, stdout=log, stderr=log)

    def kill(self, process):
        self.subprocesses |= list_descendants(process.pid)
        process.kill()
        process.wait()

    def list_processes(self):
        """Returns the processes that the test has not killed."""
        return [process for process in (*self.workers, *self.coordinators.values()) if process.returncode is None]

    def read_cpu_seconds(self):
        """Returns the CPU time of the workers and that of the coordinators."""

        def read(process):
            fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
            return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

        return sum(map(read, self.workers)), sum(map(read, self.coordinators.values()))

    def stop(self):
        for process in self.list_processes():
            self.kill(process)
        self.wait_for_exit(self.subprocesses)

    def wait_for_exit(self, pids):
        wait_for(lambda: not any(map(is_running, pids)), f"the subprocesses {pids} to exit", seconds=60)

    def wait_until(self, condition, description):
        def check():
            for process in self.list_processes():
                assert process.poll() is None, f"{process.args} exited with code {process.returncode}"
                self.subprocesses |= list_descendants(process.pid)
            return condition()

        return wait_for(check, description)

    def run(self, line, code=0):
        command = [PROGRAM, *shlex.split(line)]
        done = subprocess.run(
            command, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=600
        )
        assert code in (None, done.returncode), (line, done.returncode, done.stderr)
        return done

    def ask(self, line):
        return json.loads(self.run(f"{line} -o json").stdout)

    def add_worker(self, options="--allow-python"):
        addresses = ",".join(self.addresses)
        worker = self.start(f"worker --join {addresses} --threads 1 --memory 2GiB {options} --allow store")
        self.workers.append(worker)
        self.wait_until(lambda: self.describe_worker(worker), "a worker to join")
        return worker

    def describe_worker(self, worker):
        return next((found for found in self.ask("cluster status")["workers"] if found["pid"] == worker.pid), None)

    def submit(self, job_file, options=""):
        return self.run(f"submit {shlex.quote(str(job_file))} --quiet {options}").stdout.strip()

    def show(self, job):
        return self.ask(f"jobs show {job}")

    def has_ended(self, job):
        return self.show(job)["state"] not in ("queued", "running")

    def finish(self, job, state="succeeded"):
        self.wait_until(lambda: self.has_ended(job), "the job to end")
        summary = self.show(job)
        assert summary["state"] == state, (summary["state"], summary["error"])
        return summary

    @contextlib.contextmanager
    def blocked_job(self, job_file):
        """Submits a job, and yields its ID, a worker, and the worker's subprocess that is blocked inside a call."""

        def find_blocked_call():
            assert not self.has_ended(job), f"the job ended before it reached the gate: {self.show(job)['error']}"
            pairs = ((worker, pid) for worker in self.list_processes() for pid in list_descendants(worker.pid))
            return next(((worker, pid) for worker, pid in pairs if (self.gate / str(pid)).exists()), None)

        for marker in self.gate.iterdir():
            marker.unlink()
        (self.gate / "closed").touch()
        try:
            job = self.submit(job_file)
            yield job, *self.wait_until(find_blocked_call, "a call to reach the gate")
        finally:
            (self.gate / "closed").unlink()


class FaultCase(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()

    def assert_same_model_through_faults(self, job_file, interpreter=sys.executable, scenarios=ALL_SCENARIOS):
        """Runs a job of at least six shards on a new cluster per scenario, and returns the only model hash."""
        hashes = {}
        for scenario in scenarios:
            coordinators = 3 if scenario == "coordinator_failover" else 1
            with StandingCluster(self.directory, interpreter, coordinators) as cluster:
                for _ in range(WORKER_COUNTS.get(scenario, 2 if scenario == "killed_worker" else 1)):
                    cluster.add_worker()
                job = self.inject_fault(cluster, job_file, scenario) if scenario in FAULTS else cluster.submit(job_file)
                summary = cluster.finish(job)
                hashes[scenario] = summary["result"]["model"]["sha256"]
                if scenario == "coordinator_failover":
                    self.assertGreater(summary["restarts"], 0)
                else:
                    for worker in cluster.ask("cluster status")["workers"]:
                        self.assertGreater(worker["steps"], 0, f"a worker took no part in {scenario}")
        self.assertEqual(len(set(hashes.values())), 1, hashes)
        return hashes[scenarios[0]]

    def inject_fault(self, cluster, job_file, fault):
        with cluster.blocked_job(job_file) as (job, worker, pid):
            if fault == "killed_worker":
                cluster.kill(worker)
            elif fault == "killed_subprocess":
                os.kill(pid, signal.SIGKILL)
            elif fault == "joining_worker":
                cluster.add_worker()
            else:
                cluster.kill(cluster.coordinators[cluster.ask("cluster members list")["leader"]])
            # Each of the other faults ends the blocked call, so its work must be repeated.
            if fault != "joining_worker":
                cluster.wait_for_exit({pid})
            self.assertFalse(cluster.has_ended(job), f"the job was not running after {fault}")
        return job
