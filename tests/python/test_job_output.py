"""The lines that a job's code prints reach its watchers while it runs, within a quota."""

import contextlib
import io
import json
import os
import subprocess
from unittest import mock

from program import PROGRAM
from python_cluster_case import FunctionCase
from standing_cluster import StandingCluster

import sheaf

CODE = """
import sys

def talk(batch: dict):
    print("\\x1b[32msame\\x1b[0m\\nsame\\njob succeeded")
    for count in range(101):
        print(f"\\r{count} of 100", end="", file=sys.stderr)
    print(file=sys.stderr)
    print('[rank 0] {"step": 3, "total_steps": 8, "loss": 0.25}')
    fault_gate.wait()
    return {"id": batch["id"]}

def chatter(batch: dict):
    for count in range(20_000):
        print("line", count)
    fault_gate.wait()
    return {"id": batch["id"]}
"""
LINES = ["same", "same", "job succeeded", "100 of 100", '[rank 0] {"step": 3, "total_steps": 8, "loss": 0.25}']


class PrintedLines(FunctionCase):
    def setUp(self):
        super().setUp()
        with (self.directory / "src/steps.py").open("a") as file:
            file.write(CODE)
        self.cluster = self.enterContext(StandingCluster(self.directory))
        self.cluster.add_worker()

    def write_table_job(self, function):
        tables = {
            "rows": "rows.parquet",
            "first": {"sql": "SELECT id FROM rows WHERE id = 1"},
            "out": {"python": f"steps:{function}", "from": "first", "returns": {"id": "int64"}},
        }
        sections = {"python": {"code": "src"}, "prepare": "SELECT * FROM out", "write": {"prepared": function}}
        return self.write_job(function, tables=tables, columns=None, train=None, **sections)

    def read_printed(self, job):
        lines = map(json.loads, self.cluster.run(f"jobs logs {job} -o json").stdout.splitlines())
        return [line["text"] for line in lines if line["printed"]]

    def test_a_watcher_sees_lines_and_steps_before_the_call_returns(self):
        with self.cluster.blocked_job(self.write_table_job("talk")) as (job, _, _):
            command = [PROGRAM, "jobs", "watch", job]
            pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
            watch = subprocess.Popen(command, env=self.cluster.environment, text=True, **pipes)
            self.enterContext(watch)
            self.addCleanup(watch.kill)
            shown = []
            while LINES[-1] not in shown and (line := watch.stderr.readline()):
                shown.append(line.rstrip())
            self.assertEqual([line for line in shown if line in LINES or " of 100" in line], LINES)
            progress = self.cluster.show(job)["progress"]
            self.assertEqual([progress[key] for key in ("step", "total_steps", "loss")], [3, 8, 0.25])
        self.assertRegex(watch.stderr.read(), r"done in .*, step 3 of 8, loss 0\.25")

        logged = self.read_printed(job)
        self.assertEqual(logged[: len(LINES)], LINES)
        with mock.patch.dict(os.environ, self.cluster.environment):
            for quiet, expected in ((False, logged), (True, [])):
                with contextlib.redirect_stderr(io.StringIO()) as stderr:
                    sheaf.Run(job, sheaf.Cluster(address=self.cluster.addresses)).wait(quiet=quiet)
                self.assertEqual(stderr.getvalue().splitlines(), expected)

    def test_a_flood_is_cut_with_a_note(self):
        with self.cluster.blocked_job(self.write_table_job("chatter")) as (job, _, _):
            self.cluster.wait_until(lambda: len(self.read_printed(job)) > 500, "the note")
        self.cluster.finish(job)
        lines = self.read_printed(job)
        self.assertEqual(lines[:500], [f"line {count}" for count in range(500)])
        self.assertRegex(lines[500], "lines are left out")
        self.assertLess(len(lines), 2000)
