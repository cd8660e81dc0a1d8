"""The interpreter of the tests that need PyTorch, Keras or Transformers, and helpers that run code with it."""

import fcntl
import functools
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

REQUIREMENTS = Path(__file__).resolve().parents[1] / "requirements-deep-learning.in"
LOCK = REQUIREMENTS.with_suffix(".lock")
SOURCES = Path(__file__).resolve().with_name("user_networks")


@functools.cache
def find_interpreter():
    """Returns `$SHEAF_DEEP_PYTHON`, or else an interpreter that is installed once into the user's cache directory."""
    if interpreter := os.environ.get("SHEAF_DEEP_PYTHON"):
        return interpreter
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "sheaf-tests")
    cache.mkdir(parents=True, exist_ok=True)
    prefix = cache / hashlib.sha256(LOCK.read_bytes()).hexdigest()[:16]
    with (cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "complete").exists():
            shutil.rmtree(prefix, ignore_errors=True)
            install(prefix)
            (prefix / "complete").touch()
    return str(prefix / "bin/python")


def install(prefix):
    # PyPI's PyTorch depends on several gigabytes of CUDA libraries, so conda-forge's is preferred.
    if shutil.which("micromamba"):
        torch_version = re.search(r"^torch==(\S+)", LOCK.read_text(), re.MULTILINE)[1]
        create = ["micromamba", "create", "--yes", "--override-channels", "--channel", "conda-forge", "--prefix"]
        subprocess.run([*create, prefix, "python=3.12", "pip", f"pytorch-cpu={torch_version}"], check=True)
    else:
        subprocess.run([sys.executable, "-m", "venv", prefix], check=True)
    pip = [prefix / "bin/python", "-m", "pip", "install", "--quiet", "--no-cache-dir"]
    subprocess.run([*pip, "--requirement", REQUIREMENTS, "--constraint", LOCK], check=True)


def run_script(name, *arguments):
    """Runs a script of `user_networks` on one thread, and asserts that it succeeds."""
    environment = os.environ | {
        "PYTHONPATH": str(SOURCES.parents[2] / "crates/python-host/runner"),
        "KERAS_BACKEND": "tensorflow",
        **dict.fromkeys(["OMP_NUM_THREADS", "TF_NUM_INTRAOP_THREADS", "TF_NUM_INTEROP_THREADS"], "1"),
    }
    with tempfile.TemporaryDirectory() as directory:
        command = [find_interpreter(), "-B", SOURCES / name, *map(str, arguments)]
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
