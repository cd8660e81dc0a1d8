"""Compares the CPU time of Python SQL functions with that of Spark's pandas UDFs.

    python bench/python/functions.py --program target/optimized/sheaf [--rows 10000000]

Both systems run the same pandas function on two workers of one thread, from Parquet to Parquet, and both outputs are
compared with plain pandas. A run on 1,000 rows measures the startup. Needs pandas, pyarrow, psutil, pyspark and Java.
"""

import argparse
import contextlib
import inspect
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd
import psutil

STARTUP_ROWS = 1000


def distance(x: pd.Series, y: pd.Series) -> pd.Series:
    return (x * x + y * y) ** 0.5


def digits(contact: pd.Series) -> pd.Series:
    return contact.str.replace(r"\D", "", regex=True)


# Each function with its return type in Sheaf and in Spark.
FUNCTIONS = {"distance": (distance, "float64", "double"), "digits": (digits, "utf8", "string")}


def list_inputs(name: str) -> list[str]:
    return list(inspect.signature(FUNCTIONS[name][0]).parameters)


def build_query(name: str) -> str:
    return f"SELECT id, {name}({', '.join(list_inputs(name))}) AS result FROM events"


def run_spark(name: str) -> None:
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
    from pyspark.sql.functions import pandas_udf
    from spark import session

    with session("functions", 1024) as spark:
        spark.udf.register(name, pandas_udf(FUNCTIONS[name][0], FUNCTIONS[name][2]))
        spark.read.parquet(os.path.abspath("events")).createTempView("events")
        spark.sql(build_query(name)).write.parquet(os.path.abspath("out"))


def measure_cpu_seconds(command: list[str], folder: Path) -> float:
    """Samples all descendants, because Spark does not wait for its Python workers and `getrusage` would omit them."""
    variables = os.environ | {"SHEAF_WORKER_PYTHON": sys.executable, "OMP_NUM_THREADS": "1"}
    seconds, log = {}, folder / "log"
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=folder, env=variables, stdout=output, stderr=output) as run,
    ):
        root = psutil.Process(run.pid)
        while run.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess):
                for process in [root, *root.children(recursive=True)]:
                    seconds[process.pid] = sum(process.cpu_times()[:2])
            time.sleep(0.02)
    if run.returncode:
        sys.exit(log.read_text())
    return sum(seconds.values())


def write_inputs(name: str, count: int, folder: Path) -> pd.Series:
    """Writes the rows, the code and the job, and returns the expected result."""
    function, returns, _ = FUNCTIONS[name]
    generator = np.random.default_rng(0)
    rows = pd.DataFrame({"id": np.arange(count), "x": generator.random(count), "y": generator.random(count)})
    rows["contact"] = "+1 (555) " + pd.Series(generator.integers(10**6, 10**7, count)).astype(str)
    for directory in ("events", "src"):
        (folder / directory).mkdir()
    for part in range(8):
        rows[part * count // 8 : (part + 1) * count // 8].to_parquet(folder / f"events/{part}.parquet", index=False)
    (folder / "src/udf.py").write_text(f"import pandas as pd\n{inspect.getsource(function)}")
    job = {
        "version": 1,
        "name": name,
        "python": {"code": "src/"},
        "functions": {name: {"call": f"udf:{name}", "returns": returns}},
        "tables": {"events": "events/"},
        "prepare": build_query(name),
        "write": {"prepared": "out/"},
    }
    (folder / "job.yaml").write_text(json.dumps(job))
    return function(*(rows[column] for column in list_inputs(name)))


def measure_systems(program: Path, name: str, count: int) -> dict[str, float]:
    commands = {
        "sheaf": [str(program.resolve()), "run", "job.yaml", "--workers=2", "--threads=1"],
        "spark": [sys.executable, os.path.abspath(__file__), f"--spark={name}"],
    }
    seconds = {}
    with tempfile.TemporaryDirectory(prefix="sheaf-bench-") as temporary:
        folder = Path(temporary)
        expected = write_inputs(name, count, folder)
        for system, command in commands.items():
            seconds[system] = round(measure_cpu_seconds(command, folder), 2)
            result = pd.read_parquet(folder / "out").sort_values("id", ignore_index=True).result
            assert result.equals(expected), f"the result of {system} differs from that of pandas"
            shutil.rmtree(folder / "out")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", type=Path, default=Path("target/optimized/sheaf"))
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--spark", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.spark:
        run_spark(options.spark)
        return
    for name in FUNCTIONS:
        startup, total = (measure_systems(options.program, name, count) for count in (STARTUP_ROWS, options.rows))
        result = {"function": name, "rows": options.rows, "cpu_s": total, "startup_cpu_s": startup}
        result["ratio"] = round(total["sheaf"] / total["spark"], 3)
        if (spark_work := total["spark"] - startup["spark"]) > 0:
            result["ratio_without_startup"] = round((total["sheaf"] - startup["sheaf"]) / spark_work, 3)
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
