"""What the Python package costs beside the command. Run it where the wheel and pandas are installed:

    python measure.py

Prints wall time, the median of three runs.
"""

import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import timeit
from collections.abc import Callable

import pandas as pd

import sheaf

PROGRAM = os.environ.get("SHEAF_PROGRAM") or str(pathlib.Path(sys.executable).with_name("sheaf"))
JOB = "sheaf-demo/card-fraud/job.yaml"
ROWS = "sheaf-demo/card-fraud/data/transactions"


def command(*arguments: str) -> None:
    subprocess.run([PROGRAM, *arguments, "--quiet"], check=True, capture_output=True)


def measure(name: str, work: Callable[[], object]) -> None:
    print(f"{name:36} {statistics.median(timeit.repeat(work, number=1, repeat=3)):6.2f} s", flush=True)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        command("demo", "card-fraud")
        measure("sheaf run", lambda: command("run", JOB))
        measure("job.run(), with a new cluster", lambda: sheaf.Job(JOB).run(on=sheaf.cluster(), quiet=True))
        frame = pd.read_parquet(ROWS)
        measure(
            "sheaf predict",
            lambda: command("predict", "card-fraud", "--table", f"transactions={ROWS}", "--to", "scored"),
        )
        measure("model.predict(frame)", lambda: sheaf.model("card-fraud").predict(frame))


if __name__ == "__main__":
    main()
