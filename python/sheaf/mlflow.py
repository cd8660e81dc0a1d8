"""Runs in MLflow: parameters, metrics by step, the report and the model, by its REST interface.

>>> import sheaf.mlflow
>>> logged = sheaf.mlflow.log(run, experiment="churn", uri="http://127.0.0.1:5000")

No package of MLflow is needed to log. `mlflow.pyfunc.load_model(logged.model_uri)` gives back a model that scores
frames, where this package is installed.
"""

from __future__ import annotations

import atexit
import base64
import datetime
import json
import os
import platform
import shutil
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ._job import Run
from ._model import Model
from ._program import SheafError, call, call_json

_MOST_PARAMS, _MOST_METRICS, _LONGEST = 100, 1000, 6000


@dataclass(frozen=True)
class Logged:
    """Where a run stands in MLflow."""

    run_id: str
    """Its id there."""
    url: str
    """Its page."""
    model_uri: str | None
    """What `mlflow.pyfunc.load_model` takes."""


def log(
    run: Run,
    experiment: str | None = None,
    *,
    name: str | None = None,
    uri: str | None = None,
    model: bool = True,
    register: str | None = None,
) -> Logged:
    """Writes a run that has ended into an experiment of MLflow, which is made if it is not there.

    `uri` is the tracking server (`MLFLOW_TRACKING_URI`), `experiment` its experiment (`MLFLOW_EXPERIMENT_NAME`, or the
    job's name), `name` what the run is called there. `model=False` leaves the model out; `register` makes it a version
    of a registered model.
    """
    server = _Server(uri or os.environ.get("MLFLOW_TRACKING_URI") or "")
    result = run.result
    began = _began(result)
    experiment = experiment or os.environ.get("MLFLOW_EXPERIMENT_NAME") or str(result["name"])
    place = server.experiment(experiment)
    record = run.model.record if result.get("model") else {}
    tags = {
        "mlflow.source.type": "JOB",
        "mlflow.source.name": "sheaf",
        "sheaf.job": run.id,
        "sheaf.data": result.get("data"),
    }
    tags["sheaf.model"] = (result.get("model") or {}).get("sha256")
    made = server.call(
        "POST",
        "runs/create",
        experiment_id=place,
        run_name=name or str(result["name"]),
        start_time=began,
        tags=[{"key": key, "value": str(value)} for key, value in tags.items() if value],
    )["run"]["info"]
    run_id, folder = made["run_id"], made["artifact_uri"]
    ended = began + int(sum(phase["seconds"] for phase in result.get("phases") or []) * 1000)
    try:
        params = [{"key": key, "value": value[:_LONGEST]} for key, value in _params(record, result)]
        for first in range(0, len(params), _MOST_PARAMS):
            server.call("POST", "runs/log-batch", run_id=run_id, params=params[first : first + _MOST_PARAMS])
        metrics = [
            {"key": key, "value": value, "step": step, "timestamp": ended} for key, value, step in _metrics(result)
        ]
        for first in range(0, len(metrics), _MOST_METRICS):
            server.call("POST", "runs/log-batch", run_id=run_id, metrics=metrics[first : first + _MOST_METRICS])
        server.put(folder, "report.html", run.report().encode())
        kept = _log_model(server, run.model, place, run_id, folder, register) if model and record else None
    except BaseException:
        server.call("POST", "runs/update", run_id=run_id, status="FAILED", end_time=int(time.time() * 1000))
        raise
    status = "FINISHED" if result.get("state") == "succeeded" else "FAILED"
    server.call("POST", "runs/update", run_id=run_id, status=status, end_time=ended)
    return Logged(run_id, f"{server.uri}/#/experiments/{place}/runs/{run_id}", kept)


def _began(result: Mapping[str, Any]) -> int:
    """When the job began, in milliseconds since 1970: its `$now`, to the second."""
    now = ((result.get("params") or {}).get("now") or {}).get("timestamp")
    if not now:
        return int(time.time() * 1000)
    moment = datetime.datetime.strptime(str(now)[:19], "%Y-%m-%dT%H:%M:%S")
    return int(moment.replace(tzinfo=datetime.timezone.utc).timestamp() * 1000)


