"""Logs a run's parameters, metrics, report and model to an MLflow tracking server, through its REST API.

Logging does not require the `mlflow` package. To score DataFrames with the logged model, call
`mlflow.pyfunc.load_model(logged.model_uri)` in an environment where Sheaf is installed.

Examples
--------
>>> import sheaf.mlflow
>>> logged = sheaf.mlflow.log(run, experiment="churn", uri="http://127.0.0.1:5000")
"""

from __future__ import annotations

import contextlib
import datetime
import itertools
import json
import os
import platform
import posixpath
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ._job import Run
from ._model import EmbeddedModel, Model
from ._program import SheafError
from ._signature import infer_signature, takes_prepared_rows
from ._tracking import RouteNotFound, TrackingServer

_MAX_PARAMS_PER_BATCH, _MAX_METRICS_PER_BATCH, _MAX_VALUE_LENGTH = 100, 1000, 6000

_MAX_KEY_LENGTH = 240
"""MLflow allows 250 characters. The rest is left for a suffix that makes a key unique."""

_SYMBOL_NAMES = {"@": "_at_", "<=": "le_", ">=": "ge_", "<": "lt_", ">": "gt_", "=": "_eq_", "%": "pct", "+": "_plus"}
"""Replacements for symbols that MLflow does not allow in keys. All others become an underscore."""


@dataclass(frozen=True)
class LoggedRun:
    """A run that has been logged to MLflow. Each parameter is a read-only attribute.

    Parameters
    ----------
    run_id
        The ID of the run in MLflow.
    url
        The URL of the run in the MLflow UI.
    model_uri
        The URI to pass to `mlflow.pyfunc.load_model`, or `None` if no model was logged.
    """

    run_id: str
    url: str
    model_uri: str | None


Logged = LoggedRun
"""The former name of `LoggedRun`."""


def log(
    run: Run,
    experiment: str | None = None,
    *,
    name: str | None = None,
    uri: str | None = None,
    model: bool = True,
    register: str | None = None,
    signature: bool = True,
) -> LoggedRun:
    """Logs a finished run to an MLflow experiment, which is created if it does not exist.

    Parameters
    ----------
    run
        The result of `Job.run`.
    experiment
        The name of the experiment. The default is `MLFLOW_EXPERIMENT_NAME`, or else the name of the job.
    name
        The name of the run in MLflow. The default is the name of the job.
    uri
        The URL of the tracking server. The default is `MLFLOW_TRACKING_URI`.
    model
        Whether to log the model.
    register
        The name of a registered model in MLflow, to which the model is added as a new version.
    signature
        Whether to log the column types, which MLflow enforces when it scores.
    """
    server = TrackingServer(uri or os.environ.get("MLFLOW_TRACKING_URI") or "")
    result = run.result
    start_time = _start_time(result)
    if register and not (model and result.get("model")):
        raise ValueError(f"there is no model to register as `{register}`: the run has none, or model=False was passed")

    # Do all local work before creating the run, so that a local error does not leave a failed run on the server.
    record = run.model.record if result.get("model") else {}
    report = run.report().encode()
    files = _model_files(run.model) if model and record else None
    mlmodel = {"signature": infer_signature(run.model)} if files and signature else {}
    experiment = experiment or os.environ.get("MLFLOW_EXPERIMENT_NAME") or str(result["name"])
    experiment_id = server.experiment(experiment)
    tags = {
        "mlflow.source.type": "JOB",
        "mlflow.source.name": "sheaf",
        "sheaf.job": run.id,
        "sheaf.data": result.get("data"),
    }
    tags["sheaf.model"] = (result.get("model") or {}).get("sha256")
    created = server.call(
        "POST",
        "runs/create",
        experiment_id=experiment_id,
        run_name=name or str(result["name"]),
        start_time=start_time,
        tags=[{"key": key, "value": str(value)} for key, value in tags.items() if value],
    )["run"]["info"]
    run_id, folder = created["run_id"], created["artifact_uri"]
    end_time = start_time + int(sum(phase["seconds"] for phase in result.get("phases") or []) * 1000)
    try:
        settings, steps = dict(_params(record, result)), list(_metrics(result))
        params = [
            {"key": valid, "value": settings[key][:_MAX_VALUE_LENGTH]} for key, valid in _valid_keys(settings).items()
        ]
        for first in range(0, len(params), _MAX_PARAMS_PER_BATCH):
            server.call("POST", "runs/log-batch", run_id=run_id, params=params[first : first + _MAX_PARAMS_PER_BATCH])
        keys = _valid_keys(key for key, _, _ in steps)
        metrics = [
            {"key": keys[key], "value": value, "step": step, "timestamp": end_time} for key, value, step in steps
        ]
        for first in range(0, len(metrics), _MAX_METRICS_PER_BATCH):
            server.call(
                "POST", "runs/log-batch", run_id=run_id, metrics=metrics[first : first + _MAX_METRICS_PER_BATCH]
            )
        server.put(folder, "report.html", report)
        model_uri = None
        if files:
            model_uri = _log_model(server, created, files, mlmodel | {"model_uuid": record["sha256"][:32]}, register)
    except BaseException:
        # If the server is down this fails too, and the first error is the one to report.
        with contextlib.suppress(SheafError):
            server.call("POST", "runs/update", run_id=run_id, status="FAILED", end_time=int(time.time() * 1000))
        raise
    status = "FINISHED" if result.get("state") == "succeeded" else "FAILED"
    server.call("POST", "runs/update", run_id=run_id, status=status, end_time=end_time)
    return LoggedRun(run_id, f"{server.uri}/#/experiments/{experiment_id}/runs/{run_id}", model_uri)


