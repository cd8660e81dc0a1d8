"""Creates the Python environments of the tests, with the versions that `requirements.lock` pins.

`python3 tests/python_environments.py TARGET_DIRECTORY NAME...` prints the interpreter of each named environment. If
`SHEAF_PYTHON` is set, that interpreter is checked and used instead, except for the environments from conda-forge.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

LOCK_FILE = Path(__file__).resolve().with_name("requirements.lock")
DEEP_LEARNING_LOCK_FILE = LOCK_FILE.with_name("requirements-deep-learning.lock")
TORCH_VERSION = re.findall(r"^torch==(\S+)", DEEP_LEARNING_LOCK_FILE.read_text(), re.MULTILINE)[0]
XGBOOST = "xgboost-cpu" if sys.platform == "linux" else "xgboost"
OLDER_CLIENTS = {"connect-40": "4.0.4", "connect-41": "4.1.3", "connect-42": "4.2.1"}
# The lock file has later versions, so it does not apply to these environments.
UNLOCKED = {*OLDER_CLIENTS, "delta_readers"}

PACKAGES = {
    **{name: f"pyspark-client=={version} pandas==2.3.*" for name, version in OLDER_CLIENTS.items()},
    # Reference implementations for exported models and for queries.
    "judges": "onnxruntime duckdb",
    # The libraries of a typical notebook, for testing the Python package, and maturin for building its wheel.
    "notebook": (
        "pyarrow pandas polars scikit-learn pyyaml lightgbm fairlearn mlflow nbclient jsonschema ipykernel maturin "
        f"deltalake duckdb onnxruntime skl2onnx tokenizers statsmodels clarabel lifelines openpyxl xlwt {XGBOOST} "
        "pyspark-client ibis-framework[duckdb]"
    ),
    # What `sheaf-ml[spark]` installs, and another reader for the files that it writes.
    "connect": "pyspark-client duckdb",
    # Large reference implementations, which only the full tier needs. Spark also needs Java.
    "spark": (
        "pyspark implicit pyarrow pandas polars scikit-learn statsmodels clarabel networkx gensim duckdb "
        "grpcio-status zstandard onnxruntime"
    ),
    # The tests of the web UI, which also need Chromium.
    "browser": "playwright jsonschema pandas pyarrow",
    # The tests of the providers. The mock of AWS uses the internals of these versions of moto and botocore.
    "cloud": "moto[ec2,s3,ssm]==5.2.7 boto3==1.45.11 botocore==1.45.11 flask flask-cors pyyaml requests",
    # The reference for Iceberg tables, a client that reads them, and the peers for requests to an object store.
    "iceberg": "pyiceberg[sql-sqlite,pyiceberg-core] fastavro boto3 pyspark-client deltalake polars",
    # DuckDB checks that its makers have signed the extension, which exists only for this version.
    "delta_readers": "duckdb==1.5.5 duckdb-extension-delta==1.5.5 deltalake==1.7.0 pyarrow",
    "hadoop": "numpy pandas pyarrow",
    "kubernetes": "numpy pyarrow pyyaml requests",
    "databases": "adbc-driver-postgresql adbc-driver-sqlite deltalake pyspark-client",
    "lightning": "lightning numpy pandas pyarrow requests safetensors",
}
# micromamba creates these environments, with packages from conda-forge.
CONDA_PACKAGES = {
    # DuckDB's library stands for the other ADBC drivers.
    "databases": "postgresql=17.10 libduckdb=1.5.1",
    # This PySpark contains the servers of Hadoop 2.7.3, which need Java. pip can no longer build it.
    "hadoop": "pyspark=2.4",
    # An S3 server with an Iceberg REST catalog.
    "iceberg": "seaweedfs=4.18",
    "kubernetes": "kubernetes-server=1.34 kubernetes-client=1.34 etcd",
    # PyPI's PyTorch depends on several gigabytes of CUDA libraries.
    "lightning": f"pytorch-cpu={TORCH_VERSION} torchvision=*=cpu*",
}
IMPORT_NAMES = {
    "grpcio-status": "grpc_status",
    "ibis-framework[duckdb]": "ibis",
    "pyspark-client": "pyspark",
    **{f"pyspark-client=={version}": "pyspark" for version in OLDER_CLIENTS.values()},
    "scikit-learn": "sklearn",
    "pyyaml": "yaml",
    "xgboost-cpu": "xgboost",
}


class SetupError(Exception):
    """An environment lacks packages, and they cannot be installed."""


def has_packages(python: Path, packages: list[str]) -> bool:
    script = "import sys, importlib.util as u; sys.exit(any(u.find_spec(name) is None for name in sys.argv[1:]))"
    modules = [IMPORT_NAMES.get(package, re.split(r"[\[=]", package)[0].replace("-", "_")) for package in packages]
    return subprocess.run([python, "-c", script, *modules], stdout=sys.stderr).returncode == 0


def run_setup_command(command: list[str | Path], requirement: str) -> None:
    if subprocess.run(command, stdout=sys.stderr).returncode != 0:
        raise SetupError(f"failed to create the tests' Python environment, which needs {requirement}")


def create_environment(prefix: Path, conda_packages: list[str]) -> None:
    if prefix.exists():
        shutil.rmtree(prefix)
    if conda_packages:
        create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
        run_setup_command([*create, "--prefix", prefix, "python=3.12", "pip", *conda_packages], "conda-forge")
    else:
        run_setup_command([sys.executable, "-m", "venv", prefix], "venv (Debian: python3-venv)")


def ensure_environment(target: Path, name: str) -> Path:
    """Returns the interpreter of an environment, which is replaced if its packages or the lock file have changed."""
    packages = PACKAGES[name].split()
    conda_packages = CONDA_PACKAGES.get(name, "").split()
    constraints = DEEP_LEARNING_LOCK_FILE if name == "lightning" else LOCK_FILE
    if not conda_packages and name not in UNLOCKED and (configured := os.environ.get("SHEAF_PYTHON")):
        if not has_packages(Path(configured), packages):
            raise SetupError(f"SHEAF_PYTHON is {configured}, which lacks one of {packages}")
        return Path(configured)
    target.mkdir(parents=True, exist_ok=True)
    venv = target / f"python-{name}"
    python = venv / "bin/python"
    stamp = venv / "installed.txt"
    expected_stamp = f"{packages + conda_packages}\n{constraints.read_text()}"
    with venv.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        is_current = stamp.exists() and stamp.read_text() == expected_stamp
        if is_current and python.exists() and has_packages(python, packages):
            return python
        create_environment(venv, conda_packages)
        # Only the modules that a test imports get compiled, on their first import.
        install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
        run_setup_command(
            [python, *install, *([] if name in UNLOCKED else [f"--constraint={constraints}"]), *packages],
            f"PyPI and Python 3.11 or later; or set SHEAF_PYTHON to an interpreter that has {packages}",
        )
        # The stamp is written last, so that an interrupted installation is repeated.
        stamp.write_text(expected_stamp)
    return python


if __name__ == "__main__":
    try:
        for name in sys.argv[2:]:
            print(ensure_environment(Path(sys.argv[1]), name))
    except SetupError as error:
        sys.exit(str(error))
