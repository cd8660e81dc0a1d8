"""Snapshots of Python code: the model hash, export and import, trust, serving, garbage collection and hub downloads."""

import json
import os
import shutil
import sys
import time
from unittest import mock

import numpy as np
import pandas as pd
import pyarrow as pa
import requests
from mock_server import mock_server
from onnx import TensorProto, helper
from PIL import Image
from program import Case, stream
from standing_cluster import StandingCluster, wait_for

ROWS = pd.DataFrame({"id": range(60), "x": np.linspace(-3, 3, 60)}).assign(y=lambda rows: 2 * rows.x**2 + 1)
CODE = """\
from pathlib import Path

Path({folder!r}, "ran").touch()
assert not Path({folder!r}, "broken").exists(), "the module is broken"


def square(x: float) -> float:
    return x ** int(Path(__file__).with_name("power.txt").read_text())
"""
JOB = {
    "python": {"code": "src"},
    "functions": {"squared": {"call": "shapes:square", "returns": "float64"}},
    "tables": {"rows": "rows.parquet"},
    "prepare": "SELECT id, y, squared(x) AS z FROM rows",
    "columns": {"target": "y", "key": "id"},
    "train": {"algorithm": "linear_regression", "l2": 0},
    "publish": {"alias": "production"},
}
TABLE = "--table rows=rows.parquet"


class ShippedCodeCase(Case):
    def setUp(self):
        # Every test gets its own directory and store.
        self.setUpClass()
        self.enterContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=sys.executable))
        self.marker = self.folder / "ran"
        self.write_file("src/shapes.py", CODE.format(folder=str(self.folder)))
        self.write_file("src/power.txt", "2")
        ROWS.to_parquet(self.folder / "rows.parquet")
        self.write("m", **JOB)

    def write_file(self, name, text):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def run_job(self, options=""):
        return self.ask(f"run m.yaml --workers 1 {options}")["model"]["sha256"]

    def assert_fails(self, line, message, code=2):
        self.assertIn(message, self.sheaf(line, codes=(code,), given=stream(ROWS)).stderr.decode(), line)

    def assert_scores(self, line):
        shutil.rmtree(self.folder / "scores", ignore_errors=True)
        self.sheaf(line)
        scores = pd.read_parquet(self.folder / "scores").sort_values("id")
        np.testing.assert_allclose(scores.prediction, ROWS.y, atol=1e-4)

    def clean(self, options=""):
        time.sleep(0.05)
        self.sheaf(f"store clean --min-age 1ms --keep-jobs 1ms {options}")


