"""A cluster with an autoscaler, whose worker processes the test observes without asking the coordinator."""

import contextlib
import json
import os
import signal
import tempfile
import threading
import time
import unittest
from pathlib import Path

from processes import read_command_lines
from standing_cluster import StandingCluster


class ElasticCluster(StandingCluster):
    def __init__(self, directory, coordinators=1, options="", **settings):
        (directory / "autoscale.yaml").write_text(json.dumps(settings))
        options += f" --autoscale {directory}/autoscale.yaml"
        if coordinators > 1:
            # Many launches at once can starve the Raft heartbeats on a small machine.
            options += " --election-timeout 5s"
        super().__init__(directory, coordinators=coordinators, options=options)
        # The first and the last time at which each worker process was seen.
        self.lifetimes = {}
        self.peak = 0
        self.stopped = threading.Event()
        threading.Thread(target=self.observe, daemon=True).start()

    def list_launched(self):
        """Returns the IDs of the worker processes that this cluster has launched."""
        expected = ["worker", "--join", ",".join(self.addresses), "--launch"]
        return [pid for pid, arguments in read_command_lines().items() if arguments[1:5] == expected]

    def observe(self):
        while not self.stopped.wait(0.1):
            pids, now = self.list_launched(), time.monotonic()
            self.peak = max(self.peak, len(pids))
            for pid in pids:
                self.lifetimes.setdefault(pid, [now, now])[1] = now

    def wait_for_workers(self, count):
        self.wait_until(lambda: len(self.list_launched()) == count, f"{count} worker processes")
        self.wait_until(lambda: len(self.ask("cluster status")["workers"]) == count, f"{count} workers")

    def restart_leader(self):
        node = self.wait_until(lambda: self.ask("cluster members list")["leader"], "a leader")
        self.kill(self.coordinators[node])
        self.start_coordinator(node)

    def change_workers(self, **workers):
        """Kills the only coordinator, and starts it with these keys in the section `workers`."""
        file = self.directory / "autoscale.yaml"
        settings = json.loads(file.read_text())
        settings["workers"] |= workers
        file.write_text(json.dumps(settings))
        self.kill(self.coordinators[1])
        self.start_coordinator(1)
        self.wait_until(lambda: self.run("cluster status", code=None).returncode == 0, "a leader")

    def read_autoscaler(self):
        return self.ask("cluster status")["autoscaler"]

    def stop(self):
        self.stopped.set()
        for process in self.list_processes():
            self.kill(process)
        for pid in self.list_launched():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        super().stop()

    @contextlib.contextmanager
    def held_job(self, job_file):
        """Submits a job, and keeps it at the second step of training."""
        hold = self.root / "hold"
        hold.write_text("train 2")
        job = self.submit(job_file)
        self.wait_until(hold.with_suffix(".reached").exists, "training to start")
        yield job
        hold.unlink()


class ElasticCase(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.write_job("small", 100)

    def write_job(self, name, rows, **sections):
        lines = (f"{row % 17},{row % 17 * 2 + row % 5}\n" for row in range(rows))
        (self.directory / f"{name}.csv").write_text("x,y\n" + "".join(lines))
        train = {"objective": "squared_error", "algorithm": "gradient_boosting", "trees": 3}
        job = {"version": 1, "name": name, "tables": {"rows": f"{name}.csv"}, "columns": {"target": "y"}}
        job |= {"train": train, "publish": {"model": name}, **sections}
        (self.directory / f"{name}.yaml").write_text(json.dumps(job))