def _params(record: Mapping[str, Any], result: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """What the job was trained with, as `train.l2` and `split.test`; `params` of the job file by their names."""
    job = record.get("job") or {}
    train = job.get("train") or {}
    if train:
        yield "train.algorithm", str(train.get("algorithm"))
    sections = {"train": train.get("params") or {}, "split": job.get("split") or {}}
    for section, values in sections.items():
        yield from _flat(section, values)
    yield "seed", str(job.get("seed", 0))
    for name, value in (result.get("params") or {}).items():
        if name != "now":
            yield f"params.{name}", str(next(iter(value.values())) if isinstance(value, Mapping) else value)
    steps = [step.get("id") for step in job.get("features") or []]
    if steps:
        yield "features", ", ".join(map(str, steps))


def _flat(path: str, value: Any) -> Iterator[tuple[str, str]]:
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from _flat(f"{path}.{key}", inner)
    elif value is not None:
        yield path, value if isinstance(value, str) else json.dumps(value)


def _metrics(result: Mapping[str, Any]) -> Iterator[tuple[str, float, int]]:
    """Metrics by segment, and what training tells of each step."""
    for segment, metrics in (result.get("metrics") or {}).items():
        for key, value in metrics.items():
            if value is not None:
                yield f"{segment}.{key}", float(value), 0
    for key, values in (result.get("training") or {}).items():
        if isinstance(values, list) and all(isinstance(value, (int, float)) for value in values):
            for step, value in enumerate(values):
                yield f"training.{key}", float(value), step


def _log_model(server: _Server, model: Model, experiment: str, run_id: str, folder: str, register: str | None) -> str:
    """Uploads the model so that MLflow lists and loads it."""
    try:
        made = server.call("POST", "logged-models", experiment_id=experiment, name="model", source_run_id=run_id)
        info = made["model"]["info"]
        model_id, place, uri = info["model_id"], info["artifact_uri"], f"models:/{info['model_id']}"
    except _Absent:  # Before version 3 a model is a folder of its run.
        model_id, place, uri = None, f"{folder}/model", f"runs:/{run_id}/model"
    with tempfile.TemporaryDirectory(prefix="sheaf-mlflow-") as own:
        file = Path(own) / "model.sheaf"
        call(["models", "export", model.reference, "--format", "sheaf", "--out", str(file), "--store", model.store])
        server.put(place, "model.sheaf", file.read_bytes())
    python = platform.python_version()
    described = {
        "artifact_path": place if model_id else "model",
        "flavors": {
            "python_function": {
                "loader_module": "sheaf.mlflow",
                "data": "model.sheaf",
                "python_version": python,
                "env": {"virtualenv": "python_env.yaml"},
            }
        },
        "model_id": model_id,
        "model_uuid": model.record["sha256"][:32],
        "run_id": run_id,
        "utc_time_created": time.strftime("%Y-%m-%d %H:%M:%S.000000", time.gmtime()),
    }
    environment = {"python": python, "build_dependencies": ["pip"], "dependencies": ["-r requirements.txt"]}
    server.put(place, "python_env.yaml", json.dumps(environment).encode())
    server.put(place, "requirements.txt", b"sheaf\nmlflow\npandas\n")
    # JSON is YAML.
    server.put(place, "MLmodel", json.dumps(described, indent=2).encode())
    if model_id:
        server.call("PATCH", f"logged-models/{model_id}", model_id=model_id, status="LOGGED_MODEL_READY")
        server.call("POST", "runs/outputs", run_id=run_id, models=[{"model_id": model_id, "step": 0}])
    else:
        server.call("POST", "runs/log-model", run_id=run_id, model_json=json.dumps(described))
    if register:
        try:
            server.call("POST", "registered-models/create", name=register)
        except SheafError as error:
            if "RESOURCE_ALREADY_EXISTS" not in str(error):
                raise
        of = {"model_id": model_id} if model_id else {}
        server.call(
            "POST", "model-versions/create", name=register, source=uri if model_id else place, run_id=run_id, **of
        )
    return uri


class _Absent(SheafError):
    """The server has no such route or thing."""


class _Server:
    """A tracking server."""

    def __init__(self, uri: str) -> None:
        if not uri.startswith(("http://", "https://")):
            said = f"`{uri}` is no tracking server" if uri else "no tracking server is named"
            raise ValueError(
                f'{said}: give uri="http://HOST:5000" or set MLFLOW_TRACKING_URI; `mlflow server` starts one'
            )
        self.uri = uri.rstrip("/")
        self._headers = {}
        user, token = os.environ.get("MLFLOW_TRACKING_USERNAME"), os.environ.get("MLFLOW_TRACKING_TOKEN")
        if user:
            secret = f"{user}:{os.environ.get('MLFLOW_TRACKING_PASSWORD', '')}"
            self._headers["Authorization"] = "Basic " + base64.b64encode(secret.encode()).decode()
        elif token:
            self._headers["Authorization"] = f"Bearer {token}"

    def call(self, method: str, route: str, **fields: Any) -> dict[str, Any]:
        """Calls a route of the REST interface."""
        url, body = f"{self.uri}/api/2.0/mlflow/{route}", None
        if method == "GET":
            url += "?" + urllib.parse.urlencode(fields)
        else:
            body = json.dumps(fields).encode()
        text = self._send(method, url, body, "application/json")
        found: dict[str, Any] = json.loads(text or b"{}")
        return found

    def experiment(self, name: str) -> str:
        """The id of an experiment, made if it is not there."""
        try:
            found = self.call("GET", "experiments/get-by-name", experiment_name=name)["experiment"]
        except _Absent:
            return str(self.call("POST", "experiments/create", name=name)["experiment_id"])
        if found.get("lifecycle_stage") == "deleted":
            raise SheafError(f"the experiment `{name}` was deleted in MLflow: restore it there, or name another one")
        return str(found["experiment_id"])

    def put(self, place: str, name: str, content: bytes) -> None:
        """Writes an artifact where the server says that a run or model keeps its own."""
        parts = urllib.parse.urlsplit(place)
        if parts.scheme in ("", "file"):
            file = Path(urllib.request.url2pathname(parts.path)) / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
            return
        if parts.scheme != "mlflow-artifacts":
            raise SheafError(
                f"the experiment keeps artifacts at {place}, which only MLflow's own client writes: "
                "start the server with --serve-artifacts (its default)"
            )
        # `mlflow-artifacts://HOST/…` names another server.
        base = f"{self.uri.partition('://')[0]}://{parts.netloc}" if parts.netloc else self.uri
        path = urllib.parse.quote(f"{parts.path.strip('/')}/{name}")
        self._send("PUT", f"{base}/api/2.0/mlflow-artifacts/artifacts/{path}", content, "application/octet-stream")

    def _send(self, method: str, url: str, body: bytes | None, kind: str) -> bytes:
        request = urllib.request.Request(url, body, {**self._headers, "Content-Type": kind}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=120) as answer:
                text: bytes = answer.read()
                return text
        except urllib.error.HTTPError as error:
            said = error.read().decode("utf-8", "replace")
            kind_of = _Absent if error.code == 404 else SheafError
            raise kind_of(f"MLflow refuses {method} {url}: {error.code} {said[:500]}") from None
        except urllib.error.URLError as error:
            raise SheafError(f"MLflow cannot be reached at {self.uri}: {error.reason}") from None


class _Loaded:
    """A model as MLflow calls it."""

    def __init__(self, file: str) -> None:
        place = tempfile.mkdtemp(prefix="sheaf-mlflow-")
        atexit.register(shutil.rmtree, place, True)
        taken = call_json(["models", "import", file, "--store", place])
        self._model = Model(f"{taken['name']}@{taken['version']}", place)

    def predict(self, model_input: Any, params: dict[str, Any] | None = None) -> Any:
        """Scores a frame: rows of the model's table, or prepared ones where it has several tables."""
        tables = [table for table in self._model.record["job"].get("tables") or [] if not table.get("sql")]
        return self._model.predict(model_input, prepared=len(tables) != 1 or None)


def _load_pyfunc(path: str) -> _Loaded:
    """What `mlflow.pyfunc.load_model` calls."""
    return _Loaded(path)
