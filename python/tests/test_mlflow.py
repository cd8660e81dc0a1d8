"""Logging of runs and models to a real MLflow server on loopback."""

from __future__ import annotations

import http.server
import os
import socket
import subprocess
import sys
import threading
import time
import unittest
import urllib.error
import urllib.request
from pathlib import Path
from unittest import mock

# MLflow would send telemetry from a thread that changes the environment.
os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
# The server would start nine more Python processes for background jobs.
os.environ["MLFLOW_SERVER_ENABLE_JOB_EXECUTION"] = "false"

import mlflow
import numpy as np
import pandas as pd
from package_case import Case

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
        # The server's workers are in its process group.
        os.killpg(cls.server.pid, 15)
        cls.server.wait()

    def test_a_run_is_logged_with_its_metric_history_report_and_model(self) -> None:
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
        # The experiment already exists this time.
        again = sheaf.mlflow.log(run, "tumours", uri=self.uri, model=False)
        self.assertIsNone(again.model_uri)

    def test_keys_signature_and_requirements_through_an_unreliable_proxy(self) -> None:
        random = np.random.default_rng(3)
        rows = pd.DataFrame({"age": random.integers(18, 70, 120), "town": random.choice(["a", "b"], 120)})
        rows["children"] = pd.array(random.choice([0, 1, 2, None], 120), dtype="Int64")
        rows["seen"] = pd.date_range("2026-01-01", periods=120, tz="Europe/Berlin")
        rows["income"] = np.where(rows.age + random.normal(0, 9, 120) > 45, ">50K", "<=50K")
        run = sheaf.Job(
            tables={"people": rows},
            prepare="SELECT age, town, children, extract(month FROM seen) AS month, income FROM people",
            columns={"target": "income", "positive": ">50K"},
            train={"algorithm": "decision_tree", "task": "binary", "class_weight": {">50K": 2, "<=50K": 3}},
            evaluate={"metrics": ["auc", "lift@10"]},
        ).run(quiet=True)
        uri, failures = self.unreliable_proxy([429, 503, None, None, 502])
        with mock.patch.dict(os.environ, {"MLFLOW_HTTP_REQUEST_BACKOFF_FACTOR": "0.01"}):
            logged = sheaf.mlflow.log(run, "incomes", uri=uri)
        self.assertEqual(failures, [])

        mlflow.set_tracking_uri(self.uri)
        found = mlflow.get_run(logged.run_id)
        self.assertEqual(found.info.status, "FINISHED")
        self.assertEqual(found.data.metrics["train.lift_at_10"], run.metrics.train["lift@10"])
        self.assertEqual([found.data.params[f"train.class_weight.{key}"] for key in ("gt_50K", "le_50K")], ["2", "3"])
        folder = Path(mlflow.artifacts.download_artifacts(logged.model_uri, dst_path="downloaded"))
        self.assertNotIn("sheaf", (folder / "requirements.txt").read_text())
        # An isolated interpreter ignores PYTHONPATH, so it finds only the package that was logged with the model.
        script = f"import mlflow; mlflow.pyfunc.load_model({str(folder)!r}); import sheaf; print(sheaf.__file__)"
        printed = subprocess.run([sys.executable, "-I", "-c", script], capture_output=True, text=True, check=True)
        self.assertIn("code/sheaf/__init__.py", printed.stdout)
        loaded = mlflow.pyfunc.load_model(str(folder))
        self.assertEqual(loaded.metadata.signature.inputs.required_input_names(), ["age", "town", "children"])
        self.assertEqual(loaded.metadata.signature.outputs.input_names(), ["prediction", "probability"])
        new = rows.drop(columns="income").astype({"children": float}).iloc[::-5]
        pd.testing.assert_frame_equal(loaded.predict(new), run.model.predict(new))

        # The experiment is rejected before a run exists, and without a request to its artifact store.
        experiment = mlflow.create_experiment("remote", artifact_location="s3://bucket/runs")
        with self.assertRaisesRegex(sheaf.SheafError, "s3://bucket/runs"):
            sheaf.mlflow.log(run, "remote", uri=self.uri)
        self.assertEqual(mlflow.MlflowClient().search_runs([experiment]), [])

    def unreliable_proxy(self, statuses: list[int | None]) -> tuple[str, list[int | None]]:
        """Starts a proxy for the server that answers its first requests with `statuses`; `None` forwards one."""
        target = self.uri

        class Handler(http.server.BaseHTTPRequestHandler):
            def forward(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                status, answer = statuses.pop(0) if statuses else None, b""
                if status is None:
                    headers = {"Content-Type": self.headers["Content-Type"]}
                    request = urllib.request.Request(target + self.path, body or None, headers, method=self.command)
                    try:
                        response = urllib.request.urlopen(request)
                    except urllib.error.HTTPError as error:
                        response = error
                    with response:
                        status, answer = response.status, response.read()
                self.send_response(status)
                self.end_headers()
                self.wfile.write(answer)

            do_GET = do_POST = do_PUT = do_PATCH = forward

            def log_message(self, *_: object) -> None:
                pass

        proxy = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        self.addCleanup(proxy.shutdown)
        return f"http://127.0.0.1:{proxy.server_port}", statuses

    def test_keys_are_valid_and_distinct(self) -> None:
        keys = [
            "w.a?",
            "w.a!",
            "w.a_",
            "w.a/b",
            "w.a//b",
            "w./..",
            "w.c/",
            "w.größe",
            "w." + "x" * 300,
            "w." + "x" * 301,
        ]
        valid = sheaf.mlflow._valid_keys(keys)
        self.assertEqual((len(set(valid.values())), valid["w.a_"], valid["w.a/b"]), (len(keys), "w.a_", "w.a/b"))
        client = mlflow.MlflowClient(self.uri)
        run_id = client.create_run("0").info.run_id
        client.log_batch(run_id, params=[mlflow.entities.Param(key, "1") for key in valid.values()])
        self.assertEqual(set(client.get_run(run_id).data.params), set(valid.values()))

    def test_a_missing_tracking_uri_is_reported(self) -> None:
        run = sheaf.Run("none", sheaf.cluster("none"), {"name": "none", "phases": []})
        unset = mock.patch.dict(os.environ, {"MLFLOW_TRACKING_URI": ""})
        with unset, self.assertRaisesRegex(ValueError, "MLFLOW_TRACKING_URI"):
            sheaf.mlflow.log(run)


if __name__ == "__main__":
    unittest.main()
