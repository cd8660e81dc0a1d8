"""Connects PySpark in this process to Sheaf, for a notebook or for a script."""

from __future__ import annotations

import argparse
import functools
import os
import runpy
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyspark
from pyspark.sql import SparkSession
from pyspark.sql.connect.client import SparkConnectClient
from pyspark.sql.connect.session import SparkSession as ConnectSession

from .._cluster import Cluster, cluster
from ._actions import attach_origin
from ._added_files import add_file, add_module
from ._classic import install_classic_api, wrap
from ._deployment import Deployment, add_setting_arguments, join_java_options
from ._errors import SparkError
from ._server import Server

_IGNORED_OPTIONS = (
    "--master",
    "--deploy-mode",
    "--driver-memory",
    "--driver-cores",
    "--executor-memory",
    "--executor-cores",
    "--num-executors",
    "--total-executor-cores",
    "--queue",
    "--repositories",
    "--exclude-packages",
)

_deployment = Deployment()


@functools.cache
def _add_files(key: str, paths: str) -> None:
    """Adds the files of a setting once, because the script may change the working directory afterwards."""
    for path in filter(None, map(str.strip, paths.split(","))):
        if key == "spark.files":
            add_file(path)
        else:
            add_module(path)


def _apply_options(apply: Callable[..., None], builder: Any, session: Any) -> None:
    """Puts the deployment's settings below a builder's. A script may have changed the environment since its launch."""
    server = _start_server()
    if builder._options.get("spark.remote", server.url) == server.url:
        server.defaults = _deployment.read_settings()
        startup = vars(session).setdefault("_startup_settings", {})
        known = vars(session).setdefault("_deployed_settings", {})
        if changed := {key: value for key, value in server.defaults.items() - known.items() if key not in startup}:
            session.conf._set_all(changed, silent=False)
            known |= changed
        startup |= {key: value for key, value in builder._options.items() if key != "spark.remote"}
        for key in ("spark.files", "spark.submit.pyFiles"):
            _add_files(key, (server.defaults | startup).get(key, ""))
    apply(builder, session)


def _create_sibling(create: Callable[..., Any], session: Any) -> Any:
    """Gives `newSession()` the settings of the builder, as in classic Spark."""
    sibling = create(session)
    if type(sibling) is ConnectSession:  # PySpark 4.3 bypasses the constructor, which adds the classic type.
        sibling.__class__ = type(session)
    sibling._startup_settings = dict(vars(session).get("_startup_settings", {}))
    sibling.conf._set_all(sibling._startup_settings, silent=False)
    return sibling


def _export_address(server: Server) -> None:
    os.environ |= {"SPARK_REMOTE": server.url, "SPARK_CONNECT_MODE_ENABLED": "1"}


@functools.cache
def _start_server() -> Server:
    server = Server()
    _export_address(server)
    install_classic_api(server)
    wrap(ConnectSession.Builder, "_apply_options", _apply_options)
    for kind in ("execute_plan", "analyze_plan"):
        wrap(SparkConnectClient, f"_{kind}_request_with_metadata", attach_origin)
    if not hasattr(ConnectSession, "newSession"):
        # PySpark has it from 4.3 on.
        session_type: Any = ConnectSession
        session_type.newSession = lambda _: ConnectSession(server.url)
    wrap(ConnectSession, "newSession", _create_sibling)
    return server


def connect(on: Cluster | None) -> SparkSession:
    """Starts the server if necessary, and returns the active session or a new one."""
    server = _start_server()
    # The caller may have restored the environment since the first session.
    _export_address(server)
    if SparkSession.getActiveSession() is None:
        server.cluster = on
    elif on is not None and on is not server.cluster:
        raise ValueError("a Spark session is running on another cluster; call its stop() first")
    return SparkSession.builder.getOrCreate()


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("sheaf spark-submit", allow_abbrev=False)
    for option in ("--context", "--addr", "--api-token-file", "--tls-ca", "--namespace", "--memory", "--name"):
        parser.add_argument(option)
    for option in ("--workers", "--threads"):
        parser.add_argument(option, type=int)
    add_setting_arguments(parser)
    parser.add_argument("--verbose", "-v", "--supervise", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument(*_IGNORED_OPTIONS, help=argparse.SUPPRESS)
    parser.add_argument("script", type=Path)
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args(join_java_options(sys.argv[1:]))
    if options.script.suffix == ".jar" or not options.script.is_file():
        parser.error(f"{options.script} is not a Python file")
    if options.name:
        options.conf.append(["spark.app.name", options.name])
    names = ("context", "api_token_file", "tls_ca", "namespace", "workers", "memory", "threads")
    try:
        options.cluster = cluster(address=options.addr, **{name: getattr(options, name) for name in names})
    except ValueError as error:
        parser.error(str(error))
    return options


def main() -> None:
    """Runs a script as `__main__`, and exits with its exit code."""
    options = _parse_arguments()
    _deployment.options = options
    _deployment.name = options.script.name
    try:
        connect(options.cluster)
    except (SparkError, OSError) as error:
        sys.exit(f"error: {error}")
    sys.argv = [str(options.script), *options.arguments]
    sys.path.insert(0, str(options.script.resolve().parent))
    try:
        runpy.run_path(sys.argv[0], run_name="__main__")
    except Exception as error:
        # The frames of the launcher and of PySpark's client would bury the user's call.
        report = traceback.TracebackException.from_exception(error)
        internal = (__file__, "<frozen runpy>", os.path.join(pyspark.__path__[0], "sql", "connect"))
        report.stack[:] = [frame for frame in report.stack if not frame.filename.startswith(internal)]
        sys.exit("".join(report.format()).rstrip())
