"""The `python` feature step in training, `predict` and `serve`, and the failures of its subprocesses."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import time
import urllib.request
from unittest import mock

import numpy as np
import pandas as pd
from processes import read_parents
from program import PROGRAM, Case
from sklearn.linear_model import LinearRegression

CODE = """
import fcntl, os, pathlib, subprocess
import numpy as np

def square(x: np.ndarray):
    assert "PRIVATE_SETTING" not in os.environ and os.environ["OMP_NUM_THREADS"] == "1"
    print("squaring")
    return x * x

class Power:
    def __init__(self, pretrained):
        self.exponent = int(pathlib.Path(pretrained, "model.bin").read_text())

    def __call__(self, x: np.ndarray):
        assert len(x) <= 50
        return x**self.exponent

def divide(x: float):
    return x / 0

def crash(x):
    os.abort()

def crash_once(x: np.ndarray, marker):
    if not os.path.exists(marker):
        pathlib.Path(marker).touch()
        os.abort()
    return x * x

def hang(x, marker):
    # The lock is held as long as this process or its child lives.
    file = open(marker, "a")
    fcntl.flock(file, fcntl.LOCK_SH)
    subprocess.Popen(["sleep", "300"], stdin=file)
    print(os.getppid(), file=file, flush=True)
    sum(range(10**11))
"""

X = np.random.default_rng(1).integers(-64, 64, 3000) / 16
ROWS = pd.DataFrame({"id": range(len(X)), "x": X, "y": 3 * X * X - X + np.sin(7 * X)})


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def is_unlocked(path):
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


class FeatureStep(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.enterClassContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=sys.executable, PRIVATE_SETTING="1"))
        (cls.folder / "src").mkdir()
        (cls.folder / "src/steps.py").write_text(CODE)
        ROWS.to_parquet(cls.folder / "rows.parquet", row_group_size=500)

    def write_job(self, function, timeout="5m", **arguments):
        step = {"call": f"steps:{function}", "columns": "x", "returns": {"z": "float64"}, "arguments": arguments}
        self.write(
            "job",
            python={"code": "src/", "timeout": timeout},
            tables={"rows": "rows.parquet"},
            columns={"target": "y", "key": "id"},
            features=[{"python": step}],
            train={"algorithm": "linear_regression", "l2": 0},
            publish={"model": function.replace("_", "-")},
        )

    def request_predictions(self, model):
        with self.served(f"{model}@latest --allow-python") as url:
            body = json.dumps({"dataframe_records": [{"x": x} for x in X[:5]]}).encode()
            request = urllib.request.Request(f"{url}/invocations", body, {"Content-Type": "application/json"})
            with urllib.request.urlopen(request) as response:
                return json.load(response)["predictions"]

    def assert_run_fails(self, pattern):
        self.assertRegex(self.sheaf("run job.yaml --workers 1", codes=(1, 2)).stderr.decode(), f"(?s){pattern}")

    def test_training_predict_and_serve_agree_with_scikit_learn(self):
        self.write_job("square")
        self.assertEqual(len({self.ask(f"run job.yaml --workers {count}")["model"]["sha256"] for count in (1, 3)}), 1)
        self.sheaf("predict square@latest --table rows=rows.parquet --to scored")
        scored = pd.read_parquet(self.folder / "scored").sort_values("id").prediction
        features = np.column_stack([X, X * X])
        np.testing.assert_allclose(scored, LinearRegression().fit(features, ROWS.y).predict(features), atol=1e-4)
        self.assertEqual(self.request_predictions("square"), list(scored)[:5])

    def test_the_weights_of_a_step_and_of_a_function_are_served_with_the_model_in_full_tier(self):
        (self.folder / "two.bin").write_text("2")
        (self.folder / "three.bin").write_text("3")
        power = {"call": "steps:Power", "batch_size": 50}
        self.train(
            "powers",
            ROWS[:200].assign(y=X[:200] ** 3 - X[:200] ** 2),
            python={"code": "src/"},
            functions={"cubed": power | {"pretrained": "three.bin", "returns": "float64"}},
            prepare="SELECT x, y, cubed(x) AS w FROM rows",
            columns={"target": "y"},
            features=[{"python": power | {"pretrained": "two.bin", "columns": "x", "returns": {"z": "float64"}}}],
            train={"algorithm": "linear_regression", "l2": 0},
        )
        for weights in self.folder.glob("*.bin"):
            weights.unlink()
        np.testing.assert_allclose(self.request_predictions("powers"), X[:5] ** 3 - X[:5] ** 2, atol=1e-4)

    def test_an_exception_shows_the_line(self):
        self.write_job("divide")
        self.assert_run_fails(r'File "steps.py", line \d+, in divide.*return x / 0.*ZeroDivisionError')

    def test_one_crash_does_not_change_the_model_in_full_tier(self):
        marker = self.folder / "crashed"
        self.write_job("crash_once", marker=str(marker))
        self.assertFalse(marker.exists())
        with_crash = self.ask("run job.yaml --workers 1")["model"]["sha256"]
        # The step creates the marker just before it aborts. With a new store, the second run reuses nothing.
        self.assertTrue(marker.exists())
        self.assertEqual(self.ask("run job.yaml --workers 1 --store uncrashed")["model"]["sha256"], with_crash)

    def test_repeated_crashes_fail_the_job_in_full_tier(self):
        self.write_job("crash")
        self.assert_run_fails("crashed its Python process 4 times.*steps.py.*in crash.*SIGABRT")

    def test_a_hang_times_out_with_the_stack_in_full_tier(self):
        self.write_job("hang", timeout="5s", marker=str(self.folder / "timed-out"))
        self.assert_run_fails("timed out after 5 s.*steps.py.*in hang")
        wait_until(lambda: is_unlocked(self.folder / "timed-out"))

    def test_a_missing_interpreter_is_explained(self):
        self.write_job("square")
        with mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=str(self.folder / "absent")):
            self.assert_run_fails("cannot start .*absent.*SHEAF_WORKER_PYTHON")

    def test_no_process_outlives_a_killed_worker(self):
        marker = self.folder / "hanging"
        self.write_job("hang", marker=str(marker))
        command = [PROGRAM, "run", "job.yaml", "--workers=1", "--quiet"]
        with subprocess.Popen(command, cwd=self.folder) as run:
            try:
                wait_until(lambda: run.poll() is not None or (marker.exists() and "\n" in marker.read_text()))
                self.assertFalse(is_unlocked(marker))
                supervisor = marker.read_text().split()[0]
                os.kill(read_parents()[int(supervisor)], signal.SIGKILL)
            finally:
                run.kill()
        wait_until(lambda: is_unlocked(marker))
