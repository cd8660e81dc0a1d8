"""Virtual environments that uv builds from a lock file, once per machine and namespace.

This is a handler, so that uv runs under the operator's wrapper and is stopped like any user code.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from .protocol import Reply, Request, UserError


def build(request: Request) -> Reply:
    """Returns the interpreter for the project in the first bundle. The argument is the namespace."""
    project = request.bundles[0]
    files = [(project / name).read_bytes() for name in ("uv.lock", "pyproject.toml")]
    identity = (request.arguments, files, os.path.realpath(sys.executable), sys.version, sysconfig.get_platform())
    directory = _open_cache() / hashlib.sha256(repr(identity).encode()).hexdigest()[:32]
    interpreter, marker = directory / "bin" / "python", directory / "complete"
    with open(directory.with_suffix(".lock"), "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (marker.exists() and interpreter.exists()):
            if directory.exists():
                shutil.rmtree(directory)
            _install(project, directory)
            marker.touch()
    return Reply(str(interpreter))


def _open_cache() -> Path:
    default = Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")) / "sheaf" / "python"
    cache = Path(os.environ.get("SHEAF_PYTHON_CACHE") or default)
    fix = "set SHEAF_PYTHON_CACHE to the absolute path of a private, writable directory"
    if not cache.is_absolute():
        raise UserError(f"cannot keep Python environments in {cache}; {fix}")
    try:
        cache.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise UserError(f"cannot create {cache}: {error.strerror}; {fix}") from None
    if cache.stat().st_uid not in (0, os.geteuid()) or cache.stat().st_mode & 0o002:
        raise UserError(f"other users can change the Python environments in {cache}; {fix}")
    return cache


def _install(project: Path, directory: Path) -> None:
    uv = shutil.which("uv") or shutil.which("uv", path=os.path.dirname(sys.executable))
    if uv is None:
        raise UserError(f"`python.lock` needs uv on PATH or beside {sys.executable}; install it with `pip install uv`")
    print(f"installing the packages of uv.lock into {directory}", flush=True)
    command = [uv, "sync", "--frozen", "--no-build", "--no-dev", "--no-install-project", "--python", sys.executable]
    variables = {"UV_CACHE_DIR": str(directory.parent / "uv"), **os.environ, "UV_PROJECT_ENVIRONMENT": str(directory)}
    done = subprocess.run(command, cwd=project, env=variables, capture_output=True, text=True, errors="replace")
    if done.returncode:
        raise UserError(f"`uv sync` failed; every package needs a wheel for {sys.executable}:\n{done.stderr.strip()}")
