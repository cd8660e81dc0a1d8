"""What the Python package costs beside the command. Run it where the wheel, pandas and scikit-learn are installed:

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
from sklearn.datasets import load_iris

import sheaf
from sheaf.estimators import LogisticRegression

PROGRAM = os.environ.get("SHEAF_PROGRAM") or str(pathlib.Path(sys.executable).with_name("sheaf"))
JOB = "sheaf-demo/card-fraud/job.yaml"
ROWS = "sheaf-demo/card-fraud/data/transactions"


def command(*arguments: str) -> None:
    subprocess.run([PROGRAM, *arguments, "--quiet"], check=True, capture_output=True)


def measure(name: str, work: Callable[[], object]) -> None:
    print(f"{name:36} {statistics.median(timeit.repeat(work, number=1, repeat=3)):6.2f} s", flush=True)


def fits(x: object, y: object) -> None:
    for _ in range(100):
        LogisticRegression(l2=0.01).fit(x, y)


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
        x, y = load_iris(return_X_y=True)
        measure("100 fits on 150 rows, two classes", lambda: fits(x, y == 2))
        measure("100 fits on 150 rows, three classes", lambda: fits(x, y))


if __name__ == "__main__":
    main()