def _valid_keys(keys: Iterable[str]) -> dict[str, str]:
    """Returns a distinct key that MLflow accepts for each key: `test.lift@10` becomes `test.lift_at_10`."""

    def sanitize(key: str) -> str:
        # MLflow also rejects keys that are not normalized paths.
        slash = "/" if posixpath.normpath(key) == key else ""
        return re.sub(rf"[<>]=|[^\w.: {slash}-]", lambda found: _SYMBOL_NAMES.get(found[0], "_"), key)[:_MAX_KEY_LENGTH]

    wanted = {key: sanitize(key) for key in keys}
    # Keys that are valid keep their names.
    valid = {key: key for key, name in wanted.items() if key == name}
    taken = set(valid)
    for key, name in wanted.items():
        if key not in valid:
            candidates = itertools.chain([name], (f"{name}_{number}" for number in itertools.count(2)))
            valid[key] = next(candidate for candidate in candidates if candidate not in taken)
            taken.add(valid[key])
    return valid


def _start_time(result: Mapping[str, Any]) -> int:
    """Returns the job's start time (its `$now` parameter, truncated to seconds) in milliseconds since the epoch."""
    now = ((result.get("params") or {}).get("now") or {}).get("timestamp")
    if not now:
        return int(time.time() * 1000)
    moment = datetime.datetime.strptime(str(now)[:19], "%Y-%m-%dT%H:%M:%S")
    return int(moment.replace(tzinfo=datetime.timezone.utc).timestamp() * 1000)


def _params(record: Mapping[str, Any], result: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yields the job's settings under keys such as `train.l2` and `split.test`, and its parameters as `params.NAME`."""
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
    """Yields the key, value and step of each data split's metrics and of the training history."""
    for split, metrics in (result.get("metrics") or {}).items():
        for key, value in metrics.items():
            if value is not None:
                yield f"{split}.{key}", float(value), 0
    for key, values in (result.get("training") or {}).items():
        if isinstance(values, list) and all(isinstance(value, (int, float)) for value in values):
            for step, value in enumerate(values):
                yield f"training.{key}", float(value), step


def _model_files(model: Model) -> dict[str, bytes]:
    """Returns the model, this package and the description of their environment, by file name."""
    python = platform.python_version()
    environment = {"python": python, "build_dependencies": ["pip"], "dependencies": ["-r requirements.txt"]}
    # The package is not published, so a requirement on its name would install whatever someone registers under it.
    sources = sorted(Path(__file__).parent.glob("*.py"))
    return {
        **{f"code/sheaf/{source.name}": source.read_bytes() for source in sources},
        "model.sheaf": model._exported(),
        "python_env.yaml": json.dumps(environment).encode(),
        "requirements.txt": b"mlflow\npandas\npyarrow>=17\n",
    }


def _log_model(
    server: TrackingServer,
    run: Mapping[str, Any],
    files: Mapping[str, bytes],
    entries: Mapping[str, Any],
    register: str | None,
) -> str:
    """Uploads a model so that MLflow lists and loads it. `entries` are added to its MLmodel file."""
    experiment, run_id, folder = run["experiment_id"], run["run_id"], run["artifact_uri"]
    try:
        created = server.call("POST", "logged-models", experiment_id=experiment, name="model", source_run_id=run_id)
        info = created["model"]["info"]
        model_id, location, uri = info["model_id"], info["artifact_uri"], f"models:/{info['model_id']}"
    except RouteNotFound:  # Before MLflow 3, a model is a directory in the artifacts of its run.
        model_id, location, uri = None, f"{folder}/model", f"runs:/{run_id}/model"
    for name, content in files.items():
        server.put(location, name, content)
    mlmodel = {
        "artifact_path": location if model_id else "model",
        "flavors": {
            "python_function": {
                "loader_module": "sheaf.mlflow",
                "data": "model.sheaf",
                "code": "code",
                "python_version": platform.python_version(),
                "env": {"virtualenv": "python_env.yaml"},
            }
        },
        "model_id": model_id,
        "run_id": run_id,
        "utc_time_created": time.strftime("%Y-%m-%d %H:%M:%S.000000", time.gmtime()),
        **entries,
    }
    # JSON is YAML.
    server.put(location, "MLmodel", json.dumps(mlmodel, indent=2).encode())
    if model_id:
        server.call("PATCH", f"logged-models/{model_id}", model_id=model_id, status="LOGGED_MODEL_READY")
        server.call("POST", "runs/outputs", run_id=run_id, models=[{"model_id": model_id, "step": 0}])
    else:
        server.call("POST", "runs/log-model", run_id=run_id, model_json=json.dumps(mlmodel))
    if register:
        server.create_if_absent("registered-models/create", register)
        model_fields = {"model_id": model_id} if model_id else {}
        server.call(
            "POST",
            "model-versions/create",
            name=register,
            source=uri if model_id else location,
            run_id=run_id,
            **model_fields,
        )
    return uri


class _PyfuncModel:
    """The wrapper that MLflow's `pyfunc` flavor calls."""

    def __init__(self, file: str) -> None:
        self._model = EmbeddedModel(Path(file).read_bytes())
        self._is_prepared = takes_prepared_rows(self._model)

    def predict(self, model_input: Any, params: dict[str, Any] | None = None) -> Any:
        """Scores rows of the model's input table, or prepared rows if the model reads several tables."""
        return self._model.predict(model_input, prepared=self._is_prepared)


def _load_pyfunc(path: str) -> _PyfuncModel:
    """Loads a logged model. `mlflow.pyfunc.load_model` calls this function by name."""
    return _PyfuncModel(path)
