"""Runs and models in MLflow, by its real server."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import time
import unittest
import urllib.request
from pathlib import Path
from unittest import mock

# It would call home from a thread that changes the environment.
os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"

import mlflow
import pandas as pd
from test_sheaf import Case

import sheaf
import sheaf.mlflow

ROOT = Path(__file__).parents[2]


class Tracking(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            port = free.getsockname()[1]
        cls.uri = f"http://127.0.0.1:{port}"
        place = Path(os.getcwd())
        command = [
            sys.executable,
            "-m",
            "mlflow",
            "server",
            "--host",
            "127.0.0.1",
            "--port",
            str(port),
            "--workers",
            "1",
        ]
        command += [
            "--backend-store-uri",
            f"sqlite:///{place}/mlflow.db",
            "--artifacts-destination",
            str(place / "artifacts"),
        ]
        cls.log = cls.enterClassContext(open(place / "mlflow.log", "wb"))
        cls.server = subprocess.Popen(command, stdout=cls.log, stderr=cls.log, start_new_session=True)
        cls.addClassCleanup(cls._stop)
        while True:
            try:
                urllib.request.urlopen(f"{cls.uri}/health").close()
                return
            except OSError:
                if cls.server.poll() is not None:
                    raise AssertionError((place / "mlflow.log").read_text()) from None
                time.sleep(0.2)

    @classmethod
    def _stop(cls) -> None:
        # Its workers belong to its group.
        os.killpg(cls.server.pid, 15)
        cls.server.wait()

    def test_a_run_is_there_with_its_steps_its_report_and_its_model(self) -> None:
        run = sheaf.Job(ROOT / "examples/breast-cancer/job.yaml").run(quiet=True)
        logged = sheaf.mlflow.log(run, "tumours", uri=self.uri, register="tumours")
        mlflow.set_tracking_uri(self.uri)
        client = mlflow.MlflowClient()
        found = client.get_run(logged.run_id)
        self.assertEqual(found.info.status, "FINISHED")
        self.assertEqual(found.data.params["train.l2"], "0.001")
        self.assertEqual(found.data.metrics["test.auc"], run.metrics.test.auc)
        steps = client.get_metric_history(logged.run_id, "training.loss")
        self.assertEqual([step.value for step in steps], run.result.training.loss)
        self.assertEqual([file.path for file in client.list_artifacts(logged.run_id)], ["report.html"])
        rows = pd.read_csv(ROOT / "examples/breast-cancer/data/breast_cancer.csv").tail(7)
        wanted = run.model.predict(rows)
        for place in (logged.model_uri, f"runs:/{logged.run_id}/model", "models:/tumours/1"):
            pd.testing.assert_frame_equal(mlflow.pyfunc.load_model(place).predict(rows), wanted)
        # The experiment is there by now.
        again = sheaf.mlflow.log(run, "tumours", uri=self.uri, model=False)
        self.assertIsNone(again.model_uri)

    def test_what_is_no_server_is_said(self) -> None:
        run = sheaf.Run("none", sheaf.cluster("none"), {"name": "none", "phases": []})
        unset = mock.patch.dict(os.environ, {"MLFLOW_TRACKING_URI": ""})
        with unset, self.assertRaisesRegex(ValueError, "MLFLOW_TRACKING_URI"):
            sheaf.mlflow.log(run)


if __name__ == "__main__":
    unittest.main()