class ShippedCode(ShippedCodeCase):
    def test_hash_depends_only_on_the_names_and_contents_of_the_code_in_full_tier(self):
        original = self.run_job()
        shutil.copytree(self.folder / "src", self.folder / "moved", copy_function=shutil.copyfile)
        for name in [".env", ".git/HEAD", "__pycache__/a.pyc", "env/pyvenv.cfg", "env/lib/a.py", "notes.ipynb"]:
            self.write_file(f"moved/{name}", "ignored")
        self.assertEqual(self.run_job("--set python.code=moved --set python.timeout=5m"), original)
        self.write_file("src/power.txt", "2\n")
        self.assertNotEqual(self.run_job(), original)

    def test_model_needs_only_the_store_and_gc_follows_it_in_full_tier(self):
        self.run_job()
        self.write_file("src/power.txt", "2\n")
        self.run_job()
        self.write_file("src/power.txt", "2\n\n")
        self.run_job()
        shown = [self.ask(f"models show m@{version}")["python"] for version in (1, 3)]
        self.assertEqual(shown[1]["packages"]["pyarrow"], pa.__version__)
        shutil.rmtree(self.folder / "src")
        self.clean("--keep-versions 1")
        bundles = [self.folder / f".sheaf/objects/{python['code_sha256']}.json" for python in shown]
        self.assertEqual([bundle.exists() for bundle in bundles], [False, True])
        self.assert_scores(f"predict m {TABLE} --to scores")
        self.write("use", model="m@latest", predict={"to": "scores"})
        self.assert_scores("run use.yaml --workers 1")
        self.assertTrue(self.ask("models reproduce m --workers 1")["same"])

    def test_imported_code_runs_only_with_the_flag(self):
        self.run_job()
        self.marker.unlink()
        self.assert_fails("models export m --out m.onnx", "runs Python code", code=1)
        self.sheaf("models export m --format sheaf --out m.sheaf")
        shutil.rmtree(self.folder / ".sheaf")
        self.sheaf("models import m.sheaf")
        self.sheaf("models promote m@1")
        self.assertTrue(self.ask("models show m")["has_imported_code"])
        self.write("use", model="m@1", predict={"to": "scores"})
        self.write("m", **JOB, evaluate={"limits": {"train.rmse": {"not_above": "production"}}})
        for line in [
            f"predict m {TABLE} --to scores",
            f"predict m {TABLE} --to scores --workers 1",
            "predict m --table rows=- --to -",
            f"monitor m {TABLE}",
            f"models compare m {TABLE}",
            "models reproduce m",
            "run use.yaml",
            "run m.yaml",
            "serve m --listen 127.0.0.1:0",
        ]:
            self.assert_fails(line, "--allow-python")
        self.assertFalse(self.marker.exists())
        self.assert_scores(f"predict m {TABLE} --to scores --allow-python")
        self.sheaf(f"models compare m {TABLE} --allow-python")
        piped = self.sheaf("predict m --table rows=- --to - --allow-python", given=stream(ROWS)).stdout
        np.testing.assert_allclose(pa.ipc.open_stream(piped).read_pandas().prediction, ROWS.y, atol=1e-4)

    def test_plan_runs_no_code_and_previews_do(self):
        self.sheaf("plan m.yaml")
        self.assertFalse(self.marker.exists())
        self.assertIn(b"z", self.sheaf("data head m.yaml --after prepare").stdout)
        self.assertTrue(self.marker.exists())
        self.assertEqual(self.ask("data profile m.yaml")["rows"], len(ROWS))

    def test_unusable_files_are_rejected_before_the_job_starts(self):
        self.assert_fails("run m.yaml --set python.code=absent", "absent")
        self.assert_fails("run m.yaml --set python.lock=requirements.txt", "uv lock")
        self.write_file("uv.lock", "")
        self.assert_fails("run m.yaml --set python.lock=uv.lock", "pyproject.toml not found")
        with (self.folder / "src/large.bin").open("wb") as file:
            file.truncate(65 << 20)
        self.assert_fails("run m.yaml", "large.bin")

    def test_server_switches_only_to_code_that_loads_in_full_tier(self):
        def find_served_version():
            answer = requests.post(f"{url}/invocations", json={"dataframe_records": [{"x": 2.0}]}, timeout=120)
            self.assertEqual(answer.status_code, 200, answer.text)
            return answer.headers["sheaf-model"]

        self.run_job()
        self.write_file("src/power.txt", "4")
        self.run_job("--set publish.alias=candidate")
        self.assert_fails("serve m --listen 127.0.0.1:0 --allow-python=other", "--allow-python")
        with self.served("m@production --allow-python --threads 2") as url:
            self.write_file("broken", "")
            self.sheaf("models promote m@2")
            wait_for(lambda: "the module is broken" in (self.folder / "serve.log").read_text(), "a failed reload", 120)
            self.assertEqual(find_served_version(), "m@1")
            (self.folder / "broken").unlink()
            wait_for(lambda: find_served_version() == "m@2", "the new version", 120)

    def test_waiting_jobs_retries_and_triggers_keep_their_snapshots_in_full_tier(self):
        with StandingCluster(self.folder) as cluster:
            self.write_file("jobs/m.yaml", (self.folder / "m.yaml").read_text())
            self.assertIn("--allow-root", cluster.run("submit jobs/m.yaml --set python.code=../src", code=2).stderr)
            job = cluster.submit("m.yaml")
            self.write_file("src/power.txt", "4")
            cluster.run("triggers add next m.yaml --after m --set name=triggered")
            shutil.rmtree(self.folder / "src")
            for document in (cluster.root / "store/objects").glob("*.json"):
                os.utime(document, (0, 0))
            self.clean(f"--store {cluster.root / 'store'}")
            cluster.run(f"jobs cancel {job} --wait")
            cluster.add_worker()
            cluster.finish(cluster.ask(f"jobs retry {job}")["job"])
            cluster.wait_until(lambda: len(cluster.ask("models list --remote")) == 2, "the triggered job")

    def test_hub_models_are_cached_and_hashed_by_content(self):
        pixels = helper.make_tensor_value_info("pixels", TensorProto.FLOAT, [1, 3, 8, 8])
        features = helper.make_tensor_value_info("features", TensorProto.FLOAT, [1, 3])
        mean = helper.make_node("ReduceMean", ["pixels"], ["features"], axes=[2, 3], keepdims=0)
        graph = helper.make_graph([mean], "mean", [pixels], [features])
        model = helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)]).SerializeToString()
        listing = {"sha": "a" * 40, "siblings": [{"rfilename": "onnx/model.onnx"}, {"rfilename": "README.md"}]}
        files = {
            "/api/models/acme/mean/revision/v1": json.dumps(listing).encode(),
            f"/acme/mean/resolve/{'a' * 40}/onnx/model.onnx": model,
        }

        busy_replies = []

        def respond(request):
            if busy_replies:
                return busy_replies.pop(), {"retry-after": 0}, b""
            return (200, {}, files[request.path]) if request.path in files else (404, {}, b"")

        def write_job(source):
            self.write(
                "m",
                tables={"photos": {"path": "photos", "format": "files"}},
                prepare="SELECT bytes FROM photos",
                features=[{"embed_image": {"columns": "bytes", "model": source}}],
                train={"algorithm": "kmeans", "k": 2},
            )

        (self.folder / "photos").mkdir()
        for index in range(8):
            Image.new("RGB", (8, 8), (30 * index, 9 * index, index)).save(self.folder / f"photos/{index}.png")
        with mock_server(respond) as (url, received):
            cache = str(self.folder / "cache")
            os.environ.update(HF_ENDPOINT=url, HF_TOKEN="test", HF_HUB_OFFLINE="0", XDG_CACHE_HOME=cache)
            os.environ.update(NO_PROXY="127.0.0.1")
            write_job("acme/mean@v1")
            from_hub = self.run_job()
            self.sheaf("plan m.yaml")
            write_job("src/mistyped")
            self.assert_fails("plan m.yaml", "not found")
            self.assertEqual([request.path for request in received], [*files, next(iter(files))])
            self.assertEqual(received[0].headers["authorization"], "Bearer test")
            write_job("acme/mean@v1")
            busy_replies += [429, 503]
            self.assertNotIn(b"cached revision", self.sheaf("plan m.yaml").stderr)
            busy_replies += [429] * 4
            self.assertIn(b"cached revision", self.sheaf("plan m.yaml").stderr)
            self.write_file("login/token", "saved\n")
            del os.environ["HF_TOKEN"]
            os.environ["HF_TOKEN_PATH"] = str(self.folder / "login/token")
            self.sheaf("plan m.yaml")
            self.assertEqual(received[-1].headers["authorization"], "Bearer saved")
            write_job("acme/absent")
            self.assert_fails("plan m.yaml", "HF_TOKEN")
            received.clear()
            os.environ["HF_HUB_OFFLINE"] = "1"
            write_job("acme/mean@v1")
            self.sheaf("plan m.yaml")
            self.assertEqual(received, [])
        (self.folder / "local.onnx").write_bytes(model)
        write_job("local.onnx")
        self.assertEqual(self.run_job(), from_hub)
